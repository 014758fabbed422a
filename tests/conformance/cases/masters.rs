//! Clients that come and go, many clients at once, clients that do not read, and watchers.

use crate::grid::pump::{Pump, complete, is_ascending, numbers, text};
use crate::grid::server::texts;
use crate::grid::{Kind, RecordedGrid, all, long_timeouts, until};
use std::thread;

pub(crate) fn masters_may_disconnect_at_any_time(kind: Kind) {
    let grid = RecordedGrid::connected(&all(kind, 3), long_timeouts());
    let pump = Pump::start(&grid, &[0, 1, 2]);
    for round in 0..60 {
        let mut master = grid.master(round % 3);
        match round % 4 {
            0 => {}
            1 => master.write(b"broad").unwrap(),
            2 => master.send("get"),
            _ => assert_eq!(master.alive(), [0, 1, 2]),
        }
    }
    grid.wait_connected();
    pump.stop_and_check(&grid);
}

pub(crate) fn order_is_kept_for_each_concurrent_master(kind: Kind) {
    const MASTERS: usize = 20;
    const EACH: usize = 50;
    let grid = RecordedGrid::connected(&all(kind, 2), long_timeouts());
    thread::scope(|scope| {
        for number in 0..MASTERS {
            let mut master = grid.master(0);
            scope.spawn(move || {
                for count in 0..EACH {
                    let own = text(100 + number, count);
                    master.send(&format!("broadcast {own}"));
                    let log = master.get();
                    assert!(log.contains(&own), "its own message is missing");
                }
            });
        }
    });
    let counts: Vec<_> = (0..MASTERS).map(|number| (100 + number, EACH)).collect();
    for id in grid.ids() {
        complete(&grid, id, &counts);
    }
    assert_eq!(grid.master(0).get(), grid.master(1).get());
}

pub(crate) fn a_slow_master_blocks_nobody_and_gets_every_reply(kind: Kind) {
    const ASKED: usize = 400;
    let grid = RecordedGrid::connected(&all(kind, 3), long_timeouts());
    let mut other = grid.master(0);
    // Replies of 100 kB: far more of them than the socket buffers hold.
    let filler = "x".repeat(5000);
    for number in 0..20 {
        other.send(&format!("broadcast {} {filler}", text(9, number)));
    }
    // The log is complete before another client asks for it.
    assert_eq!(other.get().len(), 20);
    let pump = Pump::start(&grid, &[0, 1, 2]);
    let mut slow = grid.master(0);
    for _ in 0..ASKED {
        slow.send("get");
    }
    slow.send("broadcast after all of it");
    for _ in 0..50 {
        assert_eq!(other.alive(), [0, 1, 2]);
    }
    pump.stop_and_check(&grid);
    let mut before = Vec::new();
    for _ in 0..ASKED {
        let log = texts(&slow.read_line().expect("a reply to every request"));
        assert!(log.starts_with(&before), "a reply lacks earlier messages");
        before = log;
    }
    let log = slow.get();
    assert_eq!(log.last().unwrap(), "after all of it");
}

pub(crate) fn a_half_closed_master_gets_its_replies(kind: Kind) {
    let grid = RecordedGrid::connected(&all(kind, 2), long_timeouts());
    for id in grid.ids() {
        let mut master = grid.master(id);
        let count = 200;
        for number in 0..count {
            master.send(&format!("broadcast {}", text(id, number)));
            master.send("alive");
        }
        master.send("what");
        master.send("get");
        // An unterminated line is ignored.
        master.write(b"broadcast unfinished").unwrap();
        let rest = master.finish();
        let lines: Vec<_> = rest.lines().collect();
        assert_eq!(lines.len(), count + 2);
        assert!(lines[..count].iter().all(|&line| line == "alive 0,1"));
        assert!(lines[count].starts_with("error "));
        let log = texts(lines[count + 1]);
        assert!(numbers(&log, id).into_iter().eq(0..count));
        complete(&grid, 1 - id, &[(id, count)]);
        assert!(!grid.master(id).get().contains(&"unfinished".to_owned()));
    }
}

pub(crate) fn a_watcher_gets_every_event_in_order(kind: Kind) {
    let mut grid = RecordedGrid::new(&all(kind, 3), long_timeouts());
    grid.start(1);
    let watch = grid.watch(1);
    let wait_for_events = |lines: &[&str]| {
        let what = format!("a watcher gets {lines:?}");
        until(&what, || {
            watch
                .lines()
                .ends_with(&lines.iter().map(|&l| l.to_owned()).collect::<Vec<_>>())
        });
    };
    grid.start(0);
    wait_for_events(&["up 0"]);
    grid.start(2);
    wait_for_events(&["up 0", "up 2"]);
    grid.wait_connected();
    let mut masters: Vec<_> = (0..3).map(|id| grid.master(id)).collect();
    masters[0].send("broadcast of the first");
    wait_for_events(&["delivered 0 of the first"]);
    masters[1].send("broadcast  of its own, with a comma");
    wait_for_events(&["delivered 1  of its own, with a comma"]);
    grid.kill(2);
    wait_for_events(&["down 2"]);
    grid.start(2);
    wait_for_events(&["up 2"]);
    let mut third = grid.master(2);
    until("server 2 is connected to server 1", || {
        third.alive().contains(&1)
    });
    third.send("broadcast back");
    wait_for_events(&[
        "up 0",
        "up 2",
        "delivered 0 of the first",
        "delivered 1  of its own, with a comma",
        "down 2",
        "up 2",
        "delivered 2 back",
    ]);
}

pub(crate) fn each_get_extends_the_previous_one_under_load(kind: Kind) {
    const COUNT: usize = 2000;
    let grid = RecordedGrid::connected(&all(kind, 3), long_timeouts());
    thread::scope(|scope| {
        for id in grid.ids() {
            let mut master = grid.master(id);
            scope.spawn(move || {
                for number in 0..COUNT {
                    master.send(&format!("broadcast {}", text(id, number)));
                }
                master.alive();
            });
        }
        let mut master = grid.master(1);
        let mut before = Vec::new();
        let mut replies = 0;
        until("every message has arrived", || {
            let log = master.get();
            assert!(log.starts_with(&before), "a reply lacks earlier messages");
            replies += 1;
            before = log;
            before.len() == 3 * COUNT
        });
        for id in grid.ids() {
            assert!(is_ascending(&numbers(&before, id)));
        }
        eprintln!("{replies} replies under load");
    });
}
