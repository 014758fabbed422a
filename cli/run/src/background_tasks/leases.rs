//! What the servers are told of attempts: `hold` while one lasts, its events, and its end.
//!
//! All of these requests are safe to repeat, and any server takes them. So one that gets no answer,
//! or `unavailable`, is sent again by the next *route*, which stands for another connection.

use super::{AttemptId, Io};
use chatroom_entity_protocol::job::{
    self, Ending, Held, Hold, JOB_TYPE_PREFIX, Policy, Progress, Tickets,
};
use chatroom_entity_protocol::limits::{LEASE, MAX_REPORT, MAX_WINDOW};
use chatroom_entity_protocol::{Code, Operation, Outcome, Request, Ticket};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::rc::Rc;
use std::time::Duration;
use tracing::warn;

const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a request waits for its answer before another route is tried.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The size of the events in one `emit`.
const MAX_BATCH: usize = MAX_REPORT / 2;
/// The size of an attempt's unconfirmed events at which its worker has to wait.
pub(super) const MAX_BACKLOG: usize = 1 << 20;

/// What a server has said of an attempt.
#[derive(Debug)]
pub(super) enum Verdict {
    /// It may run until this time.
    Held(Duration),
    /// It must stop, and has the lease until this time.
    Cancelled(Duration),
    /// It has no lease, and nothing more is sent about it.
    Lost,
    /// Its events will never be taken, for this reason.
    EventsRefused(String),
}

/// How an attempt has ended: an [`Ending`] that owns its text.
#[derive(Clone, Debug)]
pub(super) enum End {
    Value(String),
    Error(Code, String),
    Again(String),
    Crashed(String),
}

impl End {
    fn borrow(&self) -> Ending<'_> {
        match self {
            Self::Value(value) => Ending::Result(Outcome::Ok(value)),
            Self::Error(code, reason) => Ending::Result(Outcome::Error(*code, reason)),
            Self::Again(reason) => Ending::Again(reason),
            Self::Crashed(reason) => Ending::Crashed(reason),
        }
    }
}

#[derive(Debug)]
struct Lease {
    function: Rc<str>,
    ticket: Ticket,
    /// How many events a server has confirmed.
    confirmed: u64,
    events: VecDeque<String>,
    backlog: usize,
    /// How many of `events` have been sent. A repetition must have the same ones.
    batch: usize,
    end: Option<End>,
    /// The tag of the `emit` or `end` that is on its way.
    awaited: Option<u64>,
}

#[derive(Debug)]
enum Subject {
    Hold(Vec<AttemptId>),
    /// With the number of events that its success confirms in all.
    Emit(AttemptId, u64),
    End(AttemptId),
}

/// A request without an answer. It is kept beyond its timeout, since a late answer counts too.
#[derive(Debug)]
struct Open {
    subject: Subject,
    sent: Duration,
    route: usize,
}

#[derive(Debug, Default)]
pub(super) struct Leases {
    holder: String,
    /// The policies that the deployed code declares, by function. Each `hold` tells the servers.
    pub(super) policies: BTreeMap<String, Policy>,
    leases: BTreeMap<AttemptId, Lease>,
    tickets: BTreeSet<(Rc<str>, Ticket)>,
    /// The attempts for which no `hold` has been sent yet.
    new: Vec<AttemptId>,
    /// The attempts that may have something to send.
    due: BTreeSet<AttemptId>,
    /// The attempts that have reached [`MAX_BACKLOG`].
    pub(super) congested: BTreeSet<AttemptId>,
    open: BTreeMap<u64, Open>,
    last_tag: u64,
    route: usize,
    next_renewal: Duration,
}

impl Leases {
    pub(super) fn new(holder: String) -> Self {
        Self {
            holder,
            ..Self::default()
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    /// Asks for a lease. Returns false if that has already been done for this ticket.
    pub(super) fn take(&mut self, id: AttemptId, function: &Rc<str>, ticket: Ticket) -> bool {
        if !self.tickets.insert((Rc::clone(function), ticket)) {
            return false;
        }
        let lease = Lease {
            function: Rc::clone(function),
            ticket,
            confirmed: 0,
            events: VecDeque::new(),
            backlog: 0,
            batch: 0,
            end: None,
            awaited: None,
        };
        self.leases.insert(id, lease);
        self.new.push(id);
        true
    }

    pub(super) fn emit(&mut self, id: AttemptId, event: &str) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.events.push_back(event.to_owned());
            lease.backlog += event.len() + 1;
            if lease.backlog >= MAX_BACKLOG {
                self.congested.insert(id);
            }
            self.due.insert(id);
        }
    }

    /// Sends the end after the events. The lease is renewed until a server has taken all of them.
    pub(super) fn end(&mut self, id: AttemptId, end: End) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.end = Some(end);
            self.due.insert(id);
        }
    }

    /// Sends what is due.
    pub(super) fn flush(&mut self, io: &mut impl Io, now: Duration) {
        if now >= self.next_renewal {
            self.next_renewal = now + RENEWAL_INTERVAL;
            self.repeat_unanswered(now);
            self.new = self.leases.keys().copied().collect();
        }
        let ids = mem::take(&mut self.new);
        self.hold(io, now, ids);
        for id in mem::take(&mut self.due) {
            self.send_next(io, now, id);
        }
    }

    fn repeat_unanswered(&mut self, now: Duration) {
        self.open.retain(|_, open| now < open.sent + LEASE);
        let is_late = |open: &Open| now >= open.sent + ANSWER_TIMEOUT;
        if self
            .open
            .values()
            .any(|open| is_late(open) && open.route == self.route)
        {
            self.route += 1;
        }
        for (id, lease) in &mut self.leases {
            let is_over = |tag: &mut u64| self.open.get(tag).is_none_or(is_late);
            if lease.awaited.take_if(is_over).is_some() {
                self.due.insert(*id);
            }
        }
    }

    /// Sends one `hold` for each function and epoch.
    fn hold(&mut self, io: &mut impl Io, now: Duration, ids: Vec<AttemptId>) {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for id in ids {
            if let Some(lease) = self.leases.get(&id) {
                let group = groups.entry((&lease.function, lease.ticket.epoch));
                group.or_default().push((id, lease.ticket.number));
            }
        }
        for ((function, epoch), group) in groups {
            for part in group.chunks(MAX_WINDOW) {
                let (ids, numbers): (Vec<_>, Vec<_>) = part.iter().copied().unzip();
                let numbers = Tickets::encode(numbers);
                let hold = Hold {
                    holder: &self.holder,
                    epoch,
                    tickets: Tickets::parse(&numbers).expect("they are few enough"),
                    policy: self.policies.get(&**function).copied(),
                };
                self.last_tag += 1;
                let request = encode(self.last_tag, function, Operation::Hold(hold));
                io.ask(self.route, &request);
                let open = self.opened(Subject::Hold(ids), now);
                self.open.insert(self.last_tag, open);
            }
        }
    }

    /// Sends an attempt's next events or its end, unless an earlier request is on its way.
    fn send_next(&mut self, io: &mut impl Io, now: Duration, id: AttemptId) {
        let Some(lease) = self
            .leases
            .get_mut(&id)
            .filter(|lease| lease.awaited.is_none())
        else {
            return;
        };
        let name = job::Lease {
            holder: &self.holder,
            ticket: lease.ticket,
        };
        if lease.batch == 0 {
            let mut size = 0;
            let batch = lease.events.iter().take_while(|event| {
                size += event.len() + 1;
                size <= MAX_BATCH
            });
            lease.batch = batch.count();
        }
        let events = lease.events.make_contiguous()[..lease.batch].join("\t");
        let (subject, operation) = if lease.batch > 0 {
            let progress = Progress {
                earlier: lease.confirmed,
                events: &events,
            };
            let total = lease.confirmed + lease.batch as u64;
            (Subject::Emit(id, total), Operation::Emit(name, progress))
        } else if let Some(end) = &lease.end {
            (Subject::End(id), Operation::End(name, end.borrow()))
        } else {
            return;
        };
        self.last_tag += 1;
        io.ask(
            self.route,
            &encode(self.last_tag, &lease.function, operation),
        );
        lease.awaited = Some(self.last_tag);
        let open = self.opened(subject, now);
        self.open.insert(self.last_tag, open);
    }

    const fn opened(&self, subject: Subject, now: Duration) -> Open {
        Open {
            subject,
            sent: now,
            route: self.route,
        }
    }

    /// Returns what a reply means for the attempts.
    pub(super) fn handle_reply(&mut self, tag: u64, result: &str) -> Vec<(AttemptId, Verdict)> {
        let Some(open) = self.open.remove(&tag) else {
            return Vec::new();
        };
        let outcome = match Outcome::parse(result) {
            Ok(Outcome::Ok(fields)) => Ok(fields),
            Ok(Outcome::Error(Code::Invalid | Code::TooLong | Code::NotFound, why)) => Err(why),
            // The next renewal repeats the request.
            _ => {
                self.route = self.route.max(open.route + 1);
                return Vec::new();
            }
        };
        match (open.subject, outcome) {
            (Subject::Hold(ids), Ok(held)) => self.apply_held(&ids, held, open.sent + LEASE),
            (Subject::Hold(ids), Err(why)) => {
                warn!("a server refuses the leases of tasks: {why}");
                self.apply_held(&ids, "", open.sent)
            }
            (Subject::Emit(id, total), Ok(held)) => {
                self.confirm(id, total);
                // Only a `hold` renews a lease.
                self.apply_held(&[id], held, Duration::ZERO)
            }
            (Subject::Emit(id, _), Err(why)) => {
                self.confirm(id, u64::MAX);
                vec![(id, Verdict::EventsRefused(why.to_owned()))]
            }
            (Subject::End(id), outcome) => {
                if let Err(why) = outcome {
                    warn!("a server refuses the result of a task: {why}");
                }
                self.remove(id);
                Vec::new()
            }
        }
    }

    /// Drops an attempt's events up to the number `total`.
    fn confirm(&mut self, id: AttemptId, total: u64) {
        let Some(lease) = self
            .leases
            .get_mut(&id)
            .filter(|lease| lease.confirmed < total)
        else {
            return;
        };
        while lease.confirmed < total
            && let Some(event) = lease.events.pop_front()
        {
            lease.confirmed += 1;
            lease.backlog -= event.len() + 1;
        }
        lease.batch = 0;
        lease.awaited = None;
        if lease.backlog < MAX_BACKLOG {
            self.congested.remove(&id);
        }
        self.due.insert(id);
    }

    fn apply_held(
        &mut self,
        ids: &[AttemptId],
        held: &str,
        until: Duration,
    ) -> Vec<(AttemptId, Verdict)> {
        let Ok(held) = Held::parse(held) else {
            return Vec::new();
        };
        let running: BTreeSet<_> = held.running.numbers().collect();
        let cancelled: BTreeSet<_> = held.cancelled.numbers().collect();
        let mut verdicts = Vec::new();
        for &id in ids {
            let Some(lease) = self.leases.get(&id) else {
                continue;
            };
            let verdict = if running.contains(&lease.ticket.number) {
                Verdict::Held(until)
            } else if cancelled.contains(&lease.ticket.number) {
                Verdict::Cancelled(until)
            } else {
                self.remove(id);
                Verdict::Lost
            };
            verdicts.push((id, verdict));
        }
        verdicts
    }

    fn remove(&mut self, id: AttemptId) {
        if let Some(lease) = self.leases.remove(&id) {
            self.tickets.remove(&(lease.function, lease.ticket));
            self.congested.remove(&id);
        }
    }
}

fn encode(tag: u64, function: &str, operation: Operation<'_>) -> String {
    let request = Request::Entity {
        entity_type: &format!("{JOB_TYPE_PREFIX}{function}"),
        key: function,
        operation,
    };
    request.encode(tag)
}
