//! A stall fails, and correct servers pass.

use crate::*;
use chatroom_sim::plan::Plan;
use chatroom_sim::subject::{AnySubject, sweep_seed};

/// Each server counts its own requests, and tells the others. The option says whether it also tells
/// a peer that reconnects.
struct Counter {
    totals: [u64; 8],
    resends: bool,
}

impl Protocol for Counter {
    const WORD: &'static str = "counter";
    type Event = NoEvent;
    type Options = bool;
    type Command<'a> = ();

    fn new(config: &Config<bool>) -> Self {
        Self {
            totals: [0; 8],
            resends: config.protocol,
        }
    }

    fn longest_command(_: &Limits) -> usize {
        32
    }

    fn parse(_: &Limits, _: &str) -> Result<(), String> {
        Ok(())
    }

    fn command(&mut self, cx: &mut Context<'_, NoEvent>, client: Conn, (): ()) {
        self.totals[cx.id() as usize] += 1;
        cx.broadcast(self.totals[cx.id() as usize].to_string().as_bytes());
        cx.reply(client, b"ok\n");
    }

    fn message(
        &mut self,
        _: &mut Context<'_, NoEvent>,
        peer: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        self.totals[peer as usize] = String::from_utf8_lossy(body).parse().unwrap();
        Ok(Receipt::Kept)
    }

    fn peer_up(&mut self, cx: &mut Context<'_, NoEvent>, peer: u32) {
        if self.resends {
            cx.send(peer, self.totals[cx.id() as usize].to_string().as_bytes());
        }
    }
}

fn counters(resend: bool) -> Simulation<Counter> {
    Simulation::<Counter>::new(|id, _| id)
        .configure(move |config| config.protocol = resend)
        .servers(3)
        .at_most_down(0)
        .eventually("agreement", |cluster| {
            let totals: Vec<_> = cluster.servers().map(|(_, server)| server.totals).collect();
            assert!(totals.iter().all(|each| *each == totals[0]), "{totals:?}");
        })
}

fn plan(lines: &str) -> Plan {
    let text = format!(
        "chatroom-plan 1\nseed 0\nhosts 3\nend 20000000\nat 0 start 0\nat 0 start 1\nat 0 start 2\n{lines}"
    );
    Plan::parse(text.as_bytes()).unwrap()
}

#[test]
fn a_stall_is_a_violation_unless_requests_may_repair_it() {
    let failure = counters(false).first_violation(Profile::Swarm, 0..50);
    let (seed, violation) = failure.unwrap();
    assert_eq!(violation.property, "agreement");
    let lenient = counters(false).recovers_when_idle(false);
    assert_eq!(sweep_seed(&lenient, seed, Profile::Swarm).violation, None);
    counters(true).assert_passes(Profile::Swarm, 0..10);
}

#[test]
fn sweeps_check_progress_with_as_few_servers_as_the_protocol_needs() {
    let fails = |needed, running: usize| {
        let simulation = Simulation::<Counter>::new(|id, _| id)
            .servers(3)
            .progresses_with(needed);
        let simulation = simulation.eventually("more", move |cluster| {
            assert!(cluster.servers().count() > running);
        });
        simulation.first_violation(Profile::Crash, 0..40).is_some()
    };
    assert!(fails(1, 1));
    assert!(!fails(2, 1));
}

#[test]
fn a_property_that_returns_early_does_not_count_as_checked() {
    let simulation = Simulation::<Counter>::new(|id, _| id)
        .always("never", |cluster| cluster.waive("it hailed"))
        .always("safe", |cluster| {
            if cluster.servers().count() < 3 {
                cluster.waive("it rained");
            }
        })
        .eventually("live", |cluster| cluster.waive("it snowed"))
        .eventually("other", |_| {});
    let run = simulation.verdict(&plan("")).unwrap().sometimes;
    let waivers = run.waivers();
    let waivers: Vec<_> = waivers
        .map(|waiver| (waiver.property, waiver.cause.to_string(), waiver.is_partial))
        .collect();
    let expected = [
        ("live", "it snowed".into(), false),
        ("never", "it hailed".into(), false),
        ("safe", "it rained".into(), true),
    ];
    assert_eq!(waivers, expected);
}

#[test]
fn the_deadline_does_not_wait_for_a_heal_that_repairs_nothing() {
    let simulation =
        Simulation::<Counter>::new(|id, _| id).eventually("never", |_| panic!("checked"));
    let is_checked = |lines| {
        simulation
            .verdict(&plan(lines))
            .unwrap()
            .violation
            .is_some()
    };
    assert!(is_checked(""));
    assert!(is_checked("at 9 cut 0=1\nat 15000000 mend 0=1"));
    assert!(is_checked("at 19000000 hang-disk 0 on"));
    assert!(!is_checked("at 9 cut 0=1\nat 17000000 mend 0=1"));
    // Thin links are a fault if the heal is to end them.
    assert!(is_checked("buffer 1000"));
    assert!(!is_checked("buffer 1000\nnote heal-repairs-net 1"));
}

#[test]
fn nearly_every_generated_run_is_judged() {
    let simulation = Simulation::<Counter>::new(|id, _| id).eventually("anything", |_| {});
    for seed in 0..40 {
        let run = sweep_seed(&simulation, seed, Profile::Chaos).sometimes;
        assert_eq!(run.waivers().next(), None, "seed {seed}");
    }
}

#[test]
fn a_plan_without_a_heal_has_requests_after_the_recovery() {
    let simulation = Simulation::<Counter>::new(|id, _| id)
        .recovers_when_idle(false)
        .always("answered", |cluster| assert_eq!(cluster.unanswered(), 0))
        .eventually("served", |cluster| {
            assert_eq!(cluster.replies_after_recovery(), ["ok"])
        });
    let violated = |simulation: &Simulation<Counter>, at: u64| {
        let plan = plan(&format!("at 9 open 0/0 1\nat {at} say 0/0 \"1\\n\""));
        Some(simulation.verdict(&plan).unwrap().violation?.property)
    };
    assert_eq!(violated(&simulation, 1_000_000), Some("served"));
    assert_eq!(violated(&simulation, 9_000_000), Some("answered"));
}
