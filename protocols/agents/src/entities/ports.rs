//! The *ports* at which the replies to an entity's messages arrive.
//!
//! An agent's reply arrives at a port that is named like the route of the request. An entity appends
//! its key and its callback to the route's name, so a reply finds its handler although the receiver
//! knows nothing of entities.

use chatroom_entity_protocol::{Fields, Invocation, Lineage};
use core::fmt;

const FROM_ENTITY: &str = "e";
const FROM_AGENT: &str = "a";
const UNHEARD: &str = "u";
const REQUEST: &str = "p";

/// What a message goes to. An entity's reply is a result, and an agent's must be converted to one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Receiver {
    Entity,
    Agent,
}

/// Identifies the sender's record of a callback that waits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Receipt {
    pub(super) number: u64,
    /// Numbers repeat after a restore, but epochs don't.
    pub(super) epoch: u64,
}

impl Receipt {
    fn parse(fields: &mut Fields<'_>) -> Option<Self> {
        Some(Self {
            number: fields.number("callback").ok()?,
            epoch: u64::from_str_radix(fields.text(), 16).ok()?,
        })
    }
}

impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\t{:x}", self.number, self.epoch)
    }
}

/// The handler of the entity `key` that waits for a reply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Callback<'a> {
    pub(super) key: &'a str,
    pub(super) invocation: Invocation<'a>,
    /// There is none before [`LogRules::V3`](crate::log_rules::LogRules::V3).
    pub(super) receipt: Option<Receipt>,
    pub(super) lineage: Lineage<'a>,
}

impl<'a> Callback<'a> {
    pub(super) fn parse(text: &'a str) -> Option<Self> {
        let mut fields = Fields::new(text);
        let key = fields.name("key").ok()?;
        let invocation = fields.invocation().ok()?;
        Some(Self {
            key,
            invocation,
            receipt: Receipt::parse(&mut fields),
            lineage: Lineage {
                caller: fields.text(),
                trace: fields.text(),
            },
        })
    }
}

impl fmt::Display for Callback<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\t{}", self.key, self.invocation)?;
        let Lineage { caller, trace } = self.lineage;
        match self.receipt {
            Some(receipt) => write!(f, "\t{receipt}\t{caller}\t{trace}"),
            None => Ok(()),
        }
    }
}

/// What becomes of a reply on a route.
#[derive(Clone, Copy)]
pub(super) enum OnReply<'a> {
    /// Nothing. The port is then the bare route.
    Ignore,
    Call(Receiver, Callback<'a>),
    /// The [pending request](super::pending_requests) of the entity with this key decides.
    PendingRequest(&'a str, Receipt),
    /// The entity `key` has sent `message` to an agent without a callback, so an error becomes a
    /// dead letter.
    Unheard {
        key: &'a str,
        message: &'a str,
    },
}

pub(super) struct Port<'a> {
    pub(super) route: &'a str,
    pub(super) on_reply: OnReply<'a>,
}

impl<'a> Port<'a> {
    pub(super) fn parse(port: &'a str) -> Self {
        let mut fields = Fields::new(port);
        let route = fields.text();
        let call = |receiver, text| Some(OnReply::Call(receiver, Callback::parse(text)?));
        let on_reply = match fields.text() {
            UNHEARD => fields.name("key").ok().map(|key| OnReply::Unheard {
                key,
                message: fields.rest(),
            }),
            REQUEST => {
                let key = fields.text();
                Receipt::parse(&mut fields).map(|receipt| OnReply::PendingRequest(key, receipt))
            }
            FROM_ENTITY => call(Receiver::Entity, fields.rest()),
            _ => call(Receiver::Agent, fields.rest()),
        };
        Self {
            route,
            on_reply: on_reply.unwrap_or(OnReply::Ignore),
        }
    }
}

impl fmt::Display for Port<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.route)?;
        match self.on_reply {
            OnReply::Ignore => Ok(()),
            OnReply::Call(Receiver::Entity, callback) => write!(f, "\t{FROM_ENTITY}\t{callback}"),
            OnReply::Call(Receiver::Agent, callback) => write!(f, "\t{FROM_AGENT}\t{callback}"),
            OnReply::PendingRequest(key, receipt) => write!(f, "\t{REQUEST}\t{key}\t{receipt}"),
            OnReply::Unheard { key, message } => write!(f, "\t{UNHEARD}\t{key}\t{message}"),
        }
    }
}
