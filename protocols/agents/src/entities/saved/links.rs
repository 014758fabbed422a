//! Connects each callback that waits with the call whose result it gets. The records alone lead only
//! from the call to the callback, by the [port](crate::entities::ports) of the reply.

use super::delivery::Message;
use super::{Callback, SavedBucket, SavedEntities, Waiter};
use crate::agent::{Address, BucketAddress, Origin};
use crate::entities::mailbox::{Call, Caller};
use crate::entities::pending_requests::REQUEST_MARK;
use crate::entities::ports::{self, OnReply, Port, Receipt, Receiver};
use crate::entities::records::{Kind, name_of, number_of, owner_of, text};
use crate::entities::request_record::{PendingRequest, RequestState, Target};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

/// What a bucket's records don't tell of its entities.
#[derive(Debug, Default)]
pub(super) struct Links {
    pub(super) by_key: BTreeMap<Box<str>, Waits>,
    /// Where the result of a call goes, by the call's id.
    reply_to: BTreeMap<Box<str>, (BucketAddress, Box<str>)>,
    /// The numbers of the awaited callbacks whose message has been found.
    found: BTreeSet<u64>,
}

/// What an entity waits for.
#[derive(Debug, Default)]
pub(super) struct Waits {
    /// The id of the type, and the key, of each entity that owes it a result.
    pub(super) entities: BTreeSet<(u64, Box<str>)>,
    /// The port of each [`Ask`](super::Ask), and its message.
    pub(super) asks: Vec<(Box<str>, Option<String>)>,
}

impl SavedBucket {
    /// Returns the entity and the callback that would get a reply at a port.
    pub(super) fn callback<'a>(&'a self, port: &Port<'a>) -> Option<(&'a str, Callback<'a>)> {
        let records = &self.entities.records;
        match port.on_reply {
            OnReply::Ignore | OnReply::Unheard { .. } => None,
            OnReply::Call(receiver, waiting) => {
                if let (Receiver::Entity, Some(receipt)) = (receiver, waiting.receipt) {
                    let awaited =
                        records.get(&Kind::Awaited.numbered(port.route, receipt.number))?;
                    ports::Callback::parse(text(awaited)).filter(|awaited| *awaited == waiting)?;
                }
                let callback = Callback {
                    invocation: waiting.invocation,
                    name: "",
                    timeout: None,
                    lineage: waiting.lineage,
                };
                Some((waiting.key, callback))
            }
            OnReply::PendingRequest(key, receipt) => {
                let record = Kind::PendingRequest.numbered(key, receipt.number);
                let request = PendingRequest::decode(records.get(&record)?);
                let is_awaited = request.history.epoch == receipt.epoch
                    && request.history.state == RequestState::Sent
                    && matches!(request.target, Target::Entity { .. });
                let callback = Callback {
                    invocation: request.callback.filter(|_| is_awaited)?,
                    name: request.name,
                    timeout: records.deadline(&record).map(|due| self.left(due)),
                    lineage: request.lineage,
                };
                Some((key, callback))
            }
        }
    }

    /// Returns what the entity that has named a port waits for, if it does, and notes that the
    /// message for this port has been found.
    fn waits_at(&mut self, port: &str) -> Option<&mut Waits> {
        let port = Port::parse(port);
        let (key, receipt) = match port.on_reply {
            OnReply::Ignore => return None,
            OnReply::Unheard { key, .. } => (key, None),
            OnReply::Call(_, callback) => self
                .callback(&port)
                .and(Some((callback.key, callback.receipt)))?,
            OnReply::PendingRequest(key, receipt) => {
                self.callback(&port).and(Some((key, Some(receipt))))?
            }
        };
        let links = &mut self.links;
        links.found.extend(receipt.map(|receipt| receipt.number));
        Some(links.by_key.entry(key.into()).or_default())
    }

    /// Returns the key, the id and the reply's address of each call whose result an agent wants.
    fn owed_replies(&self) -> impl Iterator<Item = (&str, &str, Address)> {
        let all = |kind: Kind| self.entities.records.with_prefix([kind as u8].into());
        let waiting = all(Kind::Call).map(|record| {
            let call = Call::decode(record.value);
            (owner_of(record.key), call.id, Some(call.caller))
        });
        let deferred = all(Kind::Deferred).map(|mut record| {
            let caller = Caller::read(&mut record.value);
            (owner_of(record.key), name_of(record.key), caller)
        });
        waiting.chain(deferred).filter_map(|(key, id, caller)| {
            let Some(Caller::Entity(address)) = caller else {
                return None;
            };
            Some((key, id, address?))
        })
    }

    /// Returns the ports of the callbacks whose message is nowhere in the backup's entities.
    fn stray_ports(&self) -> Vec<String> {
        let records = &self.entities.records;
        let awaited = records.with_prefix([Kind::Awaited as u8].into());
        let stray = awaited.filter(|record| !self.links.found.contains(&number_of(record.key)));
        let ports = stray.filter_map(|record| {
            let number = number_of(record.key);
            let on_reply = match text(record.value).strip_prefix(REQUEST_MARK) {
                Some(key) => {
                    let request = PendingRequest::decode(
                        records.get(&Kind::PendingRequest.numbered(key, number))?,
                    );
                    let epoch = request.history.epoch;
                    OnReply::PendingRequest(key, Receipt { number, epoch })
                }
                None => OnReply::Call(Receiver::Agent, ports::Callback::parse(text(record.value))?),
            };
            let route = owner_of(record.key);
            Some(Port { route, on_reply }.to_string())
        });
        ports.collect()
    }
}

impl SavedEntities {
    /// Makes the links of all buckets. `undelivered` are the messages to other agents.
    pub(super) fn link(&mut self, undelivered: Vec<Message>) {
        let mut owed = Vec::new();
        for (&address, bucket) in &self.buckets {
            for (key, id, reply_to) in bucket.owed_replies() {
                if let Origin::Agent(mut sender, port) = reply_to.0
                    && let Some(kind) = self.type_of(sender.agent)
                {
                    sender.agent = kind.id;
                    owed.push((address, Box::from(key), Box::from(id), sender, port));
                }
            }
        }
        for (address, key, id, sender, port) in owed {
            let waiting = self.buckets.get_mut(&sender);
            if let Some(waits) = waiting.and_then(|bucket| bucket.waits_at(&port)) {
                waits.entities.insert((address.agent, key));
            }
            let bucket = self.buckets.get_mut(&address).expect("it has the call");
            bucket.links.reply_to.insert(id, (sender, port));
        }
        for message in undelivered {
            let sender = self.buckets.get_mut(&message.from);
            if let Some(waits) = sender.and_then(|bucket| bucket.waits_at(&message.reply_port)) {
                let body = String::from_utf8_lossy(&message.body).into();
                waits.asks.push((message.reply_port, Some(body)));
            }
        }
        for bucket in self.buckets.values_mut() {
            for port in bucket.stray_ports() {
                if let Some(waits) = bucket.waits_at(&port) {
                    waits.asks.push((port.into(), None));
                }
            }
        }
    }

    /// Returns who gets the result of the call `id` in a bucket.
    pub(super) fn waiter<'a>(
        &'a self,
        bucket: &'a SavedBucket,
        id: &str,
        caller: &Caller<'_>,
    ) -> Waiter<'a> {
        if !caller.listens() {
            return Waiter::Nobody;
        }
        let Some((sender, port)) = bucket.links.reply_to.get(id) else {
            return Waiter::Client;
        };
        let port = Port::parse(port);
        let waiting = || {
            let (key, callback) = self.buckets.get(sender)?.callback(&port)?;
            Some(Waiter::Entity {
                kind: &self.type_of(sender.agent)?.name,
                key,
                route: port.route,
                callback,
            })
        };
        waiting().unwrap_or(Waiter::Nobody)
    }
}
