//! Servers that are broken in a quiet way fail with default settings, and correct ones pass.

use crate::linearizability::{Linearizability, Model, Reply, Request};
use crate::*;
use chatroom_sim::plan::Plan;
use chatroom_sim::subject::AnySubject;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Bug {
    #[default]
    None,
    /// Server 0 answers with this word once it has restarted.
    Answers(&'static str),
    /// Server 1 crashes, or else shuts down, when it restarts.
    Exits(bool),
    NeverResends,
    /// A server repeats its question after this time, and ignores the answer to the earlier one.
    GivesUpAfter(Duration),
}

/// Asks server 0 for the answer to each request, one at a time for each client.
struct Relay {
    bug: Bug,
    has_restarted: bool,
    /// Each waiting client, the number of its question, and how many requests it has sent.
    waiting: VecDeque<(Conn, u64, usize)>,
    asked: u64,
    deadline: Option<Instant>,
}

type Cx<'a> = Context<'a, NoEvent>;

impl Relay {
    fn answer(&self) -> &'static str {
        match self.bug {
            Bug::Answers(word) if self.has_restarted => word,
            _ => "ok",
        }
    }

    fn ask(&mut self, cx: &mut Cx<'_>, client: Conn, requests: usize) {
        self.asked += 1;
        self.waiting.push_back((client, self.asked, requests));
        cx.send(0, format!("? {}", self.asked).as_bytes());
        if let Bug::GivesUpAfter(time) = self.bug {
            self.deadline = Some(cx.now() + time);
        }
    }

    fn ask_again(&mut self, cx: &mut Cx<'_>) {
        for (client, _, requests) in std::mem::take(&mut self.waiting) {
            self.ask(cx, client, requests);
        }
    }
}

impl Protocol for Relay {
    const WORD: &'static str = "relay";
    const VOLUMES: &'static [Volume] = &[Volume {
        name: "starts",
        kind: VolumeKind::Log,
    }];
    type Event = NoEvent;
    type Options = Bug;
    type Command<'a> = ();

    fn new(config: &Config<Bug>) -> Self {
        Self {
            bug: config.protocol,
            has_restarted: false,
            waiting: VecDeque::new(),
            asked: config.incarnation << 32,
            deadline: None,
        }
    }

    fn parse(_: &Limits, _: &str) -> Result<(), String> {
        Ok(())
    }

    fn recovered(&mut self, _: VolumeId, _: u64, _: &[u8]) {
        self.has_restarted = true;
    }

    fn start(&mut self, cx: &mut Cx<'_>) {
        match (self.bug, self.has_restarted && cx.id() == 1) {
            (Bug::Exits(true), true) => cx.crash(),
            (Bug::Exits(false), true) => cx.shut_down(),
            _ => _ = cx.store(VolumeId(0), "started"),
        }
    }

    fn command(&mut self, cx: &mut Cx<'_>, client: Conn, (): ()) {
        if cx.id() == 0 {
            return cx.reply(client, format!("{}\n", self.answer()).as_bytes());
        }
        match self.waiting.iter_mut().find(|entry| entry.0 == client) {
            Some((_, _, requests)) => *requests += 1,
            None => self.ask(cx, client, 1),
        }
    }

    fn message(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        let (word, number) = str::from_utf8(body).unwrap().split_once(' ').unwrap();
        let mut waiting = self.waiting.iter();
        if word == "?" {
            cx.send(peer, format!("{} {number}", self.answer()).as_bytes());
        } else if let Some(index) = waiting.position(|entry| entry.1.to_string() == number) {
            let (client, _, requests) = self.waiting.remove(index).unwrap();
            cx.reply(client, format!("{word}\n").repeat(requests).as_bytes());
        }
        Ok(Receipt::Kept)
    }

    fn peer_up(&mut self, cx: &mut Cx<'_>, peer: u32) {
        if peer == 0 && self.bug != Bug::NeverResends {
            self.ask_again(cx);
        }
    }

    fn next_timeout(&self) -> Option<Instant> {
        self.deadline
    }

    fn timeout(&mut self, cx: &mut Cx<'_>) {
        self.deadline = None;
        self.ask_again(cx);
    }

    fn client_closed(&mut self, client: Conn) {
        self.waiting.retain(|entry| entry.0 != client);
    }
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Anything;

impl Model for Anything {
    type Operation = ();
    type Output = ();

    fn apply(&mut self, (): &()) {}
}

fn model(request: fn(&str) -> Request<()>) -> Linearizability<Anything> {
    Linearizability::new(Anything, request, |line| match line {
        "ok" => Reply::Output(()),
        "no" => Reply::Refused,
        _ => Reply::Unknown,
    })
}

fn relays(bug: Bug) -> Simulation<Relay> {
    Simulation::<Relay>::new(|id, _| id)
        .configure(move |config| config.protocol = bug)
        .servers(3)
        .progresses_with(3)
}

fn checked(bug: Bug) -> Simulation<Relay> {
    relays(bug)
        .linearizable(model(|line| Request::Operation(line.into(), ())))
        .eventually("answered", |cluster| assert_eq!(cluster.unanswered(), 0))
}

fn violated(simulation: &Simulation<Relay>) -> Option<&'static str> {
    let (_, violation) = simulation.first_violation(Profile::Swarm, 0..25)?;
    Some(violation.property)
}

#[test]
fn quiet_bugs_are_violations() {
    for (bug, property) in [
        (Bug::None, None),
        (Bug::Answers("no"), Some("availability")),
        (Bug::Answers("maybe"), Some("availability")),
        (Bug::Exits(true), Some("exit")),
        (Bug::Exits(false), Some("exit")),
        (Bug::NeverResends, Some("answered")),
    ] {
        assert_eq!(violated(&checked(bug)), property, "{bug:?}");
    }
}

#[test]
fn a_simulation_can_declare_exits_and_refusals() {
    assert_eq!(violated(&checked(Bug::Exits(true)).intended_exits()), None);
    let refusing = checked(Bug::Answers("no")).completes_operations(false);
    assert_eq!(violated(&refusing), None);
}

#[test]
fn a_timeout_must_allow_for_the_declared_latency() {
    let millis = Duration::from_millis;
    let slow = |timeout| checked(Bug::GivesUpAfter(millis(timeout))).slow_links(millis(300));
    assert_eq!(violated(&checked(Bug::GivesUpAfter(millis(500)))), None);
    assert_eq!(violated(&slow(500)), Some("answered"));
    let patient = slow(1_500).slow_disks(millis(2_000));
    assert_eq!(violated(&patient), None);

    let plans = (0..25).map(|seed| patient.plan(seed, Profile::Swarm));
    let slow_plans = plans.filter(|plan| plan.slow_allowance() > Duration::ZERO);
    let waivers = slow_plans.map(|plan| patient.verdict(&plan).unwrap().sometimes);
    let judged = waivers.filter(|run| run.get("liveness checked") > 0);
    assert!(judged.count() >= 5);
}

#[test]
fn links_that_cannot_open_are_not_blamed_on_the_protocol() {
    let text = "chatroom-plan 1\nseed 0\nhosts 3\nend 20000000\nlatency 220000\nat 0 start 0\n\
        at 0 start 1\nat 0 start 2\nat 9 open 1/0 1\nat 9000000 say 1/0 \"1\\n\"";
    let plan = Plan::parse(text.as_bytes()).unwrap();
    let verdict = checked(Bug::None).verdict(&plan).unwrap();
    assert_eq!(verdict.violation, None);
    let cause = verdict.sometimes.waivers().next().unwrap().cause;
    assert!(cause.to_string().starts_with("dials timed out"), "{cause}");
}

#[test]
fn a_sweep_that_checks_nothing_fails_unless_that_is_accepted() {
    let waiving = relays(Bug::None).eventually("calm", |cluster| cluster.waive("it rained"));
    let blind = relays(Bug::None).linearizable(model(|_| Request::Other));
    for (simulation, property, cause) in [
        (waiving, "calm", "it rained"),
        (blind, "linearizability", "the model recognised no request"),
    ] {
        let test = AssertUnwindSafe(|| simulation.assert_passes(Profile::Calm, 0..1));
        let text: String = *catch_unwind(test).unwrap_err().downcast().unwrap();
        let expected = format!("9 of 9 runs did not check {property}\n  in 9, {cause}\n");
        assert!(text.contains(&expected), "{text}");
        simulation.assert_passes(Profile::Bytes, 0..2);
        let accepting = simulation.accept_unchecked(property);
        accepting.assert_passes(Profile::Calm, 0..1);
    }
}

#[test]
fn an_observer_changes_no_plan() {
    let plain = relays(Bug::None).always("rare", |cluster| {
        assert!(cluster.servers().count() > 0 || cluster.replies().len() != 3);
    });
    let observed = plain.clone().observer(|_| ());
    for seed in 0..40 {
        let [one, other] = [&plain, &observed].map(|each| each.seed_verdict(seed, Profile::Swarm));
        assert_eq!(
            one.unwrap().violation,
            other.unwrap().violation,
            "seed {seed}"
        );
    }
}

/// Returns a plan for three servers that was saved for `property`.
fn saved(property: &str, changes: &str) -> String {
    format!(
        "chatroom-plan 1\nseed 0\nhosts 3\nend 20000000\nnote saved-for {property}\nat 0 start 0\n\
         at 0 start 1\nat 0 start 2\n{changes}"
    )
}

/// Returns the lines of a plan in which a client of each server sends a request, and then does `this`.
fn asks_and(this: &str) -> String {
    let mut lines = String::new();
    for (at, verb, text) in [
        (0, "open", " 1"),
        (9_000, "say", " \"1\\n\""),
        (9_001, this, ""),
    ] {
        for host in (0..3).filter(|_| !verb.is_empty()) {
            lines += &format!("at {} {verb} {host}/0{text}\n", 6_000_000 + at);
        }
    }
    lines
}

#[test]
fn clients_that_do_not_wait_are_owed_no_operation() {
    checked(Bug::None).assert_plan_passes(&saved("exit", &asks_and("leave")));
}

#[test]
#[should_panic(expected = "saved for availability, which this run did not check")]
fn a_plan_that_was_saved_for_availability_must_check_it() {
    let plan = saved("availability", &asks_and(""));
    let prompt = checked(Bug::None).verdict(&Plan::parse(plan.as_bytes()).unwrap());
    assert_eq!(prompt.unwrap().sometimes.waivers().count(), 0);
    let patient = checked(Bug::None).recovery_time(Duration::from_millis(7_000));
    patient.assert_plan_passes(&plan);
}

#[test]
fn a_plan_that_was_saved_for_a_stray_reply_needs_no_operation() {
    let others = relays(Bug::None).linearizable(model(|_| Request::Other));
    others.assert_plan_passes(&saved("linearizability", &asks_and("")));
}

#[test]
#[should_panic(expected = "9 of 9 runs did not check each")]
fn a_state_without_servers_checks_no_property() {
    let each = |cluster: &Cluster<'_, Relay>| {
        cluster.servers().for_each(|_| cluster.waive("it rained"));
    };
    let simulation = relays(Bug::None).always("each", each);
    simulation.assert_passes(Profile::Calm, 0..1);
}

#[test]
fn the_declared_latency_may_be_zero() {
    assert_eq!(
        violated(&relays(Bug::None).slow_links(Duration::ZERO)),
        None
    );
}
