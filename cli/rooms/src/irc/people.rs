//! Answers the queries of IRC clients about people and rooms.

use crate::Room;
use crate::irc::client::Client;
use crate::irc::gateway::Gateway;
use crate::irc::line::{Line, matches, plain};
use crate::irc::relay::SERVER_NAME;
use alloc::borrow::ToOwned;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

/// The number of nicks per line of `NAMES`. This many fit, even with their servers' ids.
const NAMES: usize = 12;

/// A person, as described by `WHO` and `WHOIS`.
struct Identity {
    nick: String,
    user: String,
    host: String,
    real: String,
    away: Option<String>,
}

impl Gateway {
    pub(crate) fn lusers(&mut self, slot: usize) {
        let own = self
            .clients
            .values()
            .filter(|client| client.registered)
            .count();
        let all = own + self.remote_users.len();
        self.reply(
            slot,
            "251",
            &format!(":There are {all} users and 0 invisible on 1 servers"),
        );
        let rooms = self.session.view().rooms().len();
        self.reply(slot, "254", &format!("{rooms} :channels formed"));
        self.reply(slot, "255", &format!(":I have {own} clients and 1 servers"));
        self.reply(
            slot,
            "265",
            &format!("{own} {own} :Current local users {own}, max {own}"),
        );
        self.reply(
            slot,
            "266",
            &format!("{all} {all} :Current global users {all}, max {all}"),
        );
    }

    /// Returns the nicks of everyone in a room.
    fn nicks(&self, room: &Room) -> BTreeSet<String> {
        let own = self.clients.values();
        let own = own.filter(|client| client.rooms.contains(room));
        let others = self.remote_users.values();
        let others = others.filter(|remote| remote.rooms.contains(room));
        own.map(|client| client.display_nick().to_owned())
            .chain(others.map(|remote| remote.nick.clone()))
            .collect()
    }

    /// Returns whether a room exists: it is the lobby, or has people in it.
    pub(crate) fn is_room(&self, name: &str) -> bool {
        let room = Room::new(&name.to_ascii_lowercase());
        room.is_ok_and(|room| room == Room::lobby() || !self.nicks(&room).is_empty())
    }

    pub(crate) fn names_of(&mut self, slot: usize, room: &Room) {
        let nicks: Vec<_> = self.nicks(room).into_iter().collect();
        for nicks in nicks.chunks(NAMES) {
            self.reply(slot, "353", &format!("= {room} :{}", nicks.join(" ")));
        }
        self.reply(slot, "366", &format!("{room} :End of names"));
    }

    pub(crate) fn names(&mut self, slot: usize, line: &Line<'_>) {
        let Some(list) = line.get(0) else {
            for room in self.all_rooms() {
                self.names_of(slot, &room);
            }
            return self.reply(slot, "366", "* :End of names");
        };
        for name in list.split(',').filter(|name| !name.is_empty()) {
            match Room::new(&name.to_ascii_lowercase()) {
                Ok(room) => self.names_of(slot, &room),
                Err(_) => self.reply(slot, "366", &format!("{name} :End of names")),
            }
        }
    }

    /// Returns the nicks of everyone.
    fn all_nicks(&self) -> impl Iterator<Item = &str> {
        let own = self.clients.values().filter(|client| client.registered);
        let others = self.remote_users.values();
        own.map(Client::display_nick)
            .chain(others.map(|remote| remote.nick.as_str()))
    }

    /// Returns whether somebody has this nick.
    pub(crate) fn has_user(&self, nick: &str) -> bool {
        self.all_nicks()
            .any(|other| other.eq_ignore_ascii_case(nick))
    }

    fn identity(&self, nick: &str) -> Option<Identity> {
        if let Some(client) = self.client_by_nick(nick) {
            let (user, real) = client.names();
            return Some(Identity {
                nick: client.display_nick().to_owned(),
                user: user.to_owned(),
                host: SERVER_NAME.to_owned(),
                real: real.to_owned(),
                away: client.away.clone(),
            });
        }
        let mut remote = self.remote_users.iter();
        let (person, remote) = remote.find(|(_, remote)| remote.nick.eq_ignore_ascii_case(nick))?;
        Some(Identity {
            nick: remote.nick.clone(),
            user: person.name.to_string(),
            host: format!("server{}.chatroom", person.server),
            real: person.name.to_string(),
            away: None,
        })
    }

    pub(crate) fn who(&mut self, slot: usize, line: &Line<'_>) {
        let mask = line.get(0).unwrap_or("*");
        let mask = mask.split(' ').next().unwrap_or("*").to_owned();
        let (room, nicks) = match Room::new(&mask.to_ascii_lowercase()) {
            Ok(room) => (room.to_string(), self.nicks(&room)),
            Err(_) => {
                let all = self.all_nicks();
                // In RFC 2812, `0` stands for everybody.
                let fits = |nick: &&str| mask == "0" || matches(&mask, nick);
                let nicks = all.filter(fits).map(str::to_owned).collect();
                ("*".to_owned(), nicks)
            }
        };
        for nick in nicks {
            if let Some(who) = self.identity(&nick) {
                let Identity {
                    nick,
                    user,
                    host,
                    real,
                    away,
                } = who;
                let here = if away.is_some() { 'G' } else { 'H' };
                self.reply(
                    slot,
                    "352",
                    &format!("{room} {user} {host} {host} {nick} {here} :0 {real}"),
                );
            }
        }
        self.reply(slot, "315", &format!("{mask} :End of who"));
    }

    pub(crate) fn whois(&mut self, slot: usize, line: &Line<'_>) {
        let Some(asked) = line.get(1).or(line.get(0)) else {
            return self.reply(slot, "431", ":No nick given");
        };
        let asked = asked.split(' ').next().unwrap_or_default();
        let Some(who) = self.identity(asked) else {
            self.reply(slot, "401", &format!("{asked} :No such nick"));
            return self.reply(slot, "318", &format!("{asked} :End of whois"));
        };
        let Identity {
            nick,
            user,
            host,
            real,
            away,
        } = who;
        self.reply(slot, "311", &format!("{nick} {user} {host} * :{real}"));
        self.reply(slot, "312", &format!("{nick} {host} :A server of the grid"));
        if let Some(why) = away {
            self.reply(slot, "301", &format!("{nick} :{why}"));
        }
        let own = self.client_by_nick(&nick).map(|client| &client.rooms);
        let remote = self
            .remote_users
            .values()
            .find(|remote| remote.nick == nick);
        let rooms = own.or(remote.map(|remote| &remote.rooms));
        let rooms: Vec<_> = rooms.into_iter().flatten().map(Room::to_string).collect();
        for rooms in rooms.chunks(NAMES) {
            self.reply(slot, "319", &format!("{nick} :{}", rooms.join(" ")));
        }
        self.reply(slot, "318", &format!("{asked} :End of whois"));
    }

    fn all_rooms(&self) -> BTreeSet<Room> {
        let mut rooms: BTreeSet<Room> = [Room::lobby()].into();
        rooms.extend(self.session.view().rooms().into_keys().cloned());
        for client in self.clients.values() {
            rooms.extend(client.rooms.iter().cloned());
        }
        rooms
    }

    pub(crate) fn list(&mut self, slot: usize, line: &Line<'_>) {
        self.reply(slot, "321", "Channel :Users  Name");
        let mut rooms = self.all_rooms();
        if let Some(masks) = line.get(0) {
            rooms.retain(|room| masks.split(',').any(|mask| matches(mask, room.as_str())));
        }
        for room in rooms {
            let count = self.nicks(&room).len();
            self.reply(slot, "322", &format!("{room} {count} :"));
        }
        self.reply(slot, "323", ":End of list");
    }

    pub(crate) fn is_on(&mut self, slot: usize, line: &Line<'_>) {
        // This many users fit into a line with their names and hosts.
        let most = if line.command == "ISON" {
            usize::MAX
        } else {
            5
        };
        let asked = line.parameters.iter();
        let asked = asked.flat_map(|names| names.split(' ')).take(most);
        let found = asked.filter_map(|nick| self.identity(nick));
        let (number, found): (_, Vec<_>) = match line.command.as_str() {
            "ISON" => ("303", found.map(|who| who.nick).collect()),
            _ => (
                "302",
                found
                    .map(|who| {
                        let here = if who.away.is_some() { '-' } else { '+' };
                        format!("{}={here}{}@{}", who.nick, who.user, who.host)
                    })
                    .collect(),
            ),
        };
        self.reply(slot, number, &format!(":{}", found.join(" ")));
    }

    pub(crate) fn away(&mut self, slot: usize, line: &Line<'_>) {
        let why = line
            .get(0)
            .map(|why| plain(why).replace(char::is_control, ""));
        let (number, text) = match why {
            Some(_) => ("306", ":You are marked as away"),
            None => ("305", ":You are no longer marked as away"),
        };
        if let Some(client) = self.clients.get_mut(&slot) {
            client.away = why;
        }
        self.reply(slot, number, text);
    }
}
