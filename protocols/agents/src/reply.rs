//! The result of a client's request.

use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;

/// The result of a client's request. `Text(None)` means that the agent has handled the request and
/// may reply later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Text(Option<Vec<u8>>),
    Error(ErrorCode, String),
    /// There will be no reply: the agent neither replied nor kept the sender's address.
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
