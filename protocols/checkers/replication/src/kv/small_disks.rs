//! A scenario in which clients fill equal small disks, overwrite and delete everything, and fill
//! them again. They pipeline requests at all servers, one of which crashes or loses power now and then.
//! In half of the runs, a store also keeps its changes for watches.
//! Before all that, other files fill the disks of the idle servers for a while.
//!
//! - `disk-space`: No disk fills up, no server exits, and growth ends in `full`.
//! - `usable`: Reads, deletes and new watches are never refused, and overwrites only soon after a fault. The
//!   second fill stores at least three quarters as much as the first.
//! - `durability`: A read sees the last acknowledged write, and accepted work is done in the end.
//! - `progress`: Each request gets a definite reply.

mod clients;

pub use clients::{Action, Dialect, Reply, Request, StoreCommands};

use super::Store;
use crate::paxos::Servers;
use chatroom_machine::{Duration, Instant};
use chatroom_sim::engine::{Engine, World};
use chatroom_sim::generate::Profile;
use chatroom_sim::observer::Violation;
use chatroom_sim::plan::{Plan, PlanError, fault};
use chatroom_sim::random::Choice;
use chatroom_sim::subject::{AnySubject, Judged, Subject};
use chatroom_sim::sweep::Verdict;
use chatroom_sim::trace::{Record, Recorder};
use chatroom_sim::waiver::{Cause, PROTOCOL};
use clients::{Checked, Clients, Inbox, violated};
use std::collections::{BTreeMap, BTreeSet};

/// The note with the capacity of each disk in bytes.
const NOTE: &str = "small-disks";
const END: Instant = Instant::from_micros(3_600_000_000);
const PAUSE: Duration = Duration::from_millis(300);
/// Long enough for servers to spread their leaders, after which idle ones write nothing.
const SETTLING: Duration = Duration::from_millis(6_000);
/// Long enough for servers to measure their disks.
const IDLE: Duration = Duration::from_millis(2_500);

/// Servers whose disks the scenario can fill.
pub trait Fillable: AnySubject {
    /// The notes that select these servers, and scale their writes down to 48,000 bytes. That is
    /// about the size of a slot, as 1 MiB is that of the largest value on real servers.
    const NOTES: [(&'static str, &'static str); 2];

    /// Runs the scenario on these servers.
    ///
    /// # Errors
    /// The plan is unsuitable for them.
    fn fill(&self, scenario: Scenario<'_>) -> Result<Filled, PlanError>;
}

/// The result of the scenario, with its trace if that was asked for.
pub type Filled = (Judged, Option<Recorder>);

impl Fillable for Servers<Store> {
    const NOTES: [(&'static str, &'static str); 2] =
        [("protocol", "kv"), ("snapshot-bytes", "192000")];

    fn fill(&self, scenario: Scenario<'_>) -> Result<Filled, PlanError> {
        let (world, _) = self.prepare(scenario.plan)?;
        Ok(scenario.run(&world, &StoreCommands("")))
    }
}

/// Gives one seed in twenty to the scenario, and the others to the servers' own plans.
#[derive(Clone, Copy, Debug)]
pub struct WithSmallDisks<S>(pub S);

impl<S: Fillable> WithSmallDisks<S> {
    /// Returns `None` if the plan is not one of the scenario.
    fn run(&self, plan: &Plan, detail: Detail<'_>) -> Option<Result<Filled, PlanError>> {
        let note = plan.notes.get(NOTE)?;
        let Ok(capacity @ 200_000..=10_000_000) = note.parse() else {
            let text = format!("note {NOTE} {note:?}: expected 200000 to 10000000");
            return Some(fault(0, text));
        };
        let scenario = Scenario {
            plan,
            capacity,
            detail,
        };
        Some(plan.check().and_then(|()| self.0.fill(scenario)))
    }
}

/// Returns the plan of the scenario, if the seed is one of its own.
fn scenario_plan<S: Fillable>(seed: u64) -> Option<Plan> {
    let choice = Choice::seed(seed).on(NOTE);
    if choice.below(20) != 14 {
        return None;
    }
    let hosts = if choice.on("alone").chance(200) { 1 } else { 3 };
    let mut plan = Plan::new(seed, hosts, END);
    // A server admits all requests of one read, so reads are scaled down too.
    plan.net.read = 4_096;
    let capacity = choice.on("bytes").between(900, 1_500) * 1_000;
    plan.notes.insert(NOTE.into(), capacity.to_string());
    let notes = S::NOTES.map(|(key, text)| (key.into(), text.into()));
    plan.notes.extend(notes);
    Some(plan)
}

impl<S: Fillable> AnySubject for WithSmallDisks<S> {
    fn plan(&self, seed: u64, profile: Profile) -> Plan {
        scenario_plan::<S>(seed).unwrap_or_else(|| self.0.plan(seed, profile))
    }

    fn seed_verdict(&self, seed: u64, profile: Profile) -> Result<Verdict, PlanError> {
        match scenario_plan::<S>(seed) {
            Some(plan) => self.verdict(&plan),
            None => self.0.seed_verdict(seed, profile),
        }
    }

    fn judge(&self, plan: &Plan) -> Result<Judged, PlanError> {
        let filled = self.run(plan, Detail::Hash);
        filled.map_or_else(|| self.0.judge(plan), |filled| Ok(filled?.0))
    }

    fn verdict(&self, plan: &Plan) -> Result<Verdict, PlanError> {
        let filled = self.run(plan, Detail::None);
        filled.map_or_else(|| self.0.verdict(plan), |filled| Ok(filled?.0.verdict))
    }

    fn record_with(
        &self,
        plan: &Plan,
        empty: Recorder,
    ) -> Result<(Recorder, Option<Violation>), PlanError> {
        let Some((judged, recorder)) = self.run(plan, Detail::Trace(&empty)).transpose()? else {
            return self.0.record_with(plan, empty);
        };
        Ok((recorder.unwrap_or_default(), judged.verdict.violation))
    }

    fn options(&self) -> String {
        self.0.options()
    }

    fn advice(&self, plan: &Plan) -> Vec<String> {
        let mut inner = plan.clone();
        inner.notes.remove(NOTE);
        self.0.advice(&inner)
    }

    fn log(&self, record: &Record) -> Option<String> {
        self.0.log(record)
    }
}

/// A run of the scenario that only lacks its servers.
#[derive(Clone, Copy, Debug)]
pub struct Scenario<'a> {
    /// Its plan, whose seed chooses the requests and faults.
    pub plan: &'a Plan,
    capacity: u64,
    detail: Detail<'a>,
}

/// What a run produces besides its verdict.
#[derive(Clone, Copy, Debug)]
enum Detail<'a> {
    None,
    Hash,
    /// A trace, in a copy of this empty recorder.
    Trace(&'a Recorder),
}

impl Scenario<'_> {
    /// Runs the scenario with clients that speak `dialect`.
    pub fn run<W: World>(self, world: &W, dialect: &dyn Dialect) -> Filled {
        let recorder = match self.detail {
            Detail::Trace(empty) => Some(empty.clone()),
            Detail::None | Detail::Hash => None,
        };
        let mut engine = Engine::new(world, self.plan, (recorder, Inbox::default()));
        if !matches!(self.detail, Detail::Hash) {
            engine = engine.without_hash();
        }
        let choice = Choice::seed(self.plan.seed).on(NOTE);
        let mut run = Run {
            clients: Clients::new(engine, dialect, self.plan.hosts, self.capacity, choice),
            capacity: self.capacity,
            depth: choice.on("depth").between(3, 24) as usize,
            largest: [2_000, 5_000, 12_000][choice.on("largest").below(3) as usize],
            defers: dialect.defers(),
            choice,
            keys: BTreeMap::new(),
            version: 0,
        };
        let result = run.check();
        let outcome = run.clients.engine.finish();
        let end = self.plan.phases.end;
        let is_cut_short = outcome.ended >= end && end < END;
        let mut violation = outcome.violation.or(result.err().filter(|_| !is_cut_short));
        if let Some(violation) = &mut violation {
            violation.events.extend(outcome.steps.checked_sub(1));
        }
        let mut sometimes = outcome.waivers;
        if is_cut_short {
            sometimes.waive(PROTOCOL, Cause::EARLY_END, end);
        } else if violation.is_none() {
            sometimes.hit("refilled small disks");
        }
        sometimes.activity = outcome.activity;
        let verdict = Verdict {
            violation,
            sometimes,
            events: outcome.steps,
            simulated: outcome.ended.as_micros(),
        };
        (Judged::new(verdict, outcome.hash), outcome.observer.0)
    }
}

struct Run<'a> {
    clients: Clients<'a>,
    capacity: u64,
    /// How many requests are in flight together.
    depth: usize,
    largest: u64,
    defers: bool,
    choice: Choice,
    /// The versions that each key may have, where `None` stands for no value.
    keys: BTreeMap<u64, BTreeSet<Option<u64>>>,
    version: u64,
}

impl Run<'_> {
    fn check(&mut self) -> Checked {
        self.fill_while_idle()?;
        let watched = vec![0; self.choice.on("watches").below(2) as usize];
        self.for_each(&watched, Action::Watch)?;
        let (first, stored, deferred) = self.fill()?;
        self.for_each(&watched, Action::Watch)?;
        let all = [&stored[..], &deferred].concat();
        self.overwrite(&stored)?;
        self.for_each(&stored, Action::Get)?;
        self.for_each(&stored, Action::Delete)?;
        self.await_work(&deferred)?;
        self.for_each(&deferred, Action::Delete)?;
        self.for_each(&all, Action::Get)?;
        let (second, stored, _) = self.fill()?;
        if second < first / 4 * 3 {
            let text = format!("the disks took {first} bytes, but only {second} after all deletes");
            return violated("usable", text);
        }
        self.for_each(&stored, Action::Get)
    }

    /// Checks that the first write is refused after other files have taken the space of idle servers.
    fn fill_while_idle(&mut self) -> Checked {
        self.clients.has_faults = false;
        self.for_each(&[0], Action::Put)?;
        self.for_each(&[0], Action::Delete)?;
        self.clients.wait(SETTLING)?;
        let taken = self
            .clients
            .take_space(self.choice.on("left").below(self.largest));
        self.clients.wait(IDLE)?;
        if self.send(&[0], |_| Action::Put)? != [false] {
            return violated("disk-space", "a write was admitted on full disks".into());
        }
        self.clients.return_space(&taken);
        self.clients.has_faults = true;
        self.clients.wait(IDLE)
    }

    fn size(&self, key: u64) -> u64 {
        self.choice.on("size").at(key).between(10, self.largest)
    }

    /// Sends a request for each key at once, and checks the replies. Returns which were not refused.
    fn send(&mut self, keys: &[u64], action: impl Fn(u64) -> Action) -> Checked<Vec<bool>> {
        self.version += 1;
        let request = |&key: &u64| Request {
            key,
            action: action(key),
            version: self.version,
            size: self.size(key) as usize,
        };
        let requests: Vec<_> = keys.iter().map(request).collect();
        let replies = self.clients.send(&requests)?;
        let mut accepted = Vec::new();
        for (Request { key, action, .. }, (reply, was_retried)) in requests.into_iter().zip(replies)
        {
            let versions = self.keys.entry(key).or_insert_with(|| [None].into());
            match (action, reply) {
                (Action::Get | Action::Delete | Action::Watch, Reply::Full) => {
                    return violated("usable", format!("{action:?} of key {key} got `full`"));
                }
                (Action::Get, Reply::Done(seen)) if !versions.contains(&seen) => {
                    let text = format!("key {key} has version {seen:?}: expected {versions:?}");
                    return violated("durability", text);
                }
                (Action::Get | Action::Watch, _) => {}
                (Action::Delete, _) => *versions = [None].into(),
                (_, Reply::Full) => versions.extend(was_retried.then_some(Some(self.version))),
                _ => *versions = [Some(self.version)].into(),
            }
            accepted.push(reply != Reply::Full);
        }
        Ok(accepted)
    }

    fn for_each(&mut self, keys: &[u64], action: Action) -> Checked {
        let mut batches = keys.chunks(self.depth);
        batches.try_for_each(|batch| self.send(batch, |_| action).map(drop))
    }

    /// Adds keys until that was refused several times. Returns how many bytes were accepted, the
    /// keys that are stored, and those that will be.
    fn fill(&mut self) -> Checked<(u64, Vec<u64>, Vec<u64>)> {
        let defers = self.defers;
        let action = |key| match key % 16 {
            7 if defers => Action::Submit,
            15 if defers => Action::PutLater,
            _ => Action::Put,
        };
        let mut bytes = 0;
        let mut stored = Vec::new();
        let mut deferred = Vec::new();
        let mut refusals = 0;
        while refusals < 6 {
            let next = self.keys.len() as u64;
            // A batch counts in full against the room that is left, so the last ones are short.
            let keys: Vec<_> = (next..).take((self.depth >> refusals).max(1)).collect();
            let accepted = self.send(&keys, action)?;
            for (&key, _) in keys.iter().zip(&accepted).filter(|(_, is_ok)| **is_ok) {
                bytes += self.size(key);
                if action(key) == Action::Put {
                    stored.push(key);
                } else {
                    deferred.push(key);
                }
            }
            if bytes > self.capacity {
                return violated("disk-space", format!("{bytes} bytes were accepted"));
            } else if accepted.contains(&false) {
                refusals += u32::from(self.clients.is_calm());
                self.clients.wait(PAUSE)?;
            }
        }
        Ok((bytes, stored, deferred))
    }

    /// Writes as much as a disk holds, without growing the data.
    fn overwrite(&mut self, keys: &[u64]) -> Checked {
        let mut bytes = 0;
        for batch in keys.chunks(self.depth).cycle() {
            if self.send(batch, |_| Action::Put)?.contains(&false) {
                if self.clients.is_calm() {
                    let text = format!("an overwrite got `full`, after {bytes} bytes of them");
                    return violated("usable", text);
                }
                self.clients.wait(PAUSE)?;
            }
            bytes += batch.iter().map(|key| self.size(*key)).sum::<u64>();
            if bytes > self.capacity {
                break;
            }
        }
        Ok(())
    }

    /// Checks that the work which was accepted for `keys` gets done, now that there is room.
    fn await_work(&mut self, keys: &[u64]) -> Checked {
        if !keys.is_empty() {
            // Work that lacks room is retried with a backoff of up to ten seconds.
            self.clients.wait(Duration::from_millis(12_000))?;
        }
        self.for_each(keys, Action::Get)
    }
}
