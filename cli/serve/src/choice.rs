//! The table of all protocols. A new one is one more entry here.

use crate::order::Order;
use clap::ValueEnum;

/// Passes the table of all protocols to the macro `$user`, which expands only the columns that it
/// needs. This lets servers and the simulator share one table without the server depending on the
/// simulator. The columns are:
///
/// 1. the name for `--protocol`, with further options if needed (the doc comment is its help);
/// 2. the type;
/// 3. the options of `chatroom serve` that not all protocols have;
/// 4. the function in protocols.rs that runs a server;
/// 5. the function in cli/sim/src/simulations.rs that returns the simulated servers.
#[doc(hidden)]
#[macro_export]
macro_rules! protocols {
    ($user:ident) => {
        $user! {
            /// The chat room: broadcasts in FIFO order.
            Chat: "chat", Chat, ["order", "max-log", "record", "framing"], chat, chat;

            /// Atomic commit: a playlist that all servers change together.
            Commit: "commit", Commit, ["commit", "pipeline", "vote", "framing", "state"], commit, commit;

            /// The chat room of the Paxos lab, with one order on all servers. Also called
            /// paxos-lab.
            #[value(alias = "paxos-lab")]
            Paxos: "paxos", Paxos<ChatRoom>, ["framing", "durability", "members", "state"],
                replicated::<ChatRoom>, chat_room;

            /// A replicated key-value store: put, get, cas, delete and scan.
            Kv: "kv", Paxos<Sessions<KeyValue>>, ["durability", "members", "state"],
                replicated::<Sessions<KeyValue>>, store;

            /// The agents (replicated services) that the grid file defines. The default if it
            /// defines any.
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

            /// Returns the value of `--protocol` that selects this protocol, followed by any other
            /// option that it needs, as in `chat --order total`.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// Returns the protocol-specific options of `chatroom serve` that this protocol
            /// accepts.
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
    /// Returns whether this protocol keeps state on disk, and so accepts `--state`.
    #[must_use]
    pub fn stores(self) -> bool {
        self.options().contains(&"state")
    }

    /// Returns whether clients of this protocol use the chat's commands.
    #[must_use]
    pub const fn is_chat(self) -> bool {
        matches!(self, Self::Chat | Self::Ordered)
    }

    /// Applies `--order`: returns [`Ordered`](Self::Ordered) for the chat in total order, and
    /// otherwise `self`.
    #[must_use]
    pub const fn in_order(self, order: Order) -> Self {
        match (self, order) {
            (Self::Chat, Order::Total) => Self::Ordered,
            (_, _) => self,
        }
    }
}
