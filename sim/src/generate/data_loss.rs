//! Faults that destroy synced data. A protocol gets only those that it claims to tolerate.

use super::{Commands, MS, PlanBuilder, REVIVAL, WARM_UP};
use crate::names::Host;
use crate::plan::{Change, CrashMode, DiskFault, LOSES_DISKS_NOTE, ScheduledChange};
use crate::random::Choice;

/// Returns the changes by which a server loses its disk, although what it has just sent arrives.
pub(super) const fn disk_loss(host: Host) -> [Change; 2] {
    [
        Change::Kill(host, CrashMode::Fin),
        Change::Disk(host, DiskFault::Lose),
    ]
}

impl<C: Commands> PlanBuilder<'_, C> {
    /// Draws how many disks a trial run may take just after their servers have said something. That
    /// is when an empty disk does harm, since a peer is about to rely on the message.
    pub(super) fn draw_aimed_losses(&mut self) -> u64 {
        let choice = self.choice.on("aimed losses");
        let most = self.faults.lost_disks;
        if most == 0 || !self.families.crash || !choice.chance(200) || !self.has_requests(choice) {
            return 0;
        }
        let count = choice.on("count").between(1, most.into());
        self.plan.add_note(LOSES_DISKS_NOTE, count);
        count
    }

    /// Adds the changes of a trial run, and the operator's actions for the disks that it has taken.
    pub(super) fn add_trial_run(&mut self, added: &[ScheduledChange]) {
        self.plan.events.extend_from_slice(added);
        for (index, event) in added.iter().enumerate() {
            if let Change::Disk(host, DiskFault::Lose) = event.change {
                let start = added[index..]
                    .iter()
                    .find(|later| later.change == Change::Start(host));
                let back = start.map_or(self.heal + REVIVAL, |start| start.at.as_micros());
                self.commands.add_replacement(self, host, back);
            }
        }
        self.plan.events.sort_by_key(|event| event.at);
    }

    /// Adds lost disks and damaged files to some of the plans with crashes. Returns whether it did.
    pub(super) fn add_data_loss(&mut self) -> bool {
        if !self.families.crash {
            return false;
        }
        let known = self.plan.events.len();
        let choice = self.choice.on("lost disks");
        let most = self.faults.lost_disks;
        if most > 0 && choice.chance(200) {
            for index in 0..choice.on("count").between(1, most.into()) {
                self.lose_disk(choice.at(index));
            }
        }
        let choice = self.choice.on("damaged files");
        // The server may not start again, so there must be a majority without it.
        if self.faults.damaged_files && self.plan.hosts >= 3 && choice.chance(100) {
            self.damage_files(choice);
        }
        self.plan.events.len() > known
    }

    fn lose_disk(&mut self, choice: Choice) {
        let host = self.any_host(choice);
        let at = self.moment(choice.on("at"));
        let back = at + choice.on("back").between(1, 400 * MS);
        self.push(at, Change::Disk(host, DiskFault::Lose));
        self.push(back, Change::Start(host));
        self.commands.add_replacement(self, host, back);
    }

    fn damage_files(&mut self, choice: Choice) {
        let host = self.any_host(choice);
        let at = self.moment(choice.on("at"));
        // A running process does not read its files again. Between the damage and the starts around
        // it, a power failure could hide that a file is incomplete.
        self.push(at, Change::Start(host));
        self.push(at, Change::Kill(host, CrashMode::Fin));
        self.push(at, Change::Disk(host, DiskFault::damage(choice)));
        self.push(at, Change::Start(host));
        let again = at + choice.on("again").between(1, 300 * MS);
        self.push(again, Change::Start(host));
    }

    /// Restores an old image of the one disk that two successive majorities share. The plan must
    /// have no other faults, since a rollback can only be noticed by a peer that has seen a later
    /// state.
    pub(super) fn add_rollback(&mut self, choice: Choice) {
        let mut others: Vec<_> = (0..self.plan.hosts).map(Host).collect();
        choice.shuffle(&mut others);
        let Some(victim) = others.pop() else { return };
        let (absent, present) = others.split_at(others.len() / 2);
        let step = (self.heal - WARM_UP) / 4;
        let [split, restored, reunited] = [1, 2, 3].map(|steps| WARM_UP + steps * step);
        self.push(WARM_UP, Change::Disk(victim, DiskFault::Copy));
        self.take_down(&[victim], WARM_UP, WARM_UP + MS);
        self.take_down(absent, split, restored + MS);
        self.take_down(present, restored, reunited);
        self.push(restored, Change::Disk(victim, DiskFault::Restore));
        self.push(restored + MS, Change::Start(victim));
    }

    fn take_down(&mut self, hosts: &[Host], from: u64, until: u64) {
        for &host in hosts {
            self.push(from, Change::Kill(host, CrashMode::Fin));
            self.push(until, Change::Start(host));
        }
    }
}
