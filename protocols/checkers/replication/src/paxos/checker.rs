//! The properties that every run of a chat on the replicated log must have.
//!
//! A *slot* is an index of the replicated log. A server's *epoch* increases with each restart.

use super::availability::Availability;
use super::chat::Chat;
use super::generate::LAST;
use super::readers::Readers;
use crate::monitor::{LogDecoder, Monitor};
use chatroom_machine::{Duration, Instant, Machine};
use chatroom_paxos::{NodeEvent, PaxosEvent, Value};
use chatroom_sim::lines::LineObserver;
use chatroom_sim::names::{Client, Host};
use chatroom_sim::observer::{Context, Event, Violation};
use chatroom_sim::plan::Plan;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::waiver::PROTOCOL;
use std::collections::BTreeMap;

/// Property: no two servers learn different values for one slot, in any incarnation (one run of a
/// server).
pub const AGREEMENT: &str = "agreement";
/// Property: every decided value was sent by a client, or is a no-op.
pub const VALIDITY: &str = "validity";
/// Property: every log that a client reads or watches has the messages in slot order, without gaps.
/// The chat room shows a repeated message once, and a watcher may skip messages that it is told it
/// missed.
pub const ORDER: &str = "order";
/// Property: every acknowledged message was decided, and is at the acknowledged position in the
/// log.
pub const ACKNOWLEDGED: &str = "acknowledged";
/// Property: every acknowledged message is in all logs that are shown at the end.
pub const DURABILITY: &str = "durability";
/// Property: at the end all servers show the same log.
pub const ALIKE: &str = "alike";
/// Property: once all faults are over and a majority is up, every message is acknowledged within
/// [`PROGRESS_BOUND`]. Plans with permanently slow links or disks get more time.
pub const PROGRESS: &str = "progress";
/// The time limit of [`PROGRESS`], for messages that are sent once the group must have recovered.
pub const PROGRESS_BOUND: Duration = Duration::from_millis(2_000);

/// An event, with its step in the run.
#[derive(Clone, Debug)]
struct Seen<T> {
    what: T,
    step: u64,
}

/// The checker for the chats on the replicated log: observes a run, and checks agreement, validity,
/// order, durability and progress.
#[derive(Clone, Debug)]
pub struct Judge {
    chat: Chat,
    /// The messages that clients sent, by identity.
    sent: BTreeMap<String, String>,
    /// The values of all slots that any server has learned.
    decided: BTreeMap<u64, Seen<Value>>,
    /// The complete log, up to the first slot that is not decided: each message with its server.
    log: Vec<(u32, String)>,
    /// The number of commands before each message in `log`.
    positions: BTreeMap<String, u64>,
    /// By server: the epoch and number of its last command in the log.
    streams: BTreeMap<u32, (u64, u64)>,
    /// The first slot that is not in `log`.
    next: u64,
    /// The number of commands before the slot `next`.
    index: u64,
    /// The messages that are acknowledged, or were shown to their client, with the step.
    acknowledged: BTreeMap<String, u64>,
    /// The last message of each client, until it is acknowledged.
    unacknowledged: BTreeMap<Client, Seen<(String, Instant)>>,
    readers: Readers,
    last_message: Instant,
    /// The log that each server showed at the end, and when.
    last: BTreeMap<Host, Seen<(Vec<String>, Instant)>>,
    availability: Availability,
    monitor: Option<Monitor<LogDecoder>>,
    sometimes: Sometimes,
}

impl Judge {
    /// Creates a checker for a run of this plan.
    #[must_use]
    pub fn new(chat: Chat, plan: &Plan) -> Self {
        let mut sometimes = Sometimes::new();
        let of_chat = match chat {
            Chat::Room => ["acknowledged again"].as_slice(),
            Chat::Ordered => &["watched", "missed"],
        };
        of_chat.iter().for_each(|name| sometimes.expect(name));
        for name in [
            "acknowledged",
            "several commands in one slot",
            "took a snapshot",
            "installed a peer's snapshot",
            "led",
            "deposed",
            "judged progress",
            "judged progress after a lost disk",
            "judged progress without a corrupt disk",
            "other members",
            "no vote",
            "restarted with a log",
        ] {
            sometimes.expect(name);
        }
        Self {
            chat,
            sent: BTreeMap::new(),
            decided: BTreeMap::new(),
            log: Vec::new(),
            positions: BTreeMap::new(),
            streams: BTreeMap::new(),
            next: 0,
            index: 0,
            acknowledged: BTreeMap::new(),
            unacknowledged: BTreeMap::new(),
            readers: Readers::default(),
            last_message: Instant::ZERO,
            last: BTreeMap::new(),
            availability: Availability::new(plan),
            monitor: None,
            sometimes,
        }
    }

    /// Also checks the rules of Paxos, for servers whose configuration `decoder` describes.
    pub(super) fn with_monitor(mut self, decoder: LogDecoder) -> Self {
        self.monitor = Some(Monitor::new(decoder));
        self
    }

    /// Takes the coverage counters, which say how often each interesting case occurred in the run.
    pub fn sometimes(&mut self) -> Sometimes {
        core::mem::take(&mut self.sometimes)
    }

    fn decide(&mut self, step: u64, host: Host, slot: u64, value: &Value) -> Result<(), Violation> {
        if let Some(first) = self.decided.get(&slot) {
            return Violation::unless(first.what == *value, AGREEMENT, [first.step, step], || {
                format!(
                    "server {host} learned {} for slot {slot}, and {} was learned before",
                    commands(value),
                    commands(&first.what)
                )
            });
        }
        for entry in value.entries() {
            let message = self.chat.parse_decided(entry.command);
            let said = message.and_then(|(id, text)| Some((self.sent.get(id)?, text)));
            let said = said.is_some_and(|(said, text)| said == text);
            Violation::unless(said, VALIDITY, [step], || {
                let command = entry.command;
                format!("server {host} learned {command:?} for slot {slot}: no client sent it")
            })?;
        }
        let what = value.clone();
        self.decided.insert(slot, Seen { what, step });
        while let Some(value) = self.decided.get(&self.next) {
            self.next += 1;
            if value.what.is_noop() {
                self.sometimes.hit("decided a no-op");
            }
            if value.what.entries().count() > 1 {
                self.sometimes.hit("several commands in one slot");
            }
            for entry in value.what.entries() {
                let position = self.index;
                self.index += 1;
                let Some((id, text)) = self.chat.parse_decided(entry.command) else {
                    continue;
                };
                let stream = self.streams.entry(entry.server).or_default();
                let last = if entry.epoch > stream.0 { 0 } else { stream.1 };
                if entry.epoch < stream.0 || entry.number <= last || entry.after > last {
                    self.sometimes.hit("decided out of order");
                    continue;
                }
                *stream = (entry.epoch, entry.number);
                let is_new = !self.positions.contains_key(id);
                if is_new {
                    self.positions.insert(id.to_owned(), position);
                }
                if is_new || self.chat == Chat::Ordered {
                    self.log.push((entry.server, text.to_owned()));
                }
            }
        }
        Ok(())
    }

    fn acknowledge(&mut self, step: u64, client: Client, id: &str) {
        let again = self.acknowledged.insert(id.to_owned(), step).is_some();
        self.sometimes.hit(if again {
            "acknowledged again"
        } else {
            "acknowledged"
        });
        if self
            .unacknowledged
            .get(&client)
            .is_some_and(|last| last.what.0 == id)
        {
            self.unacknowledged.remove(&client);
        }
    }

    fn check_order(&self, step: u64, client: Client, shown: &[&str]) -> Result<(), Violation> {
        let mut decided = self.log.iter().flat_map(|(_, text)| pieces(text));
        for (at, is) in shown.iter().enumerate() {
            let ought = decided.next();
            Violation::unless(ought == Some(is), ORDER, [step], || {
                format!(
                    "server {} shows {is:?} as entry {at} of the log, but the slots have {ought:?}",
                    client.host
                )
            })?;
        }
        Ok(())
    }

    fn check_shown_log(
        &mut self,
        step: u64,
        now: Instant,
        client: Client,
        log: &str,
    ) -> Result<(), Violation> {
        let shown: Vec<&str> = pieces(log).collect();
        self.check_order(step, client, &shown)?;
        if self.chat == Chat::Ordered {
            for id in self.readers.shown(step, client, &shown)? {
                self.acknowledge(step, client, &id);
            }
        }
        if client.number == LAST {
            let what = (shown.into_iter().map(str::to_owned).collect(), now);
            self.last.insert(client.host, Seen { what, step });
        }
        Ok(())
    }

    /// Checks what must hold at the end, if the group must have recovered.
    fn check_end(&mut self, now: Instant) -> Result<(), Violation> {
        let recovery = &self.availability.recovery;
        let why_not_due = recovery.why_not_caught_up(self.last_message, now);
        if let Some(cause) = self.availability.why_stalled().or(why_not_due) {
            for property in [PROGRESS, ALIKE, DURABILITY] {
                self.sometimes.waive(property, cause, now);
            }
            return Ok(());
        }
        self.sometimes.hit("judged progress");
        if self.availability.has_lost_disks() {
            self.sometimes.hit("judged progress after a lost disk");
        }
        if self.availability.has_corrupt_disk() {
            self.sometimes.hit("judged progress without a corrupt disk");
        }
        if let Some(host) = self.availability.without_vote() {
            Violation::unless(false, PROGRESS, [], || {
                format!("server {host} forgot its promises and never got its vote back")
            })?;
        }
        for (client, last) in &self.unacknowledged {
            let (id, sent) = &last.what;
            let waited = now.since(*sent);
            if !self.availability.is_up(client.host) {
                continue;
            } else if let Some(cause) = recovery.why_not_recovered(*sent) {
                self.sometimes.waive(PROGRESS, cause, now);
                continue;
            }
            Violation::unless(false, PROGRESS, [last.step], || {
                let (up, of) = self.availability.count();
                format!(
                    "message {id}, sent to server {} with {up} of {of} servers up, is not \
                     acknowledged after {waited}",
                    client.host
                )
            })?;
        }
        let is_premature = |log: &Seen<(_, Instant)>| {
            let cause = recovery.why_not_caught_up(self.last_message, log.what.1);
            cause.is_some()
        };
        if self.last.values().any(is_premature) {
            // Without a fault, the plan simply has no final reads.
            if let Some(cause) = recovery.why_not_recovered(self.last_message) {
                self.sometimes.waive(ALIKE, cause, now);
                self.sometimes.waive(DURABILITY, cause, now);
            }
            return Ok(());
        }
        self.check_last_logs()
    }

    fn check_last_logs(&self) -> Result<(), Violation> {
        let mut last = self.last.iter();
        let Some((first, log)) = last.next() else {
            return Ok(());
        };
        for (host, other) in last {
            let alike = other.what.0 == log.what.0;
            Violation::unless(alike, ALIKE, [log.step, other.step], || {
                let a = log.what.0.len();
                let b = other.what.0.len();
                format!("in the end servers {first} and {host} show logs of {a} and {b} messages")
            })?;
        }
        for (id, ack) in &self.acknowledged {
            let shown = |piece: &str| log.what.0.iter().any(|shown| shown == piece);
            let shown = self
                .sent
                .get(id)
                .is_some_and(|text| pieces(text).all(shown));
            Violation::unless(shown, DURABILITY, [*ack, log.step], || {
                format!("message {id} was acknowledged, but no server shows it in the end")
            })?;
        }
        Ok(())
    }
}

/// Splits a log, or a message in it, at the commas that also separate messages.
pub(super) fn pieces(log: &str) -> impl Iterator<Item = &str> {
    log.split(',').filter(|piece| !piece.is_empty())
}

/// Describes the value of a slot for a report.
fn commands(value: &Value) -> String {
    if value.is_noop() {
        return "a no-op".to_owned();
    }
    if let Some(change) = value.change() {
        return format!("the members {}", change.members);
    }
    let named = value.entries().map(|entry| {
        let command = entry.command;
        let number = entry.number;
        let server = entry.server;
        format!("{command:?} (command {number} of server {server})")
    });
    named.collect::<Vec<_>>().join(", ")
}

impl<M: Machine<Event = NodeEvent>> LineObserver<M> for Judge {
    fn client_sent(
        &mut self,
        context: &Context<'_, M>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        let line = String::from_utf8_lossy(line);
        if self.chat == Chat::Ordered && line == self.chat.get() {
            self.readers.requested(client);
        }
        let Some((id, text)) = self.chat.parse_sent(&line) else {
            return Ok(());
        };
        let id = id.to_owned();
        let text = text.to_owned();
        if self.chat == Chat::Ordered {
            self.readers.sent(client, &text);
        }
        self.sent.entry(id.clone()).or_insert(text);
        self.last_message = context.now;
        self.last.clear();
        if client.number == LAST {
            let what = (id, context.now);
            let step = context.step;
            self.unacknowledged.insert(client, Seen { what, step });
        }
        Ok(())
    }

    fn client_received(
        &mut self,
        context: &Context<'_, M>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        if self.availability.doubt().is_some() {
            return Ok(());
        }
        let line = String::from_utf8_lossy(line);
        let step = context.step;
        if let Some(log) = self.chat.parse_shown(&line) {
            return self.check_shown_log(step, context.now, client, log);
        }
        match (self.chat, line.split_once(' ')) {
            (Chat::Room, Some(("ack", ack))) => {
                let (id, position) = ack.split_once(' ').unwrap_or((ack, ""));
                let is = self.positions.get(id);
                let right = is.is_some_and(|is| is.to_string() == position);
                Violation::unless(right, ACKNOWLEDGED, [step], || {
                    format!("message {id} is acknowledged at position {position}, but is at {is:?}")
                })?;
                self.acknowledge(step, client, id);
            }
            (Chat::Ordered, Some(("error", _))) => self.readers.failed(client, &line),
            (Chat::Ordered, Some(("delivered", told))) => {
                let (sender, text) = told.split_once(' ').unwrap_or((told, ""));
                let sender = sender.parse().unwrap_or(u32::MAX);
                self.readers.told(step, client, sender, text, &self.log)?;
                self.sometimes.hit("watched");
            }
            (Chat::Ordered, Some(("gap", missed))) => {
                let (sender, count) = missed.split_once(' ').unwrap_or((missed, ""));
                let sender = sender.parse();
                let count = count.parse();
                self.readers
                    .missed(client, sender.unwrap_or(u32::MAX), count.unwrap_or(0));
                self.sometimes.hit("missed");
            }
            (Chat::Room | Chat::Ordered, _) => {}
        }
        Ok(())
    }

    fn observe(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, NodeEvent>,
    ) -> Result<(), Violation> {
        self.check_event(context, event)?;
        match &mut self.monitor {
            Some(monitor) => monitor.observe(context, event, &mut self.sometimes),
            None => Ok(()),
        }
    }
}

impl Judge {
    /// Checks the end-to-end properties.
    fn check_event<M: Machine>(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, NodeEvent>,
    ) -> Result<(), Violation> {
        self.availability.observe(context.now, event);
        if let Some(doubt) = self.availability.doubt() {
            self.sometimes.waive(PROTOCOL, doubt.cause(), context.now);
            return Ok(());
        }
        self.availability.check_refusal(context, event)?;
        match event {
            Event::ClientOpened { client, .. } => self.readers.connect(*client),
            Event::ClientClosed { client, .. } => _ = self.unacknowledged.remove(client),
            Event::Started { .. } if self.next > 0 => self.sometimes.hit("restarted with a log"),
            Event::Over => self.check_end(context.now)?,
            Event::Emitted {
                who,
                event: NodeEvent::Protocol(event),
                ..
            } => match event {
                PaxosEvent::Decided { slot, value } => {
                    self.decide(context.step, who.host, *slot, value)?;
                }
                PaxosEvent::Disagreement { .. } => {
                    let host = who.host;
                    let property = AGREEMENT;
                    Violation::unless(false, property, [context.step], || {
                        format!("server {host}: {event}")
                    })?;
                }
                PaxosEvent::Snapshot { .. } => self.sometimes.hit("took a snapshot"),
                PaxosEvent::Restored { .. } => {
                    self.sometimes.hit("installed a peer's snapshot");
                }
                PaxosEvent::Leading { .. } => self.sometimes.hit("led"),
                PaxosEvent::Deposed { .. } => self.sometimes.hit("deposed"),
                PaxosEvent::Members { .. } => self.sometimes.hit("other members"),
                PaxosEvent::NoVote { .. } => self.sometimes.hit("no vote"),
                PaxosEvent::VotesLost { .. } => self.sometimes.hit("votes lost"),
            },
            _ => {}
        }
        Ok(())
    }
}
