//! Compares digests of what seeds mean and of what the tools write with `golden.txt`. If one
//! differs, a seed that was noted down earlier now means another run, or the tools write something
//! else. If that is intended, `CHATROOM_GOLDEN=write cargo test -p chatroom-replication-checker golden` updates
//! the file.

use crate::committed::compare;
use chatroom_chat_world::chat::{ChatServers, delivery, generate, run_seed, script, server};
use chatroom_machine::{Duration, Instant};
use chatroom_sim::generate::Profile;
use chatroom_sim::observer::Violation;
use chatroom_sim::plan::{Change, Plan};
use chatroom_sim::shrink::{Budget, shrink};
use chatroom_sim::subject::{AnySubject, record};
use chatroom_sim::trace::Format;
use chatroom_sim::view::{Page, events, html, svg};
use std::fmt::{Display, Write};
use std::time::Duration as StdDuration;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden.txt");

/// The condition that a plan must meet while it is shrunk.
type Keep = Box<dyn Fn(&Plan) -> bool>;

/// An FNV-1a hash.
struct Digest(u64);

impl Digest {
    fn new() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl Write for Digest {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        for byte in text.bytes() {
            self.0 = (self.0 ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        Ok(())
    }
}

fn digest<T: Display>(texts: impl IntoIterator<Item = T>) -> u64 {
    let mut digest = Digest::new();
    for text in texts {
        write!(digest, "{text}\0").unwrap();
    }
    digest.0
}

fn of_profiles(seeds: u64, of: impl Fn(u64, Profile) -> String) -> Vec<(String, u64)> {
    let one = |profile: Profile| {
        let texts = (0..seeds).map(|seed| of(seed, profile));
        (format!("{profile} 0..{seeds}"), digest(texts))
    };
    Profile::ALL.map(one).to_vec()
}

#[test]
fn seeds_and_tools_match_the_committed_digests() {
    let plan = of_profiles(400, |seed, profile| {
        generate(seed, profile).plan.to_string()
    });
    let run = of_profiles(40, |seed, profile| {
        let judged = run_seed(server, seed, profile);
        let verdict = judged.verdict;
        let cases: Vec<_> = verdict.sometimes.iter().collect();
        let hash = judged.hash;
        let events = verdict.events;
        format!("{hash} {events} {} {cases:?}", verdict.simulated)
    });
    let mut lines = String::new();
    for (kind, digests) in [
        ("plan", plan),
        ("run", run),
        ("tool", written()),
        ("shrunk", shrunk()),
        ("script", scripts()),
    ] {
        for (name, digest) in digests {
            writeln!(lines, "{kind} {name} {digest:016x}").unwrap();
        }
    }
    compare(FILE, &lines);
}

/// Returns digests of some runs in all output formats.
fn written() -> Vec<(String, u64)> {
    let runs: Vec<_> = (0..6)
        .map(|seed| {
            let servers = ChatServers::new(server);
            let plan = servers.plan(seed, Profile::Swarm);
            let (recorder, violation) = record(&servers, &plan).unwrap();
            assert_eq!(violation, None);
            (plan, recorder)
        })
        .collect();
    let mut all = vec![];
    for (name, format) in [
        ("text", Format::Text),
        ("json", Format::JsonLines),
        ("shiviz", Format::ShiViz),
    ] {
        let texts = runs.iter().map(|(_, recorder)| recorder.write(format));
        all.push((name.to_owned(), digest(texts)));
    }
    let broken = Violation {
        property: "no-such",
        text: String::from("text"),
        events: vec![300, 320],
    };
    for (name, draw) in [("html", html as fn(&Page<'_>) -> String), ("svg", svg)] {
        for violation in [None, Some(&broken)] {
            let pages = runs.iter().map(|(plan, recorder)| {
                let log: &dyn Fn(&_) -> _ = if violation.is_some() {
                    &delivery
                } else {
                    &events
                };
                draw(&Page {
                    title: "golden",
                    plan: Some(plan),
                    recorder,
                    violation,
                    log,
                    notes: &[("replay", String::from("command"))],
                })
            });
            let name = format!("{name}{}", if violation.is_some() { " broken" } else { "" });
            all.push((name, digest(pages)));
        }
    }
    all
}

/// Returns digests of shrunk plans, for several conditions.
fn shrunk() -> Vec<(String, u64)> {
    let budget = Budget {
        runs: 3000,
        time: StdDuration::MAX,
    };
    let has = |plan: &Plan, what: fn(&Change) -> bool| plan.events.iter().any(|e| what(&e.change));
    let kill = |change: &Change| matches!(change, Change::Kill(..));
    let say = |change: &Change| matches!(change, Change::Say(client, _) if client.host.0 == 1);
    let cut = |change: &Change| matches!(change, Change::Cut(direction) if direction.to.0 > direction.from.0);
    let late = |plan: &Plan| {
        let last = plan.events.iter().map(|event| event.at).max();
        last.is_some_and(|at| at >= Instant::from_micros(2_345_678)) && plan.hosts > 1
    };
    let slow = |plan: &Plan| plan.net.latency > Duration::from_millis(1) || plan.net.split > 0;
    let keeps: [(&str, Keep); 5] = [
        ("kill", Box::new(move |plan| has(plan, kill))),
        ("say", Box::new(move |plan| has(plan, say) && late(plan))),
        (
            "cut",
            Box::new(move |plan| has(plan, cut) || has(plan, kill) && plan.hosts > 2),
        ),
        (
            "slow",
            Box::new(move |plan| slow(plan) && plan.phases.end > Instant::from_micros(3_000_000)),
        ),
        (
            "many",
            Box::new(move |plan| plan.events.len() > 20 && late(plan)),
        ),
    ];
    let mut all = vec![];
    for (name, keep) in &keeps {
        let texts = (0..30).map(|seed| generate(seed, Profile::Swarm).plan);
        let texts = texts.filter(|plan| keep(plan)).map(|plan| {
            let shrunk = shrink(&plan, budget, &mut |plan| keep(plan));
            assert!(keep(&shrunk.plan));
            format!("{} {} {}", shrunk.plan, shrunk.runs, shrunk.minimal)
        });
        let texts: Vec<_> = texts.collect();
        assert!(!texts.is_empty(), "{name}");
        all.push(((*name).to_owned(), digest(texts)));
    }
    all
}

/// Returns digests of what the lab's commands print, including errors.
fn scripts() -> Vec<(String, u64)> {
    let texts = [
        "0 start 3 10000\n1 start 3 10001\n2 start 3 10002\n0 broadcast a\nsleep 200\n1 get\n1 alive\n1 crash\n0 alive\n1 get\n1 start 3 10001\n1 get\n",
        "0 start 1 10000\n0 start 1 10000\n",
        "0 start 2 10000\n1 start 2 10000\n0 crash\n0 crash\n0 broadcast b\n1 get\n",
        "0 start 2 10000\n2 start 3 10002\nsleep 500\n0 alive\n2 alive\n",
        "0 start 1 10000\n\n   \nexit\n0 get\n",
        "0 start 1024 10000\n0 alive\n",
        "0 nonsense\n",
        "7 get\n",
        "x get\n",
        "0 broadcast\n",
        "0 start\n",
        "0 start 3\n",
        "0 start 3 10000 x\n",
        "0 start +3 10000\n",
        "0 start 1234567890 10000\n",
        "0 start 0 10000\n",
        "0 start 1025 10000\n",
        "0 start 2 9999\n",
        "0 start 2 65536\n",
        "2 start 2 10002\n",
        "sleep x\n",
        "sleep -1\n",
        "nonsense\n",
    ];
    let mut all = vec![];
    for (at, text) in texts.iter().enumerate() {
        let printed = (0..3).map(|seed| format!("{:?}", script::run(text.as_bytes(), seed)));
        all.push((at.to_string(), digest(printed)));
    }
    all
}
