//! Applies transactions and the lease, revision and restore commands to the store.

use super::history::History;
use super::leases::{Leases, MAX_HELD, MAX_LEASES, held_size};
use super::update::{NUMBERS, Restore, Transaction, Update};
use super::{KeyValue, MAX_SIZE, size};
use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use chatroom_replica::state_machine::StateMachine;

/// This and the next two constants are prefixes of error messages, from which the error code is
/// derived.
pub(super) const NO_LEASE: &str = "no lease ";
pub(super) const NO_ROOM: &str = "no room for ";
pub(super) const RESTORING: &str =
    "a backup is being restored: wait for that, or run `chatroom restore` again if it has ended";

/// The reply to a command, or why it is refused.
pub(super) type Outcome = Result<Cow<'static, str>, String>;

fn no_lease(id: u64) -> String {
    format!("{NO_LEASE}{id}: it has ended, or never began")
}

impl KeyValue {
    /// Applies a command. `index` is its position in the log.
    pub(super) fn update(&mut self, index: u64, update: Update<'_>) -> Outcome {
        self.is_upgraded = true;
        match update {
            Update::BeginRestoration => return self.begin_restoration(self.first_id + index),
            Update::Restore(number, step) => self.restore_step(number, step)?,
            _ if self.restoration.is_some() => return Err(RESTORING.into()),
            Update::Transaction(all) => {
                if all
                    .conditions
                    .iter()
                    .any(|(key, value)| self.get(key) != *value)
                {
                    return Ok("differs".into());
                }
                self.write_all(&all)?;
            }
            Update::Lease(millis) => {
                self.check_room_for_leases(1)?;
                let id = self.leases.next_number();
                self.leases.set(id, millis, id);
                return Ok(format!("lease {id}").into());
            }
            Update::Renew(id) => {
                let millis = self.leases.all.get(&id).ok_or_else(|| no_lease(id))?.millis;
                let timer = self.leases.next_number();
                self.leases.set(id, millis, timer);
            }
            Update::Revoke(id) if self.leases.all.contains_key(&id) => self.revoke_lease(id),
            Update::Revoke(id) => return Err(no_lease(id)),
            Update::Expire(timer) => {
                if let Some(id) = self.leases.of_timer(timer) {
                    self.revoke_lease(id);
                }
            }
            Update::Revision => return Ok(format!("revision {}", self.history.keep()).into()),
        }
        Ok("ok".into())
    }

    fn check_room_for_leases(&self, count: usize) -> Result<(), String> {
        if self.leases.all.len() + count <= MAX_LEASES {
            Ok(())
        } else {
            Err(format!(
                "{NO_ROOM}another lease: there are at most {MAX_LEASES}, and keys can share one"
            ))
        }
    }

    fn revoke_lease(&mut self, id: u64) {
        for key in self.leases.keys(id) {
            self.remove(&key);
        }
        self.leases.remove(id);
    }

    /// Makes all writes of a transaction, or none.
    fn write_all(&mut self, all: &Transaction<'_>) -> Result<(), String> {
        let (mut used, mut held) = (self.used(), BTreeMap::new());
        for write in &all.writes {
            let key = write.key;
            used += write.value.map_or(0, |value| size(key, value));
            used += write.lease.map_or(0, |_| held_size(key));
            used -= self.used_by(key);
            if let Some(id) = write.lease
                && self.leases.holder(key) != Some(id)
            {
                let lease = self.leases.all.get(&id).ok_or_else(|| no_lease(id))?;
                let held = held.entry(id).or_insert(lease.size);
                *held += held_size(key);
                if *held > MAX_HELD {
                    return Err(format!(
                        "{NO_ROOM}another key in lease {id}: its keys have at most {MAX_HELD} bytes"
                    ));
                }
            }
        }
        if used > MAX_SIZE {
            return Err(Self::FULL.into());
        }
        for write in &all.writes {
            if let Some(value) = write.value {
                self.set(write.key, value, write.lease);
            } else {
                self.remove(write.key);
            }
        }
        Ok(())
    }

    /// Starts restoring a backup, and discards any unfinished restore. Fails if the store has other
    /// keys or leases. The store rejects all other requests until the restore is complete, so no
    /// client sees partial data.
    fn begin_restoration(&mut self, number: u64) -> Outcome {
        let (keys, leases) = (self.pairs.len(), self.leases.all.len());
        if self.restoration.is_none() && keys + leases > 0 {
            return Err(format!(
                "the store has {keys} keys and {leases} leases: expected a new group, which has none"
            ));
        }
        // Keep the counters, so that revisions and lease ids are never reused.
        let (revision, last) = (self.history.revision, self.leases.last);
        (self.history, self.leases) = (History::default(), Leases::default());
        (self.history.revision, self.leases.last) = (revision, last);
        (self.pairs, self.size) = Default::default();
        self.restoration = Some(number);
        Ok(format!("restore {number}").into())
    }

    fn restore_step(&mut self, number: u64, step: Restore<'_>) -> Result<(), String> {
        if self.restoration != Some(number) {
            return Err(format!(
                "restoration {number} is over: it has ended, or another one has begun"
            ));
        }
        match step {
            Restore::Leases(leases) => {
                let is_new = |(id, _): &&(u64, u64)| !self.leases.all.contains_key(id);
                self.check_room_for_leases(leases.iter().filter(is_new).count())?;
                for (id, millis) in leases {
                    self.leases.last = self.leases.last.max(id);
                    let timer = self.leases.next_number();
                    self.leases.set(id, millis, timer);
                }
            }
            Restore::Pairs(all) => self.write_all(&all)?,
            Restore::End(keys, _) if keys != self.pairs.len() as u64 => {
                let count = self.pairs.len();
                return Err(format!("{count} keys were restored: expected {keys}"));
            }
            Restore::End(_, next) => {
                // `next` comes from the backup, so it is the same in every group that restores it.
                let next = (next + self.first_id).min(*NUMBERS.end());
                self.history.revision = self.history.revision.max(next);
                self.leases.last = self.leases.last.max(next);
                self.restoration = None;
            }
        }
        Ok(())
    }
}
