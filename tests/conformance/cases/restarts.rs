//! How servers exit and restart: killed, suspended, terminated, and all at once.
//!
//! An *incarnation* is one run of a server's process.

use crate::grid::pump::{Pump, complete, is_ascending, numbers, text};
use crate::grid::server::Signal;
use crate::grid::{Kind, RecordedGrid, all, long, long_timeouts, strict, until, within};
use std::io::Write;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn killed_servers_are_detected_and_restart_empty(kind: Kind) {
    let mut grid = RecordedGrid::connected(&all(kind, 3), long_timeouts());
    for id in grid.ids() {
        let others = grid.others(id);
        grid.check_delivery(id, &others);
        grid.kill(id);
        within(
            "a killed server is detected",
            grid.wait_alive(&others),
            SECOND,
        );
        grid.check_delivery(others[0], &others[1..]);
        grid.start(id);
        within(
            "a restarted server is connected to all",
            grid.wait_connected(),
            3 * SECOND,
        );
        assert!(grid.master(id).get().is_empty());
        grid.check_delivery(id, &others);
        grid.check_delivery(others[1], &[id]);
    }
}

pub(crate) fn paused_servers_are_detected_and_rejoin(kind: Kind) {
    let grid = RecordedGrid::connected(&all(kind, 3), "");
    for id in grid.ids() {
        let others = grid.others(id);
        let begin = Instant::now();
        grid.stop(id);
        within(
            "a stopped server is detected",
            grid.wait_alive(&others),
            SECOND,
        );
        grid.check_delivery(others[0], &others[1..]);
        if long() {
            sleep(Duration::from_secs(5).saturating_sub(begin.elapsed()));
        }
        grid.resume(id);
        within(
            "a resumed server is connected to all",
            grid.wait_connected(),
            SECOND,
        );
        grid.check_delivery(id, &others);
        grid.check_delivery(others[1], &[id]);
    }
}

/// Both incarnations survive and only their link breaks, so the session resumes.
pub(crate) fn a_paused_server_misses_no_message(kind: Kind) {
    let grid = RecordedGrid::connected(&all(kind, 3), "");
    let watch = grid.watch(2);
    let pump = Pump::start(&grid, &[0, 1]);
    for _ in 0..3 {
        grid.stop(2);
        grid.wait_alive(&[0, 1]);
        grid.resume(2);
        grid.wait_connected();
    }
    let counts = pump.stop();
    for id in grid.ids() {
        complete(&grid, id, &counts);
    }
    assert!(watch.events("gap").is_empty(), "{:?}", watch.events("gap"));
}

/// Its peers keep dialling it meanwhile. Connections that have ended before they are read are not
/// sessions, and a watcher must not be told of any.
pub(crate) fn a_resumed_server_reports_no_phantom_sessions(kind: Kind) {
    let grid = RecordedGrid::connected(&all(kind, 4), "");
    let watch = grid.watch(0);
    grid.stop(0);
    sleep(3 * SECOND);
    grid.resume(0);
    grid.wait_connected();
    for id in [1, 2, 3] {
        grid.check_delivery(id, &[0]);
        let counts = ["up", "down"].map(|word| watch.events(&format!("{word} {id}")).len());
        eprintln!("up and down events of {id}: {counts:?}");
        assert!(counts.iter().all(|&count| count <= 3), "{id}: {counts:?}");
    }
}

/// Its peers' suspicion timeout is longer than the pause, its own is shorter: only the bytes that
/// wait in its sockets show it that its peers are alive.
pub(crate) fn a_paused_server_suspects_no_live_peer(kind: Kind) {
    let mut grid = RecordedGrid::new(&all(kind, 3), "");
    for id in [0, 2] {
        grid.set_options(id, "--suspicion 25000");
    }
    grid.set_options(1, "--suspicion 3000");
    grid.start_all();
    grid.wait_connected();
    let watch = grid.watch(1);
    grid.stop(1);
    sleep(Duration::from_millis(3700));
    grid.resume(1);
    grid.check_delivery(0, &[1]);
    grid.check_delivery(1, &[0, 2]);
    let downs = watch.events("down");
    assert!(downs.is_empty(), "live peers are suspected: {downs:?}");
}

/// All servers pause together, as when a machine is suspended, so none may suspect another.
pub(crate) fn a_pause_of_the_whole_grid_breaks_no_session(kind: Kind) {
    // A busy machine may delay a server for a second after the pause.
    let (options, pause) = if strict() {
        ("", 2 * SECOND)
    } else {
        ("--heartbeat 1500 --suspicion 3000", 4 * SECOND)
    };
    let grid = RecordedGrid::connected(&all(kind, 3), options);
    let watches = [0, 1, 2].map(|id| grid.watch(id));
    let pump = Pump::start(&grid, &[0, 1, 2]);
    for id in grid.ids() {
        grid.stop(id);
    }
    sleep(pause);
    for id in grid.ids() {
        grid.resume(id);
    }
    pump.stop_and_check(&grid);
    for watch in watches {
        let downs = watch.events("down");
        assert!(downs.is_empty(), "live peers are suspected: {downs:?}");
    }
}

pub(crate) fn a_restart_before_detection_is_accepted(kind: Kind) {
    let mut grid = RecordedGrid::connected(&all(kind, 3), long_timeouts());
    // The stopped server notices none of this.
    for (observer, victim) in [(0, 2), (2, 1)] {
        grid.stop(observer);
        let mut master = grid.master(victim);
        for number in 0..200 {
            master.send(&format!("broadcast {}", text(victim, number)));
        }
        let witness = 3 - observer - victim;
        complete(&grid, witness, &[(victim, 200)]);
        grid.kill(victim);
        let is_down = |ids: Vec<usize>| !ids.contains(&victim);
        let mut other = grid.master(witness);
        until("a peer detects the crash", || is_down(other.alive()));
        grid.start(victim);
        until("a peer is connected to the new incarnation", || {
            !is_down(other.alive())
        });
        grid.resume(observer);
        grid.wait_connected();
        grid.check_delivery(victim, &[observer, witness]);
        let log = grid.master(observer).get();
        let of_old = numbers(&log, victim);
        // A prefix of the old incarnation's messages, followed only by those of the new one.
        assert!(of_old.iter().copied().eq(0..of_old.len()), "{of_old:?}");
        let begins = |text: &String| text.starts_with(&format!("reach.{victim}."));
        let new = log.iter().position(begins).unwrap();
        assert!(numbers(&log[new..], victim).is_empty());
    }
}

pub(crate) fn shutdown_under_load_loses_no_accepted_message(kind: Kind) {
    for signal in [Signal::TERM, Signal::INT] {
        let mut grid = RecordedGrid::connected(&all(kind, 3), long_timeouts());
        let watch = grid.watch(0);
        let mut master = grid.master(0);
        let flood = thread::spawn(move || {
            for number in 0.. {
                // Until the server no longer accepts them.
                let line = format!("broadcast {}\n", text(0, number));
                if master.socket().write_all(line.as_bytes()).is_err() {
                    return;
                }
                sleep(Duration::from_micros(200));
            }
        });
        let accepted = || watch.events("delivered 0").len();
        until("the server is under load", || accepted() >= 300);
        let begin = Instant::now();
        grid.signal(0, signal);
        assert_eq!(grid.wait_exit(0), Some(0));
        within("a server under load ends", begin.elapsed(), 2 * SECOND);
        flood.join().unwrap();
        // Each message that the watcher saw was accepted, so the other servers must have at least
        // those.
        let accepted = accepted();
        for id in [1, 2] {
            let log = grid
                .master(id)
                .wait_for_log("accepted messages", |log| numbers(log, 0).len() >= accepted);
            let of_0 = numbers(&log, 0);
            assert!(of_0.iter().copied().eq(0..of_0.len()), "{of_0:?}");
        }
        grid.wait_alive(&[1, 2]);
    }
}

pub(crate) fn a_taken_port_ends_only_the_new_process(kind: Kind) {
    let grid = RecordedGrid::connected(&all(kind, 2), long_timeouts());
    let pump = Pump::start(&grid, &[0, 1]);
    for id in grid.ids() {
        assert_eq!(grid.start_duplicate(id), Some(1));
    }
    grid.wait_connected();
    pump.stop_and_check(&grid);
}

pub(crate) fn the_grid_reconnects_after_twenty_kills(kind: Kind) {
    let mut grid = RecordedGrid::connected(&all(kind, 4), long_timeouts());
    let mut steady = grid.master(3);
    let rounds = if long() { 5 } else { 1 };
    let mut sent = 0;
    for round in 0..rounds * 20 {
        let victim = (round * 2) % 3;
        steady.send(&format!("broadcast {}", text(3, sent)));
        sent += 1;
        grid.kill(victim);
        if round % 3 == 0 {
            sleep(Duration::from_millis(20));
        }
        grid.start(victim);
        if long() {
            sleep(Duration::from_millis(200));
        }
    }
    within(
        "all servers are connected after 20 kills",
        grid.wait_connected(),
        SECOND,
    );
    // Earlier messages are not sent in a new session; new messages reach all servers.
    for id in grid.ids() {
        grid.check_delivery(id, &grid.others(id));
        let log = grid.master(id).get();
        assert!(is_ascending(&numbers(&log, 3)), "{log:?}");
    }
    complete(&grid, 3, &[(3, sent)]);
}

pub(crate) fn sixteen_servers_restarted_at_once_reconnect(kind: Kind) {
    let mut grid = RecordedGrid::new(&all(kind, 16), long_timeouts());
    grid.start_all();
    within("16 servers start", grid.wait_connected(), 3 * SECOND);
    grid.ids().into_iter().for_each(|id| grid.kill(id));
    grid.start_all();
    within("16 servers start again", grid.wait_connected(), 3 * SECOND);
    grid.check_delivery(0, &grid.others(0));
    grid.check_delivery(15, &grid.others(15));
}
