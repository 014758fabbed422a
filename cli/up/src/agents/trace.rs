//! Reads the stream of agent events (`@grid trace`) from each server, and adds them to the frames.

use super::checker::Checker;
use super::proposal::Proposal;
use crate::connection::Connection;
use crate::grid::Grid;
use crate::lines::next_line;
use chatroom_agents::{AgentsEvent, Traced};
use serde_json::{Map, Value};
use smol::Timer;
use smol::future::{or, yield_now};
use smol::io::{AsyncWriteExt, BufReader};
use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

/// The interval between two readings of a server's clock, and between dials.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Grid {
    /// Starts to trace all servers. For the demo shop, also starts the checker and the traffic.
    pub(crate) fn follow_agents(self: &Rc<Self>) {
        (0..self.n()).for_each(|id| self.spawn(trace(Rc::clone(self), id)));
        self.open_shop();
    }

    /// Adds the fields about agents to a frame:
    ///
    /// - `a`: the replication groups
    /// - `d`: the placement table
    /// - `y`: requests with their hops
    /// - `v`: the number of unanswered requests, and the oldest of them
    /// - `u`: the uncertainty of all request times, in microseconds
    /// - `c`: the proposed reconfiguration
    /// - `j`: the checker's verdict
    /// - `f`: whether background traffic is on
    pub(crate) fn put_agents(&self, frame: &mut Map<String, Value>, is_key: bool) {
        let agents = &mut *self.agents.borrow_mut();
        let error = 2 * agents
            .clocks
            .values()
            .map(|clock| clock.error)
            .max()
            .unwrap_or(0);
        let answered = agents.requests.advance(self.micros(), error);
        if let Some(proposal) = &mut agents.proposal {
            proposal.count(answered.iter().filter_map(|id| agents.requests.get(*id)));
        }
        let requests = agents.requests.take_updates(answered, is_key);
        if is_key || !requests.is_empty() {
            frame.insert("y".into(), requests.into());
        }
        for (name, value) in [
            ("a", agents.groups(&self.servers.borrow()).into()),
            ("d", agents.describe()),
            ("v", agents.requests.waiting()),
            ("u", error.into()),
            ("c", agents.proposal.as_ref().map(Proposal::describe).into()),
            ("j", agents.checker.as_ref().map(Checker::describe).into()),
            ("f", agents.has_traffic.into()),
        ] {
            if is_key || agents.shown.get(name) != Some(&value) {
                frame.insert(name.into(), value.clone());
                agents.shown.insert(name.into(), value);
            }
        }
    }
}

/// Traces one server for as long as the program runs, unless the UI's certificate does not allow
/// it.
async fn trace(grid: Rc<Grid>, id: usize) {
    loop {
        if let Ok(connection) = grid.connect(id).await {
            let refusal = read_trace(&grid, id, connection).await;
            let agents = &mut *grid.agents.borrow_mut();
            agents.tables.remove(&id);
            agents.clocks.remove(&id);
            agents.requests.push(grid.micros(), id, None);
            if let Ok(Some(why)) = refusal {
                agents.refusal = Some(why);
                return;
            }
        }
        Timer::after(POLL_INTERVAL).await;
    }
}

/// Reads a server's trace until the connection closes. Returns the server's error if it denies
/// permission.
async fn read_trace(
    grid: &Grid,
    id: usize,
    (reads, mut writes): Connection,
) -> io::Result<Option<String>> {
    // The first answer, the table, is a reading of the clock too.
    let asked = Cell::new(Some(grid.micros()));
    let asking = async {
        writes.write_all(b"codes\n@grid trace\n").await?;
        loop {
            writes.flush().await?;
            Timer::after(POLL_INTERVAL).await;
            if asked.get().is_none() {
                asked.set(Some(grid.micros()));
                writes.write_all(b"@grid clock\n").await?;
            }
        }
    };
    let reading = async {
        let mut lines = BufReader::new(reads);
        let mut line = Vec::new();
        let mut last = 0;
        while next_line(&mut lines, &mut line).await? {
            // A busy grid must not keep the web UI from its other work.
            if lines.buffer().len() < line.len() {
                yield_now().await;
            }
            let line = String::from_utf8_lossy(&line);
            if let Some(error) = line.strip_prefix("error ") {
                return Ok(error.strip_prefix("forbidden ").map(str::to_owned));
            }
            let Some(Traced { at, event, .. }) = Traced::parse(&line) else {
                continue;
            };
            let agents = &mut *grid.agents.borrow_mut();
            let at = at.as_micros() as i64;
            if (event.is_none() || !agents.clocks.contains_key(&id))
                && let Some(asked) = asked.take()
            {
                agents.read_clock(id, at, asked, grid.micros());
            }
            // A better reading of the clock must not reorder events.
            last = last.max(at + agents.clocks.get(&id).map_or(0, |clock| clock.offset));
            match event {
                Some(AgentsEvent::Table(table)) => {
                    agents.requests.note_entity_types(&table);
                    agents.tables.insert(id, table);
                }
                Some(event) => agents.requests.push(last, id, Some(event)),
                None => {}
            }
        }
        Ok(None)
    };
    or(reading, asking).await
}
