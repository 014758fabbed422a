//! Generates plans from a seed and a profile. A plan has a warm-up, a period of faults, the *heal*
//! at which all faults end, and a quiet period in which the servers must recover. Host and network
//! faults are generated in the same way for every protocol; the protocol's [`Commands`] define the
//! client workload.
//!
//! A *plan* is the schedule of one simulated run, and a *profile* selects the *families*, or kinds,
//! of faults in it. A *host* is a simulated computer.

mod profile;

pub use profile::{Families, Profile};

use crate::names::{Client, Host};
use crate::plan::{
    Change, Connects, CrashMode, Direction, DiskFamilies, Plan, add_disk_faults, add_old_disk,
};
use crate::random::Choice;
use chatroom_machine::{Duration, Instant, ListenerId};

/// A millisecond in microseconds, the unit of a [`PlanBuilder`]'s times.
pub const MS: u64 = 1000;
/// When the warm-up ends, in microseconds. The servers start during the warm-up, and faults begin
/// after it.
pub const WARM_UP: u64 = 1_000 * MS;
/// The longest time between the heal and the start of a host that is still dead.
const REVIVAL: u64 = 200 * MS;
/// How long a run continues after all faults have ended, in microseconds. This is the deadline for
/// liveness properties.
pub const END: u64 = 4_500 * MS;

/// What the clients of a protocol do in a plan. Client 0 of a host connects after the host's first
/// start, and after restarts in the `crash` and `stop` families, but not after those for disk
/// faults or the heal.
pub trait Commands {
    /// A label mixed into the seed, so that each workload gets different plans for the same seed.
    const NAME: &'static str;
    /// The listener that clients connect to.
    const LISTENER: ListenerId;

    /// Returns valid lines, each with its newline, which client 0 sends right before its server
    /// dies.
    fn burst(&self, number: u8, choice: Choice, count: u64) -> Vec<u8>;

    /// Returns whether the machines have storage volumes, so that plans contain disk faults.
    fn has_volumes(&self) -> bool {
        false
    }

    /// Returns whether servers have rollback detection. If so, plans may restore an old image of a
    /// disk.
    fn notices_old_disks(&self) -> bool {
        false
    }

    /// Returns whether servers may leave and join the grid while it runs.
    fn can_resize(&self) -> bool {
        false
    }

    /// Returns the command that makes a server end as if it were killed, if there is one.
    fn crash(&self) -> Option<&'static [u8]> {
        None
    }

    /// Returns what the client with this number sends as soon as it is connected.
    fn greeting(&self, number: u8) -> Option<&'static [u8]> {
        let _ = number;
        None
    }

    /// Adds what the clients of `host` do until all faults end.
    fn add_requests(&self, builder: &mut PlanBuilder<'_, Self>, host: Host)
    where
        Self: Sized;

    /// Adds the requests that the clients of `host` make once the grid must have recovered.
    fn add_final_requests(&self, builder: &mut PlanBuilder<'_, Self>, host: Host)
    where
        Self: Sized;

    /// Adds many clients that connect at almost the same time. This family of faults depends on
    /// what the protocol's clients send.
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
    commands: &'a C,
}

/// Generates the plan of a seed. `setup` may add to the plan, whose network and phases are set, and
/// returns the commands.
#[must_use]
pub fn generate<C: Commands>(
    seed: u64,
    profile: Profile,
    setup: impl FnOnce(&mut Plan, Families, Choice) -> C,
) -> Plan {
    let hosts = match Choice::seed(seed).on(C::NAME).on("hosts").below(16) {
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
pub fn generate_for<C: Commands>(
    hosts: u16,
    seed: u64,
    profile: Profile,
    setup: impl FnOnce(&mut Plan, Families, Choice) -> C,
) -> Plan {
    let choice = Choice::seed(seed).on(C::NAME);
    let families = Families::of(profile, choice.on("families"));
    let heal = WARM_UP + choice.on("trouble").between(1_000 * MS, 6_000 * MS);
    let mut plan = Plan::new(seed, hosts, Instant::from_micros(heal + END));
    plan.phases.warm_up = Instant::from_micros(WARM_UP);
    plan.phases.trouble = Instant::from_micros(heal);
    plan.phases.heal = Instant::from_micros(heal);
    network(&mut plan, families, choice.on("net"));
    let commands = setup(&mut plan, families, choice);
    let mut builder = PlanBuilder {
        plan,
        families,
        choice,
        heal,
        commands: &commands,
    };
    for host in (0..hosts).map(Host) {
        builder.add_host_faults(host);
        commands.add_requests(&mut builder, host);
        builder.add_end(host);
        if commands.has_volumes() {
            let choice = choice.on("disks").at(host.0.into());
            let disk = DiskFamilies::of(profile, choice.on("families"));
            add_disk_faults(&mut builder.plan, host, disk, choice);
        }
    }
    if families.crash && commands.notices_old_disks() {
        add_old_disk(&mut builder.plan, choice.on("old disk"));
    }
    builder.freeze();
    builder.members();
    builder.add_link_faults();
    builder.plan.events.sort_by_key(|event| event.at);
    builder.plan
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

    /// Adds the starts and deaths of a host, its pauses, and the faults of its clock.
    fn add_host_faults(&mut self, host: Host) {
        let choice = self.choice.on("life").at(host.0.into());
        let begin = choice.on("begin").below(60 * MS);
        self.push(begin, Change::Start(host));
        self.open(host, 0, begin + 50 * MS);
        let families = self.families;
        let some = |builder: &Self, on: bool, name: &str, most: u64| {
            let choice = choice.on(name);
            let count = if on {
                choice.on("count").below(most + 1)
            } else {
                0
            };
            (0..count)
                .map(|i| (builder.moment(choice.at(i).on("at")), choice.at(i)))
                .collect::<Vec<_>>()
        };
        for (at, choice) in some(self, families.crash, "crash", 3) {
            let mode = match choice.on("fate").below(4) {
                0 | 1 => CrashMode::Fin,
                2 => CrashMode::Rst,
                _ => CrashMode::Silence,
            };
            // Often right after a burst, so that the server dies while it forwards the lines.
            if choice.on("burst").chance(500) {
                let count = choice.on("lines").between(2, 12);
                let before = choice.on("before").between(1, 8 * MS);
                let lines = self.commands.burst(0, choice.on("text"), count);
                self.say(host, 0, at.saturating_sub(before), lines);
            }
            match self.commands.crash() {
                Some(crash) if choice.on("told").chance(150) => {
                    self.say(host, 0, at, crash.to_vec());
                }
                Some(_) | None => self.push(at, Change::Kill(host, mode)),
            }
            self.maybe_restart(host, at, choice);
        }
        for (at, choice) in some(self, families.stop, "stop", 1) {
            self.push(at, Change::Stop(host));
            self.maybe_restart(host, at + 1_100 * MS, choice);
        }
        for (at, choice) in some(self, families.pause, "pause", 2) {
            let long = choice.on("long").between(MS, 3_000 * MS);
            self.push(at, Change::Pause(host));
            self.push(at + long, Change::Resume(host));
        }
        for (at, choice) in some(self, families.crowd, "crowd", 2) {
            self.commands.add_crowd(self, host, at, choice);
        }
        for (at, choice) in some(self, families.clocks, "jump", 1) {
            let by = choice.on("by").between(MS, 5_000 * MS);
            self.push(at, Change::Jump(host, Duration::from_micros(by)));
        }
        for (at, choice) in some(self, families.clocks, "drift", 2) {
            let ppm = i32::try_from(choice.on("ppm").below(100_001)).unwrap_or(0) - 50_000;
            self.push(at, Change::Drift(host, ppm));
        }
        for (at, choice) in some(self, families.starve, "starve", 2) {
            let long = choice.on("long").between(MS, 1_500 * MS);
            self.push(at, Change::ExhaustDescriptors(host, true));
            self.push(at + long, Change::ExhaustDescriptors(host, false));
        }
    }

    /// Pauses all servers at the same moment, as if they ran on one computer that was suspended.
    fn freeze(&mut self) {
        let choice = self.choice.on("freeze");
        if !self.families.freeze {
            return;
        }
        let at = self.moment(choice.on("at"));
        let long = choice.on("long").between(100 * MS, 4_000 * MS);
        for host in (0..self.plan.hosts).map(Host) {
            self.push(at, Change::Pause(host));
            self.push(at + long, Change::Resume(host));
        }
    }

    /// Removes the last server from the grid, and adds it again.
    fn members(&mut self) {
        let rest = self.plan.hosts - 1;
        if !self.families.members || !self.commands.can_resize() || rest < 2 {
            return;
        }
        let choice = self.choice.on("members");
        let out = self.moment(choice.on("out"));
        let back = choice.on("back").between(out, self.heal);
        for host in (0..rest).map(Host) {
            let choice = choice.at(host.0.into());
            let wait = |name: &str| choice.on(name).below(600 * MS);
            let out = (out + wait("hears")).min(self.heal);
            let back = (back + wait("hears again")).clamp(out, self.heal);
            self.push(out, Change::Resize(host, rest));
            self.push(back, Change::Resize(host, rest + 1));
        }
    }

    /// Restarts a host that went down at `at`, in 800 of 1000 cases.
    fn maybe_restart(&mut self, host: Host, at: u64, choice: Choice) {
        if choice.on("back").chance(800) {
            let wait = match choice.on("soon").below(3) {
                0 => choice.on("wait").between(1, 20 * MS),
                1 => choice.on("wait").between(20 * MS, 400 * MS),
                _ => choice.on("wait").between(400 * MS, 2_000 * MS),
            };
            self.push(at + wait, Change::Start(host));
            self.open(host, 0, at + wait + 20 * MS);
        }
    }

    /// Connects a client, which sends its greeting.
    pub fn open(&mut self, host: Host, number: u8, at: u64) {
        self.push(at, Change::Open(Client { host, number }, C::LISTENER));
        if let Some(greeting) = self.commands.greeting(number) {
            self.say(host, number, at + MS, greeting.to_vec());
        }
    }

    /// Sends bytes from a client, which need not be whole lines.
    pub fn say(&mut self, host: Host, number: u8, at: u64, bytes: Vec<u8>) {
        self.push(at, Change::Say(Client { host, number }, bytes));
    }

    /// Starts the host after the heal in 94% of the cases, and adds its final requests unless bytes
    /// are damaged.
    fn add_end(&mut self, host: Host) {
        let choice = self.choice.on("end").at(host.0.into());
        if !choice.on("stays").chance(60) {
            let at = self.heal + choice.on("at").below(REVIVAL);
            self.push(at, Change::Start(host));
        }
        if !self.families.damage {
            self.commands.add_final_requests(self, host);
        }
    }

    /// Adds faults of the network between hosts.
    fn add_link_faults(&mut self) {
        let hosts = self.plan.hosts;
        let count = u64::from(hosts) * 2;
        for i in 0..count {
            let choice = self.choice.on("way").at(i);
            let from = choice.on("from").below(hosts.into());
            let to = (from + choice.on("to").between(1, u64::from(hosts) - 1)) % u64::from(hosts);
            let host = |number: u64| Host(u16::try_from(number).unwrap_or(0));
            let direction = Direction {
                from: host(from),
                to: host(to),
                both: choice.on("both").chance(500),
            };
            let at = self.moment(choice.on("at"));
            let long = match choice.on("how").below(2) {
                0 => choice.on("long").between(MS, 300 * MS),
                _ => choice.on("long").between(300 * MS, 3_000 * MS),
            };
            let families = self.families;
            let (on, begin, end) = match choice.on("what").below(9) {
                0 => (
                    families.cut,
                    Change::Cut(direction),
                    Some(Change::Mend(direction)),
                ),
                1 => (
                    families.clog,
                    Change::Clog(direction),
                    Some(Change::Unclog(direction)),
                ),
                2 => {
                    let span = Duration::from_micros(choice.on("span").between(MS, 600 * MS));
                    let end = Change::Lag(direction, Duration::ZERO);
                    (families.lag, Change::Lag(direction, span), Some(end))
                }
                3 => (families.reset, Change::Reset(direction), None),
                4 => (families.half_open, Change::HalfOpen(direction), None),
                5 => {
                    let how = if choice.on("hang").chance(500) {
                        Connects::Hang
                    } else {
                        Connects::Refused
                    };
                    // Servers dial only after a connection breaks.
                    if families.connects {
                        self.push(at + 1, Change::Reset(direction));
                    }
                    let end = Change::Connects(direction, Connects::Work);
                    (
                        families.connects,
                        Change::Connects(direction, how),
                        Some(end),
                    )
                }
                6 => {
                    let share = u32::try_from(choice.on("share").between(1, 400)).unwrap_or(1);
                    let end = Change::Damage(direction, 0);
                    (families.damage, Change::Damage(direction, share), Some(end))
                }
                7 => {
                    // Clogs all directions away from a server, and unclogs them one after the
                    // other.
                    if families.clog {
                        self.swizzle(direction.from, at, choice);
                    }
                    continue;
                }
                _ => {
                    let bytes = u32::try_from(choice.on("bytes").between(64, 2_000)).unwrap_or(64);
                    let end = Change::Buffer(direction, 0);
                    (
                        families.small_buffers,
                        Change::Buffer(direction, bytes),
                        Some(end),
                    )
                }
            };
            if on {
                self.push(at, begin);
                if let Some(end) = end {
                    self.push(at + long, end);
                }
            }
        }
    }

    fn swizzle(&mut self, from: Host, at: u64, choice: Choice) {
        for to in (0..self.plan.hosts).map(Host).filter(|to| *to != from) {
            let choice = choice.on("swizzle").at(to.0.into());
            let direction = Direction {
                from,
                to,
                both: false,
            };
            let begin = at + choice.on("begin").below(300 * MS);
            self.push(begin, Change::Clog(direction));
            let long = choice.on("long").between(10 * MS, 1_500 * MS);
            self.push(begin + long, Change::Unclog(direction));
        }
    }
}
