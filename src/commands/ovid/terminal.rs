//! The terminals of a box's agents: standard input and output. Each is a client of the box.

use crate::people::escape::escape_untrusted;
use chatroom_driver::{Events, Interest, PollMode, Poller};
use chatroom_host::output::{print_error, print_line};
use std::io::{self, BufRead, BufReader, IsTerminal, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

/// The pause between two attempts to reach the server, which is starting.
const RETRY: Duration = Duration::from_millis(5);
/// The maximum number of terminals in a box. Each takes three of the usual 1,024 file descriptors.
pub(super) const MAX_TERMINALS: usize = 256;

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
        self.send(message)?;
        self.receive()
    }

    fn send(&mut self, message: &str) -> io::Result<()> {
        self.0
            .get_mut()
            .write_all(format!("{message}\n").as_bytes())
    }

    fn receive(&mut self) -> io::Result<String> {
        let mut answer = String::new();
        match self.0.read_line(&mut answer)? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(answer.trim_end_matches('\n').to_owned()),
        }
    }
}

/// Serves the terminals of these agents of the box whose clients connect to `at`, until the process
/// ends.
pub(super) fn serve(at: SocketAddr, agents: Vec<String>) {
    if let Some(first) = agents.first().cloned() {
        thread::spawn(move || show(at, &agents));
        thread::spawn(move || pass_on(at, &first));
    }
}

/// Prints what the agents show, until the server or standard output closes. One thread serves all
/// of them, because the allocator reserves up to 64 MiB for each thread.
fn show(at: SocketAddr, names: &[String]) -> io::Result<()> {
    let poller = Poller::new()?;
    let mut agents = Vec::new();
    for (key, name) in (0..).zip(names) {
        let mut agent = Agent::connect(at, name);
        agent.send("show")?;
        let source = Arc::new(agent.0.get_ref().try_clone()?);
        poller.add(&source, key, Interest::READ, PollMode::Level)?;
        agents.push((name, agent, source));
    }
    let mut events = Events::with_capacity(names.len());
    loop {
        poller.wait(&mut events, None)?;
        for event in events.iter() {
            let (name, agent, _) = &mut agents[event.key as usize];
            let answer = agent.receive()?;
            let line = answer.strip_prefix("shown ").unwrap_or(&answer);
            let line = if io::stdout().is_terminal() {
                escape_untrusted(line)
            } else {
                line.to_owned()
            };
            let printed = if names.len() == 1 {
                print_line(line)
            } else {
                print_line(format_args!("{name}: {line}"))
            };
            if printed.is_err() {
                return Ok(());
            }
            agent.send("show")?;
        }
    }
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
