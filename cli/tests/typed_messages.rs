//! The protocol with binary messages from docs/services/own-protocol.md, and the reports of its
//! failures.

use chatroom_cli::simulation::{Profile, Simulation};
use chatroom_core::{CloseReason, Config, Context, Limits, Protocol, Receipt};
use chatroom_machine::{Conn, Event, Level};
use chatroom_sim::failure::Failure;
use chatroom_sim::plan::{Change, Plan};
use chatroom_sim::shrink::Budget;
use chatroom_sim::subject::record;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::atomic::{AtomicU32, Ordering};

#[derive(Debug, Serialize, Deserialize)]
enum Message {
    Offer { amount: u8 },
    Decline,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Note(String);

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Event for Note {
    fn level(&self) -> Level {
        Level::Debug
    }
}

/// Passes its clients' offers on, and takes the best one from a peer.
struct Market {
    best: u8,
    /// Whether its events depend on global state.
    is_moody: bool,
}

impl Protocol for Market {
    const WORD: &'static str = "market";
    const BYTES: bool = true;
    type Event = Note;
    type Options = bool;
    type Command<'a> = u8;

    fn new(config: &Config<bool>) -> Self {
        let is_moody = config.protocol;
        Self { best: 0, is_moody }
    }

    fn parse(_: &Limits, line: &str) -> Result<u8, String> {
        line.parse().map_err(|_| "expected a number".into())
    }

    fn command(&mut self, cx: &mut Context<'_, Note>, _: Conn, amount: u8) {
        cx.broadcast(&postcard::to_vec(&Message::Offer { amount }).unwrap());
    }

    fn message(
        &mut self,
        cx: &mut Context<'_, Note>,
        peer: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        static MOOD: AtomicU32 = AtomicU32::new(0);
        if self.is_moody {
            cx.emit(Note(format!(
                "mood {}",
                MOOD.fetch_add(1, Ordering::Relaxed)
            )));
        }
        match postcard::from_bytes(body).map_err(|_| CloseReason::Malformed)? {
            Message::Offer { amount } if amount > self.best => {
                cx.emit(Note("weighed an offer".into()));
                self.best = amount;
                cx.emit(Note(format!("took {amount}")));
            }
            Message::Offer { .. } => {
                cx.send(peer, &postcard::to_vec(&Message::Decline).unwrap());
            }
            Message::Decline => {}
        }
        Ok(Receipt::Kept)
    }
}

/// Fails on an offer of 10, which is encoded as a newline.
fn undescribed() -> Simulation<Market> {
    Simulation::<Market>::new(|_, choice| choice.below(11)).always("cheap", |cluster| {
        assert!(cluster.servers().all(|(_, server)| server.best < 10));
    })
}

fn described() -> Simulation<Market> {
    undescribed().describe(|bytes| postcard::from_bytes::<Message>(bytes).ok())
}

fn first_failure(simulation: &Simulation<Market>) -> Failure {
    let (seed, violation) = simulation.first_violation(Profile::Swarm, 0..50).unwrap();
    Failure::of_violation(simulation, seed, Profile::Swarm, violation, "replay")
}

fn assert_shows(failure: &Failure, text: &str) {
    let report = failure.to_string();
    assert!(report.contains(text), "no `{text}` in {report}");
}

#[test]
fn reports_and_traces_show_the_decoded_message() {
    let failure = first_failure(&described());
    assert_shows(&failure, ": Offer { amount: 10 }\n");
    let (trace, _) = record(&described(), &failure.plan).unwrap();
    let is_offer = |text: &str| text.contains("Offer { amount: 10 }");
    assert!(trace.records.iter().any(|record| is_offer(&record.text)));
}

#[test]
fn a_message_without_a_description_is_dumped_without_its_framing() {
    assert_shows(&first_failure(&undescribed()), ": 2 bytes: 00 0a\n");
}

#[test]
fn a_report_marks_every_event_of_the_guilty_step() {
    let failure = first_failure(&described());
    for event in ["weighed an offer", "took 10"] {
        let mut marked = failure.lines.iter().filter(|line| line.starts_with('>'));
        assert!(marked.any(|line| line.ends_with(event)), "{failure}");
    }
}

#[test]
fn a_report_on_liveness_shows_the_last_message_from_each_peer() {
    let simulation = Simulation::<Market>::new(|_, _| 0)
        .describe(|bytes| postcard::from_bytes::<Message>(bytes).ok())
        .eventually("silent", |cluster| assert!(cluster.requests().is_empty()));
    let plan = "chatroom-plan 1\nseed 1\nhosts 2\nwarm-up 1\ntrouble 1\nheal 1\nend 9000000\n\
                at 0 start 0\nat 0 start 1\nat 500000 open 0/0 1\nat 600000 say 0/0 \"0\\n\"\n";
    let plan = Plan::parse(plan.as_bytes()).unwrap();
    let budget = Budget {
        runs: 0,
        ..Budget::default()
    };
    let failure = Failure::of_plan(&simulation, &plan, budget, "replay");
    let failure = failure.unwrap().unwrap();
    assert_shows(&failure, "from server0: Offer { amount: 0 }");
    assert_shows(&failure, "from server1: Decline");
}

#[test]
fn shrinking_leaves_the_one_request_that_matters() {
    for seed in 0..10 {
        let Some((_, seen)) = described().first_violation(Profile::Swarm, seed..seed + 1) else {
            continue;
        };
        let failure = Failure::of_violation(&described(), seed, Profile::Swarm, seen, "replay");
        let mut said = Vec::new();
        for event in &failure.plan.events {
            if let Change::Say(_, bytes) = &event.change {
                said.extend_from_slice(bytes);
            }
        }
        assert_eq!(said, b"10\n", "{failure}");
        assert!(!failure.is_unfinished && failure.divergence.is_none());
    }
}

#[test]
fn a_nondeterministic_failure_keeps_its_text_and_shows_the_divergence() {
    let failure = first_failure(&described().configure(|config| config.protocol = true));
    for text in ["violates cheap", "nondeterministic", "one:  ", "mood "] {
        assert_shows(&failure, text);
    }
}
