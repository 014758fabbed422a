//! Tests of what the simulated network guarantees to every protocol: streams in order and without
//! loss within a session, ends that arrive after all bytes, silence from hosts that are paused or
//! cut off, and the same run for the same plan. Also tests that a machine which breaks the driver's
//! contract is found.

mod transport;

use crate::toy::{ECHO, InjectedBug, Toy, ToyEvent, Toys};
use chatroom_machine::{Duration, Instant};
use chatroom_machine::{ListenerId, RemoteId};
use chatroom_sim::engine::{Engine, Outcome, Spawn, World, run};
use chatroom_sim::names::{Client, Host, Incarnation, Peer};
use chatroom_sim::observer::{Context, Event, Observer, Violation};
use chatroom_sim::plan::{Change, Connects, CrashMode, Direction, Plan, ScheduledChange};
use chatroom_sim::random::Choice;
use chatroom_sim::trace::{Lane, RecordKind, Recorder};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::panic_any;
use transport::Transport;

const SECOND: u64 = 1_000_000;

fn secs(count: u64) -> Instant {
    Instant::from_micros(count * SECOND)
}

fn millis(count: u64) -> Instant {
    Instant::from_micros(count * 1000)
}

fn direction(from: u16, to: u16, both: bool) -> Direction {
    Direction {
        from: Host(from),
        to: Host(to),
        both,
    }
}

fn client(host: u16) -> Client {
    Client {
        host: Host(host),
        number: 0,
    }
}

/// Returns a plan in which all hosts start at once and nothing goes wrong.
fn calm(seed: u64, hosts: u16, end: Instant) -> Plan {
    let mut plan = Plan::new(seed, hosts, end);
    for host in 0..hosts {
        plan.push(Instant::ZERO, Change::Start(Host(host)));
    }
    plan
}

/// Returns the plan of a seed, with most kinds of faults.
fn chaos(seed: u64) -> Plan {
    let choice = Choice::seed(seed).on("chaos");
    let hosts = choice.on("hosts").between(2, 5) as u16;
    let mut plan = calm(seed, hosts, secs(12));
    plan.phases.warm_up = Instant::ZERO;
    plan.phases.trouble = secs(8);
    plan.phases.heal = secs(8);
    plan.net.split = choice.on("split").between(0, 500) as u32;
    plan.net.short_write = choice.on("short").between(0, 300) as u32;
    plan.net.buffer = choice.on("buffer").between(1, 3000) as u32;
    plan.net.timer_late = Duration::from_micros(choice.on("late").between(0, 2000));
    for index in 0..40 {
        let choice = choice.at(index);
        let at = Instant::from_micros(choice.on("at").below(8 * SECOND));
        let host = Host(choice.on("host").below(hosts.into()) as u16);
        let next = Host((host.0 + 1) % hosts);
        let direction = Direction {
            from: host,
            to: next,
            both: choice.on("both").chance(500),
        };
        let client = Client { host, number: 0 };
        let on = choice.on("on").chance(500);
        plan.push(
            at,
            match choice.on("what").below(22) {
                0 => Change::Kill(host, CrashMode::Fin),
                1 => Change::Kill(host, CrashMode::Rst),
                2 => Change::Kill(host, CrashMode::Silence),
                3..=5 => Change::Start(host),
                6 => Change::Pause(host),
                7 => Change::Resume(host),
                8 => Change::Stop(host),
                9 => Change::Jump(host, Duration::from_millis(choice.on("by").below(3000))),
                10 => Change::Drift(host, choice.on("ppm").below(400_000) as i32 - 200_000),
                11 => Change::Cut(direction),
                12 => Change::Mend(direction),
                13 => Change::Clog(direction),
                14 => Change::Unclog(direction),
                15 => Change::Lag(direction, Duration::from_millis(choice.on("by").below(500))),
                16 => Change::Connects(
                    direction,
                    if on {
                        Connects::Refused
                    } else {
                        Connects::Hang
                    },
                ),
                17 => Change::Reset(direction),
                18 => Change::HalfOpen(direction),
                19 => Change::Open(client, ECHO),
                20 => Change::Say(client, vec![b'x'; 500]),
                _ => Change::StopReading(client, on),
            },
        );
    }
    for host in 0..hosts {
        plan.push(secs(8), Change::Start(Host(host)));
    }
    plan
}

fn with_injected_bug(bug: InjectedBug) -> Toys {
    Toys {
        bug,
        ..Toys::default()
    }
}

fn run_transport(plan: &Plan) -> Outcome<Transport> {
    run(&Toys::default(), plan, Transport::default())
}

#[test]
fn a_calm_network_loses_nothing() {
    let outcome = run_transport(&calm(1, 5, secs(10)));
    assert_eq!(outcome.violation, None);
    let seen = outcome.observer;
    assert_eq!(
        (seen.opened, seen.finished, seen.broken, seen.failed),
        (20, 0, 0, 0)
    );
    assert!(seen.sent > 5 * 4 * 90 * 20, "{}", seen.sent);
    assert!(
        seen.sent - seen.received <= 5 * 4 * 20,
        "{} of {}",
        seen.received,
        seen.sent
    );
}

#[test]
fn streams_stay_in_order_under_all_faults() {
    let mut finished = 0;
    let mut broken = 0;
    let mut failed = 0;
    for seed in 0..300 {
        let outcome = run_transport(&chaos(seed));
        assert_eq!(outcome.violation, None, "seed {seed}");
        assert_eq!(outcome.ended, secs(12));
        finished += outcome.observer.finished;
        broken += outcome.observer.broken;
        failed += outcome.observer.failed;
    }
    assert!(
        finished > 100 && broken > 100 && failed > 100,
        "{finished} {broken} {failed}"
    );
}

#[test]
fn every_pair_reconnects_after_the_heal() {
    struct Pairs(BTreeMap<(Host, Host), u64>);
    impl Observer<Toy> for Pairs {
        fn observe(
            &mut self,
            context: &Context<'_, Toy>,
            event: &Event<'_, ToyEvent>,
        ) -> Result<(), Violation> {
            // Half-open links are the protocol's concern, and the toy has no heartbeats.
            if let Event::Opened {
                who,
                peer: Peer::Host(peer),
                ..
            } = event
            {
                *self.0.entry((who.host, peer.host)).or_default() += 1;
            }
            if matches!(event, Event::Over) {
                assert!(context.machine(Host(0)).is_some());
            }
            Ok(())
        }
    }
    for seed in 0..100 {
        let mut plan = chaos(seed);
        // Every host starts a new incarnation after the heal.
        for host in 0..plan.hosts {
            plan.push(secs(9), Change::Kill(Host(host), CrashMode::Fin));
            plan.push(secs(9), Change::Start(Host(host)));
        }
        let world = Toys::default();
        let mut engine = Engine::new(&world, &plan, Pairs(BTreeMap::new()));
        assert!(engine.run_until(Instant::from_micros(9 * SECOND)));
        engine.observer().0.clear();
        let outcome = engine.run();
        assert_eq!(outcome.violation, None);
        let pairs = u64::from(plan.hosts) * u64::from(plan.hosts - 1);
        assert_eq!(outcome.observer.0.len() as u64, pairs, "seed {seed}");
    }
}

#[test]
fn a_plan_determines_its_run() {
    for seed in 0..50 {
        let plan = chaos(seed);
        let one = run_transport(&plan);
        let two = run_transport(&plan);
        assert_eq!(
            (one.hash, one.steps, one.events),
            (two.hash, two.steps, two.events)
        );
        let mut other = plan;
        other.seed += 1;
        assert_ne!(run_transport(&other).hash, one.hash, "seed {seed}");
    }
}

#[test]
fn the_hash_is_the_same_in_every_build() {
    let hashes = (1..=80).map(|seed| run_transport(&chaos(seed)).hash);
    let all = hashes.fold(0_u64, |all, hash| all.rotate_left(7) ^ hash);
    assert_eq!(all, PINNED);
}

/// Changes only when the engine, the toy or the choices of these plans do.
const PINNED: u64 = 11_376_585_018_665_140_098;

#[test]
fn single_steps_give_the_same_run() {
    let plan = chaos(5);
    let world = Toys::default();
    let mut engine = Engine::new(&world, &plan, ());
    while engine.step() {}
    assert_eq!(engine.finish().hash, run(&world, &plan, ()).hash);
}

#[test]
fn a_borrowed_observer_sees_the_same_run() {
    let plan = chaos(5);
    let mut lent = Transport::default();
    let outcome = run(&Toys::default(), &plan, &mut lent);
    let owned = run_transport(&plan);
    assert_eq!(outcome.hash, owned.hash);
    assert_eq!(lent.received, owned.observer.received);
}

#[test]
fn changes_after_the_end_have_no_effect() {
    let world = Toys::default();
    let plan = chaos(5);
    let mut engine = Engine::new(&world, &plan, ());
    assert!(!engine.run_until(secs(12)));
    engine.apply(&Change::Kill(Host(0), CrashMode::Fin));
    let over = engine.finish();
    let whole = run(&world, &plan, ());
    assert_eq!((over.hash, over.steps), (whole.hash, whole.steps));
}

#[test]
#[should_panic(expected = "the plan can't be run: hosts is 0, expected 1 to 64")]
fn a_plan_out_of_bounds_panics() {
    let _ = run(&Toys::default(), &calm(1, 0, secs(1)), ());
}

#[test]
#[should_panic(expected = "the change can't be made: host 2 is outside 0 to 1")]
fn a_change_out_of_bounds_panics() {
    let world = Toys::default();
    let plan = calm(1, 2, secs(1));
    Engine::new(&world, &plan, ()).apply(&Change::Start(Host(2)));
}

#[test]
fn removing_a_change_does_not_affect_other_links() {
    struct Arrivals(Vec<(Instant, Incarnation, u64)>);
    impl Observer<Toy> for Arrivals {
        fn observe(
            &mut self,
            context: &Context<'_, Toy>,
            event: &Event<'_, ToyEvent>,
        ) -> Result<(), Violation> {
            if let Event::Received { who, offset, .. } = event
                && who.host < Host(2)
            {
                self.0.push((context.now, *who, *offset));
            }
            Ok(())
        }
    }
    let mut with = calm(3, 5, secs(5));
    with.net.split = 300;
    // Hosts 0 and 1 are linked only to each other.
    for far in 2..5 {
        for near in 0..2 {
            with.events.insert(
                0,
                ScheduledChange {
                    at: Instant::ZERO,
                    change: Change::Connects(direction(far, near, false), Connects::Hang),
                },
            );
        }
    }
    let without = with.clone();
    with.push(secs(1), Change::Reset(direction(2, 3, true)));
    with.push(secs(2), Change::Kill(Host(4), CrashMode::Rst));
    let seen = |plan: &Plan| run(&Toys::default(), plan, Arrivals(Vec::new()));
    let one = seen(&with);
    let two = seen(&without);
    assert_ne!(one.hash, two.hash);
    assert!(one.observer.0.len() > 90);
    assert_eq!(one.observer.0, two.observer.0);
}

#[test]
fn a_paused_host_receives_everything_on_resume() {
    let mut plan = calm(1, 3, secs(10));
    plan.push(secs(2), Change::Pause(Host(1)));
    plan.push(secs(5), Change::Resume(Host(1)));
    let outcome = run_transport(&plan);
    assert_eq!(outcome.violation, None);
    let seen = outcome.observer;
    assert_eq!((seen.finished, seen.broken), (0, 0));
    assert!(seen.sent - seen.received <= 3 * 2 * 20);
}

#[test]
fn input_is_delivered_before_a_suspicion_timeout() {
    /// What host 1 received and sent as it resumed. It sends only in its timeouts.
    #[derive(Default)]
    struct Resumption(Vec<(bool, u64)>);
    impl Observer<Toy> for Resumption {
        fn observe(
            &mut self,
            context: &Context<'_, Toy>,
            event: &Event<'_, ToyEvent>,
        ) -> Result<(), Violation> {
            if context.now == secs(5)
                && let Event::Received { who, link, .. } | Event::Sent { who, link, .. } = event
                && who.host == Host(1)
            {
                let sent = matches!(event, Event::Sent { .. });
                self.0.push((sent, *link));
            }
            Ok(())
        }
    }
    for seed in 0..20 {
        let mut plan = calm(seed, 4, secs(6));
        plan.push(secs(2), Change::Pause(Host(1)));
        plan.push(secs(5), Change::Resume(Host(1)));
        let seen = run(&Toys::default(), &plan, Resumption::default())
            .observer
            .0;
        let first_sent = seen.iter().position(|(sent, _)| *sent);
        let read = &seen[..first_sent.unwrap_or_else(|| panic!("seed {seed}: nothing sent"))];
        let links: std::collections::BTreeSet<u64> = read.iter().map(|(_, link)| *link).collect();
        assert_eq!(links.len(), 3, "seed {seed}");
        assert!(
            seen[read.len()..].iter().all(|(sent, _)| *sent),
            "seed {seed}"
        );
    }
}

#[test]
fn a_panicking_observer_ends_the_run_with_a_violation() {
    /// Panics after a second, by calling the given function.
    struct Nervous(fn());
    impl Observer<Toy> for Nervous {
        fn observe(
            &mut self,
            context: &Context<'_, Toy>,
            _: &Event<'_, ToyEvent>,
        ) -> Result<(), Violation> {
            if context.now >= secs(1) {
                self.0();
            }
            Ok(())
        }
    }
    let cases: [(fn(), &str); 3] = [
        (|| panic!("enough"), "enough"),
        (|| panic_any("enough".repeat(2)), "enoughenough"),
        (|| panic_any(7), "a panic without a message"),
    ];
    for (panics, message) in cases {
        let world = Toys::default();
        let plan = calm(1, 2, secs(5));
        let mut engine = Engine::new(&world, &plan, Nervous(panics));
        assert_eq!(engine.violation(), None);
        while engine.step() {}
        let seen = engine.violation().cloned();
        let broken = engine.finish().violation.unwrap();
        assert_eq!(seen.as_ref(), Some(&broken));
        assert_eq!(broken.property, "panic");
        assert!(
            broken.text.starts_with(&format!("{message} (in or after ")),
            "{}",
            broken.text
        );
    }
}

#[test]
fn a_cut_delays_bytes_and_loses_none() {
    for clog in [false, true] {
        let mut plan = calm(1, 2, secs(10));
        let forward = direction(0, 1, false);
        plan.push(
            secs(2),
            if clog {
                Change::Clog(forward)
            } else {
                Change::Cut(forward)
            },
        );
        let cut = run_transport(&plan).observer;
        plan.push(
            secs(5),
            if clog {
                Change::Unclog(forward)
            } else {
                Change::Mend(forward)
            },
        );
        let mended = run_transport(&plan).observer;
        assert!(
            cut.sent - cut.received > 70 * 20,
            "{} {}",
            cut.sent,
            cut.received
        );
        assert!(mended.sent - mended.received <= 40);
        assert_eq!((cut.broken, mended.broken, mended.finished), (0, 0, 0));
    }
}

#[test]
fn the_crash_mode_determines_how_connections_end() {
    let losses = |mode| {
        let mut plan = calm(1, 3, secs(3));
        plan.push(secs(1), Change::Kill(Host(0), mode));
        let seen = run_transport(&plan).observer;
        (seen.finished, seen.broken)
    };
    assert_eq!(losses(CrashMode::Fin), (2, 0));
    assert_eq!(losses(CrashMode::Rst), (0, 2));
    assert_eq!(losses(CrashMode::Silence), (0, 0));
}

#[test]
fn a_restarted_silent_host_resets_its_old_links() {
    let mut plan = calm(1, 3, secs(4));
    plan.push(secs(1), Change::Kill(Host(0), CrashMode::Silence));
    plan.push(secs(2), Change::Start(Host(0)));
    let seen = run_transport(&plan).observer;
    assert_eq!((seen.finished, seen.broken), (0, 2));
    // Both other hosts dial it again.
    assert_eq!(seen.opened, 6 + 4);
}

#[test]
fn only_one_side_of_a_half_open_link_is_notified() {
    let mut plan = calm(1, 2, secs(3));
    plan.push(secs(1), Change::HalfOpen(direction(0, 1, false)));
    let seen = run_transport(&plan).observer;
    assert_eq!((seen.finished, seen.broken), (0, 1));
    plan.events.last_mut().unwrap().change = Change::Reset(direction(0, 1, false));
    let seen = run_transport(&plan).observer;
    assert_eq!((seen.finished, seen.broken), (0, 2));
}

#[test]
fn dials_are_refused_or_hang_and_work_again() {
    let mut plan = calm(1, 2, secs(10));
    plan.events.insert(
        0,
        ScheduledChange {
            at: Instant::ZERO,
            change: Change::Connects(direction(1, 0, false), Connects::Refused),
        },
    );
    plan.push(
        secs(1),
        Change::Connects(direction(1, 0, false), Connects::Hang),
    );
    let seen = run_transport(&plan).observer;
    assert!((8..=11).contains(&seen.failed), "{}", seen.failed);
    assert_eq!(seen.opened, 0);
    plan.push(
        secs(2),
        Change::Connects(direction(1, 0, false), Connects::Work),
    );
    assert_eq!(run_transport(&plan).observer.opened, 2);
}

#[test]
fn an_unanswered_dial_fails_after_its_last_retry() {
    struct Failed(Vec<Instant>);
    impl Observer<Toy> for Failed {
        fn observe(
            &mut self,
            context: &Context<'_, Toy>,
            event: &Event<'_, ToyEvent>,
        ) -> Result<(), Violation> {
            if let Event::DialFailed { .. } = event {
                self.0.push(context.now);
            }
            Ok(())
        }
    }
    let mut plan = calm(1, 2, secs(120));
    let hang = Change::Connects(direction(1, 0, false), Connects::Hang);
    plan.events.insert(
        0,
        ScheduledChange {
            at: Instant::ZERO,
            change: hang,
        },
    );
    let failed = run(&Toys::default(), &plan, Failed(Vec::new())).observer.0;
    // The retries come after 1, 2, 4, 8, 16 and 32 more seconds.
    let [at] = failed[..] else {
        panic!("{failed:?}");
    };
    assert!((secs(63)..secs(63) + Duration::from_millis(5)).contains(&at));
}

#[test]
fn a_dial_of_an_unknown_remote_fails() {
    struct Nowhere(Option<(Host, ListenerId)>);
    impl World for Nowhere {
        type Machine = Toy;
        fn spawn(&self, args: &Spawn) -> Toy {
            Toys::default().spawn(args)
        }
        fn route(&self, _: Host, _: RemoteId) -> Option<(Host, ListenerId)> {
            self.0
        }
    }
    for nobody in [None, Some((Host(2), ListenerId(0)))] {
        let observer = (Transport::default(), Recorder::default());
        let outcome = run(&Nowhere(nobody), &calm(1, 2, secs(1)), observer);
        assert_eq!(outcome.violation, None);
        let (seen, recorder) = outcome.observer;
        assert!((8..=10).contains(&seen.failed), "{}", seen.failed);
        assert_eq!(seen.opened, 0);
        let mut dials = recorder
            .records
            .iter()
            .filter(|r| r.kind == RecordKind::Dialling);
        assert!(dials.all(|dial| dial.text.ends_with(" to remote 0, which does not exist")));
    }
}

#[test]
fn a_client_that_stops_reading_causes_backpressure() {
    let mut plan = calm(1, 1, secs(5));
    plan.net.buffer = 100;
    plan.net.split = 200;
    plan.push(secs(1), Change::Open(client(0), ECHO));
    plan.push(millis(1500), Change::StopReading(client(0), true));
    for part in 0..50_u8 {
        plan.push(secs(2), Change::Say(client(0), vec![part; 40]));
    }
    let stopped = run_transport(&plan);
    assert_eq!(stopped.violation, None);
    assert!(stopped.observer.client_received.is_empty());
    // The toy queues the echo. Only a bounded part of it fits into the transport.
    assert_eq!(stopped.observer.sent, 100);
    plan.push(secs(3), Change::StopReading(client(0), false));
    let received = run_transport(&plan).observer.client_received;
    let all: Vec<u8> = (0..50).flat_map(|part| [part; 40]).collect();
    assert_eq!(received[&client(0)], all);
}

#[test]
fn a_client_reads_what_arrived_before_a_reset() {
    let received = |seed| {
        let mut plan = calm(seed, 1, secs(2));
        plan.net.client_latency = Duration::from_millis(1);
        plan.net.client_jitter = Duration::ZERO;
        plan.push(secs(1), Change::Open(client(0), ECHO));
        for late in [0, 100] {
            let at = millis(1100) + Duration::from_micros(late);
            plan.push(at, Change::Say(client(0), b"hello".to_vec()));
        }
        // Both messages have arrived and both answers are in flight. The reset arrives together
        // with the last of the bytes that are not lost.
        let dies = millis(1101) + Duration::from_micros(500);
        plan.push(dies, Change::Kill(Host(0), CrashMode::Rst));
        run_transport(&plan)
            .observer
            .client_received
            .values()
            .map(Vec::len)
            .sum()
    };
    let received: BTreeSet<usize> = (0..200).map(received).collect();
    assert_eq!(received, (0..=10).collect());
}

/// The host shuts down in order. Later bytes are answered with a reset, which arrives after
/// everything that the host sent, and often at the same moment as the last of it.
#[test]
fn bytes_that_arrive_with_a_reset_are_read() {
    let mut broken = 0;
    for seed in 0..1000 {
        let mut plan = calm(seed, 1, secs(2));
        plan.net.client_latency = Duration::from_micros(100);
        plan.net.client_jitter = Duration::from_millis(5);
        plan.push(secs(1), Change::Open(client(0), ECHO));
        for millis in 0..10 {
            let at = secs(1) + Duration::from_millis(20 + millis);
            plan.push(at, Change::Say(client(0), b"x".to_vec()));
        }
        plan.push(millis(1026), Change::Stop(Host(0)));
        let seen = run_transport(&plan).observer;
        let received: usize = seen.client_received.values().map(Vec::len).sum();
        assert_eq!(received as u64, seen.sent, "seed {seed}");
        broken += seen.broken_clients;
    }
    assert!(broken > 100, "{broken}");
}

#[test]
fn an_unread_end_of_stream_is_harmless() {
    let mut plan = calm(1, 1, secs(4));
    plan.push(secs(1), Change::Open(client(0), ECHO));
    plan.push(millis(1100), Change::StopReading(client(0), true));
    plan.push(millis(1200), Change::Say(client(0), b"hello".to_vec()));
    plan.push(secs(2), Change::Stop(Host(0)));
    plan.push(millis(2500), Change::Finish(client(0)));
    plan.push(secs(3), Change::StopReading(client(0), false));
    let seen = run_transport(&plan).observer;
    assert_eq!(seen.client_received[&client(0)], b"hello");
}

#[test]
fn bytes_of_a_client_that_finishes_at_once_arrive() {
    let mut plan = calm(1, 1, secs(2));
    plan.push(secs(1), Change::Open(client(0), ECHO));
    plan.push(secs(1), Change::Say(client(0), b"bye".to_vec()));
    plan.push(secs(1), Change::Finish(client(0)));
    let seen = run_transport(&plan).observer;
    assert_eq!((seen.received, seen.finished), (3 + 3, 1));
}

#[test]
fn a_host_without_descriptors_fails_to_accept() {
    let mut plan = calm(1, 1, secs(3));
    plan.push(millis(500), Change::ExhaustDescriptors(Host(0), true));
    plan.push(secs(1), Change::Open(client(0), ListenerId(1)));
    let outcome = run_transport(&plan);
    assert_eq!(
        outcome.violation.map(|broken| broken.text),
        Some("0.0 emitted: accept failed".into())
    );
}

#[test]
fn damaged_bytes_are_detected() {
    let mut plan = calm(1, 2, secs(3));
    plan.push(secs(1), Change::Damage(direction(0, 1, false), 200));
    let outcome = run_transport(&plan);
    assert_eq!(
        outcome.violation.map(|broken| broken.property),
        Some("integrity")
    );
}

#[test]
fn breaches_of_the_contract_are_reported() {
    let found = |bug| {
        let mut plan = calm(1, 3, secs(5));
        plan.push(secs(4), Change::Kill(Host(0), CrashMode::Fin));
        run(&with_injected_bug(bug), &plan, ()).violation
    };
    assert_eq!(found(InjectedBug::None), None);
    for (bug, property, text) in [
        (
            InjectedBug::Panics,
            "panic",
            "ten bytes are too many (in or after handle_bytes of host 2)",
        ),
        (
            InjectedBug::RepeatsTimeout,
            "timeout-not-ahead",
            "host 2: after a timeout at 1.100000s and a drain, the next one is due at 1.100000s (tick)",
        ),
        (
            InjectedBug::ManyActions(u32::MAX),
            "livelock",
            "host 2: more than 4000000 actions while time stands still",
        ),
        (
            InjectedBug::SendsAfterClose,
            "bad-handle",
            "host 2: Send(0.0): the connection is not open",
        ),
        (
            InjectedBug::ReusesSlot,
            "bad-handle",
            "host 2: new connection 0.1 while 0.0 is open",
        ),
        (
            InjectedBug::LargeHandle,
            "bad-handle",
            "host 2: new connection 65536.0 when only 0 slots had been used",
        ),
        (
            InjectedBug::RejectsBytes,
            "misuse",
            "host 2: handle_bytes(1.0, 20 bytes): the connection is not in a state for this call",
        ),
        (
            InjectedBug::RejectsDials,
            "misuse",
            "host 2: handle_dialled(1.0, Connected): the connection is not in a state for this call",
        ),
        (
            InjectedBug::RejectsSent,
            "misuse",
            "host 2: handle_sent(0.0, 20): more was reported as sent or stored than was pending",
        ),
        (
            InjectedBug::RejectsDisconnects,
            "misuse",
            "host 2: handle_disconnected(0.0, Finished): the handle names no open connection",
        ),
    ] {
        let broken = found(bug).unwrap_or_else(|| panic!("{bug:?} lives"));
        let without_place = broken.text.split(", at sim").next();
        assert_eq!((broken.property, without_place), (property, Some(text)));
    }
    let mut plan = calm(1, 1, secs(1));
    plan.push(Instant::ZERO, Change::Open(client(0), ECHO));
    let broken = run(&with_injected_bug(InjectedBug::LargeHandle), &plan, ()).violation;
    assert_eq!(
        broken.map(|broken| broken.text),
        Some("host 0: new connection 65536.0 when only 0 slots had been used".to_owned()),
        "one that it accepted"
    );
}

#[test]
fn a_drain_has_at_most_four_million_actions() {
    let asks = |count| {
        let plan = calm(1, 1, secs(1));
        let violation = run(
            &with_injected_bug(InjectedBug::ManyActions(count)),
            &plan,
            (),
        )
        .violation;
        violation.map(|broken| broken.property)
    };
    assert_eq!(asks(4_000_000), None);
    assert_eq!(asks(4_000_001), Some("livelock"));
}

#[test]
fn a_machine_may_close_a_connection_at_once() {
    for paused in [false, true] {
        let mut plan = calm(1, 3, secs(3));
        if paused {
            // Its dials have not been answered yet.
            plan.push(Instant::from_micros(100), Change::Pause(Host(2)));
            plan.push(secs(1), Change::Resume(Host(2)));
        }
        plan.push(secs(2), Change::Open(client(2), ECHO));
        let observer = (Recorder::default(), Transport::default());
        let outcome = run(
            &with_injected_bug(InjectedBug::ClosesAtOnce),
            &plan,
            observer,
        );
        assert_eq!(outcome.violation, None);
        let mut told = BTreeMap::<_, Vec<_>>::new();
        for record in &outcome.observer.0.records {
            let link = record.link.filter(|_| record.kind != RecordKind::Dialling);
            if let Some(link) = link.filter(|_| record.lane == Lane::Host(Host(2))) {
                told.entry(link).or_default().push((record.kind, record.at));
            }
        }
        assert!(told.len() > 10, "two dials each 100 ms: {}", told.len());
        for told in told.values() {
            let at = told[0].1;
            assert_eq!(
                told[..],
                [(RecordKind::Opened, at), (RecordKind::Closed, at)]
            );
            assert!(!paused || at >= secs(1));
        }
    }
}

#[test]
fn a_machine_without_a_timeout_receives_input() {
    let mut plan = calm(1, 2, secs(2));
    plan.push(millis(500), Change::Open(client(1), ECHO));
    plan.push(secs(1), Change::Say(client(1), b"are you there".to_vec()));
    let outcome = run(
        &with_injected_bug(InjectedBug::NoTimeout),
        &plan,
        Transport::default(),
    );
    assert_eq!(outcome.violation, None);
    assert_eq!(
        outcome.observer.client_received[&client(1)],
        b"are you there"
    );
}

#[test]
fn timeouts_follow_the_local_clock() {
    struct Ticks(u64);
    impl Observer<Toy> for Ticks {
        fn observe(
            &mut self,
            _: &Context<'_, Toy>,
            event: &Event<'_, ToyEvent>,
        ) -> Result<(), Violation> {
            if let Event::Sent { who, .. } = event
                && who.host == Host(1)
            {
                self.0 += 1;
            }
            Ok(())
        }
    }
    let ticks = |change: Option<Change>| {
        let mut plan = calm(1, 2, secs(11));
        if let Some(change) = change {
            plan.push(secs(1), change);
        }
        run(&Toys::default(), &plan, Ticks(0)).observer.0
    };
    let plain = ticks(None);
    let fast = ticks(Some(Change::Drift(Host(1), 500_000)));
    let slow = ticks(Some(Change::Drift(Host(1), -500_000)));
    assert!((49..=50).contains(&(fast - plain)), "{fast} {plain}");
    assert!((50..=51).contains(&(plain - slow)), "{slow} {plain}");
    let jumped = ticks(Some(Change::Jump(Host(1), Duration::from_millis(350))));
    assert!((plain..=plain + 1).contains(&jumped), "{jumped} {plain}");
}

#[test]
fn a_dial_that_is_reset_during_a_pause_fails() {
    for micros in [110, 150, 1_000, 5_000, 20_000, 49_000] {
        let mut plan = calm(1, 2, secs(3));
        let reset = Change::Reset(direction(0, 1, true));
        plan.push(Instant::from_micros(100), Change::Pause(Host(1)));
        plan.push(Instant::from_micros(micros), reset);
        plan.push(millis(50), Change::Resume(Host(1)));
        let outcome = run(&Toys::default(), &plan, Recorder::default());
        assert_eq!(outcome.violation, None);
        let records = outcome.observer.records;
        let on = |kind, link| {
            records
                .iter()
                .any(|r| r.kind == kind && r.link == Some(link))
        };
        // A host that had the first link was told of its end before it sent anything on it.
        assert!(
            !on(RecordKind::Sent, 0) && on(RecordKind::Received, 1),
            "{micros}"
        );
    }
}
