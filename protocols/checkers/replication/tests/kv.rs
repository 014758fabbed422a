//! The replicated key-value store on the simulator: its histories are linearizable, and the bugs
//! injected into the store are caught.

use chatroom_core::ErrorCode;
use chatroom_machine::Duration;
use chatroom_paxos::{Answer, Origin, Reply, Request, StateMachine};
use chatroom_replication_checker::kv::{
    Call, EXPIRY, FENCING, Judge, LEASE, LINEARIZABLE, ONCE, Operation, REPLY, Store, UNIQUE,
    Verdict, WATCH, check_linearizable,
};
use chatroom_replication_checker::paxos::{Servers, Service};
use chatroom_sim::generate::{Draft, Profile};
use chatroom_sim::linearizability::UNDECIDED;
use chatroom_sim::plan::Plan;
use chatroom_sim::random::Choice;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::subject::{AnySubject, run_seed, sweep_seed};
use chatroom_store::replica::escape::to_text;
use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

#[test]
#[ignore = "slow: a large sweep"]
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
    assert_eq!(sometimes.get(UNDECIDED), 0);
}

/// Only about one plan in ten restores a backup, and other crashes interrupt most of those.
#[test]
#[ignore = "slow: 40 runs"]
fn restored_stores_are_linearizable() {
    let restores = |seed: &u64| {
        let plan = chatroom_replication_checker::kv::generate(*seed, Profile::Swarm).plan;
        plan.to_string().contains(r#""restore\n""#)
    };
    let mut restored = 0;
    for seed in (0..).filter(restores).take(40) {
        let verdict = run_seed(&Servers::<Store>::new(None), seed, Profile::Swarm).verdict;
        assert_eq!(verdict.violation, None, "seed {seed}");
        restored += verdict.sometimes.get("restored a backup");
    }
    assert!(restored > 0);
}

/// A store with one of the following injected bugs.
#[derive(Clone, Debug, Default, Hash)]
struct Flawed<const FLAW: u8>(Store);

/// It applies a command each time that it is repeated in a session.
const FORGETFUL: u8 = 0;
/// Its leases last half of their time.
const HASTY: u8 = 1;
/// It answers `watch` from the next revision.
const SKIPPING: u8 = 2;
/// Its leases last five times as long.
const SLUGGISH: u8 = 3;
/// Its ids count from 0 in every history.
const REUSING: u8 = 4;
/// After a restore, its ids depend only on the backup.
const REUSING_AFTER_RESTORE: u8 = 5;
/// It does not reply to `session`.
const MUTE: u8 = 6;
/// It replies twice to `session`.
const ECHOING: u8 = 7;
/// It ignores the condition `rev`.
const UNFENCED: u8 = 8;
/// A key with a time to live lasts a quarter of it.
const SHORT_LIVED: u8 = 9;

impl<const FLAW: u8> StateMachine for Flawed<FLAW> {
    const WORD: &'static str = Store::WORD;
    const WATCH_ARGUMENTS: bool = true;
    const ISSUES_IDS: bool = FLAW != REUSING;

    fn set_first_id(&mut self, first_id: u64) {
        self.0.set_first_id(first_id);
    }

    fn set_rules_version(&mut self, version: u32) {
        self.0.set_rules_version(version);
    }

    fn error_code(reason: &str) -> ErrorCode {
        Store::error_code(reason)
    }

    fn parse(line: &[u8], max_len: usize) -> Result<Request<'_>, String> {
        let text = to_text(line);
        let altered = match text.split_once(" put ") {
            Some((head, write)) if FLAW == UNFENCED && head.starts_with("commit rev ") => {
                format!("commit put {write}")
            }
            _ if FLAW == SHORT_LIVED => text.replace("ttl 400 ", "ttl 100 "),
            _ => return Store::parse(line, max_len),
        };
        Store::parse(altered.as_bytes(), max_len).map(Request::into_owned)
    }

    fn apply(&mut self, origin: Origin, bytes: &[u8]) -> Reply {
        let command = to_text(bytes);
        if FLAW == REUSING_AFTER_RESTORE && command.contains(" end ") {
            self.0.set_first_id(0);
        }
        let is_refused = || {
            let reply = self.0.clone().apply(origin, bytes);
            matches!(reply, Reply::Client(line) if line.starts_with("error"))
        };
        match command.strip_prefix('@').map(|rest| rest.splitn(3, ' ')) {
            Some(mut words) if FLAW == FORGETFUL && !is_refused() => self.0.apply(
                origin,
                format!("={}", words.nth(2).unwrap_or("")).as_bytes(),
            ),
            _ => match self.0.apply(origin, bytes) {
                _ if FLAW == MUTE && command == "session" => Reply::None,
                Reply::Client(line) if FLAW == ECHOING && command == "session" => {
                    Reply::Client(format!("{line}\n{line}").into())
                }
                reply @ (Reply::None
                | Reply::Client(_)
                | Reply::AllClients(_)
                | Reply::Delivered) => reply,
            },
        }
    }

    fn read(&self, query: &str) -> Answer {
        match query
            .strip_prefix("watch ")
            .map(|number| number.trim().parse::<u64>())
        {
            Some(Ok(after)) if FLAW == SKIPPING => self.0.read(&format!("watch {}", after + 1)),
            _ => self.0.read(query),
        }
    }

    fn timers(&self) -> impl DoubleEndedIterator<Item = (u64, Duration)> {
        let percent = match FLAW {
            HASTY => 50,
            SLUGGISH => 500,
            _ => 100,
        };
        self.0.timers().map(move |(timer, after)| {
            (
                timer,
                Duration::from_micros(after.as_micros() * percent / 100),
            )
        })
    }

    fn timer_command(timer: u64) -> Vec<u8> {
        Store::timer_command(timer)
    }

    fn shared(&self, from: u64, to: u64) -> &[u8] {
        self.0.shared(from, to)
    }

    fn write_snapshot(&self, from: &mut Vec<u8>, end: usize, out: &mut Vec<u8>) -> bool {
        self.0.write_snapshot(from, end, out)
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        Store::restore(snapshot).map(Self)
    }
}

impl<const FLAW: u8> Service for Flawed<FLAW> {
    type Judge = Judge;

    const OPTIONS: &'static str = "";

    fn draft(seed: u64, profile: Profile) -> Draft<'static> {
        Store::draft(seed, profile)
    }

    fn judge(plan: &Plan) -> Judge {
        Judge::new(plan)
    }

    fn sometimes(checker: &mut Judge) -> Sometimes {
        checker.sometimes()
    }
}

/// Returns the properties that a store with this injected bug violates, seed by seed.
fn violated<const FLAW: u8>(profile: Profile, seeds: u64) -> impl Iterator<Item = &'static str> {
    let servers = Servers::<Flawed<FLAW>>::new(None);
    let violation = move |seed| run_seed(&servers, seed, profile).verdict.violation;
    (0..seeds).filter_map(violation).map(|found| found.property)
}

fn caught<const FLAW: u8>(profile: Profile) -> Option<&'static str> {
    violated::<FLAW>(profile, 200).next()
}

#[test]
fn command_applied_again_in_its_session_is_caught() {
    let property = caught::<FORGETFUL>(Profile::Chaos);
    assert!([Some(ONCE), Some(LINEARIZABLE)].contains(&property));
}

#[test]
#[ignore = "slow: few plans violate the rarer property"]
fn command_applied_again_violates_both_properties() {
    // A repeated `put` gets the same reply, so only its second effect shows.
    for expected in [ONCE, LINEARIZABLE] {
        assert!(
            violated::<FORGETFUL>(Profile::Chaos, 1000).any(|property| property == expected),
            "{expected}"
        );
    }
}

#[test]
fn lease_that_ends_early_is_caught() {
    assert_eq!(caught::<HASTY>(Profile::Calm), Some(LEASE));
    assert_eq!(caught::<SHORT_LIVED>(Profile::Calm), Some(LEASE));
}

#[test]
fn write_with_a_stale_revision_is_caught() {
    assert_eq!(caught::<UNFENCED>(Profile::Calm), Some(FENCING));
}

#[test]
fn lease_that_ends_late_is_caught() {
    assert_eq!(caught::<SLUGGISH>(Profile::Calm), Some(EXPIRY));
}

#[test]
fn reused_ids_are_caught() {
    assert_eq!(caught::<REUSING>(Profile::Swarm), Some(UNIQUE));
    // This bug needs two restores, which seldom complete amid other crashes.
    let servers = Servers::<Flawed<REUSING_AFTER_RESTORE>>::new(None);
    let restores_twice = |seed: &u64| {
        let plan = chatroom_replication_checker::kv::generate(*seed, Profile::Swarm)
            .plan
            .to_string();
        plan.matches(r#""restore\n""#).count() == 2 && !plan.contains(" kill ")
    };
    let violation = |seed| run_seed(&servers, seed, Profile::Swarm).verdict.violation;
    let mut found = (0..10_000).filter(restores_twice).filter_map(violation);
    assert!(found.any(|violation| violation.property == UNIQUE));
}

#[test]
fn missing_and_surplus_replies_are_caught() {
    assert_eq!(caught::<MUTE>(Profile::Calm), Some(REPLY));
    assert_eq!(caught::<ECHOING>(Profile::Calm), Some(REPLY));
}

#[test]
fn skipped_revision_is_caught() {
    assert_eq!(caught::<SKIPPING>(Profile::Chaos), Some(WATCH));
}

#[test]
fn written_plans_are_judged_or_waived() {
    for (writes, reads, is_judged) in [
        (r"put tea 2%0a\n", "get tea", true),
        (r"session\n", r"@1 1 put tea 2\n@1 1 get tea", true),
        (r"put tea two coins\n", "get tea", false),
        (r"put t%65a 2\n", "get tea", false),
        (r"txn put tea 2\n", "get tea", false),
        (r"put tea 2\ncad tea 2\n", "get tea", false),
        (
            r"put fence 2\nstat fence\ndelete fence\n",
            "stat fence",
            false,
        ),
        (r"revision\n", "wait 10 watch 0", false),
        ("9-put tea 2", "get tea", false),
    ] {
        let text = format!(
            "chatroom-plan 1\nseed 7\nhosts 1\nend 9000000\nat 0 start 0\n\
             at 1000000 open 0/0 1\nat 1001000 say 0/0 \"{writes}\"\n\
             at 2000000 open 0/1 1\nat 2001000 say 0/1 \"{reads}\\n\"\n"
        );
        let plan = Plan::parse(text.as_bytes()).unwrap();
        let verdict = Servers::<Store>::new(None).verdict(&plan).unwrap();
        assert_eq!(verdict.violation, None, "{writes}");
        let mut waivers = verdict.sometimes.waivers();
        let is_waived = waivers.any(|waiver| waiver.skips(LINEARIZABLE));
        assert_eq!(is_waived, !is_judged, "{writes}");
    }
}

#[test]
fn the_model_understands_generated_requests() {
    for seed in 0..20 {
        let verdict = sweep_seed(&Servers::<Store>::new(None), seed, Profile::Swarm);
        let waivers = chatroom_sim::waiver::describe(verdict.sometimes.waivers());
        assert!(!waivers.contains("understand"), "seed {seed}: {waivers}");
    }
}

#[test]
fn a_note_with_an_unknown_value_gets_a_warning() {
    let text = "chatroom-plan 1\nseed 7\nhosts 1\nend 9\nnote times wan\nnote durability ram\n";
    assert_eq!(
        Servers::<Store>::new(None).advice(&Plan::parse(text.as_bytes()).unwrap()),
        [r#"the note durability has the unknown value "ram": expected disk or memory"#]
    );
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

/// Draws a history of three clients, each with one operation at a time, and has both checkers check
/// it.
fn check_by_both(choice: Choice) -> [bool; 2] {
    let mut key = Key::default();
    let mut tester = LinearizabilityTester::new(Key::default());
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
            let called = step;
            let returned = None;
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
        let [ours, theirs] = check_by_both(Choice::seed(seed));
        assert_eq!(ours, theirs, "seed {seed}");
        counts[usize::from(ours)] += 1;
    }
    assert!(counts.iter().all(|count| *count > 500), "{counts:?}");
}
