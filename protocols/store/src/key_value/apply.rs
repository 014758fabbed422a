//! Applies commands to the store, within its quota.

use super::history::History;
use super::leases::{Lease, MAX_HELD, MAX_LEASES};
use super::query::Query;
use super::refusal::Refusal;
use super::rules::Rules;
use super::update::{Condition, Lifetime, NUMBERS, Restore, Update, Write};
use super::{Change, Host, KeyValue};
use crate::pairs::Pair;
use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// The reply to a command, or why it is refused.
pub(super) type Outcome = Result<Cow<'static, str>, String>;

fn check_length(host: &Host, value: &[u8]) -> Result<(), String> {
    let length = value.len();
    let most = host.max_value;
    if length > most {
        return Err(
            Refusal::LongValue.reason_with(format_args!("{length} bytes: expected at most {most}"))
        );
    }
    Ok(())
}

impl KeyValue {
    /// Returns how many bytes the keys, values and leases count against the quota.
    #[must_use]
    pub const fn used(&self) -> usize {
        self.size + self.leases.size + self.leases.all.len() * self.rules.lease_size()
    }

    /// Returns the unused part of the quota.
    pub(super) const fn spare(&self, host: &Host) -> usize {
        host.quota.saturating_sub(host.used_by_others + self.used())
    }

    /// Returns how many bytes of the quota deleting a key would free.
    pub(super) fn used_by(&self, key: &[u8]) -> usize {
        let lease = self.leases.holder(key).and_then(|id| self.leases.get(id));
        let held = lease.map_or(0, |lease| {
            self.rules.held_size(key) + usize::from(lease.is_private) * self.rules.lease_size()
        });
        self.get(key)
            .map_or(0, |value| self.rules.pair_size(key, value))
            + held
    }

    /// Checks that the quota allows a command. A command that frees as much as it adds always
    /// passes, so that a store above a lowered quota can shrink.
    fn check_quota(
        &self,
        host: &Host,
        added: usize,
        freed: impl FnOnce() -> usize,
    ) -> Result<(), String> {
        // Most writes fit anyway, which saves looking up the old values.
        let spare = self.spare(host);
        if added <= spare || added - spare <= freed() {
            return Ok(());
        }
        Err(match self.rules {
            Rules::V0 => Refusal::Full.reason(),
            Rules::V1 => Refusal::Full.reason_with(format_args!(
                ". Its quota is {} bytes: for more, {}",
                host.quota, host.advice
            )),
        })
    }

    pub(super) fn change(&mut self, host: &Host, change: Change<'_>) -> Outcome {
        match change {
            _ if self.restoration.is_some() => Err(Refusal::Restoring.reason()),
            Change::Cas(key, old, _) if self.get(&key) != old.as_deref() => Ok("differs".into()),
            Change::Put(key, value) | Change::Cas(key, _, value) => {
                check_length(host, &value)?;
                self.check_quota(host, self.rules.pair_size(&key, &value), || {
                    self.used_by(&key)
                })?;
                self.set(&key, &value);
                Ok("ok".into())
            }
            Change::Delete(key) => Ok(if self.remove(&key) { "ok" } else { "none" }.into()),
        }
    }

    /// Writes a pair without a lease. The caller must have checked the quota.
    fn set(&mut self, key: &[u8], value: &[u8]) {
        let rules = self.rules;
        // The end of a restore gives all keys their revision at once, by raising `base_revision`.
        let tag = if rules == Rules::V0 || self.restoration.is_some() {
            0
        } else {
            self.history.revision + 1 - self.base_revision
        };
        let freed = self.pairs.replace(Pair::new(key, value, tag), |old| {
            rules.pair_size(key, old.value)
        });
        self.size = self.size + rules.pair_size(key, value) - freed.unwrap_or(0);
        self.record(key, Some(value));
    }

    /// Deletes a key, and returns whether it was there.
    fn remove(&mut self, key: &[u8]) -> bool {
        let Some(freed) = self
            .pairs
            .take(key, |old| self.rules.pair_size(key, old.value))
        else {
            return false;
        };
        self.size -= freed;
        self.record(key, None);
        true
    }

    fn record(&mut self, key: &[u8], value: Option<&[u8]>) {
        if self.is_upgraded {
            self.leases.detach(self.rules, key);
            self.history.record(self.rules, key, value);
        }
    }

    pub(super) fn update(&mut self, host: &Host, update: Update<'_>) -> Outcome {
        if self.rules == Rules::V0 && update.needs_v1() {
            return Err(Refusal::OldRules.reason());
        }
        self.is_upgraded = true;
        match update {
            Update::BeginRestoration => return self.begin_restoration(self.first_id + host.index),
            Update::Restore(number, step) => self.restore_step(host, number, step)?,
            _ if self.restoration.is_some() => return Err(Refusal::Restoring.reason()),
            Update::Transaction(all) => {
                if !all
                    .conditions
                    .iter()
                    .all(|(key, condition)| self.satisfies(key, condition))
                {
                    return Ok("differs".into());
                }
                self.write_all(host, all.writes)?;
                if all.returns_revision {
                    return Ok(format!("revision {}", self.history.pending_revision()).into());
                }
            }
            Update::Lease(millis) => {
                self.check_room_for_leases(host, 1)?;
                let id = self.leases.next_number();
                self.leases.set(Lease::new(id, millis).starting(host.now));
                return Ok(format!("lease {id}").into());
            }
            Update::Renew(id) => {
                let mut lease = self.lease(id)?.starting(host.now);
                lease.timer = self.leases.next_number();
                self.leases.set(lease);
            }
            Update::Revoke(id) => self.revoke_lease(self.lease(id)?.id),
            Update::Expire(timer) => {
                if let Some(id) = self.leases.of_timer(timer) {
                    self.revoke_lease(id);
                }
            }
            Update::Revision => return Ok(format!("revision {}", self.history.keep()).into()),
            Update::Stat(key) => return Ok(self.answer::<String>(&Query::Stat(key.into())).into()),
        }
        Ok("ok".into())
    }

    fn satisfies(&self, key: &[u8], condition: &Condition<'_>) -> bool {
        match *condition {
            Condition::Value(value) => self.get(key) == value,
            Condition::Revision(revision) => {
                self.pairs.get(key).map_or(0, |pair| self.revision_of(pair)) == revision
            }
        }
    }

    /// Returns the lease that a client names.
    fn lease(&self, id: u64) -> Result<Lease, String> {
        let lease = self.leases.get(id).filter(|lease| !lease.is_private);
        lease.ok_or_else(|| {
            Refusal::NoLease.reason_with(format_args!("{id}: it has ended, or never began"))
        })
    }

    fn check_room_for_leases(&self, host: &Host, count: usize) -> Result<(), String> {
        if self.rules == Rules::V0 && self.leases.all.len() + count > MAX_LEASES {
            return Err(Refusal::NoRoom.reason_with(format_args!(
                "another lease: there are at most {MAX_LEASES}, and keys can share one"
            )));
        }
        self.check_quota(host, count * self.rules.lease_size(), || 0)
    }

    pub(super) fn revoke_lease(&mut self, id: u64) {
        for key in self.leases.keys(id) {
            self.remove(&key);
        }
        self.leases.remove(id);
    }

    fn check_writes(&self, host: &Host, writes: &[Write<'_>]) -> Result<(), String> {
        let rules = self.rules;
        let mut added = 0;
        let mut held = BTreeMap::new();
        for &Write {
            key,
            value,
            lifetime,
        } in writes
        {
            let Some(value) = value else { continue };
            check_length(host, value)?;
            added += rules.pair_size(key, value);
            added += match lifetime {
                Lifetime::Unlimited => 0,
                Lifetime::Lease(_) => rules.held_size(key),
                Lifetime::Millis(_) => rules.held_size(key) + rules.lease_size(),
            };
            if let Lifetime::Lease(id) = lifetime
                && let lease = self.lease(id)?
                && self.leases.holder(key) != Some(id)
            {
                let held = held.entry(id).or_insert(lease.size);
                *held += rules.held_size(key);
                if *held > MAX_HELD {
                    return Err(Refusal::NoRoom.reason_with(format_args!(
                        "another key in lease {id}: its keys have at most {MAX_HELD} bytes"
                    )));
                }
            }
        }
        self.check_quota(host, added, || {
            writes.iter().map(|write| self.used_by(write.key)).sum()
        })
    }

    /// Makes all writes of a transaction, or none.
    pub(super) fn write_all(
        &mut self,
        host: &Host,
        mut writes: Vec<Write<'_>>,
    ) -> Result<(), String> {
        self.check_writes(host, &writes)?;
        // Watchers get the changes of a revision in key order.
        writes.sort_unstable_by_key(|write| write.key);
        for Write {
            key,
            value,
            lifetime,
        } in writes
        {
            let Some(value) = value else {
                self.remove(key);
                continue;
            };
            self.set(key, value);
            let id = match lifetime {
                Lifetime::Unlimited => continue,
                Lifetime::Lease(id) => id,
                Lifetime::Millis(millis) => {
                    let now = host.now.filter(|_| self.restoration.is_none());
                    let mut lease = Lease::new(self.leases.next_number(), millis).starting(now);
                    lease.is_private = true;
                    self.leases.set(lease);
                    lease.id
                }
            };
            self.leases.attach(self.rules, key, id);
        }
        Ok(())
    }

    /// Starts restoring a backup, and discards any unfinished restore. Fails if the store has other
    /// keys or leases. The store rejects all other requests until the restore is complete, so no
    /// client sees partial data.
    fn begin_restoration(&mut self, number: u64) -> Outcome {
        let keys = self.pairs.len();
        let leases = self.leases.all.len();
        if self.restoration.is_none() && keys + leases > 0 {
            return Err(format!(
                "the store has {keys} keys and {leases} leases: expected a new group, which has none"
            ));
        }
        // Keep the counters, so that revisions and lease ids are never reused.
        self.history = History::at(self.history.revision);
        let before = core::mem::take(&mut self.leases);
        self.leases.last = before.last;
        self.leases.alarms = before.alarms;
        (self.pairs, self.size) = Default::default();
        self.restoration = Some(number);
        Ok(format!("restore {number}").into())
    }

    fn restore_step(&mut self, host: &Host, number: u64, step: Restore<'_>) -> Result<(), String> {
        if self.restoration != Some(number) {
            return Err(format!(
                "restoration {number} is over: it has ended, or another one has begun"
            ));
        }
        match step {
            Restore::Leases(leases) => {
                let is_new = |(id, _): &&(u64, u64)| self.leases.get(*id).is_none();
                self.check_room_for_leases(host, leases.iter().filter(is_new).count())?;
                for (id, millis) in leases {
                    self.leases.last = self.leases.last.max(id);
                    let timer = self.leases.next_number();
                    self.leases.set(Lease {
                        timer,
                        ..Lease::new(id, millis)
                    });
                }
            }
            Restore::Pairs(all) => self.write_all(host, all.writes)?,
            Restore::End(keys, _) if keys != self.pairs.len() as u64 => {
                let count = self.pairs.len();
                return Err(format!("{count} keys were restored: expected {keys}"));
            }
            Restore::End(_, next) => {
                // A client of 0.1.6 sends the same `next` to every group that restores its backup.
                let next = (next + self.first_id).min(*NUMBERS.end());
                self.history.revision = self.history.revision.max(next);
                self.leases.last = self.leases.last.max(next);
                self.restoration = None;
                if self.rules == Rules::V1 {
                    self.base_revision = self.history.revision;
                }
                if host.now.is_some() {
                    for lease in self.leases.clone().iter() {
                        self.leases.set(lease.starting(host.now));
                    }
                }
            }
        }
        Ok(())
    }
}
