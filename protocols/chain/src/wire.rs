//! The wire format between the servers of a chain, with one message per line.
//!
//! ```text
//! update CONFIGURATION NUMBER UPDATE      ack CONFIGURATION LENGTH STABLE
//! fetch CONFIGURATION NUMBER              copy CONFIGURATION NUMBER UPDATE
//! snapshot
//! outside GEN LENGTH                      joining GEN LENGTH TAIL VERSION
//! member GEN LENGTH                       tail GEN LENGTH VERSION (ID GEN SINCE)…
//! ```
//!
//! An `UPDATE` is a client's `add` or `delete` command. A `GEN` is a server's generation, as two
//! numbers: its incarnation (one run of its process), and its attempt to join. `CONFIGURATION` is
//! the number of the sender's configuration, and `NUMBER` an update's sequence number. `LENGTH` is
//! how many updates the sender has, and `STABLE` how many of them the tail is known to have. `TAIL`
//! is the id of the tail that the sender asks for admission. `VERSION` is the version of a tail's
//! *view*, its list of members. Each member has an `ID`, and `SINCE` is the version that admitted
//! it.

use crate::command::{self, Command};
use crate::membership::{Generation, Member, Role, Status, View};
use crate::playlist::Update;
use crate::replica::{Body, Message};
use alloc::vec::Vec;
use chatroom_core::MAX_SERVERS;
use core::fmt;
use core::str::FromStr;

/// The maximum length of a line in bytes: that of a view with the maximum number of servers.
pub(crate) const LINE_MAX: usize = 48 * MAX_SERVERS as usize + 128;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Line {
    Replica(Message<Update>),
    Status(Status),
    Snapshot,
}

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.incarnation, self.attempt)
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Snapshot => f.write_str("snapshot"),
            Self::Replica(Message {
                configuration,
                body,
            }) => match body {
                Body::Update(number, update) => {
                    write!(f, "update {configuration} {number} {update}")
                }
                Body::Ack { length, stable } => write!(f, "ack {configuration} {length} {stable}"),
                Body::Fetch(number) => write!(f, "fetch {configuration} {number}"),
                Body::Copy(number, update) => write!(f, "copy {configuration} {number} {update}"),
            },
            Self::Status(Status {
                generation,
                length,
                role,
            }) => match role {
                Role::Outside => write!(f, "outside {generation} {length}"),
                Role::Joining { tail, version } => {
                    write!(f, "joining {generation} {length} {tail} {version}")
                }
                Role::Member => write!(f, "member {generation} {length}"),
                Role::Tail(view) => {
                    write!(f, "tail {generation} {length} {}", view.version)?;
                    let mut members = view.members.iter();
                    members.try_for_each(|member| {
                        write!(f, " {} {} {}", member.id, member.generation, member.since)
                    })
                }
            },
        }
    }
}

/// The rest of a line.
struct Words<'a>(&'a str);

impl<'a> Words<'a> {
    fn word(&mut self) -> &'a str {
        let (word, rest) = self.0.split_once(' ').unwrap_or((self.0, ""));
        self.0 = rest;
        word
    }

    fn number<T: FromStr>(&mut self) -> Option<T> {
        self.word().parse().ok()
    }

    fn generation(&mut self) -> Option<Generation> {
        let incarnation = self.number()?;
        let attempt = self.number()?;
        Some(Generation {
            incarnation,
            attempt,
        })
    }

    fn update(&mut self) -> Option<Update> {
        let Ok(Command::Update(update)) = command::parse(core::mem::take(&mut self.0)) else {
            return None;
        };
        Some(update)
    }

    fn message(&mut self, kind: &str) -> Option<Message<Update>> {
        let configuration = self.number()?;
        let number = self.number()?;
        let body = match kind {
            "update" => Body::Update(number, self.update()?),
            "copy" => Body::Copy(number, self.update()?),
            "fetch" => Body::Fetch(number),
            "ack" => Body::Ack {
                length: number,
                stable: self.number()?,
            },
            _ => return None,
        };
        Some(Message {
            configuration,
            body,
        })
    }

    /// Parses a view. Its members must be distinct ids below `servers`, and its tail must be
    /// `sender`.
    fn view(&mut self, sender: u32, servers: u32) -> Option<View> {
        let version = self.number()?;
        let mut members = Vec::<Member>::new();
        while !self.0.is_empty() {
            let id = self.number()?;
            let generation = self.generation()?;
            let since = self.number()?;
            if id >= servers || members.iter().any(|member| member.id == id) {
                return None;
            }
            members.push(Member {
                id,
                generation,
                since,
            });
        }
        (members.last()?.id == sender).then_some(View { version, members })
    }

    fn status(&mut self, kind: &str, sender: u32, servers: u32) -> Option<Status> {
        let generation = self.generation()?;
        let length = self.number()?;
        let role = match kind {
            "outside" => Role::Outside,
            "joining" => Role::Joining {
                tail: self.number()?,
                version: self.number()?,
            },
            "member" => Role::Member,
            "tail" => Role::Tail(self.view(sender, servers)?),
            _ => return None,
        };
        Some(Status {
            generation,
            length,
            role,
        })
    }
}

/// Parses a line from the peer `sender`. `servers` is the number of configured servers.
pub(crate) fn parse(line: &str, sender: u32, servers: u32) -> Option<Line> {
    let mut words = Words(line);
    let line = match words.word() {
        "snapshot" => Line::Snapshot,
        kind @ ("update" | "copy" | "fetch" | "ack") => Line::Replica(words.message(kind)?),
        kind => Line::Status(words.status(kind, sender, servers)?),
    };
    words.0.is_empty().then_some(line)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn lines_are_read_as_they_are_written() {
        for line in [
            "snapshot",
            "update 7 0 add s http://u",
            "copy 7 3 delete s",
            "fetch 7 2",
            "ack 7 4 3",
            "outside 9 0 5",
            "joining 9 1 0 2 6",
            "member 9 1 4",
            "tail 9 1 4 6 2 8 0 6 1 9 1 3",
        ] {
            assert_eq!(parse(line, 1, 3).expect(line).to_string(), line);
        }
    }

    #[test]
    fn other_lines_are_refused() {
        for line in [
            "snapshot 1",
            "update 7 0 crash",
            "ack 7 4",
            "fetch 7 -1",
            "head 9 1 4",
            // No members, another tail, one that is not in the grid, and one twice.
            "tail 9 1 4 6",
            "tail 9 1 4 6 2 8 0 6",
            "tail 9 1 4 6 3 8 0 6 1 9 1 3",
            "tail 9 1 4 6 1 8 0 6 1 9 1 3",
        ] {
            assert_eq!(parse(line, 1, 3), None, "{line}");
        }
    }
}
