//! The web UI's client connection to each server, which sends commands and handles the replies.

use crate::connection::Connection;
use crate::grid::Grid;
use crate::lines::next_line;
use crate::playlist;
use crate::server::{Status, field};
use crate::settings::Protocol;
use smol::Timer;
use smol::channel::Receiver;
use smol::future::{or, pending};
use smol::io::{AsyncWriteExt, BufReader};
use std::io;
use std::rc::Rc;
use std::time::Duration;

/// The interval between dials to a server that has just been started.
const DIAL: Duration = Duration::from_millis(10);
/// The interval between requests for the status of a server that was started here, and for its log
/// with `--protocol paxos`.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The interval between polls of a third-party server. Each line to it is followed by `PAUSE`,
/// because many such servers treat one read as one command.
const FOREIGN_POLL_INTERVAL: Duration = Duration::from_millis(100);
const PAUSE: Duration = Duration::from_millis(20);
/// The interval between status requests to a server that was not started here.
const WATCHED_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause before a server that was not started here is dialled again.
const WATCHED_REDIAL_PAUSE: Duration = Duration::from_millis(500);

/// Subscribes to a chat, beginning with as much of its past as a server keeps. The reply to `alive`
/// separates replayed events from new ones.
const WATCH: &str = "watch 10000\nalive\n";

/// Runs the web UI's client for a server that was started here. Reconnects if the server closes the
/// connection, as it does if this program falls too far behind.
pub(crate) async fn run_client(
    grid: Rc<Grid>,
    id: usize,
    incarnation: u32,
    commands: Receiver<String>,
) {
    let protocol = grid.settings.protocol;
    let is_foreign = grid.foreign().is_some();
    let begin = if protocol.is_chat() && !is_foreign {
        WATCH
    } else {
        ""
    };
    let mut is_again = false;
    loop {
        let connected = grid.connect(id).await;
        if commands.is_closed() {
            return;
        }
        let Ok(connection) = connected else {
            Timer::after(DIAL).await;
            continue;
        };
        grid.handle_client_connected(id, incarnation);
        if is_again && begin == WATCH {
            grid.servers.borrow_mut()[id].is_replaying = true;
            grid.texts.borrow_mut().begin(id, true);
        }
        let asking = async {
            loop {
                if is_foreign {
                    Timer::after(FOREIGN_POLL_INTERVAL).await;
                    grid.ask_foreign(id);
                    continue;
                }
                Timer::after(POLL_INTERVAL).await;
                if grid.should_request_status(id) {
                    let _ = grid.send_command(id, "status\n".into());
                }
                if protocol == Protocol::Paxos && grid.should_request_log(id) {
                    let _ = grid.send_command(id, "get chatLog\n".into());
                }
            }
        };
        let asking_for_songs = async {
            if protocol != Protocol::Commit || is_foreign {
                return pending().await;
            }
            loop {
                let _ = playlist::poll(&grid, id, POLL_INTERVAL).await;
                Timer::after(POLL_INTERVAL).await;
            }
        };
        let asking = or(asking, asking_for_songs);
        or(exchange(&grid, id, connection, begin, &commands), asking).await;
        is_again = true;
    }
}

/// Runs the web UI's client for a server that was not started here, for as long as the program
/// runs.
pub(crate) async fn watch(grid: Rc<Grid>, id: usize) {
    let protocol = grid.settings.protocol;
    let begin = if protocol.is_chat() { WATCH } else { "" };
    loop {
        let reason = match grid.connect(id).await {
            Ok(connection) => {
                let commands = grid.handle_connected(id);
                let asking = async {
                    loop {
                        grid.request_status(id);
                        Timer::after(WATCHED_POLL_INTERVAL).await;
                    }
                };
                or(exchange(&grid, id, connection, begin, &commands), asking).await
            }
            Err(error) => error.to_string(),
        };
        grid.handle_connection_lost(id, &reason);
        Timer::after(WATCHED_REDIAL_PAUSE).await;
    }
}

/// Sends `begin` and the queued lines, and handles the replies. Returns why the connection ended.
pub(crate) async fn exchange(
    grid: &Grid,
    id: usize,
    (reads, mut writes): Connection,
    begin: &str,
    commands: &Receiver<String>,
) -> String {
    let mut replies = BufReader::with_capacity(64 << 10, reads);
    let reading = async {
        let mut line = Vec::new();
        // What a dead process has left unread must not count for its successor.
        while next_line(&mut replies, &mut line).await? && !commands.is_closed() {
            match std::str::from_utf8(&line) {
                Ok(line) => grid.handle_line(id, line),
                Err(_) => grid.report(Some(id), "warn", "sent a reply that is not UTF-8"),
            }
        }
        Ok("the server closed the connection")
    };
    let writing = async {
        writes.write_all(begin.as_bytes()).await?;
        writes.flush().await?;
        while let Ok(line) = commands.recv().await {
            writes.write_all(line.as_bytes()).await?;
            writes.flush().await?;
            if grid.foreign().is_some() {
                Timer::after(PAUSE).await;
            }
        }
        Ok("the command queue was closed")
    };
    let ended: io::Result<&str> = or(reading, writing).await;
    ended.map_or_else(|error| error.to_string(), str::to_owned)
}

impl Grid {
    /// Records that the web UI's client has connected to a server.
    pub(crate) fn handle_client_connected(&self, id: usize, incarnation: u32) {
        let server = &mut self.servers.borrow_mut()[id];
        // A request over an earlier connection gets no reply.
        server.log_requested = false;
        server.status_requested = false;
        if server.incarnation == incarnation && server.status == Status::Starting {
            server.status = Status::Up;
        }
    }

    /// Handles a line that a server sent to the web UI's client.
    pub(crate) fn handle_line(&self, id: usize, line: &str) {
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        // A replay may cover only the end of a log.
        if word == "status"
            && let Some(length) = field(rest, "texts").and_then(|texts| texts.parse().ok())
            && self.settings.protocol == Protocol::Chat
        {
            self.texts.borrow_mut().lengths[id] = length;
        }
        if self.is_watched() && self.handle_status_reply(id, word, rest) {
            return;
        }
        if self.foreign().is_some() && self.handle_foreign_answer(id, word, rest) {
            return;
        }
        if word == "status" {
            let server = &mut self.servers.borrow_mut()[id];
            if std::mem::take(&mut server.status_requested) {
                server.handle_status(rest);
                return;
            }
        }
        let server = |word: &str| word.parse().ok().filter(|peer| *peer < self.n());
        match (self.settings.protocol.is_chat(), word) {
            (true, "delivered") => {
                let (sender, text) = rest.split_once(' ').unwrap_or((rest, ""));
                self.deliver(id, sender.parse().ok(), text);
            }
            (true, "alive") => self.servers.borrow_mut()[id].is_replaying = false,
            (true, "down") => {}
            (true, "up") => {
                if let Some(peer) =
                    server(rest).filter(|_| self.settings.protocol == Protocol::Chat)
                {
                    let mut texts = self.texts.borrow_mut();
                    texts.note_unlinked(id, peer);
                    texts.note_linked(id, peer);
                }
            }
            (true, "gap") => {
                let in_snapshot = self.settings.protocol == Protocol::Ordered;
                let (sender, count) = rest.split_once(' ').unwrap_or_default();
                if let (Some(sender), Ok(count)) = (server(sender), count.parse()) {
                    self.texts.borrow_mut().skip(id, sender, count, in_snapshot);
                }
                if !in_snapshot {
                    self.report(Some(id), "warn", &format!("missing messages: {line}"));
                }
            }
            (false, "chatLog") => {
                self.handle_whole_log(id, rest);
                let server = &mut self.servers.borrow_mut()[id];
                (server.log_requested, server.is_replaying) = (false, false);
            }
            (_, "error") => self.report(Some(id), "error", line),
            _ => self.report(Some(id), "reply", line),
        }
    }

    /// Returns whether to request a server's log: only if no earlier request is pending. Marks one
    /// as pending.
    pub(crate) fn should_request_log(&self, id: usize) -> bool {
        !std::mem::replace(&mut self.servers.borrow_mut()[id].log_requested, true)
    }

    /// Returns whether to request a server's status: only if no earlier request is pending. Marks
    /// one as pending.
    pub(crate) fn should_request_status(&self, id: usize) -> bool {
        !std::mem::replace(&mut self.servers.borrow_mut()[id].status_requested, true)
    }
}
