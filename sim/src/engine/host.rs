//! Hosts: their incarnations, clocks and timers, and the actions of their machines.

use super::clock::Clock;
use super::erased::AnyMachine;
use super::queue::Kind;
use super::{Flow, Run, Spawn};
use super::{client::ClientState, disk::DiskState};
use crate::names::{Host, Incarnation, Peer};
use crate::net::link::State;
use crate::observer::{Cause, Ending, Event};
use crate::plan::CrashMode;
use crate::random::Choice;
use chatroom_machine::{
    Action, Checked, Checks, Conn, Halt, Instant, ListenerId, Machine, Timeout,
};
use std::collections::VecDeque;

/// How many actions of a machine that has panicked are looked at.
const MAX_LAST_ACTIONS: usize = 1_000;

/// The connection that an open handle of a machine refers to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot {
    pub(super) conn: Conn,
    pub(super) link: usize,
    pub(super) side: usize,
}

/// A message that a machine has dropped for lack of a link.
pub(crate) struct Dropped {
    /// How many events the observer had seen.
    pub(crate) steps: u64,
    pub(crate) at: Instant,
    pub(crate) from: Host,
    pub(crate) to: Host,
    pub(crate) bytes: Vec<u8>,
}

/// A listener of a host.
#[derive(Debug, Default)]
pub(super) struct ListenerState {
    pub(super) paused: bool,
    /// The links that wait to be accepted.
    pub(super) queue: VecDeque<usize>,
}

/// The state of a host, except for its machine.
pub(super) struct HostState {
    /// The number of servers in the grid, and the number that the machine was last told.
    pub(super) servers: u16,
    known_servers: u16,
    /// The number of incarnations, including the current one.
    pub(super) incarnations: u32,
    pub(super) up: bool,
    pub(super) paused: bool,
    /// The host went silent and answers nothing.
    pub(super) silent: bool,
    pub(super) accept_failed: bool,
    /// Whether a shutdown was requested while it was paused.
    pub(super) stop: bool,
    /// Whether this incarnation was asked to shut down.
    pub(super) is_stopping: bool,
    /// The connections of the machine's handles, by each handle's index (its slot).
    pub(super) slots: Vec<Option<Slot>>,
    pub(super) listeners: Vec<ListenerState>,
    pub(super) clock: Clock,
    pub(super) clients: Vec<ClientState>,
    /// The machine's current timeout.
    timeout: Option<Timeout>,
    /// When the armed timer event is due; `u64::MAX` if there is none.
    timer_at: u64,
    timer_stamp: u32,
    /// The number of timers armed so far, which seeds the next timer's random delay.
    timers: u64,
    /// The number of resumes so far, which seeds the order in which the next resume reports events.
    resumes: u64,
    /// The number of inputs until the next check of the machine's invariants.
    pub(super) inputs_until_check: u64,
    /// Created when a machine has volumes, or when the plan changes the disk.
    pub(super) disk: Option<Box<DiskState>>,
}

impl HostState {
    pub(super) fn new(servers: u16) -> Self {
        Self {
            servers,
            known_servers: servers,
            incarnations: 0,
            up: false,
            paused: false,
            silent: false,
            accept_failed: false,
            stop: false,
            is_stopping: false,
            slots: Vec::new(),
            listeners: Vec::new(),
            clock: Clock::new(0),
            clients: Vec::new(),
            timeout: None,
            timer_at: u64::MAX,
            timer_stamp: 0,
            timers: 0,
            resumes: 0,
            inputs_until_check: 0,
            disk: None,
        }
    }

    /// Returns whether the machine can be called.
    pub(super) const fn is_awake(&self) -> bool {
        self.up && !self.paused
    }

    pub(super) fn listener(&mut self, listener: ListenerId) -> &mut ListenerState {
        let index = usize::from(listener.0);
        if self.listeners.len() <= index {
            self.listeners
                .resize_with(index + 1, ListenerState::default);
        }
        &mut self.listeners[index]
    }

    /// Returns the connection of an open handle.
    pub(super) fn slot(&self, conn: Conn) -> Option<Slot> {
        let slot = self.slots.get(conn.slot()).copied().flatten()?;
        (slot.conn == conn).then_some(slot)
    }

    /// Releases a handle.
    pub(super) fn unbind(&mut self, conn: Conn) {
        if self.slot(conn).is_some() {
            self.slots[conn.slot()] = None;
        }
    }
}

impl Run<'_> {
    /// Returns the current incarnation of a host, or the last one if it is down.
    pub(super) fn who(&self, host: usize) -> Incarnation {
        Incarnation {
            host: Host(u16::try_from(host).unwrap_or(u16::MAX)),
            number: self.hosts[host].incarnations.saturating_sub(1),
        }
    }

    /// Returns the machine of a host that is up, and the host's local time. Notes the call, so that
    /// a panic can be attributed to it.
    pub(super) fn call(
        &mut self,
        host: usize,
        what: &'static str,
    ) -> Option<(&mut Checked<AnyMachine>, Instant)> {
        self.last_call = (u16::try_from(host).unwrap_or(u16::MAX), what);
        let local = self.hosts[host].clock.local(self.now);
        Some((self.machines[host].as_mut()?, local))
    }

    /// Registers the connection of a new handle.
    pub(super) fn bind(&mut self, host: usize, slot: Slot) {
        let index = slot.conn.slot();
        let slots = &mut self.hosts[host].slots;
        if slots.len() <= index {
            slots.resize(index + 1, None);
        }
        slots[index] = Some(slot);
    }

    /// Starts the next incarnation of a host that is down.
    pub(super) fn start(&mut self, host: usize) -> Flow {
        if self.hosts[host].up {
            return Ok(());
        }
        let was_silent = self.hosts[host].silent;
        let state = &mut self.hosts[host];
        state.incarnations += 1;
        state.up = true;
        state.paused = false;
        state.silent = false;
        state.stop = false;
        state.is_stopping = false;
        state.known_servers = self.plan.hosts;
        state.accept_failed = false;
        state.inputs_until_check = 0;
        state.clock = Clock::new(self.now);
        state.timeout = None;
        state.timer_at = u64::MAX;
        for listener in &mut state.listeners {
            listener.paused = false;
        }
        if was_silent {
            self.end_silence(host)?;
        }
        let who = self.who(host);
        let args = Spawn {
            host: who.host,
            incarnation: who.number,
            hosts: self.plan.hosts,
            seed: Choice::seed(self.plan.seed)
                .on("birth")
                .at(u64::from(who.host.0))
                .at(u64::from(who.number))
                .bits(),
        };
        self.reporter
            .report(self.now, &self.machines, &Event::Started { who })?;
        self.last_call = (who.host.0, "spawn");
        let world = self.world;
        let machine = world.spawn_on(&args, &mut || self.host_disk(host));
        self.machines[host] = Some(Checked::new(machine, Checks::quick()));
        self.collect_dropped(host);
        self.recover(host)?;
        if let Some((machine, now)) = self.call(host, "handle_start") {
            machine.handle_start(now);
        }
        self.drain(host)?;
        self.report_servers(host)
    }

    /// Tells a machine that is awake the number of servers, if it changed.
    pub(super) fn report_servers(&mut self, host: usize) -> Flow {
        let state = &mut self.hosts[host];
        let servers = state.servers;
        if !state.is_awake() || state.known_servers == servers {
            return Ok(());
        }
        state.known_servers = servers;
        if let Some((machine, now)) = self.call(host, "handle_remotes") {
            // A machine that refuses continues as before.
            let _ = machine.handle_remotes(now, servers.into());
        }
        self.drain(host)
    }

    /// Ends an incarnation. Its connections end as `how` says.
    pub(super) fn end(&mut self, host: usize, how: Ending) -> Flow {
        if !self.hosts[host].up {
            return Ok(());
        }
        let who = self.who(host);
        self.release_disk(host, how);
        let state = &mut self.hosts[host];
        state.up = false;
        state.paused = false;
        state.timeout = None;
        state.timer_at = u64::MAX;
        state.timer_stamp = state.timer_stamp.wrapping_add(1);
        state.silent = how == Ending::Killed(CrashMode::Silence);
        let slots = std::mem::take(&mut state.slots);
        let mut queued = Vec::new();
        for listener in &mut state.listeners {
            queued.extend(listener.queue.drain(..));
        }
        for slot in slots.into_iter().flatten() {
            self.abandon_side(slot.link, slot.side, how);
        }
        for link in queued {
            self.abandon_side(link, 1, how);
        }
        self.machines[host] = None;
        self.reporter
            .report(self.now, &self.machines, &Event::Ended { who, how })
    }

    /// Ends one side of a link because its incarnation ended.
    fn abandon_side(&mut self, link: usize, side: usize, how: Ending) {
        let held = &mut self.links[link];
        if held.sides.iter().all(|side| side.state == State::Waiting) {
            // The link is not established, so the other side does not know of it.
            held.sides[side].state = State::Gone;
            return self.release(link);
        }
        held.sides[1 - side].cause = Cause::Ended(how);
        let queued = held.sides[side].state == State::Queued;
        if how != Ending::Done {
            let choice = held.pipes[side].draw();
            held.pipes[side].truncate(self.now, choice);
        }
        match how {
            Ending::Killed(CrashMode::Fin) | Ending::Crashed | Ending::Failed | Ending::Done => {
                // A kernel resets connections that were not accepted.
                if queued {
                    self.send_reset(link, side);
                } else {
                    self.finish_and_release(link, side);
                }
            }
            Ending::Killed(CrashMode::Rst) => self.send_reset(link, side),
            Ending::Killed(CrashMode::Silence) => {
                self.links[link].sides[side].state = State::Silent;
                self.arm(link, side);
                self.release(link);
            }
        }
    }

    /// Makes a silent host answer again. It does not know the connections of its earlier
    /// incarnation.
    fn end_silence(&mut self, host: usize) -> Flow {
        for link in 0..self.links.len() {
            for side in 0..2 {
                let held = &mut self.links[link];
                if held.used
                    && held.sides[side].state == State::Silent
                    && held.host(side).is_some_and(|at| at.index() == host)
                {
                    held.sides[side].state = State::Gone;
                    held.sides[1 - side].cause = Cause::Unknown;
                    self.retransmit(link, 1 - side);
                    self.release(link);
                }
            }
        }
        Ok(())
    }

    fn collect_dropped(&mut self, host: usize) {
        let Some(machine) = self.machines[host].as_mut().filter(|_| self.is_detailed) else {
            return;
        };
        for (remote, bytes) in machine.take_dropped() {
            let from = self.who(host).host;
            let steps = self.reporter.steps;
            let at = Instant::from_micros(self.now);
            let route = self.world.route(from, remote);
            self.dropped.extend(route.map(|(to, _)| Dropped {
                steps,
                at,
                from,
                to,
                bytes,
            }));
        }
    }

    /// Performs the machine's actions until there are none left, then updates its timer.
    pub(super) fn drain(&mut self, host: usize) -> Flow {
        loop {
            let Some((machine, local)) = self.call(host, "poll") else {
                return Ok(());
            };
            let action = machine.poll();
            self.check_contract(host)?;
            let Some(action) = action else {
                break;
            };
            match action {
                Action::Send(conn) => {
                    if let Some(slot) = self.hosts[host].slot(conn) {
                        self.pump(host, slot)?;
                    }
                }
                Action::Event(emitted) => {
                    let who = self.who(host);
                    let event = Event::Emitted {
                        who,
                        local,
                        event: &emitted,
                    };
                    self.reporter.report(self.now, &self.machines, &event)?;
                }
                Action::Dial { conn, to } => self.dial(host, conn, to)?,
                Action::Pause(conn) => {
                    if let Some(slot) = self.hosts[host].slot(conn) {
                        self.links[slot.link].sides[slot.side].reading = false;
                    }
                }
                Action::Resume(conn) => {
                    if let Some(slot) = self.hosts[host].slot(conn) {
                        self.links[slot.link].sides[slot.side].reading = true;
                        self.arm(slot.link, 1 - slot.side);
                    }
                }
                Action::Close(conn) => {
                    if let Some(slot) = self.hosts[host].slot(conn) {
                        let machine = self.machines[host].as_mut();
                        let resets =
                            machine.is_some_and(|m| self.world.resets(m.unchecked(), conn));
                        self.close(host, slot, resets)?;
                    }
                }
                Action::PauseAccept(listener) => self.hosts[host].listener(listener).paused = true,
                Action::ResumeAccept(listener) => {
                    self.hosts[host].listener(listener).paused = false;
                    self.schedule_accept(host, listener);
                }
                Action::Store(volume) => self.store(host, volume)?,
                Action::Discard { volume, through } => self.discard(host, volume, through)?,
                Action::Halt(halt) => {
                    self.check_refusal(host)?;
                    if self.machines[host].is_none() {
                        return Ok(());
                    }
                    return self.end(
                        host,
                        match halt {
                            Halt::Crash => Ending::Crashed,
                            Halt::Done | Halt::Unfinished => Ending::Done,
                        },
                    );
                }
            }
        }
        self.collect_dropped(host);
        while let Some(machine) = self.machines[host].as_mut()
            && let Some(conn) = self.world.finished(machine.unchecked())
        {
            if let Some(slot) = self.hosts[host].slot(conn) {
                self.finish_side(slot.link, slot.side);
            }
        }
        self.sample_invariants(host);
        if self.hosts[host].disk.is_some() {
            self.commit(host)?;
        }
        self.rearm(host);
        Ok(())
    }

    /// Reports the events among the actions that a machine still has after a panic.
    pub(super) fn report_last_events(&mut self, host: usize) {
        for _ in 0..MAX_LAST_ACTIONS {
            let Some((machine, local)) = self.call(host, "poll") else {
                return;
            };
            let Some(action) = machine.unchecked().poll() else {
                return;
            };
            if let Action::Event(event) = &action {
                let who = self.who(host);
                let event = Event::Emitted { who, local, event };
                let _ = self.reporter.report(self.now, &self.machines, &event);
            }
        }
    }

    /// Schedules accepting from a listener's queue, at this moment but outside the current call.
    pub(super) fn schedule_accept(&mut self, host: usize, listener: ListenerId) {
        if !self.hosts[host].listener(listener).queue.is_empty() {
            let host = u16::try_from(host).unwrap_or(u16::MAX);
            let listener = listener.0;
            self.queue.push(self.now, Kind::Accept { host, listener });
        }
    }

    /// Makes sure that an event is queued at or before the machine's next timeout. Each host has
    /// one timer event: if the timeout moved to a later moment, the event finds nothing due and is
    /// armed again.
    pub(super) fn rearm(&mut self, host: usize) {
        let Some(machine) = self.machines[host].as_ref() else {
            return;
        };
        let timeout = machine.poll_timeout();
        let state = &mut self.hosts[host];
        state.timeout = timeout;
        let Some(timeout) = timeout else {
            return;
        };
        let at = state.clock.global(timeout.at).max(self.now);
        if at >= state.timer_at || state.paused {
            return;
        }
        state.timer_at = at;
        state.timer_stamp = state.timer_stamp.wrapping_add(1);
        let late = self.net.timer_late.as_micros();
        let late = if late == 0 {
            0
        } else {
            state.timers += 1;
            Choice::seed(self.plan.seed)
                .on("timer")
                .at(host as u64)
                .at(state.timers)
                .below(late + 1)
        };
        let host = u16::try_from(host).unwrap_or(u16::MAX);
        let stamp = state.timer_stamp;
        self.queue
            .push(at.saturating_add(late), Kind::Timer { host, stamp });
    }

    pub(super) fn timer(&mut self, host: u16, stamp: u32) -> Flow {
        let host = usize::from(host);
        let state = &mut self.hosts[host];
        if !state.up || state.timer_stamp != stamp {
            return Ok(());
        }
        state.timer_at = u64::MAX;
        if state.paused {
            return Ok(());
        }
        self.expire(host)
    }

    /// Calls `handle_timeout` if the timeout is due.
    pub(super) fn expire(&mut self, host: usize) -> Flow {
        let local = self.hosts[host].clock.local(self.now);
        let Some(timeout) = self.hosts[host].timeout.filter(|due| due.at <= local) else {
            self.rearm(host);
            return Ok(());
        };
        if timeout.suspects_at.is_some_and(|at| at <= local) {
            self.read_all(host)?;
        }
        if let Some(flood) = &mut self.flood {
            flood.timeout(host);
        }
        if let Some((machine, now)) = self.call(host, "handle_timeout") {
            machine.handle_timeout(now);
        }
        self.drain(host)
    }

    /// Delivers what has arrived on all connections that the machine reads.
    fn read_all(&mut self, host: usize) -> Flow {
        for index in 0..self.hosts[host].slots.len() {
            if let Some(slot) = self.hosts[host].slots.get(index).copied().flatten() {
                self.receive(host, slot)?;
            }
        }
        Ok(())
    }

    pub(super) fn pause(&mut self, host: usize) -> Flow {
        if !self.hosts[host].is_awake() {
            return Ok(());
        }
        self.hosts[host].paused = true;
        let who = self.who(host);
        self.reporter
            .report(self.now, &self.machines, &Event::Paused { who })
    }

    /// Resumes a paused host: accepts the queued links, then reports outcomes of dials, bytes and
    /// ends of connections in a random order, then sets the timer.
    pub(super) fn resume(&mut self, host: usize) -> Flow {
        if !self.hosts[host].up || !self.hosts[host].paused {
            return Ok(());
        }
        let state = &mut self.hosts[host];
        state.paused = false;
        state.timer_at = u64::MAX;
        state.timer_stamp = state.timer_stamp.wrapping_add(1);
        state.resumes += 1;
        let choice = Choice::seed(self.plan.seed)
            .on("resume")
            .at(host as u64)
            .at(state.resumes);
        let mut slots: Vec<Slot> = state.slots.iter().copied().flatten().collect();
        choice.shuffle(&mut slots);
        let who = self.who(host);
        self.reporter
            .report(self.now, &self.machines, &Event::Resumed { who })?;
        for listener in 0..self.hosts[host].listeners.len() {
            self.accept_all(host, ListenerId(u8::try_from(listener).unwrap_or(u8::MAX)))?;
        }
        for slot in slots {
            self.catch_up(host, slot)?;
        }
        if !self.hosts[host].is_awake() {
            return Ok(());
        }
        self.resume_commit(host)?;
        self.report_servers(host)?;
        if self.hosts[host].stop {
            self.stop(host)?;
        }
        if self.hosts[host].is_awake() {
            self.rearm(host);
        }
        Ok(())
    }

    /// Tells a resumed machine what its kernel learned about one connection.
    fn catch_up(&mut self, host: usize, slot: Slot) -> Flow {
        let current = self.hosts[host].slot(slot.conn);
        if current.is_none_or(|now| now.link != slot.link) {
            return Ok(());
        }
        let side = &self.links[slot.link].sides[slot.side];
        match side.dialled {
            Some(true) if side.state == State::Waiting => self.connected(slot.link)?,
            Some(false) => return self.dial_failed(slot.link),
            Some(true) | None => {}
        }
        if self.hosts[host].slot(slot.conn).is_none() {
            return Ok(());
        }
        if self.links[slot.link].sides[slot.side].broken {
            return self.report_break(slot.link, slot.side);
        }
        self.receive(host, slot)?;
        match self.hosts[host].slot(slot.conn) {
            Some(slot) => {
                self.pump(host, slot)?;
                self.drain(host)
            }
            None => Ok(()),
        }
    }

    /// Requests an orderly shutdown of a host.
    pub(super) fn stop(&mut self, host: usize) -> Flow {
        let state = &mut self.hosts[host];
        if !state.up {
            return Ok(());
        }
        state.is_stopping = true;
        state.stop = state.paused;
        if state.paused {
            return Ok(());
        }
        if let Some((machine, now)) = self.call(host, "handle_shutdown") {
            machine.handle_shutdown(now);
        }
        self.drain(host)
    }

    /// Changes a host's clock. If that makes a timeout due, it fires at once.
    pub(super) fn set_clock(&mut self, host: usize, set: impl FnOnce(&mut Clock)) {
        if self.hosts[host].up {
            set(&mut self.hosts[host].clock);
            self.rearm(host);
        }
    }

    /// Returns the host that holds a side, with its handle.
    pub(super) fn holder(&self, link: usize, side: usize) -> Option<(usize, Slot)> {
        let held = &self.links[link].sides[side];
        match held.peer {
            Peer::Host(who) => {
                let host = who.host.index();
                let slot = self.hosts[host].slot(held.conn)?;
                (slot.link == link).then_some((host, slot))
            }
            Peer::Client(_) => None,
        }
    }
}
