//! Packs sorted rows into the parts of their entities, and keeps many entities in flight.

use super::Stop;
use super::lines::Row;
use crate::people::escape::escape_untrusted;
use chatroom_client::entities::{Entities, Importing};
use chatroom_entity_protocol::import::{Imported, Part};
use chatroom_host::output::print_line;
use std::collections::VecDeque;
use std::fmt;
use std::hash::{BuildHasher, RandomState};

/// A part takes no further item once its items have this many bytes.
const PART_SIZE: usize = 128 << 10;
/// While this many entities or bytes are in flight, the next entity waits. They share the syncs of
/// the log, and still leave room for the application's calls.
const MAX_OPEN: usize = 512;
const MAX_OPEN_BYTES: usize = 1 << 20;

/// How many entities have had each outcome.
#[derive(Clone, Copy, Default)]
pub(super) struct Totals {
    added: u64,
    replaced: u64,
    unchanged: u64,
    pub(super) skipped: u64,
}

impl Totals {
    pub(super) const fn sum(self) -> u64 {
        self.added + self.replaced + self.unchanged + self.skipped
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} added, {} replaced, {} unchanged, {} skipped",
            self.added, self.replaced, self.unchanged, self.skipped
        )
    }
}

/// The entity whose rows are being read.
#[derive(Default)]
struct Current {
    entity_type: String,
    key: String,
    state: String,
    /// The fields of the items that have not been sent.
    items: String,
    sent: u64,
    count: u64,
    /// Whether an earlier part has shown that the key has other data.
    differs: bool,
}

impl Current {
    fn name(&self) -> String {
        format!("{} {}", self.entity_type, self.key)
    }
}

/// The last part of an entity, in flight.
struct Open<'a> {
    name: String,
    size: usize,
    importing: Importing<'a>,
}

pub(super) struct Sender<'a> {
    client: &'a Entities,
    id: u64,
    overwrites: bool,
    current: Current,
    open: VecDeque<Open<'a>>,
    open_bytes: usize,
    pub(super) totals: Totals,
}

impl<'a> Sender<'a> {
    pub(super) fn new(client: &'a Entities, overwrites: bool) -> Self {
        Self {
            client,
            id: RandomState::new().hash_one(()),
            overwrites,
            current: Current::default(),
            open: VecDeque::new(),
            open_bytes: 0,
            totals: Totals::default(),
        }
    }

    pub(super) fn add(&mut self, row: &Row<'_>) -> Result<(), Stop> {
        if row.key != self.current.key || row.entity_type != self.current.entity_type {
            self.send_last_part()?;
            self.current = Current {
                entity_type: row.entity_type.into(),
                key: row.key.into(),
                ..Current::default()
            };
        }
        if row.is_state() {
            self.current.state = row.value.into();
            return Ok(());
        }
        if self.current.items.len() >= PART_SIZE {
            self.send_earlier_part()?;
        }
        let items = &mut self.current.items;
        let separator = if items.is_empty() { "" } else { "\t" };
        items.extend([separator, row.map, "\t", row.item, "\t", row.value]);
        self.current.count += 1;
        Ok(())
    }

    /// Sends the last entity, and waits for all replies.
    pub(super) fn finish(&mut self) -> Result<(), Stop> {
        self.send_last_part()?;
        while !self.open.is_empty() {
            self.await_oldest()?;
        }
        Ok(())
    }

    fn start(&self, is_last: bool) -> Result<Importing<'a>, Stop> {
        let current = &self.current;
        let part = Part {
            id: self.id,
            earlier: current.sent,
            is_last,
            overwrites: self.overwrites,
            state: if is_last { &current.state } else { "" },
            items: &current.items,
        };
        self.client
            .import(&current.entity_type, &current.key, part)
            .map_err(|error| Stop::Request(current.name(), error))
    }

    /// Waits for the reply, since a retry could otherwise put the parts out of order.
    fn send_earlier_part(&mut self) -> Result<(), Stop> {
        if !self.current.differs {
            let reply = self.start(false)?.wait();
            let imported = reply.map_err(|error| Stop::Request(self.current.name(), error))?;
            self.current.differs = imported == Imported::Differs;
        }
        self.current.items.clear();
        self.current.sent = self.current.count;
        Ok(())
    }

    fn send_last_part(&mut self) -> Result<(), Stop> {
        if self.current.key.is_empty() {
            return Ok(());
        }
        let name = self.current.name();
        if self.current.differs {
            return self.count(&name, Imported::Differs);
        }
        let size = self.current.state.len() + self.current.items.len();
        let importing = self.start(true)?;
        self.open.push_back(Open {
            name,
            size,
            importing,
        });
        self.open_bytes += size;
        // The first entity goes alone, so that its refusal means that nothing was imported.
        while self.open.len() >= MAX_OPEN
            || self.open_bytes >= MAX_OPEN_BYTES
            || self.totals.sum() == 0
        {
            self.await_oldest()?;
        }
        Ok(())
    }

    fn await_oldest(&mut self) -> Result<(), Stop> {
        let open = self.open.pop_front().expect("a part is in flight");
        self.open_bytes -= open.size;
        match open.importing.wait() {
            Ok(imported) => self.count(&open.name, imported),
            Err(error) => Err(Stop::Request(open.name, error)),
        }
    }

    fn count(&mut self, name: &str, imported: Imported) -> Result<(), Stop> {
        match imported {
            Imported::Added => self.totals.added += 1,
            Imported::Replaced => self.totals.replaced += 1,
            Imported::Unchanged => self.totals.unchanged += 1,
            // No server leaves a last part staged, and the entity would not be imported.
            Imported::Differs | Imported::Staged => {
                self.totals.skipped += 1;
                let name = escape_untrusted(name);
                print_line(format_args!("Skipped {name}, which has other data."))?;
            }
        }
        Ok(())
    }
}
