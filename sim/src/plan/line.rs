//! Parses a line of a plan's text, word by word.

use super::limits::fault;
use super::text::{CONNECTS, CRASH_MODES, FLAGS, Words};
use super::{Change, Direction, MAX_SAY, MessageFault, PlanError};
use crate::names::{Client, Host};
use chatroom_machine::{Duration, ListenerId};
use std::str::FromStr;

/// A line being parsed.
pub(super) struct Line<'a> {
    pub(super) number: usize,
    pub(super) rest: &'a str,
}

impl<'a> Line<'a> {
    pub(super) fn wrong<T>(&self, expected: &str, found: &str) -> Result<T, PlanError> {
        wrong(self.number, expected, found)
    }

    pub(super) fn word(&mut self, expected: &str) -> Result<&'a str, PlanError> {
        let (word, rest) = self.rest.split_once(' ').unwrap_or((self.rest, ""));
        if word.is_empty() {
            return self.wrong(expected, "the end of the line");
        }
        self.rest = rest.trim_start();
        Ok(word)
    }

    pub(super) fn number<T: FromStr>(&mut self, expected: &str) -> Result<T, PlanError> {
        let word = self.word(expected)?;
        word.parse().or_else(|_| self.wrong(expected, word))
    }

    pub(super) fn host(&mut self) -> Result<Host, PlanError> {
        self.number("a host's number").map(Host)
    }

    pub(super) fn one_of<T: Copy>(&mut self, words: Words<T>) -> Result<T, PlanError> {
        let names: Vec<&str> = words.iter().map(|(name, _)| *name).collect();
        let expected = names.join(" or ");
        let word = self.word(&expected)?;
        match words.iter().find(|(name, _)| *name == word) {
            Some((_, value)) => Ok(*value),
            None => self.wrong(&expected, word),
        }
    }

    fn direction(&mut self) -> Result<Direction, PlanError> {
        let expected = "a direction such as 0>1 or 0=1";
        let word = self.word(expected)?;
        let sign = word.find(['>', '=']).map(|at| (at, &word[at..=at]));
        if let Some((at, sign)) = sign
            && let Ok(from) = word[..at].parse()
            && let Ok(to) = word[at + 1..].parse()
        {
            return Ok(Direction {
                from: Host(from),
                to: Host(to),
                both: sign == "=",
            });
        }
        self.wrong(expected, word)
    }

    fn client(&mut self) -> Result<Client, PlanError> {
        let expected = "a client such as 0/1";
        let word = self.word(expected)?;
        if let Some((host, number)) = word.split_once('/')
            && let Ok(host) = host.parse()
            && let Ok(number) = number.parse()
        {
            return Ok(Client {
                host: Host(host),
                number,
            });
        }
        self.wrong(expected, word)
    }

    fn bytes(&mut self) -> Result<Vec<u8>, PlanError> {
        let expected = "bytes in double quotes";
        let quoted = std::mem::take(&mut self.rest);
        let inner = quoted
            .strip_prefix('"')
            .and_then(|rest| rest.strip_suffix('"'));
        let Some(inner) = inner else {
            return self.wrong(expected, quoted);
        };
        let mut bytes = Vec::with_capacity(inner.len().min(MAX_SAY));
        let mut source = inner.bytes();
        while let Some(byte) = source.next() {
            bytes.push(match byte {
                b'"' => return self.wrong("the end of the line after the quotes", quoted),
                b'\\' => match source.next() {
                    Some(b'n') => b'\n',
                    Some(b'r') => b'\r',
                    Some(b't') => b'\t',
                    Some(byte @ (b'"' | b'\'' | b'\\')) => byte,
                    Some(b'x') => match (hex(source.next()), hex(source.next())) {
                        (Some(high), Some(low)) => high * 16 + low,
                        _ => return self.wrong("two hexadecimal digits after \\x", quoted),
                    },
                    Some(_) | None => return self.wrong("an escape after \\", quoted),
                },
                byte => byte,
            });
        }
        Ok(bytes)
    }

    pub(super) fn change(&mut self) -> Result<Change, PlanError> {
        let word = self.word("a change")?;
        if let Some(change) = self.disk_fault(word)? {
            return Ok(change);
        }
        if let Some(fault) = MessageFault::named(word) {
            let direction = self.direction()?;
            let count = self.number("a count up to 65535")?;
            return Ok(Change::Message(direction, fault(count)));
        }
        Ok(match word {
            "start" => Change::Start(self.host()?),
            "kill" => Change::Kill(self.host()?, self.one_of(CRASH_MODES)?),
            "pause" => Change::Pause(self.host()?),
            "resume" => Change::Resume(self.host()?),
            "stop" => Change::Stop(self.host()?),
            "jump" => Change::Jump(
                self.host()?,
                Duration::from_micros(self.number("a duration in microseconds")?),
            ),
            "drift" => Change::Drift(self.host()?, self.number("parts per million")?),
            "starve" => Change::ExhaustDescriptors(self.host()?, self.one_of(FLAGS)?),
            "resize" => Change::Resize(self.host()?, self.number("a number of servers")?),
            "cut" => Change::Cut(self.direction()?),
            "mend" => Change::Mend(self.direction()?),
            "clog" => Change::Clog(self.direction()?),
            "unclog" => Change::Unclog(self.direction()?),
            "lag" => Change::Lag(
                self.direction()?,
                Duration::from_micros(self.number("a duration in microseconds")?),
            ),
            "connects" => Change::Connects(self.direction()?, self.one_of(CONNECTS)?),
            "reset" => Change::Reset(self.direction()?),
            "half-open" => Change::HalfOpen(self.direction()?),
            "damage" => Change::Damage(self.direction()?, self.number("a share of 1000 chunks")?),
            "buffer" => Change::Buffer(self.direction()?, self.number("a number of bytes")?),
            "heal" => Change::Heal,
            "open" => Change::Open(
                self.client()?,
                ListenerId(self.number("a listener's number")?),
            ),
            "say" => Change::Say(self.client()?, self.bytes()?),
            "finish" => Change::Finish(self.client()?),
            "leave" => Change::Leave(self.client()?),
            "deaf" => Change::StopReading(self.client()?, self.one_of(FLAGS)?),
            _ => return self.wrong("a change (start, kill, cut, …)", word),
        })
    }

    pub(super) fn end(&self) -> Result<(), PlanError> {
        if self.rest.is_empty() {
            Ok(())
        } else {
            self.wrong("the end of the line", self.rest)
        }
    }
}

fn hex(digit: Option<u8>) -> Option<u8> {
    let value = char::from(digit?).to_digit(16)?;
    u8::try_from(value).ok()
}

/// Returns an error that names what was expected in a line and what was found.
///
/// # Errors
/// Always.
pub(crate) fn wrong<T>(line: usize, expected: &str, found: &str) -> Result<T, PlanError> {
    let found = excerpt(found);
    fault(line, format!("expected {expected}, found {found:?}"))
}

/// Truncates `found` to 60 characters, for use in a message.
#[must_use]
pub fn excerpt(found: &str) -> &str {
    found
        .char_indices()
        .nth(60)
        .map_or(found, |(end, _)| &found[..end])
}
