//! How replies to clients are delimited: by a newline, or as *frames*, which begin with their
//! length.

use crate::Cx;
use crate::value::Entry;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::Conn;
use chatroom_store::replica::numbers::push_number_text;
use chatroom_store::replica::sessions::with_cause;
use chatroom_store::replica::state_machine::StateMachine;

/// How replies to clients are delimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Framing {
    /// A newline follows each reply.
    #[default]
    Lines,
    /// The length precedes each reply, in decimal and with a `-`: `5-ack 1`.
    Length,
}

fn send_frame(cx: &mut Cx<'_>, client: Conn, body: &[u8]) {
    if body == b"ok" {
        // Most replies of a busy store, in one call.
        return cx.reply(client, b"2-ok");
    }
    cx.reply(client, format!("{}-", body.len()).as_bytes());
    cx.reply(client, body);
}

impl Framing {
    /// Returns the bytes before and after a reply of `length` bytes.
    pub(crate) fn delimiters(self, length: u64) -> (String, &'static [u8]) {
        match self {
            Self::Lines => (String::new(), b"\n"),
            Self::Length => (format!("{length}-"), b""),
        }
    }

    pub(crate) fn frame(self, text: &str) -> Vec<u8> {
        let (before, after) = self.delimiters(text.len() as u64);
        [before.as_bytes(), text.as_bytes(), after].concat()
    }

    /// Sends a reply to all clients that watch.
    pub(crate) fn publish(self, cx: &mut Cx<'_>, text: &str) {
        let (before, after) = self.delimiters(text.len() as u64);
        cx.publish(&[before.as_bytes(), text.as_bytes(), after]);
    }

    /// Sends `delivered SENDER COMMAND` to all clients that watch.
    pub(crate) fn publish_delivered(self, cx: &mut Cx<'_>, entry: &Entry<'_, [u8]>) {
        let mut head = String::with_capacity(24);
        head.push_str("delivered ");
        push_number_text(&mut head, entry.server.into());
        let head = head.as_bytes();
        let command = entry.command;
        let (before, after) = self.delimiters((head.len() + command.len()) as u64);
        cx.publish(&[before.as_bytes(), head, command, after]);
    }

    /// Answers a query from the state as it is, and returns about how many bytes that has queued.
    pub(crate) fn answer<S: StateMachine>(
        self,
        cx: &mut Cx<'_>,
        machine: &S,
        client: Conn,
        query: &str,
    ) -> usize {
        if cx.is_framed(client) {
            let frame = machine.read_frame(query);
            self.reply_frame::<S>(cx, client, &frame);
            return frame.len();
        }
        let answer = machine.read(query);
        if answer.head.starts_with("error ") {
            self.reply::<S>(cx, client, &answer.head);
        } else {
            let length = answer.head.len() as u64 + (answer.to - answer.from);
            let (before, after) = self.delimiters(length);
            cx.reply(client, before.as_bytes());
            cx.reply(client, answer.head.as_bytes());
            cx.reply_shared(client, answer.from, answer.to);
            cx.reply(client, after);
        }
        answer.head.len()
    }

    /// Sends the body of a frame, which may be an error, to a client that sends frames.
    pub(crate) fn reply_frame<S: StateMachine>(self, cx: &mut Cx<'_>, client: Conn, body: &[u8]) {
        if body.starts_with(b"error ") {
            self.reply::<S>(cx, client, &String::from_utf8_lossy(body));
        } else {
            send_frame(cx, client, body);
        }
    }

    /// Sends a reply to a client. A client that sends frames always receives a frame.
    pub(crate) fn reply<S: StateMachine>(self, cx: &mut Cx<'_>, client: Conn, text: &str) {
        if let Some(reason) = text.strip_prefix("error ") {
            cx.refuse_with(client, S::error_code(reason), &with_cause(reason));
        } else if cx.is_framed(client) {
            send_frame(cx, client, &S::frame(text));
        } else if self == Self::Lines && text == "ok" {
            // Most replies of a busy store, in one call.
            cx.reply(client, b"ok\n");
        } else if self == Self::Lines {
            cx.reply(client, text.as_bytes());
            cx.reply(client, b"\n");
        } else {
            cx.reply(client, &self.frame(text));
        }
    }
}
