//! The builder of a simulation, and its implementation of the simulator's traits.

use crate::checker::{AVAILABILITY, Checker, EXIT};
use crate::checks::{Check, EventCheck, Observed};
use crate::cluster::Cluster;
use crate::conflicts::Classify;
use crate::slowness::Slowness;
use crate::{advice, settings, workload};
use chatroom_core::{Config, Node, Protocol, Times};
use chatroom_machine::{Duration, VolumeId};
use chatroom_sim::engine::{Spawn, World, is_own_property};
use chatroom_sim::generate::{Draft, FaultModel, Profile};
use chatroom_sim::linearizability::{Linearizability, Model};
use chatroom_sim::names::Host;
use chatroom_sim::observer::Observer;
use chatroom_sim::plan::{Change, MAX_HOSTS, Plan, PlanError, fault};
use chatroom_sim::random::Choice;
use chatroom_sim::shrink::Budget;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::subject::Subject;
use std::fmt;
use std::sync::Arc;

pub(crate) type Request = Arc<dyn Fn(u64, Choice) -> String + Send + Sync>;
type Describe = Arc<dyn Fn(&[u8], &mut dyn fmt::Write) -> bool + Send + Sync>;
type DescribeRecord = Arc<dyn Fn(VolumeId, &[u8]) -> Option<String> + Send + Sync>;
type DescribeState<P> = Arc<dyn Fn(&P) -> String + Send + Sync>;
type Configure<O> = Arc<dyn Fn(&mut Config<O>, Choice) + Send + Sync>;
pub(crate) type Assertion<P> = (&'static str, Arc<dyn Fn(&Cluster<'_, P>) + Send + Sync>);
pub(crate) type Situation<P> = (
    &'static str,
    Arc<dyn Fn(&Cluster<'_, P>) -> bool + Send + Sync>,
);
type NewCheck<P> = Arc<dyn Fn(&Plan) -> Box<dyn Check<P>> + Send + Sync>;

/// Rejects a plan in which too many servers are down because they never start, as the shrinker
/// might make one. The engine keeps later faults within the limit.
fn check_starts(most_down: Option<u16>, plan: &Plan) -> Result<(), PlanError> {
    let starts = |host| {
        let mut early = plan
            .events
            .iter()
            .filter(|event| event.at <= plan.phases.warm_up);
        early.any(|event| event.change == Change::Start(Host(host)))
    };
    let absent = (0..plan.hosts).filter(|host| !starts(*host)).count();
    match most_down {
        Some(most) if absent > most.into() => fault(
            0,
            format!("{absent} servers do not start during the warm-up: expected at most {most}"),
        ),
        Some(_) | None => Ok(()),
    }
}

#[track_caller]
fn check_delay(delay: Duration) -> Duration {
    let micros = delay.as_micros();
    assert!(
        micros <= 60_000_000,
        "a delay of {micros} µs: expected at most a minute"
    );
    delay
}

/// What servers must do unless the user says otherwise.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Demands {
    pub(crate) recover_when_idle: bool,
    pub(crate) complete_operations: bool,
    pub(crate) keep_running: bool,
}

/// A simulation of the protocol `P`: its workload, and the properties that every run must satisfy.
///
/// A property is a function that panics if it is violated, usually through `assert!`. Its name
/// appears in reports and in the names of saved plans.
///
/// A protocol without checksums cannot survive corrupted messages or files. From the first such
/// fault on, a run therefore checks only that servers neither panic nor flood the network with
/// messages, and reports that [waiver](chatroom_sim::waiver). Only the `bytes` profile generates
/// these faults.
#[must_use]
pub struct Simulation<P: Protocol> {
    pub(crate) request: Request,
    settings: Vec<Configure<P::Options>>,
    describe: Option<Describe>,
    describe_record: Option<DescribeRecord>,
    describe_state: Option<DescribeState<P>>,
    /// The limit on shrinking in the test methods.
    pub(crate) budget: Budget,
    pub(crate) servers: Option<u16>,
    pub(crate) demands: Demands,
    pub(crate) faults: FaultModel,
    pub(crate) slowness: Slowness,
    /// The properties that a sweep may leave unchecked.
    pub(crate) accepted: Vec<&'static str>,
    /// What the model knows about requests, if there is one.
    pub(crate) model: Option<Arc<dyn Classify>>,
    /// The seed of the plan for which this simulation is the world.
    seed: u64,
    /// The core's timeouts in that plan.
    times: Times,
    /// Whether a checker is given the plan, and so may rely on it being complete.
    reads_plans: bool,
    pub(crate) has_observers: bool,
    /// The number of threads of a sweep, if the user has set it.
    pub(crate) jobs: Option<usize>,
    pub(crate) always: Vec<Assertion<P>>,
    pub(crate) eventually: Vec<Assertion<P>>,
    pub(crate) situations: Vec<Situation<P>>,
    /// The names of all properties, apart from those of observers.
    names: Vec<&'static str>,
    pub(crate) checks: Vec<NewCheck<P>>,
    /// The command-line options that select this simulation, for the commands that reports suggest.
    options: String,
}

impl<P: Protocol + 'static> Simulation<P> {
    /// Creates a simulation in which clients send the lines that `request` returns, without the
    /// newline. A mix of reads and writes on a few keys finds the most bugs.
    ///
    /// The first argument of `request` is a number that is unique within the run, for use as an id
    /// or a value. The second is its only source of randomness. A [`Choice`] always gives the same
    /// value, so derive a new one for each decision, as in `choice.on("key").below(2)`. What it draws
    /// from [`per_run`](Choice::per_run) is the same for all requests of a run.
    pub fn new<R: fmt::Display>(
        request: impl Fn(u64, Choice) -> R + Send + Sync + 'static,
    ) -> Self {
        Self {
            request: Arc::new(move |id, choice| request(id, choice).to_string()),
            settings: Vec::new(),
            describe: None,
            describe_record: None,
            describe_state: None,
            budget: Budget::default(),
            servers: None,
            demands: Demands {
                recover_when_idle: true,
                complete_operations: true,
                keep_running: true,
            },
            faults: FaultModel {
                has_volumes: !P::VOLUMES.is_empty(),
                can_resize: P::RESIZES,
                ..FaultModel::default()
            },
            slowness: Slowness::default(),
            accepted: Vec::new(),
            model: None,
            seed: 0,
            times: Times::default(),
            reads_plans: false,
            has_observers: false,
            jobs: None,
            always: Vec::new(),
            eventually: Vec::new(),
            situations: Vec::new(),
            names: vec![EXIT],
            checks: Vec::new(),
            options: String::new(),
        }
    }

    /// Changes each server's configuration before it starts, for example to set the protocol's
    /// options. [`Config::observe`] is on.
    pub fn configure(
        self,
        configure: impl Fn(&mut Config<P::Options>) + Send + Sync + 'static,
    ) -> Self {
        self.vary(move |config, _| configure(config))
    }

    /// Like [`configure`](Self::configure), but with a [`Choice`] that differs between runs, and is
    /// the same for all servers and restarts of one run. Draw small limits from it, such as a batch
    /// size or a snapshot interval, so that rare paths become common. Give each draw a name, as in
    /// `choice.on("batch").between(1, 8)`. A report shows the settings of its run. The workload cannot see
    /// these draws, so its requests must be valid under all settings.
    pub fn vary(
        mut self,
        vary: impl Fn(&mut Config<P::Options>, Choice) + Send + Sync + 'static,
    ) -> Self {
        self.settings.push(Arc::new(vary));
        self
    }

    /// Limits how many servers are down at once. By default all may be. Paused and partitioned
    /// servers do not count, and a server stops counting as soon as it restarts.
    pub fn at_most_down(mut self, count: u16) -> Self {
        self.faults.most_down = Some(count);
        self
    }

    /// Sets how many servers must be running for the properties of [`eventually`](Self::eventually)
    /// to be checked. The default is a majority; a primary with backups, a chain or a CRDT needs only
    /// one. Some runs leave the other servers down for good, within [`at_most_down`](Self::at_most_down).
    /// A grid with fewer than `count` servers needs all of them.
    ///
    /// # Panics
    /// If `count` is 0.
    pub fn progresses_with(mut self, count: u16) -> Self {
        assert!(count > 0, "progress with 0 servers: expected at least 1");
        self.faults.progresses_with = Some(count);
        self
    }

    /// Lets servers come back with an empty disk, up to `count` times in one run.
    pub fn lost_disks(mut self, count: u8) -> Self {
        self.faults.lost_disks = count;
        self
    }

    /// Also loses, duplicates and reorders messages between servers, in the profiles `chaos` and
    /// `swarm`. Use this for a protocol that was written for datagrams, or for any transport.
    ///
    /// # Panics
    /// If the protocol [resumes](Protocol::RESUMES) sessions, which relies on counting messages.
    pub fn unreliable_messages(mut self) -> Self {
        assert!(
            P::RESUMES.is_none(),
            "unreliable messages for {}: expected a protocol without RESUMES",
            P::WORD
        );
        self.faults.unreliable_messages = true;
        self
    }

    /// Declares that the protocol makes progress while each message between servers takes up to
    /// `latency`. One run in five is then that slow from start to end, which finds timeouts that are
    /// too short. By default a message takes at most 25 ms once the faults are over.
    ///
    /// In those runs, the recovery time grows by twenty such delays, and the defaults of the core's
    /// [timeouts](Config::times) by a round trip.
    ///
    /// # Panics
    /// If `latency` is above a minute.
    pub fn slow_links(mut self, latency: Duration) -> Self {
        self.slowness.links = Some(check_delay(latency));
        self
    }

    /// Declares that the protocol makes progress while each sync takes up to `delay` longer. In one run
    /// in five, one disk or all are then that slow from start to end, and the recovery time grows by ten
    /// such delays.
    ///
    /// # Panics
    /// If `delay` is above a minute.
    pub fn slow_disks(mut self, delay: Duration) -> Self {
        self.slowness.disks = Some(check_delay(delay));
        self
    }

    /// Declares that servers end themselves on purpose, with [`crash`](chatroom_core::Context::crash) or
    /// [`shut_down`](chatroom_core::Context::shut_down). Such a server then counts as one that the plan has
    /// killed. By default it violates `exit`.
    pub const fn intended_exits(mut self) -> Self {
        self.demands.keep_running = false;
        self
    }

    /// Sets whether faults may strike in the first second, while servers start for the first time.
    /// By default they may.
    pub fn early_faults(mut self, are_allowed: bool) -> Self {
        self.faults.early_faults = are_allowed;
        self
    }

    /// Sets how to decode a message between servers, as in `|bytes| postcard::from_bytes::<Message>(bytes).ok()`.
    ///
    /// Reports and traces then show the result's `Debug` text instead of a hex dump, and faults are
    /// aimed at the moments when a server sends a variant that it has not sent for a while.
    pub fn describe<M: fmt::Debug>(
        mut self,
        decode: impl Fn(&[u8]) -> Option<M> + Send + Sync + 'static,
    ) -> Self {
        let describe = move |bytes: &[u8], out: &mut dyn fmt::Write| {
            decode(bytes)
                .map(|message| write!(out, "{message:?}"))
                .is_some()
        };
        self.describe = Some(Arc::new(describe));
        self
    }

    /// Sets how to decode a [stored](chatroom_core::Context::store) record, as
    /// [`describe`](Self::describe) does for messages. Reports then show which records a crash has lost.
    pub fn describe_records<R: fmt::Debug>(
        mut self,
        decode: impl Fn(VolumeId, &[u8]) -> Option<R> + Send + Sync + 'static,
    ) -> Self {
        let describe =
            move |volume, bytes: &[u8]| decode(volume, bytes).map(|record| format!("{record:?}"));
        self.describe_record = Some(Arc::new(describe));
        self
    }

    /// Sets how to describe a server's state in one line. The picture of a failure then shows the
    /// states of all servers at the selected event.
    pub fn describe_states(
        mut self,
        describe: impl Fn(&P) -> String + Send + Sync + 'static,
    ) -> Self {
        self.describe_state = Some(Arc::new(describe));
        self
    }

    /// Lets [`assert_passes`](Self::assert_passes) shrink a failure with up to this many runs. By
    /// default it stops after a fixed amount of simulated work, which takes most protocols seconds.
    pub fn shrink_runs(mut self, runs: u64) -> Self {
        self.budget = Budget {
            // A budget with exactly the default number of runs would keep the limit on work.
            runs: runs - u64::from(runs == Budget::default().runs),
            time: std::time::Duration::MAX,
        };
        self
    }

    /// Sets on how many threads the test methods sweep. By default [`assert_passes`](Self::assert_passes)
    /// uses all processors. Set 1 if your servers or properties use a `static` or a `thread_local`.
    pub const fn jobs(mut self, threads: usize) -> Self {
        self.jobs = Some(threads);
        self
    }

    /// Fixes the number of servers. By default the seed chooses 2 to 7, and shrinking leaves at
    /// least 2.
    ///
    /// # Panics
    /// If `count` is below 2 or above [`MAX_HOSTS`].
    pub fn servers(mut self, count: u16) -> Self {
        assert!(
            (2..=MAX_HOSTS).contains(&count),
            "a simulation of {count} servers: expected 2 to {MAX_HOSTS}"
        );
        self.servers = Some(count);
        self
    }

    /// Sets how long servers may take to reach the states that [`eventually`](Self::eventually)
    /// requires. The default is 4 seconds. Runs and some of their faults last correspondingly
    /// longer, so set this if the protocol has long timeouts.
    pub fn recovery_time(mut self, time: Duration) -> Self {
        self.faults.recovery_time = time;
        self
    }

    /// Sets whether servers must recover without the help of new requests.
    ///
    /// A run ends with requests to every server, and those may repair a server that would otherwise
    /// have stayed behind for ever. So the properties of [`eventually`](Self::eventually) are also
    /// evaluated before such requests. `false` turns that off, and suits a protocol that relies on
    /// requests, as read repair does.
    pub const fn recovers_when_idle(mut self, is_required: bool) -> Self {
        self.demands.recover_when_idle = is_required;
        self
    }

    /// Sets whether servers that have recovered must complete some operation of the
    /// [model](Self::linearizable). By default, a run violates `availability` if every server has been
    /// asked since then, and none has. `false` suits a service that may rightly refuse everything.
    pub const fn completes_operations(mut self, is_required: bool) -> Self {
        self.demands.complete_operations = is_required;
        self
    }

    /// Lets a sweep pass although it has hardly checked `property`.
    ///
    /// By default a sweep fails if most of its runs have [waived](Cluster::waive) a property, or had
    /// no operation for the model to check, or if over a tenth have an undecided history. If it has so
    /// few seeds that this may be chance, it first tries further ones.
    pub fn accept_unchecked(mut self, property: &'static str) -> Self {
        self.accepted.push(property);
        self
    }

    /// Adds a safety property of the servers' states, which is checked whenever the [`Cluster`] may
    /// have changed. A server counts as running once it has recovered its records and
    /// [started](Protocol::start).
    pub fn always(
        mut self,
        name: &'static str,
        check: impl Fn(&Cluster<'_, P>) + Send + Sync + 'static,
    ) -> Self {
        self.names.push(name);
        self.always.push((name, Arc::new(check)));
        self
    }

    /// Adds a liveness property, which is checked at the end of a run.
    ///
    /// The property is checked only if the [recovery time](Self::recovery_time) has passed since
    /// the last fault, start and request, and [enough servers](Self::progresses_with) are running.
    /// If `check` returns early for another reason, it should [record that](Cluster::waive).
    pub fn eventually(
        mut self,
        name: &'static str,
        check: impl Fn(&Cluster<'_, P>) + Send + Sync + 'static,
    ) -> Self {
        self.names.push(name);
        self.eventually.push((name, Arc::new(check)));
        self
    }

    /// Adds a situation that every sweep must reach, such as a leader that is deposed with
    /// uncommitted entries. Properties prove nothing about situations that never arose.
    ///
    /// `holds` is called as often as the properties of [`always`](Self::always), until it returns
    /// true. A sweep counts the runs in which it did, and fails if there is none. So add only
    /// situations that the sweep's profile can bring about.
    pub fn must_reach(
        mut self,
        name: &'static str,
        holds: impl Fn(&Cluster<'_, P>) -> bool + Send + Sync + 'static,
    ) -> Self {
        self.situations.push((name, Arc::new(holds)));
        self
    }

    /// Adds a safety property of the events that servers [emit](chatroom_core::Context::emit).
    ///
    /// `check` receives its own state, the server's id and the event. The state starts at its
    /// default value in each run, and survives server crashes.
    pub fn on_event<S: Default + 'static>(
        mut self,
        name: &'static str,
        check: impl Fn(&mut S, u32, &P::Event) + Send + Sync + 'static,
    ) -> Self {
        self.names.push(name);
        let check = Arc::new(check);
        let new = move || Observed(EventCheck::new(name, Arc::clone(&check)));
        self.checks.push(Arc::new(move |_| Box::new(new())));
        self
    }

    /// Checks that the replies to clients are [linearizable](chatroom_sim::linearizability).
    ///
    /// The model also tells the search which requests conflict, and which only read. Some seeds then
    /// have a few writes to one key, followed only by reads, and in some long runs writes are rare.
    pub fn linearizable<M: Model + 'static>(mut self, checker: Linearizability<M>) -> Self {
        self.names
            .extend(["linearizability", "unique-requests", AVAILABILITY]);
        self.model = Some(Arc::new(checker.clone()));
        self.checks
            .push(Arc::new(move |_| Box::new(checker.clone())));
        self
    }

    /// Adds a checker that sees everything in a run, including messages, faults and disk writes.
    /// `new` creates the checker for each run.
    ///
    /// After a fault beyond the fault model, the checker gets no more events, not even the last one.
    /// So report a violation of safety as soon as it shows.
    ///
    /// ```
    /// use chatroom_simulation::chatroom_machine::Machine;
    /// use chatroom_simulation::chatroom_sim::observer::{Context, Event, Observer, Violation};
    ///
    /// /// Counts the bytes that servers write, with those of handshakes and heartbeats.
    /// #[derive(Default)]
    /// struct Traffic(usize);
    ///
    /// impl<M: Machine> Observer<M> for Traffic {
    ///     fn observe(&mut self, cx: &Context<'_, M>, event: &Event<'_, M::Event>) -> Result<(), Violation> {
    ///         if let Event::Sent { bytes, .. } = event {
    ///             self.0 += bytes.len();
    ///         }
    ///         Violation::unless(self.0 < 1 << 20, "traffic", [cx.step], || "over 1 MiB".into())
    ///     }
    /// }
    /// # fn add<P: chatroom_simulation::Protocol + 'static>(simulation: chatroom_simulation::Simulation<P>) {
    /// simulation.observe_with(Traffic::default);
    /// # }
    /// ```
    pub fn observe_with<O: Observer<Node<P>> + 'static>(
        mut self,
        new: impl Fn() -> O + Send + Sync + 'static,
    ) -> Self {
        self.has_observers = true;
        self.checks
            .push(Arc::new(move |_| Box::new(Observed(new()))));
        self
    }

    /// Like [`observe_with`](Self::observe_with), for a checker that needs the run's plan in advance.
    /// Most seeds are then simulated twice, since the first run completes that plan.
    pub fn observer<O: Observer<Node<P>> + 'static>(
        mut self,
        new: impl Fn(&Plan) -> O + Send + Sync + 'static,
    ) -> Self {
        self.has_observers = true;
        self.reads_plans = true;
        self.checks
            .push(Arc::new(move |plan| Box::new(Observed(new(plan)))));
        self
    }

    /// Sets the command-line options that select this simulation.
    #[doc(hidden)]
    pub fn selected_by(mut self, options: String) -> Self {
        self.options = options;
        self
    }

    /// Prints warnings about common mistakes in the protocol.
    #[doc(hidden)]
    pub fn warn_of_mistakes(&self) {
        advice::warn_of_mistakes::<P>(&self.first_config(self.seed));
    }

    /// Returns whether a run may violate a property of this name.
    pub(crate) fn may_have(&self, property: &str) -> bool {
        self.has_observers || self.names.contains(&property) || is_own_property(property)
    }

    /// Returns the configuration with which server 0 first starts in the run of a seed.
    fn first_config(&self, seed: u64) -> Config<P::Options> {
        let args = Spawn {
            host: Host(0),
            incarnation: 0,
            hosts: self.servers.unwrap_or(3),
            seed: 0,
        };
        self.config(seed, &args)
    }

    fn config(&self, seed: u64, args: &Spawn) -> Config<P::Options> {
        let mut config = Config {
            seed: args.seed,
            incarnation: u64::from(args.incarnation) + 1,
            observe: true,
            times: self.times.clone(),
            ..Config::new(args.host.0.into(), args.hosts.into())
        };
        // Shrinking changes the seed and keeps the requests, so those must not share a draw with the settings.
        let choice = Choice::seed(seed).on("settings").detached();
        for configure in &self.settings {
            configure(&mut config, choice);
        }
        config
    }
}

impl<P: Protocol + 'static> World for Simulation<P> {
    type Machine = Node<P>;

    fn spawn(&self, args: &Spawn) -> Node<P> {
        Node::new(self.config(self.seed, args))
            .unwrap_or_else(|error| panic!("the configuration is invalid: {error}"))
    }

    fn describe(&self, message: &[u8]) -> Option<String> {
        let mut text = String::new();
        self.describe_to(message, &mut text).then_some(text)
    }

    fn describe_to(&self, message: &[u8], out: &mut dyn fmt::Write) -> bool {
        self.describe
            .as_ref()
            .is_some_and(|describe| describe(message, out))
    }

    fn describe_record(&self, volume: VolumeId, record: &[u8]) -> Option<String> {
        // The core has a volume of its own after those of the protocol.
        P::VOLUMES.get(usize::from(volume.0))?;
        self.describe_record.as_ref()?(volume, record)
    }

    fn describe_state(&self, node: &Node<P>) -> Option<String> {
        Some(self.describe_state.as_ref()?(node.protocol()))
    }

    fn describe_settings(&self) -> Option<String> {
        settings::drawn(self.seed, |seed| self.first_config(seed))
    }
}

impl<P: Protocol + 'static> Subject for Simulation<P> {
    type World = Self;
    type Judge = Checker<P>;

    fn draft(&self, seed: u64, profile: Profile) -> Draft<'_> {
        workload::draft(self, seed, profile)
    }

    fn prepare(&self, plan: &Plan) -> Result<(Self, Checker<P>), PlanError> {
        match self.servers {
            Some(count) if count != plan.hosts => {
                fault(0, format!("{} servers: expected {count}", plan.hosts))
            }
            // No sweep tests a lone server, so a shrunk plan with one could fail for a new reason.
            None if plan.hosts < 2 => fault(0, "1 server: expected at least 2".to_owned()),
            Some(_) | None => {
                check_starts(self.faults.most_down, plan)?;
                let mut world = self.clone();
                world.seed = plan.seed;
                world.servers = Some(plan.hosts);
                world.times = self.slowness.times(plan);
                let checker = Checker::new(self, plan, &world.first_config(plan.seed).times);
                Ok((world, checker))
            }
        }
    }

    fn checks_trial_runs(&self) -> bool {
        !self.reads_plans
    }

    fn options(&self) -> String {
        self.options.clone()
    }

    fn offers_quiet_start(&self) -> bool {
        true
    }

    fn known_notes(&self) -> Option<&[&str]> {
        (!self.reads_plans).then_some(&[])
    }

    fn sometimes(checker: Checker<P>) -> Sometimes {
        checker.coverage()
    }
}

// Deriving this would require the protocol itself to be `Clone`.
impl<P: Protocol> Clone for Simulation<P> {
    fn clone(&self) -> Self {
        Self {
            request: Arc::clone(&self.request),
            settings: self.settings.clone(),
            describe: self.describe.clone(),
            describe_record: self.describe_record.clone(),
            describe_state: self.describe_state.clone(),
            budget: self.budget,
            servers: self.servers,
            demands: self.demands,
            faults: self.faults,
            slowness: self.slowness,
            accepted: self.accepted.clone(),
            model: self.model.clone(),
            seed: self.seed,
            times: self.times.clone(),
            reads_plans: self.reads_plans,
            has_observers: self.has_observers,
            jobs: self.jobs,
            always: self.always.clone(),
            eventually: self.eventually.clone(),
            situations: self.situations.clone(),
            names: self.names.clone(),
            checks: self.checks.clone(),
            options: self.options.clone(),
        }
    }
}

impl<P: Protocol> fmt::Debug for Simulation<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Simulation")
            .field("protocol", &P::WORD)
            .finish_non_exhaustive()
    }
}
