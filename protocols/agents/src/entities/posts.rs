//! What an entity keeps of its *posts*: its jobs, and its sends with a name, a delay or a timeout.
//!
//! A post's record alone decides what its callback gets. The first result, timeout or cancellation
//! removes the record, and a reply that finds none is dropped.
//!
//! A cancelled job calls back only once it has stopped. The result of the next post of its name waits
//! for that, so that the last callback of a name is never that of replaced work.
//!
//! The type that keeps [a job](super::jobs) may lose it in a reset or a restore, of which the owner
//! is not told. So the owner asks for it from time to time. Messages arrive in order both ways, so a
//! job whose result is on its way is never taken for lost.

use super::dead_letters::Work;
use super::mailbox::{Call, Caller, Details};
use super::ports::{OnReply, Port, Receipt};
use super::post_record::{History, Post, Stage, Target};
use super::records::{Kind, number_of, owner_of};
use super::timers::{HOUR, MINUTE, coarse_deadline, due_time};
use super::{Bug, Entities};
use crate::agent::Turn;
use crate::codec::Read;
use crate::format::Format;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use chatroom_entity_protocol::job_messages::{Action, JobRequest, News};
use chatroom_entity_protocol::limits::LEASE;
use chatroom_entity_protocol::{AgentCall, Code, Fields, Invocation, Lineage, Outcome};
use chatroom_machine::Duration;

pub(super) const NEVER_BEGAN: &str = "cancelled before it began";
pub(super) const HAD_BEGUN: &str = "cancelled after it had begun, so it may have had its effect";
/// Begins the record of a post among the awaited callbacks, none of which has an empty key.
pub(super) const POST_MARK: &str = "\t";
pub(super) const LOST: &str = "the type that kept the task was removed, reset or restored, so the task may or may not have had its effect";

impl Post<'_> {
    /// Sends a message whose replies find the post's record, which has the key `record`.
    fn send(&self, turn: &mut Turn<'_>, record: &[u8], message: String) {
        let receipt = Receipt {
            number: number_of(record),
            epoch: self.history.epoch,
        };
        let port = Port {
            route: self.route,
            on_reply: OnReply::Post(owner_of(record), receipt),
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

    /// Returns when to ask for a job: at twice its age, so that a long queue costs few messages.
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
    /// Begins a post of the entity `key`, which leaves after `delay` milliseconds.
    pub(super) fn post(&mut self, turn: &mut Turn<'_>, key: &str, delay: u64, mut post: Post<'_>) {
        let number = self.next_number();
        let record = Kind::Post.numbered(key, number);
        post.history.epoch = turn.epoch;
        self.set_name(key, post.name, number);
        if delay == 0 {
            self.launch(turn, &record, post);
        } else {
            self.records
                .put_until(&record, &post.encode(), due_time(turn, delay, 0));
        }
    }

    /// Lets a name stand for the post, or the call of its callback, that has this number.
    fn set_name(&mut self, key: &str, name: &str, number: u64) {
        if !name.is_empty() {
            self.records.put_number(&Kind::Name.with(key, name), number);
        }
    }

    fn launch(&mut self, turn: &mut Turn<'_>, record: &[u8], mut post: Post<'_>) {
        post.history.stage = Stage::Sent;
        post.history.since = turn.now().as_micros();
        let owner = owner_of(record);
        let deadline = match post.target {
            Target::Entity { key, timeout } => {
                let call = AgentCall {
                    key,
                    invocation: post.invocation,
                    wants_reply: post.callback.is_some(),
                    lineage: post.lineage,
                };
                if !call.wants_reply {
                    turn.send(post.route, call.to_string());
                    return self.remove_post(record, &post);
                }
                post.send(turn, record, call.to_string());
                timeout.map_or(0, |timeout| due_time(turn, timeout, 0))
            }
            Target::Job { id, policy } => {
                let start = Action::Start {
                    owner,
                    policy,
                    arguments: post.invocation.arguments,
                    lineage: post.lineage,
                };
                post.send(turn, record, post.request(id, start));
                post.next_check(turn)
            }
        };
        if post.callback.is_some() {
            post.invocation.arguments = "";
        }
        self.records.put_until(record, &post.encode(), deadline);
        self.records.put(
            &Kind::Awaited.numbered(post.route, number_of(record)),
            [POST_MARK, owner].concat().as_bytes(),
        );
    }

    fn remove_post(&mut self, record: &[u8], post: &Post<'_>) {
        let key = owner_of(record);
        self.records.remove(record);
        self.records
            .remove(&Kind::Awaited.numbered(post.route, number_of(record)));
        self.records.remove(&Kind::Name.with(key, post.held_name()));
        if self.records.first(&Kind::Post.key(key)).is_none() {
            self.records.remove(&Kind::Orphans.key(key));
        }
    }

    /// Ends a post, and gives its callback the one result.
    fn conclude(
        &mut self,
        turn: &mut Turn<'_>,
        record: &[u8],
        post: &Post<'_>,
        result: Outcome<'_>,
    ) {
        let key = owner_of(record);
        if post.callback.is_some()
            && self.count_stopping(key, post.held_name()) > 0
            && self.injected_bug != Some(Bug::ResultOvertakesCancel)
        {
            return self.hold_result(record, post, result);
        }
        self.remove_post(record, post);
        let is_cancellation = matches!(result, Outcome::Error(Code::Cancelled, _));
        if post.history.is_cancelled && !is_cancellation {
            let reason = had_ended(result);
            self.call_post_back(turn, record, post, Outcome::Error(Code::Cancelled, &reason));
        } else if post.callback.is_some() {
            self.call_post_back(turn, record, post, result);
        } else if !is_cancellation && matches!(result, Outcome::Error(..)) {
            self.keep_dead_letter(turn, key, Work::Job(*post), result);
        }
        if post.history.is_cancelled && !post.name.is_empty() {
            self.note_stopped(turn, key, post.name);
        }
    }

    fn count_stopping(&self, key: &str, name: &str) -> u64 {
        let record = Kind::Stopping.with(key, name);
        self.records.read(&record, Read::number).unwrap_or(0)
    }

    fn hold_result(&mut self, record: &[u8], post: &Post<'_>, result: Outcome<'_>) {
        let result = result.encode();
        let mut post = *post;
        post.history.stage = Stage::Ended;
        post.history.result = &result;
        self.records.put(record, &post.encode());
        self.records
            .remove(&Kind::Awaited.numbered(post.route, number_of(record)));
    }

    /// Notes that a cancelled job has called back. The last of a name releases the held result.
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
        let record = Kind::Post.numbered(key, holder);
        if let Some(encoded) = self.records.get(&record).map(Vec::from) {
            let post = Post::decode(&encoded);
            if post.history.stage == Stage::Ended {
                self.conclude(turn, &record, &post, post.result());
            }
        }
    }

    fn call_post_back(
        &mut self,
        turn: &Turn<'_>,
        record: &[u8],
        post: &Post<'_>,
        result: Outcome<'_>,
    ) {
        let Some(callback) = post.callback else {
            return;
        };
        let key = owner_of(record);
        let details = Details {
            name: post.held_name(),
            ..post.lineage.into()
        };
        let call = self.enqueue(turn, key, callback, Caller::Callback { result }, details);
        self.set_name(key, post.held_name(), call);
    }

    /// Cancels the timer and the post that has a name, if any.
    pub(super) fn cancel(&mut self, turn: &mut Turn<'_>, key: &str, name: &str) {
        self.cancel_timer(&Kind::Timer.with(key, name));
        self.cancel_post(turn, key, name);
    }

    pub(super) fn cancel_post(&mut self, turn: &mut Turn<'_>, key: &str, name: &str) {
        let named = Kind::Name.with(key, name);
        let Some(number) = self.records.read(&named, Read::number) else {
            return;
        };
        self.records.remove(&named);
        let record = Kind::Post.numbered(key, number);
        let Some(encoded) = self.records.get(&record).map(Vec::from) else {
            return self.cancel_result(&Kind::Call.numbered(key, number));
        };
        let mut post = Post::decode(&encoded);
        post.name = "";
        let cancelled = |reason| Outcome::Error(Code::Cancelled, reason);
        match (post.history.stage, post.target) {
            (Stage::Delayed, _) => self.conclude(turn, &record, &post, cancelled(NEVER_BEGAN)),
            (Stage::Ended, _) => {
                let reason = had_ended(post.result());
                self.conclude(
                    turn,
                    &record,
                    &post,
                    Outcome::Error(Code::Cancelled, &reason),
                );
            }
            (_, Target::Entity { .. }) => self.conclude(turn, &record, &post, cancelled(HAD_BEGUN)),
            (_, Target::Job { id, .. }) => {
                post.send(turn, &record, post.request(id, Action::Cancel));
                post.history.is_cancelled = true;
                if turn.format >= Format::V4 && post.callback.is_some() {
                    post.name = name;
                    let count = self.count_stopping(key, name) + 1;
                    self.records
                        .put_number(&Kind::Stopping.with(key, name), count);
                }
                self.records.replace(&record, &post.encode());
                if self.injected_bug == Some(Bug::CallsBackTwice) {
                    self.call_post_back(turn, &record, &post, cancelled(HAD_BEGUN));
                }
            }
        }
    }

    /// Ends all posts of `key` without their callbacks. A job is cancelled, and leaves an empty record
    /// until its own type has dropped it.
    pub(super) fn erase_posts(&mut self, turn: &mut Turn<'_>, key: &str) {
        let posts: Vec<_> = self
            .records
            .with_prefix(Kind::Post.key(key))
            .map(|pair| (pair.key.to_vec(), pair.value.to_vec()))
            .collect();
        for (record, encoded) in posts {
            let post = Post::decode(&encoded);
            let (Stage::Sent, Target::Job { id, .. }) = (post.history.stage, post.target) else {
                self.remove_post(&record, &post);
                continue;
            };
            if !post.history.is_cancelled {
                post.send(turn, &record, post.request(id, Action::Cancel));
            }
            let emptied = Post {
                name: "",
                invocation: Invocation {
                    arguments: "",
                    ..post.invocation
                },
                callback: None,
                lineage: Lineage::default(),
                history: History {
                    is_cancelled: true,
                    setback: "",
                    ..post.history
                },
                ..post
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
            && self.injected_bug != Some(Bug::CancelMissesResult)
        {
            reason = had_ended(*result);
            *result = Outcome::Error(Code::Cancelled, &reason);
        }
        call.details.name = "";
        self.records.put(record, &call.encode());
    }

    /// Handles the deadline of a post's record.
    pub(super) fn advance_post(&mut self, turn: &mut Turn<'_>, record: &[u8]) {
        let encoded = Vec::from(self.records.get(record).expect("it has a deadline"));
        let mut post = Post::decode(&encoded);
        match (post.history.stage, post.target) {
            (Stage::Delayed, _) => self.launch(turn, record, post),
            (Stage::Ended, _) => unreachable!("a held result has no deadline"),
            (Stage::Lost, _) => {
                self.conclude(turn, record, &post, Outcome::Error(Code::Failed, LOST))
            }
            (Stage::Sent, Target::Entity { timeout, .. }) => {
                let reason = format!(
                    "no result has come within {} ms, so the call may or may not take effect",
                    timeout.unwrap_or(0)
                );
                self.conclude(turn, record, &post, Outcome::Error(Code::Timeout, &reason));
                if self.injected_bug == Some(Bug::LateReplyDelivered) {
                    post.name = "";
                    self.records.put(record, &post.encode());
                }
            }
            (Stage::Sent, Target::Job { id, .. }) => {
                post.send(turn, record, post.request(id, Action::Check));
                self.records
                    .put_until(record, &encoded, post.next_check(turn));
            }
        }
    }

    /// Handles a post whose route may have lost it. A send gets `result`. A job may still run, so it
    /// is only asked for.
    pub(super) fn abandon_post(&mut self, turn: &mut Turn<'_>, record: &[u8], result: Outcome<'_>) {
        let encoded = Vec::from(self.records.get(record).expect("it was awaited"));
        let post = Post::decode(&encoded);
        match post.target {
            Target::Entity { .. } => self.conclude(turn, record, &post, result),
            Target::Job { id, .. } => post.send(turn, record, post.request(id, Action::Check)),
        }
    }

    /// Handles a reply to a post of the entity `key`.
    pub(super) fn receive_post_reply(
        &mut self,
        turn: &mut Turn<'_>,
        key: &str,
        receipt: Receipt,
        reply: &[u8],
    ) {
        let record = Kind::Post.numbered(key, receipt.number);
        let Some(encoded) = self.records.get(&record).map(Vec::from) else {
            return;
        };
        let mut post = Post::decode(&encoded);
        if post.history.epoch != receipt.epoch
            || matches!(post.history.stage, Stage::Delayed | Stage::Ended)
        {
            return;
        }
        let news = match post.target {
            Target::Job { .. } => News::parse(reply).unwrap_or(News::Lost),
            Target::Entity { .. } => {
                let result = Fields::parse(reply).and_then(|mut fields| fields.outcome());
                let removed = Outcome::Error(Code::Failed, "the receiver's type was removed");
                News::Ended(result.unwrap_or(removed))
            }
        };
        match news {
            News::Ended(result) => self.conclude(turn, &record, &post, result),
            News::Events(_) if post.history.is_cancelled => {}
            News::Events(events) => self.publish_progress(turn, key, receipt.number, events),
            News::Setback(text) => {
                post.history.setback = text;
                self.records.replace(&record, &post.encode());
            }
            News::Lost if post.history.stage == Stage::Lost => {}
            News::Lost => {
                post.history.stage = Stage::Lost;
                let lapse = due_time(turn, LEASE.as_millis() as u64, 0);
                self.records.put_until(&record, &post.encode(), lapse);
            }
        }
    }

    fn publish_progress(&mut self, turn: &mut Turn<'_>, key: &str, post: u64, events: &str) {
        self.publish(turn, key, &Vec::from_iter(events.split('\t')));
        let last_orphan = self.records.read(&Kind::Orphans.key(key), Read::number);
        if Some(post) <= last_orphan && self.state(key).is_empty() {
            self.close_stream(turn, key);
        }
    }

    /// Notes that the present posts of `key` have outlived it, so that their events expire too.
    pub(super) fn orphan_posts(&mut self, key: &str) {
        if self.records.first(&Kind::Post.key(key)).is_some() {
            self.records
                .put_number(&Kind::Orphans.key(key), self.last_number);
        }
    }
}
