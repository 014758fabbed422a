//! A client's `find`, through all its pages.

use crate::message::{Reply, fields};
use crate::read::direction;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Find {
    pub(crate) kind: String,
    /// A field, or empty to order by key.
    pub(crate) order: String,
    pub(crate) is_descending: bool,
    pub(crate) limit: usize,
    /// Each has a field, a comparison and a value.
    pub(crate) conditions: Vec<[String; 3]>,
}

impl Find {
    /// Parses `TYPE ORDER DIRECTION LIMIT CONDITION…`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let [kind, order, direction @ ("asc" | "desc"), limit, mut rest] = fields(text) else {
            return None;
        };
        let mut conditions = Vec::new();
        while !rest.is_empty() {
            let [field, comparison, value, more] = fields(rest);
            conditions.push([field, comparison, value].map(String::from));
            rest = more;
        }
        Some(Self {
            kind: kind.into(),
            order: order.into(),
            is_descending: direction == "desc",
            limit: limit.parse().ok()?,
            conditions,
        })
    }

    /// Returns what [`parse`](Self::parse) reads or, with a cursor, the fields of a request.
    pub(crate) fn encode(&self, cursor: Option<&str>) -> String {
        let limit = self.limit.to_string();
        let direction = direction(self.is_descending);
        let mut fields = vec![&*self.kind, &self.order, direction, &limit];
        fields.extend(cursor);
        fields.extend(self.conditions.iter().flatten().map(String::as_str));
        fields.join("\t")
    }

    pub(crate) fn uses(&self, field: &str) -> bool {
        self.order == field || self.conditions.iter().any(|[name, ..]| name == field)
    }
}

/// A `find` that has begun.
pub(crate) struct Search {
    pub(crate) find: Find,
    pub(crate) began_at: u64,
    /// When the last page came.
    pub(crate) ended_at: Option<u64>,
    pub(crate) pages: Vec<Vec<String>>,
    pub(crate) cursor: String,
    /// What has ended it early.
    pub(crate) error: Option<Reply>,
}

impl Search {
    pub(crate) const fn new(find: Find, began_at: u64) -> Self {
        Self {
            find,
            began_at,
            ended_at: None,
            pages: Vec::new(),
            cursor: String::new(),
            error: None,
        }
    }

    /// Returns its error or all its keys, once it has ended.
    pub(crate) fn result(&self) -> Option<Reply> {
        self.ended_at?;
        let keys = || Reply::new("ok", &self.pages.concat().join("\t"));
        Some(self.error.clone().unwrap_or_else(keys))
    }

    /// Takes the fields after `ok`.
    pub(crate) fn add_page(&mut self, reply: &str, clock: u64) {
        let [next, keys] = fields(reply);
        let keys = keys.split_terminator('\t');
        self.pages.push(keys.map(String::from).collect());
        self.cursor = next.into();
        self.ended_at = next.is_empty().then_some(clock);
    }
}
