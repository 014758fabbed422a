//! The linearizability checker decides histories whose replies carry versions, even if many
//! outcomes are unknown, and agrees with stateright's.

use chatroom_sim::linearizability::{History, Model, Verdict};
use chatroom_sim::random::Choice;
use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Register {
    value: u64,
    version: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Operation {
    Get,
    Set(u64),
    /// Its reply shows no version.
    QuietSet(u64),
    /// Raises the version only if the value changes, and so sometimes looks like a read.
    Ensure(u64),
    /// Writes the second number if the first is the version.
    Cas(u64, u64),
    Increment,
}

impl Model for Register {
    type Operation = Operation;
    type Output = Option<Self>;

    fn apply(&mut self, operation: &Operation) -> Option<Self> {
        self.value = match *operation {
            Operation::Get => return Some(*self),
            Operation::Ensure(new) if new == self.value => return None,
            Operation::Cas(version, _) if version != self.version => return None,
            Operation::Set(new) | Operation::QuietSet(new) => new,
            Operation::Ensure(new) | Operation::Cas(_, new) => new,
            Operation::Increment => self.value + 1,
        };
        self.version += 1;
        let is_quiet = matches!(operation, Operation::QuietSet(_) | Operation::Ensure(_));
        (!is_quiet).then_some(*self)
    }
}

impl SequentialSpec for Register {
    type Op = Operation;
    type Ret = Option<Self>;

    fn invoke(&mut self, operation: &Operation) -> Option<Self> {
        self.apply(operation)
    }
}

/// Each request comes from a client of its own, which has the request's number.
#[derive(Debug)]
enum Event {
    Request(Operation),
    Reply(usize, Option<Register>),
}

/// Runs a correct server. Of 1,000 requests, `unknown` get no reply, and may take effect much later
/// or never. `draw` gets a unique value and the current version.
fn run(
    choice: Choice,
    count: usize,
    unknown: u32,
    draw: impl Fn(Choice, u64, u64) -> Operation,
) -> Vec<Event> {
    let mut register = Register::default();
    let mut agenda = Vec::new();
    for request in 0..count {
        let choice = choice.at(request as u64);
        let sent = 10 * request as u64;
        let is_unknown = choice.on("unknown").chance(unknown);
        let is_late = is_unknown && choice.on("late").chance(200);
        let moment = sent + choice.on("moment").below(if is_late { 300 } else { 30 });
        agenda.push((sent, 0, request));
        if !is_unknown || choice.on("kept").chance(600) {
            agenda.push((moment, 1, request));
        }
        if !is_unknown {
            agenda.push((moment + choice.on("delay").below(30), 2, request));
        }
    }
    agenda.sort_unstable();
    let mut operations = Vec::new();
    let mut outputs = vec![None; count];
    let mut events = Vec::new();
    for (time, phase, request) in agenda {
        match phase {
            0 => {
                let choice = choice.on("operation").at(time);
                operations.push(draw(choice, request as u64 + 1, register.version));
                events.push(Event::Request(operations[request]));
            }
            1 => outputs[request] = register.apply(&operations[request]),
            _ => events.push(Event::Reply(request, outputs[request])),
        }
    }
    events
}

fn check(events: &[Event]) -> Verdict {
    let mut history = History::new(Register::default());
    for (at, event) in (0..).zip(events) {
        match *event {
            Event::Request(operation) => _ = history.request(at, operation),
            Event::Reply(request, output) => history.reply(at, request, output),
        }
    }
    history.check()
}

fn stateright_accepts(events: &[Event]) -> bool {
    let mut tester = LinearizabilityTester::new(Register::default());
    let mut clients = 0..;
    for event in events {
        let recorded = match *event {
            Event::Request(operation) => tester.on_invoke(clients.next().unwrap(), operation),
            Event::Reply(client, output) => tester.on_return(client, output),
        };
        recorded.expect("each client has one request");
    }
    tester.is_consistent()
}

/// The states that replies show, in the order of the replies.
fn shown(events: &mut [Event]) -> impl Iterator<Item = &mut Register> {
    events.iter_mut().filter_map(|event| match event {
        Event::Request(_) => None,
        Event::Reply(_, output) => output.as_mut(),
    })
}

fn pick(choice: Choice, operations: &[Operation]) -> Operation {
    *choice.pick(operations).unwrap()
}

#[test]
fn short_histories_agree_with_stateright() {
    use Operation::{Cas, Ensure, Get, Increment, QuietSet, Set};
    let mut counts = [0; 2];
    for seed in 0..600 {
        let choice = Choice::seed(seed);
        let unknown = [200, 700][seed as usize % 2];
        let mut events = run(choice, 8, unknown, |choice, new, version| match seed % 3 {
            0 => pick(choice, &[Get, Set(new), Set(new), QuietSet(new)]),
            1 => pick(choice, &[Get, Set(new), Cas(version, new), Increment]),
            _ => pick(choice, &[Get, Ensure(new % 2), QuietSet(new % 3)]),
        });
        if let Some(last) = shown(&mut events).last() {
            match choice.on("altered").below(3) {
                0 => last.version = choice.on("version").below(8),
                1 => last.value = choice.on("value").below(8),
                _ => {}
            }
        }
        let ours = check(&events);
        let theirs = stateright_accepts(&events);
        assert_ne!(ours, Verdict::Undecided, "{events:?}");
        assert_eq!(ours == Verdict::Linearizable, theirs, "{events:?}");
        counts[usize::from(theirs)] += 1;
    }
    assert!(counts.iter().all(|count| *count > 100), "{counts:?}");
}

/// Stateright tries every order of the unknown outcomes, which is too slow for these histories.
#[test]
fn histories_with_many_unknown_outcomes_are_decided() {
    use Operation::{Cas, Get, Increment, QuietSet, Set};
    for seed in 0..10 {
        let draw = |choice, new, version| match seed % 5 {
            0 => pick(choice, &[Get, Set(new), Set(new)]),
            1 => pick(choice, &[Get, QuietSet(new)]),
            2 => pick(choice, &[Get, Cas(version, new)]),
            3 => pick(choice, &[Get, Set(new), Cas(version, new)]),
            _ => pick(choice, &[Get, Increment]),
        };
        let events = run(Choice::seed(seed), 200, 400, draw);
        assert_eq!(check(&events), Verdict::Linearizable, "seed {seed}");

        let mut events = run(Choice::seed(seed), 40, 500, draw);
        shown(&mut events).last().unwrap().version = 0;
        let verdict = check(&events);
        let is_refuted = matches!(verdict, Verdict::NotLinearizable { .. });
        assert!(is_refuted, "seed {seed}: {verdict:?}");
    }
}

#[test]
fn an_unanswered_write_takes_effect_at_most_once() {
    // Each read is a value and a version.
    for (reads, is_possible) in [
        (&[(1, 12)][..], true),
        (&[(20, 5), (2, 9), (1, 20)], true),
        (&[(20, 5), (2, 21)], false),
        (&[(1, 5), (2, 9), (1, 12)], false),
        (&[(1, 9), (2, 9)], false),
    ] {
        let mut events = Vec::new();
        for value in 1..=20 {
            events.extend([Operation::Set(value), Operation::Get].map(Event::Request));
        }
        for (request, &(value, version)) in (40..).zip(reads) {
            events.push(Event::Request(Operation::Get));
            events.push(Event::Reply(request, Some(Register { value, version })));
        }
        let verdict = check(&events);
        assert_ne!(verdict, Verdict::Undecided, "{reads:?}");
        assert_eq!(verdict == Verdict::Linearizable, is_possible, "{reads:?}");
    }
}
