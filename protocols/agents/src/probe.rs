//! Tells a one-way message from a request that is answered later.
//!
//! The handler returns without a reply in both cases, but only the second may hold back its
//! client's later replies. To answer later, an agent must clone or serialise the sender's address,
//! so the address records whether it was copied.

use alloc::sync::Arc;
use core::cmp::Ordering;
use core::hash::{Hash, Hasher};
use core::panic::RefUnwindSafe;
use core::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// A flag inside an address that records whether the address was copied. All probes compare and
/// hash as equal, so the flag does not affect the address's value.
pub(crate) struct Probe(Option<Arc<dyn Flag>>);

/// Hides the atomic behind a trait object. Otherwise clippy's `mutable_key_type` would warn users
/// who use addresses as map keys.
trait Flag: Send + Sync + RefUnwindSafe {
    fn get(&self) -> &AtomicBool;
}

impl Flag for AtomicBool {
    fn get(&self) -> &AtomicBool {
        self
    }
}

impl Probe {
    pub(crate) const OFF: Self = Self(None);

    pub(crate) fn armed() -> Self {
        Self(Some(Arc::new(AtomicBool::new(false))))
    }

    pub(crate) fn note_copy(&self) {
        if let Some(flag) = &self.0 {
            flag.get().store(true, Relaxed);
        }
    }

    /// Returns whether the address is known to have no copy.
    pub(crate) fn is_uncopied(&self) -> bool {
        self.0
            .as_ref()
            .is_some_and(|flag| !flag.get().load(Relaxed))
    }
}

impl Clone for Probe {
    fn clone(&self) -> Self {
        self.note_copy();
        Self::OFF
    }
}

impl PartialEq for Probe {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Probe {}

impl PartialOrd for Probe {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Probe {
    fn cmp(&self, _: &Self) -> Ordering {
        Ordering::Equal
    }
}

impl Hash for Probe {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}
