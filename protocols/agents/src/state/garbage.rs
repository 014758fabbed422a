//! Frees large key-value stores a little at a time. Dropping a gigabyte at once would block the
//! server for hundreds of milliseconds.

use crate::agent_type::AnyAgent;
use crate::types::Store;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_store::KeyValue;
use core::any::Any;

/// A store of fewer bytes is dropped at once.
const SMALL: usize = 16 << 10;
/// How many times each step calls [`KeyValue::free_part`].
const PARTS_PER_STEP: usize = 8;

/// Stores that nothing uses any more. Each step frees more than a step of a snapshot adds, so this
/// holds at most the states that were just replaced or deleted.
#[derive(Debug, Default)]
pub(crate) struct Garbage(Vec<KeyValue>);

impl Garbage {
    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn append(&mut self, other: &mut Self) {
        self.0.append(&mut other.0);
    }

    pub(crate) fn step(&mut self) {
        // A long queue has many small stores, the buckets of a shard.
        for _ in 0..PARTS_PER_STEP.max(self.0.len() / 64) {
            self.0.pop_if(|store| !store.free_part());
        }
    }
}

impl Extend<Arc<dyn AnyAgent>> for Garbage {
    fn extend<I: IntoIterator<Item = Arc<dyn AnyAgent>>>(&mut self, agents: I) {
        let stores = agents.into_iter().filter_map(|mut agent| {
            let store = (Arc::get_mut(&mut agent)? as &mut dyn Any).downcast_mut::<Store>()?;
            (store.key_value().used() >= SMALL).then(|| core::mem::take(store.key_value_mut()))
        });
        self.0.extend(stores);
    }
}
