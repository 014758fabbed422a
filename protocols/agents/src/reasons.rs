//! The errors that the simulator must tell apart, although they share a code. The server writes
//! them and the checkers recognise them through this module, so their wording can change.

use alloc::format;
use alloc::string::String;

/// How the error begins for a client that selects an unknown agent. The quoted name follows.
pub const UNKNOWN_AGENT: &str = "there is no agent ";

/// The error for a client that begins a restore which is complete already.
pub const ALREADY_RESTORED: &str = "this backup has already been restored here, completely";

/// Returns how a server's refusal to start begins if `agent` does not reproduce its stored log.
#[must_use]
pub fn replay_refused(agent: &str) -> String {
    format!("the agent {agent} can't replay its stored log")
}

/// Why a server answers a request with an error in place of the agent's reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unanswered {
    /// The agent has a leader or is electing one, but the request has timed out.
    Slow,
    /// Enough replicas are up, but there is neither a leader nor an election.
    NoLeader,
    /// Too few replicas are up.
    NoQuorum,
    /// The agent has deferred its reply for too long.
    Deferred,
    /// The client's server has caught up from a snapshot, which contains no replies.
    Missed,
}

impl Unanswered {
    const ALL: [Self; 5] = [
        Self::Slow,
        Self::NoLeader,
        Self::NoQuorum,
        Self::Deferred,
        Self::Missed,
    ];

    /// Returns the reason that an error reply gives, if it is one of these.
    #[must_use]
    pub fn of_reply(reply: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|why| reply.contains(why.text()))
    }

    /// Returns the error's text.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::Slow => "the agent has not answered in time",
            Self::NoLeader => {
                "the agent has no leader: `chatroom status` shows what its replicas lack"
            }
            Self::NoQuorum => "too few replicas of the agent are up to decide anything",
            Self::Deferred => {
                "the agent handled the message, but has not answered it, and later replies were waiting"
            }
            Self::Missed => "this server was behind and has missed the answer",
        }
    }
}
