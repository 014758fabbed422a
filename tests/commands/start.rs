//! How a server starts and exits, tested from outside: environment variables, denied resources, and
//! signals.

use crate::server::{
    BINARY, RUNTIMES, Server, Signal, chatroom, folder, host, program, run, serve, skipped, text,
    until, wrapped,
};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio, id};

#[test]
fn a_taken_port_is_named_and_ends_with_status_1() {
    for runtime in RUNTIMES {
        let host = host();
        let hint = "hint: stop the server that runs there, \
                    or use another port, --base-port or --host\n";
        for (taken, whose) in [(3001, "the link port"), (10_000, "the client port")] {
            let _taken = TcpListener::bind((host, taken)).unwrap();
            let output = run(&format!(
                "serve 1 3 10000 --host {host} --runtime {runtime}"
            ));
            let sentence =
                format!("error: {host}:{taken}, {whose} of server 1, is already in use\n");
            assert_eq!(text(&output.stderr), sentence + hint);
            assert_eq!(output.status.code(), Some(1));
        }
    }
}

#[test]
fn a_signal_ends_a_server_with_status_0() {
    for runtime in RUNTIMES {
        for signal in [Signal::TERM, Signal::INT] {
            let mut server = Server::new(host(), 0, 3, &format!("--runtime {runtime}"));
            let mut master = server.master();
            assert_eq!(master.ask("alive"), "alive 0");
            assert_eq!(server.end(signal), Some(0));
            let mut rest = Vec::new();
            master.reader.read_to_end(&mut rest).unwrap();
            assert!(rest.is_empty());
        }
    }
}

#[test]
fn environment_variables_configure_a_server() {
    let host = host();
    let mut command = chatroom("serve 1 2 10001");
    command
        .env("CHATROOM_HOST", host.to_string())
        .env("CHATROOM_BASE_PORT", "4000")
        .env("CHATROOM_RUNTIME", "smol")
        .env("CHATROOM_LOG", "off")
        .env("CHATROOM_MAX_MESSAGE", "5");
    let server = Server::spawn(command, host, 10_001);
    let mut master = server.master();
    assert_eq!(master.ask("alive"), "alive 1");
    assert!(master.ask("broadcast 123456").starts_with("error "));
    assert!(TcpStream::connect((host, 4001)).is_ok());
}

#[test]
fn an_empty_variable_counts_as_unset() {
    let host = host();
    let mut command = chatroom("serve 0 1 10000");
    let held = text(&run("serve --help").stdout).to_owned();
    let named = held.split("[env: ").skip(1);
    let mut names: Vec<_> = named.filter_map(|rest| rest.split('=').next()).collect();
    assert_eq!(names.len(), 51, "{names:?}");
    names.retain(|name| *name != "CHATROOM_HOST");
    command.envs(names.iter().map(|name| (name, "")));
    command.args(["--host", &host.to_string()]);
    let server = Server::spawn(command, host, 10_000);
    assert_eq!(server.master().ask("alive"), "alive 0");
    let status = chatroom("serve 0 1 9999").env("CHATROOM_HOST", "").output();
    assert!(text(&status.unwrap().stderr).starts_with("error: client port 9999"));
}

/// Ignoring one would lift a limit, or move the clients' port.
#[test]
fn the_variables_named_after_old_keys_of_a_grid_file_are_refused() {
    for name in [
        "CHATROOM_MASTERS",
        "CHATROOM_MAX_MASTERS",
        "CHATROOM_MAX_TEXT",
    ] {
        let mut command = chatroom(&serve(host(), 0, 1, ""));
        let output = command.env(name, "1").output().unwrap();
        let error = format!("error: unknown environment variable {name}\n");
        assert!(text(&output.stderr).starts_with(&error), "{output:?}");
        assert_eq!(output.status.code(), Some(2));
    }
}

#[test]
fn an_unknown_variable_is_an_error_that_suggests_the_nearest_name() {
    for (name, hint) in [
        ("CHATROOM_HOSTS", "did you mean CHATROOM_HOST? "),
        ("CHATROOM_MAXMESSAGE", "did you mean CHATROOM_MAX_MESSAGE? "),
        ("CHATROOM_heartbeat", ""),
        ("CHATROOM_", ""),
    ] {
        let host = host();
        let mut command = chatroom(&format!("serve 0 1 10000 --host {host}"));
        command.env(name, "1").stderr(Stdio::piped());
        let mut server = Server::spawn(command, host, 10_000);
        assert_eq!(server.status(), Some(2), "{name}");
        let said = server.errors();
        let expected = format!(
            "error: unknown environment variable {name}\n\
             hint: {hint}`chatroom serve --help` lists all variables\n"
        );
        assert_eq!(said, expected);
    }
    // Variables of the project's other tools, and empty variables, are no mistakes.
    let host = host();
    let mut command = chatroom(&format!("serve 0 1 10000 --host {host}"));
    command.envs([("CHATROOM_STRICT", "1"), ("CHATROOM_TIMEOUT", "9")]);
    command.envs([
        ("CHATROOM_SERVICE_HOST", "10.0.0.1"),
        ("CHATROOM_HOSTS", ""),
    ]);
    let server = Server::spawn(command, host, 10_000);
    assert_eq!(server.master().ask("alive"), "alive 0");
}

#[test]
fn every_variable_in_the_sources_is_known() {
    let mut search = Command::new("git");
    search.args(["grep", "-hoE", "CHATROOM_[A-Z_]+"]);
    let Ok(found) = search
        .output()
        .map(|output| text(&output.stdout).to_owned())
    else {
        return skipped("the variables in the sources: git can't be run here");
    };
    let mut names: Vec<_> = found.lines().filter(|name| !name.ends_with('_')).collect();
    names.sort_unstable();
    names.dedup();
    // The tests use these as examples of mistakes.
    let wrong = [
        "HOSTS",
        "HOTS",
        "MAXMESSAGE",
        "MASTERS",
        "MAX_MASTERS",
        "MAX_TEXT",
        "MAXLOG",
        "LOGS",
        "SOMETHING_ELSE",
    ];
    names.retain(|name| !wrong.contains(&&name["CHATROOM_".len()..]));
    // With an invalid id, the server exits right after it has checked the variables.
    let accepts = |mut command: Command, protocol: &str, names: &[&str]| {
        let values = names.iter().map(|name| match *name {
            "CHATROOM_PROTOCOL" => (name, protocol),
            "CHATROOM_COMMIT" => (name, "3pc"),
            "CHATROOM_VOTE" => (name, "length"),
            "CHATROOM_FRAMING" => (name, "lines"),
            "CHATROOM_STATE" => (name, "target/tmp"),
            "CHATROOM_DURABILITY" => (name, "memory"),
            "CHATROOM_HOST" => (name, "127.0.0.1"),
            "CHATROOM_LISTEN" | "CHATROOM_CLIENTS" | "CHATROOM_METRICS" => (name, "127.0.0.1:0"),
            "CHATROOM_ROUTE" => (name, "0=localhost:1"),
            "CHATROOM_RUNTIME" => (name, "std"),
            "CHATROOM_LOG" => (name, "off"),
            "CHATROOM_LOG_FORMAT" => (name, "text"),
            "CHATROOM_ORDER" => (name, "fifo"),
            "CHATROOM_TIMES" => (name, "wan"),
            "CHATROOM_READY" => (name, "all"),
            _ => (name, "1"),
        });
        let output = command.envs(values).output().unwrap();
        let said = text(&output.stderr);
        let expected = match protocol {
            "agents" => "error: there are no agents to run",
            _ => "error: id 3 in a grid of 3",
        };
        assert!(said.starts_with(expected), "{said}");
    };
    let is_known = |protocol: &str, names: &[&str]| {
        let command = chatroom(&format!("serve 3 3 10000 --protocol {protocol}"));
        accepts(command, protocol, names);
    };
    // Some belong only to other protocols; the chat accepts all the rest.
    let own = ["COMMIT", "PIPELINE", "VOTE", "FRAMING", "STATE"];
    let (commits, mut chats): (Vec<&str>, Vec<_>) = names
        .iter()
        .copied()
        .partition(|name| own.contains(&&name["CHATROOM_".len()..]));
    let replicated = ["CHATROOM_MEMBERS", "CHATROOM_DURABILITY"];
    let agents = [
        "CHATROOM_ZONE",
        "CHATROOM_SUSPEND_AGENT",
        "CHATROOM_ACCEPT_REPLAY",
    ];
    chats.retain(|name| !replicated.contains(name) && !agents.contains(name));
    is_known("chat", &chats);
    is_known("commit", &commits);
    is_known("paxos", &replicated);
    is_known("agents", &agents);
    // One lab's variables do not stop another.
    names.retain(|name| !agents.contains(name));
    for lab in ["chat", "commit", "paxos", "chain"] {
        let mut process = program("./process", "3 3 10000");
        process.env("LAB_BINARY", BINARY);
        accepts(process, lab, &names);
    }
}

#[test]
fn sighup_shuts_a_server_down_unless_ignored() {
    for runtime in RUNTIMES {
        // The tests themselves may run with or without nohup.
        let started = |hangup: &str| {
            let host = host();
            let arguments = serve(host, 0, 3, &format!("--runtime {runtime}"));
            let command = wrapped(&["env", &format!("--{hangup}-signal=HUP")], &arguments);
            Server::spawn(command, host, 10_000)
        };
        let mut server = started("default");
        let mut master = server.master();
        assert_eq!(master.ask("alive"), "alive 0");
        assert_eq!(server.end(Signal::HUP), Some(0));

        let mut server = started("ignore");
        let mut master = server.master();
        server.signal(Signal::HUP);
        assert_eq!(master.ask("alive"), "alive 0");
        assert_eq!(server.end(Signal::TERM), Some(0));
    }
}

#[test]
fn too_few_threads_are_reported_in_one_sentence() {
    // A user without other processes, since root has no limit.
    let nobody = (100_000 + id()).to_string();
    let limited = |most: u16, arguments: &str| {
        let wrapper = format!("prlimit --nproc={most} setpriv --reuid {nobody} --clear-groups");
        wrapped(&wrapper.split(' ').collect::<Vec<_>>(), arguments)
    };
    let with = |most: u16, runtime: &str, arguments: &str| {
        let host = host();
        let mut command = limited(
            most,
            &format!("{arguments} --runtime {runtime} --host {host}"),
        );
        command.stderr(Stdio::piped());
        Server::spawn(command, host, 10_000)
    };
    let probe = limited(9, "--version").stdout(Stdio::null()).status();
    if !probe.is_ok_and(|status| status.success()) {
        return skipped(
            "too few threads: needs root, setpriv, prlimit and a binary that all may run",
        );
    }
    for (runtime, arguments, needs) in [
        ("std", "serve 0 3 10000", 5),
        ("smol", "serve 0 3 10000", 3),
        ("std", "serve 0 1 10000 --log off", 2),
        ("smol", "serve 0 200 10000 --log off", 2),
        ("smol", "serve 0 3 10000 --metrics 127.0.0.1:0", 4),
    ] {
        for most in 1..=needs {
            let mut server = with(most, runtime, arguments);
            assert_eq!(server.status(), Some(1), "{runtime} {most}");
            let said = server.errors();
            let can = format!(
                "on {runtime} needs {needs} additional threads, but only {} can be started: ",
                most - 1
            );
            assert!(said.starts_with("error: ") && said.contains(&can), "{said}");
            assert!(
                said.contains("\nhint: ") && said.lines().count() == 2,
                "{said}"
            );
        }
        let server = with(needs + 1, runtime, arguments);
        assert!(server.master().ask("alive").starts_with("alive 0"));
    }
}

#[test]
fn too_few_descriptors_are_reported_in_one_sentence() {
    for runtime in RUNTIMES {
        // How many descriptors the server needs depends on how many it inherits.
        let mut most = 8;
        while let Some(said) = startup_error(runtime, most) {
            assert!(said.contains("Too many open files"), "{most}: {said}");
            assert!(said.contains("(ulimit -"), "{most}: {said}");
            assert_eq!(said.lines().count(), 2, "{most}: {said}");
            most += 1;
        }
        assert!(most > 8, "{runtime}");
    }
}

/// Starts a single server under `ulimit LIMIT`, with a pipe for its errors.
fn with_ulimit(limit: &str, options: &str) -> Server {
    let host = host();
    let script = format!("ulimit {limit}; exec \"$0\" \"$@\"");
    let mut shell = wrapped(&["sh", "-c", &script], &serve(host, 0, 1, options));
    shell.stderr(Stdio::piped());
    Server::spawn(shell, host, 10_000)
}

/// Returns what a server that may open `most` descriptors prints when it fails, or `None` if it
/// serves.
fn startup_error(runtime: &str, most: u16) -> Option<String> {
    let mut server = with_ulimit(&format!("-n {most}"), &format!("--runtime {runtime}"));
    // The server catches signals before it listens, and handles them once it has all its resources.
    until("it listens or ends", || {
        let listens = TcpStream::connect((server.host, 10_000)).is_ok();
        if listens {
            server.signal(Signal::TERM);
        }
        listens || server.try_wait().unwrap().is_some()
    });
    let status = server.status();
    let said = server.errors();
    match status {
        Some(0) => None,
        Some(1) => Some(said),
        _ => panic!("{runtime}, {most}: {status:?}, {said}"),
    }
}

#[test]
fn a_start_error_ends_the_server_although_nobody_reads_standard_error() {
    for arguments in [
        "serve 0 3 10000 --heartbeat 0",
        "serve 0 3 10000 --max-lag 1",
        "serve 0 3 10000 --host 192.0.2.1",
    ] {
        let (_unread, mut full) = UnixStream::pair().unwrap();
        full.set_nonblocking(true).unwrap();
        while full.write(&[b'x'; 512]).is_ok() {}
        full.set_nonblocking(false).unwrap();
        let mut command = chatroom(arguments);
        command.stderr(OwnedFd::from(full));
        let mut server = Server::spawn(command, host(), 10_000);
        assert!(matches!(server.status(), Some(1 | 2)), "{arguments}");
    }
}

#[test]
fn the_server_survives_a_failed_recording() {
    for runtime in RUNTIMES {
        let folder = folder();
        let options = format!("--runtime {runtime} --record {}/short", folder.display());
        let mut server = with_ulimit("-f 2", &options);
        let mut master = server.master();
        master.send(&format!("broadcast {}", "x".repeat(10_000)));
        assert_eq!(master.ask("alive"), "alive 0");
        assert_eq!(server.end(Signal::TERM), Some(0));
        let log = server.errors();
        assert!(log.contains("recording stopped"), "{log}");
    }
}
