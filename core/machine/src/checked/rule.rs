//! The named rules of the contract between machine and driver, and the report of a violation.

use alloc::string::String;
use core::fmt;

/// The side that a rule applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Side {
    /// The protocol.
    Machine,
    /// The driver.
    Driver,
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Machine => "machine",
            Self::Driver => "driver",
        })
    }
}

macro_rules! rules {
    ($($side:ident { $($(#[$doc:meta])* $rule:ident = $name:literal,)* })*) => {
        /// A rule of the contract between a machine and its driver, which
        /// [`Machine`](crate::Machine) documents in prose. Each variant is named after the
        /// violation, and its description states what must hold.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum Rule {
            $($($(#[$doc])* $rule,)*)*
        }

        impl Rule {
            /// All rules.
            pub const ALL: &[Self] = &[$($(Self::$rule,)*)*];

            /// Returns the rule's stable name.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $($(Self::$rule => $name,)*)*
                }
            }

            /// Returns the side that the rule applies to.
            #[must_use]
            pub const fn side(self) -> Side {
                match self {
                    $($(Self::$rule => Side::$side,)*)*
                }
            }
        }
    };
}

rules! {
    Machine {
        /// An action names only an existing volume, an open connection, or a connection whose end
        /// the driver reported before polling the action.
        DeadHandle = "dead-handle",
        /// A slot is reused only after the [`Close`](crate::Action::Close) of its last connection
        /// was polled or the driver reported that connection's end.
        SlotInUse = "slot-in-use",
        /// Each new connection in a slot has a higher generation than all earlier ones.
        GenerationReused = "generation-reused",
        /// A slot is used for the first time only if all lower slots have been used.
        SlotsNotDense = "slots-not-dense",
        /// A valid call returns no `Err`, except [`Stale`](crate::ApiMisuse::Stale) if the `Close`
        /// of its connection has not been polled yet.
        ValidCallRefused = "valid-call-refused",
        /// An invalid call returns an `Err`.
        InvalidCallAccepted = "invalid-call-accepted",
        /// The `Err` of an invalid call is the matching [`ApiMisuse`](crate::ApiMisuse).
        WrongError = "wrong-error",
        /// An invalid call changes nothing. Neither does a repeated start or shutdown, a timeout
        /// that is not due, nor any call after the halt.
        UnexpectedOutput = "unexpected-output",
        /// After [`handle_timeout`](crate::Machine::handle_timeout) and a drain, the next timeout
        /// is strictly in the future.
        TimeoutNotAhead = "timeout-not-ahead",
        /// While output is waiting to be polled, a timeout is due.
        UndrainedNotDue = "undrained-not-due",
        /// After [`Halt`](crate::Action::Halt) a machine emits no actions, accepts no connections
        /// and needs no timeout.
        ActiveAfterHalt = "active-after-halt",
        /// After a failed accept, the listener is paused until the machine resumes it.
        AcceptNotPaused = "accept-not-paused",
        /// A drain terminates: while time stands still there are at most four million actions.
        Livelock = "livelock",
        /// A pause names a connection or listener that is not paused, and a resume one that is.
        RepeatedAction = "repeated-action",
        /// When bytes become pending on a connection that had none, the machine emits a
        /// [`Send`](crate::Action::Send).
        BytesWithoutSend = "bytes-without-send",
        /// The machine emits a [`Send`](crate::Action::Send) only if bytes are pending.
        SendWithoutBytes = "send-without-bytes",
        /// Pending bytes do not change until they are sent.
        PendingChanged = "pending-changed",
        /// The pending bytes at an offset are the same, whichever chunk they are read from.
        PiecesDisagree = "pieces-disagree",
        /// A dead handle has no pending bytes.
        PendingOnDead = "pending-on-dead",
        /// An event is displayed as one line.
        MultilineEvent = "multiline-event",
    }
    Driver {
        /// Timestamps never decrease.
        TimeWentBack = "time-went-back",
        /// [`handle_start`](crate::Machine::handle_start) comes before all other calls except those
        /// for recovery.
        CallBeforeStart = "call-before-start",
        /// After [`Halt`](crate::Action::Halt) the driver reports nothing. A start, a timeout or a
        /// shutdown is allowed and does nothing.
        CallAfterHalt = "call-after-halt",
        /// A call names a handle that the machine allocated and that is not dead.
        CallOnDead = "call-on-dead",
        /// The outcome of a dial is reported once; received bytes, sent bytes and an end are
        /// reported only on an established connection; nothing is received after
        /// [`Finished`](crate::Disconnect::Finished).
        CallInWrongState = "call-in-wrong-state",
        /// No more bytes are reported as sent than were pending, and no more log records as stored
        /// than were unsaved.
        SentTooMuch = "sent-too-much",
        /// While a connection is paused, neither bytes nor the end of the stream are reported on
        /// it.
        ReadWhilePaused = "read-while-paused",
        /// No connection is accepted on a paused listener.
        AcceptedWhilePaused = "accepted-while-paused",
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A violation of the contract by a machine or its driver.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Breach {
    /// The rule.
    pub rule: Rule,
    /// A description of what happened.
    pub detail: String,
}

impl Breach {
    /// Returns the side that broke the rule.
    #[must_use]
    pub(crate) const fn side(&self) -> Side {
        self.rule.side()
    }
}

/// Formats as `the machine breaks timeout-not-ahead: after a timeout …`.
impl fmt::Display for Breach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { rule, detail } = self;
        write!(f, "the {} breaks {rule}: {detail}", self.side())
    }
}
