//! The linearizability checker agrees with a brute-force search, and decides long histories quickly.

mod lines;

use chatroom_sim::linearizability::{History, Model, Verdict};
use chatroom_sim::random::Choice;
use std::collections::VecDeque;

/// One type for all kinds of objects, each of which gets only some of the operations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Object {
    value: u64,
    queue: VecDeque<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Operation {
    Get,
    Set(u64),
    Cas(u64, u64),
    Swap(u64),
    /// Looks like `Set` in all states with smaller values.
    Max(u64),
    Add(u64),
    Push(u64),
    Pop,
}

impl Model for Object {
    type Operation = Operation;
    type Output = u64;

    fn apply(&mut self, operation: &Operation) -> u64 {
        match *operation {
            Operation::Get => return self.value,
            Operation::Swap(new) => return std::mem::replace(&mut self.value, new),
            Operation::Pop => return self.queue.pop_front().unwrap_or(0),
            Operation::Cas(old, _) if old != self.value => return 1,
            Operation::Set(new) | Operation::Cas(_, new) => self.value = new,
            Operation::Max(new) => self.value = self.value.max(new),
            Operation::Add(amount) => self.value += amount,
            Operation::Push(item) => self.queue.push_back(item),
        }
        0
    }
}

#[derive(Clone, Copy, Debug)]
struct Call {
    operation: Operation,
    sent: u64,
    /// The time, and the output unless the request was refused.
    reply: Option<(u64, Option<u64>)>,
}

fn history(calls: &[Call]) -> History<Object> {
    let mut history = History::new(Object::default());
    for call in calls {
        let request = history.request(call.sent, call.operation);
        match call.reply {
            Some((at, Some(output))) => history.reply(at, request, output),
            Some((at, None)) => history.refuse(at, request),
            None => {}
        }
    }
    history
}

/// Tries every order, straight from the definition.
fn has_order(state: &Object, calls: &[Call]) -> bool {
    let answers = || {
        calls
            .iter()
            .filter_map(|call| Some((call.reply?.0, call.reply?.1?)))
    };
    let Some((deadline, _)) = answers().min() else {
        return true;
    };
    calls.iter().enumerate().any(|(index, call)| {
        let mut state = state.clone();
        let output = state.apply(&call.operation);
        call.sent <= deadline
            && call.reply.is_none_or(|(_, given)| given == Some(output))
            && has_order(&state, &[&calls[..index], &calls[index + 1..]].concat())
    })
}

/// Like `has_order`, as if only the requests in `answered` had got their replies.
fn explains(calls: &[Call], answered: &[usize]) -> bool {
    let mut calls = calls.to_vec();
    for (index, call) in calls.iter_mut().enumerate() {
        call.reply.take_if(|_| !answered.contains(&index));
    }
    has_order(&Object::default(), &calls)
}

/// Executes the operations at a moment each, and derives their replies. Some are refused, and some
/// are never answered, with or without an effect.
fn execute(choice: Choice, mut requests: Vec<(u64, u64, Operation)>, delay: u64) -> Vec<Call> {
    requests.sort_by_key(|(_, moment, _)| *moment);
    let mut object = Object::default();
    let calls = (0..).zip(requests).map(|(i, (sent, moment, operation))| {
        let at = moment + choice.on("delay").at(i).below(delay);
        let reply = match choice.on("fate").at(i).below(12) {
            0 => None,
            1 => Some((at, None)),
            fate => {
                // The operation takes effect even if its reply is lost.
                let reply = object.apply(&operation);
                (fate > 2).then_some((at, Some(reply)))
            }
        };
        Call {
            operation,
            sent,
            reply,
        }
    });
    calls.collect()
}

/// Compares the verdicts on generated histories, about half of which have one reply altered.
fn agrees_with_brute_force(seeds: u64, operation: impl Fn(Choice, u64) -> Operation) {
    let mut failures = 0;
    for seed in 0..seeds {
        let choice = Choice::seed(seed);
        let span = choice.on("span").between(1, 30);
        let requests = (1..=choice.on("count").between(1, 8)).map(|i| {
            let choice = choice.at(i);
            let sent = choice.on("sent").below(span);
            let moment = sent + choice.on("moment").below(8);
            (sent, moment, operation(choice, i))
        });
        let mut calls = execute(choice, requests.collect(), 8);
        let altered = choice.on("altered").below(calls.len() as u64) as usize;
        if let Some((_, output)) = &mut calls[altered].reply {
            *output = choice.on("output").below(5).checked_sub(1);
        }
        choice.on("order").shuffle(&mut calls);
        let mut replies: Vec<_> = (0..calls.len())
            .filter(|call| calls[*call].reply.is_some())
            .collect();
        replies.sort_by_key(|call| calls[*call].reply.map(|(at, _)| at));
        match history(&calls).check() {
            Verdict::Linearizable => assert!(explains(&calls, &replies), "{calls:#?}"),
            Verdict::Undecided => panic!("undecided: {calls:#?}"),
            Verdict::NotLinearizable {
                request,
                mut conflicts,
                ..
            } => {
                failures += 1;
                let before = replies.split(|call| *call == request).next().unwrap();
                assert!(explains(&calls, before), "not the first: {calls:#?}");
                assert!(conflicts.iter().all(|call| before.contains(call)));
                conflicts.push(request);
                assert!(!explains(&calls, &conflicts), "{calls:#?}");
                // Minimising has a budget, which eight pushes to a queue can exceed.
                for index in (0..conflicts.len()).filter(|_| calls.len() <= 6) {
                    let fewer = [&conflicts[..index], &conflicts[index + 1..]].concat();
                    assert!(explains(&calls, &fewer), "not minimal: {calls:#?}");
                }
            }
        }
    }
    assert!((seeds / 5..seeds * 4 / 5).contains(&failures), "{failures}");
}

fn all_objects_agree_with_brute_force(seeds: u64) {
    use Operation::{Add, Cas, Get, Max, Pop, Push, Set, Swap};
    let pick = |choice: Choice, options: &[Operation]| *choice.on("kind").pick(options).unwrap();
    let small = |choice: Choice, name| choice.on(name).below(4);
    agrees_with_brute_force(seeds, |choice, i| pick(choice, &[Get, Set(i)]));
    agrees_with_brute_force(seeds, |choice, _| {
        pick(choice, &[Get, Set(small(choice, "new"))])
    });
    agrees_with_brute_force(seeds, |choice, i| {
        let cas = Cas(small(choice, "old"), small(choice, "new"));
        pick(choice, &[Get, Set(i), Set(i % 3), cas, Swap(0)])
    });
    agrees_with_brute_force(seeds, |choice, i| pick(choice, &[Get, Set(i), Max(i)]));
    agrees_with_brute_force(seeds, |choice, _| pick(choice, &[Get, Add(1), Add(2)]));
    agrees_with_brute_force(seeds, |choice, i| pick(choice, &[Pop, Push(1 + i % 3)]));
}

#[test]
fn short_histories_agree_with_brute_force() {
    all_objects_agree_with_brute_force(500);
}

#[test]
#[ignore = "slow: many generated histories"]
fn many_short_histories_agree_with_brute_force() {
    all_objects_agree_with_brute_force(50_000);
}

/// Returns a linearizable history of overlapping, pipelined bursts of up to 32 requests.
fn bursts(choice: Choice, count: usize, operation: impl Fn(Choice, u64) -> Operation) -> Vec<Call> {
    let mut requests = Vec::new();
    let mut sent = 0;
    while requests.len() < count {
        let choice = choice.at(requests.len() as u64);
        sent += choice.on("gap").below(200);
        let moment = sent + choice.on("moment").below(100);
        for _ in 0..choice.on("size").between(1, 32) {
            let unique = requests.len() as u64 + 1;
            requests.push((sent, moment, operation(choice.at(unique), unique)));
        }
    }
    execute(choice, requests, 50)
}

/// Adds a write and then a read that misses it, after all other replies. Returns the read.
fn add_stale_read(calls: &mut Vec<Call>) -> usize {
    let end = calls.iter().filter_map(|call| Some(call.reply?.0)).max();
    let end = end.unwrap_or(0);
    for (sent, operation, output) in [
        (end + 1, Operation::Set(u64::MAX), 0),
        (end + 3, Operation::Set(u64::MAX - 1), 0),
        (end + 5, Operation::Get, u64::MAX),
    ] {
        calls.push(Call {
            operation,
            sent,
            reply: Some((sent + 1, Some(output))),
        });
    }
    calls.len() - 1
}

fn read_or_write(writes: u32) -> impl Fn(Choice, u64) -> Operation {
    move |choice, unique| match choice.on("writes").chance(writes) {
        true => Operation::Set(unique),
        false => Operation::Get,
    }
}

/// A failure at the very end is the hardest case: every order of all that precedes it is ruled out.
#[test]
fn long_histories_of_a_register_need_a_small_budget() {
    for seed in 0..12 {
        let writes = [200, 500, 950][seed as usize % 3];
        let mut calls = bursts(Choice::seed(seed), 350, read_or_write(writes));
        assert_eq!(history(&calls).check_within(50_000), Verdict::Linearizable);
        let stale = add_stale_read(&mut calls);
        let verdict = history(&calls).check_within(200_000);
        let Verdict::NotLinearizable {
            request, conflicts, ..
        } = verdict
        else {
            panic!("seed {seed}: {verdict:?}");
        };
        assert_eq!((request, conflicts), (stale, vec![stale - 2, stale - 1]));
    }
}

#[test]
fn a_history_has_no_maximum_length() {
    let calls = bursts(Choice::seed(0), 20_000, read_or_write(500));
    assert_eq!(history(&calls).check(), Verdict::Linearizable);
}

#[test]
fn unanswered_increments_are_interchangeable() {
    let mut history = History::new(Object::default());
    for _ in 0..100 {
        history.request(0, Operation::Add(1));
    }
    for (at, count, is_possible) in [(1, 40, true), (3, 70, true), (5, 69, false)] {
        let read = history.request(at, Operation::Get);
        history.reply(at + 1, read, count);
        let verdict = history.check();
        assert_ne!(verdict, Verdict::Undecided);
        assert_eq!(verdict == Verdict::Linearizable, is_possible);
    }
}

#[test]
fn a_search_that_exceeds_its_budget_is_undecided() {
    let mut history = History::new(Object::default());
    for item in 1..=6 {
        history.request(0, Operation::Push(item));
    }
    let pop = history.request(1, Operation::Pop);
    history.reply(2, pop, 7);
    assert_eq!(history.check_within(10_000), Verdict::Undecided);
    assert!(matches!(history.check(), Verdict::NotLinearizable { .. }));
}

#[test]
fn a_reply_cannot_precede_its_request() {
    let mut history = History::new(Object::default());
    let read = history.request(5, Operation::Get);
    history.reply(4, read, 0);
    assert!(matches!(history.check(), Verdict::NotLinearizable { .. }));
}

/// Its state is a digest of all writes, so only one order of them explains a read.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Digest(u64);

impl Model for Digest {
    type Operation = Option<u64>;
    type Output = u64;

    fn apply(&mut self, write: &Option<u64>) -> u64 {
        if let Some(number) = write {
            self.0 = self.0.wrapping_mul(1_000_003).wrapping_add(*number);
        }
        self.0
    }
}

#[test]
fn unanswered_writes_are_cheap_to_place_if_few_are_out_of_order() {
    for order in [vec![17, 9], (1..=20).collect(), (8..=15).collect()] {
        let mut history = History::new(Digest(0));
        for number in 1..=20 {
            history.request(number, Some(number));
        }
        let mut state = Digest(0);
        for number in order {
            state.apply(&Some(number));
        }
        let read = history.request(30, None);
        history.reply(31, read, state.0);
        assert_eq!(history.check_within(2_000_000), Verdict::Linearizable);
    }
}
