//! Scripted runs, for situations that generated plans don't reach. Each test plays the clients and
//! the supervisors itself, and writes `|` for the tabs in their messages.

use crate::grid::Grid;
use crate::network::{CLIENTS, Network, SUPERVISOR};
use crate::{HOUR, MS, SECOND};
use chatroom_agents::{Agent, AgentSpec, AgentType, Composition, Turn, entity_type};
use chatroom_machine::{Duration, Instant};
use chatroom_sim::engine::Engine;
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Change, CrashMode, Direction, Plan};

/// Long enough for an election or a change of configuration.
const SETTLE: u64 = 3 * SECOND;

/// An agent that calls the entity `bob`, and then sends the result to the entity `cy`.
#[derive(Clone, Debug, Default, Hash)]
struct Broker;

impl Agent for Broker {
    const MESSAGES: &'static [&'static str] = &["audit", "ping"];
    const ROUTES: &'static [&'static str] = &["accounts"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        if let Some(value) = message.strip_prefix(b"ok\t") {
            turn.send("accounts", [b"send\tcy\tnote\t", value].concat());
        } else if message == b"audit" {
            turn.send("accounts", "call\tbob\tbalance\t{}");
        } else {
            turn.reply("pong");
        }
    }

    fn snapshot(&self, _: &mut Vec<u8>) {}

    fn restore(_: &[u8]) -> Option<Self> {
        Some(Self)
    }
}

struct Scenario<'a> {
    engine: Engine<'a, Network>,
    composition: Composition,
    supervisors: Vec<Client>,
}

/// A task that a supervisor has got.
struct Task {
    supervisor: Client,
    number: String,
    /// Its key, origin, handler, arguments, state and result.
    call: String,
}

/// Runs a test on servers with a broker, and the entity type `Account` as `adjust` leaves it.
fn play(hosts: u16, adjust: impl FnOnce(&mut AgentSpec), test: impl FnOnce(&mut Scenario<'_>)) {
    let plan = Plan::new(1, hosts, Instant::from_micros(HOUR));
    let agent = |name, kind, route: &str, to: &str| AgentSpec {
        routes: [(route.into(), vec![to.into()])].into(),
        ..AgentSpec::new(name, kind)
    };
    let base = Composition {
        types: vec![AgentType::of::<Broker>("broker")],
        agents: vec![
            agent("Account", "entity", "broker", "broker"),
            agent("broker", "broker", "accounts", "Account"),
        ],
        ..Composition::default()
    };
    let mut grid = Grid::new(&plan, &base, entity_type(), &["Account".into()]).unwrap();
    adjust(&mut grid.composition.agents[0]);
    let mut scenario = Scenario {
        engine: Engine::new(&grid, &plan, Network::default()),
        composition: grid.composition.clone(),
        supervisors: Vec::new(),
    };
    for host in 0..hosts {
        scenario.engine.apply(&Change::Start(Host(host)));
    }
    scenario.wait(SETTLE);
    test(&mut scenario);
}

impl Scenario<'_> {
    fn wait(&mut self, time: u64) {
        for _ in 0..time / MS {
            if self.engine.now().as_micros().is_multiple_of(SECOND) {
                for supervisor in &self.supervisors {
                    self.engine.observer().send(*supervisor, "ping\tping");
                }
            }
            let changes = std::mem::take(&mut self.engine.observer().changes);
            for change in &changes {
                self.engine.apply(change);
            }
            self.engine
                .run_until(self.engine.now() + Duration::from_micros(MS));
            assert_eq!(self.engine.violation(), None);
        }
    }

    fn send(&mut self, client: Client, message: &str) {
        self.engine
            .observer()
            .send(client, message.replace('|', "\t"));
    }

    fn request(&mut self, host: u16, message: &str) {
        self.send(
            Client {
                host: Host(host),
                number: CLIENTS,
            },
            message,
        );
    }

    fn supervise(&mut self, host: u16) {
        let supervisor = Client {
            host: Host(host),
            number: SUPERVISOR,
        };
        self.supervisors.push(supervisor);
        self.send(supervisor, "work|work|16|Account");
    }

    /// Waits for a message whose first field is `tag`, and returns its receiver and other fields.
    #[track_caller]
    fn receive(&mut self, tag: &str) -> (Client, String) {
        let prefix = format!("{tag}\t");
        for _ in 0..3 * SETTLE / MS {
            self.wait(MS);
            let received = &mut self.engine.observer().received;
            let mut tagged = received.extract_if(.., |(_, text)| text.starts_with(&prefix));
            if let Some((client, text)) = tagged.next() {
                return (client, text[prefix.len()..].trim_end().replace('\t', "|"));
            }
        }
        panic!("no {tag} among {:?}", self.engine.observer().received);
    }

    #[track_caller]
    fn task(&mut self) -> Task {
        let (supervisor, text) = self.receive("task");
        // The caller and the trace follow these.
        let fields: Vec<_> = text.split('|').take(12).collect();
        let call = format!("{}|{}", fields[2], fields[6..].join("|"));
        Task {
            supervisor,
            number: fields[0].into(),
            call: call.trim_end_matches('|').into(),
        }
    }

    fn finish(&mut self, task: &Task, effects: &str) {
        self.send(task.supervisor, &format!("done|{}|{effects}", task.number));
    }

    /// Expects `call` as the next task, and finishes it with `effects`.
    #[track_caller]
    fn handle(&mut self, call: &str, effects: &str) {
        let task = self.task();
        assert_eq!(task.call, call);
        self.finish(&task, effects);
    }

    fn reconfigure(&mut self, adjust: impl FnOnce(&mut AgentSpec)) {
        adjust(&mut self.composition.agents[0]);
        self.engine
            .observer()
            .reconfigure(Host(0), &self.composition, None);
    }
}

#[test]
fn an_agent_calls_an_entity_and_gets_its_result() {
    play(
        3,
        |account| account.shards = Some(3),
        |run| {
            run.supervise(1);
            run.request(0, "call|t|Account|ann|begin|{}|c|1|1");
            run.handle("ann|client|begin|{}", "return|ok|0|ask|broker|audit||");
            run.handle("bob|entity|balance|{}", r#"return|ok|{"balance":7}"#);
            assert_eq!(run.task().call, r#"cy|entity|note|{"balance":7}"#);
        },
    );
}

#[test]
fn a_replica_that_is_cut_off_from_its_leader_leaves_calls_to_another() {
    play(
        7,
        |account| account.voters = 7,
        |run| {
            // Only server 6 can lead. It reaches all but server 0, which reaches only server 1.
            let among_followers = (2..6).flat_map(|to| (0..to).map(move |from| (from, to)));
            for (from, to) in among_followers.chain([(0, 6)]) {
                run.engine.apply(&Change::Cut(Direction {
                    from: Host(from),
                    to: Host(to),
                    both: true,
                }));
            }
            run.supervise(0);
            run.supervise(1);
            run.wait(SETTLE);
            run.request(6, "call|t|Account|ann|add|{}|c|1|1");
            run.handle("ann|client|add|{}", "return|ok|1");
            assert_eq!(run.receive("t").1, "ok|1");
        },
    );
}

#[test]
fn a_send_that_races_the_removal_of_its_route_is_always_answered() {
    let mut outcomes = Vec::new();
    for delay in 0..30 {
        play(
            3,
            |_| {},
            |run| {
                run.supervise(2);
                run.request(0, "call|t|Account|ann|begin|{}|c|1|1");
                let task = run.task();
                run.reconfigure(|account| account.routes.clear());
                run.wait(delay * MS);
                run.finish(&task, "return|ok|0|ask|broker|ping|heard|{}");
                outcomes.push(match run.receive("t").1.split('|').next().unwrap() {
                    "ok" => run.task().call,
                    code => code.into(),
                });
            },
        );
    }
    outcomes.dedup();
    assert_eq!(
        outcomes,
        [
            r#"ann|callback|heard|{}||ok|"pong""#,
            "ann|callback|heard|{}||refused|the route was removed",
            "failed"
        ]
    );
}

#[test]
fn a_chain_keeps_states_and_results_when_any_server_dies() {
    for victim in 0..3 {
        play(
            3,
            |account| account.by_chain = true,
            |run| {
                let survivor = (victim + 1) % 3;
                run.supervise(survivor);
                run.request(victim, "call|t|Account|ann|add|{}|c|1|1");
                run.handle("ann|client|add|{}", r#"return|ok|1|state|{"n":1}"#);
                assert_eq!(run.receive("t").1, "ok|1");
                run.engine
                    .apply(&Change::Kill(Host(victim), CrashMode::Fin));
                run.wait(SETTLE);
                run.request(survivor, "call|t|Account|ann|add|{}|c|1|1");
                assert_eq!(run.receive("t").1, "ok|1");
                run.request(survivor, "call|t|Account|ann|add|{}|c|2|2");
                run.handle(r#"ann|client|add|{}|{"n":1}"#, "return|ok|2");
                assert_eq!(run.receive("t").1, "ok|2");
            },
        );
    }
}

#[test]
fn a_listing_during_a_split_or_merge_has_every_key_or_fails() {
    for (before, after) in [(1, 4), (4, 1)] {
        play(
            3,
            |account| account.shards = Some(before),
            |run| {
                run.supervise(0);
                let mut whole = String::from("ok");
                for key in 10..40 {
                    run.request(0, &format!("call|t|Account|{key}|add|{{}}|c|{key}|1"));
                    run.handle(&format!("{key}|client|add|{{}}"), "return|ok|1|state|{}");
                    assert_eq!(run.receive("t").1, "ok|1");
                    whole += &format!("|{key}|{{}}");
                }
                run.reconfigure(|account| account.shards = Some(after));
                for round in 0..1_000 {
                    run.request(round % 3, &format!("keys|{round}|Account|all|"));
                    run.wait(MS);
                }
                for round in 0..1_000 {
                    let listed = run.receive(&round.to_string()).1;
                    let may_fail = round < 900 && listed.starts_with("unavailable|");
                    assert!(listed == whole || may_fail, "{round}: {listed}");
                }
            },
        );
    }
}

#[test]
fn a_callback_that_its_batch_has_cancelled_runs_again() {
    play(
        1,
        |_| {},
        |run| {
            run.supervise(0);
            run.request(0, "call|t|Account|ann|begin|{}|c|1|1");
            let post = "post|gift|0||Account|bob|take|{}|given|{}";
            run.handle("ann|client|begin|{}", &format!("return|ok|0|{post}"));
            let take = run.task();
            run.request(0, "call|t|Account|ann|block|{}|c|2|1");
            let block = run.task();
            run.request(0, "call|t|Account|ann|undo|{}|c|3|1");
            run.finish(&take, "return|ok|1");
            run.send(block.supervisor, "declare|d|Account||0");
            run.wait(SECOND);
            run.finish(&block, "return|ok|0");

            let (supervisor, batch) = run.receive("task");
            let (number, _) = batch.split_once('|').unwrap();
            let (_, callback) = batch.split_once("|then|").unwrap();
            assert!(callback.contains("|callback|given|{}|ok|1|"), "{batch}");
            let (id, _) = callback.split_once('|').unwrap();
            let effects = format!("cancel|gift|return|ok|0|then|{id}|state|{{}}|return|ok|0");
            run.send(supervisor, &format!("done|{number}|{effects}"));
            let again = run.task().call;
            assert!(
                again.starts_with("ann|callback|given|{}||cancelled|"),
                "{again}"
            );
        },
    );
}

#[test]
fn the_time_of_early_runs_goes_on_after_a_split() {
    play(
        1,
        |_| {},
        |run| {
            run.supervise(0);
            run.send(run.supervisors[0], "declare|d|Account||0");
            run.wait(3 * SETTLE);
            let times = |run: &mut Scenario<'_>, client| {
                (1..9)
                    .map(|key| {
                        // The first call creates the key's bucket.
                        let tasks = [1, 2].map(|number| {
                            let id = format!("{client}{key}|{number}|1");
                            run.request(0, &format!("call|t|Account|{key}|add|{{}}|{id}"));
                            let (supervisor, task) = run.receive("task");
                            let (number, _) = task.split_once('|').unwrap();
                            run.send(supervisor, &format!("done|{number}|return|ok|0"));
                            assert_eq!(run.receive("t").1, "ok|0");
                            task
                        });
                        assert!(tasks[1].ends_with("|early"), "{tasks:?}");
                        tasks[1].split('|').nth(4).unwrap().parse::<u64>().unwrap()
                    })
                    .collect::<Vec<_>>()
            };
            let before = times(run, "c");
            run.reconfigure(|account| account.shards = Some(4));
            run.wait(SETTLE);
            let after = times(run, "d");
            assert!(
                after.iter().min() > before.iter().max(),
                "{before:?}, {after:?}"
            );
        },
    );
}
