//! Chat clients keep working when a server dies: the shell commands, the piped chat, and IRC.

use crate::server::{
    self, Group, Lines, Process, SLOW_SUSPICION, TIMEOUT, chatroom, connect, run, run_with, text,
};
use std::io::Write;
use std::process::Stdio;

/// A person whose client is a process.
struct Client {
    process: Process,
    output: Lines,
}

impl Client {
    fn new(arguments: &str) -> Self {
        let mut command = chatroom(arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::start(&mut command).unwrap();
        let output = Lines::new(process.stdout.take().unwrap());
        Self { process, output }
    }

    fn send(&self, line: &str) {
        writeln!(self.process.stdin.as_ref().unwrap(), "{line}").unwrap();
    }

    /// Ends the input, and with it the chat.
    fn finish(mut self) {
        drop(self.process.stdin.take());
        assert!(self.process.wait().unwrap().success());
    }
}

/// Returns the lines received up to one that ends in `end`.
#[track_caller]
fn until(output: &Lines, end: &str) -> Vec<String> {
    output.take_until(|line| line.ends_with(end))
}

fn grid(servers: usize) -> Group {
    let grid = Group::new(servers, SLOW_SUSPICION);
    grid.wait_connected();
    grid
}

#[test]
fn say_watch_and_get_work_from_a_shell() {
    let host = server::host();
    let none = run(&format!("say --server {host}:10000 hello"));
    assert_eq!(none.status.code(), Some(1));
    assert!(text(&none.stderr).starts_with(&format!("error: no server answers: {host}:10000: ")));

    let grid = grid(1);
    let host = grid.host;
    assert_eq!(
        run(&format!("say --server {host}:10000 hello, grid"))
            .status
            .code(),
        Some(0)
    );
    let person = format!("say --server {host}:10000 --as ann --room rust hi");
    assert_eq!(run(&person).status.code(), Some(0));
    let past = run(&format!("watch --past 2 --count 2 {host}:10000"));
    let past = text(&past.stdout);
    assert!(
        past.starts_with("delivered 0 hello, grid\ndelivered 0 2"),
        "{past}"
    );
    assert!(past.ends_with("Z ann tells #rust hi\n"), "{past}");
    let texts = run(&format!("watch --texts --past 2 --count 1 {host}:10000"));
    assert_eq!(text(&texts.stdout), "hello, grid\n");
    let log = run(&format!("get {host}:10000"));
    assert!(text(&log.stdout).starts_with("hello, grid,2"));

    // An invalid line of standard input does not keep the other lines from being sent.
    let long = "x".repeat(70_000);
    for command in ["say --server", "say --as ann --server", "chat --as ann"] {
        let mut command = chatroom(&format!("{command} {host}:10000"));
        let lines = [b"one\r\ncaf\xe9\n", long.as_bytes(), b"\nthree"].concat();
        let output = run_with(&mut command, &lines).unwrap();
        assert_eq!(output.status.code(), Some(1));
        let errors = text(&output.stderr);
        assert!(
            errors.starts_with("error: standard input, line 2: "),
            "{errors}"
        );
        let log = run(&format!("watch --texts --past 3 --count 3 {host}:10000"));
        assert!(text(&log.stdout).contains("three\n"), "{errors}");
    }
}

#[test]
fn a_chat_fails_over_to_the_next_server() {
    let mut grid = grid(3);
    let host = grid.host;
    let bob = Client::new(&format!("chat --as bob {host}:10002"));
    until(&bob.output, "bob joined");
    let ann = Client::new(&format!("chat --as ann {host}:10000 {host}:10001"));
    until(&bob.output, "ann joined");
    ann.send("one");
    until(&bob.output, "#lobby ann: one");
    grid.kill(0);
    ann.send("two");
    ann.send("three");
    let received = until(&bob.output, "#lobby ann: three");
    let count = |text: &str| received.iter().filter(|line| line.ends_with(text)).count();
    assert_eq!((count("ann: two"), count("ann: one")), (1, 0));
    // The user never appears to leave if she rejoins before her first server is reported down.
    assert!(count("ann is gone: server 0 went down") <= 1);
    bob.send("four");
    let received = until(&ann.output, "#lobby bob: four");
    assert!(!received.iter().any(|line| line.ends_with(" missing")));
    let own: Vec<_> = received
        .iter()
        .filter_map(|line| line.split_once("ann: "))
        .collect();
    let own: Vec<_> = own.into_iter().map(|(_, text)| text).collect();
    assert_eq!(own, ["one", "two", "three"]);
    ann.finish();
    until(&bob.output, "ann quit");
}

#[test]
fn a_restart_of_the_only_server_is_marked_as_a_gap() {
    let mut grid = grid(1);
    let host = grid.host;
    let bob = Client::new(&format!("chat --as bob {host}:10000"));
    until(&bob.output, "bob joined");
    let _gateway = Client::new(&format!("irc --listen {host}:6667 {host}:10000"));
    let mut irc = connect((host, 6667), TIMEOUT).unwrap();
    let output = Lines::new(irc.try_clone().unwrap());
    irc.write_all(b"NICK ann\r\nUSER ann 0 * :ann\r\nJOIN #lobby\r\n")
        .unwrap();
    until(&bob.output, "ann joined");
    grid.kill(0);
    grid.start(0);
    until(&bob.output, " may be missing");
    let notice = until(&output, " may be missing").pop().unwrap();
    assert!(notice.contains(" NOTICE #lobby :"), "{notice}");
}

#[test]
fn a_person_is_gone_with_the_only_server() {
    let mut grid = grid(2);
    let host = grid.host;
    let bob = Client::new(&format!("chat --as bob {host}:10001"));
    until(&bob.output, "bob joined");
    let _ann = Client::new(&format!("chat --as ann {host}:10000"));
    until(&bob.output, "ann joined");
    grid.kill(0);
    until(&bob.output, "ann is gone: server 0 went down");
}

#[test]
fn a_long_input_is_said_completely() {
    let grid = grid(1);
    let host = grid.host;
    let robot = Client::new(&format!("chat --as robot {host}:10000"));
    for line in 0..3000 {
        robot.send(&line.to_string());
    }
    robot.finish();
    let log = run(&format!("get {host}:10000"));
    let log = text(&log.stdout);
    assert_eq!(log.matches(" robot tells ").count(), 3000);
}

#[test]
fn irc_clients_survive_the_death_of_a_server() {
    let mut grid = grid(3);
    let host = grid.host;
    let gateway = format!("irc --listen {host}:6667 {host}:10000 {host}:10001");
    let _gateway = Client::new(&gateway);
    let mut irc = connect((host, 6667), TIMEOUT).unwrap();
    let output = Lines::new(irc.try_clone().unwrap());
    let bob = Client::new(&format!("chat --as bob {host}:10002"));
    until(&bob.output, "bob joined");
    irc.write_all(b"NICK ann\r\nUSER ann 0 * :ann\r\nJOIN #lobby\r\n")
        .unwrap();
    until(&output, ":End of names");
    until(&bob.output, "ann joined");
    bob.send("one");
    until(&output, " PRIVMSG #lobby :one");
    grid.kill(0);
    irc.write_all(b"PRIVMSG #lobby :two\r\n").unwrap();
    until(&bob.output, "#lobby ann: two");
    bob.send("three");
    let received = until(&output, " PRIVMSG #lobby :three");
    assert_eq!(received.len(), 1, "{received:?}");
}
