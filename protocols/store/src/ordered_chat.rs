//! The totally ordered chat: all servers deliver the same messages in the same order.
//!
//! Under version 1 of the rules, the state does not say which commas separate messages, and a logged
//! `trim` cuts at any of them. Version 2 marks each comma. Since 0.1.6 can't read that, a log
//! switches only for a command that [needs it](StateMachine::needs_second_rules).
//!
//! A client's `trim` is logged as a *whole trim*, which 0.1.6 ignores and version 1 refuses. The
//! exception is `trim 0`, which can't cut a message, so that a full log can always be emptied.

use crate::replica::budget::WriteSize;
use crate::replica::numbers::{number, number_text, push_number, push_number_text, whole_number};
use crate::replica::state_machine::{
    Answer, Consistency, OLD_RULES, Origin, Reply, Request, StateMachine, parse_as_text,
};
use crate::replica::usage::Usage;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_core::units::{EXPECTED_SIZE, parse_size};
use chatroom_machine::Role;
use core::cmp::Ordering;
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
/// The prefix of a whole trim as a line, which is how agents log their commands.
const WHOLE_TRIM: &str = "trim-whole ";
const NOT_SWITCHED: &str = "trim needs all members of the chat to be up and to run 0.2.0 or later: \
    start or upgrade the others, or drop all messages with `trim 0`";

/// Marks a comma between two messages.
const SEPARATOR: char = 's';
/// Marks a comma inside a message.
const INNER: char = 'i';
/// Marks a comma that was stored before version 2 of the rules, and may be either.
const UNKNOWN: char = 'u';

/// The state machine of a totally ordered chat. It keeps all messages, joined by commas, up to 48
/// MiB. The command `trim SIZE` drops the oldest ones.
#[derive(Clone, Debug, Default)]
pub struct OrderedChat {
    text: String,
    /// How many bytes were dropped from the start of `text`. `None` while the replicas still apply
    /// commands by version 0 of the rules, which has no `trim`.
    trimmed: Option<u64>,
    /// A mark for each comma in `text`, from version 2 of the rules on.
    commas: Option<String>,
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
        (&self.text, self.trimmed, &self.commas, &self.counts).hash(state);
    }
}

impl OrderedChat {
    fn append(&mut self, origin: Origin, message: &str) -> Reply {
        if self.text.len() + message.len() >= MAX_SIZE {
            return Reply::Client(format!("error {}", Self::FULL).into());
        }
        if let Some(commas) = &mut self.commas {
            commas.extend((!self.text.is_empty()).then_some(SEPARATOR));
            commas.extend(message.matches(',').map(|_| INNER));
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

    /// Returns marks for the commas of a text that has none yet.
    fn first_marks(&self) -> String {
        let commas = self.text.matches(',');
        let messages: u64 = self.counts.iter().sum();
        let all_separate = self.trimmed == Some(0) && commas.clone().count() as u64 + 1 == messages;
        let mark = if all_separate { SEPARATOR } else { UNKNOWN };
        commas.map(|_| mark).collect()
    }

    /// Returns the offset of the oldest message that a trim to `size` keeps, if `latest` reaches
    /// back that far, and otherwise 0. The offset includes the bytes that were dropped.
    fn first_kept(&self, size: usize) -> u64 {
        let mut kept = 0;
        for (_, length) in self.latest.iter().rev() {
            if kept + length > size {
                return self.first_shared() + (self.text.len() + 1 - kept) as u64;
            }
            kept += length + 1;
        }
        0
    }

    /// Returns the line that an agent must log in place of `line`, if that is a `trim`.
    #[doc(hidden)]
    #[must_use]
    pub fn line_to_log(&self, line: &[u8]) -> Option<Vec<u8>> {
        let Ok(Request::Command(command)) = Self::parse(line, 0) else {
            return None;
        };
        let command = self.command_to_log(&command)?;
        Some([WHOLE_TRIM.as_bytes(), command.strip_prefix(TRIM)?].concat())
    }

    /// Returns how many bytes to drop so that at most `size` remain, if any comma will do.
    fn cut_at_comma(&self, size: usize) -> usize {
        let length = self.text.len();
        if size >= length {
            return 0;
        }
        let comma = (length - size - 1..length).find(|at| self.text.as_bytes()[*at] == b',');
        comma.map_or(length, |at| at + 1)
    }

    /// Returns how many bytes to drop so that the whole messages in the last `size` bytes remain,
    /// or why that is unknown. `first_kept` settles the unknown commas up to that offset.
    fn cut_between_messages(&self, size: usize, first_kept: u64) -> Result<usize, String> {
        let length = self.text.len();
        if size >= length {
            return Ok(0);
        }
        let marks = self.commas.as_deref().ok_or(NOT_SWITCHED)?.chars();
        let settle = |cut: usize, mark| match (self.first_shared() + cut as u64).cmp(&first_kept) {
            Ordering::Less if mark == UNKNOWN => INNER,
            Ordering::Equal if mark == UNKNOWN => SEPARATOR,
            Ordering::Less | Ordering::Equal | Ordering::Greater => mark,
        };
        let mut cuts = self
            .text
            .match_indices(',')
            .zip(marks)
            .map(|((at, _), mark)| (at + 1, settle(at + 1, mark)))
            .filter(|(cut, mark)| (length - size..length).contains(cut) && *mark != INNER);
        match cuts.next() {
            None => Ok(length),
            Some((cut, SEPARATOR)) => Ok(cut),
            Some(_) => {
                let separator = cuts.find(|(_, mark)| *mark == SEPARATOR);
                let newer = separator.map_or(0, |(cut, _)| length - cut);
                Err(format!(
                    "trim {size} could cut a message, since the oldest ones were stored without \
                     their lengths: expected at most {newer}, which drops all of those"
                ))
            }
        }
    }

    /// Keeps at most the last `size` bytes. Only a whole trim has a
    /// [`first_kept`](Self::first_kept).
    fn trim(&mut self, size: usize, first_kept: Option<u64>) -> Reply {
        let Some(trimmed) = self.trimmed else {
            return Reply::Client(format!("error {OLD_RULES}").into());
        };
        let cut = match first_kept {
            Some(first_kept) => self.cut_between_messages(size, first_kept),
            None => Ok(self.cut_at_comma(size)),
        };
        let cut = match cut {
            Ok(cut) => cut,
            Err(reason) => return Reply::Client(format!("error {reason}").into()),
        };
        if let Some(commas) = &mut self.commas {
            *commas = commas.split_off(self.text[..cut].matches(',').count());
        }
        self.text = self.text.split_off(cut);
        self.trimmed = Some(trimmed + cut as u64);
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

/// Parses the log's `trim SIZE`, or the `trim SIZE FIRST_KEPT` of a whole trim.
fn parse_trim(command: &[u8]) -> Option<(usize, Option<u64>)> {
    let mut arguments = command.strip_prefix(TRIM)?;
    if let Some(size) = whole_number(arguments) {
        return Some((size, None));
    }
    let size = usize::try_from(number(&mut arguments)?).ok()?;
    Some((size, Some(whole_number(arguments)?)))
}

fn parse_line(line: &str, max_len: usize) -> Result<Request<'_>, String> {
    if let Some(arguments) = line.strip_prefix(WHOLE_TRIM) {
        let command = [TRIM, arguments.as_bytes()].concat();
        if let Some((_, Some(_))) = parse_trim(&command) {
            return Ok(Request::Command(command.into()));
        }
    }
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
    const LATEST_RULES: u32 = 2;

    fn rules_version(&self) -> u32 {
        u32::from(self.trimmed.is_some()) + u32::from(self.commas.is_some())
    }

    fn set_rules_version(&mut self, version: u32) {
        self.trimmed = self.trimmed.or((version >= 1).then_some(0));
        if version >= 2 && self.commas.is_none() {
            self.commas = Some(self.first_marks());
        }
    }

    fn needs_second_rules(&self, command: &[u8]) -> bool {
        // After a trim, the counts no longer prove that all commas are separators.
        command.starts_with(TRIM) || command.contains(&b',') || self.first_shared() > 0
    }

    fn command_to_log(&self, command: &[u8]) -> Option<Vec<u8>> {
        let (size, _) = parse_trim(command).filter(|(size, _)| *size > 0)?;
        Some([TRIM, format!("{size} {}", self.first_kept(size)).as_bytes()].concat())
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
            OLD_RULES | NOT_SWITCHED => ErrorCode::Unavailable,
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
        match parse_trim(command) {
            Some((size, first_kept)) => self.trim(size, first_kept),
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
            out.extend_from_slice(format!("v{} ", self.rules_version()).as_bytes());
            push_number(out, trimmed);
        }
        if let Some(commas) = &self.commas {
            out.extend_from_slice(commas.as_bytes());
            out.push(b' ');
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
        let mut commas = None;
        if let Some((version @ ("v1" | "v2"), rest)) = snapshot.split_once(' ') {
            snapshot = rest;
            trimmed = Some(number_text(&mut snapshot).filter(|bytes| *bytes < u64::MAX / 2)?);
            if version == "v2" {
                let (marks, rest) = snapshot.split_once(' ')?;
                commas = Some(marks);
                snapshot = rest;
            }
        }
        let servers = number_text(&mut snapshot)?;
        let counts = (0..servers).map(|_| number_text(&mut snapshot));
        let counts = counts.collect::<Option<_>>()?;
        if let Some(marks) = commas
            && (!marks.is_ascii() || marks.len() != snapshot.matches(',').count())
        {
            return None;
        }
        Some(Self {
            counts,
            commas: commas.map(String::from),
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
    use crate::replica::state_machine::snapshot_of;
    use proptest::collection::vec;
    use proptest::prelude::*;

    const ORIGIN: Origin = Origin {
        index: 0,
        server: 0,
    };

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
            let mut chat = chat_with(1, &["ab", "c", "de"]);
            chat.trim(size, None);
            assert_eq!(chat.latest.len(), kept.split_terminator(',').count());
            let chat = OrderedChat::restore(snapshot_of(&chat).as_bytes()).expect("it is one");
            assert_eq!(chat.shared(chat.read("").from, 7), kept.as_bytes());
        }
    }

    fn chat_with(version: u32, messages: &[&str]) -> OrderedChat {
        let mut chat = OrderedChat::default();
        chat.set_rules_version(version);
        for message in messages {
            chat.append(ORIGIN, message);
        }
        chat
    }

    fn trim(chat: &mut OrderedChat, size: usize) -> Reply {
        let command = [TRIM, format!("{size}").as_bytes()].concat();
        chat.apply(ORIGIN, &chat.command_to_log(&command).unwrap_or(command))
    }

    proptest! {
        #[test]
        fn trim_of_older_messages_is_exact_or_refused(
            older in vec("[a\u{e4},]{1,4}", 0..5),
            newer in vec("[a\u{e4},]{1,4}", 0..3),
            (old_size, size) in (0..40_usize, 0..30_usize),
            has_index: bool,
        ) {
            let mut chat = chat_with(1, &older.iter().map(|text| &**text).collect::<Vec<_>>());
            chat.trim(old_size, None);
            let mut kept = [older, newer.clone()].concat();
            if !has_index {
                chat.latest.clear();
            }
            chat.set_rules_version(2);
            for message in &newer {
                chat.append(ORIGIN, message);
            }
            let before = chat.text.clone();
            while kept.join(",").len() > size {
                kept.remove(0);
            }
            if trim(&mut chat, size) == Reply::Client("ok".into()) && size < before.len() {
                prop_assert_eq!(chat.text, kept.join(","));
            } else {
                prop_assert!(size >= before.len() || !has_index || chat.first_shared() > 0);
                prop_assert_eq!(chat.text, before);
            }
        }

        #[test]
        fn trim_leaves_the_newest_whole_messages(
            steps in vec(("[a\u{e4}, ]{1,5}", proptest::option::of(0..20_usize)), 0..12),
        ) {
            let mut chat = chat_with(2, &[]);
            let mut kept = Vec::new();
            for (message, size) in steps {
                chat.append(ORIGIN, &message);
                kept.push(message);
                chat = OrderedChat::restore(snapshot_of(&chat).as_bytes()).expect("it is one");
                if let Some(size) = size {
                    prop_assert_eq!(trim(&mut chat, size), Reply::Client("ok".into()));
                    while kept.join(",").len() > size {
                        kept.remove(0);
                    }
                }
                prop_assert_eq!(&chat.text, &kept.join(","));
            }
        }
    }

    #[test]
    fn the_first_rules_let_a_client_drop_only_everything() {
        let mut chat = chat_with(1, &["a,b", "c"]);
        let refusal = Reply::Client(format!("error {NOT_SWITCHED}").into());
        assert_eq!((trim(&mut chat, 3), &*chat.text), (refusal, "a,b,c"));
        trim(&mut chat, 0);
        assert_eq!(chat.text, "");
    }

    #[test]
    fn a_trim_under_the_first_rules_replays_to_the_same_state() {
        let mut chat = chat_with(1, &["a,b", "c"]);
        chat.apply(ORIGIN, b"\xfftrim 3");
        assert_eq!(snapshot_of(&chat), "v1 2 1 2 b,c");
    }

    #[test]
    fn messages_from_before_the_switch_are_cut_only_where_they_surely_end() {
        for (first, left) in [("abc", "d,e"), ("a,c", "a,c,d,e")] {
            let mut chat = chat_with(1, &[first, "d"]);
            chat.set_rules_version(2);
            chat.append(ORIGIN, "e");
            chat.latest.clear();
            let reply = trim(&mut chat, 5);
            let names_a_size = matches!(reply, Reply::Client(text) if text.contains("at most 1,"));
            assert_eq!((&*chat.text, names_a_size), (left, first == "a,c"));
            trim(&mut chat, 1);
            assert_eq!(chat.text, "e");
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
