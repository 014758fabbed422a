//! A sequence of steps that the explorer found. It can be saved as a plan, and replayed to print or
//! draw it.

use super::search::root;
use super::state::{Item, State, Tail};
use super::step::Step;
use super::{Bounds, EventReporter, Model, Start};
use crate::names::Host;
use crate::observer::{Event, Violation, volume_name};
use crate::plan::{Change, CrashMode, Direction, Plan, PlanError};
use crate::trace::{Record, Recorder};
use chatroom_machine::{Disconnect, Instant, VolumeId};

/// The notes of a plan that contains a path: the bounds and the steps.
const BOUNDS: &str = "explore";
const STEPS: &str = "path";

/// The path to a state that a search found, with everything needed to reach it again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Path {
    /// The bounds of the search.
    pub bounds: Bounds,
    /// The steps from the initial state.
    pub steps: Vec<Step>,
}

impl Path {
    /// Converts the path to a plan that can be saved. The whole path is stored in the plan's notes,
    /// because a [`Change`] cannot express the order in which individual lines arrive.
    #[must_use]
    pub fn plan(&self) -> Plan {
        let end = moment(self.steps.len() + 1);
        let mut plan = Plan::new(0, self.bounds.servers.into(), end);
        let steps: Vec<String> = self.steps.iter().map(Step::to_string).collect();
        plan.notes
            .insert(BOUNDS.to_owned(), self.bounds.to_string());
        plan.notes.insert(STEPS.to_owned(), steps.join(", "));
        plan
    }

    /// Returns the path in a plan, or `None` if the plan is meant for the [engine](crate::engine).
    ///
    /// # Errors
    /// A malformed note, or invalid bounds.
    pub fn of(plan: &Plan) -> Result<Option<Self>, PlanError> {
        let Some(bounds) = plan.notes.get(BOUNDS) else {
            return Ok(None);
        };
        let bounds = Bounds::read(plan.hosts, bounds)?;
        let steps = plan.notes.get(STEPS).map_or("", String::as_str);
        let steps = steps.split_terminator(", ").map(str::parse);
        Ok(Some(Self {
            bounds,
            steps: steps.collect::<Result<_, _>>()?,
        }))
    }
}

/// A violation with one of the shortest paths to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The steps from the initial state.
    pub steps: Vec<Step>,
    /// The violation. Its list of events is empty; use [`walk`] to find the events.
    pub violation: Violation,
}

/// The result of walking a path.
#[derive(Clone, Debug)]
pub struct Walked {
    /// A description of each step.
    pub lines: Vec<String>,
    /// A recording of all events, in which each step takes one millisecond.
    pub recorder: Recorder,
    /// The violation at the end of the path, with the event that caused it.
    pub violation: Option<Violation>,
    /// The first step that was not possible, if there is one. The steps after it were not tried.
    pub stopped: Option<Step>,
}

/// Returns when a step takes place in a record: a millisecond after the one before.
const fn moment(step: usize) -> Instant {
    Instant::from_micros(1000 * step as u64)
}

/// Walks a path until a step is not possible or a property is violated.
///
/// # Panics
/// See [`explore`](super::explore).
pub fn walk<M: Model>(model: &M, bounds: &Bounds, steps: &[Step]) -> Walked {
    let mut reporter = EventReporter::new(model, Some(Recorder::default()));
    let mut lines = Vec::new();
    let walked = follow(bounds, steps, &mut reporter, &mut lines);
    let recorder = reporter.recorder.unwrap_or_default();
    let stopped = walked.as_ref().ok().copied().flatten();
    let violation = walked.err().map(|violation| Violation {
        events: violating_event(model, &recorder.records, &violation)
            .into_iter()
            .collect(),
        ..violation
    });
    Walked {
        lines,
        recorder,
        violation,
        stopped,
    }
}

/// Returns the event that violates a property: the one in the last step that shows the violation
/// according to the model, or else the last event.
fn violating_event<M: Model>(model: &M, records: &[Record], violation: &Violation) -> Option<u64> {
    let last = records.last()?;
    let mut step = records.iter().rev().take_while(|each| each.at == last.at);
    let shows = |record: &&Record| model.shows_violation(violation.property, record);
    Some(step.find(shows).unwrap_or(last).step)
}

fn follow<M: Model>(
    bounds: &Bounds,
    steps: &[Step],
    reporter: &mut EventReporter<'_, M>,
    lines: &mut Vec<String>,
) -> Result<Option<Step>, Violation> {
    let mut stopped = None;
    if bounds.start == Start::Linked {
        lines.push("all servers start and are linked".to_owned());
    }
    let mut state = root(bounds, reporter)?;
    for (number, step) in (1..).zip(steps) {
        if !state.enabled().contains(step) {
            stopped = Some(*step);
            break;
        }
        reporter.now = moment(number);
        lines.push(describe(reporter.model, &state, *step));
        if let Some(change) = change(*step) {
            let event = Event::Change { change: &change };
            reporter.report(&event)?;
        }
        state = state.apply(*step, reporter)?;
    }
    state.check_if_quiescent(reporter.model, &state.enabled())?;
    reporter.report(&Event::Over)?;
    Ok(stopped)
}

/// Returns the change of a plan that corresponds to a step, if there is one.
fn change(step: Step) -> Option<Change> {
    let host = |host: u8| Host(host.into());
    match step {
        Step::Start(id) => Some(Change::Start(host(id))),
        Step::Crash(id) => Some(Change::Kill(host(id), CrashMode::Fin)),
        Step::Break(wire) => Some(Change::Reset(Direction {
            from: host(wire.from),
            to: host(wire.to),
            both: true,
        })),
        Step::Dialled(_)
        | Step::Deliver(..)
        | Step::Cut(..)
        | Step::Tear(..)
        | Step::Tick(_)
        | Step::Say(_)
        | Step::Store(..) => None,
    }
}

fn line(item: Option<&Item>) -> String {
    match item {
        Some(Item::Line(line)) => format!("{:?}", String::from_utf8_lossy(line).trim_end()),
        Some(Item::Open) | None => "nothing".to_owned(),
    }
}

fn describe<M: Model>(model: &M, state: &State<M>, step: Step) -> String {
    let pipe = |wire, side: u8| {
        let found = state.find(wire).map(|at| &state.links[at]);
        found.map(|link| &link.pipes[usize::from(side)])
    };
    match step {
        Step::Dialled(wire) => {
            let up = state.live(wire.to).is_some();
            let outcome = if up { "connects" } else { "is refused" };
            format!(
                "server {}'s dial of server {} {outcome} ({wire})",
                wire.from, wire.to
            )
        }
        Step::Deliver(wire, side) => {
            let to = wire.host(side.into());
            let from = wire.host(1 - usize::from(side));
            let pipe = pipe(wire, side);
            let what = match pipe.and_then(|pipe| pipe.items.front()) {
                Some(Item::Open) => "accepts the connection".to_owned(),
                item @ Some(Item::Line(_)) => format!("receives {}", line(item)),
                None => match pipe.map(|pipe| pipe.tail) {
                    Some(Tail::Ending(Disconnect::Broken)) => "receives a reset".to_owned(),
                    Some(Tail::Ending(Disconnect::Finished) | Tail::Flowing | Tail::Over)
                    | None => "reads the end of the stream".to_owned(),
                },
            };
            format!("server {to} {what} from server {from} ({wire})")
        }
        Step::Cut(wire, side) => {
            let lost = pipe(wire, side).map_or(0, |pipe| pipe.items.len());
            let to = wire.host(side.into());
            format!("server {to} receives a reset, lines lost: {lost} ({wire})")
        }
        Step::Tear(wire, side) => {
            let torn = line(pipe(wire, side).and_then(|pipe| pipe.items.front()));
            let to = wire.host(side.into());
            format!(
                "server {to} receives all but the last byte of {torn}, then the end of the stream \
                 ({wire})"
            )
        }
        Step::Tick(host) => format!("server {host}'s clock advances to its next deadline"),
        Step::Say(host) => {
            let line = state.next_command(model, host);
            let line = String::from_utf8_lossy(&line);
            format!("a client sends server {host} {:?}", line.trim_end())
        }
        Step::Start(host) => format!("server {host} starts"),
        Step::Crash(host) => format!("server {host} is killed"),
        Step::Break(wire) => format!("the link {wire} breaks"),
        Step::Store(host, volume) => {
            let volume = volume_name(state.volumes(host), VolumeId(volume));
            format!("a record of server {host}'s volume {volume} becomes durable")
        }
    }
}
