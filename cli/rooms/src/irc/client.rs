//! An IRC client: its registration, its rooms and its rate limit.

use crate::irc::line::{MAX_TAGGED_LINE, Tags, is_too_long};
use crate::{Name, Room};
use alloc::borrow::ToOwned;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::{Conn, Duration, Instant, Rights};

/// The number of lines that a client may send at once.
pub(crate) const BURST: u32 = 40;
/// The rate limit: a client earns one more line per interval, up to `BURST`.
pub(crate) const REFILL: Duration = Duration::from_millis(250);

/// The IRCv3 capabilities that a client has enabled.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Capabilities {
    pub(crate) batch: bool,
    pub(crate) cap_notify: bool,
    pub(crate) echo_message: bool,
    pub(crate) message_tags: bool,
    pub(crate) server_time: bool,
    pub(crate) chathistory: bool,
}

impl Capabilities {
    pub(crate) const NAMES: [&str; 6] = [
        "batch",
        "cap-notify",
        "draft/chathistory",
        "echo-message",
        "message-tags",
        "server-time",
    ];

    pub(crate) fn get_mut(&mut self, name: &str) -> Option<&mut bool> {
        Some(match name {
            "batch" => &mut self.batch,
            "cap-notify" => &mut self.cap_notify,
            "draft/chathistory" => &mut self.chathistory,
            "echo-message" => &mut self.echo_message,
            "message-tags" => &mut self.message_tags,
            "server-time" => &mut self.server_time,
            _ => return None,
        })
    }

    /// Formats the tags that the client supports.
    pub(crate) fn tags(self, tags: &Tags) -> String {
        tags.write(self.server_time, self.message_tags)
    }
}

#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) conn: Conn,
    /// Received input that was not handled yet: at most one read of the driver, and a line.
    pub(crate) input: Vec<u8>,
    /// Whether the rest of an overlong line is being skipped.
    pub(crate) skipping: bool,
    pub(crate) finished: bool,
    pub(crate) nick: Option<Name>,
    /// The permissions in the client's certificate. `None`, as without TLS, allows everything.
    pub(crate) rights: Option<Rights>,
    /// The user name and the real name, as the client sent them.
    pub(crate) user: Option<(String, String)>,
    /// The away message, if the client is away.
    pub(crate) away: Option<String>,
    /// Whether the client is negotiating capabilities, which delays its registration.
    pub(crate) is_negotiating: bool,
    /// Whether the client supports version 302 of capability negotiation, which includes
    /// `cap-notify`.
    pub(crate) supports_302: bool,
    pub(crate) registered: bool,
    pub(crate) capabilities: Capabilities,
    pub(crate) rooms: BTreeSet<Room>,
    pub(crate) since: Instant,
    pub(crate) last_heard: Instant,
    pub(crate) pinged: bool,
    /// The number of lines that the client may send now, and when it was computed.
    allowance: u32,
    refilled_at: Instant,
    /// When reading resumes, if the client has reached its rate limit.
    pub(crate) resumes_at: Option<Instant>,
}

impl Client {
    pub(crate) const fn new(conn: Conn, now: Instant) -> Self {
        Self {
            conn,
            input: Vec::new(),
            skipping: false,
            finished: false,
            nick: None,
            rights: None,
            user: None,
            away: None,
            is_negotiating: false,
            supports_302: false,
            registered: false,
            capabilities: Capabilities {
                batch: false,
                cap_notify: false,
                echo_message: false,
                message_tags: false,
                server_time: false,
                chathistory: false,
            },
            rooms: BTreeSet::new(),
            since: now,
            last_heard: now,
            pinged: false,
            allowance: BURST,
            refilled_at: now,
            resumes_at: None,
        }
    }

    /// Returns the nick, or `*` if the client has none yet.
    pub(crate) fn display_nick(&self) -> &str {
        self.nick.as_ref().map_or("*", Name::as_str)
    }

    /// Returns the user name and the real name.
    pub(crate) fn names(&self) -> (&str, &str) {
        match &self.user {
            Some((user, real)) => (user, real),
            None => (self.display_nick(), self.display_nick()),
        }
    }

    /// Returns the next complete line if the rate limit allows one, or an `Err` if it is too long.
    pub(crate) fn next_line(&mut self, now: Instant) -> Option<Result<String, ()>> {
        let earned = now.since(self.refilled_at).as_micros() / REFILL.as_micros();
        self.allowance = BURST.min(
            self.allowance
                .saturating_add(earned.min(BURST.into()) as u32),
        );
        if earned > 0 {
            self.refilled_at = now;
        }
        loop {
            let end = self.input.iter().position(|byte| *byte == b'\n');
            if self.allowance == 0 && end.is_some() {
                self.resumes_at = Some(now + REFILL.times(u64::from(BURST) / 8));
                return None;
            }
            let Some(end) = end else {
                let too_long = self.input.len() > MAX_TAGGED_LINE;
                if too_long || self.skipping {
                    self.input.clear();
                }
                if too_long && !self.skipping {
                    self.skipping = true;
                    return Some(Err(()));
                }
                return None;
            };
            let line: Vec<u8> = self.input.drain(..=end).collect();
            if core::mem::take(&mut self.skipping) {
                continue;
            }
            self.allowance -= 1;
            if is_too_long(&line) {
                return Some(Err(()));
            }
            let line = String::from_utf8_lossy(&line);
            return Some(Ok(line.trim_end_matches(['\r', '\n']).to_owned()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn lines_are_rate_limited_and_overlong_ones_skipped() {
        let mut client = Client::new(Conn::new(0, 0), Instant::ZERO);
        client.input = b"PING a\r\n".repeat(BURST as usize + 9);
        let mut read = |now| core::iter::from_fn(|| client.next_line(now)).count();
        assert_eq!(read(Instant::ZERO), BURST as usize);
        assert_eq!(read(Instant::ZERO + REFILL.times(3)), 3);
        client.input = vec![b'x'; MAX_TAGGED_LINE + 1];
        let later = Instant::ZERO + REFILL.times(99);
        assert_eq!(client.next_line(later), Some(Err(())));
        client.input = b"rest\nNICK \xff\r\n".to_vec();
        assert_eq!(
            client.next_line(later),
            Some(Ok("NICK \u{fffd}".to_owned()))
        );
    }
}
