//! Generates the commands of a replicated key-value store's clients.
//!
//! The commands go into a plan. Each host has numbered clients.

use super::pipelines::PREFIX;
use crate::paxos::{
    LAST, change_members, draw_durability, draw_snapshot_size, replace_member,
    tolerated_disk_losses,
};
use crate::slow;
use chatroom_core::MASTERS;
use chatroom_machine::ListenerId;
use chatroom_sim::generate::{Commands, Draft, FaultModel, MS, PlanBuilder, Profile, WARM_UP};
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Change, DiskFault};
use chatroom_sim::random::Choice;

/// The time from the end of all faults to the last write and reads on each server, in microseconds.
const LAST_COMMANDS: u64 = 2_000 * MS;
const KEYS: u64 = 6;
/// The steady clients have enough keys of their own that each history is short enough to check.
const STEADY_KEYS: u64 = 8;
/// A session's sequence number advances once in this many microseconds.
const NUMBERED: u64 = 50 * MS;
/// The number of the client that begins to restore a backup. `UPLOADER` sends the backup's
/// contents, repeatedly in case they were lost.
const RESTORER: u8 = 4;
const UPLOADER: u8 = 6;
/// The number of the client, on each host, that gets new session and lease ids after all servers
/// lost their state. Client 0 keeps using the old ids.
const NEWCOMER: u8 = 5;
/// The number of the client, on each host, that subscribes to changes.
const SUBSCRIBER: u8 = 7;

struct Clients {
    profile: Profile,
    greeting: Option<&'static [u8]>,
    disk_losses: u8,
}

/// Returns the draft of a seed's plan.
#[must_use]
pub fn generate(seed: u64, profile: Profile) -> Draft<'static> {
    generate_with_greeting(seed, profile, None)
}

/// Like [`generate`], but every client begins with `greeting`.
pub(crate) fn generate_with_greeting(
    seed: u64,
    profile: Profile,
    greeting: Option<&'static [u8]>,
) -> Draft<'static> {
    chatroom_sim::generate::generate(seed, profile, |plan, _, choice| {
        slow::draw(plan, profile, choice);
        plan.notes.insert("protocol".to_owned(), "kv".to_owned());
        plan.notes.insert("profile".to_owned(), profile.to_string());
        let recalled = "session lease revision changes restore stat";
        plan.notes.insert("recall".to_owned(), recalled.to_owned());
        draw_durability(plan, choice);
        draw_snapshot_size(plan, choice);
        Clients {
            profile,
            greeting,
            disk_losses: tolerated_disk_losses(plan),
        }
    })
}

/// Returns the command with the sequence number `number` in the session of a host's client. Equal
/// arguments give the same command, as a retry requires. Applying it twice would change what
/// clients see.
fn numbered(host: u64, client: u8, number: u64) -> Vec<u8> {
    let key = (host + number) % KEYS;
    let value = format!("s{host}.{client}.{number}");
    let command = match number % 3 {
        0 => format!("put k{key} {value}"),
        1 => format!("cas k{key} - {value}"),
        _ => format!("delete k{key}"),
    };
    format!("@{{session {host}/{client}}} {number} {command}\n").into_bytes()
}

/// Lets a client of `host` open a session, and send and retry commands in the sessions of any
/// hosts.
fn add_sessions(builder: &mut PlanBuilder<'_, Clients>, host: Host) {
    let choice = builder.choice.on("sessions").at(host.0.into());
    let opened = choice.on("open").between(150 * MS, 400 * MS);
    builder.say(host, 0, opened, b"session\n".to_vec());
    let hosts = u64::from(builder.plan.hosts);
    for i in 0..choice.on("count").below(12) {
        let choice = choice.at(i);
        let at = choice.on("at").between(400 * MS, builder.heal);
        let line = numbered(choice.on("session").below(hosts), 0, 1 + at / NUMBERED);
        builder.say(host, 0, at, line.clone());
        // The client got no answer and repeats the command, at the same server or another.
        for again in 0..choice.on("again").below(3) {
            let choice = choice.on("again").at(again);
            let to = u16::try_from(choice.on("to").below(hosts)).unwrap_or(0);
            let later = at + choice.on("later").between(1, 800 * MS);
            builder.say(Host(to), 0, later, line.clone());
        }
    }
}

/// Lets clients watch, write pairs of keys at once, and attach keys to leases: `h7` to the lease
/// with id 7, and so on.
fn add_changes(builder: &mut PlanBuilder<'_, Clients>, host: Host) {
    let choice = builder.choice.on("changes").at(host.0.into());
    let first = choice.on("first").between(150 * MS, 400 * MS);
    builder.say(host, 0, first, b"revision\nlease 600\n".to_vec());
    for i in 0..choice.on("count").between(4, 24) {
        let choice = choice.at(i);
        let owner = choice.on("lease").below(builder.plan.hosts.into());
        let lease = format!("{{lease {owner}/0}}");
        let (line, until) = match choice.on("what").below(10) {
            0..=1 => (format!("hold {lease} h{lease} held\n"), 900 * MS),
            2..=4 => (format!("renew {lease}\n"), 2_000 * MS),
            5..=6 => (
                format!("txn put x {0}.{i} put y {0}.{i}\n", host.0),
                u64::MAX,
            ),
            7 => (format!("watch {{changes {owner}/0}}\n"), u64::MAX),
            _ => (format!("watch {{revision {owner}/0}}\n"), u64::MAX),
        };
        let at = choice
            .on("at")
            .between(first, until.min(builder.heal).max(first));
        builder.say(host, 0, at, line.into_bytes());
    }
}

/// Lets a client subscribe, now and then on a new connection, from where the subscriber of any host
/// has got to. Sometimes it ends its subscription with another request.
fn add_subscriber(builder: &mut PlanBuilder<'_, Clients>, host: Host) {
    let choice = builder.choice.on("subscriber").at(host.0.into());
    let mut after = format!("{{revision {host}/0}}");
    let mut at = choice.on("first").between(400 * MS, 800 * MS);
    for i in 0.. {
        let choice = choice.at(i);
        let millis = choice.on("wait").between(100, 800);
        let line = format!("wait {millis} subscribe {after}\n");
        builder.open(host, SUBSCRIBER, at - 20 * MS);
        builder.say(host, SUBSCRIBER, at, line.into_bytes());
        at += choice.on("lasts").between(100 * MS, 2_000 * MS);
        if at > builder.heal {
            return;
        }
        if choice.on("ends").chance(300) {
            builder.say(host, SUBSCRIBER, at - 50 * MS, b"revision\n".to_vec());
        }
        let other = choice.on("other").below(builder.plan.hosts.into());
        after = format!("{{changes {other}/{SUBSCRIBER}}}");
    }
}

/// Lets clients race for the key `fence` with the revisions that they have read, and probes a key
/// with a time to live around its expiry.
fn add_fencing(builder: &mut PlanBuilder<'_, Clients>, host: Host) {
    let choice = builder.choice.on("fencing").at(host.0.into());
    for i in 0..choice.on("count").between(4, 12) {
        let choice = choice.at(i);
        let at = choice.on("at").between(300 * MS, builder.heal);
        builder.say(host, 0, at, b"stat fence\n".to_vec());
        let condition = if choice.on("blind").chance(300) {
            String::new()
        } else {
            format!("rev fence {{stat {host}/0}} ")
        };
        let line = format!("commit {condition}put fence {host}.{i}\n");
        builder.say(
            host,
            0,
            at + choice.on("later").between(MS, 300 * MS),
            line.into_bytes(),
        );
    }
    let written = builder.moment(choice.on("ttl"));
    builder.open(host, 1, written - 20 * MS);
    builder.say(
        host,
        1,
        written,
        format!("ttl 400 ttl{host} v\n").into_bytes(),
    );
    for at in [
        written + 350 * MS,
        written + 700 * MS,
        builder.heal + LAST_COMMANDS + 1_000 * MS,
    ] {
        builder.say(host, 1, at, format!("stat ttl{host}\n").into_bytes());
    }
}

/// Again and again, writes a key at one server and reads it at all of them soon afterwards. Unlike the
/// steady clients, these readers do not slow down while their server is paused.
fn add_reads_after_writes(builder: &mut PlanBuilder<'_, Clients>, host: Host) {
    const PERIOD: u64 = 200 * MS;
    for round in WARM_UP / PERIOD..builder.heal / PERIOD {
        let choice = builder.choice.on("reads after writes").at(round);
        let at = round * PERIOD;
        let key = round / 8;
        if choice.below(builder.plan.hosts.into()) == u64::from(host.0) {
            builder.say(host, 0, at, format!("put r{key} {round}\n").into_bytes());
        }
        builder.say(
            host,
            1,
            at + PERIOD / 2,
            format!("get r{key}\n").into_bytes(),
        );
    }
}

/// Takes a lease amid the faults, and probes it at all servers around its expiry.
fn add_lease(builder: &mut PlanBuilder<'_, Clients>, host: Host) {
    let choice = builder.choice.on("lease").at(host.0.into());
    let asked = builder.moment(choice.on("at"));
    let millis = choice.on("ms").between(100, 2_000);
    builder.open(host, 1, asked - 20 * MS);
    builder.say(host, 1, asked, format!("lease {millis}\n").into_bytes());
    for i in 0..8 {
        let choice = choice.at(i);
        let to = u16::try_from(choice.on("to").below(builder.plan.hosts.into())).unwrap_or(0);
        let at = asked + choice.on("after").between(millis / 2, 2 * millis) * MS;
        let line = if choice.on("renews").chance(200) {
            format!("renew {{lease {host}/1}}\n").into_bytes()
        } else {
            probe(host, 1)
        };
        builder.say(Host(to), 0, at.min(builder.heal), line);
    }
}

/// Adds pipelines that mix writes and reads, mostly of a key that no other request uses.
fn add_pipelines(builder: &mut PlanBuilder<'_, Clients>, host: Host) {
    let choice = builder.choice.on("pipelines").at(host.0.into());
    for index in 0..choice.on("count").between(1, 4) {
        let choice = choice.at(index);
        let key = format!("{PREFIX}{host}.{index}");
        let line = |number| match choice.at(number).below(5) {
            0 | 1 => format!("put {key} {number}\n"),
            2 | 3 => format!("get {key}\n"),
            _ => format!("get s{}\n", choice.at(number).on("key").below(STEADY_KEYS)),
        };
        let lines: String = (0..choice.on("length").between(3, 12)).map(line).collect();
        let at = builder.moment(choice.on("at"));
        builder.say(host, 0, at, lines.into_bytes());
    }
}

/// Returns a command that shows whether a client's lease exists, without renewing it.
fn probe(host: Host, client: u8) -> Vec<u8> {
    let lease = format!("{{lease {host}/{client}}}");
    format!("hold {lease} h{lease} held\n").into_bytes()
}

/// Makes all servers lose their state at once, up to twice. In half of these plans an operator
/// restores the same backup each time. Clients go on with the ids that they have, beside others
/// that get new ones.
fn add_total_losses(builder: &mut PlanBuilder<'_, Clients>, host: Host) {
    let choice = builder.choice.on("total losses");
    let restores = choice.on("restores").chance(500);
    let mut lost = choice.on("at").between(700 * MS, 1_500 * MS);
    for _ in 0..2 {
        let back = lost + if restores { 800 * MS } else { 300 * MS };
        let used = back + 300 * MS;
        if used > builder.heal {
            return;
        }
        builder.push(lost, Change::Disk(host, DiskFault::Lose));
        builder.push(
            lost + choice.at(host.0.into()).between(1, 50 * MS),
            Change::Start(host),
        );
        if restores && host.0 == 0 {
            let step = format!("restore {{restore {host}/{RESTORER}}}");
            let steps = format!("{step} pairs put saved 1\n{step} end 1 {}\n", 1_u64 << 52);
            builder.open(host, RESTORER, lost + 60 * MS);
            builder.say(host, RESTORER, lost + 70 * MS, b"restore\n".to_vec());
            for at in [back - 100 * MS, used, builder.heal + 1_000 * MS] {
                builder.open(host, UPLOADER, at - MS);
                builder.say(host, UPLOADER, at, steps.clone().into_bytes());
            }
        }
        for client in [0, NEWCOMER] {
            builder.open(host, client, back - MS);
            builder.say(
                host,
                client,
                used,
                numbered(host.0.into(), client, 1 + used / NUMBERED),
            );
            builder.say(host, client, used, probe(host, client));
            let watch = format!("watch {{revision {host}/{client}}}\n");
            builder.say(host, client, used, watch.into_bytes());
        }
        builder.say(
            host,
            NEWCOMER,
            back,
            b"session\nrevision\nlease 600\n".to_vec(),
        );
        lost = used + choice.on("again").between(100 * MS, 2_000 * MS);
    }
}

impl Commands for Clients {
    const NAME: &'static str = "kv";
    const LISTENER: ListenerId = MASTERS;

    fn faults(&self) -> FaultModel {
        FaultModel {
            has_volumes: true,
            notices_old_disks: true,
            damaged_files: true,
            lost_disks: self.disk_losses,
            ..FaultModel::default()
        }
    }

    /// Client 0 writes and client 1 reads, so that a write that is stuck at a deposed leader does not
    /// hold back the reads there.
    fn burst(&self, number: u8, choice: Choice, count: u64) -> Vec<u8> {
        let line = |choice: Choice| {
            let key = choice.on("key").below(STEADY_KEYS);
            match number {
                0 => format!("put s{key} {}\n", choice.on("value").below(1 << 24)),
                _ => format!("get s{key}\n"),
            }
        };
        (0..count)
            .flat_map(|i| line(choice.at(i)).into_bytes())
            .collect()
    }

    /// The final requests read this key, and write another.
    fn small_request(&self, is_read: bool, choice: Choice) -> Vec<u8> {
        let value = choice.on("value").below(1 << 24);
        match choice.on("what").below(4) {
            _ if is_read => "get k1\n".to_owned(),
            0 => format!("cas k1 - {value}\n"),
            _ => format!("put k1 {value}\n"),
        }
        .into_bytes()
    }

    fn steady_clients(&self) -> u8 {
        2
    }

    fn greeting(&self, _: u8) -> Option<&'static [u8]> {
        self.greeting
    }

    fn add_replacement(&self, builder: &mut PlanBuilder<'_, Self>, host: Host, at: u64) {
        replace_member(builder, host, at);
    }

    fn crash(&self) -> Option<&'static [u8]> {
        Some(b"crash\n")
    }

    fn add_requests(&self, builder: &mut PlanBuilder<'_, Self>, host: Host) {
        let choice = builder.choice.on("clients").at(host.0.into());
        change_members(builder, host);
        add_sessions(builder, host);
        // A new group waits for all its servers, so amid other crashes it seldom gets far.
        let may_lose = builder.families.crash || self.profile == Profile::Swarm;
        let loses_all = may_lose && builder.choice.on("loses all").chance(200);
        if loses_all {
            add_total_losses(builder, host);
        }
        if loses_all || builder.choice.on("changes").chance(300) {
            add_changes(builder, host);
            add_lease(builder, host);
            add_subscriber(builder, host);
        }
        if builder.choice.on("fences").chance(300) {
            add_fencing(builder, host);
        }
        if builder.choice.on("mixes").chance(400) {
            add_pipelines(builder, host);
        }
        if builder.families.pause && builder.choice.on("reads after writes").chance(600) {
            return add_reads_after_writes(builder, host);
        }
        let hosts = u64::from(builder.plan.hosts);
        for i in 0..choice.on("count").between(8, 40) {
            let choice = choice.at(i);
            let at = choice.on("at").between(300 * MS, builder.heal + 300 * MS);
            let number = u8::from(choice.on("who").chance(400));
            // Some requests have several commands, which take effect in order.
            let count = if choice.on("more").chance(250) { 3 } else { 1 };
            let lines = (0..count).map(|line| {
                let choice = choice.at(line);
                let key = choice.on("key").below(KEYS);
                let mut value = format!("{}.{i}.{line}", host.0);
                if choice.on("bytes").chance(250) {
                    // Long enough to be in the log as bytes.
                    value += "%00%0a%ff.and.some.letters";
                }
                match choice.on("what").below(100) {
                    0..=34 => format!("get k{key}\n"),
                    35..=64 => format!("put k{key} {value}\n"),
                    65..=79 => format!("cas k{key} - {value}\n"),
                    80..=93 => {
                        // A value that some client may have written.
                        let of = choice.on("of").below(hosts);
                        let old = choice.on("old").below(i + 1);
                        format!("cas k{key} {of}.{old}.0 {value}\n")
                    }
                    _ => format!("delete k{key}\n"),
                }
            });
            builder.say(host, number, at, lines.collect::<String>().into_bytes());
        }
    }

    fn add_final_requests(&self, builder: &mut PlanBuilder<'_, Self>, host: Host) {
        let heal = builder.heal + slow::allowance(&builder.plan).as_micros();
        builder.open(host, LAST, heal + 1_500 * MS);
        let lines: String = (0..KEYS).map(|key| format!("get k{key}\n")).collect();
        let lines = format!("put k0 last{}\nlease 300\n{lines}", host.0);
        builder.say(host, LAST, heal + LAST_COMMANDS, lines.into_bytes());
        let expired =
            heal + LAST_COMMANDS + 1_200 * MS + slow::allowance(&builder.plan).as_micros();
        for client in [0, 1, LAST] {
            builder.say(host, LAST, expired, probe(host, client));
        }
    }
}
