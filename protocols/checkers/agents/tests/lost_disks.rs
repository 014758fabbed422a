//! Agents whose servers lose their disks: what was acknowledged is either kept or reported as lost.

use chatroom_agents::{Agents, AgentsEvent, Composition, types};
use chatroom_core::{Config, MASTERS, Node, NodeEvent, Protocol};
use chatroom_machine::Duration;
use chatroom_sim::engine::{Engine, Spawn, World};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::observer::{Context, Event, Observer, Violation};
use chatroom_sim::plan::{Change, CrashMode, DiskFault, Plan};
use std::collections::BTreeSet;

const KEYS: usize = 24;
/// Long enough for any election, repair or change of these grids.
const SETTLE: Duration = Duration::from_millis(3_000);

fn composition(settings: &str) -> Composition {
    let without = if settings.contains("shards") {
        " without=scan"
    } else {
        ""
    };
    let spec = format!("store type=kv {settings}{without}");
    Composition {
        types: types(),
        // The second agent may use any server, which keeps the table on the first three.
        agents: vec![
            spec.parse().unwrap(),
            "other type=locks durable=false".parse().unwrap(),
        ],
        has_table: true,
        ..Composition::default()
    }
}

struct Servers {
    composition: Composition,
    /// Without rollback detection only the table knows of earlier disks, and the grid stays at its
    /// first format.
    detect_rollbacks: bool,
}

impl World for Servers {
    type Machine = Node<Agents>;

    fn spawn(&self, args: &Spawn) -> Node<Agents> {
        let mut config = Config::new(args.host.0.into(), args.hosts.into());
        config.incarnation = (u64::from(args.incarnation + 1) << 32) + u64::from(args.host.0);
        config.seed = args.seed;
        config.protocol = self.composition.clone();
        let node = Node::new(config).unwrap();
        if self.detect_rollbacks {
            node
        } else {
            node.without_witness()
        }
    }
}

#[derive(Default)]
struct Seen {
    hosts: u16,
    replies: String,
    /// The servers that have logged a loss.
    warned: BTreeSet<Host>,
    version: u64,
    is_settled: bool,
    all_ready: bool,
}

impl Observer<Node<Agents>> for Seen {
    fn observe(
        &mut self,
        context: &Context<'_, Node<Agents>>,
        event: &Event<'_, NodeEvent<AgentsEvent>>,
    ) -> Result<(), Violation> {
        let is_ready = |node: &Node<Agents>| node.protocol().unready(0, 0).is_none();
        self.all_ready =
            (0..self.hosts).all(|host| context.machine(Host(host)).is_some_and(is_ready));
        match event {
            Event::ClientReceived { bytes, .. } => self.replies += &String::from_utf8_lossy(bytes),
            Event::Emitted {
                who,
                event: NodeEvent::Protocol(event),
                ..
            } => match event {
                AgentsEvent::Table(table) if table.version() > self.version => {
                    self.version = table.version();
                    self.is_settled = table.is_settled();
                }
                AgentsEvent::Warning { text, .. } if text.contains("has lost its state") => {
                    self.warned.insert(who.host);
                }
                _ => {}
            },
            _ => {}
        }
        Ok(())
    }
}

struct Grid<'a>(Engine<'a, Seen>);

/// Runs a test on a grid with a store, whose servers have just been started. With seed 0 they
/// detect no rollbacks.
fn with_grid(seed: u64, hosts: u16, settings: &str, test: impl FnOnce(&mut Grid<'_>)) {
    println!("seed {seed}: {settings}");
    let plan = format!("chatroom-plan 1\nseed {seed}\nhosts {hosts}\nend 120000000\n");
    let plan = Plan::parse(plan.as_bytes()).unwrap();
    let servers = Servers {
        composition: composition(settings),
        detect_rollbacks: seed != 0,
    };
    let mut grid = Grid(Engine::new(
        &servers,
        &plan,
        Seen {
            hosts,
            ..Seen::default()
        },
    ));
    (0..hosts).for_each(|host| grid.start(host));
    test(&mut grid);
    assert_eq!(grid.0.violation(), None);
}

impl Grid<'_> {
    #[track_caller]
    fn until(&mut self, holds: impl Fn(&Seen) -> bool) {
        while !holds(&self.0.observer()) {
            assert!(self.0.step(), "never happened: {:?}", self.0.violation());
        }
    }

    fn settle(&mut self) {
        self.0.run_until(self.0.now() + SETTLE);
    }

    fn start(&mut self, host: u16) {
        self.0.apply(&Change::Start(Host(host)));
    }

    fn kill(&mut self, host: u16) {
        self.0.apply(&Change::Kill(Host(host), CrashMode::Fin));
    }

    fn replace_disks(&mut self, hosts: &[u16]) {
        for &host in hosts {
            self.0.apply(&Change::Disk(Host(host), DiskFault::Lose));
            self.start(host);
        }
        self.settle();
    }

    /// Sends lines to server 0, and returns `count` replies.
    fn ask(&mut self, lines: &str, count: usize) -> Vec<String> {
        let client = Client {
            host: Host(0),
            number: 0,
        };
        self.0.observer().replies.clear();
        self.0.apply(&Change::Open(client, MASTERS));
        self.0
            .apply(&Change::Say(client, format!("codes\n{lines}").into_bytes()));
        self.until(|seen| seen.replies.matches('\n').count() > count);
        self.0
            .observer()
            .replies
            .lines()
            .skip(1)
            .map(String::from)
            .collect()
    }

    fn write(&mut self) -> Vec<String> {
        self.ask(
            &(0..KEYS)
                .map(|key| format!("put k{key} v\n"))
                .collect::<String>(),
            KEYS,
        )
    }

    fn read(&mut self) -> Vec<String> {
        self.ask(
            &(0..KEYS)
                .map(|key| format!("get k{key}\n"))
                .collect::<String>(),
            KEYS,
        )
    }

    fn fill(&mut self) {
        self.until(|seen| seen.all_ready);
        assert_eq!(self.write(), ["ok"; KEYS]);
    }

    fn apply(&mut self, settings: &str, more: &str) -> String {
        let orders = composition(settings).to_orders();
        self.ask(&format!("{orders}{more}@grid apply\n"), 1)
            .remove(0)
    }

    fn change(&mut self, settings: &str, more: &str) {
        let reply = self.apply(settings, more);
        let version: u64 = reply
            .strip_prefix("applied ")
            .expect(&reply)
            .parse()
            .unwrap();
        self.until(|seen| seen.version > version && seen.is_settled);
        self.settle();
    }
}

const RESET: &str = "@grid want reset store\n";

fn reports_loss(reply: &str) -> bool {
    reply.starts_with("error unavailable store") && reply.contains("--reset store")
}

#[test]
fn a_group_without_its_disks_refuses_until_it_is_reset() {
    let groups: [(&str, &[u16]); 7] = [
        ("servers=0", &[0]),
        ("servers=4", &[4]),
        ("voters=2 servers=3,4", &[3, 4]),
        ("voters=3 servers=2,3,4 shards=2", &[2, 3, 4]),
        ("voters=3 servers=2,3,4", &[3, 4]),
        ("servers=4 by=chain", &[4]),
        ("voters=2 servers=3,4 by=chain shards=2", &[3, 4]),
    ];
    for (settings, hosts) in groups {
        for seed in 1..3 {
            with_grid(seed, 5, settings, |grid| {
                grid.fill();
                for _ in 0..2 {
                    assert!(grid.apply(settings, RESET).starts_with("error rejected"));
                    grid.replace_disks(hosts);
                    assert_eq!(grid.0.observer().warned.len(), 5);
                    for &host in hosts {
                        grid.kill(host);
                        grid.start(host);
                    }
                    grid.settle();
                    let replies = grid.read();
                    assert!(
                        replies.iter().all(|reply| reports_loss(reply)),
                        "{replies:?}"
                    );
                    assert!(grid.ask("status\n", 1)[0].contains(" lost=[store"));
                    assert!(!grid.0.observer().all_ready);
                    grid.change(settings, RESET);
                    assert_eq!(grid.read(), ["none"; KEYS]);
                    grid.fill();
                    grid.0.observer().warned.clear();
                }
            });
        }
    }
}

#[test]
fn the_table_knows_a_disk_that_no_peer_remembers() {
    with_grid(0, 3, "servers=0", |grid| {
        grid.fill();
        grid.replace_disks(&[0]);
        assert!(grid.read().iter().all(|reply| reports_loss(reply)));
    });
}

#[test]
fn a_reset_keeps_the_other_shards_and_its_buckets_move_on() {
    with_grid(1, 3, "shards=2", |grid| {
        grid.fill();
        for settings in ["shards=7", "shards=1", "shards=6"] {
            grid.change(settings, "");
        }
        grid.replace_disks(&[1]);
        let before = grid.read();
        let expected = before.iter().map(|reply| {
            if reports_loss(reply) {
                "none"
            } else {
                "value v"
            }
        });
        let expected: Vec<_> = expected.collect();
        assert!(
            expected.contains(&"none") && expected.contains(&"value v"),
            "{before:?}"
        );
        assert!(grid.apply("shards=2", "").contains("--reset store"));
        grid.change("shards=6", RESET);
        assert_eq!(grid.read(), expected);
        grid.fill();
        grid.change("shards=1", "");
        assert_eq!(grid.read(), ["value v"; KEYS]);
    });
}

#[test]
fn disks_that_are_replaced_one_at_a_time_lose_nothing() {
    for by in ["", " by=chain"] {
        with_grid(1, 3, &format!("voters=3 shards=1{by}"), |grid| {
            grid.fill();
            (0..3).for_each(|host| grid.replace_disks(&[host]));
            // New groups begin on replacements too.
            grid.change(&format!("voters=3 shards=3{by}"), "");
            assert_eq!(grid.read(), ["value v"; KEYS]);
            assert!(grid.0.observer().warned.is_empty());
        });
    }
}

#[test]
fn a_group_begins_although_one_voter_lost_its_disk_before() {
    for host in [2, 3] {
        with_grid(1, 5, "voters=3 servers=2,3,4", |grid| {
            grid.kill(4);
            grid.settle();
            grid.replace_disks(&[host]);
            grid.start(4);
            grid.fill();
        });
    }
}

#[test]
fn a_table_without_its_disks_lets_no_agent_begin_again() {
    for (seed, hosts) in (1..4).flat_map(|seed| [(seed, &[0, 1][..]), (seed, &[0, 1, 2])]) {
        with_grid(seed, 4, "servers=0", |grid| {
            grid.fill();
            grid.replace_disks(hosts);
            assert!(
                grid.read()
                    .iter()
                    .all(|reply| reply.starts_with("error unavailable store has lost"))
            );
            assert!(grid.ask("status\n", 1)[0].contains(" lost=[store,.table]"));
            assert_eq!(grid.0.observer().warned.len(), 4);
        });
    }
}

#[test]
fn a_new_chain_acknowledges_nothing_without_all_its_disks() {
    with_grid(1, 4, "voters=2 servers=0,3 by=chain", |grid| {
        grid.kill(3);
        grid.settle();
        assert!(grid.0.observer().version > 0);
        assert!(grid.write().iter().all(|reply| reply.starts_with("error")));
        grid.start(3);
        grid.fill();
    });
}

#[test]
fn a_chain_that_grows_or_splits_survives_the_loss_of_a_disk() {
    for (versions, host) in (0..4).flat_map(|versions| [(versions, 1), (versions, 2)]) {
        with_grid(versions, 3, "voters=3 shards=1 by=chain", |grid| {
            grid.fill();
            let goal = grid.0.observer().version + 1 + versions;
            grid.apply("voters=3 shards=5 by=chain", "");
            grid.until(|seen| seen.version >= goal);
            grid.replace_disks(&[host]);
            grid.until(|seen| seen.is_settled && seen.all_ready);
            assert_eq!(grid.read(), ["value v"; KEYS]);
        });
    }
    with_grid(1, 3, "servers=1 by=chain", |grid| {
        grid.fill();
        let before = grid.0.observer().version;
        grid.apply("voters=3 by=chain", "");
        grid.until(|seen| seen.version > before && seen.is_settled);
        grid.replace_disks(&[1]);
        assert_eq!(grid.read(), ["value v"; KEYS]);
    });
}

#[test]
fn a_grid_that_has_just_become_ready_can_do_without_a_server() {
    for settings in [
        "voters=3 shards=4",
        "voters=3 shards=4 by=chain",
        "voters=3 durable=false",
    ] {
        for seed in 0..4 {
            with_grid(seed, 3, settings, |grid| {
                grid.until(|seen| seen.all_ready);
                grid.kill(2);
                grid.settle();
                assert_eq!(grid.write(), ["ok"; KEYS]);
            });
        }
    }
}
