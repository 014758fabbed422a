//! The simulated callers and subscribers, and the operator who repairs stuck calls. They repeat
//! each request, at one server after the other, until it has a definite reply.

mod replies;

use crate::application::Application;
use crate::directive::ClientCall;
use crate::effect::{Answer, unmark};
use crate::feed::Subscriber;
use crate::grid;
use crate::history::{Delivery, Feed, History, Request};
use crate::message::{Address, Reply, fields};
use crate::network::{CLIENTS, Network};
use crate::search::{Find, Search};
use crate::{Checked, MS, SECOND, violated};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Plan, PlanError};
use chatroom_sim::random::Choice;
use replies::{receive_dead_letters, receive_events, receive_state};
use std::collections::{BTreeMap, BTreeSet};

/// How long a client waits for a reply before it tries the next server as well, unless the plan
/// sets another time for callers.
pub(crate) const TIMEOUT: u64 = 2 * SECOND;
/// The pause before a request is repeated after an error.
pub(crate) const BACKOFF: u64 = 150 * MS;
/// After this many failed runs of a call the operator retries it, and after twice as many crashes
/// skips it.
const FAILURES_BEFORE_REPAIR: usize = 3;

/// What a request is for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Purpose {
    Call {
        request: usize,
    },
    /// Fetches the result of a call that has been submitted.
    Result {
        request: usize,
    },
    Find {
        search: usize,
        page: usize,
    },
    Events {
        entity: Address,
        after: usize,
    },
    /// Reads the events of the feed.
    Feed,
    DeadLetters {
        entity: Address,
        after: u64,
    },
    /// Finds out whether a call has ended.
    Show {
        delivery: usize,
    },
    /// Finds out whether an early run has committed, while the entity has so many versions.
    Look {
        entity: Address,
        versions: usize,
        began_at: u64,
    },
    /// Takes the call with this id out of its mailbox.
    Purge {
        id: String,
    },
    /// Retries or skips a stuck call.
    Repair {
        delivery: usize,
    },
}

impl Purpose {
    /// Returns whether the request only observes, and is repeated all the time.
    const fn is_poll(&self) -> bool {
        matches!(
            self,
            Self::Events { .. }
                | Self::Feed
                | Self::DeadLetters { .. }
                | Self::Show { .. }
                | Self::Look { .. }
        )
    }

    fn describe(&self, history: &History) -> String {
        let entity_of = |delivery: &usize| history.deliveries[*delivery].task.entity();
        match self {
            Self::Call { request } => {
                let made = &history.requests[*request].made;
                format!("{} {}", made.verb(), made.call)
            }
            Self::Result { request } => {
                format!("result of {}", history.requests[*request].made.call)
            }
            Self::Find { search, page } => {
                let find = history.searches[*search]
                    .find
                    .encode(None)
                    .replace('\t', " ");
                format!("find {find}, page {page}")
            }
            Self::Events { entity, after } => format!("events of {entity} after {after}"),
            Self::Feed => "events of the feed".into(),
            Self::DeadLetters { entity, .. } => format!("dead letters of {entity}"),
            Self::Show { delivery } => format!("show {}", entity_of(delivery)),
            Self::Look { entity, .. } => format!("show {entity}"),
            Self::Purge { id } => format!("purge {}", history.purges[id]),
            Self::Repair { delivery } => {
                format!("retry or skip the call of {}", entity_of(delivery))
            }
        }
    }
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
    call_timeout: u64,
    pub(crate) subscriber: Option<Subscriber>,
    open: BTreeMap<Purpose, Open>,
    /// The attempts without a reply, by tag.
    attempts: BTreeMap<u64, Purpose>,
    last_tag: u64,
    /// The tag of the last attempt to read the feed.
    feed_tag: u64,
    /// How many deliveries there were when the dead letters were last asked for.
    listed_at: Option<usize>,
    /// The ids of the calls whose purge has begun.
    purged: BTreeSet<String>,
}

impl Clients {
    pub(crate) fn new(plan: &Plan) -> Result<Self, PlanError> {
        Ok(Self {
            choice: Choice::seed(plan.seed).on("clients"),
            hosts: plan.hosts,
            call_timeout: u64::from(grid::TIMEOUT.get(plan)?) * MS,
            subscriber: None,
            open: BTreeMap::new(),
            attempts: BTreeMap::new(),
            last_tag: 0,
            feed_tag: 0,
            listed_at: None,
            purged: BTreeSet::new(),
        })
    }

    pub(crate) fn subscribe_to_feed(&mut self, host: Host, pause: u64) {
        self.subscriber.get_or_insert(Subscriber::new(pause));
        self.begin(Purpose::Feed, host);
    }

    pub(crate) fn call(
        &mut self,
        history: &mut History,
        host: Host,
        made: ClientCall,
        is_query: bool,
    ) {
        let request = history.requests.len();
        self.begin(Purpose::Call { request }, host);
        // Calls alternate between the two ways to make a retry safe. One with a key is no query.
        let has_key = made.is_submitted || (request.is_multiple_of(2) && !is_query);
        // Each caller counts for itself, so that callers use the same keys.
        let earlier = history.requests.iter();
        let earlier = earlier.filter(|other| other.made.lineage.caller == made.lineage.caller);
        history.requests.push(Request {
            key: has_key.then(|| format!("key{}", earlier.count())),
            made,
            attempts: 0,
            reply: None,
            began_at: history.clock(),
            replied_at: u64::MAX,
        });
    }

    pub(crate) fn find(&mut self, history: &mut History, host: Host, find: Find) {
        let search = history.searches.len();
        self.begin(Purpose::Find { search, page: 0 }, host);
        history.searches.push(Search::new(find, history.clock()));
    }

    /// Gives a subscriber to each entity that has events and none yet.
    pub(crate) fn subscribe(&mut self, history: &History) {
        let emitting = history
            .attempts
            .iter()
            .filter(|attempt| attempt.emitted > 0);
        let starters = emitting.filter_map(|attempt| history.starter(attempt));
        let owners: Vec<_> = starters
            .map(|call| history.deliveries[call].task.entity())
            .collect();
        for (address, entity) in &history.entities {
            let has_events = !entity.events.is_empty() || owners.contains(&address);
            if has_events && entity.received.is_empty() {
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
            let Delivery { task, runs, .. } = &history.deliveries[delivery];
            if !runs.is_empty() || history.ahead.iter().any(|ahead| ahead.may_end(task)) {
                self.begin(Purpose::Show { delivery }, self.any_host());
            }
            if history.deliveries[delivery].failures() >= FAILURES_BEFORE_REPAIR {
                self.begin(Purpose::Repair { delivery }, self.any_host());
            }
        }
        for (task, _) in history.doubts() {
            let mut open = self.open.keys();
            if !open.any(|purpose| matches!(purpose, Purpose::Look { entity, .. } if entity == task.entity()))
            {
                let look = Purpose::Look {
                    entity: task.entity().clone(),
                    versions: history.entities[task.entity()].versions.0.len(),
                    began_at: history.clock(),
                };
                self.begin(look, self.any_host());
            }
        }
    }

    /// Begins the purges that are new.
    pub(crate) fn purge(&mut self, history: &History) {
        for id in history.purges.keys() {
            if self.purged.insert(id.clone()) {
                self.begin(Purpose::Purge { id: id.clone() }, self.any_host());
            }
        }
    }

    /// Asks for the dead letters of each entity that had a failed call or a background task without
    /// a callback. Returns whether they have all been read since the last call began, unless
    /// `again` is set.
    pub(crate) fn read_dead_letters(&mut self, history: &mut History, again: bool) -> bool {
        if self.reads_dead_letters() {
            return false;
        }
        let count = history.deliveries.len();
        if self.listed_at.replace(count) == Some(count) && !again {
            return true;
        }
        for entity in history.entities.values_mut() {
            entity.dead_letters = None;
        }
        let failed = (0..count).filter(|index| history.error_of(*index).is_some());
        let unheard = history
            .pending_requests
            .iter()
            .filter(|begun| begun.pending_request.callback.is_empty());
        for index in failed.chain(unheard.map(|begun| begun.set_by)) {
            let entity = history.deliveries[index].task.entity().clone();
            self.begin(Purpose::DeadLetters { entity, after: 0 }, self.any_host());
        }
        !self.reads_dead_letters()
    }

    pub(crate) fn reads_dead_letters(&self) -> bool {
        let mut open = self.open.keys();
        open.any(|purpose| matches!(purpose, Purpose::DeadLetters { .. }))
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
            Purpose::Look { .. }
            | Purpose::Purge { .. }
            | Purpose::Call { .. }
            | Purpose::Result { .. }
            | Purpose::Find { .. }
            | Purpose::Events { .. }
            | Purpose::Feed
            | Purpose::DeadLetters { .. } => true,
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
            if network.admits(open.host) {
                self.last_tag += 1;
                self.attempts.insert(self.last_tag, purpose.clone());
                if *purpose == Purpose::Feed {
                    // The replies to its earlier attempts are for another position.
                    self.feed_tag = self.last_tag;
                }
                let message = attempt(purpose, self.last_tag, history, self.subscriber.as_ref());
                if !purpose.is_poll() {
                    history.narrate("client", |history| {
                        format!("asks server{}: {}", open.host, purpose.describe(history))
                    });
                }
                network.send(client(open.host), message);
                open.connection = network.connection(client(open.host));
                let is_call = matches!(purpose, Purpose::Call { .. });
                open.retry_at = history.now + if is_call { self.call_timeout } else { TIMEOUT };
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
        history.narrate("client", |history| {
            let reply = format!("{code} {rest}").trim_end().replace('\t', " ");
            format!("{} gets: {reply}", purpose.describe(history))
        });
        // The first definite reply counts.
        let Some(open) = self.open.get_mut(&purpose) else {
            return Ok(());
        };
        if purpose == Purpose::Feed
            && let Some(subscriber) = &mut self.subscriber
        {
            if tag.parse() != Ok(self.feed_tag) {
                return Ok(());
            }
            open.connection = None;
            open.retry_at = history.now + subscriber.pause;
            return subscriber.receive(history, code, rest);
        }
        open.retry_at = open.retry_at.min(history.now + BACKOFF);
        // A repeated call of the feed may reach a server that has not heard of its type.
        let losses = if history.feed == Feed::None { 150 } else { 500 };
        match (&purpose, code) {
            (Purpose::Call { .. }, "pending") if self.call_timeout > TIMEOUT => {
                // The next attempt goes to the same server.
                open.host = Host((open.host.0 + self.hosts - 1) % self.hosts);
                open.connection = None;
            }
            // Only the other version may have the index.
            (&Purpose::Find { search, .. }, "invalid") if history.rollout.has_old => {
                history.searches[search].error = Some(Reply::new(code, rest));
                history.searches[search].ended_at = Some(history.clock());
                self.open.remove(&purpose);
            }
            (_, "unavailable" | "uncertain" | "pending")
            // An index may not have been declared yet, or wait for room.
            | (Purpose::Find { .. }, "invalid" | "full")
            | (Purpose::Repair { .. }, "ok" | "rejected") => {}
            (Purpose::Call { .. }, "ok")
                if application.is_traceable() && self.choice.on(tag).chance(losses) =>
            {
                history.counts.hit("repeated a call whose reply was lost");
                history.reply_lost_at = history.now;
            }
            (&Purpose::Call { request }, "ok") if history.requests[request].made.is_submitted => {
                self.open.remove(&purpose);
                self.begin(Purpose::Result { request }, self.any_host());
            }
            (Purpose::Result { request }, "expired") => {
                let call = &history.requests[*request].made.call;
                let text = format!("{call} was submitted, but its result is `expired`");
                return violated("true-reply", text);
            }
            (&Purpose::Find { search, page }, "ok") => {
                self.open.remove(&purpose);
                let clock = history.clock();
                history.searches[search].add_page(rest, clock);
                if history.searches[search].ended_at.is_none() {
                    let page = page + 1;
                    self.begin(Purpose::Find { search, page }, self.any_host());
                }
            }
            (
                Purpose::Call { request } | Purpose::Result { request },
                "ok" | "refused" | "failed" | "invalid" | "not-found" | "full" | "too-long",
            ) => {
                history.requests[*request].reply = Some(unmark(code, rest));
                history.requests[*request].replied_at = history.clock();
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
            (Purpose::DeadLetters { entity, .. }, "ok") => {
                self.open.remove(&purpose);
                if let Some(after) = receive_dead_letters(history, entity, rest) {
                    let entity = entity.clone();
                    self.begin(Purpose::DeadLetters { entity, after }, self.any_host());
                }
            }
            (Purpose::Show { delivery }, "ok") => {
                let entity = history.deliveries[*delivery].task.entity().clone();
                if history.entity(&entity).current == Some(*delivery) {
                    receive_state(history, application, &entity, rest)?;
                }
            }
            (Purpose::Look { entity, versions, began_at }, "ok") => {
                self.open.remove(&purpose);
                let known = history.entity(entity);
                if known.current.is_none()
                    && known.versions.0.len() == *versions
                    && receive_state(history, application, entity, rest)?
                {
                    history.entity(entity).looked_at = *began_at;
                }
            }
            (Purpose::Purge { .. }, "ok") => drop(self.open.remove(&purpose)),
            _ => return violated("protocol", format!("{purpose:?} got the reply {message:?}")),
        }
        Ok(())
    }
}

/// Records an attempt, and returns its message.
fn attempt(
    purpose: &Purpose,
    tag: u64,
    history: &mut History,
    subscriber: Option<&Subscriber>,
) -> String {
    let about = |verb, Address { kind, key }: &Address| format!("{verb}\t{tag}\t{kind}\t{key}");
    match purpose {
        Purpose::Call { request } => {
            history.requests[*request].attempts += 1;
            let Request { made, key, .. } = &history.requests[*request];
            let call = made.call.encode();
            let lineage = made.lineage.encode();
            if let Some(key) = key {
                return format!("{}\t{tag}\t{call}\t{key}\t0\t0{lineage}", made.verb());
            }
            let answered = history
                .requests
                .iter()
                .take_while(|request| request.reply.is_some());
            format!(
                "call\t{tag}\t{call}\tclient\t{}\t{}{lineage}",
                request + 1,
                answered.count() + 1
            )
        }
        Purpose::Result { request } => {
            let Request { made, key, .. } = &history.requests[*request];
            let result = about("result", &made.call.target.entity);
            let key = key.as_deref().unwrap_or_default();
            format!("{result}\t{key}\t{}\t{}", tag % 2, made.lineage.caller)
        }
        Purpose::Find { search, .. } => {
            let Search { find, cursor, .. } = &history.searches[*search];
            format!("find\t{tag}\t{}", find.encode(Some(cursor)))
        }
        Purpose::Events { entity, after } => format!("{}\t{after}", about("events", entity)),
        Purpose::DeadLetters { entity, after } => format!("{}\t{after}", about("dead", entity)),
        Purpose::Feed => subscriber.expect("it has subscribed").request(tag),
        Purpose::Show { delivery } => about("show", history.deliveries[*delivery].task.entity()),
        Purpose::Look { entity, .. } => about("show", entity),
        Purpose::Purge { id } => {
            // A call's id ends with its number in the mailbox.
            let number = id.rsplit('-').next().unwrap_or_default();
            let purge = about("purge", &history.purges[id].target.entity);
            format!("{purge}\t{number}\t{number}")
        }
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
