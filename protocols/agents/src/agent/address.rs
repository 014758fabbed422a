//! The [`Address`] of a message's sender, and its forms as bytes and as text.

use crate::codec::{Read, Write};
use crate::keys::hash;
use crate::probe::Probe;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

/// The sender of a message, to which an agent can reply now or in a later turn. An agent can keep
/// an address in its state, or send it to other agents as [bytes](Self::to_bytes).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address(pub(crate) Origin, pub(crate) Probe);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Origin {
    /// A timer that the agent set for itself.
    Timer,
    /// A client's request, identified by the server that received it, that server's incarnation
    /// (which differs after each restart), and the request's number there.
    Client {
        server: u32,
        incarnation: u64,
        request: u64,
    },
    /// A bucket of an agent, and the port at which it receives the reply.
    Agent(BucketAddress, Box<str>),
}

/// Identifies a bucket: one independent instance of an agent's state. A sharded agent has
/// [`BUCKETS`](crate::BUCKETS) of them, and any other agent has only bucket 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct BucketAddress {
    /// The agent's id in the cluster metadata.
    pub(crate) agent: u64,
    pub(crate) bucket: u16,
}

impl Address {
    pub(crate) const fn new(origin: Origin) -> Self {
        Self(origin, Probe::OFF)
    }

    /// Returns the address as bytes.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.1.note_copy();
        let mut bytes = Vec::new();
        self.write(&mut bytes);
        bytes
    }

    /// Restores the output of [`to_bytes`](Self::to_bytes), or returns `None` if it is invalid.
    #[must_use]
    pub fn from_bytes(mut bytes: &[u8]) -> Option<Self> {
        Self::read(&mut bytes).filter(|_| bytes.is_empty())
    }

    /// Returns the [correlation id](crate::Observed::marks) of the client request with this sender
    /// address.
    #[must_use]
    pub fn mark(&self) -> u64 {
        hash(&self.to_bytes())
    }

    /// Describes the sender in words, for log lines.
    pub(crate) fn describe(&self) -> String {
        match &self.0 {
            Origin::Timer => "a timer".into(),
            Origin::Client {
                server, request, ..
            } => format!("request {request} at server {server}"),
            Origin::Agent(address, _) => {
                format!("agent {:x}, bucket {}", address.agent, address.bucket)
            }
        }
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match &self.0 {
            Origin::Timer => out.push(0),
            Origin::Client {
                server,
                incarnation,
                request,
            } => {
                out.push(1);
                out.number((*server).into());
                out.number(*incarnation);
                out.number(*request);
            }
            Origin::Agent(address, port) => {
                out.push(2);
                address.write(out);
                out.bytes(port.as_bytes());
            }
        }
    }

    pub(crate) fn read(from: &mut &[u8]) -> Option<Self> {
        Some(Self::new(match from.byte()? {
            0 => Origin::Timer,
            1 => Origin::Client {
                server: from.small()?,
                incarnation: from.number()?,
                request: from.number()?,
            },
            2 => Origin::Agent(BucketAddress::read(from)?, from.text()?.into()),
            _ => return None,
        }))
    }
}

/// Prints `Place`, the name that this type had in earlier releases. An agent may put the `Debug`
/// text of an [`Address`] or a [`TurnId`](super::TurnId) into its outputs, and a replay of its log must produce
/// the same bytes.
impl fmt::Debug for BucketAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Place")
            .field("agent", &self.agent)
            .field("bucket", &self.bucket)
            .finish()
    }
}

impl BucketAddress {
    pub(crate) fn write(self, out: &mut Vec<u8>) {
        out.number(self.agent);
        out.number(self.bucket.into());
    }

    pub(crate) fn read(from: &mut &[u8]) -> Option<Self> {
        Some(Self {
            agent: from.number()?,
            bucket: from.small()?,
        })
    }
}

/// Prints the address as one word of hexadecimal digits, which [`from_str`](FromStr) parses.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = self.to_bytes().into_iter();
        bytes.try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Address").field(&self.0).finish()
    }
}

impl FromStr for Address {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let pair = |pair: &[u8]| u8::from_str_radix(core::str::from_utf8(pair).ok()?, 16).ok();
        let bytes: Option<Vec<u8>> = text.as_bytes().chunks(2).map(pair).collect();
        let address = bytes.and_then(|bytes| Self::from_bytes(&bytes));
        address.ok_or("expected an address as it was printed")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn addresses_are_words() {
        let bucket = BucketAddress {
            agent: u64::MAX,
            bucket: 1_023,
        };
        let client = Origin::Client {
            server: 2,
            incarnation: 1 << 40,
            request: 7,
        };
        for origin in [Origin::Timer, client, Origin::Agent(bucket, "stock".into())] {
            let address = Address::new(origin);
            let text = address.to_string();
            assert!(!text.contains(' '));
            assert_eq!(text.parse(), Ok(address));
        }
        assert!("".parse::<Address>().is_err() && "0x".parse::<Address>().is_err());
    }
}
