//! The encoding of people's actions as broadcast payloads.

use crate::{Name, Room, Text, Time};
use core::fmt;

/// An action of a person, with the time on their client's clock.
///
/// [`Display`](fmt::Display) writes the payload to broadcast, and [`parse`](Self::parse) reads it.
/// A client gives its messages strictly increasing timestamps, so receivers can treat equal
/// payloads as duplicates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The time of sending.
    pub time: Time,
    /// The person's name on the server that broadcast the message.
    pub name: Name,
    /// The action.
    pub verb: Verb,
}

/// An action of a person.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Says a text in a room.
    Tells(Room, Text),
    /// Enters a room, or confirms being in it.
    Joins(Room),
    /// Leaves a room, with an optional reason.
    Leaves(Room, Option<Text>),
    /// Takes another name.
    Becomes(Name),
    /// Leaves all rooms, with an optional reason.
    Quits(Option<Text>),
}

impl Message {
    /// Parses a broadcast text. Returns `None` if it is not a person's message.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (time, rest) = text.split_once(' ')?;
        let (name, rest) = rest.split_once(' ')?;
        let (verb, rest) = match rest.split_once(' ') {
            Some((verb, rest)) => (verb, Some(rest)),
            None => (rest, None),
        };
        let reason = |text: Option<&str>| text.map(Text::new).transpose().ok();
        let verb = match (verb, rest) {
            ("tells", Some(rest)) => {
                let (room, text) = rest.split_once(' ')?;
                Verb::Tells(Room::new(room).ok()?, Text::new(text).ok()?)
            }
            ("joins", Some(room)) => Verb::Joins(Room::new(room).ok()?),
            ("leaves", Some(rest)) => match rest.split_once(' ') {
                Some((room, why)) => Verb::Leaves(Room::new(room).ok()?, reason(Some(why))?),
                None => Verb::Leaves(Room::new(rest).ok()?, None),
            },
            ("becomes", Some(name)) => Verb::Becomes(Name::new(name).ok()?),
            ("quits", why) => Verb::Quits(reason(why)?),
            _ => return None,
        };
        Some(Self {
            time: Time::parse(time)?,
            name: Name::new(name).ok()?,
            verb,
        })
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { time, name, verb } = self;
        write!(f, "{time} {name} ")?;
        match verb {
            Verb::Tells(room, text) => write!(f, "tells {room} {text}"),
            Verb::Joins(room) => write!(f, "joins {room}"),
            Verb::Leaves(room, None) => write!(f, "leaves {room}"),
            Verb::Leaves(room, Some(why)) => write!(f, "leaves {room} {why}"),
            Verb::Becomes(name) => write!(f, "becomes {name}"),
            Verb::Quits(None) => f.write_str("quits"),
            Verb::Quits(Some(why)) => write!(f, "quits {why}"),
        }
    }
}
