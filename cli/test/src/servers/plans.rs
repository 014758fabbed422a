//! Generates the plans with which the servers are checked. All have faults and random calls. Each
//! of four costly themes is added to a few: a partial partition, a small quota, the feed, and a
//! move to a new grid. Most also have some [features](super::features).
//!
//! These shares of the plans have each situation:
//!
//! - 50%: One or both types declare that they do no I/O, and may take that back. Bursts of calls
//!   fill single mailboxes. Workers run batches and early tasks, stop or crash in the middle of a
//!   batch, and are overtaken during an early run. An operator purges calls of a running batch.
//! - 7% in `chaos` and `swarm`: Some or all links of one server are cut after the other faults,
//!   mostly for good. Clients stay with a server until it answers.
//! - 16%: The quota is small. Ordinary calls, a timer that publishes events, or a backlog of a
//!   type's sends to itself fill a shard.
//! - 5%: A single call sends about twice the quota, to its own entity or to all of its type.
//!   Links buffer at least 8 KiB.
//! - 20%: An operator adds, removes, backs up or restores a third type, the *feed*, which has a
//!   slow subscriber. A periodic timer sends to it, even before it exists, and one server may not
//!   hear of it. No call may fail for lack of the type, each callback gets one result, and no call
//!   that has run gets `not-found` while the type exists.
//! - 5%: While calls are under way, an operator takes a backup and restores it into a new grid. All
//!   properties hold across that. These plans publish no events, whose numbers would jump.
//! - 7%: The disks have a capacity, and the run ends with a rewrite of files while they are
//!   [nearly full](crate::tight_disks).
//! - 0.5%: Nothing happens but a [burst](crate::burst) of large calls or results on slow disks.

use super::exerciser;
use super::features::add_features;
use crate::directive::Directive;
use crate::feed;
use crate::generate::{add, add_workload, any_host, dense_faults};
use crate::grid::{
    BACKLOG, BURST, FREE_SPACE, HAS_FEED, HIGH_WATER, HISTORY, LARGE_RESULTS, QUOTA, SCRUBS,
    SHARDS, TIMEOUT,
};
use crate::tight_disks::MIN_FREE;
use crate::{MS, SECOND};
use chatroom_machine::{Duration, Instant};
use chatroom_sim::generate::Profile;
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Change, Direction, DiskFault, Plan};
use chatroom_sim::random::Choice;

pub(super) fn generate(seed: u64, profile: Profile) -> Plan {
    let choice = Choice::seed(seed).on("entities");
    if choice.on(BACKLOG.name).chance(20) {
        return backlog(seed, choice.on(BACKLOG.name));
    }
    if choice.on(BURST.name).chance(5) {
        return burst(seed, choice.on(BURST.name));
    }
    let mut plan = dense_faults(seed, profile);
    plan.notes.insert("protocol".into(), "entities".into());
    plan.notes.insert("profile".into(), profile.to_string());
    for (note, chance, low, high) in [(HIGH_WATER, 600, 1_000, 4_000), (HISTORY, 200, 100, 400)] {
        let choice = choice.on(note.name);
        if choice.chance(chance) {
            note.set(&mut plan, choice.on("bytes").between(low, high));
        }
    }
    if choice.on(SCRUBS.name).chance(500) {
        SCRUBS.set(&mut plan, 1);
    }
    let has_cuts = matches!(profile, Profile::Chaos | Profile::Swarm);
    let has_partition = has_cuts && choice.on("partition").chance(70);
    let has_feed = choice.on("feed").chance(200);
    if has_partition || has_feed {
        // Either leaves some shard without a replica to spare.
        plan.events
            .retain(|event| !matches!(event.change, Change::Disk(_, DiskFault::Lose)));
    }
    // The feed needs all servers but the last.
    let victim = if has_feed {
        Host(plan.hosts - 1)
    } else {
        any_host(&plan, choice)
    };
    let heal = plan.phases.heal;
    if has_partition {
        let end = add_partition(&mut plan, victim, choice.on("partition"));
        // What follows is spread over the time until `heal`, so this makes it meet the partition.
        plan.phases.heal = end;
    }
    if has_feed {
        add_feed(&mut plan, choice.on("feed"));
        if has_cuts && choice.on("stale").chance(400) {
            for link in links(&plan, victim) {
                plan.push(plan.phases.warm_up, Change::Cut(link));
            }
        }
    }
    if choice.on(QUOTA.name).chance(160) {
        add_quota(&mut plan, choice.on(QUOTA.name));
    } else if !has_partition && !has_feed && choice.on("relocation").chance(80) {
        add_relocation(&mut plan, choice.on("relocation"));
    } else if choice.on("fan-out").chance(60) {
        add_fan_out(&mut plan, choice.on("fan-out"));
    }
    let mut calls = exerciser::workload(choice, if has_partition { 8 } else { 2 });
    add_features(&mut plan, &mut calls, choice.on("features"));
    let has_quota = plan.notes.contains_key(QUOTA.name);
    if !has_partition && !has_quota && choice.on(FREE_SPACE.name).chance(100) {
        add_tight_disks(&mut plan, choice.on(FREE_SPACE.name));
    }
    let kinds = exerciser::kinds(&plan).expect("its notes are valid");
    add_workload(
        &mut plan,
        &kinds,
        calls.into_iter().map(Directive::Call).collect(),
    );
    plan.phases.heal = heal;
    plan
}

/// Returns a plan that only starts one server or three.
fn without_faults(seed: u64, choice: Choice) -> Plan {
    let hosts = if choice.on("alone").chance(500) { 1 } else { 3 };
    let mut plan = Plan::new(seed, hosts, Instant::from_micros(600 * SECOND));
    plan.notes.insert("protocol".into(), "entities".into());
    (plan.phases.warm_up, plan.phases.trouble, plan.phases.heal) = Default::default();
    for host in (0..hosts).map(Host) {
        plan.push(Instant::ZERO, Change::Start(host));
    }
    plan
}

/// Returns a plan that has only the check of a burst.
fn burst(seed: u64, choice: Choice) -> Plan {
    let mut plan = without_faults(seed, choice);
    SHARDS.set(&mut plan, choice.on("shards").between(48, 64));
    BURST.set(&mut plan, choice.on("size").between(200_000, 250_000));
    LARGE_RESULTS.set(&mut plan, choice.on("results").below(2));
    plan
}

/// Returns a plan that has only the check of a backlog.
fn backlog(seed: u64, choice: Choice) -> Plan {
    let mut plan = without_faults(seed, choice);
    if choice.on("large").chance(200) {
        BACKLOG.set(&mut plan, choice.on("size").between(20_000, 50_000));
    } else {
        BACKLOG.set(&mut plan, 500);
        QUOTA.set(&mut plan, choice.on("quota").between(20_000, 30_000));
    }
    plan
}

fn links(plan: &Plan, from: Host) -> Vec<Direction> {
    let others = (0..plan.hosts).map(Host).filter(|to| *to != from);
    let both = true;
    others.map(|to| Direction { from, to, both }).collect()
}

/// Cuts some links of `victim` after all other faults, and mostly for good. Returns until when
/// clients should begin calls.
fn add_partition(plan: &mut Plan, victim: Host, choice: Choice) -> Instant {
    // Like the libraries, these clients stay with a server that answers them.
    TIMEOUT.set(plan, 3_600_000);
    let begin = plan.phases.heal + Duration::from_millis(choice.on("begin").between(500, 1_500));
    let length = |choice: Choice| Duration::from_millis(choice.between(2_000, 9_000));
    let mut links = links(plan, victim);
    choice.shuffle(&mut links);
    if choice.on("one").chance(600) {
        links.truncate(1);
    } else if choice.on("all").chance(500) {
        links.pop();
    }
    for mut link in links {
        link.both = choice.on("both").chance(800);
        plan.push(begin, Change::Cut(link));
        if choice.on("mends").chance(200) {
            plan.push(begin + length(choice.on("mend")), Change::Mend(link));
        }
    }
    if choice.on("late").chance(150) {
        // A run ends when it is at rest, so only such a call makes it outlast every timeout.
        let call = Directive::Call(exerciser::call("step", 2, choice.on("late")).into());
        call.add_to(plan, begin.as_micros() + 40 * SECOND, victim);
    }
    begin + length(choice.on("calls"))
}

/// Leaves room for a second copy of the data in about half of the plans.
fn add_tight_disks(plan: &mut Plan, choice: Choice) {
    FREE_SPACE.set(plan, choice.on("bytes").between(MIN_FREE, 1_500_000));
    // A checkpoint of the ballast then has dozens of chunks, and reaches all replicas quickly.
    HIGH_WATER.set(plan, 16_000);
    plan.net.buffer = plan.net.buffer.max(64 << 10);
    plan.net.read = plan.net.read.max(16 << 10);
    plan.net.split = 0;
    plan.net.short_write = 0;
}

/// Moves the entities to a new grid, while some calls and what they have caused are under way.
fn add_relocation(plan: &mut Plan, choice: Choice) {
    let at = plan.phases.heal.as_micros() + SECOND;
    for choice in (0..3).map(|index| choice.at(index)) {
        let call = Directive::Call(exerciser::call("step", 2, choice).into());
        call.add_to(plan, at - choice.below(200) * MS, any_host(plan, choice));
    }
    Directive::Relocate.add_to(plan, at, Host(0));
}

/// Sets a quota that ordinary calls, a periodic publisher, or a backlog of sends will reach.
fn add_quota(plan: &mut Plan, choice: Choice) {
    let (quota, filler) = match choice.on("filler").below(4) {
        0 => (3_000..6_000, Some(("sense", 12))),
        1 => (14_000..16_000, Some(("flood", 8))),
        _ => (300..2_000, None),
    };
    QUOTA.set(plan, choice.on("bytes").between(quota.start, quota.end));
    if let Some((handler, rounds)) = filler {
        let call = exerciser::call(handler, rounds, choice);
        add(plan, choice, &Directive::Call(call.into()));
        if handler == "flood" {
            // The backlog also fills the outboxes, whose limit is a multiple of this.
            HIGH_WATER.set(plan, choice.on("high-water").between(200, 300));
        }
    }
    for (index, handler) in (0..).zip(["read", "read", "delete"]) {
        let call = exerciser::call(handler, 0, choice.at(index));
        add(plan, choice.at(index), &Directive::Call(call.into()));
    }
}

/// Sets a quota that the sends of a single call exceed. Unless other data brings the shard to three
/// times the quota, where it may need an operator, the backlog must drain by itself.
fn add_fan_out(plan: &mut Plan, choice: Choice) {
    let quota = choice.on("bytes").between(20_000, 24_000);
    QUOTA.set(plan, quota);
    // A link carries one buffer per round trip. With a smaller one, the call's result and its
    // retransmissions can hold up all other calls for so long that it looks like a stall.
    plan.net.buffer = plan.net.buffer.max(8 << 10);
    let bytes = choice.on("backlog").between(quota * 7 / 4, quota * 12 / 5);
    let call = exerciser::call("fan-out", bytes / exerciser::PADDING as u64, choice);
    add(plan, choice, &Directive::Call(call.into()));
}

/// Adds a part of the feed's life, during which another entity may send to it.
fn add_feed(plan: &mut Plan, choice: Choice) {
    HAS_FEED.set(plan, 1);
    let flip = |name| choice.on(name).chance(500);
    let notes = |name| {
        let choice = choice.on(name);
        (0..choice.between(1, 3)).map(move |index| {
            let arguments = exerciser::arguments(choice.at(index), 0);
            Directive::Call(feed::call("note", &arguments).into())
        })
    };
    let mut script = Vec::new();
    script.extend(flip("adds").then_some(Directive::Add));
    if choice.on("subscribes").chance(700) {
        script.push(Directive::Subscribe(choice.on("pause").below(2_000) * MS));
    }
    script.extend(notes("first"));
    if flip("removes") {
        script.extend(flip("restores").then_some(Directive::Backup));
        script.extend(notes("lost"));
        script.push(Directive::Remove);
        if flip("restores") || flip("returns") {
            script.push(Directive::Add);
            script.extend(flip("restores").then_some(Directive::Restore));
            script.extend(notes("new").chain(notes("newer")));
        }
    }
    let mut at = choice.on("begin").between(1_000, 2_000) * MS;
    if flip("polls") {
        let call = Directive::Call(exerciser::call("poll", 6, choice).into());
        call.add_to(plan, at - SECOND / 2, any_host(plan, choice));
    }
    for (index, directive) in (0..).zip(script) {
        directive.add_to(plan, at, any_host(plan, choice.at(index)));
        at += choice.at(index).below(400) * MS;
    }
    if flip("forgets") {
        HISTORY.set(plan, choice.on("history").between(100, 400));
    }
}
