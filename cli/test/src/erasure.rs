//! Erasure under faults. The oracle searches the bytes of every simulated file.

use crate::grid::{Grid, HIGH_WATER};
use crate::network::{CLIENTS, Network, SUPERVISOR};
use crate::{DAY, HOUR, MS, SECOND};
use chatroom_agents::{Agents, Composition, entity_type};
use chatroom_core::Node;
use chatroom_entity_protocol::admin::ScrubProgress;
use chatroom_machine::{Duration, Instant};
use chatroom_sim::disk::{DiskError, SimDisk};
use chatroom_sim::engine::{Engine, Spawn, World};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Change, Direction, DiskFault, Plan};
use chatroom_sim::random::Choice;
use chatroom_storage::{BLOCK_SIZE, Disk};
use std::cell::RefCell;
use std::collections::BTreeMap;

const HOSTS: u16 = 4;
const SECRET: &str = "SECRET";
const KEPT: &str = "BYSTANDER";
/// What the handler `fill` does, with its arguments in place of `$`. Of its sends, one becomes a dead
/// letter, and one gets stuck. Nobody runs the background task.
const FILL: &str = "state|$|put|m|$|$|event|$|timer|t|86400000|h|$|every|s|@daily|UTC|5|h|$\
    |post|p|86400000||A|@|h|$|h|$|start|j|0|1|9|0|1|f|$|h|$\
    |send|A|@|refuse|$|||send|A|@|defer|$|h|$|send|A|@|stick|$|h|$|return|ok|$";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Bug {
    /// The store can't remove files, so that spare ones keep their records.
    KeepsSpares,
    NeverScrubsUnasked,
}

struct Servers {
    grid: Grid,
    bug: Option<Bug>,
    disks: RefCell<BTreeMap<Host, SimDisk>>,
}

impl World for Servers {
    type Machine = Node<Agents>;

    fn spawn(&self, args: &Spawn) -> Node<Agents> {
        if self.bug == Some(Bug::NeverScrubsUnasked) {
            return self.grid.spawn(args);
        }
        Node::new(self.grid.config(args, self.grid.composition.clone())).unwrap()
    }

    fn disk(&self, host: Host, disk: SimDisk) -> Box<dyn Disk<Error = DiskError>> {
        self.disks.borrow_mut().insert(host, disk.clone());
        if self.bug == Some(Bug::KeepsSpares) {
            return Box::new(KeepsFiles(disk));
        }
        Box::new(disk)
    }
}

struct KeepsFiles(SimDisk);

impl Disk for KeepsFiles {
    type Error = DiskError;

    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        self.0.list()
    }

    fn read(&mut self, name: &str) -> Result<Vec<u8>, DiskError> {
        self.0.read(name)
    }

    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.0.write(name, offset, bytes)
    }

    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        self.0.sync(name)
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.0.rename(from, to)
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.0.rename(name, &format!("kept-{name}"))
    }

    fn sync_names(&mut self) -> Result<(), DiskError> {
        self.0.sync_names()
    }
}

fn hosts() -> impl Iterator<Item = Host> {
    (0..HOSTS).map(Host)
}

/// A run with scripted supervisors and one client. Messages have `|` in place of tabs.
struct Run<'a> {
    servers: &'a Servers,
    engine: Engine<'a, Network>,
    choice: Choice,
    steps: u64,
    /// A server that the client and the crashes leave alone.
    absent: Option<Host>,
    /// How many more times a server loses power and restarts, at a random step.
    crashes: u64,
    replies: BTreeMap<String, String>,
}

impl Run<'_> {
    fn send(&mut self, host: Host, number: u8, message: &str) {
        let mut network = self.engine.observer();
        if network.is_running(host) {
            network.send(Client { host, number }, message.replace('|', "\t"));
        }
    }

    fn any_host(&self, purpose: &str) -> Host {
        let present: Vec<_> = hosts().filter(|host| Some(*host) != self.absent).collect();
        *self
            .choice
            .on(purpose)
            .at(self.steps)
            .pick(&present)
            .unwrap()
    }

    fn restart(&mut self, host: Host) {
        self.engine.apply(&Change::Disk(host, DiskFault::PowerCut));
        self.engine.apply(&Change::Start(host));
    }

    fn wait(&mut self, time: u64) {
        for _ in 0..time / MS {
            self.steps += 1;
            if self.steps % 1_000 == 1 {
                for host in hosts() {
                    self.send(host, SUPERVISOR, "work|w|8|A");
                }
            }
            let changes = std::mem::take(&mut self.engine.observer().changes);
            for change in &changes {
                self.engine.apply(change);
            }
            if self.crashes > 0 && self.choice.on("crash").at(self.steps).chance(4) {
                self.crashes -= 1;
                self.restart(self.any_host("victim"));
            }
            self.engine
                .run_until(self.engine.now() + Duration::from_micros(MS));
            assert_eq!(self.engine.violation(), None);
            let received = std::mem::take(&mut self.engine.observer().received);
            for (client, message) in received {
                self.receive(client.host, &message);
            }
        }
    }

    fn receive(&mut self, host: Host, message: &str) {
        let fields: Vec<_> = message.split('\t').collect();
        let ["task", id, _, key, _, _, _, _, handler, arguments, ..] = *fields else {
            self.replies
                .insert(fields[0].into(), fields[1..].join("\t"));
            return;
        };
        let report = match handler {
            "fill" => format!("done|{id}|{}", FILL.replace("|@|", &format!("|{key}|"))),
            "set" => format!("done|{id}|state|$|return|ok|0"),
            "echo" => format!("done|{id}|return|ok|$"),
            "refuse" => format!("done|{id}|return|refused|$"),
            "defer" => format!("done|{id}|defer"),
            _ => format!("crashed|{id}|$"),
        };
        self.send(host, SUPERVISOR, &report.replace('$', arguments));
    }

    /// Repeats a request at any server until it succeeds.
    fn ask(&mut self, verb: &str, fields: &str) -> String {
        for _ in 0..100 {
            let tag = self.steps.to_string();
            let client = Client {
                host: self.any_host("server"),
                number: CLIENTS,
            };
            self.send(client.host, CLIENTS, &format!("{verb}|{tag}|{fields}"));
            while !self.replies.contains_key(&tag)
                && self.engine.observer().connection(client).is_some()
            {
                self.wait(MS);
            }
            if let Some(result) = self
                .replies
                .get(&tag)
                .and_then(|reply| reply.strip_prefix("ok\t"))
            {
                return result.into();
            }
            self.wait(100 * MS);
        }
        panic!("{verb} {fields} keeps failing: {:?}", self.replies);
    }

    /// Returns the servers that were out of reach.
    fn erase(&mut self, key: &str) -> Vec<u32> {
        let mut is_removed = false;
        for _ in 0..2_000 {
            if is_removed {
                let progress = ScrubProgress::parse(&self.ask("scrub", "7")).unwrap();
                if progress.working.is_empty() {
                    return progress.unreachable;
                }
            } else {
                is_removed = self.ask("erase", &format!("A|{key}")).is_empty();
            }
            self.wait(20 * MS);
        }
        panic!("the erasure does not end");
    }

    /// Fails if any file of these servers has `text`.
    fn search(
        &self,
        hosts: impl Iterator<Item = Host>,
        text: &str,
        when: &str,
    ) -> Result<(), String> {
        for host in hosts {
            let mut disk = self.servers.disks.borrow()[&host].clone();
            for name in disk.list().unwrap() {
                // The last byte of each block is the store's own, and may be inside the text.
                let bytes = disk.read(&name).unwrap();
                let blocks: Vec<_> = bytes
                    .chunks(BLOCK_SIZE)
                    .map(|block| &block[..block.len() - 1])
                    .collect();
                if String::from_utf8_lossy(&blocks.concat()).contains(text) {
                    return Err(format!("{when}, {name} of server {host} has {text}"));
                }
            }
        }
        Ok(())
    }
}

fn simulate(
    seed: u64,
    bug: Option<Bug>,
    scenario: fn(&mut Run<'_>) -> Result<(), String>,
) -> Result<(), String> {
    let choice = Choice::seed(seed);
    let mut plan = Plan::new(seed, HOSTS, Instant::from_micros(DAY));
    HIGH_WATER.set(
        &mut plan,
        *choice.on("limit").pick(&[1 << 10, 1 << 20]).unwrap(),
    );
    for host in hosts() {
        plan.push(Instant::ZERO, Change::Start(host));
    }
    let kinds = ["A".into(), "task-f".into()];
    let grid = Grid::new(&plan, &Composition::default(), entity_type(), &kinds).unwrap();
    let servers = Servers {
        grid,
        bug,
        disks: RefCell::default(),
    };
    let mut run = Run {
        servers: &servers,
        engine: Engine::new(&servers, &plan, Network::default()).without_hash(),
        choice,
        steps: 0,
        absent: None,
        crashes: 0,
        replies: BTreeMap::new(),
    };
    run.wait(2 * SECOND);
    scenario(&mut run)
}

fn erase_under_faults(run: &mut Run<'_>) -> Result<(), String> {
    let choice = run.choice;
    let key = format!("{SECRET}-{}", choice.on("key").below(100));
    for (client, key) in [("c", &*key), ("d", KEPT)] {
        run.ask("call", &format!(r#"A|{key}|echo|{{"a":"{key}"}}|id|0|0"#));
        run.ask(
            "call",
            &format!(r#"A|{key}|fill|{{"a":"{key}"}}|{client}|1|1"#),
        );
    }
    run.search(hosts(), SECRET, "before").unwrap_err();
    if choice.on("splits").chance(600) {
        let mut wanted = run.servers.grid.composition.clone();
        wanted.agents[0].shards = Some(3);
        run.engine.observer().reconfigure(Host(0), &wanted, None);
    }
    run.wait(choice.on("pause").below(400) * MS);
    let absent = run.any_host("absent");
    run.absent = Some(absent);
    if choice.on("is down").chance(500) {
        run.engine.apply(&Change::Disk(absent, DiskFault::PowerCut));
    } else {
        for to in hosts().filter(|host| *host != absent) {
            run.engine.apply(&Change::Cut(Direction {
                from: absent,
                to,
                both: true,
            }));
        }
    }
    run.crashes = choice.on("crashes").below(4);
    let unreachable = run.erase(&key);
    let reached = hosts().filter(|host| !unreachable.contains(&host.0.into()));
    run.search(reached, SECRET, "at the reply")?;

    run.engine.apply(&Change::Heal);
    run.engine.apply(&Change::Start(absent));
    run.wait(15 * SECOND);
    run.search(hosts(), SECRET, "after all have returned")?;
    for host in hosts() {
        run.restart(host);
    }
    run.search(hosts(), SECRET, "after a power cut")?;
    assert!(run.ask("show", &format!("A|{KEPT}")).contains(KEPT));
    assert!(
        run.ask("call", &format!(r#"A|{KEPT}|fill|{{"a":"{KEPT}"}}|d|1|1"#))
            .contains(KEPT)
    );
    assert_eq!(run.ask("call", &format!("A|{key}|echo|{{}}|id|0|0")), "{}");
    Ok(())
}

fn overwrite_and_idle(run: &mut Run<'_>) -> Result<(), String> {
    for (client, restarts) in [("c", false), ("d", true), ("e", false)] {
        run.ask(
            "call",
            &format!(r#"A|k|set|{{"a":"{SECRET}"}}|{client}|1|1"#),
        );
        run.ask("call", &format!("A|k|set|{{}}|{client}|2|2"));
        run.wait(SECOND);
        run.search(hosts(), SECRET, "before").unwrap_err();
        for host in hosts() {
            if restarts {
                run.restart(host);
            } else {
                run.engine
                    .apply(&Change::Jump(host, Duration::from_micros(HOUR)));
            }
        }
        run.wait(5 * SECOND);
        run.search(hosts(), SECRET, "after an hour or a restart")?;
    }
    Ok(())
}

#[test]
fn an_erased_key_leaves_all_disks_despite_crashes_absences_and_splits() {
    for seed in 0..6 {
        assert_eq!(
            simulate(seed, None, erase_under_faults),
            Ok(()),
            "seed {seed}"
        );
    }
}

#[test]
#[ignore = "slow: many seeds"]
fn erasure_holds_in_a_sweep() {
    let failures: Vec<_> = (6..100)
        .filter_map(|seed| Some((seed, simulate(seed, None, erase_under_faults).err()?)))
        .collect();
    assert_eq!(failures, []);
}

#[test]
fn overwritten_data_leaves_a_quiet_grid_after_an_hour_or_a_restart() {
    assert_eq!(simulate(0, None, overwrite_and_idle), Ok(()));
}

#[test]
fn the_search_finds_the_injected_bugs() {
    simulate(0, Some(Bug::KeepsSpares), erase_under_faults).unwrap_err();
    simulate(0, Some(Bug::NeverScrubsUnasked), overwrite_and_idle).unwrap_err();
}
