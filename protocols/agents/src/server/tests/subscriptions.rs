//! Subscriptions to a store whose other keys change.

use super::{Grid, spec};
use alloc::format;

#[test]
fn a_quiet_subscriber_outlasts_the_history_and_its_server() {
    let mut grid = Grid::new(2, &[spec("store", "kv", &[1])]);
    let first = grid.ask(1, "revision\n", 100).remove(0);
    let first = first.trim_start_matches("revision ");
    let subscribe = format!("wait 600000 subscribe {first} quiet\n");
    let subscribers = [0, 1].map(|server| grid.connect(server, &subscribe));
    let long_poll = grid.connect(1, &format!("wait 600000 watch {first} quiet\n"));
    // The next sign of life is then 16 s away.
    grid.run(15_000);

    let puts = format!("put busy {}\n", "x".repeat(10_000)).repeat(600);
    assert_eq!(grid.ask(1, &puts, 10_000), ["ok"; 600]);
    let expired = grid.ask(1, &format!("watch {first} quiet\n"), 100);
    assert!(expired[0].starts_with("error no revision"), "{expired:?}");

    for subscriber in subscribers {
        let last = grid.read(subscriber, 0).pop().unwrap();
        let revision = last.split(' ').nth(1).unwrap();
        let resumed = grid.ask(1, &format!("wait 0 watch {revision} quiet\n"), 100);
        assert!(resumed[0].starts_with("changes "), "{resumed:?}");
    }
    assert_eq!(grid.read(long_poll, 0), [""; 0]);
}
