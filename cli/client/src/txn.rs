//! Transactions of the store.

use crate::Lease;
use crate::words::{command, millis};
use std::time::Duration;

/// A transaction: conditions, and writes that are applied atomically if all conditions hold. It has
/// 1 to 128 conditions and writes in total, and may write each key at most once.
///
/// ```no_run
/// # use chatroom_client::{Config, Store, Txn};
/// # let mut store = Store::new(Config::new(["10000"])?);
/// let lease = store.lease(std::time::Duration::from_secs(10))?;
/// let is_mine = store.txn(&Txn::new().if_absent("lock").hold(lease, "lock", "me"))?;
/// # Ok::<(), chatroom_client::Error>(())
/// ```
#[derive(Clone, Debug, Default)]
#[must_use = "a transaction does nothing until it is given to `Store::txn`"]
pub struct Txn {
    conditions: Vec<u8>,
    writes: Vec<u8>,
}

impl Txn {
    /// Returns a transaction without conditions or writes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Requires that a key has this value.
    pub fn if_equal(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        self.require(" is", &[key.as_ref(), value.as_ref()])
    }

    /// Requires that a key has no value.
    pub fn if_absent(self, key: impl AsRef<[u8]>) -> Self {
        self.require(" absent", &[key.as_ref()])
    }

    /// Requires that a key was last written at this [revision](crate::Stat). Revision 0 requires
    /// that the key has no value.
    pub fn if_revision(self, key: impl AsRef<[u8]>, revision: u64) -> Self {
        self.require(" rev", &[key.as_ref()])
            .require(&format!(" {revision}"), &[])
    }

    /// Sets a key that is deleted after `ttl`, from 100 ms to a day, unless it is written again.
    pub fn put_with_ttl(
        self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Self {
        self.write(
            &format!(" ttl {}", millis(ttl)),
            &[key.as_ref(), value.as_ref()],
        )
    }

    /// Sets the value of a key.
    pub fn put(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        self.write(" put", &[key.as_ref(), value.as_ref()])
    }

    /// Sets a key and attaches it to a lease. The key is deleted when the lease expires or is
    /// revoked.
    pub fn hold(self, lease: Lease, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        self.write(
            &format!(" hold {}", lease.0),
            &[key.as_ref(), value.as_ref()],
        )
    }

    /// Deletes a key.
    pub fn delete(self, key: impl AsRef<[u8]>) -> Self {
        self.write(" delete", &[key.as_ref()])
    }

    fn require(mut self, head: &str, words: &[&[u8]]) -> Self {
        self.conditions.extend(command(head, words));
        self
    }

    fn write(mut self, head: &str, words: &[&[u8]]) -> Self {
        self.writes.extend(command(head, words));
        self
    }

    pub(crate) fn command(&self, head: &str) -> Vec<u8> {
        [head.as_bytes(), &self.conditions, &self.writes].concat()
    }
}
