//! The jobs of one function, which are kept under its name. [Their owners](super::posts) are other
//! entities.
//!
//! A job waits in a queue until fewer than the function's limit have a *slot*. A slot has a ticket,
//! and is offered until a supervisor takes a lease on it. It is freed when its attempt ends or its
//! lease lapses. The job then ends, or pauses and goes to the back of the queue, so that jobs which
//! keep failing can't starve the others.

use super::mailbox::MAX_KEPT_REASON;
use super::post_record::{read_policy, write_policy};
use super::posts::{HAD_BEGUN, NEVER_BEGAN};
use super::records::{Kind, number_of, owner_of, text};
use super::timers::due_time;
use super::traces::{read_lineage, write_lineage};
use super::{Bug, Entities};
use crate::agent::{Address, Turn};
use crate::codec::{Read, Write};
use crate::format::Format;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use chatroom_entity_protocol::job::{
    Attempt, Ending, Held, Hold, Lease, Policy, Progress, Tickets,
};
use chatroom_entity_protocol::job_messages::{Action, JobRequest, News};
use chatroom_entity_protocol::limits::{LEASE, MAX_BACKOFF, MAX_JOB_BACKOFF, MIN_BACKOFF};
use chatroom_entity_protocol::{Code, Failure, Invocation, Lineage, Origin, Outcome, Task, Ticket};
use core::ops::RangeInclusive;

/// A job that was postponed is no longer stuck once an attempt has run for this many microseconds.
const SETTLED: u64 = 30_000_000;

pub(super) struct Job<'a> {
    pub(super) id: &'a str,
    pub(super) owner: &'a str,
    reply_to: Address,
    /// The log time in milliseconds at which it came.
    pub(super) time: u64,
    pub(super) policy: Policy,
    pub(super) arguments: &'a str,
    lineage: Lineage<'a>,
    /// That of its slot.
    ticket: Option<u64>,
    /// The attempts that have failed, and how many of them have crashed a worker.
    pub(super) failures: u64,
    crashes: u64,
    /// The attempts that have not counted.
    postponements: u64,
    /// Why the last attempt has had no result.
    pub(super) reason: &'a str,
    /// Its place in the queue, once it has gone to the back. Until then, that is its number.
    place: Option<u64>,
}

impl<'a> Job<'a> {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for text in [self.id, self.owner, self.arguments, self.reason] {
            out.bytes(text.as_bytes());
        }
        for number in [self.time, self.failures, self.crashes, self.postponements] {
            out.number(number);
        }
        out.numbers(self.ticket.as_slice());
        self.reply_to.write(&mut out);
        write_policy(&mut out, self.policy);
        write_lineage(&mut out, self.lineage);
        if let Some(place) = self.place {
            out.number(place);
        }
        out
    }

    pub(super) fn decode(mut from: &'a [u8]) -> Self {
        let mut read = || {
            Some(Self {
                id: from.text()?,
                owner: from.text()?,
                arguments: from.text()?,
                reason: from.text()?,
                time: from.number()?,
                failures: from.number()?,
                crashes: from.number()?,
                postponements: from.number()?,
                ticket: from.numbers()?.pop(),
                reply_to: Address::read(&mut from)?,
                policy: read_policy(&mut from)?,
                lineage: read_lineage(&mut from)?,
                place: from.number(),
            })
        };
        read().expect("the job was encoded here")
    }

    fn tell(&self, turn: &mut Turn<'_>, news: News<'_>) {
        turn.answer(&self.reply_to, news.to_string());
    }
}

/// The right of a job to one attempt.
#[derive(Default)]
struct Slot {
    job: u64,
    /// The supervisor that has the lease, which ends at the record's deadline. Empty in an offer.
    holder: String,
    /// The log time in microseconds at which the lease began.
    since: u64,
    /// How many events the attempt has had.
    events: u64,
    is_cancelled: bool,
}

impl Slot {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.number(self.job);
        out.bytes(self.holder.as_bytes());
        out.number(self.since);
        out.number(self.events);
        out.push(self.is_cancelled.into());
        out
    }

    fn read(from: &mut &[u8]) -> Option<Self> {
        Some(Self {
            job: from.number()?,
            holder: from.text()?.into(),
            since: from.number()?,
            events: from.number()?,
            is_cancelled: from.flag()?,
        })
    }
}

/// Returns the key of the record with a function's limit. It exists while there are jobs, and its
/// kind lets the function be listed as busy.
fn limit_key(function: &str) -> Vec<u8> {
    Kind::Head.with(function, "limit")
}

/// Returns the pause in milliseconds that begins with `first`, and has been doubled `times`.
fn doubled(first: u64, times: u64, most: core::time::Duration) -> u64 {
    let pause = first.saturating_mul(1 << times.min(32));
    pause.min(first.max(most.as_millis() as u64))
}

impl Entities {
    pub(super) fn job(&self, function: &str, number: u64) -> Option<Job<'_>> {
        self.records
            .get(&Kind::Job.numbered(function, number))
            .map(Job::decode)
    }

    pub(super) fn job_number(&self, function: &str, id: &str) -> Option<u64> {
        self.records
            .read(&Kind::JobId.with(function, id), Read::number)
    }

    fn copy_job(&self, function: &str, number: u64) -> Vec<u8> {
        let job = self.records.get(&Kind::Job.numbered(function, number));
        job.expect("the job exists").into()
    }

    fn slot(&self, function: &str, ticket: u64) -> Option<Slot> {
        self.records
            .read(&Kind::Slot.numbered(function, ticket), Slot::read)
    }

    /// Returns the slot of a job, if a supervisor holds it.
    fn held_slot(&self, function: &str, job: &Job<'_>) -> Option<(u64, Slot)> {
        let slot = self.slot(function, job.ticket?)?;
        (!slot.holder.is_empty()).then_some((job.ticket?, slot))
    }

    pub(super) fn is_running(&self, function: &str, job: &Job<'_>) -> bool {
        self.held_slot(function, job).is_some()
    }

    pub(super) fn receive_job_request(&mut self, turn: &mut Turn<'_>, request: JobRequest<'_>) {
        let JobRequest {
            function,
            id,
            action,
        } = request;
        match (self.job_number(function, id), action) {
            (Some(number), _) => self.revisit_job(turn, function, number, action),
            (None, Action::Cancel | Action::Check) => turn.reply(News::Lost.to_string()),
            (
                None,
                Action::Start {
                    owner,
                    policy,
                    arguments,
                    lineage,
                },
            ) => {
                let job = Job {
                    id,
                    owner,
                    reply_to: turn.sender.clone(),
                    time: turn.now().as_micros() / 1_000,
                    policy,
                    arguments,
                    lineage,
                    ticket: None,
                    failures: 0,
                    crashes: 0,
                    postponements: 0,
                    reason: "",
                    place: None,
                };
                self.add_job(function, &job);
            }
        }
    }

    fn add_job(&mut self, function: &str, job: &Job<'_>) {
        let number = self.next_number();
        self.records
            .put(&Kind::Job.numbered(function, number), &job.encode());
        self.records
            .put_number(&Kind::JobId.with(function, job.id), number);
        self.set_limit(function, job.policy.concurrency);
        self.queue_job(function, number);
        self.fill_slots(function);
    }

    /// Returns `None` if the function has no jobs.
    fn limit(&self, function: &str) -> Option<u64> {
        self.records.read(&limit_key(function), Read::number)
    }

    fn set_limit(&mut self, function: &str, limit: u64) {
        if self.limit(function) > Some(limit) {
            self.withdraw_offers(function);
        }
        self.records.put_number(&limit_key(function), limit);
    }

    fn revisit_job(
        &mut self,
        turn: &mut Turn<'_>,
        function: &str,
        number: u64,
        action: Action<'_>,
    ) {
        let encoded = self.copy_job(function, number);
        let mut job = Job::decode(&encoded);
        // The owner has another address if it was restored into a new type.
        if job.reply_to != *turn.sender {
            job.reply_to = turn.sender.clone();
            self.records
                .replace(&Kind::Job.numbered(function, number), &job.encode());
        }
        if action != Action::Cancel {
            return;
        }
        if let Some((ticket, mut slot)) = self.held_slot(function, &job) {
            slot.is_cancelled = true;
            self.records
                .replace(&Kind::Slot.numbered(function, ticket), &slot.encode());
        } else {
            let has_begun = job.failures + job.postponements > 0;
            let reason = if has_begun { HAD_BEGUN } else { NEVER_BEGAN };
            self.end_job(
                turn,
                function,
                number,
                Outcome::Error(Code::Cancelled, reason),
            );
        }
    }

    /// Ends a job's pause.
    pub(super) fn resume_job(&mut self, turn: &Turn<'_>, function: &str, number: u64) {
        let encoded = self.copy_job(function, number);
        let mut job = Job::decode(&encoded);
        if turn.format >= Format::V4 && self.injected_bug != Some(Bug::RetryJumpsQueue) {
            job.place = Some(self.next_number());
        }
        self.records
            .put(&Kind::Job.numbered(function, number), &job.encode());
        self.queue_job(function, number);
        self.fill_slots(function);
    }

    /// Lets a job without a slot wait for one, at its place.
    fn queue_job(&mut self, function: &str, number: u64) {
        let place = self.job(function, number).expect("the job exists").place;
        let record = Kind::Queued.numbered(function, place.unwrap_or(number));
        match place {
            Some(_) => self.records.put_number(&record, number),
            None => self.records.put(&record, &[]),
        }
    }

    fn fill_slots(&mut self, function: &str) {
        let limit = self
            .records
            .read(&limit_key(function), Read::small::<usize>);
        let excess = usize::from(self.injected_bug == Some(Bug::ExceedsConcurrency));
        while self.records.count(Kind::Slot.key(function)) < limit.unwrap_or(0) + excess
            && let Some((queued, job)) = self.records.pop_first(&Kind::Queued.key(function))
        {
            let slot = Slot {
                job: Read::number(&mut job.as_slice()).unwrap_or(number_of(&queued)),
                ..Slot::default()
            };
            let ticket = self.next_number();
            self.set_ticket(function, slot.job, Some(ticket));
            self.records
                .put(&Kind::Slot.numbered(function, ticket), &slot.encode());
            self.records
                .put(&Kind::Offer.numbered("", ticket), function.as_bytes());
        }
    }

    fn set_ticket(&mut self, function: &str, number: u64, ticket: Option<u64>) {
        let mut job = self.job(function, number).expect("the job exists");
        job.ticket = ticket;
        self.records
            .put(&Kind::Job.numbered(function, number), &job.encode());
    }

    fn free_slot(&mut self, function: &str, ticket: u64) {
        self.records.remove(&Kind::Slot.numbered(function, ticket));
        self.records.remove(&Kind::Offer.numbered("", ticket));
    }

    /// Returns the jobs that nobody holds to the queue, so that a lower limit applies to them.
    fn withdraw_offers(&mut self, function: &str) {
        let own = self.offers(0).filter(|(_, of)| *of == function);
        for ticket in Vec::from_iter(own.map(|(ticket, _)| ticket)) {
            let number = self
                .slot(function, ticket)
                .expect("an offer has a slot")
                .job;
            self.free_slot(function, ticket);
            self.set_ticket(function, number, None);
            self.queue_job(function, number);
        }
    }

    /// Removes a job of which no attempt runs, and tells its owner.
    fn end_job(&mut self, turn: &mut Turn<'_>, function: &str, number: u64, result: Outcome<'_>) {
        let job = self.job(function, number).expect("the job exists");
        job.tell(turn, News::Ended(result));
        let ticket = job.ticket;
        let place = job.place.unwrap_or(number);
        self.records.remove(&Kind::JobId.with(function, job.id));
        if let Some(ticket) = ticket {
            self.free_slot(function, ticket);
        }
        self.records.remove(&Kind::Queued.numbered(function, place));
        for kind in [Kind::Job, Kind::Stuck] {
            self.records.remove(&kind.numbered(function, number));
        }
        if self.records.first(&Kind::Job.key(function)).is_none() {
            self.records.remove(&limit_key(function));
        }
        self.fill_slots(function);
    }

    /// Returns the slot that a lease names, unless another supervisor holds it.
    fn slot_for(&self, turn: &Turn<'_>, function: &str, lease: Lease<'_>) -> Option<Slot> {
        let slot = self.slot(function, lease.ticket.number)?;
        let is_free = slot.holder.is_empty() || slot.holder == lease.holder;
        (is_free && lease.ticket.epoch == turn.epoch).then_some(slot)
    }

    /// Takes or renews a lease on a slot.
    fn lease(&mut self, turn: &Turn<'_>, function: &str, lease: Lease<'_>, mut slot: Slot) {
        let ticket = lease.ticket.number;
        if slot.holder.is_empty() {
            slot.holder = lease.holder.into();
            slot.since = turn.now().as_micros();
            self.records.remove(&Kind::Offer.numbered("", ticket));
        } else if turn.now().as_micros() >= slot.since + SETTLED {
            self.records
                .remove(&Kind::Stuck.numbered(function, slot.job));
        }
        let millis = if self.injected_bug == Some(Bug::LeaseNotAwaited) {
            2_000
        } else {
            LEASE.as_millis() as u64
        };
        let record = Kind::Slot.numbered(function, ticket);
        self.records
            .put_until(&record, &slot.encode(), due_time(turn, millis, 0));
    }

    /// Returns the reply to the request `hold`.
    pub(super) fn hold(&mut self, turn: &Turn<'_>, function: &str, hold: Hold<'_>) -> String {
        let new_limit = (hold.policy.map(|policy| policy.concurrency))
            .filter(|new| self.limit(function).is_some_and(|old| old != *new));
        // The offers that are out were made under the old limit. Those that fit are taken before
        // the others are withdrawn, or a stream of older code's starts would let none be taken.
        let mut room = new_limit.map_or(u64::MAX, |limit| {
            let offers = self.offers(0).filter(|(_, of)| *of == function).count();
            let running = self.records.count(Kind::Slot.key(function)) - offers;
            limit.saturating_sub(running as u64)
        });
        let mut held = Vec::new();
        for number in hold.tickets.numbers() {
            let epoch = hold.epoch;
            let lease = Lease {
                holder: hold.holder,
                ticket: Ticket { epoch, number },
            };
            if let Some(slot) = self.slot_for(turn, function, lease)
                && (room > 0 || !slot.holder.is_empty())
            {
                room -= u64::from(slot.holder.is_empty());
                if let Some(policy) = hold.policy {
                    self.set_policy(function, slot.job, policy);
                }
                held.push((number, slot.is_cancelled));
                self.lease(turn, function, lease, slot);
            }
        }
        if let Some(limit) = new_limit {
            self.set_limit(function, limit);
            self.fill_slots(function);
        }
        encode_held(&held)
    }

    fn set_policy(&mut self, function: &str, number: u64, mut policy: Policy) {
        let mut job = self.job(function, number).expect("a slot has a job");
        // The attempt that has the slot counts, even if it is one too many now.
        policy.attempts = policy.attempts.max(job.failures + 1);
        if job.policy != policy {
            job.policy = policy;
            self.records
                .replace(&Kind::Job.numbered(function, number), &job.encode());
        }
    }

    /// Returns the reply to the request `emit`.
    pub(super) fn emit(
        &mut self,
        turn: &mut Turn<'_>,
        function: &str,
        lease: Lease<'_>,
        progress: Progress<'_>,
    ) -> Result<String, Failure> {
        let Some(mut slot) = self.slot_for(turn, function, lease) else {
            return Ok(encode_held(&[]));
        };
        let Some(repeated) = slot.events.checked_sub(progress.earlier) else {
            let (earlier, known) = (progress.earlier, slot.events);
            let reason = format!("{earlier} earlier events: expected the {known} that have come");
            return Err(Failure::new(Code::Unavailable, reason));
        };
        let events = progress.events.split_terminator('\t');
        let events = Vec::from_iter(events.skip(usize::try_from(repeated).unwrap_or(usize::MAX)));
        slot.events += events.len() as u64;
        if !events.is_empty() && !slot.is_cancelled {
            let job = self.job(function, slot.job).expect("a slot has a job");
            job.tell(turn, News::Events(&events.join("\t")));
        }
        let reply = encode_held(&[(lease.ticket.number, slot.is_cancelled)]);
        self.lease(turn, function, lease, slot);
        Ok(reply)
    }

    /// Handles the request `end`.
    pub(super) fn end_lease(
        &mut self,
        turn: &mut Turn<'_>,
        function: &str,
        lease: Lease<'_>,
        ending: Ending<'_>,
    ) {
        if let Some(slot) = self.slot_for(turn, function, lease) {
            self.end_attempt(turn, function, &slot, ending);
        }
    }

    /// Handles the deadline of a slot's record.
    pub(super) fn lapse(&mut self, turn: &mut Turn<'_>, record: &[u8]) {
        let slot = self
            .records
            .read(record, Slot::read)
            .expect("it has a deadline");
        let result = Outcome::Error(
            Code::Failed,
            "its supervisor has stopped renewing its lease",
        );
        self.end_attempt(turn, owner_of(record), &slot, Ending::Result(result));
    }

    fn end_attempt(
        &mut self,
        turn: &mut Turn<'_>,
        function: &str,
        slot: &Slot,
        ending: Ending<'_>,
    ) {
        let number = slot.job;
        let (code, reason) = match ending {
            Ending::Result(result @ (Outcome::Ok(_) | Outcome::Error(Code::Refused, _))) => {
                return self.end_job(turn, function, number, result);
            }
            Ending::Result(Outcome::Error(Code::Invalid, reason)) => {
                let reason = format!("the task has had its effect: {reason}");
                return self.fail_job(turn, function, number, &reason);
            }
            _ if slot.is_cancelled => {
                let result = Outcome::Error(Code::Cancelled, HAD_BEGUN);
                return self.end_job(turn, function, number, result);
            }
            Ending::Again(reason) => (None, reason),
            Ending::Result(Outcome::Error(Code::Timeout, reason)) => (Some(Code::Timeout), reason),
            Ending::Result(Outcome::Error(_, reason)) | Ending::Crashed(reason) => {
                (Some(Code::Failed), reason)
            }
        };
        let reason = String::from_iter(reason.chars().take(MAX_KEPT_REASON));
        let encoded = self.copy_job(function, number);
        let mut job = Job::decode(&encoded);
        let attempt = format!("attempt {} of {}", job.failures + 1, job.policy.attempts);
        let stuck = Kind::Stuck.numbered(function, number);
        let pause = match code {
            Some(code) if job.failures + 1 >= job.policy.attempts => {
                let reason = format!("{attempt} may have had its effect: {reason}");
                return self.end_job(turn, function, number, Outcome::Error(code, &reason));
            }
            Some(_) => {
                job.tell(
                    turn,
                    News::Setback(&format!("{attempt} has failed: {reason}")),
                );
                self.records.remove(&stuck);
                job.crashes += u64::from(matches!(ending, Ending::Crashed(_)));
                job.failures += 1;
                doubled(job.policy.backoff, job.failures - 1, MAX_JOB_BACKOFF)
            }
            None => {
                if job.reason != reason {
                    job.tell(turn, News::Setback(&format!("{attempt} waits: {reason}")));
                }
                self.records.put(&stuck, &[]);
                job.postponements += 1;
                doubled(
                    MIN_BACKOFF.as_millis() as u64,
                    job.postponements - 1,
                    MAX_BACKOFF,
                )
            }
        };
        job.reason = &reason;
        self.free_slot(function, job.ticket.take().expect("it has this slot"));
        let record = Kind::Job.numbered(function, number);
        self.records
            .put_until(&record, &job.encode(), due_time(turn, pause, 0));
        self.fill_slots(function);
    }

    /// Returns the ticket and the function of each slot above the ticket `after` that nobody holds.
    pub(crate) fn offers(&self, after: u64) -> impl Iterator<Item = (u64, &str)> {
        let offers = self.records.numbered(Kind::Offer, "", after + 1..=u64::MAX);
        offers.map(|(ticket, function)| (ticket, text(function)))
    }

    /// Returns what a worker needs to run the attempt that has a ticket.
    pub(crate) fn job_task<'a>(
        &'a self,
        entity_type: &'a str,
        function: &'a str,
        ticket: Ticket,
    ) -> Option<Task<'a>> {
        let job = self.job(function, self.slot(function, ticket.number)?.job)?;
        Some(Task {
            entity_type,
            key: function,
            id: job.id,
            time: job.time,
            crashes: job.crashes,
            origin: Origin::Job(Attempt {
                ticket,
                number: job.failures + 1,
                timeout: job.policy.timeout,
                owner: job.owner,
            }),
            invocation: Invocation {
                handler: function,
                arguments: job.arguments,
            },
            state: "",
            lineage: job.lineage,
            date: None,
        })
    }

    /// Returns the numbers of the jobs in a range that have a record of a kind, and do not run.
    pub(super) fn waiting_jobs<'a>(
        &'a self,
        kind: Kind,
        function: &'a str,
        numbers: RangeInclusive<u64>,
    ) -> impl Iterator<Item = u64> {
        let records = self.records.numbered(kind, function, numbers);
        records.map(|(number, _)| number).filter(|number| {
            self.job(function, *number)
                .is_some_and(|job| !self.is_running(function, &job))
        })
    }

    /// Fails a job of which no attempt runs.
    pub(super) fn fail_job(
        &mut self,
        turn: &mut Turn<'_>,
        function: &str,
        number: u64,
        reason: &str,
    ) {
        self.end_job(turn, function, number, Outcome::Error(Code::Failed, reason));
    }

    pub(crate) fn count_jobs(&self) -> usize {
        self.records.count([Kind::Job as u8].into())
    }

    pub(crate) fn count_running_jobs(&self) -> usize {
        let count = |kind: Kind| self.records.count([kind as u8].into());
        count(Kind::Slot) - count(Kind::Offer)
    }
}

/// Returns the reply that lists some tickets, each with whether its job is cancelled.
fn encode_held(held: &[(u64, bool)]) -> String {
    let [running, cancelled] = [false, true].map(|wanted| {
        let tickets = held
            .iter()
            .filter(|(_, is_cancelled)| *is_cancelled == wanted);
        Tickets::encode(tickets.map(|(ticket, _)| *ticket))
    });
    let parse = |field| Tickets::parse(field).expect("they were in one request");
    let held = Held {
        running: parse(&running),
        cancelled: parse(&cancelled),
    };
    held.encode()
}
