//! A burst of calls, and the calls of other keys.

use super::{End, Grid, calls};
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

const BURST: usize = 200;

struct Worker {
    supervisor: End,
    tasks: VecDeque<String>,
}

impl Worker {
    /// Begins a burst of calls of `ring`, which fills the window of 8 tasks.
    fn with_burst(grid: &mut Grid, client: End) -> Self {
        let supervisor = grid.supervise(1);
        grid.exchange(client, "call|a|A|root|spread|{}|c|1|1");
        grid.news(supervisor);
        let sends: String = (0..BURST)
            .map(|key| format!("|send|A|{key}|ring|{{}}||"))
            .collect();
        let tasks = grid.exchange(supervisor, &format!("done|1|return|ok|1{sends}"));
        grid.run(2_000);
        let tasks = tasks.into();
        Self { supervisor, tasks }
    }

    /// Ends the oldest tasks, one at a time, and returns the origin and handler of each.
    fn run(&mut self, grid: &mut Grid, count: usize) -> Vec<String> {
        let mut run_one = || {
            let task = self.tasks.pop_front().unwrap();
            let fields: Vec<_> = task.split('|').collect();
            let report = format!("done|{}|return|ok|1", fields[1]);
            self.tasks.extend(grid.exchange(self.supervisor, &report));
            fields[7..9].join(" ")
        };
        (0..count).map(|_| run_one()).collect()
    }
}

#[test]
fn a_call_waits_for_one_task_of_a_burst_beyond_the_window() {
    let mut grid = Grid::with_entities();
    let client = grid.greet(0);
    let mut worker = Worker::with_burst(&mut grid, client);
    assert_eq!(worker.tasks.len(), 8);
    grid.exchange(client, "call|b|A|ann|ring|{}|c|2|2");
    let order = worker.run(&mut grid, BURST + 1);
    // Each of the two shards has a flow of the burst.
    let ahead = order.iter().position(|call| call == "client ring");
    assert!(ahead.unwrap() <= 8 + 2, "{ahead:?} tasks were ahead");
    assert_eq!(worker.tasks.len(), 0);
}

#[test]
fn a_burst_gets_half_of_the_tasks_beside_a_backlog_of_clients() {
    let mut grid = Grid::with_entities();
    let client = grid.greet(0);
    let mut worker = Worker::with_burst(&mut grid, client);
    for number in 2..BURST {
        let call = format!("call\tb\tA\tk{number}\tadd\t{{}}\tc\t{number}\t2\n");
        grid.say(client, &call);
    }
    grid.run(2_000);
    worker.run(&mut grid, 8);
    let order = worker.run(&mut grid, 40);
    let rings = order.iter().filter(|call| *call == "entity ring");
    assert_eq!(rings.count(), 20);
}

#[test]
fn large_calls_stay_in_their_mailboxes_and_delay_no_other_handler() {
    const SIZE: usize = 60_000;
    let mut grid = Grid::with_entities();
    let client = grid.greet(0);
    let supervisor = grid.greet(1);
    let text = "x".repeat(SIZE);
    let mut tasks = 0;
    for number in 1..=600 {
        let call = format!("call|b|A|k{number}|large|{{\"a\":\"{text}\"}}|c|{number}|1");
        grid.exchange(client, &call);
        tasks += grid.exchange(supervisor, "work|w|4096|A").len();
    }
    assert!(
        (31 << 20..33 << 20).contains(&(tasks * SIZE)),
        "{tasks} tasks"
    );

    grid.exchange(client, "call|a|A|ann|small|{}|c|601|1");
    assert_eq!(calls(&grid.news(supervisor)), ["0|client|small|{}"]);
    let next = grid.exchange(supervisor, "done|1|return|ok|1");
    assert!(calls(&next)[0].starts_with("0|client|large|"));
}
