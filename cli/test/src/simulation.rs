//! One run: executes a plan's calls and faults, and continues until the entities are *at rest*,
//! which is when no call, reply, timer or background task is pending.

mod past;
mod progress;
mod sessions;
mod time;

use crate::application::Application;
use crate::backlog::BacklogCheck;
use crate::burst::BurstCheck;
use crate::clients::Clients;
use crate::directive::{Directive, Fault, Span};
use crate::endless::{CUT_AT_HORIZON, Rounds};
use crate::grid::{FREE_SPACE, FlawedGrid, Grid, HORIZON, QUOTA};
use crate::history::{Entry, Feed, History};
use crate::message::Target;
use crate::narration::Narration;
use crate::network::{CLIENTS, Network};
use crate::operator::Operator;
use crate::past::{BackupLoader, Past};
use crate::rollout::{Code, Rollout};
use crate::script::Script;
use crate::starvation::StarvationCheck;
use crate::supervisors::Supervisors;
use crate::tight_disks::TightDisks;
use crate::waits;
use crate::{Checked, MS, SECOND};
use chatroom_machine::Instant;
use chatroom_sim::engine::Engine;
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Change, DiskFault, Plan, PlanError};
use chatroom_sim::sweep::Verdict;
use chatroom_sim::trace::Recorder;
use chatroom_sim::waiver::{Cause, PROTOCOL};
use sessions::Sessions;
use std::collections::{BTreeSet, VecDeque};

/// How often clients and supervisors look at their timeouts.
const TICK: u64 = 20 * MS;

/// What a run produces besides its verdict.
pub(crate) enum Detail {
    None,
    Hash,
    /// A trace, in this empty recorder.
    Trace(Box<Recorder>),
}

pub(crate) struct Outcome {
    pub(crate) verdict: Verdict,
    pub(crate) hash: u64,
    pub(crate) recorder: Option<Recorder>,
    pub(crate) history: History,
    /// The faults of handlers and background tasks that were in force.
    pub(crate) handler_faults: BTreeSet<(Fault, Target)>,
}

pub(crate) fn simulate(
    plan: &Plan,
    grid: &Grid,
    application: &mut dyn Application,
    detail: Detail,
) -> Result<Outcome, PlanError> {
    Directive::check_all(plan, grid.feed.is_some())?;
    let feed = match &grid.feed {
        None => Feed::None,
        Some(_) if Directive::all(plan).any(|step| step == Directive::Remove) => Feed::Removed,
        Some(_) => Feed::Kept,
    };
    let is_hashed = matches!(detail, Detail::Hash);
    let recorder = match detail {
        Detail::Trace(empty) => Some(*empty),
        Detail::None | Detail::Hash => None,
    };
    let mut history = History::default();
    history.feed = feed;
    history.narration = recorder.is_some().then(Narration::default);
    history.has_quota = plan.notes.contains_key(QUOTA.name);
    let mut changes = plan.events.iter().map(|event| &event.change);
    history.fills_a_disk = plan.notes.contains_key(FREE_SPACE.name)
        && changes.any(|change| matches!(change, Change::Disk(_, DiskFault::Full(true))));
    history.may_be_full = history.has_quota || history.fills_a_disk;
    history.retained_bytes = grid.retained_bytes();
    history.rollout = Rollout::new(plan);
    history.rounds = Rounds::new(plan)?;
    let horizon = u64::from(HORIZON.get(plan)?) * SECOND;
    history.past = Past::of(plan)?;
    history.calendar.start = history.past.date();
    let mut script = Script::new(plan);
    let mut supervisors = Supervisors::new(plan, grid)?;
    if history.past.is_from_backup() {
        supervisors.loader = Some(BackupLoader::new(&mut history));
        script.begin_at(supervisors.setup_ends_at(0));
    }
    let staged = supervisors
        .loader
        .as_ref()
        .map_or(Ok(()), |loader| loader.check(grid));
    // A user's test is about the application, and should not pay for checks of the servers.
    let tests_servers = application.is_traceable();
    let tight_disks = TightDisks::of(plan)?.filter(|_| tests_servers);
    let backlog = BacklogCheck::of(plan, &grid.kinds)?.filter(|_| tests_servers);
    let burst = BurstCheck::of(plan, &grid.kinds)?.filter(|_| tests_servers);
    let known = script.before_pauses(plan);
    let mut simulation = Simulation {
        plan,
        script,
        horizon: (horizon > 0).then_some(horizon),
        has_reached_horizon: false,
        disturbed_at: 0,
        healed_at: 0,
        skipped_at: 0,
        must_relocate: false,
        feed_script: VecDeque::new(),
        operator: Operator::new(grid, plan.hosts),
        application,
        clients: Clients::new(plan)?,
        sessions: Sessions::default(),
        supervisors,
        history,
    };
    let observer = (recorder, Network::default());
    let flawed = grid.flaw.map(|flaw| FlawedGrid(grid, flaw));
    let mut engine = match &flawed {
        Some(flawed) => Engine::new(flawed, &known, observer),
        None => Engine::new(grid, &known, observer),
    };
    if !is_hashed {
        engine = engine.without_hash();
    }
    if !tests_servers {
        engine = engine.without_invariants();
    }
    if let Some(disks) = tight_disks {
        disks.make_room(&mut engine);
    }
    let result = staged
        .and_then(|()| simulation.run(&mut engine))
        .and_then(|()| backlog.map_or(Ok(()), |check| simulation.check_backlog(&mut engine, check)))
        .and_then(|()| burst.map_or(Ok(()), |check| simulation.check_burst(&mut engine, check)))
        .and_then(|()| tight_disks.map_or(Ok(()), |disks| disks.check(&mut engine)));
    let outcome = engine.finish();
    let mut violation = outcome.violation.or(result.err());
    if let Some(violation) = &mut violation
        && violation.events.is_empty()
    {
        violation.events.extend(outcome.steps.checked_sub(1));
    }
    let (
        mut recorder,
        Network {
            counts: mut sometimes,
            ..
        },
    ) = outcome.observer;
    sometimes.merge(&simulation.history.counts);
    sometimes.merge(&outcome.waivers);
    // The engine would count the frames of workers and the plan's directives as requests too.
    let mut activity = outcome.activity;
    let calls = || simulation.history.requests.iter();
    activity.sent = calls().filter(|call| call.attempts > 0).count() as u64;
    activity.answered = calls().filter(|call| call.reply.is_some()).count() as u64;
    activity.unsent = calls().len() as u64 - activity.sent;
    sometimes.activity = activity;
    if let (Some(recorder), Some(narration)) = (&mut recorder, &simulation.history.narration) {
        narration.add_to(recorder, &simulation.history);
    }
    Ok(Outcome {
        verdict: Verdict {
            violation,
            sometimes,
            events: outcome.steps,
            simulated: outcome.ended.as_micros(),
        },
        hash: outcome.hash,
        recorder,
        history: simulation.history,
        handler_faults: simulation.supervisors.faults.in_force,
    })
}

struct Simulation<'a> {
    plan: &'a Plan,
    script: Script<'a>,
    /// The clock at which the run ends, even if timers are left.
    horizon: Option<u64>,
    has_reached_horizon: bool,
    /// When the last fault or call that outlasts the plan has ended.
    disturbed_at: u64,
    /// When the faults after a pause were last ended.
    healed_at: u64,
    /// When the clocks were last advanced.
    skipped_at: u64,
    /// Whether the directive `relocate` waits for the end of the faults.
    must_relocate: bool,
    /// The directives about the feed that are due, but wait for the operator's current background
    /// task.
    feed_script: VecDeque<(Host, Directive)>,
    operator: Operator<'a>,
    application: &'a mut dyn Application,
    clients: Clients,
    sessions: Sessions,
    supervisors: Supervisors<'a>,
    history: History,
}

impl Simulation<'_> {
    fn run(&mut self, engine: &mut Engine<'_, (Option<Recorder>, Network)>) -> Checked {
        while engine.run_until(Instant::from_micros(self.history.now)) {
            self.react(&mut engine.observer().1)?;
            if self.history.now.is_multiple_of(TICK) {
                self.tick(&mut engine.observer().1)?;
                let is_at_rest = self.is_at_rest();
                let acts = self.improvise(&mut engine.observer().1, is_at_rest)?;
                if is_at_rest && !acts && self.has_read_dead_letters() {
                    self.end_overlap(u64::MAX)?;
                    self.check_at_rest()?;
                    return self.check_starvation(engine);
                }
            }
            self.end_step(engine);
        }
        // Most checks wait until the run has come to rest.
        let end = self.plan.phases.end;
        self.history.counts.waive(PROTOCOL, Cause::EARLY_END, end);
        Ok(())
    }

    fn end_step(&mut self, engine: &mut Engine<'_, (Option<Recorder>, Network)>) {
        let changes = std::mem::take(&mut engine.observer().1.changes);
        for change in &changes {
            engine.apply(change);
        }
        self.history.now += MS;
    }

    /// Ends a run that checks the servers, and has had queries.
    fn check_starvation(
        &mut self,
        engine: &mut Engine<'_, (Option<Recorder>, Network)>,
    ) -> Checked {
        let mut targets = self
            .history
            .requests
            .iter()
            .map(|request| &request.made.call.target);
        let query = targets.rfind(|target| self.application.is_query(target));
        let Some(query) = query.filter(|_| self.application.is_traceable()) else {
            return Ok(());
        };
        let mut check = StarvationCheck::new(
            &mut engine.observer().1,
            query.entity.clone(),
            self.plan.hosts,
            self.history.now,
        );
        while engine.run_until(Instant::from_micros(self.history.now)) {
            if check.step(&mut engine.observer().1, self.history.now)? {
                self.history
                    .counts
                    .hit("answered a query beside one that retries");
                return Ok(());
            }
            self.end_step(engine);
        }
        let end = self.plan.phases.end;
        let counts = &mut self.history.counts;
        counts.waive("no-starvation", Cause::EARLY_END, end);
        Ok(())
    }

    fn check_backlog(
        &mut self,
        engine: &mut Engine<'_, (Option<Recorder>, Network)>,
        mut check: BacklogCheck<'_>,
    ) -> Checked {
        check.begin(&mut engine.observer().1, self.history.now);
        self.drain(engine, "drained a backlog", |network, now| {
            check.step(network, now)
        })
    }

    fn check_burst(
        &mut self,
        engine: &mut Engine<'_, (Option<Recorder>, Network)>,
        mut check: BurstCheck<'_>,
    ) -> Checked {
        engine.observer().1.reserve();
        self.drain(engine, "drained a burst", |network, now| {
            check.step(network, now)
        })
    }

    /// Runs a check until its `step` returns that all work is done, and then counts `case`.
    fn drain(
        &mut self,
        engine: &mut Engine<'_, (Option<Recorder>, Network)>,
        case: &'static str,
        mut step: impl FnMut(&mut Network, u64) -> Checked<bool>,
    ) -> Checked {
        while engine.run_until(Instant::from_micros(self.history.now)) {
            if step(&mut engine.observer().1, self.history.now)? {
                self.history.counts.hit(case);
                return Ok(());
            }
            self.end_step(engine);
        }
        let end = self.plan.phases.end;
        self.history.counts.waive("progress", Cause::EARLY_END, end);
        Ok(())
    }

    /// Returns when all faults have ended, and all calls have begun.
    fn calm_at(&self) -> u64 {
        self.disturbed_at.max(self.script.calm_at())
    }

    fn is_idle(&self) -> bool {
        // A skip would end the leases of running background tasks.
        let runs_background_task = self.supervisors.runner.current(&self.history).is_some();
        self.history.running_call().is_none() && !runs_background_task
    }

    /// Returns whether the run is over, because nothing is pending or the rest is beyond the horizon.
    fn is_at_rest(&mut self) -> bool {
        if !self.script.is_over() {
            return false;
        }
        if let Some(horizon) = self.horizon.filter(|_| !self.has_reached_horizon) {
            self.has_reached_horizon = true;
            self.script
                .begin_pause(Span::Time(horizon), self.history.now);
            return false;
        }
        if self.pending().is_none() || self.waits_for_outsiders() {
            let mut entities = self.history.entities.values();
            if !self.application.is_traceable() && entities.any(|entity| !entity.timers.is_empty())
            {
                self.history.counts.hit(CUT_AT_HORIZON);
            }
            return true;
        }
        let is_cut = self.is_cut_at_horizon() && self.is_idle() && self.history.is_quiet();
        if is_cut {
            self.history.counts.hit(CUT_AT_HORIZON);
        }
        is_cut
    }

    /// Returns whether the entities wait only for what comes after the horizon.
    fn is_cut_at_horizon(&self) -> bool {
        let next = waits::all(&self.history).map(|wait| wait.due).min();
        self.has_reached_horizon
            && self.script.is_over()
            && next.is_some_and(|due| due > self.history.clock())
    }

    /// Lets another version of the code take over.
    fn begin_rollout(&mut self, target: Code, overlap: u64) -> Checked {
        let (step, name) = match target {
            Code::New => ("deploy", "new"),
            Code::Old => ("rollback", "old"),
        };
        let text = match overlap {
            0 => format!("the {name} code takes over"),
            _ => format!("the {name} code starts, and both versions run calls"),
        };
        self.history.record(Entry::Step(step, text));
        let clock = self.history.clock();
        self.history.rollout.target = target;
        self.history.rollout.overlap_until = Some(clock + overlap);
        self.application.roll_out(&self.history)?;
        self.end_overlap(clock)
    }

    /// Stops the version that is being replaced, if that is due by `clock`.
    fn end_overlap(&mut self, clock: u64) -> Checked {
        let until = &mut self.history.rollout.overlap_until;
        match until.take_if(|until| *until <= clock) {
            Some(_) => self.application.roll_out(&self.history),
            None => Ok(()),
        }
    }

    fn has_read_dead_letters(&mut self) -> bool {
        let again = self.application.awaits_dead_letter(&self.history);
        !self.application.is_traceable() || self.clients.read_dead_letters(&mut self.history, again)
    }

    /// Lets the application's clients act beyond the plan. Returns whether they did.
    fn improvise(&mut self, network: &mut Network, is_at_rest: bool) -> Checked<bool> {
        let directives = self.application.improvise(&self.history, is_at_rest);
        let acts = !directives.is_empty();
        for directive in directives {
            let turn = self.history.requests.len() + self.history.searches.len();
            let host = Host((turn % usize::from(self.plan.hosts)) as u16);
            self.disturbed_at = self.disturbed_at.max(self.history.now);
            self.follow(network, host, directive)?;
        }
        Ok(acts)
    }

    fn react(&mut self, network: &mut Network) -> Checked {
        for (client, message) in std::mem::take(&mut network.received) {
            if client.number != CLIENTS {
                self.supervisors.receive(
                    client,
                    &message,
                    network,
                    &mut self.history,
                    self.application,
                )?;
            } else {
                self.clients
                    .receive(&message, &mut self.history, self.application)?;
            }
        }
        self.end_overlap(self.history.clock())?;
        while let Some(change) = self.script.pop(self.history.now) {
            match Directive::of(change) {
                Some((host, directive))
                    if self.history.feed != Feed::None && directive.concerns_feed() =>
                {
                    self.feed_script.push_back((host, directive));
                }
                Some((host, directive)) => self.follow(network, host, directive)?,
                None => {
                    self.history.record(Entry::Fault(describe(change)));
                    if let Some(narration) = &mut self.history.narration {
                        narration.leave_last_to_engine();
                    }
                    if self.script.was_paused() {
                        network.changes.push(change.clone());
                    }
                }
            }
        }
        self.resume_sessions(network)?;
        let goes_on =
            self.sessions.next_wake().is_some() || self.sessions.are_busy(self.history.now);
        self.history.rounds.is_ending =
            self.script.is_over() && !goes_on || self.application.is_traceable();
        let is_calm = self.history.now > self.plan.phases.heal.as_micros() + TICK;
        if self.must_relocate && is_calm && !self.operator.is_busy() {
            self.must_relocate = false;
            self.supervisors.runner.abandon(&mut self.history);
            self.operator.relocate(network);
        }
        if self.operator.is_busy() {
            self.operator.work(network, self.history.now);
            if !self.operator.is_busy() {
                self.disturbed_at = self.disturbed_at.max(self.history.now);
            }
        }
        while !self.operator.is_busy()
            && let Some((host, directive)) = self.feed_script.pop_front()
        {
            self.follow(network, host, directive)?;
        }
        let time = std::mem::take(&mut self.supervisors.runner.skip);
        if time > 0 {
            self.skip(network, time);
        }
        self.supervisors
            .run_due(network, &mut self.history, self.application)
    }

    fn follow(&mut self, network: &mut Network, host: Host, directive: Directive) -> Checked {
        self.application.observe(&directive);
        match directive {
            Directive::Call(made) => {
                let is_query = self.application.is_query(&made.call.target);
                self.clients.call(&mut self.history, host, made, is_query);
                self.clients.send_due(network, &mut self.history);
            }
            Directive::Find(find) => self.clients.find(&mut self.history, host, find),
            Directive::Past(_) | Directive::Io { .. } => {}
            Directive::Session(session) => self.begin_session(network, session)?,
            Directive::Fault(fault, target) => {
                self.supervisors.faults.in_force.insert((fault, target));
            }
            Directive::Skew(skew) => {
                self.history.calendar.skews.insert(host, skew);
            }
            Directive::Wait(time) => self.skip(network, time),
            Directive::Pass(span) => self.script.begin_pause(span, self.history.now),
            Directive::Rollout { target, overlap } => self.begin_rollout(target, overlap)?,
            Directive::Reshard { kind, shards } => {
                self.operator.reshard(network, host, &kind, shards);
                self.history
                    .record(Entry::Fault(format!("{kind} is resharded to {shards}")));
            }
            Directive::Disconnect(time) => {
                let until = self.history.now + time;
                self.disturbed_at = self.disturbed_at.max(until);
                self.supervisors.disconnect(network, host, until);
                self.history.record(Entry::Fault(format!(
                    "the worker of server {host} disconnects"
                )));
            }
            Directive::Add => self.operator.set_feed(true),
            Directive::Remove => self.operator.set_feed(false),
            Directive::Backup => self.operator.back_up(),
            Directive::Restore => self.operator.restore_feed(),
            Directive::Relocate => self.must_relocate = true,
            Directive::Subscribe(pause) => self.clients.subscribe_to_feed(host, pause),
        }
        Ok(())
    }

    fn tick(&mut self, network: &mut Network) -> Checked {
        let now = self.history.now;
        self.load_past(network)?;
        let is_client_waiting = self.history.unanswered().next().is_some();
        self.history.rounds.is_client_waiting = is_client_waiting;
        let heal_at = self.script.heal_at();
        let is_ours = self.script.pause.is_some() || self.script.was_paused();
        if is_ours && (self.healed_at + 1..=now).contains(&heal_at) {
            self.healed_at = now;
            network.changes.push(Change::Heal);
        }
        // Servers start without the plan, so that a shrinker can't cause a lack of progress.
        if now == 0 || now >= heal_at {
            for host in (0..self.plan.hosts).map(Host) {
                if !network.is_running(host) {
                    network.changes.push(Change::Start(host));
                }
            }
        }
        if self
            .supervisors
            .faults
            .overtake_at
            .take_if(|at| *at <= now)
            .is_some()
        {
            self.overtake_slow_handler(network);
        }
        let declarations = self.application.declarations();
        self.supervisors
            .keep_alive(network, &mut self.history, declarations);
        // While calls follow each other, their tasks show the states for free.
        let is_quiet = now >= self.history.progress_at + 2 * TICK;
        let needs_states = self.script.is_over()
            || self.script.pause.is_some()
            || self.supervisors.faults.overtake_at.is_some();
        if needs_states && (is_quiet || now.is_multiple_of(10 * TICK)) {
            self.clients.inspect(&self.history);
        }
        if self.application.is_traceable() {
            self.clients.subscribe(&self.history);
            self.clients.purge(&self.history);
        }
        self.clients.send_due(network, &mut self.history);
        let may_skip = !network.is_reserved && !self.is_cut_at_horizon();
        if now >= self.calm_at() && self.is_idle() && may_skip {
            self.let_time_pass(network);
        }
        self.lift_quota_if_stalled(network);
        self.check_progress()
    }
}

fn describe(change: &Change) -> String {
    match change {
        Change::Start(host) => format!("server {host} starts"),
        Change::Kill(host, _) => format!("server {host} crashes"),
        Change::Disk(host, DiskFault::PowerCut) => format!("server {host} loses power"),
        Change::Pause(host) => format!("server {host} is paused"),
        Change::Resume(host) => format!("server {host} resumes"),
        Change::Cut(link) => format!("server {} is cut off from server {}", link.from, link.to),
        Change::Mend(link) => format!("server {} reaches server {} again", link.from, link.to),
        other => other.to_string(),
    }
}
