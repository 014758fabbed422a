//! Fetches the data that is not sent with a task: the entity's map items and events.

use crate::{Error, Result};
use chatroom_entity_protocol::limits::MAX_PAGE;
use chatroom_entity_protocol::read::{History, Read};
use chatroom_entity_protocol::{Failure, Outcome};
use serde::de::DeserializeOwned;
use std::sync::{Arc, Mutex, PoisonError};

/// A server, or what stands in for one.
pub(crate) trait Source: Send + Sync {
    /// Waits for the encoded result.
    fn read(&self, read: Read<'_>) -> String;
}

/// The reads of one run of a handler.
pub(crate) struct Reader {
    source: Arc<dyn Source>,
    /// It is locked during a read, since a task may have only one open.
    failure: Mutex<Option<Error>>,
}

impl Reader {
    pub(crate) fn new(source: Arc<dyn Source>) -> Arc<Self> {
        let failure = Mutex::default();
        Arc::new(Self { source, failure })
    }

    /// Passes the fields of the answer to `parse`.
    pub(crate) fn read<T>(
        &self,
        read: Read<'_>,
        parse: impl FnOnce(&str) -> Result<T, Failure>,
    ) -> Result<T> {
        let mut failure = self.failure.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(error) = &*failure {
            return Err(error.clone());
        }
        let answer = self.source.read(read);
        let reason = match Outcome::parse(&answer) {
            Ok(Outcome::Ok(fields)) => match parse(fields) {
                Ok(parsed) => return Ok(parsed),
                Err(malformed) => malformed.reason,
            },
            Ok(Outcome::Error(_, reason)) => reason.to_owned(),
            Err(unknown) => unknown.reason.to_owned(),
        };
        let error = Error::retry(format!("can't read the {}: {reason}", read.kind()));
        Err(failure.insert(error).clone())
    }

    /// Counts a read as failed, because this code can't use its answer.
    pub(crate) fn fail(&self, error: &Error) {
        let mut failure = self.failure.lock().unwrap_or_else(PoisonError::into_inner);
        failure.get_or_insert_with(|| error.clone());
    }

    /// Fails if a read has. The run must not commit then, even if its handler ignored the error.
    pub(crate) fn check(&self) -> Result<()> {
        let failure = self.failure.lock().unwrap_or_else(PoisonError::into_inner);
        failure.clone().map_or(Ok(()), Err)
    }

    pub(crate) fn last_event(&self) -> Result<u64> {
        let read = Read::Events { after: 0, limit: 0 };
        self.read(read, |fields| Ok(History::parse(fields)?.newest))
    }

    pub(crate) fn events<T: DeserializeOwned>(
        &self,
        mut after: u64,
        limit: usize,
    ) -> Result<Vec<(u64, T)>> {
        let mut events = Vec::new();
        while events.len() < limit {
            let limit = MAX_PAGE.min((limit - events.len()) as u64);
            let (newest, page) = self.read(Read::Events { after, limit }, |fields| {
                let history = History::parse(fields)?;
                let texts = history.events.into_iter().map(str::to_owned);
                Ok((
                    history.newest,
                    (history.first..).zip(texts).collect::<Vec<_>>(),
                ))
            })?;
            after = page.last().map_or(newest, |(number, _)| *number);
            for (number, text) in page {
                let event = serde_json::from_str(&text)
                    .map_err(|error| Error::failed(format!("can't read event {number}: {error}")));
                events.push((number, event?));
            }
            if after >= newest {
                break;
            }
        }
        Ok(events)
    }
}
