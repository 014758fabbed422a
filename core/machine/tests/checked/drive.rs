//! A small correct driver that is controlled by its input, and breaks one rule on request.

use crate::echo::{Echo, EchoEvent};
use chatroom_machine::{
    Action, Checked, Checks, Conn, Dialled, Disconnect, Duration, Incoming, Instant, ListenerId,
    Machine, Rule, Side, gather,
};
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Dialling,
    Open,
    Finished,
}

/// What the driver knows about a connection.
#[derive(Clone, Copy, Debug)]
struct Socket {
    stage: Stage,
    paused: bool,
}

pub(crate) struct Driver<'a> {
    input: &'a [u8],
    fault: Option<Rule>,
    pub(crate) machine: Checked<Echo>,
    now: Instant,
    sockets: BTreeMap<Conn, Socket>,
    closed: Option<Conn>,
    listener_paused: bool,
    pub(crate) halted: bool,
}

/// Runs the machine and the driver on `input`. Returns the first rule that is broken.
pub(crate) fn run(fault: Option<Rule>, input: &[u8], checks: Checks) -> Option<Rule> {
    let of = |side| fault.filter(|rule| rule.side() == side);
    let mut driver = Driver {
        input,
        fault: of(Side::Driver),
        machine: Checked::new(Echo::new(of(Side::Machine)), checks),
        now: Instant::ZERO,
        sockets: BTreeMap::new(),
        closed: None,
        listener_paused: false,
        halted: false,
    };
    driver.begin();
    while !driver.input.is_empty() && driver.machine.breaches().is_empty() {
        driver.step();
    }
    driver.drain();
    driver.machine.breaches().first().map(|breach| breach.rule)
}

impl Driver<'_> {
    fn byte(&mut self) -> usize {
        match self.input.split_first() {
            Some((&byte, rest)) => {
                self.input = rest;
                usize::from(byte)
            }
            None => 0,
        }
    }

    fn breaks(&self, rule: Rule) -> bool {
        self.fault == Some(rule)
    }

    fn begin(&mut self) {
        if self.breaks(Rule::CallBeforeStart) {
            self.machine.handle_timeout(self.now);
        }
        self.machine.handle_start(self.now);
    }

    fn pick(&mut self, stages: &[Stage]) -> Option<(Conn, Socket)> {
        let which = self.byte();
        let fit = self
            .sockets
            .iter()
            .filter(|(_, socket)| stages.contains(&socket.stage));
        let fit: Vec<_> = fit.map(|(conn, socket)| (*conn, *socket)).collect();
        fit.get(which % fit.len().max(1)).copied()
    }

    /// Ignores the answers to valid calls: the checker verifies them.
    fn step(&mut self) {
        let kind = self.byte() % 16;
        if self.halted && !self.breaks(Rule::CallAfterHalt) {
            match kind {
                0 => self.machine.handle_start(self.now),
                1 => self.machine.handle_timeout(self.now),
                2 => self.machine.handle_shutdown(self.now),
                _ => {}
            }
            return self.drain();
        }
        match kind {
            0 | 1 if !self.listener_paused || self.breaks(Rule::AcceptedWhilePaused) => {
                let remote = Incoming::default();
                if let Ok(conn) = self
                    .machine
                    .handle_accepted(self.now, ListenerId(0), remote)
                {
                    let socket = Socket {
                        stage: Stage::Open,
                        paused: false,
                    };
                    self.sockets.insert(conn, socket);
                }
            }
            2 if !self.listener_paused => {
                self.machine.handle_accept_failed(self.now, ListenerId(0))
            }
            3 => {
                if let Some((conn, _)) = self.pick(&[Stage::Dialling]) {
                    let connects = !self.byte().is_multiple_of(3);
                    let outcome = if connects {
                        Dialled::Connected
                    } else {
                        Dialled::Failed
                    };
                    match (self.sockets.get_mut(&conn), connects) {
                        (Some(socket), true) => socket.stage = Stage::Open,
                        _ => drop(self.sockets.remove(&conn)),
                    }
                    let _ = self.machine.handle_dialled(self.now, conn, outcome);
                }
            }
            4..=7 => self.read(),
            8 | 9 => {
                if let Some((conn, _)) = self.pick(&[Stage::Open, Stage::Finished]) {
                    self.send(conn);
                }
            }
            10 => {
                if let Some((conn, socket)) = self.pick(&[Stage::Open])
                    && (!socket.paused || self.breaks(Rule::ReadWhilePaused))
                {
                    self.sockets
                        .entry(conn)
                        .and_modify(|socket| socket.stage = Stage::Finished);
                    let _ = self
                        .machine
                        .handle_disconnected(self.now, conn, Disconnect::Finished);
                }
            }
            11 => {
                if let Some((conn, _)) = self.pick(&[Stage::Open, Stage::Finished]) {
                    self.sockets.remove(&conn);
                    let _ = self
                        .machine
                        .handle_disconnected(self.now, conn, Disconnect::Broken);
                }
            }
            12 => {
                let early = self.breaks(Rule::TimeWentBack) && self.now > Instant::ZERO;
                let by = Duration::from_millis(u64::from(early));
                self.machine.handle_timeout(self.now - by);
            }
            13 | 14 => {
                let next = self.machine.poll_timeout().map_or(self.now, |next| next.at);
                let ms = self.byte() as u64 / 8;
                self.now = self
                    .now
                    .max(next.min(self.now + Duration::from_millis(8 * ms)));
                self.machine.handle_timeout(self.now);
            }
            15 if self.byte() > 250 => self.machine.handle_shutdown(self.now),
            15 if self.byte() < 20 => self.machine.handle_start(self.now),
            _ => {}
        }
        // Sometimes the driver drains late.
        if self.byte() > 40 {
            self.drain();
        }
    }

    fn read(&mut self) {
        let bytes = match self.byte() {
            255 => &b"crash!"[..],
            240.. => b"q",
            other => &b"abcdefghijklmnoprstuvwxyz"[..other % 25],
        };
        if let Some(dead) = self.closed.filter(|_| self.breaks(Rule::CallOnDead)) {
            let _ = self.machine.handle_bytes(self.now, dead, bytes);
        }
        let open = match self.fault {
            Some(Rule::CallInWrongState) => &[Stage::Open, Stage::Finished, Stage::Dialling][..],
            _ => &[Stage::Open],
        };
        if let Some((conn, socket)) = self.pick(open)
            && (!socket.paused || self.breaks(Rule::ReadWhilePaused))
        {
            let _ = self.machine.handle_bytes(self.now, conn, bytes);
        } else if self.halted {
            let _ = self.machine.handle_bytes(self.now, Conn::new(0, 0), bytes);
        }
    }

    fn send(&mut self, conn: Conn) {
        let most = self.byte();
        let count = gather(&self.machine, conn, most).len();
        let count = count + usize::from(self.breaks(Rule::SentTooMuch));
        if count > 0 {
            let _ = self.machine.handle_sent(self.now, conn, count);
        }
    }

    fn drain(&mut self) {
        while self.machine.breaches().is_empty()
            && let Some(action) = self.machine.poll()
        {
            self.perform(action);
        }
    }

    fn perform(&mut self, action: Action<EchoEvent>) {
        match action {
            Action::Dial { conn, .. } => {
                let socket = Socket {
                    stage: Stage::Dialling,
                    paused: false,
                };
                self.sockets.insert(conn, socket);
            }
            Action::Send(conn) if self.sockets.contains_key(&conn) => {
                let dialling = self.sockets[&conn].stage == Stage::Dialling;
                if !dialling && self.byte() > 100 {
                    self.send(conn);
                }
            }
            Action::Pause(conn) => {
                self.sockets
                    .entry(conn)
                    .and_modify(|socket| socket.paused = true);
            }
            Action::Resume(conn) => {
                self.sockets
                    .entry(conn)
                    .and_modify(|socket| socket.paused = false);
            }
            Action::Close(conn) => {
                self.sockets.remove(&conn);
                self.closed = Some(conn);
            }
            Action::PauseAccept(_) => self.listener_paused = true,
            Action::ResumeAccept(_) => self.listener_paused = false,
            Action::Halt(_) => {
                self.halted = true;
                self.sockets.clear();
            }
            Action::Send(_) | Action::Event(_) => {}
            Action::Store(_) | Action::Discard { .. } => panic!("the echo has no volumes"),
        }
    }
}
