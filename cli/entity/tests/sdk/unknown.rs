//! Code that does not know a stored field leaves the same data as code that does, or its call fails
//! and names the field.

use crate::fixture::{Worker, assert_contains};
use crate::round_trips::for_all;
use chatroom_entity::testing::Harness;
use chatroom_entity::{App, Context, Entity, LazyMap, Reply, Result, Value, json, reply};
use proptest::collection::vec;
use proptest::prelude::*;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

thread_local!(static IS_NEWER: Cell<bool> = const { Cell::new(false) });

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
struct Line {
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    #[serde(alias = "number")]
    count: u32,
    /// Only newer code knows it.
    #[serde(deserialize_with = "if_newer", skip_serializing_if = "Option::is_none")]
    discount: Option<u32>,
}

fn if_newer<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u32>, D::Error> {
    if IS_NEWER.get() {
        return Option::deserialize(from);
    }
    IgnoredAny::deserialize(from).map(|_| None)
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Payment {
    Card { line: Line },
    Cash,
}

#[derive(Debug, Serialize, Deserialize)]
enum Tier {
    #[serde(alias = "Free")]
    Basic,
    #[serde(other)]
    Other,
}

#[derive(Default, Serialize, Deserialize)]
struct Order {
    #[serde(alias = "rows")]
    lines: Vec<Line>,
    payments: Vec<Payment>,
    named: BTreeMap<String, Line>,
    gift: Option<Line>,
    set: BTreeSet<Line>,
    tiers: Vec<Tier>,
    items: LazyMap<Line>,
}

/// Each index is taken modulo the number of lines.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum Step {
    Push(Line),
    Replace(usize, Line),
    Remove(usize),
    Count(usize),
    Rename(usize),
    Rotate(usize),
    Pay(usize),
    Name(usize),
    Give(usize),
    Shelve(usize),
    CountItems,
    CountOthers,
    TakeItem,
    PutItem(Line),
    PayCash,
    AddToSet(Line),
}

#[derive(Serialize, Deserialize)]
enum Call {
    Run {
        steps: Vec<Step>,
    },
    Pay {
        payment: Payment,
        #[serde(default, skip_serializing)]
        _fax: Value,
    },
    Show,
}

impl Entity for Order {
    const NAME: &str = "Order";
    type Call = Call;

    fn handle(&mut self, _: &mut Context<Self>, call: Call) -> Result<Reply> {
        if let Call::Run { steps } = call {
            steps.into_iter().try_for_each(|step| self.take(step))?;
            return reply(());
        }
        reply(self)
    }
}

impl Order {
    fn take(&mut self, step: Step) -> Result<()> {
        let lines = &mut self.lines;
        let count = lines.len();
        let key = |line: &Line| format!("{:?}", (line.id, &line.name));
        match step {
            Step::Push(line) => lines.push(line),
            Step::AddToSet(line) => _ = self.set.insert(line),
            Step::PutItem(line) => self.items.insert("item", line)?,
            Step::PayCash => self.payments[0] = Payment::Cash,
            Step::TakeItem => {
                lines.extend(self.items.get("item")?);
                self.items.remove("item");
            }
            Step::CountItems => {
                for (key, mut line) in self.items.iter().collect::<Result<Vec<_>>>()? {
                    line.count += 100;
                    self.items.insert(&key, line)?;
                }
            }
            Step::CountOthers => {
                let others = self.named.values_mut().chain(&mut self.gift);
                others.for_each(|line| line.count += 100);
            }
            _ if count == 0 => {}
            Step::Replace(index, line) => lines[index % count] = line,
            Step::Remove(index) => _ = lines.remove(index % count),
            Step::Count(index) => lines[index % count].count += 100,
            Step::Rename(index) => lines[index % count].name = Some("renamed".into()),
            Step::Rotate(index) => lines.rotate_left(index % count),
            Step::Give(index) => _ = self.gift.get_or_insert_with(|| lines.remove(index % count)),
            Step::Pay(index) => {
                let line = lines.remove(index % count);
                self.payments.push(Payment::Card { line });
            }
            Step::Name(index) => {
                let line = lines.remove(index % count);
                self.named.insert(key(&line), line);
            }
            Step::Shelve(index) => {
                let line = lines.remove(index % count);
                self.items.insert(&key(&line), line)?;
            }
        }
        Ok(())
    }
}

fn run(stored: &Value, steps: &[Step], is_newer: bool) -> Result<Harness<Order>> {
    IS_NEWER.set(is_newer);
    let mut order = Harness::new("a").with_stored(stored.clone());
    let steps = steps.to_vec();
    order.call(Call::Run { steps })?;
    Ok(order)
}

/// Returns whether older code has succeeded, and has thus left what newer code would.
fn compare(stored: &Value, steps: &[Step]) -> bool {
    let [older, newer] = [false, true].map(|is_newer| {
        let mut order = run(stored, steps, is_newer)?;
        IS_NEWER.set(true);
        order.call(Call::Show)
    });
    match &older {
        Ok(_) => assert_eq!(older, newer),
        Err(error) => assert_contains(error, ".discount: this code does not know"),
    }
    older.is_ok()
}

fn line(number: u32, has_id: bool) -> Line {
    Line {
        id: has_id.then_some(number),
        name: Some(format!("line {number}")),
        count: number,
        discount: None,
    }
}

fn stored(lines: u32, has_id: bool) -> Value {
    let line = |number| Line {
        discount: Some(number),
        ..line(number, has_id)
    };
    json!({
        "lines": (0..lines).map(line).collect::<Vec<_>>(),
        "payments": [Payment::Card { line: line(10) }],
        "named": {"old": line(11)},
        "items": {"item": line(12)},
    })
}

/// Each new line differs from all others.
fn steps(has_id: bool, most: usize) -> impl Strategy<Value = Vec<Step>> {
    vec((0..12, 0..6_usize), 1..=most).prop_map(move |choices| {
        let step = |((kind, index), number)| match kind {
            0 => Step::Push(line(number, has_id)),
            1 => Step::Replace(index, line(number, has_id)),
            2 => Step::Remove(index),
            3 => Step::Count(index),
            4 => Step::Rotate(index),
            5 => Step::Pay(index),
            6 => Step::Name(index),
            7 => Step::Give(index),
            8 => Step::Shelve(index),
            9 => Step::CountItems,
            10 => Step::CountOthers,
            _ => Step::TakeItem,
        };
        choices.into_iter().zip(20..).map(step).collect()
    })
}

#[test]
fn a_value_with_an_id_is_followed_through_any_steps() {
    for_all((0..5_u32, steps(true, 6)), |(lines, steps)| {
        assert!(compare(&stored(lines, true), &steps));
    });
}

#[test]
fn a_value_without_an_id_is_followed_through_one_step() {
    for_all((0..5_u32, steps(false, 1)), |(lines, steps)| {
        assert!(compare(&stored(lines, false), &steps));
    });
}

#[test]
fn after_several_steps_it_is_followed_or_the_call_fails() {
    let successes = Cell::new(0);
    for_all((0..5_u32, steps(false, 4)), |(lines, steps)| {
        successes.update(|count| count + u32::from(compare(&stored(lines, false), &steps)));
    });
    assert!((400..500).contains(&successes.get()), "{successes:?}");
}

#[test]
fn equal_elements_are_not_mixed_up() {
    let step = prop_oneof![
        (0..5_usize).prop_map(Step::Count),
        (0..5_usize).prop_map(Step::Remove),
        (0..5_usize).prop_map(Step::Pay),
        Just(Step::Push(Line::default())),
    ];
    for_all((vec(0..3, 1..5), step), |(counts, step)| {
        let line = |(index, count)| json!({"count": count, "discount": index});
        let lines: Vec<_> = counts.into_iter().enumerate().map(line).collect();
        let may_fail = matches!(step, Step::Remove(_) | Step::Pay(_));
        assert!(compare(&json!({"lines": lines}), &[step]) || may_fail);
    });
}

#[test]
fn a_renamed_element_is_recognized_only_by_its_id() {
    assert!(compare(&stored(3, true), &[Step::Rename(1)]));
    assert!(!compare(&stored(3, false), &[Step::Rename(1)]));
}

#[test]
fn what_is_replaced_on_purpose_inherits_nothing() {
    let put = || Step::PutItem(line(20, false));
    assert!(compare(&stored(0, false), &[put()]));
    assert!(compare(&stored(0, false), &[Step::TakeItem, put()]));
    let paid = json!({"payments": [{"type": "Card", "line": {}, "expiry": 1}]});
    let order = run(&paid, &[Step::PayCash], false).unwrap();
    assert_eq!(
        order.stored().unwrap()["payments"],
        json!([{"type": "Cash"}])
    );
}

#[test]
fn aliases_and_sets_hide_no_unknown_field() {
    let line = |count, discount| json!({"number": count, "discount": discount});
    let stored = json!({"rows": [line(1, 5)], "set": [line(3, 6), line(2, 7)]});
    assert!(compare(
        &stored,
        &[Step::Count(0), Step::AddToSet(Line::default())]
    ));
    let twins = json!({"rows": [line(1, 5)], "set": [line(2, 6), line(2, 7)]});
    assert!(compare(&twins, &[Step::Count(0)]));
    assert!(run(&twins, &[Step::AddToSet(Line::default())], false).is_err());
}

#[test]
fn an_unknown_variant_stays() -> Result<()> {
    let stored = json!({"tiers": ["Gold", "Free"]});
    let order = run(&stored, &[Step::Push(Line::default())], false)?;
    assert_eq!(order.stored().unwrap()["tiers"], json!(["Gold", "Basic"]));
    Ok(())
}

#[test]
fn a_reply_shows_no_unknown_field() -> Result<()> {
    let shown = run(&stored(1, true), &[], false)?.call(Call::Show)?;
    assert_eq!(shown["items"], json!({"item": line(12, true)}));
    Ok(())
}

#[test]
fn neither_spelling_nor_a_tag_hides_a_field_from_a_worker() {
    if std::env::var_os("CHATROOM_WORKER").is_some() {
        App::new().entity::<Order>().run();
    }
    let test = "unknown::neither_spelling_nor_a_tag_hides_a_field_from_a_worker";
    let mut worker = Worker::spawn(test, "serve");
    while !worker.receive().starts_with("hello") {}
    let mut ask = |fields: &str| worker.ask(&format!("task|1|Order|a|id|0|0|{fields}"));
    let [compact, spaced] = [
        r#"{"lines":[{"count":1,"discount":2,"zone":3}]}"#,
        r#" { "lines" : [ { "zone" : 3, "d\u0069scount" : 2, "count" : 1 } ] }"#,
    ]
    .map(|state| {
        ask(&format!(
            r#"client|Run|{{"steps":[{{"Count":0}}]}}|{state}"#
        ))
    });
    assert_contains(&compact, r#"[{"count":101,"discount":2,"zone":3}]"#);
    assert_eq!(compact, spaced);
    assert_eq!(
        ask(r#"timer|Pay|{"payment":{"type":"Cash","tip":1}}"#),
        "again|1|Order.Pay: unknown field `payment.tip`"
    );
    let without_fax = ask(r#"timer|Pay|{"payment":{"type":"Cash"},"_fax":1}"#);
    assert_contains(without_fax, "done|1|return|ok|");
    worker.finish();
}
