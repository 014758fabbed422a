//! Keeps the disk from filling up, by the rules of [`chatroom_store::replica::budget`].

use crate::message::Message;
use crate::rules::{Defect, Rules};
use crate::{Cx, Paxos};
use alloc::collections::BTreeMap;
use chatroom_store::replica::budget::{Allowance, Budget, Figures, Shortage, spare_history};
use chatroom_store::replica::room::Room;
use chatroom_store::replica::state_machine::StateMachine;

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Space {
    pub(crate) budget: Budget,
    /// How many bytes of the log were applied since the server started.
    pub(crate) logged: u64,
    /// The allowances of the servers that are up and lack plenty of space, this one included. Only
    /// such servers announce theirs.
    short: BTreeMap<u32, Allowance>,
    /// The allowance of the group, unless it is plenty.
    of_group: Option<Allowance>,
    /// By how many bytes the pending commands may grow the state.
    growing: usize,
    /// Whether this server lacks plenty of space.
    pub(crate) is_tight: bool,
    /// Whether the next snapshot must begin early, to make room.
    pub(crate) compacts: bool,
    pub(crate) shortage: Shortage,
}

impl Space {
    pub(crate) fn forget(&mut self, peer: u32) {
        self.short.remove(&peer);
    }

    /// Returns whether the free space must be watched, because something waits for more.
    pub(crate) const fn needs_ticks(&self) -> bool {
        self.shortage.for_writes > 0
            || self.shortage.for_maintenance > 0
            || self.is_tight && self.budget.is_freeing()
    }
}

/// Returns the bytes of a snapshot that are known without writing it.
pub(crate) fn metered_size(machine: &impl StateMachine) -> u64 {
    machine.size().1 + machine.history_size() as u64
}

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    pub(crate) fn room(&self, cx: &Cx<'_>) -> Room {
        Room {
            free: cx.free_space(),
            unit: self.unit(),
        }
    }

    const fn unit(&self) -> u64 {
        (self.interval / 4) as u64
    }

    /// Returns about how many bytes the next snapshot has.
    pub(crate) fn snapshot_size(&self) -> u64 {
        metered_size(&self.state.machine) + self.snapshots.unmetered
    }

    /// Returns about how many bytes a compaction writes, including the values that it keeps.
    pub(crate) fn compacted_size(&self) -> u64 {
        self.snapshot_size() + self.consensus.undecided_size()
    }

    /// Returns whether the disks have room for a client's command, and if so counts its growth.
    pub(crate) fn reserve_disk_space(&mut self, command: &[u8]) -> bool {
        let Some(allowance) = self.space.of_group else {
            return true;
        };
        let size = self.state.machine.write_size(command);
        let fits = size.needs(self.count_members()) <= allowance
            || self.rules.breaks(Defect::GrowthAdmitted);
        if fits {
            self.space.growing += size.growth();
        }
        fits
    }

    /// Returns whether clients must wait until their earlier growth shows in the allowance. Each
    /// server may have admitted as much as this one, and as much again since its last announcement.
    pub(crate) fn has_used_its_share(&self) -> bool {
        self.space.of_group.is_some_and(|allowance| {
            let growing = self.space.growing.min(self.requests.size());
            // A full disk admits no write anyway, and reads must not wait for those that hang.
            growing > 0
                && allowance != Allowance::Nothing
                && Allowance::for_growth(2 * self.count_members() * growing) > allowance
        })
    }

    fn count_members(&self) -> usize {
        self.state.memberships.latest().ids().count()
    }

    pub(crate) fn handle_allowance(&mut self, server: u32, allowance: Allowance) {
        if allowance < Allowance::plenty(self.unit()) {
            self.space.short.insert(server, allowance);
        } else {
            self.space.short.remove(&server);
        }
    }

    /// Tells a peer that has just connected if this server lacks space.
    pub(crate) fn announce_allowance_to(&mut self, cx: &mut Cx<'_>, peer: u32) {
        if let Some(&allowance) = self.space.short.get(&self.id) {
            self.send(cx, peer, &Message::Allowance(allowance));
        }
    }

    fn figures(&self, cx: &Cx<'_>) -> Figures {
        let mut state = self.snapshot_size();
        if self.rules.breaks(Defect::CompactedLate) {
            state = state.max(self.snapshots.size() as u64);
        }
        let undecided = self.consensus.undecided_size();
        let applied = (self.snapshots.size() + self.snapshots.since) as u64;
        // Otherwise there are two snapshots.
        let is_settled = self.snapshots.are_durable();
        let is_unwritten = self.snapshots.next_chunk().is_some();
        Figures {
            state,
            history: self.state.machine.history_size() as u64,
            undecided,
            logged: self.space.logged,
            records: is_settled.then_some(applied + undecided),
            is_synced: cx.unsaved() == 0,
            left: (!is_settled).then_some(if is_unwritten { state } else { 0 }),
            is_due: self.is_snapshot_due(),
            wants_room: self.snapshots.wants_room(),
            writers: self.count_members(),
        }
    }

    /// Decides which writes the disks have room for, and keeps the log from crowding out the
    /// snapshot that shortens it.
    pub(crate) fn review_space(&mut self, cx: &mut Cx<'_>) {
        self.abandon_oversized_snapshot(cx);
        let room = self.room(cx);
        if room.free.is_none() {
            return;
        }
        let figures = self.figures(cx);
        let review = self.space.budget.review(cx.now(), room, figures);
        if review.history < figures.history {
            self.state.machine.shorten_history(review.history as usize);
        }
        self.space.compacts |= review.compacts;
        self.consensus.set_credit(review.credit);
        let own = review.allowance;
        let plenty = Allowance::plenty(room.unit);
        self.space.is_tight = own < plenty;
        let compacted = self.compacted_size();
        self.space.shortage.for_maintenance = self.snapshots.missing_space(room, compacted);
        // A service without a quota has no error with which to refuse growth.
        if self.state.machine.usage().is_none() {
            return;
        }

        let own = own.min(plenty);
        let told = self.space.short.get(&self.id).copied().unwrap_or(plenty);
        if !told.is_close_to(own) {
            self.handle_allowance(self.id, own);
            self.broadcast(cx, &Message::Allowance(own));
        }
        let of_group = (!self.space.short.is_empty()).then(|| {
            let group = self.consensus.group();
            let members = self.state.memberships.latest();
            let of = |id: u32| {
                if id == self.id {
                    return Some(own);
                }
                let allowance = self.space.short.get(&id).copied().unwrap_or(plenty);
                group.peers()[id as usize].up.then_some(allowance)
            };
            Allowance::of_quorum(members.ids().filter_map(of), group.quorum(members))
        });
        self.space.growing = self.space.growing.min(self.requests.size());
        self.space.of_group = of_group.filter(|allowance| *allowance < plenty);
        self.space.shortage.for_writes = review.missing;
        self.space.shortage.headroom = Some(review.allowance.headroom());
        self.space.shortage.state = review.state - spare_history(review.history, room.unit);
        self.space.shortage.refuses_writes =
            of_group.is_some_and(|allowance| allowance.refuses_writes(room.unit, figures.writers));
    }
}
