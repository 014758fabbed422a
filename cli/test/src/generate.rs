//! Generates plans, which list the calls and faults of one run.

use crate::directive::{Directive, Span};
use crate::effect::BACKGROUND_TASK_TYPE;
use crate::grid::{FAILURES, REPEATS, SHARDS, SLOW};
use crate::{DAY, HOUR, MS, SECOND};
use chatroom_core::MASTERS;
use chatroom_machine::{Duration, Instant, ListenerId};
use chatroom_sim::generate::{Commands, FaultModel, PlanBuilder, Profile, Shares, generate_for};
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Change, CrashMode, Direction, DiskFault, Plan};
use chatroom_sim::random::Choice;

/// A run ends as soon as its entities are at rest, so a plan's end only has to be late enough.
const END: Instant = Instant::from_micros(24 * HOUR);

/// A workload without requests, with which the simulator's generator yields only faults.
struct OnlyFaults;

impl Commands for OnlyFaults {
    const NAME: &'static str = "entities";
    const LISTENER: ListenerId = MASTERS;
    const SHARES: Shares = Shares::LONG_RUNS;

    fn faults(&self) -> FaultModel {
        FaultModel {
            early_faults: false,
            has_volumes: true,
            lost_disks: 1,
            ..FaultModel::default()
        }
    }

    fn burst(&self, _: u8, _: Choice, _: u64) -> Vec<u8> {
        Vec::new()
    }

    fn add_requests(&self, _: &mut PlanBuilder<'_, Self>, _: Host) {}

    fn add_final_requests(&self, _: &mut PlanBuilder<'_, Self>, _: Host) {}
}

/// Returns a plan with all faults of `profile`, except for corruption.
pub(crate) fn dense_faults(seed: u64, profile: Profile) -> Plan {
    // With four servers, each shard has one without a replica.
    let hosts = 3 + u16::from(Choice::seed(seed).on("hosts").chance(250));
    // The clients react to replies by themselves, so there is no trial run.
    let mut plan = generate_for(hosts, seed, profile, |_, _, _| OnlyFaults).plan;
    plan.events.retain(|event| {
        let corrupts = matches!(
            event.change,
            Change::Damage(..)
                | Change::Disk(
                    _,
                    DiskFault::Flip(_) | DiskFault::CutFile(_) | DiskFault::LoseFile(_)
                )
        );
        event.change.client().is_none() && !corrupts
    });
    plan.phases.end = END;
    plan
}

/// Returns a short plan with a few faults. An application sees faults only as delays and repeated
/// runs, so more of them would cost time and find nothing more.
pub(crate) fn sparse_faults(seed: u64) -> Plan {
    let choice = Choice::seed(seed).on("faults");
    let hosts = if choice.on("hosts").chance(400) { 3 } else { 1 };
    let mut plan = Plan::new(seed, hosts, END);
    let phases = &mut plan.phases;
    [phases.warm_up, phases.trouble, phases.heal] =
        [500 * MS, 3 * SECOND, 3 * SECOND].map(Instant::from_micros);
    for choice in some(choice, 3) {
        let host = any_host(&plan, choice);
        let at = Instant::from_micros(moment(&plan, choice));
        let others = (0..hosts).map(Host).filter(|other| *other != host);
        let links = others.map(|to| Direction {
            from: host,
            to,
            both: true,
        });
        let faults = match choice.on("kind").below(4) {
            0 => vec![(Change::Kill(host, CrashMode::Fin), Change::Start(host))],
            1 => vec![(Change::Disk(host, DiskFault::PowerCut), Change::Start(host))],
            2 => vec![(Change::Pause(host), Change::Resume(host))],
            _ => links
                .map(|link| (Change::Cut(link), Change::Mend(link)))
                .collect(),
        };
        let end = at + Duration::from_millis(choice.on("length").between(10, 1_500));
        for (fault, repair) in faults {
            plan.push(at, fault);
            plan.push(end.min(plan.phases.heal), repair);
        }
    }
    for choice in some(choice.on("waits"), 3) {
        let longest = [2, 20, 120, 3_600][choice.on("scale").below(4) as usize];
        add(
            &mut plan,
            choice,
            &Directive::Wait(choice.between(1, longest) * SECOND),
        );
    }
    plan
}

/// Lets long times pass between the calls, in every other plan. Most end at a timer, since a call
/// just before or after one is the likeliest to find a bug.
pub(crate) fn add_pauses(plan: &mut Plan) {
    let choice = Choice::seed(plan.seed).on("pauses");
    if choice.chance(500) {
        return;
    }
    for choice in (0..choice.on("count").between(1, 3)).map(|index| choice.at(index)) {
        let span = if choice.on("timer").chance(650) {
            let lead = choice.on("lead").below(2_000) * MS;
            Span::Timer {
                index: choice.on("index").below(100) as usize,
                lead: if choice.on("before").chance(400) {
                    lead
                } else {
                    0
                },
            }
        } else {
            let longest = [HOUR, DAY, 7 * DAY, 45 * DAY][choice.on("scale").below(4) as usize];
            Span::Time(choice.between(1, longest / SECOND) * SECOND)
        };
        add(plan, choice, &Directive::Pass(span));
    }
    plan.events.sort_by_key(|event| event.at);
}

/// Adds `calls`, which may include waits and sessions, in their order, and the faults that are specific to the entity types `kinds`.
pub(crate) fn add_workload(plan: &mut Plan, kinds: &[String], calls: Vec<Directive>) {
    let choice = Choice::seed(plan.seed).on("workload");
    SHARDS.set(plan, 1 + u64::from(choice.on("shards").chance(300)));
    for (note, rates) in [(REPEATS, [0, 200, 500]), (SLOW, [0, 100, 300])] {
        note.set(plan, rates[choice.on(note.name).below(3) as usize]);
    }
    if kinds
        .iter()
        .any(|kind| kind.starts_with(BACKGROUND_TASK_TYPE))
    {
        FAILURES.set(
            plan,
            [0, 50, 200][choice.on(FAILURES.name).below(3) as usize],
        );
    }
    // Calls of one burst overlap, and queue up in mailboxes.
    let bursts = choice.on("bursts").between(1, 2 * calls.len() as u64 + 1);
    let burst = |index| choice.on("burst").at(choice.at(index).below(bursts));
    let mut times: Vec<_> = (0..calls.len() as u64)
        .map(|index| moment(plan, burst(index)))
        .collect();
    times.sort_unstable();
    for (index, (at, call)) in (0..).zip(times.into_iter().zip(calls)) {
        let host = any_host(plan, choice.at(index));
        call.add_to(plan, at, host);
    }
    for choice in some(choice.on("disconnects"), 2) {
        add(
            plan,
            choice,
            &Directive::Disconnect(choice.between(1, 1_500) * MS),
        );
    }
    if choice.on("reshards").chance(400) {
        for choice in some(choice.on("reshard"), 2) {
            if let Some(kind) = choice.on("kind").pick(kinds).cloned() {
                let shards = choice.between(1, 3) as u16;
                add(plan, choice, &Directive::Reshard { kind, shards });
            }
        }
    }
    plan.events.sort_by_key(|event| event.at);
}

/// Draws up to `most` independent choices.
pub(crate) fn some(choice: Choice, most: u64) -> impl Iterator<Item = Choice> {
    (0..choice.on("count").between(0, most)).map(move |index| choice.at(index))
}

pub(crate) fn add(plan: &mut Plan, choice: Choice, directive: &Directive) {
    let at = moment(plan, choice);
    let host = any_host(plan, choice);
    directive.add_to(plan, at, host);
}

pub(crate) fn any_host(plan: &Plan, choice: Choice) -> Host {
    Host(choice.on("host").below(plan.hosts.into()) as u16)
}

pub(crate) fn moment(plan: &Plan, choice: Choice) -> u64 {
    let first = plan.phases.warm_up.as_micros() / 2;
    let last = plan.phases.heal.as_micros();
    choice.on("at").between(first, last) / MS * MS
}
