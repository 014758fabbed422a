//! The background tasks of one function, which are kept under its name. [Their
//! owners](super::pending_requests) are other entities.
//!
//! A background task waits in a queue until fewer than the function's limit have a *slot*. A slot
//! has a ticket, and is offered until a supervisor takes a lease on it. It is freed when its
//! attempt ends or its lease lapses. The background task then ends, or pauses and goes to the back
//! of the queue, so that background tasks which keep failing can't starve the others.

use super::mailbox::MAX_KEPT_REASON;
use super::pending_requests::{HAD_BEGUN, NEVER_BEGAN};
use super::records::{Kind, number_of, owner_of, text};
use super::request_record::{read_policy, write_policy};
use super::timers::due_time;
use super::traces::{read_lineage, write_lineage};
use super::{Bug, Entities};
use crate::agent::{Address, Turn};
use crate::codec::{Read, Write};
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

/// A background task that was postponed is no longer stuck once an attempt has run for this many
/// microseconds.
const SETTLED: u64 = 30_000_000;

pub(super) struct BackgroundTask<'a> {
    pub(super) id: &'a str,
    pub(super) owner: &'a str,
    reply_to: Address,
    /// The log time in milliseconds at which it came.
    pub(super) time: u64,
    pub(super) policy: Policy,
    pub(super) arguments: &'a str,
    lineage: Lineage<'a>,
    /// The ticket of its slot.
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

impl<'a> BackgroundTask<'a> {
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

/// The right of a background task to one attempt.
#[derive(Default)]
struct Slot {
    task: u64,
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
        out.number(self.task);
        out.bytes(self.holder.as_bytes());
        out.number(self.since);
        out.number(self.events);
        out.push(self.is_cancelled.into());
        out
    }

    fn read(from: &mut &[u8]) -> Option<Self> {
        Some(Self {
            task: from.number()?,
            holder: from.text()?.into(),
            since: from.number()?,
            events: from.number()?,
            is_cancelled: from.flag()?,
        })
    }
}

/// Returns the key of the record with a function's limit. It exists while there are background
/// tasks, and its kind lets the function be listed as busy.
fn limit_key(function: &str) -> Vec<u8> {
    Kind::Head.with(function, "limit")
}

/// Returns the pause in milliseconds that begins with `first`, and has been doubled `times`.
fn doubled(first: u64, times: u64, most: core::time::Duration) -> u64 {
    let pause = first.saturating_mul(1 << times.min(32));
    pause.min(first.max(most.as_millis() as u64))
}

impl Entities {
    pub(super) fn background_task(
        &self,
        function: &str,
        number: u64,
    ) -> Option<BackgroundTask<'_>> {
        self.records
            .get(&Kind::BackgroundTask.numbered(function, number))
            .map(BackgroundTask::decode)
    }

    pub(super) fn background_task_number(&self, function: &str, id: &str) -> Option<u64> {
        self.records
            .read(&Kind::BackgroundTaskId.with(function, id), Read::number)
    }

    fn copy_background_task(&self, function: &str, number: u64) -> Vec<u8> {
        let task = self
            .records
            .get(&Kind::BackgroundTask.numbered(function, number));
        task.expect("the job exists").into()
    }

    fn slot(&self, function: &str, ticket: u64) -> Option<Slot> {
        self.records
            .read(&Kind::Slot.numbered(function, ticket), Slot::read)
    }

    /// Returns the slot of a background task, if a supervisor holds it.
    fn held_slot(&self, function: &str, task: &BackgroundTask<'_>) -> Option<(u64, Slot)> {
        let slot = self.slot(function, task.ticket?)?;
        (!slot.holder.is_empty()).then_some((task.ticket?, slot))
    }

    pub(super) fn is_running(&self, function: &str, task: &BackgroundTask<'_>) -> bool {
        self.held_slot(function, task).is_some()
    }

    pub(super) fn receive_background_task_request(
        &mut self,
        turn: &mut Turn<'_>,
        request: JobRequest<'_>,
    ) {
        let JobRequest {
            function,
            id,
            action,
        } = request;
        match (self.background_task_number(function, id), action) {
            (Some(number), _) => self.revisit_background_task(turn, function, number, action),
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
                let task = BackgroundTask {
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
                self.add_background_task(function, &task);
            }
        }
    }

    fn add_background_task(&mut self, function: &str, task: &BackgroundTask<'_>) {
        let number = self.next_number();
        self.records.put(
            &Kind::BackgroundTask.numbered(function, number),
            &task.encode(),
        );
        self.records
            .put_number(&Kind::BackgroundTaskId.with(function, task.id), number);
        self.set_limit(function, task.policy.concurrency);
        self.queue_background_task(function, number);
        self.fill_slots(function);
    }

    /// Returns `None` if the function has no background tasks.
    fn limit(&self, function: &str) -> Option<u64> {
        self.records.read(&limit_key(function), Read::number)
    }

    fn set_limit(&mut self, function: &str, limit: u64) {
        if self.limit(function) > Some(limit) {
            self.withdraw_offers(function);
        }
        self.records.put_number(&limit_key(function), limit);
    }

    fn revisit_background_task(
        &mut self,
        turn: &mut Turn<'_>,
        function: &str,
        number: u64,
        action: Action<'_>,
    ) {
        let encoded = self.copy_background_task(function, number);
        let mut task = BackgroundTask::decode(&encoded);
        // The owner has another address if it was restored into a new type.
        if task.reply_to != *turn.sender {
            task.reply_to = turn.sender.clone();
            self.records.replace(
                &Kind::BackgroundTask.numbered(function, number),
                &task.encode(),
            );
        }
        if action != Action::Cancel {
            return;
        }
        if let Some((ticket, mut slot)) = self.held_slot(function, &task) {
            slot.is_cancelled = true;
            self.records
                .replace(&Kind::Slot.numbered(function, ticket), &slot.encode());
        } else {
            let has_begun = task.failures + task.postponements > 0;
            let reason = if has_begun { HAD_BEGUN } else { NEVER_BEGAN };
            self.end_background_task(
                turn,
                function,
                number,
                Outcome::Error(Code::Cancelled, reason),
            );
        }
    }

    /// Ends a background task's pause.
    pub(super) fn resume_background_task(&mut self, turn: &Turn<'_>, function: &str, number: u64) {
        let encoded = self.copy_background_task(function, number);
        let mut task = BackgroundTask::decode(&encoded);
        if turn.rules.has_fair_retries() && !self.injects(Bug::RetryJumpsQueue) {
            task.place = Some(self.next_number());
        }
        self.records.put(
            &Kind::BackgroundTask.numbered(function, number),
            &task.encode(),
        );
        self.queue_background_task(function, number);
        self.fill_slots(function);
    }

    /// Lets a background task without a slot wait for one, at its place.
    fn queue_background_task(&mut self, function: &str, number: u64) {
        let place = self
            .background_task(function, number)
            .expect("the job exists")
            .place;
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
        let excess = usize::from(self.injects(Bug::ExceedsConcurrency));
        while self.records.count(Kind::Slot.key(function)) < limit.unwrap_or(0) + excess
            && let Some((queued, task)) = self.records.pop_first(&Kind::Queued.key(function))
        {
            let slot = Slot {
                task: Read::number(&mut task.as_slice()).unwrap_or(number_of(&queued)),
                ..Slot::default()
            };
            let ticket = self.next_number();
            self.set_ticket(function, slot.task, Some(ticket));
            self.records
                .put(&Kind::Slot.numbered(function, ticket), &slot.encode());
            self.records
                .put(&Kind::Offer.numbered("", ticket), function.as_bytes());
        }
    }

    fn set_ticket(&mut self, function: &str, number: u64, ticket: Option<u64>) {
        let mut task = self
            .background_task(function, number)
            .expect("the job exists");
        task.ticket = ticket;
        self.records.put(
            &Kind::BackgroundTask.numbered(function, number),
            &task.encode(),
        );
    }

    fn free_slot(&mut self, function: &str, ticket: u64) {
        self.records.remove(&Kind::Slot.numbered(function, ticket));
        self.records.remove(&Kind::Offer.numbered("", ticket));
    }

    /// Returns the background tasks that nobody holds to the queue, so that a lower limit applies
    /// to them.
    fn withdraw_offers(&mut self, function: &str) {
        let own = self.offers(0).filter(|(_, of)| *of == function);
        for ticket in own.map(|(ticket, _)| ticket).collect::<Vec<_>>() {
            let number = self
                .slot(function, ticket)
                .expect("an offer has a slot")
                .task;
            self.free_slot(function, ticket);
            self.set_ticket(function, number, None);
            self.queue_background_task(function, number);
        }
    }

    /// Removes a background task of which no attempt runs, and tells its owner.
    fn end_background_task(
        &mut self,
        turn: &mut Turn<'_>,
        function: &str,
        number: u64,
        result: Outcome<'_>,
    ) {
        let task = self
            .background_task(function, number)
            .expect("the job exists");
        task.tell(turn, News::Ended(result));
        let ticket = task.ticket;
        let place = task.place.unwrap_or(number);
        self.records
            .remove(&Kind::BackgroundTaskId.with(function, task.id));
        if let Some(ticket) = ticket {
            self.free_slot(function, ticket);
        }
        self.records.remove(&Kind::Queued.numbered(function, place));
        for kind in [Kind::BackgroundTask, Kind::Stuck] {
            self.records.remove(&kind.numbered(function, number));
        }
        if self
            .records
            .first(&Kind::BackgroundTask.key(function))
            .is_none()
        {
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
                .remove(&Kind::Stuck.numbered(function, slot.task));
        }
        let millis = if self.injects(Bug::LeaseNotAwaited) {
            2_000
        } else {
            LEASE.as_millis() as u64
        };
        let record = Kind::Slot.numbered(function, ticket);
        self.records
            .put_until(&record, &slot.encode(), due_time(turn, millis));
    }

    /// Returns the reply to the request `hold`.
    pub(super) fn hold(&mut self, turn: &Turn<'_>, function: &str, hold: Hold<'_>) -> String {
        let new_limit = hold
            .policy
            .map(|policy| policy.concurrency)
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
                    self.set_policy(function, slot.task, policy);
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
        let mut task = self
            .background_task(function, number)
            .expect("a slot has a job");
        // The attempt that has the slot counts, even if it is one too many now.
        policy.attempts = policy.attempts.max(task.failures + 1);
        if task.policy != policy {
            task.policy = policy;
            self.records.replace(
                &Kind::BackgroundTask.numbered(function, number),
                &task.encode(),
            );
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
            let earlier = progress.earlier;
            let known = slot.events;
            let reason = format!("{earlier} earlier events: expected the {known} that have come");
            return Err(Failure::new(Code::Unavailable, reason));
        };
        let events = progress.events.split_terminator('\t');
        let events: Vec<_> = events
            .skip(usize::try_from(repeated).unwrap_or(usize::MAX))
            .collect();
        slot.events += events.len() as u64;
        if !events.is_empty() && !slot.is_cancelled {
            let task = self
                .background_task(function, slot.task)
                .expect("a slot has a job");
            task.tell(turn, News::Events(&events.join("\t")));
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
        let number = slot.task;
        let (code, reason) = match ending {
            Ending::Result(result @ (Outcome::Ok(_) | Outcome::Error(Code::Refused, _))) => {
                return self.end_background_task(turn, function, number, result);
            }
            Ending::Result(Outcome::Error(Code::Invalid, reason)) => {
                let reason = format!("the task has had its effect: {reason}");
                return self.fail_background_task(turn, function, number, &reason);
            }
            _ if slot.is_cancelled => {
                let result = Outcome::Error(Code::Cancelled, HAD_BEGUN);
                return self.end_background_task(turn, function, number, result);
            }
            Ending::Again(reason) => (None, reason),
            Ending::Result(Outcome::Error(Code::Timeout, reason)) => (Some(Code::Timeout), reason),
            Ending::Result(Outcome::Error(_, reason)) | Ending::Crashed(reason) => {
                (Some(Code::Failed), reason)
            }
        };
        let reason: String = reason.chars().take(MAX_KEPT_REASON).collect();
        let encoded = self.copy_background_task(function, number);
        let mut task = BackgroundTask::decode(&encoded);
        let attempt = format!("attempt {} of {}", task.failures + 1, task.policy.attempts);
        let stuck = Kind::Stuck.numbered(function, number);
        let pause = match code {
            Some(code) if task.failures + 1 >= task.policy.attempts => {
                let reason = format!("{attempt} may have had its effect: {reason}");
                return self.end_background_task(
                    turn,
                    function,
                    number,
                    Outcome::Error(code, &reason),
                );
            }
            Some(_) => {
                task.tell(
                    turn,
                    News::Setback(&format!("{attempt} has failed: {reason}")),
                );
                self.records.remove(&stuck);
                task.crashes += u64::from(matches!(ending, Ending::Crashed(_)));
                task.failures += 1;
                doubled(task.policy.backoff, task.failures - 1, MAX_JOB_BACKOFF)
            }
            None => {
                if task.reason != reason {
                    task.tell(turn, News::Setback(&format!("{attempt} waits: {reason}")));
                }
                self.records.put(&stuck, &[]);
                task.postponements += 1;
                doubled(
                    MIN_BACKOFF.as_millis() as u64,
                    task.postponements - 1,
                    MAX_BACKOFF,
                )
            }
        };
        task.reason = &reason;
        self.free_slot(function, task.ticket.take().expect("it has this slot"));
        let record = Kind::BackgroundTask.numbered(function, number);
        self.records
            .put_until(&record, &task.encode(), due_time(turn, pause));
        self.fill_slots(function);
    }

    /// Returns the ticket and the function of each slot above the ticket `after` that nobody holds.
    pub(crate) fn offers(&self, after: u64) -> impl Iterator<Item = (u64, &str)> {
        let offers = self.records.numbered(Kind::Offer, "", after + 1..=u64::MAX);
        offers.map(|(ticket, function)| (ticket, text(function)))
    }

    /// Returns what a worker needs to run the attempt that has a ticket.
    pub(crate) fn background_task_task<'a>(
        &'a self,
        entity_type: &'a str,
        function: &'a str,
        ticket: Ticket,
    ) -> Option<Task<'a>> {
        let task = self.background_task(function, self.slot(function, ticket.number)?.task)?;
        Some(Task {
            entity_type,
            key: function,
            id: task.id,
            time: task.time,
            crashes: task.crashes,
            origin: Origin::Job(Attempt {
                ticket,
                number: task.failures + 1,
                timeout: task.policy.timeout,
                owner: task.owner,
            }),
            invocation: Invocation {
                handler: function,
                arguments: task.arguments,
            },
            state: "",
            lineage: task.lineage,
            date: None,
        })
    }

    /// Returns the numbers of the background tasks in a range that have a record of a kind, and do
    /// not run.
    pub(super) fn waiting_background_tasks<'a>(
        &'a self,
        kind: Kind,
        function: &'a str,
        numbers: RangeInclusive<u64>,
    ) -> impl Iterator<Item = u64> {
        let records = self.records.numbered(kind, function, numbers);
        records.map(|(number, _)| number).filter(|number| {
            self.background_task(function, *number)
                .is_some_and(|task| !self.is_running(function, &task))
        })
    }

    /// Fails a background task of which no attempt runs.
    pub(super) fn fail_background_task(
        &mut self,
        turn: &mut Turn<'_>,
        function: &str,
        number: u64,
        reason: &str,
    ) {
        self.end_background_task(turn, function, number, Outcome::Error(Code::Failed, reason));
    }

    pub(crate) fn count_background_tasks(&self) -> usize {
        self.records.count([Kind::BackgroundTask as u8].into())
    }

    pub(crate) fn count_running_background_tasks(&self) -> usize {
        let count = |kind: Kind| self.records.count([kind as u8].into());
        count(Kind::Slot) - count(Kind::Offer)
    }
}

/// Returns the reply that lists some tickets, each with whether its background task is cancelled.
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
