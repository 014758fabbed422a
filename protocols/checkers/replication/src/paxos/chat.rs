//! The request and reply formats of the two chats that run on the replicated log.

use super::checker::Judge;
use super::generate::generate;
use super::servers::{Service, decoder};
use chatroom_paxos::{ChatRoom, OrderedChat};
use chatroom_sim::generate::{Draft, Profile};
use chatroom_sim::plan::Plan;
use chatroom_sim::sometimes::Sometimes;

/// A chat on the replicated log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Chat {
    /// The lab's chat room. A message has an identity: it is acknowledged, and a repeated one is
    /// shown once.
    Room,
    /// The chat in total order. A message is shown as often as it was sent, and is not
    /// acknowledged.
    Ordered,
}

impl Chat {
    /// Returns the name of the protocol in plans.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Room => "paxos",
            Self::Ordered => "order",
        }
    }

    /// Returns the command that sends a message.
    pub(super) fn message(self, id: u64) -> Vec<u8> {
        match self {
            Self::Room => format!("msg {id} w{id}\n"),
            Self::Ordered => format!("broadcast w{id}\n"),
        }
        .into_bytes()
    }

    /// Returns the command that requests the log.
    pub(super) const fn get(self) -> &'static str {
        match self {
            Self::Room => "get chatLog",
            Self::Ordered => "get",
        }
    }

    /// Parses a client's line into the identity and the payload of a message.
    pub(super) fn parse_sent(self, line: &str) -> Option<(&str, &str)> {
        self.parse_decided(line.strip_prefix(match self {
            Self::Room => "msg ",
            Self::Ordered => "broadcast ",
        })?)
    }

    /// Parses a command in the log into the identity and the payload of a message.
    pub(super) fn parse_decided(self, command: &str) -> Option<(&str, &str)> {
        match self {
            Self::Room => command.split_once(' '),
            Self::Ordered => Some((command, command)),
        }
    }

    /// Returns the log in a reply that shows it.
    pub(super) fn parse_shown(self, reply: &str) -> Option<&str> {
        reply.strip_prefix(match self {
            Self::Room => "chatLog ",
            Self::Ordered => "messages ",
        })
    }
}

macro_rules! services {
    ($($machine:ty, $chat:expr, $options:literal;)*) => {$(
        impl Service for $machine {
            type Judge = Judge;

            const OPTIONS: &'static str = $options;

            fn draft(seed: u64, profile: Profile) -> Draft<'static> {
                generate($chat, seed, profile)
            }

            fn judge(plan: &Plan) -> Judge {
                Judge::new($chat, plan).with_monitor(decoder(plan))
            }

            fn sometimes(checker: &mut Judge) -> Sometimes {
                checker.sometimes()
            }
        }
    )*};
}

services! {
    ChatRoom, Chat::Room, " --protocol paxos";
    OrderedChat, Chat::Ordered, " --order total";
}
