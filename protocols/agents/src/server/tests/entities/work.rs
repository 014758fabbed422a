//! Background tasks, dates and the log's clock on several servers.

use super::super::{End, Grid, spec};
use crate::AgentSpec;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// Returns a grid with the types `A` and `task-f`, a client, and a supervisor of both.
fn with_background_tasks() -> (Grid, End, End) {
    let entities = AgentSpec {
        shards: Some(2),
        ..spec("A", "entity", &[1, 2, 3])
    };
    let mut grid = Grid::new(4, &[entities, spec("task-f", "entity", &[1, 2, 3])]);
    let client = grid.greet(0);
    let supervisor = grid.greet(1);
    grid.exchange(supervisor, "work|w|8|A|task-f");
    (grid, client, supervisor)
}

fn field(message: &str, index: usize) -> &str {
    message.split('|').nth(index).unwrap()
}

/// Lets `ann` commit some effects, and returns what the supervisor gets then.
fn commit(grid: &mut Grid, client: End, supervisor: End, effects: &str) -> Vec<String> {
    let id = grid.now.as_micros();
    grid.exchange(client, &format!("call|a|A|ann|h|{{}}|{id}|0|0|bob"));
    let task = grid.news(supervisor).remove(0);
    let done = format!("done|{}|return|ok|0|{effects}", field(&task, 1));
    grid.exchange(supervisor, &done)
}

#[test]
fn a_background_task_is_offered_until_it_is_held_and_its_lease_outlasts_its_server() {
    let (mut grid, client, supervisor) = with_background_tasks();
    let offers = commit(
        &mut grid,
        client,
        supervisor,
        "start||0|1|9|0|1|f|[7]|then|{}",
    );
    let offer = &offers[0];
    assert!(
        offer.contains("|0|task|f|[7]||||bob|00-") && offer.ends_with("|1|9|ann"),
        "{offer}"
    );
    let ticket = format!("{}|{}", field(offer, 16), field(offer, 17));
    grid.run(1_000);
    assert!(grid.news(supervisor)[0].contains(&ticket));
    let held = grid.exchange(client, &format!("hold|h|task-f|f|s|{ticket}"));
    assert!(held.contains(&format!("h|ok|{}", field(offer, 17))));

    grid.close(supervisor);
    grid.kill(1);
    let other = grid.greet(2);
    grid.exchange(other, "work|w|8|A|task-f");
    grid.run(4_000);
    assert_eq!(grid.exchange(other, "ping|w"), [""; 0]);
    grid.exchange(client, &format!("end|e|task-f|f|s|{ticket}|ok|8"));
    let callback = grid.news(other).concat();
    assert!(
        callback.contains("|callback|then|{}||ok|8|bob|00-"),
        "{callback}"
    );
}

#[test]
fn a_start_waits_for_its_type_unless_no_type_can_have_that_name() {
    let (mut grid, client, supervisor) = with_background_tasks();
    commit(&mut grid, client, supervisor, "start||0|1|9|0|1|a.b|{}");
    assert!(grid.news(client)[0].starts_with("a|failed|task \"a.b\": expected"));
    let again = commit(&mut grid, client, supervisor, "start||0|1|9|0|1|g|{}");
    assert!(again[0].contains("|client|h|"));
    assert!(
        grid.warnings
            .pop()
            .unwrap()
            .contains("waits: route \"task-g\"")
    );
}

#[test]
fn a_schedule_is_planned_by_a_supervisor_and_follows_the_slowest_clock() {
    let (mut grid, client, supervisor) = with_background_tasks();
    assert_eq!(
        commit(
            &mut grid,
            client,
            supervisor,
            "every|s|@daily|UTC|5|tick|{}"
        ),
        [""; 0]
    );
    assert_eq!(
        grid.exchange(supervisor, "ping|w|6"),
        ["when|1|@daily|UTC|5|5"]
    );
    grid.run(3_000);
    assert_eq!(
        grid.exchange(supervisor, "ping|w|7"),
        ["when|2|@daily|UTC|5|5"]
    );
    grid.exchange(supervisor, "next|w|2|100");
    let fast = grid.supervise(1);
    assert_eq!(grid.exchange(fast, "ping|w|900"), [""; 0]);
    assert_eq!(grid.exchange(supervisor, "ping|w|99"), [""; 0]);
    let task = grid.exchange(supervisor, "ping|w|101").concat();
    assert!(
        task.contains("|timer|tick|{}||||bob|00-") && task.ends_with("|100"),
        "{task}"
    );
    let done = format!("done|{}|return|ok|0", field(&task, 1));
    assert_eq!(
        grid.exchange(supervisor, &done),
        ["when|3|@daily|UTC|5|100"]
    );
}

#[test]
fn the_time_is_logged_every_few_seconds_only_while_a_delay_runs() {
    let (mut grid, client, supervisor) = with_background_tasks();
    // Returns for how many seconds of a quarter of a minute the log's time has advanced.
    let logged = |grid: &mut Grid| {
        let time = |grid: &Grid| {
            let replicas = grid.nodes[&2].protocol().groups.replicas.iter().flatten();
            replicas.map(|replica| replica.state.now).sum::<u64>()
        };
        let before = time(grid);
        grid.run(15_000);
        grid.exchange(supervisor, "ping|w|1");
        (time(grid) - before) / 1_000_000
    };
    commit(&mut grid, client, supervisor, "at|far|9000|h|{}");
    assert_eq!(logged(&mut grid), 0);
    commit(&mut grid, client, supervisor, "timer|t|2592000000|h|{}");
    assert!((10..=15).contains(&logged(&mut grid)));
    commit(&mut grid, client, supervisor, "cancel|t");
    assert_eq!(logged(&mut grid), 0);
}

#[test]
fn an_attempt_is_among_the_recent_runs_of_the_server_that_has_ended_it() {
    let (mut grid, client, supervisor) = with_background_tasks();
    let offer = commit(&mut grid, client, supervisor, "start||0|1|9|0|1|f|{}").remove(0);
    let lease = format!("task-f|f|s|{}|{}", field(&offer, 16), field(&offer, 17));
    grid.exchange(supervisor, &format!("hold|w|{lease}"));
    grid.exchange(supervisor, &format!("end|w|{lease}|timeout|slow"));
    let runs = grid.exchange(supervisor, "recent|r|task-f").concat();
    let expected = format!(
        "r|ok|0|300|task-f|f|task|f|timeout|slow|bob|{}|",
        field(&offer, 14)
    );
    assert!(runs.contains(&expected), "{runs}");
}

#[test]
fn a_background_task_whose_type_loses_its_state_calls_back() {
    let owners = spec("A", "entity", &[1]);
    let mut grid = Grid::new(3, &[owners, spec("task-f", "entity", &[2])]);
    let client = grid.greet(0);
    let supervisor = grid.supervise(1);
    commit(
        &mut grid,
        client,
        supervisor,
        "start||0|1|9|0|1|f|{}|then|{}",
    );
    assert!(
        grid.exchange(client, "show|s|task-f|f")
            .concat()
            .contains("|busy|1|")
    );
    grid.run(1_000);
    grid.kill(2);
    grid.start(2);
    grid.run(80_000);
    let callback = grid.exchange(supervisor, "ping|w").concat();
    assert!(
        callback.contains("|callback|then|{}||failed|the type that kept"),
        "{callback}"
    );
}

#[test]
fn a_shard_that_its_background_tasks_have_overdrawn_takes_their_results() {
    let large = "1".repeat(3_000);
    // A small result passes a call that waits, and a large one needs a bucket without calls.
    for (result, is_busy) in [("1", true), (&*large.repeat(2), false)] {
        let owners = AgentSpec {
            attributes: [("quota".into(), "1000".into())].into(),
            ..spec("A", "entity", &[1])
        };
        let mut grid = Grid::new(3, &[owners, spec("task-f", "entity", &[1])]);
        let client = grid.greet(0);
        let supervisor = grid.greet(1);
        grid.exchange(supervisor, "work|w|8|A|task-f");
        let start = format!("start||0|1|9|0|1|f|{large}");
        let offer = commit(&mut grid, client, supervisor, &start).remove(0);
        if is_busy {
            grid.exchange(client, "call|b|A|bob|h|{}|c|1|1");
        }
        let lease = format!("task-f|f|s|{}|{}", field(&offer, 16), field(&offer, 17));
        grid.exchange(supervisor, &format!("end|w|{lease}|ok|{result}"));
        grid.news(client);
        assert_eq!(grid.exchange(client, "pending|p|A|ann"), ["p|ok"]);
    }
}
