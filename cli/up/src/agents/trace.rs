//! Reads the stream of agent events (`@grid trace`) from each server, and adds them to the frames.

use super::judge::Judge;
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
const AGAIN: Duration = Duration::from_millis(200);

impl Grid {
    /// Begins to trace all servers, and to judge those of the shop.
    pub(crate) fn follow_agents(self: &Rc<Self>) {
        (0..self.n()).for_each(|id| self.spawn(trace(Rc::clone(self), id)));
        self.open_shop();
    }

    /// Adds the members for agents to a frame: `a`, the [groups](super::state::Composed::groups); `d`, the table;
    /// `y`, requests with their hops; `v`, the number of those that wait, and the oldest of them;
    /// `u`, the error of their times in microseconds; `c`, the change; `j`, the judge's verdict; `f`,
    /// whether there is traffic.
    pub(crate) fn put_agents(&self, frame: &mut Map<String, Value>, is_key: bool) {
        let it = &mut *self.composed.borrow_mut();
        let error = 2 * it.clocks.values().map(|it| it.error).max().unwrap_or(0);
        let answered = it.requests.advance(self.micros(), error);
        if let Some(proposal) = &mut it.proposal {
            proposal.count(answered.iter().filter_map(|id| it.requests.get(*id)));
        }
        let requests = it.requests.take_news(answered, is_key);
        if is_key || !requests.is_empty() {
            frame.insert("y".into(), requests.into());
        }
        for (name, value) in [
            ("a", it.groups(&self.servers.borrow()).into()),
            ("d", it.describe()),
            ("v", it.requests.waiting()),
            ("u", error.into()),
            ("c", it.proposal.as_ref().map(Proposal::describe).into()),
            ("j", it.judge.as_ref().map(Judge::describe).into()),
            ("f", it.has_traffic.into()),
        ] {
            if is_key || it.shown.get(name) != Some(&value) {
                frame.insert(name.into(), value.clone());
                it.shown.insert(name.into(), value);
            }
        }
    }
}

/// Traces one server for as long as the program runs, unless the page's certificate does not allow it.
async fn trace(grid: Rc<Grid>, id: usize) {
    loop {
        if let Ok(connection) = grid.connect(id).await {
            let refusal = read_trace(&grid, id, connection).await;
            let it = &mut *grid.composed.borrow_mut();
            it.tables.remove(&id);
            it.clocks.remove(&id);
            it.requests.push(grid.micros(), id, None);
            if let Ok(Some(why)) = refusal {
                it.refusal = Some(why);
                return;
            }
        }
        Timer::after(AGAIN).await;
    }
}

/// Reads a server's trace until the connection ends. Returns why it is forbidden, if it is.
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
            Timer::after(AGAIN).await;
            if asked.get().is_none() {
                asked.set(Some(grid.micros()));
                writes.write_all(b"@grid clock\n").await?;
            }
        }
    };
    let hearing = async {
        let (mut lines, mut line, mut last) = (BufReader::new(reads), Vec::new(), 0);
        while next_line(&mut lines, &mut line).await? {
            // A busy grid must not keep the page from its other work.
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
            let (it, at) = (&mut *grid.composed.borrow_mut(), at.as_micros() as i64);
            if (event.is_none() || !it.clocks.contains_key(&id))
                && let Some(asked) = asked.take()
            {
                it.read_clock(id, at, (asked, grid.micros()));
            }
            // A better reading of the clock must not reorder events.
            last = last.max(at + it.clocks.get(&id).map_or(0, |it| it.offset));
            match event {
                Some(AgentsEvent::Table(table)) => drop(it.tables.insert(id, table)),
                Some(event) => it.requests.push(last, id, Some(event)),
                None => {}
            }
        }
        Ok(None)
    };
    or(hearing, asking).await
}
