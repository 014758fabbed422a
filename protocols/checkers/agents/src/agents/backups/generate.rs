//! Generates the plans that take backups of a grid, and those that restore one. Times are in
//! milliseconds.

use super::agents::{composition, is_sink_on_one_server};
use super::{Grid, MINUTE, NOTE, WALL_CLOCK};
use crate::agents::VARIANT;
use chatroom_core::MASTERS;
use chatroom_machine::{Duration, Instant};
use chatroom_sim::generate::{self, Families, MS, Profile};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Change, CrashMode, Direction, DiskFault, Plan};
use chatroom_sim::random::Choice;
use std::collections::BTreeSet;

/// The first client number of the operators, who back up or restore. On each host (simulated
/// server), client 0 sends requests to the agents, and client 1 reconfigures them.
pub(super) const OPERATOR: u8 = 2;
/// How many keys the counting agents and the locks have.
pub(super) const KEYS: u64 = 5;
const WARM_UP: u64 = 2_500;
const HEAL: u64 = 6_500;
/// Later backups find the agents at rest.
pub(super) const LAST_WORK: Instant = at(HEAL);
/// When a plan may lose a server for good, after its last backup with a quorum.
const LOSS: u64 = 20_000;
/// How many backups are taken amid faults. Each may follow a change to a new layout.
const ROUNDS: u64 = 3;
/// How many parts (chunks) of a backup an operator requests. A plan can't react to replies, so this
/// is more than any backup has.
const PARTS: usize = 100;

const fn at(millis: u64) -> Instant {
    Instant::from_micros(millis * 1_000)
}

pub(super) fn variant(plan: &Plan) -> u64 {
    plan.notes
        .get(VARIANT)
        .and_then(|note| note.parse().ok())
        .unwrap_or_default()
}

/// Returns whether every agent has three voters, in each layout that the plan may have applied.
fn survives_one_failure(plan: &Plan) -> bool {
    let changes = plan
        .events
        .iter()
        .any(|event| matches!(event.change, Change::Say(Client { number: 1, .. }, _)));
    (0..=if changes { ROUNDS } else { 0 })
        .flat_map(|layout| composition(variant(plan), plan.hosts, layout).agents)
        .all(|agent| agent.voters == 3)
}

/// Returns whether the servers that are running just before [`LOSS`] are certain to be a majority
/// of every group: none is down, or one is and every agent has three voters.
pub(super) fn keeps_quorums(plan: &Plan) -> bool {
    let mut down: BTreeSet<_> = (0..plan.hosts).map(Host).collect();
    let mut events: Vec<_> = plan
        .events
        .iter()
        .filter(|event| event.at < at(LOSS))
        .collect();
    events.sort_by_key(|event| event.at);
    for event in events {
        match &event.change {
            Change::Start(host) | Change::Resume(host) => {
                down.remove(host);
            }
            Change::Kill(host, _) | Change::Disk(host, _) | Change::Pause(host) => {
                down.insert(*host);
            }
            _ => {}
        }
    }
    down.len() <= survives_one_failure(plan).into()
}

fn frame(head: &str, rest: &[u8]) -> Vec<u8> {
    [
        format!("{}-{head}", head.len() + rest.len()).as_bytes(),
        rest,
    ]
    .concat()
}

fn new_plan(seed: u64, choice: Choice, end: u64) -> Plan {
    let hosts = *choice
        .on("hosts")
        .pick(&[1, 2, 3, 3, 3, 4, 5])
        .expect("not empty");
    let mut plan = Plan::new(seed, hosts, at(end));
    plan.phases.warm_up = at(WARM_UP);
    plan.phases.trouble = at(HEAL);
    plan.phases.heal = at(HEAL);
    for host in 0..hosts {
        start(&mut plan, Host(host), 0);
    }
    plan
}

fn start(plan: &mut Plan, host: Host, time: u64) {
    plan.push(at(time), Change::Start(host));
    plan.push(
        at(time + 30),
        Change::Open(Client { host, number: 0 }, MASTERS),
    );
}

fn client(plan: &Plan, choice: Choice, number: u8) -> Client {
    Client {
        host: Host(choice.on("host").below(plan.hosts.into()) as u16),
        number,
    }
}

fn connect(plan: &mut Plan, choice: Choice, number: u8, time: u64, bytes: Vec<u8>) -> Client {
    let client = client(plan, choice, number);
    plan.push(at(time), Change::Open(client, MASTERS));
    plan.push(at(time), Change::Say(client, bytes));
    client
}

fn add_fault(plan: &mut Plan, choice: Choice, time: u64) {
    let until = HEAL.min(time + choice.on("lasts").between(5, 1_500));
    let families = Families {
        // A server that is still shutting down would miss its start.
        stop: false,
        ..Families::of(Profile::Chaos, choice)
    };
    let known = plan.events.len();
    generate::add_fault(plan, families, time * MS..until * MS, choice);
    for event in plan.events.split_off(known) {
        if let Change::Start(host) = event.change {
            start(plan, host, until);
        } else {
            plan.events.push(event);
        }
    }
}

fn add_request(plan: &mut Plan, choice: Choice, time: u64) {
    let key = choice.on("key").below(KEYS);
    let unique = plan.events.len();
    let request = match choice.on("kind").below(10) {
        0 => format!("agent locks\nlock k{key} 1\n"),
        1 => format!("agent store\nttl 1500 t{unique} x\n"),
        2..=4 => format!("agent store\ncommit put k{unique} {unique:0200}\n"),
        _ => format!("agent source\nsend k{key}\n"),
    };
    plan.push(
        at(time),
        Change::Say(client(plan, choice, 0), request.into()),
    );
}

/// Returns requests that make each key of the source send once.
pub(super) fn sends() -> String {
    (0..KEYS)
        .map(|key| format!("agent source\nsend k{key}\n"))
        .collect()
}

pub(super) fn backups(seed: u64, profile: Profile) -> Plan {
    let choice = Choice::seed(seed).on(NOTE.1);
    let mut plan = new_plan(seed, choice, LOSS);
    let variant = choice.on("variant").below(1_000_000);
    for (key, value) in [
        NOTE,
        ("protocol", "agents"),
        ("profile", &profile.to_string()),
        (VARIANT, &variant.to_string()),
    ] {
        plan.notes.insert(key.into(), value.into());
    }
    let script = |command| {
        [
            frame("codes", b""),
            frame(command, b""),
            frame("@grid backup more", b"").repeat(PARTS),
        ]
        .concat()
    };
    for round in 0..ROUNDS {
        let choice = choice.at(round);
        let time = WARM_UP + 500 + round * 1_200;
        let command = if choice.on("alone").chance(200) {
            "@grid backup alone"
        } else {
            "@grid backup"
        };
        connect(
            &mut plan,
            choice,
            OPERATOR + round as u8,
            time,
            script(command),
        );
        // A slow link from the coordinator makes the leaders copy their states at different times.
        let [from, to] = [choice, choice.on("far")].map(|choice| client(&plan, choice, 0).host);
        if from != to && choice.on("is far").chance(600) {
            let link = Direction {
                from,
                to,
                both: false,
            };
            plan.push(at(time), Change::Lag(link, Duration::from_millis(180)));
            plan.push(at(time + 400), Change::Lag(link, Duration::ZERO));
        }
        for index in 0..60 {
            let choice = choice.on("request").at(index);
            add_request(&mut plan, choice, choice.between(time - 100, time + 400));
        }
        for index in 0..choice.on("faults").below(3) {
            let choice = choice.on("fault").at(index);
            add_fault(&mut plan, choice, choice.between(time - 100, time + 100));
        }
        if choice.on("changes").chance(250) {
            let orders = composition(variant, plan.hosts, round + 1).to_orders() + "@grid apply\n";
            connect(
                &mut plan,
                choice.on("change"),
                1,
                time - choice.on("before").below(500),
                orders.into(),
            );
        }
    }
    let operator = connect(&mut plan, choice, OPERATOR, 17_000, script("@grid backup"));
    if survives_one_failure(&plan) {
        let other = Host((operator.host.0 + 1) % plan.hosts);
        if choice.on("is replaced").chance(500) {
            plan.push(at(12_000), Change::Disk(other, DiskFault::Lose));
            start(&mut plan, other, 12_500);
        } else {
            plan.push(at(12_000), Change::Kill(other, CrashMode::Rst));
        }
    } else if plan.hosts > 1 && is_sink_on_one_server(variant) {
        // The sink is lost, messages for it pile up, and the operator saves what is left.
        let sink = Host(plan.hosts - 1);
        plan.push(at(LOSS), Change::Kill(sink, CrashMode::Rst));
        for (number, time, bytes) in [
            (0, LOSS + 1_500, sends().into()),
            (OPERATOR + 1, LOSS + 2_500, script("@grid backup alone")),
        ] {
            let client = Client {
                host: Host(0),
                number,
            };
            plan.push(at(time), Change::Open(client, MASTERS));
            plan.push(at(time), Change::Say(client, bytes));
        }
        plan.phases.end = at(LOSS + 3_500);
    }
    plan
}

fn restore_script(backup: &[Vec<u8>]) -> Vec<u8> {
    let mut script = frame("codes", b"");
    for (index, part) in backup.iter().enumerate() {
        let verb = if index == 0 { "begin" } else { "part" };
        script.extend(frame(&format!("@grid restore {verb} "), part));
    }
    script.extend(frame("@grid restore end", b""));
    script
}

/// Returns a new grid, and a plan in which two attempts to restore `backup` meet faults and the
/// third must complete, as must the restore of a `supplement` afterwards. Then a client sends each
/// of `probes`, with time in between for the restored messages and timers to take effect.
pub(super) fn restore(
    variant: u64,
    choice: Choice,
    backup: &[Vec<u8>],
    supplement: Option<&[Vec<u8>]>,
    probes: [String; 3],
) -> (Grid, Plan) {
    let delay = supplement.map_or(0, |_| 12_000);
    let mut plan = new_plan(choice.bits(), choice, delay + 28_000);
    let mut composition = composition(variant, plan.hosts, choice.on("layout").bits());
    if choice.on("has other ids").chance(400) {
        connect(
            &mut plan,
            choice,
            1,
            1_500,
            (composition.to_orders() + "@grid apply\n").into(),
        );
        composition.agents.truncate(1);
    }
    let script = restore_script(backup);
    for round in 0..2 {
        let choice = choice.at(round);
        let time = WARM_UP + 500 + round * 1_500;
        let operator = connect(&mut plan, choice, OPERATOR, time, script.clone());
        plan.push(
            at(time + choice.on("leaves").below(25 * backup.len() as u64)),
            Change::Leave(operator),
        );
        for index in 0..choice.on("faults").below(4) {
            let choice = choice.on("fault").at(index);
            add_fault(&mut plan, choice, time + choice.below(200));
        }
    }
    connect(&mut plan, choice, OPERATOR + 1, 13_000, script);
    if let Some(script) = supplement.map(restore_script) {
        connect(&mut plan, choice, OPERATOR + 2, 18_000, script);
    }
    for (time, probe) in [21_000, 25_000, 26_500].into_iter().zip(probes) {
        connect(&mut plan, choice, 0, delay + time, probe.into());
    }
    let wall_clock = if choice.on("is behind").chance(300) {
        WALL_CLOCK - 60 * MINUTE
    } else {
        WALL_CLOCK + 60 * MINUTE
    };
    (
        Grid {
            composition,
            wall_clock,
            bug: None,
        },
        plan,
    )
}
