//! What a shard answers to `find`, and how the answers of shards merge.
//!
//! A key's *position* is its place in the requested order, as bytes: the shortened sort key of the
//! ordering field, if there is one, and then the key.

use crate::codec::{Read, Write};
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_entity_protocol::descriptions::Description;
use chatroom_entity_protocol::read::Direction;
use chatroom_entity_protocol::{Code, Failure};
use core::cmp::Ordering;

/// The size in bytes of the positions at which a page takes no more keys.
const MAX_BYTES: usize = 256 << 10;
/// Precedes descriptions, where the flag of the page would be.
const DESCRIBED: u8 = 2;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Findings {
    /// Each field that some bucket indexes, with the fingerprint of that index.
    pub(crate) indexes: BTreeSet<(String, u64)>,
    /// The index descriptions of all buckets, if the search names no field.
    pub(crate) descriptions: BTreeSet<Description>,
    pub(crate) page: Result<Page, Failure>,
}

/// All matching keys from a cursor up to some position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Page {
    /// In the requested order.
    pub(crate) rows: Vec<Row>,
    /// The last position that the page covers, or `None` if it covers all.
    pub(crate) end: Option<Vec<u8>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) position: Vec<u8>,
    pub(crate) key: String,
}

/// Compares two positions in the order of a page.
pub(crate) fn compare(direction: Direction, a: &[u8], b: &[u8]) -> Ordering {
    match direction {
        Direction::Ascending => a.cmp(b),
        Direction::Descending => b.cmp(a),
    }
}

impl Page {
    /// Returns the position after which the next page begins, unless this is the last. Clients can
    /// read it, so only that of an empty page is of a key that does not match.
    pub(crate) fn cursor(&self) -> Option<&[u8]> {
        let end = self.end.as_ref()?;
        Some(self.rows.last().map_or(end, |row| &row.position))
    }

    /// Sorts the rows, and ends the page after `limit` of them if there are more.
    pub(crate) fn cut(&mut self, direction: Direction, limit: usize) {
        self.rows
            .sort_by(|a, b| compare(direction, &a.position, &b.position));
        let mut size = 0;
        let fitting = self.rows.iter().take(limit).take_while(|row| {
            size += row.position.len();
            size <= MAX_BYTES
        });
        let count = fitting.count();
        if count < self.rows.len() {
            self.rows.truncate(count);
            self.end = self.rows.last().map(|row| row.position.clone());
        }
    }

    /// Adds the page of other keys for the same request. The result ends with the shorter one, since
    /// that may lack keys which precede the further ones of the other.
    fn merge(&mut self, other: &Self, direction: Direction, limit: usize) {
        let ends = self.end.take().into_iter().chain(other.end.clone());
        self.end = ends.min_by(|a, b| compare(direction, a, b));
        self.rows.extend_from_slice(&other.rows);
        if let Some(end) = &self.end {
            self.rows
                .retain(|row| compare(direction, &row.position, end).is_le());
        }
        self.cut(direction, limit);
    }
}

impl Default for Findings {
    fn default() -> Self {
        Self {
            indexes: BTreeSet::new(),
            descriptions: BTreeSet::new(),
            page: Ok(Page::default()),
        }
    }
}

impl Findings {
    pub(crate) fn merge(&mut self, other: &Self, direction: Direction, limit: usize) {
        self.indexes.extend(other.indexes.iter().cloned());
        self.descriptions.extend(other.descriptions.iter().cloned());
        match (&mut self.page, &other.page) {
            (Ok(page), Ok(other)) => page.merge(other, direction, limit),
            // Any other failure says more, since it does not pass by itself.
            (Err(failure), _) if failure.code != Code::Unavailable => {}
            (_, Err(failure)) => self.page = Err(failure.clone()),
            (Err(_), Ok(_)) => {}
        }
    }

    pub(crate) fn size(&self) -> usize {
        let rows = self.page.iter().flat_map(|page| &page.rows);
        let kinds = self.descriptions.iter().map(|each| each.kind.len());
        rows.map(|row| row.position.len() + row.key.len())
            .chain(kinds)
            .sum()
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.list(&self.indexes, |out, (field, fingerprint)| {
            out.bytes(field.as_bytes());
            out.checksum(*fingerprint);
        });
        if !self.descriptions.is_empty() {
            out.push(DESCRIBED);
            out.list(&self.descriptions, write_description);
        }
        out.push(self.page.is_ok().into());
        match &self.page {
            Ok(page) => {
                out.list(&page.rows, |out, row| {
                    out.bytes(&row.position);
                    out.bytes(row.key.as_bytes());
                });
                out.list(&page.end, |out, end| out.bytes(end));
            }
            Err(failure) => {
                out.bytes(failure.code.name().as_bytes());
                out.bytes(failure.reason.as_bytes());
            }
        }
    }

    pub(crate) fn read(from: &mut &[u8]) -> Option<Self> {
        let indexes = from.list(|from| Some((from.text()?.into(), from.checksum()?)))?;
        let mut descriptions = BTreeSet::new();
        if let Some(rest) = from.strip_prefix(&[DESCRIBED]) {
            *from = rest;
            descriptions.extend(from.list(read_description)?);
        }
        let page = if from.flag()? {
            Ok(Page {
                rows: from.list(|from| {
                    Some(Row {
                        position: from.bytes()?.into(),
                        key: from.text()?.into(),
                    })
                })?,
                end: from.list(|from| Some(from.bytes()?.into()))?.pop(),
            })
        } else {
            Err(Failure::new(Code::parse(from.text()?)?, from.text()?))
        };
        Some(Self {
            indexes: indexes.into_iter().collect(),
            descriptions,
            page,
        })
    }
}

pub(crate) fn write_description(out: &mut Vec<u8>, description: &Description) {
    out.bytes(description.field.as_bytes());
    out.number(description.version);
    out.bytes(description.kind.as_bytes());
}

pub(crate) fn read_description(from: &mut &[u8]) -> Option<Description> {
    Some(Description::new(from.text()?, from.number()?, from.text()?))
}
