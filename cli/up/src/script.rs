//! Shows a lab's script while the lab's master runs it.
//!
//! The master starts the servers, sends the commands and injects the faults, as it does for the
//! grader. The web UI only draws the records that the master writes.

mod record;

use crate::grid::{Grid, MAX_EVENTS};
use crate::history::FRAME;
use crate::lines::next_line;
use crate::server::{Server, Status};
use crate::startup::frames;
use record::Record;
use smol::future::yield_now;
use smol::io::BufReader;
use smol::{Async, Timer};
use std::io;
use std::os::unix::net::UnixStream;
use std::rc::Rc;

/// A script that a master runs.
#[derive(Debug)]
pub struct Script {
    pub(crate) name: String,
    /// Whether the servers are third-party ones, with a format of their own between peers.
    is_foreign: bool,
    records: UnixStream,
}

impl Script {
    /// Describes a script whose master writes to the other end of `records`.
    #[must_use]
    pub fn new(name: &str, is_foreign: bool, records: UnixStream) -> Self {
        Self {
            name: name.to_owned(),
            is_foreign,
            records,
        }
    }

    /// Begins to show the master's records.
    pub(crate) fn follow(&self, grid: &Rc<Grid>) -> io::Result<()> {
        for server in grid.servers.borrow_mut().iter_mut() {
            server.status = Status::Down;
        }
        let records = Async::new(self.records.try_clone()?)?;
        grid.spawn(show_all(Rc::clone(grid), records, self.is_foreign));
        Ok(())
    }
}

async fn show_all(grid: Rc<Grid>, records: Async<UnixStream>, is_foreign: bool) {
    // Frames end with the script, since further ones would push it out of the history.
    let _frames = grid.task(frames(Rc::clone(&grid)));
    let mut records = BufReader::new(records);
    let mut line = Vec::new();
    while matches!(next_line(&mut records, &mut line).await, Ok(true)) {
        // What is no record is the rest of an overlong one.
        if let Some(record) = Record::parse(&String::from_utf8_lossy(&line), grid.n()) {
            show(&grid, record, is_foreign);
        }
        // Servers that never stop printing must not starve the browser.
        yield_now().await;
    }
    grid.frame();
    // The timeline moves in whole steps, and must get past the last event.
    Timer::after(FRAME).await;
    grid.frame();
    grid.replayed_at.set(Some(grid.elapsed()));
}

fn show(grid: &Grid, record: Record<'_>, is_foreign: bool) {
    match record {
        Record::Step(text) => report(grid, None, "done", text),
        Record::Error(text) => report(grid, None, "error", text),
        Record::Reply(id, text) => {
            report(grid, Some(id), "reply", text);
            handle_reply(grid, id, text);
        }
        Record::Probe(id, text) => handle_reply(grid, id, text),
        Record::Output(id, text) => grid.report(Some(id), "output", text),
        Record::Said(id, text) => grid.remember_said(id, text),
        Record::Status(id, status) => set_status(grid, id, status),
        Record::Link { from, to, is_cut } => grid.direction(from, to).cut.set(is_cut),
        Record::Traffic { from, to, line } => {
            let direction = grid.direction(from, to);
            if is_foreign {
                grid.find_messages(direction, line.as_bytes());
            } else {
                direction.record_line(line.as_bytes(), grid.settings.protocol.word(), grid.now());
            }
        }
    }
}

/// Reports an event that is never suppressed, however much the servers print.
fn report(grid: &Grid, server: Option<usize>, level: &str, text: &str) {
    if grid.recent.borrow().events.len() >= MAX_EVENTS {
        grid.frame();
    }
    grid.report(server, level, text);
}

fn handle_reply(grid: &Grid, id: usize, reply: &str) {
    let (word, rest) = reply.split_once(' ').unwrap_or((reply, ""));
    grid.handle_foreign_answer(id, word, rest);
}

fn set_status(grid: &Grid, id: usize, status: Status) {
    let mut servers = grid.servers.borrow_mut();
    let before = servers[id].status;
    if before == Status::Down {
        servers[id] = Server {
            incarnation: servers[id].incarnation + 1,
            ..Server::default()
        };
        grid.begin_log(id);
    }
    servers[id].status = status;
    if status == Status::Down {
        servers[id].leads = None;
    }
    // Until a reply to `alive` says otherwise, servers that run are taken to hear each other.
    let runs = |status| matches!(status, Status::Up | Status::Stopped);
    if runs(before) != runs(status) {
        for peer in (0..grid.n()).filter(|peer| *peer != id) {
            let is_heard = runs(status) && runs(servers[peer].status);
            grid.direction(id, peer).set_heard(is_heard);
            grid.direction(peer, id).set_heard(is_heard);
        }
    }
}
