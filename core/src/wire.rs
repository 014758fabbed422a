//! Parses and encodes the lines between servers. Knows the grammar, the protocol's name and the
//! size of the grid, but nothing about connections.
//!
//! docs/reference/wire-protocol.md specifies the chat's lines. Other protocols add the following:
//!
//! - The capability `messages=VERSION`. A peer is sent only messages of the version that it has
//!   announced, and is refused below [`OLDEST_VERSION`](crate::Protocol::OLDEST_VERSION).
//! - The capabilities `age=EPOCH.RECORDS/RECOVERED` and `seen=EPOCH.RECORDS`, and the line `age`,
//!   for [rollback detection](crate::rollback). `RECOVERED` is the pair that the sender found on
//!   its disk, or `-`. A sender without files announces `0.0/-` until its first epoch is durable.
//! - Messages with any bytes, from a session's second line on. One that contains a newline is sent
//!   as the line `WORD SENDER `, followed by `LENGTH` in decimal, a hyphen, the message's bytes and
//!   a final newline. `LENGTH` counts the bytes and that final newline.
//! - With [`MIXES_SIZES`](crate::Protocol::MIXES_SIZES), a server accepts a `hello` with a
//!   different `N`, if that `N` is greater than the server's own id.

use crate::event::CloseReason;
use crate::rollback::{DiskVersion, VersionReport};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::Duration;

/// A line between servers.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Line<'a> {
    /// `ping SENDER`
    Ping(u32),
    /// `WORD SENDER BODY`: a protocol message, where `WORD` is the protocol's name.
    Message(u32, &'a str),
    /// `hello WORD VERSION N INCARNATION [CAPABILITY…]`, where `VERSION` is that of this grammar
    /// and `N` is the number of servers in the sender's grid.
    Hello(Hello<'a>),
    /// `from COUNT OFFSET`: the position at which the broadcasts on this link begin.
    From(Position),
    /// `age CURRENT/RECOVERED`: the sender's disk versions, for rollback detection.
    DiskVersion(VersionReport),
    /// `ack OFFSET`: how many bytes of the other side's broadcasts the sender has received.
    Ack(u64),
    /// Anything else.
    Unknown,
}

/// What a server states about itself after its first `ping`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hello<'a> {
    /// The name of the sender's protocol, which is the first word of its messages.
    pub(crate) word: &'a str,
    /// The number of servers in its grid.
    pub(crate) servers: u32,
    /// The name of its grid, from the capability `grid=NAME`.
    pub(crate) grid: Option<&'a str>,
    /// Its incarnation; not 0.
    pub(crate) incarnation: u64,
    /// The version of its protocol's messages: the capability `messages=VERSION`, or 0 without it.
    pub(crate) messages: u32,
    /// Its limits: the capability `limits=TEXT.LAG.SUSPICION`, with the maximum message size and
    /// the lag limit in bytes, and the suspicion timeout in microseconds.
    pub(crate) peer_limits: Option<PeerLimits>,
    /// Whether its sessions resume: the capability `resume`.
    pub(crate) resumes: bool,
    /// The sender's disk versions, from `age=CURRENT/RECOVERED`. The next field, from
    /// `seen=VERSION`, is the newest version of the receiver's disk that the sender has seen.
    pub(crate) disk_version: Option<VersionReport>,
    pub(crate) seen: Option<DiskVersion>,
    /// How far the sender has received the broadcasts of the given incarnation of the receiver:
    /// `resume=INCARNATION.COUNT.OFFSET`.
    pub(crate) resume_at: Option<(u64, Position)>,
}

/// The limits that a server announces to its peers in its `hello`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PeerLimits {
    /// The largest message that the server accepts, in bytes.
    pub(crate) max_message: usize,
    /// The most bytes that the server queues or retains for one peer.
    pub(crate) lag: u64,
    /// Its suspicion timeout.
    pub(crate) suspicion: Duration,
}

/// A position among the messages that one incarnation sends to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Position {
    /// The number of messages before it.
    pub(crate) count: u64,
    /// The length of their lines in bytes.
    pub(crate) offset: u64,
}

impl Position {
    pub(crate) const ZERO: Self = Self {
        count: 0,
        offset: 0,
    };
}

/// The largest valid broadcast offset: more bytes than any server will ever broadcast.
const MAX_OFFSET: u64 = 1 << 60;

/// The version of the protocol between servers.
const VERSION: u32 = 1;

/// The maximum number of digits in an id.
const ID_DIGITS: usize = 4;

/// The maximum length of a line that is not a message.
pub(crate) const MAX_CONTROL_LINE: usize = 256;

/// Returns whether a protocol's messages may begin with `word`.
pub(crate) const fn is_word(word: &str) -> bool {
    let bytes = word.as_bytes();
    let mut at = 0;
    while at < bytes.len() {
        if bytes[at] <= b' ' {
            return false;
        }
        at += 1;
    }
    !matches!(bytes, b"" | b"ping" | b"hello" | b"from" | b"ack")
}

/// Returns the length of the longest line between servers, for bodies of at most `text` bytes after
/// `word`.
pub(crate) const fn longest(word: &str, text: usize) -> usize {
    word.len() + b" ".len() + ID_DIGITS + b" ".len() + text
}

/// Parses one line, without its newline.
///
/// # Errors
/// Why the line is invalid.
pub(crate) fn parse<'a>(line: &'a [u8], word: &str, servers: u32) -> Result<Line<'a>, CloseReason> {
    // The usual case.
    if let Some(sender) = line.strip_prefix(b"ping ")
        && let Ok(sender) = parse_id(sender, servers)
    {
        return Ok(Line::Ping(sender));
    }
    let line = core::str::from_utf8(line).map_err(|_| CloseReason::NotUtf8)?;
    let (kind, rest) = match line.split_once(' ') {
        Some((kind, rest)) => (kind, Some(rest)),
        None => (line, None),
    };
    match kind {
        "ping" => {
            let sender = rest.ok_or(CloseReason::Malformed)?;
            Ok(Line::Ping(parse_id(sender.as_bytes(), servers)?))
        }
        // A protocol may be called `age` too. Only its messages have a third word.
        _ if kind == word && (kind != "age" || rest.is_some_and(|rest| rest.contains(' '))) => {
            let (sender, body) = rest
                .and_then(|r| r.split_once(' '))
                .ok_or(CloseReason::Malformed)?;
            let sender = parse_id(sender.as_bytes(), servers)?;
            if body.is_empty() {
                return Err(CloseReason::Malformed);
            }
            Ok(Line::Message(sender, body))
        }
        // Lines that a later version has extended are treated as lines of unknown kinds.
        "hello" => Ok(rest.and_then(hello).map_or(Line::Unknown, Line::Hello)),
        "from" => {
            let at = rest.and_then(|rest| position(rest, ' '));
            Ok(at.map_or(Line::Unknown, Line::From))
        }
        "age" => {
            let report = rest.and_then(|rest| rest.parse().ok());
            Ok(report.map_or(Line::Unknown, Line::DiskVersion))
        }
        "ack" => {
            let offset = rest.and_then(|rest| rest.parse().ok());
            Ok(offset.map_or(Line::Unknown, Line::Ack))
        }
        _ => Ok(Line::Unknown),
    }
}

fn hello(rest: &str) -> Option<Hello<'_>> {
    let mut words = rest.split(' ');
    let word = words.next()?;
    let _version: u32 = words.next()?.parse().ok()?;
    let mut hello = Hello {
        word,
        servers: words.next()?.parse().ok()?,
        incarnation: words.next()?.parse().ok().filter(|&i| i != 0)?,
        grid: None,
        messages: 0,
        peer_limits: None,
        resumes: false,
        disk_version: None,
        seen: None,
        resume_at: None,
    };
    for capability in words {
        if capability == "resume" {
            hello.resumes = true;
        } else if let Some(resume_at) = capability.strip_prefix("resume=") {
            let (incarnation, at) = resume_at.split_once('.')?;
            hello.resumes = true;
            hello.resume_at = Some((incarnation.parse().ok()?, position(at, '.')?));
        } else if let Some(report) = capability.strip_prefix("age=") {
            hello.disk_version = report.parse().ok();
        } else if let Some(disk_version) = capability.strip_prefix("seen=") {
            hello.seen = disk_version.parse().ok();
        } else if let Some(name) = capability.strip_prefix("grid=") {
            hello.grid = Some(name);
        } else if let Some(version) = capability.strip_prefix("messages=") {
            hello.messages = version.parse().ok()?;
        } else if let Some(limits) = capability.strip_prefix("limits=") {
            hello.peer_limits = Some(peer_limits(limits)?);
        }
    }
    Some(hello)
}

/// Parses limits. A later version may have more of them.
fn peer_limits(limits: &str) -> Option<PeerLimits> {
    let mut limits = limits.split('.');
    Some(PeerLimits {
        max_message: limits.next()?.parse().ok()?,
        lag: limits.next()?.parse().ok()?,
        suspicion: Duration::from_micros(limits.next()?.parse().ok()?),
    })
}

/// Parses `COUNT` and `OFFSET` with `separator` between them.
fn position(text: &str, separator: char) -> Option<Position> {
    let (count, offset) = text.split_once(separator)?;
    let count = count.parse().ok()?;
    let offset = offset.parse().ok()?;
    let valid = count <= offset && offset <= MAX_OFFSET;
    valid.then_some(Position { count, offset })
}

/// Appends the line of a [`Hello`], with its newline.
pub(crate) fn push_hello(out: &mut Vec<u8>, hello: &Hello<'_>) {
    out.extend_from_slice(b"hello ");
    out.extend_from_slice(hello.word.as_bytes());
    for number in [VERSION.into(), hello.servers.into(), hello.incarnation] {
        out.push(b' ');
        push_number(out, number);
    }
    if hello.resumes {
        out.extend_from_slice(b" resume");
    }
    if let Some((incarnation, at)) = hello.resume_at {
        out.push(b'=');
        push_number(out, incarnation);
        for number in [at.count, at.offset] {
            out.push(b'.');
            push_number(out, number);
        }
    }
    if let Some(report) = hello.disk_version {
        out.extend_from_slice(b" age=");
        push_report(out, report);
    }
    if let Some(disk_version) = hello.seen {
        out.extend_from_slice(b" seen=");
        push_version(out, disk_version);
    }
    if let Some(name) = hello.grid {
        out.extend_from_slice(b" grid=");
        out.extend_from_slice(name.as_bytes());
    }
    if hello.messages > 0 {
        out.extend_from_slice(b" messages=");
        push_number(out, hello.messages.into());
    }
    if let Some(peer_limits) = hello.peer_limits {
        out.extend_from_slice(b" limits=");
        push_number(out, peer_limits.max_message as u64);
        for number in [peer_limits.lag, peer_limits.suspicion.as_micros()] {
            out.push(b'.');
            push_number(out, number);
        }
    }
    out.push(b'\n');
}

/// Returns `age CURRENT/RECOVERED` with its newline.
pub(crate) fn age(report: VersionReport) -> Vec<u8> {
    let mut line = Vec::with_capacity(64);
    line.extend_from_slice(b"age ");
    push_report(&mut line, report);
    line.push(b'\n');
    line
}

fn push_report(out: &mut Vec<u8>, report: VersionReport) {
    push_version(out, report.current);
    out.push(b'/');
    match report.recovered {
        Some(recovered) => push_version(out, recovered),
        None => out.push(b'-'),
    }
}

fn push_version(out: &mut Vec<u8>, version: DiskVersion) {
    push_number(out, version.epoch);
    out.push(b'.');
    push_number(out, version.records);
}

/// Appends `from COUNT OFFSET` with its newline.
pub(crate) fn push_from(out: &mut Vec<u8>, at: Position) {
    out.extend_from_slice(b"from ");
    push_number(out, at.count);
    out.push(b' ');
    push_number(out, at.offset);
    out.push(b'\n');
}

/// Appends `ack OFFSET` with its newline.
pub(crate) fn push_ack(out: &mut Vec<u8>, offset: u64) {
    out.extend_from_slice(b"ack ");
    push_number(out, offset);
    out.push(b'\n');
}

/// Parses an id below `servers`: decimal digits without a leading zero.
pub(crate) fn parse_id(digits: &[u8], servers: u32) -> Result<u32, CloseReason> {
    if matches!(digits, [] | [b'0', _, ..]) {
        return Err(CloseReason::Malformed);
    }
    let mut id: u32 = 0;
    for digit in digits {
        if !digit.is_ascii_digit() {
            return Err(CloseReason::Malformed);
        }
        id = id
            .saturating_mul(10)
            .saturating_add(u32::from(digit - b'0'));
    }
    if id < servers {
        Ok(id)
    } else {
        Err(CloseReason::OutsideGrid)
    }
}

/// Returns what precedes the body of a message that is a frame: a newline, and the length of the
/// body with the newline after it.
pub(crate) fn frame_start(length: usize) -> String {
    format!("\n{}-", length + 1)
}

/// Appends `id` in decimal.
pub fn push_id(out: &mut Vec<u8>, id: u32) {
    push_number(out, id.into());
}

fn push_number(out: &mut Vec<u8>, number: u64) {
    let mut digits = [0; 20];
    let mut at = digits.len();
    let mut rest = number;
    loop {
        at -= 1;
        digits[at] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    out.extend_from_slice(&digits[at..]);
}

/// Returns `ping ID` with its newline.
pub(crate) fn ping(id: u32) -> Vec<u8> {
    let mut line = b"ping ".to_vec();
    push_id(&mut line, id);
    line.push(b'\n');
    line
}

/// Returns `WORD ID ` with its trailing space: the prefix of every message from `id`.
pub(crate) fn prefix(word: &str, id: u32) -> Vec<u8> {
    let mut prefix = word.as_bytes().to_vec();
    prefix.push(b' ');
    push_id(&mut prefix, id);
    prefix.push(b' ');
    prefix
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn parse_distinguishes_kinds_and_faults() {
        let cases: [(&[u8], Result<Line<'_>, CloseReason>); 20] = [
            (b"ping 2", Ok(Line::Ping(2))),
            (b"msg 0 a b", Ok(Line::Message(0, "a b"))),
            (b"msg 0  a ", Ok(Line::Message(0, " a "))),
            (b"msg 1 \xc3\xa4", Ok(Line::Message(1, "\u{e4}"))),
            (b"", Ok(Line::Unknown)),
            (b"pong 1", Ok(Line::Unknown)),
            (b"GET / HTTP/1.1", Ok(Line::Unknown)),
            (b"msg 1 \xff", Err(CloseReason::NotUtf8)),
            (b"ping \xff", Err(CloseReason::NotUtf8)),
            (b"ping", Err(CloseReason::Malformed)),
            (b"ping ", Err(CloseReason::Malformed)),
            (b"ping 1 ", Err(CloseReason::Malformed)),
            (b"ping 01", Err(CloseReason::Malformed)),
            (b"ping +1", Err(CloseReason::Malformed)),
            (b"ping -1", Err(CloseReason::Malformed)),
            (b"ping 3", Err(CloseReason::OutsideGrid)),
            (b"ping 99999999999999999999", Err(CloseReason::OutsideGrid)),
            (b"msg 1", Err(CloseReason::Malformed)),
            (b"msg 1 ", Err(CloseReason::Malformed)),
            (b"msg x y", Err(CloseReason::Malformed)),
        ];
        for (line, expected) in cases {
            assert_eq!(
                parse(line, "msg", 3),
                expected,
                "{}",
                String::from_utf8_lossy(line)
            );
        }
    }

    #[test]
    fn a_protocol_may_share_its_word_with_the_reports_of_disks() {
        let parse = |line| parse(line, "age", 3);
        assert_eq!(parse(b"age 1 42"), Ok(Line::Message(1, "42")));
        assert!(matches!(parse(b"age 1.2/1.0"), Ok(Line::DiskVersion(_))));
    }

    #[test]
    fn words_of_messages_are_distinct_from_other_lines() {
        for (word, valid) in [
            ("msg", true),
            ("pings", true),
            ("", false),
            ("ping", false),
            ("ack", false),
            ("a b", false),
            ("a\n", false),
        ] {
            assert_eq!(is_word(word), valid, "{word:?}");
        }
    }

    proptest! {
        #[test]
        fn encoded_lines_parse_back(id in 0u32..1024, text in "[^\n]{1,40}") {
            let mut line = prefix("msg", id);
            line.extend_from_slice(text.as_bytes());
            prop_assert!(line.len() <= longest("msg", text.len()));
            prop_assert_eq!(parse(&line, "msg", 1024), Ok(Line::Message(id, &text)));
            let line = ping(id);
            prop_assert_eq!(&line[..], &format!("ping {id}\n").into_bytes()[..]);
            prop_assert_eq!(parse(&line[..line.len() - 1], "msg", 1024), Ok(Line::Ping(id)));
        }

        #[test]
        fn longest_hello_is_no_longer_than_any_server_takes(short in any::<bool>()) {
            let most = |number: u64| if short { 1 } else { number };
            let at = Position { count: most(MAX_OFFSET), offset: most(MAX_OFFSET) };
            let hello = Hello {
                word: "paxos-commit",
                servers: 1024,
                grid: Some("a-name-of-sixty-three-bytes-a-name-of-sixty-three-bytes-a-name-"),
                incarnation: most(u64::MAX),
                messages: most(99) as u32,
                peer_limits: Some(PeerLimits {
                    max_message: most(1 << 30) as usize,
                    lag: most(1 << 40),
                    suspicion: Duration::from_micros(most(3_600_000_000)),
                }),
                resumes: true,
                disk_version: None,
                seen: None,
                resume_at: Some((most(u64::MAX), at)),
            };
            let mut line = Vec::new();
            push_hello(&mut line, &hello);
            prop_assert!(line.len() <= MAX_CONTROL_LINE, "{}", line.len());
            let parsed = parse(&line[..line.len() - 1], "msg", 3);
            prop_assert_eq!(parsed, Ok(Line::Hello(hello)));
        }

        #[test]
        fn parse_never_panics(line in proptest::collection::vec(any::<u8>(), 0..60)) {
            let _ = parse(&line, "msg", 7);
        }
    }
}
