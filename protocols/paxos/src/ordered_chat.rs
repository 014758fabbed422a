//! The totally ordered chat: all servers deliver the same messages in the same order.

use crate::command::parse_as_text;
use crate::value::number_text;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_core::units::{EXPECTED_SIZE, parse_size};
use chatroom_machine::Role;
use chatroom_replica::budget::WriteSize;
use chatroom_replica::numbers::{push_number, push_number_text, whole_number};
use chatroom_replica::state_machine::{
    Answer, Consistency, OLD_RULES, Origin, Reply, Request, StateMachine,
};
use chatroom_replica::usage::Usage;
use core::hash::{Hash, Hasher};

/// The maximum size of the log, in bytes. Beyond it the log is full, on all servers at the same
/// slot (position in the replicated log).
const MAX_SIZE: usize = 48 << 20;
/// The maximum number of messages that `watch COUNT` replays.
const MAX_REPLAY: usize = 10_000;
/// The maximum total size of the messages that `watch COUNT` replays, in bytes.
const MAX_REPLAY_BYTES: usize = 4 << 20;
/// The prefix of `trim` in the log. It is not UTF-8, so no message begins with it.
const TRIM: &[u8] = b"\xfftrim ";

/// The state machine of a totally ordered chat. It keeps all messages, joined by commas, up to 48
/// MiB. The command `trim SIZE` drops the oldest ones.
#[derive(Clone, Debug, Default)]
pub struct OrderedChat {
    text: String,
    /// How many bytes were dropped from the start of `text`. `None` while the replicas still apply
    /// commands by version 0 of the rules, which has no `trim`.
    trimmed: Option<u64>,
    /// The number of messages from each server, indexed by id. Trailing zeros are omitted.
    counts: Vec<u64>,
    /// The sender and length of each recent message. This index is stored beside a snapshot, not in
    /// it.
    latest: VecDeque<(u32, usize)>,
}

/// Leaves out `latest`, which can differ between servers with the same messages, depending on the
/// snapshots that they restored.
impl Hash for OrderedChat {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.text, self.trimmed, &self.counts).hash(state);
    }
}

impl OrderedChat {
    fn append(&mut self, origin: Origin, message: &str) -> Reply {
        if self.text.len() + message.len() >= MAX_SIZE {
            return Reply::Client(format!("error {}", Self::FULL).into());
        }
        if !self.text.is_empty() {
            self.text.push(',');
        }
        self.text.push_str(message);
        let server = origin.server as usize;
        if self.counts.len() <= server {
            self.counts.resize(server + 1, 0);
        }
        self.counts[server] += 1;
        if self.latest.len() == MAX_REPLAY {
            self.latest.pop_front();
        }
        self.latest.push_back((origin.server, message.len()));
        Reply::Delivered
    }

    /// Keeps at most the last `size` bytes. The cut is at a comma, since servers agree only on the
    /// text, and not on where its messages begin.
    fn trim(&mut self, size: usize) -> Reply {
        let Some(trimmed) = &mut self.trimmed else {
            return Reply::Client(format!("error {OLD_RULES}").into());
        };
        let length = self.text.len();
        if size < length {
            let comma = (length - size - 1..length).find(|at| self.text.as_bytes()[*at] == b',');
            let cut = comma.map_or(length, |at| at + 1);
            self.text = self.text.split_off(cut);
            *trimmed += cut as u64;
        }
        // Each message counts with a comma, which the first one lacks.
        let mut indexed: usize = self.latest.iter().map(|(_, length)| length + 1).sum();
        while indexed > self.text.len() + 1
            && let Some((_, length)) = self.latest.pop_front()
        {
            indexed -= length + 1;
        }
        Reply::Client("ok".into())
    }

    /// Parses an index of the senders and lengths of recent messages, or returns `None` if it does
    /// not describe the end of this log.
    fn parse_index(&self, mut index: &str) -> Option<VecDeque<(u32, usize)>> {
        let mut latest = VecDeque::new();
        let mut counts = self.counts.clone();
        let mut rest = self.text.as_str();
        while !index.is_empty() && latest.len() < MAX_REPLAY {
            let server = u32::try_from(number_text(&mut index)?).ok()?;
            let length = usize::try_from(number_text(&mut index)?).ok()?;
            let count = counts.get_mut(server as usize)?;
            *count = count.checked_sub(1)?;
            if !latest.is_empty() {
                rest = rest.strip_suffix(',')?;
            }
            rest = rest.get(..rest.len().checked_sub(length)?)?;
            latest.push_front((server, length));
        }
        Some(latest)
    }
}

/// Parses `watch COUNT`.
fn count_of(query: &str) -> Option<usize> {
    let digits = query.strip_prefix("watch ")?;
    let is_number = digits.len() <= 9 && digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.parse().ok().filter(|_| is_number)
}

fn parse_line(line: &str, max_len: usize) -> Result<Request<'_>, String> {
    if let Some(size) = line.strip_prefix("trim ") {
        let size =
            parse_size(size).ok_or_else(|| format!("trim \"{size:.40}\": {EXPECTED_SIZE}"))?;
        let command = [TRIM, format!("{size}").as_bytes()].concat();
        return Ok(Request::Command(command.into()));
    }
    match line.strip_prefix("broadcast ") {
        None if line == "get" => Ok(Request::Read(Consistency::ReadYourWrites, String::new())),
        None if line.starts_with("watch ") => match count_of(line) {
            Some(_) => Ok(Request::Read(Consistency::ReadYourWrites, line.into())),
            None => Err("watch takes no argument or a number of at most 9 digits".into()),
        },
        Some(text) if text.len() > max_len => {
            let length = text.len();
            Err(format!(
                "a text of {length} bytes: expected at most {max_len}"
            ))
        }
        Some(text) if !text.is_empty() => Ok(Request::Command(text.as_bytes().into())),
        Some(_) | None => {
            let echo: String = line.chars().take(40).collect();
            Err(format!(
                "unknown command {echo:?}: expected get, alive, broadcast TEXT, watch, trim SIZE, \
                     status or crash"
            ))
        }
    }
}

/// A command is the payload of a broadcast.
impl StateMachine for OrderedChat {
    const WORD: &'static str = "order";
    const FULL: &'static str = "the log is full: its limit is 48 MiB, and `trim SIZE` makes room";
    const WATCH_ARGUMENTS: bool = true;
    const LATEST_RULES: u32 = 1;

    fn rules_version(&self) -> u32 {
        self.trimmed.is_some().into()
    }

    fn set_rules_version(&mut self, version: u32) {
        self.trimmed = self.trimmed.or((version >= 1).then_some(0));
    }

    fn needed_role(command: &[u8]) -> Role {
        if command.starts_with(TRIM) {
            Role::Admin
        } else {
            Role::Speak
        }
    }

    fn error_code(reason: &str) -> ErrorCode {
        match reason {
            Self::FULL => ErrorCode::Full,
            OLD_RULES => ErrorCode::Unavailable,
            _ => ErrorCode::Rejected,
        }
    }

    fn usage(&self) -> Option<Usage> {
        Some(Usage {
            used: self.text.len(),
            quota: MAX_SIZE,
        })
    }

    fn write_size(&self, command: &[u8]) -> WriteSize {
        let added = if command.starts_with(TRIM) {
            0
        } else {
            command.len()
        };
        WriteSize { added, freed: 0 }
    }

    fn parse(line: &[u8], max_len: usize) -> Result<Request<'_>, String> {
        parse_as_text(line, |line| parse_line(line, max_len))
    }

    fn apply(&mut self, origin: Origin, command: &[u8]) -> Reply {
        match command.strip_prefix(TRIM).and_then(whole_number) {
            Some(size) => self.trim(size),
            None => {
                str::from_utf8(command).map_or(Reply::None, |message| self.append(origin, message))
            }
        }
    }

    /// Replays recent messages for `watch COUNT`. Messages restored from a snapshot without an
    /// index are reported as gaps.
    fn past(&self, query: &str) -> Option<Vec<String>> {
        let wanted = count_of(query)?.min(MAX_REPLAY);
        let mut lines = Vec::new();
        let mut before = self.counts.clone();
        let mut end = self.text.len();
        for (server, length) in self.latest.iter().rev().take(wanted) {
            let begin = end - length;
            if self.text.len() - begin > MAX_REPLAY_BYTES {
                break;
            }
            lines.push(format!("delivered {server} {}", &self.text[begin..end]));
            before[*server as usize] -= 1;
            end = begin.saturating_sub(1);
        }
        if lines.len() == self.latest.len() {
            let gaps = before.iter().enumerate().filter(|(_, count)| **count > 0);
            lines.extend(
                gaps.rev()
                    .map(|(server, count)| format!("gap {server} {count}")),
            );
        }
        lines.truncate(wanted);
        lines.reverse();
        Some(lines)
    }

    /// Encodes the sender and length of each recent message, newest first.
    fn past_index(&self) -> String {
        let mut index = String::new();
        for &(server, length) in self.latest.iter().rev() {
            push_number_text(&mut index, server.into());
            push_number_text(&mut index, length as u64);
        }
        index
    }

    fn restore_past_index(&mut self, index: &str) {
        self.latest = self.parse_index(index).unwrap_or_default();
    }

    fn read(&self, _: &str) -> Answer {
        Answer {
            head: String::from("messages "),
            from: self.first_shared(),
            to: self.first_shared() + self.text.len() as u64,
        }
    }

    fn first_shared(&self) -> u64 {
        self.trimmed.unwrap_or(0)
    }

    fn shared(&self, from: u64, to: u64) -> &[u8] {
        let at = |offset: u64| {
            usize::try_from(offset.wrapping_sub(self.first_shared())).unwrap_or(usize::MAX)
        };
        self.text.as_bytes().get(at(from)..at(to)).unwrap_or(&[])
    }

    fn write_snapshot(&self, _: &mut Vec<u8>, _: usize, out: &mut Vec<u8>) -> bool {
        out.reserve(self.text.len() + 20 * (self.counts.len() + 3));
        if let Some(trimmed) = self.trimmed {
            out.extend_from_slice(b"v1 ");
            push_number(out, trimmed);
        }
        push_number(out, self.counts.len() as u64);
        for count in &self.counts {
            push_number(out, *count);
        }
        out.extend_from_slice(self.text.as_bytes());
        true
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        let mut snapshot = str::from_utf8(snapshot).ok()?;
        let mut trimmed = None;
        if let Some(rest) = snapshot.strip_prefix("v1 ") {
            snapshot = rest;
            trimmed = Some(number_text(&mut snapshot).filter(|bytes| *bytes < u64::MAX / 2)?);
        }
        let servers = number_text(&mut snapshot)?;
        let counts = (0..servers).map(|_| number_text(&mut snapshot));
        Some(Self {
            counts: counts.collect::<Option<_>>()?,
            text: snapshot.into(),
            trimmed,
            latest: VecDeque::new(),
        })
    }

    fn missed(&self, before: &Self) -> Vec<(u32, u64)> {
        let before = before.counts.iter().chain(core::iter::repeat(&0));
        let more = self
            .counts
            .iter()
            .zip(before)
            .map(|(now, before)| now.saturating_sub(*before));
        (0..).zip(more).filter(|(_, count)| *count > 0).collect()
    }

    fn size(&self) -> (u64, u64) {
        (self.counts.iter().sum(), self.text.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chatroom_replica::state_machine::snapshot_of;

    #[test]
    fn watchers_get_the_last_texts_and_gaps_for_those_of_a_snapshot() {
        let say = |chat: &mut OrderedChat, server, text: &str| {
            chat.apply(Origin { index: 0, server }, text.as_bytes());
        };
        let past = |chat: &OrderedChat, query| chat.past(query).expect("it is one");
        let mut chat = OrderedChat::default();
        say(&mut chat, 1, "a,b");
        say(&mut chat, 0, "\u{e4}");
        assert_eq!(past(&chat, "watch 0"), [""; 0]);
        assert_eq!(past(&chat, "watch 1"), ["delivered 0 \u{e4}"]);
        assert_eq!(
            past(&chat, "watch 9"),
            ["delivered 1 a,b", "delivered 0 \u{e4}"]
        );
        assert_eq!(chat.past(""), None, "that is get");
        let mut chat = OrderedChat::restore(snapshot_of(&chat).as_bytes()).expect("it is one");
        say(&mut chat, 1, "c");
        assert_eq!(past(&chat, "watch 1"), ["delivered 1 c"]);
        assert_eq!(
            past(&chat, "watch 9"),
            ["gap 0 1", "gap 1 1", "delivered 1 c"]
        );
        (0..=MAX_REPLAY).for_each(|_| say(&mut chat, 0, "d"));
        assert_eq!(past(&chat, "watch 999999999").len(), MAX_REPLAY);
        (0..5).for_each(|_| say(&mut chat, 0, &"e".repeat(MAX_REPLAY_BYTES / 4 - 1)));
        assert_eq!(past(&chat, "watch 9").len(), 4);
        for line in ["watch x", "watch +1", "watch 1000000000"] {
            assert!(OrderedChat::parse(line.as_bytes(), 9).is_err(), "{line}");
        }
    }

    #[test]
    fn trim_keeps_the_newest_messages_at_their_offsets() {
        for (size, kept) in [
            (9, "ab,c,de"),
            (7, "ab,c,de"),
            (6, "c,de"),
            (4, "c,de"),
            (3, "de"),
            (1, ""),
            (0, ""),
        ] {
            let mut chat = OrderedChat::default();
            chat.set_rules_version(1);
            for message in ["ab", "c", "de"] {
                chat.apply(
                    Origin {
                        index: 0,
                        server: 0,
                    },
                    message.as_bytes(),
                );
            }
            chat.trim(size);
            assert_eq!(chat.latest.len(), kept.split_terminator(',').count());
            let chat = OrderedChat::restore(snapshot_of(&chat).as_bytes()).expect("it is one");
            assert_eq!(chat.shared(chat.read("").from, 7), kept.as_bytes());
        }
    }

    #[test]
    fn an_index_is_restored_only_if_it_fits() {
        let past = |index| {
            let mut chat = OrderedChat::restore("2 1 1 a,b,\u{e4}".as_bytes()).expect("it is one");
            chat.restore_past_index(index);
            chat.past("watch 9").expect("it is one")
        };
        assert_eq!(past("0 2 1 3 "), ["delivered 1 a,b", "delivered 0 \u{e4}"]);
        assert_eq!(past("0 2 "), ["gap 1 1", "delivered 0 \u{e4}"]);
        for wrong in [
            "", "x", "0 ", "0 1 ", "0 7 ", "2 2 ", "0 2 0 3 ", "0 3 1 1 ",
        ] {
            assert_eq!(past(wrong), ["gap 0 1", "gap 1 1"], "{wrong}");
        }
    }

    #[test]
    fn texts_are_kept_unchanged_in_order() {
        let mut chat = OrderedChat::default();
        let origin = Origin {
            index: 0,
            server: 2,
        };
        for line in ["broadcast  a ", "broadcast b,c"] {
            let Ok(Request::Command(text)) = OrderedChat::parse(line.as_bytes(), 9) else {
                panic!("{line}");
            };
            assert_eq!(chat.apply(origin, &text), Reply::Delivered);
        }
        let chat = OrderedChat::restore(snapshot_of(&chat).as_bytes()).expect("it is one");
        let answer = chat.read("");
        assert_eq!(answer.head, "messages ");
        assert_eq!(chat.shared(answer.from, answer.to), b" a ,b,c");
        assert_eq!(chat.size(), (2, 7));
        assert_eq!(chat.missed(&OrderedChat::default()), [(2, 2)]);
        assert_eq!(chat.missed(&chat), []);
        for line in ["", "get all", "broadcast", "broadcast 0123456789", "say a"] {
            assert!(OrderedChat::parse(line.as_bytes(), 9).is_err(), "{line}");
        }
    }
}
