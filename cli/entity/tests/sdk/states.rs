//! States that older or newer code has stored.

use crate::fixture::assert_contains;
use chatroom_entity::testing::Harness;
use chatroom_entity::{Context, Entity, Map, Reply, Result, Value, json, reply};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Serialize, Deserialize)]
struct Cart {
    #[serde(alias = "cost")]
    price: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<u32>,
    list: Vec<Line>,
    map: BTreeMap<String, Line>,
}

#[derive(Serialize, Deserialize)]
struct Line {
    #[serde(alias = "number")]
    count: u32,
}

impl Default for Cart {
    fn default() -> Self {
        Self {
            price: 1.0,
            limit: Some(9),
            list: Vec::new(),
            map: BTreeMap::new(),
        }
    }
}

#[derive(Serialize, Deserialize)]
enum Call {
    Divide { by: f64 },
    RemoveFirst,
    RemoveLimit,
}

impl Entity for Cart {
    const NAME: &str = "Cart";
    const VERSION: u32 = 3;
    type Call = Call;

    fn handle(&mut self, _: &mut Context<Self>, call: Call) -> Result<Reply> {
        match call {
            Call::Divide { by } => self.price /= by,
            Call::RemoveFirst => drop((self.list.remove(0), self.map.pop_first())),
            Call::RemoveLimit => self.limit = None,
        }
        reply(())
    }

    fn upgrade(state: &mut Map<String, Value>, version: u32) -> Result<()> {
        state["limit"] = json!(state["limit"].as_u64().unwrap() * 10 + u64::from(version));
        Ok(())
    }
}

fn after(call: Call, stored: Value) -> Result<Value> {
    let mut cart = Harness::<Cart>::new("ann").with_stored(stored);
    cart.call(call)?;
    Ok(cart.stored().unwrap())
}

#[test]
fn missing_fields_get_defaults_and_unknown_ones_stay() {
    let first = json!({"count": 1, "new": 1});
    let second = json!({"count": 2, "new": 2});
    let stored =
        json!({"$version": 3, "new": 0, "list": [first, second], "map": {"a": first, "b": second}});
    let expected = json!({
        "$version": 3, "new": 0, "list": [second], "map": {"b": second}, "price": 1.0, "limit": 9
    });
    assert_eq!(after(Call::RemoveFirst, stored), Ok(expected));
}

#[test]
fn a_field_is_renamed_by_an_alias() {
    let stored = json!({"$version": 3, "new": 0, "cost": 8, "list": [{"number": 1}]});
    let expected = json!({
        "$version": 3, "new": 0, "price": 4.0, "list": [{"count": 1}], "map": {}, "limit": 9
    });
    assert_eq!(after(Call::Divide { by: 2.0 }, stored), Ok(expected));
}

#[test]
fn each_upgrade_runs_once_and_in_order() -> Result<()> {
    let upgraded = after(Call::Divide { by: 1.0 }, json!({"limit": 7}))?;
    assert_eq!(upgraded["$version"], 3);
    assert_eq!(after(Call::Divide { by: 2.0 }, upgraded)?["limit"], 712);
    Ok(())
}

#[test]
fn a_panic_in_an_upgrade_keeps_the_call() {
    let error = after(Call::RemoveFirst, json!({})).unwrap_err();
    assert_contains(error, "retry: can't read the state: panic");
}

#[test]
fn what_would_be_misread_is_not_written() {
    for (call, reason) in [
        (Call::Divide { by: 0.0 }, "could not be read back: price"),
        (Call::Divide { by: f64::NAN }, "can't call Cart.Divide"),
        (Call::RemoveLimit, "leaves out `limit`"),
    ] {
        assert_contains(after(call, json!({"$version": 3})).unwrap_err(), reason);
    }
}
