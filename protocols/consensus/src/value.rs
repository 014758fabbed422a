//! What a slot (one position) of the log holds, as far as consensus must understand it.

use crate::members::Change;
use alloc::sync::Arc;
use core::fmt::Debug;
use core::hash::Hash;

/// The value of a slot. The default is a no-op, which fills a gap.
pub trait Value: Clone + Debug + Default + Eq + Hash {
    /// Returns a change of the members as a value.
    fn of(change: &Change) -> Self;

    /// Returns the change of the members, if the value is one.
    fn change(&self) -> Option<Change>;

    /// Returns the size in bytes.
    fn size(&self) -> usize;
}

/// A ready-made [`Value`] whose payload is opaque bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Bytes {
    /// Fills a gap.
    #[default]
    Noop,
    /// A change of the members.
    Change(Change),
    /// What a caller proposed.
    Data(Arc<[u8]>),
}

impl Value for Bytes {
    fn of(change: &Change) -> Self {
        Self::Change(change.clone())
    }

    fn change(&self) -> Option<Change> {
        match self {
            Self::Change(change) => Some(change.clone()),
            Self::Noop | Self::Data(_) => None,
        }
    }

    fn size(&self) -> usize {
        match self {
            Self::Data(bytes) => bytes.len(),
            Self::Noop | Self::Change(_) => size_of::<Self>(),
        }
    }
}
