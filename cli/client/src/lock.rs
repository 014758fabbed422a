//! Locks with fencing tokens.

use crate::{Error, Store, Txn};
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, SystemTime};

/// A lock that [`Store::try_lock`] has acquired. Dropping it does not release the lock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the lock is held until `Store::unlock`, or until it expires"]
pub struct Lock {
    key: Vec<u8>,
    /// The key's value, which no other acquisition has.
    owner: String,
    ttl: Duration,
    token: u64,
}

impl Lock {
    /// Returns the fencing token, which is higher than that of every earlier holder. A resource
    /// outside the store is safe from a stalled holder if the resource refuses tokens below the
    /// highest that it has seen.
    #[must_use]
    pub const fn token(&self) -> u64 {
        self.token
    }
}

impl Txn {
    /// Adds the condition that `lock` is still held to this transaction.
    pub fn if_locked(self, lock: &Lock) -> Self {
        self.if_equal(&lock.key, &lock.owner)
    }
}

impl Store {
    /// Acquires the lock at `key`, or returns `None` if the key exists. The lock expires `ttl`
    /// after it was acquired or last renewed.
    pub fn try_lock(
        &mut self,
        key: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Option<Lock>, Error> {
        let random = || RandomState::new().hash_one((std::process::id(), SystemTime::now()));
        let key = key.as_ref().to_vec();
        let owner = format!("{:016x}{:016x}", random(), random());
        let token = self.commit(&Txn::new().if_absent(&key).put_with_ttl(&key, &owner, ttl))?;
        Ok(token.map(|token| Lock {
            key,
            owner,
            ttl,
            token,
        }))
    }

    /// Restarts a lock's time to live. Returns `false` if the lock is lost.
    pub fn renew_lock(&mut self, lock: &Lock) -> Result<bool, Error> {
        let txn = Txn::new().if_locked(lock);
        self.txn(&txn.put_with_ttl(&lock.key, &lock.owner, lock.ttl))
    }

    /// Releases a lock. Returns `false` if the lock had already been lost.
    pub fn unlock(&mut self, lock: &Lock) -> Result<bool, Error> {
        self.delete_if(&lock.key, &lock.owner)
    }
}
