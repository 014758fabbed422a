//! The commands of clients and the answers to them, checked key by key.

use super::client::Outcome;
use super::writes::Writes;
use chatroom_replication_checker::kv::{
    Call, Operation, Verdict, check_linearizable, parse_operation,
};
use fastrand::Rng;
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of keys in use at one time.
const KEYS: usize = 8;
/// The number of operations after which a key is replaced, so that the checker stays fast.
const LENGTH: usize = 60;

#[derive(Debug, Default)]
struct Key {
    ops: Vec<Call>,
    /// The number of operations that were neither answered nor given up.
    open: usize,
    /// A recent value of the key.
    value: Option<String>,
}

/// The id of an operation in progress: its key, and its index there.
pub(super) type OperationId = (u64, usize);

#[derive(Debug, Default)]
pub(super) struct History {
    keys: BTreeMap<u64, Key>,
    /// The keys in use.
    current: [u64; KEYS],
    /// Incremented at every call and return, as a clock shared by all clients.
    moment: u64,
    last: u64,
    pub(super) answered: u64,
    pub(super) unanswered: u64,
    pub(super) refused: u64,
    pub(super) longest: Duration,
    pub(super) writes: Writes,
    pub(super) judged: u64,
    pub(super) unjudged: u64,
    pub(super) violations: Vec<String>,
}

impl History {
    fn now(&mut self) -> u64 {
        self.moment += 1;
        self.moment
    }

    /// Begins a random operation, and returns the line that the client must send.
    pub(super) fn call(&mut self, rng: &mut Rng) -> (OperationId, String) {
        let slot = rng.usize(..KEYS);
        let full = |key: &Key| key.ops.len() >= LENGTH;
        if self.keys.get(&self.current[slot]).is_none_or(full) {
            self.last += 1;
            let before = std::mem::replace(&mut self.current[slot], self.last);
            self.keys.insert(self.last, Key::default());
            self.check_if_complete(before);
        }
        let number = self.current[slot];
        let called = self.now();
        let key = self.keys.entry(number).or_default();
        let name = format!("k{number}");
        let new = format!("v{called}");
        let line = match rng.u32(..10) {
            0..4 => format!("get {name}"),
            4..7 => format!("put {name} {new}"),
            7..9 => {
                let old = key.value.as_deref().unwrap_or("-");
                format!("cas {name} {old} {new}")
            }
            _ => format!("delete {name}"),
        };
        let operation = parse_operation(&line).map_or(Operation::Get, |(_, operation)| operation);
        key.open += 1;
        key.ops.push(Call {
            operation,
            called,
            returned: None,
        });
        ((number, key.ops.len() - 1), line)
    }

    /// Ends an operation.
    pub(super) fn end(&mut self, (number, index): OperationId, outcome: Outcome) {
        let now = self.now();
        let Some(key) = self.keys.get_mut(&number) else {
            return;
        };
        key.open -= 1;
        let op = &mut key.ops[index];
        if let Operation::Put(new) | Operation::Cas(_, new) = &op.operation {
            self.writes.end(new, &outcome);
        }
        match outcome {
            Outcome::Answered(answer) => {
                self.answered += 1;
                key.value = match (&op.operation, answer.strip_prefix("value ")) {
                    (Operation::Put(new) | Operation::Cas(_, new), _) if answer == "ok" => {
                        Some(new.clone())
                    }
                    (Operation::Get, Some(value)) => Some(value.into()),
                    _ => None,
                };
                op.returned = Some((now, answer));
            }
            Outcome::Uncertain => self.unanswered += 1,
            Outcome::NoEffect => {
                // An unanswered read constrains no order, so this removes the operation from the
                // check.
                op.operation = Operation::Get;
                self.refused += 1;
            }
        }
        self.check_if_complete(number);
    }

    fn check_if_complete(&mut self, number: u64) {
        let is_complete = |key: &Key| key.open == 0;
        if !self.current.contains(&number) && self.keys.get(&number).is_some_and(is_complete) {
            self.check(number);
        }
    }

    fn check(&mut self, number: u64) {
        let Some(key) = self.keys.remove(&number) else {
            return;
        };
        match check_linearizable(&key.ops) {
            Verdict::Linearizable => self.judged += 1,
            Verdict::Unknown => self.unjudged += 1,
            Verdict::NotLinearizable => {
                let operations = key.ops.iter().map(|op| match &op.returned {
                    Some((at, answer)) => {
                        format!("{}-{at} {:?}: {answer}", op.called, op.operation)
                    }
                    None => format!("{}- {:?}", op.called, op.operation),
                });
                let operations = operations.collect::<Vec<_>>().join("; ");
                let text = format!("the history of k{number} is not linearizable: {operations}");
                self.violations.push(text);
            }
        }
    }

    pub(super) fn finish(&mut self) {
        while let Some((number, _)) = self.keys.first_key_value() {
            self.check(*number);
        }
    }
}
