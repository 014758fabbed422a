//! Keeps a worker's own queue short, so that a burst of one kind of call delays no other kind.
//!
//! A worker begins its tasks in order, so a new task waits for all that it has *not begun*. Tasks
//! that have begun don't count, and any number of slow handlers can run at once. A task has begun
//! once the worker has answered it, a later one, or a ping behind it.
//!
//! Each [`Flow`] may have as many tasks that have not begun as have begun within the last
//! [`HORIZON`], and [`EXTRA`] more. As in TCP Vegas, this doubles with each round trip while the
//! worker keeps up. Then the queue stays about one horizon long, whatever a handler costs, and the
//! flows that have a backlog tend to equal rates. The other tasks wait in the [`Backlog`].
//!
//! If the worker's room is what is scarce, it goes to the flow that has the least of it.

use crate::task::{Flow, Task};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// It must span a few round trips, and a busy Python worker answers only every 5 ms.
const HORIZON: Duration = Duration::from_millis(15);
const EXTRA: isize = 2;

/// What one worker may be sent.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The numbers of the tasks that have not begun.
    queued: VecDeque<(u64, Flow)>,
    /// When the tasks within the horizon have begun.
    begun: VecDeque<(Duration, Flow)>,
    /// How many more tasks a flow has in `begun` than in `queued`, unless that is 0.
    credits: BTreeMap<Flow, isize>,
    /// How many unanswered tasks a flow has, unless that is 0.
    loads: BTreeMap<Flow, isize>,
}

impl Pace {
    pub(super) fn admits(&self, flow: Flow) -> bool {
        self.credits
            .get(&flow)
            .is_none_or(|credit| credit + EXTRA > 0)
    }

    pub(super) fn note_sent(&mut self, number: u64, flow: Flow) {
        self.queued.push_back((number, flow));
        add(&mut self.loads, flow, 1);
        add(&mut self.credits, flow, -1);
    }

    pub(super) fn note_answered(&mut self, flow: Flow) {
        add(&mut self.loads, flow, -1);
    }

    pub(super) fn load(&self, flow: Flow) -> usize {
        self.loads.get(&flow).map_or(0, |load| load.unsigned_abs())
    }

    /// Notes that all tasks up to a number have begun.
    pub(super) fn note_begun(&mut self, last: u64, now: Duration) {
        while let Some(&(number, flow)) = self.queued.front()
            && number <= last
        {
            self.queued.pop_front();
            self.begun.push_back((now, flow));
            add(&mut self.credits, flow, 2);
        }
    }

    pub(super) fn advance(&mut self, now: Duration) {
        while let Some(&(time, flow)) = self.begun.front()
            && time + HORIZON <= now
        {
            self.begun.pop_front();
            add(&mut self.credits, flow, -1);
        }
    }
}

fn add(counts: &mut BTreeMap<Flow, isize>, flow: Flow, change: isize) {
    let count = counts.entry(flow).or_default();
    *count += change;
    if *count == 0 {
        counts.remove(&flow);
    }
}

/// A queue of tasks, in which those of some flows can be passed over.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// Each task has its place in the whole queue. No flow is empty.
    flows: BTreeMap<Flow, VecDeque<(i64, Task)>>,
    front: i64,
    back: i64,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.flows.is_empty()
    }

    pub(super) fn push_back(&mut self, task: Task) {
        self.back += 1;
        let flow = self.flows.entry(task.flow).or_default();
        flow.push_back((self.back, task));
    }

    pub(super) fn push_front(&mut self, task: Task) {
        self.front -= 1;
        let flow = self.flows.entry(task.flow).or_default();
        flow.push_front((self.front, task));
    }

    pub(super) fn has(&self, admits: impl Fn(Flow) -> bool) -> bool {
        self.flows.keys().copied().any(admits)
    }

    /// Takes the first task of the flows that a worker admits, and has the fewest tasks of.
    pub(super) fn pop(&mut self, pace: &Pace, admits: impl Fn(Flow) -> bool) -> Option<Task> {
        let admitted = self.flows.iter_mut().filter(|(flow, _)| admits(**flow));
        let (_, tasks) = admitted.min_by_key(|(flow, tasks)| (pace.load(**flow), tasks[0].0))?;
        let (_, task) = tasks.pop_front()?;
        if tasks.is_empty() {
            self.flows.remove(&task.flow);
        }
        Some(task)
    }

    /// Takes all tasks, in order.
    pub(super) fn take(&mut self) -> Vec<Task> {
        let mut tasks: Vec<_> = std::mem::take(&mut self.flows)
            .into_values()
            .flatten()
            .collect();
        tasks.sort_by_key(|(place, _)| *place);
        tasks.into_iter().map(|(_, task)| task).collect()
    }
}

impl Extend<Task> for Backlog {
    fn extend<I: IntoIterator<Item = Task>>(&mut self, tasks: I) {
        tasks.into_iter().for_each(|task| self.push_back(task));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BURST: Flow = 1;

    /// Sends all tasks that are admitted, and returns how many.
    fn fill(pace: &mut Pace, last: &mut u64) -> u64 {
        let before = *last;
        while pace.admits(BURST) {
            *last += 1;
            pace.note_sent(*last, BURST);
        }
        *last - before
    }

    #[test]
    fn the_queue_is_about_one_horizon_long_whatever_a_task_costs() {
        for micros in [10, 1_000, 50_000] {
            let cost = Duration::from_micros(micros);
            let mut pace = Pace::default();
            let mut last = 0;
            for begun in 1..10_000 {
                let now = cost * begun;
                pace.advance(now);
                fill(&mut pace, &mut last);
                assert!(last >= begun.into(), "the worker is idle");
                assert!(cost * pace.queued.len() as u32 <= HORIZON + 3 * cost);
                assert!(pace.admits(BURST + 1));
                pace.note_begun(begun.into(), now);
            }
        }
    }

    #[test]
    fn tasks_that_begin_at_once_double_and_leave_nothing_behind() {
        let mut pace = Pace::default();
        let mut last = 0;
        for expected in [2, 4, 8, 16] {
            assert_eq!(fill(&mut pace, &mut last), expected);
            pace.note_begun(last, Duration::ZERO);
        }
        pace.advance(HORIZON);
        assert!(pace.credits.is_empty());
    }
}
