//! A client's view of a grid: who is in which room, and what was said.

use crate::{Line, MAX_TEXT_LEN, Message, Name, Person, Room, Text, Time, Verb};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

/// The maximum number of lines kept; the oldest is dropped first. This is twice as many as a server
/// replays, so that repeated lines are recognised.
pub const MAX_LINES: usize = 20_000;
/// The maximum size of the texts of all kept lines, in bytes.
pub(crate) const MAX_BYTES: usize = 16 << 20;
/// The maximum number of people tracked. Others can speak, but are in no room.
pub(crate) const MAX_PEOPLE: usize = 10_000;
/// The maximum number of rooms tracked per person.
pub const MAX_ROOMS: usize = 100;
/// Milliseconds without a message after which a person counts as gone.
pub const PRESENCE_TIMEOUT: u64 = 30 * 60 * 1000;
/// After the client fails over, people whom the new server's history does not show have this many
/// milliseconds to announce themselves. Then they are removed from their rooms.
pub(crate) const CONFIRM_TIMEOUT: u64 = 3000;

/// Milliseconds between checks for silent people.
const CHECK_INTERVAL: u64 = 60_000;

/// Why a person is no longer in a room.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaveReason {
    /// They left this room, with an optional reason.
    Left(Option<Text>),
    /// They left all rooms, with an optional reason.
    Quit(Option<Text>),
    /// Their server went down.
    Down,
    /// They sent nothing for [`PRESENCE_TIMEOUT`], or did not confirm their presence after a change
    /// of servers.
    Silent,
}

/// An event of a view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// Something was said. These events come in the order of [`View::lines`].
    Said(Line),
    /// A person entered a room.
    Joined(Person, Room),
    /// A person is no longer in these rooms.
    Left(Person, Vec<Room>, LeaveReason),
    /// A person changed their name or their server.
    Became(Person, Person),
    /// Messages were lost: the id of the server that broadcast them, and their number.
    Missed(u32, u64),
}

/// The rooms of a person. The flag is whether their presence in the room is unconfirmed.
#[derive(Clone, Debug)]
struct Presence {
    rooms: BTreeMap<Room, bool>,
    last_heard: Time,
}

impl Presence {
    const fn is_silent(&self, now: Time) -> bool {
        self.last_heard.millis() + PRESENCE_TIMEOUT <= now.millis()
    }
}

/// The state while a server replays its history, at the start of a connection.
#[derive(Debug)]
struct Replay {
    /// The people known before.
    previous_people: BTreeMap<Person, Presence>,
    /// How often each program message, keyed by server and payload, is in the history already. The
    /// replay skips that many copies.
    known_texts: BTreeMap<(u32, Box<str>), usize>,
}

/// The rooms of a grid, their people and their history.
#[derive(Debug)]
pub struct View {
    people: BTreeMap<Person, Presence>,
    lines: VecDeque<Line>,
    bytes: usize,
    line_count: u64,
    /// The payloads of all people's lines in the history, for deduplication.
    texts: BTreeSet<Box<str>>,
    /// The time of the last message.
    latest: Option<Time>,
    replay: Option<Replay>,
    /// Whether a replay was ever completed.
    has_replayed: bool,
    confirm_until: Option<Time>,
    /// The time of the next check for silent people.
    check_at: Time,
    events: VecDeque<Event>,
}

impl Default for View {
    fn default() -> Self {
        Self {
            people: BTreeMap::new(),
            lines: VecDeque::new(),
            bytes: 0,
            line_count: 0,
            texts: BTreeSet::new(),
            latest: None,
            replay: None,
            has_replayed: false,
            confirm_until: None,
            check_at: Time::from_millis(0),
            events: VecDeque::new(),
        }
    }
}

impl View {
    /// Returns the next event. The end of the first replay discards all pending events, because
    /// that replay is the initial state.
    pub fn poll(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Returns the history, oldest line first.
    pub fn lines(&self) -> impl DoubleEndedIterator<Item = &Line> {
        self.lines.iter()
    }

    /// Returns the number of lines ever added to the history.
    pub(crate) const fn line_count(&self) -> u64 {
        self.line_count
    }

    /// Returns the number of lines in a room after the line with this number.
    #[must_use]
    pub fn unread(&self, room: &Room, after: u64) -> usize {
        let new = self.lines.iter().rev();
        let new = new.take_while(|line| line.number > after);
        new.filter(|line| line.room == *room).count()
    }

    /// Returns the people in a room, ordered by name.
    pub fn people<'a>(&'a self, room: &'a Room) -> impl Iterator<Item = &'a Person> {
        let there = self.people.iter();
        let there = there.filter(|(_, presence)| presence.rooms.contains_key(room));
        there.map(|(person, _)| person)
    }

    /// Returns the rooms that a person is in.
    pub fn rooms_of(&self, person: &Person) -> impl Iterator<Item = &Room> {
        self.people
            .get(person)
            .into_iter()
            .flat_map(|presence| presence.rooms.keys())
    }

    /// Returns all rooms with people in them, each with its number of people.
    #[must_use]
    pub fn rooms(&self) -> BTreeMap<&Room, usize> {
        let mut rooms = BTreeMap::new();
        for room in self.people.values().flat_map(|there| there.rooms.keys()) {
            *rooms.entry(room).or_default() += 1;
        }
        rooms
    }

    /// Returns the people called `name`, on any server.
    fn namesakes<'a>(&'a self, name: &'a Name) -> impl Iterator<Item = &'a Person> {
        let first = Person {
            name: name.clone(),
            server: 0,
        };
        let people = self.people.range(first..).map(|(person, _)| person);
        people.take_while(move |person| person.name == *name)
    }

    /// Returns whether people on more than one server have this name.
    #[must_use]
    pub fn is_shared(&self, name: &Name) -> bool {
        self.namesakes(name).nth(1).is_some()
    }

    /// Returns the name to show for a person: with their server if somebody else has the same name.
    #[must_use]
    pub fn display_name(&self, person: &Person) -> String {
        if self.namesakes(&person.name).any(|other| other != person) {
            person.full_name()
        } else {
            person.name.to_string()
        }
    }

    /// Returns the name to show for a line's sender. A program's name always includes its server.
    #[must_use]
    pub fn speaker_name(&self, line: &Line) -> String {
        let speaker = line.speaker();
        match line.name {
            Some(_) => self.display_name(&speaker),
            None => speaker.full_name(),
        }
    }

    /// Begins the replay of a server's history.
    pub fn begin_replay(&mut self) {
        self.abort_replay();
        let mut known_texts = BTreeMap::new();
        for line in self.lines.iter().filter(|line| line.name.is_none()) {
            *known_texts
                .entry((line.server, line.text.clone()))
                .or_default() += 1;
        }
        self.replay = Some(Replay {
            previous_people: core::mem::take(&mut self.people),
            known_texts,
        });
    }

    /// Discards an incomplete replay after the connection ended.
    pub(crate) fn abort_replay(&mut self) {
        if let Some(replay) = self.replay.take() {
            self.people = replay.previous_people;
        }
    }

    /// Keeps the people known before the replay, for a server without history.
    pub(crate) fn keep_people(&mut self) {
        if let Some(replay) = &self.replay {
            self.people = replay.previous_people.clone();
        }
    }

    /// Ends the replay. `alive` are the servers that are up.
    pub fn end_replay(&mut self, now: Time, alive: &[u32]) {
        let Some(replay) = self.replay.take() else {
            return;
        };
        let there = core::mem::replace(&mut self.people, replay.previous_people);
        for presence in self.people.values_mut() {
            presence
                .rooms
                .values_mut()
                .for_each(|unconfirmed| *unconfirmed = true);
        }
        // Confirm known people first, so that a new person is not mistaken for one of them.
        let (known, new): (Vec<_>, Vec<_>) = there
            .into_iter()
            .filter(|(person, presence)| !presence.is_silent(now) && alive.contains(&person.server))
            .partition(|(person, _)| self.people.contains_key(person));
        for (person, presence) in known.into_iter().chain(new) {
            for room in presence.rooms.into_keys() {
                self.join(presence.last_heard, person.clone(), room);
            }
        }
        self.confirm_until = Some(now.after(CONFIRM_TIMEOUT));
        self.check_at = now.after(CHECK_INTERVAL);
        if !self.has_replayed {
            self.has_replayed = true;
            self.events.clear();
        }
    }

    /// Makes a person's presence unconfirmed in all rooms, after the end of a replay.
    pub(crate) fn unconfirm(&mut self, person: &Person) {
        if let Some(presence) = self.people.get_mut(person) {
            presence
                .rooms
                .values_mut()
                .for_each(|unconfirmed| *unconfirmed = true);
        }
    }

    /// Handles the failure of a server.
    pub fn handle_down(&mut self, server: u32) {
        let gone = self.people.keys().filter(|person| person.server == server);
        for person in gone.cloned().collect::<Vec<_>>() {
            self.leave(&person, LeaveReason::Down);
        }
    }

    /// Reports that `count` messages from a server were missed, except during a replay.
    pub(crate) fn handle_gap(&mut self, server: u32, count: u64) {
        if self.replay.is_none() {
            self.events.push_back(Event::Missed(server, count));
        }
    }

    /// Handles a text that was delivered from `server` at `now`.
    pub fn handle_delivered(&mut self, now: Time, server: u32, text: &str) {
        let Some(Message { time, name, verb }) = Message::parse(text) else {
            return self.handle_program_text(now, server, text);
        };
        // The time of arrival is unknown for replayed messages.
        let last_heard = match self.replay {
            Some(_) => time.min(now),
            None => now,
        };
        self.latest = Some(last_heard);
        let person = Person { name, server };
        if let Some(presence) = self.people.get_mut(&person) {
            presence.last_heard = last_heard;
        }
        match verb {
            Verb::Tells(room, said) => {
                if self.texts.insert(text.into()) {
                    self.push_line(time, server, Some(person.name), room, said.as_str());
                }
            }
            Verb::Joins(room) => self.join(last_heard, person, room),
            Verb::Leaves(room, why) => {
                let Some(presence) = self.people.get_mut(&person) else {
                    return;
                };
                if presence.rooms.remove(&room).is_some() {
                    if presence.rooms.is_empty() {
                        self.people.remove(&person);
                    }
                    self.emit(Event::Left(person, [room].into(), LeaveReason::Left(why)));
                }
            }
            Verb::Becomes(name) => {
                let new = Person { name, server };
                if self.people.contains_key(&new) && new != person {
                    self.leave(&person, LeaveReason::Quit(None));
                } else if let Some(presence) = self.people.remove(&person) {
                    self.people.insert(new.clone(), presence);
                    self.emit(Event::Became(person, new));
                }
            }
            Verb::Quits(why) => self.leave(&person, LeaveReason::Quit(why)),
        }
    }

    /// Handles a text that a program broadcast.
    fn handle_program_text(&mut self, now: Time, server: u32, text: &str) {
        let fits = (0..=text.len().min(MAX_TEXT_LEN)).rev();
        let end = fits.into_iter().find(|&end| text.is_char_boundary(end));
        let text = &text[..end.unwrap_or(0)];
        let mut time = now;
        if let Some(replay) = &mut self.replay {
            time = self.latest.unwrap_or(now);
            if let Some(times) = replay.known_texts.get_mut(&(server, text.into()))
                && *times > 0
            {
                *times -= 1;
                return;
            }
        }
        self.push_line(time, server, None, Room::lobby(), text);
    }

    fn push_line(&mut self, time: Time, server: u32, name: Option<Name>, room: Room, text: &str) {
        self.line_count += 1;
        self.bytes += text.len();
        let line = Line {
            number: self.line_count,
            time,
            server,
            name,
            room,
            text: text.into(),
        };
        self.lines.push_back(line.clone());
        self.events.push_back(Event::Said(line));
        while self.lines.len() > MAX_LINES || self.bytes > MAX_BYTES {
            let Some(old) = self.lines.pop_front() else {
                break;
            };
            self.bytes -= old.text.len();
            if let (Some(name), Ok(text)) = (old.name, Text::new(&old.text)) {
                let time = old.time;
                let verb = Verb::Tells(old.room, text);
                let text = Message { time, name, verb }.to_string();
                self.texts.remove(text.as_str());
            }
        }
    }

    fn join(&mut self, last_heard: Time, person: Person, room: Room) {
        if !self.people.contains_key(&person) {
            // A person of this name with unconfirmed presence on another server has moved here.
            let is_unconfirmed =
                |presence: &Presence| presence.rooms.values().all(|unconfirmed| *unconfirmed);
            let mut others = self.people.iter();
            let before =
                others.find(|(other, there)| other.name == person.name && is_unconfirmed(there));
            let before = before.map(|(other, _)| other.clone());
            let presence = before
                .as_ref()
                .and_then(|before| self.people.remove(before));
            if presence.is_none() && self.people.len() >= MAX_PEOPLE {
                return;
            }
            let rooms = presence.map_or_else(BTreeMap::new, |presence| presence.rooms);
            self.people
                .insert(person.clone(), Presence { rooms, last_heard });
            if let Some(before) = before {
                self.emit(Event::Became(before, person.clone()));
            }
        }
        if let Some(presence) = self.people.get_mut(&person) {
            presence.last_heard = last_heard;
            let full = presence.rooms.len() >= MAX_ROOMS && !presence.rooms.contains_key(&room);
            if !full && presence.rooms.insert(room.clone(), false).is_none() {
                self.emit(Event::Joined(person, room));
            }
        }
    }

    fn leave(&mut self, person: &Person, why: LeaveReason) {
        if let Some(presence) = self.people.remove(person) {
            let rooms = presence.rooms.into_keys().collect();
            self.emit(Event::Left(person.clone(), rooms, why));
        }
    }

    /// Queues an event about people, unless it is replayed.
    fn emit(&mut self, event: Event) {
        if self.replay.is_none() {
            self.events.push_back(event);
        }
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout) next.
    #[must_use]
    pub(crate) fn next_timeout(&self) -> Option<Time> {
        let check = (!self.people.is_empty()).then_some(self.check_at);
        let due = [check, self.confirm_until].into_iter().flatten().min();
        due.filter(|_| self.replay.is_none())
    }

    /// Limits the timeouts after the clock was set back.
    pub(crate) fn limit_times(&mut self, now: Time) {
        self.check_at = self.check_at.min(now.after(CHECK_INTERVAL));
        let confirm_by = now.after(CONFIRM_TIMEOUT);
        self.confirm_until = self.confirm_until.map(|until| until.min(confirm_by));
    }

    /// Handles the timeouts that have expired: removes people who were silent for too long, or did
    /// not confirm their presence after a replay.
    pub fn handle_timeout(&mut self, now: Time) {
        if self.replay.is_some() {
            return;
        }
        if self.check_at <= now {
            self.check_at = now.after(CHECK_INTERVAL);
            for there in self.people.values_mut() {
                there.last_heard = there.last_heard.min(now);
            }
            let silent = self.people.iter().filter(|(_, there)| there.is_silent(now));
            for person in silent.map(|(person, _)| person.clone()).collect::<Vec<_>>() {
                self.leave(&person, LeaveReason::Silent);
            }
        }
        if self.confirm_until.is_some_and(|until| until <= now) {
            self.confirm_until = None;
            self.remove_unconfirmed();
        }
    }

    /// Returns whether people may still be listed on servers that they have left.
    pub(crate) const fn awaits_confirmation(&self) -> bool {
        self.replay.is_some() || self.confirm_until.is_some()
    }

    /// Removes people from the rooms in which they have not confirmed their presence.
    fn remove_unconfirmed(&mut self) {
        let is_unconfirmed =
            |there: &Presence| there.rooms.values().any(|unconfirmed| *unconfirmed);
        let all = self
            .people
            .iter()
            .filter(|(_, there)| is_unconfirmed(there));
        for person in all.map(|(person, _)| person.clone()).collect::<Vec<_>>() {
            let Some(presence) = self.people.get_mut(&person) else {
                continue;
            };
            if presence.rooms.values().all(|unconfirmed| *unconfirmed) {
                self.leave(&person, LeaveReason::Silent);
                continue;
            }
            let rooms = core::mem::take(&mut presence.rooms);
            let (gone, there): (BTreeMap<_, _>, _) = rooms.into_iter().partition(|room| room.1);
            presence.rooms = there;
            for room in gone.into_keys() {
                self.emit(Event::Left(
                    person.clone(),
                    [room].into(),
                    LeaveReason::Left(None),
                ));
            }
        }
    }
}
