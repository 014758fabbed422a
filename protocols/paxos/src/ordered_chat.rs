//! The totally ordered chat: all servers deliver the same messages in the same order.

use crate::value::number_text;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_replica::numbers::push_number_text;
use chatroom_replica::state_machine::{Answer, Consistency, Origin, Reply, Request, StateMachine};
use core::hash::{Hash, Hasher};

/// The maximum size of the log, in bytes. Beyond it the log is full, on all servers at the same
/// slot.
const MAX_SIZE: usize = 48 << 20;
/// The maximum number of messages that `watch COUNT` replays.
const MAX_REPLAY: usize = 10_000;
/// The maximum total size of the messages that `watch COUNT` replays, in bytes.
const MAX_REPLAY_BYTES: usize = 4 << 20;

/// The state machine of a totally ordered chat. It keeps all messages, joined by commas, up to 48
/// MiB.
#[derive(Clone, Debug, Default)]
pub struct OrderedChat {
    text: String,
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
        (&self.text, &self.counts).hash(state);
    }
}

impl OrderedChat {
    /// Parses an index, or returns `None` if it does not describe the end of this log.
    fn parse_index(&self, mut index: &str) -> Option<VecDeque<(u32, usize)>> {
        let (mut latest, mut counts) = (VecDeque::new(), self.counts.clone());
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

/// A command is the payload of a broadcast.
impl StateMachine for OrderedChat {
    const WORD: &'static str = "order";
    const FULL: &'static str = "the log is full: its limit is 48 MiB";
    const WATCH_ARGUMENTS: bool = true;
    const INDEXES_PAST: bool = true;

    fn parse(line: &str, max_len: usize) -> Result<Request<'_>, String> {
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
            Some(text) if !text.is_empty() => Ok(Request::Command(text.into())),
            Some(_) | None => {
                let echo: String = line.chars().take(40).collect();
                Err(format!(
                    "unknown command {echo:?}: expected get, alive, broadcast TEXT, watch, status or \
                     crash"
                ))
            }
        }
    }

    fn apply(&mut self, origin: Origin, command: &str) -> Reply {
        if self.text.len() + command.len() >= MAX_SIZE {
            return Reply::Client(format!("error {}", Self::FULL).into());
        }
        if !self.counts.is_empty() {
            self.text.push(',');
        }
        self.text.push_str(command);
        let server = origin.server as usize;
        if self.counts.len() <= server {
            self.counts.resize(server + 1, 0);
        }
        self.counts[server] += 1;
        if self.latest.len() == MAX_REPLAY {
            self.latest.pop_front();
        }
        self.latest.push_back((origin.server, command.len()));
        Reply::Delivered
    }

    /// Replays recent messages for `watch COUNT`. Messages restored from an earlier release's
    /// snapshot have no index, and are reported as gaps.
    fn past(&self, query: &str) -> Option<Vec<String>> {
        let wanted = count_of(query)?.min(MAX_REPLAY);
        let (mut lines, mut before, mut end) = (Vec::new(), self.counts.clone(), self.text.len());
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
            from: 0,
            to: self.text.len() as u64,
        }
    }

    fn shared(&self, from: u64, to: u64) -> &[u8] {
        let at = |offset| usize::try_from(offset).unwrap_or(usize::MAX);
        self.text.as_bytes().get(at(from)..at(to)).unwrap_or(&[])
    }

    fn snapshot(&self, text: &mut String) {
        text.reserve(self.text.len() + 20 * (self.counts.len() + 1));
        push_number_text(text, self.counts.len() as u64);
        for count in &self.counts {
            push_number_text(text, *count);
        }
        text.push_str(&self.text);
    }

    fn restore(mut snapshot: &str) -> Option<Self> {
        let servers = number_text(&mut snapshot)?;
        let counts = (0..servers).map(|_| number_text(&mut snapshot));
        Some(Self {
            counts: counts.collect::<Option<_>>()?,
            text: snapshot.into(),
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
            chat.apply(Origin { index: 0, server }, text);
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
        let mut chat = OrderedChat::restore(&snapshot_of(&chat)).expect("it is one");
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
            assert!(OrderedChat::parse(line, 9).is_err(), "{line}");
        }
    }

    #[test]
    fn an_index_is_restored_only_if_it_fits() {
        let past = |index| {
            let mut chat = OrderedChat::restore("2 1 1 a,b,\u{e4}").expect("it is one");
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
            let Ok(Request::Command(text)) = OrderedChat::parse(line, 9) else {
                panic!("{line}");
            };
            assert_eq!(chat.apply(origin, &text), Reply::Delivered);
        }
        let chat = OrderedChat::restore(&snapshot_of(&chat)).expect("it is one");
        let answer = chat.read("");
        assert_eq!(answer.head, "messages ");
        assert_eq!(chat.shared(answer.from, answer.to), b" a ,b,c");
        assert_eq!(chat.size(), (2, 7));
        assert_eq!(chat.missed(&OrderedChat::default()), [(2, 2)]);
        assert_eq!(chat.missed(&chat), []);
        for line in ["", "get all", "broadcast", "broadcast 0123456789", "say a"] {
            assert!(OrderedChat::parse(line, 9).is_err(), "{line}");
        }
    }
}
