//! Each checker of the agents' world catches an injected bug. The reference runs the same buggy
//! code as the servers, so it agrees with them, and only an independent checker can object.

use chatroom_agents::reasons::Unanswered;
use chatroom_agents::{Agent, AgentType, Agents, AgentsEvent, Composition, Key, Locks, Turn};
use chatroom_agents_checker::agents::AgentServers;
use chatroom_core::{CloseReason, Node, NodeEvent};
use chatroom_machine::Duration;
use chatroom_sim::engine::run;
use chatroom_sim::generate::Profile;
use chatroom_sim::observer::{Context, Event, Observer, Violation};
use chatroom_sim::plan::Plan;
use chatroom_sim::subject::{AnySubject, Subject, judge};

/// Returns a plan of 20 s with four servers, in which client 0/0 is connected and has asked for
/// error codes.
fn plan(scenario: &str, changes: &str) -> Plan {
    let text = format!(
        "chatroom-plan 1\nseed 1\nhosts 4\nwarm-up 1000000\ntrouble 20000000\nheal 20000000\nend 20000000\n\
         note scenario {scenario}\nat 0 start 0\nat 0 start 1\nat 0 start 2\nat 0 start 3\n\
         at 500000 open 0/0 1\nat 500000 say 0/0 \"codes\\n\"\n{changes}"
    );
    Plan::parse(text.as_bytes()).unwrap()
}

/// Returns the change by which client 0/0 sends a line.
fn say(second: u64, line: &str) -> String {
    format!("at {second}000000 say 0/0 \"{line}\\n\"\n")
}

fn violated(servers: &AgentServers, plan: &Plan) -> Option<&'static str> {
    let violation = judge(servers, plan).unwrap().verdict.violation;
    violation.map(|violation| violation.property)
}

/// Returns what the plan violates with `A` as the type of this name. Without that bug it must pass.
fn caught<A: Agent>(name: &'static str, plan: &Plan) -> Option<&'static str> {
    assert_eq!(violated(&AgentServers::default(), plan), None);
    violated(
        &AgentServers::with_injected_bug(AgentType::of::<A>(name)),
        plan,
    )
}

/// Returns servers with a user's agent.
fn replicated<A: Agent>() -> AgentServers {
    let composition = Composition {
        types: vec![AgentType::of::<A>("own")],
        agents: vec!["own type=own voters=3".parse().unwrap()],
        has_table: true,
        ..Composition::default()
    };
    AgentServers::new(composition, 4, String::new())
}

/// Defines an agent without a state by its handler.
macro_rules! stateless {
    ($name:ident, $handler:expr) => {
        #[derive(Clone, Debug, Default, Hash)]
        struct $name;

        impl Agent for $name {
            const MESSAGES: &'static [&'static str] = &["get KEY", "scan"];
            const ROUTES: &'static [&'static str] = &["*"];

            fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
                let handler: fn(&mut Turn<'_>, &[u8]) = $handler;
                handler(turn, message);
            }

            fn snapshot(&self, _: &mut Vec<u8>) {}

            fn restore(_: &[u8]) -> Option<Self> {
                Some(Self)
            }

            fn key(message: &[u8]) -> Key<'_> {
                if message == b"scan" {
                    Key::All
                } else {
                    Key::One(b"")
                }
            }
        }
    };
}

/// Locks that last `MILLIS`, whatever the client has asked for.
#[derive(Clone, Debug, Default, Hash)]
struct FixedTime<const MILLIS: u64>(Locks);

impl<const MILLIS: u64> Agent for FixedTime<MILLIS> {
    const MESSAGES: &'static [&'static str] = Locks::MESSAGES;

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        if turn.port() == Turn::TIMER {
            return self.0.handle(turn, message);
        }
        self.0
            .handle(turn, format!("lock door {MILLIS}").as_bytes());
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        self.0.snapshot(out);
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        Locks::restore(snapshot).map(Self)
    }
}

#[test]
fn a_lock_that_ends_early_is_caught_despite_faults() {
    let lock = "lock door 3100";
    let changes =
        say(1, lock) + "at 2000000 lose-disk 3\nat 2000000 drift 1 1000\n" + &say(4, lock);
    assert_eq!(
        caught::<FixedTime<2_900>>("locks", &plan("locks", &changes)),
        Some("lock-lasts")
    );
}

#[test]
fn a_lock_that_ends_late_is_caught() {
    let plan = plan(
        "locks",
        &(say(1, "lock door 1000") + &say(4, "lock door 1000")),
    );
    assert_eq!(
        caught::<FixedTime<4_000>>("locks", &plan),
        Some("lock-ends")
    );
}

#[test]
fn reused_ids_are_caught() {
    stateless!(SameToken, |turn, _| turn.reply("token 1"));
    stateless!(SameLease, |turn, _| turn.reply("lease 1"));
    let locks = plan("locks", &(say(1, "lock door 1") + &say(2, "lock door 1")));
    assert_eq!(caught::<SameToken>("locks", &locks), Some("unique-ids"));
    let leases = plan("locks", &say(1, "agent store\\nlease 500\\nlease 500"));
    assert_eq!(caught::<SameLease>("kv", &leases), Some("unique-ids"));
}

#[test]
fn a_lost_write_is_caught_in_any_spelling() {
    stateless!(Forgetful, |turn, message| turn.reply(
        if message.starts_with(b"get") {
            "none"
        } else {
            "ok"
        }
    ));
    for second in ["get a/b", "get a%2Fb", "cas %61/b - 2"] {
        let plan = plan("keys", &(say(1, "cas a/b - 1") + &say(2, second)));
        assert_eq!(
            caught::<Forgetful>("kv", &plan),
            Some("no-loss"),
            "{second}"
        );
    }
}

#[test]
fn a_changed_history_is_caught() {
    stateless!(Twice, |turn, _| turn.reply("payments 1 1"));
    stateless!(Invented, |turn, _| turn.reply("payments 1"));
    stateless!(Rewritten, |turn, _| turn
        .reply(format!("payments 9{}", turn.index())));
    stateless!(Forgetful, |turn, message| turn.reply(
        if message == b"payments" {
            "payments"
        } else {
            "paid 1"
        }
    ));
    let refused = plan(
        "deploy",
        &(say(1, "pay 1 400") + &say(2, "agent bank\\npayments")),
    );
    assert_eq!(caught::<Invented>("bank", &refused), Some("history"));
    let listed = plan("deploy", &say(1, "agent bank\\npayments\\npayments"));
    assert_eq!(caught::<Twice>("bank", &listed), Some("history"));
    assert_eq!(caught::<Rewritten>("bank", &listed), Some("history"));
    let paid = plan("deploy", &(say(1, "pay 1 30") + &say(2, "payments")));
    assert_eq!(caught::<Forgetful>("wallet", &paid), Some("history"));
}

#[test]
fn an_extra_wrong_or_missing_reply_is_caught() {
    stateless!(Twice, |turn, _| turn.reply("none\nnone"));
    stateless!(Other, |turn, _| turn.reply("ok"));
    stateless!(Silent, |_, _| {});
    let plan = plan("keys", &say(1, "get a"));
    assert_eq!(caught::<Twice>("kv", &plan), Some("one-reply"));
    assert_eq!(caught::<Other>("kv", &plan), Some("one-reply"));
    assert_eq!(caught::<Silent>("kv", &plan), Some("progress"));
}

#[test]
fn an_exemption_covers_one_group_and_one_interval() {
    stateless!(Blames, |turn, _| turn.reply(if turn.index() == 0 {
        "none".into()
    } else {
        format!("error uncertain {}", Unanswered::NoQuorum.text())
    }));
    stateless!(Fails, |turn, _| turn.reply(if turn.index() == 0 {
        "none"
    } else {
        "error unavailable now"
    }));
    // The store is on servers 0 to 2.
    for (fault, is_exempt) in [
        ("", false),
        ("at 8900000 lose-disk 3\n", false),
        ("at 8900000 cut 0=3\n", false),
        ("at 2000000 stop 1\n", false),
        ("at 2000000 cut 0=1\nat 4000000 mend 0=1\n", false),
        ("at 12000000 cut 0=1\n", false),
        ("at 2000000 cut 0=1\nat 2000000 cut 0=2\n", false),
        ("at 8900000 cut 0=1\n", true),
        (
            "at 2000000 cut 0=1\nat 2000000 cut 1=2\nat 2000000 cut 1=3\n",
            true,
        ),
        ("at 2000000 stop 1\nat 2000000 stop 2\n", true),
    ] {
        let plan = plan("keys", &(say(1, "get a") + fault + &say(9, "get a")));
        assert_eq!(
            caught::<Blames>("kv", &plan),
            (!is_exempt).then_some("true-errors"),
            "{fault}"
        );
        assert_eq!(
            caught::<Fails>("kv", &plan),
            (!is_exempt).then_some("progress"),
            "{fault}"
        );
        let buggy = AgentServers::with_injected_bug(AgentType::of::<Fails>("kv"));
        let counts = judge(&buggy, &plan).unwrap().verdict.sometimes;
        assert_eq!(counts.waivers().next().is_some(), is_exempt, "{fault}");
    }
}

/// Bugs of the server itself, injected into what the checkers see of it.
#[derive(Clone, Copy, PartialEq)]
enum ServerBug {
    /// Links close because their queues overflow.
    Overflow,
    /// A timeout claims that the request had no effect.
    FalseRefusal,
}

struct Injected<J>(ServerBug, J);

impl<J: Observer<Node<Agents>>> Observer<Node<Agents>> for Injected<J> {
    fn observe(
        &mut self,
        context: &Context<'_, Node<Agents>>,
        event: &Event<'_, NodeEvent<AgentsEvent>>,
    ) -> Result<(), Violation> {
        let (text, mut emitted);
        let mut seen = event.clone();
        if let (ServerBug::FalseRefusal, Event::ClientReceived { bytes, .. }) = (self.0, &mut seen)
        {
            text = String::from_utf8_lossy(bytes).replace("uncertain", "unavailable");
            *bytes = text.as_bytes();
        } else if let (ServerBug::Overflow, Event::Emitted { event, .. }) = (self.0, &mut seen) {
            emitted = event.clone();
            if let NodeEvent::Down { reason, .. } = &mut emitted {
                *reason = CloseReason::FellBehind;
            }
            *event = &emitted;
        }
        self.1.observe(context, &seen)
    }
}

#[test]
fn an_overflow_and_a_false_refusal_are_caught() {
    // The request reaches its agent, and the reply is lost.
    let cuts = "at 2000000 cut 3>0\nat 2000000 cut 3>1\nat 2000000 cut 3>2\n";
    let plan = plan(
        "keys",
        &(cuts.to_owned() + &say(2, "agent single\\nput a 1")),
    );
    assert_eq!(violated(&AgentServers::default(), &plan), None);
    for (bug, property) in [
        (ServerBug::Overflow, "bounded"),
        (ServerBug::FalseRefusal, "true-errors"),
    ] {
        let (world, checker) = AgentServers::default().prepare(&plan).unwrap();
        let violation = run(&world, &plan, Injected(bug, checker)).violation;
        assert_eq!(
            violation.map(|violation| violation.property),
            Some(property)
        );
    }
}

/// With the default limits this takes megabytes, which are too many for a saved plan.
#[test]
fn an_agent_that_is_down_stalls_no_other() {
    let flood = say(4, &format!("agent single\\nput k {}", "x".repeat(50_000))).repeat(100);
    let reads =
        [4_000, 4_200, 4_300].map(|millis| format!("at {millis}000 say 0/1 \"get a\\n\"\n"));
    let changes = format!(
        "at 1000000 stop 3\nat 1000000 open 0/1 1\n{flood}{}",
        reads.concat()
    );
    assert_eq!(
        violated(&AgentServers::default(), &plan("keys", &changes)),
        None
    );
}

#[test]
fn a_timer_that_is_not_due_is_no_lack_of_progress() {
    stateless!(Alarm, |turn, _| {
        turn.wake(Duration::from_millis(60_000), "ring");
        turn.reply("set");
    });
    let servers = replicated::<Alarm>();
    assert_eq!(violated(&servers, &plan("keys", &say(1, "set"))), None);
}

#[test]
fn agents_of_users_may_reply_never_or_with_several_lines() {
    stateless!(Irregular, |turn, _| match turn.index() % 8 {
        0 => turn.wake(Duration::from_millis(3_000), turn.sender().to_bytes()),
        1 | 2 => {}
        _ => turn.reply("one\ntwo"),
    });
    let servers = replicated::<Irregular>();
    for seed in 0..6 {
        assert_eq!(
            violated(&servers, &servers.plan(seed, Profile::Swarm)),
            None,
            "{seed}"
        );
    }
    let held_up = plan("keys", &say(1, "get a").repeat(4));
    let run = judge(&servers, &held_up).unwrap().verdict.sometimes;
    let mut causes = run.waivers().map(|waiver| waiver.cause.to_string());
    assert!(causes.any(|cause| cause == "the agent handled a request without replying"));
}

#[test]
fn wrong_notes_are_named() {
    for (note, value) in [("scenario", "lock"), ("peer-lag", "5"), ("deploys", "all")] {
        let mut plan = plan("keys", "");
        plan.notes.insert(note.into(), value.into());
        let error = judge(&AgentServers::default(), &plan)
            .unwrap_err()
            .to_string();
        assert!(
            error.contains(&format!("note {note} {value:?}: expected")),
            "{error}"
        );
    }
}
