//! The command line, tested from outside: error messages, and how a server exits.

use crate::server::{
    self, Group, RUNTIMES, Server, Signal, chatroom, folder, host, run, run_with, text, wrapped,
};
use std::fs::File;
use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

#[test]
fn invalid_values_get_an_error_and_a_hint() {
    for (arguments, said) in [
        (
            "serve 3 3 10000",
            "error: id 3 in a grid of 3: expected 0 to 2\nhint: ids start at 0\n",
        ),
        (
            "serve 0 0 10000",
            "error: 0 servers: expected 1 to 1024\nhint: N is the number of servers in the grid\n",
        ),
        (
            "serve 0 1025 10000",
            "error: 1025 servers: expected 1 to 1024\nhint: N is the number of servers in the grid\n",
        ),
        (
            "serve 0 3 9999",
            "error: client port 9999: expected 10000 to 65535\n\
             hint: the ports below are for the links between servers\n",
        ),
        (
            "serve 0 3 10000 --base-port 9999",
            "error: client port 10000 is also the link port of server 1\n\
             hint: use another port, or another --base-port\n",
        ),
        (
            "serve 0 16 10000 --base-port 65530",
            "error: the link port of server 15 would be 65545\n\
             hint: the highest port is 65535: use a smaller --base-port\n",
        ),
        (
            "serve 0 3 10000 --host 0.0.0.0",
            "error: 0.0.0.0 can be reached from other machines\n\
             hint: use --expose to allow this; see `chatroom serve --help`\n",
        ),
        (
            "serve 0 3 10000 --max-message 0",
            "error: --max-message 0: expected 1 to 1073741824\n\
             hint: `chatroom serve --help` describes each value\n",
        ),
        (
            "serve 0 3 10000 --suspicion 450",
            "error: --suspicion 450: expected 451 to 3600000 ms\n\
             hint: --suspicion must be longer than --heartbeat\n",
        ),
        (
            "serve 0 3 10000 --max-message 10000000",
            "error: --max-message 10000000 requires --max-watch of at least 10000016, but it is 8388608\n\
             hint: `chatroom serve --help` describes each value\n",
        ),
        (
            "serve 0 3 10000 --max-message 99999 --max-lag 65536 --max-high-water 65536",
            "error: --max-message 99999 requires --max-lag of at least 100008, but it is 65536\n\
             hint: `chatroom serve --help` describes each value\n",
        ),
        (
            "serve 0 3 10000 --max-high-water 99999999999",
            "error: --max-lag 33554432: expected 99999999999 to 1099511627776\n\
             hint: --max-lag must be at least --max-high-water\n",
        ),
        (
            "up --servers . --protocol kv",
            "error: --protocol kv is no lab\n\
             hint: third-party servers can implement chat, paxos or commit\n",
        ),
        (
            "serve 0 3 10000 --host ::ffff:10.0.0.1",
            "error: ::ffff:10.0.0.1 can be reached from other machines\n\
             hint: use --expose to allow this; see `chatroom serve --help`\n",
        ),
    ] {
        let output = run(arguments);
        assert_eq!(text(&output.stderr), said, "{arguments}");
        assert_eq!(output.status.code(), Some(2), "{arguments}");
        assert!(output.stdout.is_empty(), "{arguments}");
    }
}

#[test]
fn up_fails_if_servers_cannot_keep_their_data() {
    for protocol in ["commit", "paxos", "kv", "agents", "chat --order total"] {
        let mut command = chatroom(&format!("up 1 --protocol {protocol}"));
        let output = command.env("TMPDIR", "/dev/null").output().unwrap();
        let error = text(&output.stderr);
        assert!(
            error.starts_with("error: cannot create /dev/null/"),
            "{error}"
        );
        assert!(error.contains("hint: set TMPDIR"), "{error}");
        assert_eq!(output.status.code(), Some(1), "{protocol}");
    }
}

#[test]
fn parse_errors_name_the_argument() {
    for (arguments, said) in [
        (
            "serve x 3 10000",
            "error: invalid value 'x' for '[ID]': expected a number from 0, below N\n",
        ),
        ("serve -1 3 10000", "error: invalid value '-1' for '[ID]'"),
        (
            "serve 0 3 65536",
            "error: invalid value '65536' for '[PORT]'",
        ),
        (
            "serve 0 3",
            "error: the following required arguments were not provided:\n  <PORT>",
        ),
        (
            "serve 0 3 10000 --log loud",
            "error: invalid value 'loud' for '--log <LEVEL>'",
        ),
        (
            "serve 0 3 10000 --host here",
            "error: invalid value 'here' for '--host <ADDRESS>': \
             expected an IP address, such as 127.0.0.1 or ::1\n",
        ),
        (
            "serve 0 3 10000 --base-port 0",
            "error: invalid value '0' for '--base-port <BASE>': expected a port from 1 to 65535\n",
        ),
        (
            "serve 0 3 10000 --heartbeat 18446744073709551615",
            "error: invalid value '18446744073709551615' for '--heartbeat <MS>'",
        ),
        (
            "sim sweep --jobs 0",
            "error: invalid value '0' for '--jobs <JOBS>': 0 is not in 1..=256\n",
        ),
        ("talk", "error: unrecognized subcommand 'talk'"),
    ] {
        let output = run(arguments);
        assert!(
            text(&output.stderr).starts_with(said),
            "{}",
            text(&output.stderr)
        );
        assert_eq!(output.status.code(), Some(2), "{arguments}");
    }
}

#[test]
fn switches_accept_only_known_words() {
    let arguments = "serve 0 1 10000 --host 0.0.0.0";
    for (word, expected) in [
        ("1", "TLS is not configured"),
        ("True", "TLS is not configured"),
        ("yes", "TLS is not configured"),
        ("on", "TLS is not configured"),
        ("", "use --expose"),
        ("0", "use --expose"),
        ("FALSE", "use --expose"),
        ("no", "use --expose"),
        ("off", "use --expose"),
        // As `docker run --env-file` passes it.
        (
            "\"false\"",
            "invalid value '\"false\"' for CHATROOM_EXPOSE: expected 1, true",
        ),
        ("'true'", "invalid value ''true'' for CHATROOM_EXPOSE"),
        ("disabled", "invalid value 'disabled' for CHATROOM_EXPOSE"),
        ("false ", "invalid value 'false ' for CHATROOM_EXPOSE"),
        ("2", "invalid value '2' for CHATROOM_EXPOSE"),
    ] {
        let output = chatroom(arguments)
            .env("CHATROOM_EXPOSE", word)
            .output()
            .unwrap();
        let said = text(&output.stderr);
        assert!(said.contains(expected), "{word}: {said}");
        assert_eq!(output.status.code(), Some(2), "{word}: {said}");
    }
    for name in ["INSECURE", "WATCH_GRID", "ID_FROM_HOSTNAME"] {
        let name = format!("CHATROOM_{name}");
        let output = chatroom(arguments)
            .env(&name, "\"false\"")
            .output()
            .unwrap();
        assert!(text(&output.stderr).contains(&format!("for {name}: expected")));
    }
    // A folder of that name would be an empty one.
    let quoted = chatroom("serve 0 1 10000 --protocol kv")
        .env("CHATROOM_STATE", "\"/var\"")
        .output();
    let said = quoted.unwrap().stderr;
    assert!(text(&said).contains("the value of CHATROOM_STATE is in quotation marks"));
}

#[test]
fn a_crash_command_exits_with_status_3() {
    for runtime in RUNTIMES {
        let mut server = Server::new(host(), 0, 1, &format!("--runtime {runtime}"));
        server.master().send("crash");
        assert_eq!(server.status(), Some(3));
    }
}

#[test]
fn a_grid_of_both_runtimes_delivers_to_all() {
    let group = Group::each(["std", "smol", "std"].map(|runtime| format!("--runtime {runtime}")));
    group.wait_connected();
    group[1].master().send("broadcast from the middle");
    (0..3).for_each(|id| group.wait_for(id, "get", "messages from the middle"));
}

#[test]
fn an_unread_standard_error_does_not_block_the_server() {
    for runtime in RUNTIMES {
        let host = host();
        let mut command = chatroom(&format!(
            "serve 0 2 10000 --host {host} --log debug --runtime {runtime}"
        ));
        command.stderr(Stdio::piped());
        let mut server = Server::spawn(command, host, 10_000);
        let mut master = server.master();
        // More log lines than a pipe holds.
        for _ in 0..2000 {
            let mut stranger = TcpStream::connect((host, 3000)).unwrap();
            stranger.write_all(b"what?\n").unwrap();
        }
        assert_eq!(master.ask("alive"), "alive 0");
        assert_eq!(server.end(Signal::TERM), Some(0));
    }
}

#[test]
fn the_log_has_sessions_and_close_reasons() {
    let host = host();
    let mut command = chatroom(&format!("serve 0 2 10000 --host {host} --log info"));
    command.stderr(Stdio::piped());
    let mut server = Server::spawn(command, host, 10_000);
    let mut other = Server::new(host, 1, 2, "");
    server.master().wait_for("alive", "alive 0,1");
    other.master().send("crash");
    other.status();
    server.master().wait_for("alive", "alive 0");
    assert_eq!(server.end(Signal::TERM), Some(0));
    let log = server.errors();
    for said in [
        "INFO peer up server=0 peer=1",
        "INFO peer down server=0 peer=1",
    ] {
        assert!(log.contains(said), "{said} is not in {log}");
    }
    assert!(log.contains("reason=end of stream"), "{log}");
}

#[test]
fn every_help_page_has_examples_and_exit_status() {
    for page in [
        "",
        "serve",
        "grid",
        "cert",
        "health",
        "status",
        "top",
        "kv",
        "backup",
        "restore",
        "lab",
        "replay",
        "completions",
        "sim",
        "sim run",
        "sim sweep",
        "sim replay",
        "sim shrink",
        "sim script",
        "sim trace",
        "sim check-determinism",
        "sim explore",
        "sim broken",
    ] {
        let output = run(&format!("{page} --help"));
        assert!(output.status.success(), "{page}");
        for part in ["EXAMPLE", "EXIT STATUS"] {
            let part = format!("\n{part}\n");
            assert!(text(&output.stdout).contains(&part), "{page}{part}");
        }
    }
    let version = run("--version");
    assert_eq!(
        text(&version.stdout),
        concat!("chatroom ", env!("CARGO_PKG_VERSION"), "\n")
    );
}

/// Returns a command that finds Python, and unpacks the lab in `cache`.
fn installed(arguments: &str, cache: &Path) -> Command {
    let mut command = server::program(server::BINARY, arguments);
    command.env("XDG_CACHE_HOME", cache).current_dir(cache);
    command
}

#[test]
fn help_and_hints_name_nothing_that_only_a_checkout_has() {
    let cache = folder();
    let mut pages = vec![String::new()];
    let mut seen = 0;
    while let Some(page) = pages.pop() {
        let output = installed(&format!("{page} --help"), &cache)
            .output()
            .unwrap();
        assert!(output.status.success(), "{page}: {}", text(&output.stderr));
        let help = text(&output.stdout);
        let commands = help.lines().skip_while(|line| *line != "Commands:").skip(1);
        let commands = commands.filter(|line| !line.is_empty());
        let commands = commands.map_while(|line| line.strip_prefix("  ")?.split(' ').next());
        // The headings of groups are in capitals.
        let commands =
            commands.filter(|name| name.starts_with(char::is_lowercase) && *name != "help");
        pages.extend(commands.map(|name| format!("{page} {name}")));
        let absent: &[&str] = match page.trim() {
            // It writes those files.
            "lab" => &[],
            // They run the ./process of servers that others wrote.
            "up" | "master" | "grade" => &[".py", "checkout", "< tests/"],
            _ => &[
                ".py",
                "checkout",
                " tests/",
                "./process",
                "./stopall",
                "./build",
            ],
        };
        // This name stands for the user's own application.
        let help = help.replace("bank.py", "");
        for name in absent {
            assert!(!help.contains(name), "{page} --help names {name}");
        }
        seen += 1;
    }
    assert!(seen > 40, "{seen} pages");
    for (arguments, script, expected) in [
        ("master", "0 xyzzy\n", "`chatroom master --help`"),
        (
            "master --lab paxos",
            "0 xyzzy\n",
            "`chatroom master --lab paxos --help`",
        ),
        ("master --xyzzy", "", "usage: chatroom master "),
        ("grade --case xyzzy", "", "chatroom grade: no case xyzzy"),
    ] {
        let output = run_with(&mut installed(arguments, &cache), script.as_bytes()).unwrap();
        let said = text(&output.stderr);
        assert!(said.contains(expected) && !said.contains(".py"), "{said}");
    }
}

#[test]
fn the_lab_is_written_after_an_attempt_that_was_killed() {
    let folder = folder();
    let arguments = format!("lab {}", folder.display());
    let limited = ["sh", "-c", "ulimit -c 0; ulimit -f 1; exec \"$@\"", "-"];
    assert_eq!(wrapped(&limited, &arguments).status().unwrap().code(), None);
    let output = run(&arguments);
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert!(!folder.join(".chatroom-lab.partial").exists());
}

#[test]
fn completions_contain_the_subcommands() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let output = run(&format!("completions {shell}"));
        assert!(output.status.success(), "{shell}");
        assert!(text(&output.stdout).contains("serve"), "{shell}");
    }
}

/// Commands that print a result and succeed.
const PRINTING: [&str; 11] = [
    "completions bash",
    "sim run --seed 3 --profile calm",
    "sim sweep --seeds 0..3",
    "sim check-determinism --seeds 0..2",
    "sim explore --servers 2 --messages 1 --crashes 0",
    "sim script tests/message.input",
    "sim script --print tests/message.input",
    "sim replay protocols/checkers/replication/tests/plans/finished-and-left.plan",
    "sim trace protocols/checkers/replication/tests/plans/finished-and-left.plan",
    "sim replay protocols/checkers/replication/tests/plans/torn-line-explored.plan",
    "sim trace protocols/checkers/replication/tests/plans/torn-line-explored.plan",
];

#[test]
fn explorer_paths_can_be_replayed_and_drawn() {
    const PLAN: &str = "protocols/checkers/replication/tests/plans/torn-line-explored.plan";
    let replay = run(&format!("sim replay {PLAN}"));
    assert_eq!(
        text(&replay.stdout),
        "   0  all servers start and are linked\n   \
           1  a client sends server 0 \"broadcast s0l0n0.\"\n   \
           2  server 0 is killed\n   \
           3  server 1 receives all but the last byte of \"msg 0 s0l0n0.\", then the end of the stream (1>0#0)\n\
         no violation\n"
    );
    let page = run(&format!("sim trace {PLAN} --format html"));
    assert!(text(&page.stdout).contains("2. server 0 is killed; 3. server 1 receives all but"));
    let shrunk = run(&format!("sim shrink {PLAN}"));
    assert_eq!(
        text(&shrunk.stderr),
        format!(
            "error: {PLAN} is a path of the explorer\nhint: it is one of the shortest already\n"
        )
    );
    // A crash that exceeds the bounds of the plan does not happen.
    let plan = std::fs::read_to_string(PLAN).unwrap();
    let early = concat!(env!("CARGO_TARGET_TMPDIR"), "/early.plan");
    std::fs::write(early, plan.replace("crashes 1", "crashes 0")).unwrap();
    let replay = run(&format!("sim replay {early}"));
    let said = "no violation, but the path ends early: \"crash 0\" is not possible here\n";
    assert!(text(&replay.stdout).ends_with(said));
    std::fs::write(early, plan.replace("crashes 1", "crashes 17")).unwrap();
    for verb in ["replay", "trace", "shrink"] {
        let refused = run(&format!("sim {verb} {early}"));
        let said = "crashes is 17, expected 0 to 16 to explore\n";
        assert!(text(&refused.stderr).contains(said), "{verb}");
        assert_eq!(refused.status.code(), Some(1), "{verb}");
    }
}

#[test]
fn a_lab_script_can_be_drawn_and_saved() {
    let saved = concat!(env!("CARGO_TARGET_TMPDIR"), "/emoji.plan");
    let script = format!("sim script tests/emoji.input --output {saved} --format");
    for format in ["html", "svg"] {
        let drawn = run(&format!("{script} {format}"));
        assert_eq!(drawn.status.code(), Some(0), "{}", text(&drawn.stderr));
        let drawn = text(&drawn.stdout);
        assert!(drawn.contains("\u{1f389}"), "{format}");
        // A browser uses the first font that has a character, so these two are needed.
        for font in ["Noto Sans CJK SC", "Noto Color Emoji"] {
            assert!(drawn.contains(font), "{format}: {font}");
        }
    }
    let replayed = run(&format!("sim replay {saved}"));
    assert!(text(&replayed.stdout).starts_with("no violation"));
}

#[test]
fn a_plan_names_the_options_with_which_it_was_saved() {
    let saved = concat!(env!("CARGO_TARGET_TMPDIR"), "/with-options.plan");
    let option = "--skip-check wire-format";
    let ran = run(&format!("sim run {option} --seed 0 --output {saved}"));
    assert!(ran.status.success(), "{ran:?}");
    let remark = format!("`{option}`, which is not in effect");
    for (given, is_missed) in [("", true), (option, false)] {
        let replayed = run(&format!("sim replay {saved} {given}"));
        assert!(replayed.status.success(), "{replayed:?}");
        assert_eq!(text(&replayed.stderr).contains(&remark), is_missed);
    }

    let shrunk = run(&format!("sim shrink {saved} --broken twice"));
    assert!(shrunk.status.success(), "{shrunk:?}");
    let replayed = run(&format!("sim replay {saved}"));
    let remark = text(&replayed.stderr);
    assert!(
        remark.contains("`--broken twice`, which is not"),
        "{remark}"
    );
}

#[test]
fn a_plan_names_its_protocol() {
    const PLAN: &str = "docs/plans/commit/split.plan";
    let replayed = run(&format!("sim replay {PLAN}"));
    assert!(text(&replayed.stdout).starts_with("seed 1 violates ac1-agreement\n"));
    let other = run(&format!("sim replay --commit paxos {PLAN}"));
    assert!(text(&other.stdout).starts_with("no violation"));
    let unnamed = concat!(env!("CARGO_TARGET_TMPDIR"), "/unnamed.plan");
    let plan = std::fs::read_to_string(PLAN).unwrap();
    std::fs::write(unnamed, plan.replace("note protocol commit\n", "")).unwrap();
    let replayed = run(&format!("sim replay {unnamed}"));
    let said = format!(
        "warning: {unnamed}: the servers refuse every command in it, such as \"add song url\": "
    );
    assert!(text(&replayed.stderr).starts_with(&said));
    std::fs::write(unnamed, plan.replace("protocol commit", "protocol 3pc")).unwrap();
    let refused = run(&format!("sim replay {unnamed}"));
    let said = "note protocol \"3pc\": expected agents, chain, chat, order, commit, entities, paxos or kv\n";
    assert!(text(&refused.stderr).contains(said));
}

/// Editors add byte order marks, and web pages have blanks that only look like one.
#[test]
fn mistakes_in_a_lab_script_are_named_with_their_lines() {
    let script = concat!(env!("CARGO_TARGET_TMPDIR"), "/odd.input");
    let lines = "\u{feff}0 start 1 10000\n0\u{a0}alive\n0 broadcast caf";
    std::fs::write(
        script,
        [lines.as_bytes(), b"\xe9\n0 start\nexit\n"].concat(),
    )
    .unwrap();
    let ran = run(&format!("sim script --print {script}"));
    assert_eq!(
        text(&ran.stderr),
        format!(
            "Invalid command: 0\u{a0}alive\n  line 2 of {script} (the line contains U+00A0): \
             expected `sleep MS`, `exit`, or an id and one of start, get, alive, broadcast, crash, \
             pause, resume, cut, heal, kill, hold, release, stranger, flood\n\
             Invalid command: 0 start\n  line 4 of {script}: \
             expected `ID start N PORT`, with N from 1\n\
             Invalid Response: error the line is not UTF-8\n  line 3 of {script}: \
             expected a request that the server accepts\n"
        )
    );
    assert_eq!(ran.status.code(), Some(1));
    let missing = run(&format!("sim script {script}"));
    assert!(
        text(&missing.stderr).ends_with("hint: with --print the script needs no expected output\n")
    );
    // As saved on Windows.
    std::fs::write(script, "0 start 1 10000\r\n0 get\r\n0 alive\r\n").unwrap();
    let output = script.replace(".input", ".output");
    std::fs::write(&output, "\u{feff}messages\r\nalive 0\r\n").unwrap();
    assert_eq!(
        text(&run(&format!("sim script {script}")).stdout),
        "1 passed, 0 failed\n"
    );
    std::fs::remove_file(output).unwrap();
}

#[test]
fn a_closed_standard_output_is_no_error() {
    for arguments in PRINTING {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let child = chatroom(arguments)
            .stdout(writer)
            .stderr(Stdio::piped())
            .spawn();
        let output = child.unwrap().wait_with_output().unwrap();
        if arguments.starts_with("sim sweep") {
            assert!(text(&output.stderr).starts_with("faults injected: "));
            assert_eq!(output.stderr, run(arguments).stderr);
        } else {
            assert_eq!(text(&output.stderr), "", "{arguments}");
        }
        assert_eq!(output.status.code(), Some(0), "{arguments}");
    }
}

#[test]
fn a_failed_write_to_standard_output_is_an_error() {
    for arguments in PRINTING {
        let full = File::options().write(true).open("/dev/full").unwrap();
        let child = chatroom(arguments)
            .stdout(full)
            .stderr(Stdio::piped())
            .spawn();
        let output = child.unwrap().wait_with_output().unwrap();
        let said = "error: cannot print: No space left on device (os error 28)\n\
                    hint: check the free space where standard output is written\n";
        assert_eq!(text(&output.stderr), said, "{arguments}");
        assert_eq!(output.status.code(), Some(1), "{arguments}");
    }
}

#[test]
fn errors_set_the_status_without_standard_error() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let status = chatroom("serve 3 3 10000").stderr(writer).status();
    assert_eq!(status.unwrap().code(), Some(2));
}

#[test]
fn an_empty_simulation_is_an_error() {
    let swept = run("sim sweep --time 0s");
    let said = "error: the time ran out before the first seed started\n\
                hint: give a longer --time\n";
    assert_eq!(text(&swept.stderr), said);
    assert_eq!(swept.status.code(), Some(1));
    let script = concat!(env!("CARGO_TARGET_TMPDIR"), "/too-large.input");
    std::fs::write(script, "0 start 2000 10000\n").unwrap();
    let printed = run(&format!("sim script --print {script}"));
    let said = format!(
        "Master or testcase error!\n  line 1 of {script}: expected a grid of at most 1024 servers\n"
    );
    assert_eq!(text(&printed.stderr), said);
    assert_eq!(printed.status.code(), Some(1));
}
