//! Shrinking: reduces a failing plan to a small one that fails in the same way.
//!
//! Plain delta debugging works here for two reasons. Any list of changes is a valid plan, and
//! random choices are keyed by their purpose, so removing a change does not affect the choices for
//! unrelated links and hosts. The shrinker first tries large cuts: whole kinds of faults, hosts, and
//! rounds of faults with their repairs. It then removes blocks of requests and of changes, halving
//! the block size down to one, simplifies the network settings, shortens the run and rounds the
//! times. It repeats these passes until none makes progress.
//!
//! A race defeats all that: without an earlier request, later messages miss the faults that they met.
//! While a plan is long, the shrinker therefore also tries large cuts with other seeds, in which the
//! same faults may hit another race.

mod meter;
mod parts;

pub(crate) use meter::Meter;

use crate::names::{Client, Host};
use crate::plan::{
    Change, Direction, HEAL_NET_NOTE, LOSES_DISKS_NOTE, Net, Plan, SPLIT_BATCHES_NOTE,
};
use crate::random::Choice;
use chatroom_machine::{Duration, Instant};
use parts::Parts;
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration as StdDuration, Instant as StdInstant};

/// A smaller plan may fail this much later than the original one.
const SLACK: Duration = Duration::from_millis(1_000);
/// A plan with more lines or requests than this is long.
const SHORT: usize = 30;
/// How many cuts in a row may be in vain before the shrinker keeps a plan's seed.
const RESEEDS: u64 = 400;

/// The limits of shrinking.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// The maximum number of runs.
    pub runs: u64,
    /// The time after which no new run is started.
    pub time: StdDuration,
}

impl Default for Budget {
    /// 20,000 runs, and a time that never runs out. [`shrink_plan`](crate::subject::shrink_plan)
    /// also stops after 10 million simulated events, unless you change both fields.
    fn default() -> Self {
        Self {
            runs: 20_000,
            time: StdDuration::from_secs(u32::MAX.into()),
        }
    }
}

/// The result of shrinking.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shrunk {
    /// The smallest failing plan found.
    pub plan: Plan,
    /// The number of plans that were run.
    pub runs: u64,
    /// Whether no smaller plan was left to try.
    pub minimal: bool,
}

/// Shrinks a failing plan while `fails` reports that it still fails in the same way.
///
/// `fails` is called with changed plans only, never with `plan` itself, and must be deterministic.
/// The result then depends on the plan alone, unless the time budget runs out.
pub fn shrink(plan: &Plan, budget: Budget, fails: &mut dyn FnMut(&Plan) -> bool) -> Shrunk {
    shrink_before(plan, plan.phases.end, budget, &|| false, fails)
}

/// Like [`shrink`], but first removes the changes after `failed_at` in a single run, and also stops
/// once `is_exhausted` says so.
pub(crate) fn shrink_before(
    plan: &Plan,
    failed_at: Instant,
    budget: Budget,
    is_exhausted: &dyn Fn() -> bool,
    fails: &mut dyn FnMut(&Plan) -> bool,
) -> Shrunk {
    let mut shrinker = Shrinker {
        best: plan.clone(),
        runs: 0,
        budget,
        begin: StdInstant::now(),
        passed: BTreeSet::new(),
        is_exhausted,
        fails,
    };
    shrinker.edit(|plan| plan.events.retain(|event| event.at <= failed_at));
    // Most candidates pass, and would run to the end.
    if failed_at + SLACK < plan.phases.end {
        shrinker.edit(|plan| plan.end_at(failed_at + SLACK));
    }
    // If runs are expensive, there may be only a few.
    shrinker.drop_blocks(Parts::requests, 1);
    // The size up to which other seeds are worth trying.
    let mut hopeful = usize::MAX;
    loop {
        let before = shrinker.best.clone();
        shrinker.drop_blocks(Parts::kinds, usize::MAX);
        shrinker.drop_hosts();
        while (SHORT + 1..hopeful).contains(&size(&shrinker.best)) {
            let long = size(&shrinker.best);
            shrinker.drop_blocks(Parts::rounds, 8);
            shrinker.drop_blocks(Parts::requests, 8);
            shrinker.drop_blocks(Parts::lines, 8);
            if size(&shrinker.best) >= long * 3 / 4 && !shrinker.reseed() {
                hopeful = size(&shrinker.best) * 3 / 4;
            }
        }
        shrinker.drop_blocks(Parts::rounds, usize::MAX);
        shrinker.drop_blocks(Parts::requests, usize::MAX);
        shrinker.drop_blocks(Parts::lines, usize::MAX);
        shrinker.heal_at_once();
        shrinker.simplify_net();
        // While the note has something to repair, correct servers may depend on it.
        if shrinker.best.repaired_net().is_none() {
            shrinker.edit(|plan| _ = plan.notes.remove(HEAL_NET_NOTE));
        }
        for key in [SPLIT_BATCHES_NOTE, LOSES_DISKS_NOTE] {
            shrinker.edit(|plan| _ = plan.notes.remove(key));
        }
        shrinker.shorten();
        shrinker.round_times();
        let spent = shrinker.is_spent();
        if spent || shrinker.best == before {
            return Shrunk {
                plan: shrinker.best,
                runs: shrinker.runs,
                minimal: !spent,
            };
        }
    }
}

struct Shrinker<'a> {
    best: Plan,
    runs: u64,
    budget: Budget,
    begin: StdInstant,
    /// The hashes of the plans that did not fail.
    passed: BTreeSet<u64>,
    is_exhausted: &'a dyn Fn() -> bool,
    fails: &'a mut dyn FnMut(&Plan) -> bool,
}

impl Shrinker<'_> {
    fn is_spent(&self) -> bool {
        self.runs >= self.budget.runs
            || self.begin.elapsed() >= self.budget.time
            || (self.is_exhausted)()
    }

    /// Keeps a changed, valid plan if it still fails. Returns whether the plan was kept.
    fn try_plan(&mut self, plan: Plan) -> bool {
        if plan == self.best || plan.check().is_err() {
            return false;
        }
        let mut hasher = DefaultHasher::new();
        plan.to_string().hash(&mut hasher);
        if self.passed.contains(&hasher.finish()) {
            return false;
        }
        self.runs += 1;
        let fails = (self.fails)(&plan);
        if fails {
            self.best = plan;
        } else {
            self.passed.insert(hasher.finish());
        }
        fails
    }

    fn edit(&mut self, edit: impl FnOnce(&mut Plan)) -> bool {
        // Copying a long plan for each remaining candidate would take seconds.
        if self.is_spent() {
            return false;
        }
        let mut plan = self.best.clone();
        edit(&mut plan);
        self.try_plan(plan)
    }

    /// Removes blocks of the plan's parts, the last ones first, as the end of a run matters least.
    /// The blocks get smaller until there would be more than `most`.
    fn drop_blocks(&mut self, parts_of: fn(&Plan) -> Parts, most: usize) {
        let mut parts = parts_of(&self.best);
        let mut size = parts.len();
        while size > 0 && parts.len() / size <= most {
            let mut end = parts.len();
            while end > 0 {
                let start = end.saturating_sub(size);
                if self.edit(|plan| parts.remove(start..end, plan)) {
                    parts = parts_of(&self.best);
                }
                end = start.min(parts.len());
            }
            size /= 2;
        }
    }

    /// Tries other seeds without a large part of the requests or faults. Returns whether one fails.
    fn reseed(&mut self) -> bool {
        let requests = Parts::requests(&self.best).len();
        // Few requests leave little to shift.
        let tries = RESEEDS.min(10 * requests as u64);
        let choice = Choice::seed(self.best.seed).on("shrinking");
        (0..tries).map(|index| choice.at(index)).any(|choice| {
            self.edit(|plan| {
                plan.seed = choice.on("seed").below(1_000_000);
                if choice.on("by key").chance(300) {
                    Parts::requests(plan).remove_alike(plan, choice.on("key"));
                }
                if Parts::requests(plan).len() > requests * 3 / 4 {
                    Parts::requests(plan).remove_third(plan, choice.on("requests"));
                }
                if choice.on("has fewer faults").chance(300) {
                    Parts::rounds(plan).remove_third(plan, choice.on("rounds"));
                }
            })
        })
    }

    /// Replaces the repairs of each round by one `heal`, which is a single line.
    fn heal_at_once(&mut self) {
        let mut round = Parts::rounds(&self.best).len();
        while let Some(next) = round.checked_sub(1) {
            let rounds = Parts::rounds(&self.best);
            self.edit(|plan| rounds.heal(next, plan));
            round = next;
        }
    }

    /// Tries to remove each host, renumbering the hosts after it.
    fn drop_hosts(&mut self) {
        for host in (0..self.best.hosts).rev() {
            self.edit(|plan| without_host(plan, Host(host)));
        }
    }

    fn simplify_net(&mut self) {
        let plain = Net {
            jitter: Duration::ZERO,
            client_jitter: Duration::ZERO,
            ..Net::default()
        };
        if self.edit(|plan| plan.net = plain) {
            return;
        }
        let settings: [fn(&mut Net, &Net); 10] = [
            |net, plain| net.split = plain.split,
            |net, plain| net.short_write = plain.short_write,
            |net, plain| net.jitter = plain.jitter,
            |net, plain| net.latency = plain.latency,
            |net, plain| net.client_jitter = plain.client_jitter,
            |net, plain| net.client_latency = plain.client_latency,
            |net, plain| net.timer_late = plain.timer_late,
            |net, plain| net.buffer = plain.buffer,
            |net, plain| net.read = plain.read,
            |net, plain| (net.resend, net.backlog) = (plain.resend, plain.backlog),
        ];
        for set in settings {
            self.edit(|plan| set(&mut plan.net, &plain));
        }
    }

    /// Ends the run earlier: halves the time between the last change and the end, as often as the
    /// plan still fails.
    fn shorten(&mut self) {
        loop {
            let last = self.best.events.iter().map(|event| event.at).max();
            let last = last.unwrap_or(Instant::ZERO);
            let end = self.best.phases.end;
            let half = last + Duration::from_micros(end.since(last).as_micros() / 2);
            if !self.edit(|plan| plan.end_at(half)) {
                break;
            }
        }
    }

    /// Rounds times to seconds, tenths, hundredths or milliseconds, whichever is the coarsest that
    /// still fails.
    fn round_times(&mut self) {
        for unit in [1_000_000, 100_000, 10_000, 1_000] {
            self.edit(|plan| {
                for event in &mut plan.events {
                    event.at = round(event.at, unit);
                }
            });
        }
        for index in 0..self.best.events.len().min(200) {
            for unit in [1_000_000, 100_000, 10_000, 1_000] {
                let at = round(self.best.events[index].at, unit);
                if at == self.best.events[index].at {
                    break;
                }
                if self.edit(|plan| plan.events[index].at = at) {
                    break;
                }
            }
        }
    }
}

/// Returns the number of a plan's lines, or of its requests if those are more.
fn size(plan: &Plan) -> usize {
    plan.events.len().max(Parts::requests(plan).len())
}

fn round(at: Instant, unit: u64) -> Instant {
    Instant::from_micros(at.as_micros() / unit * unit)
}

fn without_host(plan: &mut Plan, gone: Host) {
    plan.hosts -= 1;
    plan.events
        .retain(|event| !event.change.hosts().contains(&Some(gone)));
    let host = |host: &mut Host| {
        if *host > gone {
            host.0 -= 1;
        }
    };
    let direction = |direction: &mut Direction| {
        host(&mut direction.from);
        host(&mut direction.to);
    };
    let client = |client: &mut Client| host(&mut client.host);
    for event in &mut plan.events {
        match &mut event.change {
            Change::Start(each)
            | Change::Kill(each, _)
            | Change::Pause(each)
            | Change::Resume(each)
            | Change::Stop(each)
            | Change::Jump(each, _)
            | Change::Drift(each, _)
            | Change::ExhaustDescriptors(each, _)
            | Change::Disk(each, _) => host(each),
            Change::Resize(each, servers) => {
                host(each);
                *servers -= u16::from(gone.0 < *servers);
            }
            Change::Cut(each)
            | Change::Mend(each)
            | Change::Clog(each)
            | Change::Unclog(each)
            | Change::Lag(each, _)
            | Change::Connects(each, _)
            | Change::Reset(each)
            | Change::HalfOpen(each)
            | Change::Damage(each, _)
            | Change::Message(each, _)
            | Change::Buffer(each, _) => direction(each),
            Change::Open(each, _)
            | Change::Say(each, _)
            | Change::Finish(each)
            | Change::Leave(each)
            | Change::StopReading(each, _) => client(each),
            Change::Heal => {}
        }
    }
}
