//! The grid: its servers and links, the actions on them, and their events.

use crate::action::Action;
use crate::agents::{Composed, Workshop};
use crate::foreign::{self, ForeignLinks};
use crate::history::History;
use crate::lines::{Lines, excerpt};
use crate::link_direction::LinkDirection;
use crate::plan::ActionLog;
use crate::server::{Server, Status};
use crate::texts::Texts;
use crate::{Protocol, Settings, Source, ports, relay, watched};
use chatroom_machine::Duration as Span;
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Change, Direction};
use chatroom_tls::Role;
use smol::{Async, LocalExecutor, Task};
use std::cell::{Cell, RefCell};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The maximum number of commands queued for a server, for example while it is stopped.
pub(crate) const MAX_COMMANDS: usize = 10_000;
/// The maximum number of events in a frame. Further ones are only counted.
const MAX_EVENTS: usize = 40;
/// The maximum length of an event's text, in bytes.
const MAX_TEXT: usize = 400;
/// Parts of log lines about a server's start and its connections, and that it has no certificate.
const DRAWN_EVENTS: [&str; 7] = [
    "listening",
    "peers expected",
    "non-default options",
    "peer up",
    "peer down",
    "connection closed",
    "no authentication",
];
/// What the page may do to servers that are started here.
const ALL: &[&str] = &[
    "say", "kill", "stop", "continue", "restart", "cut", "heal", "plan",
];

/// What it may do to those with agents.
const SHOP: &[&str] = &[
    "say", "kill", "stop", "continue", "restart", "cut", "heal", "plan", "change", "traffic",
];

/// What it may do to servers whose links it does not relay.
const WITHOUT_LINKS: &[&str] = &["say", "kill", "stop", "continue", "restart", "heal", "plan"];

/// Events since the last frame, except those that servers and links record themselves.
#[derive(Debug, Default)]
pub(crate) struct Recent {
    /// `[MILLISECONDS, SERVER, LEVEL, TEXT]`, with -1 for no server.
    pub(crate) events: Vec<serde_json::Value>,
    pub(crate) suppressed: usize,
    /// Texts that no log had before.
    pub(crate) texts: u64,
    pub(crate) deliveries: u64,
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    /// Microseconds from the first log with a text to each other one.
    pub(crate) delays: Vec<u32>,
}

#[derive(Debug)]
pub(crate) struct Grid {
    pub(crate) settings: Settings,
    executor: Rc<LocalExecutor<'static>>,
    began: Instant,
    /// The position in a recording, from its start; `None` while servers run.
    pub(crate) replayed_at: Cell<Option<Duration>>,
    /// The duration of a frame.
    pub(crate) step: Cell<Duration>,
    /// The master port and the base port of each server that is started here.
    pub(crate) ports: Vec<(u16, u16)>,
    /// The address on which each server accepts clients, as `HOST:PORT`.
    pub(crate) addresses: Vec<String>,
    pub(crate) servers: RefCell<Vec<Server>>,
    directions: Vec<LinkDirection>,
    pub(crate) texts: RefCell<Texts>,
    pub(crate) recent: RefCell<Recent>,
    pub(crate) history: RefCell<History>,
    pub(crate) last_frame: RefCell<crate::page::LastFrame>,
    actions: RefCell<ActionLog>,
    /// The next number for a replicated message. The numbers are unique in the grid.
    next_message: Cell<u64>,
    pub(crate) is_ending: Cell<bool>,
    pub(crate) links: ForeignLinks,
    pub(crate) composed: RefCell<Composed>,
    /// What servers with agents share, if they are started here.
    pub(crate) workshop: Option<Workshop>,
}

impl Grid {
    /// Creates a grid whose relays listen and whose servers are not running yet.
    pub(crate) fn new(
        settings: Settings,
        workshop: Option<Workshop>,
        executor: Rc<LocalExecutor<'static>>,
    ) -> io::Result<Rc<Self>> {
        let n = usize::from(settings.servers);
        let (mut found, mut masters) = (Vec::new(), Vec::new());
        match &settings.source {
            Source::Started(_) => found = ports::find(settings.servers, std::process::id())?,
            Source::Foreign(_) => masters = ports::masters(settings.servers, std::process::id())?,
            Source::Watched(_) | Source::Recorded(_) => {}
        }
        let ports: Vec<_> = match &found[..] {
            [] => masters.iter().map(|(port, _)| (*port, 0)).collect(),
            found => found.iter().map(|each| (each.master, each.base)).collect(),
        };
        let local = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)).to_string();
        let grid = Rc::new(Self {
            executor,
            began: Instant::now(),
            replayed_at: Cell::new(None),
            step: Cell::new(crate::FRAME),
            addresses: match &settings.source {
                Source::Watched(watched) => watched.addresses.clone(),
                Source::Started(_) | Source::Foreign(_) | Source::Recorded(_) => {
                    ports.iter().map(|(master, _)| local(*master)).collect()
                }
            },
            ports,
            servers: RefCell::new((0..n).map(|_| Server::default()).collect()),
            directions: (0..n * n).map(|_| LinkDirection::default()).collect(),
            texts: RefCell::new(Texts::new(n)),
            recent: RefCell::default(),
            history: RefCell::default(),
            last_frame: RefCell::default(),
            actions: RefCell::default(),
            next_message: Cell::new(1),
            is_ending: Cell::new(false),
            links: ForeignLinks::default(),
            composed: RefCell::default(),
            workshop,
            settings,
        });
        for (dialler, found) in found.into_iter().enumerate() {
            for (target, listener) in found.relays.into_iter().enumerate() {
                let (_, base) = grid.ports[target];
                let (listener, port) = (Async::new(listener)?, base + target as u16);
                let relay = relay::serve(Rc::clone(&grid), dialler, target, listener, port);
                grid.spawn(relay);
            }
        }
        if grid.networks().is_some() {
            for (id, (_, listener)) in masters.into_iter().enumerate() {
                let clients = foreign::accept_clients(Rc::clone(&grid), id, Async::new(listener)?);
                grid.spawn(clients);
            }
        }
        Ok(grid)
    }

    /// Starts the servers, watches them, or replays a recording.
    pub(crate) fn begin(self: &Rc<Self>) -> io::Result<()> {
        match &self.settings.source {
            Source::Started(_) => (0..self.n()).try_for_each(|id| self.start(id))?,
            Source::Foreign(_) => {
                self.spawn(foreign::start(Rc::clone(self)));
                self.spawn(foreign::relay_all(Rc::clone(self)));
            }
            Source::Watched(_) => {
                (0..self.n()).for_each(|id| self.spawn(watched::watch(Rc::clone(self), id)));
            }
            Source::Recorded(events) => {
                self.replay(events);
                return Ok(());
            }
        }
        if self.settings.protocol == Protocol::Agents {
            self.follow_agents();
        }
        self.spawn(crate::frames(Rc::clone(self)));
        Ok(())
    }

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

    /// Returns the time that the page shows.
    pub(crate) fn now(&self) -> Instant {
        self.replayed_at
            .get()
            .map_or_else(Instant::now, |at| self.began + at)
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.now() - self.began
    }

    /// Returns what the page may do, by the names in [`Action::what`], and `plan` if it may save a
    /// plan.
    pub(crate) fn may(&self) -> &'static [&'static str] {
        match &self.settings.source {
            Source::Started(_) if self.workshop.is_some() => SHOP,
            Source::Started(_) => ALL,
            Source::Foreign(foreign) if foreign.networks.is_none() => WITHOUT_LINKS,
            Source::Foreign(_) => ALL,
            Source::Watched(watched) => match watched.role {
                Role::Read => &[],
                Role::Speak => &["say"],
                Role::Admin => &["say", "kill", "change"],
            },
            Source::Recorded(_) => &[],
        }
    }

    /// Inspects bytes that pass a relay.
    pub(crate) fn inspect(&self, direction: &LinkDirection, lines: &mut Lines, bytes: &[u8]) {
        let word = self.settings.protocol.word();
        let mut messages = 0;
        if self.foreign().is_some() {
            messages = self.find_texts(direction, bytes);
        } else {
            lines.read(bytes, |line| {
                messages += u64::from(direction.record_line(line, word, self.now()))
            });
        }
        let mut recent = self.recent.borrow_mut();
        recent.messages += messages;
        recent.bytes += bytes.len() as u64;
    }

    /// Queues an event for the page, about one server or the grid.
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

    /// Adds an action to the plan, and returns whether there was room for it.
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

    /// Returns the plan of all actions so far, as text.
    pub(crate) async fn plan(&self) -> String {
        let mut plan = self.actions.borrow().plan(self.settings.servers);
        let protocol = self.settings.protocol;
        if protocol != Protocol::Chat {
            let name = protocol.word().to_owned();
            plan.notes.insert("protocol".into(), name);
        }
        self.for_shop(plan).await.to_string()
    }

    /// Handles the connection of a server's master.
    pub(crate) fn handle_master_connected(&self, id: usize, incarnation: u32) {
        let server = &mut self.servers.borrow_mut()[id];
        // A request over an earlier connection gets no reply.
        (server.log_requested, server.status_requested) = (false, false);
        if server.incarnation == incarnation && server.status == Status::Starting {
            server.status = Status::Up;
        }
    }

    /// Handles a line in a server's log.
    pub(crate) fn handle_log_line(&self, id: usize, level: &str, text: &str) {
        let text = text.replace(&format!(" server={id}"), "");
        match level {
            "DEBUG" if text.starts_with("commit ") || text.starts_with("abort ") => {
                self.deliver(id, None, &text);
            }
            "DEBUG" | "TRACE" => {}
            // The picture already shows these events.
            "INFO" if DRAWN_EVENTS.iter().any(|drawn| text.contains(drawn)) => {}
            _ => self.report(Some(id), &level.to_ascii_lowercase(), &text),
        }
    }

    /// Handles a line from a server to its master.
    pub(crate) fn handle_line(&self, id: usize, line: &str) {
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        if self.is_watched() && self.handle_status_reply(id, word, rest) {
            return;
        }
        if self.foreign().is_some() && self.handle_foreign_answer(id, word, rest) {
            return;
        }
        if word == "status" {
            let server = &mut self.servers.borrow_mut()[id];
            if std::mem::take(&mut server.status_requested) {
                server.handle_status(rest);
                return;
            }
        }
        match (self.settings.protocol.is_chat(), word) {
            (true, "delivered") => {
                let (sender, text) = rest.split_once(' ').unwrap_or((rest, ""));
                self.deliver(id, sender.parse().ok(), text);
            }
            (true, "up" | "down") => {}
            (true, "gap") => self.report(Some(id), "warn", &format!("missing messages: {line}")),
            (false, "chatLog") => {
                let known = {
                    let server = &mut self.servers.borrow_mut()[id];
                    server.log_requested = false;
                    server.logged as usize
                };
                if !rest.is_empty() {
                    for word in rest.split(',').skip(known) {
                        self.deliver(id, None, word);
                    }
                }
            }
            (_, "error") => self.report(Some(id), "error", line),
            _ => self.report(Some(id), "reply", line),
        }
    }

    /// Returns whether to request a server's log: only if no earlier request is pending.
    pub(crate) fn should_request_log(&self, id: usize) -> bool {
        !std::mem::replace(&mut self.servers.borrow_mut()[id].log_requested, true)
    }

    /// Returns whether to request a server's status: only if no earlier request is pending.
    pub(crate) fn should_request_status(&self, id: usize) -> bool {
        !std::mem::replace(&mut self.servers.borrow_mut()[id].status_requested, true)
    }

    /// Adds a text to a server's log.
    pub(crate) fn deliver(&self, id: usize, sender: Option<usize>, text: &str) {
        let mut texts = self.texts.borrow_mut();
        let (text, took) = texts.log(id, sender, text, self.now());
        let server = &mut self.servers.borrow_mut()[id];
        server.log(text.clone());
        if server.is_replaying {
            return;
        }
        let mut recent = self.recent.borrow_mut();
        recent.deliveries += 1;
        match took {
            Some(took) => recent
                .delays
                .push(took.as_micros().min(u32::MAX.into()) as u32),
            None => recent.texts += 1,
        }
    }

    /// Shows a server's log from its beginning again.
    pub(crate) fn clear_log(&self, id: usize) {
        self.servers.borrow_mut()[id].clear_log();
        self.texts.borrow_mut().begin(id, true);
        // Only key frames have complete logs.
        self.last_frame.borrow_mut().begin_again();
    }

    /// Performs an action.
    ///
    /// # Errors
    /// The reason why it is not possible now, as a sentence.
    pub(crate) fn perform(self: &Rc<Self>, action: &Action) -> Result<(), String> {
        if !self.may().contains(&action.what()) {
            return Err(format!("this page is not allowed to {}", action.what()));
        }
        match *action {
            Action::Kill(id) if self.is_watched() => self.send_command(id, "crash\n".into()),
            Action::Kill(id) => self.kill(id, false),
            Action::Restart(id) if self.status(id) == Status::Down => {
                self.start(id)
                    .map_err(|error| format!("server {id} can't be started: {error}"))?;
                self.report(Some(id), "done", "started");
                Ok(())
            }
            Action::Restart(id) => self.kill(id, true),
            Action::Stop(id) => self.pause(id, true),
            Action::Continue(id) => self.pause(id, false),
            Action::Cut(from, to) => {
                self.cut(from, to, true);
                Ok(())
            }
            Action::Mend(from, to) => {
                self.cut(from, to, false);
                Ok(())
            }
            Action::Lag(from, to, lag) => {
                self.lag(from, to, lag);
                Ok(())
            }
            Action::Say(id, ref text) => self.say(id, text),
            Action::Ask(id, ref agent, ref message) => self.ask_agent(id, agent, message),
            Action::Propose(ref wish) => self.propose(wish),
            Action::Decide(number, applies) => self.decide(number, applies),
            Action::Traffic(is_on) => {
                self.set_traffic(is_on);
                Ok(())
            }
            Action::Heal => {
                self.heal();
                Ok(())
            }
        }
    }

    pub(crate) fn status(&self, id: usize) -> Status {
        self.servers.borrow()[id].status
    }

    fn cut(&self, from: usize, to: usize, cuts: bool) {
        if self.direction(from, to).cut.replace(cuts) == cuts {
            return;
        }
        let (change, word) = match cuts {
            true => (Change::Cut(plan_direction(from, to)), "cut"),
            false => (Change::Mend(plan_direction(from, to)), "restored"),
        };
        self.record_action(change);
        self.report(None, "done", &format!("{from} → {to} {word}"));
    }

    fn lag(&self, from: usize, to: usize, lag: Duration) {
        if self.direction(from, to).lag.replace(lag) == lag {
            return;
        }
        let span = Span::from_micros(lag.as_micros() as u64);
        self.record_action(Change::Lag(plan_direction(from, to), span));
        self.report(
            None,
            "done",
            &format!("{from} → {to} delayed by {} ms", lag.as_millis()),
        );
    }

    pub(crate) fn say(&self, id: usize, text: &str) -> Result<(), String> {
        let protocol = self.settings.protocol;
        let is_command = text.starts_with("crash") || text.starts_with("msg ");
        let line = if protocol.is_chat() {
            format!("broadcast {text}\n")
        } else if protocol != Protocol::Paxos || is_command {
            format!("{text}\n")
        } else if text.contains(char::is_whitespace) {
            return Err(format!(
                "{text:?}: expected a single word, as this protocol requires"
            ));
        } else {
            let number = self.next_message.get();
            self.next_message.set(number + 1);
            format!("msg {number} {text}\n")
        };
        let needed = protocol.needed_role(&line);
        if needed == Role::Admin && !self.may().contains(&"kill") {
            return Err("this page is not allowed to kill".into());
        }
        let said = line.clone().into_bytes();
        self.send_command(id, line)?;
        if self.foreign().is_some() {
            self.remember_said(id, text);
        }
        let client = Client {
            host: host(id),
            number: 0,
        };
        self.record_action(Change::Say(client, said));
        Ok(())
    }

    /// Queues a line that a server's master will send.
    pub(crate) fn send_command(&self, id: usize, line: String) -> Result<(), String> {
        let servers = self.servers.borrow();
        let commands = servers[id].commands.as_ref();
        let commands = commands.ok_or_else(|| format!("server {id} is not running"))?;
        let sent = commands.try_send(line);
        sent.map_err(|_| format!("server {id} already has {MAX_COMMANDS} queued commands"))
    }

    fn heal(self: &Rc<Self>) {
        for from in 0..self.n() {
            for to in 0..self.n() {
                self.cut(from, to, false);
                self.lag(from, to, Duration::ZERO);
            }
            match self.status(from) {
                Status::Stopped => drop(self.pause(from, false)),
                Status::Down => self.start_or_tell(from),
                Status::Starting | Status::Up => {}
            }
            // A server that was killed a moment ago may not have ended yet.
            let server = &mut self.servers.borrow_mut()[from];
            server.restarts |= server.is_killed;
        }
        self.report(None, "done", "all faults healed");
    }
}

pub(crate) fn host(id: usize) -> Host {
    Host(id as u16)
}

fn plan_direction(from: usize, to: usize) -> Direction {
    Direction {
        from: host(from),
        to: host(to),
        both: false,
    }
}
