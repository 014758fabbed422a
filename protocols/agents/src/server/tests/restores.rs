//! The requests of `chatroom restore`.

use super::{Grid, spec};
use crate::backup::import;
use alloc::string::String;
use chatroom_store::KeyValue;
use chatroom_store::replica::framing::push_frame;

#[test]
fn a_client_that_resumes_a_restore_learns_whether_it_is_complete() {
    let mut grid = Grid::new(1, &[spec("store", "kv", &[0])]);
    let client = grid.connect(0, "");
    let mut ask = |head: &str, rest: &[u8]| -> String {
        let unsent = &mut grid.clients.get_mut(&client).unwrap().unsent;
        push_frame(&[head.as_bytes(), rest].concat(), unsent);
        grid.run(1_000);
        core::mem::take(&mut grid.clients.get_mut(&client).unwrap().read)
    };
    let (manifest, parts) = import(&KeyValue::default(), "store", false);
    let manifest = manifest.to_bytes();

    assert_eq!(ask("@grid restore resume ", &manifest), "2-ok");
    for part in &parts {
        assert_eq!(ask("@grid restore part ", part), "2-ok");
    }
    assert_eq!(ask("@grid restore end", b""), "4-done");

    assert_eq!(ask("@grid restore resume ", &manifest), "4-done");
    let refusal = ask("@grid restore begin ", &manifest);
    assert!(refusal.contains("already been restored"), "{refusal}");
}
