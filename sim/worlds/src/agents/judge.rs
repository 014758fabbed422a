//! Compares everything that clients of agents read with what the agents' own code says.

use super::generate::LAST_MESSAGES;
use crate::paxos::{LAST, PROGRESS_BOUND};
use crate::slow;
use chatroom_agents::{AgentsEvent, Answer, Fault, Reference};
use chatroom_core::NodeEvent;
use chatroom_machine::{Conn, Duration, Instant, Machine};
use chatroom_sim::lines::LineObserver;
use chatroom_sim::names::{Client, Host, Incarnation, Peer};
use chatroom_sim::observer::{Context, Event, Violation};
use chatroom_sim::plan::{Change, DiskFault, Plan};
use chatroom_sim::sometimes::Sometimes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// After all faults, whatever was sent arrives, timers fire, and clients are answered.
pub const PROGRESS: &str = "progress";

/// The time after the heal by which a server must be back to count as up.
const BACK: Duration = Duration::from_millis(400);
/// The size in bytes of the buffers below which links are narrow.
const NARROW: u32 = 16 << 10;

/// Returns how much longer than others a message may wait for its answer: the client's message before it may
/// be for an agent that is down, and gets its error only after two seconds of the default times.
pub(super) fn behind_an_error(plan: &Plan) -> Duration {
    let error = slow::times(plan)
        .patience(Duration::from_millis(2_000))
        .as_micros()
        + 100_000;
    let usual = (PROGRESS_BOUND + slow::allowance(plan)).as_micros();
    Duration::from_micros(error.saturating_sub(usual))
}

/// Checks a run by a [`Reference`], and that the grid recovers.
#[derive(Debug)]
pub struct Judge {
    reference: Reference,
    heal: Instant,
    end: Instant,
    slow: Duration,
    /// How long anything may take after all faults.
    bound: Duration,
    /// Whether links carry so little at a time that moving a thousand buckets takes many seconds.
    is_narrow: bool,
    is_damaged: bool,
    /// Whether nothing fails and nothing is slow, so that not even a change may cause an error.
    is_calm: bool,
    /// Whether a disk is lost, without which some agents may not go on.
    loses_disk: bool,
    /// The connection of each client, and what it is about to read there.
    connections: BTreeMap<(Incarnation, Conn), u64>,
    answers: BTreeMap<u64, VecDeque<Answer>>,
    links: BTreeMap<Client, u64>,
    /// The links that their clients have left, or replaced by another one.
    left: BTreeSet<u64>,
    /// The versions of the table with an unfinished change.
    unsettled: BTreeSet<u64>,
    /// The latest version that any server has, and when one first had it. Version 0 counts from the heal.
    table: Option<(u64, Instant)>,
    up: BTreeSet<Host>,
    hosts: usize,
    /// Whether a server started or ended after the time by which it should have been back.
    is_late: bool,
    /// The first event after the time by which everything must be finished at the end.
    late_from: Option<u64>,
    sometimes: Sometimes,
}

impl Judge {
    pub(super) fn new(plan: &Plan, reference: Reference, has_table: bool) -> Self {
        let mut sometimes = Sometimes::new();
        for name in [
            "answered",
            "read locally",
            "an error instead of an answer",
            "judged progress",
            "went on with a peer's state",
            "lost a state that was not stored",
            "finished a change",
            "replaced an unfinished change",
        ] {
            sometimes.expect(name);
        }
        let damages = |change: &Change| matches!(change, Change::Damage(_, share) if *share > 0);
        let loses = |change: &Change| matches!(change, Change::Disk(_, DiskFault::Lose));
        let is_harmless =
            |it: &Change| matches!(it, Change::Start(_) | Change::Open(..) | Change::Say(..));
        Self {
            reference,
            unsettled: BTreeSet::new(),
            table: has_table.then_some((0, plan.phases.heal)),
            heal: plan.phases.heal,
            end: plan.phases.end,
            slow: slow::allowance(plan),
            bound: PROGRESS_BOUND + slow::allowance(plan) + behind_an_error(plan),
            is_narrow: plan.net.buffer < NARROW,
            is_damaged: plan.events.iter().any(|event| damages(&event.change)),
            is_calm: slow::allowance(plan) == Duration::ZERO
                && plan.net.buffer >= NARROW
                && plan.events.iter().all(|it| is_harmless(&it.change)),
            loses_disk: plan.events.iter().any(|event| loses(&event.change)),
            connections: BTreeMap::new(),
            answers: BTreeMap::new(),
            links: BTreeMap::new(),
            left: BTreeSet::new(),
            up: BTreeSet::new(),
            hosts: plan.hosts.into(),
            is_late: false,
            late_from: None,
            sometimes,
        }
    }

    pub(super) fn sometimes(&mut self) -> Sometimes {
        core::mem::take(&mut self.sometimes)
    }

    /// Returns whether links or disks are so slow that groups may still be busy with a version of the table:
    /// they begin only after the first one, and a change is many decisions in a row.
    fn follows_table(&self, now: Instant) -> bool {
        let is_busy = |(version, since): (u64, Instant)| {
            self.unsettled.contains(&version) || now < since + PROGRESS_BOUND + self.slow.times(2)
        };
        (self.slow > Duration::ZERO || self.is_narrow) && self.table.is_some_and(is_busy)
    }

    fn check_end(&mut self) -> Result<(), Violation> {
        let recovered = self.heal + Duration::from_micros(LAST_MESSAGES) + self.slow;
        let is_short = self.end < recovered + self.bound;
        if self.is_damaged || self.is_late || is_short || self.follows_table(self.end) {
            return Ok(());
        }
        self.sometimes.hit("judged progress");
        // A server may read a client's messages after the client has left.
        for ((who, conn), link) in &self.connections {
            if self.left.contains(link) {
                self.reference.left(who.host.0.into(), *conn);
            }
        }
        let late_from = self.late_from.unwrap_or(u64::MAX);
        for open in self.reference.unfinished() {
            let is_up = |id: &u32| self.up.iter().any(|host| u32::from(host.0) == *id);
            let is_excused = open.since >= late_from || !open.servers.iter().all(is_up);
            Violation::unless(is_excused, PROGRESS, [open.since], || open.text)?;
        }
        Ok(())
    }

    fn emitted(
        &mut self,
        context: u64,
        who: Incarnation,
        event: &AgentsEvent,
    ) -> Result<(), Violation> {
        if let AgentsEvent::Restored { .. } = event {
            self.sometimes.hit("went on with a peer's state");
        } else if let AgentsEvent::Read { .. } = event {
            self.sometimes.hit("read locally");
        } else if let AgentsEvent::Lost { .. } = event {
            self.sometimes.hit("lost a state that was not stored");
        } else if let AgentsEvent::Table(table) = event {
            let version = table.version();
            if !table.is_settled() {
                self.unsettled.insert(version);
            } else if self.unsettled.contains(&(version - 1)) {
                self.sometimes.hit("finished a change");
            }
            if (0..3).all(|back| self.unsettled.contains(&version.saturating_sub(back))) {
                self.sometimes.hit("replaced an unfinished change");
            }
        }
        let answer = self.reference.observe(context, who.host.0.into(), event);
        let answer = answer.map_err(|fault: Fault| Violation {
            property: fault.property,
            text: fault.text,
            events: fault.steps,
        })?;
        if let (Some(answer), AgentsEvent::Answered { client, .. }) = (answer, event)
            && let Some(link) = self.connections.get(&(who, *client))
        {
            self.answers.entry(*link).or_default().push_back(answer);
        }
        Ok(())
    }
}

impl<M: Machine<Event = NodeEvent<AgentsEvent>>> LineObserver<M> for Judge {
    fn client_received(
        &mut self,
        context: &Context<'_, M>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        let link = self.links.get(&client).copied().unwrap_or(u64::MAX);
        if self.is_damaged {
            return Ok(());
        }
        let read = String::from_utf8_lossy(line);
        let answers = self.answers.entry(link).or_default();
        match answers.front_mut() {
            Some(Answer::Own) => {
                answers.pop_front();
                Ok(())
            }
            Some(Answer::Error) => {
                answers.pop_front();
                self.sometimes.hit("an error instead of an answer");
                let settled = self.heal + Duration::from_micros(LAST_MESSAGES) + self.slow;
                let is_right = line.starts_with(b"error");
                Violation::unless(is_right, Reference::ANSWERS, [context.step], || {
                    format!("client {client} got {read:?} instead of an error")
                })?;
                let is_last = client.number == LAST && context.now >= settled;
                // A replica whose sessions end with each version may need a snapshot, which has no answers.
                let changes = self.table.is_some_and(|it| self.unsettled.contains(&it.0));
                // The message has waited for as long as anything may take.
                let is_excused = !(is_last || self.is_calm)
                    || line.ends_with(b"the agent was removed")
                    || changes && line.ends_with(b"has missed the answer")
                    || self.follows_table(context.now - PROGRESS_BOUND)
                    || self.loses_disk
                    || self.is_late
                    || self.up.len() < self.hosts;
                Violation::unless(is_excused, PROGRESS, [context.step], || {
                    format!("client {client} got {read:?}, though all servers were up")
                })
            }
            Some(Answer::Text(texts)) => {
                self.sometimes.hit("answered");
                let expected = texts.iter().map(|it| String::from_utf8_lossy(it));
                let expected = format!("{:?}", Vec::from_iter(expected));
                texts.retain_mut(|text| {
                    let end = text.iter().position(|byte| *byte == b'\n');
                    let fits = text[..end.unwrap_or(text.len())] == *line;
                    if fits {
                        text.drain(..end.map_or(text.len(), |end| end + 1));
                    }
                    fits
                });
                let (fits, is_over) = (!texts.is_empty(), texts.iter().any(Vec::is_empty));
                if is_over {
                    answers.pop_front();
                }
                Violation::unless(fits, Reference::ANSWERS, [context.step], || {
                    format!("client {client} got {read:?}: expected one of {expected}")
                })
            }
            None => Violation::unless(false, Reference::ANSWERS, [context.step], || {
                format!("client {client} got {read:?}, which no agent sent it")
            }),
        }
    }

    fn observe(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        if self.late_from.is_none() && context.now + self.bound >= self.end {
            self.late_from = Some(context.step);
        }
        let is_late = context.now > self.heal + BACK;
        if let Event::Started { who } = event {
            self.is_late |= is_late;
            self.up.insert(who.host);
        } else if let Event::Ended { who, .. } = event {
            self.is_late |= is_late;
            self.up.remove(&who.host);
            self.connections.retain(|(of, _), _| of != who);
            self.reference.ended(who.host.0.into(), false);
        } else if let Event::Change {
            change: Change::Disk(host, DiskFault::Lose),
        } = event
        {
            self.reference.ended(host.0.into(), true);
        } else if let Event::Opened {
            who,
            conn,
            link,
            peer: Peer::Client(_),
            ..
        } = event
        {
            self.connections.insert((*who, *conn), *link);
        } else if let Event::ClientClosed { link, .. } | Event::ClientLost { link, .. } = event {
            self.left.insert(*link);
        } else if let Event::ClientOpened { client, link } = event {
            self.left.extend(self.links.insert(*client, *link));
        } else if let Event::Emitted {
            who,
            event: NodeEvent::Protocol(event),
            ..
        } = event
            && !self.is_damaged
        {
            if let AgentsEvent::Table(table) = event
                && self.table.is_none_or(|(known, _)| known < table.version())
            {
                self.table = Some((table.version(), context.now));
            }
            return self.emitted(context.step, *who, event);
        } else if let Event::Over = event {
            return self.check_end();
        }
        Ok(())
    }
}
