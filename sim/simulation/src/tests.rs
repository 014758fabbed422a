mod earned;
mod faults;
mod picture;
mod recovery;
mod reports;
mod search;
mod waivers;

use super::*;
use chatroom_sim::failure::Failure;
use chatroom_sim::linearizability::{Linearizability, Model, Reply, Request};
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Change, CrashMode, Direction, Plan};
use chatroom_sim::shrink::Budget;
use chatroom_sim::subject::{AnySubject, sweep_seed};
use std::collections::BTreeSet;
use std::fmt;
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

/// Each server hands out increasing numbers, and stores one record for each.
struct Tickets {
    issued: u64,
    replies_early: bool,
    has_started: bool,
    /// A simulated protocol need not be `Send` or `Sync`.
    _local: PhantomData<Rc<()>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Issued(u64);

impl fmt::Display for Issued {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "issued {}", self.0)
    }
}

impl Event for Issued {
    fn level(&self) -> Level {
        Level::Debug
    }
}

impl Protocol for Tickets {
    const WORD: &'static str = "tickets";
    const VOLUMES: &'static [Volume] = &[Volume {
        name: "tickets",
        kind: VolumeKind::Log,
    }];
    type Event = Issued;
    type Options = bool;
    type Command<'a> = ();

    fn new(config: &Config<bool>) -> Self {
        Self {
            issued: 0,
            replies_early: config.protocol,
            has_started: false,
            _local: PhantomData,
        }
    }

    fn longest_command(_: &Limits) -> usize {
        32
    }

    fn parse(_: &Limits, _: &str) -> Result<(), String> {
        Ok(())
    }

    fn recovered(&mut self, _: VolumeId, _: u64, _: &[u8]) {
        self.issued += 1;
    }

    fn start(&mut self, _: &mut Context<'_, Issued>) {
        self.has_started = true;
    }

    fn command(&mut self, cx: &mut Context<'_, Issued>, client: Conn, (): ()) {
        self.issued += 1;
        cx.store(VolumeId(0), "ticket");
        let ticket = self.issued.to_string();
        let reply = format!("{} {ticket}\n", cx.id());
        if self.replies_early {
            cx.emit(Issued(self.issued));
            cx.reply(client, reply.as_bytes());
        } else {
            cx.send_when_durable(cx.id(), ticket.as_bytes());
            cx.reply_when_durable(client, reply.as_bytes());
        }
    }

    fn message(
        &mut self,
        cx: &mut Context<'_, Issued>,
        _: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        let ticket = String::from_utf8_lossy(body).parse();
        cx.emit(Issued(ticket.map_err(|_| CloseReason::Malformed)?));
        Ok(Receipt::Kept)
    }
}

fn tickets() -> Simulation<Tickets> {
    Simulation::new(|id, _| id)
}

fn unique_tickets() -> Simulation<Tickets> {
    tickets().on_event(
        "unique-tickets",
        |issued: &mut BTreeSet<(u32, u64)>, server, Issued(ticket)| {
            assert!(issued.insert((server, *ticket)), "{ticket} is issued twice");
        },
    )
}

fn at(seconds: u64) -> Instant {
    Instant::from_micros(seconds * 1_000_000)
}

#[test]
fn correct_servers_pass_and_answer_the_final_requests() {
    let simulation = unique_tickets()
        .always("no-invention", |cluster| {
            let issued: u64 = cluster.servers().map(|(_, server)| server.issued).sum();
            assert!(issued <= cluster.requests().len() as u64);
        })
        .eventually("answered", |cluster| {
            assert_eq!(cluster.unanswered(), 0);
            let ids: BTreeSet<_> = cluster.requests().iter().collect();
            assert_eq!(ids.len(), cluster.requests().len());
        });
    simulation.assert_passes(Profile::Swarm, 0..5);
    simulation.assert_passes(Profile::Crash, 0..5);
}

#[test]
fn a_reply_before_the_sync_fails_a_test_with_a_plan_that_replays() {
    let broken = unique_tickets()
        .servers(2)
        .configure(|config| config.protocol = true);
    let report = |test: &dyn Fn()| {
        let panic = catch_unwind(AssertUnwindSafe(test)).unwrap_err();
        *panic.downcast::<String>().unwrap()
    };
    let text = report(&|| broken.assert_passes(Profile::Crash, 0..50));
    assert!(text.contains("violates unique-tickets"), "{text}");
    assert!(text.contains("is issued twice, at "), "{text}");
    assert!(
        text.contains("power-cut") || text.contains("kill"),
        "{text}"
    );
    assert!(text.contains("on 2 servers"), "{text}");

    let path = text.lines().find_map(|line| line.strip_prefix("plan: "));
    let plan = std::fs::read_to_string(path.unwrap()).unwrap();
    std::fs::remove_file(path.unwrap()).unwrap();
    let replayed = report(&|| broken.assert_plan_passes(&plan));
    assert!(replayed.contains("violates unique-tickets"), "{replayed}");
    unique_tickets().assert_plan_passes(&plan);
    let refused = report(&|| tickets().servers(3).assert_plan_passes(&plan));
    assert!(refused.ends_with("2 servers: expected 3"), "{refused}");
}

#[test]
fn properties_see_no_server_before_it_has_recovered() {
    let simulation = tickets().always("started", |cluster| {
        assert!(cluster.servers().all(|(_, server)| server.has_started));
    });
    simulation.assert_passes(Profile::Chaos, 0..5);
}

#[test]
fn shrinking_leaves_two_servers() {
    let simulation = tickets().always("never", |_| panic!("checked"));
    let failure = Failure::of_seed(&simulation, 0, Profile::Calm, Budget::default(), "");
    assert_eq!(failure.unwrap().plan.hosts, 2);
}

#[test]
fn the_plan_is_saved_if_the_name_of_the_property_has_a_slash() {
    let simulation = tickets().always("read/write", |_| panic!("checked"));
    let test = || simulation.assert_passes(Profile::Calm, 0..1);
    let panic = catch_unwind(AssertUnwindSafe(test)).unwrap_err();
    let report = panic.downcast::<String>().unwrap();
    let path = "sim-failures/read-write-seed-0.plan";
    assert!(report.contains(path), "{report}");
    std::fs::remove_file(path).unwrap();
}

#[test]
fn independent_servers_are_not_linearizable() {
    #[derive(Clone, PartialEq, Eq, Hash)]
    struct Sequence(u64);

    impl Model for Sequence {
        type Operation = ();
        type Output = u64;

        fn apply(&mut self, (): &()) -> u64 {
            self.0 += 1;
            self.0
        }
    }

    let request = |_: &str| Request::Operation(String::new(), ());
    let reply = |line: &str| Reply::Output(line.split_once(' ').unwrap().1.parse().unwrap());
    let simulation = tickets().linearizable(Linearizability::new(Sequence(0), request, reply));
    let (_, violation) = simulation.first_violation(Profile::Calm, 0..1).unwrap();
    assert_eq!(violation.property, "linearizability");
}

#[test]
fn generated_runs_last_until_any_recovery_time_is_over() {
    for millis in [100, 4_000, 9_000] {
        let simulation = tickets()
            .recovery_time(Duration::from_millis(millis))
            .eventually("anything", |_| {});
        let verdict = sweep_seed(&simulation, 1, Profile::Calm);
        assert_eq!(verdict.sometimes.get("liveness checked"), 1, "{millis} ms");
    }
}

#[test]
fn liveness_is_demanded_only_of_a_majority_that_had_time_to_recover() {
    let simulation = tickets().eventually("never", |_| panic!("checked"));
    let is_checked = |changes: &[(u64, Change)]| {
        let mut plan = Plan::new(0, 3, at(10));
        plan.phases.warm_up = at(1);
        plan.phases.trouble = at(2);
        plan.phases.heal = at(2);
        plan.push(at(0), Change::Start(Host(0)));
        plan.push(at(0), Change::Start(Host(1)));
        for (seconds, change) in changes {
            plan.push(at(*seconds), change.clone());
        }
        simulation.verdict(&plan).unwrap().violation.is_some()
    };
    let cut = Change::Cut(Direction {
        from: Host(0),
        to: Host(1),
        both: true,
    });
    assert!(is_checked(&[]));
    assert!(is_checked(&[(1, cut.clone()), (5, Change::Start(Host(2)))]));
    assert!(!is_checked(&[(7, Change::Start(Host(2)))]));
    assert!(!is_checked(&[(3, cut)]));
    let shrink = Change::Resize(Host(0), 2);
    // These servers do not resize.
    assert!(is_checked(&[(1, shrink)]));
    assert!(!is_checked(&[(3, Change::Pause(Host(0)))]));
    assert!(!is_checked(&[(1, Change::Kill(Host(0), CrashMode::Fin))]));
}
