//! Checks the properties of a [`Simulation`] during one run.

use crate::advice::SAVED_PROPERTY;
use crate::checks::Check;
use crate::cluster::{self, Cluster, Version};
use crate::heartbeats::Heartbeats;
use crate::simulation::{Assertion, Demands, Simulation, Situation};
use crate::unanswered::Unanswered;
use chatroom_core::{Node, NodeEvent, Protocol, Times};
use chatroom_machine::{Instant, Machine};
use chatroom_sim::lines::{self, ByLine, LineObserver};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::observer::{Context, DiskEvent, Ending, Event, Observer, Violation};
use chatroom_sim::plan::{Change, DiskFault, Plan};
use chatroom_sim::recovery::Recovery;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::waiver::{Cause, PROTOCOL};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

/// The property that servers which have recovered complete some operation of the model.
pub(crate) const AVAILABILITY: &str = "availability";
/// The property that only the plan ends a server.
pub(crate) const EXIT: &str = "exit";
/// The coverage counter of the runs whose liveness properties were checked.
const LIVENESS_CHECKED: &str = "liveness checked";
const LOST_DISK: Cause = Cause::new("a disk was lost, and `lost_disks` is not set");
const WEAKENED: Cause =
    Cause::new("the servers refused everything while one was down, or after a lost disk");
const NOT_ASKED: Cause = Cause::new("some server was sent no operation after the recovery time");
const NO_SUCH_PROPERTY: Cause = Cause::new("the simulation has no property of that name");

/// The checker of one run of a [`Simulation`], which [`Subject::prepare`] creates.
///
/// [`Subject::prepare`]: chatroom_sim::subject::Subject::prepare
pub struct Checker<P: Protocol> {
    /// Whether a fault beyond the fault model has occurred, after which no property is checked.
    is_waived: bool,
    tolerates_lost_disks: bool,
    /// The waivers, and the situations that the run has reached.
    cases: Sometimes,
    /// The situations that it has not reached yet.
    unreached: Vec<Situation<P>>,
    size: u16,
    always: Vec<Assertion<P>>,
    eventually: Vec<Assertion<P>>,
    checks: Vec<Box<dyn Check<P>>>,
    has_observers: bool,
    lines: ByLine<Lines>,
    recovery: Recovery,
    unanswered: Unanswered,
    /// When replies begin to count as after the recovery, at the earliest.
    unloaded: Instant,
    demands: Demands,
    /// How many servers must be running for `availability`. The default of a majority suits too few
    /// protocols for a check that the user has not written.
    serves_with: u16,
    has_lost_disk: bool,
    is_saved_for_availability: bool,
    /// The servers that the plan has told to shut down.
    stopping: BTreeSet<Host>,
    /// The early returns of the properties of [`Simulation::always`], and the names of those that
    /// have been checked at some time while a server ran.
    skipped: Sometimes,
    ever_checked: BTreeSet<&'static str>,
    was_liveness_checked: bool,
    /// What had been answered when the servers had to have recovered.
    at_recovery: Option<Answers>,
    /// The clients that have sent an operation since then and still wait, each with its first step.
    asked: BTreeMap<Client, u64>,
    /// The state in which the properties of [`Simulation::always`] were last checked.
    checked: Option<Version>,
    /// The step of the latest input or output of any server, which a report marks as the cause of a
    /// wrong state.
    last_activity: Option<u64>,
    heartbeats: Heartbeats,
    /// The step of each running server's latest event.
    last_events: BTreeMap<Host, u64>,
}

impl<P: Protocol> Checker<P> {
    pub(crate) fn new(simulation: &Simulation<P>, plan: &Plan, times: &Times) -> Self
    where
        P: 'static,
    {
        let mut cases = Sometimes::new();
        for (name, _) in &simulation.situations {
            cases.require(name);
        }
        for name in &simulation.accepted {
            cases.accept_unchecked(name);
        }
        if plan
            .saved_for()
            .is_some_and(|name| !simulation.may_have(name))
        {
            cases.waive(SAVED_PROPERTY, NO_SUCH_PROPERTY, Instant::ZERO);
        }
        let heal = Some(plan.phases.heal).filter(|heal| *heal < plan.phases.end);
        let patience = simulation.faults.recovery_time + simulation.slowness.allowance(plan);
        let serves_with = simulation.faults.progresses_with.unwrap_or(plan.hosts);
        Self {
            is_waived: false,
            tolerates_lost_disks: simulation.faults.lost_disks > 0,
            cases,
            unreached: simulation.situations.clone(),
            size: plan.hosts,
            always: simulation.always.clone(),
            eventually: simulation.eventually.clone(),
            checks: simulation.checks.iter().map(|new| new(plan)).collect(),
            has_observers: simulation.has_observers,
            lines: ByLine::default(),
            recovery: Recovery::new(plan, patience)
                .answering_within(patience)
                .tolerating(simulation.slowness.tolerated(plan))
                .opening_within(times.dial.min(times.greeting))
                .resizing(P::RESIZES.then_some(plan.hosts))
                .needing(simulation.faults.needed_servers(plan.hosts)),
            unanswered: Unanswered::new(heal),
            unloaded: heal.unwrap_or(Instant::ZERO) + patience,
            demands: simulation.demands,
            serves_with: serves_with.min(plan.hosts),
            has_lost_disk: false,
            is_saved_for_availability: simulation.model.is_some()
                && plan.saved_for() == Some(AVAILABILITY),
            stopping: BTreeSet::new(),
            skipped: Sometimes::new(),
            ever_checked: BTreeSet::new(),
            was_liveness_checked: false,
            at_recovery: None,
            asked: BTreeMap::new(),
            checked: None,
            last_activity: None,
            heartbeats: Heartbeats::default(),
            last_events: BTreeMap::new(),
        }
    }

    pub(crate) fn coverage(&self) -> Sometimes {
        let mut cases = self.cases.clone();
        for waiver in self.skipped.waivers() {
            if self.ever_checked.contains(waiver.property) {
                cases.excuse(waiver.property, waiver.cause, waiver.at);
            } else {
                cases.waive(waiver.property, waiver.cause, waiver.at);
            }
        }
        if self.is_waived {
            return cases;
        }
        for check in &self.checks {
            cases.merge(&check.coverage());
        }
        cases.add(LIVENESS_CHECKED, self.was_liveness_checked.into());
        cases
    }

    /// Returns why a correct protocol need not survive `change`, if it need not.
    fn beyond_fault_model(&self, change: &Change) -> Option<Cause> {
        use DiskFault::{CutFile, Flip, Lose, LoseFile, Restore};
        match change {
            Change::Disk(_, Restore | Flip(_) | CutFile(_) | LoseFile(_)) => {
                Some(Cause::DAMAGED_FILES)
            }
            Change::Disk(_, Lose) if !self.tolerates_lost_disks => Some(LOST_DISK),
            _ => change.corrupts_link().then_some(Cause::CORRUPTION),
        }
    }

    fn answers(&mut self) -> Answers {
        let operations = self.checks.iter().map(|check| check.operations());
        Answers {
            lines: self.lines.observer().replies.len(),
            requested: operations.clone().map(|(requested, _)| requested).sum(),
            completed: operations.map(|(_, completed)| completed).sum(),
        }
    }

    fn check_states(
        &mut self,
        context: &Context<'_, Node<P>>,
        moment: Moment,
    ) -> Result<(), Violation> {
        if moment == Moment::Any && self.always.is_empty() && self.unreached.is_empty() {
            return Ok(());
        }
        let Lines { requests, replies } = self.lines.observer();
        let recovered = self.at_recovery.map_or(replies.len(), |then| then.lines);
        let cluster = Cluster {
            server: &|host| cluster::server(context, host),
            size: self.size,
            requests,
            replies,
            replies_after_recovery: &replies[recovered..],
            unanswered: self.unanswered.count(),
            waived: Cell::new(None),
        };
        let version = Some(Version::of(&cluster, context));
        if std::mem::replace(&mut self.checked, version) != version {
            for (name, check) in &self.always {
                Violation::unless_panics(name, self.last_activity, || check(&cluster))?;
                match cluster.waived.take() {
                    Some(cause) => self.skipped.excuse(name, cause, context.now),
                    None if cluster.servers().next().is_none() => {}
                    None => _ = self.ever_checked.insert(name),
                }
            }
            for (name, holds) in &self.unreached {
                let count = || self.cases.add(name, holds(&cluster).into());
                Violation::unless_panics(name, self.last_activity, count)?;
                cluster.waived.take();
            }
            self.unreached.retain(|(name, _)| self.cases.get(name) == 0);
        }
        if moment == Moment::Any {
            return Ok(());
        }
        let steps = self.last_events.values().copied().chain([context.step]);
        let evaluate = |(name, check): &Assertion<P>| {
            Violation::unless_panics(name, steps.clone(), || check(&cluster))
        };
        if moment == Moment::Idle {
            return self.eventually.iter().try_for_each(evaluate);
        }
        let why_not_due = self.recovery.why_not_due(context.now);
        let mut excuse = None;
        for property in &self.eventually {
            if why_not_due.is_none() {
                evaluate(property)?;
            }
            let waived = why_not_due.or(cluster.waived.take());
            match waived {
                Some(cause) => self.cases.waive(property.0, cause, context.now),
                None => self.was_liveness_checked = true,
            }
            excuse = excuse.or(waived);
        }
        let running = cluster.servers().count();
        self.check_availability(context.now, running, excuse)
    }

    /// Checks that some operation has completed since the recovery, if each of the `running` servers
    /// was asked. Any of them may be the only one that serves, and shrinking removes requests.
    /// `excuse` is why the user's own properties expect no progress, if they do not.
    fn check_availability(
        &mut self,
        now: Instant,
        running: usize,
        excuse: Option<Cause>,
    ) -> Result<(), Violation> {
        let completed = self.answers().completed;
        let has_served = |then: Answers| then.completed < completed;
        if !self.demands.complete_operations || self.at_recovery.is_some_and(has_served) {
            return Ok(());
        }
        let hosts: BTreeSet<_> = self.asked.keys().map(|client| client.host).collect();
        let were_all_asked = self.at_recovery.is_some() && hosts.len() == running;
        let is_weakened = running < self.serves_with.into() || self.has_lost_disk;
        let excuse = self.recovery.why_not_due(now).or(excuse);
        let excuse = excuse.or((!were_all_asked).then_some(NOT_ASKED));
        let Some(cause) = excuse.or(is_weakened.then_some(WEAKENED)) else {
            let steps = self.asked.values().copied();
            return Violation::unless(false, AVAILABILITY, steps, || {
                "every server was sent an operation after the recovery time, and the model saw none \
                 complete. Look for a stall or a timeout that is too short. If the servers may \
                 rightly refuse everything, set `completes_operations(false)`"
                    .into()
            });
        };
        if self.is_saved_for_availability {
            self.cases.waive(AVAILABILITY, cause, now);
        } else if were_all_asked {
            self.cases.excuse(AVAILABILITY, cause, now);
        }
        Ok(())
    }

    /// Checks that a server ends only because of the plan.
    fn check_exit<E>(&mut self, step: u64, event: &Event<'_, E>) -> Result<(), Violation> {
        match *event {
            Event::Change { change } => match *change {
                Change::Stop(host) => _ = self.stopping.insert(host),
                Change::Resize(host, size) if P::RESIZES && host.0 >= size => {
                    _ = self.stopping.insert(host)
                }
                _ => {}
            },
            Event::Started { who } => _ = self.stopping.remove(&who.host),
            Event::Ended { who, how } if self.demands.keep_running => {
                let is_planned = match how {
                    Ending::Killed(_) => true,
                    Ending::Crashed | Ending::Done => self.stopping.contains(&who.host),
                    // The engine checks that a fault explains why a server rejects its disk.
                    Ending::Failed => !P::VOLUMES.is_empty(),
                };
                return Violation::unless(is_planned, EXIT, [step], || {
                    format!(
                        "server {who} exited by itself. If servers may, call `intended_exits()`"
                    )
                });
            }
            _ => {}
        }
        Ok(())
    }

    /// Follows the recovery, and notes from when on replies and connections count as after it.
    fn follow_recovery<E>(&mut self, context: &Context<'_, Node<P>>, event: &Event<'_, E>) {
        let now = context.now;
        self.recovery.observe(now, event);
        let struck = self.recovery.struck();
        if matches!(event, Event::Started { .. } | Event::Ended { .. }) || !struck.is_empty() {
            self.unanswered.clear();
        }
        let is_loss = |fault: &Change| matches!(fault, Change::Disk(_, DiskFault::Lose));
        self.has_lost_disk |= struck.iter().any(is_loss);
        self.follow_deadline(now);
        // A client that leaves does not see whether its operation completes.
        if let Event::ClientClosed { client, .. }
        | Event::Change {
            change: &Change::Finish(client),
        } = *event
        {
            self.asked.remove(&client);
        }
        let must_serve = self.must_serve(context, event).is_some();
        self.unanswered.observe(now, must_serve, event);
    }

    fn follow_deadline(&mut self, now: Instant) {
        // Protocols may drop requests under the load that ends with the heal.
        if now < self.unloaded || self.recovery.why_not_recovered(now).is_some() {
            if self.at_recovery.take().is_some() {
                self.asked.clear();
            }
        } else if self.at_recovery.is_none() {
            self.at_recovery = Some(self.answers());
        }
    }

    /// Returns the client that sends, if its server must answer.
    fn must_serve<E>(
        &self,
        context: &Context<'_, Node<P>>,
        event: &Event<'_, E>,
    ) -> Option<Client> {
        let Event::ClientSent { client, link, .. } = *event else {
            return None;
        };
        let is_reached = self.unanswered.is_open(link) && context.machine(client.host).is_some();
        (is_reached && self.at_recovery.is_some()).then_some(client)
    }
}

/// When the servers' states are checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Moment {
    Any,
    /// The servers must have recovered, and a request is about to reach them.
    Idle,
    End,
}

impl<P: Protocol> Observer<Node<P>> for Checker<P> {
    fn observe(
        &mut self,
        context: &Context<'_, Node<P>>,
        event: &Event<'_, NodeEvent<P::Event>>,
    ) -> Result<(), Violation> {
        if self.is_waived {
            return Ok(());
        }
        if self.always.is_empty() && self.unreached.is_empty() && is_between_servers(event) {
            // Most events are of this kind, and only an observer has a use for them.
            self.follow_deadline(context.now);
            let mut checks = self.checks[..].iter_mut().filter(|_| self.has_observers);
            return checks.try_for_each(|check| check.observe(context, event));
        }
        if matches!(event, Event::ClientSent { .. })
            && self.demands.recover_when_idle
            && self.recovery.why_not_due(context.now).is_none()
        {
            self.check_states(context, Moment::Idle)?;
        }
        self.follow_recovery(context, event);
        let mut faults = self.recovery.struck().iter();
        if let Some(cause) = faults.find_map(|fault| self.beyond_fault_model(fault)) {
            self.is_waived = true;
            self.cases.waive(PROTOCOL, cause, context.now);
            // The fault explains nothing that came before it.
            let mut checks = self.checks.iter_mut();
            return checks.try_for_each(|check| check.check_so_far(context));
        }
        self.check_exit(context.step, event)?;
        let sender = self.must_serve(context, event);
        let before = sender.map(|client| (client, self.answers().requested));
        for check in &mut self.checks {
            check.observe(context, event)?;
        }
        if let Some((client, requested)) = before
            && self.answers().requested > requested
        {
            self.asked.entry(client).or_insert(context.step);
        }
        self.lines.observe(context, event)?;
        if let Event::Ended { who, .. } = event {
            self.last_events.remove(&who.host);
        } else if let Event::Emitted { who, event, .. } = event
            && let NodeEvent::Protocol(_) = event
        {
            self.last_events.insert(who.host, context.step);
        }
        let needs_activity = !self.always.is_empty() || !self.unreached.is_empty();
        let is_activity = needs_activity && !self.heartbeats.recognise(event);
        // Observers see an output after the call that made it, but an input before its call.
        if matches!(event, Event::Emitted { .. } | Event::Sent { .. }) && is_activity {
            self.last_activity = Some(context.step);
        }
        if matches!(event, Event::Over) {
            self.check_states(context, Moment::End)?;
        } else if !may_show_partial_state(event) {
            self.check_states(context, Moment::Any)?;
        }
        if matches!(event, Event::Received { .. } | Event::Disk { .. }) && is_activity {
            self.last_activity = Some(context.step);
        }
        Ok(())
    }
}

/// Returns whether an event concerns only a server's connections. A client has events of its own.
const fn is_between_servers<E>(event: &Event<'_, E>) -> bool {
    matches!(
        event,
        Event::Sent { .. }
            | Event::Received { .. }
            | Event::Dialling { .. }
            | Event::DialFailed { .. }
    )
}

/// Returns whether an event can occur while a server has recovered only some of its records.
const fn may_show_partial_state<E>(event: &Event<'_, E>) -> bool {
    use DiskEvent::{Failed, Recovered, RecoveryDone};
    matches!(
        event,
        Event::Disk {
            event: Recovered { .. } | RecoveryDone { .. } | Failed { .. },
            ..
        }
    )
}

/// The replies and operations up to some moment.
#[derive(Clone, Copy, Debug, Default)]
struct Answers {
    lines: usize,
    /// The model's operations.
    requested: u64,
    completed: u64,
}

/// Collects the lines that clients send and receive.
#[derive(Default)]
struct Lines {
    requests: Vec<String>,
    replies: Vec<String>,
}

impl<M: Machine> LineObserver<M> for Lines {
    fn client_sent(&mut self, _: &Context<'_, M>, _: Client, line: &[u8]) -> Result<(), Violation> {
        self.requests.push(lines::text(line).into_owned());
        Ok(())
    }

    fn client_received(
        &mut self,
        _: &Context<'_, M>,
        _: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        self.replies.push(lines::text(line).into_owned());
        Ok(())
    }
}
