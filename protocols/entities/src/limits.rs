//! The limits that more than one side of the protocol must know. Sizes are in bytes.

use core::time::Duration;

/// The size of a key, and of the name of a route, handler, timer, client or tag.
pub const MAX_NAME: usize = 256;
/// The size of an entity type's name.
pub const MAX_TYPE_NAME: usize = 63;
/// The size of a state, an event, a result, a message to an agent, or the arguments of a call.
pub const MAX_PAYLOAD: usize = 256 << 10;
/// The size of the arguments that a sender keeps for its callback.
pub const MAX_CONTEXT: usize = 4 << 10;
/// The size of a report after its task's number, and so of all effects of a call.
pub const MAX_REPORT: usize = 1 << 20;
/// The size of a report's effects from which a supervisor asks for a [receipt](crate::Receipt).
pub const LARGE_REPORT: usize = 4 << 10;
/// The size of one handler's reports without a receipt at which a supervisor stops starting its calls.
pub const MAX_UNLOGGED: usize = 4 << 20;
/// The nesting of JSON. Servers do not parse JSON, but every client and worker must be able to.
pub const MAX_DEPTH: usize = 64;
/// The number of characters to which a worker cuts the reason for an error.
pub const MAX_REASON: usize = 2_000;
/// The number of calls in a mailbox at which those of clients are refused.
pub const MAX_MAILBOX: usize = 1_024;
/// How many timers an entity may have, and how many replies it may owe.
pub const MAX_PENDING: usize = 1_024;
/// The longest delay of a timer in milliseconds, 100 years. Longer ones are cut, so that no time
/// overflows.
pub const MAX_DELAY: u64 = 100 * 365 * 86_400_000;
/// The pause after a call's first failed attempt. It doubles with each further one.
pub const MIN_BACKOFF: Duration = Duration::from_millis(100);
/// The longest pause between two attempts.
pub const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// How many workers a call may crash before it is parked.
pub const MAX_CRASHES: u64 = 3;
/// How many tasks a supervisor may have at a time.
pub const MAX_WINDOW: usize = 4_096;
/// How many calls one task may have.
pub const MAX_BATCH: usize = 256;
/// How many requests one connection may have open.
pub const MAX_OPEN: usize = 1 << 16;
/// The size of the events that an entity retains, unless its type has the attribute `history`.
pub const DEFAULT_HISTORY: usize = 1 << 20;
/// The size that an event counts towards the history, in addition to its text.
pub const EVENT_OVERHEAD: usize = 32;
/// How long a server holds a request for events while there are none.
pub const EVENTS_WAIT: Duration = Duration::from_secs(30);
/// How many keys, items or events a page may be asked for.
pub const MAX_PAGE: u64 = 1_000;
/// How many maps with items an entity may have.
pub const MAX_MAPS: usize = 256;
/// How many indexes a type may have.
pub const MAX_INDEXES: usize = 16;
/// How many conditions one `find` may have.
pub(crate) const MAX_CONDITIONS: usize = 64;
/// For how much log time a `hold` gives a supervisor an attempt of a background task.
pub const LEASE: Duration = Duration::from_secs(15);
/// The longest pause between two attempts of a background task, unless its first pause is longer.
pub const MAX_JOB_BACKOFF: Duration = Duration::from_secs(600);
