//! The entries of a replica group's log, and the messages that agents exchange through them.
//!
//! The messages from one sender to one key bucket form a stream. The sender gives them sequence
//! numbers, and retransmits each until it is applied. The receiver drops duplicates and messages
//! that follow a gap, so each message is applied once and in order.

mod restore;

pub(crate) use restore::{Action, Mode, RESTORING, Step};

use crate::agent::{Address, BucketAddress, Origin};
use crate::bounds::Bounds;
use crate::codec::{Read, Write};
use crate::keys::GroupId;
use crate::log_rules::LogRules;
use crate::reply::Reply;
use crate::settings::{Assignment, Settings};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_machine::Duration;

/// How long a sender waits for an acknowledgement before it retransmits. The timeout doubles with
/// each attempt.
pub(crate) const RESEND_TIMEOUT: Duration = Duration::from_millis(300);

/// The sender or receiver of a stream of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Endpoint {
    /// A server, acting for its clients.
    Server(u32),
    Agent(BucketAddress),
    /// A replica group, as the source or destination of a bucket move.
    Group(GroupId),
}

/// A position in a stream of messages: the sender's epoch, and a sequence number in that epoch.
///
/// A sender that has lost its sequence numbers starts a new epoch. A server's epochs increase. An
/// agent's epochs merely differ, because they come from the clocks of different leaders.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Position {
    pub(crate) epoch: u64,
    pub(crate) number: u64,
}

/// A message to a bucket of an agent, or a batch of consecutive client requests from one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AgentMessage<'a> {
    /// The receiving bucket.
    pub(crate) bucket: u16,
    pub(crate) from: Endpoint,
    pub(crate) at: Position,
    /// The sequence number of the message that must be applied before this one, or 0 if there is
    /// none.
    pub(crate) after: u64,
    pub(crate) port: &'a str,
    pub(crate) sender: Address,
    pub(crate) body: &'a [u8],
    /// The further requests of a batch: their count, and their encoding. Each is encoded as the
    /// difference from the previous request number, then its payload. They have consecutive
    /// sequence numbers, so a batch is routed and deduplicated at the cost of one message.
    pub(crate) more: (u64, &'a [u8]),
    /// Whether the leader must send the replies to the client's server, even if that server has its
    /// own replica.
    pub(crate) wants_relay: bool,
}

impl AgentMessage<'_> {
    /// Returns the stream position of the last message in the batch.
    pub(crate) const fn last(&self) -> Position {
        Position {
            number: self.at.number.saturating_add(self.more.0),
            ..self.at
        }
    }

    /// Advances to the next message of the batch. Returns `None` at the end.
    pub(crate) fn advance(&mut self) -> Option<()> {
        let (count, rest) = &mut self.more;
        let Origin::Client { request, .. } = &mut self.sender.0 else {
            return None;
        };
        *count = count.checked_sub(1)?;
        *request = request.checked_add(rest.number()?)?;
        self.body = rest.bytes()?;
        self.at.number = self.at.number.checked_add(1)?;
        Some(())
    }
}

/// A chunk of a serialized bucket that is moving to another replica group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BucketChunk<'a> {
    pub(crate) from: GroupId,
    pub(crate) bucket: u16,
    /// The move number, which increases each time this bucket moves.
    pub(crate) count: u64,
    /// The version of the cluster metadata under which the source group gave up the bucket.
    pub(crate) version: u64,
    /// The checksum of the whole serialized bucket. `length` is its size in bytes, and `at` the
    /// offset of this chunk.
    pub(crate) checksum: u64,
    pub(crate) length: u64,
    pub(crate) at: u64,
    pub(crate) bytes: &'a [u8],
}

/// A token that visits the shards of a store to detect the end of its key migration. `unchecked`
/// lists the buckets that may still have keys to hand over. See `replica/rehash.rs`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Probe {
    pub(crate) from: GroupId,
    pub(crate) unchecked: Vec<u16>,
}

/// An entry in a replica group's log. One consensus value holds a timestamp and many entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Entry<'a> {
    Message(AgentMessage<'a>),
    /// The receiver `by` has acknowledged the messages of `bucket` up to `at`, so they leave its
    /// outbox.
    Ack {
        bucket: u16,
        by: Endpoint,
        at: Position,
    },
    /// The group's configuration from this log position on. The first such entry also sets the
    /// group's epoch, which identifies its history until the state is lost.
    Settings {
        epoch: u64,
        settings: Settings,
        assignment: Assignment,
    },
    BucketChunk(BucketChunk<'a>),
    /// The destination of move number `count` has committed `bucket`, so this group can drop its
    /// copy.
    MoveDone {
        bucket: u16,
        count: u64,
    },
    /// All later entries are applied by these rules.
    Format(LogRules),
    /// Ends a store's key migration. Proposed once the probe has checked every bucket.
    Probe(Probe),
    Confirmation(Confirmation),
    /// The limits on the group's pending timers and unacknowledged messages and replies, from this
    /// log position on.
    Bounds(Bounds),
    /// Makes the replicas checksum their states after this value, and compare the result with the
    /// leader's. See `replica/comparison.rs`.
    CompareStates,
    /// A step of restoring a backup.
    Restore(Step<'a>),
}

/// The checksums of what a replica computed for the value of a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Confirmation {
    pub(crate) slot: u64,
    /// The checksum of the replies, messages and timers that the value caused.
    pub(crate) outputs: u64,
    /// The checksum of the resulting state, if a comparison was due.
    pub(crate) state: Option<StateChecksum>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StateChecksum {
    pub(crate) snapshot: u64,
    pub(crate) hash: u64,
}

impl StateChecksum {
    /// Returns whether at least one of the two checksums matches. Either one may differ between
    /// equal states: a snapshot may list entries in any order, and `Hash` may cover a cache or
    /// depend on the platform.
    pub(crate) const fn matches(self, other: Self) -> bool {
        self.snapshot == other.snapshot || self.hash == other.hash
    }
}

impl Confirmation {
    /// Precedes a switch to rules that 0.1.6 lacks. That release would skip the switch and then
    /// diverge, but it stops its replica at outputs that it has not produced.
    pub(crate) const FENCE: Self = Self {
        slot: u64::MAX,
        outputs: 0,
        state: None,
    };

    pub(crate) fn write(self, out: &mut Vec<u8>) {
        out.number(self.slot);
        out.checksum(self.outputs);
        out.push(self.state.is_some().into());
        if let Some(state) = self.state {
            out.checksum(state.snapshot);
            out.checksum(state.hash);
        }
    }

    pub(crate) fn read(from: &mut &[u8]) -> Option<Self> {
        let slot = from.number()?;
        let outputs = from.checksum()?;
        let state = if from.flag()? {
            Some(StateChecksum {
                snapshot: from.checksum()?,
                hash: from.checksum()?,
            })
        } else {
            None
        };
        Some(Self {
            slot,
            outputs,
            state,
        })
    }
}

impl Endpoint {
    pub(crate) const fn is_agent(self) -> bool {
        matches!(self, Self::Agent(_))
    }

    pub(crate) fn write(self, out: &mut Vec<u8>) {
        match self {
            Self::Server(server) => {
                out.push(0);
                out.number(server.into());
            }
            Self::Agent(address) => {
                out.push(1);
                address.write(out);
            }
            Self::Group(group) => {
                out.push(2);
                out.number(group);
            }
        }
    }

    pub(crate) fn read(from: &mut &[u8]) -> Option<Self> {
        match from.byte()? {
            0 => Some(Self::Server(from.small()?)),
            1 => Some(Self::Agent(BucketAddress::read(from)?)),
            2 => Some(Self::Group(from.number()?)),
            _ => None,
        }
    }
}

impl Position {
    pub(crate) fn write(self, out: &mut Vec<u8>) {
        out.number(self.epoch);
        out.number(self.number);
    }

    pub(crate) fn read(from: &mut &[u8]) -> Option<Self> {
        Some(Self {
            epoch: from.number()?,
            number: from.number()?,
        })
    }

    /// Advances this position to `at` if that message may be applied, and returns whether it may. A
    /// message is rejected if it is a duplicate, is from an older epoch, or if its predecessor
    /// `after` has not been applied.
    pub(crate) fn admit(&mut self, at: Self, after: u64) -> bool {
        let known = if at.epoch > self.epoch {
            0
        } else {
            self.number
        };
        let admits = at.epoch >= self.epoch && at.number > known && after <= known;
        if admits {
            *self = at;
        }
        admits
    }
}

impl Entry<'_> {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Message(message) => {
                out.push(match (message.more.0, message.wants_relay) {
                    (0, false) => 1,
                    (_, false) => 6,
                    (0, true) => 18,
                    (_, true) => 19,
                });
                out.number(message.bucket.into());
                message.from.write(out);
                message.at.write(out);
                out.number(message.after);
                out.bytes(message.port.as_bytes());
                message.sender.write(out);
                out.bytes(message.body);
                if let (count @ 1.., more) = message.more {
                    out.number(count);
                    out.bytes(more);
                }
            }
            Self::Ack {
                bucket,
                by: endpoint,
                at,
            } => {
                out.push(2);
                out.number((*bucket).into());
                endpoint.write(out);
                at.write(out);
            }
            Self::Settings {
                epoch,
                settings,
                assignment,
            } => {
                out.push(3);
                out.number(*epoch);
                settings.write(out);
                assignment.write(out);
            }
            Self::BucketChunk(chunk) => {
                out.push(4);
                let bucket = chunk.bucket.into();
                for number in [
                    chunk.from,
                    bucket,
                    chunk.count,
                    chunk.version,
                    chunk.checksum,
                    chunk.length,
                    chunk.at,
                ] {
                    out.number(number);
                }
                out.bytes(chunk.bytes);
            }
            Self::Confirmation(confirmation) => {
                out.push(17);
                confirmation.write(out);
            }
            Self::Bounds(bounds) => {
                out.push(20);
                bounds.write(out);
            }
            Self::CompareStates => out.push(21),
            Self::Restore(step) => {
                out.push(40);
                step.write(out);
            }
            Self::Format(rules) => {
                out.push(7);
                rules.write(out);
            }
            Self::Probe(probe) => {
                out.push(8);
                out.number(probe.from);
                out.numbers(&probe.unchecked);
            }
            Self::MoveDone { bucket, count } => {
                out.push(5);
                out.number((*bucket).into());
                out.number(*count);
            }
        }
    }
}

impl<'a> Entry<'a> {
    pub(crate) fn read(from: &mut &'a [u8]) -> Option<Self> {
        Some(match from.byte()? {
            tag @ (1 | 6 | 18 | 19) => Self::Message(AgentMessage {
                bucket: from.small()?,
                from: Endpoint::read(from)?,
                at: Position::read(from)?,
                after: from.number()?,
                port: from.text()?,
                sender: Address::read(from)?,
                body: from.bytes()?,
                wants_relay: tag >= 18,
                more: match tag {
                    1 | 18 => (0, &[]),
                    _ => (from.number()?, from.bytes()?),
                },
            }),
            2 => Self::Ack {
                bucket: from.small()?,
                by: Endpoint::read(from)?,
                at: Position::read(from)?,
            },
            3 => Self::Settings {
                epoch: from.number()?,
                settings: Settings::read(from)?,
                assignment: Assignment::read(from)?,
            },
            4 => Self::BucketChunk(BucketChunk {
                from: from.number()?,
                bucket: from.small()?,
                count: from.number()?,
                version: from.number()?,
                checksum: from.number()?,
                length: from.number()?,
                at: from.number()?,
                bytes: from.bytes()?,
            }),
            5 => Self::MoveDone {
                bucket: from.small()?,
                count: from.number()?,
            },
            7 => Self::Format(LogRules::read(from)?),
            8 => Self::Probe(Probe {
                from: from.number()?,
                unchecked: from.numbers()?,
            }),
            17 => Self::Confirmation(Confirmation::read(from)?),
            20 => Self::Bounds(Bounds::read(from)?),
            21 => Self::CompareStates,
            40 => Self::Restore(Step::read(from)?),
            _ => return None,
        })
    }
}

/// A message or reply that stays in a bucket's outbox until its receiver acknowledges it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum OutboxEntry {
    /// A message to an agent's `port`, the label by which that agent tells its inputs apart.
    /// `reply_port` is empty if no reply is expected.
    Message {
        port: Box<str>,
        reply_port: Box<str>,
        body: Vec<u8>,
    },
    /// The reply to a client's request. `text` is `None` if the agent has handled the request and
    /// may reply later.
    Answer {
        incarnation: u64,
        request: u64,
        text: Option<Vec<u8>>,
    },
    /// The agent handled a client's request without replying or keeping its address, so no reply
    /// follows.
    OneWay { incarnation: u64, request: u64 },
    /// A client's request was refused without effect, because the group's outboxes or timers are
    /// full, or it is being restored.
    Full {
        incarnation: u64,
        request: u64,
        reason: Refusal,
    },
}

/// Why a group has refused a client's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    Restoring,
    /// Has the error's text.
    Full(String),
}

impl Refusal {
    /// Translates the encoding of all releases, whose snapshots and messages hold only the text.
    fn from_text(text: &str) -> Self {
        if text == RESTORING {
            Self::Restoring
        } else {
            Self::Full(text.into())
        }
    }

    pub(crate) fn text(&self) -> &str {
        match self {
            Self::Restoring => RESTORING,
            Self::Full(text) => text,
        }
    }

    fn into_reply(self) -> Reply {
        match self {
            Self::Restoring => Reply::Error(ErrorCode::Unavailable, RESTORING.into()),
            Self::Full(text) => Reply::Error(ErrorCode::Full, text),
        }
    }
}

impl OutboxEntry {
    /// Returns (server incarnation, request number, reply), unless the entry is addressed to an
    /// agent. The incarnation identifies one run of the server's process.
    pub(crate) fn into_answer(self) -> Option<(u64, u64, Reply)> {
        match self {
            Self::Answer {
                incarnation,
                request,
                text,
            } => Some((incarnation, request, Reply::Text(text))),
            Self::OneWay {
                incarnation,
                request,
            } => Some((incarnation, request, Reply::OneWay)),
            Self::Full {
                incarnation,
                request,
                reason,
            } => Some((incarnation, request, reason.into_reply())),
            Self::Message { .. } => None,
        }
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Message {
                port,
                reply_port,
                body,
            } => {
                out.push(0);
                out.bytes(port.as_bytes());
                out.bytes(reply_port.as_bytes());
                out.bytes(body);
            }
            Self::OneWay {
                incarnation,
                request,
            } => {
                out.push(3);
                out.number(*incarnation);
                out.number(*request);
            }
            Self::Full {
                incarnation,
                request,
                reason,
            } => {
                out.push(4);
                out.number(*incarnation);
                out.number(*request);
                out.bytes(reason.text().as_bytes());
            }
            Self::Answer {
                incarnation,
                request,
                text,
            } => {
                out.push(if text.is_some() { 2 } else { 1 });
                out.number(*incarnation);
                out.number(*request);
                if let Some(text) = text {
                    out.bytes(text);
                }
            }
        }
    }

    pub(crate) fn read(from: &mut &[u8]) -> Option<Self> {
        Some(match from.byte()? {
            0 => Self::Message {
                port: from.text()?.into(),
                reply_port: from.text()?.into(),
                body: from.bytes()?.into(),
            },
            1 => Self::Answer {
                incarnation: from.number()?,
                request: from.number()?,
                text: None,
            },
            2 => Self::Answer {
                incarnation: from.number()?,
                request: from.number()?,
                text: Some(from.bytes()?.into()),
            },
            3 => Self::OneWay {
                incarnation: from.number()?,
                request: from.number()?,
            },
            4 => Self::Full {
                incarnation: from.number()?,
                request: from.number()?,
                reason: Refusal::from_text(from.text()?),
            },
            _ => return None,
        })
    }
}
