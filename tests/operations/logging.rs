//! The log, tested from outside: what it reports at the start, about peers that never connect,
//! closed connections and configuration mistakes, and that nobody can flood it.

use crate::server::{
    Lines, RUNTIMES, Server, Signal, TIMEOUT, chatroom, host, master_port, repeat_if_stalled,
    serve, until,
};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::thread::sleep;
use std::time::{Duration, Instant};

fn logged(host: Ipv4Addr, id: usize, n: usize, options: &str) -> (Server, Lines) {
    let command = chatroom(&serve(host, id, n, options));
    Server::logged(command, host, master_port(id))
}

/// Connects, sends `lines`, and reads until the server closes.
fn send_until_closed(host: Ipv4Addr, port: u16, lines: &str) {
    let Ok(mut socket) = TcpStream::connect((host, port)) else {
        return;
    };
    let _ = socket.write_all(lines.as_bytes());
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let _ = socket.read_to_end(&mut Vec::new());
}

#[test]
fn the_start_logs_addresses_and_expected_peers() {
    for runtime in RUNTIMES {
        let host = host();
        let options = format!(
            "--log info --runtime {runtime} --metrics {host}:0 --max-message 99 --heartbeat 300"
        );
        let (_server, log) = logged(host, 1, 4, &options);
        log.wait_for(&["INFO listening server=1"]);
        let line = &log.with(&["INFO listening server=1"])[0];
        for part in [
            format!("links={host}:3001"),
            format!("masters={host}:10001"),
            format!("metrics={host}:"),
            format!("runtime=\"{runtime}\""),
            format!("version=\"{}\"", env!("CARGO_PKG_VERSION")),
        ] {
            assert!(line.contains(&part), "{part} is not in {line}");
        }
        let metrics = line.split(&format!("metrics={host}:")).nth(1).unwrap();
        let port = metrics.split(' ').next().unwrap().parse().unwrap();
        assert!(TcpStream::connect((host, port)).is_ok(), "{line}");
        log.wait_for(&["INFO peers expected server=1 dials=0 awaits=2,3"]);
        log.wait_for(&[
            "INFO non-default options",
            "options=\"--max-message 99 --heartbeat 300\"",
        ]);
    }
    // None of this is logged without peers and options, and nothing at all at the default level.
    let (alone, log) = logged(host(), 0, 1, "--log info");
    log.wait_for(&["no peers: a grid of one server"]);
    alone.signal(Signal::TERM);
    assert!(!log.finish().concat().contains("non-default"), "{log:?}");
    let (quiet, log) = logged(host(), 0, 1, "");
    quiet.connect(10_000);
    quiet.signal(Signal::TERM);
    assert_eq!(log.finish(), [""; 0]);
}

#[test]
fn a_missing_peer_is_logged_once() {
    let host = host();
    let begin = Instant::now();
    // At the default level, with peers that this server dials and peers that dial it.
    let (_server, log) = logged(host, 1, 30, "");
    let _met = Server::new(host, 2, 30, "--log off");
    let dialled = format!("this server dials it at {host}:3000");
    log.wait_for(&[
        "WARN peer 0 has not come up within 10 s of the start: ",
        &dialled,
    ]);
    assert!(
        begin.elapsed() >= Duration::from_secs(9),
        "{:?}",
        begin.elapsed()
    );
    let awaited = format!("it should dial this server at {host}:3001");
    log.wait_for(&[
        "WARN peer 3 has not come up within 10 s of the start: ",
        &awaited,
    ]);
    log.wait_for(&["WARN 12 more peers have not come up within 10 s of the start: 18-29"]);
    sleep(Duration::from_secs(2));
    assert_eq!(log.with(&["of the start"]).len(), 17, "{log:#?}");
    assert_eq!(log.with(&["peer 2 has"]), [""; 0]);
}

#[test]
fn every_close_is_logged_with_its_reason() {
    repeat_if_stalled(|| {
        for runtime in RUNTIMES {
            let host = host();
            let options = format!("--log info --runtime {runtime} --max-clients 2");
            let (server, log) = logged(host, 1, 3, &options);
            server.connect(10_001).write_all(b"alive\n").unwrap();
            for (lines, level, reason) in [
                ("\u{ff}".repeat(70_000), "WARN", "a line that is too long"),
                ("what?\n".into(), "WARN", "the peer did not identify itself"),
                ("ping 2\nmsg 2\n".into(), "WARN", "a malformed line"),
                (
                    "ping 0\n".into(),
                    "WARN",
                    "dialled by a server with a lower id",
                ),
                ("ping 1\n".into(), "WARN", "this server's own id"),
                ("ping 7\n".into(), "WARN", "an id outside the grid"),
                (String::new(), "INFO", "no valid line in time"),
            ] {
                send_until_closed(host, 3001, &lines);
                log.wait_for(&[level, "server=1", &format!("reason={reason}")]);
            }
            drop(server.connect(3001));
            log.wait_for(&["INFO connection closed server=1", "reason=end of stream"]);
        }
    });
}

#[test]
fn a_connection_closed_at_a_limit_is_logged() {
    std::thread::scope(|scope| {
        for runtime in RUNTIMES {
            scope.spawn(move || repeat_if_stalled(|| check_limits_are_logged(runtime)));
        }
    });
}

fn check_limits_are_logged(runtime: &str) {
    let limits = "--max-unidentified 2 --max-clients 1 --max-message 1000 --max-watch 2000 \
                  --heartbeat 10000 --suspicion 30000";
    let options = format!("{limits} --log info --runtime {runtime}");
    let (server, log) = logged(host(), 0, 3, &options);
    let wait_for_reason = |reason: &str| {
        log.wait_for(&["WARN", "connection closed", &format!("reason={reason}")]);
    };
    let _silent = [(); 4].map(|()| server.connect(10_000));
    wait_for_reason("evicted to make room for new connections");

    // A client that is idle for less than ten seconds keeps its connection slot.
    let reply = |mut master: &TcpStream| {
        master.write_all(b"alive\n").unwrap();
        let mut line = String::new();
        let _ = BufReader::new(master).read_line(&mut line);
        line
    };
    let idle = server.connect(10_000);
    assert_eq!(reply(&idle), "alive 0\n");
    assert!(reply(&server.connect(10_000)).starts_with("error "));
    wait_for_reason("the limit of masters is reached");
    until("a place is free", || {
        reply(&server.connect(10_000)) == "alive 0\n"
    });
    wait_for_reason("idle while other masters waited");

    // An impostor, while the peer's own link is active.
    let mut peer = server.connect(3000);
    peer.write_all(b"ping 1\n").unwrap();
    log.wait_for(&["peer up", "peer=1"]);
    let mut impostor = server.connect(3000);
    impostor.write_all(b"ping 1\n").unwrap();
    until("the impostor is closed", || {
        peer.write_all(b"ping 1\n").unwrap();
        !log.with(&["reason=the peer is up on another link"])
            .is_empty()
    });

    // A watcher that does not read what the peer says.
    let begin = Instant::now();
    let mut watcher = server.connect(10_000);
    while reply(&watcher) != "alive 0,1\n" {
        peer.write_all(b"ping 1\n").unwrap();
        watcher = server.connect(10_000);
        assert!(begin.elapsed() < TIMEOUT);
    }
    watcher.write_all(b"watch\n").unwrap();
    let said = format!("msg 1 {}\n", "x".repeat(1000)).repeat(20_000);
    peer.write_all(said.as_bytes()).unwrap();
    wait_for_reason("fell too far behind");
}

#[test]
fn repeated_events_are_rate_limited() {
    for runtime in RUNTIMES {
        let host = host();
        let begin = Instant::now();
        let options = format!("--log info --runtime {runtime} --greeting 25000");
        let (server, log) = logged(host, 0, 4, &options);
        log.wait_for(&["listening"]);
        let attacks = 200;
        for _ in 0..attacks {
            send_until_closed(host, 3000, "ping 3\nping 1\n");
            send_until_closed(host, 3000, "ping 9\n");
        }
        log.wait_for(&["WARN peer 3 ", "the id of another server"]);
        server.signal(Signal::TERM);
        let lines = log.finish().len();
        // The limit applies to each period of 10 s.
        let periods = 1 + begin.elapsed().as_secs() as usize / 10;
        assert!(
            lines < 40 * periods,
            "{lines} lines of {attacks} attacks: {log:#?}"
        );
        // Every event is either logged or counted as left out.
        for (what, level) in [
            ("peer up", "INFO"),
            ("peer down", "WARN"),
            ("connection closed", "WARN"),
        ] {
            let said = log.with(&[&format!(" {level} {what} ")]).len();
            let summaries = log.with(&[&format!("what=\"{what}\""), "suppressed "]);
            let count = |line: &String| {
                let (before, _) = line.split_once(" similar events in ").unwrap();
                before.rsplit(' ').next().unwrap().parse::<usize>().unwrap()
            };
            let out: usize = summaries.iter().map(count).sum();
            assert_eq!(said + out, attacks, "{what}: {log:#?}");
        }
    }
}

#[test]
fn a_server_of_another_grid_causes_a_warning() {
    let host = host();
    let (_server, log) = logged(host, 0, 4, "");
    let _larger = Server::new(host, 5, 6, "--log off");
    log.wait_for(&[
        "WARN",
        "an id outside this grid of 4 servers: was a server started with another N?",
    ]);
    // Logged once, however often the peer comes back.
    sleep(Duration::from_secs(2));
    assert_eq!(log.with(&["another N?"]).len(), 1, "{log:#?}");
}

#[test]
fn duplicate_and_misplaced_ids_cause_warnings() {
    let host = host();
    let (server, log) = logged(host, 1, 3, "");
    server.connect(10_001);
    send_until_closed(host, 3001, "ping 1\n");
    log.wait_for(&[
        "WARN",
        "identified itself as server 1, which is this server: do two servers run with one id?",
    ]);
    send_until_closed(host, 3001, "ping 0\n");
    log.wait_for(&["WARN", "a server with an id below 1 dialled this one"]);
    // Server 0 runs where server 1 is expected.
    let host = self::host();
    let _other = Server::new(host, 0, 3, "--base-port 3001 --log off");
    let (_server, log) = logged(host, 2, 3, "");
    log.wait_for(&[
        "WARN",
        "the server at the address of a peer identified itself as another one",
    ]);
}

#[test]
fn servers_with_other_timeouts_stay_linked_and_warn() {
    let host = host();
    let (_quick, quick) = logged(host, 0, 2, "--heartbeat 200 --suspicion 400");
    let (_slow, slow) = logged(host, 1, 2, "--heartbeat 3000 --suspicion 6000");
    for (log, peer, timeout) in [(quick, 1, 6000), (slow, 0, 400)] {
        log.wait_for(&[&format!(
            "WARN peer {peer} has another suspicion timeout, {timeout}.000ms: the longer one applies"
        )]);
        // Several of the shorter timeouts.
        sleep(Duration::from_millis(1_500));
        assert_eq!(log.with(&["peer down"]), [""; 0]);
    }
}

#[test]
fn peers_that_announce_no_timeouts_cause_hints() {
    repeat_if_stalled(|| {
        let (server, log) = logged(host(), 0, 2, "--heartbeat 200 --suspicion 400");
        // A third-party server 1 is silent after its first line, until it is suspected.
        for _ in 0..2 {
            let mut peer = server.connect(3000);
            peer.write_all(b"ping 1\n").unwrap();
            let _ = peer.read_to_end(&mut Vec::new());
        }
        log.wait_for(&[
            "WARN peer 1 was silent for more than 400 ms, 2 times within 60 s: ",
            "is its --heartbeat longer than the --suspicion of this server",
        ]);
        // A third-party server 0 closes each session.
        let host = host();
        let peer = TcpListener::bind((host, 3000)).unwrap();
        let (_server, log) = logged(host, 1, 2, "--heartbeat 3000 --suspicion 6000");
        for _ in 0..5 {
            let mut session = peer.accept().unwrap().0;
            session.write_all(b"ping 0\n").unwrap();
            session.read_exact(&mut [0; 7]).unwrap();
        }
        log.wait_for(&[
            "WARN peer 0 ended its session 5 times within 60 s: ",
            "is its --suspicion shorter than the --heartbeat of this server?",
        ]);
    });
}
