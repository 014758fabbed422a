//! A subscriber's position in an entity's event stream.

use super::reply::{numbered, parse_page};
use super::{Code, Error, Event};
use std::fmt;
use std::str::FromStr;

/// A position in an entity's event stream. Unlike a bare event number, it also identifies the
/// history that the number belongs to. A subscriber that resumes from a position therefore gets
/// either the next event or [`Code::Expired`], even if the grid has been replaced.
///
/// To store a position, convert it to a string of the form `NUMBER@HISTORY`. Parse the string to
/// restore it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Position {
    /// The number of the last event before this position, or 0.
    pub number: u64,
    /// Empty until a server has named it.
    history: String,
}

impl Position {
    pub(super) fn history(&self) -> &str {
        &self.history
    }
}

/// Returns the position after the event with this number, in the servers' current history. 0 gives
/// the position before the oldest retained event.
impl From<u64> for Position {
    fn from(number: u64) -> Self {
        Self {
            number,
            history: String::new(),
        }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.number, self.history)
    }
}

impl FromStr for Position {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let (number, history) = text.split_once('@').unwrap_or((text, ""));
        match number.parse() {
            Ok(number) if history.bytes().all(|byte| byte.is_ascii_graphic()) => Ok(Self {
                number,
                history: history.into(),
            }),
            _ => {
                let message = format!("position {text:?}: expected NUMBER or NUMBER@HISTORY");
                Err(Error::new(Code::Invalid, message))
            }
        }
    }
}

/// Parses the reply to `events`, and moves `position` past its events.
pub fn advance(position: &mut Position, reply: &str) -> Result<Vec<Event>, Error> {
    let page = parse_page(reply)?;
    position.number = page.last;
    // A server names the history only if the request lacked that name.
    if let Some(history) = page.history {
        position.history = history.into();
    }
    Ok(numbered(&page))
}

#[test]
fn a_position_keeps_its_history_until_a_reply_names_another() {
    let mut position = Position::from(0);
    assert_eq!(position.to_string(), "0@");
    assert_eq!(advance(&mut position, "0@a.1"), Ok(Vec::new()));
    assert_eq!(advance(&mut position, "1\t\"x@y\"").unwrap().len(), 1);
    assert_eq!("1@a.1".parse(), Ok(position.clone()));
    assert_eq!(advance(&mut position, "2@a\t7").unwrap()[0].number, 2);
    assert_eq!(position.to_string(), "2@a");
    assert!("2@a\tb".parse::<Position>().is_err());
}
