//! The indexed fields of the exerciser's states, and the model of a search among them.

use crate::search::Find;
use chatroom_sim::random::Choice;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) collation: &'static str,
    /// What counts for a state without the field.
    pub(super) default: &'static str,
    /// Its values in rising order, from `null` on, each with all its spellings.
    values: &'static [&'static [&'static str]],
}

/// The first is declared from the start, and each other when a search first needs it.
pub(super) const FIELDS: [Field; 3] = [
    Field {
        name: "rank",
        collation: "plain",
        default: "2",
        values: &[
            &["null"],
            &["true"],
            &["-1"],
            &["2", "2.0"],
            &["10", "1e1"],
            &[r#""10""#],
            &[r#""é""#, r#""\u00e9""#],
        ],
    },
    Field {
        name: "price",
        collation: "decimal",
        default: "null",
        values: &[
            &["null"],
            &[r#""-3""#],
            &[r#""1.50""#, "1.5"],
            &[r#""9.9""#],
            &[r#""10""#],
        ],
    },
    Field {
        name: "seen",
        collation: "instant",
        default: "null",
        values: &[
            &["null"],
            &[r#""2030-01-01T01:00:00+02:00""#],
            &[
                r#""2030-01-01T00:00:00Z""#,
                r#""2029-12-31T19:00:00-05:00""#,
            ],
            &[r#""2030-01-01T00:00:00.5Z""#],
        ],
    },
];

const NULL: usize = 0;

impl Field {
    fn any_value(&self, choice: Choice, lowest: usize) -> &'static str {
        let place = choice.between(lowest as u64, self.values.len() as u64 - 1);
        let spellings = self.values[place as usize];
        spellings[choice.on("spelling").below(spellings.len() as u64) as usize]
    }
}

/// Returns the place of a value in the order of the field `name`.
fn place(name: &str, value: Option<&str>) -> Option<usize> {
    let field = FIELDS.iter().find(|field| field.name == name)?;
    let value = value.unwrap_or(field.default);
    let mut values = field.values.iter();
    values.position(|spellings| spellings.contains(&value))
}

/// Draws members for a state, each after a comma.
pub(super) fn any_members(choice: Choice) -> String {
    let present = FIELDS
        .iter()
        .filter(|field| choice.on(field.name).on("has").chance(850));
    let member = |field: &Field| {
        let value = field.any_value(choice.on(field.name), NULL);
        format!(r#","{}":{value}"#, field.name)
    };
    present.map(member).collect()
}

pub(super) fn any_find(kind: &str, choice: Choice) -> Find {
    let any_field = |choice: Choice| &FIELDS[choice.on("field").below(4) as usize % FIELDS.len()];
    let condition = |index| {
        let choice = choice.on("condition").at(index);
        let comparison = ["eq", "eq", "lt", "le", "gt", "ge"][choice.below(6) as usize];
        let field = any_field(choice);
        let value = field.any_value(choice.on("value"), usize::from(comparison != "eq"));
        [field.name, comparison, value].map(String::from)
    };
    let conditions: Vec<_> = (0..choice.on("conditions").below(3))
        .map(condition)
        .collect();
    let is_ordered = conditions.is_empty() || choice.on("ordered").chance(600);
    Find {
        kind: kind.into(),
        order: if is_ordered {
            any_field(choice).name
        } else {
            ""
        }
        .into(),
        is_descending: choice.on("direction").chance(500),
        limit: choice.on("limit").between(1, 3) as usize,
        conditions,
    }
}

/// Returns the place by which `find` orders a state, if it finds it.
pub(super) fn found_at(find: &Find, state: &str) -> Option<usize> {
    let members: BTreeMap<&str, &RawValue> = serde_json::from_str(state).ok()?;
    let own = |name: &str| place(name, members.get(name).map(|value| value.get()));
    let mut equals = BTreeMap::new();
    for [name, comparison, value] in &find.conditions {
        let own = own(name)?;
        let given = place(name, Some(value))?;
        let order = own.cmp(&given);
        let holds = match &**comparison {
            "eq" => {
                *equals.entry(name).or_default() |= order.is_eq();
                continue;
            }
            "lt" => order.is_lt(),
            "le" => order.is_le(),
            "gt" => order.is_gt(),
            _ => order.is_ge(),
        };
        if !holds || own == NULL {
            return None;
        }
    }
    let meets_all = equals.into_values().all(|is_equal: bool| is_equal);
    meets_all.then(|| own(&find.order).unwrap_or(NULL))
}
