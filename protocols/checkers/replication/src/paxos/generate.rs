//! Generates the commands of the clients of a chat on the replicated log.
//!
//! The commands go into a plan.

use super::chat::Chat;
use crate::slow;
use chatroom_core::MASTERS;
use chatroom_machine::{Instant, ListenerId};
use chatroom_sim::generate::{Commands, Draft, END, FaultModel, MS, PlanBuilder, Profile};
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Change, Plan};
use chatroom_sim::random::Choice;

/// The note (a key-value setting) in plans whose servers keep what they store in memory only.
pub(super) const MEMORY: (&str, &str) = ("durability", "memory");
/// The note with the minimum size of the commands between two snapshots, in bytes.
pub(super) const SNAPSHOT_NOTE: &str = "snapshot-bytes";

/// The number of the client, on each host, that connects after all faults have ended.
pub const LAST: u8 = 2;
/// The number of the client, on each host, through which an operator changes the members.
const OPERATOR: u8 = 3;
/// The number of the client, on each host, that triggers the crashes which are still armed.
const TRIGGER: u8 = 4;
/// The time from the end of all faults to the message of client `LAST`, in microseconds. By then
/// sessions are up again and a leader is elected.
const LAST_MESSAGE: u64 = 2_000 * MS;
/// The time from the end of all faults until client `LAST` requests the log, in microseconds.
const LAST_GET: u64 = 4_200 * MS;

/// Random identities of messages are below this number, sequential ones start at it.
const RANDOM_IDS: u64 = 1 << 50;

struct Clients {
    chat: Chat,
    is_ephemeral: bool,
    hosts: u16,
    disk_losses: u8,
}

pub(super) fn generate(chat: Chat, seed: u64, profile: Profile) -> Draft<'static> {
    chatroom_sim::generate::generate(seed, profile, |plan, _, choice| {
        slow::draw(plan, profile, choice);
        let profile = profile.to_string();
        let protocol = chat.name().to_owned();
        plan.notes.insert("protocol".to_owned(), protocol);
        plan.notes.insert("profile".to_owned(), profile);
        draw_durability(plan, choice);
        draw_snapshot_size(plan, choice);
        Clients {
            chat,
            is_ephemeral: plan.notes.contains_key(MEMORY.0),
            hosts: plan.hosts,
            disk_losses: tolerated_disk_losses(plan),
        }
    })
}

/// Makes the servers of one plan in twelve keep what they store in memory only.
pub fn draw_durability(plan: &mut Plan, choice: Choice) {
    if choice.on("memory").chance(83) {
        let (name, value) = MEMORY;
        plan.notes.insert(name.to_owned(), value.to_owned());
    }
}

/// In half of the plans, makes servers take a snapshot after every few commands.
pub(crate) fn draw_snapshot_size(plan: &mut Plan, choice: Choice) {
    let choice = choice.on(SNAPSHOT_NOTE);
    if choice.chance(500) {
        let bytes = choice.on("bytes").between(50, 500);
        plan.notes
            .insert(SNAPSHOT_NOTE.to_owned(), bytes.to_string());
    }
}

/// Returns how many disks a run may lose. A majority must be left to replace them.
pub(crate) fn tolerated_disk_losses(plan: &Plan) -> u8 {
    ((plan.hosts - 1) / 2).min(2) as u8
}

/// Sends an operator's command about the member `id` to any server.
fn operate<C: Commands>(
    builder: &mut PlanBuilder<'_, C>,
    at: u64,
    verb: &str,
    id: u64,
    choice: Choice,
) {
    let to = Host(choice.on("to").below(builder.plan.hosts.into()) as u16);
    builder.open(to, OPERATOR, at - MS);
    builder.say(to, OPERATOR, at, format!("{verb} {id}\n").into_bytes());
}

/// Gives a server that has lost its disk a vote again. The first attempt may fail amid the faults.
pub(crate) fn replace_member<C: Commands>(builder: &mut PlanBuilder<'_, C>, host: Host, back: u64) {
    let choice = builder.choice.on("replacement").at(back);
    let soon = back + choice.on("after").between(50 * MS, 1_500 * MS);
    for at in [soon.min(builder.heal), builder.heal + 1_000 * MS] {
        operate(builder, at, "replace", host.0.into(), choice);
    }
}

/// In a third of the plans with crashes, lets operators remove or replace `host`, and add it again.
pub(crate) fn change_members<C: Commands>(builder: &mut PlanBuilder<'_, C>, host: Host) {
    let choice = builder.choice.on("operators");
    if !builder.families.crash || !choice.chance(330) {
        return;
    }
    let choice = choice.at(host.0.into());
    for choice in (0..choice.on("count").below(5)).map(|index| choice.at(index)) {
        let verb = if choice.chance(800) {
            "remove"
        } else {
            "replace"
        };
        let at = builder.moment(choice.on("at"));
        operate(builder, at, verb, host.0.into(), choice);
        let back = at + choice.on("back").between(10 * MS, 1_000 * MS);
        operate(
            builder,
            back.min(builder.heal),
            "add",
            host.0.into(),
            choice.on("add"),
        );
    }
}

impl Clients {
    /// Sends a message that triggers the crashes which are still armed, so that the final requests do
    /// not. Restarts `host` afterwards if the heal has, and returns from when on it can recover.
    fn spend_crash_points(
        &self,
        builder: &mut PlanBuilder<'_, Self>,
        host: Host,
        heal: u64,
    ) -> u64 {
        let slow = slow::allowance(&builder.plan).as_micros();
        let id = 3 * RANDOM_IDS + u64::from(host.0);
        builder.open(host, TRIGGER, heal + 500 * MS);
        builder.say(host, TRIGGER, heal + 600 * MS, self.chat.message(id));
        let back = heal + slow + 2_500 * MS;
        let mut later = builder.plan.events.iter();
        if later.any(|event| {
            event.at.as_micros() >= builder.heal && event.change == Change::Start(host)
        }) {
            builder.push(back, Change::Start(host));
        }
        back
    }
}

impl Commands for Clients {
    const NAME: &'static str = "paxos";
    const LISTENER: ListenerId = MASTERS;

    fn faults(&self) -> FaultModel {
        FaultModel {
            has_volumes: true,
            notices_old_disks: true,
            damaged_files: true,
            lost_disks: self.disk_losses,
            // Without disks, the log would be lost with a majority, and nothing could be checked
            // after that.
            most_down: self.is_ephemeral.then_some((self.hosts - 1) / 2),
            ..FaultModel::default()
        }
    }

    fn burst(&self, _: u8, choice: Choice, count: u64) -> Vec<u8> {
        let id = |i| choice.at(i).bits() % RANDOM_IDS;
        (0..count).flat_map(|i| self.chat.message(id(i))).collect()
    }

    fn small_request(&self, is_read: bool, choice: Choice) -> Vec<u8> {
        if is_read {
            format!("{}\n", self.chat.get()).into_bytes()
        } else {
            self.burst(0, choice, 1)
        }
    }

    fn add_replacement(&self, builder: &mut PlanBuilder<'_, Self>, host: Host, at: u64) {
        replace_member(builder, host, at);
    }

    fn crash(&self) -> Option<&'static [u8]> {
        Some(b"crash\n")
    }

    fn greeting(&self, number: u8) -> Option<&'static [u8]> {
        (self.chat == Chat::Ordered && number == 1).then_some(b"watch\n")
    }

    fn add_requests(&self, builder: &mut PlanBuilder<'_, Self>, host: Host) {
        let choice = builder.choice.on("clients").at(host.0.into());
        builder.open(host, 1, choice.on("second").between(100 * MS, builder.heal));
        let hosts = builder.plan.hosts;
        let some_host = |choice: Choice| {
            let number = choice.below(hosts.into());
            Host(u16::try_from(number).unwrap_or(0))
        };
        change_members(builder, host);
        let message = |id| self.chat.message(id);
        let get = format!("{}\n", self.chat.get());
        let count = choice.on("count").between(4, 24);
        for i in 0..count {
            let choice = choice.at(i);
            let at = choice.on("at").between(300 * MS, builder.heal + 300 * MS);
            let number = u8::from(choice.on("who").chance(250));
            let id = RANDOM_IDS + u64::from(host.0) * 10_000 + i * 100;
            let crashes = builder.families.crash && choice.on("crashes").chance(120);
            match choice.on("what").below(100) {
                // Only the lab's servers crash at a certain step.
                _ if crashes && self.chat == Chat::Ordered => {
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
        let mut heal = builder.heal + slow;
        if builder.families.crash && self.chat == Chat::Room {
            heal = self.spend_crash_points(builder, host, heal) + slow;
            let end = Instant::from_micros(heal + slow + END);
            builder.plan.phases.end = builder.plan.phases.end.max(end);
        }
        builder.open(host, LAST, heal + 1_500 * MS);
        let id = 2 * RANDOM_IDS + u64::from(host.0);
        builder.say(host, LAST, heal + LAST_MESSAGE, self.chat.message(id));
        let get = format!("{}\n", self.chat.get());
        builder.say(host, LAST, heal + slow + LAST_GET, get.into_bytes());
    }
}
