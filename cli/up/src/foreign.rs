//! Third-party servers, such as students' solutions of a lab, in any language.
//!
//! They support only their lab's client commands, and use any format between peers. So the web UI
//! polls them for their state, and searches their peer traffic for the messages that the user sent.

use crate::grid::Grid;
use crate::link_direction::LinkDirection;
use crate::server::Status;
use crate::settings::Protocol;
use smol::Async;
use smol::future::zip;
use smol::io::copy;
use std::collections::{BTreeSet, VecDeque};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::rc::Rc;

/// The number of poll intervals without a reply (two seconds) after which the web UI warns, and
/// polls again.
const SILENT: u32 = 20;
/// How many of the user's recent messages are kept, to recognise them in peer traffic and logs.
const MAX_REMEMBERED: usize = 1000;

/// A message that the user sent.
#[derive(Debug)]
pub(crate) struct Said {
    server: usize,
    text: String,
    /// With Paxos, the first offset in the log at which it can be, and whether it is there.
    from: usize,
    is_placed: bool,
}

/// Returns the commands with which a lab's servers are polled. The commit lab has no command that
/// returns the whole state.
const fn questions(protocol: Protocol) -> &'static [&'static str] {
    if protocol.is_chat() {
        &["get", "alive"]
    } else if matches!(protocol, Protocol::Paxos) {
        &["get chatLog"]
    } else {
        &[]
    }
}

/// Lets clients on this machine connect to a server in its own network namespace.
pub(crate) async fn accept_clients(grid: Rc<Grid>, id: usize, listener: Async<TcpListener>) {
    while let Ok((near, _)) = listener.accept().await {
        let task_grid = Rc::clone(&grid);
        grid.spawn(async move {
            let port = task_grid.ports[id].0;
            if let Ok(far) = task_grid.dial_server(id, port).await {
                zip(pass(&near, &far), pass(&far, &near)).await;
            }
        });
    }
}

/// Copies all data from one socket to the other, and then forwards the end of the stream.
async fn pass(from: &Async<TcpStream>, to: &Async<TcpStream>) {
    let _ = copy(from, to).await;
    let _ = to.get_ref().shutdown(Shutdown::Write);
}

impl Grid {
    /// Remembers a message that a server is about to broadcast.
    pub(crate) fn remember_said(&self, id: usize, text: &str) {
        let mut said = self.links.said.borrow_mut();
        let servers = self.servers.borrow();
        let ends = servers.iter().map(|server| server.answer.len());
        said.push_back(Said {
            server: id,
            text: text.trim_end().to_owned(),
            from: ends.max().unwrap_or(0),
            is_placed: false,
        });
        if said.len() > MAX_REMEMBERED {
            said.pop_front();
        }
    }

    /// Records the user's messages that occur in relayed bytes, and returns their number. Any other
    /// non-empty line counts as a heartbeat.
    pub(crate) fn find_messages(&self, direction: &LinkDirection, bytes: &[u8]) -> u64 {
        let said = self.links.said.borrow();
        let mut count = 0;
        for line in bytes.split(|byte| *byte == b'\n') {
            let found = said
                .iter()
                .map(|said| &said.text)
                .filter(|text| memchr::memmem::find(line, text.as_bytes()).is_some())
                .max_by_key(|text| text.len());
            match found {
                Some(text) => {
                    direction.record_message(b"msg", text.as_bytes(), self.now());
                    count += 1;
                }
                None if line.is_empty() => {}
                None => direction.record_heartbeat(),
            }
        }
        count
    }

    /// Polls a third-party server for its log or its live peers in turn, unless a recent poll is
    /// unanswered.
    pub(crate) fn ask_foreign(&self, id: usize) {
        let questions = questions(self.settings.protocol);
        if !questions.contains(&"alive") {
            for peer in (0..self.n()).filter(|peer| *peer != id) {
                let is_up = self.status(peer) == Status::Up;
                self.direction(peer, id).set_heard(is_up);
            }
        }
        let server = &mut self.servers.borrow_mut()[id];
        if server.status != Status::Up {
            return;
        }
        if let Some(question) = server.question {
            server.unanswered += 1;
            if server.unanswered < SILENT {
                return;
            }
            self.report(Some(id), "warn", &format!("does not answer `{question}`"));
        }
        let last = questions.iter().position(|asked| *asked == server.asked);
        let next = last.map_or(0, |last| (last + 1) % questions.len());
        let Some(&question) = questions.get(next) else {
            return;
        };
        server.question = Some(question);
        server.asked = question;
        server.unanswered = 0;
        if let Some(commands) = &server.commands {
            let _ = commands.try_send(format!("{question}\n"));
        }
    }

    /// Handles a line from a third-party server. Returns whether it was a reply to a poll.
    pub(crate) fn handle_foreign_answer(&self, id: usize, word: &str, rest: &str) -> bool {
        if word == "coordinator" {
            for (other, server) in self.servers.borrow_mut().iter_mut().enumerate() {
                let leads = rest.trim().parse() == Ok(other);
                server.leads = leads.then(|| word.to_owned());
            }
        }
        if !["alive", "messages", "chatLog"].contains(&word) {
            return false;
        }
        self.servers.borrow_mut()[id].question = None;
        if word == "alive" {
            let alive: BTreeSet<usize> = rest
                .split(',')
                .filter_map(|peer| peer.trim().parse().ok())
                .collect();
            for peer in (0..self.n()).filter(|peer| *peer != id) {
                self.direction(peer, id).set_heard(alive.contains(&peer));
                // A peer that is stopped, or still hears this server, may have unread messages.
                let is_cut_off =
                    self.status(peer) == Status::Up && !self.direction(id, peer).is_heard();
                if alive.contains(&peer) {
                    self.texts.borrow_mut().note_linked(id, peer);
                } else if is_cut_off && self.foreign().is_some() {
                    self.texts.borrow_mut().note_unlinked(id, peer);
                }
            }
        } else {
            self.handle_whole_log(id, rest.trim_end_matches('\r'));
        }
        true
    }

    /// Handles the reply to `get` or `get chatLog`.
    pub(crate) fn handle_whole_log(&self, id: usize, rest: &str) {
        let known = std::mem::replace(&mut self.servers.borrow_mut()[id].answer, rest.to_owned());
        if rest == known {
            return;
        }
        let added = match rest.strip_prefix(&*known) {
            Some(added) if known.is_empty() => added,
            Some(added) if added.starts_with(',') => &added[1..],
            _ => {
                self.report(
                    Some(id),
                    "error",
                    "its log lost or changed earlier messages, so it is shown from the start",
                );
                self.texts.borrow_mut().begin(id, true);
                rest
            }
        };
        let is_shared = self.settings.protocol == Protocol::Paxos;
        let offset = is_shared.then_some(rest.len() - added.len());
        let entries = split(added, offset, &mut self.links.said.borrow_mut());
        let lacks_relays = self.foreign().is_some() && self.networks().is_none();
        for (sender, text) in entries {
            self.deliver(id, sender.filter(|_| !is_shared), text);
            // Without relays, a message is drawn when it has arrived.
            if let Some(sender) = sender.filter(|from| *from != id && lacks_relays) {
                let direction = self.direction(sender, id);
                direction.record_message(b"msg", text.as_bytes(), self.now());
            }
        }
    }
}

/// Splits a comma-separated log into messages. Those in `said`, which the user sent, are returned
/// with their senders, and are kept whole even if they contain commas.
///
/// If all servers share one log, `offset` is where `rest` begins in it. Each message is then
/// recognised in one place only, so that `a,b` differs from `a` followed by `b`.
fn split<'a>(
    mut rest: &'a str,
    offset: Option<usize>,
    said: &mut VecDeque<Said>,
) -> Vec<(Option<usize>, &'a str)> {
    let mut entries = Vec::new();
    let end = offset.map(|offset| offset + rest.len());
    loop {
        let at = end.map(|end| end - rest.len());
        let known = said.iter_mut().filter(|said| {
            let after = rest.strip_prefix(&said.text);
            at.is_none_or(|at| at == said.from || (at > said.from && !said.is_placed))
                && after.is_some_and(|after| after.is_empty() || after.starts_with(','))
        });
        let (sender, length) = match known.max_by_key(|said| (said.is_placed, said.text.len())) {
            Some(said) => {
                (said.from, said.is_placed) = (at.unwrap_or(0), at.is_some());
                (Some(said.server), said.text.len())
            }
            None => (None, rest.find(',').unwrap_or(rest.len())),
        };
        entries.push((sender, &rest[..length]));
        match rest.get(length + 1..) {
            Some(more) => rest = more,
            None => return entries,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_with_commas_are_recognised() {
        let said = [(1, "hello, all"), (2, "hello"), (0, "a")];
        let said = said.map(|(server, text)| Said {
            server,
            text: text.into(),
            from: 0,
            is_placed: false,
        });
        let entries = split("a,hello, all,hello,b,,ab", None, &mut said.into());
        let expected = [
            (Some(0), "a"),
            (Some(1), "hello, all"),
            (Some(2), "hello"),
            (None, "b"),
            (None, ""),
            (None, "ab"),
        ];
        assert_eq!(entries, expected);
    }
}
