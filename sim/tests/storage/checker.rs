//! Checks counters from outside: what clients sent, what they were told, and what the machines
//! contain.
//!
//! An *incarnation* is one run of a server's process.

use chatroom_machine::Instant;
use chatroom_sim::names::{Host, Incarnation};
use chatroom_sim::observer::{Context, DiskEvent, Ending, Event, Observer, Violation};
use chatroom_sim::plan::{Change, DiskFault};
use chatroom_storage::testing::{Counter, CounterEvent};
use std::collections::{BTreeMap, BTreeSet};

/// How often each case came up.
#[derive(Clone, Debug, Default)]
pub(crate) struct Seen {
    pub(crate) acknowledged: u64,
    pub(crate) power_cuts: u64,
    pub(crate) recoveries: u64,
    pub(crate) snapshots: u64,
    pub(crate) full: u64,
    pub(crate) sync_failed: u64,
    pub(crate) corrupt: u64,
    /// Incarnations that noticed a file that was cut off or removed.
    pub(crate) shortened: u64,
    /// Incarnations that recovered an addition which was never acknowledged.
    pub(crate) kept: u64,
    /// Incarnations that did not recover everything that was sent.
    pub(crate) lost: u64,
    /// Incarnations that recovered a log whose beginning had been discarded.
    pub(crate) discarded: u64,
}

impl Seen {
    pub(crate) fn add(&mut self, other: &Self) {
        let Self {
            acknowledged,
            power_cuts,
            recoveries,
            snapshots,
            full,
            sync_failed,
            corrupt,
            shortened,
            kept,
            lost,
            discarded,
        } = other;
        self.acknowledged += acknowledged;
        self.power_cuts += power_cuts;
        self.recoveries += recoveries;
        self.snapshots += snapshots;
        self.full += full;
        self.sync_failed += sync_failed;
        self.corrupt += corrupt;
        self.shortened += shortened;
        self.kept += kept;
        self.lost += lost;
        self.discarded += discarded;
    }

    pub(crate) fn has_everything(&self) -> bool {
        let all = [
            self.acknowledged,
            self.power_cuts,
            self.recoveries,
            self.snapshots,
            self.full,
            self.sync_failed,
            self.corrupt,
            self.shortened,
            self.kept,
            self.lost,
            self.discarded,
        ];
        all.iter().all(|count| *count >= 10)
    }
}

/// What the checker knows about one host.
#[derive(Debug, Default)]
struct Ledger {
    sent: BTreeMap<u64, u64>,
    acknowledged: BTreeSet<u64>,
    /// The host's stored data was damaged, so it may refuse to start.
    damaged: bool,
    /// A file was cut off.
    cut: bool,
    /// The power or a sync failed since the host last started, which may have lost the record of
    /// how much it stored.
    stale: bool,
    /// A file was cut off while the record of its size may have been stale, so the loss may go
    /// unnoticed.
    unnoticed: bool,
    /// The host's next sync will fail.
    sync_fails: bool,
    records: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Checker {
    hosts: BTreeMap<Host, Ledger>,
    /// Incomplete lines, by link and whether a client sent them.
    lines: BTreeMap<(u64, bool), Vec<u8>>,
    pub(crate) seen: Seen,
}

fn broken(property: &'static str, step: u64, text: String) -> Result<(), Violation> {
    Err(Violation {
        property,
        text,
        events: vec![step],
    })
}

impl Checker {
    /// Returns whether a file was cut off or removed while nothing could show that.
    pub(crate) fn has_unnoticed_loss(&self) -> bool {
        self.hosts.values().any(|ledger| ledger.unnoticed)
    }

    fn host(&mut self, host: Host) -> &mut Ledger {
        self.hosts.entry(host).or_default()
    }

    /// Returns the lines that `bytes` complete.
    fn lines(&mut self, link: u64, from_client: bool, bytes: &[u8]) -> Vec<String> {
        let line = self.lines.entry((link, from_client)).or_default();
        line.extend_from_slice(bytes);
        let end = line
            .iter()
            .rposition(|b| *b == b'\n')
            .map_or(0, |at| at + 1);
        let whole: Vec<u8> = line.drain(..end).collect();
        let whole = String::from_utf8(whole).expect("text");
        whole.lines().map(str::to_owned).collect()
    }

    /// Compares what a machine contains with what was sent and acknowledged.
    fn compare(&mut self, step: u64, who: Incarnation, machine: &Counter) -> Result<(), Violation> {
        let ledger = self.hosts.entry(who.host).or_default();
        let sum = machine.sum();
        let found: BTreeSet<u64> = sum.ids.iter().copied().collect();
        if found.len() != sum.ids.len() || sum.count != found.len() as u64 {
            let text = format!("{who} has additions twice: {:?}", sum.ids);
            return broken("no-duplicate", step, text);
        }
        if let Some(id) = found.iter().find(|id| !ledger.sent.contains_key(id)) {
            let text = format!("{who} has addition {id}, which nobody sent");
            return broken("no-creation", step, text);
        }
        let total: u64 = found.iter().map(|id| ledger.sent[id]).sum();
        if total != sum.total {
            let text = format!("{who} has a total of {}, expected {total}", sum.total);
            return broken("no-creation", step, text);
        }
        if let Some(id) = ledger.acknowledged.difference(&found).next() {
            let text = format!("{who} lost addition {id}, which it had acknowledged");
            return broken("durability", step, text);
        }
        self.seen.kept += u64::from(found.len() > ledger.acknowledged.len());
        self.seen.lost += u64::from(found.len() < ledger.sent.len());
        Ok(())
    }

    fn disk(
        &mut self,
        step: u64,
        who: Incarnation,
        event: &DiskEvent<'_>,
    ) -> Result<(), Violation> {
        match event {
            DiskEvent::Recovered { number, .. } => {
                let ledger = self.host(who.host);
                ledger.records += 1;
                let behind = ledger.records == 1 && *number > 0;
                self.seen.discarded += u64::from(behind);
            }
            DiskEvent::RecoveryDone { .. } => self.host(who.host).records = 0,
            DiskEvent::Failed { error } => {
                let ledger = self.host(who.host);
                let expected = match *error {
                    "the sync failed" => std::mem::take(&mut ledger.sync_fails),
                    _ => ledger.damaged,
                };
                if !expected {
                    let text = format!("{who} failed without a fault of its disk: {error}");
                    return broken("starts", step, text);
                }
                ledger.stale |= *error == "the sync failed";
                ledger.unnoticed |= ledger.cut && ledger.stale;
                match *error {
                    "the sync failed" => self.seen.sync_failed += 1,
                    text if text.contains("was reported as stored") => self.seen.shortened += 1,
                    _ => self.seen.corrupt += 1,
                }
            }
            DiskEvent::Storing { .. } | DiskEvent::Stored { .. } => {}
        }
        Ok(())
    }

    fn changed(&mut self, change: &Change) {
        if let Change::Disk(host, fault) = change {
            let ledger = self.hosts.entry(*host).or_default();
            match fault {
                DiskFault::Flip(_) | DiskFault::LoseFile(_) => ledger.damaged = true,
                DiskFault::CutFile(_) => {
                    ledger.damaged = true;
                    ledger.cut = true;
                    ledger.unnoticed |= ledger.stale;
                }
                DiskFault::Full(full) => self.seen.full += u64::from(*full),
                DiskFault::FailSync => ledger.sync_fails = true,
                DiskFault::PowerCut => {
                    ledger.stale = true;
                    self.seen.power_cuts += 1;
                }
                // The plans in this test never erase a disk or bring an old one back, which would
                // lose acknowledged additions.
                _ => {}
            }
        }
        if *change == Change::Heal {
            for ledger in self.hosts.values_mut() {
                ledger.sync_fails = false;
            }
        }
    }
}

impl Observer<Counter> for Checker {
    fn observe(
        &mut self,
        context: &Context<'_, Counter>,
        event: &Event<'_, CounterEvent>,
    ) -> Result<(), Violation> {
        let step = context.step;
        match event {
            Event::Change { change } => self.changed(change),
            Event::ClientSent {
                client,
                link,
                bytes,
                ..
            } => {
                for line in self.lines(*link, true, bytes) {
                    let mut words = line.split(' ').skip(1).map(|word| word.parse().unwrap());
                    let id = words.next().unwrap();
                    let amount = words.next().unwrap();
                    self.host(client.host).sent.insert(id, amount);
                }
            }
            Event::ClientReceived {
                client,
                link,
                bytes,
                ..
            } => {
                for line in self.lines(*link, false, bytes) {
                    let id = line.strip_prefix("added ").unwrap().parse().unwrap();
                    self.host(client.host).acknowledged.insert(id);
                    self.seen.acknowledged += 1;
                }
            }
            Event::Emitted {
                who,
                event: CounterEvent::Recovered(_),
                ..
            } => {
                self.seen.recoveries += u64::from(who.number > 0);
                self.host(who.host).stale = false;
                if let Some(machine) = context.machine(who.host) {
                    return self.compare(step, *who, machine);
                }
            }
            Event::Emitted {
                event: CounterEvent::Snapshot,
                ..
            } => self.seen.snapshots += 1,
            Event::Disk { who, event } => return self.disk(step, *who, event),
            Event::Ended {
                who,
                how: Ending::Crashed | Ending::Done,
            } => return broken("ends", step, format!("{who} ended by itself")),
            Event::Over => {
                let hosts: Vec<Host> = self.hosts.keys().copied().collect();
                for host in hosts {
                    let who = Incarnation { host, number: 0 };
                    match context.machine(host) {
                        Some(machine) => self.compare(step, who, machine)?,
                        None if self.host(host).damaged => {}
                        None if context.now < Instant::from_micros(2_000_000) => {}
                        None => {
                            let text = format!("host {host} is down in the end");
                            return broken("starts", step, text);
                        }
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}
