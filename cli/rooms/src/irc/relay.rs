//! Relays events of the grid to IRC clients.

use crate::irc::Gateway;
use crate::irc::client::Client;
use crate::irc::line::{MAX_LINE, Tags, chunks};
use crate::{Event, LeaveReason, Line, Manner, Name, Person, Room, SessionEvent, Verb};
use alloc::borrow::ToOwned;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use crc::{CRC_32_ISCSI, Crc, Table};

/// The gateway's name as an IRC server.
pub(crate) const SERVER_NAME: &str = "irc.chatroom";

static CRC: Crc<u32, Table<1>> = Crc::<u32, Table<1>>::new(&CRC_32_ISCSI);

/// A person who uses another client of the grid, as shown to IRC clients.
#[derive(Debug)]
pub(crate) struct RemoteUser {
    pub(crate) nick: String,
    pub(crate) rooms: BTreeSet<Room>,
}

/// A message as IRC clients receive it.
#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) tags: Tags,
    pub(crate) line: String,
}

/// Returns the IRC prefix (`nick!user@host`) for a remote user's messages.
fn prefix(nick: &str, person: &Person) -> String {
    let Person { name, server } = person;
    format!("{nick}!{name}@server{server}.chatroom")
}

/// Returns a line's IRC `msgid`: the sender's timestamp and a checksum. A person's message has the
/// same id on every gateway. A program, which broadcasts bare text without a name or a timestamp,
/// may send the same payload twice, so the id of its message also depends on the line's number.
fn message_id(line: &Line) -> String {
    let Line { room, text, .. } = line;
    let whole = match &line.name {
        Some(name) => format!("{name} {room} {text}"),
        None => format!("{} {text}", line.number),
    };
    let checksum = CRC.checksum(whole.as_bytes());
    format!("{}-{checksum:08x}", line.time.millis())
}

impl Gateway {
    /// Returns the IRC prefix (`nick!user@host`) for a local client's messages.
    pub(crate) fn prefix(&self, client: &Client) -> String {
        let nick = client.display_nick();
        let (user, _) = client.names();
        format!("{nick}!{user}@{SERVER_NAME}")
    }

    pub(crate) fn client_by_nick(&self, nick: &str) -> Option<&Client> {
        let mut clients = self.clients.values();
        clients.find(|client| client.registered && client.display_nick().eq_ignore_ascii_case(nick))
    }

    /// Returns the nick for a person on the grid: their name, with their server if somebody else
    /// here has it too.
    fn nick_of(&self, person: &Person) -> String {
        let is_shared = self.client_by_nick(person.name.as_str()).is_some()
            || self.namesakes(&person.name).any(|other| other != person);
        if is_shared {
            person.full_name()
        } else {
            person.name.to_string()
        }
    }

    /// Returns the remote users called `name`.
    fn namesakes<'a>(&'a self, name: &'a Name) -> impl Iterator<Item = &'a Person> {
        let first = Person {
            name: name.clone(),
            server: 0,
        };
        let from = self.remote_users.range(first..).map(|(person, _)| person);
        from.take_while(move |person| person.name == *name)
    }

    /// Adds or removes the server suffix in the nicks of the remote users called `name`, after
    /// somebody took that name or gave it up.
    pub(crate) fn update_nicks(&mut self, name: &Name) {
        for person in self.namesakes(name).cloned().collect::<Vec<_>>() {
            let nick = self.nick_of(&person);
            let Some(remote) = self.remote_users.get_mut(&person) else {
                continue;
            };
            if remote.nick != nick {
                let line = format!(":{} NICK {nick}", prefix(&remote.nick, &person));
                remote.nick = nick;
                let rooms = remote.rooms.clone();
                self.send_to_rooms(rooms.iter(), &line);
            }
        }
    }

    /// Sends a line to each client that is in one of `rooms`.
    pub(crate) fn send_to_rooms<'a>(
        &mut self,
        rooms: impl Iterator<Item = &'a Room> + Clone,
        line: &str,
    ) {
        let tags = Tags {
            time: Some(self.time()),
            ..Tags::default()
        };
        for client in self.clients.values() {
            if rooms.clone().any(|room| client.rooms.contains(room)) {
                let tags = client.capabilities.tags(&tags);
                self.conns.write_line(client.conn, &tags, line);
            }
        }
    }

    /// Sends new events of the grid to the clients.
    pub(crate) fn relay(&mut self) {
        while let Some(event) = self.session.poll() {
            match event {
                SessionEvent::Rooms(Event::Said(line), own) => {
                    self.times.add(self.time(), &line);
                    self.relay_line(&line, own);
                }
                SessionEvent::Rooms(Event::Joined(person, room), _) => {
                    self.relay_join(person, room)
                }
                SessionEvent::Rooms(Event::Left(person, rooms, why), _) => {
                    self.relay_leave(&person, &rooms, &why)
                }
                SessionEvent::Rooms(Event::Became(from, to), _) => self.relay_nick(&from, to),
                SessionEvent::Rooms(Event::Missed(server, count), _) => {
                    let text = format!("{count} messages of server {server} are missing");
                    for slot in self.clients.keys().copied().collect::<Vec<_>>() {
                        self.notice(slot, &text);
                    }
                }
                SessionEvent::Refused(message, why) => {
                    let slot = self.client_by_nick(message.name.as_str());
                    let slot = slot.map(|client| client.conn.slot());
                    if let (Some(slot), Verb::Tells(room, _)) = (slot, message.verb) {
                        self.reply(slot, "404", &format!("{room} :{why}"));
                    }
                }
                SessionEvent::Ready => {
                    let now = self.time();
                    self.times.handle_replayed(now, self.session.view().lines());
                    self.show_everyone();
                    self.mark_gap();
                }
                SessionEvent::Unresponsive => self.disconnect_grid(),
            }
        }
    }

    /// Warns each channel if messages may be missing after a reconnection. IRC clients would show a
    /// notice to the nick in their status window, away from the conversation.
    fn mark_gap(&mut self) {
        let Some(since) = self.session.gap_since() else {
            return;
        };
        let rooms = self.clients.values().flat_map(|client| &client.rooms);
        let text = format!("Reconnected: messages since {since} may be missing");
        for room in rooms.cloned().collect::<BTreeSet<_>>() {
            let line = format!(":{SERVER_NAME} NOTICE {room} :{text}");
            self.send_to_rooms([room].iter(), &line);
        }
    }

    /// Shows everyone who is present, after the replay of the history.
    fn show_everyone(&mut self) {
        let view = self.session.view();
        let rooms: Vec<Room> = view.rooms().into_keys().cloned().collect();
        let mut there: BTreeMap<Room, Vec<Person>> = BTreeMap::new();
        for room in rooms {
            let people = view.people(&room).cloned().collect();
            there.insert(room, people);
        }
        for (room, people) in there {
            for person in people {
                self.relay_join(person, room.clone());
            }
        }
    }

    fn relay_join(&mut self, person: Person, room: Room) {
        if self.session.is_own(&person) {
            return self.remove_remote_user(&person);
        }
        let nick = self.nick_of(&person);
        let remote = RemoteUser {
            nick,
            rooms: BTreeSet::new(),
        };
        let is_new = !self.remote_users.contains_key(&person);
        let remote = self.remote_users.entry(person.clone()).or_insert(remote);
        let line = format!(":{} JOIN {room}", prefix(&remote.nick, &person));
        let enters = remote.rooms.insert(room.clone());
        if is_new {
            self.update_nicks(&person.name);
        }
        if enters {
            self.send_to_rooms([room].iter(), &line);
        }
    }

    /// Removes a shown person who is now a client of this gateway.
    fn remove_remote_user(&mut self, person: &Person) {
        if let Some(remote) = self.remote_users.remove(person) {
            let line = format!(
                ":{} QUIT :Reconnected through this gateway",
                prefix(&remote.nick, person)
            );
            self.send_to_rooms(remote.rooms.iter(), &line);
            self.update_nicks(&person.name);
        }
    }

    fn relay_leave(&mut self, person: &Person, rooms: &[Room], why: &LeaveReason) {
        let Some(remote) = self.remote_users.get_mut(person) else {
            return;
        };
        let prefix = prefix(&remote.nick, person);
        let because = match why {
            LeaveReason::Left(text) => {
                for room in rooms {
                    remote.rooms.remove(room);
                }
                let is_gone = remote.rooms.is_empty();
                let text = text.as_ref().map_or("", |text| text.as_str());
                for room in rooms {
                    let line = format!(":{prefix} PART {room} :{text}");
                    self.send_to_rooms([room].into_iter(), &line);
                }
                if is_gone {
                    self.remote_users.remove(person);
                    self.update_nicks(&person.name);
                }
                return;
            }
            LeaveReason::Quit(text) => {
                let text = text.as_ref().map_or("", |text| text.as_str());
                format!("Quit: {text}")
            }
            LeaveReason::Down => format!("Server {} went down", person.server),
            LeaveReason::Silent => "Timed out".to_owned(),
        };
        if let Some(remote) = self.remote_users.remove(person) {
            let line = format!(":{prefix} QUIT :{because}");
            self.send_to_rooms(remote.rooms.iter(), &line);
            self.update_nicks(&person.name);
        }
    }

    fn relay_nick(&mut self, from: &Person, to: Person) {
        if self.session.is_own(&to) {
            return self.remove_remote_user(from);
        }
        let Some(mut remote) = self.remote_users.remove(from) else {
            // The person was a client of this gateway until now.
            let rooms: Vec<Room> = self.session.view().rooms_of(&to).cloned().collect();
            return rooms
                .into_iter()
                .for_each(|room| self.relay_join(to.clone(), room));
        };
        let nick = self.nick_of(&to);
        if nick != remote.nick {
            let line = format!(":{} NICK {nick}", prefix(&remote.nick, from));
            self.send_to_rooms(remote.rooms.iter(), &line);
        }
        remote.nick = nick;
        let names = [from.name.clone(), to.name.clone()];
        self.remote_users.insert(to, remote);
        names.iter().for_each(|name| self.update_nicks(name));
    }

    /// Frees a nick for a local client. A remote user of that name on the gateway's own server is
    /// taken to be the same person, and is removed. Those on other servers get a server suffix.
    pub(crate) fn release_nick(&mut self, name: &Name) {
        let server = self.session.server();
        let same = self
            .namesakes(name)
            .find(|person| server == Some(person.server))
            .cloned();
        if let Some(same) = same {
            self.remove_remote_user(&same);
        }
        self.update_nicks(name);
    }

    fn relay_line(&mut self, line: &Line, own: bool) {
        let messages = self.messages(line);
        for client in self.clients.values() {
            let by_itself = own && line.name == client.nick;
            if !client.rooms.contains(&line.room)
                || (by_itself && !client.capabilities.echo_message)
            {
                continue;
            }
            for Message { tags, line } in &messages {
                let tags = client.capabilities.tags(tags);
                self.conns.write_line(client.conn, &tags, line);
            }
        }
    }

    /// Formats a line of the history as one message, or as several if it is long.
    pub(crate) fn messages(&self, line: &Line) -> Vec<Message> {
        let speaker = line.speaker();
        let client = self.client_by_nick(speaker.name.as_str());
        let source = match client.filter(|_| self.session.is_own(&speaker)) {
            _ if line.name.is_none() => prefix(&speaker.full_name(), &speaker),
            Some(client) => self.prefix(client),
            None => prefix(&self.nick_of(&speaker), &speaker),
        };
        let (manner, text) = line.manner();
        let (command, begin, end) = match manner {
            Manner::Speech => ("PRIVMSG", "", ""),
            Manner::Action => ("PRIVMSG", "\x01ACTION ", "\x01"),
            Manner::Notice => ("NOTICE", "", ""),
        };
        let head = format!(":{source} {command} {} :{begin}", line.room);
        // Only texts of programs contain control characters.
        let text = text.replace(char::is_control, "\u{fffd}");
        let first = self.times.of(line);
        let id = message_id(line);
        let texts = chunks(&text, MAX_LINE - 2 - head.len() - end.len());
        let messages = (0..).zip(texts).map(|(index, text)| Message {
            tags: Tags {
                time: Some(first.after(index)),
                id: Some(match index {
                    0 => id.clone(),
                    _ => format!("{id}.{index}"),
                }),
                batch: None,
            },
            line: format!("{head}{text}{end}"),
        });
        messages.collect()
    }
}
