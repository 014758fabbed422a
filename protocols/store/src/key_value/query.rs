//! Parses and answers queries, as lines of text or as length-prefixed frames.

use super::refusal::Refusal;
use super::{KeyValue, last_key};
use crate::replica::escape::{escape, split_word, unescape};
use crate::replica::numbers::{push_number, push_number_text};
use crate::replica::watches::{ChangeLog, Watch};
use alloc::borrow::Cow;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::{ControlFlow, Range};

/// The target size of one page of a `scan` or `watch` reply, in bytes.
pub(super) const PAGE: usize = 64 << 10;
/// Room for the words before the value in the reply to `get` or `stat`.
const HEADER_LEN: usize = 40;

/// A reply that is being written. A `String` is a line, which escapes keys and values. A `Vec<u8>`
/// is the body of a frame, which has each as `LENGTH-BYTES`: its length in decimal, a hyphen, and
/// its raw bytes.
pub(super) trait ReplyBuffer: Default + From<String> + AsRef<[u8]> {
    fn push_text(&mut self, text: &str);
    fn prepend(&mut self, text: &str);
    /// Appends a space and a number.
    fn push_number(&mut self, number: u64);
    /// Appends a space and a key or value.
    fn push_data(&mut self, data: &[u8]);
    /// Appends a space and the value that ends the reply, and so may contain spaces.
    fn push_last(&mut self, value: &[u8]) {
        self.push_data(value);
    }
}

impl ReplyBuffer for String {
    fn push_text(&mut self, text: &str) {
        self.push_str(text);
    }

    fn prepend(&mut self, text: &str) {
        self.insert_str(0, text);
    }

    fn push_number(&mut self, number: u64) {
        self.push(' ');
        push_number_text(self, number);
        self.pop();
    }

    fn push_data(&mut self, data: &[u8]) {
        self.push(' ');
        escape(data, false, self);
    }

    fn push_last(&mut self, value: &[u8]) {
        self.push(' ');
        escape(value, true, self);
    }
}

impl ReplyBuffer for Vec<u8> {
    fn push_text(&mut self, text: &str) {
        self.extend_from_slice(text.as_bytes());
    }

    fn prepend(&mut self, text: &str) {
        self.splice(..0, text.bytes());
    }

    fn push_number(&mut self, number: u64) {
        self.push(b' ');
        push_number(self, number);
        self.pop();
    }

    fn push_data(&mut self, data: &[u8]) {
        self.push_number(data.len() as u64);
        self.push(b'-');
        self.extend_from_slice(data);
    }
}

pub(super) enum Query<'a> {
    Get(Cow<'a, [u8]>),
    Stat(Cow<'a, [u8]>),
    /// An empty `after` starts at the first key.
    Scan {
        prefix: Cow<'a, [u8]>,
        after: Cow<'a, [u8]>,
    },
    Watch(Watch),
}

impl<'a> Query<'a> {
    /// Parses `get` or `stat`, whose key may be escaped or length-prefixed.
    pub(super) fn parse_lookup(line: &'a [u8]) -> Option<Self> {
        match line.strip_prefix(b"get ") {
            Some(key) => last_key(key).map(Self::Get),
            None => last_key(line.strip_prefix(b"stat ")?).map(Self::Stat),
        }
    }

    /// Parses any query in escaped text.
    pub(super) fn parse(query: &'a str) -> Option<Self> {
        let line = query.as_bytes();
        match split_word(line).unwrap_or((line, b"")) {
            (b"scan", rest) => {
                let (prefix, after) = split_word(rest).unwrap_or((rest, b""));
                let after = unescape(after).filter(|_| !after.contains(&b' '))?;
                Some(Self::Scan {
                    prefix: unescape(prefix)?,
                    after,
                })
            }
            (b"watch" | b"wait", _) => Watch::parse(query).map(|(watch, _)| Self::Watch(watch)),
            _ => Self::parse_lookup(line),
        }
    }
}

/// Returns the least key that is greater than all keys with this prefix, if there is one.
fn end_of(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

impl KeyValue {
    pub(super) fn answer<B: ReplyBuffer>(&self, query: &Query<'_>) -> B {
        match query {
            _ if self.restoration.is_some() => {
                format!("error {}", Refusal::Restoring.reason()).into()
            }
            Query::Get(key) | Query::Stat(key) => {
                let Some(pair) = self.pairs.get(key) else {
                    return String::from("none").into();
                };
                let mut reply = B::from(String::with_capacity(HEADER_LEN + pair.value.len()));
                if matches!(query, Query::Get(_)) {
                    reply.push_text("value");
                } else {
                    reply.push_text("stat");
                    reply.push_number(self.revision_of(pair));
                }
                reply.push_last(pair.value);
                reply
            }
            Query::Scan { prefix, after } => self.scan(prefix, after),
            Query::Watch(watch) => self.history.page(self.start_of(watch), &watch.prefix),
        }
    }

    /// Returns the revision after which a watch starts. 0 stands for the empty store's revision, as
    /// long as all changes since then are retained.
    fn start_of(&self, watch: &Watch) -> u64 {
        if watch.after == 0 && self.history.has(self.first_id) {
            self.first_id
        } else {
            watch.after
        }
    }

    /// Returns the ranks, or indexes in key order, of the keys that start with `prefix` and sort
    /// after `after`.
    fn ranks(&self, prefix: &[u8], after: &[u8]) -> Range<usize> {
        // A zero byte makes the next possible key.
        let start = self.pairs.rank(prefix.max(&[after, &[0]].concat()));
        start..end_of(prefix).map_or(self.pairs.len(), |end| self.pairs.rank(&end))
    }

    /// Returns one page of a scan as `pairs COUNT of ALL KEY VALUE …`. `COUNT` is the number of
    /// pairs on this page, and `ALL` the number on this and later pages. Pairs outside the page are
    /// counted without being visited.
    fn scan<B: ReplyBuffer>(&self, prefix: &[u8], after: &[u8]) -> B {
        let ranks = self.ranks(prefix, after);
        let mut page = B::default();
        let mut count = 0;
        for pair in self.pairs.skip(ranks.start).take(ranks.len()) {
            page.push_data(pair.key);
            page.push_data(pair.value);
            count += 1;
            if page.as_ref().len() >= PAGE {
                break;
            }
        }
        page.prepend(&format!("pairs {count} of {}", ranks.len()));
        page
    }
}

impl ChangeLog for KeyValue {
    fn revision(&self) -> u64 {
        self.history.revision
    }

    fn is_quiet(&self, watch: &Watch) -> bool {
        self.history.is_quiet(self.start_of(watch), &watch.prefix)
    }

    fn visit_keys(&self, after: u64, visit: &mut dyn FnMut(&[u8])) -> bool {
        if after < self.history.revision {
            self.history.after(after).for_each(|(_, key, _)| visit(key));
        }
        self.history.has(after)
    }

    fn size_after(&self, revision: u64) -> usize {
        self.history.size_after(self.rules, revision)
    }
}

/// Access for the protocols that replicate the store, which index watches and merge the scans of
/// shards.
impl KeyValue {
    /// Returns the revision of the latest change.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.history.revision
    }

    /// Calls `visit` with each key that is not less than `from` and its value, until it breaks.
    pub(crate) fn visit<'a>(
        &'a self,
        from: &[u8],
        mut visit: impl FnMut(&'a [u8], &'a [u8]) -> ControlFlow<()>,
    ) {
        let _ = self
            .pairs
            .skip(self.pairs.rank(from))
            .try_for_each(|pair| visit(pair.key, pair.value));
    }

    /// Returns the number of keys that start with `prefix` and sort after `after`.
    #[must_use]
    pub(crate) fn count(&self, prefix: &[u8], after: Option<&[u8]>) -> usize {
        self.ranks(prefix, after.unwrap_or_default()).len()
    }
}
