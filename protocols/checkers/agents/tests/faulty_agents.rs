//! Tests new releases of agents and bugs in their code: acknowledged results never change, and
//! other agents keep running.

use chatroom_agents::{
    Agent, AgentType, Agents, AgentsEvent, Composition, Key, Supervisor, Turn, types,
};
use chatroom_core::{Config, MASTERS, Node, NodeEvent};
use chatroom_machine::{Duration, Machine, forward};
use chatroom_sim::engine::{Engine, Spawn, World};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::observer::{Context, Event, Observer, Violation};
use chatroom_sim::plan::{Change, CrashMode, DiskFault, Plan};
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;

/// The builds of [`Wallet`].
const FIRST: u8 = 0;
const HIGHER_LIMIT: u8 = 1;
const SILENT_FEE: u8 = 2;
const BAD_SNAPSHOT: u8 = 3;
const BAD_RESTORE: u8 = 4;
const BAD_UPGRADE: u8 = 5;

#[derive(Clone, Debug, Default, Hash)]
struct Wallet<const BUILD: u8> {
    paid: u64,
    /// The errors that other agents have replied with.
    errors: u64,
    /// Bytes that only make the snapshot longer.
    padding: u64,
}

impl<const BUILD: u8> Agent for Wallet<BUILD> {
    const MESSAGES: &'static [&'static str] = &["pay 1..9"];
    const ROUTES: &'static [&'static str] = &["*"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        let message = str::from_utf8(message).unwrap();
        let (verb, rest) = message.split_once(' ').unwrap_or((message, ""));
        let amount = rest.parse().unwrap_or(0);
        match verb {
            "pay" if amount > 50 && BUILD != HIGHER_LIMIT => return turn.reply("refused"),
            "pay" => {
                self.paid += amount + u64::from(BUILD == SILENT_FEE);
                turn.send("out", format!("put {amount} paid"));
            }
            "paid" => return turn.reply(self.paid.to_string()),
            "errors" => return turn.reply(self.errors.to_string()),
            "seconds" => return turn.reply((turn.now().as_micros() / 1_000_000).to_string()),
            "pad" => self.padding = amount,
            "pass" => turn.send("out", rest),
            "typo" => turn.send("uot", rest),
            "wake" => turn.wake(Duration::from_millis(20_000), format!("ok {rest}")),
            "timer" => turn.wake(Duration::from_millis(20_000), format!("ok {:050000}", 0)),
            "send" => turn.send("out", format!("put key {:050000}", 0)),
            "panic" => panic!("as requested"),
            "ok" => return,
            _ => {
                self.errors += u64::from(verb == "error");
                return turn.reply("error unknown message");
            }
        }
        turn.reply("ok");
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        assert_ne!(BUILD, BAD_SNAPSHOT);
        out.extend(
            [self.paid, self.errors]
                .map(u64::to_le_bytes)
                .as_flattened(),
        );
        out.extend(vec![0; self.padding as usize]);
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        assert_ne!(BUILD, BAD_RESTORE);
        let [paid, errors] = snapshot
            .as_chunks()
            .0
            .first_chunk()?
            .map(u64::from_le_bytes);
        Some(Self {
            paid,
            errors,
            padding: snapshot.len() as u64 - 16,
        })
    }

    fn key(message: &[u8]) -> Key<'_> {
        assert_ne!(message, b"keyless");
        Key::One(b"")
    }
}

impl From<Wallet<FIRST>> for Wallet<HIGHER_LIMIT> {
    fn from(
        Wallet {
            paid,
            errors,
            padding,
        }: Wallet<FIRST>,
    ) -> Self {
        Self {
            paid,
            errors,
            padding,
        }
    }
}

impl From<Wallet<FIRST>> for Wallet<BAD_UPGRADE> {
    fn from(old: Wallet<FIRST>) -> Self {
        assert_eq!(old.paid, 0);
        Self::default()
    }
}

#[derive(PartialEq)]
enum Operator {
    Absent,
    Suspends,
    AcceptsReplay,
}

impl Supervisor for Operator {
    fn call(&self, _: &str, _: &'static str, code: &mut dyn FnMut()) -> bool {
        catch_unwind(AssertUnwindSafe(code)).is_ok()
    }

    fn is_suspended(&self, _: &str) -> bool {
        *self == Self::Suspends
    }

    fn accepts_replay(&self, _: &str) -> bool {
        *self == Self::AcceptsReplay
    }
}

fn build<const BUILD: u8>() -> AgentType {
    AgentType::of::<Wallet<BUILD>>("wallet").supervised(&Operator::Absent)
}

/// A server whose refusal to run counts as an exit. The engine would take it for a misread disk.
struct Server(Node<Agents>);

impl Machine for Server {
    type Event = NodeEvent<AgentsEvent>;

    forward!(self, self.0 => volumes, handle_recovered, handle_recovery_done, handle_start, handle_accepted,
        handle_accept_failed, handle_dialled, handle_rights, handle_bytes, handle_sent, handle_disconnected,
        handle_stored, handle_remotes, handle_shutdown, handle_timeout, poll, pending, unsaved, poll_timeout,
        check_invariants);
}

/// What the next server to start runs.
struct Program(Mutex<Composition>);

impl World for Program {
    type Machine = Server;

    fn spawn(&self, args: &Spawn) -> Server {
        let mut config = Config::new(args.host.0.into(), args.hosts.into());
        config.incarnation = (u64::from(args.incarnation + 1) << 32) + u64::from(args.host.0);
        config.seed = args.seed;
        config.protocol = self.0.lock().unwrap().clone();
        config.limits.high_water = 8_000;
        Server(Node::new(config).unwrap())
    }
}

#[derive(Default)]
struct Seen {
    replies: String,
    /// What the clients of [`Grid::load`] have read.
    load_replies: String,
    log: String,
    up: BTreeSet<Host>,
}

impl Observer<Server> for Seen {
    fn observe(
        &mut self,
        _: &Context<'_, Server>,
        event: &Event<'_, NodeEvent<AgentsEvent>>,
    ) -> Result<(), Violation> {
        match event {
            Event::ClientReceived { client, bytes, .. } => {
                let replies = if client.number == 0 {
                    &mut self.replies
                } else {
                    &mut self.load_replies
                };
                *replies += &String::from_utf8_lossy(bytes);
            }
            Event::Emitted {
                event: NodeEvent::Protocol(event),
                who,
                ..
            } => {
                println!("server {}: {event}", who.host);
                self.log += &format!("{event}\n");
            }
            Event::Started { who } => {
                self.up.insert(who.host);
            }
            Event::Ended { who, .. } => {
                self.up.remove(&who.host);
            }
            _ => {}
        }
        Ok(())
    }
}

struct Grid<'a> {
    engine: Engine<'a, Seen>,
    program: &'a Program,
}

const SERVERS: [u16; 3] = [0, 1, 2];
const STORE: &str = "type=kv voters=3";

/// Runs a test on three servers with the agent `wallet`, whose route leads to the agent `other`.
fn with_grid(wallet: &str, other: &str, test: impl FnOnce(&mut Grid<'_>)) {
    println!("wallet {wallet}, other {other}");
    let specs = [
        format!("wallet type=wallet routes.out=other {wallet}"),
        format!("other {other}"),
    ];
    let program = Program(Mutex::new(Composition {
        agents: specs.map(|spec| spec.parse().unwrap()).into(),
        has_table: true,
        ..Composition::default()
    }));
    let plan = Plan::parse(b"chatroom-plan 1\nseed 1\nhosts 3\nend 200000000\n").unwrap();
    let mut grid = Grid {
        engine: Engine::new(&program, &plan, Seen::default()),
        program: &program,
    };
    grid.start(&SERVERS, &[build::<FIRST>()]);
    test(&mut grid);
    assert_eq!(grid.engine.violation(), None);
}

fn kill(host: Host) -> Change {
    Change::Kill(host, CrashMode::Fin)
}

impl Grid<'_> {
    fn wait(&mut self, millis: u64) {
        self.engine
            .run_until(self.engine.now() + Duration::from_millis(millis));
        assert_eq!(self.engine.violation(), None);
    }

    fn spawn(&mut self, hosts: &[u16], own: &[AgentType]) {
        self.program.0.lock().unwrap().types = [&types(), own].concat();
        for &host in hosts {
            self.engine.apply(&Change::Start(Host(host)));
        }
    }

    fn start(&mut self, hosts: &[u16], own: &[AgentType]) {
        self.spawn(hosts, own);
        self.wait(3_000);
    }

    fn restart(&mut self, hosts: &[u16], stop: fn(Host) -> Change, own: &[AgentType]) {
        for &host in hosts {
            self.engine.apply(&stop(Host(host)));
        }
        self.wait(1_500);
        self.start(hosts, own);
    }

    fn up(&mut self) -> usize {
        self.engine.observer().up.len()
    }

    fn has_logged(&mut self, text: &str) -> bool {
        self.engine.observer().log.contains(text)
    }

    /// Returns the first reply to some lines.
    #[track_caller]
    fn ask(&mut self, host: u16, lines: &str) -> String {
        let client = Client {
            host: Host(host),
            number: 0,
        };
        self.engine.observer().replies.clear();
        self.engine.apply(&Change::Open(client, MASTERS));
        self.engine
            .apply(&Change::Say(client, format!("{lines}\n").into_bytes()));
        while !self.engine.observer().replies.ends_with('\n') {
            assert!(
                self.engine.step(),
                "no reply: {:?}",
                self.engine.violation()
            );
        }
        self.engine.observer().replies.trim_end().to_owned()
    }

    /// Sends a request every 5 ms for some time, without waiting for replies.
    fn load(&mut self, host: u16, request: &str, millis: u64) {
        let client = Client {
            host: Host(host),
            number: 1,
        };
        self.engine.apply(&Change::Open(client, MASTERS));
        for _ in 0..millis / 5 {
            self.engine
                .apply(&Change::Say(client, format!("{request}\n").into_bytes()));
            self.wait(5);
        }
    }

    fn pay(&mut self) {
        assert_eq!(
            [self.ask(0, "pay 400"), self.ask(0, "pay 30")],
            ["refused", "ok"]
        );
    }

    #[track_caller]
    fn assert_the_past_stands(&mut self) {
        assert_eq!(SERVERS.map(|host| self.ask(host, "paid")), ["30"; 3]);
        assert_eq!(self.ask(0, "agent other\nscan"), "pairs 1 of 1 30 paid");
    }

    /// Writes enough to the store that every server shortens its journal.
    fn churn(&mut self) {
        for _ in 0..20 {
            assert_eq!(
                self.ask(0, &format!("agent other\nput churn {:04000}", 0)),
                "ok"
            );
        }
        assert_eq!(self.ask(0, "agent other\ndelete churn"), "ok");
    }

    fn upgrade(&mut self) {
        self.apply(|wanted| wanted.agents[0].kind = "next".into());
    }

    fn apply(&mut self, change: impl FnOnce(&mut Composition)) {
        let mut wanted = self.program.0.lock().unwrap().clone();
        change(&mut wanted);
        assert!(
            self.ask(0, &(wanted.to_orders() + "@grid apply"))
                .starts_with("applied")
        );
        *self.program.0.lock().unwrap() = wanted;
        self.wait(3_000);
    }
}

#[test]
fn a_rolling_deploy_of_a_changed_handler_leaves_the_past() {
    for next in [build::<HIGHER_LIMIT>(), build::<SILENT_FEE>()] {
        for (settings, stop) in [
            ("voters=1", Change::Stop as fn(_) -> _),
            ("voters=3", Change::Stop),
            ("voters=3", kill),
            ("voters=3 by=chain", kill),
        ] {
            with_grid(settings, STORE, |grid| {
                grid.pay();
                for host in SERVERS {
                    grid.restart(&[host], stop, &[next]);
                }
                grid.assert_the_past_stands();
            });
        }
    }
}

#[test]
fn a_graceful_stop_waits_for_its_checkpoint_on_a_slow_disk() {
    with_grid("servers=0", STORE, |grid| {
        grid.pay();
        let slow = |millis| Change::Disk(Host(0), DiskFault::Slow(Duration::from_millis(millis)));
        grid.engine.apply(&slow(2_000));
        grid.engine.apply(&Change::Stop(Host(0)));
        grid.wait(15_000);
        assert_eq!(grid.up(), 2);
        grid.engine.apply(&slow(0));
        grid.start(&[0], &[build::<HIGHER_LIMIT>()]);
        assert_eq!(grid.up(), 3);
        grid.assert_the_past_stands();
    });
}

#[test]
fn a_graceful_stop_gives_up_on_a_disk_that_hangs() {
    with_grid("servers=0", STORE, |grid| {
        grid.pay();
        grid.engine
            .apply(&Change::Disk(Host(0), DiskFault::Hang(true)));
        grid.engine.apply(&Change::Stop(Host(0)));
        grid.wait(12_000);
        assert_eq!(grid.up(), 2);
    });
}

#[test]
fn a_deploy_under_load_keeps_servers_ready_and_answering() {
    for settings in ["voters=3", "voters=3 by=chain"] {
        for order in [[0, 1, 2], [2, 1, 0], [1, 0, 2]] {
            with_grid(settings, STORE, |grid| {
                for deployed in order {
                    let before = grid.ask(deployed, "paid");
                    grid.engine.apply(&Change::Stop(Host(deployed)));
                    grid.wait(1_500);
                    grid.start(&[deployed], &[build::<SILENT_FEE>()]);
                    assert_eq!(grid.ask(deployed, "paid"), before);
                    // The reply at which a replica first diverges is lost.
                    grid.ask(deployed, "pay 1");
                    grid.wait(1_000);
                    grid.engine.observer().log.clear();
                    for host in SERVERS.repeat(30) {
                        assert_eq!(grid.ask(host, "pay 1"), "ok");
                        grid.wait(100);
                        let status = grid.ask(host, "status");
                        assert!(!status.contains("unready"), "{status}");
                    }
                    let repairs = grid
                        .engine
                        .observer()
                        .log
                        .matches("with a peer's state")
                        .count();
                    assert!(repairs <= 16, "{repairs} repairs");
                }
                assert!(
                    SERVERS
                        .iter()
                        .all(|host| grid.ask(*host, "status").contains("lacking=[]"))
                );
            });
        }
    }
}

#[test]
#[ignore = "slow: six deploys under load"]
fn a_deploy_goes_on_although_every_request_diverges() {
    for settings in ["voters=3", "voters=3 by=chain"] {
        for order in [[0, 1, 2], [2, 1, 0], [1, 0, 2]] {
            with_grid(settings, STORE, |grid| {
                for deployed in order {
                    let other = (deployed + 1) % 3;
                    grid.engine.apply(&Change::Stop(Host(deployed)));
                    grid.load(other, "pay 1", 1_500);
                    assert_eq!((grid.up(), grid.ask(other, "pay 1")), (2, "ok".into()));
                    grid.spawn(&[deployed], &[build::<SILENT_FEE>()]);
                    grid.load(other, "pay 1", 3_000);
                    for host in SERVERS {
                        let status = grid.ask(host, "status");
                        assert!(!status.contains("unready"), "{status}");
                    }
                }
            });
        }
    }
}

#[test]
fn the_last_old_server_comes_back_from_a_crash_during_a_deploy() {
    for settings in ["voters=3", "voters=3 by=chain"] {
        for millis in (500..600).step_by(25) {
            with_grid(settings, STORE, |grid| {
                let leads = |host: &u16| grid.ask(*host, "status").contains("leads=[wallet");
                let old = SERVERS.into_iter().find(leads).unwrap();
                for host in [(old + 1) % 3, (old + 2) % 3] {
                    grid.restart(&[host], Change::Stop, &[build::<SILENT_FEE>()]);
                }
                grid.load(old, "pay 1", millis);
                let acknowledged = grid.engine.observer().load_replies.matches("ok").count();
                grid.restart(&[old], kill, &[build::<FIRST>()]);
                grid.wait(5_000);
                let paid = grid.ask(old, "paid");
                assert!(
                    paid.parse().is_ok_and(|paid: usize| paid >= acknowledged),
                    "{paid}"
                );
            });
        }
    }
}

#[test]
fn a_silent_change_to_a_large_state_is_noticed_after_a_crash() {
    for padding in [100_000, 3_000_000] {
        with_grid("voters=3", STORE, |grid| {
            grid.ask(0, &format!("pad {padding}"));
            grid.pay();
            grid.wait(4_000);
            grid.restart(&SERVERS, kill, &[build::<SILENT_FEE>()]);
            assert_eq!(grid.up(), 0);
            grid.start(&SERVERS, &[build::<FIRST>()]);
            for host in SERVERS {
                grid.restart(&[host], kill, &[build::<SILENT_FEE>()]);
                grid.wait(5_000);
            }
            grid.assert_the_past_stands();
        });
    }
}

#[test]
fn the_last_server_with_the_old_handler_repairs_its_successor() {
    // The other agent stays where it is, so that once leaders are balanced, the wallet's leader has
    // no reason to hand it over during the deploy.
    with_grid("voters=3", "type=kv voters=1", |grid| {
        grid.ask(0, "pad 3000000");
        grid.wait(6_000);
        let leads = |host: &u16| grid.ask(*host, "status").contains("leads=[wallet");
        let old = SERVERS.into_iter().find(leads).unwrap();
        let new = [(old + 1) % 3, (old + 2) % 3];
        for host in new {
            grid.restart(&[host], Change::Stop, &[build::<HIGHER_LIMIT>()]);
        }
        for _ in 0..100 {
            assert_eq!(grid.ask(old, "pay 400"), "refused");
            grid.wait(100);
        }
        grid.engine.apply(&Change::Stop(Host(old)));
        assert_eq!(grid.ask(new[0], "pay 400"), "ok");
        grid.wait(3_000);
        assert_eq!((grid.up(), grid.ask(new[1], "paid")), (2, "400".into()));
    });
}

#[test]
fn a_replay_that_differs_is_refused_and_the_way_out_works() {
    for next in [build::<HIGHER_LIMIT>(), build::<SILENT_FEE>()] {
        for (settings, survivors) in [("voters=1", 2), ("voters=3", 0)] {
            with_grid(settings, STORE, |grid| {
                grid.pay();
                grid.restart(
                    &SERVERS,
                    |host| Change::Disk(host, DiskFault::PowerCut),
                    &[next],
                );
                assert_eq!(grid.up(), survivors);
                grid.restart(&SERVERS, kill, &[build::<FIRST>()]);
                grid.restart(&SERVERS, Change::Stop, &[next]);
                grid.assert_the_past_stands();
            });
        }
    }
}

#[test]
fn the_clock_of_an_idle_agent_survives_a_rolling_restart() {
    for (settings, stop, expected) in [
        ("voters=3", kill as fn(_) -> _, 45..=46),
        ("voters=1", Change::Stop, 43..=45),
    ] {
        with_grid(settings, STORE, |grid| {
            grid.pay();
            grid.wait(30_000);
            for host in SERVERS {
                grid.restart(&[host], stop, &[build::<FIRST>()]);
            }
            let seconds: u64 = grid.ask(0, "seconds").parse().unwrap();
            assert!(
                expected.contains(&seconds),
                "{seconds} s at {}",
                grid.engine.now()
            );
        });
    }
}

#[test]
fn an_operator_accepts_a_replay_once() {
    with_grid("voters=3", STORE, |grid| {
        grid.pay();
        grid.restart(
            &SERVERS,
            kill,
            &[build::<SILENT_FEE>().supervised(&Operator::AcceptsReplay)],
        );
        grid.restart(&SERVERS, kill, &[build::<SILENT_FEE>()]);
        assert_eq!(SERVERS.map(|host| grid.ask(host, "paid")), ["31"; 3]);
    });
}

#[test]
fn a_replica_that_diverges_answers_nothing_wrong_and_is_repaired() {
    for padding in [0, 3_000_000] {
        with_grid("voters=3", STORE, |grid| {
            grid.ask(0, &format!("pad {padding}"));
            grid.restart(&[2], Change::Stop, &[build::<HIGHER_LIMIT>()]);
            assert!(grid.ask(2, "pay 400").starts_with("error"));
            assert!(grid.has_logged("agent wallet, shard 0, has stopped"));
            assert_eq!(grid.ask(0, "pay 30"), "ok");
            grid.wait(3_000);
            grid.assert_the_past_stands();
        });
    }
}

#[test]
fn the_old_type_can_be_dropped_after_an_upgrade() {
    with_grid("voters=3", STORE, |grid| {
        let next = AgentType::upgrading::<Wallet<FIRST>, Wallet<HIGHER_LIMIT>>("next");
        grid.restart(&SERVERS, kill, &[build::<FIRST>(), next]);
        grid.pay();
        grid.upgrade();
        let next = [AgentType::of::<Wallet<HIGHER_LIMIT>>("next")];
        grid.restart(&SERVERS, kill, &next);
        grid.restart(&[1], |host| Change::Disk(host, DiskFault::Lose), &next);
        grid.assert_the_past_stands();
    });
}

#[test]
fn a_server_that_lagged_behind_an_upgrade_needs_no_old_type() {
    for has_checkpoint in [false, true] {
        with_grid("voters=3", STORE, |grid| {
            let good = AgentType::upgrading::<Wallet<FIRST>, Wallet<HIGHER_LIMIT>>("next");
            grid.pay();
            let stop = if has_checkpoint { Change::Stop } else { kill };
            grid.restart(&SERVERS, stop, &[build::<FIRST>(), good]);
            // This server follows the table, but its replica keeps the old type.
            grid.restart(
                &[2],
                stop,
                &[build::<FIRST>(), good].map(|kind| kind.supervised(&Operator::Suspends)),
            );
            grid.upgrade();
            grid.restart(
                &SERVERS,
                kill,
                &[AgentType::of::<Wallet<HIGHER_LIMIT>>("next")],
            );
            assert_eq!(grid.up(), 3);
            grid.assert_the_past_stands();
        });
    }
}

#[test]
fn a_panic_in_an_upgrade_waits_for_a_corrected_program() {
    with_grid("voters=3", STORE, |grid| {
        let bad = AgentType::upgrading::<Wallet<FIRST>, Wallet<BAD_UPGRADE>>("next");
        grid.restart(
            &SERVERS,
            kill,
            &[build::<FIRST>(), bad.supervised(&Operator::Absent)],
        );
        grid.pay();
        grid.upgrade();
        grid.churn();
        assert!(grid.ask(0, "paid").contains("its `upgrade` panicked"));
        let good = AgentType::upgrading::<Wallet<FIRST>, Wallet<HIGHER_LIMIT>>("next");
        for host in SERVERS {
            grid.restart(&[host], Change::Stop, &[build::<FIRST>(), good]);
        }
        grid.assert_the_past_stands();
    });
}

#[test]
fn an_agent_that_cannot_run_keeps_its_data_while_others_go_on() {
    for (faulty, logged, reply) in [
        (build::<BAD_SNAPSHOT>(), "its `snapshot` panicked", "30"),
        (
            build::<BAD_RESTORE>(),
            "its `restore` panicked",
            "error wallet has stopped",
        ),
        (
            build::<FIRST>().supervised(&Operator::Suspends),
            "suspended",
            "error wallet has stopped",
        ),
    ] {
        with_grid("voters=3", STORE, |grid| {
            grid.ask(0, "paid");
            grid.churn();
            grid.pay();
            grid.restart(&SERVERS, kill, &[faulty]);
            grid.churn();
            assert!(grid.ask(1, "paid").starts_with(reply) && grid.has_logged(logged));
            assert_eq!(grid.up(), 3);
            grid.restart(&SERVERS, kill, &[build::<FIRST>()]);
            grid.assert_the_past_stands();
        });
    }
}

#[test]
fn a_message_that_fails_gets_exactly_one_error() {
    with_grid("voters=3", "type=wallet voters=3 shards=2", |grid| {
        for (count, message) in (1..).zip(["panic", "keyless", "nonsense"]) {
            assert!(
                grid.ask(0, &format!("agent other\n{message}"))
                    .starts_with("error")
            );
            assert_eq!(grid.ask(0, &format!("pass {message}")), "ok");
            grid.wait(1_000);
            assert_eq!(grid.ask(0, "errors"), count.to_string(), "{message}");
        }
        grid.ask(0, "typo paid");
        assert!(grid.has_logged("the route \"uot\"") && grid.has_logged("would never end"));
    });
}

#[test]
fn full_outboxes_and_timers_refuse_clients_until_they_drain() {
    for (verb, room) in [("pass put key", 11), ("wake", 21)] {
        with_grid("servers=0", "type=kv servers=2", |grid| {
            grid.engine.apply(&kill(Host(2)));
            let message = format!("{verb} {:050000}", 0);
            for _ in 0..room {
                assert_eq!(grid.ask(0, &message), "ok");
            }
            assert!(grid.ask(0, &message).starts_with("error wallet is full"));
            grid.start(&[2], &[build::<FIRST>()]);
            grid.wait(20_000);
            assert_eq!(grid.ask(0, &message), "ok");
        });
    }
}

#[test]
fn a_burst_of_small_requests_overshoots_no_bound() {
    for (request, room) in [("send", 11), ("timer", 21)] {
        for host in [0, 1] {
            with_grid("servers=0", "type=kv servers=2", |grid| {
                grid.engine.apply(&kill(Host(2)));
                grid.load(host, &[request; 100].join("\n"), 5);
                grid.wait(1_000);
                let replies = grid.engine.observer().load_replies.clone();
                let replies: Vec<_> = replies.lines().collect();
                assert_eq!(replies.len(), 100);
                assert_eq!(replies[..room], vec!["ok"; room]);
                for reply in &replies[room..] {
                    assert!(reply.starts_with("error wallet is full"), "{reply}");
                }
            });
        }
    }
}

#[test]
fn messages_to_a_full_agent_wait_across_restarts_and_splits() {
    for shards in [1, 8] {
        with_grid("voters=3", "type=wallet voters=3 shards=1", |grid| {
            grid.load(0, &["pass timer\npass pay 1"; 60].join("\n"), 5);
            grid.wait(1_000);
            // 41 timers are the first to exceed twice the bound.
            let timers = format!("it has {} bytes of timers", 41 * (50_003 + 64));
            assert!(grid.ask(0, "agent other\npaid").ends_with(&timers));
            grid.restart(&SERVERS, Change::Stop, &[build::<FIRST>()]);
            grid.apply(|wanted| wanted.agents[1].shards = Some(shards));
            grid.wait(45_000);
            assert_eq!(grid.ask(0, "agent other\npaid"), "60");
        });
    }
}

#[test]
fn a_grid_on_new_disks_reuses_no_id() {
    with_grid("voters=3", STORE, |grid| {
        let lease = grid.ask(0, "agent other\nlease 60000");
        grid.restart(
            &SERVERS,
            |host| Change::Disk(host, DiskFault::Lose),
            &[build::<FIRST>()],
        );
        assert_ne!(grid.ask(0, "agent other\nlease 60000"), lease);
        let renewal = lease.replace("lease", "agent other\nrenew");
        assert!(grid.ask(0, &renewal).starts_with("error no lease"));
    });
}
