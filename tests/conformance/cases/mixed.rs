//! Grids (clusters) of different servers: both runtimes, the last release, and a server that shares
//! no code with ours.

use crate::grid::pump::{Pump, is_ascending, numbers, text};
use crate::grid::server::Signal;
use crate::grid::server::last_release;
use crate::grid::{Kind, RecordedGrid, all, long_timeouts, until};

pub(crate) fn both_runtimes_interoperate(kind: Kind) {
    let other = if kind == Kind::Std {
        Kind::Smol
    } else {
        Kind::Std
    };
    let mut grid = RecordedGrid::connected(&[kind, other, other, kind], long_timeouts());
    let pump = Pump::start(&grid, &[0, 1]);
    for id in [2, 3] {
        grid.kill(id);
        grid.wait_alive(&grid.others(id));
        grid.start(id);
        grid.wait_connected();
        grid.check_delivery(id, &grid.others(id));
    }
    pump.stop_and_check(&grid);
    for id in grid.ids() {
        let log = grid.master(id).get();
        assert!(is_ascending(&numbers(&log, 0)) && is_ascending(&numbers(&log, 1)));
    }
}

/// Waits until the log of each of `ids` has at least `count` more messages of each of them.
fn wait_for_traffic(grid: &RecordedGrid, ids: &[usize], count: usize) {
    for &id in ids {
        let mut master = grid.master(id);
        let before = master.get();
        until("messages arrive", || {
            let log = master.get();
            let more = |sender| numbers(&log[before.len()..], sender).len();
            ids.iter().all(|&sender| more(sender) >= count)
        });
    }
}

pub(crate) fn no_message_is_lost_between_this_and_the_last_release(kind: Kind) {
    if let Some(program) = last_release() {
        check_mixes(kind, Kind::Earlier(program));
    }
}

fn check_mixes(kind: Kind, earlier: Kind) {
    for mix in 1..7 {
        let of = |id: usize| match mix >> id & 1 {
            0 => kind,
            _ => earlier,
        };
        let grid = RecordedGrid::connected(&[0, 1, 2].map(of), long_timeouts());
        let pump = Pump::start(&grid, &grid.ids());
        wait_for_traffic(&grid, &grid.ids(), 50);
        pump.stop_and_check(&grid);
    }
}

/// Each server in turn shuts down and restarts as this build, while the other two exchange
/// messages, and then each as the last release again.
pub(crate) fn a_rolling_upgrade_loses_no_message(kind: Kind) {
    if let Some(program) = last_release() {
        check_upgrade(kind, Kind::Earlier(program));
    }
}

fn check_upgrade(kind: Kind, earlier: Kind) {
    let mut grid = RecordedGrid::connected(&all(earlier, 3), long_timeouts());
    let back = grid.ids().into_iter().map(|id| (id, earlier));
    for (id, next) in grid.ids().into_iter().map(|id| (id, kind)).chain(back) {
        let living = grid.others(id);
        let begin = living.iter().map(|&id| grid.master(id).get().len());
        let begin: Vec<_> = begin.collect();
        let pump = Pump::start(&grid, &living);
        wait_for_traffic(&grid, &living, 20);
        grid.signal(id, Signal::TERM);
        assert_eq!(grid.wait_exit(id), Some(0));
        grid.wait_alive(&living);
        wait_for_traffic(&grid, &living, 20);
        grid.set_kind(id, next);
        grid.start(id);
        grid.wait_connected();
        wait_for_traffic(&grid, &living, 20);
        grid.check_delivery(id, &living);
        let counts = pump.stop();
        for (&at, from) in living.iter().zip(begin) {
            let mut master = grid.master(at);
            for &(sender, count) in &counts {
                let mut of = Vec::new();
                until("every message arrives", || {
                    of = numbers(&master.get()[from..], sender);
                    of.len() >= count
                });
                assert!(of.iter().copied().eq(0..count), "{sender} at {at}: {of:?}");
            }
        }
        // Otherwise the next round would count late messages of this round as its own.
        let mut master = grid.master(id);
        for (sender, count) in counts {
            until("the restarted server has the last message", || {
                numbers(&master.get(), sender).last() == Some(&(count - 1))
            });
        }
    }
}

/// One foreign server among three: messages reach all servers, also after one has crashed and come
/// back. The foreign server's timeouts are fixed, so a busy machine may break its sessions; then
/// only the order of messages is guaranteed.
fn check_foreign(place: usize, foreign: Kind, kind: Kind) {
    let mut kinds = all(kind, 3);
    kinds[place] = foreign;
    let mut grid = RecordedGrid::connected(&kinds, "");
    let exchange = |grid: &RecordedGrid, round: usize| {
        for id in grid.ids() {
            let mut master = grid.master(id);
            for number in 0..20 {
                let number = round * 20 + number;
                master.send(&format!("broadcast {}", text(id, number)));
            }
            assert!(!master.alive().is_empty());
        }
        for id in grid.ids() {
            grid.check_delivery(id, &grid.others(id));
        }
        for id in grid.ids() {
            let log = grid.master(id).get();
            for sender in grid.ids() {
                let of = numbers(&log, sender);
                assert!(is_ascending(&of), "{sender} at {id}: {of:?}");
            }
        }
    };
    exchange(&grid, 0);
    let own = (place + 1) % 3;
    for (round, victim) in [place, own].into_iter().enumerate() {
        grid.kill(victim);
        grid.wait_alive(&grid.others(victim));
        grid.start(victim);
        grid.wait_connected();
        exchange(&grid, round + 1);
    }
}

pub(crate) fn a_foreign_server_with_the_lowest_id_works(kind: Kind) {
    check_foreign(0, Kind::Foreign, kind);
}

pub(crate) fn a_foreign_server_with_the_middle_id_works(kind: Kind) {
    check_foreign(1, Kind::Foreign, kind);
}

pub(crate) fn a_foreign_server_with_the_highest_id_works(kind: Kind) {
    check_foreign(2, Kind::Foreign, kind);
}

/// The foreign server broadcasts as soon as its links are up, long before its first ping.
pub(crate) fn a_foreign_server_may_send_before_its_first_ping(kind: Kind) {
    let mut kinds = all(kind, 3);
    kinds[2] = Kind::MsgFirst;
    let mut grid = RecordedGrid::new(&kinds, long_timeouts());
    grid.start(0);
    grid.start(1);
    grid.wait_alive(&[0, 1]);
    // On a busy machine it may ping first, or its session may break: then the test tries again.
    until("its first message arrives", || {
        grid.start(2);
        let mut master = grid.master(2);
        until("its links are up", || master.alive() == [0, 1, 2]);
        let text = format!("first of {}", grid.pid(2));
        master.send(&format!("broadcast {text}"));
        grid.wait_connected();
        grid.check_delivery(2, &[0, 1]);
        let arrived = [0, 1].map(|id| grid.master(id).get().contains(&text));
        grid.kill(2);
        arrived == [true, true]
    });
    drop(grid);
    check_foreign(1, Kind::MsgFirst, kind);
}
