//! Generates plans from a seed and a profile. A plan has a warm-up, a period of faults, the heal,
//! and a quiet period in which the servers must recover.
//!
//! Every protocol gets its faults from this generator. The protocol's [`Commands`] supply the
//! workload and its [`FaultModel`]. The seed chooses one of six schedules:
//!
//! - *Scattered*: independent faults of all kinds overlap for a few seconds.
//! - *Storm*: crashes, pauses and partitions come in rounds, with time for progress between them.
//! - *Majority*: only a bare majority is connected, and its members are exchanged.
//! - *Interruptions*: whoever sends one kind of message leaves such a majority, with a backlog.
//! - *Rollback*: one disk is restored from an old image, if [`FaultModel::notices_old_disks`].
//! - *Small*: a few conflicting requests meet faults between single messages. The seed tries
//!   [several such runs](Shares::small_work), and keeps the first that fails.
//!
//! The generator returns a [`Draft`]. A [subject](crate::subject) completes all but scattered drafts
//! in a *trial run*, in which clients send a steady stream of requests. The trial run also injects
//! faults that coincide with state changes such as elections, and may make the links lossy. These
//! requests and faults are then added to the plan as ordinary changes.

mod aim;
mod data_loss;
mod draft;
mod early;
mod exchanges;
mod fault_model;
mod faults;
mod interruptions;
mod kinds;
mod lossy;
mod majority;
mod messages;
mod nemesis;
mod profile;
mod race;
mod rounds;
mod scattered;
mod schedule;
mod small;
mod steps;
mod stretch;
mod traffic;
pub(crate) mod trial;

pub use draft::Draft;
pub use fault_model::FaultModel;
pub use faults::add_fault;
pub use profile::{Families, Profile};
pub use schedule::Shares;

use crate::names::{Client, Host};
use crate::plan::{
    Change, DiskFamilies, HEAL_NET_NOTE, MOST_DOWN_NOTE, Plan, SPLIT_BATCHES_NOTE, add_disk_faults,
    add_old_disk,
};
use crate::random::Choice;
use chatroom_machine::{Duration, Instant, ListenerId};
use draft::{Finish, Tactic, Trial};
use schedule::Schedule;

/// A millisecond in microseconds, the unit of a [`PlanBuilder`]'s times.
pub const MS: u64 = 1000;
/// When the warm-up ends, in microseconds. The servers start during the warm-up, and all but the
/// [early faults](FaultModel::early_faults) begin after it.
pub const WARM_UP: u64 = 1_000 * MS;
/// The longest time between the heal and the start of a host that is still dead.
const REVIVAL: u64 = 200 * MS;
/// How long a run continues after all faults have ended, in microseconds. This is the deadline for
/// liveness properties.
pub const END: u64 = 4_500 * MS;
/// The default of [`FaultModel::recovery_time`], for which the lengths of faults are chosen. It is
/// enough to replace broken links at the default timeouts, and to elect a leader after many split votes.
const RECOVERY_TIME: Duration = Duration::from_millis(4_000);

/// A protocol's workload, and the failures that it claims to tolerate.
///
/// Except in small runs, client 0 of a host connects whenever the host starts before the heal. From
/// the heal onwards, the client connects only after restarts in the `crash` and `stop` fault
/// [`Families`], and not when the heal revives the host.
pub trait Commands {
    /// A label mixed into the seed, so that each workload gets different plans for the same seed.
    const NAME: &'static str;
    /// The listener that clients connect to.
    const LISTENER: ListenerId;
    /// How a sweep divides its work between the schedules.
    const SHARES: Shares = Shares::BROAD;

    /// Returns the faults that the protocol claims to tolerate.
    fn faults(&self) -> FaultModel {
        FaultModel::default()
    }

    /// Returns `count` valid requests for client `number`, each ending in a newline. The generator
    /// sends some requests just before a crash. To keep the servers busy, it also sends up to 600
    /// more per plan, limited to 32 KiB.
    ///
    /// This method is called hundreds of times for one plan, mostly with a `count` of 1, and not
    /// every result is sent. Each call has its own `choice`, from which you should draw any value
    /// that must be unique. A mix of reads and writes finds the most bugs.
    fn burst(&self, number: u8, choice: Choice, count: u64) -> Vec<u8>;

    /// Returns a request for a small run: a read, or else a write. All those of one plan should
    /// conflict, for example by having the same key.
    fn small_request(&self, is_read: bool, choice: Choice) -> Vec<u8> {
        let _ = is_read;
        self.burst(0, choice, 1)
    }

    /// Returns how many clients of each host, numbered from 0, send requests steadily and reconnect
    /// after a restart. A client slows down while its requests are unanswered.
    fn steady_clients(&self) -> u8 {
        1
    }

    /// Adds the operator's actions after `host` has come back with an empty disk at the time `at`.
    fn add_replacement(&self, builder: &mut PlanBuilder<'_, Self>, host: Host, at: u64)
    where
        Self: Sized,
    {
        let _ = (builder, host, at);
    }

    /// Returns the command that makes a server exit as if it were killed, if there is one.
    fn crash(&self) -> Option<&'static [u8]> {
        None
    }

    /// Returns what the client with this number sends as soon as it is connected.
    fn greeting(&self, number: u8) -> Option<&'static [u8]> {
        let _ = number;
        None
    }

    /// Adds the actions of the clients of `host` up to the heal.
    fn add_requests(&self, builder: &mut PlanBuilder<'_, Self>, host: Host)
    where
        Self: Sized;

    /// Adds the requests that the clients of `host` make once the grid must have recovered.
    fn add_final_requests(&self, builder: &mut PlanBuilder<'_, Self>, host: Host)
    where
        Self: Sized;

    /// Adds many clients that connect at almost the same time. The workload implements this fault,
    /// `crowd`, because the requests are protocol-specific.
    fn add_crowd(&self, builder: &mut PlanBuilder<'_, Self>, host: Host, at: u64, choice: Choice)
    where
        Self: Sized,
    {
        let _ = (builder, host, at, choice);
    }
}

/// A plan under construction. Times are in microseconds since its start.
#[derive(Debug)]
pub struct PlanBuilder<'a, C> {
    /// The plan so far. Its changes are not sorted.
    pub plan: Plan,
    /// The faults that may happen.
    pub families: Families,
    /// The source from which all random choices of this plan are derived.
    pub choice: Choice,
    /// When all faults end.
    pub heal: u64,
    is_small: bool,
    faults: FaultModel,
    commands: &'a C,
}

/// Generates the draft for a seed. `setup` is called once the plan's network settings and phases are
/// set. It may add to the plan, and returns the workload.
#[must_use]
pub fn generate<'a, C: Commands + 'a>(
    seed: u64,
    profile: Profile,
    setup: impl FnOnce(&mut Plan, Families, Choice) -> C,
) -> Draft<'a> {
    let choice = Choice::seed(seed).on(C::NAME);
    let schedule = Schedule::draw::<C>(profile, choice);
    let is_bare = matches!(schedule, Schedule::Majority | Schedule::Interruptions);
    let is_three = choice.on("three").below(100) < C::SHARES.three_servers.into();
    let hosts = match choice.on("hosts").below(16) {
        index if schedule == Schedule::Small => small::HOSTS[index as usize],
        // Three servers need the fewest faults in a row to lose a majority's knowledge.
        _ if schedule != Schedule::Scattered && is_three => 3,
        // Two majorities of an even number of servers share at least two.
        ..10 if is_bare => 3,
        _ if is_bare => 5,
        0 => 2,
        1..=6 => 3,
        7..=10 => 4,
        11..=14 => 5,
        _ => 7,
    };
    generate_for(hosts, seed, profile, setup)
}

/// Like [`generate`], but with a fixed number of `hosts`.
#[must_use]
pub fn generate_for<'a, C: Commands + 'a>(
    hosts: u16,
    seed: u64,
    profile: Profile,
    setup: impl FnOnce(&mut Plan, Families, Choice) -> C,
) -> Draft<'a> {
    let choice = Choice::seed(seed).on(C::NAME);
    let mut families = Families::of(profile, choice.on("families"));
    let mut schedule = Schedule::draw::<C>(profile, choice);
    schedule.adjust(&mut families, profile, choice);
    let is_small = schedule == Schedule::Small;
    let is_scattered = schedule == Schedule::Scattered;
    let trouble = choice.on("trouble").between(1_000 * MS, 6_000 * MS);
    let heal = WARM_UP
        + match schedule {
            Schedule::Small => small::TIME,
            Schedule::Scattered => trouble,
            _ => trouble + rounds::EXTRA_TIME,
        };
    let mut plan = Plan::new(seed, hosts, Instant::from_micros(heal + END));
    plan.phases.warm_up = Instant::from_micros(WARM_UP);
    plan.phases.trouble = Instant::from_micros(heal);
    plan.phases.heal = Instant::from_micros(heal);
    network(&mut plan, families, choice.on("net"));
    let commands = setup(&mut plan, families, choice);
    let faults = commands.faults();
    faults.restrict(&mut plan.net);
    let may_roll_back = families.and(faults.families).crash && faults.notices_old_disks;
    if may_roll_back && schedule.yields_to_rollback(choice) {
        schedule = Schedule::Rollback;
        schedule.adjust(&mut families, profile, choice);
    }
    let families = families.and(faults.families);
    let mut builder = PlanBuilder {
        plan,
        families,
        choice,
        heal,
        is_small,
        faults,
        commands: &commands,
    };
    let can_aim = !matches!(schedule, Schedule::Scattered | Schedule::Rollback);
    let disk_losses = if can_aim {
        builder.draw_aimed_losses()
    } else {
        0
    };
    // A server that has lost data is as good as down until it has been replaced.
    let loses_data = disk_losses > 0 || !is_small && builder.add_data_loss();
    let absentees = builder.draw_absentees();
    for host in (0..hosts).map(Host) {
        let begin = choice.on("life").at(host.0.into()).on("begin");
        // A small run may send its first request at once, and all servers must be up by then.
        let latest = if is_small { 0 } else { 60 * MS };
        builder.push(begin.below(latest), Change::Start(host));
        if is_scattered {
            builder.add_host_faults(host);
        }
        if !is_small {
            commands.add_requests(&mut builder, host);
        }
        builder.add_end(
            host,
            absentees.contains(&host) && !loses_data,
            !is_scattered && !is_small,
        );
        // A server exits if its disk fails.
        if is_scattered && faults.has_volumes && faults.families.crash {
            let choice = choice.on("disks").at(host.0.into());
            let disk = DiskFamilies::of(profile, choice.on("families"));
            add_disk_faults(&mut builder.plan, host, disk, choice);
        }
    }
    if !is_small {
        builder.members();
    }
    let tactic = match schedule {
        Schedule::Small => Some(builder.small_runs(profile)),
        Schedule::Rollback => {
            builder.add_rollback(choice.on("rollback"));
            Some(Tactic::Strikes(Vec::new()))
        }
        Schedule::Storm => Some(builder.add_storm()),
        Schedule::Majority | Schedule::Interruptions => Some(match builder.add_majority() {
            Some(majority) if schedule == Schedule::Majority => Tactic::Majority(majority),
            Some(majority) => Tactic::Interruptions(majority),
            None => builder.add_storm(),
        }),
        Schedule::Scattered => {
            if may_roll_back {
                add_old_disk(&mut builder.plan, choice.on("old disk"));
            }
            builder.freeze();
            builder.add_link_faults();
            None
        }
    };
    let has_message_faults = builder.add_message_faults(profile);
    // A rollback can be noticed only if there is no other fault.
    if !matches!(schedule, Schedule::Small | Schedule::Rollback) {
        builder.add_early_faults(has_message_faults);
    }
    let scale = builder.stretch();
    builder.connect_clients();
    builder.add_notes();
    let Some(tactic) = tactic else {
        return builder.plan.into();
    };
    let trial = Trial {
        choice,
        tactic,
        has_message_faults,
        disk_losses,
        scale,
        requests: builder.steady_requests(),
    };
    let PlanBuilder { plan, heal, .. } = builder;
    let finish: Finish<'a> = Box::new(move |plan, added| {
        let mut builder = PlanBuilder {
            plan,
            families,
            choice,
            heal,
            is_small,
            faults,
            commands: &commands,
        };
        builder.add_trial_run(added);
        builder.plan
    });
    Draft {
        plan,
        trial: Some((trial, finish)),
    }
}

fn network(plan: &mut Plan, families: Families, choice: Choice) {
    let net = &mut plan.net;
    let draw = |name: &str, low: u64, high: u64| choice.on(name).between(low, high);
    net.latency = Duration::from_micros(draw("latency", 20, 5_000));
    net.jitter = Duration::from_micros(draw("jitter", 0, 20_000));
    if families.split {
        net.split = u32::try_from(draw("split", 0, 1000)).unwrap_or(0);
        net.short_write = u32::try_from(draw("short", 0, 600)).unwrap_or(0);
        net.read = u32::try_from(draw("read", 1, 4_096)).unwrap_or(1);
    }
    if families.small_buffers {
        net.buffer = u32::try_from(draw("buffer", 512, 16_384)).unwrap_or(512);
        net.backlog = u32::try_from(draw("backlog", 4, 64)).unwrap_or(4);
    }
    if families.clocks {
        net.timer_late = Duration::from_micros(draw("late", 0, 20_000));
    }
}

impl<C: Commands> PlanBuilder<'_, C> {
    /// Adds a change.
    pub fn push(&mut self, at: u64, change: Change) {
        self.plan.push(Instant::from_micros(at), change);
    }

    /// Returns a random time in the period of faults, in microseconds.
    #[must_use]
    pub fn moment(&self, choice: Choice) -> u64 {
        choice.between(WARM_UP, self.heal - 1)
    }

    /// Connects a client, which sends its greeting.
    pub fn open(&mut self, host: Host, number: u8, at: u64) {
        self.push(at, Change::Open(Client { host, number }, C::LISTENER));
        if let Some(greeting) = self.commands.greeting(number) {
            self.say(host, number, at, greeting.to_vec());
        }
    }

    /// Sends bytes from a client, which need not be whole lines.
    pub fn say(&mut self, host: Host, number: u8, at: u64, bytes: Vec<u8>) {
        self.push(at, Change::Say(Client { host, number }, bytes));
    }

    fn any_host(&self, choice: Choice) -> Host {
        faults::any_host(self.plan.hosts, choice)
    }

    /// A workload without requests has clients of its own, and usually no trial run.
    fn has_requests(&self, choice: Choice) -> bool {
        !self.commands.burst(0, choice, 1).is_empty()
    }

    /// Adds the notes that the engine reads.
    fn add_notes(&mut self) {
        if self.families.crash {
            self.plan.add_note(SPLIT_BATCHES_NOTE, 500);
        }
        if self.plan.net.repaired().is_some() {
            self.plan.add_note(HEAL_NET_NOTE, 1);
        }
        if let Some(most) = self.faults.most_down {
            self.plan.add_note(MOST_DOWN_NOTE, most);
        }
    }

    /// Sorts the plan, and connects a host's clients after each of its starts before the heal.
    fn connect_clients(&mut self) {
        let mut events = std::mem::take(&mut self.plan.events);
        events.sort_by_key(|event| event.at);
        for event in events {
            let at = event.at.as_micros();
            if let Change::Start(host) = event.change
                && at < self.heal
                && !self.is_small
            {
                self.plan.events.push(event);
                for number in 0..self.commands.steady_clients().max(1) {
                    self.open(host, number, at);
                }
            } else {
                self.plan.events.push(event);
            }
        }
    }

    /// Draws the hosts that the heal does not revive: in one plan of five, some of those that progress
    /// does not need.
    fn draw_absentees(&self) -> Vec<Host> {
        let choice = self.choice.on("absentees");
        let hosts = self.plan.hosts;
        let spare = hosts.saturating_sub(self.faults.needed_servers(hosts));
        if spare == 0 || !choice.chance(200) {
            return Vec::new();
        }
        let mut absentees: Vec<_> = (0..hosts).map(Host).collect();
        choice.on("hosts").shuffle(&mut absentees);
        absentees.truncate(choice.on("count").between(1, spare.into()) as usize);
        absentees
    }

    /// Starts the host after the heal unless it is absent, and adds its final requests unless bytes
    /// are damaged.
    fn add_end(&mut self, host: Host, is_absent: bool, has_rounds: bool) {
        let choice = self.choice.on("end").at(host.0.into());
        if !is_absent {
            let at = self.heal + choice.on("at").below(REVIVAL);
            self.push(at, Change::Start(host));
        } else if has_rounds && self.families.crash {
            self.add_last_crash(host, choice);
        }
        if !self.families.damage {
            self.commands.add_final_requests(self, host);
        }
    }
}
