//! The replicated log on the simulator: the production protocol violates no property, and its
//! checker notices what it should.

use chatroom_core::{MASTERS, Node};
use chatroom_machine::{Duration, Instant};
use chatroom_paxos::{Broken, ChatRoom, NodeEvent, OrderedChat, Paxos, PaxosEvent, Value};
use chatroom_replication_checker::paxos::{
    ACKNOWLEDGED, AGREEMENT, ALIKE, Chat, DURABILITY, Defect, Judge, ORDER, OWN, PROGRESS, Servers,
    VALIDITY,
};
use chatroom_sim::engine::run;
use chatroom_sim::generate::Profile;
use chatroom_sim::lines::{ByLine, LineObserver};
use chatroom_sim::names::{Client, Host, Incarnation};
use chatroom_sim::observer::{Context, Event, Violation};
use chatroom_sim::plan::{Change, Direction, Plan};
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::subject::{AnySubject, judge, record, run_seed};
use chatroom_sim::trace::Lane;

fn servers() -> Servers<ChatRoom> {
    Servers::new(None)
}

#[test]
#[ignore = "slow: a large sweep"]
fn sweep_finds_no_violation_and_covers_all_cases() {
    sweep(&servers());
}

#[test]
#[ignore = "slow: a large sweep"]
fn chat_in_total_order_passes_the_same_sweep() {
    sweep(&Servers::<OrderedChat>::new(None));
}

fn sweep(servers: &dyn AnySubject) {
    let mut sometimes = Sometimes::new();
    for profile in Profile::ALL {
        for seed in 0..180 {
            let judged = run_seed(servers, seed, profile);
            assert_eq!(judged.verdict.violation, None, "{profile} {seed}");
            sometimes.merge(&judged.verdict.sometimes);
        }
    }
    assert_eq!(sometimes.missing(), [""; 0]);
}

/// Returns a plan in which, from half a second on, only some pairs of servers can reach each other.
fn partial(hosts: u16, seed: u64, sees: impl Fn(u16, u16) -> bool) -> Plan {
    let at = |ms: u64| Instant::from_micros(ms * 1000);
    let mut plan = Plan::new(seed, hosts, at(7_500));
    plan.phases.warm_up = at(400);
    plan.phases.trouble = at(3_000);
    plan.phases.heal = at(3_000);
    for host in (0..hosts).map(Host) {
        plan.push(at(10 * u64::from(host.0)), Change::Start(host));
        let client = Client { host, number: 2 };
        let id = u64::from(host.0);
        plan.push(at(4_500), Change::Open(client, MASTERS));
        let message = format!("msg {id} w{id}\n").into_bytes();
        plan.push(at(5_000), Change::Say(client, message));
        plan.push(at(7_200), Change::Say(client, b"get chatLog\n".to_vec()));
    }
    for from in 0..hosts {
        for to in 0..from {
            if !sees(from, to) {
                let from = Host(from);
                let to = Host(to);
                let both = true;
                plan.push(
                    at(500 + 90 * (seed % 7)),
                    Change::Cut(Direction { from, to, both }),
                );
            }
        }
    }
    plan.events.sort_by_key(|event| event.at);
    plan
}

fn sweep_partial_grids(seeds: u64) {
    for seed in 0..seeds {
        for (a, b) in [(0, 1), (0, 2), (1, 2)] {
            let cut = |x: u16, y: u16| (x.max(y), x.min(y)) != (b, a);
            let judged = judge(&servers(), &partial(3, seed, cut)).expect("a plan");
            assert_eq!(
                judged.verdict.violation, None,
                "{a} and {b} are cut, seed {seed}"
            );
            assert!(judged.verdict.sometimes.get("acknowledged") >= 3);
        }
        // Only one server can reach a majority.
        for hub in 0..5 {
            let star = |x, y| x == hub || y == hub;
            let judged = judge(&servers(), &partial(5, seed, star)).expect("a plan");
            assert_eq!(
                judged.verdict.violation, None,
                "all see {hub} only, seed {seed}"
            );
            assert!(judged.verdict.sometimes.get("acknowledged") >= 5);
        }
        let chain = |x: u16, y: u16| x.abs_diff(y) == 1;
        let judged = judge(&servers(), &partial(3, seed, chain)).expect("a plan");
        assert_eq!(judged.verdict.violation, None, "a chain, seed {seed}");
    }
}

#[test]
fn messages_are_decided_in_a_partially_connected_grid() {
    sweep_partial_grids(2);
}

#[test]
#[ignore = "slow: a large sweep"]
fn messages_are_decided_in_a_partially_connected_grid_with_many_seeds() {
    sweep_partial_grids(30);
}

type Server = Node<Paxos<ChatRoom, Broken>>;

/// What a checker of two servers is told, in order.
enum Told {
    /// The client of this server sends or receives a line, this many seconds after the heal.
    Sent(u16, &'static str, u64),
    Received(u16, &'static str, u64),
    /// Server 0 learns that this value was decided for this slot.
    Decided(u64, &'static str),
}

/// Returns the property that a checker finds violated.
fn judged(chat: Chat, told: &[Told]) -> Option<&'static str> {
    let second = Duration::from_millis(1_000);
    let mut plan = Plan::new(1, 2, Instant::from_micros(9_000_000));
    plan.phases.heal = Instant::ZERO + second;
    let heal = plan.phases.heal;
    let mut checker = Judge::new(chat, &plan);
    let mut step = 0;
    let mut next = |at| {
        step += 1;
        Context::<Server>::without_machines(at, step)
    };
    let who = [0, 1].map(|host| Incarnation {
        host: Host(host),
        number: 0,
    });
    let mut tell = || -> Result<(), Violation> {
        for who in who {
            checker.observe(&next(Instant::ZERO), &Event::Started { who })?;
        }
        for told in told {
            match told {
                Told::Sent(host, line, after) => {
                    let client = Client {
                        host: Host(*host),
                        number: 2,
                    };
                    checker.client_sent(
                        &next(heal + second.times(*after)),
                        client,
                        line.as_bytes(),
                    )?;
                }
                Told::Received(host, line, after) => {
                    let client = Client {
                        host: Host(*host),
                        number: 2,
                    };
                    let context = next(heal + second.times(*after));
                    checker.client_received(&context, client, line.as_bytes())?;
                }
                Told::Decided(slot, value) => {
                    let slot = *slot;
                    let value = Value::parse(value).expect("a value");
                    let event = NodeEvent::Protocol(PaxosEvent::Decided { slot, value });
                    let who = who[0];
                    let local = heal;
                    let event = &event;
                    checker.observe(&next(heal), &Event::Emitted { who, local, event })?;
                }
            }
        }
        checker.observe(&next(plan.phases.end), &Event::Over)
    };
    tell().err().map(|violation| violation.property)
}

#[test]
fn checker_compares_the_log_with_what_clients_sent_and_saw() {
    use Told::{Decided, Received, Sent};
    let said = || [Sent(0, "msg 7 a", 2), Decided(0, "3 0 1 1 0 7 a")];
    let more = |told: Vec<Told>| said().into_iter().chain(told).collect::<Vec<_>>();
    let acked = || Received(0, "ack 7 0", 3);
    let shown = |host, log| Received(host, log, 5);
    for (told, violated) in [
        (
            more(vec![acked(), shown(0, "chatLog a"), shown(1, "chatLog a")]),
            None,
        ),
        (
            vec![Sent(0, "msg 7 a", 2), Decided(0, "3 0 1 1 0 7 b")],
            Some(VALIDITY),
        ),
        (more(vec![Decided(0, "-")]), Some(AGREEMENT)),
        (more(vec![Received(0, "ack 7 1", 3)]), Some(ACKNOWLEDGED)),
        (more(vec![shown(0, "chatLog b")]), Some(ORDER)),
        (more(vec![]), Some(PROGRESS)),
        (
            more(vec![acked(), shown(0, "chatLog a"), shown(1, "chatLog ")]),
            Some(ALIKE),
        ),
        (
            more(vec![acked(), shown(0, "chatLog "), shown(1, "chatLog ")]),
            Some(DURABILITY),
        ),
    ] {
        assert_eq!(judged(Chat::Room, &told), violated);
    }
}

#[test]
fn bugs_are_caught_by_what_clients_of_the_ordered_chat_see() {
    for (bug, property) in [(Defect::ReadLocally, OWN), (Defect::AppliedTwice, ORDER)] {
        let servers = Servers::<OrderedChat>::new(Some(bug));
        let violation = |seed| run_seed(&servers, seed, Profile::Chaos).verdict.violation;
        let found = (0..20).find_map(violation).map(|found| found.property);
        assert_eq!(found, Some(property), "{bug}");
    }
}

#[test]
fn checker_compares_the_ordered_chat_with_what_clients_sent_and_saw() {
    use Told::{Decided, Received, Sent};
    let said = || {
        [
            Sent(0, "broadcast a", 2),
            Decided(0, "1 0 1 1 0 a"),
            Sent(1, "broadcast b", 2),
            Decided(1, "1 1 1 1 0 b"),
        ]
    };
    let more = |told: Vec<Told>| said().into_iter().chain(told).collect::<Vec<_>>();
    let get = |host, log| [Sent(host, "get", 4), Received(host, log, 5)];
    let both = |log| {
        get(0, log)
            .into_iter()
            .chain(get(1, log))
            .collect::<Vec<_>>()
    };
    let watch = |first, second| {
        let seen = [Received(0, first, 3), Received(0, second, 3)];
        seen.into_iter().chain(both("messages a,b")).collect()
    };
    for (told, violated) in [
        (both("messages a,b"), None),
        (both("messages b,a"), Some(ORDER)),
        (both("messages a"), Some(OWN)),
        (vec![Received(1, "error no quorum", 3)], Some(PROGRESS)),
        (watch("delivered 0 a", "delivered 1 b"), None),
        (watch("delivered 1 b", "delivered 0 a"), Some(ORDER)),
        (watch("delivered 0 a", "delivered 0 a"), Some(ORDER)),
        (watch("delivered 0 a", "delivered 0 b"), Some(ORDER)),
        (watch("delivered 0 a", "gap 1 1"), None),
    ] {
        assert_eq!(judged(Chat::Ordered, &more(told)), violated);
    }
}

/// The answers to `status`.
#[derive(Default)]
struct Statuses(Vec<String>);

impl LineObserver<Server> for Statuses {
    fn client_received(
        &mut self,
        _: &Context<'_, Server>,
        _: Client,
        line: &[u8],
    ) -> Result<(), Violation> {
        let line = String::from_utf8_lossy(line).into_owned();
        self.0.extend(line.starts_with("status ").then_some(line));
        Ok(())
    }
}

#[test]
fn leader_reports_how_far_a_follower_is_behind() {
    let at = |ms: u64| Instant::from_micros(ms * 1000);
    let mut plan = Plan::new(3, 3, at(4_000));
    let clients = [0, 1].map(|host| Client {
        host: Host(host),
        number: 0,
    });
    for host in (0..3).map(Host) {
        plan.push(at(0), Change::Start(host));
    }
    for client in clients {
        plan.push(at(500), Change::Open(client, MASTERS));
    }
    // Nothing reaches server 2, whose own bytes still arrive: it counts as up for a while.
    for from in [0, 1].map(Host) {
        let to = Direction {
            from,
            to: Host(2),
            both: false,
        };
        plan.push(at(1_500), Change::Clog(to));
        plan.push(at(2_000), Change::Unclog(to));
    }
    for id in 0..5 {
        let message = format!("msg {id} w{id}\n").into_bytes();
        plan.push(at(1_550 + 20 * id), Change::Say(clients[0], message));
    }
    for client in clients {
        for when in [1_900, 3_500] {
            plan.push(at(when), Change::Say(client, b"status\n".to_vec()));
        }
    }
    plan.events.sort_by_key(|event| event.at);
    let outcome = run(
        &Servers::<ChatRoom>::new(None),
        &plan,
        ByLine::new(Statuses::default()),
    );
    let mut observer = outcome.observer;
    let statuses = &observer.observer().0;
    let of_leader: Vec<_> = statuses
        .iter()
        .filter(|status| status.contains("role=leader"))
        .filter_map(|status| status.split_once("behind="))
        .map(|(_, behind)| behind)
        .collect();
    assert_eq!(of_leader, ["[-,0,5]", "[-,0,0]"], "{statuses:?}");
}

/// The disk of the leader hangs for some seconds. Another server leads, and clients of both get
/// answers.
#[test]
fn leader_whose_disk_hangs_makes_way() {
    let plan = "chatroom-plan 1\nseed 1\nhosts 3\nwarm-up 50000\ntrouble 9000000\nheal 9000000\n\
                end 15000000\nlatency 1000\njitter 0\nat 0 start 0\nat 0 start 1\nat 0 start 2\n\
                at 50000 open 0/0 1\nat 50000 open 2/0 1\n\
                at 1900000 hang-disk 1 on\nat 2000000 say 0/0 \"msg 1 a\\n\"\n\
                at 5000000 say 2/0 \"msg 2 b\\n\"\nat 8000000 hang-disk 1 off\n";
    let plan = Plan::parse(plan.as_bytes()).expect("it is a plan");
    let (recorder, broke) = record(&servers(), &plan).expect("it is in bounds");
    assert_eq!(broke, None);
    let told = |text: &str, from: u64, to: u64| {
        let mut records = recorder.records.iter();
        let within = |at: Instant| (from..to).contains(&(at.as_micros() / 1000));
        let found = records.find(|record| within(record.at) && record.text.starts_with(text));
        found.map(|found| found.lane)
    };
    let deposed = told("no longer leading", 2_000, 3_000);
    assert_eq!(deposed, Some(Lane::Host(Host(1))));
    let next = told("leading with ballot", 2_900, 3_500);
    assert!(next.is_some_and(|next| next != Lane::Host(Host(1))));
    assert!(told("ack 1", 2_000, 2_100).is_some());
    assert!(told("ack 2", 5_000, 5_100).is_some());
}
