//! Parses IRC lines, and splits texts to their maximum length.

use crate::Time;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// The maximum length of a line without tags, in bytes, including the line ending.
pub(crate) const MAX_LINE: usize = 512;
/// The maximum length of a client's tags, in bytes, including the `@` and the space after them.
const MAX_TAGS: usize = 4096;
/// The maximum length of a client's line with its tags, in bytes.
pub(crate) const MAX_TAGGED_LINE: usize = MAX_TAGS + MAX_LINE;

/// Returns whether a client's line, or its tags, exceed their limits.
pub(crate) fn is_too_long(line: &[u8]) -> bool {
    let has_tags = line.first() == Some(&b'@');
    let end = line.iter().position(|byte| has_tags && *byte == b' ');
    let tags = end.map_or(0, |end| end + 1);
    tags > MAX_TAGS || line.len() - tags > MAX_LINE
}

/// Truncates a line without its ending and tags to the maximum length.
pub(crate) fn truncate(line: &str) -> &str {
    chunks(line, MAX_LINE - 2).next().unwrap_or_default()
}

/// Returns whether a text matches a mask, in which `*` stands for any text and `?` for a character.
pub(crate) fn matches(mask: &str, text: &str) -> bool {
    let mask = mask.as_bytes();
    let text = text.as_bytes();
    let mut at = 0;
    let mut from = 0;
    let mut star = None;
    while let Some(byte) = text.get(from) {
        match mask.get(at) {
            Some(b'*') => {
                star = Some((at, from));
                at += 1;
            }
            Some(wanted) if *wanted == b'?' || wanted.eq_ignore_ascii_case(byte) => {
                at += 1;
                from += 1;
            }
            // The last star has to stand for one more character.
            Some(_) | None => match star {
                Some((last, begin)) => {
                    star = Some((last, begin + 1));
                    at = last + 1;
                    from = begin + 1;
                }
                None => return false,
            },
        }
    }
    mask[at..].iter().all(|byte| *byte == b'*')
}

/// A line from a client: a command in upper case, and its parameters.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Line<'a> {
    pub(crate) command: String,
    pub(crate) parameters: Vec<&'a str>,
}

impl<'a> Line<'a> {
    /// Parses a line without its ending. Returns `None` if there is no command. Ignores tags and a
    /// source, which have no meaning in lines from clients.
    pub(crate) fn parse(line: &'a str) -> Option<Self> {
        let mut rest = line.trim_start_matches(' ');
        for mark in ['@', ':'] {
            if rest.starts_with(mark) {
                rest = rest.split_once(' ')?.1.trim_start_matches(' ');
            }
        }
        let mut parameters = Vec::new();
        while !rest.is_empty() {
            if let Some(last) = rest.strip_prefix(':')
                && !parameters.is_empty()
            {
                parameters.push(last);
                break;
            }
            let (word, more) = rest.split_once(' ').unwrap_or((rest, ""));
            parameters.push(word);
            rest = more.trim_start_matches(' ');
        }
        if parameters.is_empty() {
            return None;
        }
        let command = parameters.remove(0).to_ascii_uppercase();
        Some(Self {
            command,
            parameters,
        })
    }

    /// Returns a parameter, unless it is missing or empty.
    pub(crate) fn get(&self, index: usize) -> Option<&'a str> {
        let parameter = self.parameters.get(index).copied();
        parameter.filter(|parameter| !parameter.is_empty())
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Tags {
    pub(crate) time: Option<Time>,
    pub(crate) id: Option<String>,
    pub(crate) batch: Option<String>,
}

impl Tags {
    /// Formats the tags. Includes the time only with `server_time`, and the id only with
    /// `message_tags`.
    pub(crate) fn write(&self, server_time: bool, message_tags: bool) -> String {
        let mut tags = Vec::new();
        if let Some(batch) = &self.batch {
            tags.push(format!("batch={batch}"));
        }
        if let Some(time) = self.time.filter(|_| server_time) {
            tags.push(format!("time={time}"));
        }
        if let Some(id) = self.id.as_ref().filter(|_| message_tags) {
            tags.push(format!("msgid={id}"));
        }
        if tags.is_empty() {
            String::new()
        } else {
            format!("@{} ", tags.join(";"))
        }
    }
}

/// Splits `text` into chunks of at most `most` bytes, at character boundaries.
pub(crate) fn chunks(mut text: &str, most: usize) -> impl Iterator<Item = &str> {
    core::iter::from_fn(move || {
        let ends = (1..=text.len().min(most)).rev();
        let end = ends.into_iter().find(|&end| text.is_char_boundary(end))?;
        let (chunk, rest) = text.split_at(end);
        text = rest;
        Some(chunk)
    })
}

/// Returns `text` without the formatting codes of IRC clients.
pub(crate) fn plain(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        // A colour: up to two digits, or up to six hexadecimal digits, and optionally a comma and
        // the same again.
        let (digits, is_digit): (_, fn(&char) -> bool) = match character {
            '\x03' => (2, char::is_ascii_digit),
            '\x04' => (6, char::is_ascii_hexdigit),
            '\x02' | '\x0f' | '\x11' | '\x16' | '\x1d' | '\x1e' | '\x1f' => continue,
            _ => {
                plain.push(character);
                continue;
            }
        };
        let code = |characters: &mut core::iter::Peekable<core::str::Chars<'_>>| {
            (0..digits)
                .take_while(|_| characters.next_if(is_digit).is_some())
                .count()
        };
        if code(&mut characters) > 0 {
            let mut ahead = characters.clone();
            if ahead.next() == Some(',') && code(&mut ahead) > 0 {
                characters = ahead;
            }
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::borrow::ToOwned;
    use alloc::vec;

    fn parse(line: &str) -> (String, Vec<&str>) {
        let line = Line::parse(line).expect("it has a command");
        (line.command, line.parameters)
    }

    #[test]
    fn lines_are_parsed_per_the_rfcs() {
        assert_eq!(parse("quit"), ("QUIT".into(), vec![]));
        assert_eq!(
            parse("PRIVMSG #a :b  c :d"),
            ("PRIVMSG".into(), vec!["#a", "b  c :d"])
        );
        assert_eq!(
            parse("  USER a  b c :"),
            ("USER".into(), vec!["a", "b", "c", ""])
        );
        assert_eq!(
            parse("@a=b;+c :ann!a@b PART #a "),
            ("PART".into(), vec!["#a"])
        );
        assert_eq!(parse("TOPIC #a ::)"), ("TOPIC".into(), vec!["#a", ":)"]));
        assert_eq!(parse("NOTICE a:b c"), ("NOTICE".into(), vec!["a:b", "c"]));
        for line in ["", "   ", "@a=b", ":ann", "@a :b "] {
            assert_eq!(Line::parse(line), None, "{line:?}");
        }
    }

    #[test]
    fn masks_match_whole_texts() {
        for mask in ["ann", "ANN", "*", "a*", "*n", "a?n", "*n*n*", "**", "???"] {
            assert!(matches(mask, "ann"), "{mask}");
        }
        for mask in ["", "an", "annn", "?", "b*", "*b*", "????", "*a"] {
            assert!(!matches(mask, "ann"), "{mask}");
        }
    }

    #[test]
    fn lines_and_tags_have_their_own_limits() {
        let line = |tags: usize, rest: usize| {
            let tags = if tags > 0 {
                "@".to_owned() + &"t".repeat(tags - 2) + " "
            } else {
                String::new()
            };
            is_too_long((tags + &"x".repeat(rest - 2) + "\r\n").as_bytes())
        };
        assert!(!line(0, MAX_LINE) && !line(MAX_TAGS, MAX_LINE));
        assert!(line(0, MAX_LINE + 1) && line(MAX_TAGS + 1, 9) && line(9, MAX_LINE + 1));
    }

    #[test]
    fn texts_are_split_and_stripped_of_formatting() {
        assert_eq!(chunks("añb", 2).collect::<Vec<_>>(), ["a", "ñ", "b"]);
        assert_eq!(chunks("", 2).count(), 0);
        assert_eq!(chunks("ñ", 1).count(), 0);
        assert_eq!(
            plain("\x02a\x0f \x0304,12b\x03c \x0399,x \x04ff0000d\x1f"),
            "a bc ,x d"
        );
    }
}
