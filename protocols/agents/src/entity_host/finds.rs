//! Turns the merged findings of all shards into the reply to `find` or `indexes`.
//!
//! A *cursor* is the position at which a page has ended, and a checksum, in hexadecimal. The checksum
//! ties it to one order, in which alone the position has a meaning. It is no secret, since any
//! position is safe to search from.

use crate::entities::still_building;
use crate::findings::Findings;
use crate::keys::{hash, mix};
use crate::query::Query;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use chatroom_entity_protocol::descriptions::Description;
use chatroom_entity_protocol::find::{Find, Found};
use chatroom_entity_protocol::read::Direction;
use chatroom_entity_protocol::reply::OK;
use chatroom_entity_protocol::{Failure, Fields};

/// The size of a cursor's checksum in bytes.
const CHECKSUM: usize = 4;

#[derive(Debug)]
pub(super) struct Finding {
    /// The encoded [`Find`].
    request: String,
    after: Vec<u8>,
    /// The indexed fields, if a supervisor of this server has declared the type.
    declared: Option<BTreeSet<String>>,
    /// The version of the code at this server.
    deployed: u64,
    findings: Findings,
}

fn parse(request: &str) -> Find<'_> {
    Find::parse(Fields::new(request)).expect("the request was encoded here")
}

fn position_in(cursor: &str) -> Option<Vec<u8>> {
    let digits = cursor.get(..cursor.len().checked_sub(2 * CHECKSUM)?)?;
    let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    (0..digits.len()).step_by(2).map(byte).collect()
}

fn wrong_cursor(cursor: &str) -> Failure {
    let expected = "that of the previous page, with the same order";
    Failure::unexpected("cursor", cursor, expected)
}

/// Returns the least search that shards answer with the descriptions of their indexes.
pub(super) fn query_for_descriptions() -> Query {
    let find = Find {
        order: "",
        direction: Direction::Ascending,
        limit: 1,
        after: "",
        conditions: Vec::new(),
    };
    Query::Find {
        request: find.to_string(),
        after: Vec::new(),
        deployed: 1,
    }
}

pub(super) fn encode_descriptions(all: &BTreeSet<Description>) -> String {
    Description::append(OK.into(), all)
}

impl Finding {
    pub(super) fn new(
        find: &Find<'_>,
        declared: Option<BTreeSet<String>>,
        deployed: u64,
    ) -> Result<Self, Failure> {
        let after = match find.after {
            "" => Vec::new(),
            cursor => position_in(cursor).ok_or_else(|| wrong_cursor(cursor))?,
        };
        Ok(Self {
            request: find.to_string(),
            after,
            declared,
            deployed,
            findings: Findings::default(),
        })
    }

    pub(super) fn query(&self) -> Query {
        Query::Find {
            request: self.request.clone(),
            after: self.after.clone(),
            deployed: self.deployed,
        }
    }

    pub(super) fn merge(&mut self, findings: &Findings) {
        let find = parse(&self.request);
        self.findings
            .merge(findings, find.direction, find.limit as usize);
    }

    /// Returns the reply, once the findings cover all buckets.
    pub(super) fn result(&self) -> Result<String, Failure> {
        let find = parse(&self.request);
        find.fields().try_for_each(|field| self.check(field))?;
        let page = self.findings.page.as_ref().map_err(Clone::clone)?;
        if !find.after.is_empty() && find.after != self.cursor(&find, &self.after) {
            return Err(wrong_cursor(find.after));
        }
        let next = page.cursor().map(|last| self.cursor(&find, last));
        let found = Found {
            next: next.as_deref().unwrap_or_default(),
            keys: page.rows.iter().map(|row| &*row.key).collect(),
        };
        Ok(found.encode())
    }

    fn fingerprints(&self, field: &str) -> impl Iterator<Item = u64> {
        let indexes = self.findings.indexes.iter();
        indexes.filter_map(move |(other, fingerprint)| (other == field).then_some(*fingerprint))
    }

    /// Checks that a field is indexed or about to be, and alike in all shards.
    fn check(&self, field: &str) -> Result<(), Failure> {
        if self.fingerprints(field).count() > 1 {
            return Err(still_building(field));
        }
        let indexed = self.findings.indexes.iter().map(|(field, _)| field);
        let known = indexed.chain(self.declared.iter().flatten());
        let known: BTreeSet<_> = known.map(String::as_str).collect();
        // A type whose code has never run has no states, so no key is right for any field.
        let is_new = known.is_empty() && self.declared.is_none() && self.findings.page.is_ok();
        if known.contains(field) || is_new {
            return Ok(());
        }
        let expected = if known.is_empty() {
            "an indexed field, and the type has none".into()
        } else {
            format!(
                "an indexed field: {}",
                known.into_iter().collect::<Vec<_>>().join(", ")
            )
        };
        Err(Failure::unexpected("field", field, &expected))
    }

    fn cursor(&self, find: &Find<'_>, position: &[u8]) -> String {
        let names = [find.order, find.direction.name()].map(|name| hash(name.as_bytes()));
        let order = names.into_iter().chain(self.fingerprints(find.order));
        let checksum = order.fold(hash(position), mix).to_be_bytes();
        let bytes = position.iter().chain(&checksum[..CHECKSUM]);
        bytes.map(|byte| format!("{byte:02x}")).collect()
    }
}
