//! Runs the lab's scripts, which consist of master.py's commands, on a simulated grid.
//!
//! master.py is the *master*: the course's program that starts and crashes servers, and sends them
//! a script's requests.

mod command;
mod faults;

use super::{Grid, Setup, server};
use chatroom_chat::{ChatServer, Config, NodeEvent};
use chatroom_core::{MASTERS, MAX_SERVERS};
use chatroom_machine::{Duration, Instant};
use chatroom_sim::engine::{Engine, Spawn, World};
use chatroom_sim::generate::Profile;
use chatroom_sim::lines::{ByLine, LineObserver};
use chatroom_sim::names::{Client, Host, Peer};
use chatroom_sim::observer::{Context, Event, Observer, Violation};
use chatroom_sim::plan::{Change, MAX_HOSTS, MAX_SAY, Plan, ScheduledChange};
use chatroom_sim::random::Choice;
use chatroom_sim::trace::Recorder;
use command::{Command, Request};
use faults::{Death, Faults};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// The time limit for a started server to be alive for all others, as in master.py.
const START_LIMIT: Duration = Duration::from_millis(3000);
/// The time limit for detecting a crash, as in master.py.
const CRASH_LIMIT: Duration = Duration::from_millis(1000);
/// The time limit of a run, as in master.py.
const RUN_LIMIT: Duration = Duration::from_millis(120_000);
/// How long a saved plan continues after the script, so that everything can arrive.
const EXTENSION: Duration = Duration::from_millis(4_500);
/// How long a server has to refuse a broadcast after the end of a script.
const REFUSAL_LIMIT: Duration = Duration::from_millis(100);
/// The minimum time between two commands. It puts the events of a saved plan after whatever the
/// script waited for.
const PAUSE: Duration = Duration::from_micros(1);
/// The master's message for a valid command that it cannot carry out.
const IMPOSSIBLE: &str = "Master or testcase error!";

/// The output of a script.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Printed {
    /// Standard output.
    pub output: Vec<u8>,
    /// Standard error: the lab's error messages, one per line.
    pub errors: Vec<u8>,
    /// The violation of a property that the [`Engine`] checks.
    pub violation: Option<Violation>,
}

/// The cause of a line in [`Printed::errors`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScriptError {
    /// The line of the script, from 1.
    pub line: usize,
    /// What went wrong.
    pub kind: ErrorKind,
    /// What the master expected, in words that can follow "expected".
    pub expected: &'static str,
}

/// The kinds of [`ScriptError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The line is no command.
    InvalidCommand,
    /// A server's reply to the line was unexpected.
    InvalidResponse,
    /// Anything else, such as an invalid port or a timeout.
    Other,
}

/// An error before it is attributed to a line.
struct Mistake {
    kind: ErrorKind,
    message: Vec<u8>,
    expected: &'static str,
}

impl Mistake {
    fn new(message: &str, subject: impl AsRef<[u8]>, expected: &'static str) -> Self {
        Self {
            kind: ErrorKind::Other,
            message: [message.as_bytes(), subject.as_ref()].concat(),
            expected,
        }
    }

    fn timeout() -> Self {
        Self::new("Timeout!", "", "the script to end within 120 s")
    }
}

/// A recorded run of a script.
#[derive(Clone, Debug)]
pub struct RecordedScript {
    /// The script's output.
    pub printed: Printed,
    /// The script's actions as a plan.
    pub plan: Plan,
    /// The grid sizes given in `start` commands, ascending. The plan uses only the largest.
    pub sizes: Vec<u16>,
    /// All events of the run.
    pub recorder: Recorder,
}

/// The observed state of the grid: lines sent to masters, and which servers are up for which.
#[derive(Debug)]
struct GridObserver {
    lines: Vec<Vec<Vec<u8>>>,
    connected: Vec<bool>,
    up: Vec<u64>,
    /// The server at the other end of each link of a server.
    peers: BTreeMap<(u64, Host), Host>,
    /// The senders and receivers of messages between servers, until the next step counts them.
    messages: Vec<(u16, u16)>,
    /// Whether the stranger's connection is still open.
    has_stranger: bool,
    recorder: Option<Recorder>,
}

impl LineObserver<ChatServer> for GridObserver {
    fn client_received(
        &mut self,
        _: &Context<'_, ChatServer>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        if client.number == 0 {
            self.lines[client.host.index()].push(line.to_vec());
        }
        Ok(())
    }

    fn observe(
        &mut self,
        context: &Context<'_, ChatServer>,
        event: &Event<'_, NodeEvent>,
    ) -> Result<(), Violation> {
        if let Some(recorder) = &mut self.recorder {
            recorder.observe(context, event)?;
        }
        match event {
            Event::Emitted { who, event, .. } => {
                let up = &mut self.up[who.host.index()];
                match event {
                    NodeEvent::Up { peer, .. } => *up |= 1 << peer,
                    NodeEvent::Down { peer, .. } => *up &= !(1 << peer),
                    _ => {}
                }
            }
            Event::Started { who } => self.up[who.host.index()] = 1 << who.host.0,
            Event::ClientOpened { client, .. } if client.number == 0 => {
                self.connected[client.host.index()] = true;
            }
            Event::ClientLost { client, .. } | Event::ClientClosed { client, .. } => {
                self.connected[client.host.index()] &= client.number != 0;
                self.has_stranger &= client.number != faults::STRANGER;
            }
            Event::Opened {
                who,
                link,
                peer: Peer::Host(peer),
                ..
            } => {
                self.peers.insert((*link, who.host), peer.host);
            }
            Event::Sent {
                who, link, bytes, ..
            } if faults::is_message(bytes) => {
                let peer = self.peers.get(&(*link, who.host));
                self.messages.extend(peer.map(|peer| (who.host.0, peer.0)));
            }
            _ => {}
        }
        Ok(())
    }
}

/// A grid in which each server is told the grid size of its `start` command.
struct Lab {
    grid: Grid<fn(Config) -> ChatServer>,
    sizes: Rc<[Cell<u16>]>,
}

impl World for Lab {
    type Machine = ChatServer;

    fn spawn(&self, spawn: &Spawn) -> ChatServer {
        let hosts = self.sizes[spawn.host.index()].get();
        self.grid.spawn(&Spawn { hosts, ..*spawn })
    }
}

struct Master<'a> {
    engine: Engine<'a, ByLine<GridObserver>>,
    sizes: Rc<[Cell<u16>]>,
    /// The ports of the running servers.
    running: BTreeMap<u16, u64>,
    printed: Printed,
    errors: Vec<ScriptError>,
    /// The number of the current line of the script.
    line: usize,
    /// For each server, the script line of its last broadcast, unless a query has followed. An
    /// error reply is attributed to that line.
    unanswered: BTreeMap<u16, usize>,
    /// The changes made so far.
    done: Vec<ScheduledChange>,
    grids: BTreeSet<u16>,
    /// The grid size of the last `start`.
    size: u16,
    /// The longest time from a command until the messages that it causes have arrived.
    flight: Duration,
    faults: Faults,
}

/// Runs a script on a grid whose network is determined by `seed`.
#[must_use]
pub fn run(script: &[u8], seed: u64) -> Printed {
    diagnose(script, seed).0
}

/// Runs a script as [`run()`] does, and also returns the cause of each line of the errors.
#[must_use]
pub fn diagnose(script: &[u8], seed: u64) -> (Printed, Vec<ScriptError>) {
    let (run, errors) = execute(script, seed, None, server);
    (run.printed, errors)
}

/// Runs a script as [`run()`] does, and also returns all events and the actions as a plan.
#[must_use]
pub fn record(script: &[u8], seed: u64) -> RecordedScript {
    execute(script, seed, Some(Recorder::default()), server).0
}

fn execute(
    script: &[u8],
    seed: u64,
    recorder: Option<Recorder>,
    server: fn(Config) -> ChatServer,
) -> (RecordedScript, Vec<ScriptError>) {
    let limit = Instant::ZERO + RUN_LIMIT;
    let mut plan = Plan::new(seed, MAX_HOSTS, limit);
    let choice = Choice::seed(seed).on("script");
    // A loopback network, on an idle or a busy machine.
    let draw = |name: &str, low: u64, high: u64| choice.on(name).between(low, high);
    plan.net.latency = Duration::from_micros(draw("latency", 10, 2_000));
    plan.net.jitter = Duration::from_micros(draw("jitter", 0, 5_000));
    plan.net.split = u32::try_from(draw("split", 0, 1000)).unwrap_or(0);
    // The master's relays pass on at once what a cut has kept back.
    plan.net.resend = PAUSE;
    // They also accept a connection over a link that is held.
    plan.notes.insert("clogs-pass-dials".into(), "1".into());
    let net = &plan.net;
    let hosts = usize::from(MAX_HOSTS);
    let sizes: Rc<[Cell<u16>]> = (0..hosts).map(|_| Cell::new(MAX_HOSTS)).collect();
    let world = Lab {
        grid: Grid::new(Setup::default(), server),
        sizes: Rc::clone(&sizes),
    };
    let observer = GridObserver {
        lines: vec![Vec::new(); hosts],
        connected: vec![false; hosts],
        up: vec![0; hosts],
        peers: BTreeMap::new(),
        messages: Vec::new(),
        has_stranger: false,
        recorder,
    };
    let mut master = Master {
        engine: Engine::new(&world, &plan, ByLine::new(observer)),
        sizes,
        running: BTreeMap::new(),
        printed: Printed::default(),
        errors: Vec::new(),
        line: 0,
        unanswered: BTreeMap::new(),
        done: Vec::new(),
        grids: BTreeSet::new(),
        size: MAX_HOSTS,
        flight: net.client_latency + net.client_jitter + net.latency + net.jitter,
        faults: Faults::default(),
    };
    let is_checked = command::is_checked(script);
    for (number, line) in (1..).zip(script.split(|byte| *byte == b'\n')) {
        master.line = number;
        let line = line.trim_ascii();
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        let result = match command::parse(line, is_checked) {
            Ok(Command::Exit) => break,
            Ok(Command::Sleep(span)) => {
                if !master.sleep(span) {
                    master.report(Mistake::timeout());
                    break;
                }
                Ok(())
            }
            Ok(Command::Request(id, request)) => master.request(id, request),
            Ok(Command::Fault(id, fault)) => master.inject(id, fault),
            Err(mistake) => Err(mistake),
        };
        if let Err(mistake) = result {
            master.report(mistake);
        }
    }
    master.report_refusals();
    let Master {
        mut engine,
        mut printed,
        errors,
        mut done,
        grids,
        ..
    } = master;
    printed.violation = engine.violation().cloned();
    // A plan repairs its faults before the changes of the same moment.
    let ended = engine.now() + PAUSE;
    let recorder = engine
        .observer()
        .observer()
        .recorder
        .take()
        .unwrap_or_default();
    let hosts = grids.last().copied().unwrap_or(1);
    // Before the first `start`, a script may cut links that its grid turns out not to have.
    done.retain(|event| {
        event
            .change
            .hosts()
            .iter()
            .flatten()
            .all(|host| host.0 < hosts)
    });
    let mut plan = Plan {
        hosts,
        events: done,
        ..plan.clone()
    };
    plan.phases.warm_up = ended;
    plan.phases.trouble = ended;
    plan.phases.heal = ended;
    plan.phases.end = ended + EXTENSION;
    let setup = Setup {
        profile: Profile::Crash,
        ..Setup::default()
    };
    setup.write(&mut plan);
    let run = RecordedScript {
        printed,
        plan,
        sizes: grids.into_iter().collect(),
        recorder,
    };
    (run, errors)
}

impl Master<'_> {
    fn invalid_response(&mut self, reply: &[u8]) {
        self.report(Mistake {
            kind: ErrorKind::InvalidResponse,
            ..Mistake::new(
                "Invalid Response: ",
                reply,
                "a request that the server accepts",
            )
        });
    }

    fn report(&mut self, mistake: Mistake) {
        // A violation stops the engine, so whatever fails afterwards is only its consequence.
        if self.engine.violation().is_some() {
            return;
        }
        self.printed.errors.extend(mistake.message);
        self.printed.errors.push(b'\n');
        self.errors.push(ScriptError {
            line: self.line,
            kind: mistake.kind,
            expected: mistake.expected,
        });
    }

    /// Waits for answers to the last broadcasts, and reports them: only refused ones get any.
    fn report_refusals(&mut self) {
        let waiting = std::mem::take(&mut self.unanswered);
        let hosts = waiting.keys().copied();
        let limit = REFUSAL_LIMIT;
        let hosts: Vec<usize> = hosts.map(usize::from).collect();
        if hosts.is_empty() {
            return;
        }
        self.run_until(limit, |master| {
            let mut observer = master.engine.observer();
            let lines = &observer.observer().lines;
            hosts.iter().all(|host| !lines[*host].is_empty())
        });
        for (host, line) in waiting {
            let index = usize::from(host);
            let replies = std::mem::take(&mut self.engine.observer().observer().lines[index]);
            self.line = line;
            for reply in replies {
                self.invalid_response(&reply);
            }
        }
    }

    /// Applies a change to the grid and records it.
    fn apply(&mut self, change: Change) {
        let at = self.engine.now() + PAUSE;
        self.engine.run_until(at);
        self.engine.apply(&change);
        self.done.push(ScheduledChange { at, change });
    }

    /// Has a client send a line.
    fn say(&mut self, client: Client, line: &[u8]) {
        for part in [line, b"\n"].concat().chunks(MAX_SAY) {
            self.apply(Change::Say(client, part.to_vec()));
        }
    }

    /// Runs until `holds` returns true. Returns false if that does not happen within `limit`.
    fn run_until(&mut self, limit: Duration, holds: impl Fn(&mut Self) -> bool) -> bool {
        let deadline = self.engine.now() + limit;
        while !holds(self) {
            if self.engine.now() >= deadline || !self.engine.step() {
                return false;
            }
            self.strike();
        }
        true
    }

    /// Lets time pass. Returns false if the run is over.
    fn sleep(&mut self, span: Duration) -> bool {
        let end = self.engine.now() + span;
        loop {
            let at = self.engine.now() + self.faults.tick().unwrap_or(span);
            let goes_on = self.engine.run_until(at.min(end));
            self.strike();
            if !goes_on || self.engine.now() >= end {
                return goes_on;
            }
        }
    }

    /// Returns the servers that a server lists as alive, as a bit mask.
    fn view(&mut self, id: u16) -> u64 {
        self.engine.observer().observer().up[usize::from(id)]
    }

    fn client(id: u16, number: u8) -> Client {
        let host = Host(id);
        Client { host, number }
    }

    fn request(&mut self, id: u64, request: Request) -> Result<(), Mistake> {
        match request {
            Request::Start { size, port } => self.start(id, size, port),
            Request::Query(line, reply) => self.ask(id, &line, reply.as_bytes()),
            Request::Post(lines) => lines.iter().try_for_each(|line| self.post(id, line)),
        }
    }

    fn ask(&mut self, id: u64, request: &[u8], kind: &[u8]) -> Result<(), Mistake> {
        let id = self.find_awake(id)?;
        let index = usize::from(id);
        let asked = self.line;
        let said = self.unanswered.remove(&id).unwrap_or(asked);
        self.say(Self::client(id, 0), request);
        loop {
            let ended = self.run_until(RUN_LIMIT, |master| {
                !master.engine.observer().observer().lines[index].is_empty()
                    || !master.running.contains_key(&id)
            });
            if !ended {
                return Err(Mistake::timeout());
            }
            self.find_running(id.into())?;
            let reply = self.engine.observer().observer().lines[index].remove(0);
            if command::split_word(&reply).0 == kind {
                self.printed.output.extend_from_slice(&reply);
                self.printed.output.push(b'\n');
                return Ok(());
            }
            self.line = said;
            self.invalid_response(&reply);
            self.line = asked;
            if said == asked {
                // Without an earlier broadcast, the server has refused this query.
                return Ok(());
            }
        }
    }

    /// Sends a line that has no reply, unless the server refuses it.
    fn post(&mut self, id: u64, line: &[u8]) -> Result<(), Mistake> {
        self.begin_counting(false);
        let id = self.find_awake(id)?;
        self.unanswered.insert(id, self.line);
        self.say_counted(id, line);
        Ok(())
    }

    fn start(&mut self, id: u64, size: u64, port: u64) -> Result<(), Mistake> {
        self.begin_counting(true);
        if size > MAX_SERVERS.into() {
            return Err(Mistake::new(
                IMPOSSIBLE,
                "",
                "a grid of at most 1024 servers",
            ));
        }
        let id = host_id(id)?;
        if self.running.contains_key(&id) {
            return Err(invalid_pid(
                id,
                "a server that is not running: crash it first",
            ));
        }
        if self.running.values().any(|taken| *taken == port) {
            let expected = "a port that no running server has";
            return Err(Mistake::new("Invalid port: ", port.to_string(), expected));
        }
        if self.faults.struck.remove(&id) == Some(Death::Unnoticed) {
            self.report(Mistake::new(
                IMPOSSIBLE,
                "",
                "a plain `kill` after `kill after`",
            ));
        }
        self.size = u16::try_from(size).unwrap_or(MAX_HOSTS).min(MAX_HOSTS);
        self.sizes[usize::from(id)].set(self.size);
        self.grids.insert(self.size);
        self.engine.observer().observer().lines[usize::from(id)].clear();
        self.apply(Change::Start(Host(id)));
        self.apply(Change::Open(Self::client(id, 0), MASTERS));
        self.running.insert(id, port);
        let operational = self.run_until(START_LIMIT, |master| {
            let is_open = master.engine.observer().observer().connected[usize::from(id)];
            is_open
                && master.reachable(id).into_iter().all(|other| {
                    master.view(id) & 1 << other != 0 && master.view(other) & 1 << id != 0
                })
        });
        if !operational {
            let message = "server is not operational after 3 s: ";
            let expected = "it to link up with its peers, which needs the same N for all";
            return Err(Mistake::new(message, id.to_string(), expected));
        }
        Ok(())
    }
}

fn invalid_pid(id: impl ToString, expected: &'static str) -> Mistake {
    Mistake::new("Invalid pid: ", id.to_string(), expected)
}

/// Checks that the simulator has a host for a server.
fn host_id(id: u64) -> Result<u16, Mistake> {
    let host = u16::try_from(id).ok().filter(|id| *id < MAX_HOSTS);
    host.ok_or_else(|| invalid_pid(id, "an id below 64 in the simulator"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_panic_is_not_reported_as_an_error_of_the_script() {
        let script = b"0 start 1 10000\n0 get\nsleep 10\n";
        let (run, errors) = super::execute(script, 0, None, |_| panic!("my mistake"));
        assert!(run.printed.violation.unwrap().text.contains("my mistake"));
        assert_eq!(errors, []);
    }
}
