//! Runs the servers' own `Entities` without a grid: no log, no network and no faults.
//!
//! Each type is one bucket, which is created by its first message. Messages between entities arrive
//! at once. The driver's user is the worker, and moves the clock.

use super::Entities;
use super::ports::{OnReply, Port, Receiver};
use crate::agent::{Address, Agent, BucketAddress, Origin, Output, Turn};
use crate::log_rules::LogRules;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use chatroom_entity_protocol::dates::{Plan, Schedule};
use chatroom_entity_protocol::job::{Ending, Hold, Lease, Tickets};
use chatroom_entity_protocol::limits::MAX_PAYLOAD;
use chatroom_entity_protocol::read::Read;
use chatroom_entity_protocol::{
    self as protocol, CallId, ClientCall, Code, Command, Effect, Invocation, Lineage, Operation,
    Outcome, Report, Task, Ticket,
};
use chatroom_machine::Duration;
use core::num::NonZeroU64;

/// The epoch and the agents' ids are large, so that the ids of calls are as long as real ones.
const EPOCH: u64 = u64::MAX;
const FIRST_AGENT: u64 = 1 << 63;
/// The name of the only client, and of the only supervisor.
const NAME: &str = "driver";

/// Returns the first date of a schedule after a given one, as a supervisor does.
pub type NextDate = fn(Schedule<'_>, u64) -> Option<u64>;

/// A task that waits for its [report](Driver::report).
#[derive(Clone, Debug)]
pub struct Run {
    task: String,
    bucket: usize,
    ticket: Ticket,
    /// Whether a client or a callback gets the result.
    pub is_heard: bool,
}

impl Run {
    /// Returns what a server would send to a supervisor.
    #[must_use]
    pub fn task(&self) -> Task<'_> {
        Task::parse(&self.task).expect("the task was encoded here")
    }

    /// Returns the lease on it, if it is an attempt of a background task. It lapses unless it is
    /// renewed.
    #[must_use]
    pub const fn lease(&self) -> Lease<'static> {
        Lease {
            holder: NAME,
            ticket: self.ticket,
        }
    }
}

#[derive(Clone)]
struct Message {
    bucket: usize,
    port: String,
    sender: Origin,
    payload: Vec<u8>,
}

/// All entity types of an application.
#[derive(Clone)]
pub struct Driver {
    buckets: Vec<(String, Entities)>,
    now: Duration,
    /// The date at which the clock was 0, in milliseconds.
    start: u64,
    next_date: NextDate,
    turns: u64,
    messages: VecDeque<Message>,
    /// The buckets' timers, by their time and the turn that has set them.
    alarms: BTreeMap<(Duration, u64), Vec<Message>>,
    /// The buckets and numbers of the tickets that have not been handed out, oldest first.
    ready: VecDeque<(usize, u64)>,
    /// The encoded results of requests, by their numbers.
    pub replies: BTreeMap<u64, String>,
    /// The route and the text of each message to an agent, with the address for its
    /// [answer](Self::answer).
    pub asks: Vec<(String, String, Address)>,
}

impl Driver {
    /// Creates a driver whose clock is 0 at the date `start`, in milliseconds since 1970.
    #[must_use]
    pub const fn new(start: u64, next_date: NextDate) -> Self {
        Self {
            buckets: Vec::new(),
            now: Duration::ZERO,
            start,
            next_date,
            turns: 0,
            messages: VecDeque::new(),
            alarms: BTreeMap::new(),
            ready: VecDeque::new(),
            replies: BTreeMap::new(),
            asks: Vec::new(),
        }
    }

    /// Returns the log time.
    #[must_use]
    pub const fn now(&self) -> Duration {
        self.now
    }

    /// Returns the date in milliseconds.
    #[must_use]
    pub const fn date(&self) -> u64 {
        self.start + self.now.as_micros() / 1_000
    }

    /// Makes a client's call, and returns the number of its [reply](Self::replies).
    pub fn call(
        &mut self,
        kind: &str,
        key: &str,
        invocation: Invocation<'_>,
        lineage: Lineage<'_>,
    ) -> u64 {
        let call = ClientCall {
            invocation,
            id: CallId::Numbered {
                client: NAME,
                number: NonZeroU64::MIN.saturating_add(self.turns),
            },
            oldest: 1,
            lineage,
        };
        self.request(kind, key, Operation::Call(call))
    }

    /// Makes any request of a client or supervisor, and returns the number of its
    /// [reply](Self::replies).
    pub fn request(&mut self, kind: &str, key: &str, operation: Operation<'_>) -> u64 {
        let bucket = self.bucket(kind);
        let number = self.turns;
        self.log(bucket, Some(number), Command::Client { key, operation });
        self.settle();
        number
    }

    /// Hands out the call or background task that has been ready for longest. Each is handed out once.
    pub fn next_run(&mut self) -> Option<Run> {
        loop {
            let (bucket, number) = self.ready.pop_front()?;
            let ticket = Ticket {
                epoch: EPOCH,
                number,
            };
            let run = |task: Task<'_>, is_heard| Run {
                task: task.to_string(),
                bucket,
                ticket,
                is_heard,
            };
            let (kind, entities) = &self.buckets[bucket];
            if let Some(key) = entities.holder_of(number) {
                let is_heard = entities.oldest_call(key)?.caller.listens();
                return Some(run(entities.task(kind, key)?, is_heard));
            }
            let offer = entities.offers(number - 1).next();
            if let Some((_, function)) = offer.filter(|(offered, _)| *offered == number) {
                let run = run(entities.background_task_task(kind, function, ticket)?, true);
                self.hold(&run);
                return Some(run);
            }
        }
    }

    /// Takes or renews the lease on an attempt of a background task.
    pub(crate) fn hold(&mut self, run: &Run) {
        let tickets = Tickets::encode([run.ticket.number]);
        let operation = Operation::Hold(Hold {
            holder: NAME,
            epoch: EPOCH,
            tickets: Tickets::parse(&tickets).expect("it is one number"),
            policy: None,
        });
        let key = run.task().key;
        self.log(run.bucket, None, Command::Client { key, operation });
        self.settle();
    }

    /// Ends a run. Effects that servers would not log fail it.
    pub fn report(&mut self, run: &Run, report: Report<'_>) {
        let Task { key, origin, .. } = run.task();
        let mut result = Outcome::Error(Code::Failed, "the task has returned nothing");
        if let Report::Done { effects } = report {
            let entities = &self.buckets[run.bucket].1;
            let checked = Effect::parse_all(effects)
                .and_then(|effects| entities.check_limits(key, &effects).map(|()| effects));
            match checked.as_deref() {
                Ok([Effect::Return(returned), ..]) => result = *returned,
                Ok(_) => {}
                Err(failure) => {
                    let reason = failure.plain_reason();
                    let effects =
                        &Effect::Return(Outcome::Error(Code::Failed, &reason)).to_string();
                    return self.report(run, Report::Done { effects });
                }
            }
        }
        let command = if let protocol::Origin::Job(_) = origin {
            let ending = match report {
                Report::Done { .. } => Ending::Result(result),
                Report::Again { reason } => Ending::Again(reason),
                Report::Crashed { reason } => Ending::Crashed(reason),
            };
            let operation = Operation::End(run.lease(), ending);
            Command::Client { key, operation }
        } else {
            Command::Report {
                key,
                ticket: run.ticket,
                report,
            }
        };
        self.log(run.bucket, None, command);
        self.settle();
    }

    /// Delivers an agent's reply to one of the [`asks`](Self::asks).
    pub fn answer(&mut self, to: &Address, reply: &str) {
        self.route_reply(address_of(self.buckets.len()), to.clone(), reply.into());
        self.settle();
    }

    /// Returns the encoded result of a handler's read.
    #[must_use]
    pub fn read(&self, kind: &str, key: &str, read: Read<'_>) -> String {
        let empty = Entities::default();
        let entities = self.entities(kind).unwrap_or(&empty);
        entities.read(EPOCH, key, read, MAX_PAYLOAD)
    }

    /// Returns an entity's state, which is empty if it has none.
    #[must_use]
    pub fn state(&self, kind: &str, key: &str) -> &str {
        self.entities(kind)
            .map_or("", |entities| entities.state(key))
    }

    /// Replaces an entity's state without a call.
    pub fn set_state(&mut self, kind: &str, key: &str, state: &str) {
        let bucket = self.bucket(kind);
        self.buckets[bucket].1.set_state(key, state);
    }

    /// Returns the next time at which anything may happen by itself. Timers that one call has set with
    /// the same delay are a microsecond apart.
    #[must_use]
    pub fn next_due(&self) -> Option<Duration> {
        let dates = self.buckets.iter().filter_map(|(_, entities)| {
            let date = entities.timer(entities.first_due(u64::MAX)?)?.dated?.date;
            let millis = date.saturating_sub(self.start);
            Some(Duration::from_micros(millis.saturating_mul(1_000)))
        });
        let alarm = self.alarms.keys().next().map(|(due, _)| *due);
        dates.chain(alarm).min()
    }

    /// Moves the clock and the date in one step, so what is [due](Self::next_due) earlier is late, as
    /// after an outage.
    pub fn advance_to(&mut self, time: Duration) {
        self.now = self.now.max(time);
        self.settle();
    }

    fn entities(&self, kind: &str) -> Option<&Entities> {
        let (_, entities) = self.buckets.iter().find(|(name, _)| name == kind)?;
        Some(entities)
    }

    fn bucket(&mut self, kind: &str) -> usize {
        let known = self.buckets.iter().position(|(name, _)| name == kind);
        known.unwrap_or_else(|| {
            self.buckets.push((kind.into(), Entities::default()));
            self.buckets.len() - 1
        })
    }

    /// Applies a command. Its reply is kept if it has the number of a `request`.
    fn log(&mut self, bucket: usize, request: Option<u64>, command: Command<'_>) {
        self.handle(Message {
            bucket,
            port: String::new(),
            sender: Origin::Client {
                server: request.is_none().into(),
                incarnation: 1,
                request: request.unwrap_or_default(),
            },
            payload: command.to_string().into(),
        });
    }

    /// Does all that needs neither a worker nor more time.
    fn settle(&mut self) {
        loop {
            if let Some(message) = self.messages.pop_front() {
                self.handle(message);
            } else if let Some(alarm) = self.alarms.first_entry()
                && alarm.key().0 <= self.now
            {
                self.messages.extend(alarm.remove());
            } else if !(0..self.buckets.len()).any(|bucket| self.tell_date(bucket)) {
                return;
            }
        }
    }

    /// Plans a bucket's next schedule, or fires its dates. Returns whether there was any to do.
    fn tell_date(&mut self, bucket: usize) -> bool {
        let today = self.date();
        let entities = &self.buckets[bucket].1;
        let unplanned = entities.unplanned(today, false).next();
        if let Some(unplanned) = unplanned {
            let key = &String::from(unplanned.key);
            let plan = Plan {
                ticket: Ticket {
                    epoch: EPOCH,
                    number: unplanned.number,
                },
                name: &String::from(unplanned.name),
                today,
                next: (self.next_date)(unplanned.schedule, unplanned.after),
            };
            self.log(bucket, None, Command::Plan { key, plan });
            return true;
        }
        let is_due = entities.first_due(today).is_some();
        if is_due {
            self.log(bucket, None, Command::Date { today });
        }
        is_due
    }

    fn handle(&mut self, message: Message) {
        let bucket = message.bucket;
        let address = address_of(bucket);
        let entities = &mut self.buckets[bucket].1;
        let known = entities.last_number;
        let mut outputs = Vec::new();
        let mut turn = Turn {
            rules: LogRules::LATEST,
            address,
            epoch: EPOCH,
            index: self.turns,
            now: self.now,
            used_by_others: 0,
            buckets: 1,
            port: &message.port,
            sender: &Address::new(message.sender),
            attributes: &BTreeMap::new(),
            routes: &BTreeMap::new(),
            outputs: &mut outputs,
            declared: None,
            warning: None,
        };
        entities.handle(&mut turn, &message.payload);
        self.turns += 1;
        let tickets = entities.tickets_after(known).chain(entities.offers(known));
        self.ready
            .extend(tickets.map(|(number, _)| (bucket, number)));
        for output in outputs {
            match output {
                Output::Answer(to, payload) => self.route_reply(address, to, payload),
                Output::Send(port, payload) => self.route(address, &port, payload),
                Output::Wake(delay, payload) => {
                    let alarms = self.alarms.entry((self.now + delay, self.turns));
                    alarms.or_default().push(Message {
                        bucket,
                        port: Turn::TIMER.into(),
                        sender: Origin::Timer,
                        payload,
                    });
                }
            }
        }
    }

    fn route(&mut self, from: BucketAddress, port: &str, payload: Vec<u8>) {
        let sender = Origin::Agent(from, port.into());
        let Port { route, on_reply } = Port::parse(port);
        if let OnReply::Call(Receiver::Agent, _) | OnReply::Unheard { .. } = on_reply {
            let text = String::from_utf8_lossy(&payload).into();
            self.asks.push((route.into(), text, Address::new(sender)));
            return;
        }
        let bucket = self.bucket(route);
        self.messages.push_back(Message {
            bucket,
            port: String::new(),
            sender,
            payload,
        });
    }

    fn route_reply(&mut self, from: BucketAddress, to: Address, payload: Vec<u8>) {
        match to.0 {
            Origin::Client {
                server: 0, request, ..
            } => {
                let reply = String::from_utf8_lossy(&payload).into();
                self.replies.insert(request, reply);
            }
            Origin::Client { .. } | Origin::Timer => {}
            Origin::Agent(address, port) => self.messages.push_back(Message {
                bucket: (address.agent - FIRST_AGENT) as usize,
                port: port.into(),
                sender: Origin::Agent(from, "".into()),
                payload,
            }),
        }
    }
}

const fn address_of(bucket: usize) -> BucketAddress {
    BucketAddress {
        agent: FIRST_AGENT + bucket as u64,
        bucket: 0,
    }
}
