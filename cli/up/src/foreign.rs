//! Servers that others wrote, in any language.
//!
//! They know the commands of their lab only, and their links carry any format. So what the page shows
//! is what they answer to its questions, and the texts that are recognised on their links.

use crate::grid::Grid;
use crate::link_direction::LinkDirection;
use crate::networks::{self, Networks};
use crate::server::Status;
use crate::{Protocol, Source, relay};
use smol::future::zip;
use smol::io::copy;
use smol::{Async, Task, Timer};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// How long the start of a server may take. The next one starts afterwards.
const START: Duration = Duration::from_secs(3);
/// The time from the start of a server until others can connect to it.
const SETTLE: Duration = Duration::from_millis(50);
/// How often to check on which ports the servers listen.
const CHECK: Duration = Duration::from_millis(20);
/// The time between the end of a process's connections and that of its listeners.
const EXIT: Duration = Duration::from_millis(2);
/// The number of unanswered checks after which a server counts as silent: two seconds.
const SILENT: u32 = 20;
/// The number of remembered texts, by which messages are recognised.
const SAID: usize = 1000;

/// Servers that others wrote, started on this machine.
#[derive(Clone, Debug)]
pub struct Foreign {
    /// The absolute path of the directory in which they run. Its program `process` gets the
    /// arguments `ID N PORT`.
    pub directory: PathBuf,
    /// A network for each server. Without them the servers share that of this machine, and their
    /// links can neither be seen nor cut.
    pub networks: Option<Networks>,
}

/// Returns the questions to the servers of a lab. In the lab of the playlist there is none for all songs.
const fn questions(protocol: Protocol) -> &'static [&'static str] {
    if protocol.is_chat() {
        &["get", "alive"]
    } else if matches!(protocol, Protocol::Paxos) {
        &["get chatLog"]
    } else {
        &[]
    }
}

impl Foreign {
    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(self.directory.join("process"));
        command.current_dir(&self.directory);
        // Otherwise Python keeps what a server prints until it ends.
        command.env("PYTHONUNBUFFERED", "1");
        command
    }
}

/// A relay by the server that dials, the one that listens, and the port.
type Link = (usize, usize, u16);

#[derive(Debug, Default)]
pub(crate) struct ForeignLinks {
    relays: RefCell<BTreeMap<Link, Task<()>>>,
    /// The last texts that were said on the page, each with its server.
    said: RefCell<VecDeque<(usize, String)>>,
}

/// Starts the servers one after another, since some dial the others only once.
pub(crate) async fn start(grid: Rc<Grid>) {
    networks::adopt_orphans();
    for id in 0..grid.n() {
        grid.start_or_tell(id);
        let begun = Instant::now();
        while grid.status(id) == Status::Starting && begun.elapsed() < START {
            Timer::after(CHECK).await;
        }
        if grid.status(id) == Status::Starting {
            let port = grid.ports[id].0;
            let text = format!("does not accept its master at port {port}");
            grid.report(Some(id), "error", &text);
        }
        Timer::after(SETTLE).await;
    }
}

/// Keeps the relays like the listeners that they stand for.
pub(crate) async fn relay_all(grid: Rc<Grid>) {
    loop {
        grid.update_relays();
        Timer::after(CHECK).await;
    }
}

/// Lets clients on this machine connect to a server in its own network.
pub(crate) async fn accept_clients(grid: Rc<Grid>, id: usize, listener: Async<TcpListener>) {
    while let Ok((near, _)) = listener.accept().await {
        let grid_of_it = Rc::clone(&grid);
        grid.spawn(async move {
            let port = grid_of_it.ports[id].0;
            if let Ok(far) = grid_of_it.dial_server(id, port).await {
                zip(pass(&near, &far), pass(&far, &near)).await;
            }
        });
    }
}

/// Passes on everything from one end, and then its end.
async fn pass(from: &Async<TcpStream>, to: &Async<TcpStream>) {
    let _ = copy(from, to).await;
    let _ = to.get_ref().shutdown(Shutdown::Write);
}

impl Grid {
    pub(crate) fn foreign(&self) -> Option<&Foreign> {
        match &self.settings.source {
            Source::Foreign(foreign) => Some(foreign),
            Source::Started(_) | Source::Watched(_) | Source::Recorded(_) => None,
        }
    }

    pub(crate) fn networks(&self) -> Option<&Networks> {
        self.foreign()?.networks.as_ref()
    }

    /// Listens in each network in place of the servers that listen in the others. A dial to a dead
    /// server must be refused, because some servers take an open connection for a sign of life.
    pub(crate) fn update_relays(self: &Rc<Self>) {
        let Some(networks) = self.networks() else {
            return;
        };
        let mut relays = self.links.relays.borrow_mut();
        // The ports that are relays' already, each with the network in which it is.
        let held = |relays: &BTreeMap<Link, _>| -> BTreeSet<(usize, u16)> {
            relays.keys().map(|link| (link.0, link.2)).collect()
        };
        let relayed = held(&relays);
        let mut wanted = BTreeSet::new();
        for target in 0..self.n() {
            let ports = networks.of(target).listening_ports().unwrap_or_default();
            let is_own =
                |port: &u16| *port != self.ports[target].0 && !relayed.contains(&(target, *port));
            for port in ports.into_iter().filter(is_own) {
                let is_cut = |from, to| self.direction(from, to).cut.get();
                let dials =
                    |id: &usize| *id != target && !is_cut(*id, target) && !is_cut(target, *id);
                wanted.extend((0..self.n()).filter(dials).map(|id| (id, target, port)));
            }
        }
        relays.retain(|link, _| wanted.contains(link));
        let mut relayed = held(&relays);
        for link @ (dialler, target, port) in wanted {
            if !relayed.insert((dialler, port)) {
                continue;
            }
            let listener = networks.of(dialler).listen(port).and_then(Async::new);
            // The dialler itself may have that port.
            let Ok(listener) = listener else { continue };
            let relay = relay::serve(Rc::clone(self), dialler, target, listener, port);
            relays.insert(link, self.task(relay));
        }
    }

    /// Waits until a server that has just closed a connection has also closed its listeners, if it
    /// is about to end.
    pub(crate) async fn settle_relays(self: &Rc<Self>) {
        if self.networks().is_some() {
            Timer::after(EXIT).await;
            self.update_relays();
        }
    }

    /// Remembers a text that a server is about to broadcast.
    pub(crate) fn remember_said(&self, id: usize, text: &str) {
        let mut said = self.links.said.borrow_mut();
        said.push_back((id, text.trim_end().to_owned()));
        if said.len() > SAID {
            said.pop_front();
        }
    }

    /// Finds the texts that were said here in bytes that pass a relay. Everything else counts as
    /// heartbeats. Returns the number of texts.
    pub(crate) fn find_texts(&self, direction: &LinkDirection, bytes: &[u8]) -> u64 {
        let said = self.links.said.borrow();
        let mut count = 0;
        for line in bytes.split(|byte| *byte == b'\n') {
            let found = said
                .iter()
                .filter(|(_, text)| memchr::memmem::find(line, text.as_bytes()).is_some())
                .max_by_key(|(_, text)| text.len());
            match found {
                Some((_, text)) => {
                    direction.record_message(b"msg", text.as_bytes(), self.now());
                    count += 1;
                }
                None if line.is_empty() => {}
                None => direction.record_heartbeat(),
            }
        }
        count
    }

    /// Asks a server for its log, or for its peers, unless an answer is missing.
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
        (server.question, server.asked, server.unanswered) = (Some(question), question, 0);
        if let Some(commands) = &server.commands {
            let _ = commands.try_send(format!("{question}\n"));
        }
    }

    /// Handles an answer to [`ask_foreign`](Self::ask_foreign). Returns whether it was one.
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
        let known = {
            let server = &mut self.servers.borrow_mut()[id];
            server.question = None;
            server.answer.clone()
        };
        if word == "alive" {
            let alive: BTreeSet<usize> = rest
                .split(',')
                .filter_map(|peer| peer.trim().parse().ok())
                .collect();
            for peer in (0..self.n()).filter(|peer| *peer != id) {
                self.direction(peer, id).set_heard(alive.contains(&peer));
            }
            return true;
        }
        let rest = rest.trim_end_matches('\r');
        if rest == known {
            return true;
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
                self.clear_log(id);
                rest
            }
        };
        let entries = split(added, &self.links.said.borrow());
        for (sender, text) in entries {
            self.deliver(id, sender, text);
            // Without relays, a message is drawn when it has arrived.
            if let Some(sender) = sender.filter(|from| *from != id && self.networks().is_none()) {
                let direction = self.direction(sender, id);
                direction.record_message(b"msg", text.as_bytes(), self.now());
            }
        }
        self.servers.borrow_mut()[id].answer = rest.to_owned();
        true
    }
}

/// Splits a part of a log, in which commas separate the texts. A text may contain commas itself:
/// those that were said here are recognised, with their senders.
fn split<'a>(mut rest: &'a str, said: &VecDeque<(usize, String)>) -> Vec<(Option<usize>, &'a str)> {
    let mut entries = Vec::new();
    loop {
        let begins = |text: &str| {
            let after = rest.strip_prefix(text);
            after.is_some_and(|after| after.is_empty() || after.starts_with(','))
        };
        let known = said.iter().filter(|(_, text)| begins(text));
        let (sender, length) = match known.max_by_key(|(_, text)| text.len()) {
            Some((sender, text)) => (Some(*sender), text.len()),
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
        let said = [(1, "hello, all"), (2, "hello"), (0, "a")].map(|(id, text)| (id, text.into()));
        let said = VecDeque::from(said);
        let entries = split("a,hello, all,hello,b,,ab", &said);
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
