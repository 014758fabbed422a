//! The table of all protocols. A new one is one more entry here.

use crate::order::Order;
use clap::ValueEnum;

/// Passes the table of all protocols to the macro `$user`, which takes the columns that it needs. So a
/// server does not depend on the simulator, although both have their column:
///
/// 1. the name for `--protocol`, with further options if needed; the text above describes it there;
/// 2. the type;
/// 3. the options of `chatroom serve` that not all protocols have;
/// 4. the function in protocols.rs that runs a server;
/// 5. the function in sim/commands/src/simulations.rs that returns the simulated servers.
#[doc(hidden)]
#[macro_export]
macro_rules! protocols {
    ($user:ident) => {
        $user! {
            /// The chat room: broadcasts in FIFO order.
            Chat: "chat", Chat, ["order", "max-log", "record", "framing"], chat, chat;

            /// Atomic commit: a playlist that all servers change together.
            Commit: "commit", Commit, ["commit", "pipeline", "vote", "framing", "state"], commit, commit;

            /// The chat room of the Paxos lab, with one order on all servers. Also called paxos-lab.
            #[value(alias = "paxos-lab")]
            Paxos: "paxos", Paxos<ChatRoom>, ["framing", "durability", "members", "state"],
                replicated::<ChatRoom>, chat_room;

            /// A replicated key-value store: put, get, cas, delete and scan.
            Kv: "kv", Paxos<Sessions<KeyValue>>, ["durability", "members", "state"],
                replicated::<Sessions<KeyValue>>, replicated::<Store>;

            /// The agents in the grid's file, the default if it has any.
            Agents: "agents", Agents, ["durability", "record", "state", "zone", "suspend-agent", "accept-replay"],
                agents, agents;

            /// Chain replication: a playlist in memory, changed at the head and read at the tail.
            Chain: "chain", Chain, ["framing"], chain, chain;

            /// The chat with --order total.
            #[value(skip)]
            Ordered: "chat --order total", Paxos<OrderedChat>,
                ["order", "framing", "durability", "members", "state"],
                replicated::<OrderedChat>, replicated::<OrderedChat>;
        }
    };
}

macro_rules! choice {
    ($($(#[$about:meta])* $variant:ident: $name:literal, $type:ty, $options:expr, $server:expr, $simulation:expr;)*) => {
        /// The protocol that a server runs.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
        pub enum Choice {
            $($(#[$about])* $variant,)*
        }

        impl Choice {
            /// All protocols.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Returns the value of `--protocol` that selects it, with further options if needed.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// Returns the options of `chatroom serve` that it has, but not all others.
            pub(crate) const fn options(self) -> &'static [&'static str] {
                match self {
                    $(Self::$variant => &$options,)*
                }
            }
        }
    };
}
protocols!(choice);

impl Choice {
    /// The name of [`Kv`](Self::Kv) in `chatroom-up`.
    #[doc(hidden)]
    #[allow(non_upper_case_globals, reason = "it was a variant")]
    pub const KeyValue: Self = Self::Kv;

    /// Returns whether its servers have files, and so the option `--state`.
    #[must_use]
    pub fn stores(self) -> bool {
        self.options().contains(&"state")
    }

    /// Returns whether its clients use the commands of the chat.
    #[must_use]
    pub const fn is_chat(self) -> bool {
        matches!(self, Self::Chat | Self::Ordered)
    }

    /// Returns the protocol for a chat with this message order.
    #[must_use]
    pub const fn in_order(self, order: Order) -> Self {
        match (self, order) {
            (Self::Chat, Order::Total) => Self::Ordered,
            (_, _) => self,
        }
    }
}
