//! Grids defined by a file, with an address for each server, and the errors for invalid files.

use crate::server::{
    GridFile, Lines, Process, RUNTIMES, SLOW_SUSPICION, Server, Signal, chatroom, host,
    in_namespaces, on, repeat_if_stalled, run, text, wait_for, wrapped,
};
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::thread;

/// Forwards every connection that comes to a port.
fn relay(from: TcpListener, to: (Ipv4Addr, u16)) {
    thread::spawn(move || {
        for client in from.incoming().flatten() {
            let Ok(server) = TcpStream::connect(to) else {
                continue;
            };
            for (from, to) in [(&client, &server), (&server, &client)] {
                let mut from = from.try_clone().unwrap();
                let mut to = to.try_clone().unwrap();
                thread::spawn(move || {
                    let _ = std::io::copy(&mut from, &mut to);
                    let _ = to.shutdown(std::net::Shutdown::Both);
                    let _ = from.shutdown(std::net::Shutdown::Both);
                });
            }
        }
    });
}

#[test]
fn peers_dial_the_configured_address() {
    for runtime in RUNTIMES {
        let hosts = [host(), host(), host()];
        let bind = || TcpListener::bind((host(), 0)).unwrap();
        let to_all = bind();
        let to_2 = bind();
        let [address, route] = [&to_all, &to_2].map(|relay| relay.local_addr().unwrap());
        // No peer dials the address on which server 0 listens: they use a relay, and server 2
        // another one.
        let text = on(&hosts)
            .replace("id = 0", &format!("id = 0\naddress = \"{address}\""))
            .replace("id = 2", &format!("id = 2\nroute = {{ 0 = \"{route}\" }}"));
        let file = GridFile::new(&text);
        let servers = [0, 1, 2].map(|id| {
            file.server(
                hosts[id],
                id,
                &format!("--runtime {runtime} {SLOW_SUSPICION}"),
            )
        });
        let mut masters = servers.each_ref().map(Server::master);
        masters[1].wait_for("alive", "alive 1,2");
        relay(to_all, (hosts[0], 3000));
        masters[1].wait_for("alive", "alive 0,1,2");
        masters[0].wait_for("alive", "alive 0,1");
        relay(to_2, (hosts[0], 3000));
        masters[0].wait_for("alive", "alive 0,1,2");
        masters[2].wait_for("alive", "alive 0,1,2");
        masters[2].send("broadcast hello");
        masters[0].wait_for("get", "messages hello");
    }
}

/// In this grid, each server accepts clients only on its own machine.
#[test]
fn status_shows_servers_that_only_their_own_machine_can_reach() {
    let here = host();
    let servers = [0, 1].map(|id| {
        format!(
            "[[server]]\nid = {id}\naddress = \"192.0.2.{id}:3000\"\nlisten = \"{here}:3000\"\n\
             masters = \"{here}:10000\"\n"
        )
    });
    let file = GridFile::new(&format!("name = \"test\"\n{}", servers.concat()));
    let server = file.server(here, 0, "");
    assert_eq!(server.master().ask("alive"), "alive 0");
    let output = run(&format!("status --grid {file}"));
    let rows: Vec<_> = text(&output.stdout).lines().skip(1).collect();
    let [zero, one] = rows[..] else {
        panic!("{output:?}");
    };
    assert!(zero.starts_with(&format!("0   {here}:10000 ")), "{zero}");
    assert!(one.starts_with("1   - "), "{one}");
    assert!(one.ends_with("! not seen by 0"), "{one}");

    let refused = run(&format!("up --grid {file}"));
    let why = format!(":2: server 0 accepts clients on {here}:10000, which only its own machine");
    assert!(text(&refused.stderr).contains(&why), "{refused:?}");
}

#[test]
fn any_server_shows_the_status_of_the_group() {
    let hosts = [host(), host(), host()];
    let file = GridFile::new(&on(&hosts));
    let mut servers = Vec::from([0, 1, 2].map(|id| file.server(hosts[id], id, "")));
    let status = |arguments: &str| {
        let output = run(&format!("status {arguments}"));
        (text(&output.stdout).to_owned(), output.status.code())
    };
    let [zero, one, two] = hosts.map(|host| format!("{host}:10000"));
    let until = |arguments: &str, code: i32, sees: [&str; 3], last: &str| {
        let version = |sees| match sees {
            "-" => "-",
            _ => env!("CARGO_PKG_VERSION"),
        };
        let expected = [
            ["0", &zero, version(sees[0]), sees[0]],
            ["1", &one, version(sees[1]), sees[1]],
            ["2", &two, version(sees[2]), sees[2]],
        ];
        let is_expected = |(said, status): &(String, Option<i32>)| {
            let rows: Vec<Vec<_>> = said
                .lines()
                .skip(1)
                .map(|line| line.split_whitespace().take(4).collect())
                .collect();
            *status == Some(code) && rows == expected && said.contains(last)
        };
        wait_for(|| status(arguments), is_expected);
    };
    let grid = format!("--grid {file}");
    for arguments in [&zero, &one, &two, &grid] {
        until(arguments, 0, ["0-2"; 3], "newest link");
    }
    let mut watch = chatroom(&format!("status --watch {two}"));
    let mut watch = Process::start(watch.stdout(Stdio::piped())).unwrap();
    let lines = Lines::new(watch.stdout.take().unwrap());
    let await_row = |end: &str| {
        lines.take_until(|line| line.starts_with(&format!("2   {two} ")) && line.contains(end));
    };
    await_row(" 0-2 ");
    servers.pop();
    // The others are known by now.
    await_row("! no answer: ");
    drop(watch);
    for arguments in [&zero, &one, &grid, &format!("{two} {one}")] {
        until(arguments, 1, ["0,1", "0,1", "-"], "! no answer: ");
    }
    let (said, code) = status(&two);
    assert_eq!((said.as_str(), code), ("", Some(1)));
}

/// As after Ctrl-Z and `fg`: Linux then interrupts a read that has a timeout.
#[test]
fn status_goes_on_waiting_after_it_was_suspended() {
    repeat_if_stalled(|| {
        let listener = TcpListener::bind((host(), 0)).unwrap();
        let mut status = chatroom(&format!("status {}", listener.local_addr().unwrap()));
        let mut status = Process::start(status.stderr(Stdio::piped())).unwrap();
        let errors = Lines::new(status.stderr.take().unwrap());
        let (server, _) = listener.accept().unwrap();
        Lines::new(server.try_clone().unwrap()).wait_for(&["status"]);
        // The test can't observe when the command has begun its read.
        for _ in 0..10 {
            status.stop();
            status.signal(Signal::CONT);
        }
        (&server).write_all(b"late\n").unwrap();
        let errors = errors.finish();
        assert!(errors[0].ends_with("reply \"late\""), "{errors:?}");
    });
}

#[test]
fn command_line_overrides_environment_overrides_file() {
    let host = host();
    let text = on(&[host]).replace("id = 0", "id = 0\nmax-text = 4");
    let file = GridFile::new(&format!("max-text = 3\n{text}"));
    let takes = |environment: &str, options: &str, longest: usize| {
        let mut command = chatroom(&format!("serve --grid {file} {options}"));
        command.envs([("CHATROOM_ID", "0"), ("CHATROOM_MAX_MESSAGE", environment)]);
        let server = Server::spawn(command, host, 10_000);
        let mut master = server.master();
        let right = "x".repeat(longest);
        let long = "y".repeat(longest + 1);
        master.send(&format!("broadcast {right}"));
        assert!(
            master
                .ask(&format!("broadcast {long}"))
                .starts_with("error ")
        );
        assert_eq!(master.ask("get"), format!("messages {right}"));
    };
    takes("", "", 4);
    takes("5", "", 5);
    takes("5", "--max-message 6", 6);
}

#[test]
fn errors_in_a_grid_file_name_the_line() {
    let example = run("grid example 3");
    let good = text(&example.stdout);
    let file = GridFile::new(good);
    let check = || run(&format!("grid check {file}"));
    assert_eq!(text(&check().stdout), "example: a grid of 3\n");
    for (line, expected) in [
        (
            "log = \"loud\"",
            "log = \"loud\": expected off, error, warn, info, debug",
        ),
        (
            "suspicion = 400",
            "--suspicion 400: expected 451 to 3600000 ms",
        ),
        (
            "vote = \"length\"",
            "--vote applies only to --protocol commit, not chat",
        ),
    ] {
        file.write(&good.replace("log = \"info\"", line));
        let at = good.lines().position(|line| line == "log = \"info\"");
        let expected = format!("error: {file}:{}: {expected}\n", at.unwrap() + 1);
        let said = check();
        assert_eq!(said.status.code(), Some(2));
        let said = text(&said.stderr);
        assert!(said.starts_with(&expected), "{said} instead of {expected}");
    }
}

#[test]
fn options_that_differ_between_servers_get_a_warning_each() {
    let example = run("grid example 3");
    for (protocol, differences) in [
        (
            "chat",
            &[
                (
                    "times = \"wan\"",
                    "--times wan, but server 0 has --times lan",
                ),
                (
                    "heartbeat = 100",
                    "--heartbeat 100, but server 0 has no --heartbeat",
                ),
                (
                    "suspicion = 8000",
                    "--suspicion 8000, but server 0 has no --suspicion",
                ),
            ][..],
        ),
        (
            "commit",
            &[(
                "commit = \"2pc\"",
                "--commit 2pc, but server 0 has --commit 3pc",
            )],
        ),
        (
            "kv",
            &[(
                "members = [0, 1]",
                "--members 0,1, but server 0 has no --members",
            )],
        ),
    ] {
        let good = text(&example.stdout).replace("\"chat\"", &format!("{protocol:?}"));
        let file = GridFile::new(&good);
        let mut expected = Vec::new();
        for (line, difference) in differences {
            // A key at the end of the file is for the last server alone.
            file.write(&format!("{}{line}\n", file.read()));
            let end = file.read().lines().count();
            expected.push(format!("warning: {file}:{end}: server 2 has {difference}"));
        }
        let output = run(&format!("grid check {file}"));
        let said = text(&output.stderr).lines();
        let warnings: Vec<_> = said.filter(|line| !line.starts_with("hint: ")).collect();
        assert_eq!(warnings, expected);
        assert_eq!(text(&output.stdout), "example: a grid of 3\n");
        assert_eq!(output.status.code(), Some(0));
    }
}

#[test]
fn check_enforces_the_limit_on_entity_types() {
    for (count, code) in [(400, 0), (401, 2)] {
        let kind = |number| format!("[agent.T{number}]\ntype = \"entity\"\nshards = 1\n");
        let types: String = (0..count).map(kind).collect();
        let file = GridFile::new(&(on(&[host()]) + &types));
        let output = run(&format!("grid check {file}"));
        let said = text(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{said}");
        let is_refused = said.contains("401 entity types: expected at most 400");
        assert_eq!(is_refused, code != 0, "{said}");
    }
}

#[test]
fn too_many_shards_pass_neither_the_check_nor_a_first_start() {
    let store = |number| format!("[agent.s{number}]\ntype = \"kv\"\nshards = 1024\n");
    let most = on(&[host()]) + &(0..16).map(store).collect::<String>();
    let file = GridFile::new(&most);
    assert!(run(&format!("grid check {file}")).status.success());
    file.write(&(most + "[agent.whole]\ntype = \"kv\"\n"));
    for command in [format!("grid check {file}"), file.serve(0, "")] {
        let output = run(&command);
        let said = text(&output.stderr);
        assert!(!output.status.success(), "{said}");
        let why = "16385 shards in all: expected at most 16384";
        assert!(said.contains(why), "{said}");
    }
}

#[test]
fn ambiguous_server_selection_is_an_error() {
    let file = GridFile::new(&on(&[host(), host()]));
    for (line, expected) in [
        (
            format!("--grid {file}"),
            "error: the id of this server is missing\n".to_owned(),
        ),
        (
            format!("--grid {file} --id 2"),
            format!("error: {file} has no server 2\nhint: its servers are 0 to 1\n"),
        ),
        (
            format!("0 2 10000 --grid {file}"),
            "error: --grid conflicts with ID, N and PORT\n".to_owned(),
        ),
        (
            format!("--grid {file} --id 0 --route 2=localhost:1"),
            "error: there is no server 2 to dial at localhost:1\n".to_owned(),
        ),
    ] {
        let output = run(&format!("serve {line}"));
        let said = text(&output.stderr);
        assert!(said.starts_with(&expected), "{said} instead of {expected}");
        assert_eq!(output.status.code(), Some(2));
    }
}

#[test]
fn sighup_applies_membership_changes() {
    for runtime in RUNTIMES {
        let [zero, one, two, moved] = [host(), host(), host(), host()];
        let options = format!("--log info --runtime {runtime} {SLOW_SUSPICION}");
        let file = GridFile::new(&on(&[zero, one]));
        let start = |host, id| file.logged(host, id, &options);
        let reload = |servers: [&(Server, Lines); 2], logged: &str| {
            for (server, log) in servers {
                server.signal(Signal::HUP);
                log.wait_for(&[logged]);
            }
        };
        let mut first = start(zero, 0);
        let second = start(one, 1);
        let mut watcher = second.0.master();
        watcher.wait_for("alive", "alive 0,1");
        watcher.send("watch");
        // The reply shows that it sees every later event.
        watcher.wait_for("alive", "alive 0,1");
        // Events from different servers have no order, so each step waits for its own.
        let events = Lines::new(watcher.reader);
        let next_is = |event: &str| assert_eq!(events.take_until(|_| true), [event]);

        file.write(&on(&[zero, one, two]));
        reload([&first, &second], "grid resized from 2 to 3 servers");
        let mut third = start(two, 2);
        let mut master = third.0.master();
        master.wait_for("alive", "alive 0,1,2");
        next_is("up 2");
        master.send("broadcast joined");
        next_is("delivered 2 joined");
        first.0.master().wait_for("get", "messages joined");

        assert_eq!(first.0.end(Signal::TERM), Some(0));
        next_is("down 0");
        file.write(&on(&[moved, one, two]));
        first = start(moved, 0);
        let logged = format!("3 servers, server 0 at {moved}:3000");
        reload([&second, &third], &logged);
        master.wait_for("alive", "alive 0,1,2");
        first.0.master().wait_for("alive", "alive 0,1,2");
        next_is("up 0");

        assert_eq!(third.0.end(Signal::TERM), Some(0));
        next_is("down 2");
        file.write(&on(&[moved, one]));
        reload([&first, &second], "grid resized from 3 to 2 servers");
        first.0.master().send("broadcast left");
        next_is("delivered 0 left");
        let output = run(&format!("status --grid {file}"));
        let rows = text(&output.stdout).lines().skip(1);
        assert_eq!(rows.count(), 2, "{output:?}");
    }
}

#[test]
fn watched_file_is_reloaded_when_it_changes() {
    let [zero, one] = [host(), host()];
    let file = GridFile::new(&on(&[zero]));
    let (_first, log) = file.logged(zero, 0, "--log info --watch-grid");
    log.wait_for(&["listening"]);
    file.write(&on(&[zero, one]));
    log.wait_for(&["grid resized from 1 to 2 servers"]);
    let second = file.server(one, 1, "");
    second.master().wait_for("alive", "alive 0,1");
}

#[test]
fn sighup_with_an_invalid_file_changes_nothing() {
    let hosts = [host(), host()];
    let good = on(&hosts);
    let file = GridFile::new(&good);
    let (server, log) = file.logged(hosts[0], 0, SLOW_SUSPICION);
    let (other, other_log) = file.logged(hosts[1], 1, "--log info");
    let mut master = server.master();
    master.wait_for("alive", "alive 0,1");
    for (text, said) in [
        (
            good.replace("id = 1", "id = 7"),
            format!(
                "{file}:6: id = 7: expected 1, because ids must be consecutive: the grid is unchanged"
            ),
        ),
        (
            good.replace("\"test\"", "\"home\""),
            format!(
                "{file} describes the grid home, but this server belongs to test: the grid is unchanged"
            ),
        ),
    ] {
        file.write(&text);
        server.signal(Signal::HUP);
        log.wait_for(&[&said]);
    }
    file.write(&on(&hosts[..1]));
    other.signal(Signal::HUP);
    other_log.wait_for(&[&format!("{file} no longer contains this server, 1")]);
    assert_eq!(master.ask("alive"), "alive 0,1");
}

#[test]
fn replicated_protocols_refuse_membership_changes() {
    let hosts = [host(), host()];
    for (protocol, why) in [
        (
            "paxos",
            "a replicated log needs a majority of the servers that it started with",
        ),
        (
            "commit",
            "atomic commit needs the votes of all servers that it started with",
        ),
    ] {
        let file = GridFile::new(&on(&hosts[..1]));
        let options = format!("--protocol {protocol} --state {}", file.folder().display());
        let (server, log) = file.logged(hosts[0], 0, &options);
        let mut master = server.master();
        file.write(&on(&hosts));
        server.signal(Signal::HUP);
        log.wait_for(&[&format!(
            "{file} now has 2 servers instead of 1, but {why}: the grid is unchanged"
        )]);
        // A coordinator announces itself first.
        let status = wait_for(
            || master.ask("status"),
            |reply| reply.starts_with("status "),
        );
        assert!(status.contains(" servers=1 "), "{status}");
    }
}

/// Three hosts in separate networks behind a router. Their names are in a private hosts file.
const HOSTS: &str = "
mount -t tmpfs none /run
echo 1 > /proc/sys/net/ipv4/ip_forward
for i in 0 1 2; do
    ip netns add host$i
    ip link add r$i type veth peer name eth0 netns host$i
    ip addr add 10.84.$i.1/24 dev r$i
    ip link set r$i up
    ip -n host$i link set lo up
    ip -n host$i addr add 10.84.$i.2/24 dev eth0
    ip -n host$i link set eth0 up
    ip -n host$i route add default via 10.84.$i.1
    echo 10.84.$i.2 host-$i.test >> /run/hosts
done
mount --bind /run/hosts /etc/hosts
";

#[test]
fn a_grid_spans_three_hosts_and_one_may_move() {
    let name = "a_grid_spans_three_hosts_and_one_may_move";
    in_namespaces(&format!("grid::{name}"), "-rnm", HOSTS, "", three_hosts);
}

fn three_hosts() {
    let servers =
        (0..3).map(|id| format!("[[server]]\nid = {id}\naddress = \"host-{id}.test:3000\"\n"));
    let common = "name = \"hosts\"\nlisten = \"0.0.0.0:3000\"\nmasters = \"0.0.0.0:10000\"\nexpose = true\ninsecure = true\n";
    let file = GridFile::new(&(common.to_owned() + &servers.collect::<String>()));
    let serve = |id: u8, address: u8, runtime: &str| {
        let arguments = file.serve(id.into(), &format!("--runtime {runtime} {SLOW_SUSPICION}"));
        let command = wrapped(&["ip", "netns", "exec", &format!("host{id}")], &arguments);
        Server::spawn(command, Ipv4Addr::new(10, 84, id, address), 10_000)
    };
    let mut servers = [serve(0, 2, "std"), serve(1, 2, "std"), serve(2, 2, "smol")];
    let mut masters = servers.each_ref().map(Server::master);
    for master in &mut masters {
        master.wait_for("alive", "alive 0,1,2");
    }
    masters[0].send("broadcast hello");
    masters[2].wait_for("get", "messages hello");

    // Host 0 gets a new address under the same name.
    assert_eq!(servers[0].end(Signal::TERM), Some(0));
    masters[1].wait_for("alive", "alive 1,2");
    let moved = "ip -n host0 addr flush dev eth0 && ip -n host0 addr add 10.84.0.3/24 dev eth0 \
                 && ip -n host0 route replace default via 10.84.0.1 \
                 && sed s/10.84.0.2/10.84.0.3/ /run/hosts > /run/moved && cat /run/moved > /run/hosts";
    let moved = Command::new("sh").args(["-c", moved]).status();
    assert!(moved.unwrap().success());
    servers[0] = serve(0, 3, "std");
    masters[0] = servers[0].master();
    for master in &mut masters {
        master.wait_for("alive", "alive 0,1,2");
    }
}

#[test]
fn grid_files_in_contrib_are_valid() {
    for folder in ["container", "kubernetes"] {
        let file = format!(
            "{}/docs/deploy/{folder}/grid.toml",
            env!("CARGO_MANIFEST_DIR")
        );
        let checked = run(&format!("grid check {file}"));
        assert!(checked.status.success(), "{}", text(&checked.stderr));
    }
}

/// Runs `grid apply` against a server that gives these replies in turn. Returns the status and the
/// versions from which it was asked to apply.
fn apply_with_replies(options: &str, replies: &[&str]) -> (Option<i32>, Vec<String>) {
    let file = GridFile::new(&(on(&[host()]) + "[agent.a]\ntype = \"kv\"\n"));
    let listener = TcpListener::bind((host(), 0)).unwrap();
    let address = listener.local_addr().unwrap();
    let replies: Vec<_> = ["codes", "status table=1"]
        .iter()
        .chain(replies)
        .map(|reply| format!("{reply}\n"))
        .collect();
    let server = thread::spawn(move || {
        let (stream, _) = listener.accept().unwrap();
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let mut versions = Vec::new();
        for (line, reply) in lines
            .filter(|line| !line.starts_with("@grid want"))
            .zip(replies)
        {
            versions.extend(line.strip_prefix("@grid apply ").map(String::from));
            (&stream).write_all(reply.as_bytes()).unwrap();
        }
        versions
    });
    let output = run(&format!("grid apply {file} --server {address} {options}"));
    assert_ne!(output.status.code(), Some(2), "{output:?}");
    (output.status.code(), server.join().unwrap())
}

#[test]
fn apply_tries_again_only_if_the_steps_are_the_same() {
    let mut replies = [
        "plan 1\tother\tmove a\t: copies about 200 kB",
        "outdated",
        "plan 2\tother\tmove a\t: copies about 300 kB",
        "applied 3",
        "table 5 5",
        "plan 5",
    ];
    assert_eq!(
        apply_with_replies("", &replies),
        (Some(0), vec!["1".into(), "2".into()])
    );
    assert_eq!(
        apply_with_replies("--from 1", &replies),
        (Some(1), vec!["1".into()])
    );
    replies[2] = "plan 2\tother\tmove a\t\tdelete\tdelete b with its state\t";
    assert_eq!(
        apply_with_replies("", &replies),
        (Some(1), vec!["1".into()])
    );
    // A step that can't be read is not taken for none.
    assert_eq!(
        apply_with_replies("", &["plan 1\tmove a"]),
        (Some(1), vec![])
    );
}
