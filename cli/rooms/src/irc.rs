//! An IRC server in front of a grid of chat servers. Each chat room is an IRC channel.
//!
//! [`Gateway`] is a [`Machine`](chatroom_machine::Machine) with one listener, for IRC clients, and
//! one connection to a server of the grid at a time. When that server dies, the gateway connects to
//! the next. Its clients stay connected. Their undelivered messages, and those delivered in the
//! last second, are sent again, and receivers drop the duplicates.
//!
//! It implements RFC 1459 and 2812 as far as they apply to a grid (there are no operators, topics,
//! modes or private messages), and the IRCv3 capabilities `message-tags`, `server-time`,
//! `echo-message`, `batch`, `cap-notify` and `draft/chathistory`.
//!
//! A client with `server-time` that can't request the history gets a room's last 20 messages when
//! it joins. Tags of clients are not forwarded.
//!
//! The gateway is a process of its own, so servers stay small and do not fail with it. It parses
//! IRC itself: the crates for IRC tell commands apart by their number of parameters, so a server
//! could not detect a wrong number.
//!
//! ```
//! use chatroom_rooms::irc::{Config, Gateway};
//! use chatroom_rooms::Time;
//!
//! // A real gateway uses the time of day.
//! let clock = |now: chatroom_machine::Instant| Time::from_millis(now.as_micros() / 1000);
//! let gateway = Gateway::new(Config { servers: 3, clock });
//! ```

mod client;
mod commands;
mod conns;
mod gateway;
mod history;
mod line;
mod messages;
mod people;
mod registration;
mod relay;
mod times;

pub use gateway::{CLIENTS, Config, Gateway, GatewayEvent};
