//! Reports what is probably a mistake, but also occurs in correct programs.

use crate::effect::plain;
use crate::json::loss::{Kind, Loss};
use crate::{Error, Result};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{self, Write};
use std::sync::{Mutex, PoisonError};

/// The handler and the topic of each warning so far.
static WARNED: Mutex<BTreeSet<(String, &str)>> = Mutex::new(BTreeSet::new());

/// A doubt fails a call in tests. Elsewhere it is logged, once for each handler and topic.
#[derive(Clone, Copy)]
pub(crate) enum Guard<'a> {
    Test,
    Handler {
        entity_type: &'a str,
        handler: &'a str,
    },
    #[cfg(feature = "client")]
    Client {
        entity_type: &'a str,
    },
}

impl Guard<'_> {
    pub(crate) fn doubt(self, topic: &'static str, problem: impl Display) -> Result<()> {
        let place = match self {
            Self::Test => return Err(Error::failed(problem)),
            Self::Handler {
                entity_type,
                handler,
            } => format!("{entity_type}.{handler}"),
            #[cfg(feature = "client")]
            Self::Client { entity_type } => format!("a client of {entity_type}"),
        };
        warn_once(
            &place,
            topic,
            format_args!("{place} goes on, though a test would fail: {problem}"),
        );
        Ok(())
    }

    /// Checks the parts of a value that are not read back. A program need not tell `Some(None)`
    /// from `None`, and may normalize what it reads: of that, each `owner` is only warned once.
    pub(crate) fn check_losses(
        self,
        owner: &str,
        what: impl Display,
        losses: &[Loss],
    ) -> Result<()> {
        for loss in losses {
            let problem = format_args!("{what}: {loss}");
            match loss.kind {
                Kind::Changed => warn_once(owner, "values", format_args!("{owner}: {loss}")),
                Kind::SomeNull => self.doubt("Some", problem)?,
                Kind::NotFinite(_)
                | Kind::Unreadable(_)
                | Kind::Shadowed
                | Kind::OtherType { .. }
                | Kind::Omitted
                | Kind::Drifts => return Err(Error::failed(problem)),
            }
        }
        Ok(())
    }
}

/// Returns a sentence for each warning so far, which does not depend on the call that caused it.
pub(crate) fn warnings() -> Vec<String> {
    let warned = WARNED.lock().unwrap_or_else(PoisonError::into_inner);
    let sentence = |(handler, topic): &(String, &str)| {
        let name = match *topic {
            "values" => "value-replaced",
            "deletion" => "discarded-change",
            _ => "other",
        };
        format!(
            "{handler} has logged a warning on the topic {topic:?}, which -s shows [{name}:{handler}]"
        )
    };
    warned.iter().map(sentence).collect()
}

/// Logs a warning, unless `handler` has had one on this topic.
pub(crate) fn warn_once(handler: &str, topic: &'static str, message: impl Display) {
    let mut warned = WARNED.lock().unwrap_or_else(PoisonError::into_inner);
    if warned.insert((handler.to_owned(), topic)) {
        // It may quote a user's text, such as a key of a map.
        let message = plain(&message.to_string());
        let _ = io::stderr().write_all(format!("warning: {message}\n").as_bytes());
    }
}
