//! The names of the properties, as violations carry them. The guarantees are numbered as in
//! docs/reference/guarantees.md.

/// Property: every entry of a log is an earlier broadcast, byte for byte.
pub const NO_CREATION: &str = "1-no-creation";
/// Property: a broadcast is at most once in a log.
pub const NO_DUPLICATION: &str = "2-no-duplication";
/// Property: entries of one incarnation are in the order of their broadcasts, with gaps only where
/// a session broke.
pub const FIFO: &str = "3-fifo";
/// Property: all entries of an incarnation precede those of the next.
pub const INCARNATION_ORDER: &str = "4-incarnation-order";
/// Property: a client's own message is in the log before the client's next command is answered.
pub const OWN: &str = "5-own-messages";
/// Property: every broadcast made on a session that does not break arrives.
pub const VALIDITY: &str = "6-validity";
/// Property: the messages that arrive from a dead sender are a prefix of its broadcasts.
pub const PREFIX: &str = "7-prefix";
/// Property: an incarnation starts with an empty log, and receives nothing from before its
/// sessions.
pub const EMPTY_START: &str = "8-empty-start";
/// Property: a reply to `get` is exactly the log, and everything else that clients are told agrees
/// with what happened.
pub const REPLIES: &str = "9-replies";
/// Property: a server that died or fell silent is down for the others within
/// `DETECTION_LIMIT`.
pub const COMPLETENESS: &str = "10-completeness";
/// Property: a server that is up and reachable stays up, and one that returns is up within
/// `RECONNECT_LIMIT`.
pub const ACCURACY: &str = "11-accuracy";
/// Property: nothing grows past its limit, and no client is left without service.
pub const BOUNDS: &str = "12-bounds";

/// Check: servers send each other only their clients' broadcasts, unchanged, and the lines that
/// keep up a session. Stream positions, counters and queues agree with that.
pub const WIRE_FORMAT: &str = "wire-format";
/// Check: a broadcast is sent at once, and delivered as it arrives.
pub const ARRIVAL_TIME: &str = "arrival-time";
/// The checks of how this chat is built. Another chat may fail them and keep all guarantees.
pub const OPTIONAL: [&str; 2] = [WIRE_FORMAT, ARRIVAL_TIME];

/// Returns what the report of an optional check adds to its text.
pub(crate) fn how_to_skip(check: &str) -> String {
    format!(
        ". This check is not a guarantee: leave it out with `--skip-check {check}`, or in a test \
         with `.without(&[\"{check}\"])`"
    )
}
