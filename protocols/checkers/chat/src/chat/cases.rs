//! The names of the chat's coverage counters. Each counts a situation that exercises one of the
//! properties that docs/reference/guarantees.md numbers. A sweep (a run of many seeds) proves
//! little unless all expected situations occurred.
//!
//! A *chunk* is the bytes that a connection delivers at once.

use chatroom_sim::generate::Profile;

macro_rules! cases {
    ($($(#[$doc:meta])* $name:ident = $text:literal in $($profile:ident)*;)*) => {
        $($(#[$doc])* pub const $name: &str = $text;)*

        /// The cases of a fault profile (a selection of kinds of faults) that must occur in a sweep
        /// of [`SEEDS_FOR_ALL_CASES`](chatroom_sim::sweep::SEEDS_FOR_ALL_CASES) seeds.
        #[must_use]
        pub(crate) fn expected(profile: Profile) -> Vec<&'static str> {
            let mut names = Vec::new();
            $(if [$(Profile::$profile),*].contains(&profile) {
                names.push($name);
            })*
            names
        }
    };
}

cases! {
    /// Property 1: a chunk ended inside a character.
    SPLIT_CHARACTER = "1 a chunk ended inside a character" in Calm Crash Members Chaos Bytes Swarm;
    /// Property 1: a chunk ended inside a line.
    SPLIT_LINE = "1 a chunk ended inside a line" in Calm Crash Members Chaos Bytes Swarm;
    /// Property 1: a message that looks like a line between servers arrived.
    WIRE_TEXT = "1 a text that looks like a wire line arrived" in Calm Crash Members Chaos Swarm;
    /// Property 1: a message of the maximum length, or nearly, arrived.
    LONGEST = "1 a text at the limit arrived" in Chaos Swarm;
    /// Property 2: one incarnation broadcast the same message twice, and both arrived.
    SAME_TEXT = "2 two equal texts of one incarnation both arrived" in Calm Crash Members Chaos Swarm;
    /// Property 2: two incarnations exchanged messages in a second session, after an earlier one
    /// with messages.
    REPEATED_SESSION = "2 a second session of the same incarnations carried messages" in Chaos Swarm;
    /// Property 3: messages were lost when a session broke.
    GAP = "3 a gap where a session broke" in Chaos Swarm;
    /// Property 3: a session resumed where an earlier one of the same incarnations had ended.
    RESUMED = "3 a session resumed where an earlier one had ended" in Chaos Swarm;
    /// Property 3: a link was replaced before its loss was noticed.
    REPLACED = "3 a link was replaced before its loss was detected" in Crash Members Chaos Swarm;
    /// Property 4: a log contained messages of two incarnations of one server.
    TWO_INCARNATIONS = "4 a log had messages of two incarnations of one server" in Crash Members Chaos Swarm;
    /// Property 5: a client sent a broadcast and a `get` in one chunk.
    PIPELINED = "5 a master sent a broadcast and a get in one piece" in Calm Crash Members Chaos Bytes Swarm;
    /// Property 6: a session with messages lasted until the end.
    LASTING_SESSION = "6 a session with messages lasted to the end" in Calm Crash Members Chaos Swarm;
    /// Property 7: a sender died after its last messages had reached only some peers.
    PARTIAL_DELIVERY = "7 a dead sender's message reached only some peers" in Crash Members Chaos Swarm;
    /// Property 8: a server returned to a grid that had messages.
    RETURN = "8 a server returned to a grid with messages" in Crash Members Chaos Swarm;
    /// Property 9: a reply was sent in more than one chunk.
    LONG_REPLY = "9 a reply was sent in several pieces" in Calm Crash Members Chaos Bytes Swarm;
    /// Property 9: a line that is not a command was answered with an error.
    REFUSED = "9 an invalid command was answered with an error" in Calm Crash Members Chaos Bytes Swarm;
    /// Property 9: a watcher was told of a delivery.
    WATCHED = "9 a watcher received a delivery" in Calm Crash Members Chaos Bytes Swarm;
    /// Property 10: a peer was declared down because it was silent.
    SILENT = "10 a silent peer was detected" in Crash Members Chaos Swarm;
    /// Property 10: a peer's death was detected by the end of its link.
    DETECTED = "10 a death was detected by the end of the link" in Crash Members Chaos Swarm;
    /// Property 11: two incarnations established another session.
    RECONNECTED = "11 two running servers reconnected" in Chaos Swarm;
    /// Property 11: a server was removed from the grid while it was up.
    REMOVED = "11 a running server was removed from the grid" in Members;
    /// Property 11: two servers linked up after they had disagreed on the size of the grid.
    AGREED = "11 two servers linked up after disagreeing on the size of the grid" in Members;
    /// Property 11: a paused server resumed while still up for a peer.
    PAUSE_SURVIVED = "11 a server was paused and stayed up" in Chaos Swarm;
    /// Property 12: a peer reached the lag limit.
    FELL_BEHIND = "12 a peer reached the lag limit" in Chaos Swarm;
    /// Property 12: clients had to wait for a slow peer.
    CONGESTED = "12 masters waited for a slow peer" in Chaos Swarm;
    /// Property 12: a client did not read its replies.
    UNREAD_REPLIES = "12 a master did not read its replies" in Chaos Swarm;
    /// Property 12: a watcher was dropped because it lagged.
    WATCHER_DROPPED = "12 a lagging watcher was dropped" in Chaos Swarm;
    /// Property 12: the log was full and a broadcast was refused.
    LOG_FULL = "12 the log was full: a broadcast was refused" in Chaos Swarm;
    /// Property 12: the log was full and a peer's messages were not kept.
    MISSED = "12 the log was full: messages of a peer were dropped" in Chaos Swarm;
    /// Property 12: new connections that had sent no command were closed to make room.
    CROWDED = "12 a silent client was closed to make room" in Chaos Swarm;
    /// Property 12: all connection slots for clients were taken.
    MASTERS_FULL = "12 a master was refused or closed at the limit" in Chaos Swarm;
    /// Property 12: an HTTP request closed a client's connection.
    HTTP = "12 an HTTP request closed a connection" in Calm Crash Members Chaos Bytes Swarm;
    /// Property 12: a link identified itself as a peer that was up on another link.
    CONTESTED = "12 a link identified itself as a peer that was up on another" in;
    /// Property 12: a client that connected to the port for servers was closed, or left.
    STRANGER = "12 a client left or was closed that had connected as a server" in Chaos Swarm;
    /// Property 12: a malformed line closed a link.
    MALFORMED_LINE = "12 a malformed line closed a link" in Bytes;
    /// Property 12: a link did not identify itself in time.
    NO_GREETING = "12 an unidentified link timed out" in Chaos Swarm;
    /// Property 12: a dial timed out.
    DIAL_TIMEOUT = "12 a dial timed out" in Chaos Swarm;
    /// Property 12: a server ran out of descriptors.
    ACCEPT_RETRY = "12 a server ran out of descriptors" in Chaos Swarm;
    /// Property 12: a server shut down cleanly.
    ENDED = "12 a server shut down cleanly" in Chaos Swarm;
}
