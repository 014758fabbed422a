//! Checks of the machine's output.

use super::rule::Rule;
use super::table::{Listeners, Stage};
use super::{Checked, Phase};
use crate::{Action, Conn, Machine};
use alloc::format;
use alloc::string::String;
use core::fmt;

/// The number of actions at one timestamp beyond which the machine is considered livelocked. No
/// bounded input causes this many.
const MAX_ACTIONS: u32 = 4_000_000;

impl<M: Machine> Checked<M> {
    /// Checks that an action names an open connection.
    pub(super) fn check_open(&mut self, conn: Conn, what: &str) {
        if self.table.get(conn).is_none() && !self.ended_undrained.contains(&conn) {
            let detail = format!("{what}({conn}): the connection is not open");
            self.breach(Rule::DeadHandle, detail);
        }
    }

    pub(super) fn report_repeated(&mut self, what: fmt::Arguments<'_>) {
        if self.checks.thorough {
            self.breach(Rule::RepeatedAction, format!("{what}"));
        }
    }

    /// Checks an action that was polled.
    pub(super) fn check_action(&mut self, action: &Action<M::Event>) {
        if let Some(call) = self.no_effect_call.take() {
            let detail = format!("{call} led to {}", named(action));
            self.breach(Rule::UnexpectedOutput, detail);
        }
        if let Some(wanted) = self.next_timeout.take()
            && wanted.is_none_or(|at| at > self.now)
        {
            let detail = format!(
                "{} was queued, and the next timeout was {wanted:?}",
                named(action)
            );
            self.breach(Rule::UndrainedNotDue, detail);
        }
        if self.phase == Phase::Halted {
            let detail = format!("{} after the halt", named(action));
            self.breach(Rule::ActiveAfterHalt, detail);
        }
        self.drained = false;
        self.actions += 1;
        if self.actions == MAX_ACTIONS + 1 {
            let detail = format!("more than {MAX_ACTIONS} actions while time stands still");
            self.breach(Rule::Livelock, detail);
        }
        match *action {
            Action::Dial { conn, .. } => self.add_connection(conn, Stage::Dialling),
            Action::Send(conn) => {
                self.check_open(conn, "Send");
                if self.checks.thorough {
                    self.check_send(conn);
                }
            }
            Action::Pause(conn) => {
                self.check_open(conn, "Pause");
                let before = self.table.get(conn);
                if before.is_some_and(|entry| core::mem::replace(&mut entry.paused, true)) {
                    self.report_repeated(format_args!("{conn} is already paused"));
                }
            }
            Action::Resume(conn) => {
                self.check_open(conn, "Resume");
                let before = self.table.get(conn);
                if before.is_some_and(|entry| !core::mem::take(&mut entry.paused)) {
                    self.report_repeated(format_args!("{conn} is not paused"));
                }
            }
            Action::Close(conn) => {
                match self.table.get(conn) {
                    Some(entry) => entry.stage = Stage::Dead,
                    None => {
                        let detail = format!("Close({conn}): the connection is not open");
                        self.breach(Rule::DeadHandle, detail);
                    }
                }
                self.check_dead(conn);
            }
            Action::Store(volume) | Action::Discard { volume, .. } => {
                if usize::from(volume.0) >= self.machine.volumes().len() {
                    let detail = format!("{}: there is no such volume", named(action));
                    self.breach(Rule::DeadHandle, detail);
                }
            }
            Action::PauseAccept(listener) => {
                self.accept_failed.remove(listener);
                if !self.paused_listeners.insert(listener) {
                    self.report_repeated(format_args!("listener {} is already paused", listener.0));
                }
            }
            Action::ResumeAccept(listener) => {
                if !self.paused_listeners.remove(listener) {
                    self.report_repeated(format_args!("listener {} is not paused", listener.0));
                }
            }
            Action::Event(ref event) => {
                if self.checks.thorough {
                    self.check_event(event);
                }
            }
            Action::Halt(_) => {
                self.phase = Phase::Halted;
                self.table.end_all();
                self.accept_failed = Listeners::default();
                self.timeout = None;
            }
        }
    }

    /// Checks the machine when it has no more output.
    pub(super) fn check_drained(&mut self) {
        self.no_effect_call = None;
        if core::mem::replace(&mut self.drained, true) {
            return;
        }
        if let Some(now) = self.timeout.take()
            && let Some(next) = self.machine.poll_timeout().filter(|next| next.at <= now)
        {
            let detail = format!(
                "after a timeout at {now} and a drain, the next one is due at {} ({})",
                next.at, next.reason
            );
            self.breach(Rule::TimeoutNotAhead, detail);
        }
        if self.phase == Phase::Halted
            && let Some(next) = self.machine.poll_timeout()
        {
            let detail = format!("a timeout is pending after the halt ({})", next.reason);
            self.breach(Rule::ActiveAfterHalt, detail);
        }
        while let Some(listener) = self.accept_failed.pop() {
            let detail = format!(
                "listener {} is not paused after an accept failed",
                listener.0
            );
            self.breach(Rule::AcceptNotPaused, detail);
        }
        if self.phase != Phase::Halted
            && let Some(slot) = self.table.skipped_slot()
        {
            let detail = format!("slot {slot} was skipped");
            self.breach(Rule::SlotsNotDense, detail);
        }
        for (conn, detail) in core::mem::take(&mut self.stale_errors) {
            if self.table.stage(conn) != Stage::Dead {
                self.breach(Rule::ValidCallRefused, detail);
            }
        }
        self.ended_undrained.clear();
        if self.checks.thorough {
            self.check_pending();
        }
    }
}

fn named<N: fmt::Debug>(action: &Action<N>) -> String {
    format!("{action:?}")
}
