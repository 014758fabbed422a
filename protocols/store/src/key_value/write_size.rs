//! Predicts what a command does to the store's size, for a server that is low on disk space. The
//! server's replica may lag, so this is an estimate, and no reply from the log depends on it.

use super::update::{self, Restore, Update, Write};
use super::{Change, KeyValue};
use crate::replica::budget::WriteSize;

impl KeyValue {
    /// Returns the size of a request for [`execute`](Self::execute).
    #[must_use]
    pub fn size_of_request(&self, request: &[u8]) -> WriteSize {
        self.size_of_change(request).unwrap_or_else(|| {
            let words = update::words_of(request).unwrap_or_default();
            self.size_of_update(request, Update::parse(&words).ok())
        })
    }

    /// Returns the size of a command for [`apply_command`](Self::apply_command).
    pub(super) fn size_of_command(&self, command: &[u8]) -> WriteSize {
        self.size_of_change(command).unwrap_or_else(|| {
            let words = update::decode(command).unwrap_or_default();
            self.size_of_update(command, Update::parse(&words).ok())
        })
    }

    fn size_of_change(&self, command: &[u8]) -> Option<WriteSize> {
        Some(match Change::parse(command)? {
            Change::Put(key, value) | Change::Cas(key, _, value) => WriteSize {
                added: self.rules.pair_size(&key, &value),
                freed: self.used_by(&key),
            },
            Change::Delete(_) => WriteSize::default(),
        })
    }

    fn size_of_update(&self, command: &[u8], update: Option<Update<'_>>) -> WriteSize {
        let leases = |count| WriteSize {
            added: count * self.rules.lease_size().max(1),
            freed: 0,
        };
        match update {
            Some(Update::Transaction(all) | Update::Restore(_, Restore::Pairs(all))) => {
                let pair = |write: &Write<'_>| Some(self.rules.pair_size(write.key, write.value?));
                WriteSize {
                    added: all.writes.iter().filter_map(pair).sum(),
                    freed: all.writes.iter().map(|write| self.used_by(write.key)).sum(),
                }
            }
            Some(Update::Lease(_)) => leases(1),
            Some(Update::Restore(_, Restore::Leases(all))) => leases(all.len()),
            Some(
                Update::Renew(_)
                | Update::Revoke(_)
                | Update::Expire(_)
                | Update::Revision
                | Update::Stat(_)
                | Update::BeginRestoration
                | Update::Restore(_, Restore::End(..)),
            ) => WriteSize::default(),
            // An invalid request takes room in the log only, like an overwrite.
            None => WriteSize {
                added: command.len(),
                freed: command.len(),
            },
        }
    }
}
