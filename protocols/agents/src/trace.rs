//! Streams a server's events to operators, so that they can follow a request from agent to agent.
//!
//! A client that has sent `@grid trace` gets a line `trace MICROSECONDS EVENT` for each event, with
//! the time of the server's clock and the event in hexadecimal digits. A client that reads too
//! slowly is disconnected, like any [subscriber](Context::subscribe).

use crate::agent::Address;
use crate::codec::{Read, Write};
use crate::event::{AgentsEvent, Observed};
use crate::table::Table;
use alloc::format;
use alloc::vec::Vec;
use chatroom_core::Context;
use chatroom_machine::{Conn, Duration, Instant};

const DIGITS: &[u8; 16] = b"0123456789abcdef";

/// A parsed line of the event stream that `@grid trace` starts.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Traced {
    /// The time of the server's clock.
    pub at: Instant,
    /// The event. `None` in the answer to [`Order::Clock`](crate::Order::Clock).
    pub event: Option<AgentsEvent>,
}

impl Traced {
    /// Parses a line without its newline. Returns `None` if it is not a valid trace line.
    #[must_use]
    pub fn parse(line: &str) -> Option<Self> {
        let (at, digits) = line.strip_prefix("trace ")?.split_once(' ')?;
        let digit = |digit: u8| char::from(digit).to_digit(16).map(|nibble| nibble as u8);
        let byte = |pair: &[u8]| Some(digit(pair[0])? << 4 | digit(*pair.get(1)?)?);
        let bytes: Option<Vec<_>> = digits.as_bytes().chunks(2).map(byte).collect();
        let event = match &*bytes? {
            [] => None,
            bytes => Some(AgentsEvent::from_bytes(bytes)?),
        };
        let at = Instant::from_micros(at.parse().ok()?);
        Some(Self { at, event })
    }
}

/// Formats an encoded event as a trace line.
pub(crate) fn line(at: Instant, event: &[u8]) -> Vec<u8> {
    let mut line = format!("trace {} ", at.as_micros()).into_bytes();
    let digits = |byte: &u8| [byte >> 4, byte & 15].map(|nibble| DIGITS[usize::from(nibble)]);
    line.extend(event.iter().flat_map(digits));
    line.push(b'\n');
    line
}

/// Returns whether an observer or a tracing client needs an event for every message.
pub(crate) const fn observes(cx: &Context<'_, AgentsEvent>) -> bool {
    cx.observes() || cx.has_subscribers()
}

/// Emits an event, and sends it to the tracing clients.
pub(crate) fn emit(cx: &mut Context<'_, AgentsEvent>, event: AgentsEvent) {
    if cx.has_subscribers()
        && let Some(bytes) = event.to_bytes()
    {
        cx.publish(&[&line(cx.now(), &bytes)]);
    }
    cx.emit(event);
}

fn write_client(out: &mut Vec<u8>, client: Conn, sender: &Address) {
    out.number(client.slot() as u64);
    out.number(client.generation().into());
    sender.write(out);
}

impl AgentsEvent {
    /// Encodes the event for a trace. Returns `None` for kinds of event that traces omit: they
    /// carry only what a [`Reference`](crate::Reference) needs to follow the logged messages.
    #[must_use]
    pub fn to_bytes(&self) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        match self {
            Self::Table(table) => {
                out.push(0);
                out.bytes(&table.to_bytes());
            }
            Self::Asked {
                client,
                sender,
                agent,
                message,
            } => {
                out.push(1);
                write_client(&mut out, *client, sender);
                out.bytes(agent.as_bytes());
                out.bytes(message);
            }
            Self::Answered {
                client,
                sender,
                is_error,
                text,
            } => {
                out.push(2);
                write_client(&mut out, *client, sender);
                out.push((*is_error).into());
                out.bytes(text);
            }
            Self::Handled {
                agent,
                shard,
                observed,
            } => {
                out.push(3);
                out.bytes(agent.as_bytes());
                out.number((*shard).into());
                observed.write(&mut out);
            }
            Self::Disagreement { agent, slot } => {
                out.push(4);
                out.bytes(agent.as_bytes());
                out.number(*slot);
            }
            Self::Unreadable { agent } => {
                out.push(5);
                out.bytes(agent.as_bytes());
            }
            Self::InSession {
                sender,
                session,
                number,
            } => {
                out.push(9);
                sender.write(&mut out);
                out.number(*session);
                out.number(*number);
            }
            Self::Leading { .. }
            | Self::Lost { .. }
            | Self::Outdated
            | Self::Warning { .. }
            | Self::Stopped { .. }
            | Self::Panicked { .. }
            | Self::Differs { .. }
            | Self::Read { .. }
            | Self::Receiving { .. }
            | Self::Tunnel { .. }
            | Self::Shrunk { .. }
            | Self::Restored { .. } => return None,
        }
        Some(out)
    }

    /// Restores the output of [`to_bytes`](Self::to_bytes), or returns `None` if it is invalid.
    #[must_use]
    pub fn from_bytes(mut bytes: &[u8]) -> Option<Self> {
        let from = &mut bytes;
        let event = match from.byte()? {
            0 => Self::Table(Table::read(from.bytes()?)?.into()),
            1 => Self::Asked {
                client: Conn::new(from.small()?, from.small()?),
                sender: Address::read(from)?,
                agent: from.text()?.into(),
                message: from.bytes()?.into(),
            },
            2 => Self::Answered {
                client: Conn::new(from.small()?, from.small()?),
                sender: Address::read(from)?,
                is_error: from.flag()?,
                text: from.bytes()?.into(),
            },
            3 => Self::Handled {
                agent: from.text()?.into(),
                shard: from.small()?,
                observed: Observed::read(from)?,
            },
            4 => Self::Disagreement {
                agent: from.text()?.into(),
                slot: from.number()?,
            },
            5 => Self::Unreadable {
                agent: from.text()?.into(),
            },
            9 => Self::InSession {
                sender: Address::read(from)?,
                session: from.number()?,
                number: from.number()?,
            },
            _ => return None,
        };
        from.is_empty().then_some(event)
    }
}

impl Observed {
    fn write(&self, out: &mut Vec<u8>) {
        let bucket = self.bucket.into();
        let now = self.now.as_micros();
        for number in [
            self.epoch,
            self.version,
            bucket,
            self.index,
            now,
            self.sent_in,
        ] {
            out.number(number);
        }
        out.bytes(self.port.as_bytes());
        self.sender.write(out);
        out.bytes(&self.message);
        out.numbers(&self.marks);
    }

    fn read(from: &mut &[u8]) -> Option<Self> {
        Some(Self {
            epoch: from.number()?,
            version: from.number()?,
            bucket: from.small()?,
            index: from.number()?,
            now: Duration::from_micros(from.number()?),
            sent_in: from.number()?,
            port: from.text()?.into(),
            sender: Address::read(from)?,
            message: from.bytes()?.into(),
            marks: from.numbers()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::Origin;
    use crate::{Agents, Order};
    use alloc::string::String;
    use alloc::vec;
    use chatroom_core::{Limits, Protocol};
    use chatroom_machine::Role;

    #[test]
    fn what_was_traced_is_read() {
        let client = Conn::new(3, 9);
        let sender = Address::new(Origin::Timer);
        let observed = Observed {
            epoch: 1,
            version: 2,
            bucket: 3,
            index: 4,
            now: Duration::from_micros(5),
            port: "stock".into(),
            sender: sender.clone(),
            sent_in: 7,
            message: b"a\n\xff".into(),
            marks: vec![u64::MAX, 0],
        };
        let agent = "till".into();
        let shard = 6;
        let is_error = true;
        let text = b"late".into();
        for event in [
            AgentsEvent::Table(Table::default().into()),
            AgentsEvent::Handled {
                agent,
                shard,
                observed,
            },
            AgentsEvent::Answered {
                client,
                sender,
                is_error,
                text,
            },
        ] {
            let at = Instant::from_micros(77);
            let line = String::from_utf8(line(at, &event.to_bytes().unwrap())).unwrap();
            let event = Some(event);
            assert_eq!(Traced::parse(line.trim_end()), Some(Traced { at, event }));
            assert_eq!(Traced::parse(&line[..line.len() - 2]), None);
            assert_eq!(Traced::parse(&line[..line.len() - 3]), None);
        }
    }

    #[test]
    fn only_administrators_see_the_messages_of_others() {
        let command = Agents::parse(&Limits::default(), "@grid trace").unwrap();
        assert_eq!(command, crate::Command::Order(Order::Trace));
        assert_eq!(Agents::needed_role(&command), Role::Admin);
    }
}
