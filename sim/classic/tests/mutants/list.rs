//! Mutation tests: each injected bug, the profile on which it runs, and the checker that must catch
//! it.

use super::broken::Fault;
use crate::altered::Fault as Alteration;
use chatroom_chat::Config;
use chatroom_classic_worlds::chat::broken::Defect;
use chatroom_classic_worlds::chat::judge::{
    ACCURACY, BOUNDS, COMPLETENESS, EMPTY_START, FIFO, INCARNATION_ORDER, NO_CREATION,
    NO_DUPLICATION, OWN, PREFIX, REPLIES, VALIDITY,
};
use chatroom_machine::Duration;
use chatroom_sim::generate::Profile::{self, Chaos, Crash, Members};

#[derive(Clone, Copy, Debug)]
pub(crate) enum ServerKind {
    /// The production server, with a wrong configuration.
    Config(fn(&mut Config)),
    /// The production server, with an alteration between it and its driver.
    Altered(Alteration),
    /// The production server with one of the bugs that `--broken` injects.
    Teaching(Defect),
    /// The tests' independent implementation of the server, with an injected bug.
    Broken(Fault),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Mutant {
    pub(crate) description: &'static str,
    pub(crate) server: ServerKind,
    pub(crate) profile: Profile,
    pub(crate) checker: &'static str,
    /// Whether pauses are the only faults in the plan, and the buffers of links are small.
    pub(crate) only_pauses: bool,
}

impl Mutant {
    const fn with_only_pauses(self) -> Self {
        Self {
            only_pauses: true,
            ..self
        }
    }
}

/// The simulator's own checkers, which apply to any machine.
pub(crate) const MISUSE: &str = "misuse";
pub(crate) const BAD_HANDLE: &str = "bad-handle";
pub(crate) const LIVELOCK: &str = "livelock";
pub(crate) const NOT_AHEAD: &str = "timeout-not-ahead";
pub(crate) const PANIC: &str = "panic";
pub(crate) const ACCEPT_NOT_PAUSED: &str = "accept-not-paused";

/// All checkers. Each catches a mutant.
pub(crate) const CHECKERS: [&str; 18] = [
    NO_CREATION,
    NO_DUPLICATION,
    FIFO,
    INCARNATION_ORDER,
    OWN,
    VALIDITY,
    PREFIX,
    EMPTY_START,
    REPLIES,
    COMPLETENESS,
    ACCURACY,
    BOUNDS,
    MISUSE,
    BAD_HANDLE,
    LIVELOCK,
    NOT_AHEAD,
    PANIC,
    ACCEPT_NOT_PAUSED,
];

const fn broken(
    description: &'static str,
    fault: Fault,
    profile: Profile,
    checker: &'static str,
) -> Mutant {
    let server = ServerKind::Broken(fault);
    Mutant {
        description,
        server,
        profile,
        checker,
        only_pauses: false,
    }
}

const fn altered(
    description: &'static str,
    alteration: Alteration,
    profile: Profile,
    checker: &'static str,
) -> Mutant {
    let server = ServerKind::Altered(alteration);
    Mutant {
        description,
        server,
        profile,
        checker,
        only_pauses: false,
    }
}

const fn teaching(
    description: &'static str,
    bug: Defect,
    profile: Profile,
    checker: &'static str,
) -> Mutant {
    let server = ServerKind::Teaching(bug);
    Mutant {
        description,
        server,
        profile,
        checker,
        only_pauses: false,
    }
}

const fn config(
    description: &'static str,
    change: fn(&mut Config),
    profile: Profile,
    checker: &'static str,
) -> Mutant {
    let server = ServerKind::Config(change);
    Mutant {
        description,
        server,
        profile,
        checker,
        only_pauses: false,
    }
}

pub(crate) fn mutants() -> Vec<Mutant> {
    use Fault as F;
    vec![
        broken(
            "frames of two writers interleave",
            F::Interleave,
            Chaos,
            NO_CREATION,
        ),
        teaching(
            "each read is treated as one complete line",
            Defect::CutShort,
            Crash,
            NO_CREATION,
        ),
        broken(
            "a text that looks like a line between servers is parsed as one",
            F::TextAsLine,
            Crash,
            NO_CREATION,
        ),
        broken(
            "consecutive blanks in a text are merged",
            F::BlanksCollapse,
            Crash,
            NO_CREATION,
        ),
        broken(
            "messages from one peer are relayed to the others",
            F::Relay,
            Crash,
            NO_CREATION,
        ),
        broken(
            "the last message is resent as a heartbeat",
            F::ResendLast,
            Crash,
            NO_DUPLICATION,
        ),
        broken(
            "duplicates are detected by text",
            F::DropSameText,
            Crash,
            FIFO,
        ),
        broken(
            "duplicates are detected by sender and number without the incarnation",
            F::NumbersWithoutIncarnation,
            Crash,
            FIFO,
        ),
        broken(
            "sending stops at the first dead peer",
            F::StopAtFirstDead,
            Crash,
            FIFO,
        ),
        broken(
            "bytes of a replaced link are still processed",
            F::ProcessesReplacedLink,
            Chaos,
            FIFO,
        ),
        broken(
            "the last message of an incarnation is delivered after the first one of the next",
            F::LateLastMessage,
            Crash,
            INCARNATION_ORDER,
        ),
        broken(
            "own messages are logged after those of peers",
            F::OwnLate,
            Crash,
            OWN,
        ),
        broken("own messages are logged twice", F::OwnTwice, Crash, OWN),
        broken(
            "a text that looks like a command is parsed as one",
            F::TextAsCommand,
            Crash,
            OWN,
        ),
        broken(
            "each message is sent only with the next one",
            F::DelaysLast,
            Crash,
            VALIDITY,
        ),
        broken(
            "a paused peer blocks the others",
            F::SlowPeerBlocksAll,
            Chaos,
            VALIDITY,
        )
        .with_only_pauses(),
        broken(
            "an unterminated line is delivered at the end of the stream",
            F::RestAtEnd,
            Crash,
            PREFIX,
        ),
        broken(
            "the log is resent on reconnect",
            F::ResendLog,
            Crash,
            EMPTY_START,
        ),
        broken(
            "`alive` lists ids in the order of arrival",
            F::AliveByArrival,
            Crash,
            REPLIES,
        ),
        broken(
            "the reply to `get` is truncated to 100 bytes",
            F::GetCutShort,
            Crash,
            REPLIES,
        ),
        config(
            "heartbeat interval and suspicion timeout together exceed a second",
            |c| c.times.suspicion = Duration::from_millis(2000),
            Crash,
            COMPLETENESS,
        ),
        broken(
            "the suspicion timeout starts at the last send",
            F::SilenceSinceSend,
            Crash,
            COMPLETENESS,
        ),
        broken(
            "input read after a pause postpones the suspicion by the length of the pause",
            F::PausePostponesSuspicion,
            Chaos,
            COMPLETENESS,
        ),
        broken(
            "the suspicion timeout starts at the connect",
            F::SilenceSinceConnect,
            Crash,
            ACCURACY,
        ),
        config(
            "the heartbeat interval is as long as the suspicion timeout",
            |c| c.times.heartbeat = Duration::from_millis(899),
            Crash,
            ACCURACY,
        ),
        config(
            "the backoff exceeds its bound",
            |c| c.times.backoff_max = Duration::from_millis(8000),
            Chaos,
            ACCURACY,
        ),
        broken(
            "closing a replaced link ends the new session",
            F::OldCloseEndsNew,
            Chaos,
            ACCURACY,
        ),
        broken(
            "the two ends keep different links",
            F::KeepOldLink,
            Chaos,
            ACCURACY,
        ),
        broken(
            "a peer that was removed from the grid stays linked",
            F::KeepsRemoved,
            Members,
            ACCURACY,
        ),
        broken(
            "removing one peer from the grid ends all sessions",
            F::RemovesAll,
            Members,
            ACCURACY,
        ),
        broken(
            "a deadline of a closed link applies to the next connection in its slot",
            F::StaleDeadline,
            Chaos,
            ACCURACY,
        ),
        teaching(
            "one in ten wake-ups to send to a peer is lost",
            Defect::LostWakeup,
            Crash,
            ACCURACY,
        ),
        broken(
            "a message is logged after a dropped one of the same sender",
            F::KeepsAfterGap,
            Chaos,
            FIFO,
        ),
        broken(
            "dropped messages are not reported",
            F::SilentGap,
            Chaos,
            VALIDITY,
        ),
        broken(
            "only every second dropped message is reported",
            F::GapTooSmall,
            Chaos,
            BOUNDS,
        ),
        broken(
            "twice as many messages are reported as dropped as were dropped",
            F::GapTooLarge,
            Chaos,
            BOUNDS,
        ),
        broken(
            "commands after an HTTP request are executed",
            F::ExecutesAfterHttp,
            Chaos,
            REPLIES,
        ),
        broken(
            "servers suspect each other after a common pause",
            F::NoGracePeriod,
            Chaos,
            ACCURACY,
        )
        .with_only_pauses(),
        broken(
            "a peer that got a grace period is never suspected",
            F::EndlessGracePeriod,
            Chaos,
            COMPLETENESS,
        ),
        broken(
            "the oldest new client is closed for the next one, even with unread input",
            F::ClosesOldest,
            Chaos,
            BOUNDS,
        ),
        broken(
            "a master beyond the limit is refused without a reply",
            F::RefusesMasters,
            Chaos,
            BOUNDS,
        ),
        broken(
            "a second link replaces one that still works",
            F::DialsTwice,
            Crash,
            ACCURACY,
        ),
        broken(
            "a link that waits for an older one of its peer never replaces it",
            F::NeverReplaces,
            Chaos,
            ACCURACY,
        ),
        altered(
            "a resumed session skips broadcasts that the peer lacks",
            Alteration::SkipsOnResume,
            Chaos,
            FIFO,
        ),
        altered(
            "a resumed session repeats broadcasts that the peer has",
            Alteration::RepeatsOnResume,
            Chaos,
            ACCURACY,
        ),
        altered(
            "broadcasts lost with a session are not reported",
            Alteration::SilentLoss,
            Chaos,
            FIFO,
        ),
        altered(
            "accepting continues after it failed for lack of descriptors",
            Alteration::NeverPausesAccept,
            Chaos,
            ACCEPT_NOT_PAUSED,
        ),
        config(
            "a slow peer's queue grows without bound",
            |c| c.limits.lag = 1 << 30,
            Chaos,
            BOUNDS,
        ),
        config(
            "the log grows without bound",
            |c| c.protocol.log = 1 << 40,
            Chaos,
            BOUNDS,
        ),
        config(
            "a text of the maximum length is refused",
            |c| c.limits.text -= 1,
            Chaos,
            OWN,
        ),
        config(
            "the number of masters is unbounded",
            |c| c.limits.masters = 1 << 16,
            Chaos,
            BOUNDS,
        ),
        broken(
            "a paused master is never resumed",
            F::ForgetResume,
            Chaos,
            BOUNDS,
        ),
        altered(
            "a paused master of the shipped server is never resumed",
            Alteration::NeverResume,
            Chaos,
            BOUNDS,
        ),
        broken(
            "a short write is reported as misuse by the driver",
            F::ShortWriteIsMisuse,
            Crash,
            MISUSE,
        ),
        altered(
            "handles lose their generation, so that a stale one names the next connection",
            Alteration::NoGeneration,
            Crash,
            BAD_HANDLE,
        ),
        altered(
            "finished connections are never closed",
            Alteration::NeverClose,
            Crash,
            BAD_HANDLE,
        ),
        broken(
            "a blocked write is retried in a busy loop",
            F::SpinOnBlockedWrite,
            Chaos,
            LIVELOCK,
        ),
        altered(
            "timeouts are rounded down to milliseconds",
            Alteration::RoundedTimeout,
            Crash,
            NOT_AHEAD,
        ),
        broken(
            "a text of a peer causes a panic",
            F::PanicOnCommas,
            Crash,
            PANIC,
        ),
    ]
}
