//! Handles the registration of IRC clients: capabilities, nicks and names.

use crate::irc::client::Capabilities;
use crate::irc::gateway::{Gateway, GatewayEvent};
use crate::irc::history::MAX_MESSAGES;
use crate::irc::line::{Line, plain};
use crate::irc::messages::MAX_TARGETS;
use crate::irc::relay::SERVER_NAME;
use crate::{MAX_NAME_LEN, MAX_ROOM_LEN, MAX_ROOMS, Name, Verb};
use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

/// The maximum length of a real name, in characters. The rest is dropped.
const MAX_REAL_NAME_LEN: usize = 100;

/// Returns the parameters of `RPL_ISUPPORT`. IRC allows at most 13 in one line.
pub(crate) fn features() -> String {
    format!(
        "CASEMAPPING=ascii CHANTYPES=# PREFIX= CHANMODES=b,,,n NICKLEN={MAX_NAME_LEN} \
         CHANNELLEN={MAX_ROOM_LEN} CHANLIMIT=#:{MAX_ROOMS} CHATHISTORY={MAX_MESSAGES} \
         MSGREFTYPES=timestamp,msgid NETWORK=Chatroom UTF8ONLY CLIENTTAGDENY=* \
         TARGMAX=JOIN:,LIST:,NAMES:,NOTICE:{MAX_TARGETS},PART:,PRIVMSG:{MAX_TARGETS},WHOIS:1 \
         :are supported by this server"
    )
}

impl Gateway {
    pub(crate) fn cap(&mut self, slot: usize, line: &Line<'_>) {
        let Some(client) = self.clients.get_mut(&slot) else {
            return;
        };
        let nick = client.display_nick().to_owned();
        let what = line.get(0).unwrap_or_default().to_ascii_uppercase();
        let answer = match what.as_str() {
            "LS" => {
                client.is_negotiating |= !client.registered;
                let version = line.get(1).and_then(|version| version.parse().ok());
                if version.is_some_and(|version: u32| version >= 302) {
                    client.supports_302 = true;
                    client.capabilities.cap_notify = true;
                }
                format!("LS :{}", Capabilities::NAMES.join(" "))
            }
            "LIST" => {
                let mut has = client.capabilities;
                let all = Capabilities::NAMES.into_iter();
                let all = all.filter(|name| has.get_mut(name).is_some_and(|has| *has));
                format!("LIST :{}", all.collect::<Vec<_>>().join(" "))
            }
            "REQ" => {
                client.is_negotiating |= !client.registered;
                let asked = line.get(1).unwrap_or_default();
                let mut new = client.capabilities;
                let known = asked.split_whitespace().all(|name| {
                    let (name, on) = match name.strip_prefix('-') {
                        Some(name) => (name, false),
                        None => (name, true),
                    };
                    new.get_mut(name).map(|has| *has = on).is_some()
                });
                // Version 302 includes `cap-notify`, which can then not be disabled.
                let accepted = known && (new.cap_notify || !client.supports_302);
                if accepted {
                    client.capabilities = new;
                }
                format!("{} :{asked}", if accepted { "ACK" } else { "NAK" })
            }
            "END" => {
                client.is_negotiating = false;
                return self.sign_in(slot);
            }
            _ => {
                let what: String = what.chars().take(32).collect();
                return self.reply(slot, "410", &format!("{what} :Invalid CAP subcommand"));
            }
        };
        self.send_line(slot, &format!("CAP {nick} {answer}"));
    }

    pub(crate) fn nick(&mut self, slot: usize, line: &Line<'_>) {
        let Some(asked) = line.get(0) else {
            return self.reply(slot, "431", ":No nick given");
        };
        let name = match Name::new(asked) {
            Ok(name) => name,
            Err(why) => {
                let asked = asked.split(' ').next().unwrap_or_default();
                return self.reply(slot, "432", &format!("{asked} :{why}"));
            }
        };
        let mut others = self.clients.iter().filter(|(other, _)| **other != slot);
        if others.any(|(_, other)| other.nick.as_ref() == Some(&name)) {
            return self.reply(slot, "433", &format!("{name} :Nick is already in use"));
        }
        let Some(client) = self.clients.get(&slot) else {
            return;
        };
        if !client.registered {
            if let Some(client) = self.clients.get_mut(&slot) {
                client.nick = Some(name);
            }
            return self.sign_in(slot);
        }
        let line = format!(":{} NICK {name}", self.prefix(client));
        let conn = client.conn;
        let rooms = client.rooms.clone();
        let client = self.clients.get_mut(&slot);
        let Some(old) = client.and_then(|client| client.nick.replace(name.clone())) else {
            return;
        };
        if old.as_str() == name.as_str() {
            return;
        }
        if old != name {
            self.release_nick(&name);
        }
        // A client in no room has to be told directly.
        if rooms.is_empty() {
            self.conns.write_line(conn, "", &line)
        } else {
            self.send_to_rooms(rooms.iter(), &line)
        }
        self.update_nicks(&old);
        // The grid does not know people who are in no room.
        self.session.forget(&old);
        if !rooms.is_empty() {
            let became = self.session.perform(self.time(), &old, Verb::Becomes(name));
            if became.is_err() {
                self.notice(
                    slot,
                    "The grid is unreachable: your new nick will be announced later",
                );
            }
        }
    }

    pub(crate) fn user(&mut self, slot: usize, line: &Line<'_>) {
        // The real name may be empty.
        let Some(real) = line.parameters.get(3) else {
            return self.reply_missing_parameters(slot, "USER");
        };
        let user = line.get(0).unwrap_or_default().chars();
        let user = user.filter(|c| c.is_ascii_alphanumeric() || "-_.".contains(*c));
        let mut user: String = user.take(MAX_NAME_LEN).collect();
        if user.is_empty() {
            "unknown".clone_into(&mut user);
        }
        let real = plain(real).replace(char::is_control, "");
        let real = real.chars().take(MAX_REAL_NAME_LEN).collect();
        if let Some(client) = self.clients.get_mut(&slot) {
            client.user = Some((user, real));
        }
        self.sign_in(slot);
    }

    /// Registers a client once it has sent everything that is required.
    fn sign_in(&mut self, slot: usize) {
        let Some(client) = self.clients.get_mut(&slot) else {
            return;
        };
        let Some(nick) = client.nick.clone() else {
            return;
        };
        if client.registered || client.is_negotiating || client.user.is_none() {
            return;
        }
        client.registered = true;
        self.release_nick(&nick);
        self.emit(GatewayEvent::SignedIn(nick.to_string()));
        self.reply(slot, "001", &format!(":Welcome to the grid, {nick}"));
        self.reply(
            slot,
            "002",
            &format!(
                ":Your host is {SERVER_NAME}, running chatroom {}",
                version()
            ),
        );
        self.reply(
            slot,
            "003",
            ":The rooms are shared by all servers of the grid",
        );
        self.reply(
            slot,
            "004",
            &format!("{SERVER_NAME} chatroom-{} o n", version()),
        );
        self.reply(slot, "005", &features());
        self.lusers(slot);
        self.reply(
            slot,
            "422",
            ":There is no message of the day. The default room is #lobby",
        );
    }
}

pub(crate) const fn version() -> &'static str {
    env!("CARGO_PKG_VERSION")
}
