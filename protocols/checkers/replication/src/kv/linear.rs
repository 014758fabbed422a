//! The sequential model of one key, for [`chatroom_sim::linearizability`]. The checkers of chain
//! replication and of agents use it too.

use super::LINEARIZABLE;
use chatroom_sim::linearizability::{self, History, Model, UNDECIDED};
use chatroom_sim::observer::Violation;
use chatroom_sim::sometimes::Sometimes;

/// An operation on a key, which is a function of the key's value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Operation {
    /// Returns the value.
    Get,
    /// Sets the value.
    Put(String),
    /// Sets the second value if the key has the first; `None` stands for no value.
    Cas(Option<String>, String),
    /// Removes the value.
    Delete,
}

/// Parses a client's line into a key and an operation on it; returns `None` for any other line.
#[must_use]
pub fn parse_operation(line: &str) -> Option<(&str, Operation)> {
    let mut words = line.split(' ');
    let word = words.next()?;
    let key = words.next()?;
    let mut value = || words.next().map(str::to_owned);
    let operation = match word {
        "get" => Operation::Get,
        "put" => Operation::Put(value()?),
        "cas" => Operation::Cas(value().filter(|old| old != "-"), value()?),
        "delete" => Operation::Delete,
        _ => return None,
    };
    Some((key, operation))
}

/// An operation with its result. It took effect at one moment between its call and its return. One
/// that has not returned may also take effect later, or never.
#[derive(Clone, Debug)]
pub struct Call {
    /// The operation.
    pub operation: Operation,
    /// The time of the call. Times are increasing numbers, of a clock or of events.
    pub called: u64,
    /// The time of the return, and the answer.
    pub returned: Option<(u64, String)>,
}

impl Call {
    /// Creates a call that was made at the time `called`, and has no reply yet.
    #[must_use]
    pub const fn unanswered(operation: Operation, called: u64) -> Self {
        Self {
            operation,
            called,
            returned: None,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Register(Option<String>);

impl Model for Register {
    type Operation = Operation;
    type Output = String;

    fn apply(&mut self, operation: &Operation) -> String {
        match (operation, &self.0) {
            (Operation::Get, Some(value)) => return format!("value {value}"),
            (Operation::Get | Operation::Delete, None) => return "none".into(),
            (Operation::Cas(old, _), value) if old != value => return "differs".into(),
            (Operation::Put(new) | Operation::Cas(_, new), _) => self.0 = Some(new.clone()),
            (Operation::Delete, Some(_)) => self.0 = None,
        }
        "ok".into()
    }
}

fn check(calls: &[Call]) -> linearizability::Verdict {
    let mut history = History::new(Register(None));
    for call in calls {
        let request = history.request(call.called, call.operation.clone());
        if let Some((at, answer)) = &call.returned {
            history.reply(*at, request, answer.clone());
        }
    }
    history.check()
}

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// There is an order that explains every answer.
    Linearizable,
    /// No order of the operations explains every answer.
    NotLinearizable,
    /// The search exceeded its budget.
    Unknown,
}

/// Searches for an order of the operations on one key that explains every answer. The key has no
/// value at first.
#[must_use]
pub fn check_linearizable(ops: &[Call]) -> Verdict {
    match check(ops) {
        linearizability::Verdict::Linearizable => Verdict::Linearizable,
        linearizability::Verdict::NotLinearizable { .. } => Verdict::NotLinearizable,
        linearizability::Verdict::Undecided => Verdict::Unknown,
    }
}

/// Checks the calls on one key, whose times are the steps of a run. Returns false, and counts the
/// key, if the search was undecided.
pub fn check_key(key: &str, calls: &[Call], sometimes: &mut Sometimes) -> Result<bool, Violation> {
    let involved: Vec<_> = match check(calls) {
        linearizability::Verdict::Linearizable => return Ok(true),
        linearizability::Verdict::Undecided => {
            sometimes.hit(UNDECIDED);
            return Ok(false);
        }
        linearizability::Verdict::NotLinearizable {
            request, conflicts, ..
        } => conflicts.into_iter().chain([request]).collect(),
    };
    let mut events = Vec::new();
    let mut answers = Vec::new();
    for call in involved.into_iter().map(|index| &calls[index]) {
        if let Some((at, answer)) = &call.returned {
            events.extend([call.called, *at]);
            answers.push(format!(
                "{}-{at} {:?}: {answer}",
                call.called, call.operation
            ));
        }
    }
    events.sort_unstable();
    events.dedup();
    Err(Violation {
        property: LINEARIZABLE,
        text: format!(
            "no order explains the answers about {key}: {}",
            answers.join("; ")
        ),
        events,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(operation: Operation, called: u64, returned: Option<(u64, &str)>) -> Call {
        let returned = returned.map(|(at, answer)| (at, answer.to_owned()));
        Call {
            operation,
            called,
            returned,
        }
    }

    fn put(value: &str, called: u64, returned: Option<u64>) -> Call {
        op(
            Operation::Put(value.to_owned()),
            called,
            returned.map(|at| (at, "ok")),
        )
    }

    #[test]
    fn stale_reads_are_not_linearizable() {
        let writes = [put("1", 0, Some(1)), put("2", 2, Some(5))];
        let read = |answer, called| {
            [
                &writes[..],
                &[op(Operation::Get, called, Some((9, answer)))],
            ]
            .concat()
        };
        assert_eq!(
            check_linearizable(&read("value 2", 6)),
            Verdict::Linearizable
        );
        assert_eq!(
            check_linearizable(&read("value 1", 4)),
            Verdict::Linearizable,
            "at the same time"
        );
        assert_eq!(
            check_linearizable(&read("value 1", 6)),
            Verdict::NotLinearizable,
            "later"
        );
        assert_eq!(check_linearizable(&read("none", 0)), Verdict::Linearizable);
        assert_eq!(
            check_linearizable(&read("none", 2)),
            Verdict::NotLinearizable
        );
    }

    #[test]
    fn many_concurrent_writes_are_judged() {
        for last in 0..40 {
            let writes = (0..40).map(|i| put(&i.to_string(), i, Some(100 + i)));
            let read = op(Operation::Get, 200, Some((201, &format!("value {last}"))));
            let calls: Vec<_> = writes.chain([read]).collect();
            assert_eq!(check_linearizable(&calls), Verdict::Linearizable, "{last}");
        }
    }

    #[test]
    fn unanswered_operation_takes_effect_at_most_once() {
        let lost = put("1", 0, None);
        let get = |answer, at| op(Operation::Get, at, Some((at, answer)));
        assert_eq!(
            check_linearizable(&[lost.clone(), get("none", 5), get("value 1", 7)]),
            Verdict::Linearizable
        );
        assert_eq!(
            check_linearizable(&[lost.clone(), get("value 1", 5), get("none", 7)]),
            Verdict::NotLinearizable
        );
        let cas = |at, answer| {
            op(
                Operation::Cas(Some("1".into()), "2".into()),
                at,
                Some((at, answer)),
            )
        };
        let twice = [lost, cas(3, "ok"), cas(5, "ok")];
        assert_eq!(
            check_linearizable(&twice),
            Verdict::NotLinearizable,
            "the put would count twice"
        );
        assert_eq!(
            check_linearizable(&[op(Operation::Delete, 0, Some((1, "ok")))]),
            Verdict::NotLinearizable
        );
    }
}
