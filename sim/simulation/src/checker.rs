//! Checks the properties of a [`Simulation`] during one run.

use crate::cluster::{self, Cluster};
use crate::liveness::Liveness;
use crate::simulation::{Assertion, Simulation};
use chatroom_core::{Node, NodeEvent, Protocol};
use chatroom_machine::Machine;
use chatroom_sim::linearizability::{Linearizability, Model};
use chatroom_sim::lines::{ByLine, LineObserver};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::observer::{Context, DiskEvent, Event, Observer, Violation};
use chatroom_sim::plan::{Change, DiskFault, Plan};
use chatroom_sim::sometimes::Sometimes;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The coverage counter of the runs whose liveness properties were checked.
const LIVENESS_CHECKED: &str = "liveness checked";

/// The checker of one run of a [`Simulation`], which [`Subject::prepare`] creates.
///
/// [`Subject::prepare`]: chatroom_sim::subject::Subject::prepare
pub struct Checker<P: Protocol> {
    /// Whether the plan corrupts messages or files, so that no property is checked.
    is_exempt: bool,
    size: u16,
    always: Vec<Assertion<P>>,
    eventually: Vec<Assertion<P>>,
    checks: Vec<Box<dyn Check<P>>>,
    lines: ByLine<Lines>,
    liveness: Liveness,
    was_liveness_checked: bool,
    /// What had been answered when the servers had to have recovered.
    at_recovery: Option<Answers>,
    has_only_refused: bool,
    /// The step of the latest input or output of any server, which a report marks as the cause of a
    /// wrong state.
    last_activity: Option<u64>,
    /// The step of each running server's latest event.
    last_events: BTreeMap<Host, u64>,
}

impl<P: Protocol> Checker<P> {
    pub(crate) fn new(simulation: &Simulation<P>, plan: &Plan) -> Self {
        Self {
            is_exempt: plan.corrupts_links()
                || damages_disks(plan, simulation.faults.lost_disks > 0),
            size: plan.hosts,
            always: simulation.always.clone(),
            eventually: simulation.eventually.clone(),
            checks: simulation.checks.iter().map(|new| new(plan)).collect(),
            lines: ByLine::default(),
            liveness: Liveness::new(plan, simulation.recovery_time),
            was_liveness_checked: false,
            at_recovery: None,
            has_only_refused: false,
            last_activity: None,
            last_events: BTreeMap::new(),
        }
    }

    pub(crate) fn coverage(&self) -> Sometimes {
        let mut cases = Sometimes::new();
        if self.is_exempt {
            cases.hit("exempt: corrupted messages or files");
            return cases;
        }
        for check in &self.checks {
            cases.merge(&check.coverage());
        }
        cases.activity.refusing = self.has_only_refused.into();
        if !self.eventually.is_empty() {
            cases.expect(LIVENESS_CHECKED);
            cases.add(LIVENESS_CHECKED, self.was_liveness_checked.into());
        }
        cases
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
        is_over: bool,
    ) -> Result<(), Violation> {
        let at_end = is_over.then(|| self.answers());
        let Lines { requests, replies } = self.lines.observer();
        let recovered = self.at_recovery.map_or(replies.len(), |then| then.lines);
        let cluster = Cluster {
            server: &|host| cluster::server(context, host),
            size: self.size,
            requests,
            replies,
            replies_after_recovery: &replies[recovered..],
            unanswered: self.liveness.unanswered(),
        };
        for (name, check) in &self.always {
            Violation::unless_panics(name, self.last_activity, || check(&cluster))?;
        }
        if is_over
            && self.liveness.is_due(context.now)
            && cluster.servers().count() > cluster.size() / 2
        {
            self.was_liveness_checked = true;
            if let Some((then, now)) = self.at_recovery.zip(at_end) {
                self.has_only_refused =
                    now.completed == then.completed && now.refused > then.refused;
            }
            for (name, check) in &self.eventually {
                let steps = self.last_events.values().copied().chain([context.step]);
                Violation::unless_panics(name, steps, || check(&cluster))?;
            }
        }
        Ok(())
    }
}

impl<P: Protocol> Observer<Node<P>> for Checker<P> {
    fn observe(
        &mut self,
        context: &Context<'_, Node<P>>,
        event: &Event<'_, NodeEvent<P::Event>>,
    ) -> Result<(), Violation> {
        if self.is_exempt {
            return Ok(());
        }
        self.liveness.observe(context.now, event);
        if !self.liveness.has_recovered(context.now) {
            self.at_recovery = None;
        } else if self.at_recovery.is_none() {
            self.at_recovery = Some(self.answers());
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
        // Observers see an output after the call that made it, but an input before its call.
        if let Event::Emitted { .. } | Event::Sent { .. } = event {
            self.last_activity = Some(context.step);
        }
        if !may_show_partial_state(event) {
            self.check_states(context, matches!(event, Event::Over))?;
        }
        if let Event::Received { .. } | Event::Disk { .. } = event {
            self.last_activity = Some(context.step);
        }
        Ok(())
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

fn damages_disks(plan: &Plan, tolerates_losses: bool) -> bool {
    use DiskFault::{CutFile, Flip, Lose, LoseFile, Restore};
    plan.events.iter().any(|event| {
        let change = &event.change;
        matches!(
            change,
            Change::Disk(_, Restore | Flip(_) | CutFile(_) | LoseFile(_))
        ) || !tolerates_losses && matches!(change, Change::Disk(_, Lose))
    })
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

    /// Returns how many operations have completed, and how many were refused.
    fn operations(&self) -> (u64, u64) {
        (0, 0)
    }
}

impl<P: Protocol, M: Model> Check<P> for Linearizability<M> {
    fn coverage(&self) -> Sometimes {
        self.sometimes()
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
