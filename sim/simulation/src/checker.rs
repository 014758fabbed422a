//! Checks the properties of a [`Simulation`] during one run.

use crate::advice::SAVED_PROPERTY;
use crate::cluster::{self, Cluster, Version};
use crate::simulation::{Assertion, Simulation, Situation};
use crate::unanswered::Unanswered;
use chatroom_core::{Node, NodeEvent, Protocol};
use chatroom_machine::{Instant, Machine};
use chatroom_sim::linearizability::{Linearizability, Model};
use chatroom_sim::lines::{ByLine, LineObserver};
use chatroom_sim::names::{Client, Host, Peer};
use chatroom_sim::observer::{Context, DiskEvent, Event, Observer, Violation};
use chatroom_sim::plan::{Change, DiskFault, Plan};
use chatroom_sim::recovery::Recovery;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::waiver::{Cause, PROTOCOL};
use chatroom_sim::wire::Stream;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The coverage counter of the runs whose liveness properties were checked.
const LIVENESS_CHECKED: &str = "liveness checked";
const LOST_DISK: Cause = Cause::new("a disk was lost, and `lost_disks` is not set");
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
    lines: ByLine<Lines>,
    recovery: Recovery,
    unanswered: Unanswered,
    /// When replies begin to count as after the recovery, at the earliest. Protocols may refuse
    /// requests under the load that ends with the heal.
    unloaded: Instant,
    recovers_when_idle: Option<bool>,
    /// Whether a liveness property was false when it was due, before further requests.
    has_stalled: bool,
    was_liveness_checked: bool,
    /// What had been answered when the servers had to have recovered.
    at_recovery: Option<Answers>,
    has_only_refused: bool,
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
    pub(crate) fn new(simulation: &Simulation<P>, plan: &Plan) -> Self
    where
        P: 'static,
    {
        let mut cases = Sometimes::new();
        for (name, _) in &simulation.situations {
            cases.require(name);
        }
        if plan
            .saved_for()
            .is_some_and(|name| !simulation.may_have(name))
        {
            cases.waive(SAVED_PROPERTY, NO_SUCH_PROPERTY, Instant::ZERO);
        }
        let heal = Some(plan.phases.heal).filter(|heal| *heal < plan.phases.end);
        Self {
            is_waived: false,
            tolerates_lost_disks: simulation.faults.lost_disks > 0,
            cases,
            unreached: simulation.situations.clone(),
            size: plan.hosts,
            always: simulation.always.clone(),
            eventually: simulation.eventually.clone(),
            checks: simulation.checks.iter().map(|new| new(plan)).collect(),
            lines: ByLine::default(),
            recovery: Recovery::new(plan, simulation.faults.recovery_time)
                .answering_within(simulation.faults.recovery_time)
                .resizing(P::RESIZES.then_some(plan.hosts))
                .needing(simulation.faults.needed_servers(plan.hosts)),
            unanswered: Unanswered::new(heal),
            unloaded: heal.unwrap_or(Instant::ZERO) + simulation.faults.recovery_time,
            // Only a panic that unwinds can be a mere warning.
            recovers_when_idle: simulation
                .recovers_when_idle
                .or(cfg!(panic = "abort").then_some(false)),
            has_stalled: false,
            was_liveness_checked: false,
            at_recovery: None,
            has_only_refused: false,
            checked: None,
            last_activity: None,
            heartbeats: Heartbeats::default(),
            last_events: BTreeMap::new(),
        }
    }

    pub(crate) fn coverage(&self) -> Sometimes {
        let mut cases = self.cases.clone();
        if self.is_waived {
            return cases;
        }
        for check in &self.checks {
            cases.merge(&check.coverage());
        }
        cases.activity.refusing = self.has_only_refused.into();
        cases.activity.stalled = self.has_stalled.into();
        if !self.eventually.is_empty() {
            cases.expect(LIVENESS_CHECKED);
            cases.add(LIVENESS_CHECKED, self.was_liveness_checked.into());
        }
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
            completed: operations.clone().map(|(completed, _)| completed).sum(),
            refused: operations.map(|(_, refused)| refused).sum(),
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
        let at_end = (moment == Moment::End).then(|| self.answers());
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
                if let Some(cause) = cluster.waived.take() {
                    self.cases.excuse(name, cause, context.now);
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
            let result = self.eventually.iter().try_for_each(evaluate);
            if self.recovers_when_idle == Some(true) {
                return result;
            }
            self.has_stalled |= result.is_err();
            return Ok(());
        }
        let why_not_due = self.recovery.why_not_due(context.now);
        if let Some((then, now)) = self
            .at_recovery
            .zip(at_end)
            .filter(|_| why_not_due.is_none())
        {
            self.has_only_refused = now.completed == then.completed && now.refused > then.refused;
        }
        for property in &self.eventually {
            if why_not_due.is_none() {
                evaluate(property)?;
            }
            match why_not_due.or(cluster.waived.take()) {
                Some(cause) => self.cases.waive(property.0, cause, context.now),
                None => self.was_liveness_checked = true,
            }
        }
        Ok(())
    }

    /// Follows the recovery, and notes from when on replies and connections count as after it.
    fn follow_recovery<E>(&mut self, now: Instant, event: &Event<'_, E>) {
        self.recovery.observe(now, event);
        let has_restarted = matches!(event, Event::Started { .. } | Event::Ended { .. });
        if has_restarted || !self.recovery.struck().is_empty() {
            self.unanswered.clear();
        }
        let has_recovered = self.recovery.why_not_recovered(now).is_none();
        self.unanswered.observe(now, has_recovered, event);
        if now < self.unloaded || !has_recovered {
            self.at_recovery = None;
        } else if self.at_recovery.is_none() {
            self.at_recovery = Some(self.answers());
        }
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
        if matches!(event, Event::ClientSent { .. })
            && self.recovers_when_idle != Some(false)
            && self.recovery.why_not_due(context.now).is_none()
        {
            self.check_states(context, Moment::Idle)?;
        }
        self.follow_recovery(context.now, event);
        let mut faults = self.recovery.struck().iter();
        if let Some(cause) = faults.find_map(|fault| self.beyond_fault_model(fault)) {
            self.is_waived = true;
            self.cases.waive(PROTOCOL, cause, context.now);
            // The fault explains nothing that came before it.
            let mut checks = self.checks.iter_mut();
            return checks.try_for_each(|check| check.check_so_far(context));
        }
        for check in &mut self.checks {
            check.observe(context, event)?;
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

/// Follows what each server writes to its links with peers, and what it reads from them. Only there
/// does the core have lines of its own, and only between the protocol's messages.
#[derive(Default)]
struct Heartbeats(BTreeMap<(u64, Host), [Stream; 2]>);

impl Heartbeats {
    /// Returns whether an event only moves the core's own lines, which no handler sees. Must see all
    /// events in order.
    fn recognise<E>(&mut self, event: &Event<'_, E>) -> bool {
        match *event {
            Event::Opened {
                who,
                link,
                peer: Peer::Host(_),
                ..
            } => {
                self.0.insert((link, who.host), Default::default());
                false
            }
            Event::Sent {
                who, link, bytes, ..
            }
            | Event::Received {
                who, link, bytes, ..
            } => self.0.get_mut(&(link, who.host)).is_some_and(|streams| {
                let stream = &mut streams[usize::from(matches!(event, Event::Sent { .. }))];
                let mut is_upkeep = bytes.ends_with(b"\n");
                stream.push(bytes, |message| is_upkeep &= message.body().is_none());
                is_upkeep
            }),
            _ => false,
        }
    }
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

/// The replies up to some moment.
#[derive(Clone, Copy, Debug, Default)]
struct Answers {
    lines: usize,
    /// The operations that a check knows to have completed, and to have been refused.
    completed: u64,
    refused: u64,
}

/// An observer with coverage counters.
pub(crate) trait Check<P: Protocol>: Observer<Node<P>> {
    fn coverage(&self) -> Sometimes;

    /// Makes the checks of safety that would otherwise wait for the end of the run.
    fn check_so_far(&mut self, _: &Context<'_, Node<P>>) -> Result<(), Violation> {
        Ok(())
    }

    /// Returns how many operations have completed, and how many were refused.
    fn operations(&self) -> (u64, u64) {
        (0, 0)
    }
}

impl<P: Protocol, M: Model> Check<P> for Linearizability<M> {
    fn coverage(&self) -> Sometimes {
        self.sometimes()
    }

    fn check_so_far(&mut self, context: &Context<'_, Node<P>>) -> Result<(), Violation> {
        self.observe(context, &Event::Over)
    }

    fn operations(&self) -> (u64, u64) {
        self.outcomes()
    }
}

/// An observer without coverage counters.
pub(crate) struct Observed<O>(pub(crate) O);

impl<M: Machine, O: Observer<M>> Observer<M> for Observed<O> {
    fn observe(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        self.0.observe(context, event)
    }
}

impl<P: Protocol, O: Observer<Node<P>>> Check<P> for Observed<O> {
    fn coverage(&self) -> Sometimes {
        Sometimes::new()
    }
}

/// A property of the protocol's events, with its state.
pub(crate) struct EventCheck<S, F> {
    name: &'static str,
    state: S,
    check: Arc<F>,
}

impl<S: Default, F> EventCheck<S, F> {
    pub(crate) fn new(name: &'static str, check: Arc<F>) -> Self {
        let state = S::default();
        Self { name, state, check }
    }
}

impl<P: Protocol, S, F: Fn(&mut S, u32, &P::Event)> Observer<Node<P>> for EventCheck<S, F> {
    fn observe(
        &mut self,
        context: &Context<'_, Node<P>>,
        event: &Event<'_, NodeEvent<P::Event>>,
    ) -> Result<(), Violation> {
        if let Event::Emitted { who, event, .. } = event
            && let NodeEvent::Protocol(event) = event
        {
            let check = || (self.check)(&mut self.state, who.host.0.into(), event);
            return Violation::unless_panics(self.name, [context.step], check);
        }
        Ok(())
    }
}

/// Collects the lines that clients send and receive.
#[derive(Default)]
struct Lines {
    requests: Vec<String>,
    replies: Vec<String>,
}

impl<M: Machine> LineObserver<M> for Lines {
    fn client_sent(&mut self, _: &Context<'_, M>, _: Client, line: &[u8]) -> Result<(), Violation> {
        self.requests
            .push(String::from_utf8_lossy(line).into_owned());
        Ok(())
    }

    fn client_received(
        &mut self,
        _: &Context<'_, M>,
        _: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        self.replies
            .push(String::from_utf8_lossy(line).into_owned());
        Ok(())
    }
}
