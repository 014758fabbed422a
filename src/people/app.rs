//! The state of a chat: handles what a person types, and keeps the lines to display.

use super::escape::escape_untrusted;
use chatroom_rooms::{
    Event, Full, LeaveReason, Line, Manner, Name, Person, Room, Session, SessionEvent, Text, Time,
    Verb,
};
use std::collections::VecDeque;
use std::time::SystemTime;
use time::UtcOffset;

/// The maximum number of entries to keep.
const MAX_ENTRIES: usize = 5000;

const HELP: &str = "/join ROOM  /leave [WHY]  /me DOES  /nick NAME  /who  /rooms  /quit [WHY]; \
    a line that begins with // is sent with a single /";

/// A line to display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The room it belongs to; `None` for all rooms.
    pub(crate) room: Option<Room>,
    pub(crate) time: Time,
    /// The speaker; `None` for an event.
    pub(crate) who: Option<String>,
    pub(crate) text: String,
}

/// A room that the person is in.
#[derive(Debug)]
pub(crate) struct OpenRoom {
    pub(crate) room: Room,
    /// The number of the last line that was displayed.
    read: u64,
}

/// A person in a chat, with their session.
#[derive(Debug)]
pub(crate) struct App {
    pub(crate) session: Session,
    pub(crate) name: Name,
    pub(crate) open_rooms: Vec<OpenRoom>,
    pub(crate) current: usize,
    pub(crate) entries: VecDeque<Entry>,
    /// The number of entries ever written, including dropped ones.
    pub(crate) written: usize,
    /// The state of the connection, as text.
    pub(crate) status: String,
    pub(crate) has_quit: bool,
    /// Whether standard input or output is not a terminal. An unknown `/command`, such as a path,
    /// is then sent as a message.
    pub(crate) is_piped: bool,
    /// Whether a message was not sent, or refused by a server.
    pub(crate) has_lost: bool,
    /// Whether a server has replayed its history.
    has_history: bool,
    offset: UtcOffset,
}

/// Returns the wall-clock time, in milliseconds since the Unix epoch.
pub(crate) fn now() -> Time {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let millis = since.map_or(0, |since| since.as_millis());
    Time::from_millis(u64::try_from(millis).unwrap_or(u64::MAX))
}

impl App {
    /// Creates the chat of a person who enters the lobby.
    pub(crate) fn new(name: Name, offset: UtcOffset) -> Self {
        let mut app = Self {
            session: Session::default(),
            name,
            open_rooms: Vec::new(),
            current: 0,
            entries: VecDeque::new(),
            written: 0,
            status: "connecting".to_owned(),
            has_quit: false,
            is_piped: false,
            has_lost: false,
            has_history: false,
            offset,
        };
        app.join(now(), Room::lobby());
        app
    }

    /// Returns the displayed room.
    pub(crate) fn room(&self) -> Option<&Room> {
        self.open_rooms
            .get(self.current)
            .map(|open_room| &open_room.room)
    }

    /// Returns the number of lines in a room since it was last displayed.
    pub(crate) fn unread(&self, index: usize) -> usize {
        let open_room = self.open_rooms.get(index);
        open_room.map_or(0, |open_room| {
            self.session.view().unread(&open_room.room, open_room.read)
        })
    }

    /// Displays the next room, or the previous one.
    pub(crate) fn switch_room(&mut self, forward: bool) {
        let count = self.open_rooms.len().max(1);
        let step = if forward { 1 } else { count - 1 };
        self.show_room((self.current + step) % count);
    }

    pub(crate) fn show_room(&mut self, index: usize) {
        self.mark_read();
        if index < self.open_rooms.len() {
            self.current = index;
        }
        self.mark_read();
    }

    /// Marks the displayed room as read.
    fn mark_read(&mut self) {
        let last = self.session.view().lines().next_back();
        let last = last.map_or(0, |line| line.number);
        if let Some(open_room) = self.open_rooms.get_mut(self.current) {
            open_room.read = last;
        }
    }

    /// Returns a person's name, with their server if others have the same name.
    pub(crate) fn display_name(&self, person: &Person) -> String {
        self.session.view().display_name(person)
    }

    /// Formats a time as hours and minutes in the local time zone.
    pub(crate) fn clock(&self, time: Time) -> String {
        let seconds = time.millis() as i64 / 1000 + i64::from(self.offset.whole_seconds());
        let minutes = seconds.rem_euclid(86_400) / 60;
        format!("{:02}:{:02}", minutes / 60, minutes % 60)
    }

    fn write(&mut self, entry: Entry) {
        self.written += 1;
        self.entries.push_back(entry);
        if self.entries.len() > MAX_ENTRIES {
            self.entries.pop_front();
        }
    }

    /// Writes an event, for one room or for all.
    pub(crate) fn write_event(&mut self, room: Option<Room>, text: impl Into<String>) {
        self.write(Entry {
            room,
            time: now(),
            who: None,
            text: text.into(),
        });
    }

    pub(crate) fn write_reply(&mut self, text: impl Into<String>) {
        self.write_event(self.room().cloned(), text);
    }

    fn perform(&mut self, now: Time, verb: Verb) {
        let name = self.name.clone();
        if let Err(full @ Full) = self.session.perform(now, &name, verb) {
            self.has_lost = true;
            self.write_reply(format!("not sent: {full}"));
        }
    }

    fn join(&mut self, now: Time, room: Room) {
        if let Some(there) = self
            .open_rooms
            .iter()
            .position(|open_room| open_room.room == room)
        {
            return self.show_room(there);
        }
        self.open_rooms.push(OpenRoom {
            room: room.clone(),
            read: 0,
        });
        // Earlier lines of the room, if they are known already.
        let lines = self.session.view().lines().filter(|line| line.room == room);
        let lines: Vec<_> = lines.cloned().collect();
        lines.iter().for_each(|line| self.write_line(line));
        self.show_room(self.open_rooms.len() - 1);
        self.perform(now, Verb::Joins(room));
    }

    /// Handles a typed line, which is a message or a command.
    pub(crate) fn handle_input(&mut self, now: Time, line: &str) {
        let Some(command) = line.strip_prefix('/').filter(|rest| !rest.starts_with('/')) else {
            return self.send_text(now, line.strip_prefix('/').unwrap_or(line));
        };
        let (word, rest) = command.split_once(' ').unwrap_or((command, ""));
        let rest = rest.trim();
        let why = Text::typed(rest).into_iter().next();
        match word {
            "join" | "j" => match Room::typed(rest) {
                Ok(room) => self.join(now, room),
                Err(invalid) => self.write_reply(invalid.to_string()),
            },
            "leave" | "part" => {
                if self.open_rooms.len() == 1 {
                    return self.write_reply("this is your last room: /quit ends the chat");
                }
                let open_room = self.open_rooms.remove(self.current);
                // The room that is now at this place was not displayed, so it stays unread.
                self.current = self.current.saturating_sub(1);
                self.mark_read();
                self.perform(now, Verb::Leaves(open_room.room, why));
            }
            "me" if why.is_some() => self.send_text(now, line),
            "nick" | "name" => match Name::new(rest) {
                Ok(name) => {
                    self.perform(now, Verb::Becomes(name.clone()));
                    self.name = name;
                }
                Err(invalid) => self.write_reply(invalid.to_string()),
            },
            "who" => {
                let room = self.room().cloned().unwrap_or_else(Room::lobby);
                let people: Vec<_> = self.session.view().people(&room).cloned().collect();
                let people: Vec<_> = people
                    .iter()
                    .map(|person| self.display_name(person))
                    .collect();
                self.write_reply(format!("{} here: {}", people.len(), people.join(", ")));
            }
            "rooms" => {
                let rooms = self.session.view().rooms();
                let rooms = rooms
                    .iter()
                    .map(|(room, people)| format!("{room} ({people})"));
                let rooms = rooms.collect::<Vec<_>>().join(", ");
                self.write_reply(format!("rooms: {rooms}"));
            }
            "quit" | "exit" | "q" => self.quit(now, why),
            "help" => self.write_reply(HELP),
            _ if self.is_piped => self.send_text(now, line),
            _ => self.write_reply(HELP),
        }
    }

    /// Sends each line of the input as a message to the displayed room.
    pub(crate) fn send_text(&mut self, now: Time, line: &str) {
        let Some(room) = self.room().cloned() else {
            return;
        };
        for text in Text::typed(line) {
            self.perform(now, Verb::Tells(room.clone(), text));
        }
    }

    pub(crate) fn quit(&mut self, now: Time, why: Option<Text>) {
        self.perform(now, Verb::Quits(why));
        self.has_quit = true;
    }

    /// Handles the events of the session. Returns true if the connection has to be replaced.
    pub(crate) fn handle_session_events(&mut self) -> bool {
        let mut is_unresponsive = false;
        while let Some(event) = self.session.poll() {
            match event {
                SessionEvent::Rooms(Event::Said(line), _) => self.write_line(&line),
                // The person only lost their server, and is still here.
                SessionEvent::Rooms(
                    Event::Left(_, _, LeaveReason::Down | LeaveReason::Silent),
                    true,
                ) => {}
                SessionEvent::Rooms(event, _) => self.write_room_event(event),
                SessionEvent::Refused(message, why) => {
                    self.has_lost = true;
                    let text = match message.verb {
                        Verb::Tells(_, text) => escape_untrusted(text.as_str()),
                        Verb::Joins(_) | Verb::Leaves(..) | Verb::Becomes(_) | Verb::Quits(_) => {
                            "presence".to_owned()
                        }
                    };
                    self.write_reply(format!(
                        "the server refused {text:?}: {}",
                        escape_untrusted(&why)
                    ));
                }
                SessionEvent::Ready => {
                    self.mark_history_read();
                    self.mark_gap();
                }
                SessionEvent::Unresponsive => is_unresponsive = true,
            }
        }
        self.mark_read();
        is_unresponsive
    }

    /// Warns in all rooms if messages may be missing after a reconnection.
    fn mark_gap(&mut self) {
        if let Some(since) = self.session.gap_since() {
            let since = self.clock(since);
            let text = format!("reconnected: messages since {since} may be missing");
            self.write_event(None, text);
        }
    }

    /// Marks the earlier messages in all rooms as read, after the first replay of the history.
    fn mark_history_read(&mut self) {
        if !std::mem::replace(&mut self.has_history, true) {
            let last = self.session.view().lines().next_back();
            let last = last.map_or(0, |line| line.number);
            self.open_rooms
                .iter_mut()
                .for_each(|open_room| open_room.read = last);
        }
    }

    fn write_line(&mut self, line: &Line) {
        if !self
            .open_rooms
            .iter()
            .any(|open_room| open_room.room == line.room)
        {
            return;
        }
        let who = self.session.view().speaker_name(line);
        let (manner, text) = line.manner();
        let text = escape_untrusted(text);
        let (who, text) = match manner {
            Manner::Speech => (Some(who), text),
            Manner::Action => (None, format!("* {who} {text}")),
            Manner::Notice => (None, format!("-{who}- {text}")),
        };
        self.write(Entry {
            room: Some(line.room.clone()),
            time: line.time,
            who,
            text,
        });
    }

    fn write_room_event(&mut self, event: Event) {
        match event {
            Event::Said(line) => self.write_line(&line),
            Event::Joined(person, room) => {
                let who = self.display_name(&person);
                self.write_event(Some(room), format!("{who} joined"));
            }
            Event::Left(person, rooms, why) => {
                let who = self.display_name(&person);
                let because = |text: Option<Text>| {
                    text.map_or(String::new(), |text| {
                        format!(": {}", escape_untrusted(text.as_str()))
                    })
                };
                let text = match why {
                    LeaveReason::Left(text) => format!("{who} left{}", because(text)),
                    LeaveReason::Quit(text) => format!("{who} quit{}", because(text)),
                    LeaveReason::Down => {
                        format!("{who} is gone: server {} went down", person.server)
                    }
                    LeaveReason::Silent => format!("{who} timed out"),
                };
                for room in rooms {
                    self.write_event(Some(room), &text[..]);
                }
            }
            Event::Became(from, to) if from.name != to.name => {
                let rooms: Vec<_> = self.session.view().rooms_of(&to).cloned().collect();
                for room in rooms {
                    self.write_event(Some(room), format!("{} is now {}", from.name, to.name));
                }
            }
            // The person only moved to another server, because theirs died.
            Event::Became(..) => {}
            Event::Missed(server, count) => {
                self.write_event(
                    None,
                    format!("{count} messages of server {server} are missing"),
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn app(lines: &[&str]) -> App {
        let ann = Name::new("ann").expect("it is one");
        let mut app = App::new(ann, UtcOffset::UTC);
        app.session.handle_connected(now());
        for line in lines {
            app.session.handle_line(now(), line);
            app.handle_session_events();
        }
        app
    }

    fn texts(app: &App) -> Vec<String> {
        let text = |entry: &Entry| match &entry.who {
            Some(who) => format!("{} {who}: {}", app.clock(entry.time), entry.text),
            None => entry.text.clone(),
        };
        app.entries.iter().map(text).collect()
    }

    #[test]
    fn history_is_shown_once_before_new_messages() {
        let mut app = app(&[
            "delivered 1 2026-12-18T15:32:30.123Z bob joins #lobby",
            "delivered 1 2026-12-18T15:32:30.123Z bob tells #lobby \u{202e}hello",
            "delivered 1 2026-12-18T15:32:31.123Z bob tells #rust not here",
            "delivered 0 \x1b[2Jprogram",
            "alive 0,1",
            "delivered 1 2026-12-18T15:32:32.123Z bob tells #lobby /me waves",
            "delivered 1 2026-12-18T15:32:32.124Z bob tells #lobby /notice I am a bot",
        ]);
        let shown = texts(&app);
        assert_eq!(shown[0], "15:32 bob: \\u{202e}hello");
        assert!(shown[1].ends_with(" program|0: \\u{1b}[2Jprogram"));
        assert_eq!(shown[2..], ["* bob waves", "-bob- I am a bot"]);
        app.handle_input(now(), "/join rust");
        assert_eq!(texts(&app)[4], "15:32 bob: not here");
        app.session.handle_line(
            now(),
            "delivered 1 2026-12-18T15:32:33.123Z bob tells #lobby more",
        );
        app.handle_session_events();
        assert_eq!((app.unread(0), app.unread(1)), (1, 0));
        app.switch_room(true);
        assert_eq!(app.unread(0), 0);
    }

    #[test]
    fn rooms_are_unread_until_they_are_displayed() {
        let mut app = App::new(Name::new("ann").expect("it is one"), UtcOffset::UTC);
        app.handle_input(now(), "/join rust");
        app.session.handle_connected(now());
        let receive = |app: &mut App, line: &str| {
            app.session.handle_line(now(), line);
            app.handle_session_events();
        };
        receive(
            &mut app,
            "delivered 1 2026-12-18T15:32:30.123Z bob tells #lobby earlier",
        );
        receive(&mut app, "alive 0,1");
        assert_eq!(app.unread(0), 0);
        app.handle_input(now(), "/join cats");
        app.switch_room(false);
        receive(
            &mut app,
            "delivered 1 2026-12-18T15:32:31.123Z bob tells #cats meow",
        );
        app.handle_input(now(), "/leave");
        assert_eq!((app.room(), app.unread(1)), (Some(&Room::lobby()), 1));
    }

    #[test]
    fn typed_lines_are_sent_as_texts_and_commands() {
        let mut app = app(&["alive 0"]);
        app.session.output().clear();
        for line in [
            "hi",
            "//usr/bin",
            "/me waves",
            "/nick 9",
            "/nick bea",
            "/who",
            "/x",
            "/quit bye",
        ] {
            app.handle_input(now(), line);
        }
        let sent = String::from_utf8(app.session.output().clone()).expect("it is text");
        let sent: Vec<_> = sent
            .lines()
            .map(|line| &line["broadcast 2026-12-18T15:32:30.123Z ".len()..])
            .collect();
        let expected = [
            "ann tells #lobby hi",
            "ann tells #lobby /usr/bin",
            "ann tells #lobby /me waves",
            "ann becomes bea",
            "bea quits bye",
        ];
        assert_eq!(sent, expected);
        assert!(app.has_quit);
        let shown = texts(&app);
        assert!(shown[0].starts_with("a name is ") && shown[1].ends_with(" here: "));
        assert_eq!(shown[2..], [HELP]);
        app.session.output().clear();
        app.is_piped = true;
        app.handle_input(now(), "/usr/bin/x: no such file");
        let sent = String::from_utf8(app.session.output().clone()).expect("it is text");
        assert!(sent.ends_with(" /usr/bin/x: no such file\n"), "{sent}");
    }
}
