//! The state machine of the Paxos lab: a chat room of one-word messages, in log order.
//!
//! Every server sends `ack ID SLOT` for every message to all its clients, so the lab's master gets
//! it even if the proposer has died. A message whose `ID` is already in the room is acknowledged
//! only to its sender, with its original `SLOT`. `SLOT` is the number of commands before the
//! message in the replicated log, and not a Paxos slot, which may hold several commands or none.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_consensus::InitialQuorum;
use chatroom_machine::Duration;
use chatroom_store::replica::numbers::{number_text, push_number};
use chatroom_store::replica::state_machine::{
    Answer, Consistency, Origin, Reply, Request, StateMachine, parse_as_text,
};

/// How many characters of an invalid command its error repeats.
const MAX_ECHO: usize = 40;
/// The maximum size of a snapshot of the room, in bytes. Beyond it the room is full, on all servers
/// at the same position of the log.
const MAX_SIZE: usize = 48 << 20;
/// The overhead of a message in a snapshot: two numbers, their spaces and a comma.
const OVERHEAD: usize = 43;

/// The state machine of the Paxos lab: a chat room of one-word messages, deduplicated by message
/// id. It holds at most 48 MiB.
#[derive(Clone, Debug, Default, Hash)]
pub struct ChatRoom {
    text: String,
    /// The position of each message in the log, by message id.
    positions: BTreeMap<u64, u64>,
}

impl ChatRoom {
    /// Returns all messages in log order, joined by commas.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the number of messages, each of which is one word.
    #[must_use]
    pub fn words(&self) -> u64 {
        self.positions.len() as u64
    }

    fn is_full(&self, word: &str) -> bool {
        self.text.len() + word.len() + OVERHEAD * (self.positions.len() + 1) > MAX_SIZE
    }
}

/// Parses `ID WORD`. Each id has only one valid spelling: digits without a leading zero.
fn parse_message(command: &str) -> Option<(u64, &str)> {
    let (id, word) = command.split_once(' ')?;
    let plain = id.bytes().all(|byte| byte.is_ascii_digit());
    let spelled = plain && (id == "0" || !id.starts_with('0'));
    let is_word = !word.is_empty() && !word.contains(char::is_whitespace);
    let id = id.parse().ok().filter(|_| spelled && is_word)?;
    Some((id, word))
}

fn parse_line(line: &str, max_len: usize) -> Result<Request<'_>, String> {
    let (word, argument) = line.split_once(' ').unwrap_or((line, ""));
    let argument = argument.trim_start();
    match word {
        "msg" if argument.len() > max_len => {
            let length = argument.len();
            Err(format!(
                "a message of {length} bytes: expected at most {max_len}"
            ))
        }
        "msg" if parse_message(argument).is_some() => {
            Ok(Request::Command(argument.as_bytes().into()))
        }
        "msg" => {
            let echo: String = argument.chars().take(MAX_ECHO).collect();
            Err(format!(
                "msg {echo:?}: expected ID WORD, a number below 2^64 and a word without \
                     spaces, as in msg 7 hello"
            ))
        }
        "get" if argument == "chatLog" => Ok(Request::Read(Consistency::Local, String::new())),
        _ => {
            let echo: String = line.chars().take(MAX_ECHO).collect();
            Err(format!(
                "unknown command {echo:?}: expected msg ID WORD, get chatLog, crash, \
                     crashAfterP1b, crashAfterP2b, crashP1a IDS, crashP2a IDS or crashDecision IDS"
            ))
        }
    }
}

/// A command is `ID WORD`: the unique number of a message, and a word without spaces.
impl StateMachine for ChatRoom {
    const WORD: &'static str = "paxos";
    /// In the lab, some servers may never start.
    const INITIAL_QUORUM: InitialQuorum = InitialQuorum::Majority;
    /// The lab's clients retry by themselves.
    const COMMAND_TIMEOUT: Option<Duration> = None;
    const CRASH_POINTS: bool = true;
    const FULL: &'static str = "the chat room is full: its limit is 48 MiB";

    fn parse(line: &[u8], max_len: usize) -> Result<Request<'_>, String> {
        parse_as_text(line, |line| parse_line(line, max_len))
    }

    /// Adds a message. A known message is acknowledged again, but not added again.
    fn apply(&mut self, origin: Origin, command: &[u8]) -> Reply {
        let Some((id, word)) = str::from_utf8(command).ok().and_then(parse_message) else {
            return Reply::None;
        };
        if let Some(position) = self.positions.get(&id) {
            return Reply::Client(format!("ack {id} {position}").into());
        }
        if self.is_full(word) {
            return Reply::Client(format!("error {}", Self::FULL).into());
        }
        if !self.text.is_empty() {
            self.text.push(',');
        }
        self.text.push_str(word);
        self.positions.insert(id, origin.index);
        Reply::AllClients(format!("ack {id} {}", origin.index))
    }

    fn read(&self, _: &str) -> Answer {
        Answer {
            head: String::from("chatLog "),
            from: 0,
            to: self.text.len() as u64,
        }
    }

    fn shared(&self, from: u64, to: u64) -> &[u8] {
        let at = |offset| usize::try_from(offset).unwrap_or(usize::MAX);
        self.text.as_bytes().get(at(from)..at(to)).unwrap_or(&[])
    }

    /// Writes the number of messages, the id and position of each, and the words.
    fn write_snapshot(&self, _: &mut Vec<u8>, _: usize, out: &mut Vec<u8>) -> bool {
        out.reserve(self.text.len() + OVERHEAD * self.positions.len() + 20);
        push_number(out, self.positions.len() as u64);
        for (id, position) in &self.positions {
            push_number(out, *id);
            push_number(out, *position);
        }
        out.extend_from_slice(self.text.as_bytes());
        true
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        let mut snapshot = str::from_utf8(snapshot).ok()?;
        let mut positions = BTreeMap::new();
        for _ in 0..number_text(&mut snapshot)? {
            let id = number_text(&mut snapshot)?;
            positions.insert(id, number_text(&mut snapshot)?);
        }
        Some(Self {
            text: snapshot.into(),
            positions,
        })
    }

    fn size(&self) -> (u64, u64) {
        (self.words(), self.text.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chatroom_store::replica::state_machine::snapshot_of;

    fn apply(room: &mut ChatRoom, index: u64, command: &str) -> Reply {
        room.apply(Origin { index, server: 0 }, command.as_bytes())
    }

    #[test]
    fn words_are_kept_in_application_order() {
        let mut room = ChatRoom::default();
        assert_eq!(room.read("").to, 0);
        for (index, command) in (0..).zip(["3 one", "1 a,b", "2 one"]) {
            apply(&mut room, index, command);
        }
        let answer = room.read("");
        assert_eq!(answer.head, "chatLog ");
        assert_eq!(room.shared(answer.from, answer.to), b"one,a,b,one");
        assert_eq!(room.words(), 3);
    }

    #[test]
    fn message_ids_survive_a_snapshot() {
        let mut room = ChatRoom::default();
        let first = apply(&mut room, 4, "3 one");
        assert_eq!(first, Reply::AllClients("ack 3 4".into()));
        let mut room = ChatRoom::restore(snapshot_of(&room).as_bytes()).expect("it is one");
        assert_eq!(
            apply(&mut room, 5, "3 two"),
            Reply::Client("ack 3 4".into())
        );
        assert_eq!(room.text(), "one");
        let empty = snapshot_of(&ChatRoom::default());
        assert_eq!(
            ChatRoom::restore(empty.as_bytes()).map(|room| room.words()),
            Some(0)
        );
        assert!(ChatRoom::restore(b"1 3").is_none());
    }

    #[test]
    fn parse_requires_an_id_and_a_word() {
        let parse = |line: &'static str| ChatRoom::parse(line.as_bytes(), 12);
        assert_eq!(
            parse("msg 7 hello"),
            Ok(Request::Command(b"7 hello".into()))
        );
        assert_eq!(parse("msg  0 x"), Ok(Request::Command(b"0 x".into())));
        let log = Request::Read(Consistency::Local, String::new());
        assert_eq!(parse("get chatLog"), Ok(log));
        for line in [
            "",
            "msg",
            "msg 7",
            "msg 7 ",
            "msg x y",
            "msg 07 y",
            "msg -1 y",
            "msg 7 two words",
            "msg 18446744073709551616 y",
            "msg 1 elevenbytes.",
            "get",
            "get chatlog",
            "MSG 1 a",
        ] {
            let error = parse(line).expect_err(line);
            assert!(
                error.contains("expected") && !error.contains('\n'),
                "{error}"
            );
        }
    }
}
