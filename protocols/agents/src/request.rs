//! A client's request with its session header, as the client writes it and as the log stores it.

use crate::agent::echo;
use crate::codec::{Read, Write};
use alloc::borrow::Cow;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_store::replica::sessions::RequestId;

/// The command that opens a session with any agent.
const OPEN: &[u8] = b"@grid session";
/// The prefix of a request in a session, before `ID NUMBER MESSAGE`: the session's id, the
/// request's number in the session, and the message for the agent.
const ONCE: &[u8] = b"@grid once ";
/// The start of a logged request that has a [`Header`]. No request that was logged before version 2
/// of the log's rules begins with these bytes: clients sent UTF-8, and servers sent varints in their
/// shortest form.
const HAS_HEADER: &[u8] = &[0xfe, 0];

/// How a request relates to sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Header {
    /// The message takes effect each time that a client sends it.
    None,
    /// Opens a session. There is no message.
    Open,
    /// The message takes effect once, however often it is sent.
    Once(RequestId),
    /// A server asks whether a session's id was ever issued. There is no message.
    Verify { session: u64 },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Request<'a> {
    pub(crate) header: Header,
    /// What the agent's handler receives.
    pub(crate) message: Cow<'a, [u8]>,
}

/// Returns whether a line that begins with `@grid` is a request to an agent.
pub(crate) fn is_session_command(line: &[u8]) -> bool {
    line == OPEN || line.starts_with(ONCE)
}

pub(crate) fn is_backup_command(input: &[u8]) -> bool {
    input.starts_with(b"@grid backup") || input.starts_with(b"@grid restore")
}

/// Returns whether this is the command `backup` of the standalone store (`--protocol kv`), written
/// plainly or with a length prefix, as `6-backup`.
pub(crate) fn is_store_backup(input: &[u8]) -> bool {
    let command = input.strip_prefix(b"6-").unwrap_or(input);
    matches!(command.strip_prefix(b"backup"), Some([] | [b' ', ..]))
}

impl<'a> Request<'a> {
    pub(crate) const fn new(header: Header, message: &'a [u8]) -> Self {
        Self {
            header,
            message: Cow::Borrowed(message),
        }
    }

    /// Parses a client's line or frame. A key-value store also takes `session` and
    /// `@ID NUMBER COMMAND`, whereas for other agents these forms may be ordinary messages.
    pub(crate) fn parse(input: &'a [u8], is_store: bool) -> Result<Self, String> {
        if input == OPEN || is_store && input == b"session" {
            return Ok(Self::new(Header::Open, b""));
        }
        let (mut message, syntax) = match (input.strip_prefix(ONCE), input) {
            (Some(rest), _) => (rest, "@grid once ID NUMBER MESSAGE"),
            (None, [b'@', rest @ ..]) if is_store => (rest, "@ID NUMBER COMMAND"),
            (None, _) => return Ok(Self::new(Header::None, input)),
        };
        let id = RequestId::parse(&mut message).ok_or_else(|| {
            format!(
                "{}: expected {syntax}, with the ID that session returned and a NUMBER of at least 1",
                echo(input)
            )
        })?;
        Ok(Self::new(Header::Once(id), message))
    }

    pub(crate) const fn has_message(&self) -> bool {
        matches!(self.header, Header::None | Header::Once(_))
    }

    pub(crate) fn into_owned(self) -> Request<'static> {
        Request {
            header: self.header,
            message: self.message.into_owned().into(),
        }
    }

    /// Appends the request as the log stores it.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        if self.header != Header::None || self.message.starts_with(HAS_HEADER) {
            out.extend_from_slice(HAS_HEADER);
            match self.header {
                Header::None => out.push(0),
                Header::Open => out.push(1),
                Header::Once(id) => {
                    out.push(2);
                    out.number(id.session);
                    out.number(id.number);
                }
                Header::Verify { session } => {
                    out.push(3);
                    out.number(session);
                }
            }
        }
        out.extend_from_slice(&self.message);
    }

    /// Reads a logged request. Returns `None` if it is a bare message.
    pub(crate) fn read(body: &'a [u8]) -> Option<Self> {
        let mut rest = body.strip_prefix(HAS_HEADER)?;
        let header = match rest.byte()? {
            0 => Header::None,
            1 => Header::Open,
            2 => Header::Once(RequestId {
                session: rest.number()?,
                number: rest.number()?,
            }),
            3 => Header::Verify {
                session: rest.number()?,
            },
            _ => return None,
        };
        Some(Self::new(header, rest))
    }
}
