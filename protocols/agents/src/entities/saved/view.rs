//! Decodes the records of one saved entity.

use super::{
    Ask, Call, Deferred, DelayedSend, Due, Job, SavedBucket, SavedEntities, Timer, Waiter, Work,
};
use crate::entities::mailbox::{self, Caller};
use crate::entities::ports::Port;
use crate::entities::records::{Kind, name_of, number_of, text};
use crate::entities::request_record::{PendingRequest, RequestState, Target};
use crate::entities::{dated, timers};
use alloc::vec::Vec;
use chatroom_entity_protocol::job::Policy;
use chatroom_entity_protocol::reply::Status;
use chatroom_store::Pair;
use core::fmt;

/// An entity in a backup.
#[derive(Clone, Copy)]
pub struct SavedEntity<'a> {
    /// Its type.
    pub kind: &'a str,
    /// Its key.
    pub key: &'a str,
    /// Its state without its maps, or empty if it has none.
    pub state: &'a str,
    all: &'a SavedEntities,
    bucket: &'a SavedBucket,
}

impl fmt::Debug for SavedEntity<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}({:?})", self.kind, self.key)
    }
}

impl<'a> SavedEntity<'a> {
    pub(super) const fn new(
        all: &'a SavedEntities,
        kind: &'a str,
        bucket: &'a SavedBucket,
        key: &'a str,
        state: &'a str,
    ) -> Self {
        Self {
            kind,
            key,
            state,
            all,
            bucket,
        }
    }

    /// Returns its log time in milliseconds. Each bucket of each type has its own.
    #[must_use]
    pub const fn log_time(self) -> u64 {
        self.bucket.now / 1_000
    }

    /// Returns each map that has items, with their keys and values in order.
    pub fn maps(self) -> impl Iterator<Item = (&'a str, impl Iterator<Item = (&'a str, &'a str)>)> {
        self.bucket.entities.whole_maps(self.key)
    }

    /// Returns its retained events, oldest first.
    pub fn events(self) -> impl Iterator<Item = &'a str> {
        self.records(Kind::Event).map(|record| text(record.value))
    }

    /// Returns those of them that its handlers can read, which are none from before a deletion.
    pub fn history(self) -> impl Iterator<Item = &'a str> {
        let deleted = self.bucket.entities.last_deleted_event(self.key);
        self.records(Kind::Event)
            .filter(move |record| Some(number_of(record.key)) > deleted)
            .map(|record| text(record.value))
    }

    /// Returns what it has still to do.
    #[must_use]
    pub fn work(self) -> Work<'a> {
        let calls: Vec<_> = self
            .records(Kind::Call)
            .map(|record| self.call(record))
            .collect();
        let head = calls
            .first()
            .and_then(|_| self.bucket.entities.head(self.key));
        let timers = self.records(Kind::Timer);
        let mut work = Work {
            status: head.as_ref().map_or(Status::Idle, |head| head.status()),
            reason: head.unwrap_or_default().reason,
            calls,
            timers: timers
                .filter_map(|record| self.bucket.timer(record))
                .collect(),
            sends: Vec::new(),
            jobs: Vec::new(),
            asks: Vec::new(),
            deferred: self.deferred().collect(),
            awaits: Vec::new(),
        };
        for record in self.records(Kind::PendingRequest) {
            let request = PendingRequest::decode(record.value);
            let delay = self.bucket.left(record.tag);
            match request.target {
                Target::BackgroundTask { id, policy } => work
                    .jobs
                    .push(self.background_task(&request, id, policy, delay)),
                Target::Entity { key, timeout }
                    if request.history.state == RequestState::Delayed =>
                {
                    work.sends.push(DelayedSend {
                        name: request.name,
                        delay,
                        timeout,
                        route: request.route,
                        key,
                        invocation: request.invocation,
                        callback: request.callback,
                        lineage: request.lineage,
                    });
                }
                Target::Entity { .. } => {}
            }
        }
        if let Some(waits) = self.bucket.links.by_key.get(self.key) {
            let entities = waits.entities.iter();
            work.awaits.extend(
                entities.filter_map(|(id, key)| Some((&*self.all.type_of(*id)?.name, &**key))),
            );
            work.asks.extend(waits.asks.iter().map(|(port, message)| {
                let port = Port::parse(port);
                Ask {
                    route: port.route,
                    message: message.as_deref(),
                    callback: self.bucket.callback(&port).map(|(_, callback)| callback),
                }
            }));
        }
        work
    }

    fn records(self, kind: Kind) -> impl Iterator<Item = Pair<'a>> {
        self.bucket.entities.records.with_prefix(kind.key(self.key))
    }

    fn call(self, record: Pair<'a>) -> Call<'a> {
        let call = mailbox::Call::decode(record.value);
        let name = match call.caller {
            Caller::Timer { record } => name_of(record),
            Caller::Client { .. } | Caller::Entity(_) | Caller::Callback { .. } => {
                call.details.name
            }
        };
        Call {
            id: call.id,
            time: call.time,
            origin: call.caller.origin(),
            name,
            date: call.details.date,
            invocation: call.invocation,
            lineage: call.details.lineage,
            waiter: self.all.waiter(self.bucket, call.id, &call.caller),
        }
    }

    fn background_task(
        self,
        request: &PendingRequest<'a>,
        id: &'a str,
        policy: Policy,
        delay: u64,
    ) -> Job<'a> {
        let mut background_task = Job {
            id,
            name: request.name,
            delay,
            policy,
            failures: 0,
            is_stuck: false,
            invocation: request.invocation,
            callback: request.callback,
            lineage: request.lineage,
        };
        // Once it has left, the type that keeps it knows more than its owner.
        let function = request.invocation.handler;
        if let Some((bucket, number)) = self.all.find_background_task(request.route, function, id)
            && let Some(kept) = bucket.entities.background_task(function, number)
        {
            let records = &bucket.entities.records;
            let pause = records.deadline(&Kind::BackgroundTask.numbered(function, number));
            background_task.delay = pause.map_or(0, |end| bucket.left(end));
            background_task.policy = kept.policy;
            background_task.failures = kept.failures;
            background_task.is_stuck = records
                .get(&Kind::Stuck.numbered(function, number))
                .is_some();
            background_task.invocation.arguments = kept.arguments;
        }
        background_task
    }

    fn deferred(self) -> impl Iterator<Item = Deferred<'a>> {
        let heard = self.records(Kind::Deferred).map(move |mut record| {
            let id = name_of(record.key);
            let caller = Caller::read(&mut record.value).expect("a server has encoded it");
            let waiter = self.all.waiter(self.bucket, id, &caller);
            Deferred { id, waiter }
        });
        heard.chain(self.records(Kind::Unheard).map(|record| Deferred {
            id: name_of(record.key),
            waiter: Waiter::Nobody,
        }))
    }
}

impl SavedBucket {
    /// Returns `None` for a timer that has fired for the last time.
    pub(super) fn timer<'a>(&self, record: Pair<'a>) -> Option<Timer<'a>> {
        let timer = timers::Timer::decode(record.value)?;
        let due = match timer.dated.map(|dated| (dated, dated.schedule)) {
            None => Due::After(self.left(record.tag)),
            Some((dated, None)) => Due::At(dated.date),
            Some((dated, Some(schedule))) => {
                let is_planned = dated.state == dated::ScheduleState::Planned;
                Due::Every(schedule, is_planned.then_some(dated.date))
            }
        };
        Some(Timer {
            name: name_of(record.key),
            is_unnamed: timer.is_unnamed,
            due,
            invocation: timer.invocation,
            lineage: timer.lineage,
        })
    }
}
