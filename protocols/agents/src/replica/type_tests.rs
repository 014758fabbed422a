//! The built-in types in groups of one replica, on a network that loses and reorders. Unlike the
//! simulator, these tests choose when each group switches from the oldest rules to the latest.

use super::{Outputs, Replica, ReplicaEnv};
use crate::agent::{Address, Origin};
use crate::directory::Directory;
use crate::envelope::{Content, Envelope};
use crate::keys::mix;
use crate::message::{AgentMessage, Endpoint, Entry, Position};
use crate::state::{Rehash, Scope, State};
use crate::table::Table;
use crate::{Agent, AgentSpec, AgentType, AgentsEvent, Composition, Key, Turn, types};
use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};
use chatroom_consensus::Disk;
use chatroom_machine::{Duration, Instant};

const TICK: Duration = Duration::from_millis(100);

/// Sends requests on by its route, and keeps the replies. `id NAME` returns the id of the turn.
#[derive(Clone, Debug, Default, Hash)]
struct Relay(Vec<u8>);

impl Agent for Relay {
    const MESSAGES: &'static [&'static str] = &["id NAME"];
    const ROUTES: &'static [&'static str] = &["*"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        if turn.port() == "store" {
            self.0.extend([message, b";"].concat());
        } else if message == b"replies" {
            turn.reply(self.0.clone());
        } else if message.starts_with(b"id ") {
            turn.reply(turn.id().to_string());
        } else {
            turn.send("store", message);
            turn.reply("sent");
        }
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        out.extend(&self.0);
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        Some(Self(snapshot.into()))
    }

    fn key(message: &[u8]) -> Key<'_> {
        Key::One(message)
    }
}

fn spec(kind: &str, shards: Option<u32>) -> AgentSpec {
    let without = (kind == "kv" && shards.is_some()).then(|| "scan".into());
    AgentSpec {
        shards,
        without: without.into_iter().collect(),
        ..AgentSpec::new(kind, kind)
    }
}

fn composition(agents: &[AgentSpec]) -> Composition {
    Composition {
        types: [types(), vec![AgentType::of::<Relay>("relay")]].concat(),
        agents: agents.into(),
        ..Composition::default()
    }
}

fn relayed_store(shards: u32) -> [AgentSpec; 2] {
    let routes = [("store".into(), vec!["kv".into()])].into();
    [
        AgentSpec {
            routes,
            ..spec("relay", None)
        },
        spec("kv", Some(shards)),
    ]
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Leader {
    /// Stands for the release that has written a log with the oldest rules.
    Old,
    New,
}

struct Grid {
    directory: Directory,
    replicas: Vec<Replica>,
    leaders: Vec<Leader>,
    outputs: Outputs,
    now: Instant,
    requests: u64,
    random: u64,
}

fn env(directory: &Directory, group: usize, now: Instant) -> ReplicaEnv<'_> {
    ReplicaEnv {
        scope: Scope::new(directory, group),
        group,
        server: 0,
        knows_whole_trims: false,
        servers: 1,
        incarnation: 1_800_000_000_000_000_000,
        now,
        observes: false,
        generation: 0,
        kept: 1 << 18,
        credit: chatroom_consensus::Credit::UNLIMITED,
        window: 1 << 18,
        paces: true,
        write_room: usize::MAX,
        bounds: crate::bounds::Bounds {
            high_water: 1 << 20,
            replies: 1 << 20,
            request_timeout: Duration::from_millis(32_000),
        },
        chunk_size: usize::MAX,
        room: chatroom_store::replica::room::Room::default(),
        chain: None,
    }
}

/// Logs a message at once, where a new leader would wait for the key migration.
fn receive_as_old(
    replica: &mut Replica,
    env: ReplicaEnv<'_>,
    entry: Vec<u8>,
    outputs: &mut Outputs,
) {
    let Some(Entry::Message(message)) = Entry::read(&mut &*entry) else {
        return replica.receive(env, entry, outputs);
    };
    if message.from.is_agent() {
        replica.send_ack(
            env,
            (message.bucket, message.from, message.at.epoch),
            outputs,
        );
    }
    replica.proposals.push(entry);
}

impl Grid {
    fn new(agents: &[AgentSpec], leader: Leader) -> Self {
        let mut grid = Self {
            directory: Directory::default(),
            replicas: Vec::new(),
            leaders: Vec::new(),
            outputs: Outputs::default(),
            now: Instant::ZERO,
            requests: 0,
            random: 0,
        };
        grid.install(Table::of(&composition(agents), 1), leader);
        grid
    }

    /// Installs a version of the cluster metadata. New groups must come last in it, and start with
    /// `leader`.
    fn install(&mut self, table: Table, leader: Leader) {
        self.directory = Directory::new(table.into(), &composition(&[]).types).unwrap();
        self.leaders.resize(self.directory.groups.len(), leader);
        for group in self.replicas.len()..self.leaders.len() {
            self.replicas.push(Replica::new(
                env(&self.directory, group, self.now),
                false,
                TICK,
            ));
            self.with(group, |_, _, _| {});
        }
    }

    fn reshard(&mut self, shards: u32, leader: Leader) {
        let mut table = self
            .directory
            .table
            .prepare(&composition(&relayed_store(shards)), 1)
            .unwrap()
            .advance();
        table.agents.truncate(2);
        self.install(table, leader);
    }

    fn choose(&mut self, limit: usize) -> usize {
        self.random = mix(self.random, 1);
        (self.random >> 8) as usize % limit
    }

    fn with(&mut self, group: usize, act: impl FnOnce(&mut Replica, ReplicaEnv<'_>, &mut Outputs)) {
        let env = env(&self.directory, group, self.now);
        let replica = &mut self.replicas[group];
        let withholds_rules = self.leaders[group] == Leader::Old;
        replica.proposals.has_proposed_rules = withholds_rules;
        act(replica, env, &mut self.outputs);
        // `act` may have replaced the replica.
        replica.proposals.has_proposed_rules = withholds_rules;
        replica.run(env, &mut self.outputs);
    }

    /// Replaces a replica by one that has only its snapshot.
    fn restart(&mut self, group: usize) {
        self.with(group, |replica, env, _| {
            let snapshot = &replica.state.writer(Vec::new()).into_bytes();
            *replica = Replica::new(env, false, TICK);
            replica.state = State::reader(env.scope, snapshot)
                .unwrap()
                .finish(snapshot)
                .unwrap();
            replica.proposals.clock.set(env.now, replica.state.now);
            replica.touched = replica.state.receivers().collect();
        });
    }

    fn lose_state(&mut self) {
        self.now = self.now + Duration::from_millis(1_000);
        for group in 0..self.replicas.len() {
            self.with(group, |replica, env, _| {
                *replica = Replica::new(env, false, TICK)
            });
        }
    }

    fn deliver(&mut self, Envelope { to, content }: Envelope) {
        let receiver = (0..self.replicas.len()).find(|group| {
            let scope = Scope::new(&self.directory, *group);
            match to {
                Endpoint::Agent(address) => {
                    address.agent == scope.agent.id
                        && self.replicas[*group].state.holds(scope, address.bucket)
                }
                Endpoint::Group(id) => id == scope.group.id,
                Endpoint::Server(_) => false,
            }
        });
        let Some(group) = receiver else {
            return;
        };
        // No old server runs beside a new one.
        self.leaders[group] = *self.leaders.iter().max().unwrap();
        let is_old = self.leaders[group] == Leader::Old;
        self.with(group, |replica, env, outputs| match (content, to) {
            (Content::Entry(entry), _) if is_old => receive_as_old(replica, env, entry, outputs),
            (Content::Entry(entry), _) => replica.receive(env, entry, outputs),
            (Content::Ack { by, at }, Endpoint::Agent(address)) => {
                replica.handle_ack(env.now, address.bucket, by, at)
            }
            (
                Content::ChunkAck {
                    moved,
                    arrived: size,
                },
                _,
            ) => replica.handle_chunk_ack(env.now, moved, size),
            (content, _) => panic!("{content:?} for {to:?}"),
        });
    }

    fn step(&mut self, has_faults: bool) {
        self.tick(has_faults);
        self.deliver_all(has_faults);
    }

    fn tick(&mut self, has_faults: bool) {
        self.now = self.now + TICK;
        for group in 0..self.replicas.len() {
            if has_faults && self.choose(12) == 0 {
                self.restart(group);
            }
            self.with(group, |replica, env, outputs| {
                replica.tick(env, Disk::default(), outputs)
            });
        }
    }

    fn deliver_all(&mut self, has_faults: bool) {
        for envelope in core::mem::take(&mut self.outputs.envelopes) {
            match self.choose(8) {
                0 if has_faults => {}
                1 if has_faults => self.outputs.envelopes.push(envelope),
                _ => self.deliver(envelope),
            }
        }
    }

    /// Sends a client's request, addressed by the latest rules, until it has a reply.
    fn ask(&mut self, agent: &str, message: &str) -> String {
        let agent = self.directory.find(agent).unwrap();
        let address = self.directory.address(agent, message.as_bytes()).unwrap();
        self.requests += 1;
        let mut entry = Vec::new();
        Entry::Message(AgentMessage {
            bucket: address.bucket,
            from: Endpoint::Server(0),
            at: Position {
                epoch: 1,
                number: self.requests,
            },
            after: 0,
            port: "",
            sender: Address::new(Origin::Client {
                server: 0,
                incarnation: 1,
                request: self.requests,
            }),
            body: message.as_bytes(),
            more: (0, &[]),
            wants_relay: false,
        })
        .write(&mut entry);
        for _ in 0..1_000 {
            self.deliver(Envelope {
                to: Endpoint::Agent(address),
                content: Content::Entry(entry.clone()),
            });
            if let Some((_, _, crate::reply::Reply::Text(reply))) = self.outputs.answers.pop() {
                return String::from_utf8(reply.unwrap()).unwrap();
            }
            self.step(true);
        }
        panic!("no reply to {message}");
    }

    /// Returns the number with which a reply ends.
    fn number(&mut self, agent: &str, message: &str) -> u64 {
        self.ask(agent, message)
            .rsplit(' ')
            .next()
            .unwrap()
            .parse()
            .unwrap()
    }

    fn settle(&mut self) {
        for _ in 0..2_000 {
            self.step(false);
            let is_idle =
                |replica: &Replica| !replica.is_sending() && !replica.state.rehash.is_migrating();
            if self.replicas.iter().all(is_idle) {
                return;
            }
        }
        panic!("the grid does not come to rest");
    }
}

#[test]
fn keys_migrate_through_restarts_and_resharding() {
    for seed in 0..16 {
        let mut grid = Grid::new(&relayed_store(3), Leader::Old);
        grid.random = seed;
        let mut writes: Vec<_> = (0..12).map(|key| format!("put k%2F{key} {key}")).collect();
        writes.extend(
            [
                "put n%2F 0",
                "put e%2F %-",
                "put \n3 a b x y",
                "put s/ -",
                "put s%2f -",
            ]
            .map(String::from),
        );
        for write in &writes {
            grid.ask("relay", write);
        }
        grid.settle();
        let shards = [2, 4][grid.choose(2)];
        let reshard_at = grid.choose(16);
        let upgrade_at = 4 + grid.choose(4);
        for count in 0..24 {
            if count == upgrade_at {
                let group = grid.choose(grid.leaders.len());
                grid.leaders[group] = Leader::New;
            }
            if count == reshard_at {
                let leader = *grid.leaders.iter().max().unwrap();
                grid.leaders.fill(leader);
                grid.reshard(shards, leader);
            }
            // Each succeeds only if it follows the one before, exactly once.
            grid.ask("relay", &format!("cas n%2F {count} {}", count + 1));
            grid.step(true);
        }
        for key in 0..12 {
            assert_eq!(
                grid.ask("kv", &format!("get k/{key}")),
                format!("value {key}"),
                "seed {seed}"
            );
        }
        grid.settle();
        assert_eq!(
            grid.ask("relay", "replies"),
            "ok;".repeat(writes.len() + 24),
            "seed {seed}"
        );
        let values = ["%6e/", "e/", "a%20b", "s%2F", "chatroom.conflicts"]
            .map(|key| grid.ask("kv", &format!("get {key}")));
        assert_eq!(
            values,
            ["value 24", "value ", "value x y", "value -", "none"],
            "seed {seed}"
        );
    }
}

#[test]
fn no_request_overtakes_one_that_is_forwarded() {
    let mut grid = Grid::new(&relayed_store(2), Leader::Old);
    grid.ask("relay", "put n%2F first");
    grid.leaders.fill(Leader::New);
    grid.ask("relay", "put n%2F second");
    let is_forwarded = |envelope: &mut Envelope| {
        let Content::Entry(entry) = &envelope.content else {
            return false;
        };
        matches!(Entry::read(&mut &**entry), Some(Entry::Message(message)) if message.port == "forwarded")
    };
    let mut lost = 0;
    for _ in 0..100 {
        grid.tick(false);
        lost += grid.outputs.envelopes.extract_if(.., is_forwarded).count();
        grid.deliver_all(false);
    }
    assert!(lost > 1);
    grid.settle();
    assert_eq!(grid.ask("kv", "get n/"), "value second");
}

#[test]
fn colliding_values_are_kept_listed_and_logged() {
    let mut grid = Grid::new(&relayed_store(4), Leader::Old);
    for write in [
        "put a/b kept",
        "put a%2fb one",
        "put a%2Fb two",
        "put a/b.conflict-1 own",
    ] {
        grid.ask("relay", write);
    }
    grid.settle();
    grid.leaders.fill(Leader::New);
    assert_eq!(grid.ask("kv", "get a%2Fb"), "value kept");
    grid.settle();
    assert_eq!(grid.ask("kv", "get a/b.conflict-1"), "value own");
    assert_eq!(grid.ask("kv", "get chatroom.conflicts"), "value 2");
    let losers = [1, 2].map(|number| {
        let name = grid.ask("kv", &format!("get chatroom.conflicts-{number}")).replace("value ", "");
        let names_it = |event: &AgentsEvent| matches!(event, AgentsEvent::Warning { text, .. } if text.contains(&name));
        assert!(grid.outputs.events.iter().any(names_it), "{name}");
        grid.ask("kv", &format!("get {name}"))
    });
    assert_eq!(
        BTreeSet::from(losers),
        ["value one", "value two"].map(String::from).into()
    );
}

#[test]
fn a_new_store_has_one_bucket_for_all_spellings_without_a_migration() {
    let mut grid = Grid::new(&relayed_store(4), Leader::New);
    assert!(
        grid.replicas[1..]
            .iter()
            .all(|replica| replica.state.rehash == Rehash::Unneeded)
    );
    assert_eq!(grid.ask("kv", "put %C3%A9 1"), "ok");
    for request in ["cas é 1 2", "cas \n2 é 2 3", "cad %c3%a9 3"] {
        grid.ask("relay", request);
    }
    grid.settle();
    assert_eq!(grid.ask("relay", "replies"), "ok;ok;ok;");
}

#[test]
fn expired_locks_are_freed_without_another_request() {
    for shards in [None, Some(1)] {
        let mut grid = Grid::new(&[spec("locks", shards)], Leader::New);
        for name in 0..50 {
            grid.ask("locks", &format!("lock {name} {}", 10 * name));
        }
        let token = grid.number("locks", "lock stays 5000");
        grid.step(false);
        grid.restart(0);
        (0..5).for_each(|_| grid.step(false));
        let mut stored = Vec::new();
        for bucket in grid.replicas[0].state.buckets.values() {
            bucket.agent.snapshot(&mut stored);
        }
        assert_eq!(
            String::from_utf8(stored).unwrap(),
            format!("stays {token} 5000000\n")
        );
    }
}

#[test]
fn a_new_history_refuses_the_ids_of_the_last() {
    let mut grid = Grid::new(&[spec("locks", Some(2)), spec("kv", None)], Leader::New);
    let requests = [
        ("locks", "lock a 9000"),
        ("kv", "lease 9000"),
        ("kv", "revision"),
    ];
    let [token, lease, revision] = requests.map(|(agent, request)| grid.number(agent, request));
    grid.lose_state();
    let [next_token, ..] = requests.map(|(agent, request)| grid.number(agent, request));
    assert!(next_token > token + 1_000_000);
    assert_eq!(grid.ask("locks", &format!("unlock a {token}")), "stale");
    assert!(
        grid.ask("kv", &format!("renew {lease}"))
            .starts_with("error no lease")
    );
    assert!(
        grid.ask("kv", &format!("watch {revision}"))
            .starts_with("error no revision")
    );
}

#[test]
fn an_old_log_answers_no_reads_until_it_has_the_latest_rules() {
    let mut grid = Grid::new(&[spec("kv", None)], Leader::Old);
    assert_eq!(grid.ask("kv", "put a 1"), "ok");
    let read = |grid: &mut Grid| {
        let scope = Scope::new(&grid.directory, 0);
        let state = &mut grid.replicas[0].state;
        let reply = state.peek(scope, 0, b"get a").map(|(reply, _)| reply);
        (state.takes_queries(), reply)
    };
    assert_eq!(read(&mut grid), (false, None));
    grid.leaders.fill(Leader::New);
    grid.step(false);
    assert_eq!(read(&mut grid), (true, Some(b"value 1".into())));
}

#[test]
fn the_first_request_to_an_old_log_gets_the_latest_rules() {
    let mut grid = Grid::new(&[spec("kv", None)], Leader::Old);
    assert!(grid.ask("kv", "ttl 9000 a 1").starts_with("error "));
    grid.leaders.fill(Leader::New);
    assert_eq!(grid.ask("kv", "ttl 9000 a 1"), "ok");
}

#[test]
fn ids_go_on_counting_from_zero_in_an_epoch_without_a_first_id() {
    let mut grid = Grid::new(&[spec("locks", None)], Leader::Old);
    grid.replicas[0].state.epoch = 7;
    assert_eq!(grid.ask("locks", "lock a 1"), "token 0");
    grid.leaders.fill(Leader::New);
    assert_eq!(grid.ask("locks", "lock b 1"), "token 1");
}

#[test]
fn turn_ids_differ_between_buckets_and_histories() {
    let mut grid = Grid::new(&[spec("relay", Some(2))], Leader::New);
    let mut ids = BTreeSet::new();
    for _ in 0..2 {
        ids.extend(["id a", "id a", "id b", "id c"].map(|request| grid.ask("relay", request)));
        grid.lose_state();
    }
    assert_eq!(ids.len(), 8);
}
