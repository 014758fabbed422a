//! The faults that a simulation gets, with and without a fault model.

use super::unique_tickets;
use crate::*;
use chatroom_sim::failure::Failure;
use chatroom_sim::plan::{Change, DiskFault, Plan};
use chatroom_sim::subject::{AnySubject, Subject};
use chatroom_sim::trace::{Record, RecordKind};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

/// Stores two records for each request, and numbers its broadcasts. Once a peer has failed, it
/// refuses all requests.
#[derive(Default)]
struct Probe {
    setting: u64,
    records: u64,
    sent: u64,
    /// The number of each peer's last message in this session.
    heard: BTreeMap<u32, u64>,
    is_in_order: bool,
    has_given_up: bool,
}

impl Protocol for Probe {
    const WORD: &'static str = "probe";
    const VOLUMES: &'static [Volume] = &[Volume {
        name: "pairs",
        kind: VolumeKind::Log,
    }];
    type Event = NoEvent;
    type Options = u64;
    type Command<'a> = ();

    fn new(config: &Config<u64>) -> Self {
        Self {
            setting: config.protocol,
            is_in_order: true,
            ..Self::default()
        }
    }

    fn longest_command(_: &Limits) -> usize {
        32
    }

    fn parse(_: &Limits, _: &str) -> Result<(), String> {
        Ok(())
    }

    fn recovered(&mut self, _: VolumeId, _: u64, _: &[u8]) {
        self.records += 1;
    }

    fn command(&mut self, cx: &mut Context<'_, NoEvent>, client: Conn, (): ()) {
        cx.store(VolumeId(0), "first");
        cx.store(VolumeId(0), "second");
        self.sent += 1;
        cx.broadcast(self.sent.to_string().as_bytes());
        cx.reply(client, if self.has_given_up { b"no\n" } else { b"ok\n" });
    }

    fn message(
        &mut self,
        _: &mut Context<'_, NoEvent>,
        peer: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        let number = String::from_utf8_lossy(body).parse().unwrap();
        let last = self.heard.insert(peer, number);
        self.is_in_order &= last.is_none_or(|last| last + 1 == number);
        Ok(Receipt::Kept)
    }

    fn peer_down(&mut self, _: &mut Context<'_, NoEvent>, peer: u32) {
        self.heard.remove(&peer);
        self.has_given_up = true;
    }
}

fn probes() -> Simulation<Probe> {
    Simulation::new(|id, _| id).servers(3)
}

fn first_failure<P: Protocol + 'static>(simulation: &Simulation<P>) -> Failure {
    let (seed, seen) = simulation.first_violation(Profile::Swarm, 0..60).unwrap();
    Failure::of_violation(simulation, seed, Profile::Swarm, seen, "")
}

#[test]
fn a_crash_falls_between_two_records_only_if_the_plan_says_so() {
    let simulation = probes().always("pairs", |cluster| {
        assert!(cluster.servers().all(|(_, server)| server.records % 2 == 0));
    });
    let mut failure = first_failure(&simulation);
    let report = failure.to_string();
    let is_loss = |line: &str| {
        line.contains("dies before it has synced volume pairs from")
            && line.contains(": first | second")
    };
    assert!(report.lines().any(is_loss), "{report}");
    failure.plan.notes.clear();
    simulation.assert_plan_passes(&failure.plan.to_string());
}

#[test]
fn faults_last_about_as_long_as_the_recovery_time() {
    let longest_pause = |seconds: u64| {
        let simulation = probes().recovery_time(Duration::from_millis(1_000 * seconds));
        let mut longest = Duration::ZERO;
        for seed in 0..40 {
            let mut paused = BTreeMap::new();
            for event in simulation.draft(seed, Profile::Chaos).plan.events {
                if let Change::Pause(host) = event.change {
                    paused.insert(host, event.at);
                } else if let Change::Resume(host) = event.change
                    && let Some(since) = paused.remove(&host)
                {
                    longest = longest.max(event.at.since(since));
                }
            }
        }
        longest.as_micros() / 1_000_000
    };
    assert!(longest_pause(4) < 5);
    assert!((40..150).contains(&longest_pause(60)));
}

#[test]
fn faults_and_backlogs_stay_bounded_if_each_fault_causes_a_message() {
    struct Greeter;

    impl Protocol for Greeter {
        const WORD: &'static str = "greeter";
        type Event = NoEvent;
        type Options = ();
        type Command<'a> = ();

        fn new(_: &Config) -> Self {
            Self
        }

        fn longest_command(_: &Limits) -> usize {
            32
        }

        fn parse(_: &Limits, _: &str) -> Result<(), String> {
            Ok(())
        }

        fn command(&mut self, cx: &mut Context<'_, NoEvent>, client: Conn, (): ()) {
            cx.reply(client, b"ok\n");
        }

        fn message(
            &mut self,
            _: &mut Context<'_, NoEvent>,
            _: u32,
            _: Conn,
            _: &[u8],
        ) -> Result<Receipt, CloseReason> {
            Ok(Receipt::Kept)
        }

        fn peer_up(&mut self, cx: &mut Context<'_, NoEvent>, peer: u32) {
            cx.send(peer, b"hello");
        }
    }

    let simulation = Simulation::<Greeter>::new(|id, _| id)
        .servers(3)
        .recovery_time(Duration::from_millis(20_000));
    for seed in 120..160 {
        let events = simulation.plan(seed, Profile::Crash).events;
        assert!(events.len() < 3_000, "seed {seed}: {}", events.len());
        for event in events {
            if let Change::Say(_, bytes) = event.change {
                let requests = bytes.iter().filter(|&&byte| byte == b'\n').count();
                assert!(requests <= 32, "seed {seed}: {requests}");
            }
        }
    }
}

#[test]
fn no_more_servers_are_down_than_the_limit_even_in_a_shrunk_plan() {
    let at_least = |count| {
        probes().always("enough", move |cluster| {
            assert!(cluster.requests().is_empty() || cluster.servers().count() >= count);
        })
    };
    assert!(at_least(2).first_violation(Profile::Chaos, 0..10).is_some());
    let limited = at_least(2).at_most_down(1);
    limited.assert_passes(Profile::Chaos, 0..20);

    let shrunk = first_failure(&at_least(3).at_most_down(1)).plan;
    limited.assert_plan_passes(&shrunk.to_string());
}

#[test]
fn properties_are_checked_after_a_lost_disk_if_the_protocol_allows_one() {
    let plan = first_failure(&unique_tickets().lost_disks(1))
        .plan
        .to_string();
    assert!(plan.contains("lose-disk"), "{plan}");
    unique_tickets().assert_plan_passes(&plan);
}

#[test]
fn the_servers_of_a_run_share_their_settings() {
    let seen = Arc::new(Mutex::new(BTreeSet::new()));
    let collected = Arc::clone(&seen);
    let simulation = probes()
        .vary(|config, choice| config.protocol = choice.bits())
        .always("collects", move |cluster| {
            let settings = cluster.servers().map(|(_, server)| server.setting);
            collected.lock().unwrap().extend(settings);
        });
    let plans = [0, 1, 2].map(|seed| simulation.plan(seed, Profile::Crash));
    seen.lock().unwrap().clear();
    for plan in plans {
        simulation.assert_plan_passes(&plan.to_string());
    }
    assert_eq!(seen.lock().unwrap().len(), 3);
}

#[test]
fn messages_are_unreliable_only_on_request_and_their_faults_shrink() {
    let reliable = probes().always("order", |cluster| {
        assert!(cluster.servers().all(|(_, server)| server.is_in_order));
    });
    reliable.assert_passes(Profile::Swarm, 0..10);
    let unreliable = reliable.clone().unreliable_messages();
    let plan = first_failure(&unreliable).plan;
    let text = plan.to_string();
    assert_eq!(text.matches("-message ").count(), 1, "{text}");
    assert_eq!(Plan::parse(text.as_bytes()), Ok(plan));
}

#[test]
fn a_report_shows_a_lost_message() {
    let simulation = probes().always("order", |cluster| {
        assert!(cluster.servers().all(|(_, server)| server.is_in_order));
    });
    let plan = "chatroom-plan 1\nseed 1\nhosts 3\nend 2000000\nat 0 start 0\nat 0 start 1\n\
                at 100000 open 0/0 1\nat 200000 say 0/0 \"a\\n\"\nat 250000 lose-message 0>1 0\n\
                at 300000 say 0/0 \"b\\n\"\nat 400000 say 0/0 \"c\\n\"\n";
    let plan = Plan::parse(plan.as_bytes()).unwrap();
    let failure = Failure::of_plan(&simulation, &plan, Default::default(), "");
    let report = failure.unwrap().unwrap().to_string();
    assert!(report.contains("to server1, lost: probe 0 2"), "{report}");
}

#[test]
fn some_clients_leave_or_close_their_sending_side() {
    let plans = (0..10).map(|seed| probes().plan(seed, Profile::Chaos));
    let text: String = plans.map(|plan| plan.to_string()).collect();
    assert!(text.contains(" leave ") && text.contains(" finish "));
}

#[test]
fn disks_are_lost_just_after_a_message_in_long_and_in_small_runs() {
    let simulation = Simulation::<Probe>::new(|id, _| id)
        .servers(3)
        .lost_disks(1);
    let is_aimed = |draft: Plan| {
        let plan = simulation.plan(draft.seed, Profile::Crash);
        let records = simulation.record(&plan).unwrap().0.records;
        let is_loss =
            |record: &&Record| matches!(record.change, Some(Change::Disk(_, DiskFault::Lose)));
        let losses: Vec<_> = records.iter().filter(is_loss).collect();
        assert!(losses.len() <= 1, "seed {}", draft.seed);
        let mut sends = records
            .iter()
            .filter(|record| record.kind == RecordKind::Sent);
        losses
            .first()
            .is_some_and(|loss| sends.any(|sent| sent.at + Duration::from_micros(1) == loss.at))
    };
    // The clients of a small run connect only during its trial run.
    let is_small = |draft: &Plan| {
        let mut early = draft
            .events
            .iter()
            .filter(|event| event.at < draft.phases.heal);
        early.all(|event| event.change.client().is_none())
    };
    for wants_small in [false, true] {
        let drafts = (0..5_000).map(|seed| simulation.draft(seed, Profile::Crash).plan);
        let mut drafts = drafts.filter(|draft| {
            draft.notes.contains_key("loses-disks") && is_small(draft) == wants_small
        });
        assert!(drafts.any(is_aimed), "small runs: {wants_small}");
    }
}

#[test]
fn some_links_lose_a_steady_share_of_their_messages() {
    let simulation = Simulation::<Probe>::new(|id, _| id)
        .servers(2)
        .at_most_down(0);
    let most_hits = |simulation: &Simulation<Probe>| {
        let plans = (0..100).map(|seed| simulation.plan(seed, Profile::Swarm));
        // Scattered faults hit at most 128 messages, and hardly ever only one at a time.
        let hits = |plan: Plan| {
            plan.to_string()
                .lines()
                .filter(|line| line.contains("lose-message") && line.ends_with(" 0"))
                .count()
        };
        plans.map(hits).max().unwrap()
    };
    assert_eq!(most_hits(&simulation), 0);
    assert!(most_hits(&simulation.unreliable_messages()) > 50);
}
