//! The messages of entities' clients and supervisors. A call of another key then still succeeds.

use super::grid::Grid;
use super::script::{MOMENT, play};

pub(crate) fn entity_messages(script: &[u8]) {
    let mut grid = Grid::with_further(2, &["task-f type=entity"]);
    if !play(&mut grid, script, 0, false) {
        return;
    }
    let client = grid.connect(1, true);
    let key = "bystander".repeat(20);
    let call = format!("call\tc\tA\t{key}\th\t{{}}\t{key}\t1\t1");
    for message in ["@grid entities", "work\tw\t64\tA", &call] {
        grid.send(client, message.as_bytes());
    }
    for _ in 0..100 {
        grid.run(MOMENT);
        for reply in grid.take_replies(client) {
            let reply = String::from_utf8(reply).expect("text");
            match *reply.split('\t').collect::<Vec<_>>() {
                ["task", task, ..] => {
                    grid.send(client, format!("done\t{task}\treturn\tok\t7").as_bytes());
                }
                ["c", ref result @ ..] => return assert_eq!(result, ["ok", "7"]),
                _ => {}
            }
        }
    }
    panic!("the call has no result");
}
