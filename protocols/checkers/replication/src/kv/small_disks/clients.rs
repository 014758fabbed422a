//! The clients of the scenario, which repeat each request until it has a definite reply, and the
//! faults that they meet.

use chatroom_core::MASTERS;
use chatroom_machine::{Duration, Instant, Machine};
use chatroom_sim::engine::Engine;
use chatroom_sim::names::{Client, Host};
use chatroom_sim::observer::{Context, DiskEvent, Ending, Event, Observer, Violation};
use chatroom_sim::plan::{Change, CrashMode, DiskFault, MAX_SAY};
use chatroom_sim::random::Choice;
use chatroom_sim::trace::Recorder;
use chatroom_storage::Disk;
use std::collections::{BTreeMap, BTreeSet};

/// The numbers of the two connections to each server.
const CLIENT: u8 = 1;
const WORKER: u8 = 2;
const STEP: Duration = Duration::from_millis(2);
const HEARTBEAT: Duration = Duration::from_millis(500);
/// How long a fault may have effects after its server has started again.
const RECOVERY: Duration = Duration::from_millis(2_000);
const DEADLINE: Duration = Duration::from_millis(30_000);

pub(super) type Checked<T = ()> = Result<T, Violation>;

pub(super) fn violated<T>(property: &'static str, text: String) -> Checked<T> {
    Err(Violation {
        property,
        text,
        events: Vec::new(),
    })
}

/// What a request does to its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Reads the version.
    Get,
    /// Stores a value.
    Put,
    /// Stores a value, but is answered before that.
    Submit,
    /// Sets a timer that stores a value.
    PutLater,
    /// Removes the value.
    Delete,
    /// Makes the store keep its changes for watches, if the service is one.
    Watch,
}

/// A request of the scenario.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    /// The number of its key.
    pub key: u64,
    /// What it does.
    pub action: Action,
    pub(super) version: u64,
    pub(super) size: usize,
}

impl Request {
    /// Returns the value to store, whose first six characters are its version.
    #[must_use]
    pub fn value(&self) -> String {
        format!("{:06}{}", self.version, "x".repeat(self.size - 6))
    }
}

/// The meaning of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The request has succeeded. A read has the version, if there is a value.
    Done(Option<u64>),
    /// The request was refused for lack of space.
    Full,
    /// The request must be repeated.
    Unknown,
}

/// The lines that a service understands.
pub trait Dialect {
    /// Returns the lines with which each connection begins.
    fn greeting(&self) -> &str;

    /// Returns the line of attempt `number`. No attempt before `oldest` is awaited.
    fn request(&self, request: &Request, number: u64, oldest: u64) -> String;

    /// Returns the reply in a line, with its attempt unless replies come in order.
    fn reply(&self, line: &str) -> Option<(Option<u64>, Reply)>;

    /// Returns whether the service has workers, and work that is accepted before it is done.
    fn defers(&self) -> bool {
        false
    }

    /// Returns a worker's answer to a line, or its heartbeat for `None`.
    fn work(&self, _line: Option<&str>) -> Option<String> {
        None
    }
}

/// The commands of the key-value store, after this greeting.
#[derive(Clone, Copy, Debug)]
pub struct StoreCommands(pub &'static str);

impl Dialect for StoreCommands {
    fn greeting(&self) -> &str {
        self.0
    }

    fn request(&self, request: &Request, _: u64, _: u64) -> String {
        let key = request.key;
        match request.action {
            Action::Get => format!("get k{key}"),
            Action::Delete => format!("delete k{key}"),
            Action::Watch => "revision".into(),
            Action::Put | Action::Submit | Action::PutLater => {
                format!("put k{key} {}", request.value())
            }
        }
    }

    fn reply(&self, line: &str) -> Option<(Option<u64>, Reply)> {
        let reply = match line.split_once(' ') {
            Some(("value", value)) => Reply::Done(value.get(..6)?.parse().ok()),
            Some(("revision", _)) => Reply::Done(None),
            None if matches!(line, "ok" | "none") => Reply::Done(None),
            _ if line.contains("low on disk space") => Reply::Full,
            _ => Reply::Unknown,
        };
        Some((None, reply))
    }
}

/// Collects the lines that clients receive, and notices when a server exits.
#[derive(Default)]
pub(super) struct Inbox {
    /// The incomplete line of each open connection.
    open: BTreeMap<Client, String>,
    lines: Vec<(Client, String)>,
}

impl<M: Machine> Observer<M> for Inbox {
    fn observe(&mut self, _: &Context<'_, M>, event: &Event<'_, M::Event>) -> Checked {
        if let Event::ClientReceived { client, bytes, .. } = event
            && let Some(input) = self.open.get_mut(client)
        {
            input.push_str(&String::from_utf8_lossy(bytes));
            while let Some(end) = input.find('\n') {
                self.lines.push((*client, input[..end].into()));
                input.drain(..=end);
            }
        } else if let Event::ClientLost { client, .. } = event {
            self.open.remove(client);
        } else if let Event::Disk { who, event } = event
            && let DiskEvent::Failed { error } = event
        {
            return violated("disk-space", format!("server {} exits: {error}", who.host));
        } else if let Event::Ended { who, how } = event {
            self.open.retain(|client, _| client.host != who.host);
            if !matches!(how, Ending::Killed(_)) {
                return violated("disk-space", format!("server {} exits", who.host));
            }
        }
        Ok(())
    }
}

pub(super) struct Clients<'a> {
    pub(super) engine: Engine<'a, (Option<Recorder>, Inbox)>,
    dialect: &'a dyn Dialect,
    hosts: u16,
    capacity: u64,
    choice: Choice,
    attempts: u64,
    pub(super) has_faults: bool,
    /// The server that is down, and when it starts or the last one did.
    down: Option<Host>,
    start_at: Instant,
    heartbeat_at: Instant,
}

impl<'a> Clients<'a> {
    pub(super) fn new(
        mut engine: Engine<'a, (Option<Recorder>, Inbox)>,
        dialect: &'a dyn Dialect,
        hosts: u16,
        capacity: u64,
        choice: Choice,
    ) -> Self {
        for host in (0..hosts).map(Host) {
            engine.disk(host).set_free_space(capacity);
            engine.apply(&Change::Start(host));
        }
        engine.run_until(Instant::ZERO + RECOVERY);
        Self {
            engine,
            dialect,
            hosts,
            capacity,
            choice,
            attempts: 0,
            has_faults: true,
            down: None,
            start_at: Instant::ZERO,
            heartbeat_at: Instant::ZERO,
        }
    }

    /// Returns whether the servers have had time to recover from the last fault.
    pub(super) fn is_calm(&self) -> bool {
        self.engine.now() >= self.start_at + RECOVERY
    }

    /// Lets other files take all but `left` bytes of each disk. Returns how many bytes they have taken.
    pub(super) fn take_space(&mut self, left: u64) -> Vec<u64> {
        let take = |host| {
            let mut disk = self.engine.disk(Host(host));
            let free = disk.free_space().unwrap_or(left);
            disk.set_free_space(left);
            free.saturating_sub(left)
        };
        (0..self.hosts).map(take).collect()
    }

    pub(super) fn return_space(&mut self, taken: &[u64]) {
        for (host, bytes) in (0..).zip(taken) {
            let mut disk = self.engine.disk(Host(host));
            let free = disk.free_space().unwrap_or(0);
            disk.set_free_space(free + bytes);
        }
    }

    fn running(&self) -> Vec<Host> {
        let hosts = (0..self.hosts).map(Host);
        hosts.filter(|host| Some(*host) != self.down).collect()
    }

    fn say(&mut self, client: Client, line: &str) {
        let mut text = format!("{line}\n");
        let is_open = self.engine.observer().1.open.contains_key(&client);
        if !is_open {
            self.engine.observer().1.open.insert(client, String::new());
            self.engine.apply(&Change::Open(client, MASTERS));
            text.insert_str(0, self.dialect.greeting());
        }
        for chunk in text.as_bytes().chunks(MAX_SAY) {
            self.engine.apply(&Change::Say(client, chunk.into()));
        }
    }

    /// Lets a moment pass, and returns the lines that have arrived for clients.
    fn step(&mut self) -> Checked<Vec<(Client, String)>> {
        let now = self.engine.now() + STEP;
        if !self.engine.run_until(now) {
            return violated("progress", "the plan ends before the scenario".into());
        }
        if let Some(host) = (0..self.hosts)
            .map(Host)
            .find(|host| self.engine.disk(*host).has_overflowed())
        {
            return violated("disk-space", format!("server {host} has filled its disk"));
        }
        if let Some(host) = self.down.take_if(|_| now >= self.start_at) {
            self.engine.apply(&Change::Start(host));
        }
        let mut lines = std::mem::take(&mut self.engine.observer().1.lines);
        for (client, line) in lines.iter().filter(|(client, _)| client.number == WORKER) {
            if let Some(answer) = self.dialect.work(Some(line)) {
                self.say(*client, &answer);
            }
        }
        if now >= self.heartbeat_at
            && let Some(line) = self.dialect.work(None)
        {
            self.heartbeat_at = now + HEARTBEAT;
            for host in self.running() {
                let number = WORKER;
                self.say(Client { host, number }, &line);
            }
        }
        lines.retain(|(client, _)| client.number == CLIENT);
        Ok(lines)
    }

    pub(super) fn wait(&mut self, time: Duration) -> Checked {
        let until = self.engine.now() + time;
        while self.engine.now() < until {
            self.step()?;
        }
        Ok(())
    }

    /// Takes a server down for a while.
    fn strike(&mut self, choice: Choice) {
        let host = Host(choice.on("host").below(self.hosts.into()) as u16);
        self.engine.apply(&if choice.on("power").chance(500) {
            Change::Disk(host, DiskFault::PowerCut)
        } else {
            Change::Kill(host, CrashMode::Rst)
        });
        self.down = Some(host);
        self.start_at = self.engine.now() + Duration::from_millis(choice.on("time").below(1_500));
    }

    /// Returns the reply to each request, and whether an earlier attempt may have taken effect.
    pub(super) fn send(&mut self, requests: &[Request]) -> Checked<Vec<(Reply, bool)>> {
        let choice = self.choice.on("fault").at(self.attempts);
        let bytes: usize = requests.iter().map(|request| request.size).sum();
        let has_fault =
            self.has_faults && self.is_calm() && choice.below(2 * self.capacity) < bytes as u64;
        let delay = Duration::from_millis(choice.on("delay").below(20));
        let mut fault_at = has_fault.then(|| self.engine.now() + delay);
        let deadline = self.engine.now() + DEADLINE;
        let mut replies = vec![(Reply::Unknown, false); requests.len()];
        let mut due: BTreeSet<_> = (0..requests.len()).collect();
        let mut send_at = self.engine.now();
        let mut awaited = BTreeMap::<u64, (Client, usize)>::new();
        let oldest = self.attempts + 1;
        while !due.is_empty() || !awaited.is_empty() {
            let now = self.engine.now();
            let running = self.running();
            if now > deadline {
                let index = replies.iter().position(|reply| reply.0 == Reply::Unknown);
                let request = index.map(|index| requests[index]);
                return violated("progress", format!("{request:?} has no definite reply"));
            }
            while now >= send_at
                && let Some(&host) = choice.at(self.attempts).pick(&running)
                && let Some(index) = due.pop_first()
            {
                self.attempts += 1;
                let number = CLIENT;
                let line = self
                    .dialect
                    .request(&requests[index], self.attempts, oldest);
                self.say(Client { host, number }, &line);
                awaited.insert(self.attempts, (Client { host, number }, index));
            }
            let mut failed = Vec::new();
            for (client, line) in self.step()? {
                let Some((number, reply)) = self.dialect.reply(&line) else {
                    continue;
                };
                let first = awaited.iter().find(|(_, (at, _))| *at == client);
                let number = number.or(first.map(|(number, _)| *number));
                if let Some((_, index)) = number.and_then(|number| awaited.remove(&number)) {
                    replies[index].0 = reply;
                    failed.extend((reply == Reply::Unknown).then_some(index));
                }
            }
            if fault_at.take_if(|at| *at <= now).is_some() {
                self.strike(choice);
            }
            let observer = self.engine.observer();
            awaited.retain(|_, (client, index)| {
                let is_open = observer.1.open.contains_key(client);
                failed.extend((!is_open).then_some(*index));
                is_open
            });
            for index in failed {
                replies[index].1 = true;
                due.insert(index);
                send_at = now + Duration::from_millis(100);
            }
        }
        Ok(replies)
    }
}
