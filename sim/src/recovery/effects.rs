//! Which changes are faults, who can notice them, and what ends them.

use super::Hosts;
use crate::names::Host;
use crate::plan::{Change, Connects, Direction, DiskFault};
use chatroom_machine::Duration;
use std::mem::discriminant;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    None,
    Momentary,
    Lasting,
}

impl Hosts {
    /// Returns the effect of a change that is about to be made.
    pub(super) fn effect(&self, change: &Change) -> Effect {
        let (effect, applies) = match *change {
            // These outlast a restart, so a server that is down may still meet them.
            Change::Cut(_) | Change::Clog(_) | Change::Message(..) => (Effect::Lasting, true),
            Change::Lag(_, by) | Change::Disk(_, DiskFault::Slow(by)) => {
                (Effect::Lasting, by > Duration::ZERO)
            }
            Change::Connects(_, outcome) => (Effect::Lasting, outcome != Connects::Work),
            Change::Damage(_, share) => (Effect::Lasting, share > 0),
            Change::Buffer(_, bytes) => (Effect::Lasting, (1..self.buffer).contains(&bytes)),
            Change::Disk(_, DiskFault::Hang(on) | DiskFault::Full(on)) => (Effect::Lasting, on),
            Change::Resize(_, size) => (Effect::Lasting, self.size.is_some_and(|own| own != size)),

            Change::Pause(_) | Change::Stop(_) => (Effect::Lasting, self.can_notice(change)),
            Change::Drift(_, ppm) => (Effect::Lasting, ppm != 0 && self.can_notice(change)),
            Change::StopReading(_, on) => (Effect::Lasting, on),
            Change::ExhaustDescriptors(_, on) => (Effect::Lasting, on && self.can_notice(change)),

            Change::Reset(_) | Change::HalfOpen(_) => (Effect::Momentary, self.can_notice(change)),
            Change::Jump(_, by) => (
                Effect::Momentary,
                by > Duration::ZERO && self.can_notice(change),
            ),
            Change::Disk(_, DiskFault::Copy) => (Effect::None, false),
            Change::Disk(host, DiskFault::Restore) => (
                Effect::Momentary,
                self.with_disks.contains(&host) && self.with_images.contains(&host),
            ),
            Change::Disk(host, _) => (Effect::Momentary, self.with_disks.contains(&host)),

            // A start or a crash counts when it happens.
            Change::Start(_)
            | Change::Kill(..)
            | Change::Resume(_)
            | Change::Mend(_)
            | Change::Unclog(_)
            | Change::Heal
            | Change::Open(..)
            | Change::Say(..)
            | Change::Finish(_)
            | Change::Leave(_) => (Effect::None, false),
        };
        if applies { effect } else { Effect::None }
    }

    /// Returns whether the servers that a fault concerns are running, with a disk if it needs one.
    pub(super) fn can_notice(&self, fault: &Change) -> bool {
        if fault
            .client()
            .is_some_and(|client| !self.connected.contains(&client))
        {
            return false;
        }
        let needs_disk = matches!(fault, Change::Disk(..));
        fault.hosts().iter().flatten().all(|host| {
            self.running.contains(host) && (!needs_disk || self.with_disks.contains(host))
        })
    }
}

/// Returns whether a client's change decides if it reads.
pub(super) const fn is_of_reading(change: &Change) -> bool {
    matches!(
        change,
        Change::StopReading(..) | Change::Open(..) | Change::Leave(_)
    )
}

/// Splits a lasting change of both directions of a link in two, since each can be repaired alone.
pub(super) fn one_way(change: &Change) -> Vec<Change> {
    let mut there = change.clone();
    let Some(link) = direction(&mut there).filter(|link| link.both) else {
        return vec![there];
    };
    link.both = false;
    let mut back = there.clone();
    if let Some(link) = direction(&mut back) {
        std::mem::swap(&mut link.from, &mut link.to);
    }
    vec![there, back]
}

const fn direction(change: &mut Change) -> Option<&mut Direction> {
    match change {
        Change::Cut(link)
        | Change::Mend(link)
        | Change::Clog(link)
        | Change::Unclog(link)
        | Change::Lag(link, _)
        | Change::Connects(link, _)
        | Change::Damage(link, _)
        | Change::Message(link, _)
        | Change::Buffer(link, _) => Some(link),
        _ => None,
    }
}

/// Returns whether a `later` change repairs or replaces a lasting fault.
pub(super) fn ends(fault: &Change, later: &Change) -> bool {
    use Change::{Clog, Cut, Disk, Heal, Mend, Pause, Resize, Resume, Stop, StopReading, Unclog};
    match (fault, later) {
        (Stop(_) | Resize(..) | StopReading(..), Heal) => false,
        (_, Heal) => true,
        (StopReading(client, _), _) => later.client() == Some(*client),
        (Cut(one), Mend(other)) | (Clog(one), Unclog(other)) => one == other,
        (Pause(one), Resume(other)) => one == other,
        (Pause(_), Pause(_)) => false,
        (Disk(one, old), Disk(other, new)) => {
            one == other && discriminant(old) == discriminant(new)
        }
        // An observer cannot see when a fault of a single message has struck.
        (Change::Message(..), _) => false,
        _ => discriminant(fault) == discriminant(later) && fault.hosts() == later.hosts(),
    }
}

/// Returns whether a lasting fault ends when the server of `host` exits.
pub(super) fn ends_with_exit(fault: &Change, host: Host) -> bool {
    let is_of_process = matches!(
        fault,
        Change::Pause(_)
            | Change::Stop(_)
            | Change::Drift(..)
            | Change::ExhaustDescriptors(..)
            | Change::StopReading(..)
    );
    is_of_process && fault.hosts()[0] == Some(host)
}
