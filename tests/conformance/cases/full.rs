//! A full log: new messages are refused, the gap is announced, and the server stays in the grid.

use crate::grid::pump::{complete, numbers, text};
use crate::grid::watch::Watch;
use crate::grid::{Kind, RecordedGrid, all, long_timeouts, until};

const LOG: usize = 20_000;

/// Returns how many messages of `sender` were reported to a watcher as delivered, and as missing.
fn counts(watch: &Watch, sender: usize) -> (usize, usize) {
    let delivered = watch.events(&format!("delivered {sender} ")).len();
    let gaps = watch.events(&format!("gap {sender} "));
    let missing = gaps.iter().map(|count| count.parse::<usize>().unwrap());
    (delivered, missing.sum())
}

/// Server 1 has a small log. It stays in the grid and announces how many messages it dropped; the
/// others miss nothing.
pub(crate) fn a_server_with_a_full_log_announces_gaps(kind: Kind) {
    const COUNT: usize = 3000;
    let mut grid = RecordedGrid::new(&all(kind, 3), long_timeouts());
    grid.set_options(1, &format!("--max-log {LOG} --max-message {LOG}"));
    grid.start_all();
    grid.wait_connected();
    let watches = [0, 1, 2].map(|id| grid.watch(id));
    let mut senders = [0, 2].map(|id| grid.master(id));
    for number in 0..COUNT {
        for (sender, id) in senders.iter_mut().zip([0, 2]) {
            sender.send(&format!("broadcast {} of some length", text(id, number)));
        }
    }
    for id in [0, 2] {
        complete(&grid, id, &[(0, COUNT), (2, COUNT)]);
        until("the counts add up", || {
            let (delivered, missing) = counts(&watches[1], id);
            delivered + missing == COUNT
        });
    }
    // The log matches the announcements: it has the first messages of each sender, and none after a
    // gap.
    let mut middle = grid.master(1);
    let log = middle.get();
    assert!(!log.is_empty());
    for id in [0, 2] {
        let (delivered, missing) = counts(&watches[1], id);
        eprintln!("{delivered} messages of {id} were kept, {missing} were dropped");
        assert!(missing > 0);
        assert!(numbers(&log, id).into_iter().eq(0..delivered));
    }
    let length: usize = log.iter().map(|text| text.len() + 1).sum();
    assert!(length <= LOG + 1, "a log of {length} bytes");
    // The server's own broadcasts are refused with an error instead of being dropped, so they never
    // leave a gap.
    let reply = middle.ask(&format!("broadcast {}", "x".repeat(LOG)));
    assert!(reply.starts_with("error "), "{reply}");
    // Later messages are announced as missing too, and no server has left the grid.
    senders[0].send("broadcast one more");
    until("the next gap is announced", || {
        let (delivered, missing) = counts(&watches[1], 0);
        delivered + missing == COUNT + 1
    });
    grid.wait_connected();
    for (id, watch) in watches.iter().enumerate() {
        assert!(watch.events("down").is_empty(), "{id} lost a session");
        assert!(
            id == 1 || watch.events("gap").is_empty(),
            "{id} announced a gap"
        );
    }
    assert_eq!(middle.get(), log);
}
