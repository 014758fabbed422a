//! Peers that misbehave, and floods of connections.

use crate::grid::pump::{Pump, broadcast_until_dropped, complete};
use crate::grid::raw_client::RawClient;
use crate::grid::{Kind, RecordedGrid, all, link_port, long_timeouts, master_port, until};
use std::io::{ErrorKind, Read};
use std::time::{Duration, Instant};

pub(crate) fn a_peer_that_never_reads_is_dropped(kind: Kind) {
    let options = format!(
        "{} --max-lag 1000000 --max-high-water 200000",
        long_timeouts()
    );
    let mut grid = RecordedGrid::new(&all(kind, 4), &options);
    for id in 0..3 {
        grid.start(id);
    }
    grid.wait_alive(&[0, 1, 2]);
    let mut stalled = RawClient::new(grid.host, link_port(0));
    stalled.send(b"ping 3\n");
    let mut master = grid.master(0);
    until("the fourth server is up", || master.alive() == [0, 1, 2, 3]);
    let count = broadcast_until_dropped(&grid, 3, &[1, 2], || stalled.send(b"ping 3\n"));
    for id in 0..3 {
        complete(&grid, id, &[(0, count)]);
    }
}

pub(crate) fn idle_connections_are_evicted_for_active_ones(kind: Kind) {
    let mut grid = RecordedGrid::connected(
        &all(kind, 3),
        &format!("{} --greeting 300", long_timeouts()),
    );
    let pump = Pump::start(&grid, &[0, 1]);
    let begin = Instant::now();
    let port = link_port(0);
    let mut silent: Vec<_> = (0..100).map(|_| RawClient::new(grid.host, port)).collect();
    let listeners = master_port(0);
    let idle: Vec<_> = (0..50)
        .map(|_| RawClient::new(grid.host, listeners))
        .collect();
    grid.kill(2);
    grid.wait_alive(&[0, 1]);
    grid.start(2);
    grid.wait_connected();
    assert_eq!(grid.master(0).alive(), [0, 1, 2]);
    silent.iter_mut().for_each(RawClient::assert_closed);
    eprintln!("100 silent links were closed in {:?}", begin.elapsed());
    drop(idle);
    pump.stop_and_check(&grid);
}

/// A second link that names a connected peer waits. It takes over once the first has ended or has
/// been silent for 600 ms.
pub(crate) fn a_second_link_replaces_an_ended_or_silent_one(kind: Kind) {
    // The test plays server 1. The options keep a waiting link from being closed early on a busy
    // machine.
    let mut grid = RecordedGrid::new(&all(kind, 2), "--suspicion 60000 --greeting 25000");
    grid.start(0);
    let mut master = grid.master(0);
    let port = link_port(0);
    let mut old = RawClient::new(grid.host, port);
    old.send(b"ping 1\nmsg 1 one\n");
    master.wait_for_log("the first message", |log| log == ["one"]);
    // `old` is silent from here on.
    let mut new = RawClient::new(grid.host, port);
    new.send(b"ping 1\nmsg 1 two\n");
    old.assert_closed();
    assert_eq!(new.read_line(), "ping 0");
    old.send(b"msg 1 ghost\n");
    master.wait_for_log("the second message", |log| log.len() > 1);
    old.send(b"msg 1 ghost\n");
    // A third link has to wait for the second, which must have sent something: unlike a server, it
    // has been silent for 600 ms.
    new.send(b"msg 1 three\n");
    let mut newest = RawClient::new(grid.host, port);
    newest.send(b"ping 1\nmsg 1 four\n");
    drop(new);
    // The second link is read to its end first, so none of its messages is lost.
    let log = master.wait_for_log("the messages of the third link", |log| log.len() > 3);
    assert_eq!(log, ["one", "two", "three", "four"]);
    assert_eq!(newest.read_line(), "ping 0");
    assert_eq!(master.alive(), [0, 1]);
}

/// While the first link is active, the second is not read, and it is closed in the end.
pub(crate) fn a_second_link_does_not_replace_an_active_one(kind: Kind) {
    let mut grid = RecordedGrid::new(&all(kind, 2), "--suspicion 60000");
    grid.start(0);
    let mut master = grid.master(0);
    let watch = grid.watch(0);
    let port = link_port(0);
    let mut first = RawClient::new(grid.host, port);
    first.send(b"ping 1\n");
    until("the first link is up", || master.alive() == [0, 1]);
    let mut sent = 0;
    for round in 0..3 {
        let mut other = RawClient::new(grid.host, port);
        other.send(b"ping 1\nmsg 1 forged\n");
        other.socket.set_nonblocking(true).unwrap();
        let begin = Instant::now();
        until("the second link is closed", || {
            first.send(format!("msg 1 {sent}\n").as_bytes());
            sent += 1;
            let mut byte = [0];
            match other.socket.read(&mut byte) {
                Ok(count) => assert_eq!(count, 0, "round {round}: it was answered"),
                Err(e) => return e.kind() != ErrorKind::WouldBlock,
            }
            true
        });
        // It was open for the whole greeting timeout.
        assert!(begin.elapsed() >= Duration::from_millis(500));
    }
    let log = master.wait_for_log("every message of the first link", |log| log.len() >= sent);
    assert!(log.into_iter().eq((0..sent).map(|n| n.to_string())));
    assert!(watch.events("down").is_empty());
}

pub(crate) fn connections_survive_a_lack_of_descriptors(kind: Kind) {
    let mut grid = RecordedGrid::new(&all(kind, 3), long_timeouts());
    grid.set_descriptors(0, 40);
    grid.start_all();
    grid.wait_connected();
    let mut master = grid.master(0);
    assert_eq!(master.alive(), [0, 1, 2]);
    let pump = Pump::start(&grid, &[0, 1, 2]);
    // The server's limits on links and clients are higher than its limit on descriptors.
    let port = link_port(0);
    let flood: Vec<_> = (0..120).map(|_| RawClient::new(grid.host, port)).collect();
    let listeners = master_port(0);
    let more: Vec<_> = (0..60)
        .map(|_| RawClient::new(grid.host, listeners))
        .collect();
    for _ in 0..20 {
        assert_eq!(master.alive(), [0, 1, 2]);
    }
    drop((flood, more));
    until("new masters are served", || {
        grid.master(0).alive() == [0, 1, 2]
    });
    pump.stop_and_check(&grid);
}
