//! Mutation tests: each injected bug, the profile on which it runs, and the checker that must catch
//! it.

use crate::altered::Fault as Alteration;
use chatroom_chat::Config;
use chatroom_chat_world::chat::broken::Defect;
use chatroom_chat_world::chat::judge::{
    ACCURACY, ARRIVAL_TIME, BOUNDS, COMPLETENESS, EMPTY_START, FIFO, INCARNATION_ORDER,
    NO_CREATION, NO_DUPLICATION, OWN, PREFIX, REPLIES, VALIDITY, WIRE_FORMAT,
};
use chatroom_machine::Duration;
use chatroom_sim::generate::Profile::{self, Chaos, Crash, Members, Swarm};

#[derive(Clone, Copy, Debug)]
pub(crate) enum ServerKind {
    /// The production server, with a wrong configuration.
    Config(fn(&mut Config)),
    /// The production server, with an alteration between it and its driver.
    Altered(Alteration),
    /// The production server with one of the bugs that `--broken` injects.
    Teaching(Defect),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Mutant {
    pub(crate) description: &'static str,
    pub(crate) server: ServerKind,
    pub(crate) profile: Profile,
    pub(crate) checker: &'static str,
}

/// The simulator's own checkers, which apply to any machine.
pub(crate) const MISUSE: &str = "misuse";
pub(crate) const BAD_HANDLE: &str = "bad-handle";
pub(crate) const LIVELOCK: &str = "livelock";
pub(crate) const NOT_AHEAD: &str = "timeout-not-ahead";
pub(crate) const PANIC: &str = "panic";
pub(crate) const ACCEPT_NOT_PAUSED: &str = "accept-not-paused";

/// All checkers. Each catches a mutant.
pub(crate) const CHECKERS: [&str; 20] = [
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
    WIRE_FORMAT,
    ARRIVAL_TIME,
    MISUSE,
    BAD_HANDLE,
    LIVELOCK,
    NOT_AHEAD,
    PANIC,
    ACCEPT_NOT_PAUSED,
];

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
    }
}

pub(crate) fn mutants() -> Vec<Mutant> {
    vec![
        teaching(
            "each read is treated as one complete line",
            Defect::CutShort,
            Crash,
            NO_CREATION,
        ),
        altered(
            "a text is changed on its way",
            Alteration::ChangesText,
            Crash,
            NO_CREATION,
        ),
        teaching(
            "the message at the end of a read is handled twice",
            Defect::Twice,
            Crash,
            NO_DUPLICATION,
        ),
        teaching(
            "a line that spans two reads is dropped",
            Defect::Gap,
            Crash,
            FIFO,
        ),
        altered(
            "a message is delivered again after the first message of the next incarnation",
            Alteration::RepeatsAfterRestart,
            Crash,
            INCARNATION_ORDER,
        ),
        altered(
            "own messages are logged twice",
            Alteration::LogsOwnTwice,
            Crash,
            NO_DUPLICATION,
        ),
        altered(
            "a session stalls while another peer is dead",
            Alteration::StopsAtDeadPeer,
            Crash,
            ARRIVAL_TIME,
        ),
        altered(
            "broadcasts stop at the first dead peer",
            Alteration::StopsAtDeadPeer,
            Crash,
            VALIDITY,
        ),
        altered(
            "an unterminated line is delivered at the end of the stream",
            Alteration::DeliversPartialLine,
            Crash,
            PREFIX,
        ),
        altered(
            "the log is resent on reconnect",
            Alteration::ResendsLog,
            Crash,
            EMPTY_START,
        ),
        altered(
            "`get` returns an empty log once a peer has died",
            Alteration::ForgetsLog,
            Crash,
            REPLIES,
        ),
        config(
            "heartbeat interval and suspicion timeout together exceed a second",
            |c| c.times.suspicion = Duration::from_millis(2000),
            Crash,
            COMPLETENESS,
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
        teaching(
            "one in ten wake-ups to send to a peer is lost",
            Defect::LostWakeup,
            Crash,
            ACCURACY,
        ),
        altered(
            "a resumed session skips broadcasts that the peer lacks",
            Alteration::SkipsOnResume,
            Swarm,
            FIFO,
        ),
        altered(
            "a resumed session skips broadcasts that fit a small lag limit",
            Alteration::SkipsOnResume,
            Chaos,
            WIRE_FORMAT,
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
        altered(
            "a paused master of the shipped server is never resumed",
            Alteration::NeverResume,
            Chaos,
            BOUNDS,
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
        altered(
            "timeouts are rounded down to milliseconds",
            Alteration::RoundedTimeout,
            Crash,
            NOT_AHEAD,
        ),
        altered(
            "a peer that was removed from the grid stays linked",
            Alteration::KeepsRemoved,
            Members,
            ACCURACY,
        ),
        altered(
            "a write to a peer is reported as misuse by the driver",
            Alteration::RejectsSent,
            Crash,
            MISUSE,
        ),
        altered(
            "a write is requested in a busy loop",
            Alteration::Spins,
            Crash,
            LIVELOCK,
        ),
        altered(
            "the death of a peer causes a panic",
            Alteration::Panics,
            Crash,
            PANIC,
        ),
    ]
}
