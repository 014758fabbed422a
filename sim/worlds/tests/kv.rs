//! The replicated key-value store on the simulator: its histories are linearizable, and a read that
//! breaks this is caught.

use chatroom_machine::Duration;
use chatroom_paxos::{Answer, Origin, Reply, Request, StateMachine};
use chatroom_sim::generate::Profile;
use chatroom_sim::plan::Plan;
use chatroom_sim::random::Choice;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::subject::{judge, run_seed};
use chatroom_worlds::kv::{
    Call, Judge, LEASE, LINEARIZABLE, ONCE, Operation, Store, Verdict, WATCH, check_linearizable,
};
use chatroom_worlds::paxos::{Defect, Servers, Service};
use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};
use std::fs;

#[test]
fn every_history_is_linearizable() {
    let mut sometimes = Sometimes::new();
    for profile in Profile::ALL {
        for seed in 0..45 {
            let judged = run_seed(&Servers::<Store>::new(None), seed, profile);
            assert_eq!(judged.verdict.violation, None, "{profile} {seed}");
            sometimes.merge(&judged.verdict.sometimes);
        }
    }
    assert_eq!(sometimes.missing(), [""; 0]);
    assert_eq!(sometimes.get("a history too long to judge"), 0);
}

#[test]
fn stale_reads_break_linearizability() {
    for defect in [Defect::ReadLocally, Defect::LeaseTrusted] {
        let path = format!("{}/tests/kv/{defect}.plan", env!("CARGO_MANIFEST_DIR"));
        let plan = Plan::parse(&fs::read(path).expect("it is there")).expect("it is a plan");
        let broken = judge(&Servers::<Store>::new(Some(defect)), &plan).expect("it is in bounds");
        let broken = broken.verdict.violation.map(|violation| violation.property);
        assert_eq!(broken, Some(LINEARIZABLE), "{defect}");
        let sound = judge(&Servers::<Store>::new(None), &plan).expect("it is in bounds");
        assert_eq!(sound.verdict.violation, None, "{defect}");
    }
}

/// A store with one of the following flaws.
#[derive(Clone, Debug, Default, Hash)]
struct Flawed<const FLAW: u8>(Store);

/// It applies a command each time that it is repeated in a session.
const FORGETFUL: u8 = 0;
/// Its leases last a tenth of their time.
const HASTY: u8 = 1;
/// It answers `watch` from the next revision.
const SKIPPING: u8 = 2;

impl<const FLAW: u8> StateMachine for Flawed<FLAW> {
    const WORD: &'static str = Store::WORD;
    const WATCH_ARGUMENTS: bool = true;

    fn parse(line: &str, max_len: usize) -> Result<Request<'_>, String> {
        Store::parse(line, max_len)
    }

    fn apply(&mut self, origin: Origin, command: &str) -> Reply {
        match command.strip_prefix('@').map(|it| it.splitn(3, ' ')) {
            Some(mut words) if FLAW == FORGETFUL => self
                .0
                .apply(origin, &format!("={}", words.nth(2).unwrap_or(""))),
            _ => self.0.apply(origin, command),
        }
    }

    fn read(&self, query: &str) -> Answer {
        match query
            .strip_prefix("watch ")
            .map(|it| it.trim().parse::<u64>())
        {
            Some(Ok(after)) if FLAW == SKIPPING => self.0.read(&format!("watch {}", after + 1)),
            _ => self.0.read(query),
        }
    }

    fn timers(&self) -> impl DoubleEndedIterator<Item = (u64, Duration)> {
        let divisor = if FLAW == HASTY { 10 } else { 1 };
        { self.0.timers() }
            .map(move |(timer, after)| (timer, Duration::from_micros(after.as_micros() / divisor)))
    }

    fn timer_command(timer: u64) -> Vec<u8> {
        Store::timer_command(timer)
    }

    fn apply_bytes(&mut self, origin: Origin, command: &[u8]) -> Reply {
        match str::from_utf8(command) {
            Ok(command) => self.apply(origin, command),
            Err(_) => self.0.apply_bytes(origin, command),
        }
    }

    fn shared(&self, from: u64, to: u64) -> &[u8] {
        self.0.shared(from, to)
    }

    fn snapshot(&self, text: &mut String) {
        self.0.snapshot(text);
    }

    fn restore(snapshot: &str) -> Option<Self> {
        Store::restore(snapshot).map(Self)
    }
}

impl<const FLAW: u8> Service for Flawed<FLAW> {
    type Judge = Judge;

    const OPTIONS: &'static str = "";

    fn plan(seed: u64, profile: Profile) -> Plan {
        Store::plan(seed, profile)
    }

    fn judge(plan: &Plan) -> Judge {
        Judge::new(plan)
    }

    fn sometimes(judge: &mut Judge) -> Sometimes {
        judge.sometimes()
    }
}

/// Returns the first property that a store with this flaw violates.
fn caught<const FLAW: u8>(profile: Profile) -> Option<&'static str> {
    let servers = Servers::<Flawed<FLAW>>::new(None);
    let violation = |seed| run_seed(&servers, seed, profile).verdict.violation;
    (0..20).find_map(violation).map(|found| found.property)
}

#[test]
fn command_applied_again_in_its_session_is_caught() {
    assert_eq!(caught::<FORGETFUL>(Profile::Chaos), Some(ONCE));
}

#[test]
fn lease_that_ends_early_is_caught() {
    assert_eq!(caught::<HASTY>(Profile::Calm), Some(LEASE));
}

#[test]
fn skipped_revision_is_caught() {
    assert_eq!(caught::<SKIPPING>(Profile::Chaos), Some(WATCH));
}

/// One key of the store, executed by one client at a time.
#[derive(Clone, Default)]
struct Key(Option<String>);

impl SequentialSpec for Key {
    type Op = Operation;
    type Ret = String;

    fn invoke(&mut self, operation: &Operation) -> String {
        let known = match operation {
            Operation::Get => {
                let known = self.0.as_ref().map(|value| format!("value {value}"));
                return known.unwrap_or_else(|| "none".to_owned());
            }
            Operation::Put(value) => {
                self.0 = Some(value.clone());
                true
            }
            Operation::Delete => {
                return if self.0.take().is_some() {
                    "ok"
                } else {
                    "none"
                }
                .into();
            }
            Operation::Cas(old, new) => {
                let fits = self.0 == *old;
                if fits {
                    self.0 = Some(new.clone());
                }
                fits
            }
        };
        if known { "ok" } else { "differs" }.to_owned()
    }
}

/// Draws a history of three clients, each with one operation at a time, and has both checkers judge
/// it.
fn judge_by_both(choice: Choice) -> [bool; 2] {
    let (mut key, mut tester) = (Key::default(), LinearizabilityTester::new(Key::default()));
    let mut calls: Vec<Call> = Vec::new();
    // The operation of each client, and its answer once it took effect.
    let mut open: [Option<(usize, Option<String>)>; 3] = [const { None }; 3];
    for step in 0..choice.on("steps").between(6, 22) {
        let choice = choice.at(step);
        let client = choice.on("client").below(3) as usize;
        let Some((index, answer)) = open[client].take() else {
            let value = |name| choice.on(name).below(2).to_string();
            let operation = match choice.on("what").below(6) {
                0 | 1 => Operation::Get,
                2 | 3 => Operation::Put(value("new")),
                4 => Operation::Cas(Some(value("old")), value("new")),
                _ => Operation::Delete,
            };
            tester
                .on_invoke(client, operation.clone())
                .expect("it is idle");
            let at_once = choice.on("at-once").chance(500);
            open[client] = Some((calls.len(), at_once.then(|| key.invoke(&operation))));
            let (called, returned) = (step, None);
            calls.push(Call {
                operation,
                called,
                returned,
            });
            continue;
        };
        let mut answer = answer.unwrap_or_else(|| key.invoke(&calls[index].operation));
        if choice.on("stale").chance(150) {
            answer = Key::default().invoke(&calls[index].operation);
        }
        calls[index].returned = Some((step, answer.clone()));
        tester.on_return(client, answer).expect("it was called");
    }
    [
        check_linearizable(&calls) == Verdict::Linearizable,
        tester.is_consistent(),
    ]
}

#[test]
fn linearizability_checker_agrees_with_stateright() {
    let mut counts = [0; 2];
    for seed in 0..4_000 {
        let [ours, theirs] = judge_by_both(Choice::seed(seed));
        assert_eq!(ours, theirs, "seed {seed}");
        counts[usize::from(ours)] += 1;
    }
    assert!(counts.iter().all(|count| *count > 500), "{counts:?}");
}
