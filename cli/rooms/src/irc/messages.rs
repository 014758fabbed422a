//! Handles `PRIVMSG` and `NOTICE`.

use crate::irc::gateway::Gateway;
use crate::irc::line::{Line, chunks, plain};
use crate::{MAX_TEXT_LEN, Manner, Room, Text, Verb};
use alloc::borrow::ToOwned;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec;

/// The maximum number of rooms that one `PRIVMSG` or `NOTICE` may address.
pub(crate) const MAX_TARGETS: usize = 10;

/// The number of an error reply, and its text.
type ErrorReply = (&'static str, String);

impl Gateway {
    pub(crate) fn message(&mut self, slot: usize, line: &Line<'_>) {
        let errors = match (line.get(0), line.get(1)) {
            (None, _) => vec![("411", format!(":No recipient given ({})", line.command))],
            (_, None) => vec![("412", ":No text to send".to_owned())],
            (Some(targets), Some(text)) => {
                let mut known = BTreeSet::new();
                let targets = targets.split(',').filter(|target| {
                    !target.is_empty() && known.insert(target.to_ascii_lowercase())
                });
                let sent = (0..).zip(targets.take(MAX_TARGETS + 1));
                let sent = sent.map(|(index, target)| match index {
                    MAX_TARGETS => {
                        let why = format!(":A message has at most {MAX_TARGETS} recipients");
                        Err(("407", format!("{} {why}", word(target))))
                    }
                    _ => self.send_text(slot, target, text, line.command == "NOTICE"),
                });
                sent.filter_map(Result::err).collect()
            }
        };
        // Nothing may be sent in reply to a notice (RFC 2812, section 3.3.2).
        for (number, why) in errors.iter().filter(|_| line.command != "NOTICE") {
            self.reply(slot, number, why);
        }
    }

    /// Sends a client's message to the room `target`.
    fn send_text(
        &mut self,
        slot: usize,
        target: &str,
        text: &str,
        is_notice: bool,
    ) -> Result<(), ErrorReply> {
        let Some(client) = self.clients.get(&slot) else {
            return Ok(());
        };
        let Ok(room) = Room::new(&target.to_ascii_lowercase()) else {
            let target = word(target);
            return Err(if self.has_user(target) {
                (
                    "531",
                    format!(
                        "{target} :There are no private messages, because everybody can read everything on a grid"
                    ),
                )
            } else {
                ("401", format!("{target} :No such nick"))
            });
        };
        if !client.rooms.contains(&room) {
            return Err(("404", format!("{room} :You are not in that room")));
        }
        let Some(nick) = client.nick.clone() else {
            return Ok(());
        };
        let action = text.strip_prefix("\x01ACTION ").filter(|_| !is_notice);
        let (manner, text) = match action {
            Some(action) => (Manner::Action, plain(action.trim_end_matches('\x01'))),
            // A CTCP request to another client, or a reply. There is no way to deliver it.
            None if text.starts_with('\x01') => return Ok(()),
            None if is_notice => (Manner::Notice, plain(text)),
            None => (Manner::Speech, plain(text)),
        };
        let text = text.replace(char::is_control, " ");
        for chunk in chunks(text.trim_end(), MAX_TEXT_LEN - manner.prefix().len()) {
            for text in Text::typed(&format!("{}{chunk}", manner.prefix())) {
                let tells = Verb::Tells(room.clone(), text);
                let sent = self.session.perform(self.time(), &nick, tells);
                sent.map_err(|full| ("404", format!("{room} :Not sent: {full}")))?;
            }
        }
        Ok(())
    }
}

/// Returns the first word of a parameter. In a reply, only the last parameter may contain spaces.
fn word(parameter: &str) -> &str {
    parameter.split(' ').next().unwrap_or_default()
}
