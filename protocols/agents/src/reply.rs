//! The result of a client's request.
//!
//! A *one-way* message is one that its agent never answers. Clients send requests as lines of text
//! or as length-prefixed frames.

use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_store::KeyValue;
use chatroom_store::replica::StateMachine;
use chatroom_store::replica::sessions::NO_SESSION;

/// The reply to a one-way message in a session.
pub(crate) const NO_LINES: &[u8] = b"@lines 0";

/// The result of a client's request. `Text(None)` means that the agent has handled the request and
/// may reply later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Text(Option<Vec<u8>>),
    /// The server refuses the request, or has given up on it.
    Error(ErrorCode, String),
    /// The agent's reply `error REASON`, with a code for the clients that want one.
    AgentError {
        code: ErrorCode,
        reason: String,
    },
    /// The reply to a one-way message in a session, whose client must learn that it was handled.
    Handled,
    /// There will be no reply: the agent neither replied nor kept the sender's address.
    OneWay,
}

impl Reply {
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Text(text) => text.as_deref().map_or(0, <[u8]>::len),
            Self::Error(_, why) | Self::AgentError { reason: why, .. } => why.len(),
            Self::OneWay | Self::Handled => 0,
        }
    }

    pub(crate) fn text(text: impl Into<Vec<u8>>) -> Self {
        Self::Text(Some(text.into()))
    }
}

/// What the server must remember of a request to present its reply.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Style {
    /// Whether errors get the store's codes. A request in the session syntax of all agents gets
    /// `rejected` instead, which is what programs that use the client `Agent` handle.
    pub(crate) has_store_codes: bool,
    pub(crate) in_session: bool,
}

impl Style {
    pub(crate) fn present(self, reply: Reply) -> Reply {
        if self.in_session && reply == Reply::OneWay {
            return Reply::Handled;
        }
        let Reply::Text(Some(text)) = &reply else {
            return reply;
        };
        if let Some(reason) = text.strip_prefix(b"error ")
            && let Ok(reason) = str::from_utf8(reason)
            && let Some(code) = self.error_code(reason)
        {
            Reply::AgentError {
                code,
                reason: reason.into(),
            }
        } else {
            reply
        }
    }

    /// Returns the error code for the agent's reply `error REASON`, or `None` if the reply must
    /// stay as it is, because it already names a code or has several lines.
    fn error_code(self, reason: &str) -> Option<ErrorCode> {
        if self.in_session && reason.starts_with(NO_SESSION) {
            Some(ErrorCode::Expired)
        } else if self.has_store_codes {
            Some(KeyValue::error_code(reason))
        } else {
            // A session repeats the agent's reply to every retry, so its code must not invite one.
            let is_final = |(code, _)| {
                !self.in_session || ![ErrorCode::Unavailable, ErrorCode::Uncertain].contains(&code)
            };
            let stays = ErrorCode::split(reason).is_some_and(is_final) || reason.contains('\n');
            (!stays).then_some(ErrorCode::Rejected)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agents_error_in_a_session_invites_no_retry() {
        let code = |in_session, reason| {
            let style = Style {
                in_session,
                ..Style::default()
            };
            style.error_code(reason)
        };
        assert_eq!(code(true, "unavailable closed"), Some(ErrorCode::Rejected));
        assert_eq!(code(true, "full of tea"), None);
        assert_eq!(code(false, "unavailable closed"), None);
    }
}
