//! The state that all of the web UI's tasks share: servers, links and recent events.

use crate::agents::shop_server::ShopServers;
use crate::agents::state::AgentsState;
use crate::foreign::Said;
use crate::history::{History, LastFrame};
use crate::lines::excerpt;
use crate::link_direction::LinkDirection;
use crate::message_index::{LoggedMessage, MessageIndex};
use crate::networks::Networks;
use crate::plan::ActionLog;
use crate::server::{Server, Status};
use crate::settings::{Foreign, Protocol, Settings, Source};
use chatroom_sim::names::Host;
use chatroom_sim::plan::Change;
use chatroom_tls::Role;
use smol::{LocalExecutor, Task};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The maximum number of commands queued for a server, for example while it is stopped.
pub(crate) const MAX_COMMANDS: usize = 10_000;
/// The maximum number of events in a frame. Further ones are only counted.
pub(crate) const MAX_EVENTS: usize = 40;
/// The maximum length of an event's text, in bytes.
const MAX_TEXT: usize = 400;
/// Server log lines of level INFO that contain one of these are left out of the event list. They
/// are about startup and connections, which the diagram shows, or warn that TLS is off.
const DRAWN_EVENTS: [&str; 7] = [
    "listening",
    "peers expected",
    "non-default options",
    "peer up",
    "peer down",
    "connection closed",
    "no authentication",
];
/// What the web UI may do to servers that are started here.
const ALL: &[&str] = &[
    "say", "kill", "stop", "continue", "restart", "cut", "heal", "plan",
];

/// The permitted actions for the demo shop of agents.
const SHOP: &[&str] = &[
    "say", "kill", "stop", "continue", "restart", "cut", "heal", "plan", "change", "traffic",
];

/// The permitted actions for servers whose links do not pass through relays.
const WITHOUT_LINKS: &[&str] = &["say", "kill", "stop", "continue", "restart", "heal", "plan"];

/// Events since the last frame, except those that servers and links record themselves.
#[derive(Debug, Default)]
pub(crate) struct Recent {
    /// `[MILLISECONDS, SERVER, LEVEL, TEXT]`, with -1 for no server.
    pub(crate) events: Vec<serde_json::Value>,
    pub(crate) suppressed: usize,
    /// The number of messages that appeared in a log for the first time.
    pub(crate) texts: u64,
    pub(crate) deliveries: u64,
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    /// For each delivery, the microseconds since the message first appeared in any server's log.
    pub(crate) delays: Vec<u32>,
}

#[derive(Debug)]
pub(crate) struct Grid {
    pub(crate) settings: Settings,
    pub(crate) executor: Rc<LocalExecutor<'static>>,
    pub(crate) began: Instant,
    /// The position in a recording, from its start; `None` while servers run.
    pub(crate) replayed_at: Cell<Option<Duration>>,
    /// The duration of a frame.
    pub(crate) step: Cell<Duration>,
    /// The client port and the base port of each server that is started here. A server accepts its
    /// peers at its base port plus its id. Third-party servers have the base port 0.
    pub(crate) ports: Vec<(u16, u16)>,
    /// The address on which each server accepts clients, as `HOST:PORT`.
    pub(crate) addresses: Vec<String>,
    pub(crate) servers: RefCell<Vec<Server>>,
    pub(crate) directions: Vec<LinkDirection>,
    pub(crate) texts: RefCell<MessageIndex>,
    pub(crate) recent: RefCell<Recent>,
    pub(crate) history: RefCell<History>,
    pub(crate) last_frame: RefCell<LastFrame>,
    pub(crate) actions: RefCell<ActionLog>,
    /// The id for the next `msg ID WORD` command that the web UI generates for the Paxos lab.
    pub(crate) next_message: Cell<u64>,
    pub(crate) is_ending: Cell<bool>,
    pub(crate) links: ForeignLinks,
    pub(crate) agents: RefCell<AgentsState>,
    /// The clients for the grid's entities, or the reason why there are none.
    pub(crate) entities: Result<crate::entities::Clients, String>,
    /// Set if the grid runs the demo shop of agents.
    pub(crate) shop_servers: Option<ShopServers>,
}

impl Grid {
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.task(task).detach();
    }

    /// Starts a task that ends when the returned handle is dropped.
    pub(crate) fn task(&self, task: impl Future<Output = ()> + 'static) -> Task<()> {
        self.executor.spawn(task)
    }

    pub(crate) fn n(&self) -> usize {
        usize::from(self.settings.servers)
    }

    pub(crate) fn direction(&self, from: usize, to: usize) -> &LinkDirection {
        &self.directions[from * self.n() + to]
    }

    /// Returns the time that the web UI shows.
    pub(crate) fn now(&self) -> Instant {
        self.replayed_at
            .get()
            .map_or_else(Instant::now, |at| self.began + at)
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.now() - self.began
    }

    /// Returns what the web UI may do, by the names in `Action::what`, with `plan` if it may save a
    /// plan, and `repair` if it may retry or skip an entity's call.
    pub(crate) fn may(&self) -> &'static [&'static str] {
        match &self.settings.source {
            Source::Started(_) if self.shop_servers.is_some() => SHOP,
            Source::Started(_) => ALL,
            Source::Foreign(foreign) if foreign.networks.is_none() => WITHOUT_LINKS,
            Source::Foreign(_) => ALL,
            Source::Watched(watched) => match watched.role {
                Role::Read => &[],
                Role::Speak => &["say"],
                Role::Admin => &["say", "kill", "change", "repair"],
            },
            Source::Recorded(_) | Source::Script(_) => &[],
        }
    }

    /// Queues an event for the web UI, about one server or the grid.
    pub(crate) fn report(&self, server: Option<usize>, level: &str, text: &str) {
        let mut recent = self.recent.borrow_mut();
        if recent.events.len() >= MAX_EVENTS {
            recent.suppressed += 1;
            return;
        }
        let at = self.elapsed().as_millis() as u64;
        let server = server.map_or(-1, |id| id as i64);
        let text = excerpt(text, MAX_TEXT);
        recent
            .events
            .push(serde_json::json!([at, server, level, text]));
    }

    /// Adds an action to the plan that is exported for the simulator, and returns whether there was
    /// room for it.
    pub(crate) fn record_action(&self, change: Change) -> bool {
        let has_room = self.actions.borrow_mut().push(self.elapsed(), change);
        if !has_room {
            self.report(
                None,
                "warn",
                "the plan is full: further actions are not recorded",
            );
        }
        has_room
    }

    /// Handles a line of a server's diagnostic output.
    pub(crate) fn handle_log_line(&self, id: usize, level: &str, text: &str) {
        // A song or a URL may look like this field too.
        let parts = text.rsplit_once(&format!(" server={id}"));
        let text = parts.map_or_else(
            || text.to_owned(),
            |(before, after)| [before, after].concat(),
        );
        match level {
            "DEBUG" if text.starts_with("commit ") || text.starts_with("abort ") => {
                // A server repeats its last decisions after a restart.
                let is_known = |row: &LoggedMessage| row.is_at(id) && row.text == text;
                if !self.texts.borrow().without_sender().any(is_known) {
                    self.deliver(id, None, &text);
                }
            }
            "DEBUG" | "TRACE" => {}
            // The picture already shows these events.
            "INFO" if DRAWN_EVENTS.iter().any(|drawn| text.contains(drawn)) => {}
            // A server asks whether it is misconfigured if links keep failing. This program has
            // configured it, so the answer is that the visitor has broken those links.
            "WARN" if text.ends_with('?') => {}
            _ => self.report(Some(id), &level.to_ascii_lowercase(), &text),
        }
    }

    /// Adds a message to the web UI's copy of a server's message log.
    pub(crate) fn deliver(&self, id: usize, sender: Option<usize>, text: &str) {
        let is_replaying = self.servers.borrow()[id].is_replaying;
        // The replays of a running grid begin at different points.
        let any_order = !self.settings.protocol.is_chat() || (is_replaying && self.is_watched());
        let mut texts = self.texts.borrow_mut();
        let latency = texts.log(id, (sender, text), any_order, self.now());
        if is_replaying {
            return;
        }
        let mut recent = self.recent.borrow_mut();
        recent.deliveries += 1;
        match latency {
            Some(latency) => recent
                .delays
                .push(latency.as_micros().min(u32::MAX.into()) as u32),
            None => recent.texts += 1,
        }
    }

    /// Prepares the web UI's copy of a server's log for a new process of that server.
    pub(crate) fn begin_log(&self, id: usize) {
        // Decisions are durable, but a server does not report them all again.
        if self.settings.protocol != Protocol::Commit {
            let is_durable = self.settings.protocol != Protocol::Chat;
            self.texts.borrow_mut().begin(id, is_durable);
        }
    }

    pub(crate) fn status(&self, id: usize) -> Status {
        self.servers.borrow()[id].status
    }

    /// Queues a line for the web UI's client to send to a server.
    pub(crate) fn send_command(&self, id: usize, line: String) -> Result<(), String> {
        let servers = self.servers.borrow();
        let commands = servers[id].commands.as_ref();
        let commands = commands.ok_or_else(|| format!("server {id} is not running"))?;
        let sent = commands.try_send(line);
        sent.map_err(|_| format!("server {id} already has {MAX_COMMANDS} queued commands"))
    }

    pub(crate) fn foreign(&self) -> Option<&Foreign> {
        match &self.settings.source {
            Source::Foreign(foreign) => Some(foreign),
            Source::Started(_) | Source::Watched(_) | Source::Recorded(_) | Source::Script(_) => {
                None
            }
        }
    }

    pub(crate) fn networks(&self) -> Option<&Networks> {
        self.foreign()?.networks.as_ref()
    }

    /// Returns whether the grid runs elsewhere, so that only the ports for clients are available.
    pub(crate) fn is_watched(&self) -> bool {
        matches!(self.settings.source, Source::Watched(_))
    }

    /// Returns the microseconds since the web UI's start.
    pub(crate) fn micros(&self) -> i64 {
        self.elapsed().as_micros() as i64
    }
}

pub(crate) fn host(id: usize) -> Host {
    Host(id as u16)
}

/// Identifies a relay: the dialling server, the listening server, and the port.
pub(crate) type Link = (usize, usize, u16);

#[derive(Debug, Default)]
pub(crate) struct ForeignLinks {
    pub(crate) relays: RefCell<BTreeMap<Link, Task<()>>>,
    /// The last messages that the user sent from the web UI.
    pub(crate) said: RefCell<VecDeque<Said>>,
}
