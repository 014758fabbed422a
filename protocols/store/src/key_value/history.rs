//! The store's revision counter and recent changes, which serve watches. Both are replicated state,
//! so a client can resume a watch on any server.

use super::{PAGE, numbered, size, split_numbered};
use crate::pairs::Pairs;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_replica::escape::escape;
use core::fmt::Write;
use core::ops::ControlFlow;

/// The maximum size of the retained changes, in bytes after escaping. Above it, the oldest
/// revisions are compacted away.
const MAX_SIZE: usize = 4 << 20;
/// The prefix of the error message for a revision that is not retained.
pub(super) const NO_REVISION: &str = "no revision ";

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct History {
    /// The current revision, which each command that changes keys increases by one.
    pub(super) revision: u64,
    /// All changes after this revision are kept. `None` until a client asks for a revision: a store
    /// that nobody watches does not pay for it.
    pub(super) kept_after: Option<u64>,
    /// The retained changes, keyed by revision and key. The value is `=` and the new value for a
    /// put, and empty for a delete.
    pub(super) changes: Pairs,
    /// The size of `changes` in bytes after escaping.
    pub(super) size: usize,
    /// Whether the command that is being applied has changed a key.
    pub(super) is_open: bool,
}

impl History {
    /// Starts retaining changes, unless it does already, and returns the current revision.
    pub(super) fn keep(&mut self) -> u64 {
        self.kept_after.get_or_insert(self.revision);
        self.revision
    }

    /// Records a put, or a delete for `None`, in the next revision. A revision may change each key
    /// only once.
    pub(super) fn record(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.is_open = true;
        if self.kept_after.is_some() {
            let key = numbered(self.revision + 1, key);
            let change = value.map_or_else(Vec::new, |value| [b"=", value].concat());
            self.size += size(&key, &change);
            self.changes.insert(&key, &change);
        }
    }

    /// Finishes a command: increases the revision if a key changed, and compacts old revisions.
    pub(super) fn close(&mut self) {
        self.revision += u64::from(core::mem::take(&mut self.is_open));
        while self.size > MAX_SIZE
            && let Some(oldest) = &mut self.kept_after
        {
            *oldest += 1;
            let prefix = numbered(*oldest, b"");
            for key in self.changes.keys_with(&prefix) {
                let change = self.changes.remove(&key).unwrap_or_default();
                self.size -= size(&key, &change);
            }
        }
    }

    fn has(&self, revision: u64) -> bool {
        self.kept_after
            .is_some_and(|oldest| (oldest..=self.revision).contains(&revision))
    }

    /// Calls `visit` for each change after the revision `after` whose key starts with `prefix`.
    fn visit(
        &self,
        after: u64,
        prefix: &[u8],
        mut visit: impl FnMut(u64, &[u8], Option<&[u8]>) -> ControlFlow<()>,
    ) {
        let first = numbered(after + 1, b"");
        self.changes
            .visit(&first, |key, change| match split_numbered(key) {
                Some((revision, key)) if key.starts_with(prefix) => {
                    visit(revision, key, change.strip_prefix(b"="))
                }
                Some(_) | None => ControlFlow::Continue(()),
            });
    }

    /// Returns whether the revision `after` is retained and no key with `prefix` has changed since.
    pub(super) fn is_quiet(&self, after: u64, prefix: &[u8]) -> bool {
        let mut is_quiet = self.has(after);
        if is_quiet && after < self.revision {
            self.visit(after, prefix, |_, _, _| {
                is_quiet = false;
                ControlFlow::Break(())
            });
        }
        is_quiet
    }

    /// Returns the answer to `watch`: whole revisions, as many as fit.
    pub(super) fn page(&self, after: u64, prefix: &[u8]) -> String {
        if !self.has(after) {
            let kept = match self.kept_after {
                Some(oldest) => format!("the store has {oldest} to {}", self.revision),
                None => "the store keeps none yet".into(),
            };
            return format!(
                "error {NO_REVISION}{after}: {kept}: ask for the revision, scan, and watch from there"
            );
        }
        let (mut text, mut count) = (String::new(), 0);
        let (mut last, mut next) = (after, self.revision);
        self.visit(after, prefix, |revision, key, value| {
            if revision != last && text.len() >= PAGE {
                next = revision - 1;
                return ControlFlow::Break(());
            }
            (last, count) = (revision, count + 1);
            let kind = if value.is_some() { "put" } else { "delete" };
            // Writing to a string never fails.
            let _ = write!(text, " {revision} {kind}");
            for word in [Some(key), value].into_iter().flatten() {
                text.push(' ');
                escape(word, false, &mut text);
            }
            ControlFlow::Continue(())
        });
        format!("changes {next} {count}{text}")
    }
}
