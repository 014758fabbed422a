//! The chat's checker: an observer that verifies the twelve guarantees from the servers' logs and
//! replies.
//!
//! An incarnation (one process, from start to exit) numbers the broadcasts that it accepts. The
//! entries that a log has from it must be consecutive broadcasts, from the start of one of their
//! sessions on. A gap must be announced. Only if a server sends no `hello`, the greeting in which
//! it says which broadcasts it has, may a new session leave a gap without that.
//!
//! The [optional checks](OPTIONAL) also look at what travels on links, and when. They are reported
//! at the end of a run, and only if it has broken no guarantee.
//!
//! Damaged bytes may change identities and payloads, so with the fault profile `bytes`, which
//! damages them, the delivery properties (1 to 4 and 6 to 8) and the reasons for lost links are not
//! checked.

mod client;
mod faults;
mod inbox;
mod members;
mod property;
mod reach;
mod replies;
mod sessions;
mod state;

pub use property::*;

use super::{Chat, Setup, cases};
use chatroom_chat::{ChatEvent, NodeEvent, Options};
use chatroom_core::{Limits, MASTERS};
use chatroom_machine::{Conn, Duration, Instant};
use chatroom_sim::names::{Client, Host, Incarnation};
use chatroom_sim::observer::{Context, Ending, Event, Observer, Violation};
use chatroom_sim::plan::{Change, Plan};
use chatroom_sim::recovery::Recovery;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::waiver;
use client::Request;
use members::Members;
use state::{Handles, IncarnationState, Link, host_of};
use std::collections::BTreeMap;

/// How long a dead or silent peer may be considered alive after its last byte.
pub(crate) const DETECTION_LIMIT: Duration = Duration::from_millis(1000);
/// How long two servers that can reach each other may take to report each other as up.
pub(crate) const RECONNECT_LIMIT: Duration = Duration::from_millis(1000);
/// How long after a fault a link may still be lost because of it: by a silence that began with the
/// fault, or by a failed greeting.
pub(crate) const AFTERMATH: Duration = Duration::from_millis(2000);
/// How long a delivery or a reply may take without faults. One that has been pending for longer at
/// the end of a run is a violation.
pub(crate) const SETTLED: Duration = Duration::from_millis(1000);
/// How long a session on which messages are due may receive nothing, if there is no fault between
/// its two servers.
pub(crate) const STALL: Duration = Duration::from_millis(300);
/// The interval at which timing properties are checked, besides at every event that concerns them.
const SCAN: Duration = Duration::from_millis(20);

/// The properties that rely on what peers receive from each other.
const OF_INTACT_LINKS: [&str; 8] = [
    NO_CREATION,
    NO_DUPLICATION,
    FIFO,
    INCARNATION_ORDER,
    VALIDITY,
    PREFIX,
    EMPTY_START,
    ACCURACY,
];

/// The chat's checker: verifies the protocol's twelve properties during a run, and counts the
/// interesting cases that the run covers.
#[derive(Clone, Debug)]
pub struct Judge {
    limits: Limits,
    /// The maximum size of a log in bytes.
    log_limit: u64,
    hosts: usize,
    /// Whether nothing but crashes can go wrong, so that there must be no gaps.
    strict: bool,
    /// The servers that send no `hello`, as a bit mask.
    no_hello: u64,
    /// Whether a link has begun to damage bytes: messages may arrive altered, and identities may be wrong.
    damaged: bool,
    /// The state of every server process so far, indexed by host and then by incarnation.
    incarnations: Vec<Vec<IncarnationState>>,
    links: Vec<Link>,
    /// The connection handles of each host's current process.
    handles: Vec<Handles>,
    clients: BTreeMap<Client, usize>,
    recovery: Recovery,
    /// For each pair of servers, the smaller id first: when one last had good reason to disconnect
    /// the other.
    losses: BTreeMap<(Host, Host), Instant>,
    members: Members,
    /// Links with replies that are checked once all events of the same moment have been seen.
    unchecked: Vec<usize>,
    unchecked_at: Instant,
    next_scan: Instant,
    sometimes: Sometimes,
    /// The optional checks that are left out, and the first failure of another one.
    skipped: Vec<&'static str>,
    deferred: Option<Violation>,
    /// The commands that clients sent, and that a changed chat has in addition to ours.
    added_commands: Vec<Box<str>>,
}

fn past(since: Instant, span: Duration, now: Instant) -> bool {
    since + span < now
}

/// Returns a violation with its steps in order.
fn violated<T>(
    property: &'static str,
    text: impl Into<String>,
    events: &[u64],
) -> Result<T, Violation> {
    let mut events = events.to_vec();
    events.sort_unstable();
    events.dedup();
    Err(Violation {
        property,
        text: text.into(),
        events,
    })
}

type CheckResult = Result<(), Violation>;

impl Judge {
    /// Creates a checker for a run of `plan` with servers set up by `setup`.
    #[must_use]
    pub fn new(plan: &Plan, setup: Setup) -> Self {
        let hosts = usize::from(plan.hosts);
        let only_crashes = plan.events.iter().all(|event| {
            matches!(event.change, Change::Start(_) | Change::Kill(..))
                || event.change.client().is_some()
        });
        let mut sometimes = Sometimes::new();
        for case in cases::expected(setup.profile) {
            sometimes.expect(case);
        }
        let usual = Limits::default();
        Self {
            hosts,
            strict: only_crashes
                && setup.limits.lag >= usual.lag
                && setup.options.log >= Options::default().log,
            damaged: false,
            limits: setup.limits,
            log_limit: setup.options.log,
            no_hello: setup.no_hello,
            incarnations: vec![Vec::new(); hosts],
            links: Vec::new(),
            handles: vec![Handles::default(); hosts],
            clients: BTreeMap::new(),
            recovery: Recovery::new(plan, AFTERMATH),
            losses: BTreeMap::new(),
            members: Members::new(hosts),
            unchecked: Vec::new(),
            unchecked_at: Instant::ZERO,
            next_scan: Instant::ZERO,
            sometimes,
            skipped: Vec::new(),
            deferred: None,
            added_commands: Vec::new(),
        }
    }

    /// Leaves out some of the [`OPTIONAL`] checks.
    pub(crate) fn without(mut self, checks: &[&'static str]) -> Self {
        self.skipped = checks.to_vec();
        self
    }

    /// Keeps the failure of an optional check for the end of the run, so that it does not hide a
    /// broken guarantee.
    fn defer(&mut self, check: &'static str, text: String, events: &[u64]) {
        if self.deferred.is_none() && !self.skipped.contains(&check) {
            self.deferred = violated::<()>(check, text + &how_to_skip(check), events).err();
        }
    }

    /// Like [`defer`](Self::defer), for a failure that another wire format or a delay may explain.
    fn defer_either(&mut self, text: String, events: &[u64]) {
        if self.skipped.is_empty() {
            self.defer(WIRE_FORMAT, text, events);
        }
    }

    /// Returns the coverage counters, which say how often each interesting case occurred in the
    /// run.
    #[must_use]
    pub(crate) fn into_sometimes(self) -> Sometimes {
        self.sometimes
    }

    fn link(&mut self, number: u64) -> &mut Link {
        let index = usize::try_from(number).unwrap_or(usize::MAX);
        if self.links.len() <= index {
            self.links.resize_with(index + 1, Link::default);
        }
        &mut self.links[index]
    }

    fn state(&self, who: Incarnation) -> &IncarnationState {
        &self.incarnations[who.host.index()][who.number as usize]
    }

    fn state_mut(&mut self, who: Incarnation) -> &mut IncarnationState {
        &mut self.incarnations[who.host.index()][who.number as usize]
    }

    /// Returns the current incarnation of a host, if it is up.
    fn running(&self, host: usize) -> Option<&IncarnationState> {
        self.incarnations[host]
            .last()
            .filter(|state| state.ended.is_none())
    }

    /// Returns the link and side of a handle that a machine reported.
    fn find_link(
        &self,
        who: Incarnation,
        conn: Conn,
        step: u64,
    ) -> Result<(usize, usize), Violation> {
        match self.handles[who.host.index()].get(conn) {
            Some(found) => Ok(found),
            None => violated(
                BOUNDS,
                format!("server {who} emitted an event for {conn}, a connection that it never had"),
                &[step],
            ),
        }
    }

    fn handle_started(&mut self, now: Instant, who: Incarnation) {
        let host = who.host.index();
        if who.number > 0
            && (0..self.hosts).any(|i| self.running(i).is_some_and(|l| !l.broadcasts.is_empty()))
        {
            self.sometimes.hit(cases::RETURN);
        }
        self.handles[host].clear();
        self.members.set_reported(now, host, self.hosts);
        self.incarnations[host].push(IncarnationState::new(who, now, self.hosts));
    }

    fn handle_ended(&mut self, step: u64, who: Incarnation, how: Ending) -> CheckResult {
        let state = &mut self.incarnations[who.host.index()][who.number as usize];
        state.ended = Some(how);
        if how == Ending::Done {
            self.sometimes.hit(cases::ENDED);
        }
        let sessions: Vec<usize> = state.up.iter().copied().flatten().collect();
        let clients = std::mem::take(&mut state.clients);
        let requested_crash = |link: &usize| {
            let client = self.links[*link].client.as_ref();
            client.is_some_and(|client| {
                client
                    .executable()
                    .any(|pending| pending.request == Request::Crash)
            })
        };
        if how == Ending::Crashed && !clients.iter().any(requested_crash) {
            let text = format!("server {who} crashed, but no master had sent `crash`");
            return violated(REPLIES, text, &[step]);
        }
        for link in sessions {
            for side in &mut self.links[link].sides {
                if side.who == Some(who) {
                    side.up = false;
                }
            }
        }
        Ok(())
    }

    fn handle_change(&mut self, now: Instant, change: &Change) {
        if change.corrupts_link() {
            self.damaged = true;
            for property in OF_INTACT_LINKS {
                self.sometimes
                    .waive(property, waiver::Cause::CORRUPTION, now);
            }
        }
        match change {
            Change::StopReading(client, stopped) => {
                if let Some(link) = self.clients.get(client)
                    && let Some(client) = &mut self.links[*link].client
                {
                    client.not_reading = *stopped;
                    client.not_reading_until = now;
                }
            }
            // To the server, a jump of its clock is a pause.
            Change::Jump(host, _) => {
                if let Some(who) = self.running(host.index()).map(|state| state.who) {
                    self.state_mut(who).resumed_at = now;
                }
            }
            Change::Resize(host, servers) => self.members.set_target(now, *host, *servers),
            Change::ExhaustDescriptors(_, true) => self.sometimes.hit(cases::ACCEPT_RETRY),
            _ => {}
        }
    }

    fn handle_emitted<M: Chat>(
        &mut self,
        context: &Context<'_, M>,
        who: Incarnation,
        event: &NodeEvent,
    ) -> CheckResult {
        let now = context.now;
        let step = context.step;
        match event {
            NodeEvent::Protocol(ChatEvent::Delivered { sender, conn, text }) => {
                if conn.is_some() || *sender != u32::from(who.host.0) {
                    return self.handle_delivery(now, step, who, *conn, *sender, text);
                }
                self.handle_broadcast(now, step, who, text)?;
            }
            NodeEvent::Up { peer, conn } => self.handle_up(now, step, who, *peer, *conn)?,
            NodeEvent::Down {
                peer,
                conn,
                reason,
                silence: _,
            } => self.handle_down(now, step, who, *peer, *conn, *reason)?,
            NodeEvent::Closed { conn, reason, .. } => {
                self.handle_closed(now, step, who, *conn, *reason)?
            }
            NodeEvent::Protocol(ChatEvent::LogFull { bytes: _ }) => {
                self.handle_log_full(step, who)?
            }
            NodeEvent::Protocol(ChatEvent::Gap { peer, count }) => {
                self.handle_gap(now, step, who, *peer, *count)?
            }
            NodeEvent::Ending => self.state_mut(who).shutting_down = true,
            NodeEvent::Skipped { peer, count: _ } => {
                let known = self.no_hello >> (who.host.0 % 64) & 1 == 0;
                if known && !self.damaged {
                    let text = format!("server {who} skipped a line of server {peer}");
                    self.defer(WIRE_FORMAT, text, &[step]);
                }
            }
            NodeEvent::Resized { before: _, servers } => {
                self.handle_resized(now, step, who, *servers)?
            }
            NodeEvent::Incompatible { peer, .. }
                if !self.damaged
                    && !self
                        .members
                        .recently_disagreed(who.host, Host(*peer as u16), now) =>
            {
                let text = format!("server {who} reported server {peer} as incompatible");
                return violated(ACCURACY, text, &[step]);
            }
            NodeEvent::StreamStarted {
                peer: _,
                conn,
                count,
                resumed: _,
                lost,
            } => self.handle_stream_started(now, step, who, *conn, *count, *lost)?,
            NodeEvent::Incompatible { .. } | NodeEvent::AcceptFailed { listener: _ } => {}
        }
        self.check_gauges(context, who.host)
    }

    /// Checks everything that must hold by now.
    fn scan<M: Chat>(&mut self, context: &Context<'_, M>) -> CheckResult {
        self.next_scan = context.now + SCAN;
        for host in 0..self.hosts {
            self.check_silences(context.now, context.step, host)?;
            if let Some((text, events)) = self.find_stall(context.now, context.step, host) {
                self.defer(ARRIVAL_TIME, text, &events);
            }
            self.check_membership(context.now, context.step, host)?;
            for other in 0..host {
                self.check_reconnection(context.now, context.step, host, other)?;
            }
            if let Ok(host) = u16::try_from(host) {
                self.check_gauges(context, Host(host))?;
            }
        }
        Ok(())
    }

    fn check_end<M: Chat>(&mut self, context: &Context<'_, M>) -> CheckResult {
        self.check_validity(context.now, context.step)?;
        self.check_pending(context.now, context.step)?;
        self.check_watch_events(context.step)?;
        self.check_counters(context);
        self.count_partial_arrivals();
        self.deferred.take().map_or(Ok(()), Err)
    }
}

impl<M: Chat> Observer<M> for Judge {
    fn observe(&mut self, context: &Context<'_, M>, event: &Event<'_, NodeEvent>) -> CheckResult {
        let now = context.now;
        let step = context.step;
        if !self.unchecked.is_empty()
            && (now != self.unchecked_at
                || matches!(
                    event,
                    Event::Received { .. }
                        | Event::Change { .. }
                        | Event::Ended { .. }
                        | Event::Over
                ))
        {
            self.check_replies()?;
        }
        if now >= self.next_scan {
            self.scan(context)?;
        }
        self.recovery.observe(now, event);
        match event {
            Event::Received {
                who,
                conn: _,
                link,
                offset: _,
                bytes,
            } => self.handle_received::<M>(now, step, *who, *link, bytes),
            Event::Sent {
                who,
                conn: _,
                link,
                offset: _,
                bytes,
            } => self.handle_sent(now, step, *who, *link, bytes),
            Event::Emitted {
                who,
                local: _,
                event,
            } => return self.handle_emitted(context, *who, event),
            Event::Change { change } => self.handle_change(now, change),
            Event::Started { who } => self.handle_started(now, *who),
            Event::Ended { who, how } => return self.handle_ended(step, *who, *how),
            Event::Paused { who } => self.state_mut(*who).paused_at = now,
            Event::Resumed { who } => {
                let state = self.state_mut(*who);
                let span = now.since(state.paused_at);
                state
                    .positions
                    .iter_mut()
                    .flatten()
                    .for_each(|position| position.handle_pause(span));
                self.count_survived_pause(*who);
            }
            Event::Dialling {
                who,
                conn,
                to: _,
                host,
                link,
            } => {
                let held = self.link(*link);
                held.sides[0].who = Some(*who);
                held.target = *host;
                self.handles[who.host.index()].set(*conn, *link as usize, 0);
            }
            Event::Opened {
                who,
                conn,
                link,
                peer,
                listener: Some(listener),
            } => {
                self.link(*link).sides[1].who = Some(*who);
                self.handles[who.host.index()].set(*conn, *link as usize, 1);
                if host_of(*peer).is_none() && *listener == MASTERS {
                    self.handle_client_opened(now, *who, *link, *peer);
                }
            }
            Event::ClientSent {
                client: _,
                link,
                offset,
                bytes,
            } => {
                let held = self.link(*link);
                held.client_sent = offset + bytes.len() as u64;
                held.client_sent_at = now;
            }
            Event::Lost { link, .. } => {
                if let Some(client) = &mut self.link(*link).client {
                    client.disconnected = true;
                }
            }
            Event::Refused {
                who,
                listener,
                link: _,
            } => {
                return self.handle_refused(step, *who, *listener);
            }
            Event::Opened { listener: None, .. }
            | Event::DialFailed { .. }
            | Event::Closed { .. }
            | Event::ClientOpened { .. }
            | Event::ClientReceived { .. }
            | Event::ClientLost { .. }
            | Event::ClientClosed { .. }
            | Event::Disk { .. } => {}
            Event::Over => {
                self.waive_open_detections(now);
                return self.check_end(context);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn past_excludes_the_exact_end() {
        let since = Instant::from_micros(700);
        let now = |micros| {
            past(
                since,
                Duration::from_micros(30),
                Instant::from_micros(micros),
            )
        };
        assert_eq!([729, 730, 731].map(now), [false, false, true]);
    }
}
