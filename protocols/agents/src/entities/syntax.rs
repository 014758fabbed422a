//! Parses and validates the tab-separated messages of entities' clients and workers.

use crate::agent::echo;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;

/// The maximum size in bytes of a key, and of the name of a handler, timer or client.
const MAX_NAME: usize = 256;
/// The maximum size in bytes of a state, an event, a result, or the arguments of a call.
pub(crate) const MAX_PAYLOAD: usize = 256 << 10;
/// The maximum size in bytes of the arguments that a sender keeps for its callback.
const MAX_CONTEXT: usize = 4 << 10;
/// The codes with which a handler's result may begin. The server's own codes are not among them,
/// because they would make a client retry a call whose result is final.
const RESULT_CODES: [&str; 5] = ["ok", "refused", "failed", "invalid", "not-found"];

/// Why a request has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) code: &'static str,
    pub(crate) reason: String,
}

impl Failure {
    pub(crate) fn new(code: ErrorCode, reason: impl Into<String>) -> Self {
        Self {
            code: code.name(),
            reason: reason.into(),
        }
    }

    pub(crate) fn unexpected(field: &str, value: &str, expected: &str) -> Self {
        let value = echo(value.as_bytes());
        Self::new(
            ErrorCode::Invalid,
            format!("{field} {value}: expected {expected}"),
        )
    }

    /// Returns the code and the reason as two fields.
    pub(crate) fn to_result(&self) -> String {
        format!(
            "{}\t{}",
            self.code,
            self.reason.replace(char::is_control, " ")
        )
    }
}

/// The unread fields of a message. Fields beyond the end are empty.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fields<'a>(pub(crate) &'a str);

impl<'a> Fields<'a> {
    pub(crate) fn parse(message: &'a [u8]) -> Result<Self, Failure> {
        let text = str::from_utf8(message).ok();
        text.filter(|_| !message.contains(&b'\n') && !message.contains(&b'\r'))
            .map(Self)
            .ok_or_else(|| {
                let text = String::from_utf8_lossy(message);
                Failure::unexpected("message", &text, "one line of UTF-8")
            })
    }

    pub(crate) fn next(&mut self) -> &'a str {
        let (field, rest) = self.0.split_once('\t').unwrap_or((self.0, ""));
        self.0 = rest;
        field
    }

    fn bounded(&mut self, what: &str, most: usize) -> Result<&'a str, Failure> {
        let field = self.next();
        if field.len() > most {
            let reason = format!("{what} of {} bytes: expected at most {most}", field.len());
            return Err(Failure::new(ErrorCode::TooLong, reason));
        }
        Ok(field)
    }

    pub(crate) fn name(&mut self, what: &str) -> Result<&'a str, Failure> {
        let name = self.next();
        if !(1..=MAX_NAME).contains(&name.len()) || name.contains(char::is_control) {
            let expected = format!("1 to {MAX_NAME} bytes without control characters");
            return Err(Failure::unexpected(what, name, &expected));
        }
        Ok(name)
    }

    pub(crate) fn payload(&mut self, what: &str) -> Result<&'a str, Failure> {
        self.bounded(what, MAX_PAYLOAD)
    }

    pub(crate) fn number(&mut self, what: &str) -> Result<u64, Failure> {
        let field = self.next();
        field
            .parse()
            .map_err(|_| Failure::unexpected(what, field, "a number"))
    }

    /// Reads a code and a value or reason, and returns both fields as one text.
    pub(crate) fn result(&mut self) -> Result<String, Failure> {
        let code = self.next();
        if !RESULT_CODES.contains(&code) {
            return Err(Failure::unexpected("code", code, &RESULT_CODES.join(", ")));
        }
        Ok([code, self.payload("a result")?].join("\t"))
    }

    pub(crate) fn invocation(&mut self) -> Result<Invocation<'a>, Failure> {
        Ok(Invocation {
            handler: self.name("handler")?,
            arguments: self.payload("arguments")?,
        })
    }

    fn callback(&mut self) -> Result<Option<Invocation<'a>>, Failure> {
        let handler = self.bounded("a callback's name", MAX_NAME)?;
        let arguments = self.bounded("a callback's context", MAX_CONTEXT)?;
        Ok((!handler.is_empty()).then_some(Invocation { handler, arguments }))
    }

    /// Reads the number of the event after which to continue, or `None` for `now`.
    pub(crate) fn position(&mut self) -> Result<Option<u64>, Failure> {
        (self.0 != "now").then(|| self.number("event")).transpose()
    }
}

/// A handler's name with its arguments.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Invocation<'a> {
    pub(crate) handler: &'a str,
    pub(crate) arguments: &'a str,
}

/// A client's call, with the fields by which its retries are recognised.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientCall<'a> {
    pub(crate) invocation: Invocation<'a>,
    pub(crate) client: &'a str,
    /// The call's number among those of `client`, or 0 if `client` is an idempotency key.
    pub(crate) number: u64,
    /// The lowest number whose result the client still waits for.
    pub(crate) oldest: u64,
}

impl<'a> ClientCall<'a> {
    pub(crate) fn parse(mut fields: Fields<'a>) -> Result<Self, Failure> {
        Ok(Self {
            invocation: fields.invocation()?,
            client: fields.name("client or idempotency key")?,
            number: fields.number("number")?,
            oldest: fields.number("oldest number")?,
        })
    }
}

/// A message from an entity to another entity or to an agent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outgoing<'a> {
    pub(crate) route: &'a str,
    pub(crate) body: Body<'a>,
    /// The sender's handler that gets the result.
    pub(crate) callback: Option<Invocation<'a>>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Body<'a> {
    ToEntity {
        key: &'a str,
        invocation: Invocation<'a>,
    },
    ToAgent(&'a str),
}

/// One thing that a handler has done.
#[derive(Clone, Debug)]
pub(crate) enum Effect<'a> {
    Return(String),
    Defer,
    Reply {
        id: &'a str,
        result: String,
    },
    State(&'a str),
    Delete,
    Send(Outgoing<'a>),
    Timer {
        name: &'a str,
        millis: u64,
        invocation: Invocation<'a>,
    },
    Cancel(&'a str),
    Event(&'a str),
}

impl<'a> Effect<'a> {
    /// Parses all effects of one run of a handler.
    pub(crate) fn parse_all(mut fields: Fields<'a>) -> Result<Vec<Self>, Failure> {
        let (text, mut effects) = (fields.0, Vec::new());
        while !fields.0.is_empty() {
            effects.push(Self::parse(&mut fields)?);
        }
        let mut endings = effects
            .iter()
            .filter(|effect| matches!(effect, Self::Return(_) | Self::Defer));
        match (endings.next(), endings.next()) {
            (Some(Self::Return(result)), None)
                if !result.starts_with("ok") && effects.len() > 1 =>
            {
                Err(Failure::unexpected("effects", text, "none beside an error"))
            }
            (Some(_), None) => Ok(effects),
            _ => Err(Failure::unexpected("effects", text, "one return or defer")),
        }
    }

    fn parse(fields: &mut Fields<'a>) -> Result<Self, Failure> {
        Ok(match fields.next() {
            "return" => Self::Return(fields.result()?),
            "defer" => Self::Defer,
            "reply" => Self::Reply {
                id: fields.bounded("a call's id", MAX_NAME)?,
                result: fields.result()?,
            },
            "state" => Self::State(fields.payload("a state")?),
            "delete" => Self::Delete,
            "send" => Self::Send(Outgoing {
                route: fields.name("route")?,
                body: Body::ToEntity {
                    key: fields.name("the receiver's key")?,
                    invocation: fields.invocation()?,
                },
                callback: fields.callback()?,
            }),
            "ask" => Self::Send(Outgoing {
                route: fields.name("route")?,
                body: Body::ToAgent(fields.payload("a message")?),
                callback: fields.callback()?,
            }),
            "timer" => Self::Timer {
                name: fields.name("timer")?,
                millis: fields.number("delay")?,
                invocation: fields.invocation()?,
            },
            "cancel" => Self::Cancel(fields.name("timer")?),
            "event" => Self::Event(fields.payload("an event")?),
            other => {
                let expected =
                    "return, defer, reply, state, delete, send, ask, timer, cancel or event";
                return Err(Failure::unexpected("effect", other, expected));
            }
        })
    }
}
