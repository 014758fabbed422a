//! Forwards every call to the machine and checks it.

use super::call::{Answer, Before, Call, InvalidCall};
use super::rule::Rule;
use super::table::Stage;
use super::{Checked, Phase};
use crate::{
    Action, ApiMisuse, Conn, Dialled, Disconnect, Incoming, Instant, ListenerId, Machine, Refused,
    Rights, VolumeId, VolumeKind, forward,
};
use alloc::format;
use alloc::string::String;

impl<M: Machine> Machine for Checked<M> {
    type Event = M::Event;

    forward!(self, self.machine => volumes, refusal, pending, unsaved, poll_timeout, suspects,
        input_room, client_listener, urgent_input, check_invariants,
        handle_free_space, take_abandoned, take_dropped);

    fn handle_start(&mut self, now: Instant) {
        let before = self.before(now);
        self.enter(now, "handle_start");
        self.machine.handle_start(now);
        if self.phase == Phase::New {
            self.phase = Phase::Running;
            self.end_call();
        } else {
            self.end_call_without_effect("a repeated handle_start", before);
        }
    }

    fn handle_accepted(
        &mut self,
        now: Instant,
        listener: ListenerId,
        remote: Incoming,
    ) -> Result<Conn, Refused> {
        let before = match self.phase {
            Phase::Halted => Some(self.before(now)),
            Phase::New | Phase::Running | Phase::Ending => None,
        };
        let runs = self.enter_running(now, "handle_accepted");
        if runs && self.paused_listeners.contains(listener) {
            let detail = format!("handle_accepted at listener {}", listener.0);
            self.breach(Rule::AcceptedWhilePaused, detail);
        }
        self.timeout = None;
        let answer = self.machine.handle_accepted(now, listener, remote);
        match (answer, before) {
            (Ok(conn), Some(_)) => {
                let detail = format!("{conn} was accepted after the halt");
                self.breach(Rule::ActiveAfterHalt, detail);
            }
            (Err(Refused), Some(before)) => {
                self.end_call_without_effect("handle_accepted after the halt", before);
            }
            (Ok(conn), None) => {
                self.end_call();
                self.add_connection(conn, Stage::Open);
            }
            (Err(Refused), None) => self.end_call(),
        }
        answer
    }

    fn handle_accept_failed(&mut self, now: Instant, listener: ListenerId) {
        let before = self.before(now);
        let runs = self.enter_running(now, "handle_accept_failed");
        self.timeout = None;
        self.machine.handle_accept_failed(now, listener);
        if self.phase == Phase::Halted {
            self.end_call_without_effect("handle_accept_failed after the halt", before);
            return;
        }
        self.end_call();
        if runs && !self.paused_listeners.contains(listener) {
            self.accept_failed.insert(listener);
        }
    }

    fn handle_dialled(
        &mut self,
        now: Instant,
        conn: Conn,
        outcome: Dialled,
    ) -> Result<(), ApiMisuse> {
        let call = Call::Dialled(conn, outcome);
        let invalid = match self.table.stage(conn) {
            Stage::Dialling => None,
            Stage::Open | Stage::Finished => InvalidCall::STATE,
            Stage::Dead => InvalidCall::DEAD,
        };
        let before = self.begin_call(now, call, invalid);
        self.timeout = None;
        let answer = self.machine.handle_dialled(now, conn, outcome);
        let took_effect = self.check_result(call, invalid, before, answer);
        let closed = invalid.is_none() && closed_meanwhile(before, answer);
        if took_effect || (closed && outcome == Dialled::Connected) {
            match (outcome, self.table.get(conn)) {
                (Dialled::Connected, Some(entry)) => entry.stage = Stage::Open,
                (Dialled::Connected, None) => {}
                (Dialled::Failed, _) => self.end_connection(conn, before.drained),
            }
        }
        answer
    }

    fn handle_bytes(&mut self, now: Instant, conn: Conn, bytes: &[u8]) -> Result<(), ApiMisuse> {
        let call = Call::Bytes(conn, bytes.len());
        let invalid = self.check_read(conn);
        let before = self.begin_call(now, call, invalid);
        self.timeout = None;
        let answer = self.machine.handle_bytes(now, conn, bytes);
        self.check_result(call, invalid, before, answer);
        answer
    }

    fn handle_sent(&mut self, now: Instant, conn: Conn, count: usize) -> Result<(), ApiMisuse> {
        let call = Call::Sent(conn, count);
        let thorough = self.checks.thorough;
        let invalid = match self.table.stage(conn) {
            Stage::Dead => InvalidCall::DEAD,
            Stage::Dialling if count == 0 => InvalidCall::new(Rule::CallInWrongState, Answer::Any),
            Stage::Dialling => InvalidCall::new(Rule::CallInWrongState, Answer::Err),
            Stage::Open | Stage::Finished if thorough && !self.has_pending(conn, count) => {
                InvalidCall::TOO_MUCH
            }
            Stage::Open | Stage::Finished => None,
        };
        let before = self.begin_call(now, call, invalid);
        // If the machine has closed the connection meanwhile, nothing is pending, and `invalid` is
        // set.
        if thorough && invalid.is_none() && count > 0 {
            self.check_connection(conn);
        }
        let answer = self.machine.handle_sent(now, conn, count);
        if self.check_result(call, invalid, before, answer) && thorough {
            self.record_sent(conn, count);
        }
        answer
    }

    fn handle_disconnected(
        &mut self,
        now: Instant,
        conn: Conn,
        disconnect: Disconnect,
    ) -> Result<(), ApiMisuse> {
        let call = Call::Disconnected(conn, disconnect);
        let invalid = match disconnect {
            Disconnect::Finished => self.check_read(conn),
            Disconnect::Broken => match self.table.stage(conn) {
                Stage::Dead => InvalidCall::DEAD,
                Stage::Dialling => InvalidCall::STATE,
                Stage::Open | Stage::Finished => None,
            },
        };
        let before = self.begin_call(now, call, invalid);
        self.timeout = None;
        let answer = self.machine.handle_disconnected(now, conn, disconnect);
        let took_effect = self.check_result(call, invalid, before, answer);
        let closed = invalid.is_none() && closed_meanwhile(before, answer);
        if took_effect || (closed && disconnect == Disconnect::Finished) {
            match (disconnect, self.table.get(conn)) {
                (Disconnect::Finished, Some(entry)) => entry.stage = Stage::Finished,
                (Disconnect::Finished, None) => {}
                (Disconnect::Broken, _) => self.end_connection(conn, before.drained),
            }
        }
        answer
    }

    fn handle_recovered(&mut self, now: Instant, volume: VolumeId, number: u64, record: &[u8]) {
        self.enter_recovery(now, "handle_recovered");
        self.machine.handle_recovered(now, volume, number, record);
        self.end_call();
    }

    fn handle_recovery_done(&mut self, now: Instant, volume: VolumeId, next: u64) {
        self.enter_recovery(now, "handle_recovery_done");
        self.machine.handle_recovery_done(now, volume, next);
        self.end_call();
    }

    fn handle_stored(
        &mut self,
        now: Instant,
        volume: VolumeId,
        count: usize,
    ) -> Result<(), ApiMisuse> {
        self.enter_running(now, "handle_stored");
        self.timeout = None;
        let machine = &self.machine;
        // For a snapshot, the count may include records that a later one has replaced.
        let kind = machine
            .volumes()
            .get(usize::from(volume.0))
            .map(|volume| volume.kind);
        let invalid = match kind {
            None => true,
            Some(VolumeKind::Snapshot) => false,
            Some(VolumeKind::Log) => count > 0 && machine.unsaved(volume, count - 1).is_none(),
        };
        let call = format_args!("handle_stored({}, {count})", volume.0);
        if invalid {
            self.breach(Rule::SentTooMuch, format!("{call}"));
        }
        let answer = self.machine.handle_stored(now, volume, count);
        match (invalid, answer) {
            (true, Ok(())) => self.breach(Rule::InvalidCallAccepted, format!("{call} is Ok")),
            (false, Err(error)) => {
                self.breach(Rule::ValidCallRefused, format!("{call} is {error:?}"));
            }
            (true, Err(_)) => {}
            (false, Ok(())) => self.end_call(),
        }
        answer
    }

    fn handle_rights(&mut self, now: Instant, conn: Conn, rights: Rights) -> Result<(), Refused> {
        let before = self.before(now);
        let runs = self.enter_running(now, "handle_rights");
        let is_open = matches!(self.table.stage(conn), Stage::Open | Stage::Finished);
        if runs && !is_open {
            self.breach(Rule::CallOnDead, format!("handle_rights({conn})"));
        }
        let answer = self.machine.handle_rights(now, conn, rights);
        match answer {
            Ok(()) if !is_open => {
                self.breach(Rule::InvalidCallAccepted, format!("handle_rights({conn})"));
            }
            Ok(()) => self.end_call(),
            Err(Refused) => self.end_call_without_effect("a refused handle_rights", before),
        }
        answer
    }

    fn handle_remotes(&mut self, now: Instant, count: u32) -> Result<(), Refused> {
        let before = self.before(now);
        self.enter_running(now, "handle_remotes");
        self.timeout = None;
        let answer = self.machine.handle_remotes(now, count);
        match answer {
            Ok(()) if self.phase == Phase::Halted => {
                let detail = String::from("the remotes changed after the halt");
                self.breach(Rule::ActiveAfterHalt, detail);
            }
            Ok(()) => self.end_call(),
            Err(Refused) => self.end_call_without_effect("a refused handle_remotes", before),
        }
        answer
    }

    fn handle_timeout(&mut self, now: Instant) {
        let before = self.before(now);
        let next = self.checks.thorough.then(|| self.machine.poll_timeout());
        let early = next.is_some_and(|next| next.is_none_or(|next| next.at > now));
        self.enter(now, "handle_timeout");
        if self.phase == Phase::New {
            let detail = String::from("handle_timeout before handle_start");
            self.breach(Rule::CallBeforeStart, detail);
        }
        self.machine.handle_timeout(now);
        if self.phase == Phase::Halted || (early && before.drained) {
            self.end_call_without_effect("a timeout that is not due", before);
        } else {
            self.timeout = Some(now);
            self.end_call();
        }
    }

    fn handle_shutdown(&mut self, now: Instant) {
        let before = self.before(now);
        self.enter(now, "handle_shutdown");
        self.timeout = None;
        self.machine.handle_shutdown(now);
        match self.phase {
            Phase::New => {
                let detail = String::from("handle_shutdown before handle_start");
                self.breach(Rule::CallBeforeStart, detail);
                self.phase = Phase::Ending;
                self.end_call();
            }
            Phase::Running => {
                self.phase = Phase::Ending;
                self.end_call();
            }
            Phase::Ending | Phase::Halted => {
                self.end_call_without_effect("a repeated handle_shutdown", before);
            }
        }
    }

    fn poll(&mut self) -> Option<Action<Self::Event>> {
        let action = self.machine.poll();
        match &action {
            Some(action) => self.check_action(action),
            None => self.check_drained(),
        }
        action
    }
}

/// Returns whether a valid call failed because of a `Close` that has not been polled yet.
fn closed_meanwhile(before: Before, answer: Result<(), ApiMisuse>) -> bool {
    !before.drained && answer == Err(ApiMisuse::Stale)
}

impl<M: Machine> Checked<M> {
    /// Begins a call that must come before `handle_start`.
    fn enter_recovery(&mut self, now: Instant, call: &'static str) {
        self.enter(now, call);
        if self.phase != Phase::New {
            let detail = format!("{call} after handle_start");
            self.breach(Rule::CallInWrongState, detail);
        }
    }
}
