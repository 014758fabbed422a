//! Tests that stored data survives: a counter on simulated disks with all their faults, a checker
//! of what it acknowledged, and injected bugs of the machine, the store and the disk that the
//! checker must find.

mod checker;
mod faulty_disk;
mod interrupted;
mod tight;

use chatroom_machine::{Duration, Instant, ListenerId};
use chatroom_sim::disk::{DiskError, SimDisk};
use chatroom_sim::engine::{Outcome, Spawn, World, run};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Change, CrashMode, DiskFamilies, DiskFault, Plan, add_disk_faults};
use chatroom_sim::random::Choice;
use chatroom_sim::trace::{Format, RecordKind, Recorder};
use chatroom_sim::view::{BandKind, Diagram};
use chatroom_storage::Disk;
use chatroom_storage::testing::{self, Counter, Flaw};
use checker::Checker;
use faulty_disk::{FaultyDisk, StoreBug};

/// A grid of independent counters.
struct Counters {
    every: u64,
    flaw: Flaw,
    bug: StoreBug,
}

impl World for Counters {
    type Machine = Counter;

    fn spawn(&self, _: &Spawn) -> Counter {
        Counter::new(testing::CounterConfig {
            snapshot_every: self.every,
            keep_ids: true,
            flaw: self.flaw,
        })
    }

    fn disk(&self, _: Host, disk: SimDisk) -> Box<dyn Disk<Error = DiskError>> {
        Box::new(FaultyDisk::new(disk, self.bug))
    }
}

fn counters(seed: u64) -> Counters {
    Counters {
        every: Choice::seed(seed).on("every").between(2, 30),
        flaw: Flaw::None,
        bug: StoreBug::Nothing,
    }
}

const SECOND: u64 = 1_000_000;

fn at(micros: u64) -> Instant {
    Instant::from_micros(micros)
}

/// Adds clients that send additions all the time, and reconnect now and then.
fn adding(plan: &mut Plan, host: Host, choice: Choice) {
    let mut id = u64::from(host.0) << 32;
    for number in 0..2 {
        let client = Client { host, number };
        let choice = choice.at(number.into());
        let mut moment = 1_000;
        while moment < plan.phases.end.as_micros() - 300_000 {
            let choice = choice.at(moment);
            if choice.on("open").chance(300) || moment == 1_000 {
                plan.push(at(moment), Change::Open(client, ListenerId(0)));
            }
            let mut lines = String::new();
            for _ in 0..choice.on("count").between(1, 6) {
                lines += &format!("add {id} {}\n", id % 7);
                id += 1;
            }
            plan.push(at(moment + 200), Change::Say(client, lines.into_bytes()));
            moment += choice.on("next").between(500, 60_000);
        }
    }
}

fn plan(seed: u64, families: impl Fn(Choice) -> DiskFamilies) -> Plan {
    let choice = Choice::seed(seed).on("counters");
    let hosts = choice.on("hosts").between(1, 2) as u16;
    let mut plan = Plan::new(seed, hosts, at(3 * SECOND));
    plan.phases.warm_up = at(200_000);
    plan.phases.trouble = at(2 * SECOND);
    plan.phases.heal = at(2 * SECOND);
    plan.net.split = 200;
    for host in (0..hosts).map(Host) {
        let choice = choice.on("host").at(host.0.into());
        plan.push(Instant::ZERO, Change::Start(host));
        adding(&mut plan, host, choice.on("adding"));
        let families = families(choice.on("families"));
        add_disk_faults(&mut plan, host, families, choice.on("trouble"));
    }
    plan
}

/// Returns the plan of a seed, with some of the faults or all.
fn swarm(seed: u64) -> Plan {
    plan(seed, |choice| {
        if choice.chance(300) {
            DiskFamilies::ALL
        } else {
            DiskFamilies::some(choice)
        }
    })
}

fn checked(world: &Counters, plan: &Plan) -> Outcome<Checker> {
    let mut outcome = run(world, plan, Checker::default());
    if outcome.observer.has_unnoticed_loss() {
        outcome.violation = None;
    }
    outcome
}

/// Returns the number of seeds in a sweep, which `CHATROOM_STORAGE_SEEDS` overrides.
fn seeds(usual: u64) -> u64 {
    let asked = std::env::var("CHATROOM_STORAGE_SEEDS").ok();
    asked.map_or(usual, |text| text.parse().expect("a number of seeds"))
}

/// Runs `count` seeds and some more with flipped bits, and returns the cases that came up.
fn sweep(count: u64) -> checker::Seen {
    let mut seen = checker::Seen::default();
    // Only half of all damage is a flipped bit, which has more cases than a lost end.
    let flips = |plan: Plan| {
        plan.events
            .iter()
            .any(|event| matches!(event.change, Change::Disk(_, DiskFault::Flip(_))))
    };
    for seed in (0..2 * count).filter(|seed| *seed < count || flips(swarm(*seed))) {
        let outcome = checked(&counters(seed), &swarm(seed));
        assert_eq!(outcome.violation, None, "seed {seed}");
        seen.add(&outcome.observer.seen);
    }
    seen
}

#[test]
fn acknowledged_data_survives_faults() {
    sweep(60);
}

#[test]
#[ignore = "slow: a large sweep"]
fn acknowledged_data_survives_all_faults() {
    let seen = sweep(seeds(1_000));
    println!("{seen:?}");
    assert!(seen.has_everything(), "a case never came up: {seen:?}");
}

#[test]
fn a_running_server_notices_a_lost_file() {
    for seed in 0..20 {
        let mut plan = Plan::new(seed, 1, at(3 * SECOND));
        let choice = Choice::seed(seed);
        plan.push(Instant::ZERO, Change::Start(Host(0)));
        adding(&mut plan, Host(0), choice.on("adding"));
        let loss = DiskFault::LoseFile(choice.on("byte").bits());
        plan.push(at(SECOND / 2), Change::Disk(Host(0), loss));
        // A snapshot would make the lost file unnecessary.
        let world = Counters {
            every: 0,
            ..counters(seed)
        };
        let outcome = checked(&world, &plan);
        assert_eq!(outcome.violation, None, "seed {seed}");
        assert_eq!(outcome.observer.seen.shortened, 1, "seed {seed}");
    }
}

#[test]
fn files_of_others_are_kept() {
    let mut disk = SimDisk::new(Choice::seed(1));
    let unfinished = "adds-00000000000000000000.log.new";
    for name in [unfinished, "notes.new", "total.snapshot.new"] {
        disk.write(name, 0, b"text").unwrap();
    }
    let counter = Counter::new(testing::CounterConfig::default());
    let volumes = chatroom_machine::Machine::volumes(&counter);
    chatroom_storage::Store::open(disk.clone(), volumes, &mut |_| {}).unwrap();
    let extents = "adds-18446744073709551615.log.new";
    assert_eq!(disk.list().unwrap(), [extents, "notes.new"]);
}

#[test]
fn a_plan_determines_its_run() {
    for seed in 0..20 {
        let plan = swarm(seed);
        let again = Plan::parse(plan.to_string().as_bytes()).unwrap();
        let hashes = [&plan, &again].map(|plan| checked(&counters(seed), plan).hash);
        assert_eq!(hashes[0], hashes[1]);
    }
}

/// Asserts that some seed violates one of these properties.
fn assert_killed(what: &str, properties: &[&str], world: impl Fn(u64) -> Counters) {
    let mut found = (0..3_000).filter_map(|seed| checked(&world(seed), &swarm(seed)).violation);
    let is_killed = found.any(|violation| properties.contains(&violation.property));
    assert!(is_killed, "{what}: no seed violates any of {properties:?}");
}

#[test]
fn bugs_of_the_machine_are_found() {
    for (flaw, properties) in [
        (Flaw::AcknowledgesEarly, ["durability"].as_slice()),
        (
            Flaw::Renumbers,
            &["bad-handle", "no-duplicate", "durability"],
        ),
        (Flaw::DiscardsTooMuch, &["durability"]),
        (Flaw::AddsTwice, &["no-duplicate"]),
    ] {
        assert_killed(&format!("{flaw:?}"), properties, |seed| Counters {
            flaw,
            ..counters(seed)
        });
    }
}

#[test]
fn bugs_of_the_store_and_the_disk_are_found() {
    for (bug, properties) in [
        (StoreBug::SyncSkipped, ["durability", "starts"].as_slice()),
        (StoreBug::NamesNotSynced, &["durability", "starts"]),
        (StoreBug::SnapshotInPlace, &["starts", "durability"]),
        (StoreBug::TornTaken, &["no-creation", "durability"]),
        (StoreBug::NotWrittenAgain, &["durability", "starts"]),
        (StoreBug::TornLeft, &["starts"]),
        (StoreBug::CorruptCutOff, &["durability"]),
        (StoreBug::ExtentsIgnored, &["durability"]),
    ] {
        assert_killed(&format!("{bug:?}"), properties, |seed| Counters {
            bug,
            ..counters(seed)
        });
    }
}

/// Returns a plan with one counter and one addition each millisecond.
fn steady() -> Plan {
    let mut plan = Plan::new(5, 1, at(SECOND));
    plan.push(Instant::ZERO, Change::Start(Host(0)));
    let client = Client {
        host: Host(0),
        number: 0,
    };
    plan.push(at(500), Change::Open(client, ListenerId(0)));
    for id in 0..100 {
        let line = format!("add {id} 1\n").into_bytes();
        plan.push(at(1_000 + id * 1_000), Change::Say(client, line));
    }
    plan
}

fn traced(plan: &Plan) -> String {
    let outcome = run(
        &counters(1),
        plan,
        (Recorder::default(), Checker::default()),
    );
    assert_eq!(outcome.violation, None);
    outcome.observer.0.write(Format::Text)
}

#[test]
fn a_slow_disk_commits_larger_batches() {
    let mut plan = steady();
    let counts = |text: &str| {
        let stored = text.lines().filter(|line| line.contains(" stored: "));
        let counts = stored.map(|line| {
            let (_, text) = line.rsplit_once(": ").unwrap();
            text.split(' ').next().unwrap().parse().unwrap()
        });
        counts.collect::<Vec<u32>>()
    };
    let quick = counts(&traced(&plan));
    assert!(quick.len() > 60, "{quick:?}");
    let slow = DiskFault::Slow(Duration::from_millis(20));
    plan.push(Instant::ZERO, Change::Disk(Host(0), slow));
    let slow = counts(&traced(&plan));
    assert!(slow.len() < 30 && slow.iter().max() > Some(&10), "{slow:?}");
}

#[test]
fn a_disk_error_ends_the_incarnation_and_is_traced() {
    let mut plan = steady();
    plan.push(at(50_000), Change::Disk(Host(0), DiskFault::FailSync));
    plan.push(at(200_000), Change::Start(Host(0)));
    let text = traced(&plan);
    assert!(text.contains("disk-failed: the sync failed"), "{text}");
    assert!(
        text.contains(" failed: ended because its disk failed"),
        "{text}"
    );
    let after = text.split(" failed: ").nth(1).unwrap();
    assert!(
        after.contains(" recovered: volume total record "),
        "{after}"
    );
}

#[test]
fn a_full_disk_only_delays_additions() {
    for seed in 0..seeds(100) {
        let mut plan = steady();
        plan.seed = seed;
        plan.phases.end = at(3 * SECOND);
        // Some disks are full from the start.
        let begin = Choice::seed(seed).below(60_000).saturating_sub(10_000);
        plan.push(at(begin), Change::Disk(Host(0), DiskFault::Full(true)));
        plan.push(
            at(SECOND / 2),
            Change::Disk(Host(0), DiskFault::Full(false)),
        );
        let outcome = checked(&counters(seed), &plan);
        assert_eq!(outcome.violation, None, "seed {seed}");
        assert_eq!(outcome.observer.seen.acknowledged, 100, "seed {seed}");
    }
}

#[test]
fn a_disk_error_ends_the_band_of_its_incarnation() {
    let mut plan = steady();
    plan.push(at(50_000), Change::Disk(Host(0), DiskFault::FailSync));
    let recorder = run(&counters(1), &plan, Recorder::default()).observer;
    let bands = Diagram::new(Some(&plan), &recorder).bands;
    let band = bands.iter().find(|band| band.kind == BandKind::Incarnation);
    let end = band.and_then(|band| band.until).expect("the band ends");
    assert_eq!(recorder.records[end].kind, RecordKind::Failed);
}

#[test]
fn a_flipped_bit_is_reported_with_its_file() {
    let mut plan = steady();
    plan.push(at(150_000), Change::Kill(Host(0), CrashMode::Fin));
    plan.push(at(160_000), Change::Disk(Host(0), DiskFault::Flip(777)));
    plan.push(at(170_000), Change::Start(Host(0)));
    let text = traced(&plan);
    let line = text.lines().find(|line| line.contains(" disk-failed: "));
    let line = line.expect("it failed");
    assert!(
        line.contains("cannot use the file adds-000000000000000"),
        "{line}"
    );
    assert!(line.contains(".log: corrupt at byte "), "{line}");
}
