//! Parses a client's lines into commands.

use alloc::format;
use alloc::string::String;

/// A client's command.
#[derive(Debug, PartialEq, Eq)]
pub enum Command<'a> {
    Get,
    Alive,
    Broadcast(&'a str),
    Crash,
    /// Subscribes to notifications, after replaying the last `history` of them.
    Watch {
        history: usize,
    },
}

/// What precedes the message in a broadcast.
const BROADCAST: &str = "broadcast ";

/// Extra bytes allowed for white space around a line, which does not count towards the message
/// size.
const SLACK: usize = 64;

/// How many characters of an unknown command its error repeats.
const ECHO: usize = 40;

/// Returns the maximum length of a client's line, for messages of at most `max_message` bytes.
pub(crate) const fn longest(max_message: usize) -> usize {
    BROADCAST.len() + max_message + SLACK
}

/// Returns the maximum length of a `delivered SENDER TEXT` line, including the newline, for
/// messages of at most `max_message` bytes.
pub(crate) const fn longest_delivered(max_message: usize) -> usize {
    b"delivered 1023 \n".len() + max_message
}

/// Parses a line whose surrounding white space was removed.
///
/// # Errors
/// A description of the fault in one line, for an `error` reply.
#[inline]
pub(crate) fn parse(line: &str, max_message: usize) -> Result<Command<'_>, String> {
    if let Some(text) = line.strip_prefix(BROADCAST)
        && text.len() <= max_message
    {
        return Ok(Command::Broadcast(text));
    }
    parse_rare(line, max_message)
}

fn parse_rare(line: &str, max_message: usize) -> Result<Command<'_>, String> {
    // The first word is short, so this takes a third of the instructions of `split_once`.
    let (word, argument) = match line.bytes().position(|byte| byte == b' ') {
        Some(end) => (&line[..end], Some(&line[end + 1..])),
        None => (line, None),
    };
    let command = match word {
        "get" => Command::Get,
        "alive" => Command::Alive,
        "crash" => Command::Crash,
        "watch" => {
            let history = match argument {
                None => Some(0),
                // Longer numbers exceed `HISTORY` anyway, and some would overflow.
                Some(count) if count.len() > 9 => None,
                Some(count) if count.bytes().all(|byte| byte.is_ascii_digit()) => {
                    count.parse().ok()
                }
                Some(_) => None,
            };
            return match history {
                Some(history) => Ok(Command::Watch { history }),
                None => Err("watch takes no argument or a number of at most 9 digits".into()),
            };
        }
        "broadcast" => {
            let length = argument.ok_or("broadcast needs a text")?.len();
            return Err(format!(
                "a text of {length} bytes: expected at most {max_message}"
            ));
        }
        _ => {
            let echo: String = line.chars().take(ECHO).collect();
            return Err(format!(
                "unknown command {echo:?}: expected get, alive, broadcast TEXT, crash or watch"
            ));
        }
    };
    match argument {
        None => Ok(command),
        Some(_) => Err(format!("{word} takes no argument")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn commands_parse_and_texts_keep_their_blanks() {
        assert_eq!(parse("get", 9), Ok(Command::Get));
        assert_eq!(parse("alive", 9), Ok(Command::Alive));
        assert_eq!(parse("crash", 9), Ok(Command::Crash));
        assert_eq!(parse("watch", 9), Ok(Command::Watch { history: 0 }));
        assert_eq!(parse("watch 70", 9), Ok(Command::Watch { history: 70 }));
        assert_eq!(parse("broadcast  a  ", 9), Ok(Command::Broadcast(" a  ")));
        assert_eq!(parse("broadcast get", 9), Ok(Command::Broadcast("get")));
    }

    #[test]
    fn errors_describe_the_fault() {
        let cases: [(&str, &str); 9] = [
            (
                "",
                "unknown command \"\": expected get, alive, broadcast TEXT, crash or watch",
            ),
            (
                "GET",
                "unknown command \"GET\": expected get, alive, broadcast TEXT, crash or watch",
            ),
            (
                "a\tb",
                "unknown command \"a\\tb\": expected get, alive, broadcast TEXT, crash or watch",
            ),
            ("broadcast", "broadcast needs a text"),
            ("get 1", "get takes no argument"),
            (
                "watch ",
                "watch takes no argument or a number of at most 9 digits",
            ),
            (
                "watch +1",
                "watch takes no argument or a number of at most 9 digits",
            ),
            (
                "watch 1000000000",
                "watch takes no argument or a number of at most 9 digits",
            ),
            ("broadcast abcd", "a text of 4 bytes: expected at most 3"),
        ];
        for (line, error) in cases {
            assert_eq!(parse(line, 3), Err(String::from(error)));
        }
        assert!(parse("broadcast abc", 3).is_ok());
    }

    proptest! {
        #[test]
        fn any_line_parses_or_gives_a_one_line_error(
            line in ".{0,80}"
        ) {
            if let Err(error) = parse(&line, 20) {
                prop_assert!(!error.contains('\n') && !error.is_empty());
            }
        }
    }
}
