//! The terminals of a box's agents: standard input and output. Each is a client of the box.

use crate::people::escape::escape_untrusted;
use chatroom_serve::output::{print_error, print_line};
use std::io::{self, BufRead, BufReader, IsTerminal, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

/// The pause between two attempts to reach the server, which is starting.
const RETRY: Duration = Duration::from_millis(5);
/// The stack size of a terminal's thread in bytes. With the default, 500 terminals would reserve a gigabyte.
const STACK: usize = 128 << 10;

/// A connection to an agent on which each message waits for its answer.
struct Agent(BufReader<TcpStream>);

impl Agent {
    fn connect(at: SocketAddr, name: &str) -> Self {
        let stream = loop {
            match TcpStream::connect(at) {
                Ok(stream) => break stream,
                // If the server can't start, that ends the process.
                Err(_) => thread::sleep(RETRY),
            }
        };
        let mut agent = Self(BufReader::new(stream));
        // If this fails, so does the first message.
        let _ = write!(agent.0.get_mut(), "service agents\nagent {name}\n");
        agent
    }

    fn ask(&mut self, message: &str) -> io::Result<String> {
        self.0
            .get_mut()
            .write_all(format!("{message}\n").as_bytes())?;
        let mut answer = String::new();
        match self.0.read_line(&mut answer)? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(answer.trim_end_matches('\n').to_owned()),
        }
    }
}

/// Serves the terminals of these agents of the box whose clients connect to `at`, until the process ends.
pub(super) fn serve(at: SocketAddr, agents: Vec<String>) -> io::Result<()> {
    let builder = || thread::Builder::new().stack_size(STACK);
    let is_only = agents.len() == 1;
    for name in agents.clone() {
        builder().spawn(move || {
            let mut agent = Agent::connect(at, &name);
            while let Ok(answer) = agent.ask("show") {
                let line = answer.strip_prefix("shown ").unwrap_or(&answer);
                let line = match io::stdout().is_terminal() {
                    true => escape_untrusted(line),
                    false => line.to_owned(),
                };
                let printed = match is_only {
                    true => print_line(line),
                    false => print_line(format_args!("{name}: {line}")),
                };
                if printed.is_err() {
                    break;
                }
            }
        })?;
    }
    if let Some(first) = agents.into_iter().next() {
        builder().spawn(move || pass_on(at, &first))?;
    }
    Ok(())
}

/// Sends the lines of standard input to an agent, or to the one that a line `agent NAME` chooses.
fn pass_on(at: SocketAddr, first: &str) {
    let mut agent = Agent::connect(at, first);
    for line in io::stdin().lock().lines() {
        let Ok(line) = line else {
            return print_error(b"error: standard input is not text in UTF-8\n");
        };
        if let Some(name) = line.strip_prefix("agent ") {
            agent = Agent::connect(at, name.trim());
            continue;
        }
        match agent.ask(&format!("type {line}")) {
            Ok(answer) if answer == "ok" => {}
            Ok(answer) => print_error(format!("{}\n", escape_untrusted(&answer)).as_bytes()),
            Err(_) => return,
        }
    }
}
