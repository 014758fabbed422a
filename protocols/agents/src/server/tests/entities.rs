//! The protocol of entities, with `|` in place of tabs.

mod batches;
mod data;
mod fairness;
mod linger;
mod saved;
mod work;

use super::{End, Grid, spec};
use crate::AgentSpec;
use crate::server::usage::usage_gauges;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

impl Grid {
    /// Returns a grid with the entity type `A` and a store, of which server 0 has no replicas.
    fn with_entities() -> Self {
        let entities = AgentSpec {
            shards: Some(2),
            routes: [("store".into(), ["store".into()].into())].into(),
            ..spec("A", "entity", &[1, 2, 3])
        };
        Self::new(4, &[entities, spec("store", "kv", &[1])])
    }

    fn greet(&mut self, server: u32) -> End {
        let client = self.connect(server, "@grid entities\n");
        assert_eq!(self.news(client), ["entities"]);
        client
    }

    fn supervise(&mut self, server: u32) -> End {
        let supervisor = self.greet(server);
        self.say(supervisor, "work\tw\t8\tA\n");
        supervisor
    }

    fn news(&mut self, client: End) -> Vec<String> {
        self.news_within(client, 300)
    }

    fn news_within(&mut self, client: End, millis: u64) -> Vec<String> {
        let lines = self.read(client, millis);
        self.clients.get_mut(&client).unwrap().read.clear();
        let lines = lines.iter().map(|line| line.trim_end().replace('\t', "|"));
        lines.filter(|line| line != "w|ok").collect()
    }

    fn exchange(&mut self, client: End, message: &str) -> Vec<String> {
        self.say(client, &(message.replace('|', "\t") + "\n"));
        self.news(client)
    }
}

/// Returns the fields of each task from its count of crashes on, without the trace that it must have.
fn calls(tasks: &[String]) -> Vec<&str> {
    tasks
        .iter()
        .map(|task| task.splitn(7, '|').last().unwrap())
        .map(|call| call.rsplit_once("|00-").unwrap().0.trim_end_matches('|'))
        .collect()
}

#[test]
fn any_one_supervisor_serves_all_shards_and_a_slow_key_delays_no_other() {
    for server in 1..=3 {
        let mut grid = Grid::with_entities();
        let client = grid.greet(0);
        let supervisor = grid.supervise(server);
        grid.exchange(client, "call|a|A|ann|slow|{}|c|1|1");
        grid.exchange(client, "call|b|A|bob|quick|{}|c|2|1");
        assert_eq!(
            calls(&grid.news(supervisor)),
            ["0|client|slow|{}", "0|client|quick|{}"]
        );
        grid.exchange(supervisor, "done|2|state|{\"n\":1}|return|ok|1");
        assert_eq!(grid.news(client), ["b|ok|1"]);
        assert_eq!(
            grid.exchange(client, "keys|k|A|all"),
            ["k|ok|bob|{\"n\":1}"]
        );
        assert_eq!(grid.exchange(client, "keys|k|A|all|bob"), ["k|ok"]);
        assert_eq!(grid.exchange(client, "keys|k|A|busy"), ["k|ok|ann|busy"]);
    }
}

#[test]
fn a_silent_supervisor_loses_its_task_and_its_late_result_is_ignored() {
    let mut grid = Grid::with_entities();
    let client = grid.greet(0);
    let silent = grid.supervise(1);
    grid.exchange(client, "call|a|A|ann|add|{}|c|1|1");
    let first = grid.news(silent);
    grid.run(11_000);
    assert!(grid.news(client)[0].starts_with("a|pending|"));
    let other = grid.supervise(2);
    assert_eq!(grid.news(other), first);
    grid.exchange(silent, "done|1|return|ok|1");
    grid.exchange(other, "done|1|return|ok|2");
    assert_eq!(
        grid.exchange(client, "call|a|A|ann|add|{}|c|1|1"),
        ["a|ok|2"]
    );
    assert_eq!(grid.warnings, [""; 0]);
}

#[test]
fn callbacks_get_the_replies_of_entities_and_agents() {
    let mut grid = Grid::with_entities();
    let client = grid.greet(0);
    let supervisor = grid.supervise(1);
    grid.exchange(client, "call|a|A|ann|start|{}|c|1|1");
    grid.news(supervisor);
    for (result, next) in [
        (
            "done|1|defer|send|A|bob|pay|{}|paid|{\"n\":1}",
            "0|entity|pay|{}",
        ),
        (
            "done|2|return|refused|no money",
            "0|callback|paid|{\"n\":1}||refused|no money",
        ),
        (
            "done|3|return|ok|null|ask|store|get a|got|{}",
            "0|callback|got|{}||ok|\"none\"",
        ),
    ] {
        assert_eq!(calls(&grid.exchange(supervisor, result)), [next]);
    }
    grid.exchange(supervisor, "done|4|return|ok|null|delete");
    assert_eq!(
        grid.news(client),
        ["a|failed|the entity deleted itself before it replied"]
    );
}

#[test]
fn an_invalid_effect_voids_all_others() {
    let timers: String = (0..=1_024)
        .map(|name| format!("timer|{name}|9|h|{{}}|"))
        .collect();
    let mut grid = Grid::with_entities();
    let client = grid.greet(0);
    let supervisor = grid.supervise(1);
    for (task, (effect, reason)) in (1..).zip([
        ("send|B|bob|pay|{}", "route \"B\": expected an entity type"),
        ("ask|A|hello", "route \"A\": expected a route of agent.A"),
        ("defer", "expected one return or defer"),
        (&timers, "1025 timers: expected at most 1024"),
    ]) {
        grid.exchange(client, &format!("call|a|A|ann|h|{{}}|c|{task}|1"));
        grid.exchange(
            supervisor,
            &format!("done|{task}|state|{{}}|event|1|return|ok|1|{effect}"),
        );
        let reply = grid.news(client).concat();
        assert!(
            reply.starts_with("a|failed|") && reply.contains(reason),
            "{reply}"
        );
        assert!(grid.warnings.pop().unwrap().contains(reason));
        assert_eq!(
            grid.exchange(client, "show|s|A|ann"),
            ["s|ok||idle|0|0|0|0"]
        );
    }
}

#[test]
fn a_timer_that_sends_to_an_unknown_type_waits_for_it() {
    let mut grid = Grid::with_entities();
    let client = grid.greet(0);
    let supervisor = grid.supervise(1);
    grid.exchange(client, "call|a|A|ann|h|{}|c|1|1");
    grid.exchange(supervisor, "done|1|return|ok|1|timer|t|0|tick|{}");
    let again = grid.exchange(supervisor, "done|2|return|ok|1|send|B|bob|note|{}");
    assert_eq!(calls(&again), ["0|timer|tick|{}"]);
    assert!(grid.warnings.pop().unwrap().contains("waits: route \"B\""));
}

#[test]
fn an_agents_error_without_a_callback_is_a_dead_letter_that_can_be_sent_again() {
    let mut grid = Grid::with_entities();
    let client = grid.greet(0);
    let supervisor = grid.supervise(1);
    grid.exchange(client, "call|a|A|ann|h|{}|c|1|1");
    grid.exchange(
        supervisor,
        "done|1|return|ok|1|ask|store|put a 1|||ask|store|nonsense",
    );
    grid.news(client);
    for _ in 0..2 {
        assert!(grid.warnings.pop().unwrap().contains("has a dead letter"));
        grid.warnings.clear();
        assert_eq!(grid.exchange(client, "keys|k|A|dead"), ["k|ok|ann|1"]);
        let letters = grid.exchange(client, "dead|d|A|ann|0").concat();
        assert!(
            letters.contains("|ask|store|nonsense|refused|"),
            "{letters}"
        );
        assert!(grid.exchange(client, "redrive|r|A|ann|0")[0].starts_with("r|ok|1|"));
    }
}

#[test]
fn a_goodbye_leaves_nothing_in_any_shard() {
    let mut grid = Grid::with_entities();
    let client = grid.greet(0);
    let supervisor = grid.supervise(1);
    for number in 1..=8 {
        grid.exchange(
            client,
            &format!("call|a|A|{number}|h|{{}}|c|{number}|{number}"),
        );
        grid.exchange(supervisor, &format!("done|{number}|return|ok|1"));
    }
    let used = |grid: &Grid| {
        let [used, _] = usage_gauges(&grid.nodes[&2].protocol().groups);
        used.values.iter().map(|(_, bytes)| bytes).sum::<u64>()
    };
    assert!(used(&grid) > 0);
    grid.exchange(client, "bye|b");
    assert_eq!(used(&grid), 0);
}

#[test]
fn subscribers_get_an_event_at_servers_with_and_without_a_replica() {
    let mut grid = Grid::with_entities();
    let subscribers = [0, 0, 2].map(|server| grid.greet(server));
    let client = grid.greet(0);
    let supervisor = grid.supervise(1);
    for subscriber in subscribers {
        assert_eq!(grid.exchange(subscriber, "events|e|A|ann|0"), [""; 0]);
    }
    grid.exchange(client, "call|a|A|ann|h|{}|c|1|1");
    grid.exchange(supervisor, "done|1|event|7|event|8|return|ok|1");
    for subscriber in subscribers {
        assert_eq!(grid.news(subscriber), ["e|ok|2|7|8"]);
        assert_eq!(grid.exchange(subscriber, "events|e|A|ann|1"), ["e|ok|2|8"]);
    }
}

#[test]
fn metrics_count_a_stuck_call() {
    let mut grid = Grid::with_entities();
    let client = grid.greet(0);
    let supervisor = grid.supervise(1);
    grid.exchange(client, "call|a|A|ann|h|{}|c|1|1");
    grid.exchange(supervisor, "again|1|not now");
    let groups = &grid.nodes[&1].protocol().groups;
    let gauges = crate::entity_host::gauges(&groups.directory, &groups.replicas);
    let totals = gauges.map(|gauge| {
        (
            gauge.name,
            gauge.values.iter().map(|(_, count)| count).sum(),
        )
    });
    assert_eq!(
        totals.into_iter().collect::<Vec<_>>(),
        [
            ("entity_keys", 0_u64),
            ("entity_calls", 1),
            ("entity_tasks", 0),
            ("entity_tasks_running", 0),
            ("entity_stuck", 1),
            ("entity_dead_letters", 0),
            ("entity_dead_letters_evicted", 0)
        ]
    );
}

#[test]
fn a_client_can_not_forge_a_result() {
    let mut grid = Grid::with_entities();
    let client = grid.greet(1);
    let supervisor = grid.supervise(1);
    grid.exchange(client, "call|a|A|ann|h|{}|c|1|1");
    assert_eq!(grid.news(supervisor).len(), 1);
    assert_eq!(grid.exchange(client, "done|1|return|ok|1"), [""; 0]);
    let reply = grid.ask(1, "agent A\nskip\tann\n", 300).concat();
    assert!(reply.starts_with("error A is an entity type"), "{reply}");
}
