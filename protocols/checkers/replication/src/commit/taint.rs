//! Which servers act on information that the protocols have no defence against: a damaged byte, or
//! files that lack records which were durable.
//!
//! A server is *tainted* from the moment at which it reads such information, or a message of a
//! tainted server. Only what it does from then on is exempt from the checks. A fault that changes
//! nothing, or that the storage or the rollback detection stops, taints no other server.

use chatroom_machine::VolumeId;
use chatroom_sim::names::Host;
use chatroom_sim::observer::{DiskEvent, Event};
use chatroom_sim::plan::{Change, DiskFault, Plan};
use chatroom_sim::waiver::Cause;
use chatroom_sim::wire::is_upkeep;
use std::collections::{BTreeMap, BTreeSet};

/// What a server has sent on a link.
#[derive(Debug, Default)]
struct Stream {
    bytes: Vec<u8>,
    /// The offset from which the sender was tainted, and why its receiver then is.
    tainted_from: Option<(usize, Cause)>,
}

#[derive(Debug, Default)]
pub(super) struct Taint {
    /// Whether the plan corrupts bytes or rolls files back. Otherwise nothing is tracked.
    is_possible: bool,
    /// The tainted servers, each with the cause.
    reasons: BTreeMap<Host, Cause>,
    /// The bytes sent so far, by link and sender.
    streams: BTreeMap<(u64, Host), Stream>,
    /// The servers whose files were replaced or shortened.
    tampered: BTreeSet<Host>,
    /// The number after the last durable record of each volume.
    durable: BTreeMap<(Host, VolumeId), u64>,
}

const fn may_roll_back(fault: DiskFault) -> bool {
    matches!(
        fault,
        DiskFault::Restore | DiskFault::CutFile(_) | DiskFault::LoseFile(_)
    )
}

impl Taint {
    pub(super) fn new(plan: &Plan) -> Self {
        let is_possible = plan.events.iter().any(|event| {
            event.change.corrupts_link()
                || matches!(event.change, Change::Disk(_, fault) if may_roll_back(fault))
        });
        Self {
            is_possible,
            ..Self::default()
        }
    }

    pub(super) fn of(&self, host: Host) -> Option<Cause> {
        self.reasons.get(&host).copied()
    }

    pub(super) fn has_damage(&self) -> bool {
        self.reasons
            .values()
            .any(|reason| *reason == Cause::CORRUPTION)
    }

    /// Returns the cause, if the event taints a server that was not tainted yet.
    pub(super) fn observe<N>(&mut self, event: &Event<'_, N>) -> Option<Cause> {
        if !self.is_possible {
            return None;
        }
        let (host, reason) = self
            .follow_disks(event)
            .or_else(|| self.follow_links(event))?;
        if self.reasons.contains_key(&host) {
            return None;
        }
        self.reasons.insert(host, reason);
        Some(reason)
    }

    fn follow_disks<N>(&mut self, event: &Event<'_, N>) -> Option<(Host, Cause)> {
        match event {
            Event::Change {
                change: Change::Disk(host, fault),
            } => {
                if may_roll_back(*fault) {
                    self.tampered.insert(*host);
                } else if *fault == DiskFault::Lose {
                    self.tampered.remove(host);
                    self.reasons.remove(host);
                }
            }
            Event::Disk { who, event } => match *event {
                DiskEvent::Stored {
                    volume,
                    first,
                    count,
                } => {
                    self.durable
                        .insert((who.host, volume), first + count as u64);
                }
                DiskEvent::RecoveryDone { volume, next }
                    if self.durable.insert((who.host, volume), next) > Some(next)
                        && self.tampered.contains(&who.host) =>
                {
                    return Some((who.host, Cause::DAMAGED_FILES));
                }
                _ => {}
            },
            _ => {}
        }
        None
    }

    fn follow_links<N>(&mut self, event: &Event<'_, N>) -> Option<(Host, Cause)> {
        if let Event::Sent {
            who, link, bytes, ..
        } = *event
        {
            let stream = self.streams.entry((link, who.host)).or_default();
            if let Some(&reason) = self.reasons.get(&who.host) {
                stream
                    .tainted_from
                    .get_or_insert((stream.bytes.len(), reason));
            }
            stream.bytes.extend_from_slice(bytes);
        }
        let Event::Received {
            who,
            link,
            offset,
            bytes,
            ..
        } = *event
        else {
            return None;
        };
        let mut senders = self.streams.range((link, Host(0))..=(link, Host(u16::MAX)));
        let (_, stream) = senders.find(|((_, sender), _)| *sender != who.host)?;
        let start = offset as usize;
        let end = offset as usize + bytes.len();
        if stream.bytes[start..end] != *bytes {
            return Some((who.host, Cause::CORRUPTION));
        }
        let (from, reason) = stream.tainted_from?;
        let mut line_ends = (start.max(from)..end).filter(|at| stream.bytes[*at] == b'\n');
        let has_message = line_ends.any(|at| {
            let line = stream.bytes[..at]
                .rsplit(|byte| *byte == b'\n')
                .next()
                .unwrap_or_default();
            // Peers detect a rollback by these lines, which carry nothing of the protocol.
            !is_upkeep(line)
        });
        has_message.then_some((who.host, reason))
    }
}
