//! `CHATHISTORY`: past messages of a room, in the order in which they were received.

use crate::irc::Gateway;
use crate::irc::line::Tags;
use crate::irc::relay::{Message, SERVER_NAME};
use crate::{Line, Room, Time};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

/// The maximum number of messages per request.
pub(crate) const MAX_MESSAGES: usize = 100;

/// Which messages to return if there are too many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    First,
    Last,
}

/// A time that is earlier than that of any message, and one that is later.
const BEGIN: Time = Time::from_millis(0);
const END: Time = Time::from_millis(u64::MAX);

impl Gateway {
    /// Handles `CHATHISTORY SUBCOMMAND ROOM POSITION [POSITION] LIMIT`. A position is a timestamp
    /// or a message id.
    pub(crate) fn chathistory(&mut self, slot: usize, parameters: &[&str]) {
        let Some((&what, rest)) = parameters.split_first() else {
            return self.fail(slot, "NEED_MORE_PARAMS", &[], "A subcommand is missing");
        };
        let what = what.to_ascii_uppercase();
        let Some((limit, rest)) = rest.split_last() else {
            return self.fail(slot, "NEED_MORE_PARAMS", &[&what], "Parameters are missing");
        };
        let Ok(limit) = limit.parse::<usize>() else {
            let why = "The last parameter is a number";
            return self.fail(slot, "INVALID_PARAMS", &[&what], why);
        };
        let limit = limit.min(MAX_MESSAGES);
        if what == "TARGETS" {
            let time = |position: &&str| Time::parse(position.strip_prefix("timestamp=")?);
            return match rest.iter().map(time).collect::<Option<Vec<_>>>().as_deref() {
                Some([from, to]) => self.targets(slot, *from, *to, limit),
                _ => self.fail(slot, "INVALID_PARAMS", &[&what], "Expected two timestamps"),
            };
        }
        let (target, positions) = rest
            .split_first()
            .map_or(("*", rest), |(room, rest)| (*room, rest));
        let rooms = self.clients.get(&slot).map(|client| &client.rooms);
        let room = Room::new(&target.to_ascii_lowercase()).ok();
        let room = room.filter(|room| rooms.is_some_and(|rooms| rooms.contains(room)));
        let Some(room) = room else {
            let why = "You are not in that room";
            return self.fail(slot, "INVALID_TARGET", &[&what, target], why);
        };
        let position = |position: &&str| match *position {
            "*" if what == "LATEST" => Some(BEGIN),
            position => self.time_of(&room, position),
        };
        let Some(positions) = positions.iter().map(position).collect::<Option<Vec<_>>>() else {
            let why = "Expected timestamp=… or msgid=…";
            return self.fail(slot, "INVALID_PARAMS", &[&what], why);
        };
        let page = |after, before, side| self.messages_between(&room, after, before, side, limit);
        let messages = match (what.as_str(), positions[..].as_ref()) {
            ("LATEST", &[after]) => page(after, END, Side::Last),
            ("BEFORE", &[before]) => page(BEGIN, before, Side::Last),
            ("AFTER", &[after]) => page(after, END, Side::First),
            ("BETWEEN", &[from, to]) if from <= to => page(from, to, Side::First),
            ("BETWEEN", &[from, to]) => page(to, from, Side::Last),
            ("AROUND", &[position]) => {
                let earlier = self.messages_between(&room, BEGIN, position, Side::Last, limit / 2);
                // The message itself is among the later ones.
                let position = Time::from_millis(position.millis().saturating_sub(1));
                let left = limit - earlier.len();
                let later = self.messages_between(&room, position, END, Side::First, left);
                earlier.into_iter().chain(later).collect()
            }
            _ => {
                let why = "Unknown subcommand or range";
                return self.fail(slot, "INVALID_PARAMS", &[&what], why);
            }
        };
        self.send_batch(slot, &format!("chathistory {room}"), messages);
    }

    /// Parses `timestamp=…` or `msgid=…`. Returns the time of that message in a room.
    fn time_of(&self, room: &Room, position: &str) -> Option<Time> {
        let id = match position.split_once('=')? {
            ("timestamp", time) => return Time::parse(time),
            ("msgid", id) => id,
            _ => return None,
        };
        // An id begins with the sender's timestamp, which is the fallback if the message has left
        // the history.
        let said = Time::from_millis(id.split('-').next()?.parse().ok()?);
        let mut lines = self.lines_of(room).filter(|line| line.time == said);
        let found = lines.find_map(|line| {
            let mut messages = self.messages(line).into_iter();
            messages.find(|message| message.tags.id.as_deref() == Some(id))
        });
        Some(found.and_then(|message| message.tags.time).unwrap_or(said))
    }

    fn lines_of(&self, room: &Room) -> impl DoubleEndedIterator<Item = &Line> {
        let lines = self.session.view().lines();
        lines.filter(move |line| line.room == *room)
    }

    /// Returns at most `limit` messages of a room that were received between two times.
    fn messages_between(
        &self,
        room: &Room,
        after: Time,
        before: Time,
        side: Side,
        limit: usize,
    ) -> Vec<Message> {
        let lines = self.lines_of(room);
        let lines =
            lines.filter(|line| after < self.times.end_of(line) && self.times.of(line) < before);
        let is_between = |message: &Message| {
            message
                .tags
                .time
                .is_some_and(|at| after < at && at < before)
        };
        let messages = lines
            .flat_map(|line| self.messages(line))
            .filter(is_between);
        match side {
            Side::First => messages.take(limit).collect(),
            Side::Last => {
                let mut last: Vec<_> = messages.rev().take(limit).collect();
                last.reverse();
                last
            }
        }
    }

    /// Sends the latest messages to a client that supports `server-time` but cannot request
    /// history.
    pub(crate) fn send_latest(&mut self, slot: usize, room: &Room, limit: usize) {
        let messages = self.messages_between(room, BEGIN, END, Side::Last, limit);
        if !messages.is_empty() {
            self.send_batch(slot, &format!("chathistory {room}"), messages);
        }
    }

    /// Lists the client's rooms whose last message is between `from` and `to`, ordered by its time.
    /// If there are more than `limit`, the rooms closest to `from` are listed.
    fn targets(&mut self, slot: usize, from: Time, to: Time, limit: usize) {
        let rooms = self.clients.get(&slot).map(|client| client.rooms.clone());
        let last = |room: Room| {
            let last = self.messages_between(&room, BEGIN, END, Side::Last, 1);
            Some((last.first()?.tags.time?, room))
        };
        let mut rooms: Vec<_> = rooms.into_iter().flatten().filter_map(last).collect();
        rooms.retain(|(time, _)| from.min(to) < *time && *time < from.max(to));
        rooms.sort();
        if from > to {
            rooms.drain(..rooms.len().saturating_sub(limit));
        }
        let lines = rooms.into_iter().take(limit).map(|(time, room)| Message {
            tags: Tags::default(),
            line: format!(":{SERVER_NAME} CHATHISTORY TARGETS {room} {time}"),
        });
        self.send_batch(slot, "draft/chathistory-targets", lines.collect());
    }

    /// Sends messages, as a batch if the client supports it.
    fn send_batch(&mut self, slot: usize, what: &str, messages: Vec<Message>) {
        let Some(client) = self.clients.get(&slot) else {
            return;
        };
        let conn = client.conn;
        let capabilities = client.capabilities;
        self.batches += 1;
        let batch = capabilities.batch.then(|| self.batches.to_string());
        let frame = |mark: char, what: &str| {
            let batch = batch.as_ref()?;
            Some(format!(":{SERVER_NAME} BATCH {mark}{batch}{what}"))
        };
        if let Some(begin) = frame('+', &format!(" {what}")) {
            self.conns.write_line(conn, "", &begin);
        }
        for Message { mut tags, line } in messages {
            tags.batch.clone_from(&batch);
            self.conns
                .write_line(conn, &capabilities.tags(&tags), &line);
        }
        if let Some(end) = frame('-', "") {
            self.conns.write_line(conn, "", &end);
        }
    }

    fn fail(&mut self, slot: usize, code: &str, context: &[&str], why: &str) {
        let context = context.iter().map(|word| {
            let word: String = word.chars().take(64).collect();
            word.replace([':', ' '], "_") + " "
        });
        let context: String = context.collect();
        self.send_line(slot, &format!("FAIL CHATHISTORY {code} {context}:{why}"));
    }
}
