//! A generated value comes back equal, or its writer gets an error that names the field.
//!
//! A [`Tree`] nests serde's features at random. The oracles are its `==`, which the SDK can't use,
//! and serde_json: what that reads back must not be refused.

use crate::fixture::assert_contains;
use chatroom_entity::testing::Harness;
use chatroom_entity::{Context, Entity, LazyMap, Reply, Result, Value, json, reply};
use proptest::collection::{btree_map, hash_set, vec};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use proptest::{option, sample};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use std::any::Any;
use std::cell::Cell;
use std::collections::{BTreeMap, BinaryHeap, HashMap, HashSet};
use std::time::SystemTime;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
enum Tree {
    #[default]
    Unit,
    Integer(i64),
    Single(f32),
    Double(Option<f64>),
    Text(String),
    Escaped(#[serde(deserialize_with = "escape")] String),
    Set(HashSet<u8>),
    Optional(Option<Option<Box<Tree>>>),
    List(Vec<Tree>),
    Tuple(char, Box<Tree>),
    Numbered(BTreeMap<i8, Tree>),
    Flattened(Box<Flattened>),
    Sparse(Box<Sparse>),
    Internal(Box<Internal>),
    Adjacent(Box<Adjacent>),
    Untagged(Box<Untagged>),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Flattened {
    #[serde(alias = "former")]
    before: u8,
    #[serde(flatten)]
    rest: BTreeMap<String, Tree>,
    after: u8,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Sparse {
    #[serde(skip_serializing_if = "Option::is_none")]
    only_child: Option<Tree>,
    #[serde(default = "nine", skip_serializing_if = "Option::is_none")]
    limit: Option<u8>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Internal {
    Struct { child: Tree },
    Map(BTreeMap<String, Tree>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", content = "value")]
enum Adjacent {
    Newtype(Tree),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Short { child: Tree },
    Long { child: Tree, more: u8 },
    Metres(Metres),
    Feet(Feet),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Metres(u8);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Feet(u8);

fn nine() -> Option<u8> {
    Some(9)
}

fn escape<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    Ok(String::deserialize(from)?.replace('&', "&amp;"))
}

fn names() -> impl Strategy<Value = String> {
    let special = &["$version", "before", "former", "after", "type", "items"][..];
    prop_oneof!["[a-c]", sample::select(special).prop_map(String::from)]
}

fn flattened(trees: BoxedStrategy<Tree>) -> impl Strategy<Value = Flattened> {
    btree_map(names(), trees, 0..3).prop_map(|rest| Flattened {
        rest,
        ..Flattened::default()
    })
}

fn trees() -> BoxedStrategy<Tree> {
    let untagged = |value| Tree::Untagged(Box::new(value));
    let internal = |value| Tree::Internal(Box::new(value));
    let leaves = prop_oneof![
        Just(Tree::Unit),
        any::<i64>().prop_map(Tree::Integer),
        proptest::num::f32::ANY.prop_map(Tree::Single),
        option::of(proptest::num::f64::ANY).prop_map(Tree::Double),
        vec(any::<char>(), 0..4).prop_map(|text| Tree::Text(text.into_iter().collect())),
        "[Q&A]".prop_map(Tree::Escaped),
        hash_set(any::<u8>(), 0..4).prop_map(Tree::Set),
        Just(untagged(Untagged::Metres(Metres(1)))),
        Just(untagged(Untagged::Feet(Feet(1)))),
    ];
    let trees = leaves.prop_recursive(3, 12, 2, move |child| {
        let child = || child.clone();
        prop_oneof![
            option::of(option::of(child().prop_map(Box::new))).prop_map(Tree::Optional),
            vec(child(), 0..3).prop_map(Tree::List),
            child().prop_map(|child| Tree::Tuple('\t', child.into())),
            btree_map(any::<i8>(), child(), 0..3).prop_map(Tree::Numbered),
            flattened(child()).prop_map(|value| Tree::Flattened(value.into())),
            (option::of(child()), any::<bool>()).prop_map(move |(only_child, has_limit)| {
                let limit = has_limit.then_some(1);
                Tree::Sparse(Sparse { only_child, limit }.into())
            }),
            child().prop_map(move |child| internal(Internal::Struct { child })),
            btree_map(names(), child(), 0..3).prop_map(move |map| internal(Internal::Map(map))),
            child().prop_map(|child| Tree::Adjacent(Adjacent::Newtype(child).into())),
            child().prop_map(move |child| untagged(Untagged::Short { child })),
            child().prop_map(move |child| untagged(Untagged::Long { child, more: 1 })),
        ]
    });
    trees.boxed()
}

#[derive(Default, Serialize, Deserialize)]
struct Holder<T> {
    #[serde(flatten)]
    fields: T,
    items: LazyMap<Held>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Held {
    held: Tree,
}

#[derive(Serialize, Deserialize)]
enum Call {
    Run,
    Receive(Held),
}

type Handler<T> = Box<dyn FnOnce(&mut Holder<T>, &mut Context<Holder<T>>) -> Result<Reply>>;

thread_local! {
    /// Brings a value into a handler without JSON.
    static HANDLER: Cell<Option<Box<dyn Any>>> = const { Cell::new(None) };
}

impl<T: Default + Serialize + DeserializeOwned + 'static> Entity for Holder<T> {
    const NAME: &'static str = "Holder";
    type Call = Call;

    fn handle(&mut self, ctx: &mut Context<Self>, _: Call) -> Result<Reply> {
        HANDLER.take().unwrap().downcast::<Handler<T>>().unwrap()(self, ctx)
    }
}

fn run<T: Default + Serialize + DeserializeOwned + 'static>(
    holder: &mut Harness<Holder<T>>,
    handler: impl FnOnce(&mut Holder<T>, &mut Context<Holder<T>>) -> Result<Reply> + 'static,
) -> Result<Value> {
    HANDLER.set(Some(Box::new(Box::new(handler) as Handler<T>)));
    holder.call(Call::Run)
}

fn change<T: Default + Serialize + DeserializeOwned + 'static>(
    holder: &mut Harness<Holder<T>>,
    change: impl FnOnce(&mut T) + 'static,
) -> Result<Value> {
    run(holder, |holder, _| {
        change(&mut holder.fields);
        reply(())
    })
}

pub(crate) fn for_all<S: Strategy>(values: S, check: impl Fn(S::Value)) {
    let config = Config {
        cases: 500,
        failure_persistence: None,
        ..Config::default()
    };
    let random = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let result = TestRunner::new_with_rng(config, random).run(&values, |value| {
        check(value);
        Ok(())
    });
    result.unwrap();
}

fn survives_serde_json(value: &Held) -> bool {
    let holder = Holder {
        fields: value,
        items: LazyMap::default(),
    };
    let text = serde_json::to_string(&holder).unwrap();
    serde_json::from_str(&text).is_ok_and(|read: Holder<Held>| read.fields == *value)
}

fn check_trip(trees: BoxedStrategy<Tree>, trip: fn(Held) -> Result<Held>) {
    for_all(trees.prop_map(|held| Held { held }), |written| {
        match trip(written.clone()) {
            Ok(read) => assert_eq!(read, written),
            Err(error) => {
                assert!(!survives_serde_json(&written), "{error}");
                assert!(error.reason().contains("held"), "{error}");
            }
        }
    });
}

#[test]
fn a_state_comes_back() {
    check_trip(trees(), |value| {
        // One change of this is not visible in JSON.
        let before = json!({"held": {"Untagged": 1}});
        let mut holder = Harness::<Holder<Held>>::new("a").with_stored(before);
        change(&mut holder, |fields| *fields = value)?;
        Ok(holder.state().fields)
    });
}

#[test]
fn an_item_comes_back() {
    check_trip(trees(), |value| {
        let mut holder = Harness::<Holder<Held>>::new("a");
        run(&mut holder, |holder, _| {
            holder.items.insert("a", value).and_then(reply)
        })?;
        Ok(holder.state().items.get("a").unwrap().unwrap())
    });
}

#[test]
fn an_argument_arrives() {
    check_trip(trees(), |value| {
        let mut holder = Harness::<Holder<Held>>::new("a");
        run(&mut holder, |_, ctx| {
            ctx.send::<Holder<Held>>("b", Call::Receive(value));
            reply(())
        })?;
        let Some((_, Call::Receive(value))) = holder.take_sends::<Holder<Held>>().pop() else {
            panic!("expected a send");
        };
        Ok(value)
    });
}

#[test]
fn a_flattened_key_takes_no_other_fields_place() {
    for_all(flattened(Just(Tree::Unit).boxed()), |written| {
        let mut holder = Harness::new("a");
        let value = written.clone();
        match change(&mut holder, |fields| *fields = value) {
            Ok(_) => assert_eq!(holder.state().fields, written),
            Err(error) => {
                let mut taken = written.rest.keys().filter(|name| name.len() > 1);
                let is_named = |name: &String| {
                    let reason = error.reason();
                    reason.contains(name) || name == "former" && reason.contains("before")
                };
                assert!(taken.any(is_named), "{error}");
            }
        }
    });
}

#[test]
fn others_see_an_f32_as_it_was_typed() {
    for_all(-99_999..99_999, |cents: i32| {
        let price = cents as f32 / 100.0;
        let mut holder = Harness::<Holder<Held>>::new("a");
        let replied = run(&mut holder, move |holder, ctx| {
            holder.fields.held = Tree::Single(price);
            ctx.publish(price);
            reply(price)
        });
        let typed = json!(f64::from(cents) / 100.0);
        assert_eq!(replied.unwrap(), typed);
        assert_eq!(holder.stored().unwrap()["held"]["Single"], typed);
        assert_eq!(holder.take_events(), [typed]);
    });
}

/// Reading may change each of its fields.
#[derive(Default, Serialize, Deserialize)]
struct Normalized {
    #[serde(deserialize_with = "lowercase")]
    scores: BTreeMap<String, u8>,
    #[serde(skip_deserializing)]
    cache: u8,
    heap: BinaryHeap<u8>,
    #[serde(deserialize_with = "escape")]
    title: String,
    prices: Vec<Held>,
}

fn lowercase<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<String, u8>, D::Error> {
    let scores = BTreeMap::<String, u8>::deserialize(from)?.into_iter();
    Ok(scores
        .map(|(name, score)| (name.to_lowercase(), score))
        .collect())
}

#[test]
fn what_reading_would_change_is_refused_unless_it_is_stored_already() -> Result<()> {
    let prices = |price: f64| json!([{"held": {"Single": price}, "unknown": 1}]);
    let stored = json!({"title": "Q&A", "scores": {"Ann": 1}, "prices": prices(19.99_f32.into())});
    let mut holder = Harness::<Holder<Normalized>>::new("a").with_stored(stored);
    let refused = change(&mut holder, |fields| {
        _ = fields.scores.insert("Bob".into(), 1)
    });
    assert_contains(
        refused.unwrap_err(),
        "scores.Bob: it is read as another value",
    );
    let refused = change(&mut holder, |fields| fields.cache = 1);
    assert_contains(refused.unwrap_err(), "cache: it is read as another value");
    change(&mut holder, |fields| {
        assert_eq!(fields.scores.remove("ann"), Some(1));
        fields.heap.extend(0..9);
    })?;
    let stored = holder.stored().unwrap();
    assert_eq!(stored["scores"], json!({}));
    assert_eq!(stored["title"], "Q&A");
    assert_eq!(stored["prices"], prices(19.99));
    Ok(())
}

/// Stores a value below a state's top level.
fn store<T: Serialize + DeserializeOwned + 'static>(value: T) -> Result<Value> {
    let mut holder = Harness::<Holder<BTreeMap<String, T>>>::new("a");
    change(&mut holder, |fields| {
        fields.insert("held".into(), value);
    })
}

#[test]
fn a_conversion_may_round_only_in_the_last_bits() {
    #[derive(Serialize, Deserialize)]
    struct Price(#[serde(deserialize_with = "truncate")] f64);

    fn truncate<'de, D: Deserializer<'de>>(from: D) -> Result<f64, D::Error> {
        Ok((f64::deserialize(from)? * 100.0).trunc() / 100.0)
    }

    store(Price(0.1 + 0.2)).unwrap();
    assert_contains(store(Price(0.29)).unwrap_err(), "held: it is read as");
}

#[test]
fn leaving_a_field_alone_does_not_become_clearing_it() {
    #[derive(Serialize, Deserialize)]
    struct Patch(#[serde(deserialize_with = "present")] Option<Option<u8>>);

    fn present<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Option<u8>>, D::Error> {
        Option::deserialize(from).map(Some)
    }

    store(Patch(Some(None))).unwrap();
    assert_contains(store(Patch(None)).unwrap_err(), "held: ");
}

#[test]
fn only_a_clients_arguments_may_be_changed_by_reading() {
    let mut holder = Harness::<Holder<Held>>::new("a");
    HANDLER.set(Some(Box::new(
        Box::new(|_: &mut _, _: &mut Context<_>| reply(())) as Handler<Held>,
    )));
    let held = Tree::Escaped("&".into());
    holder.call(Call::Receive(Held { held })).unwrap();
}

#[test]
fn a_value_may_differ_with_each_reading() -> Result<()> {
    #[derive(Serialize, Deserialize)]
    struct Varying {
        #[serde(skip_deserializing, default = "SystemTime::now")]
        loaded: SystemTime,
        #[serde(rename(serialize = "Tags"), alias = "Tags")]
        tags: HashMap<String, HashSet<u8>>,
    }

    let loaded = SystemTime::UNIX_EPOCH;
    let tags = (0..9)
        .map(|key| (format!("{key}"), (0..key).collect()))
        .collect();
    store(Varying { loaded, tags }).map(drop)
}
