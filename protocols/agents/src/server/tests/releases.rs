//! The version of the servers' messages, and the rules that wait for it.

use super::{Grid, spec};
use crate::AgentSpec;
use crate::frame::{OLDEST_VERSION, VERSION};
use alloc::format;
use chatroom_core::Warning;
use chatroom_store::replica::framing::push_frame;

/// Lowers the version of the messages in a hello, if these bytes have one.
pub(super) fn lower_version(bytes: &mut [u8], version: u32) {
    let field = format!(" messages={VERSION}");
    let mut windows = bytes.windows(field.len());
    if let Some(at) = windows.position(|window| window == field.as_bytes()) {
        bytes[at + field.len() - 1] = b'0' + version as u8;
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

fn chat_with_outdated_server() -> Grid {
    let chat = AgentSpec {
        voters: 3,
        ..spec("room", "chat", &[0, 1, 2])
    };
    let mut grid = Grid::stopped(3, &[chat]);
    grid.outdated = Some((2, OLDEST_VERSION));
    (0..3).for_each(|id| grid.start(id));
    grid.run(2_000);
    grid
}

fn has_switched(grid: &mut Grid) -> bool {
    grid.call(0, |node, _| {
        let mut replicas = node.protocol().groups.replicas.iter().flatten();
        replicas.any(|replica| replica.state.rules.has_whole_trims())
    })
}

fn upgrade(grid: &mut Grid) {
    grid.kill(2);
    grid.outdated = None;
    grid.start(2);
    grid.run(5_000);
}

#[test]
fn a_chat_refuses_to_trim_until_all_of_its_servers_know_how() {
    let mut grid = chat_with_outdated_server();
    let replies = grid.ask(0, "broadcast a,b\nbroadcast c\ntrim 3\nget\n", 2_000);
    assert!(replies[2].contains("run 0.2.0"), "{replies:?}");
    assert_eq!(replies[3], "messages a,b,c");

    upgrade(&mut grid);
    assert_eq!(grid.ask(0, "broadcast d\n", 2_000), ["ok"]);
    assert!(!has_switched(&mut grid), "it can still go back to 0.1.6");
    assert_eq!(grid.ask(0, "trim 5\nget\n", 2_000), ["ok", "messages c,d"]);
    assert!(has_switched(&mut grid));
}

#[test]
fn a_chat_trims_in_a_session_while_an_upgraded_server_is_down() {
    let mut grid = chat_with_outdated_server();
    upgrade(&mut grid);
    grid.kill(1);
    grid.run(5_000);
    let reply = &grid.ask(0, "@grid session\n", 2_000)[0];
    let session = reply.strip_prefix("session ").unwrap();
    let commands = format!("broadcast a,b\nbroadcast c\n@grid once {session} 1 trim 3\nget\n");
    assert_eq!(
        grid.ask(0, &commands, 2_000),
        ["ok", "ok", "ok", "messages c"]
    );
}

#[test]
fn a_peer_with_older_messages_is_refused_once_and_joins_when_it_is_upgraded() {
    let mut grid = Grid::new(3, &[spec("store", "kv", &[0, 1, 2])]);
    grid.kill(2);
    grid.outdated = Some((2, OLDEST_VERSION - 1));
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
