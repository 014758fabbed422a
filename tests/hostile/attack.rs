//! Hostile connections and malformed input at every port of a running grid, on each runtime. The
//! grid must keep delivering every message, and must leak neither memory nor descriptors.
//!
//! `CHATROOM_ATTACKS` is the number of attacks on each kind of port: 2,000 by default, which takes
//! a few seconds. The long run uses 200,000:
//!
//! ```text
//! CHATROOM_ATTACKS=200000 cargo test --release --test hostile attack:: -- --nocapture --test-threads=1
//! ```

use crate::grid::permit::{Permit, Weight};
use crate::grid::pump::Pump;
use crate::grid::server::{TIMEOUT, connect};
use crate::grid::{Kind, RecordedGrid, all, link_port, long_timeouts, master_port, until};
use rustix::net::sockopt::set_socket_linger;
use std::collections::VecDeque;
use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

/// The most that a server's memory may grow under attack.
const MAX_GROWTH: usize = 16 << 20;
/// Concurrent attackers at each kind of port.
const ATTACKERS: usize = 2;
/// Connections that each attacker keeps open before it drops the oldest.
const MAX_OPEN: usize = 40;

/// Input for the link port. Server 3 does not run, so an attacker may use its id.
const AT_LINKS: [&[u8]; 20] = [
    b"",
    b"\n",
    b"ping\n",
    b"ping 3",
    b"ping 3\n",
    b"ping 4\n",
    b"ping 0\nping 1\nping 2\n",
    b"ping -3\nping 03\n",
    b"ping 3\nping 2\n",
    b"ping 3\nmsg 2 forged\n",
    b"ping 3\nmsg 3\n",
    b"ping 3\nnonsense\n\n\n\nmore of it\n",
    b"ping 3\nmsg 3 \xff\xfe\n",
    b"msg\n",
    b"msg 3 ",
    b"msg 77777777777777777777777777777 text\n",
    b"GET / HTTP/1.1\r\nHost: here\r\n\r\n",
    b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
    b"\x00\x00\x00\x00\n\x00\n",
    b"\xff\xfe\xfd\n",
];

/// Input for the client port: everything except valid `broadcast` and `crash` commands, which any
/// client may send.
const AT_MASTERS: [&[u8]; 16] = [
    b"",
    b"\n\n\n\n",
    b"get",
    b"get\n",
    b"get\nget\nget\nget\nget\nget\nget\nget\n",
    b"alive\nalive\nalive now\n",
    b"watch\nwatch\nwatch\n",
    b"broadcast\n",
    b"broadcast \n",
    b"broadcast \xc3\x28\n",
    b"broadcast never ended",
    b"crash now\nCRASH\n",
    b"ping 1\nmsg 1 text\n",
    b"GET / HTTP/1.1\r\nHost: here\r\n\r\n",
    b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
    b"\x00\xff\n\x00\n",
];

#[test]
fn std_delivers_every_message_under_attack() {
    check_under_attack(Kind::Std);
}

#[test]
fn smol_delivers_every_message_under_attack() {
    check_under_attack(Kind::Smol);
}

fn attacks() -> usize {
    let set = std::env::var("CHATROOM_ATTACKS").ok();
    set.map_or(2000, |text| text.parse().expect("a number"))
}

fn check_under_attack(kind: Kind) {
    let _permit = Permit::acquire(Weight::Heavy);
    let mut grid = RecordedGrid::new(&all(kind, 4), long_timeouts());
    (0..3).for_each(|id| grid.start(id));
    grid.wait_alive(&[0, 1, 2]);
    let pump = Pump::start(&grid, &[0, 1, 2]);
    let descriptors = |id| {
        let open = fs::read_dir(format!("/proc/{}/fd", grid.pid(id)));
        open.expect("it runs").count()
    };
    let idle = [0, 1, 2].map(descriptors);
    let count = attacks();
    // A tenth of the attacks first, so that the baseline includes the memory that an attack
    // occupies.
    attack(&grid, count.div_ceil(10));
    let before = [0, 1, 2].map(|id| grid.memory(id));
    let begin = Instant::now();
    attack(&grid, count);
    let took = begin.elapsed();
    let after = [0, 1, 2].map(|id| grid.memory(id));
    eprintln!(
        "{count} attacks on each kind of port in {took:.1?}; {before:?} bytes, then {after:?}"
    );
    // Clients are still served, and the grid has lost nothing.
    until("all servers are connected", || {
        grid.master(1).alive() == [0, 1, 2]
    });
    pump.stop_and_check(&grid);
    until("the attackers' connections are closed", || {
        (0..3).all(|id| descriptors(id) <= idle[id])
    });
    for (before, after) in before.into_iter().zip(after) {
        assert!(
            after <= before + MAX_GROWTH,
            "grew from {before} to {after}"
        );
    }
}

/// Makes `count` attacks on the link ports, and as many on the client ports.
fn attack(grid: &RecordedGrid, count: usize) {
    let made = [AtomicUsize::new(0), AtomicUsize::new(0)];
    thread::scope(|scope| {
        for _ in 0..ATTACKERS {
            for (made, port, lines) in [
                (&made[0], link_port as fn(usize) -> u16, &AT_LINKS[..]),
                (&made[1], master_port, &AT_MASTERS[..]),
            ] {
                scope.spawn(move || {
                    let mut open = VecDeque::new();
                    loop {
                        let number = made.fetch_add(1, Relaxed);
                        if number >= count {
                            return;
                        }
                        open.extend(attack_once(grid, port(number % 3), lines, number / 3));
                        if open.len() > MAX_OPEN {
                            open.pop_front();
                        }
                    }
                });
            }
        }
    });
}

/// Makes one attack, whose input and ending follow from `number`. Returns the connection if it is
/// to stay open.
fn attack_once(
    grid: &RecordedGrid,
    port: u16,
    lines: &[&[u8]],
    number: usize,
) -> Option<TcpStream> {
    let mut socket = connect((grid.host, port), TIMEOUT).unwrap();
    socket
        .set_write_timeout(Some(Duration::from_millis(200)))
        .unwrap();
    socket
        .set_read_timeout(Some(Duration::from_millis(20)))
        .unwrap();
    // Errors are ignored: the server may close the connection at any time, or not read from it.
    let line = lines[number % lines.len()];
    let _ = match number / lines.len() % 5 {
        // An unterminated line, longer than any limit.
        0 if number.is_multiple_of(7) => socket.write_all(&[line, &[b'x'; 100_000]].concat()),
        // Byte by byte.
        1 => line
            .iter()
            .take(12)
            .try_for_each(|&byte| socket.write_all(&[byte])),
        // The line 100 times.
        2 => socket.write_all(&line.repeat(100)),
        _ => socket.write_all(line),
    };
    match number % 4 {
        0 => set_socket_linger(&socket, Some(Duration::ZERO)).unwrap(),
        1 => {
            let _ = socket.shutdown(Shutdown::Write);
            let _ = socket.read(&mut [0; 512]);
        }
        2 if number.is_multiple_of(3) => return Some(socket),
        _ => {}
    }
    None
}
