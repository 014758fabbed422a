//! Records a machine's calls and outputs in a file, and replays them.
//!
//! A *machine* is a server's logic without I/O, and the *driver* does that I/O.
//!
//! [`Recorder`] wraps a [`Machine`](chatroom_machine::Machine) and writes every call and every
//! output to a file. [`replay()`] makes the calls in such a file to a fresh machine and reports the
//! first output that differs. [`Records`] reads a file without a machine. They work with any
//! machine.
//!
//! # The format, version 3
//!
//! Integers are *varints*: seven bits per byte, least significant first, with the top bit set on
//! all but the last byte; at most ten bytes. Everything else is bytes.
//!
//! ```text
//! file    = magic version header record*
//! magic   = "chatrec\n"                      8 bytes
//! version = 0x03                           0x02 can be read too: the same without storage
//! header  = length bytes sum                 the caller's: enough to build the machine again
//! record  = length body sum                  length of body, at most 16 MiB
//! sum     = 2 bytes, little endian
//! ```
//!
//! The checksum `sum` is a 32-bit FNV-1a hash over the version (except in version 2) and all header
//! bytes and bodies so far, with its halves folded together by exclusive or. A record that was
//! changed, lost or moved is almost always detected at the next checksum. The loss of whole records
//! at the end is not. If a file ends within a record, or its very last record has a wrong checksum,
//! the recorder was interrupted there: that record is ignored, and the [`ReplayReport`] says so.
//!
//! A body is a tag and its fields. `conn` is two varints, slot and generation; `time` is the number
//! of microseconds since the previous call (for the first: since the driver's origin), modulo 2^64;
//! `rest` extends to the end of the body.
//!
//! | tag | call | fields |
//! | --- | --- | --- |
//! | 1 | start | time |
//! | 2 | accepted | time, listener, 0 open or 1 already gone, source: upper half, lower half |
//! | 3 | accept failed | time, listener |
//! | 4 | dialled | time, conn, 0 connected or 1 failed |
//! | 5 | bytes | time, conn, rest: the bytes |
//! | 6 | sent | time, conn, count, rest: the first `count` bytes pending (an output) |
//! | 7 | sent, the same bytes as the last 6 | time, conn, count |
//! | 8 | disconnected | time, conn, 0 finished or 1 broken |
//! | 9 | timeout | time |
//! | 10 | shutdown | time |
//! | 11 | recovered | time, volume, number, rest: the record |
//! | 12 | recovery done | time, volume, next number |
//! | 13 | stored | time, volume, count, rest: the records, each after its length (an output) |
//! | 14 | the number of remotes changed | time, the new number |
//! | 15 | role of a client | time, conn, 0 read, 1 write or 2 admin |
//! | 16 | free space on the disk | time, bytes |
//!
//! | tag | output | fields |
//! | --- | --- | --- |
//! | 32 | accepted returned a connection | conn |
//! | 33 | call 2, 14 or 15 was refused | |
//! | 34 | the call was misuse | 0 stale, 1 wrong state, 2 too much |
//! | 35 | poll: dial | conn, remote |
//! | 36 to 39 | poll: send, pause, resume, close | conn |
//! | 40, 41 | poll: pause accept, resume accept | listener |
//! | 42 | poll: event | level (0 debug, 1 info, 2 warn), rest: its text |
//! | 43 | poll: halt | 0 crash, 1 done, 2 unfinished |
//! | 44 | poll: nothing more, and no timeout | |
//! | 45 | poll: nothing more, with a timeout | microseconds from the last call, suspects, reason |
//! | 46 | poll: nothing more, the same timeout as before | |
//! | 47 | poll: store | volume |
//! | 48 | poll: discard | volume, number |
//!
//! `suspects` is 0 if the timeout has no `suspects_at`, else one more than the microseconds from
//! the last call to `suspects_at`; both times are modulo 2^64. After `accepted` comes 32 or 33;
//! after any other call comes 34 if it was misuse. `volume` is one byte.
//!
//! Files of versions 2 and 3 stay readable. Any change to the above is a new version, and the error
//! for an unsupported version names it. Adding a tag is the exception, so that older releases can
//! still read every file that does not use the new tag.

#![forbid(unsafe_code)]

mod difference;
mod file;
mod format;
mod reader;
mod recorder;
mod records;
mod replay;

pub use difference::Difference;
pub use file::{create, record};
pub use format::{Call, HEADER_MAX, NextTimeout, Output, Record};
pub use reader::FormatError;
pub use recorder::{FlushHandle, Recorder};
pub use records::Records;
pub use replay::{Failure, ReplayReport, ReplayReport as Report, replay};
