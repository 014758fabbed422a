//! A custom protocol: a counter on every server of a grid. docs/services/own-protocol.md explains
//! it.
//!
//!     cargo run --example counter serve 0 3 7000
//!     cargo run --example counter serve 1 3 7001 --runtime smol
//!     cargo run --example counter sim sweep
//!     cargo run --example counter sim sweep --broken
//!
//! Clients connect to the port and send `add`, `get` or `alive`.

mod sim;

use chatroom_core::{CloseReason, Config, Context, Limits, Protocol, Receipt};
use chatroom_machine::{Conn, Duration, Event, Instant, Level};
use std::fmt;
use std::process::ExitCode;

/// How long a server collects additions before it tells its peers, so that a burst is one message.
const DELAY: Duration = Duration::from_millis(10);

/// A grow-only counter (Shapiro et al., "Conflict-free Replicated Data Types", 2011). It stores
/// each server's total of additions, as far as this server knows them. Its value is their sum.
#[derive(Clone, Debug, Hash)]
struct Counter {
    id: u32,
    added: Vec<u64>,
    /// When to send this server's total to its peers. `None` if there are no new additions.
    announce_at: Option<Instant>,
    bug: Option<Bug>,
}

/// An injected bug, for the simulator to find.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Bug {
    /// Adds a peer's total to the known one instead of replacing it.
    Increments,
    /// Never sets the timer that announces additions to peers.
    NoTimer,
}

/// The event that the counter's value has changed. It carries the new value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Counted(u64);

impl fmt::Display for Counted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "counted {}", self.0)
    }
}

impl Event for Counted {
    fn level(&self) -> Level {
        Level::Debug
    }
}

impl Counter {
    fn sum(&self) -> u64 {
        self.added.iter().sum()
    }
}

enum Command {
    Add,
    Get,
    Alive,
}

impl Protocol for Counter {
    const WORD: &'static str = "added";
    type Event = Counted;
    type Options = Option<Bug>;
    type Command<'a> = Command;

    fn new(config: &Config<Option<Bug>>) -> Self {
        let added = vec![0; config.servers as usize];
        Self {
            id: config.id,
            added,
            announce_at: None,
            bug: config.protocol,
        }
    }

    fn parse(_: &Limits, line: &str) -> Result<Command, String> {
        match line {
            "add" => Ok(Command::Add),
            "get" => Ok(Command::Get),
            "alive" => Ok(Command::Alive),
            _ => Err(format!(
                "unknown command {line:?}: expected add, get or alive"
            )),
        }
    }

    /// Sends all totals to a peer that came up, because it may have missed some.
    fn peer_up(&mut self, cx: &mut Context<'_, Counted>, peer: u32) {
        for (server, total) in self.added.iter().enumerate() {
            cx.send(peer, format!("{server} {total}").as_bytes());
        }
    }

    /// Handles a peer's message `SERVER TOTAL`, and forwards it to all peers if the total has
    /// grown.
    fn message(
        &mut self,
        cx: &mut Context<'_, Counted>,
        _: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        let body = std::str::from_utf8(body).map_err(|_| CloseReason::NotUtf8)?;
        let (server, total) = body.split_once(' ').ok_or(CloseReason::Malformed)?;
        let total: u64 = total.parse().map_err(|_| CloseReason::Malformed)?;
        let server: usize = server.parse().map_err(|_| CloseReason::Malformed)?;
        let known = self.added.get_mut(server).ok_or(CloseReason::OutsideGrid)?;
        if total > *known {
            let increments = self.bug == Some(Bug::Increments);
            *known = if increments { *known + total } else { total };
            cx.emit(Counted(self.sum()));
            cx.broadcast(body.as_bytes());
        }
        Ok(Receipt::Kept)
    }

    fn command(&mut self, cx: &mut Context<'_, Counted>, client: Conn, command: Command) {
        let reply = match command {
            Command::Add => {
                self.added[self.id as usize] += 1;
                if self.bug != Some(Bug::NoTimer) {
                    self.announce_at.get_or_insert(cx.now() + DELAY);
                }
                return cx.emit(Counted(self.sum()));
            }
            Command::Get => format!("sum {}\n", self.sum()),
            Command::Alive => format!("alive {:?}\n", cx.alive()),
        };
        cx.reply(client, reply.as_bytes());
    }

    fn next_timeout(&self) -> Option<Instant> {
        self.announce_at
    }

    fn timeout(&mut self, cx: &mut Context<'_, Counted>) {
        self.announce_at = None;
        let total = self.added[self.id as usize];
        cx.broadcast(format!("{} {total}", self.id).as_bytes());
    }
}

fn main() -> ExitCode {
    chatroom_cli::run_with::<Counter, _, _>("counter", None, sim::from_flags)
}
