//! How a client's request ends.

use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;

/// What a client is sent: nothing if an agent has no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Text(Option<Vec<u8>>),
    Error(ErrorCode, String),
    /// Nothing, now or later: the agent has not kept the address.
    OneWay,
}

impl Reply {
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Text(text) => text.as_deref().map_or(0, <[u8]>::len),
            Self::Error(_, why) => why.len(),
            Self::OneWay => 0,
        }
    }

    pub(crate) fn text(text: impl Into<Vec<u8>>) -> Self {
        Self::Text(Some(text.into()))
    }
}
