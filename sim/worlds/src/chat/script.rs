//! Runs the lab's scripts, which consist of master.py's commands, on a simulated grid.
//!
//! master.py is the *master*: the course's program that starts and crashes servers, and sends them
//! a script's requests.

use super::{Grid, Setup, server};
use chatroom_chat::{ChatEvent, ChatServer, Config, MASTERS, MAX_SERVERS, NodeEvent};
use chatroom_machine::{Duration, Instant};
use chatroom_sim::engine::{Engine, Spawn, World};
use chatroom_sim::generate::Profile;
use chatroom_sim::lines::{ByLine, LineObserver};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::observer::{Context, Event, Observer, Violation};
use chatroom_sim::plan::{Change, CrashMode, MAX_HOSTS, Plan, ScheduledChange};
use chatroom_sim::random::Choice;
use chatroom_sim::trace::Recorder;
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
/// The largest server id that a script may start here.
const LARGEST: u16 = MAX_HOSTS - 1;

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
    recorder: Option<Recorder>,
}

impl LineObserver<ChatServer> for GridObserver {
    fn client_received(
        &mut self,
        _: &Context<'_, ChatServer>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        self.lines[client.host.index()].push(line.to_vec());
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
                    NodeEvent::Closed { .. }
                    | NodeEvent::Protocol(ChatEvent::Delivered { .. })
                    | NodeEvent::Skipped { .. }
                    | NodeEvent::Incompatible { .. }
                    | NodeEvent::StreamStarted { .. }
                    | NodeEvent::Resized { .. }
                    | NodeEvent::AcceptFailed { .. }
                    | NodeEvent::Protocol(ChatEvent::LogFull { .. })
                    | NodeEvent::Protocol(ChatEvent::Gap { .. })
                    | NodeEvent::Ending => {}
                }
            }
            Event::Started { who } => self.up[who.host.index()] = 1 << who.host.0,
            Event::ClientOpened { client, .. } => self.connected[client.host.index()] = true,
            Event::ClientLost { client, .. } | Event::ClientClosed { client, .. } => {
                self.connected[client.host.index()] = false;
            }
            Event::Change { .. }
            | Event::Ended { .. }
            | Event::Paused { .. }
            | Event::Resumed { .. }
            | Event::Dialling { .. }
            | Event::DialFailed { .. }
            | Event::Opened { .. }
            | Event::Refused { .. }
            | Event::Sent { .. }
            | Event::Received { .. }
            | Event::Lost { .. }
            | Event::Closed { .. }
            | Event::ClientSent { .. }
            | Event::ClientReceived { .. }
            | Event::Disk { .. }
            | Event::Over => {}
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
}

/// Runs a script on a grid whose network is determined by `seed`.
#[must_use]
pub fn run(script: &[u8], seed: u64) -> Printed {
    diagnose(script, seed).0
}

/// Runs a script as [`run()`] does, and also returns the line of the script that caused each line
/// of the errors, from 1.
#[must_use]
pub fn check(script: &[u8], seed: u64) -> (Printed, Vec<usize>) {
    let (printed, errors) = diagnose(script, seed);
    (printed, errors.iter().map(|error| error.line).collect())
}

/// Runs a script as [`run()`] does, and also returns the cause of each line of the errors.
#[must_use]
pub fn diagnose(script: &[u8], seed: u64) -> (Printed, Vec<ScriptError>) {
    let (run, errors) = execute(script, seed, None);
    (run.printed, errors)
}

/// Runs a script as [`run()`] does, and also returns all events and the actions as a plan.
#[must_use]
pub fn record(script: &[u8], seed: u64) -> RecordedScript {
    execute(script, seed, Some(Recorder::default())).0
}

fn execute(
    script: &[u8],
    seed: u64,
    recorder: Option<Recorder>,
) -> (RecordedScript, Vec<ScriptError>) {
    let limit = Instant::ZERO + RUN_LIMIT;
    let mut plan = Plan::new(seed, MAX_HOSTS, limit);
    let choice = Choice::seed(seed).on("script");
    // A loopback network, on an idle or a busy machine.
    let draw = |name: &str, low: u64, high: u64| choice.on(name).between(low, high);
    plan.net.latency = Duration::from_micros(draw("latency", 10, 2_000));
    plan.net.jitter = Duration::from_micros(draw("jitter", 0, 5_000));
    plan.net.split = u32::try_from(draw("split", 0, 1000)).unwrap_or(0);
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
    };
    for (number, line) in (1..).zip(script.split(|byte| *byte == b'\n')) {
        master.line = number;
        let line = line.trim_ascii();
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        if line == b"exit" || !master.execute(line) {
            break;
        }
    }
    master.report_refusals();
    let Master {
        mut engine,
        mut printed,
        errors,
        done,
        grids,
        ..
    } = master;
    printed.violation = engine.violation().cloned();
    let ended = engine.now();
    let recorder = engine
        .observer()
        .observer()
        .recorder
        .take()
        .unwrap_or_default();
    let mut plan = Plan {
        hosts: grids.last().copied().unwrap_or(1),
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

/// Splits a line into its first word and the rest, without the white space between them.
fn split_word(line: &[u8]) -> (&[u8], &[u8]) {
    let end = line.iter().position(u8::is_ascii_whitespace);
    let (word, rest) = line.split_at(end.unwrap_or(line.len()));
    (word, rest.trim_ascii_start())
}

/// Parses a number of at most nine digits.
fn parse_number(field: &[u8]) -> Option<u64> {
    let digits = !field.is_empty() && field.len() <= 9 && field.iter().all(u8::is_ascii_digit);
    std::str::from_utf8(field)
        .ok()
        .filter(|_| digits)?
        .parse()
        .ok()
}

impl Master<'_> {
    fn invalid_command(&mut self, line: &[u8]) {
        self.report(ErrorKind::InvalidCommand, "Invalid command: ", line);
    }

    fn invalid_response(&mut self, reply: &[u8]) {
        self.report(ErrorKind::InvalidResponse, "Invalid Response: ", reply);
    }

    fn report_error(&mut self, message: &str, subject: &[u8]) {
        self.report(ErrorKind::Other, message, subject);
    }

    fn report(&mut self, kind: ErrorKind, message: &str, subject: &[u8]) {
        self.printed.errors.extend_from_slice(message.as_bytes());
        self.printed.errors.extend_from_slice(subject);
        self.printed.errors.push(b'\n');
        let line = self.line;
        self.errors.push(ScriptError { line, kind });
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

    /// Runs until `holds` returns true. Returns false if that does not happen within `limit`.
    fn run_until(&mut self, limit: Duration, holds: impl Fn(&mut Self) -> bool) -> bool {
        let deadline = self.engine.now() + limit;
        while !holds(self) {
            if self.engine.now() >= deadline || !self.engine.step() {
                return false;
            }
        }
        true
    }

    fn names(id: u16) -> (Host, Client) {
        let host = Host(id);
        (host, Client { host, number: 0 })
    }

    /// Executes a command. Returns false if the run must end.
    fn execute(&mut self, line: &[u8]) -> bool {
        let (head, rest) = split_word(line);
        if rest.is_empty() {
            self.invalid_command(line);
            return true;
        }
        if head == b"sleep" {
            let span = std::str::from_utf8(rest).ok().and_then(parse_millis);
            let Some(span) = span else {
                self.invalid_command(line);
                return true;
            };
            let at = self.engine.now() + span;
            if !self.engine.run_until(at) {
                self.report_error("Timeout!", b"");
                return false;
            }
            return true;
        }
        let Some(id) = parse_number(head) else {
            self.report_error("Invalid pid: ", head);
            return true;
        };
        let (verb, _) = split_word(rest);
        // One blank ends the verb; further blanks belong to the text.
        let text = rest.get(verb.len() + 1..).unwrap_or(&[]);
        let bare = text.is_empty();
        match verb {
            b"get" | b"alive" if bare => self.ask(id, verb),
            b"crash" if bare => self.crash(id),
            b"broadcast" if !bare => self.broadcast(id, text),
            b"start" => self.start(id, text, line, head),
            _ => self.invalid_command(line),
        }
        true
    }

    fn find_running(&mut self, id: u64) -> Option<u16> {
        let id = u16::try_from(id)
            .ok()
            .filter(|id| self.running.contains_key(id));
        if id.is_none() {
            self.report_error("Master or testcase error!", b"");
        }
        id
    }

    fn ask(&mut self, id: u64, request: &[u8]) {
        let Some(id) = self.find_running(id) else {
            return;
        };
        let (host, client) = Self::names(id);
        let asked = self.line;
        let said = self.unanswered.remove(&id).unwrap_or(asked);
        self.apply(Change::Say(client, [request, b"\n"].concat()));
        let kind: &[u8] = if request == b"get" {
            b"messages"
        } else {
            b"alive"
        };
        loop {
            let index = host.index();
            let replied = self.run_until(RUN_LIMIT, |master| {
                !master.engine.observer().observer().lines[index].is_empty()
            });
            if !replied {
                return self.report_error("Timeout!", b"");
            }
            let reply = self.engine.observer().observer().lines[index].remove(0);
            if split_word(&reply).0 == kind {
                self.printed.output.extend_from_slice(&reply);
                self.printed.output.push(b'\n');
                return;
            }
            self.line = said;
            self.invalid_response(&reply);
            self.line = asked;
        }
    }

    fn broadcast(&mut self, id: u64, text: &[u8]) {
        if let Some(id) = self.find_running(id) {
            let (_, client) = Self::names(id);
            let line = [b"broadcast ", text, b"\n"].concat();
            self.apply(Change::Say(client, line));
            self.unanswered.insert(id, self.line);
        }
    }

    fn crash(&mut self, id: u64) {
        let Some(id) = self.find_running(id) else {
            return;
        };
        let (host, _) = Self::names(id);
        self.apply(Change::Kill(host, CrashMode::Fin));
        self.running.remove(&id);
        let detected = self.run_until(CRASH_LIMIT, |master| {
            let others: Vec<u16> = master.running.keys().copied().collect();
            let mut observer = master.engine.observer();
            let up = &observer.observer().up;
            others
                .iter()
                .all(|other| up[usize::from(*other)] & 1 << id == 0)
        });
        if !detected {
            self.report_error(
                "a crashed server is still listed: ",
                id.to_string().as_bytes(),
            );
        }
    }

    fn start(&mut self, id: u64, fields: &[u8], line: &[u8], head: &[u8]) {
        let (size, rest) = split_word(fields.trim_ascii());
        let (port, more) = split_word(rest);
        if port.is_empty() || !more.is_empty() {
            return self.invalid_command(line);
        }
        let Some(size) = parse_number(size).filter(|size| *size > 0) else {
            return self.invalid_command(line);
        };
        if size > MAX_SERVERS.into() {
            return self.report_error("Master or testcase error!", b"");
        }
        if id >= size {
            return self.report_error("Invalid pid: ", head);
        }
        let Some(known) = parse_number(port).filter(|port| (10_000..=65_535).contains(port)) else {
            return self.report_error("Invalid port: ", port);
        };
        let Some(id) = u16::try_from(id).ok().filter(|id| *id <= LARGEST) else {
            return self.report_error("Invalid pid: ", head);
        };
        if self.running.contains_key(&id) {
            return self.report_error("Invalid pid: ", head);
        }
        if self.running.values().any(|taken| *taken == known) {
            return self.report_error("Invalid port: ", port);
        }
        let size = u16::try_from(size).unwrap_or(MAX_HOSTS).min(MAX_HOSTS);
        self.sizes[usize::from(id)].set(size);
        self.grids.insert(size);
        let (host, client) = Self::names(id);
        self.engine.observer().observer().lines[host.index()].clear();
        self.apply(Change::Start(host));
        self.apply(Change::Open(client, MASTERS));
        self.running.insert(id, known);
        let operational = self.run_until(START_LIMIT, |master| {
            let ids: Vec<u16> = master.running.keys().copied().collect();
            let mut observer = master.engine.observer();
            let seen = observer.observer();
            let all: u64 = ids.iter().map(|id| 1 << id).sum();
            seen.connected[usize::from(id)]
                && seen.up[usize::from(id)] & all == all
                && ids
                    .iter()
                    .all(|other| seen.up[usize::from(*other)] & 1 << id != 0)
        });
        if !operational {
            self.report_error(
                "server is not operational after 3 s: ",
                id.to_string().as_bytes(),
            );
        }
    }
}

/// Parses milliseconds with up to nine digits before and after the point.
fn parse_millis(text: &str) -> Option<Duration> {
    let (whole, part) = text.split_once('.').unwrap_or((text, "0"));
    let whole = parse_number(whole.as_bytes())?;
    parse_number(part.as_bytes())?;
    let micros: String = part.chars().chain("000".chars()).take(3).collect();
    Some(Duration::from_micros(
        whole * 1000 + micros.parse::<u64>().ok()?,
    ))
}
