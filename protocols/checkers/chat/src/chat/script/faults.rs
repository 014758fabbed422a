//! The master's fault commands, as in `lab/faults.py`. Each becomes changes of a plan, so that a
//! saved run has the same faults.

use super::command::Fault;
use super::{CRASH_LIMIT, IMPOSSIBLE, Master, Mistake, START_LIMIT, host_id, invalid_pid};
use chatroom_core::LINKS;
use chatroom_machine::Duration;
use chatroom_sim::names::Host;
use chatroom_sim::plan::{Change, CrashMode, Direction, MAX_HOSTS};
use std::collections::{BTreeMap, BTreeSet};

/// The time limit for noticing a silent server, as in master.py.
const SILENCE_LIMIT: Duration = Duration::from_millis(2000);
/// How long a stranger waits for its connection to be closed, as in master.py.
const STRANGER_LIMIT: Duration = Duration::from_millis(1000);
/// How long a server may take to send a broadcast to its peers.
const SEND_LIMIT: Duration = Duration::from_millis(100);
/// About how long master.py needs to learn the heartbeats.
const LEARNING: Duration = Duration::from_millis(1500);
/// How often a sleeping master looks for the end of a countdown.
const TICK: Duration = Duration::from_micros(100);
/// The number of connections of a flood, which are a server's clients from 1. Client 0 is the master.
const FLOOD: u8 = 200;
/// The number of the client that is the stranger.
pub(super) const STRANGER: u8 = FLOOD + 1;

/// The faults that are in effect. A pair is a sender and a receiver.
#[derive(Default)]
pub(super) struct Faults {
    paused: BTreeSet<u16>,
    /// Until then, only a start begins the count of a hold.
    knows_heartbeats: bool,
    cuts: BTreeSet<(u16, u16)>,
    /// Includes the holds that still wait for their countdown.
    holds: BTreeSet<(u16, u16)>,
    /// By sender and receiver for `hold after`, and by the sender alone for `kill after`.
    countdowns: BTreeMap<(u16, Option<u16>), Countdown>,
    /// The servers that `kill after` has ended, until their plain `kill` or their next start.
    pub(super) struck: BTreeMap<u16, Death>,
}

struct Countdown {
    left: u64,
    has_begun: bool,
}

/// Whether a command has already failed because `kill after` had ended its server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Death {
    Unnoticed,
    Reported,
}

/// Returns whether a write to a peer completes a message that is not an idle server's heartbeat.
pub(super) fn is_message(bytes: &[u8]) -> bool {
    let mut lines = bytes.split_inclusive(|byte| *byte == b'\n');
    lines.any(|line| line.ends_with(b"\n") && !line.starts_with(b"ping "))
}

fn direction((from, to): (u16, u16), both: bool) -> Direction {
    let [from, to] = [from, to].map(Host);
    Direction { from, to, both }
}

fn require(holds: bool, expected: &'static str) -> Result<(), Mistake> {
    if holds {
        Ok(())
    } else {
        Err(Mistake::new(IMPOSSIBLE, "", expected))
    }
}

impl Faults {
    /// Returns how much time may pass between two calls of [`Master::strike`], if that matters.
    pub(super) fn tick(&self) -> Option<Duration> {
        self.countdowns
            .values()
            .any(|countdown| countdown.has_begun)
            .then_some(TICK)
    }

    fn count_down(&mut self, from: u16, to: Option<u16>, left: u64) {
        let has_begun = false;
        self.countdowns
            .insert((from, to), Countdown { left, has_begun });
    }

    fn is_blocked(&self, from: u16, to: u16) -> bool {
        self.cuts.contains(&(from, to))
            || self.holds.contains(&(from, to)) && !self.countdowns.contains_key(&(from, Some(to)))
    }
}

impl Master<'_> {
    /// Notes a request, from which on messages count.
    pub(super) fn begin_counting(&mut self, adds_server: bool) {
        if !self.faults.countdowns.is_empty() {
            self.learn_heartbeats();
        }
        for ((_, to), countdown) in &mut self.faults.countdowns {
            countdown.has_begun |= to.is_none() || adds_server || self.faults.knows_heartbeats;
        }
    }

    /// Waits as `lab/counting.py` does, the first time that two servers are connected.
    fn learn_heartbeats(&mut self) {
        let is_linked = |id| self.reachable(id).len() > 1;
        if !self.faults.knows_heartbeats && self.awake().into_iter().any(is_linked) {
            self.faults.knows_heartbeats = true;
            self.sleep(LEARNING);
        }
    }

    /// Applies a fault, and waits for the servers to notice it if master.py does.
    pub(super) fn inject(&mut self, id: u64, fault: Fault<'_>) -> Result<(), Mistake> {
        // On a loopback network, what was sent before a fault has arrived.
        self.sleep(self.flight);
        let is_struck = self
            .faults
            .struck
            .keys()
            .any(|struck| id == u64::from(*struck));
        match fault {
            Fault::Crash => self.crash(id),
            Fault::Kill if is_struck => {
                self.faults.struck.remove(&host_id(id)?);
                self.await_views(SILENCE_LIMIT)
            }
            Fault::KillAfter(_) | Fault::KillWriting if is_struck => Ok(()),
            Fault::Kill => {
                let id = self.find_running(id)?;
                self.kill(id);
                self.await_views(SILENCE_LIMIT)
            }
            Fault::KillAfter(after) => {
                let id = self.find_running(id)?;
                self.faults.count_down(id, None, after);
                Ok(())
            }
            // The chat has no files, so the server runs until its plain `kill`.
            Fault::KillWriting => self.find_running(id).map(drop),
            Fault::Pause => {
                let id = self.find_awake(id)?;
                self.faults.paused.insert(id);
                self.apply(Change::Pause(Host(id)));
                self.await_views(SILENCE_LIMIT)
            }
            Fault::Resume => {
                let id = u16::try_from(id).unwrap_or(u16::MAX);
                require(self.faults.paused.remove(&id), "a server that is paused")?;
                self.apply(Change::Resume(Host(id)));
                self.await_views(START_LIMIT)
            }
            Fault::Cut { to, both } => {
                let pair = self.find_link(id, to)?;
                self.faults.cuts.insert(pair);
                self.faults.cuts.extend(both.then_some((pair.1, pair.0)));
                self.apply(Change::Cut(direction(pair, both)));
                self.await_views(SILENCE_LIMIT)
            }
            Fault::Heal { to, both } => {
                let pair = self.find_link(id, to)?;
                let is_healed = |cut| cut == pair || both && cut == (pair.1, pair.0);
                self.faults.cuts.retain(|cut| !is_healed(*cut));
                self.apply(Change::Mend(direction(pair, both)));
                self.await_views(START_LIMIT)
            }
            Fault::Hold { to, after } => {
                let pair = self.find_link(id, to)?;
                self.learn_heartbeats();
                require(
                    self.faults.holds.insert(pair),
                    "a link that is not held yet",
                )?;
                match after {
                    0 => self.apply(Change::Clog(direction(pair, false))),
                    _ => self.faults.count_down(pair.0, Some(pair.1), after),
                }
                Ok(())
            }
            Fault::Release { to } => {
                let pair = self.find_link(id, to)?;
                require(self.faults.holds.remove(&pair), "a link that is held")?;
                self.faults.countdowns.remove(&(pair.0, Some(pair.1)));
                self.apply(Change::Unclog(direction(pair, false)));
                self.await_views(START_LIMIT)
            }
            Fault::Stranger(text) => self.stranger(id, text),
            Fault::Flood => {
                let id = self.find_awake(id)?;
                for number in 1..=FLOOD {
                    self.apply(Change::Open(Self::client(id, number), LINKS));
                }
                Ok(())
            }
        }
    }

    fn crash(&mut self, id: u64) -> Result<(), Mistake> {
        let id = self.find_running(id)?;
        self.kill(id);
        let detected = self.run_until(CRASH_LIMIT, |master| {
            let mut others = master.awake().into_iter();
            others.all(|other| master.view(other) & 1 << id == 0)
        });
        let message = "a crashed server is still listed: ";
        let expected = "its peers to notice within 1 s";
        if detected {
            Ok(())
        } else {
            Err(Mistake::new(message, id.to_string(), expected))
        }
    }

    fn kill(&mut self, id: u16) {
        self.apply(Change::Kill(Host(id), CrashMode::Fin));
        self.running.remove(&id);
        self.faults.paused.remove(&id);
        self.faults.countdowns.remove(&(id, None));
    }

    fn stranger(&mut self, id: u64, text: &[u8]) -> Result<(), Mistake> {
        let client = Self::client(self.find_awake(id)?, STRANGER);
        self.apply(Change::Open(client, LINKS));
        self.engine.observer().observer().has_stranger = true;
        self.say(client, text);
        self.apply(Change::Finish(client));
        self.run_until(STRANGER_LIMIT, |master| {
            !master.engine.observer().observer().has_stranger
        });
        self.apply(Change::Leave(client));
        Ok(())
    }

    /// Sends a server a broadcast, whose messages may end a countdown.
    ///
    /// A server writes to all its peers in one step of the simulator, but `kill after` strikes
    /// between two writes. The links that come too late therefore get room for only one byte, and a
    /// peer ignores an incomplete line.
    pub(super) fn say_counted(&mut self, id: u16, line: &[u8]) {
        let left = self
            .faults
            .countdowns
            .get(&(id, None))
            .map(|countdown| countdown.left);
        let view = self.view(id);
        let peers = (0..MAX_HOSTS).filter(|peer| *peer != id && view & 1 << peer != 0);
        let in_time = left
            .and_then(|left| left.try_into().ok())
            .unwrap_or(usize::MAX);
        let late: Vec<_> = peers
            .skip(in_time)
            .map(|peer| direction((id, peer), false))
            .collect();
        for link in &late {
            self.apply(Change::Buffer(*link, 1));
        }
        self.say(Self::client(id, 0), line);
        if !late.is_empty() {
            self.run_until(SEND_LIMIT, |master| !master.running.contains_key(&id));
        } else if self.faults.tick().is_some() {
            // Otherwise the next broadcast could share a write with this one.
            self.sleep(self.flight);
        }
        for link in late {
            self.apply(Change::Buffer(link, 0));
        }
    }

    /// Counts the latest messages, and applies the faults whose countdowns they end.
    pub(super) fn strike(&mut self) {
        let messages = std::mem::take(&mut self.engine.observer().observer().messages);
        let mut due = BTreeSet::new();
        for key in messages
            .into_iter()
            .flat_map(|(from, to)| [(from, None), (from, Some(to))])
        {
            let countdown = self.faults.countdowns.get_mut(&key);
            if let Some(countdown) = countdown.filter(|countdown| countdown.has_begun) {
                countdown.left -= 1;
                if countdown.left == 0 {
                    self.faults.countdowns.remove(&key);
                    due.insert(key);
                }
            }
        }
        if due.is_empty() {
            return;
        }
        // The last message must arrive, but a plan's `kill` may drop what is in flight.
        for (from, _) in due.iter().filter(|(_, to)| to.is_none()) {
            self.apply(Change::Pause(Host(*from)));
        }
        self.engine.run_until(self.engine.now() + self.flight);
        for (from, to) in due {
            if let Some(to) = to {
                self.apply(Change::Clog(direction((from, to), false)));
            } else {
                self.kill(from);
                self.faults.struck.insert(from, Death::Unnoticed);
            }
        }
    }

    /// Waits until each server lists the servers that it can reach. During a hold, which a server
    /// notices only if it lasts, the server may list others too.
    fn await_views(&mut self, limit: Duration) -> Result<(), Mistake> {
        let settled = self.run_until(limit, |master| {
            let awake = master.awake();
            awake.iter().all(|&id| {
                let least: u64 = master.reachable(id).iter().map(|peer| 1 << peer).sum();
                let Faults { cuts, holds, .. } = &master.faults;
                let heard = awake.iter().filter(|peer| !cuts.contains(&(**peer, id)));
                let most = if holds.is_empty() {
                    least
                } else {
                    heard.map(|peer| 1 << peer).sum()
                };
                let view = master.view(id);
                view & least == least && view & most == view
            })
        });
        let message = "the servers have not noticed the change";
        let expected = "each server to list exactly those that it can reach";
        if settled {
            Ok(())
        } else {
            Err(Mistake::new(message, "", expected))
        }
    }

    fn awake(&self) -> Vec<u16> {
        let running = self.running.keys().copied();
        running
            .filter(|id| !self.faults.paused.contains(id))
            .collect()
    }

    /// Returns a server and those with which it can exchange messages.
    pub(super) fn reachable(&self, id: u16) -> Vec<u16> {
        let mut peers = self.awake();
        peers
            .retain(|&peer| !self.faults.is_blocked(id, peer) && !self.faults.is_blocked(peer, id));
        peers
    }

    pub(super) fn find_running(&mut self, id: u64) -> Result<u16, Mistake> {
        let id = u16::try_from(id).unwrap_or(u16::MAX);
        if let Some(death) = self.faults.struck.get_mut(&id) {
            *death = Death::Reported;
        }
        require(self.running.contains_key(&id), "a server that is running").map(|()| id)
    }

    pub(super) fn find_awake(&mut self, id: u64) -> Result<u16, Mistake> {
        let id = self.find_running(id)?;
        require(
            !self.faults.paused.contains(&id),
            "a server that is not paused",
        )
        .map(|()| id)
    }

    fn find_link(&self, from: u64, to: u64) -> Result<(u16, u16), Mistake> {
        if from == to {
            return Err(invalid_pid(to, "two different servers"));
        }
        let member = |id| match host_id(id)? {
            id if id < self.size => Ok(id),
            id => Err(invalid_pid(id, "an id below the N of the last `start`")),
        };
        Ok((member(from)?, member(to)?))
    }
}
