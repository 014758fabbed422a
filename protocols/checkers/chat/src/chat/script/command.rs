//! Parses the lines of a script, with the grammar and the errors of `lab/master_commands.py`.

use super::{ErrorKind, Mistake};
use chatroom_machine::Duration;

/// The commands that have a reply. The file is a link to the table that master.py reads.
const QUERIES: &str = include_str!("queries.txt");

pub(super) enum Command<'a> {
    Exit,
    Sleep(Duration),
    Request(u64, Request<'a>),
    Fault(u64, Fault<'a>),
}

pub(super) enum Request<'a> {
    Start {
        size: u64,
        port: u64,
    },
    /// A line, and the first word of its reply.
    Query(&'a [u8], &'static str),
    Broadcast(Vec<Vec<u8>>),
}

#[derive(Clone, Copy)]
pub(super) enum Fault<'a> {
    Crash,
    Kill,
    KillAfter(u64),
    KillWriting,
    Pause,
    Resume,
    Cut { to: u64, both: bool },
    Heal { to: u64, both: bool },
    Hold { to: u64, after: u64 },
    Release { to: u64 },
    Stranger(&'a [u8]),
    Flood,
}

/// Returns the valid forms of a command.
fn usage(verb: &[u8]) -> &'static str {
    match verb {
        b"start" => "`ID start N PORT`, with N from 1",
        b"get" | b"alive" | b"crash" | b"pause" | b"resume" | b"flood" => "nothing after the verb",
        b"broadcast" | b"stranger" => "a text after the verb",
        b"burst" => {
            "`ID burst COUNT BYTES WORD` in a script that begins with `# check: chat`, for 1 to \
             50 texts of at most 60000 bytes"
        }
        b"cut" => "`ID cut ID` or `ID cut ID one-way`",
        b"heal" => "`ID heal ID` or `ID heal ID one-way`",
        b"kill" => "`ID kill`, `ID kill after N`, `ID kill writing` or `ID kill writing N`",
        b"hold" => "`ID hold ID` or `ID hold ID after N`",
        b"release" => "`ID release ID`",
        _ => {
            "`sleep MS`, `exit`, or an id and one of start, get, alive, broadcast, crash, pause, \
             resume, cut, heal, kill, hold, release, stranger, flood"
        }
    }
}

/// Returns whether a script begins with `# check: chat`, which allows the command `burst`.
pub(super) fn is_checked(script: &[u8]) -> bool {
    let line = script
        .trim_ascii_start()
        .iter()
        .take_while(|byte| **byte != b'\n');
    let marks = line.filter(|byte| !byte.is_ascii_whitespace());
    marks.map(u8::to_ascii_lowercase).eq(*b"#check:chat")
}

/// Parses a trimmed line that is neither empty nor a comment.
pub(super) fn parse(line: &[u8], is_checked: bool) -> Result<Command<'_>, Mistake> {
    let (head, rest) = split_word(line);
    let (verb, _) = split_word(rest);
    let invalid = || Mistake {
        kind: ErrorKind::InvalidCommand,
        ..Mistake::new("Invalid command: ", line, usage(verb))
    };
    match (head, rest) {
        (b"exit", b"") => return Ok(Command::Exit),
        (_, b"") => return Err(invalid()),
        (b"sleep", _) => return parse_millis(rest).map(Command::Sleep).ok_or_else(invalid),
        _ => {}
    }
    let invalid_id = |expected| Mistake::new("Invalid pid: ", head, expected);
    let id = parse_number(head).ok_or_else(|| invalid_id("a server's id, a number from 0"))?;
    let number = |field| parse_number(field).ok_or_else(invalid);
    let count = |field| {
        let count = parse_number(field).filter(|count| *count > 0);
        count.ok_or_else(|| Mistake::new("Invalid count: ", field, "a number from 1"))
    };
    // One blank ends the verb; further blanks belong to the text.
    let text = rest.get(verb.len() + 1..).unwrap_or(&[]);
    let fields = text.split(u8::is_ascii_whitespace);
    let fields: Vec<_> = fields.filter(|field| !field.is_empty()).collect();
    let both = fields.len() == 1;
    let request = |request| Ok(Command::Request(id, request));
    if let Some(reply) = reply_to(verb, !fields.is_empty()) {
        return request(Request::Query(rest, reply));
    }
    let fault = match (verb, &fields[..]) {
        (b"start", &[size, port]) => {
            let size = parse_number(size)
                .filter(|size| *size > 0)
                .ok_or_else(invalid)?;
            if id >= size {
                return Err(invalid_id("an id below N"));
            }
            let known = parse_number(port).filter(|port| (10_000..=65_535).contains(port));
            let expected = "a number from 10000 to 65535";
            let port = known.ok_or_else(|| Mistake::new("Invalid port: ", port, expected))?;
            return request(Request::Start { size, port });
        }
        (b"broadcast", [_, ..]) => return request(Request::Broadcast(vec![text.to_vec()])),
        (b"burst", &[count, size, word]) if is_checked => {
            let texts = burst(number(count)?, number(size)?, word).ok_or_else(invalid)?;
            return request(Request::Broadcast(texts));
        }
        (b"crash", []) => Fault::Crash,
        (b"kill", []) => Fault::Kill,
        (b"kill", &[b"after", after]) => Fault::KillAfter(count(after)?),
        (b"kill", [b"writing"]) => Fault::KillWriting,
        (b"kill", &[b"writing", file]) => count(file).map(|_| Fault::KillWriting)?,
        (b"pause", []) => Fault::Pause,
        (b"resume", []) => Fault::Resume,
        (b"cut", &[to] | &[to, b"one-way"]) => Fault::Cut {
            to: number(to)?,
            both,
        },
        (b"heal", &[to] | &[to, b"one-way"]) => Fault::Heal {
            to: number(to)?,
            both,
        },
        (b"hold", &[to]) => Fault::Hold {
            to: number(to)?,
            after: 0,
        },
        (b"hold", &[to, b"after", after]) => Fault::Hold {
            after: count(after)?,
            to: number(to)?,
        },
        (b"release", &[to]) => Fault::Release { to: number(to)? },
        (b"stranger", [_, ..]) => Fault::Stranger(text),
        (b"flood", []) => Fault::Flood,
        _ => return Err(invalid()),
    };
    Ok(Command::Fault(id, fault))
}

/// Returns the first word of the reply to a command, if it is a query.
fn reply_to(verb: &[u8], has_arguments: bool) -> Option<&'static str> {
    let mut rows = QUERIES.lines().filter(|row| !row.starts_with('#'));
    rows.find_map(|row| {
        let mut columns = row.split('|').map(str::trim);
        let (word, arguments) = split_word(columns.next()?.as_bytes());
        let matches = word == verb && arguments.is_empty() != has_arguments;
        columns.next().filter(|_| matches)
    })
}

/// Returns the texts of a `burst`: its word, numbered and padded as in `lab/checks/chat.py`.
fn burst(count: u64, size: u64, word: &[u8]) -> Option<Vec<Vec<u8>>> {
    let size = usize::try_from(size).ok().filter(|size| *size <= 60_000)?;
    let is_word = word
        .iter()
        .all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_');
    let pattern = "x".repeat(34) + if size > 200 { "€" } else { "" };
    let mut padding = pattern.repeat(size.div_ceil(pattern.len()));
    while padding.len() > size.saturating_sub(word.len() + ".01".len()) {
        padding.pop();
    }
    let text = |number| [word, format!(".{number:02}{padding}").as_bytes()].concat();
    (is_word && (1..=50).contains(&count)).then(|| (1..=count).map(text).collect())
}

/// Splits a line into its first word and the rest, without the white space between them.
pub(super) fn split_word(line: &[u8]) -> (&[u8], &[u8]) {
    let end = line.iter().position(u8::is_ascii_whitespace);
    let (word, rest) = line.split_at(end.unwrap_or(line.len()));
    (word, rest.trim_ascii_start())
}

/// Parses a number of at most nine digits.
fn parse_number(field: &[u8]) -> Option<u64> {
    let digits = !field.is_empty() && field.len() <= 9 && field.iter().all(u8::is_ascii_digit);
    std::str::from_utf8(field)
        .ok()
        .filter(|_| digits)?
        .parse()
        .ok()
}

/// Parses milliseconds with up to nine digits before and after the point.
fn parse_millis(text: &[u8]) -> Option<Duration> {
    let text = std::str::from_utf8(text).ok()?;
    let (whole, part) = text.split_once('.').unwrap_or((text, "0"));
    let whole = parse_number(whole.as_bytes())?;
    parse_number(part.as_bytes())?;
    let micros: String = part.chars().chain("000".chars()).take(3).collect();
    Some(Duration::from_micros(
        whole * 1000 + micros.parse::<u64>().ok()?,
    ))
}
