//! The store's revision counter and recent changes, which serve watches. Both are replicated state,
//! so a client can resume a watch on any server. But no command depends on the changes, so a server
//! that is low on disk space keeps fewer of them.
//!
//! `Rules::V0` and `Rules::V1` are the old and the new version of what the store's commands do.

use super::query::{PAGE, ReplyBuffer};
use super::refusal::Refusal;
use super::rules::Rules;
use crate::pairs::Pair;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::sync::Arc;

/// The size of the retained changes in bytes, above which the oldest revisions are compacted away.
const MAX_SIZE: usize = 4 << 20;
/// Under `Rules::V1`, this many revisions are retained beyond `MAX_SIZE` while the quota has room
/// for them. Otherwise five large values in a row would overrun every watcher.
const MIN_REVISIONS: u64 = 64;
/// The bytes that a change counts in addition to its key and value.
const OVERHEAD: usize = 18;

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct History {
    /// The current revision, which each command that changes keys increases by one.
    pub(super) revision: u64,
    /// All changes after this revision are kept. `None` until a client asks for a revision: a store
    /// that nobody watches does not pay for retaining changes.
    pub(super) kept_after: Option<u64>,
    /// The retained changes, ordered by revision and key.
    changes: VecDeque<Change>,
    /// The size of `changes` in bytes.
    pub(super) size: usize,
    /// Whether the command that is being applied has changed a key.
    is_open: bool,
}

#[derive(Clone, Debug, Hash)]
struct Change {
    revision: u64,
    key_len: usize,
    /// The key, followed for a put by `=` and the new value.
    bytes: Arc<[u8]>,
}

impl Change {
    fn as_pair(&self) -> Pair<'_> {
        let (key, value) = self.bytes.split_at(self.key_len);
        Pair::new(key, value, self.revision)
    }

    fn size(&self, rules: Rules) -> usize {
        rules.length(&self.bytes) + OVERHEAD
    }
}

impl History {
    /// Returns a history that retains nothing.
    pub(super) fn at(revision: u64) -> Self {
        Self {
            revision,
            ..Self::default()
        }
    }

    /// Starts retaining changes, unless it does already, and returns the current revision.
    pub(super) fn keep(&mut self) -> u64 {
        self.kept_after.get_or_insert(self.revision);
        self.revision
    }

    /// Returns the revision that the store has once the current command is finished.
    pub(super) fn pending_revision(&self) -> u64 {
        self.revision + u64::from(self.is_open)
    }

    /// Records a put, or a delete for `None`, in the next revision. The keys of one revision must
    /// be recorded in ascending order.
    pub(super) fn record(&mut self, rules: Rules, key: &[u8], value: Option<&[u8]>) {
        self.is_open = true;
        if self.kept_after.is_some() {
            self.push(rules, self.revision + 1, key, value);
        }
    }

    fn push(&mut self, rules: Rules, revision: u64, key: &[u8], value: Option<&[u8]>) {
        let bytes = match value {
            Some(value) => [key, b"=", value].concat().into(),
            None => key.into(),
        };
        let change = Change {
            revision,
            key_len: key.len(),
            bytes,
        };
        self.size += change.size(rules);
        self.changes.push_back(change);
    }

    /// Finishes a command: increases the revision if a key changed, and compacts old revisions.
    /// `spare` is the unused part of the quota.
    pub(super) fn close(&mut self, rules: Rules, spare: usize) {
        self.revision += u64::from(core::mem::take(&mut self.is_open));
        while self.size > MAX_SIZE
            && let Some(oldest) = self.changes.front().map(|change| change.revision)
        {
            if rules == Rules::V1
                && self.revision - oldest < MIN_REVISIONS
                && self.size - MAX_SIZE <= spare
            {
                return;
            }
            self.forget_oldest(rules);
        }
    }

    /// Forgets the oldest revisions until at most `size` bytes are left.
    pub(super) fn shorten(&mut self, rules: Rules, size: usize) {
        while self.size > size {
            self.forget_oldest(rules);
        }
    }

    fn forget_oldest(&mut self, rules: Rules) {
        let oldest = self.changes.front().map(|change| change.revision);
        self.kept_after = oldest.or(self.kept_after);
        while let Some(change) = self.changes.front()
            && Some(change.revision) == oldest
        {
            self.size -= change.size(rules);
            self.changes.pop_front();
        }
    }

    pub(super) fn recount(&mut self, rules: Rules) {
        self.size = self.changes.iter().map(|change| change.size(rules)).sum();
    }

    pub(super) fn len(&self) -> usize {
        self.changes.len()
    }

    /// Returns the changes without the first `count`, as the pairs that snapshots store: a pair's
    /// `tag` is the revision, and the value is empty for a delete and has the prefix `=` for a put.
    pub(super) fn skip(&self, count: usize) -> impl Iterator<Item = Pair<'_>> {
        self.changes.iter().skip(count).map(Change::as_pair)
    }

    /// Appends a change from a snapshot. Returns `false` if it is out of order or range.
    pub(super) fn restore(&mut self, rules: Rules, change: Pair<'_>) -> bool {
        let last = self.changes.back().map(Change::as_pair);
        let is_next = last.is_none_or(|last| (last.tag, last.key) < (change.tag, change.key));
        self.push(
            rules,
            change.tag,
            change.key,
            change.value.strip_prefix(b"="),
        );
        is_next && self.has(change.tag) && self.kept_after != Some(change.tag)
    }

    pub(super) fn has(&self, revision: u64) -> bool {
        self.kept_after
            .is_some_and(|oldest| (oldest..=self.revision).contains(&revision))
    }

    /// Returns the retained changes after a revision, each as its revision, key and new value.
    pub(super) fn after(&self, revision: u64) -> impl Iterator<Item = (u64, &[u8], Option<&[u8]>)> {
        self.skip(
            self.changes
                .partition_point(|change| change.revision <= revision),
        )
        .map(|change| (change.tag, change.key, change.value.strip_prefix(b"=")))
    }

    /// Returns the size in bytes of the retained changes after a revision.
    pub(super) fn size_after(&self, rules: Rules, revision: u64) -> usize {
        self.changes
            .iter()
            .rev()
            .take_while(|change| change.revision > revision)
            .map(|change| change.size(rules))
            .sum()
    }

    /// Returns whether the revision `after` is retained and no key with `prefix` has changed since.
    pub(super) fn is_quiet(&self, after: u64, prefix: &[u8]) -> bool {
        self.has(after)
            && (after == self.revision
                || !self.after(after).any(|(_, key, _)| key.starts_with(prefix)))
    }

    /// Returns the answer to `watch`: whole revisions, as many as fit.
    pub(super) fn page<B: ReplyBuffer>(&self, after: u64, prefix: &[u8]) -> B {
        if !self.has(after) {
            let kept = match self.kept_after {
                Some(oldest) => format!("the store has {oldest} to {}", self.revision),
                None => "the store keeps none yet".into(),
            };
            let reason = Refusal::NoRevision.reason_with(format_args!(
                "{after}: {kept}: ask for the revision, scan, and watch from there"
            ));
            return B::from(format!("error {reason}"));
        }
        let mut page = B::default();
        let mut count = 0;
        let mut last = after;
        let mut next = self.revision;
        for (revision, key, value) in self
            .after(after)
            .filter(|(_, key, _)| key.starts_with(prefix))
        {
            if revision != last && page.as_ref().len() >= PAGE {
                next = revision - 1;
                break;
            }
            last = revision;
            count += 1;
            page.push_number(revision);
            page.push_text(if value.is_some() { " put" } else { " delete" });
            page.push_data(key);
            if let Some(value) = value {
                page.push_data(value);
            }
        }
        page.prepend(&format!("changes {next} {count}"));
        page
    }
}
