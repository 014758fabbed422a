//! Translates between the spaces by which Python's workers mark JSON, which no JSON tool keeps, and
//! an ordinary object that says the same: `{"exact":true,"/cards":{"/0-9":{"/pin":{"parsed":true}}}}`.
//!
//! Each name with a slash is one step of a JSON pointer, or a range of list elements. The steps are
//! nested because whole pointers would repeat a long key for each mark below it.
//!
//! All JSON must be valid, and nested no deeper than the protocol allows.

use crc32c::{crc32c, crc32c_append};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Deserializer, Map, Value};
use std::{iter, mem};

pub(in crate::commands::entity) type Marks = Map<String, Value>;

/// The number of spaces before a colon is a sum of these bits.
const UNSET: usize = 1;
const EXACT: usize = 4;
const FLAGS: [(&str, usize); 2] = [("verbatim", 2), ("parsed", 8)];
const MAX_SPACES: usize = 15;
/// What the spaces at the start of a call's arguments say.
const OPENINGS: [(&str, &str); 2] = [("typed", " "), ("whole_result", "  ")];

/// Returns what the spaces in some JSON say.
pub(in crate::commands::entity) fn read(json: &str) -> Marks {
    let mut is_exact = None;
    let mut marks = Marks::new();
    if json.contains(" :") {
        marks = read_part(json.trim_ascii(), &mut is_exact);
    }
    if is_exact == Some(true) {
        marks.insert("exact".into(), true.into());
    }
    for (name, spaces) in OPENINGS {
        if json
            .split_once('{')
            .is_some_and(|(start, _)| start == spaces)
        {
            marks.insert(name.into(), true.into());
        }
    }
    marks
}

/// The first key in the text says whether the whole value `is_exact`.
fn read_part(json: &str, is_exact: &mut Option<bool>) -> Marks {
    let mut marks = Marks::new();
    let mut steps = Vec::new();
    if json.starts_with('[') {
        let elements = tokens(json).map(|(_, element)| read_part(element, is_exact));
        let mut start = 0;
        for run in elements.collect::<Vec<_>>().chunk_by(PartialEq::eq) {
            let step = match run.len() {
                1 => format!("/{start}"),
                length => format!("/{start}-{}", start + length - 1),
            };
            steps.push((step, run[0].clone()));
            start += run.len();
        }
    } else {
        for (index, (key, bits, value)) in members(json).enumerate() {
            if is_exact.is_none() {
                *is_exact = Some(bits & EXACT != 0);
            } else if index == 0 && bits & EXACT != 0 {
                marks.insert("exact".into(), true.into());
            }
            let mut inner = read_part(value, is_exact);
            if bits & UNSET != 0 {
                inner.insert("unset".into(), checksum(value).into());
            }
            let flags = FLAGS.iter().filter(|(_, bit)| bits & bit != 0);
            inner.extend(flags.map(|(name, _)| ((*name).into(), true.into())));
            steps.push((step(key), inner));
        }
    }
    steps.retain(|(_, inner)| !inner.is_empty());
    marks.extend(steps.into_iter().map(|(step, inner)| (step, inner.into())));
    marks
}

/// Returns JSON whose only white space is these marks. Keys, strings and numbers keep their spelling.
pub(in crate::commands::entity) fn write(json: &str, marks: &Marks) -> String {
    let opening = OPENINGS.iter().find(|(name, _)| marks.contains_key(*name));
    let mut text = opening.map_or("", |(_, spaces)| spaces).to_owned();
    write_part(json.trim_ascii(), marks, &mut false, &mut text);
    text
}

/// While `is_exact` is true, that mark waits for the next key.
fn write_part(json: &str, marks: &Marks, is_exact: &mut bool, text: &mut String) {
    let none = Marks::new();
    *is_exact |= marks.contains_key("exact");
    if json.starts_with('[') {
        let mut elements: Vec<_> = tokens(json).map(|(_, element)| (element, &none)).collect();
        for (step, inner) in marks {
            if let (Some((first, last)), Some(inner)) = (range(step), inner.as_object()) {
                for element in elements.iter_mut().take(last.saturating_add(1)).skip(first) {
                    element.1 = inner;
                }
            }
        }
        text.push('[');
        for (index, (element, inner)) in elements.into_iter().enumerate() {
            text.push_str(if index == 0 { "" } else { "," });
            write_part(element, inner, is_exact, text);
        }
        text.push(']');
    } else if json.starts_with('{') {
        text.push('{');
        for (index, (key, _, value)) in members(json).enumerate() {
            let inner = marks.get(&step(key)).and_then(Value::as_object);
            let inner = inner.unwrap_or(&none);
            let flags = FLAGS.iter().filter(|(name, _)| inner.contains_key(*name));
            let mut bits = flags.map(|(_, bit)| bit).sum();
            if inner
                .get("unset")
                .is_some_and(|sum| *sum == checksum(value))
            {
                bits |= UNSET;
            }
            if mem::take(is_exact) {
                bits |= EXACT;
            }
            let comma = if index == 0 { "" } else { "," };
            text.extend([comma, key, &" ".repeat(bits), ":"]);
            write_part(value, inner, is_exact, text);
        }
        text.push('}');
    } else {
        text.push_str(json);
    }
    // If an edit has left this part without a key, its mark must not move to a neighbour.
    *is_exact &= !marks.contains_key("exact");
}

/// Returns the first member of `marks` that is wrong, with its pointer and what was expected.
pub(in crate::commands::entity) fn mistake(
    marks: &Marks,
) -> Option<(String, &Value, &'static str)> {
    marks.iter().find_map(|(name, value)| {
        let expected = match (&**name, value) {
            (step, Value::Object(inner)) if step.starts_with('/') => {
                let (place, value, expected) = mistake(inner)?;
                let separator = if place.starts_with('/') { "" } else { " " };
                return Some((format!("{step}{separator}{place}"), value, expected));
            }
            (step, _) if step.starts_with('/') => "an object",
            ("unset", Value::String(_)) => return None,
            ("unset", _) => "a checksum from an export",
            ("exact" | "verbatim" | "parsed" | "typed" | "whole_result", _) if *value == true => {
                return None;
            }
            _ => "`exact`, `verbatim` or `parsed` with true, `unset`, or a step such as `/name`",
        };
        Some((name.clone(), value, expected))
    })
}

/// Returns the elements of a list, or the keys and values of an object, each with the text before it.
fn tokens(json: &str) -> impl Iterator<Item = (&str, &str)> {
    let mut rest = json.strip_prefix(['[', '{']).unwrap_or_default();
    iter::from_fn(move || {
        let start = rest.trim_start_matches([',', ':', ' ', '\t', '\r', '\n']);
        let gap = &rest[..rest.len() - start.len()];
        let token = <&RawValue>::deserialize(&mut Deserializer::from_str(start)).ok()?;
        rest = &start[token.get().len()..];
        Some((gap, token.get()))
    })
}

/// Returns the key, the bits and the value of each member. As for workers, `"key" : value` has no bits.
fn members(json: &str) -> impl Iterator<Item = (&str, usize, &str)> {
    let mut tokens = tokens(json);
    iter::from_fn(move || {
        let (_, key) = tokens.next()?;
        let (gap, value) = tokens.next()?;
        let bits = gap.len() - 1;
        let is_marked = gap.trim_start_matches(' ') == ":" && bits <= MAX_SPACES;
        Some((key, if is_marked { bits } else { 0 }, value))
    })
}

fn step(key: &str) -> String {
    let name: String = serde_json::from_str(key).unwrap_or_else(|_| key.into());
    format!("/{}", name.replace('~', "~0").replace('/', "~1"))
}

fn range(step: &str) -> Option<(usize, usize)> {
    let step = step.strip_prefix('/')?;
    let (first, last) = step.split_once('-').unwrap_or((step, step));
    first.parse().ok().zip(last.parse().ok())
}

/// A field stays unset only while it has this checksum, so that an edit counts as an assignment. It
/// does not depend on the order of keys, or on how numbers and strings are spelt.
fn checksum(json: &str) -> String {
    fn of(value: &Value) -> u32 {
        match value {
            Value::Array(elements) => elements.iter().fold(1, |sum, element| {
                crc32c_append(sum, &of(element).to_le_bytes())
            }),
            Value::Object(members) => members.iter().fold(2, |sum, (key, value)| {
                crc32c_append(of(value), key.as_bytes()).wrapping_add(sum)
            }),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
                match value.as_f64() {
                    Some(number) => crc32c(&number.to_le_bytes()),
                    None => crc32c(value.to_string().as_bytes()),
                }
            }
        }
    }
    let sum = serde_json::from_str(json).map_or(0, |value| of(&value));
    format!("{sum:08x}")
}

#[cfg(test)]
mod tests;
