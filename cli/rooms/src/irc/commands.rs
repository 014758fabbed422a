//! Handles the commands of IRC clients. A `slot` is the index of a client's connection.

use crate::irc::gateway::Gateway;
use crate::irc::line::{Line, plain};
use crate::irc::registration::{features, version};
use crate::irc::relay::SERVER_NAME;
use crate::{MAX_ROOMS, Room, Text, Verb};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::{Rights, Role};

/// The number of past messages for a client that enters a room, has `server-time`, and cannot
/// request history.
const LATEST: usize = 20;

impl Gateway {
    /// Sends a line with the gateway as its source.
    pub(crate) fn send_line(&mut self, slot: usize, line: &str) {
        if let Some(client) = self.clients.get(&slot) {
            let line = format!(":{SERVER_NAME} {line}");
            self.conns.write_line(client.conn, "", &line);
        }
    }

    /// Sends a numeric reply. `rest` follows the client's nick.
    pub(crate) fn reply(&mut self, slot: usize, number: &str, rest: &str) {
        if let Some(client) = self.clients.get(&slot) {
            let line = format!("{number} {} {rest}", client.display_nick());
            self.send_line(slot, &line);
        }
    }

    pub(crate) fn notice(&mut self, slot: usize, text: &str) {
        if let Some(client) = self.clients.get(&slot) {
            let line = format!("NOTICE {} :{text}", client.display_nick());
            self.send_line(slot, &line);
        }
    }

    pub(crate) fn reply_missing_parameters(&mut self, slot: usize, command: &str) {
        self.reply(slot, "461", &format!("{command} :Not enough parameters"));
    }

    /// Handles one line from a client.
    pub(crate) fn command(&mut self, slot: usize, line: &str) {
        let Some(line) = Line::parse(line) else {
            return;
        };
        let Some(client) = self.clients.get(&slot) else {
            return;
        };
        let signed_in = client.registered;
        // Even joining a room broadcasts a message, so every command needs write permission.
        let command = line.command.as_bytes();
        let refusal = |rights: Rights| rights.refusal(Role::Speak, command);
        if let Some(reason) = client.rights.and_then(refusal) {
            return self.quit(slot, &reason);
        }
        match line.command.as_str() {
            "CAP" => self.cap(slot, &line),
            "NICK" => self.nick(slot, &line),
            "USER" | "PASS" if signed_in => self.reply(slot, "462", ":You are already registered"),
            "USER" => self.user(slot, &line),
            // No password is required, and a `PONG` needs no reply.
            "PASS" | "PONG" => {}
            "PING" => match line.get(0) {
                Some(token) => self.send_line(slot, &format!("PONG {SERVER_NAME} :{token}")),
                None => self.reply_missing_parameters(slot, "PING"),
            },
            "QUIT" => {
                let why = line.get(0).map_or(String::new(), plain);
                let why = why.replace(char::is_control, "");
                self.quit(slot, format!("Quit: {why}").trim_end());
            }
            _ if !signed_in => {
                self.reply(slot, "451", ":You have not registered: send NICK and USER")
            }
            "JOIN" => self.join(slot, &line),
            "PART" => self.part(slot, &line),
            "PRIVMSG" | "NOTICE" => self.message(slot, &line),
            // Tags without text, such as typing notifications.
            "TAGMSG" => {}
            "NAMES" => self.names(slot, &line),
            "WHO" => self.who(slot, &line),
            "WHOIS" => self.whois(slot, &line),
            "LIST" => self.list(slot, &line),
            "MODE" => self.mode(slot, &line),
            "TOPIC" | "KICK" if line.get(0).is_some_and(|room| !self.is_room(room)) => {
                let room = line.get(0).unwrap_or("*");
                self.reply(slot, "403", &format!("{room} :No such room"));
            }
            "TOPIC" | "KICK" | "INVITE" if line.get(1).is_some() => {
                let room = line.get(0).unwrap_or("*");
                self.reply(
                    slot,
                    "482",
                    &format!("{room} :Rooms have no operators and no topics"),
                );
            }
            "TOPIC" => match line.get(0) {
                Some(room) => self.reply(slot, "331", &format!("{room} :Rooms have no topics")),
                None => self.reply_missing_parameters(slot, "TOPIC"),
            },
            "CHATHISTORY" => self.chathistory(slot, &line.parameters),
            "LUSERS" => self.lusers(slot),
            "MOTD" => self.reply(slot, "422", ":There is no message of the day"),
            "VERSION" => {
                let version = format!("chatroom-{} {SERVER_NAME} :", version());
                self.reply(slot, "351", &version);
                self.reply(slot, "005", &features());
            }
            "TIME" => {
                let time = self.time();
                self.reply(slot, "391", &format!("{SERVER_NAME} :{time}"));
            }
            "USERHOST" | "ISON" => self.is_on(slot, &line),
            "AWAY" => self.away(slot, &line),
            "INFO" => {
                let about = format!(
                    ":chatroom {}: the rooms of a grid, for IRC clients",
                    version()
                );
                self.reply(slot, "371", &about);
                self.reply(slot, "374", ":End of info");
            }
            "WHOWAS" => match line.get(0).and_then(|nick| nick.split(' ').next()) {
                Some(nick) => {
                    self.reply(slot, "406", &format!("{nick} :There was no such nick"));
                    self.reply(slot, "369", &format!("{nick} :End of whowas"));
                }
                None => self.reply(slot, "431", ":No nick given"),
            },
            command => {
                let command: String = command
                    .chars()
                    .filter(|c| !c.is_control())
                    .take(32)
                    .collect();
                self.reply(slot, "421", &format!("{command} :Unknown command"));
            }
        }
    }

    /// Parses the list of rooms of `JOIN` and `PART`. Reports invalid names to the client.
    fn rooms(&mut self, slot: usize, list: &str) -> Vec<Room> {
        let mut rooms = Vec::new();
        for name in list
            .split(',')
            .filter(|name| !name.is_empty())
            .take(MAX_ROOMS)
        {
            match Room::new(&name.to_ascii_lowercase()) {
                Ok(room) => rooms.push(room),
                Err(why) => {
                    let name = name.split(' ').next().unwrap_or_default();
                    self.reply(slot, "403", &format!("{name} :{why}"));
                }
            }
        }
        rooms
    }

    fn join(&mut self, slot: usize, line: &Line<'_>) {
        let list = match line.get(0) {
            None => return self.reply_missing_parameters(slot, "JOIN"),
            // `JOIN 0` leaves all rooms.
            Some("0") => {
                let rooms = self.clients.get(&slot).map(|client| client.rooms.clone());
                for room in rooms.into_iter().flatten() {
                    self.leave(slot, &room, None);
                }
                return;
            }
            Some(list) => list,
        };
        for room in self.rooms(slot, list) {
            let Some(client) = self.clients.get_mut(&slot) else {
                return;
            };
            if client.rooms.contains(&room) {
                continue;
            }
            if client.rooms.len() >= MAX_ROOMS {
                let full =
                    format!("{room} :You have joined too many rooms, the limit is {MAX_ROOMS}");
                self.reply(slot, "405", &full);
                continue;
            }
            client.rooms.insert(room.clone());
            let nick = client.nick.clone();
            let capabilities = client.capabilities;
            if let Some(nick) = nick {
                // On an error, the session announces the room later.
                let _ = self
                    .session
                    .perform(self.time(), &nick, Verb::Joins(room.clone()));
            }
            if let Some(client) = self.clients.get(&slot) {
                let line = format!(":{} JOIN {room}", self.prefix(client));
                self.send_to_rooms([&room].into_iter(), &line);
            }
            self.names_of(slot, &room);
            if capabilities.server_time && !capabilities.chathistory {
                self.send_latest(slot, &room, LATEST);
            }
        }
    }

    fn part(&mut self, slot: usize, line: &Line<'_>) {
        let Some(list) = line.get(0) else {
            return self.reply_missing_parameters(slot, "PART");
        };
        let why = Text::typed(&plain(line.get(1).unwrap_or_default()));
        for room in self.rooms(slot, list) {
            let client = self.clients.get(&slot);
            if client.is_some_and(|client| client.rooms.contains(&room)) {
                self.leave(slot, &room, why.first().cloned());
            } else if self.is_room(room.as_str()) {
                self.reply(slot, "442", &format!("{room} :You are not in that room"));
            } else {
                self.reply(slot, "403", &format!("{room} :No such room"));
            }
        }
    }

    fn leave(&mut self, slot: usize, room: &Room, why: Option<Text>) {
        let Some(client) = self.clients.get(&slot) else {
            return;
        };
        let text = why.as_ref().map_or("", Text::as_str);
        let line = format!(":{} PART {room} :{text}", self.prefix(client));
        let nick = client.nick.clone();
        self.send_to_rooms([room].into_iter(), &line);
        if let Some(nick) = nick {
            // The client leaves even if the message cannot be queued.
            let _ = self
                .session
                .perform(self.time(), &nick, Verb::Leaves(room.clone(), why));
        }
        if let Some(client) = self.clients.get_mut(&slot) {
            client.rooms.remove(room);
        }
    }

    fn mode(&mut self, slot: usize, line: &Line<'_>) {
        let Some(target) = line.get(0) else {
            return self.reply_missing_parameters(slot, "MODE");
        };
        let target = target.split(' ').next().unwrap_or_default();
        let own = self.clients.get(&slot).map(|client| client.display_nick());
        let is_own = own.is_some_and(|own| own.eq_ignore_ascii_case(target));
        match (Room::new(&target.to_ascii_lowercase()), line.get(1)) {
            (Ok(room), _) if !self.is_room(target) => {
                self.reply(slot, "403", &format!("{room} :No such room"));
            }
            (Ok(room), None) => self.reply(slot, "324", &format!("{room} +n")),
            (Ok(room), Some("b" | "+b")) if line.get(2).is_none() => {
                self.reply(slot, "368", &format!("{room} :End of the list of bans"));
            }
            (Ok(room), Some(_)) => {
                self.reply(slot, "482", &format!("{room} :Rooms have no operators"));
            }
            (Err(_), None) if is_own => self.reply(slot, "221", "+"),
            (Err(_), Some(_)) if is_own => self.reply(slot, "501", ":Users have no modes"),
            (Err(_), _) if self.has_user(target) => {
                self.reply(slot, "502", ":You can only query your own modes");
            }
            (Err(_), _) => self.reply(slot, "401", &format!("{target} :No such nick")),
        }
    }
}
