//! Scans over several stores with disjoint keys, such as the buckets of a sharded agent.

use super::KeyValue;
use super::query::{PAGE, Query, ReplyBuffer};
use crate::replica::escape::to_text;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::ControlFlow;

/// The bytes that a pair counts towards a page, in addition to its key and value.
const OVERHEAD: usize = 8;

/// The arguments of `scan`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan {
    /// The prefix of the keys.
    pub prefix: Vec<u8>,
    /// The key after which the page starts. Empty for the first page.
    pub after: Vec<u8>,
}

impl Scan {
    /// Parses `scan [PREFIX [AFTER]]`, where `AFTER` is the key after which the page starts.
    #[must_use]
    pub fn parse(request: &[u8]) -> Option<Self> {
        let text = request.starts_with(b"scan").then(|| to_text(request))?;
        let Query::Scan { prefix, after } = Query::parse(&text)? else {
            return None;
        };
        Some(Self {
            prefix: prefix.into(),
            after: after.into(),
        })
    }
}

/// One page of a scan: of all pairs that were added, those with the lowest keys, as many as fill a
/// page. Merging pages leaves no gap: a page that has dropped pairs is full, so the merged page
/// ends at or before that page's last key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanPage {
    pairs: BTreeMap<Vec<u8>, Vec<u8>>,
    size: usize,
    /// How many keys match the scan, on this page and later ones.
    pub total: u64,
}

impl ScanPage {
    /// Returns the keys and values in order.
    #[must_use]
    pub const fn pairs(&self) -> &BTreeMap<Vec<u8>, Vec<u8>> {
        &self.pairs
    }

    /// Returns the size of the page in bytes.
    #[must_use]
    pub const fn size(&self) -> usize {
        self.size
    }

    /// Adds a pair. Returns `false` if it belongs to a later page.
    pub fn insert(&mut self, key: &[u8], value: &[u8]) -> bool {
        if self.size >= PAGE
            && self
                .pairs
                .last_key_value()
                .is_some_and(|(last, _)| **last < *key)
        {
            return false;
        }
        self.size += key.len() + value.len() + OVERHEAD;
        self.pairs.insert(key.into(), value.into());
        while let Some(last) = self.pairs.last_entry()
            && let rest = self.size - (last.key().len() + last.get().len() + OVERHEAD)
            && rest >= PAGE
        {
            last.remove();
            self.size = rest;
        }
        true
    }

    /// Adds the pairs of a store that match a scan.
    pub fn add_store(&mut self, store: &KeyValue, Scan { prefix, after }: &Scan) {
        self.total += store.count(prefix, Some(after)) as u64;
        store.visit(prefix.max(after), |key, value| {
            if key == after || key.starts_with(prefix) && self.insert(key, value) {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
    }

    /// Adds the page that other stores have for the same scan.
    pub fn merge(&mut self, other: &Self) {
        self.total = self.total.saturating_add(other.total);
        for (key, value) in &other.pairs {
            self.insert(key, value);
        }
    }

    /// Returns the reply to the scan, as a line or the body of a frame.
    #[must_use]
    pub fn to_reply(&self, is_framed: bool) -> Vec<u8> {
        if is_framed {
            self.write()
        } else {
            self.write::<String>().into_bytes()
        }
    }

    fn write<B: ReplyBuffer>(&self) -> B {
        let mut reply = B::from(format!("pairs {} of {}", self.pairs.len(), self.total));
        for (key, value) in &self.pairs {
            reply.push_data(key);
            reply.push_data(value);
        }
        reply
    }
}
