//! Checks the five safety properties in Figure 3 of the Raft paper. The checker rebuilds each
//! server's log from events, and shares no logic with the servers.

use super::super::{RaftEvent, log::Entry};
use super::bugs::Breakable;
use chatroom_core::{Node, NodeEvent};
use chatroom_sim::names::Host;
use chatroom_sim::observer::{Context, Event, Observer, Violation};
use std::collections::BTreeMap;

/// Each fact is kept with the simulation step that established it, which a report then shows.
#[derive(Debug, Default)]
pub(super) struct Safety {
    servers: BTreeMap<Host, Mirror>,
    /// The winner of each term.
    leaders: BTreeMap<u64, (Host, u64)>,
    /// For each index and term, the entry and its predecessor's term.
    entries: BTreeMap<(usize, u64), (Entry, u64, u64)>,
    /// The committed entries in order, each with the term in which it was committed.
    committed: Vec<(Entry, u64, u64)>,
}

/// The state of a running server.
#[derive(Debug, Default)]
struct Mirror {
    log: Vec<Entry>,
    applied: usize,
    leads: Option<u64>,
}

impl Safety {
    fn elected(&mut self, host: Host, term: u64, step: u64) -> Result<(), Violation> {
        self.servers.entry(host).or_default().leads = Some(term);
        let (first, since) = *self.leaders.entry(term).or_insert((host, step));
        Violation::unless(first == host, "election-safety", [since, step], || {
            format!("servers {first} and {host} were both elected in term {term}")
        })?;
        self.check_leaders(0, step)
    }

    fn appended(
        &mut self,
        host: Host,
        after: usize,
        entries: &[Entry],
        step: u64,
    ) -> Result<(), Violation> {
        let Mirror { log, leads, .. } = self.servers.entry(host).or_default();
        let is_allowed = leads.is_none() || after == log.len();
        Violation::unless(is_allowed, "leader-append-only", [step], || {
            format!("leader {host} removed its entries after index {after}")
        })?;
        log.truncate(after);
        for entry in entries {
            // If index and term determine an entry and its predecessor's term, then by induction
            // they determine the whole log up to that entry.
            let index = log.len() + 1;
            let previous = log.last().map_or(0, |last| last.term);
            let known = self.entries.entry((index, entry.term));
            let (other, other_previous, since) = &*known.or_insert((entry.clone(), previous, step));
            let matches = other == entry && *other_previous == previous;
            Violation::unless(matches, "log-matching", [*since, step], || {
                format!(
                    "at index {index}, server {host} has {entry} after an entry of term \
                     {previous}, but another log had {other} after one of term {other_previous}"
                )
            })?;
            log.push(entry.clone());
        }
        Ok(())
    }

    fn applied(&mut self, host: Host, term: u64, last: usize, step: u64) -> Result<(), Violation> {
        let server = self.servers.entry(host).or_default();
        let checked = self.committed.len();
        for index in server.applied + 1..=last {
            let entry = &server.log[index - 1];
            if index > self.committed.len() {
                self.committed.push((entry.clone(), term, step));
            }
            let (other, _, since) = &self.committed[index - 1];
            Violation::unless(
                other == entry,
                "state-machine-safety",
                [*since, step],
                || format!("server {host} applied {entry} at index {index}, instead of {other}"),
            )?;
        }
        server.applied = last;
        self.check_leaders(checked, step)
    }

    /// Checks that every leader has the entries after `after` that were committed in earlier terms.
    fn check_leaders(&self, after: usize, step: u64) -> Result<(), Violation> {
        for (host, server) in &self.servers {
            let Some(leads) = server.leads else { continue };
            for (index, (entry, term, since)) in (after + 1..).zip(&self.committed[after..]) {
                let holds = leads <= *term || server.log.get(index - 1) == Some(entry);
                Violation::unless(holds, "leader-completeness", [*since, step], || {
                    format!(
                        "server {host} leads term {leads} without {entry}, which was committed at \
                         index {index} in term {term}"
                    )
                })?;
            }
        }
        Ok(())
    }
}

impl Observer<Node<Breakable>> for Safety {
    fn observe(
        &mut self,
        context: &Context<'_, Node<Breakable>>,
        event: &Event<'_, NodeEvent<RaftEvent>>,
    ) -> Result<(), Violation> {
        if let Event::Ended { who, .. } = event {
            self.servers.remove(&who.host);
        } else if let Event::Emitted { who, event, .. } = event
            && let NodeEvent::Protocol(event) = event
        {
            let host = who.host;
            let step = context.step;
            match event {
                RaftEvent::Recovered { entries, .. } => self.appended(host, 0, entries, step)?,
                RaftEvent::Appended { after, entries } => {
                    self.appended(host, *after, entries, step)?
                }
                RaftEvent::Committed { term, index } => self.applied(host, *term, *index, step)?,
                RaftEvent::Elected { term } => self.elected(host, *term, step)?,
                RaftEvent::Deposed { .. } => self.servers.entry(host).or_default().leads = None,
                RaftEvent::Campaigning { .. } | RaftEvent::Voted { .. } => {}
            }
        }
        Ok(())
    }
}
