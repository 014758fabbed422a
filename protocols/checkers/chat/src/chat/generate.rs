//! Generates the commands of clients and the limits of servers.
//!
//! Each host has numbered clients.

use super::Setup;
use super::payload::{garbage, text};
use chatroom_core::{LINKS, MASTERS};
use chatroom_machine::ListenerId;
use chatroom_sim::generate::{
    Commands, Draft, END, Families, FaultModel, MS, PlanBuilder, Profile, Shares,
};
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::Change;
use chatroom_sim::random::Choice;

/// The time from the end of all faults until the last clients connect, in microseconds.
const LAST_CLIENTS: u64 = 1_500 * MS;
/// The number of the client, on each host, that connects after the end of all faults; those with
/// lower numbers come and go.
const LAST: u8 = 3;
/// The number of the client, on each host, that watches.
const WATCHER: u8 = 2;

/// An upper bound for the framing around a message in any line, in bytes.
const FRAMING: usize = 24;
/// The first client number used for a crowd: many clients that connect at once.
const CROWD: u8 = 10;
/// The first client number used for strangers: clients that connect to the port meant for peers.
const STRANGERS: u8 = 100;

/// The request that a browser sends for a web page that tries to command a server.
const POST: &[u8] = b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\nbroadcast posted\ncrash\n";

/// What strangers send to a port for servers. None of it identifies them as a server of the grid.
const STRANGE: [&[u8]; 7] = [
    b"",
    b"pin",
    b"ping 99\nmsg 99 hello\n",
    b"msg 0 hello\n",
    b"broadcast hello\nget\n",
    b"hello msg 1 3 7 resume\n",
    POST,
];

struct Clients {
    max_message: usize,
}

/// Returns the draft of a seed's plan.
#[must_use]
pub fn generate(seed: u64, profile: Profile) -> Draft<'static> {
    chatroom_sim::generate::generate(seed, profile, |plan, families, choice| {
        let mut setup = Setup {
            profile,
            ..Setup::default()
        };
        limits(&mut setup, families, choice.on("limits"));
        setup.write(plan);
        Clients {
            max_message: setup.limits.text,
        }
    })
}

fn limits(setup: &mut Setup, families: Families, choice: Choice) {
    let limits = &mut setup.limits;
    let draw = |name: &str, low: u64, high: u64| {
        usize::try_from(choice.on(name).between(low, high)).unwrap_or(usize::MAX)
    };
    if families.small_limits {
        limits.text = draw("text", 64, 1_500);
        limits.high_water = draw("high-water", 100, 4_000);
        let lag = limits.high_water + draw("lag", 0, 8_000);
        limits.lag = lag.max(limits.text + FRAMING);
        limits.replies = draw("replies", 200, 4_000);
        limits.watch = draw("watch", 300, 6_000).max(limits.text + FRAMING);
        limits.masters = draw("masters", 4, 6);
    }
    if families.crowd {
        limits.unidentified = draw("unidentified", 2, 40);
        limits.masters = draw("places", 2, 6);
    }
    let choice = choice.on("no-hello");
    if choice.chance(250) {
        setup.no_hello = (0..64)
            .filter(|&host| choice.on("host").at(host).chance(300))
            .fold(0, |mask, host| mask | 1 << host);
    }
    if families.small_log {
        setup.options.log = draw("log", 400, 6_000) as u64;
    }
}

/// Connects many strangers to a server's port for other servers. Some stay and say nothing valid.
fn add_strangers(builder: &mut PlanBuilder<'_, Clients>, host: Host, at: u64, choice: Choice) {
    let apart = choice.on("apart").below(10 * MS);
    for i in 0..choice.on("many").below(80) {
        let choice = choice.on("one").at(i);
        let number = STRANGERS + u8::try_from(i).unwrap_or(0);
        let client = Client { host, number };
        let at = at + i * apart;
        if at >= builder.heal {
            break;
        }
        builder.push(at, Change::Open(client, LINKS));
        let line = usize::try_from(choice.on("line").below(STRANGE.len() as u64)).unwrap_or(0);
        builder.say(host, number, at + 1, STRANGE[line].to_vec());
        let long = choice.on("stays").below(2) * choice.on("long").below(3_000 * MS);
        let gone = (at + 2 * MS + long).min(builder.heal);
        builder.push(gone, Change::Leave(client));
    }
}

impl Clients {
    /// Appends a broadcast of one message. A message of any client but the first ends with its
    /// number, so that a checker can tell whose it is.
    fn broadcast(&self, number: u8, choice: Choice, into: &mut Vec<u8>) {
        let limit = self.max_message.saturating_sub(3).max(1);
        into.extend_from_slice(b"broadcast ");
        into.extend_from_slice(text(choice, limit).as_bytes());
        if number > 0 {
            into.extend_from_slice(format!("#{number}").as_bytes());
        }
        into.push(b'\n');
    }
}

impl Commands for Clients {
    const NAME: &'static str = "chat";
    const LISTENER: ListenerId = MASTERS;
    const SHARES: Shares = Shares::LONG_RUNS;

    fn faults(&self) -> FaultModel {
        FaultModel {
            progresses_with: Some(1),
            can_resize: true,
            ..FaultModel::default()
        }
    }

    fn burst(&self, number: u8, choice: Choice, count: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        for i in 0..count {
            // Repeats some messages on purpose.
            let again = choice.on("again").at(i).chance(150) && i > 0;
            self.broadcast(number, choice.at(if again { i - 1 } else { i }), &mut bytes);
        }
        bytes
    }

    fn crash(&self) -> Option<&'static [u8]> {
        Some(b"crash\n")
    }

    fn greeting(&self, number: u8) -> Option<&'static [u8]> {
        (number == WATCHER).then_some(b"watch\n")
    }

    fn add_requests(&self, builder: &mut PlanBuilder<'_, Self>, host: Host) {
        let choice = builder.choice.on("masters").at(host.0.into());
        builder.open(host, 1, choice.on("second").between(100 * MS, builder.heal));
        builder.open(
            host,
            WATCHER,
            choice.on("watcher").between(100 * MS, builder.heal),
        );
        let count = choice.on("count").between(4, 24);
        for i in 0..count {
            let choice = choice.at(i);
            let at = choice.on("at").between(100 * MS, builder.heal + 300 * MS);
            let number = u8::from(choice.on("who").chance(250));
            match choice.on("what").below(100) {
                0..=49 => {
                    let count = choice.on("lines").between(1, 3);
                    builder.say(
                        host,
                        number,
                        at,
                        self.burst(number, choice.on("text"), count),
                    );
                }
                50..=57 => {
                    let count = choice.on("lines").between(4, 40);
                    builder.say(
                        host,
                        number,
                        at,
                        self.burst(number, choice.on("text"), count),
                    );
                }
                58..=69 => builder.say(host, number, at, b"get\n".to_vec()),
                70..=77 => builder.say(host, number, at, b"  alive \r\n".to_vec()),
                78..=83 => {
                    let mut bytes = Vec::new();
                    self.broadcast(number, choice.on("text"), &mut bytes);
                    bytes.extend_from_slice(b"get\nalive\n");
                    self.broadcast(number, choice.on("more"), &mut bytes);
                    bytes.extend_from_slice(b"get\n");
                    builder.say(host, number, at, bytes);
                }
                84..=88 => {
                    if choice.on("web").chance(200) {
                        builder.say(host, number, at, POST.to_vec());
                        builder.open(host, number, at + 100 * MS);
                        continue;
                    }
                    let mut bytes = garbage(choice.on("garbage"), self.max_message);
                    bytes.push(b'\n');
                    builder.say(host, number, at, bytes);
                }
                89..=92 => {
                    // A line in two chunks, split within its first word. If another line comes in
                    // between, the second chunk is not a command.
                    let mut bytes = Vec::new();
                    self.broadcast(number, choice.on("text"), &mut bytes);
                    let middle = choice.on("middle").between(1, 9);
                    let rest = bytes.split_off(usize::try_from(middle).unwrap_or(1));
                    builder.say(host, number, at, bytes);
                    builder.say(host, number, at + choice.on("gap").below(30 * MS), rest);
                }
                93..=95 => {
                    let client = Client { host, number };
                    builder.push(at, Change::Leave(client));
                    builder.open(host, number, at + choice.on("gap").below(400 * MS));
                }
                96 => {
                    builder.say(host, number, at, b"get\nalive\n".to_vec());
                    builder.push(at + 1, Change::Finish(Client { host, number }));
                    builder.open(host, number, at + 100 * MS);
                }
                _ if builder.families.deaf => {
                    let number = number + u8::from(choice.on("watcher").chance(500));
                    let client = Client { host, number };
                    let asks = choice.on("asks").between(1, 60);
                    let long = choice.on("long").between(10 * MS, 1_000 * MS);
                    builder.push(at, Change::StopReading(client, true));
                    let asked = b"get\nalive\n".repeat(usize::try_from(asks).unwrap_or(1));
                    builder.say(host, number, at, asked);
                    builder.push(
                        (at + long).min(builder.heal + 400 * MS),
                        Change::StopReading(client, false),
                    );
                }
                _ => builder.say(host, number, at, b"alive\n".to_vec()),
            }
        }
    }

    fn add_final_requests(&self, builder: &mut PlanBuilder<'_, Self>, host: Host) {
        let choice = builder.choice.on("end").at(host.0.into());
        let at = builder.heal + LAST_CLIENTS + choice.on("open").below(20 * MS);
        builder.open(host, LAST, at);
        let mut bytes = Vec::new();
        self.broadcast(LAST, choice.on("text"), &mut bytes);
        bytes.extend_from_slice(b"get\nalive\n");
        builder.say(host, LAST, at + 200 * MS, bytes);
        let at = builder.heal + END - 1_200 * MS + choice.on("ask").below(100 * MS);
        builder.say(host, LAST, at, b"get\nalive\n".to_vec());
    }

    /// Connects many clients almost at once, often while the server is paused. Most send one line
    /// and leave; some stay and send nothing.
    fn add_crowd(&self, builder: &mut PlanBuilder<'_, Self>, host: Host, at: u64, choice: Choice) {
        let count = choice.on("many").between(5, 60);
        if choice.on("asleep").chance(500) {
            let long = choice.on("asleep").between(50 * MS, 600 * MS);
            builder.push(at.saturating_sub(MS), Change::Pause(host));
            builder.push(at + long, Change::Resume(host));
        }
        add_strangers(builder, host, at, choice.on("strangers"));
        let apart = choice.on("apart").below(5 * MS);
        for i in 0..count {
            let choice = choice.on("one").at(i);
            let number = CROWD + u8::try_from(i).unwrap_or(0);
            let client = Client { host, number };
            let at = at + i * apart;
            builder.open(host, number, at);
            if choice.on("silent").chance(200) {
                builder.push(builder.heal, Change::Leave(client));
                continue;
            }
            let mut bytes = Vec::new();
            self.broadcast(number, choice.on("text"), &mut bytes);
            builder.say(host, number, at + 1, bytes);
            let gone =
                at + 2 * MS + choice.on("stays").below(2) * choice.on("long").below(900 * MS);
            if choice.on("finish").chance(500) {
                builder.push(gone.min(builder.heal), Change::Finish(client));
            } else {
                builder.push(gone.min(builder.heal), Change::Leave(client));
            }
        }
    }
}
