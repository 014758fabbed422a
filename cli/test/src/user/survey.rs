//! The *survey* of a backup: one pass over all its entities, without simulated servers.
//!
//! The new code reads each state and checks its invariants, and each piece of pending work gets a
//! [dry run](dry_run). That yields the [shapes](super::shapes) from which seeds are sampled, and a
//! few *suspects*. A dry run is only a guess at what will happen, so a simulation confirms them,
//! or else they get a warning.
//! What the old code can't do either can't be held against the deploy, and gets a warning.
//!
//! The runs leave out a key that was already stuck or parked, and an entity on which the old code
//! fails too. The timers, tasks and callbacks that pending work creates are tried only in the runs.
//! A failure that only the survey finds needs `--from` to replay.

mod dry_run;
mod findings;
mod sends;
mod workload;

pub(super) use findings::Findings;
pub(crate) use findings::Suspect;

use super::backup::Backup;
use super::coverage::state_warnings;
use super::process::unexpected;
use super::worker::{SERVABLE, Worker};
use crate::history::Version;
use crate::message::fields;
use crate::rollout::Code;
use chatroom_agents::backup::saved::{SavedEntity, Work};
use chatroom_entity_protocol::limits::MAX_PAYLOAD;
use chatroom_entity_protocol::reply::Status;
use chatroom_sim::observer::Violation;
use findings::{Concern, Failure};
use std::io;
use std::rc::Rc;
use std::time::Duration;

/// The size in bytes at which the requests so far are sent.
const PIPELINE: usize = 1 << 20;

pub(super) struct Surveyor<'a> {
    worker: &'a mut Worker,
    backup: &'a Backup,
    horizon: Duration,
    /// A type that the deploy adds, and to which a stored one may have been renamed.
    added_type: Option<String>,
    findings: Findings,
}

/// Returns the state and the maps of an entity.
fn version_of(entity: SavedEntity<'_>) -> Version {
    let maps = entity.maps().map(|(name, items)| {
        let items = items.map(|(key, json)| (key.into(), json.into()));
        (name.into(), items.collect())
    });
    Version {
        state: entity.state.into(),
        maps: Rc::new(maps.collect()),
        ..Version::default()
    }
}

/// Returns why an entity's work did not advance under the code that wrote the backup.
fn why_stuck(work: &Work<'_>) -> Option<String> {
    if matches!(work.status, Status::Retrying | Status::Parked) {
        return Some(work.reason.clone());
    }
    let background_task = work
        .jobs
        .iter()
        .find(|background_task| background_task.is_stuck)?;
    Some(format!(
        "its task {} waits",
        background_task.invocation.handler
    ))
}

/// Parses the answer to `check`.
fn verdict(answer: &str) -> Option<Failure> {
    match fields(answer) {
        ["holds", _, _] => None,
        ["violated", name, reason] => Some(Failure::new(name, reason)),
        _ => Some(Failure::new(
            "protocol",
            &unexpected(answer, "`holds` or `violated`"),
        )),
    }
}

impl From<Violation> for Failure {
    fn from(violation: Violation) -> Self {
        Self {
            ends_worker: true,
            ..Self::new(violation.property, &violation.text)
        }
    }
}

impl<'a> Surveyor<'a> {
    pub(super) fn new(worker: &'a mut Worker, backup: &'a Backup, horizon: Duration) -> Self {
        let is_added = |kind: &&String| {
            let is_old = worker.has_old() && worker.greeting(Code::Old).kinds.contains(kind);
            !is_old && backup.entities().types().all(|stored| stored != *kind)
        };
        Self {
            added_type: worker
                .greeting(Code::New)
                .kinds
                .iter()
                .find(is_added)
                .cloned(),
            worker,
            backup,
            horizon,
            findings: Findings::default(),
        }
    }

    /// Surveys some entities. What the worker has done before matters only if they share files.
    /// `on_done` is called after each entity.
    pub(super) fn examine(
        &mut self,
        entities: &[SavedEntity<'a>],
        on_done: &dyn Fn(),
    ) -> io::Result<Findings> {
        self.worker.reset_keeping_files(0)?;
        let failures = self.check_states(Code::New, entities)?;
        let failed = entities
            .iter()
            .zip(&failures)
            .filter(|(_, value)| value.is_some());
        let failed: Vec<_> = failed.map(|(entity, _)| *entity).collect();
        let mut old_failures = self.check_states(Code::Old, &failed)?.into_iter();
        for (&entity, failure) in entities.iter().zip(failures) {
            if self.findings.is_conclusive() {
                break;
            }
            let work = entity.work();
            self.findings.surveyed += 1;
            self.findings.work += work.count();
            let old_failure = failure.as_ref().and_then(|_| old_failures.next()?);
            let is_old =
                |new: &Failure| old_failure.is_some_and(|old| old.property == new.property);
            match (why_stuck(&work), failure) {
                (Some(reason), _) => self.findings.excuse(entity, Concern::Stuck, &reason),
                (None, Some(failure)) if is_old(&failure) => {
                    let concern = Concern::OldFails(failure.property);
                    self.findings.excuse(entity, concern, &failure.reason);
                }
                (None, Some(failure)) => self.findings.convict(entity, failure),
                (None, None) if self.has_type(Code::New, entity.kind) => {
                    self.examine_readable(entity, &work)?;
                }
                (None, None) => self.examine_homeless(entity, &work),
            }
            on_done();
        }
        Ok(std::mem::take(&mut self.findings))
    }

    fn has_type(&self, code: Code, kind: &str) -> bool {
        let kinds = &self.worker.greeting(code).kinds;
        kinds.iter().any(|own| own == kind)
    }

    /// Checks an entity whose type the new code lacks. One at rest may be given up on purpose.
    fn examine_homeless(&mut self, entity: SavedEntity<'_>, work: &Work<'_>) {
        let SavedEntity { kind, .. } = entity;
        let is_old = self.worker.has_old() && !self.has_type(Code::Old, kind);
        let harm = match &self.added_type {
            _ if is_old => None,
            Some(added) => Some(format!(
                "the data of {entity:?} is out of reach: it does not move to {added}"
            )),
            None if work.is_empty() => None,
            None => Some(format!("the pending work of {entity:?} never ends")),
        };
        match harm {
            Some(harm) => {
                let reason = format!("the new code has no type {kind}, so {harm}");
                self.findings
                    .convict(entity, Failure::new(SERVABLE, &reason));
            }
            None => self
                .findings
                .excuse(entity, Concern::UnknownType { is_old }, ""),
        }
    }

    fn examine_readable(&mut self, entity: SavedEntity<'a>, work: &Work<'a>) -> io::Result<()> {
        if entity.state.len() > MAX_PAYLOAD / 2 {
            let size = format!("{} KiB", entity.state.len() >> 10);
            self.findings.note(entity, Concern::Large, &size);
        }
        for (name, _) in entity.maps() {
            let lacks = |code| {
                !self
                    .worker
                    .maps(code, entity.kind)
                    .iter()
                    .any(|own| own == name)
            };
            if lacks(Code::New) {
                let concern = Concern::UnknownMap {
                    name: name.into(),
                    is_old: self.worker.has_old() && lacks(Code::Old),
                };
                self.findings.note(entity, concern, "");
            }
        }
        let mut shape = self.backup.outline().shape(entity, work);
        self.try_work(entity, work, &mut shape)?;
        if !self.findings.is_excused(entity.kind, entity.key) {
            self.findings
                .feature_counts
                .add(entity.kind, entity.key, &shape);
        }
        Ok(())
    }

    /// Keeps the warnings in a version's answer to `check`.
    fn keep_warnings(&mut self, code: Code, answer: &str) {
        if let (Code::New, Some(report)) = (code, answer.strip_prefix("holds\t")) {
            self.findings.reported.extend(state_warnings(report));
        }
    }

    /// Returns how long a `check` may take. One with a large map takes its time.
    fn timeout_for(&self, requests: &str) -> Duration {
        let factor = 1 + requests.len() / PIPELINE;
        self.worker.timeout.saturating_mul(factor as u32)
    }

    /// Has a version check the stored states, and returns how each has failed. The list ends early
    /// with a worker that crashes or hangs again and again.
    fn check_states(
        &mut self,
        code: Code,
        entities: &[SavedEntity<'_>],
    ) -> io::Result<Vec<Option<Failure>>> {
        let mut failures = Vec::new();
        if code == Code::Old && !self.worker.has_old() {
            return Ok(failures);
        }
        let mut lost_workers = 0;
        let mut is_pipelined = true;
        while failures.len() < entities.len() && lost_workers < findings::MAX_LOST_WORKERS {
            let mut requests = String::new();
            let mut is_sent = Vec::new();
            for &entity in &entities[failures.len()..] {
                let SavedEntity { kind, key, .. } = entity;
                let has_state = !entity.state.is_empty() && self.has_type(code, kind);
                is_sent.push(has_state);
                if has_state {
                    requests += &self
                        .worker
                        .check_request(code, kind, key, &version_of(entity));
                }
                if !is_pipelined || requests.len() >= PIPELINE {
                    break;
                }
            }
            let timeout = self.timeout_for(&requests);
            let process = self.worker.process(code);
            let mut answers = process
                .pipeline(&requests, timeout, "checking invariants")?
                .into_iter();
            for is_sent in is_sent {
                match is_sent.then(|| answers.next()).flatten() {
                    None => failures.push(None),
                    Some(Ok(answer)) => {
                        self.keep_warnings(code, &answer);
                        failures.push(verdict(&answer));
                    }
                    Some(Err(violation)) => {
                        // The worker may have lost earlier answers, so only a state that was sent
                        // alone can be blamed.
                        if !is_pipelined {
                            failures.push(Some(violation.into()));
                            lost_workers += 1;
                        }
                        is_pipelined = false;
                        self.worker.reset_keeping_files(0)?;
                        break;
                    }
                }
            }
        }
        Ok(failures)
    }
}
