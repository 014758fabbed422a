//! Parses the lines of a script, with the grammar and the errors of `lab/master_commands.py`.

use super::{ErrorKind, Mistake};
use chatroom_machine::Duration;
use std::sync::LazyLock;

/// The commands that are passed on to a server. The file is a link to the table that master.py reads.
const TABLE: &str = include_str!("queries.txt");

static ALL_COMMANDS: LazyLock<String> = LazyLock::new(|| {
    let verbs: Vec<_> = rows(TABLE).map(|row| row.verb).collect();
    format!(
        "`sleep MS`, `exit`, or an id and one of start, {}, crash, pause, resume, cut, heal, kill, \
         hold, release, stranger, flood",
        verbs.join(", ")
    )
});

/// A row of [`TABLE`].
struct Row {
    verb: &'static str,
    has_arguments: bool,
    /// The first word of the reply, if there is a reply.
    reply: Option<&'static str>,
}

pub(super) enum Command<'a> {
    Exit,
    Sleep(Duration),
    Request(u64, Request),
    Fault(u64, Fault<'a>),
}

pub(super) enum Request {
    Start {
        size: u64,
        port: u64,
    },
    /// A line, and the first word of its reply.
    Query(Vec<u8>, &'static str),
    /// Lines that have no reply, such as broadcasts.
    Post(Vec<Vec<u8>>),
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
        b"crash" | b"pause" | b"resume" | b"flood" => "nothing after the verb",
        b"stranger" => "a text after the verb",
        b"burst" => {
            "`ID burst COUNT BYTES WORD` in a script that begins with `# check: chat`, for 1 to \
             50 texts of at most 60000 bytes"
        }
        b"cut" => "`ID cut ID` or `ID cut ID one-way`",
        b"heal" => "`ID heal ID` or `ID heal ID one-way`",
        b"kill" => "`ID kill`, `ID kill after N`, `ID kill writing` or `ID kill writing N`",
        b"hold" => "`ID hold ID` or `ID hold ID after N`",
        b"release" => "`ID release ID`",
        _ => match rows(TABLE).find(|row| row.verb.as_bytes() == verb) {
            Some(row) if row.has_arguments => "a text after the verb",
            Some(_) => "nothing after the verb",
            None => &ALL_COMMANDS,
        },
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
    let matches = |row: &Row| row.verb.as_bytes() == verb && row.has_arguments != text.is_empty();
    if let Some(row) = rows(TABLE).find(matches) {
        let line = [verb, text].join(&b' ').trim_ascii_end().to_vec();
        return request(match row.reply {
            Some(reply) => Request::Query(line, reply),
            None => Request::Post(vec![line]),
        });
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
        (b"burst", &[count, size, word]) if is_checked => {
            let lines = burst(number(count)?, number(size)?, word).ok_or_else(invalid)?;
            return request(Request::Post(lines));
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

fn rows(table: &'static str) -> impl Iterator<Item = Row> {
    let lines = table.lines().map(str::trim);
    let lines = lines.filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| {
        let mut columns = line.split('|').map(str::trim);
        let mut form = columns.next()?.split_ascii_whitespace();
        Some(Row {
            verb: form.next()?,
            has_arguments: form.next().is_some(),
            reply: columns.next().filter(|reply| !["", "-"].contains(reply)),
        })
    })
}

/// Returns the broadcasts of a `burst`: its word, numbered and padded as in `lab/checks/chat.py`.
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
    let word = String::from_utf8_lossy(word);
    let line = |number| format!("broadcast {word}.{number:02}{padding}").into_bytes();
    (is_word && (1..=50).contains(&count)).then(|| (1..=count).map(line).collect())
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

#[cfg(test)]
mod tests {
    use super::rows;

    #[test]
    fn an_empty_column_or_a_hyphen_means_no_reply() {
        let table = "# a | b | c\n\ncount | count | a\ntell ID TEXT | - | b\nclear | | c\n";
        let found = rows(table).map(|row| (row.verb, row.has_arguments, row.reply));
        let expected = [
            ("count", false, Some("count")),
            ("tell", true, None),
            ("clear", false, None),
        ];
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }
}
