//! Chat servers with an injected bug, to demonstrate the checker. Each is the production server
//! with one [`Defect`] in its configuration, or between it and its driver. Each bug violates a
//! different property, in a way that real servers did.

mod links;

use super::judge::{ACCURACY, COMPLETENESS, FIFO, NO_CREATION, NO_DUPLICATION};
use super::{Chat, server};
use chatroom_chat::{ChatServer, Config, NodeEvent};
use chatroom_core::{Counters, Gauges, LINKS};
use chatroom_machine::{
    Action, ApiMisuse, Conn, Dialled, Disconnect, Duration, Incoming, Instant, ListenerId, Machine,
    Refused, forward,
};
use chatroom_sim::generate::Profile;
use links::Links;
use std::fmt;
use std::str::FromStr;

/// A bug that can be injected into a chat server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Defect {
    /// The end of each read from a peer is taken for the end of a line.
    CutShort,
    /// A message that ends a read from a peer is handled twice.
    Twice,
    /// A line that spans two reads from a peer is dropped.
    Gap,
    /// One in ten wake-ups to send to a peer is lost.
    LostWakeup,
    /// A silent peer is not suspected for an hour.
    NeverSuspects,
}

/// A suspicion timeout that is longer than any run.
const NEVER: Duration = Duration::from_millis(3_600_000);

impl Defect {
    /// All injected bugs.
    pub const ALL: [Self; 5] = [
        Self::CutShort,
        Self::Twice,
        Self::Gap,
        Self::LostWakeup,
        Self::NeverSuspects,
    ];

    /// The injected bug's name on a command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::CutShort => "cut-short",
            Self::Twice => "twice",
            Self::Gap => "gap",
            Self::LostWakeup => "lost-wakeup",
            Self::NeverSuspects => "never-suspects",
        }
    }

    /// A description in one line.
    #[must_use]
    pub const fn about(self) -> &'static str {
        match self {
            Self::CutShort => "treats each read as one complete line",
            Self::Twice => "handles the message at the end of a read twice",
            Self::Gap => "drops a line that spans two reads",
            Self::LostWakeup => "loses one in ten wake-ups to send to a peer",
            Self::NeverSuspects => "never suspects a silent peer",
        }
    }

    /// The property that this bug violates; some plans violate another one first.
    #[must_use]
    pub const fn property(self) -> &'static str {
        match self {
            Self::CutShort => NO_CREATION,
            Self::Twice => NO_DUPLICATION,
            Self::Gap => FIFO,
            Self::LostWakeup => ACCURACY,
            Self::NeverSuspects => COMPLETENESS,
        }
    }

    /// A fault profile (a selection of kinds of faults) whose seeds soon expose this bug.
    #[must_use]
    pub const fn profile(self) -> Profile {
        match self {
            Self::CutShort | Self::Twice | Self::Gap | Self::LostWakeup => Profile::Calm,
            Self::NeverSuspects => Profile::Crash,
        }
    }
}

impl fmt::Display for Defect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Parses an injected bug from its [name](Defect::name).
impl FromStr for Defect {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|each| each.name() == text);
        found.ok_or_else(|| {
            let names = Self::ALL.map(Self::name).join(", ");
            format!("there is no broken server {text:?}, expected one of {names}")
        })
    }
}

/// A chat server with an injected bug.
#[derive(Clone, Debug, Hash)]
pub struct Broken {
    server: ChatServer,
    bug: Defect,
    links: Links,
    wakeups: u64,
}

impl Broken {
    /// Creates a server with this configuration and injected bug.
    ///
    /// # Panics
    /// If the configuration is out of bounds.
    #[must_use]
    pub fn new(mut config: Config, bug: Defect) -> Self {
        if bug == Defect::NeverSuspects {
            config.times.suspicion = NEVER;
        }
        Self {
            server: server(config),
            bug,
            links: Links::default(),
            wakeups: 0,
        }
    }
}

impl Chat for Broken {
    fn gauges(&self) -> Gauges {
        self.server.gauges()
    }

    fn counters(&self) -> &Counters {
        self.server.counters()
    }

    fn log_bytes(&self) -> u64 {
        self.server.protocol().bytes()
    }
}

impl Machine for Broken {
    type Event = NodeEvent;

    forward!(self, self.server => handle_start, handle_accept_failed, handle_sent, handle_remotes,
        handle_timeout, handle_shutdown, pending, poll_timeout, check_invariants);

    fn handle_accepted(
        &mut self,
        now: Instant,
        listener: ListenerId,
        remote: Incoming,
    ) -> Result<Conn, Refused> {
        let conn = self.server.handle_accepted(now, listener, remote)?;
        if listener == LINKS {
            self.links.insert(conn);
        }
        Ok(conn)
    }

    fn handle_dialled(
        &mut self,
        now: Instant,
        conn: Conn,
        outcome: Dialled,
    ) -> Result<(), ApiMisuse> {
        if outcome == Dialled::Failed {
            self.links.remove(conn);
        }
        self.server.handle_dialled(now, conn, outcome)
    }

    fn handle_bytes(&mut self, now: Instant, conn: Conn, bytes: &[u8]) -> Result<(), ApiMisuse> {
        match self.links.read(self.bug, conn, bytes) {
            // To the server, nothing has arrived.
            Some(altered) if altered.is_empty() => Ok(()),
            Some(altered) => self.server.handle_bytes(now, conn, &altered),
            None => self.server.handle_bytes(now, conn, bytes),
        }
    }

    fn handle_disconnected(
        &mut self,
        now: Instant,
        conn: Conn,
        loss: Disconnect,
    ) -> Result<(), ApiMisuse> {
        self.links.remove(conn);
        self.server.handle_disconnected(now, conn, loss)
    }

    fn poll(&mut self) -> Option<Action<NodeEvent>> {
        loop {
            let action = self.server.poll()?;
            match &action {
                Action::Dial { conn, to: _ } => self.links.insert(*conn),
                Action::Close(conn) => self.links.remove(*conn),
                Action::Send(conn) if self.bug == Defect::LostWakeup && self.links.has(*conn) => {
                    self.wakeups += 1;
                    if self.wakeups.is_multiple_of(10) {
                        continue;
                    }
                }
                _ => {}
            }
            return Some(action);
        }
    }
}
