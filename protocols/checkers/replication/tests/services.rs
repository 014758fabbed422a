//! A chat and a replicated store on one node, under faults: each is right by itself.

use chatroom_chat::Chat;
use chatroom_core::{
    CloseReason, Config, Context, Greets, Limits, MASTERS, NoEvent, Node, Protocol, Receipt,
    ServiceList, Services,
};
use chatroom_machine::{Conn, Duration, Instant, Machine, Volume, VolumeId, VolumeKind};
use chatroom_replication_checker::services::{ARRIVAL, INVENTED, ORDER, Together};
use chatroom_sim::engine::{Spawn, World, run};
use chatroom_sim::generate::Profile;
use chatroom_sim::names::{Client, Host};
use chatroom_sim::observer::{Context as SimContext, Event, Observer, Violation};
use chatroom_sim::plan::{Change, CrashMode, Plan};
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::subject::{AnySubject, Subject, run_seed};
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::BTreeMap;

#[test]
fn services_share_a_node() {
    let mut sometimes = Sometimes::new();
    for profile in Profile::ALL {
        for seed in 0..10 {
            let judged = run_seed(
                &Together::<Chat>::new(chatroom_chat::Options::default()),
                seed,
                profile,
            );
            assert_eq!(judged.verdict.violation, None, "{profile} {seed}");
            sometimes.merge(&judged.verdict.sometimes);
        }
    }
    assert_eq!(sometimes.missing(), [""; 0]);
}

#[test]
fn services_get_their_trial_runs() {
    let services = Together::<Chat>::new(chatroom_chat::Options::default());
    let mut most_requests = 0;
    for seed in 0..4 {
        let drafted = services.draft(seed, Profile::Crash).plan;
        let completed = services.plan(seed, Profile::Crash);
        most_requests = most_requests.max(completed.events.len() - drafted.events.len());
    }
    assert!(most_requests > 20, "{most_requests}");
}

/// What is wrong with a [`Careless`] chat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Flaw {
    #[default]
    None,
    Repeats,
    Invents,
    Forgets,
}

/// A chat without retransmission.
#[derive(Clone, Debug, Hash)]
struct Careless(Flaw, Vec<String>);

impl Protocol for Careless {
    const WORD: &'static str = "msg";
    type Event = NoEvent;
    type Options = Flaw;
    type Command<'a> = &'a str;

    fn new(config: &Config<Flaw>) -> Self {
        Self(config.protocol, Vec::new())
    }

    fn longest_command(_: &Limits) -> usize {
        100
    }

    fn parse<'a>(_: &Limits, line: &'a str) -> Result<&'a str, String> {
        Ok(line)
    }

    fn message(
        &mut self,
        _: &mut Context<'_, NoEvent>,
        _: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        let text = String::from_utf8_lossy(body).into_owned();
        match self.0 {
            Flaw::None => self.1.push(text),
            Flaw::Repeats => self.1.extend([text.clone(), text]),
            Flaw::Invents => self.1.push(text + "0"),
            Flaw::Forgets => {}
        }
        Ok(Receipt::Kept)
    }

    fn command(&mut self, cx: &mut Context<'_, NoEvent>, client: Conn, command: &str) {
        if let Some(text) = command.strip_prefix("broadcast ") {
            self.1.push(text.to_owned());
            cx.broadcast(text.as_bytes());
        } else {
            let log = self.1.join(",");
            cx.reply(client, format!("messages {log}\n").as_bytes());
        }
    }
}

#[test]
fn flaws_of_one_service_are_found() {
    for (flaw, property) in [
        (Flaw::None, None),
        (Flaw::Repeats, Some(ORDER)),
        (Flaw::Invents, Some(INVENTED)),
        (Flaw::Forgets, Some(ARRIVAL)),
    ] {
        let judged = run_seed(&Together::<Careless>::new(flaw), 1, Profile::Crash);
        let found = judged.verdict.violation.map(|violation| violation.property);
        assert_eq!(found, property, "{flaw:?}");
    }
}

/// Records how it is called.
#[derive(Clone, Debug, Hash)]
struct Probe(Vec<String>);

const LOG: VolumeId = VolumeId(0);

impl Probe {
    fn note(&mut self, call: impl Into<String>) {
        self.0.push(call.into());
    }
}

impl Protocol for Probe {
    const WORD: &'static str = "probe";
    const VERSION: u32 = 3;
    const GREETS: Option<Greets<Self>> = Some(Greets {
        connected: |probe, cx, client| {
            probe.note("connected");
            cx.reply(client, b"welcome\n");
        },
    });
    const VOLUMES: &'static [Volume] = &[Volume {
        name: "log",
        kind: VolumeKind::Log,
    }];
    type Event = NoEvent;
    type Options = ();
    type Command<'a> = Vec<&'a str>;

    fn new(_: &Config) -> Self {
        Self(Vec::new())
    }

    fn longest_command(_: &Limits) -> usize {
        100
    }

    fn parse<'a>(_: &Limits, line: &'a str) -> Result<Vec<&'a str>, String> {
        Ok(line.split(' ').collect())
    }

    fn recovered(&mut self, _: VolumeId, number: u64, record: &[u8]) {
        self.note(format!("recovered {number} {}", record.escape_ascii()));
    }

    fn start(&mut self, cx: &mut Context<'_, NoEvent>) {
        self.note(format!("start {} {}", cx.id(), cx.servers()));
    }

    fn stored(&mut self, cx: &mut Context<'_, NoEvent>, _: VolumeId, next: u64) {
        self.note(format!("stored {next}, {} bytes left", cx.unsaved()));
    }

    fn peer_up(&mut self, cx: &mut Context<'_, NoEvent>, peer: u32) {
        self.note(format!("up {peer} {}", cx.alive().contains(&peer)));
    }

    fn peer_version(&mut self, _: &mut Context<'_, NoEvent>, peer: u32, version: u32) {
        self.note(format!("version {peer} {version}"));
    }

    fn peer_down(&mut self, cx: &mut Context<'_, NoEvent>, peer: u32) {
        self.note(format!("down {peer} {}", cx.alive().contains(&peer)));
    }

    fn message(
        &mut self,
        _: &mut Context<'_, NoEvent>,
        peer: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        self.note(format!("message {peer} {}", body.escape_ascii()));
        match body {
            b"fault" => Err(CloseReason::Malformed),
            _ => Ok(Receipt::Kept),
        }
    }

    fn command(&mut self, cx: &mut Context<'_, NoEvent>, client: Conn, command: Vec<&str>) {
        self.note(command.join(" "));
        match command[..] {
            ["store", text] => drop(cx.store(LOG, text.as_bytes())),
            ["send", to, text] => cx.send(to.parse().unwrap_or(0), text.as_bytes()),
            _ => cx.broadcast(command.join(" ").as_bytes()),
        }
        cx.reply(client, b"done\n");
    }
}

/// Servers whose only protocol is a probe.
struct Alone;

impl World for Alone {
    type Machine = Node<Probe>;

    fn spawn(&self, args: &Spawn) -> Node<Probe> {
        Node::new(config(args)).expect("within bounds")
    }
}

/// Servers with two probes, of which only the first has clients.
struct Hosted;

impl World for Hosted {
    type Machine = Node<Services>;

    fn spawn(&self, args: &Spawn) -> Node<Services> {
        let mut config = config(args);
        config.protocol = ServiceList::new()
            .with::<Probe>("probe", ())
            .with::<Probe>("other", ());
        Node::new(config).expect("within bounds")
    }
}

fn config<O: Default>(args: &Spawn) -> Config<O> {
    let mut config = Config::new(args.host.0.into(), args.hosts.into());
    config.incarnation = u64::from(args.incarnation) + 1;
    config
}

/// What each probe was told in the end, by whom it is about, and what each client received.
#[derive(Debug, Default, PartialEq, Eq)]
struct Told {
    calls: BTreeMap<(Host, String), Vec<String>>,
    replies: BTreeMap<Client, Vec<u8>>,
}

struct Listener<M>(Told, fn(&M) -> &Probe);

impl<M: Machine> Observer<M> for Listener<M> {
    fn observe(
        &mut self,
        context: &SimContext<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        if let Event::ClientReceived { client, bytes, .. } = event {
            self.0.replies.entry(*client).or_default().extend(*bytes);
        }
        if let Event::Over = event {
            for host in (0..3).map(Host) {
                let calls = context.machine(host).map(self.1).into_iter();
                for call in calls.flat_map(|probe| &probe.0) {
                    let mut words = call.split(' ');
                    // Calls about different peers have no order.
                    let about = match words.next() {
                        Some("up" | "down" | "version" | "message") => words.next(),
                        _ => None,
                    };
                    let about = (host, about.unwrap_or_default().to_owned());
                    self.0.calls.entry(about).or_default().push(call.clone());
                }
            }
        }
        Ok(())
    }
}

fn told<W: World>(world: &W, plan: &Plan, probe: fn(&W::Machine) -> &Probe) -> Told {
    let outcome = run(world, plan, Listener(Told::default(), probe));
    assert_eq!(outcome.violation, None, "{plan}");
    outcome.observer.0
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    /// A protocol is told the same as one of many services as on a node of its own: while servers
    /// crash, peers send nonsense and records are stored.
    #[test]
    fn services_are_called_as_protocols_are(
        steps in vec((0u16..3, 0u8..8, 0u32..3), 1..30),
    ) {
        let mut plan = Plan::new(1, 3, Instant::ZERO + Duration::from_millis(20_000));
        let at = |ms| Instant::ZERO + Duration::from_millis(ms);
        let open = |plan: &mut Plan, ms, host| {
            let client = Client { host, number: 0 };
            plan.push(at(ms), Change::Open(client, MASTERS));
        };
        for host in (0..3).map(Host) {
            plan.push(Instant::ZERO, Change::Start(host));
            open(&mut plan, 1_000, host);
        }
        for (step, (host, what, to)) in (0..).zip(steps) {
            let host = Host(host);
            let ms = 2_000 + 500 * step;
            let line = match what {
                0 => {
                    plan.push(at(ms), Change::Kill(host, CrashMode::Rst));
                    plan.push(at(ms + 10), Change::Start(host));
                    open(&mut plan, ms + 300, host);
                    continue;
                }
                1 => format!("send {to} fault\n"),
                2 | 3 => format!("send {to} {step}\n"),
                4..=6 => format!("store {step}\n"),
                _ => format!("text {step}\n"),
            };
            plan.push(at(ms), Change::Say(Client { host, number: 0 }, line.into_bytes()));
        }
        let alone = told(&Alone, &plan, Node::protocol);
        let hosted = told(&Hosted, &plan, |node| {
            node.protocol().get::<Probe>("probe").expect("it is there").protocol()
        });
        prop_assert_eq!(alone, hosted);
    }
}
