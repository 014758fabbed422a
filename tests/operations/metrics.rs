//! Metrics, tested from outside: what a scraper reads from real processes on both runtimes, and
//! that a hostile scraper disturbs nothing else.

use crate::server::{
    Group, RUNTIMES, SLOW_SUSPICION, Server, chatroom, command, host, http, resident, run_with,
    skipped, text, until, wait_for, within,
};
use std::collections::BTreeMap;
use std::io::Write;
use std::net::TcpStream;
use std::time::{Duration, Instant};

const METRICS: u16 = 9100;
/// The header that asks for OpenMetrics.
const OPEN: &str = "accept: application/openmetrics-text;version=1.0.0,text/plain;q=0.5\r\n";

impl Group {
    /// Starts servers with metrics.
    fn metered(runtime: &str, n: usize, options: &str) -> Self {
        let metrics = "--metrics {host}:910{id}";
        Self::new(n, &format!("--runtime {runtime} {metrics} {options}"))
    }

    /// Returns the response of the metrics port to a request.
    fn http(&self, id: usize, request: &str) -> Option<String> {
        http(self.host, METRICS + id as u16, request)
    }

    /// Returns the head and the body of a response with metrics, requested with `headers`.
    fn answer(&self, id: usize, headers: &str) -> (String, String) {
        let request = format!("GET /metrics HTTP/1.1\r\nHost: x\r\n{headers}\r\n");
        let attempt = || {
            let response = self.http(id, &request)?;
            let (head, body) = response.split_once("\r\n\r\n")?;
            assert!(head.starts_with("HTTP/1.1 200 OK\r\n"), "{head}");
            assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())));
            Some((head.to_owned(), body.to_owned()))
        };
        wait_for(attempt, Option::is_some).unwrap()
    }

    fn scrape(&self, id: usize) -> BTreeMap<String, f64> {
        parse(&self.answer(id, OPEN).1)
    }

    /// Waits until `holds` is true of a server's metrics.
    fn wait_for_metrics(
        &self,
        id: usize,
        what: &str,
        holds: impl Fn(&dyn Fn(&str) -> f64) -> bool,
    ) {
        until(what, || {
            let values = self.scrape(id);
            holds(&|name: &str| values[&format!("chatroom_{name}")])
        });
    }
}

/// Parses OpenMetrics strictly: every sample belongs to the family declared last, no sample comes
/// twice, the buckets of a histogram never decrease, and the end is marked.
fn parse(text: &str) -> BTreeMap<String, f64> {
    let body = text.strip_suffix("# EOF\n").expect(text);
    let mut values = BTreeMap::new();
    let mut family = String::new();
    let mut kind = String::new();
    let mut last = 0.0;
    for line in body.lines() {
        if let Some(rest) = line.strip_prefix("# TYPE ") {
            let (name, of) = rest.split_once(' ').expect(line);
            assert!(["counter", "gauge", "histogram", "info"].contains(&of));
            family = name.to_owned();
            kind = of.to_owned();
            last = 0.0;
            continue;
        }
        if line.starts_with("# HELP ") {
            continue;
        }
        let (sample, value) = line.rsplit_once(' ').expect(line);
        let value: f64 = value.parse().expect(line);
        let name = sample.split('{').next().unwrap();
        let suffix = name.strip_prefix(&family).expect(line);
        let suffixes: &[&str] = match kind.as_str() {
            "counter" => &["_total"],
            "gauge" => &[""],
            "info" => &["_info"],
            _ => &["_bucket", "_sum", "_count"],
        };
        assert!(suffixes.contains(&suffix), "{line}");
        if suffix == "_bucket" {
            assert!(value >= last, "{line}");
            last = value;
        }
        assert!(values.insert(sample.to_owned(), value).is_none(), "{line}");
    }
    values
}

#[test]
fn metrics_reflect_the_servers_state() {
    for runtime in RUNTIMES {
        let mut grid = Group::metered(runtime, 3, "");
        grid.wait_for_metrics(0, "two peers are up", |value| value("peers") == 2.0);
        let mut master = grid[0].master();
        for i in 0..10 {
            master.send(&format!("broadcast text {i}"));
        }
        assert!(master.ask("nonsense").starts_with("error "));
        grid.wait_for_metrics(0, "the sender counts broadcasts", |value| {
            value("broadcasts_total") == 10.0
                && value("errors_total") == 1.0
                && value("log_texts") == 10.0
                && value("log_bytes") >= 60.0
                && value("masters") == 1.0
                && value("in_bytes_total") > 100.0
                && value("out_bytes_total") > 2.0 * 60.0
        });
        grid.wait_for_metrics(1, "a receiver counts deliveries", |value| {
            value("deliveries_total") == 10.0 && value("broadcasts_total") == 0.0
        });
        grid.wait_for_metrics(2, "the dialler counts dials", |value| {
            value("dials_total") >= 2.0 && value("sessions_total") >= 2.0
        });

        grid.kill(1);
        grid.wait_for_metrics(0, "a closed link has a reason", |value| {
            value("peers") == 1.0
                && value("closed_connections_total{why=\"finished\"}")
                    + value("closed_connections_total{why=\"broken\"}")
                    >= 1.0
        });
        grid[2].stop();
        grid.wait_for_metrics(0, "the silence of a peer is measured", |value| {
            value("peers") == 0.0
                && value("closed_connections_total{why=\"silent\"}") >= 1.0
                && value("suspected_silence_seconds_count") >= 1.0
                && value("suspected_silence_seconds_sum") >= 0.9
                && value("suspected_silence_seconds_bucket{le=\"0.75\"}") == 0.0
                && value("suspected_silence_seconds_bucket{le=\"+Inf\"}") >= 1.0
        });
        let label = format!(
            "chatroom_server_info{{server=\"0\",servers=\"3\",runtime=\"{runtime}\",version=\"{}\"}}",
            env!("CARGO_PKG_VERSION")
        );
        assert_eq!(grid.scrape(0)[&label], 1.0);
    }
}

/// The metrics of a replicated log and the fields of `status` that have the same numbers.
const OF_LOG: [(&str, &str); 11] = [
    ("chatroom_leader", "leader"),
    ("chatroom_ballot_round", "ballot"),
    ("chatroom_quorum", "quorum"),
    ("chatroom_members", "members"),
    ("chatroom_decided_slots", "decided"),
    ("chatroom_applied_slots", "applied"),
    ("chatroom_kept_bytes", "log-bytes"),
    ("chatroom_snapshot_bytes", "snapshot-bytes"),
    ("chatroom_waiting_commands", "waiting"),
    ("chatroom_leads", "role"),
    ("chatroom_votes", "role"),
];

#[test]
fn metrics_of_a_replicated_log_match_its_status() {
    for runtime in RUNTIMES {
        let grid = Group::metered(runtime, 3, "--protocol kv --durability memory");
        until("a write is decided", || grid.ask(0, "put a 1") == "ok");
        for id in 0..3 {
            until("the metrics are current", || {
                let status = grid.ask(id, "status");
                let metrics = grid.scrape(id);
                OF_LOG.iter().all(|(metric, field)| {
                    let mut fields = status.split(' ').filter_map(|field| field.split_once('='));
                    let (_, value) = fields.find(|(name, _)| name == field).expect(field);
                    let expected = match (*metric, value) {
                        ("chatroom_members", ids) => ids.split(',').count() as f64,
                        ("chatroom_leads", role) => f64::from(u8::from(role == "leader")),
                        ("chatroom_votes", role) => f64::from(u8::from(role != "learner")),
                        ("chatroom_quorum", is) => f64::from(u8::from(is == "true")),
                        (_, value) => value.split('.').next().unwrap().parse().unwrap_or(-1.0),
                    };
                    metrics.get(*metric) == Some(&expected)
                })
            });
        }
    }
}

#[test]
fn each_peer_has_separate_metrics() {
    for runtime in RUNTIMES {
        let mut grid = Group::metered(runtime, 3, SLOW_SUSPICION);
        grid.wait_for_metrics(1, "both peers are up", |value| {
            value("peer_up{peer=\"0\"}") == 1.0 && value("peer_up{peer=\"2\"}") == 1.0
        });
        assert!(!grid.scrape(1).contains_key("chatroom_peer_up{peer=\"1\"}"));
        grid.kill(2);
        grid.wait_for_metrics(1, "one peer is down", |value| {
            value("peer_up{peer=\"0\"}") == 1.0 && value("peer_up{peer=\"2\"}") == 0.0
        });
        let trips = grid.scrape(1);
        let trip = |peer| {
            trips.get(&format!(
                "chatroom_peer_round_trip_seconds{{peer=\"{peer}\"}}"
            ))
        };
        let took = Duration::from_secs_f64(*trip(0).expect("a round trip"));
        within("a round trip", took, Duration::from_secs(1));
        assert_eq!(trip(2), None);
    }
}

#[test]
fn process_metrics_match_the_kernel() {
    for runtime in RUNTIMES {
        let grid = Group::metered(runtime, 1, "");
        let before = grid.scrape(0);
        let pid = grid[0].id();
        let kib = resident(pid).unwrap() as f64 / 1024.0;
        let resident = before["process_resident_memory_bytes"] / 1024.0;
        assert!((resident - kib).abs() < 1024.0, "{resident} and {kib} KiB");
        assert!(before["process_cpu_seconds_total"] > 0.0);
        let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
        let age = now - before["process_start_time_seconds"];
        assert!((0.0..60.0).contains(&age), "{age}");
        let limits = std::fs::read_to_string(format!("/proc/{pid}/limits")).unwrap();
        let most = limits
            .lines()
            .find(|line| line.starts_with("Max open files"));
        let most = most.unwrap().split_whitespace().nth(3).unwrap();
        assert_eq!(before["process_max_fds"], most.parse::<f64>().unwrap());
        // Every client uses a descriptor.
        let mut masters: Vec<_> = (0..5).map(|_| grid[0].master()).collect();
        for master in &mut masters {
            master.ask("alive");
        }
        let after = grid.scrape(0)["process_open_fds"];
        assert!(after >= before["process_open_fds"] + 5.0, "{after}");
    }
}

#[test]
fn the_format_follows_the_accept_header() {
    let grid = Group::metered("std", 2, SLOW_SUSPICION);
    grid.wait_for_metrics(0, "the peer is up", |value| value("peers") == 1.0);
    let (head, open) = grid.answer(0, OPEN);
    let kind = "\r\nContent-Type: application/openmetrics-text; version=1.0.0; charset=utf-8\r\n";
    assert!(head.contains(kind), "{head}");
    let samples = parse(&open);
    for headers in [
        "",
        "Accept: */*\r\n",
        "ACCEPT: text/plain;version=0.0.4\r\n",
    ] {
        let (head, plain) = grid.answer(0, headers);
        let kind = "\r\nContent-Type: text/plain; version=0.0.4; charset=utf-8\r\n";
        assert!(head.contains(kind), "{head}");
        assert!(!plain.contains("# EOF"), "{plain}");
        // The same samples, each in a family with exactly its name, except for histograms.
        let mut family = String::new();
        let mut names = Vec::new();
        for line in plain.lines() {
            if let Some(rest) = line.strip_prefix("# TYPE ") {
                let (name, kind) = rest.split_once(' ').unwrap();
                assert!(["counter", "gauge", "histogram"].contains(&kind), "{line}");
                assert_eq!(name.ends_with("_total"), kind == "counter", "{line}");
                name.clone_into(&mut family);
            } else if !line.starts_with("# HELP ") {
                let (sample, value) = line.rsplit_once(' ').unwrap();
                assert!(value.parse::<f64>().is_ok(), "{line}");
                let name = sample.split('{').next().unwrap();
                let of = name.strip_prefix(&family);
                assert!(
                    ["", "_bucket", "_sum", "_count"].contains(&of.unwrap()),
                    "{line}"
                );
                names.push(sample.to_owned());
            }
        }
        names.sort();
        assert_eq!(names, samples.keys().cloned().collect::<Vec<_>>());
        check_by_promtool(&plain);
    }
}

/// Checks the plain format with `promtool` of Prometheus, if it is installed.
fn check_by_promtool(plain: &str) {
    let mut tool = command("promtool");
    let output = match run_with(tool.args(["check", "metrics"]), plain.as_bytes()) {
        Ok(output) => output,
        Err(e) => return skipped(&format!("the check by promtool: {e}")),
    };
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said);
    assert!(
        output.status.success() && said.is_empty(),
        "{said}\n{plain}"
    );
}

#[test]
fn a_recorded_server_has_metrics_too() {
    let grid = Group::metered("std", 1, "--record {folder}");
    assert_eq!(grid.ask(0, "alive"), "alive 0");
    grid.wait_for_metrics(0, "the server counts connections", |value| {
        value("accepted_connections_total") >= 1.0
    });
}

#[test]
fn other_requests_get_an_error() {
    let grid = Group::metered("std", 1, "");
    grid.scrape(0);
    let long = format!("GET /{} HTTP/1.1\r\n", "x".repeat(8 << 10));
    for (request, status) in [
        ("GET / HTTP/1.1\r\n\r\n", "404"),
        ("POST /metrics HTTP/1.1\r\n\r\n", "405"),
        ("\r\n\r\n", "405"),
        ("\0\r\n\r\n", "405"),
        (&long, "431"),
    ] {
        // Data sent beyond the limit may reset the connection before the response is read.
        if let Some(response) = grid.http(0, request) {
            let start = format!("HTTP/1.1 {status} ");
            assert!(response.starts_with(&start), "{request:?}: {response}");
        } else {
            assert_eq!(status, "431");
        }
    }
    assert!(grid.scrape(0).len() > 20);
}

#[test]
fn probes_and_proxies_may_ask_in_their_own_ways() {
    let grid = Group::metered("std", 1, "");
    // The port answers while the server is still starting.
    grid.wait_for_metrics(0, "the server is ready", |value| value("ready") == 1.0);
    for (request, body) in [
        ("GET /healthz HTTP/1.0\r\n\r\n", "ok\n"),
        (
            "GET /healthz?verbose=1 HTTP/1.1\r\nConnection: keep-alive\r\n\r\n",
            "ok\n",
        ),
        (
            "GET http://a:9100/healthz?at=http://b/ HTTP/1.1\r\nHost: a:9100\r\n\r\n",
            "ok\n",
        ),
        ("GET /healthz HTTP/1.1\nHost: a\n\n", "ok\n"),
        ("HEAD /healthz HTTP/1.1\r\n\r\n", ""),
        ("HEAD /readyz HTTP/1.1\r\n\r\n", ""),
        ("HEAD /metrics HTTP/1.1\r\n\r\n", ""),
        ("OPTIONS * HTTP/1.1\r\n\r\n", ""),
    ] {
        let response = grid.http(0, request).unwrap();
        let (head, found) = response.split_once("\r\n\r\n").unwrap();
        assert!(
            head.starts_with("HTTP/1.1 200 OK\r\n"),
            "{request:?}: {head}"
        );
        assert_eq!(found, body, "{request:?}");
        let is_empty = head.contains("\r\nContent-Length: 0\r\n");
        assert_eq!(is_empty, request.starts_with("OPTIONS"), "{head}");
    }
}

#[test]
fn silent_connections_do_not_delay_health_checks() {
    let grid = Group::metered("std", 1, "");
    grid.scrape(0);
    let silent: Vec<_> = (0..100)
        .map(|_| TcpStream::connect((grid.host, METRICS)).unwrap())
        .collect();
    let begin = Instant::now();
    let answer = grid.http(0, "GET /healthz HTTP/1.1\r\n\r\n");
    assert!(answer.is_some_and(|answer| answer.ends_with("\r\n\r\nok\n")));
    // Silent clients are given up after two seconds.
    within("a health check", begin.elapsed(), Duration::from_secs(1));
    drop(silent);
}

#[test]
fn stalled_scrapers_do_not_block_the_server() {
    for runtime in RUNTIMES {
        let grid = Group::metered(runtime, 2, SLOW_SUSPICION);
        grid.wait_for_metrics(0, "the peer is up", |value| value("peers") == 1.0);
        let strangers: Vec<_> = (0..24)
            .map(|i| {
                let mut socket = TcpStream::connect((grid.host, METRICS)).unwrap();
                match i % 3 {
                    0 => {}
                    1 => socket.write_all(b"GET /metrics HTTP/1.1\r\n").unwrap(),
                    _ => {
                        let request = b"GET /metrics HTTP/1.1\r\n\r\n".repeat(40);
                        socket.write_all(&request).unwrap();
                    }
                }
                socket
            })
            .collect();
        let mut sender = grid[0].master();
        let mut receiver = grid[1].master();
        for i in 0..200 {
            sender.send(&format!("broadcast {i}"));
        }
        until("every broadcast arrives", || {
            receiver.ask("get").ends_with(",199")
        });
        assert_eq!(sender.ask("alive"), "alive 0,1");
        // The hostile clients still hold their sockets, but the server has timed each of them out.
        grid.wait_for_metrics(0, "a later scraper is served", |value| {
            value("broadcasts_total") == 200.0
        });
        drop(strangers);
    }
}

#[test]
fn a_server_is_ready_with_a_majority_and_live_without_one() {
    let grid = Group::metered("std", 2, SLOW_SUSPICION);
    grid.wait_for_metrics(0, "the server is ready", |value| value("ready") == 1.0);
    let health = |options: &str| {
        let mut command = chatroom(&format!("health {options}"));
        command.env("CHATROOM_METRICS", format!("{}:9100", grid.host));
        let output = command.output().unwrap();
        (output.status.code(), text(&output.stdout).to_owned())
    };
    let becomes = |code, said: &str| {
        wait_for(
            || health(""),
            |outcome| *outcome == (Some(code), said.into()),
        )
    };
    becomes(0, "2 of 2 servers are up\n");
    grid[1].master().send("crash");
    becomes(1, "1 of 2 servers are up\n");
    assert_eq!(grid.scrape(0)["chatroom_ready"], 0.0);
    assert_eq!(health("--live"), (Some(0), "ok\n".to_owned()));
}

#[test]
fn metrics_are_off_by_default_and_private() {
    let mut command = chatroom("serve 0 1 10000");
    command.env("CHATROOM_METRICS", "0.0.0.0:9100");
    let output = command.output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(said.starts_with("error: 0.0.0.0 can be reached from other machines\nhint: "));

    // Without the option, a server listens only on its two ports.
    let grid = Group::metered("std", 1, "");
    let listens = |pid: u32| {
        let tables = ["tcp", "tcp6"].map(|name| {
            std::fs::read_to_string(format!("/proc/{pid}/net/{name}")).unwrap_or_default()
        });
        let sockets = tables.concat();
        let listening: Vec<_> = sockets
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>())
            .filter(|fields| fields.get(3) == Some(&"0A"))
            .map(|fields| format!("socket:[{}]", fields[9]))
            .collect();
        let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap();
        let targets = descriptors.filter_map(|entry| entry.unwrap().path().read_link().ok());
        targets
            .filter(|target| listening.contains(&target.display().to_string()))
            .count()
    };
    grid.scrape(0);
    grid.ask(0, "alive");
    assert_eq!(listens(grid[0].id()), 3);

    let quiet = Server::new(host(), 0, 1, "");
    quiet.master().ask("alive");
    assert_eq!(listens(quiet.id()), 2);
}
