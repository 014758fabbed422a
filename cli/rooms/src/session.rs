//! A client of a grid for one or more people. It delivers each of their messages once, even if
//! connections fail, and receives what others do.

use crate::continuity::{Continuity, Entry};
use crate::failure_detector::FailureDetector;
use crate::{Event, Message, Name, Person, Room, Time, Verb, View};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

/// Once this many messages wait for delivery, `Session::perform` refuses further ones.
pub const MAX_UNDELIVERED: usize = 1000;
/// The number of past lines to request from a server.
const REPLAYED_LINES: usize = 10_000;
/// Milliseconds after a person's last message until the client announces their rooms again.
const ANNOUNCE_INTERVAL: u64 = 10 * 60 * 1000;
/// Milliseconds from learning that a server came up until the client announces its people's rooms
/// again. Several servers often start together.
const ANNOUNCE_DELAY: u64 = 500;

/// How long a delivered message is kept for resending in case its server dies, in milliseconds.
const KEEP_DELIVERED: u64 = 1000;

/// Too many messages wait for delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Full;

impl fmt::Display for Full {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{MAX_UNDELIVERED} messages already wait for a server")
    }
}

impl core::error::Error for Full {}

/// An event of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionEvent {
    /// An event in the rooms, and whether it concerns one of the session's own people.
    Rooms(Event, bool),
    /// The server refused a message, for this reason.
    Refused(Message, String),
    /// The server has replayed its history, and the waiting messages were sent.
    /// [`Session::gap_since`] now says whether messages may be missing.
    Ready,
    /// The server does not answer. Close the connection and open another one.
    Unresponsive,
}

/// The state of the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Disconnected,
    Replaying,
    Live,
}

/// A local user: a person on whose behalf this session sends messages.
#[derive(Debug)]
struct OwnPerson {
    rooms: BTreeSet<Room>,
    sent: Time,
}

/// A sans-I/O chat client for one or more local users, called the session's own people.
///
/// The caller reports when a connection opens and ends, passes each line from the server, sends the
/// bytes in [`output`](Self::output), and polls for events.
#[derive(Debug)]
pub struct Session {
    view: View,
    own: BTreeMap<Name, OwnPerson>,
    /// Messages that were sent or will be sent, but have not been delivered.
    undelivered: VecDeque<Message>,
    /// Recently delivered `Tells` messages, with their times of delivery. If the server dies, its
    /// peers may not have received them, so they are resent over the next connection. At most
    /// [`MAX_UNDELIVERED`].
    delivered: VecDeque<(Time, Message)>,
    state: State,
    output: Vec<u8>,
    /// The timestamp of the last message that this session created.
    last: Time,
    /// The number of joins that successive connections have dated before a waiting message. Later
    /// ones are dated earlier still, because gap detection relies on joins never being repeated.
    backdated_joins: u64,
    announce_at: Option<Time>,
    failure_detector: FailureDetector,
    /// Whether the server has confirmed `codes`. An error before that concerns no message.
    has_error_codes: bool,
    /// The server of the connection, once it is known.
    server: Option<u32>,
    /// The previous server, until it is reported down or up, or the time for confirming presence is
    /// over. Its people may still be listed.
    previous_server: Option<u32>,
    continuity: Continuity,
    /// The time of the last line on a connection whose replay was completed.
    live_at: Option<Time>,
    gap_since: Option<Time>,
    events: VecDeque<SessionEvent>,
}

impl Default for Session {
    fn default() -> Self {
        Self {
            view: View::default(),
            own: BTreeMap::new(),
            undelivered: VecDeque::new(),
            delivered: VecDeque::new(),
            state: State::Disconnected,
            output: Vec::new(),
            last: Time::from_millis(0),
            backdated_joins: 0,
            announce_at: None,
            failure_detector: FailureDetector::default(),
            has_error_codes: false,
            server: None,
            previous_server: None,
            continuity: Continuity::default(),
            live_at: None,
            gap_since: None,
            events: VecDeque::new(),
        }
    }
}

impl Session {
    /// Returns the rooms, their people and their history.
    #[must_use]
    pub const fn view(&self) -> &View {
        &self.view
    }

    /// Returns the bytes to send to the server. The caller removes what it has sent.
    pub const fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    /// Returns the next event.
    pub fn poll(&mut self) -> Option<SessionEvent> {
        self.events.pop_front()
    }

    /// Returns whether there is a connection whose server has replayed its history.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.state == State::Live
    }

    /// Returns the time since which messages may be missing, if the latest completed replay did not
    /// cover the whole disconnection before it. That happens if the server has restarted, or has
    /// dropped that part of its history. Check it on each [`SessionEvent::Ready`].
    #[must_use]
    pub const fn gap_since(&self) -> Option<Time> {
        self.gap_since
    }

    /// Returns the number of messages that have not been delivered.
    #[must_use]
    pub fn undelivered(&self) -> usize {
        self.undelivered.len()
    }

    /// Returns the id of the server that broadcasts this session's messages. It is known once one
    /// of them was delivered over the latest connection.
    #[must_use]
    pub const fn server(&self) -> Option<u32> {
        self.server
    }

    /// Returns whether a person belongs to this session, on the current server or the previous one.
    /// Those who have left belong to it until their last message is delivered.
    #[must_use]
    pub fn is_own(&self, person: &Person) -> bool {
        let server = Some(person.server);
        let mut waiting = self.undelivered.iter();
        (server == self.server || server == self.previous_server)
            && (self.own.contains_key(&person.name)
                || waiting.any(|message| message.name == person.name))
    }

    /// Handles a new connection to a server.
    pub fn handle_connected(&mut self, now: Time) {
        self.state = State::Replaying;
        self.failure_detector.handle_connected(now);
        self.previous_server = self.server.take().or(self.previous_server);
        self.has_error_codes = false;
        // A server with `--order total` may reject `watch COUNT`, so a plain `watch` follows.
        self.output = format!("watch {REPLAYED_LINES}\nwatch\nalive\ncodes\n").into_bytes();
        self.view.begin_replay();
        self.continuity.begin_replay();
    }

    /// Handles the end of the connection.
    pub fn handle_disconnected(&mut self) {
        if self.state == State::Live {
            self.forget_delivered(self.failure_detector.last);
        }
        self.state = State::Disconnected;
        self.output.clear();
        self.view.abort_replay();
    }

    /// Performs an action of one of the session's own people. The message is sent again over each
    /// new connection until it is delivered.
    ///
    /// # Errors
    /// [`Full`] if [`MAX_UNDELIVERED`] messages wait. The session still updates its people and
    /// their rooms.
    pub fn perform(&mut self, now: Time, name: &Name, verb: Verb) -> Result<(), Full> {
        match &verb {
            Verb::Joins(room) => {
                let own = self.own.entry(name.clone()).or_insert_with(|| OwnPerson {
                    rooms: BTreeSet::new(),
                    sent: now,
                });
                own.rooms.insert(room.clone());
            }
            Verb::Leaves(room, _) => {
                let own = self.own.get_mut(name);
                own.map(|own| own.rooms.remove(room));
            }
            Verb::Becomes(new) => {
                if let Some(own) = self.own.remove(name) {
                    self.own.insert(new.clone(), own);
                }
            }
            Verb::Quits(_) => drop(self.own.remove(name)),
            Verb::Tells(..) => {}
        }
        if self.undelivered.len() >= MAX_UNDELIVERED {
            return Err(Full);
        }
        let message = self.message(now, name.clone(), verb);
        if self.state == State::Live {
            self.send(&message);
        }
        // A new connection announces all rooms anyway.
        if self.state == State::Live || !matches!(message.verb, Verb::Joins(_)) {
            self.undelivered.push_back(message);
        }
        Ok(())
    }

    /// Forgets one of the session's own people who is in no room. Somebody else may then use the
    /// name.
    pub fn forget(&mut self, name: &Name) {
        if self.own.get(name).is_some_and(|own| own.rooms.is_empty()) {
            self.own.remove(name);
        }
    }

    /// Creates a message with a unique time.
    fn message(&mut self, now: Time, name: Name, verb: Verb) -> Message {
        self.last = now.max(self.last.after(1));
        let time = self.last;
        Message { time, name, verb }
    }

    fn send(&mut self, message: &Message) {
        let line = format!("broadcast {message}\n");
        self.output.extend_from_slice(line.as_bytes());
        if let Some(own) = self.own.get_mut(&message.name) {
            own.sent = message.time;
        }
    }

    /// Handles one line from the server, without its newline.
    pub fn handle_line(&mut self, now: Time, line: &str) {
        // The rest of an unresponsive server's lines may be history. The next server replays it.
        if self.state == State::Disconnected {
            return;
        }
        self.failure_detector
            .handle_line(now, self.state == State::Replaying);
        if self.state == State::Live {
            self.live_at = Some(now);
        }
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        let (first, text) = rest.split_once(' ').unwrap_or((rest, ""));
        match (word, first.parse()) {
            ("delivered", Ok(server)) => {
                let own = self.confirm_delivery(now, text);
                if own {
                    self.server = Some(server);
                }
                let line_count = self.view.line_count();
                self.view.handle_delivered(now, server, text);
                let is_shown = self.view.line_count() > line_count;
                if let Some(entry) = Entry::delivered(server, text, is_shown) {
                    self.continuity.push(entry);
                }
                return self.forward_events(own);
            }
            ("down", Ok(server)) => {
                self.view.handle_down(server);
                self.forward_events(false);
                // During a replay, this is a past failure, and the view may still list that
                // server's people.
                if self.state == State::Live {
                    self.previous_server = self
                        .previous_server
                        .filter(|previous_server| *previous_server != server);
                }
            }
            ("up", Ok(server)) if self.state == State::Live => {
                self.previous_server = self
                    .previous_server
                    .filter(|previous_server| *previous_server != server);
                self.announce_at.get_or_insert(now.after(ANNOUNCE_DELAY));
            }
            ("up", Ok(_)) => self.continuity.push(Entry::Up),
            ("gap", Ok(server)) => {
                self.continuity.push(Entry::Gap);
                self.view.handle_gap(server, text.parse().unwrap_or(0));
            }
            ("alive", _) if self.state == State::Replaying => {
                let alive: Vec<u32> = rest.split(',').filter_map(|id| id.parse().ok()).collect();
                self.view.end_replay(now, &alive);
                let is_continuous = self.continuity.end_replay();
                self.gap_since = self.live_at.replace(now).filter(|_| !is_continuous);
                self.unconfirm_own();
                self.forward_events(false);
                self.go_live(now);
            }
            ("codes", _) => self.has_error_codes = true,
            // The server keeps no lines to replay, or closes the connection.
            ("error", _) if self.state == State::Replaying => self.view.keep_people(),
            ("error", _) if self.has_error_codes => self.handle_error(first, text),
            _ => {}
        }
        self.forward_events(false);
    }

    /// Removes a delivered message from the waiting messages. Returns whether it was one of them.
    fn confirm_delivery(&mut self, now: Time, text: &str) -> bool {
        if self.undelivered.is_empty() {
            return false;
        }
        let Some(message) = Message::parse(text) else {
            return false;
        };
        let index = self
            .undelivered
            .iter()
            .position(|undelivered| *undelivered == message);
        if index
            .and_then(|index| self.undelivered.remove(index))
            .is_none()
        {
            return false;
        }
        if matches!(message.verb, Verb::Tells(..)) {
            self.delivered.push_back((now, message));
            if self.delivered.len() > MAX_UNDELIVERED {
                self.delivered.pop_front();
            }
        }
        if self.state == State::Live {
            self.forget_delivered(now);
        }
        true
    }

    /// Forgets the messages that were delivered so long before `now` that all servers are assumed
    /// to have them, and those from before the clock was set back.
    fn forget_delivered(&mut self, now: Time) {
        while let Some((at, _)) = self.delivered.front()
            && (at.after(KEEP_DELIVERED) <= now || *at > now)
        {
            self.delivered.pop_front();
        }
    }

    /// Marks the local users' presence on their former server as unconfirmed, so that their next
    /// join moves them to the new server. The new server may not have noticed the failure yet, in
    /// which case its history still shows them on the former one.
    fn unconfirm_own(&mut self) {
        for server in [self.server, self.previous_server].into_iter().flatten() {
            for name in self.own.keys().cloned() {
                self.view.unconfirm(&Person { name, server });
            }
        }
    }

    /// Handles the end of the replay: announces who is present, and sends the waiting messages.
    fn go_live(&mut self, now: Time) {
        self.state = State::Live;
        let delivered = core::mem::take(&mut self.delivered).into_iter();
        let waited = core::mem::take(&mut self.undelivered);
        let waited = delivered.map(|(_, message)| message).chain(waited);
        let (said, moves): (VecDeque<_>, VecDeque<_>) = waited
            .filter(|message| !matches!(message.verb, Verb::Joins(_)))
            .partition(|message| match message.verb {
                Verb::Tells(..) => true,
                // A quit follows the user's last messages, unless the name is in use again.
                Verb::Quits(_) => !self.own.contains_key(&message.name),
                Verb::Joins(_) | Verb::Leaves(..) | Verb::Becomes(_) => false,
            });
        moves.iter().for_each(|message| self.send(message));
        self.undelivered = moves;
        let first = said.front().map(|message| {
            Time::from_millis(message.time.millis().saturating_sub(self.backdated_joins))
        });
        let joins = self.joins(now, first, |_| true);
        self.backdated_joins = first.map_or(0, |_| self.backdated_joins + joins.len() as u64);
        self.announce(joins);
        said.iter().for_each(|message| self.send(message));
        self.undelivered.extend(said);
        self.events.push_back(SessionEvent::Ready);
    }

    /// Returns a join message for each room of the local users that `who` selects. The joins are
    /// dated before `first`, which is no later than the oldest undelivered message, so that nobody
    /// speaks before joining.
    fn joins(
        &mut self,
        now: Time,
        first: Option<Time>,
        who: impl Fn(&OwnPerson) -> bool,
    ) -> Vec<Message> {
        let own = self.own.iter().filter(|(_, own)| who(own));
        let rooms = own.flat_map(|(name, own)| own.rooms.iter().map(|room| (name.clone(), room)));
        let joins: Vec<_> = rooms.map(|(name, room)| (name, room.clone())).collect();
        let count = joins.len() as u64;
        let joins = (0..count).zip(joins).map(|(index, (name, room))| {
            let mut message = self.message(now, name, Verb::Joins(room));
            if let Some(first) = first {
                let before = first.millis().saturating_sub(count - index);
                message.time = message.time.min(Time::from_millis(before));
            }
            message
        });
        joins.collect()
    }

    fn announce(&mut self, joins: Vec<Message>) {
        joins.iter().for_each(|message| self.send(message));
        self.undelivered.extend(joins);
    }

    /// Handles an error from the server: it refused a broadcast, or the connection, which it then
    /// closes.
    fn handle_error(&mut self, code: &str, reason: &str) {
        // The message may still be delivered, or is sent again over the next connection.
        if matches!(code, "unavailable" | "uncertain") {
            return;
        }
        // Messages are delivered or refused in the order in which they were sent.
        if let Some(message) = self.undelivered.pop_front() {
            self.events
                .push_back(SessionEvent::Refused(message, reason.to_string()));
        }
    }

    /// Forwards the events of the view. `said` is whether an [`Event::Said`] is from the session's
    /// own people.
    fn forward_events(&mut self, said: bool) {
        while let Some(event) = self.view.poll() {
            let own = match &event {
                Event::Said(_) => said,
                Event::Joined(person, _) | Event::Left(person, ..) | Event::Became(_, person) => {
                    self.is_own(person)
                }
                Event::Missed(..) => false,
            };
            if self.removes_own(&event) {
                let at = self.failure_detector.last.after(ANNOUNCE_DELAY);
                self.announce_at.get_or_insert(at);
            }
            self.events.push_back(SessionEvent::Rooms(event, own));
        }
    }

    /// Returns whether an event removes one of the session's own people from a room that they are
    /// still in. Another client can cause that, if it uses the same name on the same server.
    fn removes_own(&self, event: &Event) -> bool {
        let (person, left) = match event {
            Event::Left(person, rooms, _) => (person, Some(rooms)),
            Event::Became(person, new) if person.name != new.name => (person, None),
            Event::Said(_) | Event::Joined(..) | Event::Became(..) | Event::Missed(..) => {
                return false;
            }
        };
        let own = self.own.get(&person.name);
        let own = own.filter(|_| self.server == Some(person.server));
        own.is_some_and(|own| match left {
            Some(left) => left.iter().any(|room| own.rooms.contains(room)),
            None => !own.rooms.is_empty(),
        })
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout) next.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Time> {
        let sent = self.own.values().filter(|own| !own.rooms.is_empty());
        let reminder = sent.map(|own| own.sent.after(ANNOUNCE_INTERVAL)).min();
        let answer = self.failure_detector.next_timeout();
        let due = match self.state {
            State::Disconnected => [None; 3],
            State::Replaying => [Some(answer), None, None],
            State::Live => [Some(answer), self.announce_at, reminder],
        };
        let view = self.view.next_timeout();
        let view = view.filter(|_| self.state == State::Live);
        due.into_iter().flatten().chain(view).min()
    }

    /// Clamps stored times to `now` in case the clock was set back. Otherwise no timeout would fire
    /// until the clock had caught up.
    fn limit_times(&mut self, now: Time) {
        self.failure_detector.limit_times(now);
        let announce_by = now.after(ANNOUNCE_DELAY);
        self.announce_at = self.announce_at.map(|at| at.min(announce_by));
        for own in self.own.values_mut() {
            own.sent = own.sent.min(now);
        }
        self.view.limit_times(now);
    }

    /// Handles the timeouts that have expired. Call it at least every two seconds while there is a
    /// connection, because the clock may be set back.
    pub fn handle_timeout(&mut self, now: Time) {
        self.limit_times(now);
        if self.state != State::Disconnected && self.failure_detector.has_died(now) {
            self.handle_disconnected();
            self.events.push_back(SessionEvent::Unresponsive);
        }
        // While disconnected, as after a suspend, the client can't tell whether others are silent.
        if self.state != State::Live {
            return;
        }
        self.view.handle_timeout(now);
        self.forward_events(false);
        if self.failure_detector.should_probe(now) {
            self.output.extend_from_slice(b"alive\n");
        }
        let all = self.announce_at.is_some_and(|at| at <= now);
        if all {
            self.announce_at = None;
        }
        let joins = self.joins(now, None, |own| {
            all || own.sent.after(ANNOUNCE_INTERVAL) <= now
        });
        self.announce(joins);
        // From now on, a user of the same name on the previous server is a different person.
        if self.server.is_some() && !self.view.awaits_confirmation() {
            self.previous_server = None;
        }
    }
}
