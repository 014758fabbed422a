//! The calls that the coordinator of a backup or restore makes to replicas.
//!
//! The *coordinator* is the server whose client asked for the backup or restore. It makes calls in
//! *rounds*, and starts the next round when all calls have succeeded. A *group* is the replicas of
//! one shard. A replica keeps a *copy* of its state for the backup, and the copy's *inventory*
//! lists the key buckets in it.

use super::{Agents, Cx, Failure, TICK};
use crate::codec::{Read, Write};
use crate::format::Format;
use crate::frame::Item;
use crate::keys::GroupId;
use crate::message::Step;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_machine::{Duration, Instant};

/// How long a round of calls may take, plus the duration of `ROUND_SYNCS` disk syncs. The value is
/// scaled up if the failure detector's timeout is above its default.
const ROUND_TIMEOUT: Duration = Duration::from_millis(8_000);
const ROUND_SYNCS: u64 = 16;
/// How long to wait before repeating a call to a group's leader.
const REPEAT_AFTER: Duration = Duration::from_millis(1_000);

/// What a coordinator asks of a replica. `version` is the version of the coordinator's table of
/// agents, the cluster metadata.
#[derive(Clone, Debug)]
pub(crate) enum Call<'a> {
    /// Succeeds at a leader that could pause at once.
    Locate { version: u64 },
    /// The leader stops proposing, and copies its state once all its proposals are applied.
    Pause { version: u64 },
    /// The leader proposes again. Returns the inventory of its copy, once its next value in the log
    /// shows that no other leader changed the state during the pause.
    Resume,
    /// For a backup without a quorum: the replica copies its state, even if it does not lead.
    /// Returns the inventory, or nothing if it has no usable state.
    Salvage,
    /// Returns the next records of these buckets of the copy, or nothing at their end.
    Read { buckets: Vec<u16> },
    /// Returns the next records with the position of the last message that each bucket of the copy
    /// has sent to each receiver.
    ReadSent,
    /// Drops all copies and ends all pauses of this coordinator. Has no reply.
    Close,
    /// Checks that a restore may begin. Returns two flags: whether the group has already restored
    /// this backup completely, and whether it has not begun to.
    Check { version: u64, step: Step<'a> },
    /// Succeeds once the step of a restore is applied.
    Restore { version: u64, step: Step<'a> },
}

impl<'a> Call<'a> {
    fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let (tag, version) = match *self {
            Self::Locate { version } => (0, version),
            Self::Pause { version } => (1, version),
            Self::Resume => (2, 0),
            Self::Salvage => (3, 0),
            Self::Read { .. } => (4, 0),
            Self::ReadSent => (5, 0),
            Self::Close => (6, 0),
            Self::Check { version, .. } => (7, version),
            Self::Restore { version, .. } => (8, version),
        };
        out.push(tag);
        out.number(version);
        if let Self::Read { buckets } = self {
            out.numbers(buckets);
        } else if let Self::Check { step, .. } | Self::Restore { step, .. } = self {
            step.write(&mut out);
        }
        out
    }

    pub(crate) fn read(mut from: &'a [u8]) -> Option<Self> {
        let (tag, version) = (from.byte()?, from.number()?);
        Some(match tag {
            0 => Self::Locate { version },
            1 => Self::Pause { version },
            2 => Self::Resume,
            3 => Self::Salvage,
            4 => Self::Read {
                buckets: from.numbers()?,
            },
            5 => Self::ReadSent,
            6 => Self::Close,
            7 => Self::Check {
                version,
                step: Step::read(&mut from)?,
            },
            8 => Self::Restore {
                version,
                step: Step::read(&mut from)?,
            },
            _ => return None,
        })
    }
}

/// Why a call has failed.
#[derive(Debug)]
pub(super) enum Declined {
    /// The replica does not lead, or was interrupted. Another attempt may succeed.
    NotNow,
    Refused(String),
}

pub(super) type Outcome = Result<Vec<u8>, Declined>;

/// A replica, as its group and its server.
pub(super) type Source = (GroupId, u32);

/// Calls that are made together, at most one for each replica.
#[derive(Debug, Default)]
pub(super) struct Round {
    /// The number of the last call.
    last: u64,
    open: BTreeMap<u64, Open>,
    pub(super) results: Vec<(Source, Vec<u8>)>,
    failure: Option<Failure>,
    deadline: Instant,
    /// The round lasts at least until this time, even if it has no calls.
    pub(super) earliest_end: Instant,
}

#[derive(Debug)]
struct Open {
    group: GroupId,
    /// The server to call once, or `None` to call the group's leader until it succeeds.
    server: Option<u32>,
    call: Vec<u8>,
    send_at: Option<Instant>,
}

impl Agents {
    /// Adds a call to the round, for `server` or else for the group's leader.
    pub(super) fn call(
        &mut self,
        cx: &Cx<'_>,
        group: GroupId,
        server: Option<u32>,
        call: &Call<'_>,
    ) {
        let deadline = self.round_deadline(cx);
        let round = &mut self.backups.round;
        (round.last, round.deadline) = (round.last + 1, deadline);
        round.open.insert(
            round.last,
            Open {
                group,
                server,
                call: call.to_bytes(),
                send_at: Some(cx.now()),
            },
        );
    }

    pub(super) fn round_deadline(&self, cx: &Cx<'_>) -> Instant {
        cx.now() + self.times.patience(ROUND_TIMEOUT) + cx.storing_time().times(ROUND_SYNCS)
    }

    pub(super) fn can_call(&self, cx: &Cx<'_>, server: u32) -> bool {
        server == self.id
            || self.peers[server as usize].hello.is_some()
                && self.version_of(cx, server) >= Format::V2 as u32
    }

    /// Sends the calls that are due. Returns `None` while the round goes on.
    pub(super) fn poll_round(&mut self, cx: &mut Cx<'_>) -> Option<Result<(), Failure>> {
        let (now, mut due) = (cx.now(), Vec::new());
        for (number, open) in &mut self.backups.round.open {
            if open.send_at.is_some_and(|at| at <= now) {
                open.send_at = open
                    .server
                    .is_none()
                    .then(|| now + REPEAT_AFTER + cx.storing_time());
                due.push((*number, open.group, open.server, open.call.clone()));
            }
        }
        for (number, group, server, call) in due {
            let server = server.or_else(|| self.leader(self.directory.find_group(group)?));
            match server.filter(|server| self.can_call(cx, *server)) {
                Some(server) => self.send_call(cx, server, number, group, &call),
                None => self.note_outcome(now, self.id, number, Err(Declined::NotNow)),
            }
        }
        if let Some(failure) = self.backups.round.failure.take() {
            return Some(Err(failure));
        }
        let round = &self.backups.round;
        let Some(open) = round.open.values().next() else {
            return (now >= round.earliest_end).then_some(Ok(()));
        };
        let index = self
            .directory
            .find_group(open.group)
            .filter(|_| open.server.is_none());
        if let Some(loss) = index.and_then(|index| self.loss_of(index)) {
            return Some(Err((ErrorCode::Rejected, loss)));
        }
        (now >= round.deadline).then(|| {
            let why = format!(
                "{} does not answer: expected a leader with a quorum",
                self.group_name(open.group)
            );
            Err((ErrorCode::Unavailable, why))
        })
    }

    fn send_call(
        &mut self,
        cx: &mut Cx<'_>,
        server: u32,
        number: u64,
        group: GroupId,
        call: &[u8],
    ) {
        if server != self.id {
            self.push(
                cx,
                server,
                &Item::BackupCall {
                    number,
                    group,
                    call,
                },
            );
        } else if let Some(call) = Call::read(call) {
            self.handle_call(cx, server, number, group, &call);
        }
    }

    /// Abandons the round, and lets all servers forget this coordinator.
    pub(super) fn close_calls(&mut self, cx: &mut Cx<'_>) {
        self.backups.round = Round {
            last: self.backups.round.last,
            ..Round::default()
        };
        for server in 0..self.peers.len() as u32 {
            if self.can_call(cx, server) {
                self.send_call(cx, server, 0, 0, &Call::Close.to_bytes());
            }
        }
    }

    pub(super) fn send_outcome(
        &mut self,
        cx: &mut Cx<'_>,
        coordinator: u32,
        number: u64,
        outcome: Outcome,
    ) {
        if coordinator == self.id {
            return self.note_outcome(cx.now(), coordinator, number, outcome);
        }
        let (status, body) = match &outcome {
            Ok(result) => (0, &**result),
            Err(Declined::NotNow) => (1, &[][..]),
            Err(Declined::Refused(why)) => (2, why.as_bytes()),
        };
        self.push(
            cx,
            coordinator,
            &Item::BackupOutcome {
                number,
                status,
                body,
            },
        );
    }

    pub(in crate::server) fn handle_outcome(
        &mut self,
        now: Instant,
        peer: u32,
        number: u64,
        status: u8,
        body: &[u8],
    ) {
        let outcome = match status {
            0 => Ok(body.into()),
            1 => Err(Declined::NotNow),
            _ => Err(Declined::Refused(String::from_utf8_lossy(body).into())),
        };
        self.note_outcome(now, peer, number, outcome);
    }

    fn note_outcome(&mut self, now: Instant, server: u32, number: u64, outcome: Outcome) {
        let round = &mut self.backups.round;
        let Some(open) = round.open.get_mut(&number) else {
            return;
        };
        let group = open.group;
        let (code, why) = match outcome {
            Ok(result) => {
                round.open.remove(&number);
                return round.results.push(((group, server), result));
            }
            Err(Declined::NotNow) if open.server.is_none() => {
                open.send_at = Some(now + TICK);
                return;
            }
            Err(Declined::NotNow) => (
                ErrorCode::Expired,
                "a failure, a delay or a change interrupted the backup".into(),
            ),
            Err(Declined::Refused(why)) => (ErrorCode::Rejected, why),
        };
        self.backups.round.failure = Some((code, format!("{}: {why}", self.group_name(group))));
    }

    /// Fails the calls to a peer that has disconnected, and drops the copies and pauses that the
    /// peer has asked for as a coordinator.
    pub(in crate::server) fn forget_backup_peer(&mut self, now: Instant, peer: u32) {
        self.forget_coordinator(peer);
        let mut open = self.backups.round.open.iter();
        if let Some((number, _)) = open.find(|(_, open)| open.server == Some(peer)) {
            self.note_outcome(now, peer, *number, Err(Declined::NotNow));
        }
    }

    fn group_name(&self, id: GroupId) -> String {
        self.directory.find_group(id).map_or_else(
            || "a removed shard".into(),
            |group| self.directory.name_of(group),
        )
    }
}
