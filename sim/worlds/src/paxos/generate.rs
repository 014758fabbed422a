//! Generates the commands of the clients of a chat on the replicated log.
//!
//! The commands go into a *plan*, the schedule of one simulated run. A *host* is a simulated
//! server.

use super::chat::Chat;
use crate::slow;
use chatroom_machine::{Duration, ListenerId};
use chatroom_paxos::MASTERS;
use chatroom_sim::generate::{Commands, MS, PlanBuilder, Profile};
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Change, CrashMode, DiskFault, Plan};
use chatroom_sim::random::Choice;

/// The note (a key-value setting) in plans whose servers keep what they store in memory only.
pub(super) const MEMORY: (&str, &str) = ("durability", "memory");

/// The number of the client, on each host, that connects after all faults have ended.
pub(crate) const LAST: u8 = 2;
/// The number of the client, on each host, through which an operator changes the members.
const OPERATOR: u8 = 3;
/// The time from the end of all faults to the message of client `LAST`, in microseconds. By then
/// sessions are up again and a leader is elected.
pub(super) const LAST_MESSAGE: u64 = 2_000 * MS;
/// The time from the end of all faults until client `LAST` requests the log, in microseconds.
pub(super) const LAST_GET: u64 = 4_200 * MS;

/// Random identities of messages are below this number, sequential ones start at it.
const RANDOM_IDS: u64 = 1 << 50;

struct Clients(Chat);

pub(super) fn generate(chat: Chat, seed: u64, profile: Profile) -> Plan {
    chatroom_sim::generate::generate(seed, profile, |plan, _, choice| {
        slow::draw(plan, profile, choice);
        let profile = profile.to_string();
        let protocol = chat.name().to_owned();
        plan.notes.insert("protocol".to_owned(), protocol);
        plan.notes.insert("profile".to_owned(), profile);
        draw_durability(plan, choice);
        Clients(chat)
    })
}

/// Makes the servers of one plan in eight keep what they store in memory only.
pub(crate) fn draw_durability(plan: &mut Plan, choice: Choice) {
    if choice.on("memory").chance(125) {
        let (name, value) = MEMORY;
        plan.notes.insert(name.to_owned(), value.to_owned());
    }
}

/// Adds the faults that matter to servers with a replicated log.
pub(crate) fn add_log_faults<C: Commands>(builder: &mut PlanBuilder<'_, C>, host: Host) {
    add_power_cuts(builder, host);
    add_operator_commands(builder, host);
    add_damage(builder, host);
}

/// Adds moments at which many hosts lose power at once while their disks are slow, so that recent
/// promises are not durable yet.
pub(crate) fn add_power_cuts<C: Commands>(builder: &mut PlanBuilder<'_, C>, host: Host) {
    if !builder.families.crash {
        return;
    }
    let choice = builder.choice.on("storms");
    for i in 0..choice.on("count").below(3) {
        // All hosts share these moments.
        let storm = choice.at(i);
        let at = builder.moment(storm.on("at"));
        let choice = storm.on("host").at(host.0.into());
        if choice.on("slow").chance(500) {
            let by = Duration::from_micros(choice.on("by").between(5 * MS, 150 * MS));
            builder.push(at, Change::Disk(host, DiskFault::Slow(by)));
            let end = (at + 1_000 * MS).min(builder.heal);
            builder.push(end, Change::Disk(host, DiskFault::Slow(Duration::ZERO)));
        }
        if choice.on("hit").chance(600) {
            let at = (at + choice.on("after").below(300 * MS)).min(builder.heal);
            builder.push(at, Change::Disk(host, DiskFault::PowerCut));
            let back = at + choice.on("back").between(1, 200 * MS);
            builder.push(back, Change::Start(host));
            builder.open(host, 0, back + 20 * MS);
        }
    }
}

/// Damages the stored data of one server in one in eight of the plans with crashes and at least
/// three servers, besides its other faults. The server may not start again, so there must be a
/// majority without it.
pub(crate) fn add_damage<C: Commands>(builder: &mut PlanBuilder<'_, C>, host: Host) {
    let choice = builder.choice.on("flip");
    let hosts = u64::from(builder.plan.hosts);
    if host.0 > 0 || hosts < 3 || !builder.families.crash || !choice.on("whether").chance(125) {
        return;
    }
    let victim = Host(u16::try_from(choice.on("host").below(hosts)).unwrap_or(0));
    let at = builder.moment(choice.on("at"));
    // A running process does not read its files again. Between the damage and the starts around it,
    // a power failure could hide that a file is incomplete.
    builder.push(at, Change::Start(victim));
    builder.push(at, Change::Kill(victim, CrashMode::Fin));
    builder.push(at, Change::Disk(victim, DiskFault::damage(choice)));
    builder.push(at, Change::Start(victim));
    let again = at + choice.on("again").between(1, 300 * MS);
    builder.push(again, Change::Start(victim));
}

/// Among plans with crashes, adds a lost disk to one in eight, changes of the members by operators
/// to another one in eight, and two lost disks and such changes to a further one in eight.
fn add_operator_commands<C: Commands>(builder: &mut PlanBuilder<'_, C>, host: Host) {
    if host.0 > 0 || !builder.families.crash {
        return;
    }
    let choice = builder.choice.on("operators");
    let hosts = u64::from(builder.plan.hosts);
    let (losses, changes) = match choice.on("what").below(8) {
        0 => (1, 0),
        1 => (0, 5),
        2 => (2, 5),
        _ => (0, 0),
    };
    let some_host = |choice: Choice| Host(u16::try_from(choice.below(hosts)).unwrap_or(0));
    let say = |builder: &mut PlanBuilder<'_, C>, to: Host, at: u64, word: &str, id: Host| {
        builder.open(to, OPERATOR, at - MS);
        builder.say(to, OPERATOR, at, format!("{word} {id}\n").into_bytes());
    };
    for i in 0..losses {
        let choice = choice.on("loss").at(i);
        let lost = some_host(choice.on("host"));
        let at = builder.moment(choice.on("at"));
        builder.push(at, Change::Disk(lost, DiskFault::Lose));
        let back = at + choice.on("back").between(1, 400 * MS);
        builder.push(back, Change::Start(lost));
        builder.open(lost, 0, back + 20 * MS);
        let replaced = back + choice.on("replaced").between(50 * MS, 1_500 * MS);
        let to = some_host(choice.on("to"));
        say(builder, to, replaced.min(builder.heal), "replace", lost);
        say(builder, to, builder.heal + 1_000 * MS, "replace", lost);
    }
    for i in 0..changes {
        let choice = choice.on("change").at(i);
        let word = match choice.on("word").below(5) {
            0 | 1 => "add",
            2 | 3 => "remove",
            _ => "replace",
        };
        let to = some_host(choice.on("to"));
        let at = builder.moment(choice.on("at"));
        say(builder, to, at, word, some_host(choice.on("id")));
    }
}

impl Commands for Clients {
    const NAME: &'static str = "paxos";
    const LISTENER: ListenerId = MASTERS;

    fn burst(&self, _: u8, choice: Choice, count: u64) -> Vec<u8> {
        let id = |i| choice.at(i).bits() % RANDOM_IDS;
        (0..count).flat_map(|i| self.0.message(id(i))).collect()
    }

    fn has_volumes(&self) -> bool {
        true
    }

    fn notices_old_disks(&self) -> bool {
        true
    }

    fn crash(&self) -> Option<&'static [u8]> {
        Some(b"crash\n")
    }

    fn greeting(&self, number: u8) -> Option<&'static [u8]> {
        (self.0 == Chat::Ordered && number == 1).then_some(b"watch\n")
    }

    fn add_requests(&self, builder: &mut PlanBuilder<'_, Self>, host: Host) {
        let choice = builder.choice.on("clients").at(host.0.into());
        builder.open(host, 1, choice.on("second").between(100 * MS, builder.heal));
        let hosts = builder.plan.hosts;
        let some_host = |choice: Choice| {
            let number = choice.below(hosts.into());
            Host(u16::try_from(number).unwrap_or(0))
        };
        add_log_faults(builder, host);
        let message = |id| self.0.message(id);
        let get = format!("{}\n", self.0.get());
        let count = choice.on("count").between(4, 24);
        for i in 0..count {
            let choice = choice.at(i);
            let at = choice.on("at").between(300 * MS, builder.heal + 300 * MS);
            let number = u8::from(choice.on("who").chance(250));
            let id = RANDOM_IDS + u64::from(host.0) * 10_000 + i * 100;
            let crashes = builder.families.crash && choice.on("crashes").chance(120);
            match choice.on("what").below(100) {
                // Only the lab's servers crash at a certain step.
                _ if crashes && self.0 == Chat::Ordered => {
                    let at = at.min(builder.heal - 200 * MS);
                    builder.say(host, 0, at, message(id));
                    builder.say(host, 0, at + MS, b"crash\n".to_vec());
                }
                _ if crashes => {
                    let a = some_host(choice.on("a"));
                    let b = some_host(choice.on("b"));
                    let line = match choice.on("which").below(5) {
                        0 => "crashAfterP1b\n".to_owned(),
                        1 => "crashAfterP2b\n".to_owned(),
                        2 => format!("crashP1a {a} {b}\n"),
                        3 => format!("crashP2a {a}\n"),
                        _ => format!("crashDecision {a}\n"),
                    };
                    let at = at.min(builder.heal - 200 * MS);
                    builder.say(host, 0, at, line.into_bytes());
                    builder.say(host, 0, at + MS, message(id));
                }
                0..=59 => {
                    builder.say(host, number, at, message(id));
                    if choice.on("again").chance(400) {
                        // The client got no answer and asks again, at the same server or another.
                        let later = at + choice.on("later").between(1, 600 * MS);
                        builder.say(some_host(choice.on("to")), 0, later, message(id));
                    }
                }
                60..=79 => {
                    let lines = choice.on("lines").between(2, 60);
                    let lines = (0..lines).flat_map(|line| message(id + line));
                    builder.say(host, number, at, lines.collect());
                }
                80..=95 => builder.say(host, number, at, get.clone().into_bytes()),
                _ => builder.say(host, number, at, b"msg 1\nget all\nmsg x y\n\n".to_vec()),
            }
        }
    }

    fn add_final_requests(&self, builder: &mut PlanBuilder<'_, Self>, host: Host) {
        let slow = slow::allowance(&builder.plan).as_micros();
        let heal = builder.heal + slow;
        builder.open(host, LAST, heal + 1_500 * MS);
        let id = 2 * RANDOM_IDS + u64::from(host.0);
        builder.say(host, LAST, heal + LAST_MESSAGE, self.0.message(id));
        let get = format!("{}\n", self.0.get());
        builder.say(host, LAST, heal + slow + LAST_GET, get.into_bytes());
    }
}
