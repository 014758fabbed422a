//! The calls that the coordinator of a backup or restore makes to replicas.
//!
//! The coordinator makes calls in *rounds*, and starts the next round when all calls have
//! succeeded. A replica keeps a *copy* of its state for the backup, and the copy's *inventory*
//! lists the key buckets in it.

use super::requests::Failure;
use crate::codec::{Read, Write};
use crate::directory::Directory;
use crate::event::Cx;
use crate::frame::Item;
use crate::keys::GroupId;
use crate::message::Step;
use crate::server::groups::Groups;
use crate::server::peers::Peers;
use crate::server::setup::TICK;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::{ErrorCode, Times};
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
    pub(super) fn to_bytes(&self) -> Vec<u8> {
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
        let tag = from.byte()?;
        let version = from.number()?;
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
pub(crate) enum Declined {
    /// The replica does not lead, or was interrupted. Another attempt may succeed.
    NotNow,
    Refused(String),
}

pub(crate) type Outcome = Result<Vec<u8>, Declined>;

/// Returns the item that tells a coordinator the outcome of its call `number`.
pub(super) fn outcome_item(number: u64, outcome: &Outcome) -> Item<'_> {
    let (status, body) = match outcome {
        Ok(result) => (0, &**result),
        Err(Declined::NotNow) => (1, &[][..]),
        Err(Declined::Refused(why)) => (2, why.as_bytes()),
    };
    Item::BackupOutcome {
        number,
        status,
        body,
    }
}

pub(crate) fn read_outcome(status: u8, body: &[u8]) -> Outcome {
    match status {
        0 => Ok(body.into()),
        1 => Err(Declined::NotNow),
        _ => Err(Declined::Refused(String::from_utf8_lossy(body).into())),
    }
}

/// A replica, as its group and its server.
pub(super) type Source = (GroupId, u32);

/// Calls that are made together, at most one for each replica.
#[derive(Debug, Default)]
pub(super) struct Round {
    timeout: Duration,
    /// The number of the last call.
    last: u64,
    open: BTreeMap<u64, Open>,
    pub(super) results: Vec<(Source, Vec<u8>)>,
    failure: Option<Failure>,
    deadline: Instant,
    /// The round lasts at least until this time, even if it has no calls.
    pub(super) earliest_end: Instant,
}

#[derive(Clone, Debug)]
pub(super) struct Open {
    pub(super) group: GroupId,
    /// The server to call once, or `None` to call the group's leader until it succeeds.
    pub(super) server: Option<u32>,
    pub(super) call: Vec<u8>,
    send_at: Option<Instant>,
}

impl Round {
    pub(super) fn new(times: &Times) -> Self {
        Self {
            timeout: times.patience(ROUND_TIMEOUT),
            ..Self::default()
        }
    }

    /// Adds a call to the round, for `server` or else for the group's leader.
    pub(super) fn call(
        &mut self,
        cx: &Cx<'_>,
        group: GroupId,
        server: Option<u32>,
        call: &Call<'_>,
    ) {
        self.last += 1;
        self.deadline = self.new_deadline(cx);
        let open = Open {
            group,
            server,
            call: call.to_bytes(),
            send_at: Some(cx.now()),
        };
        self.open.insert(self.last, open);
    }

    /// Returns the deadline of a round that begins now.
    pub(super) fn new_deadline(&self, cx: &Cx<'_>) -> Instant {
        cx.now() + self.timeout + cx.storing_time().times(ROUND_SYNCS)
    }

    /// Returns the calls to send now, with their numbers.
    pub(super) fn take_due(&mut self, cx: &Cx<'_>) -> Vec<(u64, Open)> {
        let mut due = Vec::new();
        for (number, open) in &mut self.open {
            if open.send_at.is_some_and(|at| at <= cx.now()) {
                let again_at = cx.now() + REPEAT_AFTER + cx.storing_time();
                open.send_at = open.server.is_none().then_some(again_at);
                due.push((*number, open.clone()));
            }
        }
        due
    }

    /// Returns how the round has ended, or `None` while it goes on. `loss_of` describes a group, by
    /// its index, if it has lost its state.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        directory: &Directory,
        loss_of: impl FnOnce(usize) -> Option<String>,
    ) -> Option<Result<(), Failure>> {
        if let Some(failure) = self.failure.take() {
            return Some(Err(failure));
        }
        let Some(open) = self.open.values().next() else {
            return (now >= self.earliest_end).then_some(Ok(()));
        };
        if open.server.is_none()
            && let Some(loss) = directory.find_group(open.group).and_then(loss_of)
        {
            return Some(Err((ErrorCode::Rejected, loss)));
        }
        (now >= self.deadline).then(|| {
            let name = group_name(directory, open.group);
            let why = format!("{name} does not answer: expected a leader with a quorum");
            Err((ErrorCode::Unavailable, why))
        })
    }

    pub(super) fn abandon(&mut self) {
        *self = Self {
            timeout: self.timeout,
            last: self.last,
            ..Self::default()
        };
    }

    pub(super) fn note_outcome(
        &mut self,
        now: Instant,
        directory: &Directory,
        server: u32,
        number: u64,
        outcome: Outcome,
    ) {
        let Some(open) = self.open.get_mut(&number) else {
            return;
        };
        let group = open.group;
        let (code, why) = match outcome {
            Ok(result) => {
                self.open.remove(&number);
                return self.results.push(((group, server), result));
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
        self.failure = Some((code, format!("{}: {why}", group_name(directory, group))));
    }

    /// Fails the calls to a peer that has disconnected.
    pub(super) fn forget_peer(&mut self, now: Instant, directory: &Directory, peer: u32) {
        let mut open = self.open.iter();
        if let Some((number, _)) = open.find(|(_, open)| open.server == Some(peer)) {
            self.note_outcome(now, directory, peer, *number, Err(Declined::NotNow));
        }
    }
}

fn group_name(directory: &Directory, id: GroupId) -> String {
    let group = directory.find_group(id);
    group.map_or_else(
        || "a removed shard".into(),
        |group| directory.name_of(group),
    )
}

pub(super) fn can_call(groups: &Groups, peers: &Peers, server: u32) -> bool {
    server == groups.setup.id || peers[server].hello.is_some()
}
