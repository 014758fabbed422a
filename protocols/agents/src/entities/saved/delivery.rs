//! Lets the entities of a backup receive what was on its way to them, by the code that servers run.
//! No handler runs and no time passes.

use super::{SavedBucket, SavedEntities};
use crate::agent::{Address, Agent, BucketAddress, Origin, Output, Turn};
use crate::entities::events::HISTORY;
use crate::entities::pending_requests::{HAD_BEGUN, LOST};
use crate::entities::ports::{OnReply, Port, Receipt};
use crate::entities::records::{Kind, number_of, owner_of};
use crate::entities::request_record::{PendingRequest, RequestState, Target};
use crate::log_rules::LogRules;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::ToString;
use alloc::vec::Vec;
use chatroom_entity_protocol::job_messages::News;
use chatroom_entity_protocol::{Code, Outcome};
use chatroom_machine::Duration;

/// A message between two buckets. A reply has no `reply_port`.
pub(super) struct Message {
    pub(super) from: BucketAddress,
    pub(super) to: BucketAddress,
    pub(super) port: Box<str>,
    pub(super) reply_port: Box<str>,
    pub(super) body: Vec<u8>,
}

impl SavedBucket {
    /// Handles a message, and returns the replies that this causes.
    fn receive(&mut self, rules: LogRules, message: Message) -> impl Iterator<Item = Message> {
        let mut outputs = Vec::new();
        // A backup does not say how many events a type retains, so none is trimmed.
        let attributes = BTreeMap::from([(HISTORY.into(), usize::MAX.to_string().into())]);
        let mut turn = Turn {
            rules,
            address: message.to,
            epoch: self.epoch,
            index: 0,
            now: Duration::from_micros(self.now),
            used_by_others: 0,
            buckets: 1,
            port: &message.port,
            sender: &Address::new(Origin::Agent(message.from, message.reply_port)),
            attributes: &attributes,
            routes: &BTreeMap::new(),
            declared: None,
            outputs: &mut outputs,
            warning: None,
        };
        self.entities.handle(&mut turn, &message.body);
        outputs.into_iter().filter_map(move |output| {
            let Output::Answer(Address(Origin::Agent(to, port), _), body) = output else {
                return None;
            };
            Some(Message {
                from: message.to,
                to,
                port,
                reply_port: "".into(),
                body,
            })
        })
    }
}

impl SavedEntities {
    /// Delivers messages in order, and returns those whose receiver is no entity.
    pub(super) fn deliver(&mut self, mut messages: VecDeque<Message>) -> Vec<Message> {
        let mut undelivered = Vec::new();
        while let Some(mut message) = messages.pop_front() {
            let Some(kind) = self.type_of(message.to.agent) else {
                undelivered.push(message);
                continue;
            };
            let rules = kind.rules;
            message.to.agent = kind.id;
            if !self.buckets.contains_key(&message.to) {
                // A backup has only the buckets that have had a message.
                let unused = SavedBucket {
                    now: self.log_time() * 1_000,
                    ..SavedBucket::default()
                };
                self.buckets.insert(message.to, unused);
            }
            let bucket = self.buckets.get_mut(&message.to).expect("it exists now");
            messages.extend(bucket.receive(rules, message));
        }
        undelivered
    }

    /// Gives each background task that is cancelled or lost the result that it would soon get.
    pub(super) fn end_cancelled_and_lost_background_tasks(&mut self) {
        let mut endings = VecDeque::new();
        for (&address, bucket) in &self.buckets {
            let pending_requests = bucket
                .entities
                .records
                .with_prefix([Kind::PendingRequest as u8].into());
            for record in pending_requests {
                let request = PendingRequest::decode(record.value);
                let Some(result) = self.certain_result(&request) else {
                    continue;
                };
                let receipt = Receipt {
                    number: number_of(record.key),
                    epoch: request.history.epoch,
                };
                let port = Port {
                    route: request.route,
                    on_reply: OnReply::PendingRequest(owner_of(record.key), receipt),
                };
                endings.push_back(Message {
                    from: address,
                    to: address,
                    port: port.to_string().into(),
                    reply_port: "".into(),
                    body: News::Ended(result).to_string().into(),
                });
            }
        }
        self.deliver(endings);
    }

    fn certain_result(&self, request: &PendingRequest<'_>) -> Option<Outcome<'static>> {
        let Target::BackgroundTask { id, .. } = request.target else {
            return None;
        };
        if request.history.is_cancelled {
            return Some(Outcome::Error(Code::Cancelled, HAD_BEGUN));
        }
        let is_kept = request.history.state == RequestState::Delayed
            || self
                .find_background_task(request.route, request.invocation.handler, id)
                .is_some();
        (!is_kept).then_some(Outcome::Error(Code::Failed, LOST))
    }
}
