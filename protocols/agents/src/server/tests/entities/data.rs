//! Reads, indexes, `find`, queries, and the recent runs.

use super::{End, Grid, calls};
use crate::entities::{Entities, MAX_DUE};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_entity_protocol::activity::Recent;
use chatroom_machine::{Disconnect, Machine};

impl Grid {
    /// Connects a supervisor whose code has the query `get`, and these indexes.
    fn declare(&mut self, server: u32, indexes: &str) -> End {
        let supervisor = self.supervise(server);
        self.exchange(supervisor, &format!("declare|w|A|get|1|{indexes}"));
        supervisor
    }

    /// Sends a call, and returns the number of its task.
    fn begin(&mut self, client: End, supervisor: End, call: &str) -> String {
        let number = self.now.as_micros();
        self.exchange(client, &format!("call|a|A|{call}|{{}}|c|{number}|1"));
        let tasks = self.news(supervisor);
        tasks[0].split('|').nth(1).unwrap().into()
    }

    fn commit(&mut self, client: End, supervisor: End, key: &str, effects: &str) {
        let task = self.begin(client, supervisor, &format!("{key}|set"));
        self.exchange(supervisor, &format!("done|{task}|return|ok|0|{effects}"));
        assert_eq!(self.news(client), ["a|ok|0"]);
    }

    fn handled(&self, server: u32) -> u64 {
        let replicas = self.nodes[&server].protocol().groups.replicas.iter();
        replicas
            .flatten()
            .map(|replica| replica.state.handled())
            .sum()
    }
}

#[test]
fn find_pages_through_all_shards_and_refuses_what_it_can_not_answer() {
    let mut grid = Grid::with_entities();
    let client = grid.greet(0);
    assert_eq!(grid.exchange(client, "find|f|A|n|asc|9"), ["f|ok"]);
    let supervisor = grid.declare(1, "n|plain|0");
    assert_eq!(grid.exchange(client, "find|f|A|n|asc|9"), ["f|ok"]);
    for (key, n) in [("a", 3), ("b", 1), ("c", 2), ("d", 5), ("e", 2)] {
        grid.commit(client, supervisor, key, &format!("state|{{\"n\":{n}}}"));
    }
    let first = grid.exchange(client, "find|f|A|n|desc|2||n|lt|5").concat();
    let ["f", "ok", cursor, "a", "e"] = *first.split('|').collect::<Vec<_>>() else {
        panic!("{first}");
    };
    let second = grid.exchange(client, &format!("find|f|A|n|desc|2|{cursor}|n|lt|5"));
    assert_eq!(second, ["f|ok||c|b"]);
    assert_eq!(
        grid.exchange(client, "find|f|A||asc|9"),
        ["f|ok||a|b|c|d|e"]
    );
    for (request, reason) in [
        (&*format!("n|asc|2|{cursor}"), "cursor"),
        (&format!("n|desc|2|00{cursor}"), "cursor"),
        ("n|desc|2|ë", "cursor"),
        ("m|asc|2", "field \"m\": expected an indexed field: n"),
        (
            "|asc|2||n|eq|ann",
            "the value for \"n\", \"ann\": expected a JSON",
        ),
    ] {
        let reply = grid.exchange(client, &format!("find|f|A|{request}"));
        assert!(
            reply[0].starts_with(&format!("f|invalid|{reason}")),
            "{reply:?}"
        );
    }
}

#[test]
fn an_index_is_added_to_old_states_and_dropped_ten_minutes_after_its_declaration() {
    let mut grid = Grid::with_entities();
    let client = grid.greet(0);
    let supervisor = grid.declare(2, "");
    grid.commit(client, supervisor, "ann", "state|{\"n\":1}");
    let find = |grid: &mut Grid| grid.exchange(client, "find|f|A||asc|9||n|eq|1").concat();
    assert!(find(&mut grid).starts_with("f|invalid|"));
    grid.exchange(supervisor, "declare|w|A||1|n|plain|0");
    assert_eq!(find(&mut grid), "f|ok||ann");
    grid.exchange(supervisor, "declare|w|A");
    for expected in ["f|ok||ann", "f|invalid|"] {
        for _ in 0..80 {
            grid.say(supervisor, "ping\tw\n");
            grid.run(4_000);
        }
        assert!(find(&mut grid).starts_with(expected));
    }
}

#[test]
fn find_waits_for_upgrades_at_each_server_that_can_know_of_them() {
    let mut grid = Grid::with_entities();
    let client = grid.greet(0);
    let executor = grid.declare(1, "n|plain|0");
    grid.commit(client, executor, "ann", r#"state|{"n":1}"#);
    let find = |grid: &mut Grid| grid.exchange(client, "find|f|A||asc|9||n|lt|5").concat();
    let deploy = |grid: &mut Grid, supervisor| {
        grid.exchange(supervisor, "describe|w|n|2|kind|$version|2|kind");
        grid.exchange(supervisor, "declare|w|A||1|n|plain|0|$version|plain|1");
    };
    let roll_back =
        |grid: &mut Grid, supervisor| grid.exchange(supervisor, "declare|w|A||1|n|plain|0");
    // First only the client's server knows of the new code, and then only the shards do.
    let near = grid.supervise(0);
    for (supervisor, indexes) in [(near, "i|ok"), (executor, "i|ok|$version|2|kind|n|2|kind")] {
        deploy(&mut grid, supervisor);
        assert_eq!(grid.exchange(client, "indexes|i|A"), [indexes]);
        assert!(find(&mut grid).starts_with("f|unavailable|"));
        roll_back(&mut grid, supervisor);
        assert_eq!(find(&mut grid), "f|ok||ann");
    }
    deploy(&mut grid, executor);
    grid.commit(client, executor, "ann", r#"state|{"$version":2,"n":100}"#);
    assert_eq!(find(&mut grid), "f|ok");
}

#[test]
fn after_a_rollback_find_never_judges_newer_states_by_a_field_that_they_lack() {
    let mut grid = Grid::with_entities();
    let client = grid.greet(0);
    let supervisor = grid.supervise(1);
    grid.exchange(supervisor, "describe|w|m|2|kind|$version|2|kind");
    grid.exchange(supervisor, "declare|w|A||1|m|plain|0|$version|plain|1");
    grid.commit(client, supervisor, "ann", r#"state|{"$version":2,"m":1}"#);
    grid.exchange(supervisor, "describe|w|n|1|kind");
    grid.exchange(supervisor, "declare|w|A||1|n|plain|0");
    for _ in 0..160 {
        grid.say(supervisor, "ping\tw\n");
        grid.run(4_000);
    }
    let reply = grid.exchange(client, "find|f|A||asc|9||n|eq|0").concat();
    assert!(reply.starts_with("f|unavailable|"), "{reply}");
}

#[test]
fn an_accepted_field_can_become_invalid_unless_the_shards_describe_it() {
    let mut grid = Grid::with_entities();
    let client = grid.greet(2);
    let executor = grid.supervise(1);
    grid.declare(0, "n|plain|0");
    let find = |grid: &mut Grid| grid.exchange(client, "find|f|A|n|asc|9").concat();
    assert_eq!(find(&mut grid), "f|ok");
    assert_eq!(grid.exchange(client, "indexes|i|A"), ["i|ok"]);
    grid.commit(client, executor, "ann", "state|{}");
    assert!(find(&mut grid).starts_with("f|invalid|"));
    grid.exchange(executor, "describe|w|n|1|kind");
    grid.exchange(executor, "declare|w|A||1|n|plain|0");
    assert_eq!(grid.exchange(client, "indexes|i|A"), ["i|ok|n|1|kind"]);
    assert_eq!(find(&mut grid), "f|ok||ann");
}

#[test]
fn a_call_reads_while_its_ticket_is_valid() {
    let mut grid = Grid::with_entities();
    let client = grid.greet(0);
    let supervisor = grid.supervise(1);
    grid.commit(client, supervisor, "ann", "put|m|a|1|event|7");
    grid.begin(client, supervisor, "ann|h");
    let items = "read|2|items|m|||asc|9";
    assert_eq!(grid.exchange(supervisor, items), ["data|2|ok|1|a|1"]);
    let events = grid.exchange(supervisor, "read|2|events|0|9");
    assert_eq!(events, ["data|2|ok|1|1|7"]);
    assert!(grid.exchange(client, items)[0].starts_with("data|2|unavailable|"));
    grid.exchange(client, "purge|p|A|ann|0");
    assert!(grid.exchange(supervisor, items)[0].starts_with("data|2|unavailable|"));
}

#[test]
fn a_query_writes_no_log_passes_a_slow_call_and_reads_one_snapshot() {
    for server in 1..=3 {
        let mut grid = Grid::with_entities();
        let client = grid.greet(server);
        let supervisor = grid.declare(server, "");
        grid.commit(client, supervisor, "ann", "state|{\"n\":1}|put|m|a|1");
        grid.begin(client, supervisor, "ann|slow");
        let before = grid.handled(server);
        grid.exchange(client, "call|q|A|ann|get|{}|d|1|1");
        assert!(calls(&grid.news(supervisor))[0].starts_with("0|query|get|{}|{\"n\":1}"));
        assert_eq!(grid.handled(server), before);
        grid.exchange(supervisor, "done|2|return|ok|0|put|m|a|2");
        let items = grid.exchange(supervisor, "read|3|items|m|||asc|9");
        assert_eq!(items, ["data|3|ok|1|a|1"]);
        grid.exchange(supervisor, "done|3|return|ok|1");
        assert_eq!(grid.news(client), ["a|ok|0", "q|ok|1"]);
    }
}

#[test]
fn a_query_that_does_not_just_return_ends_at_once() {
    let mut grid = Grid::with_entities();
    let client = grid.greet(1);
    let supervisor = grid.declare(1, "");
    for (verb, rest, reply) in [
        ("again", "later", "a|unavailable|later"),
        ("crashed", "boom", "a|failed|boom"),
        ("done", "return|refused|no", "a|refused|no"),
        (
            "done",
            "return|ok|1|event|1",
            "a|failed|effects \"return, event\"",
        ),
    ] {
        let task = grid.begin(client, supervisor, "ann|get");
        grid.exchange(supervisor, &format!("{verb}|{task}|{rest}"));
        assert!(grid.news(client)[0].starts_with(reply), "{reply}");
    }
    grid.begin(client, supervisor, "ann|get");
    grid.call(1, |node, now| {
        node.handle_disconnected(now, supervisor.1, Disconnect::Broken)
            .unwrap()
    });
    assert!(grid.news(client)[0].starts_with("a|unavailable|"));
}

#[test]
fn the_pause_of_a_query_doubles_and_its_client_stays_while_it_has_others() {
    let mut grid = Grid::with_entities();
    let client = grid.greet(1);
    let supervisor = grid.declare(1, "");
    grid.begin(client, supervisor, "bob|get");
    for (task, pause) in (2..).zip([100, 200, 400, 800, 1_600]) {
        grid.exchange(client, "call|q|A|ann|get|{}|d|1|1");
        grid.say(supervisor, &format!("again\t{task}\tlater\n"));
        assert_eq!(grid.news_within(client, pause - 30), [""; 0]);
        assert_eq!(
            grid.news_within(client, 60),
            ["q|pending|the query is retried: later [query-retried]"]
        );
    }
}

#[test]
fn clients_take_turns_and_a_query_ends_when_nobody_waits() {
    let mut grid = Grid::with_entities();
    let crowd = grid.greet(1);
    let other = grid.greet(1);
    let supervisor = grid.declare(1, "");
    for number in 1..=7 {
        grid.exchange(crowd, &format!("call|{number}|A|ann|get|{{}}|c|{number}|1"));
    }
    grid.exchange(other, "call|q|A|bob|get|{}|d|1|1");
    assert_eq!(grid.news(supervisor).len(), 4);
    assert!(grid.exchange(supervisor, "done|1|return|ok|1")[0].starts_with("task|5|A|bob|"));

    let why = "the query's client no longer waits";
    let replies = grid.exchange(crowd, "cancel|c|2");
    assert_eq!(replies, ["1|ok|1", "c|ok", &format!("2|unavailable|{why}")]);
    grid.call(1, |node, now| {
        node.handle_disconnected(now, crowd.1, Disconnect::Broken)
            .unwrap()
    });
    let cancelled = [2, 3, 4].map(|task| format!("data|{task}|cancelled|{why}"));
    assert_eq!(grid.exchange(supervisor, "again|2|"), cancelled);
}

#[test]
fn the_clock_of_queries_advances_in_a_quiet_shard_and_the_log_follows_it() {
    for server in 0..=3 {
        let mut grid = Grid::with_entities();
        let client = grid.greet(server);
        let supervisor = grid.declare(server, "");
        let [first, second] = [1, 2].map(|number| {
            grid.say(supervisor, "ping\tw\n");
            grid.run(3_000);
            grid.exchange(client, &format!("call|q|A|ann|get|{{}}|c|{number}|1"));
            let task = grid.news(supervisor).concat();
            task.split('|').nth(5).unwrap().parse::<u64>().unwrap()
        });
        assert!(second >= first + 3_000, "{first}, {second}");
        let replicas = grid.nodes[&2].protocol().groups.replicas.iter().flatten();
        let logged = replicas.map(|replica| replica.state.now / 1_000).max();
        assert!(logged >= Some(second - 1_000), "{logged:?}, {second}");
    }
}

#[test]
fn a_read_that_finds_no_leader_is_refused_at_once() {
    // Server 1 has the last replica, and server 0 forwards to it.
    for server in [0, 1] {
        let mut grid = Grid::with_entities();
        let client = grid.greet(server);
        grid.declare(server, "");
        grid.kill(2);
        grid.kill(3);
        grid.run(3_000);
        for request in [
            "keys|r|A|all",
            "find|r|A||asc|9",
            "call|r|A|ann|get|{}|c|1|1",
        ] {
            let reply = grid.exchange(client, request).concat();
            assert!(
                reply.starts_with("r|unavailable|"),
                "{request} at {server}: {reply:?}"
            );
        }
    }
}

#[test]
fn queries_leave_half_of_the_window_to_logged_calls() {
    let mut grid = Grid::with_entities();
    let client = grid.greet(1);
    let supervisor = grid.declare(1, "");
    for number in 1..=9 {
        grid.say(
            client,
            &format!("call\tq\tA\tann\tget\t{{}}\tc\t{number}\t1\n"),
        );
    }
    assert_eq!(grid.news(supervisor).len(), 4);
    grid.commit(client, supervisor, "ann", "");
    assert_eq!(grid.exchange(supervisor, "done|1|return|ok|1").len(), 1);
}

#[test]
fn without_a_replica_only_a_query_that_reads_is_logged() {
    let mut grid = Grid::with_entities();
    let client = grid.greet(0);
    let near = grid.declare(0, "");
    let far = grid.declare(1, "");
    grid.commit(client, far, "ann", "state|{\"n\":1}|put|m|a|1");
    grid.exchange(client, "call|q|A|ann|get|{}|d|1|1");
    assert!(calls(&grid.news(near))[0].starts_with("0|query|get|{}|{\"n\":1}"));
    assert!(grid.exchange(near, "read|1|items|m|||asc|9")[0].starts_with("data|1|unavailable|"));
    grid.exchange(near, "again|1|no data");
    assert!(calls(&grid.news(far))[0].starts_with("0|client|get|"));
    grid.exchange(far, "done|2|return|ok|1");
    assert_eq!(grid.news(client), ["q|ok|1"]);
}

#[test]
fn the_retry_of_a_logged_call_gets_its_result_although_its_handler_has_become_a_query() {
    let mut grid = Grid::with_entities();
    let client = grid.greet(1);
    let supervisor = grid.supervise(1);
    let attempts = ["call|a|A|ann|get|{}|c|1|1", "call|a|A|ann|get|{}|key|0|0"];
    for (task, call) in (1..).zip(attempts) {
        grid.exchange(client, call);
        grid.exchange(supervisor, &format!("done|{task}|return|ok|7"));
        grid.news(client);
    }
    grid.exchange(supervisor, "declare|w|A|get");
    for call in attempts {
        assert_eq!(grid.exchange(client, call), ["a|ok|7"]);
    }
    grid.exchange(client, "call|a|A|ann|get|{}|another|0|0");
    assert!(calls(&grid.news(supervisor))[0].starts_with("0|query|"));
}

#[test]
fn recent_runs_are_listed_by_key_and_by_trace() {
    let mut grid = Grid::with_entities();
    let client = grid.greet(1);
    let supervisor = grid.declare(1, "");
    grid.exchange(supervisor, "ping|w|1000000");
    let task = grid.begin(client, supervisor, "ann|pay");
    grid.exchange(
        supervisor,
        &format!("done|{task}|return|ok|0|send|A|bob|take|{{}}"),
    );
    grid.exchange(supervisor, "done|2|return|refused|no");
    let task = grid.begin(client, supervisor, "ann|get");
    grid.exchange(supervisor, &format!("done|{task}|return|ok|0"));
    grid.news(client);
    let mut recent = |filter: &str| {
        let reply = grid
            .exchange(client, &format!("recent|r|{filter}"))
            .concat();
        reply.replacen("r|ok|", "", 1).replace('|', "\t")
    };
    let all = recent("");
    let [query, taking, paying] = *Recent::parse_page(&all).unwrap() else {
        panic!("{all}");
    };
    assert_eq!(
        (query.origin, query.handler, query.code),
        ("query", "get", "ok")
    );
    assert_eq!(
        (taking.key, taking.code, taking.reason),
        ("bob", "refused", "no")
    );
    assert!(paying.date > 1_000_000 && paying.date + paying.duration <= taking.date);
    assert_eq!(&taking.trace[36..52], paying.span);
    assert_eq!(
        Recent::parse_page(&recent("A|ann")).unwrap(),
        [query, paying]
    );
    let chain = recent(&format!("||{}", &paying.trace[3..35]));
    assert_eq!(Recent::parse_page(&chain).unwrap(), [taking, paying]);
}

#[test]
fn alarms_that_are_due_together_fire_one_step_of_timers() {
    let mut grid = Grid::with_entities();
    let client = grid.greet(0);
    let supervisor = grid.supervise(1);
    grid.commit(client, supervisor, "ann", "state|{}");
    // Each call sets its timers a millisecond before the last one's, and so a further alarm.
    let due = grid.now.as_micros() / 1_000 + 9_000;
    for call in 1..=3 {
        let delay = due - call - grid.now.as_micros() / 1_000;
        let timers = (0..40).map(|name| format!("timer|{call}-{name}|{delay}|ring|{{}}"));
        grid.commit(
            client,
            supervisor,
            "ann",
            &timers.collect::<Vec<_>>().join("|"),
        );
    }
    let mut fired = (0..1_000).map(|_| {
        grid.run(10);
        let replicas = grid.nodes[&1].protocol().groups.replicas.iter().flatten();
        let states = replicas.map(|replica| &replica.state);
        let buckets = states.flat_map(|state| {
            state
                .buckets
                .values()
                .filter_map(|bucket| bucket.agent_as())
        });
        buckets.map(Entities::count_calls).sum::<usize>()
    });
    assert_eq!(fired.find(|calls| *calls > 0), Some(MAX_DUE));
    assert_eq!(fired.last(), Some(120));
}
