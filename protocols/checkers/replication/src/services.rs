//! A chat and a replicated store on one node, each with a checker that sees only its own service.

use crate::kv::{self, Store};
use crate::paxos::{PROGRESS_BOUND, RECOVERY};
use crate::slow;
use chatroom_core::{
    Config, MASTERS, Node, NodeEvent, Protocol, ServiceEvent, ServiceList, Services, Times,
};
use chatroom_machine::{Duration, Instant, Machine};
use chatroom_paxos::{Broken, Options, Paxos};
use chatroom_sim::engine::{Spawn, World};
use chatroom_sim::generate::{Draft, MS, Profile};
use chatroom_sim::lines::{ByLine, LineObserver};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::observer::{Context, Event, Violation};
use chatroom_sim::plan::{Change, Plan, PlanError};
use chatroom_sim::random::Choice;
use chatroom_sim::recovery::Recovery;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::subject::Subject;
use chatroom_sim::waiver::Cause;
use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;

/// Property: every entry of a chat's log is a message that a client broadcast.
pub const INVENTED: &str = "invented";
/// Property: the messages of one client connection are in each log at most once and in the order in
/// which they were sent.
pub const ORDER: &str = "order";
/// Property: what is broadcast after the faults have ended is in the logs of all servers that are
/// up.
pub const ARRIVAL: &str = "arrival";

type Server = Node<Services>;
type StoreServer = Paxos<Store, Broken>;

/// The numbers of the chat's clients: one that talks during the faults, and one that talks and
/// reads afterwards. Those of the store have lower numbers.
const TALKER: u8 = 100;
const READER: u8 = 101;

/// The line with which a client selects the store.
const STORE: &[u8] = b"service store\n";

/// Servers that run a store and a chat with the protocol `P`.
#[derive(Debug)]
pub struct Together<P: Protocol> {
    options: P::Options,
    times: Times,
}

impl<P: Protocol> Together<P> {
    /// Creates the system under test, with `options` for the chat.
    #[must_use]
    pub fn new(options: P::Options) -> Self {
        Self {
            options,
            times: Times::default(),
        }
    }
}

/// A chat that can be a service.
pub trait Chat: Protocol<Event: Send + Sync, Options: Send + Sync> + Send + Sync + 'static {}

impl<P> Chat for P where
    P: Protocol<Event: Send + Sync, Options: Send + Sync> + Send + Sync + 'static
{
}

impl<P: Chat> World for Together<P> {
    type Machine = Server;

    fn spawn(&self, args: &Spawn) -> Server {
        let mut config = Config::new(args.host.0.into(), args.hosts.into());
        // A service that starts again has one of the following incarnations.
        config.incarnation = u64::from(args.incarnation + 1) << 32;
        config.seed = args.seed;
        config.observe = true;
        config.times = self.times.clone();
        // Small, so that the stored records are compacted often.
        config.limits.high_water = 4_000;
        let store = Options::<Broken> {
            snapshot: 2_000,
            ..Options::default()
        };
        config.protocol = ServiceList::new()
            .with::<P>("chat", self.options.clone())
            .with::<StoreServer>("store", store);
        Node::new(config).expect("the values are within their bounds")
    }
}

/// Returns the draft of a seed's plan: that of a store, with clients of a chat.
fn generate(seed: u64, profile: Profile) -> Draft<'static> {
    let mut draft = kv::generate_with_greeting(seed, profile, Some(STORE));
    let plan = &mut draft.plan;
    // A service that starts again alone would forget everything, unnoticed by the checker.
    plan.notes.remove("durability");
    let choice = Choice::seed(seed).on("chat");
    let heal = plan.phases.heal + slow::allowance(plan);
    for host in (0..plan.hosts).map(Host) {
        let choice = choice.at(host.0.into());
        let [talker, reader] = [TALKER, READER].map(|number| Client { host, number });
        let span = plan.phases.heal.as_micros();
        let mut moments: Vec<_> = (0..choice.on("count").between(5, 40))
            .map(|number| choice.on("at").at(number).below(span))
            .collect();
        moments.sort_unstable();
        let mut connections = 0;
        for (number, at) in (0..).zip(moments) {
            let at = Instant::from_micros(at);
            if number == 0 || choice.on("again").at(number).chance(300) {
                connections += 1;
                plan.push(at, Change::Open(talker, MASTERS));
            }
            let text = format!("broadcast {host}.{connections}.{number}\n");
            plan.push(at, Change::Say(talker, text.into_bytes()));
        }
        let after = |ms| heal + Duration::from_micros(ms * MS);
        plan.push(after(1_500), Change::Open(reader, MASTERS));
        let text = format!("broadcast {host}.last\n");
        plan.push(after(2_000), Change::Say(reader, text.into_bytes()));
        plan.push(after(4_000), Change::Say(reader, b"get\n".to_vec()));
    }
    plan.events.sort_by_key(|event| event.at);
    draft
}

/// Wraps the checker of one service so that it sees only that service's clients, events and nodes.
#[derive(Debug)]
pub struct Part<P, O> {
    name: &'static str,
    checker: O,
    protocol: PhantomData<fn() -> P>,
}

impl<P, O> Part<P, O> {
    const fn new(name: &'static str, checker: O) -> Self {
        Self {
            name,
            checker,
            protocol: PhantomData,
        }
    }

    fn has(&self, client: Client) -> bool {
        (client.number < TALKER) == (self.name == "store")
    }
}

impl<P, O> Part<P, O>
where
    P: Protocol + 'static,
    O: LineObserver<Node<P>>,
{
    fn pass(
        &mut self,
        context: &Context<'_, Server>,
        call: impl FnOnce(&mut O, &Context<'_, Node<P>>) -> Result<(), Violation>,
    ) -> Result<(), Violation> {
        let machine = |host| context.machine(host)?.protocol().get::<P>(self.name);
        let context = Context::with_machines(context.now, context.step, &machine);
        call(&mut self.checker, &context)
    }
}

impl<P, O> LineObserver<Server> for Part<P, O>
where
    P: Protocol + 'static,
    O: LineObserver<Node<P>>,
{
    fn client_sent(
        &mut self,
        context: &Context<'_, Server>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        if !self.has(client) || STORE.strip_suffix(b"\n") == Some(line) {
            return Ok(());
        }
        self.pass(context, |checker, context| {
            checker.client_sent(context, client, line)
        })
    }

    fn client_received(
        &mut self,
        context: &Context<'_, Server>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        if !self.has(client) {
            return Ok(());
        }
        self.pass(context, |checker, context| {
            // The choice of a service has a reply only if it fails.
            if line.starts_with(b"error unknown service") {
                checker.client_sent(context, client, STORE.trim_ascii_end())?;
            }
            checker.client_received(context, client, line)
        })
    }

    fn observe(
        &mut self,
        context: &Context<'_, Server>,
        event: &Event<'_, NodeEvent<ServiceEvent>>,
    ) -> Result<(), Violation> {
        match event.map(|event| of_service(event, self.name)) {
            Some(event) => self.pass(context, |checker, context| checker.observe(context, &event)),
            None => Ok(()),
        }
    }
}

/// Unwraps `event` if the service `name` emitted it.
fn of_service<'a, E: 'static>(
    event: &'a NodeEvent<ServiceEvent>,
    name: &str,
) -> Option<&'a NodeEvent<E>> {
    let NodeEvent::Protocol(event) = event else {
        return None;
    };
    event.get().filter(|_| event.service() == name)
}

/// Checks the logs that clients of the chat read.
#[derive(Debug)]
pub struct ChatJudge {
    sent: BTreeSet<String>,
    recovery: Recovery,
    /// The last message of each server, which all must get, and when it was sent.
    last: BTreeMap<String, Instant>,
    is_damaged: bool,
    sometimes: Sometimes,
}

impl ChatJudge {
    fn new(plan: &Plan) -> Self {
        let mut sometimes = Sometimes::new();
        sometimes.expect("read a log of the chat");
        Self {
            sent: BTreeSet::new(),
            recovery: slow::recovery(plan, RECOVERY, Duration::ZERO)
                .answering_within(PROGRESS_BOUND)
                .needing(1),
            last: BTreeMap::new(),
            is_damaged: false,
            sometimes,
        }
    }

    fn check_log(&self, step: u64, log: &[&str]) -> Result<(), Violation> {
        let mut last = BTreeMap::new();
        for text in log {
            Violation::unless(self.sent.contains(*text), INVENTED, [step], || {
                format!("the log has {text:?}, which nobody has sent")
            })?;
            let (client, number) = text.rsplit_once('.').unwrap_or((text, "0"));
            let number: u64 = number.parse().unwrap_or(u64::MAX);
            let before = last.insert(client, number);
            Violation::unless(
                before.is_none_or(|previous| previous < number),
                ORDER,
                [step],
                || format!("the log has {text:?} after number {before:?} of the same client"),
            )?;
        }
        Ok(())
    }
}

impl<M: Machine> LineObserver<M> for ChatJudge {
    fn client_sent(
        &mut self,
        context: &Context<'_, M>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        if let Some(text) = String::from_utf8_lossy(line).strip_prefix("broadcast ") {
            self.sent.insert(text.to_owned());
            if client.number == READER {
                self.last.insert(text.to_owned(), context.now);
            }
        }
        Ok(())
    }

    fn client_received(
        &mut self,
        context: &Context<'_, M>,
        client: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        let line = String::from_utf8_lossy(line);
        let Some(log) = line.strip_prefix("messages ").filter(|_| !self.is_damaged) else {
            return Ok(());
        };
        self.sometimes.hit("read a log of the chat");
        let log: Vec<_> = log.split(',').filter(|text| !text.is_empty()).collect();
        self.check_log(context.step, &log)?;
        for (text, sent) in self
            .last
            .iter()
            .filter(|(text, _)| !log.contains(&&***text))
        {
            let cause = self.recovery.why_not_recovered(*sent);
            let Some(cause) = cause.or(self.recovery.why_not_answered(*sent, context.now)) else {
                return Violation::unless(false, ARRIVAL, [context.step], || {
                    let host = client.host;
                    format!("server {host} has no {text:?}, though no fault was left")
                });
            };
            self.sometimes.excuse(ARRIVAL, cause, context.now);
        }
        Ok(())
    }

    fn observe(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        self.recovery.observe(context.now, event);
        if self.recovery.struck().iter().any(Change::corrupts_link) {
            self.is_damaged = true;
            for property in [INVENTED, ORDER, ARRIVAL] {
                self.sometimes
                    .waive(property, Cause::CORRUPTION, context.now);
            }
        }
        Ok(())
    }
}

impl<P: Chat> Subject for Together<P> {
    type World = Self;
    type Judge = (
        ByLine<Part<StoreServer, kv::Judge>>,
        ByLine<Part<P, ChatJudge>>,
    );

    fn draft(&self, seed: u64, profile: Profile) -> Draft<'_> {
        generate(seed, profile)
    }

    fn prepare(&self, plan: &Plan) -> Result<(Self, Self::Judge), PlanError> {
        let world = Self {
            options: self.options.clone(),
            times: slow::times(plan),
        };
        let judges = (
            ByLine::new(Part::new("store", kv::Judge::new(plan))),
            ByLine::new(Part::new("chat", ChatJudge::new(plan))),
        );
        Ok((world, judges))
    }

    fn checks_trial_runs(&self) -> bool {
        true
    }

    fn sometimes((mut store, mut chat): Self::Judge) -> Sometimes {
        let mut all = store.observer().checker.sometimes();
        all.merge(&chat.observer().checker.sometimes);
        all
    }
}
