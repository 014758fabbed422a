//! For each injected bug, a scripted run of three servers in which it violates a property, and
//! which correct servers pass. This shows that the bugs are real, whether or not a sweep finds them.

use super::super::replication::MAX_BATCH;
use super::{Bug, Flags, simulation};
use chatroom_core::MASTERS;
use chatroom_machine::{Duration, Instant};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::observer::Violation;
use chatroom_sim::plan::{Change, Connects, CrashMode, Direction, DiskFault, Plan};
use chatroom_sim::subject::AnySubject;
use clap::ValueEnum;

/// Longer than any script, so that elections start only when the script moves a clock ahead.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the property that a bug violates, and the steps that lead there: see [`Script::step`].
fn scenario(bug: Bug) -> (&'static str, &'static str) {
    match bug {
        Bug::StaleVoteCounted => (
            "election-safety",
            "link 0 1; hold 1 0; campaign 0; hold 0 1; campaign 0; release 1 0; link 1 2; \
             campaign 1",
        ),
        Bug::VoteForgotten => (
            "election-safety",
            "link 0 1; win 0 1; exchange 0 1; link 1 2; campaign 2",
        ),
        Bug::VoteUnstored => (
            "election-safety",
            "link 0 1; win 0 1; link 1 2; restart 1; campaign 2",
        ),
        Bug::VoteBeforeSync => (
            "election-safety",
            "link 0 1; hang 1; win 0 1; link 1 2; restart 1; campaign 2",
        ),
        Bug::TermUnstored => (
            "election-safety",
            "link 1 2; restart 1; restart 2; campaign 1",
        ),
        Bug::LongestLogWins => (
            "leader-completeness",
            "campaign 0; link 1 2; set 0; campaign 1; link 0 2; campaign 0",
        ),
        Bug::ElectionNotRetried => (
            "progress",
            "link; campaign 0; campaign 1; campaign 2; link 0 1 2; campaign 0; heal",
        ),
        Bug::AckBeforeSync => (
            "leader-completeness",
            "campaign 0; link 0 1; hang 1; set 0; set 0; link 1 2; restart 1; campaign 1",
        ),
        Bug::LeaderCountsUnsynced => (
            "leader-completeness",
            "campaign 0; link 0 1; hang 0; set 0; set 0; restart 0; link 0 2; campaign 0",
        ),
        Bug::OldTermCommitted => (
            "leader-completeness",
            "campaign 0; link 1 2; fill-batch 0; win 2 1; link 0 1; win 0 1; exchange 0 1; \
             exchange 0 1; exchange 0 1; link 1 2; campaign 2",
        ),
        Bug::HeartbeatUnchecked => (
            "state-machine-safety",
            "campaign 0; link 1 2; set 0; campaign 1; campaign 2; link 0 1 2",
        ),
        Bug::CommitPastMatch => (
            "state-machine-safety",
            "campaign 0; link 1 2; set 0; campaign 1; link 0 1 2",
        ),
        Bug::MatchFromNext => (
            "leader-completeness",
            "campaign 0; link 0 1; hold 1 0; hold 0 1; set 0; release 1 0; link 1 2; campaign 2",
        ),
        Bug::TruncationUnreplayed => (
            "log-matching",
            "campaign 0; link 1 2; set 0; set 0; campaign 1; link 0 1 2; restart 0",
        ),
        Bug::ReadUnconfirmed => (
            "linearizability",
            "campaign 0; link 1 2; campaign 1; set 1; get 0",
        ),
        Bug::ReadBeforeNoOp => (
            "linearizability",
            "campaign 0; set 0; link 1 2; restart 1; win 1 2; get 1; exchange 1 2",
        ),
        Bug::OldAckConfirmsRead => (
            "linearizability",
            "campaign 0; hold 1 0; hold 2 0; hold 0 1; campaign 2; set 2; get 0; release 1 0",
        ),
        Bug::ReplyByIndex => (
            "linearizability",
            "campaign 0; link 1 2; set 0; campaign 1; link 0 1 2; get 1",
        ),
    }
}

/// A plan under construction. Changes are added at its end.
struct Script(Plan);

impl Script {
    /// Returns a plan whose `steps` begin with three followers that have the same log.
    fn plan(seed: u64, steps: &str) -> Plan {
        let mut script = Self(Plan::new(seed, 3, Instant::ZERO));
        script.add((0..3).map(|host| Change::Start(Host(host))), 1_000);
        for step in format!("campaign 0; restart 0; {steps}").split("; ") {
            let mut words = step.split(' ');
            let verb = words.next().unwrap();
            let hosts: Vec<_> = words.map(|word| Host(word.parse().unwrap())).collect();
            script.step(verb, &hosts);
        }
        script.0
    }

    fn add(&mut self, changes: impl IntoIterator<Item = Change>, wait_ms: u64) {
        let now = self.0.phases.end;
        for change in changes {
            self.0.push(now, change);
        }
        self.0.phases.end = now + Duration::from_millis(wait_ms);
        self.0.phases.heal = self.0.phases.end;
    }

    fn step(&mut self, verb: &str, hosts: &[Host]) {
        let way = |from, to, both| Direction { from, to, both };
        match (verb, hosts) {
            // Connects these servers with each other, and isolates the rest.
            ("link", _) => {
                for (a, b) in [(0, 1), (0, 2), (1, 2)] {
                    let link = way(Host(a), Host(b), true);
                    let changes = if hosts.contains(&link.from) && hosts.contains(&link.to) {
                        [Change::Connects(link, Connects::Work), Change::Unclog(link)]
                    } else {
                        [
                            Change::Connects(link, Connects::Refused),
                            Change::Reset(link),
                        ]
                    };
                    self.add(changes, 0);
                }
                self.add([], 1_500);
            }
            ("hold", &[from, to]) => self.add([Change::Clog(way(from, to, false))], 100),
            ("release", &[from, to]) => self.add([Change::Unclog(way(from, to, false))], 100),
            // Delivers the held messages from `a` to `b` and their replies, but no later ones.
            ("exchange", &[a, b]) => {
                self.step("hold", &[b, a]);
                self.step("release", &[a, b]);
                self.step("hold", &[a, b]);
                self.step("release", &[b, a]);
            }
            ("campaign", &[host]) => self.add([Change::Jump(host, ELECTION_TIMEOUT.times(2))], 200),
            // Elects a candidate with one other vote, and holds its appends back.
            ("win", &[candidate, _voter]) => {
                self.step("hold", hosts);
                self.step("campaign", &[candidate]);
                self.step("exchange", hosts);
            }
            ("hang", &[host]) => self.add([Change::Disk(host, DiskFault::Hang(true))], 1),
            ("restart", &[host]) => {
                self.add([Change::Kill(host, CrashMode::Rst)], 10);
                let faults = [DiskFault::PowerCut, DiskFault::Hang(false)];
                self.add(faults.map(|fault| Change::Disk(host, fault)), 10);
                self.add([Change::Start(host)], 1_500);
            }
            ("get" | "set", &[host]) => {
                let client = Client { host, number: 0 };
                let id = self.0.events.len();
                let line = match verb {
                    "get" => format!("{id} get x\n"),
                    _ => format!("{id} set x {id}\n"),
                };
                self.add([Change::Open(client, MASTERS)], 10);
                self.add([Change::Say(client, line.into_bytes())], 100);
            }
            ("fill-batch", _) => (0..MAX_BATCH).for_each(|_| self.step("set", hosts)),
            ("heal", []) => self.0.phases.end = self.0.phases.heal + Duration::from_secs(5),
            _ => panic!("unknown step {verb} {hosts:?}"),
        }
    }
}

/// Runs servers whose elections and links never time out by themselves.
fn run(plan: &Plan, broken: Option<Bug>) -> Option<Violation> {
    let simulation = simulation(Flags {
        broken,
        must_depose: false,
    })
    .configure(|config| {
        config.protocol.0.election_timeout = ELECTION_TIMEOUT;
        config.times.suspicion = ELECTION_TIMEOUT.times(20);
    });
    simulation.verdict(plan).unwrap().violation
}

#[test]
fn every_bug_violates_a_property() {
    let is_exposed = |bug| {
        let (property, steps) = scenario(bug);
        // The seed decides how much of an unsynced write survives a power cut.
        (0..10).any(|seed| {
            let plan = Script::plan(seed, steps);
            assert_eq!(run(&plan, None), None, "correct servers in {steps:?}");
            run(&plan, Some(bug)).is_some_and(|violation| violation.property == property)
        })
    };
    let mut missed = Bug::value_variants().to_vec();
    missed.retain(|bug| !is_exposed(*bug));
    assert_eq!(missed, []);
}
