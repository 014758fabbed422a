//! Everyday changes of lists whose elements have a field that the code does not know.

use crate::fixture::assert_contains;
use chatroom_entity::testing::Harness;
use chatroom_entity::{Context, Entity, Reply, Result, Value, json, reply};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Instant;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Entry {
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<String>,
    at: u32,
    n: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    price: Option<Money>,
}

#[derive(Serialize, Deserialize)]
struct Money {
    currency: String,
    cents: u32,
}

#[derive(Default, Serialize, Deserialize)]
struct Log {
    entries: Vec<Entry>,
    done: Vec<Entry>,
    days: BTreeMap<u32, Entry>,
    current: Entry,
}

#[derive(Serialize, Deserialize)]
enum Call {
    /// Drops as many of the oldest entries as it appends.
    Append {
        entries: Vec<Entry>,
    },
    /// The same for a list that has the newest entry first.
    Prepend {
        entry: Entry,
    },
    /// Drops the oldest day, and replaces the current entry.
    Turn {
        day: Entry,
        current: Entry,
    },
    /// The first two entries swap their `n`, and their places.
    Overtake,
    /// Adds 1 to each `n`.
    Count,
    Requeue,
    Finish,
    Touch {
        every: usize,
    },
}

impl Entity for Log {
    const NAME: &str = "Log";
    type Call = Call;

    fn handle(&mut self, _: &mut Context<Self>, call: Call) -> Result<Reply> {
        match call {
            Call::Append { entries } => {
                self.entries.drain(..entries.len());
                self.entries.extend(entries);
            }
            Call::Prepend { entry } => {
                self.entries.pop();
                self.entries.insert(0, entry);
            }
            Call::Turn { day, current } => {
                self.days.pop_first();
                self.days.insert(day.at, day);
                self.current = current;
            }
            Call::Overtake => {
                (self.entries[0].n, self.entries[1].n) = (self.entries[1].n, self.entries[0].n);
                self.entries.swap(0, 1);
            }
            Call::Count => self.entries.iter_mut().for_each(|entry| entry.n += 1),
            Call::Requeue => {
                self.entries[0].n += 100;
                self.entries.rotate_left(1);
            }
            Call::Finish => {
                self.entries[0].n += 100;
                self.done.push(self.entries.remove(0));
            }
            Call::Touch { every } => {
                for entry in self.entries.iter_mut().step_by(every) {
                    entry.at += 100_000;
                    entry.n += 100_000;
                }
            }
        }
        reply(())
    }
}

/// The known part of an entry.
type Form = fn(u32) -> Value;

const NUMBERS: Form = |at| json!({"at": at, "n": at});
const SIGNED: Form = |at| json!({"by": "ann", "at": at, "n": at});
const NAMED: Form = |at| json!({"by": format!("{at}"), "at": at, "n": at});

const PRICED: Form =
    |id| json!({"id": id, "at": id, "n": id, "price": {"currency": "EUR", "cents": id}});

fn stored(form: Form, at: u32) -> Value {
    let mut entry = form(at);
    entry["x"] = at.into();
    entry
}

fn entry(known: Value) -> Entry {
    serde_json::from_value(known).unwrap()
}

fn run(entries: Vec<Value>, call: Call) -> Result<Value> {
    let mut log = Harness::<Log>::new("a").with_stored(json!({"entries": entries}));
    log.call(call)?;
    Ok(log.stored().unwrap()["entries"].take())
}

#[test]
fn a_bounded_log_drops_its_oldest_entry() -> Result<()> {
    for form in [NAMED, NUMBERS, SIGNED] {
        let old = [0, 1, 2].map(|at| stored(form, at));
        let entries = vec![entry(form(3))];
        let appended = run(old.to_vec(), Call::Append { entries })?;
        assert_eq!(appended, json!([old[1], old[2], form(3)]));
        let entry = entry(form(3));
        let prepended = run(old.to_vec(), Call::Prepend { entry })?;
        assert_eq!(prepended, json!([form(3), old[0], old[1]]));
    }
    Ok(())
}

#[test]
fn a_part_of_a_dropped_entry_is_not_mistaken_for_that_of_a_new_one() -> Result<()> {
    let mut old = [0, 1].map(PRICED);
    old.iter_mut().for_each(|old| old["price"]["x"] = 1.into());
    let entries = vec![entry(PRICED(2))];
    let appended = run(old.to_vec(), Call::Append { entries })?;
    assert_eq!(appended, json!([old[1], PRICED(2)]));

    let state = json!({"days": {"0": {"at": 0, "n": 0, "x": 1}}, "current": old[0]});
    let mut log = Harness::<Log>::new("a").with_stored(state);
    let day = json!({"at": 1, "n": 0});
    log.call(Call::Turn {
        day: entry(day.clone()),
        current: entry(PRICED(2)),
    })?;
    let state = log.stored().unwrap();
    assert_eq!(state["days"], json!({"1": day}));
    assert_eq!(state["current"], PRICED(2));
    Ok(())
}

#[test]
fn an_entry_that_is_changed_and_moved_is_not_taken_for_dropped() {
    for form in [NAMED, SIGNED, NUMBERS] {
        for call in [Call::Requeue, Call::Finish] {
            let old = [0, 1, 2].map(|at| stored(form, at));
            let refusal = run(old.to_vec(), call).unwrap_err();
            assert_contains(refusal, "entries.0.x: this code does not know");
        }
    }
}

#[test]
fn entries_that_swap_their_ranks_do_not_swap_their_unknown_fields() -> Result<()> {
    let old = |form| [0, 1, 2].map(|at| stored(form, at)).to_vec();
    for form in [NUMBERS, SIGNED] {
        let refusal = run(old(form), Call::Overtake).unwrap_err();
        assert_contains(refusal, "entries.0.x: this code does not know");
        let counted = run(old(form), Call::Count)?;
        assert!((0..3).all(|at| counted[at]["x"] == at), "{counted}");
    }
    Ok(())
}

#[test]
fn changing_thousands_of_entries_costs_about_as_much_as_changing_one() {
    const SIZE: u32 = 3000;
    let time = |form, call| {
        let old = (0..SIZE).map(|at| stored(form, at)).collect();
        let start = Instant::now();
        run(old, call).unwrap();
        start.elapsed()
    };
    let one = || Call::Touch { every: usize::MAX };
    let all = || Call::Touch { every: 1 };
    let half = || Call::Append {
        entries: (SIZE..SIZE + SIZE / 2).map(NAMED).map(entry).collect(),
    };
    let lacks_a_field: Form = |at| json!({"by": "ann", "at": at});
    let cases: [(Form, fn() -> Call); 3] = [(SIGNED, all), (NAMED, half), (lacks_a_field, one)];
    for (form, call) in cases {
        // A busy machine may slow down one attempt.
        let is_quick = |_| time(form, call()) < 4 * time(NAMED, one());
        assert!((0..3).any(is_quick), "{}", form(0));
    }
}
