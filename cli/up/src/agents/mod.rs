//! A grid of agents on the page: where its replicas are, and what its servers trace.

mod change;
mod judge;
mod requests;
mod shop;

pub(crate) use change::Wish;
pub(crate) use shop::Workshop;
pub use shop::{SERVE_SHOP, serve_shop};

use crate::connection::Connection;
use crate::grid::Grid;
use crate::server::{Server, Status, next_line};
use change::Proposal;
use chatroom_agents::{AgentsEvent, Table, Traced};
use judge::Judge;
use requests::Requests;
use serde_json::{Map, Value, json};
use smol::Timer;
use smol::future::{or, yield_now};
use smol::io::{AsyncWriteExt, BufReader};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The interval between two readings of a server's clock, and between dials.
const AGAIN: Duration = Duration::from_millis(200);
/// How many groups and agents the page shows. A server's status names no more.
const MAX_SHOWN: usize = 200;
/// Clocks drift apart by less than one part in so many.
const DRIFT: i64 = 10_000;

/// What the page knows of a grid's agents, besides the status of each server.
#[derive(Debug, Default)]
pub(crate) struct Composed {
    /// The table and the clock of each server that is traced.
    tables: BTreeMap<usize, Arc<Table>>,
    clocks: BTreeMap<usize, Clock>,
    /// Why servers are not traced.
    refusal: Option<String>,
    requests: Requests,
    proposal: Option<Proposal>,
    judge: Option<Judge>,
    has_traffic: bool,
    /// The members of the last frames.
    shown: Map<String, Value>,
}

/// How a server's clock relates to that of the page (Cristian 1989). All times are microseconds.
#[derive(Clone, Copy, Debug)]
struct Clock {
    /// What must be added to its times, and by how much that may be wrong.
    offset: i64,
    error: i64,
    /// When this was measured.
    at: i64,
}

impl Composed {
    /// Returns the latest table.
    fn table(&self) -> Option<&Table> {
        let tables = self.tables.values().map(|it| &**it);
        tables.max_by_key(|it| it.version())
    }

    /// Notes that a server's clock was read between two times of the page.
    fn read_clock(&mut self, id: usize, read: i64, (asked, at): (i64, i64)) {
        let error = (at - asked) / 2;
        let is_better = |old: &Clock| error <= old.error + (at - old.at) / DRIFT;
        if self.clocks.get(&id).is_none_or(is_better) {
            let offset = asked + error - read;
            self.clocks.insert(id, Clock { offset, error, at });
        }
    }

    /// Returns the groups as `[NAME, LEADER, HOSTS, VOTERS, IS_CHANGING]`.
    fn groups(&self, servers: &[Server]) -> Vec<Value> {
        let mut known = BTreeMap::<&str, (Option<usize>, Vec<usize>)>::new();
        for (id, server) in servers.iter().enumerate() {
            for (name, leads) in &server.agents {
                let (leader, hosts) = known.entry(name).or_default();
                hosts.push(id);
                if *leads && server.status == Status::Up {
                    *leader = Some(id);
                }
            }
        }
        let Some(table) = self.table() else {
            let groups = known.into_iter().take(MAX_SHOWN);
            let group = |(name, (leader, hosts))| json!([name, leader, hosts, hosts, false]);
            return groups.map(group).collect();
        };
        let groups = table.placements().take(MAX_SHOWN).map(|it| {
            let leader = known.get(&*it.name).and_then(|(leader, _)| *leader);
            json!([it.name, leader, it.hosts, it.voters, it.is_changing])
        });
        groups.collect()
    }

    /// Describes the table, or why it is unknown.
    fn describe(&self) -> Value {
        let Some(table) = self.table() else {
            return json!({ "refusal": self.refusal });
        };
        let wanted = table.composition();
        let agents = wanted.agents.iter().take(MAX_SHOWN).map(|it| {
            json!({
                "name": it.name, "type": it.kind, "voters": it.voters, "shards": it.shards,
                "routes": it.routes, "durable": it.durable,
            })
        });
        json!({
            "version": table.version(), "zones": wanted.zones, "agents": Value::from_iter(agents),
            "traced": Vec::from_iter(self.tables.keys()),
            "omitted": table.placements().count().saturating_sub(MAX_SHOWN),
        })
    }
}

impl Grid {
    /// Returns the time of the page in microseconds.
    fn micros(&self) -> i64 {
        self.elapsed().as_micros() as i64
    }

    /// Begins to trace all servers, and to judge those of the shop.
    pub(crate) fn follow_agents(self: &Rc<Self>) {
        (0..self.n()).for_each(|id| self.spawn(trace(Rc::clone(self), id)));
        self.open_shop();
    }

    /// Sends a message to an agent, as a server's master.
    pub(crate) fn ask_agent(&self, id: usize, agent: &str, message: &str) -> Result<(), String> {
        self.say(id, &format!("agent {agent}"))?;
        self.say(id, message)?;
        let requests = &mut self.composed.borrow_mut().requests;
        requests.expect(id, message);
        Ok(())
    }

    /// Adds the members for agents to a frame: `a`, the [groups](Composed::groups); `d`, the table;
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
