//! Watches that wait for a change, indexed by prefix and by deadline.
//!
//! A watch starts to wait and is woken without a read index: a replica applies only decided
//! changes, in order, so one that lags delivers them late but leaves no gap. Only the reply that
//! nothing has changed needs a read index, which the host protocol gets when the watch expires.
//!
//! A client resumes at another server from the last revision that it was told. So while other keys
//! change, the host [reports progress](Watches::take_progress) before that revision is discarded.

use crate::replica::escape::{escape, unescape};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::{Duration, Instant};
use core::ops::Bound::{Included, Unbounded};

/// How long a watch waits if its request has no prefix `wait MS`, or while it holds up later
/// requests of its client.
pub const DEFAULT_WAIT: Duration = Duration::from_millis(1_000);
/// The longest wait in milliseconds that the prefix `wait MS` may ask for.
pub const MAX_WAIT_MILLIS: u64 = 600_000;
/// Watches expire up to this much late, so that many share a timer and a read index.
const EXPIRY_SLACK: Duration = Duration::from_millis(50);
/// After how many bytes of changes progress is reported. The store retains four times as much, and
/// the rest is a client's time to change servers.
const PROGRESS_BYTES: usize = 1 << 20;
/// The pause after a report of progress, for each watch. It bounds the reports to 10,000 a second.
const PROGRESS_PAUSE_MICROS: u64 = 100;

/// A request for the changes to the keys with a prefix.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Watch {
    /// The revision up to which the client knows the changes.
    pub after: u64,
    /// The prefix, unescaped.
    pub prefix: Vec<u8>,
}

impl Watch {
    /// Parses `[wait MS] watch REVISION [PREFIX]`. Also returns how long the watch may wait.
    #[must_use]
    pub fn parse(query: &str) -> Option<(Self, Duration)> {
        let (wait, query) = match query.strip_prefix("wait ") {
            Some(rest) => {
                let (millis, query) = rest.split_once(' ')?;
                let millis = millis
                    .parse()
                    .ok()
                    .filter(|millis| *millis <= MAX_WAIT_MILLIS)?;
                (Duration::from_millis(millis), query)
            }
            None => (DEFAULT_WAIT, query),
        };
        Some((Self::parse_arguments(query.strip_prefix("watch ")?)?, wait))
    }

    /// Parses `REVISION [PREFIX]`.
    pub(crate) fn parse_arguments(text: &str) -> Option<Self> {
        let (after, prefix) = text.split_once(' ').unwrap_or((text, ""));
        let prefix = unescape(prefix.as_bytes()).filter(|_| !prefix.contains(' '))?;
        Some(Self {
            after: after.parse().ok()?,
            prefix: prefix.into(),
        })
    }

    /// Returns the query `watch REVISION PREFIX`.
    #[must_use]
    pub fn to_query(&self) -> String {
        let mut query = format!("watch {} ", self.after);
        escape(&self.prefix, false, &mut query);
        query
    }
}

/// The recent changes of a state that can be watched.
pub trait ChangeLog {
    /// Returns the revision of the latest change.
    fn revision(&self) -> u64;

    /// Returns whether the watch's revision is retained, and none of its keys has changed since.
    fn is_quiet(&self, watch: &Watch) -> bool;

    /// Visits the keys that changed after a revision. Returns `false` if that is not retained.
    fn visit_keys(&self, after: u64, visit: &mut dyn FnMut(&[u8])) -> bool;

    /// Returns the size in bytes of the changes after a revision. With the default, no progress is
    /// reported.
    fn size_after(&self, _revision: u64) -> usize {
        0
    }
}

/// The waiting watches of one replica, each with the host's `Id` and data `T`. The host bounds
/// their number. When a watch is removed, its revision is advanced past the changes to other keys,
/// because those may have been compacted away meanwhile.
#[derive(Clone, Debug, Hash)]
pub struct Watches<Id, T> {
    /// No change up to this revision concerns a waiting watch.
    checked: u64,
    /// By how many bytes of changes the revision that a waiting watch was told may be behind.
    lag: usize,
    /// When progress may be reported again.
    next_progress: Instant,
    waiting: BTreeMap<Id, Waiting<T>>,
    by_prefix: BTreeMap<Vec<u8>, BTreeSet<Id>>,
    by_deadline: BTreeSet<(Instant, Id)>,
}

#[derive(Clone, Debug, Hash)]
struct Waiting<T> {
    watch: Watch,
    deadline: Instant,
    data: T,
}

impl<Id, T> Default for Watches<Id, T> {
    fn default() -> Self {
        Self {
            checked: 0,
            lag: 0,
            next_progress: Instant::ZERO,
            waiting: BTreeMap::new(),
            by_prefix: BTreeMap::new(),
            by_deadline: BTreeSet::new(),
        }
    }
}

impl<Id: Copy + Ord, T> Watches<Id, T> {
    /// Returns whether no watch waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Adds a [quiet](ChangeLog::is_quiet) watch. If the log has changed, [`wake`](Self::wake) must
    /// be called first.
    pub fn insert(
        &mut self,
        log: &dyn ChangeLog,
        id: Id,
        watch: Watch,
        deadline: Instant,
        data: T,
    ) {
        self.remove(id);
        debug_assert!(self.is_empty() || self.checked == log.revision());
        self.checked = log.revision();
        if self.is_empty() {
            self.lag = 0;
        }
        self.lag = self.lag.max(log.size_after(watch.after));
        self.by_prefix
            .entry(watch.prefix.clone())
            .or_default()
            .insert(id);
        self.by_deadline.insert((deadline, id));
        self.waiting.insert(
            id,
            Waiting {
                watch,
                deadline,
                data,
            },
        );
    }

    /// Removes a watch.
    pub fn remove(&mut self, id: Id) -> Option<(Watch, T)> {
        let Waiting {
            mut watch,
            deadline,
            data,
        } = self.waiting.remove(&id)?;
        self.by_deadline.remove(&(deadline, id));
        if let Some(ids) = self.by_prefix.get_mut(&watch.prefix) {
            ids.remove(&id);
            if ids.is_empty() {
                self.by_prefix.remove(&watch.prefix);
            }
        }
        watch.after = self.checked;
        Some((watch, data))
    }

    /// Removes any one watch.
    pub fn pop(&mut self) -> Option<(Watch, T)> {
        self.remove(*self.waiting.keys().next()?)
    }

    /// Removes a watch whose deadline has passed.
    pub fn pop_expired(&mut self, now: Instant) -> Option<(Watch, T)> {
        let (_, id) = self
            .by_deadline
            .first()
            .filter(|(deadline, _)| *deadline <= now)?;
        self.remove(*id)
    }

    /// Returns when to call [`pop_expired`](Self::pop_expired).
    #[must_use]
    pub fn next_timeout(&self) -> Option<Instant> {
        self.by_deadline
            .first()
            .map(|(deadline, _)| *deadline + EXPIRY_SLACK)
    }

    /// Removes the watches whose keys have changed since the last call, or all if those changes are
    /// not retained. Watches of one prefix are equal and adjacent, so that they can share a reply.
    pub fn wake(&mut self, log: &dyn ChangeLog) -> Vec<(Watch, T)> {
        if self.is_empty() {
            return Vec::new();
        }
        let mut ids = Vec::new();
        if !log.visit_keys(self.checked, &mut |key| {
            self.take_prefixes_of(key, &mut ids)
        }) {
            ids.extend(core::mem::take(&mut self.by_prefix).into_values().flatten());
        }
        let woken = ids.into_iter().filter_map(|id| self.remove(id)).collect();
        self.lag = self.lag.saturating_add(log.size_after(self.checked));
        self.checked = log.revision();
        woken
    }

    /// If a report of progress is due, returns the revision up to which no waiting watch has missed
    /// a change, and those watches. They go on waiting.
    pub fn take_progress(&mut self, now: Instant) -> Option<(u64, impl Iterator<Item = &T>)> {
        if self.lag < PROGRESS_BYTES || now < self.next_progress {
            return None;
        }
        self.lag = 0;
        self.next_progress =
            now + Duration::from_micros(PROGRESS_PAUSE_MICROS * self.waiting.len() as u64);
        let watches = self.waiting.values().map(|waiting| &waiting.data);
        Some((self.checked, watches))
    }

    /// Injected bug: no change wakes the watches that wait now.
    pub fn inject_lost_wakeups(&mut self) {
        self.by_prefix.clear();
    }

    fn take_prefixes_of(&mut self, mut key: &[u8], ids: &mut Vec<Id>) {
        // Every indexed prefix of a key is also a prefix of the key's predecessor in the index.
        while let Some((before, _)) = self
            .by_prefix
            .range::<[u8], _>((Unbounded, Included(key)))
            .next_back()
        {
            let common = before.iter().zip(key).take_while(|(a, b)| a == b).count();
            key = &key[..common];
            if common == before.len() {
                ids.extend(self.by_prefix.remove(key).into_iter().flatten());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    /// The key that each revision changed.
    impl ChangeLog for Vec<Vec<u8>> {
        fn revision(&self) -> u64 {
            self.len() as u64
        }

        fn is_quiet(&self, watch: &Watch) -> bool {
            !self[watch.after as usize..]
                .iter()
                .any(|key| key.starts_with(&watch.prefix))
        }

        fn visit_keys(&self, after: u64, visit: &mut dyn FnMut(&[u8])) -> bool {
            self[after as usize..].iter().for_each(|key| visit(key));
            true
        }
    }

    proptest! {
        #[test]
        fn a_change_wakes_exactly_its_watchers(steps in vec((vec(0..3_u8, 0..5), vec(0..3_u8, 1..5)), 0..40)) {
            let mut watches = Watches::default();
            let mut model = Vec::new();
            let mut log = Vec::new();
            for (id, (prefix, key)) in steps.into_iter().enumerate() {
                let watch = Watch { after: log.revision(), prefix };
                watches.insert(&log, id, watch.clone(), Instant::ZERO, id);
                model.push((watch, id));
                log.push(key);
                let mut woken = watches.wake(&log);
                woken.sort_by_key(|(_, id)| *id);
                prop_assert_eq!(woken, model.extract_if(.., |(watch, _)| !log.is_quiet(watch)).collect::<Vec<_>>());
                model.iter_mut().for_each(|(watch, _)| watch.after += 1);
                prop_assert_eq!(watches.by_deadline.len(), model.len());
            }
        }
    }
}
