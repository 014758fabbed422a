//! Keeps the main workers at their number, and on one version of the code.
//!
//! A *successor* replaces all main workers at the moment at which it has loaded its code. That code
//! is saved, and the further main workers are *copies*, which load only the saved code. So it does
//! not matter what happens on disk between two starts. A main worker that is lost is replaced by a
//! copy, and the last one by a successor.

use super::Io;
use super::worker::{Role, Worker, with_role};
use crate::workers::{Source, WorkerId};
use chatroom_manifest::Manifest;
use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::Duration;
use tracing::{error, info, warn};

/// The first and the longest pause between starts of a main worker that keeps failing by itself.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// With this many draining workers for each main one, replacements wait.
pub(super) const MAX_DRAINING_WORKERS: usize = 4;

type Workers = BTreeMap<WorkerId, Worker>;

/// When to start a worker.
#[derive(Debug, Default)]
struct Start {
    at: Option<Duration>,
    backoff: Duration,
}

impl Start {
    fn after_backoff(&mut self, now: Duration) {
        self.backoff = (2 * self.backoff).clamp(MIN_BACKOFF, MAX_BACKOFF);
        self.at = Some(now + self.backoff);
    }

    const fn at_once(now: Duration) -> Self {
        Self {
            at: Some(now),
            backoff: Duration::ZERO,
        }
    }

    fn is_due(&self, now: Duration) -> bool {
        self.at.is_some_and(|time| time <= now)
    }
}

#[derive(Debug, Default)]
pub(super) struct Mains {
    /// How many there should be.
    wanted: usize,
    /// The code for the next worker, unless that is a copy.
    source: Source,
    pub(super) has_saved_code: bool,
    pub(super) manifest: Option<Arc<Manifest>>,
    /// Whether the last start from the code on disk has failed.
    is_disk_broken: bool,
    /// Whether a reload has yet to yield a main worker.
    is_reloading: bool,
    /// Why there is no main worker, if the last attempt to start one has failed.
    pub(super) outage: Option<String>,
    successor: Start,
    /// From when on missing copies are started.
    copies: Start,
}

impl Mains {
    pub(super) fn new(wanted: usize) -> Self {
        Self {
            wanted,
            successor: Start::at_once(Duration::ZERO),
            ..Self::default()
        }
    }

    /// Returns the code for a new worker.
    pub(super) fn source(&self, role: Role) -> Source {
        if role == Role::Copy {
            Source::Saved
        } else {
            self.source
        }
    }

    /// Returns the role of a worker that has to be started now.
    pub(super) fn take_due(&mut self, workers: &Workers, now: Duration) -> Option<Role> {
        let count = |role| with_role(workers, role).count();
        let mains = count(Role::Main);
        if self.successor.is_due(now)
            && (mains == 0 || count(Role::Draining) + mains <= self.max_draining())
        {
            self.successor.at = None;
            if count(Role::Successor) == 0 {
                return Some(Role::Successor);
            }
        }
        let can_copy = mains > 0 && self.has_saved_code && self.copies.is_due(now);
        (can_copy && mains + count(Role::Copy) < self.wanted).then_some(Role::Copy)
    }

    const fn max_draining(&self) -> usize {
        MAX_DRAINING_WORKERS * self.wanted
    }

    pub(super) fn reload(&mut self, io: &mut impl Io, workers: &mut Workers, now: Duration) {
        // A worker that is starting may have read the previous code, or hang in it.
        kill_all(io, workers, Role::Successor);
        for worker in workers.values_mut() {
            worker.is_outdated = true;
        }
        self.is_reloading = true;
        self.source = Source::Disk;
        self.successor.at = Some(now);
    }

    /// Lets a successor replace all main workers.
    pub(super) fn promote(
        &mut self,
        io: &mut impl Io,
        workers: &mut Workers,
        successor: WorkerId,
        manifest: Manifest,
        now: Duration,
    ) {
        kill_all(io, workers, Role::Copy);
        for worker in workers.values_mut() {
            if worker.role == Role::Main {
                worker.role = Role::Draining;
            }
        }
        let worker = workers.get_mut(&successor).expect("it has started");
        worker.role = Role::Main;
        self.source = worker.source;
        let names = manifest
            .types
            .keys()
            .map(String::as_str)
            .collect::<Vec<_>>()
            .join(", ");
        if self.source == Source::Disk {
            self.has_saved_code = io.save_code(successor);
            self.is_disk_broken = false;
        }
        if self.is_disk_broken {
            warn!("the previous code serves {names} in a new worker, until the next reload");
        } else if self.manifest.is_some() {
            info!("a new worker serves {names}");
        }
        if self.wanted > 1 && !self.has_saved_code {
            warn!(
                "one worker runs all calls: --workers needs code that the supervisor can keep, \
                 which is up to 10 MiB of Python modules, or an executable on Linux"
            );
        }
        // A worker that merely replaces a failed one is no deploy.
        let was_reloaded = self.source == Source::Disk && mem::take(&mut self.is_reloading);
        if was_reloaded || self.manifest.as_deref() != Some(&manifest) {
            self.manifest = Some(Arc::new(manifest));
        }
        // A failure no longer replaces all main workers, so a worker that isolates its calls must
        // not get other code than they have.
        if self.wanted > 1 && self.has_saved_code {
            self.source = Source::Saved;
        }
        self.copies = Start::at_once(now);
        self.outage = None;
    }

    /// Lets a copy join the main workers. Returns whether it may.
    pub(super) fn admit(&mut self, copy: &mut Worker, manifest: &Manifest) -> bool {
        // Installed packages are not saved, and may have changed. Schemas are not compared, since
        // a default such as the time of the start differs in each process.
        fn outline(manifest: &Manifest) -> impl Iterator<Item = (&String, bool)> {
            manifest.types.iter().map(|(name, each)| (name, each.io))
        }
        let is_same = self
            .manifest
            .as_ref()
            .is_some_and(|own| outline(own).eq(outline(manifest)));
        if is_same {
            copy.role = Role::Main;
            self.outage = None;
        }
        is_same
    }

    /// Replaces a main worker that has an abandoned run. The last one goes on meanwhile.
    pub(super) fn replace(&mut self, workers: &mut Workers, id: WorkerId, now: Duration) {
        let count = |role| with_role(workers, role).count();
        if count(Role::Main) > 1 && count(Role::Draining) < self.max_draining() {
            workers.get_mut(&id).expect("it is in the pool").role = Role::Draining;
        } else {
            self.successor.at = Some(now);
        }
    }

    /// Replaces a main worker that has failed, and is no longer among the `others`.
    pub(super) fn handle_loss(&mut self, others: &Workers, lost: &Worker, now: Duration) {
        let start = if with_role(others, Role::Main).next().is_some() {
            &mut self.copies
        } else {
            &mut self.successor
        };
        // If a call may be the cause, a pause would let one key delay all others.
        if lost.is_idle() && now < lost.started + MAX_BACKOFF {
            start.after_backoff(now);
        } else {
            *start = Start::at_once(now);
        }
    }

    /// Starts another successor after a pause.
    pub(super) fn retry(&mut self, now: Duration) {
        self.successor.after_backoff(now);
    }

    /// Draws the conclusions from a worker of any role that has not started.
    pub(super) fn handle_failed_start(
        &mut self,
        others: &Workers,
        failed: &Worker,
        why: &str,
        now: Duration,
    ) {
        if failed.role == Role::Copy {
            warn!("{why}; the other main workers keep running (--workers)");
            return self.copies.after_backoff(now);
        }
        self.is_disk_broken |= failed.source == Source::Disk;
        if self.has_saved_code && !failed.is_outdated {
            self.source = failed.source.other();
        }
        if failed.role != Role::Successor {
            return;
        }
        if with_role(others, Role::Main).next().is_some() {
            warn!("{why}; the previous worker keeps running");
            if with_role(others, Role::Main).any(|id| !others[&id].abandoned.is_empty()) {
                self.retry(now);
            }
        } else {
            // The owner of the pool reports a failure of the very first worker.
            if self.manifest.is_some() {
                error!("{why}; trying again");
            }
            self.outage = Some(why.to_owned());
            self.retry(now);
        }
    }
}

/// Kills the workers of a role that has no tasks.
fn kill_all(io: &mut impl Io, workers: &mut Workers, role: Role) {
    for id in with_role(workers, role).collect::<Vec<_>>() {
        workers.remove(&id);
        io.kill(id);
    }
}
