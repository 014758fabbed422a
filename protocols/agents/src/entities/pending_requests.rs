//! What an entity keeps of its *pending requests*: its background tasks, and its sends with a name,
//! a delay or a timeout.
//!
//! A pending request's record alone decides what its callback gets. The first result, timeout or
//! cancellation removes the record, and a reply that finds none is dropped.
//!
//! A cancelled background task calls back only once it has stopped. The result of the next pending
//! request of its name waits for that, so that the last callback of a name is never that of
//! replaced work.
//!
//! The type that keeps [a background task](super::background_tasks) may lose it in a reset or a
//! restore, of which the owner is not told. So the owner asks for it from time to time. Messages
//! arrive in order both ways, so a background task whose result is on its way is never taken for
//! lost.

use super::dead_letters::Work;
use super::mailbox::{Call, Caller, Details};
use super::ports::{OnReply, Port, Receipt};
use super::records::{Kind, number_of, owner_of};
use super::request_record::{History, PendingRequest, RequestState, Target};
use super::timers::{HOUR, MINUTE, coarse_deadline, due_time};
use super::{Bug, Entities};
use crate::agent::Turn;
use crate::codec::Read;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use chatroom_entity_protocol::job_messages::{Action, JobRequest, News};
use chatroom_entity_protocol::limits::LEASE;
use chatroom_entity_protocol::{AgentCall, Code, Fields, Invocation, Lineage, Outcome};
use chatroom_machine::Duration;

pub(super) const NEVER_BEGAN: &str = "cancelled before it began";
pub(super) const HAD_BEGUN: &str = "cancelled after it had begun, so it may have had its effect";
/// Begins the record of a pending request among the awaited callbacks, none of which has an empty key.
pub(super) const REQUEST_MARK: &str = "\t";
pub(super) const LOST: &str = "the type that kept the task was removed, reset or restored, so the task may or may not have had its effect";

impl PendingRequest<'_> {
    /// Sends a message whose replies find the pending request's record, which has the key `record`.
    fn send(&self, turn: &mut Turn<'_>, record: &[u8], message: String) {
        let receipt = Receipt {
            number: number_of(record),
            epoch: self.history.epoch,
        };
        let port = Port {
            route: self.route,
            on_reply: OnReply::PendingRequest(owner_of(record), receipt),
        };
        turn.send(&port.to_string(), message);
    }

    fn request(&self, id: &str, action: Action<'_>) -> String {
        let function = self.invocation.handler;
        JobRequest {
            function,
            id,
            action,
        }
        .to_string()
    }

    /// Returns when to ask for a background task: at twice its age, so that a long queue costs few
    /// messages.
    fn next_check(&self, turn: &Turn<'_>) -> u64 {
        let age = turn.now().as_micros().saturating_sub(self.history.since);
        let pause = Duration::from_micros(age).clamp(MINUTE, HOUR);
        coarse_deadline(turn, pause, Duration::from_millis(1_000))
    }
}

fn had_ended(result: Outcome<'_>) -> String {
    format!("cancelled after it had ended with {}", result.fields()[0])
}

impl Entities {
    /// Begins a pending request of the entity `key`, which leaves after `delay` milliseconds.
    pub(super) fn begin_request(
        &mut self,
        turn: &mut Turn<'_>,
        key: &str,
        delay: u64,
        mut request: PendingRequest<'_>,
    ) {
        let number = self.next_number();
        let record = Kind::PendingRequest.numbered(key, number);
        request.history.epoch = turn.epoch;
        self.set_name(key, request.name, number);
        if delay == 0 {
            self.launch(turn, &record, request);
        } else {
            self.records
                .put_until(&record, &request.encode(), due_time(turn, delay));
        }
    }

    /// Lets a name stand for the pending request, or the call of its callback, that has this number.
    fn set_name(&mut self, key: &str, name: &str, number: u64) {
        if !name.is_empty() {
            self.records.put_number(&Kind::Name.with(key, name), number);
        }
    }

    fn launch(&mut self, turn: &mut Turn<'_>, record: &[u8], mut request: PendingRequest<'_>) {
        request.history.state = RequestState::Sent;
        request.history.since = turn.now().as_micros();
        let owner = owner_of(record);
        let deadline = match request.target {
            Target::Entity { key, timeout } => {
                let call = AgentCall {
                    key,
                    invocation: request.invocation,
                    wants_reply: request.callback.is_some(),
                    lineage: request.lineage,
                };
                if !call.wants_reply {
                    turn.send(request.route, call.to_string());
                    return self.remove_request(record, &request);
                }
                request.send(turn, record, call.to_string());
                timeout.map_or(0, |timeout| due_time(turn, timeout))
            }
            Target::BackgroundTask { id, policy } => {
                let start = Action::Start {
                    owner,
                    policy,
                    arguments: request.invocation.arguments,
                    lineage: request.lineage,
                };
                request.send(turn, record, request.request(id, start));
                request.next_check(turn)
            }
        };
        if request.callback.is_some() {
            request.invocation.arguments = "";
        }
        self.records.put_until(record, &request.encode(), deadline);
        self.records.put(
            &Kind::Awaited.numbered(request.route, number_of(record)),
            [REQUEST_MARK, owner].concat().as_bytes(),
        );
    }

    fn remove_request(&mut self, record: &[u8], request: &PendingRequest<'_>) {
        let key = owner_of(record);
        self.records.remove(record);
        self.records
            .remove(&Kind::Awaited.numbered(request.route, number_of(record)));
        self.records
            .remove(&Kind::Name.with(key, request.held_name()));
        if self.records.first(&Kind::PendingRequest.key(key)).is_none() {
            self.records.remove(&Kind::Orphans.key(key));
        }
    }

    /// Ends a pending request, and gives its callback the one result.
    fn conclude(
        &mut self,
        turn: &mut Turn<'_>,
        record: &[u8],
        request: &PendingRequest<'_>,
        result: Outcome<'_>,
    ) {
        let key = owner_of(record);
        if request.callback.is_some()
            && self.count_stopping(key, request.held_name()) > 0
            && !self.injects(Bug::ResultOvertakesCancel)
        {
            return self.hold_result(record, request, result);
        }
        self.remove_request(record, request);
        let is_cancellation = matches!(result, Outcome::Error(Code::Cancelled, _));
        if request.history.is_cancelled && !is_cancellation {
            let reason = had_ended(result);
            self.call_request_back(
                turn,
                record,
                request,
                Outcome::Error(Code::Cancelled, &reason),
            );
        } else if request.callback.is_some() {
            self.call_request_back(turn, record, request, result);
        } else if !is_cancellation && matches!(result, Outcome::Error(..)) {
            self.keep_dead_letter(turn, key, Work::BackgroundTask(*request), result);
        }
        if request.history.is_cancelled && !request.name.is_empty() {
            self.note_stopped(turn, key, request.name);
        }
    }

    fn count_stopping(&self, key: &str, name: &str) -> u64 {
        let record = Kind::Stopping.with(key, name);
        self.records.read(&record, Read::number).unwrap_or(0)
    }

    fn hold_result(&mut self, record: &[u8], request: &PendingRequest<'_>, result: Outcome<'_>) {
        let result = result.encode();
        let mut request = *request;
        request.history.state = RequestState::Ended;
        request.history.result = &result;
        self.records.put(record, &request.encode());
        self.records
            .remove(&Kind::Awaited.numbered(request.route, number_of(record)));
    }

    /// Notes that a cancelled background task has called back. The last of a name releases the held
    /// result.
    fn note_stopped(&mut self, turn: &mut Turn<'_>, key: &str, name: &str) {
        let stopping = Kind::Stopping.with(key, name);
        let others = self.count_stopping(key, name) - 1;
        if others > 0 {
            return self.records.put_number(&stopping, others);
        }
        self.records.remove(&stopping);
        let Some(holder) = self.records.read(&Kind::Name.with(key, name), Read::number) else {
            return;
        };
        let record = Kind::PendingRequest.numbered(key, holder);
        if let Some(encoded) = self.records.get(&record).map(Vec::from) {
            let request = PendingRequest::decode(&encoded);
            if request.history.state == RequestState::Ended {
                self.conclude(turn, &record, &request, request.result());
            }
        }
    }

    fn call_request_back(
        &mut self,
        turn: &Turn<'_>,
        record: &[u8],
        request: &PendingRequest<'_>,
        result: Outcome<'_>,
    ) {
        let Some(callback) = request.callback else {
            return;
        };
        let key = owner_of(record);
        let details = Details {
            name: request.held_name(),
            ..request.lineage.into()
        };
        let call = self.enqueue(turn, key, callback, Caller::Callback { result }, details);
        self.set_name(key, request.held_name(), call);
    }

    /// Cancels the timer and the pending request that has a name, if any.
    pub(super) fn cancel(&mut self, turn: &mut Turn<'_>, key: &str, name: &str) {
        self.cancel_timer(&Kind::Timer.with(key, name));
        self.cancel_request(turn, key, name);
    }

    pub(super) fn cancel_request(&mut self, turn: &mut Turn<'_>, key: &str, name: &str) {
        let named = Kind::Name.with(key, name);
        let Some(number) = self.records.read(&named, Read::number) else {
            return;
        };
        self.records.remove(&named);
        let record = Kind::PendingRequest.numbered(key, number);
        let Some(encoded) = self.records.get(&record).map(Vec::from) else {
            return self.cancel_result(&Kind::Call.numbered(key, number));
        };
        let mut request = PendingRequest::decode(&encoded);
        request.name = "";
        let cancelled = |reason| Outcome::Error(Code::Cancelled, reason);
        match (request.history.state, request.target) {
            (RequestState::Delayed, _) => {
                self.conclude(turn, &record, &request, cancelled(NEVER_BEGAN))
            }
            (RequestState::Ended, _) => {
                let reason = had_ended(request.result());
                self.conclude(
                    turn,
                    &record,
                    &request,
                    Outcome::Error(Code::Cancelled, &reason),
                );
            }
            (_, Target::Entity { .. }) => {
                self.conclude(turn, &record, &request, cancelled(HAD_BEGUN))
            }
            (_, Target::BackgroundTask { id, .. }) => {
                request.send(turn, &record, request.request(id, Action::Cancel));
                request.history.is_cancelled = true;
                if turn.rules.tracks_stopping_tasks() && request.callback.is_some() {
                    request.name = name;
                    let count = self.count_stopping(key, name) + 1;
                    self.records
                        .put_number(&Kind::Stopping.with(key, name), count);
                }
                self.records.replace(&record, &request.encode());
                if self.injects(Bug::CallsBackTwice) {
                    self.call_request_back(turn, &record, &request, cancelled(HAD_BEGUN));
                }
            }
        }
    }

    /// Ends all pending requests of `key` without their callbacks. A background task is cancelled,
    /// and leaves an empty record until its own type has dropped it.
    pub(super) fn erase_requests(&mut self, turn: &mut Turn<'_>, key: &str) {
        let pending_requests: Vec<_> = self
            .records
            .with_prefix(Kind::PendingRequest.key(key))
            .map(|pair| (pair.key.to_vec(), pair.value.to_vec()))
            .collect();
        for (record, encoded) in pending_requests {
            let request = PendingRequest::decode(&encoded);
            let (RequestState::Sent, Target::BackgroundTask { id, .. }) =
                (request.history.state, request.target)
            else {
                self.remove_request(&record, &request);
                continue;
            };
            if !request.history.is_cancelled {
                request.send(turn, &record, request.request(id, Action::Cancel));
            }
            let emptied = PendingRequest {
                name: "",
                invocation: Invocation {
                    arguments: "",
                    ..request.invocation
                },
                callback: None,
                lineage: Lineage::default(),
                history: History {
                    is_cancelled: true,
                    last_failure: "",
                    ..request.history
                },
                ..request
            };
            self.records.replace(&record, &emptied.encode());
        }
        self.records.remove_all(&Kind::Name.key(key));
        self.records.remove_all(&Kind::Stopping.key(key));
    }

    /// Replaces the result of a callback that waits in the mailbox. A batch in which it has run
    /// then ends before it. If it is the oldest call, the caller must start it anew.
    fn cancel_result(&mut self, record: &[u8]) {
        let Some(encoded) = self.records.get(record).map(Vec::from) else {
            return;
        };
        let mut call = Call::decode(&encoded);
        let reason;
        if let Caller::Callback { result } = &mut call.caller
            && !self.injects(Bug::CancelMissesResult)
        {
            reason = had_ended(*result);
            *result = Outcome::Error(Code::Cancelled, &reason);
        }
        call.details.name = "";
        self.records.put(record, &call.encode());
    }

    /// Handles the deadline of a pending request's record.
    pub(super) fn advance_request(&mut self, turn: &mut Turn<'_>, record: &[u8]) {
        let encoded = Vec::from(self.records.get(record).expect("it has a deadline"));
        let mut request = PendingRequest::decode(&encoded);
        match (request.history.state, request.target) {
            (RequestState::Delayed, _) => self.launch(turn, record, request),
            (RequestState::Ended, _) => unreachable!("a held result has no deadline"),
            (RequestState::Lost, _) => {
                self.conclude(turn, record, &request, Outcome::Error(Code::Failed, LOST))
            }
            (RequestState::Sent, Target::Entity { timeout, .. }) => {
                let reason = format!(
                    "no result has come within {} ms, so the call may or may not take effect",
                    timeout.unwrap_or(0)
                );
                self.conclude(
                    turn,
                    record,
                    &request,
                    Outcome::Error(Code::Timeout, &reason),
                );
                if self.injects(Bug::LateReplyDelivered) {
                    request.name = "";
                    self.records.put(record, &request.encode());
                }
            }
            (RequestState::Sent, Target::BackgroundTask { id, .. }) => {
                request.send(turn, record, request.request(id, Action::Check));
                self.records
                    .put_until(record, &encoded, request.next_check(turn));
            }
        }
    }

    /// Handles a pending request whose route may have lost it. A send gets `result`. A background
    /// task may still run, so it is only asked for.
    pub(super) fn abandon_request(
        &mut self,
        turn: &mut Turn<'_>,
        record: &[u8],
        result: Outcome<'_>,
    ) {
        let encoded = Vec::from(self.records.get(record).expect("it was awaited"));
        let request = PendingRequest::decode(&encoded);
        match request.target {
            Target::Entity { .. } => self.conclude(turn, record, &request, result),
            Target::BackgroundTask { id, .. } => {
                request.send(turn, record, request.request(id, Action::Check))
            }
        }
    }

    /// Handles a reply to a pending request of the entity `key`.
    pub(super) fn receive_request_reply(
        &mut self,
        turn: &mut Turn<'_>,
        key: &str,
        receipt: Receipt,
        reply: &[u8],
    ) {
        let record = Kind::PendingRequest.numbered(key, receipt.number);
        let Some(encoded) = self.records.get(&record).map(Vec::from) else {
            return;
        };
        let mut request = PendingRequest::decode(&encoded);
        if request.history.epoch != receipt.epoch
            || matches!(
                request.history.state,
                RequestState::Delayed | RequestState::Ended
            )
        {
            return;
        }
        let news = match request.target {
            Target::BackgroundTask { .. } => News::parse(reply).unwrap_or(News::Lost),
            Target::Entity { .. } => {
                let result = Fields::parse(reply).and_then(|mut fields| fields.outcome());
                let removed = Outcome::Error(Code::Failed, "the receiver's type was removed");
                News::Ended(result.unwrap_or(removed))
            }
        };
        match news {
            News::Ended(result) => self.conclude(turn, &record, &request, result),
            News::Events(_) if request.history.is_cancelled => {}
            News::Events(events) => self.publish_progress(turn, key, receipt.number, events),
            News::Setback(text) => {
                request.history.last_failure = text;
                self.records.replace(&record, &request.encode());
            }
            News::Lost if request.history.state == RequestState::Lost => {}
            News::Lost => {
                request.history.state = RequestState::Lost;
                let lapse = due_time(turn, LEASE.as_millis() as u64);
                self.records.put_until(&record, &request.encode(), lapse);
            }
        }
    }

    fn publish_progress(&mut self, turn: &mut Turn<'_>, key: &str, request: u64, events: &str) {
        self.publish(turn, key, &events.split('\t').collect::<Vec<_>>());
        let last_orphan = self.records.read(&Kind::Orphans.key(key), Read::number);
        if Some(request) <= last_orphan && self.state(key).is_empty() {
            self.close_stream(turn, key);
        }
    }

    /// Notes that the present pending requests of `key` have outlived it, so that their events
    /// expire too.
    pub(super) fn orphan_requests(&mut self, key: &str) {
        if self.records.first(&Kind::PendingRequest.key(key)).is_some() {
            self.records
                .put_number(&Kind::Orphans.key(key), self.last_number);
        }
    }
}
