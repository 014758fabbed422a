//! Lists the cause of every waiver in the repository, so that a new one is visible in review. The
//! assumptions in docs/reference/guarantees.md say the same in a user's words.

use super::saved_plans::causes_with_a_plan;
use super::{Setup, assert_none};
use chatroom_agents::{Agent, AgentType, Composition, Turn};
use chatroom_agents_checker::agents::AgentServers;
use chatroom_machine::Duration;
use chatroom_paxos::{KeyValue, Paxos};
use chatroom_sim::generate::Profile;
use chatroom_sim::linearizability::{Linearizability, Model, Reply, Request};
use chatroom_sim::subject::{AnySubject, sweep_seed};
use chatroom_sim::sweep::Verdict;
use chatroom_simulation::Simulation;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// What shows that a waiver is needed.
enum Reached {
    /// A sweep with these options, within [`SEEDS`] of this seed.
    Sweep(&'static str, u64),
    /// A saved plan with the note `waives`.
    Plan,
    /// A run of these servers, for which three start and then meet these lines of a plan.
    Run(fn() -> Box<dyn AnySubject>, &'static str),
}
use Reached::{Plan, Run, Sweep};

const SEEDS: u64 = 2_000;
const AGENTS: &str = "--protocol agents";
const READS: &str =
    "at 1000000 open 0/0 1\nat 1000000 say 0/0 \"get a\\nget b\\nget c\\nget d\\n\"";

const WAIVERS: &[(&str, Reached)] = &[
    (
        "a backup was taken without a quorum",
        Sweep(AGENTS, 731_000_012),
    ),
    (
        "a client asked for a snapshot, which hides its replies",
        Run(
            chain,
            "at 0 open 0/0 1\nat 9 say 0/0 \"snapshot\\nget tea\\n\"",
        ),
    ),
    (
        "a clock jumped ahead or ran fast",
        Sweep(AGENTS, 731_000_099),
    ),
    (
        "a disk was lost, and `lost_disks` is not set",
        Run(simulation, "at 9 lose-disk 0"),
    ),
    (
        "a fault lasted until the end of the run",
        Run(chain, "at 9 cut 0=1"),
    ),
    (
        "a fault other than a crash occurred",
        Sweep("--protocol chain --profile swarm", 0),
    ),
    (
        "a half-full shard evicted a dead letter for a newer one",
        Plan,
    ),
    ("a link corrupted bytes", Sweep("--profile bytes", 0)),
    (
        "a replica caught up from a new leader's snapshot over narrow links",
        Plan,
    ),
    (
        "a reply waited for slower disks than its timeout allows for",
        Plan,
    ),
    (
        "a request with an unknown outcome may hold the lock",
        Sweep(AGENTS, 731_000_005),
    ),
    (
        "a server's files were rolled back or damaged",
        Sweep(AGENTS, 731_000_050),
    ),
    (
        "a server, link or disk had just had a fault",
        Sweep(AGENTS, 731_000_003),
    ),
    (
        "a slow or faulty group may let a lock expire late",
        Sweep(AGENTS, 731_000_043),
    ),
    (
        "a subscriber fell behind the retained events",
        Sweep("--protocol entities", 731_000_046),
    ),
    (
        "an agent's replicas ran different code",
        Sweep(AGENTS, 731_000_020),
    ),
    ("an unobserved decision may have changed the members", Plan),
    (
        "another program wrote the server's files",
        Sweep(AGENTS, 731_000_161),
    ),
    (
        "dials timed out, since a round trip took longer than their timeout",
        Run(simulation, "latency 220000"),
    ),
    ("members were changing over slow links or disks", Plan),
    (
        "no operation got a reply that the model could check",
        Run(refusing, READS),
    ),
    (
        "one attempt of a call got `full`, and another took effect",
        Plan,
    ),
    (
        "servers that progress may depend on were down",
        Run(chain, "at 9 kill 0 fin\nat 9 kill 1 fin\nat 9 kill 2 fin"),
    ),
    (
        "some server was sent no operation after the recovery time",
        Run(simulation, "note saved-for availability"),
    ),
    (
        "the agent did not exist, or was removed",
        Sweep(AGENTS, 731_000_002),
    ),
    (
        "the agent handled a request without replying",
        Run(mute_agent, READS),
    ),
    (
        "the merge of two grids may need a server that was down",
        Plan,
    ),
    ("the model recognised no request", Run(simulation, "")),
    (
        "the note invariant-interval is 0",
        Run(chain, "note invariant-interval 0"),
    ),
    ("the restore of a backup was interrupted", Plan),
    (
        "the run ended before the servers had to recover",
        Run(chain, "at 19000000 kill 0 fin"),
    ),
    (
        "the search for a linearization exceeded its budget",
        Run(simulation, READS),
    ),
    (
        "the servers refused everything while one was down, or after a lost disk",
        Run(
            refusing,
            "at 9 kill 2 fin\nat 9 open 0/0 1\nat 9 open 1/0 1\nat 9000000 say 0/0 \"get a\\n\"\nat 9000000 say 1/0 \"get a\\n\"",
        ),
    ),
    (
        "the simulation has no property of that name",
        Run(simulation, "note saved-for other"),
    ),
    ("the store's model does not understand a request", Plan),
    ("too many replicas lost their state", Plan),
];

fn chain() -> Box<dyn AnySubject> {
    Setup::new(&["--protocol", "chain"])
        .servers
        .subject()
        .unwrap()
}

fn simulation() -> Box<dyn AnySubject> {
    store(Reply::Output(false))
}

fn refusing() -> Box<dyn AnySubject> {
    store(Reply::Refused)
}

/// Returns a simulation of the store that takes every line for this `reply`, and whose search for a
/// linearization gives up at once.
fn store(reply: Reply<bool>) -> Box<dyn AnySubject> {
    #[derive(Clone, PartialEq, Eq, Hash)]
    struct Flag(bool);

    impl Model for Flag {
        /// Whether it raises the flag, or only reads it.
        type Operation = bool;
        type Output = bool;

        fn apply(&mut self, raises: &bool) -> bool {
            let old = self.0;
            self.0 |= raises;
            old
        }
    }

    let request = |line: &str| Request::Operation(String::new(), line == "get a");
    let checker = Linearizability::new(Flag(false), request, move |_| reply.clone());
    let simulation = Simulation::<Paxos<KeyValue>>::new(|_, _| "get tea");
    let simulation = simulation.eventually("progress", |_| {});
    Box::new(simulation.linearizable(checker.with_budget(0)))
}

/// Returns servers whose agent puts its reply to `get a` off.
fn mute_agent() -> Box<dyn AnySubject> {
    #[derive(Clone, Debug, Default, Hash)]
    struct Mute;

    impl Agent for Mute {
        const MESSAGES: &'static [&'static str] = &["get KEY"];

        fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
            if message == b"get a" {
                turn.wake(Duration::from_millis(60_000), turn.sender().to_bytes());
            } else {
                turn.reply("none");
            }
        }

        fn snapshot(&self, _: &mut Vec<u8>) {}

        fn restore(_: &[u8]) -> Option<Self> {
            Some(Self)
        }
    }

    let composition = Composition {
        types: vec![AgentType::of::<Mute>("mute")],
        agents: vec!["mute type=mute voters=3".parse().unwrap()],
        has_table: true,
        ..Composition::default()
    };
    Box::new(AgentServers::new(composition, 3, String::new()))
}

fn has_cause(verdict: Verdict, cause: &str) -> bool {
    let mut waivers = verdict.sometimes.waivers();
    waivers.any(|waiver| waiver.cause.to_string() == cause)
}

fn root() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
}

#[test]
fn every_waiver_is_listed() {
    let mut paths =
        Vec::from(["sim", "protocols/checkers", "cli/test"].map(|name| root().join(name)));
    let mut causes = BTreeSet::new();
    while let Some(path) = paths.pop() {
        if path.is_dir() && !path.ends_with("tests") {
            paths.extend(
                fs::read_dir(path)
                    .unwrap()
                    .map(|entry| entry.unwrap().path()),
            );
        } else if path.extension().is_some_and(|ending| ending == "rs") {
            let source = fs::read_to_string(&path).unwrap();
            let source = source.replace(": Self = Self::new(\"", "Cause::new(\"");
            // `Cluster::waive` passes on a user's cause.
            let source = source.replace("Cause::new(cause)", "");
            for call in source.split("Cause::new(").skip(1) {
                causes.insert(call.split('"').nth(1).unwrap().to_owned());
            }
        }
    }
    let listed = WAIVERS.iter().map(|(cause, _)| (*cause).to_owned());
    assert_eq!(causes, listed.collect());
}

#[test]
fn every_waiver_is_reached() {
    let with_a_plan = causes_with_a_plan();
    let is_reached = |cause: &str, reached: &Reached| match reached {
        Plan => with_a_plan.contains(cause),
        Run(subject, lines) => {
            let starts = "at 0 start 0\nat 0 start 1\nat 0 start 2";
            let text = format!("chatroom-plan 1\nseed 1\nhosts 3\nend 20000000\n{starts}\n{lines}");
            let plan = chatroom_sim::plan::Plan::parse(text.as_bytes()).unwrap();
            has_cause(subject().verdict(&plan).unwrap(), cause)
        }
        Sweep(options, first) => {
            let setup = Setup::new(&options.split(' ').collect::<Vec<_>>());
            let subject = setup.servers.subject().unwrap();
            (*first..first + SEEDS)
                .any(|seed| has_cause(sweep_seed(&*subject, seed, setup.profile(&*subject)), cause))
        }
    };
    let missed = WAIVERS
        .iter()
        .filter(|(cause, reached)| !is_reached(cause, reached));
    assert_none(
        missed.map(|(cause, _)| (*cause).to_owned()),
        "Nothing reaches these waivers. Save a plan that does, or remove the waiver.",
    );
}

#[test]
fn links_that_cannot_open_are_blamed_on_no_protocol() {
    for protocol in [
        "--protocol=chain",
        "--commit=paxos",
        "--protocol=kv",
        "--protocol=agents",
    ] {
        let setup = Setup::new(&[protocol]);
        let subject = setup.servers.subject().unwrap();
        for seed in 0..3 {
            let mut plan = subject.plan(seed, Profile::Calm);
            plan.notes.remove("times");
            plan.net.latency = Duration::from_millis(220);
            let violation = subject.verdict(&plan).unwrap().violation;
            assert_eq!(violation, None, "{protocol}, seed {seed}");
        }
    }
}

#[test]
fn faults_of_messages_hide_no_stale_read() {
    let stale_read = "chatroom-plan 1\nseed 1\nhosts 3\nend 6000000\njitter 0\n\
        at 0 start 0\nat 0 start 1\nat 0 start 2\nat 500000 open 0/0 1\nat 500000 open 2/0 1\n\
        at 1000000 cut 0=2\nat 1000000 cut 1=2\n\
        at 3000000 say 0/0 \"put tea 3\\n\"\nat 5000000 say 2/0 \"get tea\\n\"\n";
    let setup = Setup::new(&["--protocol", "kv", "--broken", "read-locally"]);
    let subject = setup.servers.subject().unwrap();
    for fault in ["lose-message", "duplicate-message", "delay-message"] {
        let text = format!("{stale_read}at 600000 {fault} 0>1 0\n");
        let plan = chatroom_sim::plan::Plan::parse(text.as_bytes()).unwrap();
        let violation = subject.verdict(&plan).unwrap().violation;
        assert_eq!(
            violation.map(|violation| violation.property),
            Some("linearizable"),
            "{fault}"
        );
    }
}
