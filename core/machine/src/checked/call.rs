//! Checks whether each call on a connection is valid, and whether the machine responds correctly.

use super::Checked;
use super::rule::Rule;
use super::table::Stage;
use crate::{ApiMisuse, Conn, Dialled, Disconnect, Instant, Machine, Timeout, pieces};
use alloc::format;
use core::fmt;

/// How the machine must answer an invalid call.
#[derive(Clone, Copy)]
pub(super) enum Answer {
    Any,
    Err,
    Exactly(ApiMisuse),
}

/// An invalid call of the driver.
#[derive(Clone, Copy)]
pub(super) struct InvalidCall {
    /// The rule that the call breaks.
    rule: Rule,
    pub(super) answer: Answer,
}

impl InvalidCall {
    pub(super) const fn new(rule: Rule, answer: Answer) -> Option<Self> {
        Some(Self { rule, answer })
    }

    pub(super) const DEAD: Option<Self> =
        Self::new(Rule::CallOnDead, Answer::Exactly(ApiMisuse::Stale));
    pub(super) const STATE: Option<Self> = Self::new(
        Rule::CallInWrongState,
        Answer::Exactly(ApiMisuse::WrongState),
    );
    pub(super) const TOO_MUCH: Option<Self> =
        Self::new(Rule::SentTooMuch, Answer::Exactly(ApiMisuse::TooMuch));
    pub(super) const PAUSED: Option<Self> = Self::new(Rule::ReadWhilePaused, Answer::Any);
}

#[derive(Clone, Copy)]
pub(super) enum Call {
    Dialled(Conn, Dialled),
    Bytes(Conn, usize),
    Sent(Conn, usize),
    Disconnected(Conn, Disconnect),
}

impl Call {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Dialled(..) => "handle_dialled",
            Self::Bytes(..) => "handle_bytes",
            Self::Sent(..) => "handle_sent",
            Self::Disconnected(..) => "handle_disconnected",
        }
    }

    pub(super) const fn conn(self) -> Conn {
        match self {
            Self::Dialled(conn, _)
            | Self::Bytes(conn, _)
            | Self::Sent(conn, _)
            | Self::Disconnected(conn, _) => conn,
        }
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name();
        match self {
            Self::Dialled(conn, outcome) => write!(f, "{name}({conn}, {outcome:?})"),
            Self::Bytes(conn, count) => write!(f, "{name}({conn}, {count} bytes)"),
            Self::Sent(conn, count) => write!(f, "{name}({conn}, {count})"),
            Self::Disconnected(conn, disconnect) => write!(f, "{name}({conn}, {disconnect:?})"),
        }
    }
}

/// The state before a call.
#[derive(Clone, Copy)]
pub(super) struct Before {
    pub(super) drained: bool,
    /// The machine's timeout, if the call must not change it.
    timeout: Option<Option<Timeout>>,
}

impl<M: Machine> Checked<M> {
    /// Ends a call that may produce output.
    pub(super) fn end_call(&mut self) {
        self.drained = false;
        if self.checks.thorough {
            self.next_timeout = Some(self.machine.poll_timeout().map(|timeout| timeout.at));
        }
    }

    /// Captures the state before a call that must have no effect, for comparison afterwards. The
    /// timeout is left out if time has advanced, since that alone may change it.
    pub(super) fn before(&self, now: Instant) -> Before {
        let looks = self.checks.thorough && self.drained && now <= self.now;
        Before {
            drained: self.drained,
            timeout: looks.then(|| self.machine.poll_timeout()),
        }
    }

    /// Ends a call that must change nothing.
    pub(super) fn end_call_without_effect(&mut self, call: &'static str, before: Before) {
        if !before.drained {
            return;
        }
        self.no_effect_call = Some(call);
        if before
            .timeout
            .is_some_and(|timeout| timeout != self.machine.poll_timeout())
        {
            let detail = format!("{call} changes the timeout");
            self.breach(Rule::UnexpectedOutput, detail);
        }
    }

    pub(super) fn begin_call(
        &mut self,
        now: Instant,
        call: Call,
        invalid: Option<InvalidCall>,
    ) -> Before {
        let before = match invalid {
            Some(_) => self.before(now),
            None => Before {
                drained: self.drained,
                timeout: None,
            },
        };
        if self.enter_running(now, call.name())
            && let Some(invalid) = invalid
        {
            self.breach(invalid.rule, format!("{call}"));
        }
        before
    }

    /// Checks the answer to a call. Returns whether the call took effect.
    pub(super) fn check_result(
        &mut self,
        call: Call,
        invalid: Option<InvalidCall>,
        before: Before,
        answer: Result<(), ApiMisuse>,
    ) -> bool {
        let Err(given) = answer else {
            self.end_call();
            let took_effect = invalid.is_none_or(|invalid| matches!(invalid.answer, Answer::Any));
            if !took_effect {
                self.breach(Rule::InvalidCallAccepted, format!("{call}"));
            }
            return took_effect;
        };
        self.check_error(call, invalid, before, given);
        false
    }

    #[cold]
    pub(super) fn check_error(
        &mut self,
        call: Call,
        invalid: Option<InvalidCall>,
        before: Before,
        given: ApiMisuse,
    ) {
        // The machine has closed the connection, and the `Close` is still to be polled.
        let closed = given == ApiMisuse::Stale && !before.drained;
        match invalid.map(|invalid| invalid.answer) {
            None if closed => self
                .stale_errors
                .push((call.conn(), format!("{call}: {given}"))),
            None => {
                if let Call::Sent(conn, count) = call
                    && given == ApiMisuse::TooMuch
                    && !self.has_pending(conn, count)
                {
                    self.breach(Rule::SentTooMuch, format!("{call}"));
                } else {
                    self.breach(Rule::ValidCallRefused, format!("{call}: {given}"));
                }
            }
            Some(Answer::Exactly(expected)) if expected != given && !closed => {
                let detail = format!("{call}: {given:?} instead of {expected:?}");
                self.breach(Rule::WrongError, detail);
            }
            Some(Answer::Exactly(_) | Answer::Any | Answer::Err) => {}
        }
        self.end_call_without_effect("a call that returned an error", before);
    }

    pub(super) fn has_pending(&self, conn: Conn, count: usize) -> bool {
        let most = pieces(&self.machine, conn, count);
        most.map(<[u8]>::len).sum::<usize>() >= count
    }

    /// Handles the end of a connection that the driver reported.
    pub(super) fn end_connection(&mut self, conn: Conn, drained: bool) {
        if let Some(entry) = self.table.get(conn) {
            entry.stage = Stage::Dead;
        }
        if !drained {
            self.ended_undrained.push(conn);
        }
        self.check_dead(conn);
    }

    pub(super) fn add_connection(&mut self, conn: Conn, stage: Stage) {
        if let Err((rule, detail)) = self.table.insert(conn, stage) {
            self.breach(rule, detail);
        }
    }
}

impl<M> Checked<M> {
    /// Returns why the driver may not read from the connection, if so.
    pub(super) fn check_read(&mut self, conn: Conn) -> Option<InvalidCall> {
        match self.table.get(conn) {
            None => InvalidCall::DEAD,
            Some(entry) => match entry.stage {
                Stage::Open if entry.paused => InvalidCall::PAUSED,
                Stage::Open => None,
                Stage::Dead | Stage::Dialling | Stage::Finished => InvalidCall::STATE,
            },
        }
    }
}
