//! A small correct machine that uses most of the contract, and breaks one rule on request.

use chatroom_machine::{
    Action, ApiMisuse, Conn, Dialled, Disconnect, Duration, Event, Halt, Incoming, Instant, Level,
    ListenerId, Machine, Refused, RemoteId, Rights, Rule, Timeout,
};
use std::collections::VecDeque;
use std::fmt;

const TICK: Duration = Duration::from_millis(100);
const ACCEPT_RETRY: Duration = Duration::from_millis(50);
const GRACE: Duration = Duration::from_millis(30);
/// The maximum length of a chunk in bytes.
const CHUNK_SIZE: usize = 7;
/// A connection with more queued bytes than this is paused.
const HIGH_WATER: usize = 40;
const MAX_CONNS: usize = 3;

/// An event.
#[derive(Clone, Debug)]
pub(crate) struct EchoEvent(pub(crate) &'static str);

impl fmt::Display for EchoEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl Event for EchoEvent {
    fn level(&self) -> Level {
        Level::Info
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Free,
    /// Closed, but the `Close` has not been polled.
    Closing,
    Dialling,
    Open,
    Finished,
}

#[derive(Clone, Debug)]
struct Slot {
    generation: u32,
    stage: Stage,
    queued: Vec<u8>,
    paused: bool,
}

/// Echoes its input, and appends a `t` to the output of every connection at every tick. `q` closes
/// the connection, `!` crashes.
#[derive(Clone, Debug)]
pub(crate) struct Echo {
    fault: Option<Rule>,
    now: Instant,
    slots: Vec<Slot>,
    actions: VecDeque<Action<EchoEvent>>,
    tick: Option<Instant>,
    dialled: bool,
    listener_paused: bool,
    retry_at: Option<Instant>,
    ending: Option<Instant>,
    halted: bool,
    spins: u32,
}

impl Echo {
    pub(crate) fn new(fault: Option<Rule>) -> Self {
        Self {
            fault,
            now: Instant::ZERO,
            slots: Vec::new(),
            actions: VecDeque::new(),
            tick: None,
            dialled: false,
            listener_paused: false,
            retry_at: None,
            ending: None,
            halted: false,
            spins: 0,
        }
    }

    fn breaks(&self, rule: Rule) -> bool {
        self.fault == Some(rule)
    }

    fn push(&mut self, action: Action<EchoEvent>) {
        self.actions.push_back(action);
    }

    fn take(&mut self, stage: Stage) -> Conn {
        let early = self.breaks(Rule::SlotInUse);
        let free =
            |slot: &Slot| slot.stage == Stage::Free || (early && slot.stage == Stage::Closing);
        let index = self.slots.iter().position(free);
        let index = index.unwrap_or_else(|| {
            let count = 1 + usize::from(self.breaks(Rule::SlotsNotDense));
            let new = Slot {
                generation: 0,
                stage: Stage::Closing,
                queued: Vec::new(),
                paused: false,
            };
            self.slots.extend(std::iter::repeat_n(new, count));
            self.slots.len() - 1
        });
        let slot = &mut self.slots[index];
        slot.stage = stage;
        slot.queued.clear();
        slot.paused = false;
        Conn::new(index as u32, slot.generation)
    }

    fn at(&mut self, conn: Conn) -> Result<&mut Slot, ApiMisuse> {
        let slot = self.slots.get_mut(conn.slot()).ok_or(ApiMisuse::Stale)?;
        let live = !matches!(slot.stage, Stage::Free | Stage::Closing);
        if live && slot.generation == conn.generation() {
            Ok(slot)
        } else {
            Err(ApiMisuse::Stale)
        }
    }

    fn end(&mut self, conn: Conn, gone: bool) {
        let again = self.breaks(Rule::GenerationReused);
        let slot = &mut self.slots[conn.slot()];
        slot.generation += u32::from(!again);
        slot.stage = if gone { Stage::Free } else { Stage::Closing };
        if !gone {
            self.push(Action::Close(conn));
        }
        self.update_listener();
    }

    fn queue(&mut self, conn: Conn, bytes: &[u8]) {
        let silent = self.breaks(Rule::BytesWithoutSend);
        let slot = &mut self.slots[conn.slot()];
        let first = slot.queued.is_empty() && !bytes.is_empty();
        slot.queued.extend_from_slice(bytes);
        let pause = slot.queued.len() > HIGH_WATER && !slot.paused;
        slot.paused |= pause;
        if first && !silent {
            self.push(Action::Send(conn));
        }
        if pause {
            self.push(Action::Pause(conn));
            if self.breaks(Rule::RepeatedAction) {
                self.push(Action::Pause(conn));
            }
        }
    }

    fn conns(&self) -> Vec<Conn> {
        let open = |slot: &Slot| matches!(slot.stage, Stage::Open | Stage::Finished);
        let slots = (0..).zip(&self.slots).filter(|(_, slot)| open(slot));
        slots
            .map(|(index, slot)| Conn::new(index, slot.generation))
            .collect()
    }

    fn update_listener(&mut self) {
        let full = self.conns().len() >= MAX_CONNS;
        let listener_paused = full || self.retry_at.is_some() || self.ending.is_some();
        if listener_paused != self.listener_paused {
            self.listener_paused = listener_paused;
            self.push(if listener_paused {
                Action::PauseAccept(ListenerId(0))
            } else {
                Action::ResumeAccept(ListenerId(0))
            });
        }
    }

    fn halt(&mut self, halt: Halt) {
        self.halted = true;
        self.slots.iter_mut().for_each(|slot| {
            slot.stage = Stage::Closing;
            slot.generation += 1;
        });
        self.actions.clear();
        self.push(Action::Halt(halt));
    }

    fn end_if_done(&mut self) {
        if self.ending.is_some() && !self.halted && self.slots.iter().all(|s| s.queued.is_empty()) {
            self.halt(Halt::Done);
        }
    }

    /// Returns the error, unless one of the rules about errors is to be broken.
    fn error(&mut self, misuse: ApiMisuse) -> Result<(), ApiMisuse> {
        if self.breaks(Rule::UnexpectedOutput) {
            self.push(Action::Event(EchoEvent("wrong")));
        }
        if self.breaks(Rule::InvalidCallAccepted) {
            return Ok(());
        }
        if self.breaks(Rule::WrongError) {
            return Err(ApiMisuse::TooMuch);
        }
        Err(misuse)
    }
}

impl Machine for Echo {
    type Event = EchoEvent;

    fn handle_start(&mut self, now: Instant) {
        self.now = self.now.max(now);
        if self.tick.is_none() && !self.halted {
            self.tick = Some(self.now + TICK);
        }
    }

    fn handle_accepted(
        &mut self,
        now: Instant,
        _: ListenerId,
        _: Incoming,
    ) -> Result<Conn, Refused> {
        self.now = self.now.max(now);
        if self.listener_paused || self.halted {
            return Err(Refused);
        }
        let conn = self.take(Stage::Open);
        self.push(Action::Event(EchoEvent(match self.fault {
            Some(Rule::MultilineEvent) => "two\nlines",
            _ => "accepted",
        })));
        if self.breaks(Rule::SendWithoutBytes) {
            self.push(Action::Send(conn));
        }
        self.update_listener();
        Ok(conn)
    }

    fn handle_accept_failed(&mut self, now: Instant, _: ListenerId) {
        self.now = self.now.max(now);
        if !self.halted && !self.breaks(Rule::AcceptNotPaused) {
            self.retry_at = Some(self.now + ACCEPT_RETRY);
            self.update_listener();
        }
    }

    fn handle_dialled(
        &mut self,
        now: Instant,
        conn: Conn,
        outcome: Dialled,
    ) -> Result<(), ApiMisuse> {
        self.now = self.now.max(now);
        match (self.at(conn).map(|slot| slot.stage), outcome) {
            (Err(misuse), _) => return self.error(misuse),
            (Ok(Stage::Dialling), Dialled::Connected) => {
                self.at(conn)?.stage = Stage::Open;
                self.queue(conn, b"hello");
                self.update_listener();
            }
            (Ok(Stage::Dialling), Dialled::Failed) => self.end(conn, true),
            (Ok(_), _) => return self.error(ApiMisuse::WrongState),
        }
        Ok(())
    }

    fn handle_bytes(&mut self, now: Instant, conn: Conn, bytes: &[u8]) -> Result<(), ApiMisuse> {
        self.now = self.now.max(now);
        match self.at(conn).map(|slot| slot.stage) {
            Err(misuse) => return self.error(misuse),
            Ok(Stage::Open) if self.breaks(Rule::ValidCallRefused) => {
                return Err(ApiMisuse::WrongState);
            }
            Ok(Stage::Open) => {}
            Ok(_) => return self.error(ApiMisuse::WrongState),
        }
        if bytes.contains(&b'!') {
            self.halt(Halt::Crash);
        } else if bytes.contains(&b'q') {
            self.end(conn, false);
        } else {
            self.queue(conn, bytes);
        }
        Ok(())
    }

    fn handle_rights(&mut self, _: Instant, conn: Conn, _: Rights) -> Result<(), Refused> {
        let accepts = self.at(conn).is_ok() || self.breaks(Rule::InvalidCallAccepted);
        if accepts { Ok(()) } else { Err(Refused) }
    }

    fn handle_sent(&mut self, now: Instant, conn: Conn, count: usize) -> Result<(), ApiMisuse> {
        self.now = self.now.max(now);
        let slot = match self.at(conn) {
            Err(misuse) => return self.error(misuse),
            Ok(slot) if count > slot.queued.len() => return self.error(ApiMisuse::TooMuch),
            Ok(slot) => slot,
        };
        slot.queued.drain(..count);
        let done = slot.queued.is_empty();
        let resume = slot.paused && slot.queued.len() < HIGH_WATER / 2;
        slot.paused &= !resume;
        if done && slot.stage == Stage::Finished {
            self.end(conn, false);
        } else if resume {
            self.push(Action::Resume(conn));
        }
        self.end_if_done();
        Ok(())
    }

    fn handle_disconnected(
        &mut self,
        now: Instant,
        conn: Conn,
        disconnect: Disconnect,
    ) -> Result<(), ApiMisuse> {
        self.now = self.now.max(now);
        let slot = match self.at(conn) {
            Err(misuse) => return self.error(misuse),
            Ok(slot) => slot,
        };
        match (disconnect, slot.stage) {
            (Disconnect::Broken, Stage::Open | Stage::Finished) => self.end(conn, true),
            (Disconnect::Finished, Stage::Open) if slot.queued.is_empty() => self.end(conn, false),
            (Disconnect::Finished, Stage::Open) => slot.stage = Stage::Finished,
            _ => return self.error(ApiMisuse::WrongState),
        }
        if disconnect == Disconnect::Broken {
            self.slots[conn.slot()].queued.clear();
        }
        self.end_if_done();
        Ok(())
    }

    fn handle_timeout(&mut self, now: Instant) {
        self.now = self.now.max(now);
        if self.halted {
            return;
        }
        if self.ending.is_some_and(|at| at <= now) {
            self.halt(Halt::Unfinished);
            return;
        }
        if self.retry_at.take_if(|at| *at <= now).is_some() {
            self.update_listener();
        }
        if self.tick.is_some_and(|at| at <= now) {
            self.tick = Some(if self.breaks(Rule::TimeoutNotAhead) {
                self.now
            } else {
                self.now + TICK
            });
            if self.breaks(Rule::PendingChanged) {
                let queued = self.slots.iter_mut().map(|slot| &mut slot.queued);
                queued.for_each(|queued| queued.iter_mut().for_each(|byte| *byte ^= 1));
            }
            for conn in self.conns() {
                self.queue(conn, b"t");
            }
            let missing = |slot: &Slot| slot.stage != Stage::Dialling;
            if self.slots.iter().all(missing) && self.slots.len() < 5 && self.ending.is_none() {
                self.dialled = true;
                let conn = self.take(Stage::Dialling);
                let to = RemoteId(0);
                self.push(Action::Dial { conn, to });
            }
        }
    }

    fn handle_shutdown(&mut self, now: Instant) {
        self.now = self.now.max(now);
        if self.ending.is_none() && !self.halted {
            self.ending = Some(self.now + GRACE);
            self.update_listener();
            self.end_if_done();
        }
    }

    fn poll(&mut self) -> Option<Action<EchoEvent>> {
        if self.breaks(Rule::Livelock) && self.dialled && self.spins < 4_000_100 {
            self.spins += 1;
            return Some(Action::Event(EchoEvent("on and on")));
        }
        let action = self.actions.pop_front();
        match action {
            Some(Action::Close(conn)) => {
                let slot = &mut self.slots[conn.slot()];
                if slot.stage == Stage::Closing {
                    slot.stage = Stage::Free;
                    slot.queued.clear();
                }
                if self.breaks(Rule::DeadHandle) {
                    self.actions.push_front(Action::Send(conn));
                }
            }
            Some(Action::Halt(_)) if self.breaks(Rule::ActiveAfterHalt) => {
                self.push(Action::Event(EchoEvent("still there")));
            }
            _ => {}
        }
        action
    }

    fn pending(&self, conn: Conn, skip: usize) -> &[u8] {
        let Some(slot) = self.slots.get(conn.slot()) else {
            return &[];
        };
        let live = !matches!(slot.stage, Stage::Free | Stage::Closing);
        if !live || slot.generation != conn.generation() {
            return if self.breaks(Rule::PendingOnDead) {
                b"bytes of a dead handle".get(skip..).unwrap_or_default()
            } else {
                &[]
            };
        }
        let from = match self.fault {
            Some(Rule::PiecesDisagree) if slot.queued.len() > CHUNK_SIZE => {
                skip / CHUNK_SIZE * CHUNK_SIZE
            }
            _ => skip,
        };
        let rest = slot.queued.get(from..).unwrap_or_default();
        &rest[..rest.len().min(CHUNK_SIZE)]
    }

    fn poll_timeout(&self) -> Option<Timeout> {
        if !self.actions.is_empty() && !self.breaks(Rule::UndrainedNotDue) {
            return Some(Timeout {
                at: self.now,
                reason: "undrained",
                suspects_at: None,
            });
        }
        if self.halted {
            return None;
        }
        let all = [self.tick, self.retry_at, self.ending];
        let at = all.into_iter().flatten().min()?;
        Some(Timeout {
            at,
            reason: "tick",
            suspects_at: None,
        })
    }
}
