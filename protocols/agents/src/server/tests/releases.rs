//! The version of the servers' messages, which no server has to negotiate.

use super::{Grid, spec};
use crate::AgentSpec;
use crate::frame::VERSION;
use alloc::format;
use chatroom_core::Warning;
use chatroom_replica::framing::push_frame;

/// Lowers the version of the messages in a hello, if these bytes have one.
pub(super) fn lower_version(bytes: &mut [u8]) {
    let field = format!(" messages={VERSION}");
    let mut windows = bytes.windows(field.len());
    if let Some(at) = windows.position(|window| window == field.as_bytes()) {
        bytes[at + field.len() - 1] -= 1;
    }
}

#[test]
fn a_new_grid_serves_sessions_and_backups_although_a_server_has_never_started() {
    let store = AgentSpec {
        voters: 3,
        ..spec("store", "kv", &[0, 1, 2, 3, 4])
    };
    let mut grid = Grid::stopped(5, &[store]);
    let voters = crate::table::Table::of(&grid.composition, 5).agents[0].groups[0]
        .voters
        .clone();
    let absent = (0..5).find(|id| !voters.contains(id)).unwrap();
    (0..5)
        .filter(|id| *id != absent)
        .for_each(|id| grid.start(id));
    grid.run(2_000);
    let server = (absent + 1) % 5;

    let reply = &grid.ask(server, "@grid session\n", 500)[0];
    let session = reply.strip_prefix("session ").expect(reply);
    let put = format!("@{session} 1 put a treasure\n");
    assert_eq!(grid.ask(server, &put, 500), ["ok"]);

    let end = grid.connect(server, "");
    let client = grid.clients.get_mut(&end).unwrap();
    client.bytes = Some([].into());
    push_frame(b"@grid backup", &mut client.unsent);
    push_frame(b"@grid backup more", &mut client.unsent);
    grid.run(2_000);
    let backup = grid.clients[&end].bytes.as_ref().unwrap();
    let backup = alloc::string::String::from_utf8_lossy(backup);
    assert!(backup.contains("treasure"), "{backup}");
}

#[test]
fn a_peer_with_older_messages_is_refused_once_and_joins_when_it_is_upgraded() {
    let mut grid = Grid::new(3, &[spec("store", "kv", &[0, 1, 2])]);
    grid.kill(2);
    grid.outdated = Some(2);
    grid.start(2);
    grid.run(20_000);
    let refusals = |grid: &Grid| {
        let warnings = [0, 1].iter().flat_map(|id| grid.nodes[id].warnings());
        let is_refusal = |warning: &_| matches!(warning, Warning::OutdatedPeer { peer: 2, .. });
        warnings.filter(is_refusal).count()
    };
    assert_eq!(refusals(&grid), 2);
    assert_eq!(grid.ask(0, "put a 1\n", 2_000), ["ok"]);
    assert!(grid.nodes[&2].unready().is_some());

    grid.kill(2);
    grid.outdated = None;
    grid.start(2);
    grid.run(2_000);
    assert_eq!(grid.ask(2, "get a\n", 500), ["value 1"]);
    assert_eq!(refusals(&grid), 0);
}
