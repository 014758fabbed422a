//! The payloads of the timers that a bucket of entities gets as an agent.

use crate::fields::Fields;
use crate::outcome::Failure;
use core::fmt;

const RETENTION: &str = "retention";
const ABANDON: &str = "abandon\t";

/// Why a bucket of entities is woken. Pending ones are stored in snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wakeup<'a> {
    /// The earliest deadline of its records has come, such as that of an entity's timer.
    Alarm,
    /// The type's retention has changed.
    Retention,
    /// No replies will come on a route, so the callbacks that wait for them must fail.
    Abandon {
        /// The route.
        route: &'a str,
        /// The number of the last callback to fail. Later ones wait for another receiver.
        last: u64,
        /// Why, for people.
        cause: &'a str,
    },
}

impl<'a> Wakeup<'a> {
    /// Parses a timer's payload. An unknown one is an alarm.
    pub fn parse(payload: &'a [u8]) -> Result<Self, Failure> {
        if let Some(fields) = payload.strip_prefix(ABANDON.as_bytes()) {
            let mut fields = Fields::parse(fields)?;
            Ok(Self::Abandon {
                route: fields.text(),
                last: fields.number("callback")?,
                cause: fields.text(),
            })
        } else if payload == RETENTION.as_bytes() {
            Ok(Self::Retention)
        } else {
            Ok(Self::Alarm)
        }
    }
}

impl fmt::Display for Wakeup<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Alarm => f.write_str("alarm"),
            Self::Retention => f.write_str(RETENTION),
            Self::Abandon { route, last, cause } => write!(f, "{ABANDON}{route}\t{last}\t{cause}"),
        }
    }
}
