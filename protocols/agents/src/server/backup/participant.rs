//! Carries out the calls of the servers that coordinate a backup or restore.
//!
//! For a backup, the leader of each replica group pauses its proposals and keeps a copy of its
//! state, which the coordinator then reads.

use super::calls::{Call, Declined, Outcome};
use crate::backup_format::MAX_PART;
use crate::directory::Directory;
use crate::event::Cx;
use crate::keys::GroupId;
use crate::message::{Action, RESTORING, Step};
use crate::proposals::Pause;
use crate::server::groups::Groups;
use crate::server::peers::Peers;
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
pub(crate) struct Participant {
    pub(crate) captures: BTreeMap<Key, Capture>,
    /// The calls that wait for a replica, with their numbers.
    waiting: BTreeMap<Key, (u64, Awaited)>,
}

/// A copy of a state. It keeps the table of agents from the time of the copy, so that a later
/// reconfiguration does not affect the backup.
#[derive(Debug)]
pub(crate) struct Capture {
    directory: Arc<Directory>,
    group: usize,
    pub(crate) export: Export,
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
            || !state.rules.has_canonical_keys() && scope.agent.is_sharded_store()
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

impl Participant {
    /// Returns the outcome of the call `number`, unless that must wait for a replica or there is
    /// none.
    pub(super) fn handle_call(
        &mut self,
        cx: &Cx<'_>,
        groups: &mut Groups,
        peers: &Peers,
        key @ (coordinator, id): Key,
        number: u64,
        call: &Call<'_>,
    ) -> Option<Outcome> {
        if let Some(group) = groups.directory.find_group(id)
            && let Some(replica) = &mut groups.replicas[group]
        {
            replica.settle();
            groups.dirty.insert(group);
        }
        let outcome = match *call {
            Call::Close => {
                self.forget_coordinator(groups, coordinator);
                return None;
            }
            Call::Locate { version } => led_group(groups, id, version).map(|_| Vec::new()),
            Call::Salvage => self.salvage(cx, groups, peers, key),
            Call::Read { ref buckets } => self.read_capture(groups, key, Some(buckets)),
            Call::ReadSent => self.read_capture(groups, key, None),
            Call::Check { version, step } => {
                led_group(groups, id, version).and_then(|(group, state)| {
                    state
                        .check_restorable(Scope::new(&groups.directory, group), step)
                        .map_err(Declined::Refused)?;
                    let may_have_begun = if step.mode.loads_own_streams {
                        state.is_loading_own_streams()
                    } else {
                        // A group without a disk may have forgotten it.
                        state.is_restoring() || !groups.is_stored(group)
                    };
                    let is_new = !may_have_begun && !state.has_restored(step.backup);
                    Ok([state.has_restored(step.backup).into(), is_new.into()].into())
                })
            }
            Call::Pause { .. } | Call::Resume | Call::Restore { .. } => {
                match start_call(cx, groups, key, call) {
                    Some(awaited) => {
                        self.waiting.insert(key, (number, awaited));
                        return None;
                    }
                    None => Err(Declined::NotNow),
                }
            }
        };
        Some(outcome)
    }

    /// Returns the outcomes of the waiting calls that have ended, each after its coordinator and its
    /// number.
    pub(super) fn poll_waiting(&mut self, groups: &Groups) -> Vec<(u32, u64, Outcome)> {
        let mut ended = Vec::new();
        for (key, (number, awaited)) in core::mem::take(&mut self.waiting) {
            if let Some(outcome) = self.poll_call(groups, key, awaited).transpose() {
                ended.push((key.0, number, outcome));
            } else {
                self.waiting.insert(key, (number, awaited));
            }
        }
        ended
    }

    fn poll_call(
        &mut self,
        groups: &Groups,
        key @ (coordinator, id): Key,
        awaited: Awaited,
    ) -> Result<Option<Vec<u8>>, Declined> {
        let group = groups.directory.find_group(id).ok_or(Declined::NotNow)?;
        let replica = groups.replicas[group]
            .as_ref()
            .filter(|replica| replica.leads())
            .ok_or(Declined::NotNow)?;
        match (awaited, replica.pause_of(coordinator)) {
            (Awaited::Applied(step), _) => {
                let outcome = replica
                    .state
                    .outcome_of(Scope::new(&groups.directory, group), step);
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
                let (_, state) = led_group(groups, id, version)?;
                let capture = Capture::new(&groups.directory, group, state.clone())?;
                self.captures.insert(key, capture);
                Ok(Some(Vec::new()))
            }
            (Awaited::Confirmed, Some(Pause::Confirming)) => Ok(None),
            (Awaited::Confirmed, Some(Pause::Confirmed)) => {
                let capture = self.captures.get(&key).ok_or(Declined::NotNow)?;
                Ok(Some(capture.inventory().to_bytes()))
            }
            (Awaited::Paused { .. } | Awaited::Confirmed, _) => Err(Declined::NotNow),
        }
    }

    fn salvage(&mut self, cx: &Cx<'_>, groups: &Groups, peers: &Peers, key: Key) -> Outcome {
        let group = groups.directory.find_group(key.1);
        let replica = group.and_then(|group| groups.replicas[group].as_ref());
        let Some((group, replica)) =
            group.zip(replica.filter(|replica| replica.stopped().is_none()))
        else {
            return Ok(Vec::new());
        };
        let (state, undecided) =
            replica.salvage(groups.env(cx, peers, &groups.directory, group))?;
        if !state.has_begun() {
            return Ok(Vec::new());
        }
        let capture = Capture::new(&groups.directory, group, state)?;
        let progress = (replica.generation, replica.next + undecided);
        let inventory = Inventory {
            progress,
            undecided,
            ..capture.inventory()
        };
        self.captures.insert(key, capture);
        Ok(inventory.to_bytes())
    }

    fn read_capture(&mut self, groups: &mut Groups, key: Key, buckets: Option<&[u16]>) -> Outcome {
        let size = (groups.setup.high_water / 2).clamp(1, MAX_PART);
        let capture = self.captures.get_mut(&key).ok_or(Declined::NotNow)?;
        let scope = Scope::new(&capture.directory, capture.group);
        Ok(match buckets {
            Some(buckets) => capture
                .export
                .next_part(scope, buckets, size, &mut groups.garbage)?,
            None => capture.export.next_sent(scope, size),
        })
    }

    pub(super) fn forget_coordinator(&mut self, groups: &mut Groups, coordinator: u32) {
        let Self { captures, waiting } = self;
        for (key, capture) in core::mem::take(captures) {
            if key.0 == coordinator {
                capture.export.discard(&mut groups.garbage);
            } else {
                captures.insert(key, capture);
            }
        }
        waiting.retain(|(server, _), _| *server != coordinator);
        for (group, replica) in groups.replicas.iter_mut().enumerate() {
            if let Some(replica) = replica
                && let Some(Pause::Holding { .. }) = replica.pause_of(coordinator)
            {
                replica.end_pause(coordinator);
                groups.dirty.insert(group);
            }
        }
    }
}

/// Returns a group's index and state, if this server leads it and knows of no table other than
/// `version`. A newer table could have groups that the coordinator would miss.
fn led_group(groups: &Groups, id: GroupId, version: u64) -> Result<(usize, &State), Declined> {
    let group = groups.directory.find_group(id).ok_or(Declined::NotNow)?;
    let replica = groups.replicas[group].as_ref().filter(|replica| {
        replica.is_active_leader()
            && replica.state.rules.are_latest()
            && replica.state.assignment.version <= version
            && groups.directory.table.version == version
    });
    Ok((group, &replica.ok_or(Declined::NotNow)?.state))
}

/// Starts a call that needs the group's log, and returns what it waits for.
fn start_call(
    cx: &Cx<'_>,
    groups: &mut Groups,
    (coordinator, id): Key,
    call: &Call<'_>,
) -> Option<Awaited> {
    let group = groups.directory.find_group(id)?;
    let is_behind = |version| groups.directory.table.version < version;
    let replica = groups.replicas[group]
        .as_mut()
        .filter(|replica| replica.is_active_leader())?;
    groups.dirty.insert(group);
    if let Call::Pause { version } = *call {
        replica.pause(
            coordinator,
            cx.now()
                + groups.setup.times.patience(MAX_PAUSE)
                + cx.storing_time().times(PAUSE_SYNCS),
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
