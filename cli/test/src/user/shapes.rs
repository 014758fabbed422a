//! Classifies entities by the *features* of their data, so that runs can include the rare ones.
//!
//! A feature is a hash of a place in the JSON and of something that code may treat differently: the
//! value is missing, null, empty, negative, one of a few words, and so on. What counts at a place
//! depends on what is usual there, which the [`Outline`] has learnt from some of the entities.

use chatroom_agents::backup::saved::{SavedEntities, SavedEntity, Waiter, Work};
use chatroom_entity_protocol::{Invocation, Origin, Outcome};
use chatroom_sim::random::Choice;
use serde_json::{Map, Number, Value};
use std::collections::{BTreeMap, BTreeSet};

/// From how many entities of each type the outline is learnt.
const STUDIED: usize = 5_000;
/// With more distinct values, a place holds no enumeration.
const MAX_VALUES: usize = 32;
/// With more distinct names, the names of an object's members are data.
const MAX_MEMBERS: usize = 48;
const MAX_DEPTH: usize = 8;
/// The punctuation of ASCII, and the six classes that [`classes`] names.
const CLASSES: usize = 38;
const ROOT: Choice = Choice::seed(0);

/// The features of one entity.
#[derive(Default)]
pub(super) struct Shape {
    features: BTreeSet<u64>,
    /// Features such as magnitudes, of which too many combinations exist.
    details: BTreeSet<u64>,
    /// The kinds of its pending work.
    activity: BTreeSet<u64>,
}

impl Shape {
    pub(super) fn add(&mut self, feature: Choice) {
        self.features.insert(feature.bits());
    }

    fn add_detail(&mut self, detail: Choice) {
        self.details.insert(detail.bits());
    }

    /// Adds how many items, bytes or the like there are at a place.
    fn add_size(&mut self, place: Choice, size: usize) {
        self.add(place.on("is empty").at((size == 0).into()));
        self.add_detail(place.on("size").at(magnitude(size as u64)));
    }

    /// Returns all features in order. The same data counts again beside other work, which reads it.
    pub(super) fn features(&self) -> Vec<u64> {
        let activity = fold(ROOT, &self.activity);
        let all = self.features.iter().chain(&self.details);
        all.map(|feature| activity.at(*feature).bits()).collect()
    }

    pub(super) fn combination(&self) -> u64 {
        fold(fold(ROOT, &self.activity), &self.features).bits()
    }
}

fn fold(start: Choice, hashes: &BTreeSet<u64>) -> Choice {
    hashes.iter().fold(start, |sum, hash| sum.at(*hash))
}

fn magnitude(number: u64) -> u64 {
    (u64::BITS - number.leading_zeros()).into()
}

/// Returns a bit for each class of characters that a text has.
fn classes(text: &str) -> u64 {
    const PUNCTUATION: &str = r##"!"#$%&'()*+,-./:;<=>?@[\]^_`{|}~"##;
    let class = |character| match character {
        'a'..='z' => 0,
        'A'..='Z' => 1,
        '0'..='9' => 2,
        ' ' => 3,
        '\u{80}'.. => 4,
        _ => PUNCTUATION.find(character).map_or(5, |index| 6 + index),
    };
    text.chars().fold(0, |bits, c| bits | 1 << class(c))
}

/// What is usual at one place in the JSON.
#[derive(Default)]
struct Place {
    /// How often it has had any value, an object, and a text.
    count: usize,
    objects: usize,
    texts: usize,
    /// The hashes of its texts and numbers, until there are too many.
    values: BTreeSet<u64>,
    /// How many of its texts have had each of the [`classes`].
    classes: Vec<usize>,
    members: BTreeMap<String, Place>,
    /// Whether its objects are dictionaries, whose values are `items` like those of an array.
    has_keys: bool,
    items: Option<Box<Place>>,
}

/// Stands for a place that the studied entities lack.
static UNKNOWN: Place = Place {
    count: 0,
    objects: 0,
    texts: 0,
    values: BTreeSet::new(),
    classes: Vec::new(),
    members: BTreeMap::new(),
    has_keys: true,
    items: None,
};

impl Place {
    fn learn(&mut self, value: &Value, depth: usize) {
        self.count += 1;
        if self.values.len() <= MAX_VALUES {
            self.values.extend(hash_of(value));
        }
        match value {
            Value::String(text) => {
                self.texts += 1;
                self.classes.resize(CLASSES, 0);
                let bits = classes(text);
                for (class, count) in self.classes.iter_mut().enumerate() {
                    *count += usize::from(bits >> class & 1 == 1);
                }
            }
            Value::Array(items) if depth < MAX_DEPTH => {
                for item in items {
                    self.items.get_or_insert_default().learn(item, depth + 1);
                }
            }
            Value::Object(members) if depth < MAX_DEPTH => {
                self.objects += 1;
                for (name, member) in members {
                    self.member(name, depth).learn(member, depth + 1);
                }
            }
            Value::Null
            | Value::Bool(_)
            | Value::Number(_)
            | Value::Array(_)
            | Value::Object(_) => {}
        }
    }

    fn member(&mut self, name: &str, depth: usize) -> &mut Self {
        // The names at the top are fields and parameters, however many there are.
        let is_data = name.starts_with(|first: char| first.is_ascii_digit())
            || self.members.len() > MAX_MEMBERS;
        if is_data && depth > 0 {
            self.has_keys = true;
            self.members.clear();
        }
        if self.has_keys {
            return self.items.get_or_insert_default();
        }
        self.members.entry(name.into()).or_default()
    }

    fn items(&self) -> &Self {
        self.items.as_deref().unwrap_or(&UNKNOWN)
    }

    fn describe(&self, at: Choice, value: &Value, shape: &mut Shape) {
        let is_enumeration = self.values.len() <= MAX_VALUES.min(self.count / 2);
        if let Some(hash) = hash_of(value).filter(|_| is_enumeration && self.count > 0) {
            shape.add(at.at(hash));
        }
        match value {
            Value::Null => shape.add(at.on("null")),
            Value::Bool(flag) => shape.add(at.on("flag").at((*flag).into())),
            Value::Number(number) => describe_number(at, number, shape),
            Value::String(text) => self.describe_text(at, text, shape),
            Value::Array(items) => {
                shape.add_size(at.on("array"), items.len());
                for item in items {
                    self.items().describe(at.on("item"), item, shape);
                }
            }
            Value::Object(members) => self.describe_object(at, members, shape),
        }
    }

    fn describe_text(&self, at: Choice, text: &str, shape: &mut Shape) {
        shape.add_size(at.on("text"), text.len());
        let counts = self.classes.iter().enumerate();
        let usual = counts.filter(|(_, count)| **count * 2 > self.texts);
        let mut unusual = usual.fold(classes(text), |bits, (class, _)| bits ^ 1 << class);
        while unusual != 0 {
            shape.add_detail(at.on("class").at(unusual.trailing_zeros().into()));
            unusual &= unusual - 1;
        }
        if text.trim() != text {
            shape.add_detail(at.on("padded"));
        }
        // As a decimal number is stored.
        if let Ok(number) = text.parse() {
            describe_number(at.on("text"), &number, shape);
        }
    }

    fn describe_object(&self, at: Choice, members: &Map<String, Value>, shape: &mut Shape) {
        if self.has_keys {
            shape.add_size(at.on("dictionary"), members.len());
            for (key, item) in members {
                UNKNOWN.describe_text(at.on("key"), key, shape);
                self.items().describe(at.on("item"), item, shape);
            }
            return;
        }
        shape.add(at.on("object").at(members.is_empty().into()));
        for (name, member) in members {
            let place = self.members.get(name).unwrap_or(&UNKNOWN);
            place.describe(at.on(name), member, shape);
        }
        for (name, place) in &self.members {
            if place.count * 2 > self.objects && !members.contains_key(name) {
                shape.add(at.on(name).on("missing"));
            }
        }
    }
}

/// Returns the hash of a value that may be part of an enumeration.
fn hash_of(value: &Value) -> Option<u64> {
    let number = || Some(ROOT.at(value.as_i64()?.cast_unsigned()));
    let hash = value.as_str().map(|text| ROOT.on(text)).or_else(number)?;
    Some(hash.bits())
}

fn describe_number(at: Choice, number: &Number, shape: &mut Shape) {
    let text;
    let (sign, whole, decimals) = match number.as_i64() {
        Some(number) => (number.signum(), number.unsigned_abs(), None),
        None => {
            text = number.to_string();
            let digits = text.trim_start_matches('-');
            let (whole, decimals) = digits.split_once('.').unwrap_or((digits, ""));
            let sign = if digits.len() < text.len() { -1 } else { 1 };
            let whole = whole.parse().ok().filter(|_| !digits.contains('e'));
            let decimals = decimals.trim_end_matches('0').len().min(4);
            (sign, whole.unwrap_or(u64::MAX), Some(decimals as u64))
        }
    };
    let at = at.on("number").at(sign.cast_unsigned());
    shape.add(at.at(decimals.is_some().into()));
    shape.add_detail(at.on("size").at(magnitude(whole)).at(decimals.unwrap_or(0)));
}

/// What is usual in the states, maps and pending calls of each type.
pub(super) struct Outline {
    /// By the type, and the map or handler.
    roots: BTreeMap<u64, Place>,
}

impl Outline {
    pub(super) fn of(entities: &SavedEntities) -> Self {
        let mut counts = BTreeMap::<&str, usize>::new();
        for entity in entities.iter() {
            *counts.entry(entity.kind).or_default() += 1;
        }
        let mut roots = BTreeMap::<u64, Place>::new();
        for (index, entity) in (0..).zip(entities.iter()) {
            // A fixed stride could keep step with a pattern in the keys.
            if ROOT.at(index).below(counts[entity.kind] as u64) < STUDIED as u64 {
                visit_json(entity, &entity.work(), |root, depth, value| {
                    roots.entry(root.bits()).or_default().learn(&value, depth);
                });
            }
        }
        Self { roots }
    }

    pub(super) fn shape(&self, entity: SavedEntity<'_>, work: &Work<'_>) -> Shape {
        let mut shape = Shape::default();
        let kind = ROOT.on(entity.kind);
        shape.add_size(kind.on("the state"), entity.state.len());
        UNKNOWN.describe_text(kind.on("the key"), entity.key, &mut shape);
        shape.add(
            kind.on("has events")
                .at(entity.events().take(1).count() as u64),
        );
        for (name, items) in entity.maps() {
            let at = kind.on("the map").on(name);
            let keys = items.map(|(key, _)| UNKNOWN.describe_text(at.on("key"), key, &mut shape));
            let size = keys.count();
            shape.add_size(at, size);
        }
        visit_json(entity, work, |root, _, value| {
            let place = self.roots.get(&root.bits()).unwrap_or(&UNKNOWN);
            place.describe(root, &value, &mut shape);
        });
        for (what, invocation) in invocations(work) {
            shape
                .activity
                .insert(kind.on(what).on(invocation.handler).bits());
        }
        if !work.is_empty() {
            shape.add_size(kind.on("the mailbox"), work.calls.len());
            shape.add_size(kind.on("the deferred calls"), work.deferred.len());
            shape.add_size(kind.on("the awaited calls"), work.awaits.len());
        }
        for background_task in &work.jobs {
            let at = kind
                .on("the failures")
                .on(background_task.invocation.handler);
            shape.add_size(at, background_task.failures as usize);
        }
        shape
    }

    /// Adds the features of the state that a handler has left.
    pub(super) fn add_state(&self, at: Choice, kind: &str, state: &str, shape: &mut Shape) {
        if let Ok(value) = serde_json::from_str(state) {
            let place = self.roots.get(&ROOT.on(kind).bits()).unwrap_or(&UNKNOWN);
            place.describe(at, &value, shape);
        }
    }
}

/// Returns each pending handler or function, with what it is for the entity.
fn invocations<'a>(work: &'a Work<'a>) -> impl Iterator<Item = (&'static str, Invocation<'a>)> {
    let calls = work.calls.iter().map(|call| ("call", call.invocation));
    let timers = work.timers.iter().map(|timer| ("timer", timer.invocation));
    let sends = work.sends.iter().map(|send| ("send", send.invocation));
    let background_tasks = work
        .jobs
        .iter()
        .map(|background_task| ("job", background_task.invocation));
    let waiters = work
        .calls
        .iter()
        .map(|call| call.waiter)
        .chain(work.deferred.iter().map(|deferred| deferred.waiter))
        .filter_map(|waiter| {
            let Waiter::Entity { callback, .. } = waiter else {
                return None;
            };
            Some(("waiter", callback.invocation))
        });
    let callbacks = work
        .sends
        .iter()
        .filter_map(|send| send.callback)
        .chain(
            work.jobs
                .iter()
                .filter_map(|background_task| background_task.callback),
        )
        .chain(
            work.asks
                .iter()
                .filter_map(|ask| Some(ask.callback?.invocation)),
        )
        .map(|callback| ("callback", callback));
    let own = calls.chain(timers).chain(sends).chain(background_tasks);
    own.chain(waiters).chain(callbacks)
}

/// Passes each JSON text of an entity to `visit`, with its root and its depth there.
fn visit_json(
    entity: SavedEntity<'_>,
    work: &Work<'_>,
    mut visit: impl FnMut(Choice, usize, Value),
) {
    let kind = ROOT.on(entity.kind);
    let mut parse = |root, depth, json: &str| {
        if let Ok(value) = serde_json::from_str(json) {
            visit(root, depth, value);
        }
    };
    parse(kind, 0, entity.state);
    for (name, items) in entity.maps() {
        items.for_each(|(_, json)| parse(kind.on("an item").on(name), 1, json));
    }
    for (what, invocation) in invocations(work) {
        parse(
            kind.on(what).on(invocation.handler),
            0,
            invocation.arguments,
        );
    }
    for call in &work.calls {
        if let Origin::Callback(Outcome::Ok(json)) = call.origin {
            parse(kind.on("a result").on(call.invocation.handler), 1, json);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn usual(index: usize) -> Value {
        json!({
            "status": (["open", "paid"][index % 2]),
            "mail": format!("user{index:04}@shop.org"),
            "total": 600 + index % 400,
            "price": format!("{}.25", 64 + index % 60),
            "stock": {format!("sku{index:04}"): 1},
        })
    }

    fn features(place: &Place, value: &Value) -> BTreeSet<u64> {
        let mut shape = Shape::default();
        place.describe(ROOT, value, &mut shape);
        shape.features().into_iter().collect()
    }

    #[test]
    fn odd_values_have_features_that_usual_ones_lack() {
        let mut place = Place::default();
        (0..1_000).for_each(|index| place.learn(&usual(index), 0));
        let known: BTreeSet<_> = (0..9_000)
            .flat_map(|index| features(&place, &usual(index)))
            .collect();
        // Neither ids nor the keys of a dictionary are features.
        assert!(known.len() < 25, "{}", known.len());
        for (field, odd) in [
            ("status", json!("void")),
            ("mail", json!(null)),
            ("mail", json!("")),
            ("mail", json!("user0001.shop.org")),
            ("mail", json!("üser001@shop.org")),
            ("mail", json!("User0001@shop.org")),
            ("total", json!(0)),
            ("total", json!(-700)),
            ("total", json!(700.5)),
            ("total", json!(70_000)),
            ("total", json!("700")),
            ("price", json!("-70.25")),
            ("price", json!("70.255")),
            ("stock", json!({})),
            ("stock", json!({"sku0001": 0})),
            ("$version", json!(2)),
        ] {
            let mut value = usual(1);
            value[field] = odd;
            assert!(!features(&place, &value).is_subset(&known), "{value}");
        }
        let mut value = usual(1);
        value.as_object_mut().unwrap().remove("total");
        assert!(!features(&place, &value).is_subset(&known));
    }
}
