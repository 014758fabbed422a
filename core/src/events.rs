//! The protocol's own events. Only this queue depends on their type.

use alloc::collections::VecDeque;

#[derive(Clone, Debug, Hash)]
pub(crate) struct Events<E> {
    /// One event for each placeholder among the node's actions, in the same order.
    pub(crate) ready: VecDeque<E>,
    /// One event for each placeholder in the outbox, which also bounds their number.
    pub(crate) held: VecDeque<E>,
}

impl<E> Events<E> {
    pub(crate) const fn new() -> Self {
        Self {
            ready: VecDeque::new(),
            held: VecDeque::new(),
        }
    }
}
