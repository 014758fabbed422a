//! The simulator's event loop, which executes a [`Plan`] and reports to an [`Observer`]. It holds
//! the event queue and the state of the hosts, links and clients.

mod change;
mod client;
mod clock;
mod contract;
mod dial;
mod disk;
pub(crate) mod erased;
pub(crate) mod flood;
mod host;
mod invariants;
mod messages;
mod outages;
pub(crate) mod panics;
mod queue;
mod recall;
mod reporter;
mod spread;
mod stream;
mod tally;

use crate::activity::Activity;
use crate::disk::{DiskError, SimDisk};
use crate::names::Host;
use crate::net::direction::DirectionState;
use crate::net::link::Link;
use crate::observer::{Event, Observer, Violation};
use crate::plan::{Change, Direction, Net, Plan};
use crate::random::Choice;
use crate::sometimes::Sometimes;
use crate::sweep::watch::Pulse;
use chatroom_machine::Instant;
use chatroom_machine::{Checked, Conn, ListenerId, Machine, RemoteId, Rule, VolumeId};
use chatroom_storage::Disk;
use erased::{AnyMachine, AnyObserver, AnyWorld, Shared};
use flood::{FLOOD, FloodDetector};
use host::HostState;
use messages::MessageFaults;
use queue::{At, Kind, Queue};
use recall::Recall;
use reporter::EventReporter;
use spread::Spread;
use std::backtrace::BacktraceStatus;
use std::cell::{RefCell, RefMut};
use std::fmt;
use std::num::NonZeroU64;
use std::rc::Rc;
use tally::FaultTally;

pub use contract::violation;
pub(crate) use host::Dropped;
pub(crate) use invariants::PROPERTY as INVARIANT;
pub(crate) use stream::SHORT_WRITE_WAIT;

/// The system under simulation: how to create a machine, and which host a machine reaches when it
/// dials.
pub trait World {
    /// The protocol's state machine.
    type Machine: Machine + 'static;

    /// Creates the state machine for a process that starts on a host.
    fn spawn(&self, args: &Spawn) -> Self::Machine;

    /// Creates a machine that uses its host's disk directly, as a whole process does, instead of
    /// having volumes. By default calls [`spawn`](World::spawn).
    fn spawn_on(&self, args: &Spawn, disk: &mut dyn FnMut() -> SimDisk) -> Self::Machine {
        let _ = disk;
        self.spawn(args)
    }

    /// Returns the host and the listener that `from` reaches when it dials `to`. By default remote
    /// `i` is listener 0 of host `i`.
    fn route(&self, from: Host, to: RemoteId) -> Option<(Host, ListenerId)> {
        let _ = from;
        u16::try_from(to.0)
            .ok()
            .map(|host| (Host(host), ListenerId(0)))
    }

    /// Describes a message between servers in one line, or returns `None` if it is invalid. The core's
    /// framing is already removed. Reports and traces show this text, and its first capitalised words
    /// tell the generator of faults which kind of message it is.
    ///
    /// By default text is shown as it is, and a binary message as its size and a short hex dump.
    fn describe(&self, message: &[u8]) -> Option<String> {
        let _ = message;
        None
    }

    /// Writes what [`describe`](Self::describe) returns, and returns whether there is a description.
    /// The generator calls this for every message, and `out` fails after the first words. Override it
    /// so as not to format the rest.
    fn describe_to(&self, message: &[u8], out: &mut dyn fmt::Write) -> bool {
        self.describe(message)
            .map(|text| out.write_str(&text))
            .is_some()
    }

    /// Describes a record of a volume in one line, for reports of records that a crash has lost. By
    /// default text is shown as it is, and a binary record as its size.
    fn describe_record(&self, volume: VolumeId, record: &[u8]) -> Option<String> {
        let _ = (volume, record);
        None
    }

    /// Describes the state of a machine in one line. The picture of a run shows it for each event.
    fn describe_state(&self, machine: &Self::Machine) -> Option<String> {
        let _ = machine;
        None
    }

    /// Describes the settings that the world has drawn for this run, which its report then shows.
    fn describe_settings(&self) -> Option<String> {
        None
    }

    /// Returns a connection that the machine has half-closed: it will send no more, but continues
    /// to read. After draining the machine's actions, the engine calls this until it returns
    /// `None`. Protocols never half-close a connection, but a process that shuts its sockets down
    /// gracefully does.
    fn finished(&self, machine: &mut Self::Machine) -> Option<Conn> {
        let _ = machine;
        None
    }

    /// Returns whether closing a connection resets it because of unread input. This is for machines
    /// that buffer input themselves. A reset discards any data still in flight to the peer.
    fn resets(&self, machine: &mut Self::Machine, conn: Conn) -> bool {
        let _ = (machine, conn);
        false
    }

    /// Returns whether `reason` is an acceptable reason for a machine to refuse intact files,
    /// because the world has changed the program between incarnations. By default, refusing intact
    /// files is a violation.
    fn may_refuse(&self, reason: &str) -> bool {
        let _ = reason;
        false
    }

    /// Returns the disk that an incarnation's store uses: `disk` itself, unless a test wraps it to
    /// inject a fault.
    fn disk(&self, host: Host, disk: SimDisk) -> Box<dyn Disk<Error = DiskError>> {
        let _ = host;
        Box::new(disk)
    }
}

/// The parameters with which a host starts a new process (an incarnation).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Spawn {
    /// The host.
    pub host: Host,
    /// The number of earlier incarnations.
    pub incarnation: u32,
    /// The number of hosts in the plan. If the plan has resized the grid, the machine is told the
    /// new size immediately after it starts.
    pub hosts: u16,
    /// A separate seed for each incarnation, for the machine's jitter.
    pub seed: u64,
}

/// The result of a run.
#[derive(Clone, Debug)]
#[must_use]
#[non_exhaustive]
pub struct Outcome<O> {
    /// The violation that ended the run, if any.
    pub violation: Option<Violation>,
    /// A hash of everything that happened. It is the same for every run of a plan, on any computer.
    pub hash: u64,
    /// The number of events that the observer saw.
    pub steps: u64,
    /// The number of events that the engine handled.
    pub events: u64,
    /// When the run ended.
    pub ended: Instant,
    /// The observer.
    pub observer: O,
    /// The faults that took effect, and the requests of clients.
    pub activity: Activity,
    /// The waivers of the engine's own properties.
    pub waivers: Sometimes,
}

impl<O> Outcome<O> {
    /// Replaces the observer by a part of it, if it has that part.
    pub(crate) fn try_map<P>(self, part: impl FnOnce(O) -> Option<P>) -> Option<Outcome<P>> {
        Some(Outcome {
            violation: self.violation,
            hash: self.hash,
            steps: self.steps,
            events: self.events,
            ended: self.ended,
            observer: part(self.observer)?,
            activity: self.activity,
            waivers: self.waivers,
        })
    }
}

/// Returns whether the [`Engine`] checks a property by itself, whatever the protocol.
#[must_use]
pub fn is_own_property(property: &str) -> bool {
    let others = ["panic", "refused", invariants::PROPERTY, FLOOD];
    let mut rules = Rule::ALL.iter().copied().map(contract::property);
    others.contains(&property) || rules.any(|name| name == property)
}

/// One run of one plan.
///
/// The engine itself checks the contract between a machine and its driver, using [`Checked`] in its
/// quick mode. It reports violations under these property names:
///
/// - `panic`: a machine or an observer panicked.
/// - `misuse`: a valid call returned an [`ApiMisuse`](chatroom_machine::ApiMisuse).
/// - `bad-handle`: an action or an accepted connection names an invalid handle, volume or record.
/// - `refused`: a machine refused its own files, and no fault explains why.
///
/// Any other breach is named after its [`Rule`], such as
/// `timeout-not-ahead`, `livelock` or `accept-not-paused`. [`run`](Self::run) also reports `flood`.
///
/// A panic in [`Machine::check_invariants`] violates `invariant`. The engine calls that method
/// after a host starts, after every few inputs, and at the end of the plan. The note
/// `invariant-interval` sets the number of inputs between calls. A host's invariants are no longer
/// checked once corrupted bytes or tampered files may have affected it.
///
/// A panic during a run is not printed. Instead, the violation contains the panic's message and
/// source location. To capture them, the first run installs a panic hook, which forwards any panic
/// outside a run to the previous hook.
pub struct Engine<'a, O> {
    run: Run<'a>,
    observer: Rc<RefCell<O>>,
}

impl<'a, O: 'a> Engine<'a, O> {
    /// Prepares a run, without starting it.
    ///
    /// # Panics
    /// If the plan is out of bounds: see [`Plan::check`].
    #[must_use]
    pub fn new<W: World>(world: &'a W, plan: &'a Plan, observer: O) -> Self
    where
        O: Observer<W::Machine>,
    {
        let observer = Rc::new(RefCell::new(observer));
        let shared = Box::new(Shared::<W::Machine, O>::new(&observer));
        Self {
            run: Run::new(world, plan, shared),
            observer,
        }
    }

    /// Skips hashing, which leaves [`Outcome::hash`] at 0. Formatting every event for the hash
    /// takes a fifth of a run's time.
    #[must_use]
    pub fn without_hash(mut self) -> Self {
        self.run.reporter.digest = None;
        self
    }

    /// Never calls [`Machine::check_invariants`], to save time where the machines are not under test.
    #[must_use]
    pub fn without_invariants(mut self) -> Self {
        self.run.invariant_interval = None;
        self
    }

    /// Prints no backtrace of a panic, even if `RUST_BACKTRACE` asks for it.
    pub(crate) fn without_backtrace(mut self) -> Self {
        self.run.prints_backtrace = false;
        self
    }

    /// Lets the observer also see the events that a machine has emitted in the call that panics, and
    /// keeps the [dropped](Self::take_dropped) messages.
    pub(crate) fn in_detail(mut self) -> Self {
        self.run.is_detailed = true;
        self
    }

    /// Returns the messages that machines have dropped for lack of a link.
    pub(crate) fn take_dropped(&mut self) -> Vec<Dropped> {
        std::mem::take(&mut self.run.dropped)
    }

    /// Runs to the end of the plan or to the first violation. Where panics unwind, a panic of a
    /// machine or an observer is caught and reported as a violation of `panic`.
    ///
    /// The run violates `flood` if messages multiply far beyond what the plan's changes explain.
    /// Use the plan's `flood-limit` note to raise the limit. [`step`](Self::step) and
    /// [`run_until`](Self::run_until) have no such limit, so their caller must decide when to give
    /// up.
    pub fn run(mut self) -> Outcome<O> {
        self.detect_floods();
        self.run_until(Instant::from_micros(u64::MAX));
        self.finish()
    }

    /// Runs until `at`, including the events of that moment, or to the end of the plan or the first
    /// violation. Returns false when the run is over.
    pub fn run_until(&mut self, at: Instant) -> bool {
        self.run.run_until(at)
    }

    /// Handles one event. Returns false when the run is over.
    pub fn step(&mut self) -> bool {
        self.run.step()
    }

    /// Immediately applies a change that is not in the plan. Use this for clients that react to
    /// what they receive. The caller must keep the run deterministic. A fault of a single message
    /// takes effect only if the plan has one too.
    ///
    /// # Panics
    /// If the change is out of bounds.
    pub fn apply(&mut self, change: &Change) {
        self.run.apply(change);
    }

    /// Returns a host's disk. The caller must keep the run deterministic.
    ///
    /// # Panics
    /// If there is no such host.
    pub fn disk(&mut self, host: Host) -> SimDisk {
        self.run.host_disk(host.index())
    }

    /// Makes a flood end the run.
    pub(crate) fn detect_floods(&mut self) {
        self.run.flood = Some(FloodDetector::new(self.run.plan));
    }

    /// Lets faults of single messages take effect, although the plan has none.
    pub(crate) fn expect_message_faults(&mut self) {
        self.run.message_faults.get_or_insert_default();
    }

    /// Makes the checks that are due at the end of a run, as if the plan ended now.
    pub(crate) fn end_now(&mut self) {
        if !self.run.over {
            self.run.catch_panics(Run::conclude);
        }
    }

    /// Moves the clock to `at`, if a change that is appended to the plan for that time would be the
    /// next event. Returns whether it did.
    pub(crate) fn try_advance(&mut self, at: u64) -> bool {
        let is_next = !self.run.over && at < self.run.change_at && at <= self.run.next_at();
        if is_next {
            self.run.now = at;
        }
        is_next
    }

    /// Returns the current simulated time.
    #[must_use]
    pub fn now(&self) -> Instant {
        Instant::from_micros(self.run.now)
    }

    /// Returns the observer.
    pub fn observer(&mut self) -> RefMut<'_, O> {
        self.observer.borrow_mut()
    }

    /// Returns the violation, if there is one.
    #[must_use]
    pub fn violation(&self) -> Option<&Violation> {
        self.run.violation.as_ref()
    }

    /// Ends the run at the current simulated time.
    ///
    /// # Panics
    /// Never panics, because nothing else holds a reference to the observer.
    pub fn finish(self) -> Outcome<O> {
        let activity = self.run.activity();
        let Run {
            violation,
            reporter,
            events,
            now,
            waivers,
            ..
        } = self.run;
        let hash = reporter.hash();
        let steps = reporter.steps;
        drop(reporter);
        let Some(observer) = Rc::into_inner(self.observer) else {
            unreachable!("the run that had the observer has ended");
        };
        Outcome {
            violation,
            hash,
            steps,
            events,
            ended: Instant::from_micros(now),
            observer: observer.into_inner(),
            activity,
            waivers,
        }
    }
}

/// A run, independent of the type of the machines.
struct Run<'a> {
    world: &'a dyn AnyWorld,
    plan: &'a Plan,
    /// The plan's settings, until a heal repairs them.
    net: Net,
    /// The indices of the plan's changes, in chronological order.
    order: Vec<u32>,
    /// The number of changes applied so far.
    done: usize,
    /// When the next change, or the end of all faults, is due; `u64::MAX` if neither is left.
    change_at: u64,
    healed: bool,
    now: u64,
    queue: Queue,
    /// The state machine of each running host. Separate from `hosts`, so that observers can borrow
    /// them.
    machines: Vec<Option<Checked<AnyMachine>>>,
    hosts: Vec<HostState>,
    links: Vec<Link>,
    free: Vec<u32>,
    /// The links in use between each two hosts, in ascending order. See [`Run::pair`] for the index.
    pairs: Vec<Vec<usize>>,
    serials: u64,
    /// The network conditions between each two hosts, indexed by `from * hosts + to`.
    directions: Vec<DirectionState>,
    reporter: EventReporter<'a>,
    recall: Recall,
    message_faults: Option<MessageFaults>,
    faults: FaultTally,
    events: u64,
    /// The host whose machine was called last, and the call, to which a panic is attributed.
    last_call: (u16, &'static str),
    prints_backtrace: bool,
    /// See [`Engine::in_detail`].
    is_detailed: bool,
    dropped: Vec<Dropped>,
    pulse: Pulse,
    flood: Option<FloodDetector>,
    /// The number of inputs between two checks of a host's invariants; `None` for no checks.
    invariant_interval: Option<NonZeroU64>,
    violation: Option<Violation>,
    /// How far damaged bytes have spread.
    damage: Spread,
    /// How far the contents of replaced or shortened files have spread.
    rollback: Spread,
    waivers: Sometimes,
    over: bool,
}

/// The result of a step of the engine. A violation ends the run.
type Flow = Result<(), Box<Violation>>;

impl<'a> Run<'a> {
    fn new(world: &'a impl World, plan: &'a Plan, observer: Box<dyn AnyObserver + 'a>) -> Self {
        if let Err(error) = plan.check() {
            panic!("the plan can't be run: {error}");
        }
        let mut order: Vec<u32> = (0..).take(plan.events.len()).collect();
        order.sort_by_key(|index| plan.events[*index as usize].at);
        let count = usize::from(plan.hosts);
        let mut engine = Self {
            world,
            plan,
            net: plan.net,
            order,
            done: 0,
            change_at: 0,
            healed: false,
            now: 0,
            queue: Queue::with_capacity(64),
            machines: (0..count).map(|_| None).collect(),
            hosts: (0..count).map(|_| HostState::new(plan.hosts)).collect(),
            links: Vec::new(),
            free: Vec::new(),
            pairs: vec![Vec::new(); count * count],
            serials: 0,
            directions: vec![DirectionState::new(); count * count],
            reporter: EventReporter::new(observer),
            recall: Recall::new(plan),
            message_faults: MessageFaults::of(plan),
            faults: FaultTally::default(),
            events: 0,
            last_call: (0, "handle_start"),
            prints_backtrace: true,
            is_detailed: false,
            dropped: Vec::new(),
            pulse: Pulse::of_this_thread(),
            flood: None,
            invariant_interval: NonZeroU64::new(plan.invariant_interval()),
            violation: None,
            damage: Spread::default(),
            rollback: Spread::default(),
            waivers: Sometimes::new(),
            over: false,
        };
        if engine.invariant_interval.is_none() {
            let cause = invariants::TURNED_OFF;
            engine
                .waivers
                .waive(invariants::PROPERTY, cause, Instant::ZERO);
        }
        engine.find_next_change();
        engine
    }

    fn run_until(&mut self, at: Instant) -> bool {
        self.catch_panics(|engine| {
            while !engine.over && engine.next_at() <= at.as_micros() {
                engine.handle_next()?;
            }
            Ok(())
        });
        if !self.over {
            self.now = self.now.max(at.as_micros());
        }
        !self.over
    }

    fn step(&mut self) -> bool {
        if !self.over {
            self.catch_panics(Self::handle_next);
        }
        !self.over
    }

    fn apply(&mut self, change: &Change) {
        if let Err(error) = self.plan.check_change(change) {
            panic!("the change can't be made: {error}");
        }
        if !self.over {
            self.catch_panics(|engine| engine.change(change));
        }
    }

    /// Executes a part of the run. A violation or a panic ends the run.
    fn catch_panics(&mut self, part: impl FnOnce(&mut Self) -> Flow) {
        // A panic may leave state half updated, but it is never used again: the run is over.
        match panics::catch(|| part(self)) {
            Ok(Ok(())) => {}
            Ok(Err(violation)) => {
                self.violation = Some(*violation);
                self.over = true;
            }
            Err(panic) => {
                if self.prints_backtrace && panic.backtrace.status() == BacktraceStatus::Captured {
                    eprintln!("stack backtrace:\n{}", panic.backtrace);
                }
                let (host, call) = self.last_call;
                let (property, context) = match call {
                    invariants::CALL => (invariants::PROPERTY, format!("on host {host}")),
                    _ => ("panic", format!("in or after {call} of host {host}")),
                };
                self.violation = Some(Violation {
                    property,
                    text: format!("{} ({context}){}", panic.message, panic.place),
                    events: self.reporter.steps.checked_sub(1).into_iter().collect(),
                });
                self.over = true;
                if self.is_detailed {
                    // The machine may be broken, and panic again.
                    let _ = panics::catch(|| self.report_last_events(host.into()));
                }
            }
        }
    }

    /// Returns when the next event is due.
    fn next_at(&self) -> u64 {
        self.change_at
            .min(self.queue.next_at().unwrap_or(u64::MAX))
            .min(self.plan.phases.end.as_micros())
    }

    fn handle_next(&mut self) -> Flow {
        let at = self.queue.next_at().unwrap_or(u64::MAX);
        let end = self.plan.phases.end.as_micros();
        if self.change_at.min(at) > end {
            self.now = self.now.max(end);
            return self.conclude();
        }
        self.events += 1;
        self.pulse.set(self.events);
        if self.change_at <= at {
            return self.next_change();
        }
        self.now = at;
        if let Some(text) = self.flood.as_mut().and_then(|flood| flood.event(at)) {
            return self.fail(FLOOD, text);
        }
        match self.queue.pop() {
            Some(kind) => self.dispatch(kind),
            None => Ok(()),
        }
    }

    fn conclude(&mut self) -> Flow {
        self.over = true;
        for host in 0..self.hosts.len() {
            self.check_invariants(host);
        }
        self.reporter.report(self.now, &self.machines, &Event::Over)
    }

    fn find_next_change(&mut self) {
        let event = self.order.get(self.done);
        let event = event.map_or(u64::MAX, |index| {
            self.plan.events[*index as usize].at.as_micros()
        });
        let heal = if self.healed {
            u64::MAX
        } else {
            self.plan.phases.heal.as_micros()
        };
        self.change_at = event.min(heal);
    }

    /// Applies the next change of the plan, or the heal (the end of all faults), which comes before
    /// the changes of the same moment.
    fn next_change(&mut self) -> Flow {
        self.now = self.change_at;
        if !self.healed && self.now == self.plan.phases.heal.as_micros() {
            self.healed = true;
            self.find_next_change();
            return self.change(&Change::Heal);
        }
        let plan = self.plan;
        let index = self.order[self.done];
        self.done += 1;
        self.find_next_change();
        self.change(&plan.events[index as usize].change)
    }

    fn dispatch(&mut self, kind: Kind) -> Flow {
        match kind {
            Kind::Arrive(at) => match self.find(at) {
                Some(link) => self.arrive(link, usize::from(at.side)),
                None => Ok(()),
            },
            Kind::Timer { host, stamp } => self.timer(host, stamp),
            Kind::Room(at) => match self.find(at) {
                Some(link) => self.room(link, usize::from(at.side)),
                None => Ok(()),
            },
            Kind::Syn(at) => match self.find(at) {
                Some(link) => self.syn(link),
                None => Ok(()),
            },
            Kind::SynAck(at) => match self.find(at) {
                Some(link) => self.syn_ack(link),
                None => Ok(()),
            },
            Kind::Ack(at) => match self.find(at) {
                Some(link) => self.ack(link),
                None => Ok(()),
            },
            Kind::Refusal(at) => match self.find(at) {
                Some(link) => self.refusal(link),
                None => Ok(()),
            },
            Kind::Reset(at) => match self.find(at) {
                Some(link) => self.reset(link, usize::from(at.side)),
                None => Ok(()),
            },
            Kind::Accept { host, listener } => self.accept(host, ListenerId(listener)),
            Kind::Commit { host, stamp } => self.finish_commit(host, stamp),
        }
    }

    /// Returns the index of a link, if it still is the one that the event was meant for.
    fn find(&self, at: At) -> Option<usize> {
        let index = at.link as usize;
        let link = &self.links[index];
        (link.used && link.generation == at.generation).then_some(index)
    }

    fn at(&self, link: usize, side: usize) -> At {
        At {
            link: u32::try_from(link).unwrap_or(u32::MAX),
            generation: self.links[link].generation,
            side: u8::from(side != 0),
        }
    }

    /// Returns the state of the direction in which a side sends, or `None` if one of the two is a
    /// client.
    fn direction(&self, link: usize, side: usize) -> Option<&DirectionState> {
        let link = &self.links[link];
        let from = link.host(side)?;
        let to = link.host(1 - side)?;
        Some(&self.directions[self.between(from, to)])
    }

    /// Returns the index of a direction in `directions`.
    fn between(&self, from: Host, to: Host) -> usize {
        from.index() * self.hosts.len() + to.index()
    }

    /// Returns the index of two hosts in `pairs`.
    fn pair(&self, one: Host, other: Host) -> usize {
        self.between(one.min(other), one.max(other))
    }

    /// Returns the links between the two hosts of a direction, whichever has dialled.
    fn links_of(&self, direction: Direction) -> &[usize] {
        &self.pairs[self.pair(direction.from, direction.to)]
    }

    /// Returns whether everything that a side sends is blocked.
    fn blocked(&self, link: usize, side: usize) -> bool {
        self.direction(link, side)
            .is_some_and(DirectionState::blocked)
    }

    /// Returns when something that a side sends now arrives. Draws a choice of that direction.
    fn arrival(&mut self, link: usize, side: usize) -> u64 {
        let choice = self.links[link].pipes[side].draw();
        self.flight(link, side, choice)
    }

    /// Returns when something that a side sends now arrives, according to `choice`.
    fn flight(&self, link: usize, side: usize, choice: Choice) -> u64 {
        let net = &self.net;
        let (latency, jitter) = match self.direction(link, side) {
            Some(direction) => (net.latency.as_micros() + direction.lag, net.jitter),
            None => (net.client_latency.as_micros(), net.client_jitter),
        };
        self.now + latency + choice.below(jitter.as_micros() + 1)
    }

    fn fail<T>(&self, property: &'static str, text: String) -> Result<T, Box<Violation>> {
        Err(Box::new(Violation {
            property,
            text,
            events: self.reporter.steps.checked_sub(1).into_iter().collect(),
        }))
    }
}

/// Runs a plan to its end, or to the first violation.
pub fn run<W: World, O: Observer<W::Machine>>(world: &W, plan: &Plan, observer: O) -> Outcome<O> {
    Engine::new(world, plan, observer).run()
}
