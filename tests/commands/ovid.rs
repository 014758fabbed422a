//! GoOvid's boxes: their terminals, their configurations and their stored state.
//!
//! A *box* is a server process that hosts agents, and is named by its address.

mod configurations;

use crate::server::{RUNTIMES, Server, Signal, chatroom, host};
use std::io::{BufRead, BufReader, Write};
use std::net::Ipv4Addr;
use std::process::Stdio;

/// A box with its standard input and output.
struct Terminal {
    server: Server,
    output: BufReader<std::process::ChildStdout>,
}

impl Terminal {
    fn new(configuration: &str, port: u16, host: Ipv4Addr, runtime: &str) -> Self {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/ovid");
        let mut command = chatroom("ovid");
        command.arg(format!("{folder}/{configuration}.json"));
        command.args([&format!("127.0.0.1:{port}"), "--runtime", runtime]);
        command.args(["--host", &host.to_string()]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut server = Server::spawn(command, host, port);
        let output = BufReader::new(server.stdout.take().unwrap());
        Self { server, output }
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    fn write(&mut self, line: &str) {
        writeln!(self.server.stdin.as_ref().unwrap(), "{line}").unwrap();
    }
}

#[test]
fn terminal_asks_the_store() {
    for runtime in RUNTIMES {
        let host = host();
        let _store = Terminal::new("store_in_memory", 5001, host, runtime);
        let mut terminal = Terminal::new("store_in_memory", 5000, host, runtime);
        for (line, answer) in [
            ("put a 1", "ok"),
            ("get a", "1"),
            ("get b", "No such entry"),
        ] {
            terminal.write(line);
            assert_eq!(terminal.line(), answer);
        }
        assert_eq!(terminal.server.end(Signal::INT), Some(0));
    }
}

#[test]
fn terminals_of_one_box_are_told_apart() {
    let host = host();
    let mut both = Terminal::new("group", 5001, host, "std");
    let mut ann = Terminal::new("group", 5000, host, "std");
    ann.write("dinner");
    let mut lines = [both.line(), both.line()];
    lines.sort();
    assert_eq!(lines, ["20: ann > dinner", "30: ann > dinner"]);
}
