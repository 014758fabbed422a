//! A backup as the start of a test, and the sharing of its [survey](super::survey) among threads.

use super::samples::Samples;
use super::shapes::Outline;
use super::summary::DryRuns;
use super::survey::{Findings, Surveyor, Suspect};
use super::{ApplicationTest, Summary};
use crate::message::Address;
use chatroom_agents::backup::Manifest;
use chatroom_agents::backup::saved::{SavedEntities, SavedEntity};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::{fmt, io};

/// How many entities a thread takes at a time. The result depends on this, and not on the threads.
const BATCH: usize = 500;

/// The entities of a backup, which the [`ApplicationTest`]s of all threads share.
pub struct Backup {
    entities: SavedEntities,
    count: usize,
    date: u64,
    /// What the backup may lack.
    notes: Vec<String>,
    outline: Outline,
    with_work: OnceLock<Vec<Address>>,
    next_batch: AtomicUsize,
    /// How many entities all threads have surveyed.
    done: Mutex<usize>,
    merger: Mutex<Merger>,
    survey: OnceLock<Result<Survey, String>>,
}

/// Adds up the findings of the batches in their order, whichever thread is faster.
#[derive(Default)]
struct Merger {
    sum: Findings,
    merged: usize,
    early: BTreeMap<usize, Findings>,
    has_ended: bool,
}

struct Survey {
    findings: Findings,
    suspects: Vec<Suspect>,
    samples: Samples,
}

impl Merger {
    /// Returns the sum, once, when this batch completes it.
    fn add(&mut self, batch: usize, findings: Findings, count: usize) -> Option<Findings> {
        self.early.insert(batch, findings);
        while !self.has_ended {
            self.sum.merge(self.early.remove(&self.merged)?);
            self.merged += 1;
            if self.merged * BATCH >= count || self.sum.is_conclusive() {
                self.has_ended = true;
                return Some(std::mem::take(&mut self.sum));
            }
        }
        None
    }
}

impl fmt::Debug for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Backup of {} entities", self.count)
    }
}

impl Backup {
    /// Decodes a backup. `written` is the date of its file in milliseconds since 1970, which counts
    /// if the backup has none of its own.
    ///
    /// # Errors
    /// The backup is damaged, comes from a later release or has no entities. The text continues a
    /// sentence that begins with the name of the file.
    pub fn read(
        manifest: &Manifest,
        parts: impl IntoIterator<Item = Vec<u8>>,
        written: u64,
    ) -> Result<Self, String> {
        let entities = SavedEntities::read(manifest, parts)?;
        Ok(Self {
            count: entities.iter().count(),
            date: entities.date().unwrap_or(written),
            notes: manifest.notes.clone(),
            outline: Outline::of(&entities),
            entities,
            with_work: OnceLock::new(),
            next_batch: AtomicUsize::new(0),
            done: Mutex::default(),
            merger: Mutex::default(),
            survey: OnceLock::new(),
        })
    }

    /// Returns the number of its entities.
    #[must_use]
    pub(crate) const fn len(&self) -> usize {
        self.count
    }

    /// Returns when it was taken, in milliseconds since 1970.
    pub(super) const fn date(&self) -> u64 {
        self.date
    }

    /// Returns how many pieces of pending work the survey has found.
    pub(super) fn work(&self) -> usize {
        self.surveyed().map_or(0, |survey| survey.findings.work)
    }

    /// Returns how many entities the survey has found worth a run of their own.
    #[must_use]
    pub fn suspect_count(&self) -> usize {
        self.suspects().len()
    }

    /// Adds to a summary what the survey has noticed.
    pub fn add_findings(&self, summary: &mut Summary) {
        for note in &self.notes {
            summary.note(format!("the backup says: {note}"));
        }
        if let Some(survey) = self.surveyed() {
            survey.findings.add_to(summary, self.count);
        }
    }

    /// Returns a sentence if the `sampled` entities lack a shape of the data.
    pub(super) fn shortfall(&self, sampled: &BTreeSet<Address>) -> Option<String> {
        self.surveyed()?.samples.shortfall(sampled)
    }

    pub(super) fn dry_runs(&self) -> Option<&DryRuns> {
        Some(&self.surveyed()?.findings.runs)
    }

    pub(crate) const fn entities(&self) -> &SavedEntities {
        &self.entities
    }

    pub(super) const fn outline(&self) -> &Outline {
        &self.outline
    }

    /// Returns the entities with which a seed begins.
    pub(crate) fn sample(&self, seed: u64) -> Vec<SavedEntity<'_>> {
        let sample = self.surveyed().map(|survey| survey.samples.of(seed));
        let sample = sample.into_iter().flatten();
        sample.filter_map(|address| self.get(address)).collect()
    }

    pub(crate) fn suspects(&self) -> &[Suspect] {
        self.surveyed().map_or(&[], |survey| &survey.suspects)
    }

    /// Returns whether an entity would fail without the deploy, so that runs should leave it out.
    pub(crate) fn is_excused(&self, kind: &str, key: &str) -> bool {
        self.surveyed()
            .is_some_and(|survey| survey.findings.is_excused(kind, key))
    }

    /// Returns the entities with pending work.
    pub(super) fn with_work(&self) -> &[Address] {
        self.with_work.get_or_init(|| {
            let busy = self
                .entities
                .iter()
                .filter(|entity| !entity.work().is_empty());
            busy.map(|entity| super::past::address(entity.kind, entity.key))
                .collect()
        })
    }

    pub(super) fn get(&self, address: &Address) -> Option<SavedEntity<'_>> {
        self.entities.get(&address.kind, &address.key)
    }

    fn surveyed(&self) -> Option<&Survey> {
        self.survey.get()?.as_ref().ok()
    }

    /// Surveys batches until none is left. The thread that completes the last one sums them up.
    fn take_part(
        &self,
        test: &mut ApplicationTest,
        progress: &dyn Fn(usize, usize),
    ) -> io::Result<()> {
        // The lock keeps one thread from reporting an older count after another's.
        let advance = |count| {
            let mut done = self.done.lock().expect("reporting does not panic");
            *done += count;
            progress(*done, self.count);
        };
        advance(0);
        let mut entities = self.entities.iter();
        let mut position = 0;
        loop {
            let batch = self.next_batch.fetch_add(1, Ordering::Relaxed);
            let start = batch * BATCH;
            if start >= self.count || self.survey.get().is_some() {
                return Ok(());
            }
            let own: Vec<_> = entities
                .by_ref()
                .skip(start - position)
                .take(BATCH)
                .collect();
            position = start + own.len();
            let mut surveyor = Surveyor::new(&mut test.worker, self, test.horizon);
            let findings = surveyor.examine(&own, &|| advance(1))?;
            let mut merger = self.merger.lock().expect("merging does not panic");
            let sum = merger.add(batch, findings, self.count);
            let has_ended = merger.has_ended;
            drop(merger);
            if let Some(mut findings) = sum {
                let samples = Samples::choose(std::mem::take(&mut findings.feature_counts));
                let calls = test.workload_calls()?;
                let mut surveyor = Surveyor::new(&mut test.worker, self, test.horizon);
                surveyor.try_workload(calls, &samples, &mut findings)?;
                let _ = self.survey.set(Ok(Survey {
                    suspects: findings.take_suspects(self.count),
                    findings,
                    samples,
                }));
            }
            if has_ended {
                return Ok(());
            }
        }
    }
}

/// Keeps the other threads from waiting for the batch of one that panics.
struct Unwinding<'a>(&'a Backup);

impl Drop for Unwinding<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let _ = self.0.survey.set(Err("the survey has panicked".into()));
        }
    }
}

impl ApplicationTest {
    /// Checks that a backup belongs to this application. That can be told only in a deploy, since
    /// without the old version a class may have been renamed.
    ///
    /// # Errors
    /// Neither version has a type of the backup.
    pub fn check_owns(&self, backup: &Backup) -> io::Result<()> {
        let kinds = self.worker.all_kinds();
        let stored: Vec<_> = backup.entities.types().collect();
        if kinds.iter().any(|kind| stored.contains(&&**kind)) {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "the backup has only {}, which neither version knows: expected a backup of this application",
            stored.join(" and ")
        )))
    }

    /// Has the application read each state of a backup and try each pending call, and lets the later
    /// runs begin with samples of it. Call it once the versions, their tests and the horizon are set.
    ///
    /// All tests that call this with one backup share the work, so they must be set up alike. Each
    /// returns when all of it is done. `progress` gets how many entities are done, and of how many.
    ///
    /// # Errors
    /// The worker of one of these tests can't be started, or provides no valid workload.
    pub fn survey(
        &mut self,
        backup: &Arc<Backup>,
        progress: &dyn Fn(usize, usize),
    ) -> io::Result<()> {
        let _unwinding = Unwinding(backup);
        if let Err(error) = backup.take_part(self, progress) {
            let _ = backup.survey.set(Err(error.to_string()));
        }
        if let Err(error) = backup.survey.wait() {
            return Err(io::Error::other(error.clone()));
        }
        self.backup = Some(Arc::clone(backup));
        Ok(())
    }
}
