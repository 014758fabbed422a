//! What shows whether a value after a call is the one from before it.
//!
//! A Rust value has no identity that serde could see, so this goes by its *label*: the field `id`,
//! or else its first text.

use super::Step;
use crate::Value;
use crate::json::Json;

/// A kind and a label.
pub(super) type Name<'a> = (&'a str, Option<String>);

pub(super) struct Identity<'a> {
    json: &'a Json,
    /// The struct's name, or the variant's.
    pub(super) kind: &'a str,
    /// In the order of their declaration.
    pub(super) members: Vec<(Step<'a>, &'a Json)>,
    pub(super) label: Option<String>,
    pub(super) has_id: bool,
}

impl<'a> Identity<'a> {
    pub(super) fn of(json: &'a Json) -> Self {
        let members = members(json);
        // This is how a variant with fields is written.
        if let (None, [(Step::Field(kind), content)]) = (json.shape(), &members[..])
            && content.shape().is_some()
        {
            let content = Self::of(content);
            return Self {
                json,
                kind,
                ..content
            };
        }
        let scalars = members.iter().filter_map(|(step, member)| {
            let Json::Scalar(value) = member.content() else {
                return None;
            };
            Some((*step, value))
        });
        let is_id = |(step, id): &(_, &Value)| *step == Step::Field("id") && !id.is_null();
        let id = scalars.clone().find(is_id);
        let label = id.or_else(|| scalars.clone().find(|(_, value)| value.is_string()));
        Self {
            json,
            kind: json.shape().map_or("", |shape| shape.name),
            label: label.map(|(_, value)| value.to_string()),
            has_id: id.is_some(),
            members,
        }
    }

    pub(super) fn name(&self) -> Name<'a> {
        (self.kind, self.label.clone())
    }

    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    /// Counts the members that have the same value in both.
    pub(super) fn shared(&self, other: &Self) -> usize {
        let is_shared = |member: &&_| other.members.contains(member);
        self.members.iter().filter(is_shared).count()
    }

    /// Returns whether `new` is of another type or variant, or has another id. A value that differs
    /// in nothing but its id may have been renumbered.
    pub(super) fn is_replaced_by(&self, new: &Self) -> bool {
        let shapes = self.json.shape().zip(new.json.shape());
        let is_other_type = shapes.is_some_and(|(left, right)| {
            left.name != right.name || left != right && self.json.has_other_tag(new.json)
        });
        let has_other_id = self.has_id && new.has_id && self.label != new.label;
        is_other_type || has_other_id && self.shared(new) + 1 < self.len()
    }
}

/// Returns a text that is the same for equal values of one type.
pub(super) fn fingerprint(json: &Json) -> String {
    format!("{}{json}", json.shape().map_or("", |shape| shape.name))
}

pub(super) fn members(json: &Json) -> Vec<(Step<'_>, &Json)> {
    let Json::Object(fields) = json.content() else {
        let elements = json.content().as_array().iter().enumerate();
        return elements
            .map(|(index, element)| (Step::Index(index), element))
            .collect();
    };
    let mut members: Vec<_> = fields.iter().collect();
    if let Some(shape) = json.shape() {
        members.sort_by_key(|(name, _)| shape.fields.iter().position(|field| field == name));
    }
    let members = members.into_iter();
    members
        .map(|(name, field)| (Step::Field(name), field))
        .collect()
}
