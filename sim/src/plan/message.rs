//! Faults of single messages between servers, for protocols that were written for datagrams.
//!
//! Users match [`Change`] exhaustively, so these faults can have no variant of their own. They are
//! values of [`Change::Damage`] that no share can have.

use super::{Change, Direction};

/// What happens to the next message that arrives in a direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MessageFault {
    /// It is lost, and so is this number of further ones.
    Lose(u16),
    /// It arrives again after this number of further lines, including heartbeats.
    Duplicate(u16),
    /// It arrives only after this number of further lines, including heartbeats.
    Delay(u16),
}

impl MessageFault {
    /// Returns the fault with this name in plans.
    pub(super) fn named(name: &str) -> Option<fn(u16) -> Self> {
        let kinds: [fn(u16) -> Self; 3] = [Self::Lose, Self::Duplicate, Self::Delay];
        kinds.into_iter().find(|kind| kind(0).name() == name)
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Lose(_) => "lose-message",
            Self::Duplicate(_) => "duplicate-message",
            Self::Delay(_) => "delay-message",
        }
    }

    pub(crate) const fn number(self) -> u16 {
        match self {
            Self::Lose(number) | Self::Duplicate(number) | Self::Delay(number) => number,
        }
    }

    pub(crate) fn on(self, direction: Direction) -> Change {
        let tag: u32 = match self {
            Self::Lose(_) => 0xfff1,
            Self::Duplicate(_) => 0xfff2,
            Self::Delay(_) => 0xfff3,
        };
        Change::Damage(direction, tag << 16 | u32::from(self.number()))
    }
}

impl Change {
    pub(crate) fn message_fault(&self) -> Option<(Direction, MessageFault)> {
        let Self::Damage(direction, value) = *self else {
            return None;
        };
        let kind = match value >> 16 {
            0xfff1 => MessageFault::Lose,
            0xfff2 => MessageFault::Duplicate,
            0xfff3 => MessageFault::Delay,
            _ => return None,
        };
        Some((direction, kind(value as u16)))
    }
}
