//! Faults of single messages between servers, for protocols that were written for datagrams.

/// What happens to the next message that arrives in a direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageFault {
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
}
