//! Carries out the calls of the servers that coordinate a backup or restore.
//!
//! For a backup, the leader of each replica *group* pauses its proposals and keeps a copy of its
//! state, which the coordinator then reads. The *table of agents* is the versioned cluster
//! metadata, which lists the groups.

use super::calls::{Call, Declined, Outcome};
use super::{Agents, Cx};
use crate::backup_format::MAX_PART;
use crate::directory::Directory;
use crate::format::Format;
use crate::keys::GroupId;
use crate::message::{Action, RESTORING, Step};
use crate::proposals::Pause;
use crate::state::{Export, Inventory, Scope, State, Stop};
use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_machine::Duration;

/// How long a leader pauses at most, plus the duration of `PAUSE_SYNCS` syncs. A pause lasts that
/// long only if another leader or the coordinator fails during it. The value is scaled up if the
/// failure detector's timeout is above its default.
const MAX_PAUSE: Duration = Duration::from_millis(1_000);
const PAUSE_SYNCS: u64 = 4;

/// A coordinator's server id, and a group. Each such pair has at most one copy and one waiting
/// call.
type Key = (u32, GroupId);

#[derive(Debug, Default)]
pub(in crate::server) struct Participant {
    pub(in crate::server) captures: BTreeMap<Key, Capture>,
    /// The calls that wait for a replica, with their numbers.
    waiting: BTreeMap<Key, (u64, Awaited)>,
}

/// A copy of a state. It keeps the table of agents from the time of the copy, so that a later
/// reconfiguration does not affect the backup.
#[derive(Debug)]
pub(in crate::server) struct Capture {
    directory: Arc<Directory>,
    group: usize,
    pub(in crate::server) export: Export,
}

#[derive(Clone, Copy, Debug)]
enum Awaited {
    Paused { version: u64 },
    Confirmed,
    Applied(Step<'static>),
}

impl From<Stop> for Declined {
    fn from(stop: Stop) -> Self {
        Self::Refused(stop.to_string())
    }
}

impl Capture {
    fn new(directory: &Arc<Directory>, group: usize, state: State) -> Result<Self, Declined> {
        let scope = Scope::new(directory, group);
        if state.is_restoring() {
            return Err(Declined::Refused(RESTORING.into()));
        }
        if state.rehash.is_migrating()
            || state.format == Format::V0 && scope.agent.is_sharded_store()
        {
            return Err(Declined::Refused(
                "it has yet to migrate the keys of an earlier release".into(),
            ));
        }
        Ok(Self {
            export: Export::new(scope, state)?,
            directory: Arc::clone(directory),
            group,
        })
    }

    fn inventory(&self) -> Inventory {
        self.export
            .inventory(Scope::new(&self.directory, self.group))
    }
}

impl Agents {
    pub(in crate::server) fn handle_call(
        &mut self,
        cx: &mut Cx<'_>,
        coordinator: u32,
        number: u64,
        id: GroupId,
        call: &Call<'_>,
    ) {
        let key = (coordinator, id);
        if let Some(group) = self.directory.find_group(id)
            && let Some(replica) = &mut self.replicas[group]
        {
            replica.settle();
            self.dirty.insert(group);
        }
        let outcome = match *call {
            Call::Close => return self.forget_coordinator(coordinator),
            Call::Locate { version } => self.led_group(id, version).map(|_| Vec::new()),
            Call::Salvage => self.salvage(cx, key),
            Call::Read { ref buckets } => self.read_capture(key, Some(buckets)),
            Call::ReadSent => self.read_capture(key, None),
            Call::Check { version, step } => {
                self.led_group(id, version).and_then(|(group, state)| {
                    state
                        .check_restorable(Scope::new(&self.directory, group), step)
                        .map_err(Declined::Refused)?;
                    let may_have_begun = if step.mode.loads_own_streams {
                        state.is_loading_own_streams()
                    } else {
                        // A group without a disk may have forgotten it.
                        state.is_restoring() || !self.is_stored(group)
                    };
                    let is_new = !may_have_begun && !state.has_restored(step.backup);
                    Ok([state.has_restored(step.backup).into(), is_new.into()].into())
                })
            }
            Call::Pause { .. } | Call::Resume | Call::Restore { .. } => {
                match self.start_call(cx, key, call) {
                    Some(awaited) => {
                        self.backups
                            .participant
                            .waiting
                            .insert(key, (number, awaited));
                        return;
                    }
                    None => Err(Declined::NotNow),
                }
            }
        };
        self.send_outcome(cx, coordinator, number, outcome);
    }

    /// Returns a group's index and state, if this server leads it and knows of no table other than
    /// `version`. A newer table could have groups that the coordinator would miss.
    fn led_group(&self, id: GroupId, version: u64) -> Result<(usize, &State), Declined> {
        let group = self.directory.find_group(id).ok_or(Declined::NotNow)?;
        let replica = self.replicas[group].as_ref().filter(|replica| {
            replica.is_active_leader()
                && replica.state.format >= self.format.max(Format::V2)
                && replica.state.assignment.version <= version
                && self.directory.table.version == version
        });
        Ok((group, &replica.ok_or(Declined::NotNow)?.state))
    }

    /// Starts a call that needs the group's log, and returns what it waits for.
    fn start_call(
        &mut self,
        cx: &Cx<'_>,
        (coordinator, id): Key,
        call: &Call<'_>,
    ) -> Option<Awaited> {
        let group = self.directory.find_group(id)?;
        let is_behind = |version| self.directory.table.version < version;
        let replica = self.replicas[group]
            .as_mut()
            .filter(|replica| replica.is_active_leader())?;
        self.dirty.insert(group);
        if let Call::Pause { version } = *call {
            replica.pause(
                coordinator,
                cx.now() + self.times.patience(MAX_PAUSE) + cx.storing_time().times(PAUSE_SYNCS),
            );
            Some(Awaited::Paused { version })
        } else if let Call::Restore { version, step } = *call {
            if is_behind(version) {
                return None;
            }
            replica.propose_step(step);
            let Step {
                backup,
                first_id,
                mode,
                number,
                ..
            } = step;
            Some(Awaited::Applied(Step {
                backup,
                first_id,
                mode,
                number,
                action: Action::Load(&[]),
            }))
        } else {
            replica.end_pause(coordinator);
            Some(Awaited::Confirmed)
        }
    }

    pub(super) fn answer_waiting_calls(&mut self, cx: &mut Cx<'_>) {
        for (key, (number, awaited)) in core::mem::take(&mut self.backups.participant.waiting) {
            if let Some(outcome) = self.poll_call(key, awaited).transpose() {
                self.send_outcome(cx, key.0, number, outcome);
            } else {
                self.backups
                    .participant
                    .waiting
                    .insert(key, (number, awaited));
            }
        }
    }

    fn poll_call(
        &mut self,
        key @ (coordinator, id): Key,
        awaited: Awaited,
    ) -> Result<Option<Vec<u8>>, Declined> {
        let group = self.directory.find_group(id).ok_or(Declined::NotNow)?;
        let replica = self.replicas[group]
            .as_ref()
            .filter(|replica| replica.leads())
            .ok_or(Declined::NotNow)?;
        match (awaited, replica.pause_of(coordinator)) {
            (Awaited::Applied(step), _) => {
                let outcome = replica
                    .state
                    .outcome_of(Scope::new(&self.directory, group), step);
                Ok(outcome
                    .transpose()
                    .map_err(Declined::Refused)?
                    .map(|()| Vec::new()))
            }
            (Awaited::Paused { .. }, Some(Pause::Holding { .. }))
                if replica.has_values_in_flight() =>
            {
                Ok(None)
            }
            (Awaited::Paused { version }, Some(Pause::Holding { .. })) => {
                let (_, state) = self.led_group(id, version)?;
                let capture = Capture::new(&self.directory, group, state.clone())?;
                self.backups.participant.captures.insert(key, capture);
                Ok(Some(Vec::new()))
            }
            (Awaited::Confirmed, Some(Pause::Confirming)) => Ok(None),
            (Awaited::Confirmed, Some(Pause::Confirmed)) => {
                let capture = self
                    .backups
                    .participant
                    .captures
                    .get(&key)
                    .ok_or(Declined::NotNow)?;
                Ok(Some(capture.inventory().to_bytes()))
            }
            (Awaited::Paused { .. } | Awaited::Confirmed, _) => Err(Declined::NotNow),
        }
    }

    fn salvage(&mut self, cx: &Cx<'_>, key: Key) -> Outcome {
        let group = self.directory.find_group(key.1);
        let replica = group.and_then(|group| self.replicas[group].as_ref());
        let Some((group, replica)) =
            group.zip(replica.filter(|replica| replica.stopped().is_none()))
        else {
            return Ok(Vec::new());
        };
        let (state, undecided) = replica.salvage(self.env(cx, &self.directory, group))?;
        if !state.has_begun() {
            return Ok(Vec::new());
        }
        let capture = Capture::new(&self.directory, group, state)?;
        let progress = (replica.generation, replica.next + undecided);
        let inventory = Inventory {
            progress,
            undecided,
            ..capture.inventory()
        };
        self.backups.participant.captures.insert(key, capture);
        Ok(inventory.to_bytes())
    }

    fn read_capture(&mut self, key: Key, buckets: Option<&[u16]>) -> Outcome {
        let size = (self.high_water / 2).clamp(1, MAX_PART);
        let capture = self
            .backups
            .participant
            .captures
            .get_mut(&key)
            .ok_or(Declined::NotNow)?;
        let scope = Scope::new(&capture.directory, capture.group);
        Ok(match buckets {
            Some(buckets) => capture
                .export
                .next_part(scope, buckets, size, &mut self.garbage)?,
            None => capture.export.next_sent(scope, size),
        })
    }

    pub(super) fn forget_coordinator(&mut self, coordinator: u32) {
        let Participant { captures, waiting } = &mut self.backups.participant;
        for (key, capture) in core::mem::take(captures) {
            if key.0 == coordinator {
                capture.export.discard(&mut self.garbage);
            } else {
                captures.insert(key, capture);
            }
        }
        waiting.retain(|(server, _), _| *server != coordinator);
        for (group, replica) in self.replicas.iter_mut().enumerate() {
            if let Some(replica) = replica
                && let Some(Pause::Holding { .. }) = replica.pause_of(coordinator)
            {
                replica.end_pause(coordinator);
                self.dirty.insert(group);
            }
        }
    }
}
