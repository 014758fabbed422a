//! The calls of a busy key wait for its next result, but not for long, and hold nothing up.

use super::super::{End, Grid, RATE};
use alloc::format;

struct Busy {
    grid: Grid,
    client: End,
    supervisor: End,
}

impl Busy {
    /// Returns a grid in which the key `ann` has `calls` in its mailbox, with a client at `server`.
    fn new(server: u32, calls: u64) -> Self {
        let mut grid = Grid::with_entities();
        let client = grid.greet(server);
        let supervisor = grid.supervise(1);
        for number in 1..=calls {
            grid.exchange(client, &format!("call|t|A|ann|h|{{}}|c|{number}|1"));
        }
        Self {
            grid,
            client,
            supervisor,
        }
    }

    /// Returns how many messages the entities have handled, on the server that is furthest.
    fn handled(&self) -> u64 {
        let each = (1..=3).map(|server| {
            let replicas = &self.grid.nodes[&server].protocol().groups.replicas;
            let states = replicas.iter().flatten().map(|replica| &replica.state);
            states
                .filter(|state| state.limits_each_result())
                .map(|state| state.handled())
                .sum()
        });
        each.max().unwrap()
    }

    /// Returns how many messages are committed after this one is sent, while no time passes.
    fn send(&mut self, from: End, message: &str) -> u64 {
        let before = self.handled();
        self.grid
            .start_moves(from, (message.replace('|', "\t") + "\n").as_bytes());
        self.deliver();
        self.handled() - before
    }

    fn deliver(&mut self) {
        for _ in 0..10 {
            for (from, to) in self.grid.links.clone() {
                let bytes = self.grid.take(from, RATE);
                self.grid.start_moves(to, &bytes);
            }
        }
    }

    fn call(&mut self, number: u64) -> u64 {
        self.send(self.client, &format!("call|t|A|ann|h|{{}}|c|{number}|1"))
    }
}

#[test]
fn calls_from_any_server_are_committed_with_the_next_result() {
    for server in 0..=3 {
        let mut busy = Busy::new(server, 2);
        assert_eq!([busy.call(3), busy.call(4)], [0, 0]);
        assert_eq!(busy.send(busy.supervisor, "done|1|return|ok|1"), 3);
    }
}

#[test]
fn a_call_that_may_be_the_next_to_run_does_not_wait() {
    for calls in 0..2 {
        assert_eq!(Busy::new(0, calls).call(3), 1);
    }
}

#[test]
fn no_other_request_waits() {
    for request in ["show|s|A|ann", "submit|s|A|ann|h|{}|id|0|0"] {
        let mut busy = Busy::new(0, 2);
        assert_eq!(busy.call(3), 0);
        assert_eq!(busy.send(busy.client, request), 2, "{request}");
    }
}

#[test]
fn without_a_result_the_time_and_the_number_of_calls_are_bounded() {
    let mut busy = Busy::new(0, 2);
    let before = busy.handled();
    assert_eq!(busy.call(3), 0);
    busy.grid.run(10);
    busy.deliver();
    assert_eq!(busy.handled(), before + 1);
    let committed = (4..100)
        .map(|number| busy.call(number))
        .find(|count| *count > 0);
    assert_eq!(committed, Some(65));
}
