//! The features that only some plans use. Each is drawn by itself, so that a sweep has plans which
//! dwell on one, and plans in which several meet.
//!
//! Three plans in four draw features, and about one in five has a given one:
//!
//! - posts: Sends with names, delays and timeouts. They take their names from each other, from
//!   timers and from background tasks.
//! - background tasks: Attempts that emit events, fail, ask for retries, crash, time out and are
//!   lost with their supervisor. Their type is resharded like any other.
//! - dates: Dated timers and schedules. Supervisors' clocks step by up to 3 s, and all servers may
//!   be down for two minutes before a date.
//! - maps: Changes and reads of two maps, and reads of events. The feed has a map too, which must
//!   be restored with its state.
//! - queries: Queries at random times, and one after each reply. At the end, a call blocks its key
//!   until a query gets past it. Then a slow query must get its result beside one that retries on
//!   the same connection (`no-starvation`).
//! - indexes: Searches with small pages, during the faults and at the end. Two of the three indexes
//!   are declared only when a search needs them.
//! - callers, submits: Calls with callers, who use the same idempotency keys, and with traces;
//!   calls whose result is fetched later.

use super::{exerciser, fields};
use crate::calendar::MAX_SKEW;
use crate::directive::{ClientCall, Directive};
use crate::generate::{add, any_host, moment, some};
use crate::grid::Note;
use crate::message::Lineage;
use crate::{MS, SECOND};
use chatroom_machine::Instant;
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Change, CrashMode, Plan, PlanError};
use chatroom_sim::random::Choice;

const POSTS: Note = Note::new("posts", 0..=1, 0);
/// How many background tasks may run at a time, or 0 for a plan without any.
const BACKGROUND_TASKS: Note = Note::new("jobs", 0..=64, 0);
const DATES: Note = Note::new("dates", 0..=1, 0);
const MAPS: Note = Note::new("maps", 0..=1, 0);
const QUERIES: Note = Note::new("queries", 0..=1, 0);
const INDEXES: Note = Note::new("indexes", 0..=1, 0);

/// How long all servers are down in an outage. It ends before the exerciser's distant dates.
const OUTAGE: u64 = 120 * SECOND;

#[derive(Clone, Copy)]
pub(super) struct Features {
    pub(super) posts: bool,
    /// The concurrency of background tasks, if there are any.
    pub(super) background_tasks: Option<u64>,
    pub(super) dates: bool,
    pub(super) maps: bool,
    pub(super) queries: bool,
    pub(super) indexes: bool,
    /// Whether entities have events. The model can't follow their numbers into a new grid.
    pub(super) events: bool,
}

impl Features {
    pub(super) fn of(plan: &Plan) -> Result<Self, PlanError> {
        Ok(Self {
            posts: POSTS.get(plan)? == 1,
            background_tasks: Some(BACKGROUND_TASKS.get(plan)?.into())
                .filter(|concurrency| *concurrency > 0),
            dates: DATES.get(plan)? == 1,
            maps: MAPS.get(plan)? == 1,
            queries: QUERIES.get(plan)? == 1,
            indexes: INDEXES.get(plan)? == 1,
            events: !Directive::all(plan).any(|step| step == Directive::Relocate),
        })
    }
}

/// Turns some features on, and adds what their clients do to `plan` and `calls`.
pub(super) fn add_features(plan: &mut Plan, calls: &mut Vec<ClientCall>, choice: Choice) {
    let rate = [0, 150, 150, 450][choice.on("rate").below(4) as usize];
    let has = |name| choice.on(name).chance(rate);
    for note in [POSTS, DATES, MAPS, QUERIES, INDEXES] {
        if has(note.name) {
            note.set(plan, 1);
        }
    }
    if has(BACKGROUND_TASKS.name) {
        BACKGROUND_TASKS.set(plan, choice.on("concurrency").between(1, 2));
    }
    if has(DATES.name) {
        add_clock_faults(plan, choice.on("clocks"));
    }
    if has(INDEXES.name) {
        for (index, key) in (0..).zip(["di", "ed", "flo", "gus"]) {
            let mut call = exerciser::call("step", 0, choice.on("keys").at(index));
            call.target.entity.key = key.into();
            calls.push(call.into());
        }
        for choice in some(choice.on("finds"), 4) {
            let find = fields::any_find(&exerciser::any_entity(choice).kind, choice);
            add(plan, choice, &Directive::Find(find));
        }
    }
    if choice.on("batches").chance(500) {
        add_batches(plan, choice.on("batches"));
    }
    for (index, made) in (0..).zip(calls) {
        let choice = choice.on("call").at(index);
        made.is_submitted = has("submits") && choice.on("submits").chance(500);
        if has("callers") {
            let caller = ["", "una", "zoë z"][choice.on("caller").below(3) as usize];
            let trace = choice.on("traced").chance(500).then(|| any_trace(choice));
            made.lineage = Lineage::new(caller, &trace.unwrap_or_default());
        }
    }
    if has(QUERIES.name) {
        for choice in some(choice.on("peeks"), 8) {
            let call = exerciser::call(exerciser::PEEK, 0, choice);
            add(plan, choice, &Directive::Call(call.into()));
        }
    }
}

/// Declares types free of I/O, perhaps takes that back for a while, and makes bursts of calls to single
/// entities, which fill their mailboxes.
fn add_batches(plan: &mut Plan, choice: Choice) {
    let declare = |kind: &str, io| Directive::Io {
        kind: kind.into(),
        io,
    };
    for kind in exerciser::KINDS {
        if choice.on(kind).chance(850) {
            declare(kind, false).add_to(plan, 0, Host(0));
        }
    }
    // Only a call that finds its entity idle runs early. Two at different servers do so on one state.
    for group in some(choice.on("pairs"), 8) {
        for index in 0..group.on("calls").between(1, 2) {
            let call = Directive::Call(exerciser::any_call(group, group.at(index), 0).into());
            let host = Host((any_host(plan, group).0 + index as u16) % plan.hosts);
            call.add_to(plan, moment(plan, group), host);
        }
    }
    for burst in some(choice.on("bursts"), 2) {
        let at = moment(plan, burst);
        for choice in (0..burst.on("calls").between(3, 8)).map(|index| burst.at(index)) {
            let call = Directive::Call(exerciser::any_call(burst, choice, 1).into());
            call.add_to(plan, at + choice.below(150) * MS, any_host(plan, choice));
        }
        if burst.on("deploys").chance(300) {
            let kind = exerciser::any_entity(burst).kind;
            let at = at + burst.on("deploy").below(60) * MS;
            declare(&kind, true).add_to(plan, at, Host(0));
            declare(&kind, false).add_to(
                plan,
                at + burst.on("undo").below(SECOND / MS) * MS,
                Host(0),
            );
        }
    }
}

pub(super) fn any_trace(choice: Choice) -> String {
    let [trace, span] = ["trace", "span"].map(|part| choice.on(part).bits() | 1);
    format!("00-{trace:032x}-{span:016x}-01")
}

/// Sets supervisors' clocks forwards and back, and may take all servers down for a while.
fn add_clock_faults(plan: &mut Plan, choice: Choice) {
    let most = MAX_SKEW / MS;
    for choice in some(choice.on("steps"), 4).filter(|_| choice.on("skews").chance(500)) {
        let skew = choice.between(0, 2 * most).cast_signed() - most.cast_signed();
        add(plan, choice, &Directive::Skew(skew * MS.cast_signed()));
    }
    if choice.on("outage").chance(300) {
        let at = moment(plan, choice).max(moment(plan, choice.on("later")));
        let begin = Instant::from_micros(at.saturating_sub(2 * MS));
        for host in (0..plan.hosts).map(Host) {
            plan.push(begin, Change::Kill(host, CrashMode::Fin));
            plan.push(Instant::from_micros(at), Change::Start(host));
        }
        Directive::Wait(OUTAGE).add_to(plan, begin.as_micros(), Host(0));
    }
}
