//! The simulated callers, subscribers and operator. They repeat each request, at one server after
//! the other, until it has a definite reply.

use crate::application::Application;
use crate::history::{History, Request};
use crate::message::{Address, Answer, Call, Origin, Reply, fields};
use crate::network::{CLIENTS, Network};
use crate::{Checked, MS, SECOND, violated};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::Plan;
use chatroom_sim::random::Choice;
use std::collections::BTreeMap;

/// How long a client waits for a reply before it tries the next server as well.
pub(crate) const TIMEOUT: u64 = 2 * SECOND;
/// The pause before a request is repeated after an error.
const BACKOFF: u64 = 150 * MS;
/// After this many failed runs of a call the operator retries it, and after twice as many crashes
/// skips it.
const FAILURES_BEFORE_REPAIR: usize = 3;

/// What a request is for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Purpose {
    Call {
        request: usize,
    },
    Events {
        entity: Address,
        after: usize,
    },
    /// Finds out whether a call has ended.
    Show {
        delivery: usize,
    },
    /// Retries or skips a stuck call.
    Repair {
        delivery: usize,
    },
}

/// A request without a definite reply.
struct Open {
    /// The server of the last attempt, and the connection if the attempt still waits there.
    host: Host,
    connection: Option<u64>,
    retry_at: u64,
}

pub(crate) struct Clients {
    choice: Choice,
    hosts: u16,
    open: BTreeMap<Purpose, Open>,
    /// The attempts without a reply, by tag.
    attempts: BTreeMap<u64, Purpose>,
    last_tag: u64,
}

impl Clients {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self {
            choice: Choice::seed(plan.seed).on("clients"),
            hosts: plan.hosts,
            open: BTreeMap::new(),
            attempts: BTreeMap::new(),
            last_tag: 0,
        }
    }

    pub(crate) fn call(&mut self, history: &mut History, host: Host, call: Call) {
        self.begin(
            Purpose::Call {
                request: history.requests.len(),
            },
            host,
        );
        history.requests.push(Request {
            call,
            attempts: 0,
            reply: None,
        });
    }

    /// Gives a subscriber to each entity that has events and none yet.
    pub(crate) fn subscribe(&mut self, history: &History) {
        for (address, entity) in &history.entities {
            if !entity.events.is_empty() && entity.received.is_empty() {
                self.begin(
                    Purpose::Events {
                        entity: address.clone(),
                        after: 0,
                    },
                    self.any_host(),
                );
            }
        }
    }

    /// Asks whether the calls that have run have also ended, and repairs those that are stuck.
    pub(crate) fn inspect(&mut self, history: &History) {
        for delivery in history.unsettled() {
            if !history.deliveries[delivery].runs.is_empty() {
                self.begin(Purpose::Show { delivery }, self.any_host());
            }
            if history.deliveries[delivery].failures() >= FAILURES_BEFORE_REPAIR {
                self.begin(Purpose::Repair { delivery }, self.any_host());
            }
        }
    }

    fn any_host(&self) -> Host {
        Host(self.choice.at(self.last_tag).below(self.hosts.into()) as u16)
    }

    fn begin(&mut self, purpose: Purpose, first: Host) {
        let host = Host((first.0 + self.hosts - 1) % self.hosts);
        self.open.entry(purpose).or_insert(Open {
            host,
            connection: None,
            retry_at: 0,
        });
    }

    /// Sends the requests that are new, have timed out or have lost their connection.
    pub(crate) fn send_due(&mut self, network: &mut Network, history: &mut History) {
        self.open.retain(|purpose, _| match purpose {
            Purpose::Show { delivery } | Purpose::Repair { delivery } => {
                history.unsettled().any(|index| index == *delivery)
            }
            Purpose::Call { .. } | Purpose::Events { .. } => true,
        });
        let client = |host| Client {
            host,
            number: CLIENTS,
        };
        for (purpose, open) in &mut self.open {
            if open
                .connection
                .take_if(|used| network.connection(client(open.host)) != Some(*used))
                .is_some()
            {
                open.retry_at = history.now + BACKOFF;
            }
            if history.now < open.retry_at {
                continue;
            }
            open.host = Host((open.host.0 + 1) % self.hosts);
            open.connection = None;
            if network.is_running(open.host) {
                self.last_tag += 1;
                self.attempts.insert(self.last_tag, purpose.clone());
                network.send(client(open.host), &attempt(purpose, self.last_tag, history));
                open.connection = network.connection(client(open.host));
                open.retry_at = history.now + TIMEOUT;
            }
        }
    }

    pub(crate) fn receive(
        &mut self,
        message: &str,
        history: &mut History,
        application: &mut dyn Application,
    ) -> Checked {
        let [tag, code, rest] = fields(message);
        let Some(purpose) = tag.parse().ok().and_then(|tag| self.attempts.remove(&tag)) else {
            return violated(
                "protocol",
                format!("the reply {message:?} belongs to no open request"),
            );
        };
        // The first definite reply counts.
        let Some(open) = self.open.get_mut(&purpose) else {
            return Ok(());
        };
        open.retry_at = open.retry_at.min(history.now + BACKOFF);
        match (&purpose, code) {
            (_, "unavailable" | "uncertain" | "pending")
            | (Purpose::Repair { .. }, "ok" | "rejected") => {}
            (Purpose::Call { .. }, "ok")
                if application.is_traceable() && self.choice.on(tag).chance(150) =>
            {
                history.counts.hit("repeated a call whose reply was lost");
            }
            (
                Purpose::Call { request },
                "ok" | "refused" | "failed" | "invalid" | "not-found" | "full" | "too-long",
            ) => {
                history.requests[*request].reply = Some(Reply::new(code, rest));
                self.open.remove(&purpose);
            }
            (Purpose::Events { entity, after }, "ok" | "expired") => {
                let after = if code == "ok" {
                    receive_events(history, entity, *after, rest)?
                } else {
                    history.entity(entity).expired.insert(after + 1);
                    0
                };
                self.open.remove(&purpose);
                self.begin(
                    Purpose::Events {
                        entity: entity.clone(),
                        after,
                    },
                    self.any_host(),
                );
            }
            (Purpose::Show { delivery }, "ok") => {
                receive_summary(history, application, *delivery, rest)?
            }
            _ => return violated("protocol", format!("{purpose:?} got the reply {message:?}")),
        }
        Ok(())
    }
}

/// Records an attempt, and returns its message.
fn attempt(purpose: &Purpose, tag: u64, history: &mut History) -> String {
    let about = |verb, Address { kind, key }: &Address| format!("{verb}\t{tag}\t{kind}\t{key}");
    match purpose {
        Purpose::Call { request } => {
            history.requests[*request].attempts += 1;
            let call = history.requests[*request].call.encode();
            // Calls alternate between the two ways to make a retry safe.
            if request % 2 == 0 {
                return format!("call\t{tag}\t{call}\tkey{request}\t0\t0");
            }
            let answered = history
                .requests
                .iter()
                .take_while(|request| request.reply.is_some());
            format!(
                "call\t{tag}\t{call}\tclient\t{}\t{}",
                request + 1,
                answered.count() + 1
            )
        }
        Purpose::Events { entity, after } => format!("{}\t{after}", about("events", entity)),
        Purpose::Show { delivery } => about("show", history.deliveries[*delivery].task.entity()),
        Purpose::Repair { delivery } => {
            let delivery = &history.deliveries[*delivery];
            let crashes = delivery
                .runs
                .iter()
                .filter(|run| run.answer == Answer::Crashed);
            let skips = crashes.count() >= 2 * FAILURES_BEFORE_REPAIR;
            let entity = delivery.task.entity().clone();
            history.entity(&entity).may_skip |= skips;
            about(if skips { "skip" } else { "retry" }, &entity)
        }
    }
}

/// Records the reply to `events`, and returns the number after which the subscriber continues.
fn receive_events(
    history: &mut History,
    entity: &Address,
    after: usize,
    reply: &str,
) -> Checked<usize> {
    let [last, events] = fields(reply);
    let events = Vec::from_iter(events.split_terminator('\t'));
    let before = last
        .parse::<usize>()
        .ok()
        .and_then(|last| last.checked_sub(events.len()));
    let Some(before) = before.filter(|before| after == 0 || *before == after) else {
        return violated(
            "no-gap",
            format!(
                "the subscriber of {entity} asked for the events after {after}, and got {reply:?}"
            ),
        );
    };
    for (number, event) in (before + 1..).zip(&events) {
        // After `expired`, a replica that lags may serve old events again.
        let earlier = history
            .entity(entity)
            .received
            .insert(number, (*event).into());
        if earlier.is_some_and(|earlier| earlier != *event) {
            return violated(
                "no-gap",
                format!(
                    "the subscriber of {entity} got two different events with the number {number}"
                ),
            );
        }
    }
    Ok(before + events.len())
}

/// Handles the reply to a `show` that was sent after the first task of `delivery`.
fn receive_summary(
    history: &mut History,
    application: &mut dyn Application,
    delivery: usize,
    reply: &str,
) -> Checked {
    let [state, status, _, timers, deferred, last, _] = fields(reply);
    let address = history.deliveries[delivery].task.entity().clone();
    if status != "idle" || history.entity(&address).current != Some(delivery) {
        return Ok(());
    }
    application.settle(history, &address, state)?;
    let entity = &history.entities[&address];
    // Servers owe no reply to a send without a callback, and a task does not say if it has one.
    let owed = entity
        .deferred
        .iter()
        .filter(|index| history.deliveries[**index].task.origin == Origin::Client);
    let owed = owed.count()..=entity.deferred.len();
    let expected = [entity.timers.len(), entity.events.len()];
    let agrees = [timers, last].map(str::parse) == expected.map(Ok)
        && deferred.parse().is_ok_and(|count| owed.contains(&count));
    if application.is_traceable() && !agrees {
        return violated(
            "atomic",
            format!(
                "{address} has {timers} timers, {last} events and {deferred} deferred calls: expected {expected:?} and {owed:?}"
            ),
        );
    }
    Ok(())
}
