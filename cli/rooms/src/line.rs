//! People and the lines of the history, as clients show them.

use crate::{Name, Room, Time};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

/// A person: a name on a server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Person {
    /// The name.
    pub name: Name,
    /// The server that broadcasts their messages.
    pub server: u32,
}

impl Person {
    /// Returns the name with the server, which distinguishes people of the same name: `ann|1`.
    #[must_use]
    pub fn full_name(&self) -> String {
        format!("{}|{}", self.name, self.server)
    }
}

/// A line of the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// The line's number among all lines of the view, starting at 1.
    pub number: u64,
    /// When the line was sent. Approximate if a program sent it, since that carries no timestamp.
    pub time: Time,
    /// The server that broadcast it.
    pub server: u32,
    /// The speaker; `None` for a program.
    pub name: Option<Name>,
    /// The room.
    pub room: Room,
    /// The message's text, truncated to [`MAX_TEXT_LEN`](crate::MAX_TEXT_LEN) bytes. It is
    /// untrusted input, and may contain control characters if a program sent it.
    pub text: Box<str>,
}

/// The kind of a chat message, as in IRC: ordinary, action or notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manner {
    /// An ordinary message.
    Speech,
    /// A description of what the speaker does: `/me waves`.
    Action,
    /// An automated message in the speaker's name, which bots must not answer: `/notice hello`.
    Notice,
}

impl Manner {
    /// Returns what a text of this kind begins with.
    #[must_use]
    pub const fn prefix(self) -> &'static str {
        match self {
            Self::Speech => "",
            Self::Action => "/me ",
            Self::Notice => "/notice ",
        }
    }
}

impl Line {
    /// Returns who said it. A program counts as a person called `program`.
    #[must_use]
    pub fn speaker(&self) -> Person {
        Person {
            name: self.name.clone().unwrap_or_else(Name::program),
            server: self.server,
        }
    }

    /// Returns the kind of the message, and its text without the prefix `/me` or `/notice`. A
    /// program's message is always [`Manner::Speech`].
    #[must_use]
    pub fn manner(&self) -> (Manner, &str) {
        let manners = [Manner::Action, Manner::Notice].into_iter();
        let found = manners.filter(|_| self.name.is_some()).find_map(|manner| {
            let rest = self.text.strip_prefix(manner.prefix())?;
            Some((manner, rest))
        });
        found.unwrap_or((Manner::Speech, &self.text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_texts_of_people_have_a_manner() {
        let line = |name: Option<&str>, text: &str| Line {
            number: 1,
            time: Time::from_millis(1),
            server: 3,
            name: name.and_then(|name| Name::new(name).ok()),
            room: Room::lobby(),
            text: text.into(),
        };
        for (text, manner, rest) in [
            ("/me waves", Manner::Action, "waves"),
            ("/notice done", Manner::Notice, "done"),
            ("/noticed", Manner::Speech, "/noticed"),
        ] {
            assert_eq!(line(Some("ann"), text).manner(), (manner, rest));
            assert_eq!(line(None, text).manner(), (Manner::Speech, text));
        }
        assert_eq!(line(Some("ann"), "").speaker().full_name(), "ann|3");
        assert_eq!(line(None, "").speaker().full_name(), "program|3");
    }
}
