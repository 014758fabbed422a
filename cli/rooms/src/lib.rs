//! Users and chat rooms, as a client-side convention on top of a grid of chat servers.
//!
//! A broadcast that does not have the form of a person's message counts as sent by a *program*.
//!
//! Servers broadcast opaque lines of text and have no notion of people. Clients encode each action
//! of a person as one human-readable [`Message`]:
//!
//! ```
//! use chatroom_rooms::{Message, Verb};
//!
//! let text = "2026-12-18T15:32:30.123Z ann tells #lobby hello, grid";
//! let message = Message::parse(text).expect("it follows the convention");
//! assert_eq!(message.name.as_str(), "ann");
//! assert!(matches!(&message.verb, Verb::Tells(room, said)
//!     if room.as_str() == "#lobby" && said.as_str() == "hello, grid"));
//! assert_eq!(message.to_string(), text);
//!
//! // Any other text was broadcast by a program, not by a person.
//! assert_eq!(Message::parse("hello"), None);
//! ```
//!
//! A [`Session`] is a sans-I/O client. It tracks who is present and what was said, and resends and
//! deduplicates so that each message of its local users is shown once. The module [`irc`] presents
//! the rooms to IRC clients.
#![no_std]

extern crate alloc;

mod continuity;
mod failure_detector;
pub mod irc;
mod line;
mod message;
mod session;
mod time;
mod view;
mod words;

pub use line::{Line, Manner, Person};
pub use message::{Message, Verb};
pub use session::{Full, MAX_UNDELIVERED, Session, SessionEvent};
pub use time::Time;
pub use view::{Event, LeaveReason, MAX_LINES, MAX_ROOMS, PRESENCE_TIMEOUT, View};
pub use words::{Invalid, MAX_NAME_LEN, MAX_ROOM_LEN, MAX_TEXT_LEN, Name, Room, Text};
