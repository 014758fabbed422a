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
    requests: ByLine<Requests>,
    liveness: Liveness,
    was_liveness_checked: bool,
    /// The step of the latest input or output of any server, which a report marks as the cause of a
    /// wrong state.
    last_activity: Option<u64>,
    /// The step of each running server's latest event.
    last_events: BTreeMap<Host, u64>,
}

impl<P: Protocol> Checker<P> {
    pub(crate) fn new(simulation: &Simulation<P>, plan: &Plan) -> Self {
        Self {
            is_exempt: plan.corrupts_links() || damages_disks(plan),
            size: plan.hosts,
            always: simulation.always.clone(),
            eventually: simulation.eventually.clone(),
            checks: simulation.checks.iter().map(|new| new(plan)).collect(),
            requests: ByLine::default(),
            liveness: Liveness::new(plan, simulation.recovery_time),
            was_liveness_checked: false,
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
        if !self.eventually.is_empty() {
            cases.expect(LIVENESS_CHECKED);
            cases.add(LIVENESS_CHECKED, self.was_liveness_checked.into());
        }
        cases
    }

    fn check_states(
        &mut self,
        context: &Context<'_, Node<P>>,
        is_over: bool,
    ) -> Result<(), Violation> {
        let cluster = Cluster {
            server: &|host| cluster::server(context, host),
            size: self.size,
            requests: &self.requests.observer().0,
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
        for check in &mut self.checks {
            check.observe(context, event)?;
        }
        self.requests.observe(context, event)?;
        self.liveness.observe(context.now, event);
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

fn damages_disks(plan: &Plan) -> bool {
    use DiskFault::{CutFile, Flip, Lose, LoseFile, Restore};
    plan.events.iter().any(|event| {
        matches!(
            event.change,
            Change::Disk(_, Lose | Restore | Flip(_) | CutFile(_) | LoseFile(_))
        )
    })
}

/// An observer with coverage counters.
pub(crate) trait Check<P: Protocol>: Observer<Node<P>> {
    fn coverage(&self) -> Sometimes;
}

impl<P: Protocol, M: Model> Check<P> for Linearizability<M> {
    fn coverage(&self) -> Sometimes {
        self.sometimes()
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

/// Collects the lines that clients send.
#[derive(Default)]
struct Requests(Vec<String>);

impl<M: Machine> LineObserver<M> for Requests {
    fn client_sent(&mut self, _: &Context<'_, M>, _: Client, line: &[u8]) -> Result<(), Violation> {
        self.0.push(String::from_utf8_lossy(line).into_owned());
        Ok(())
    }

    fn client_received(
        &mut self,
        _: &Context<'_, M>,
        _: Client,
        _: &[u8],
    ) -> Result<(), Violation> {
        Ok(())
    }
}
