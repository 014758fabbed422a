//! Conditions that need an operator's attention.

use alloc::boxed::Box;
use alloc::sync::Arc;
use chatroom_machine::Duration;
use core::fmt;

/// An ongoing condition that needs an operator's attention: see
/// [`Node::warnings`](crate::Node::warnings).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Warning {
    /// A peer's message size limit is lower than this server's, so client messages above the peer's
    /// limit are rejected.
    ShorterTexts {
        /// The peer's id.
        peer: u32,
        /// The largest message that the peer accepts, in bytes.
        longest: usize,
    },
    /// A peer has a different suspicion timeout. The longer one applies to the link.
    OtherSuspicion {
        /// The peer's id.
        peer: u32,
        /// The peer's suspicion timeout.
        suspicion: Duration,
    },
    /// A peer's links are refused, because its messages are older than
    /// [`Protocol::OLDEST_VERSION`](crate::Protocol::OLDEST_VERSION).
    OutdatedPeer {
        /// The peer's id.
        peer: u32,
        /// The name of the protocol.
        word: &'static str,
        /// The version of the peer's messages.
        version: u32,
        /// The oldest version that this server accepts.
        oldest: u32,
    },
    /// A peer does not run one of this server's [services](crate::Services), or runs a different
    /// protocol under that service's name.
    NoService {
        /// The peer's id.
        peer: u32,
        /// The name of the service.
        service: Box<str>,
    },
    /// Writes are outstanding, and none has completed for longer than the suspicion timeout.
    DiskStalled,
    /// Maintenance is postponed because the disk has no space for another copy of some state.
    DiskTooFull,
    /// Replicated state may not grow, because the disks of too many servers are nearly full.
    DiskRefusesWrites,
    /// Replicated state is close to its quota, or has reached it.
    NearlyFull {
        /// The name of the service, agent or shard.
        name: Box<str>,
        /// At least this percentage of the quota is used.
        percent: u64,
        /// The quota in bytes.
        quota: usize,
    },
    /// A condition that only the protocol knows.
    Other {
        /// What has happened, and what to do about it.
        text: Arc<str>,
    },
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ShorterTexts { peer, longest } => write!(
                f,
                "peer {peer} takes texts of at most {longest} bytes: clients may send no longer ones"
            ),
            Self::OtherSuspicion { peer, suspicion } => write!(
                f,
                "peer {peer} has another suspicion timeout, {suspicion}: the longer one applies to its \
                 link"
            ),
            Self::OutdatedPeer {
                peer,
                word,
                version,
                oldest,
            } => write!(
                f,
                "peer {peer} is refused, because it has version {version} of the protocol {word:?} and \
                 this server needs at least version {oldest}: stop all servers, and start them with \
                 this server's release"
            ),
            Self::NoService { peer, service } => {
                write!(f, "peer {peer} does not run the service {service}")
            }
            Self::NearlyFull {
                name,
                percent,
                quota,
            } => write!(
                f,
                "{name} has used {percent} % or more of its quota of {quota} bytes, beyond which writes are refused"
            ),
            Self::DiskTooFull => f.write_str(
                "a snapshot or a rewrite of files waits for disk space: free some, or enlarge the disk",
            ),
            Self::DiskRefusesWrites => f.write_str(
                "writes are refused for lack of disk space: delete data, or enlarge the disks",
            ),
            Self::Other { text } => f.write_str(text),
            Self::DiskStalled => {
                f.write_str("the disk has stored nothing for longer than the suspicion timeout")
            }
        }
    }
}
