//! Erases entities: first from their shards, and then from the files of all servers.

use super::reply::parse_summary;
use super::{Code, Entities, Error, Request};
use chatroom_entity_protocol::Operation;
use chatroom_entity_protocol::admin::ScrubProgress;
use std::hash::{BuildHasher, RandomState};
use std::thread;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Entities {
    /// Removes all data that the servers store for one key, and waits up to `timeout` until the
    /// data is gone from their files. Requires the `admin` role.
    ///
    /// Returns the ids of the servers that are down or unreachable. Those servers erase the data
    /// when they come back. Copies in other entities and in earlier backups remain.
    ///
    /// # Errors
    /// [`Code::Uncertain`] if the erasure may have begun, but is not complete. It is safe to retry.
    pub fn erase(
        &self,
        entity_type: &str,
        key: &str,
        timeout: Duration,
    ) -> Result<Vec<u32>, Error> {
        self.erase_all(entity_type, &[key], timeout, &mut |_| {})
    }

    /// Returns whether each key has a state, items, events, pending work or dead letters. This is
    /// for Chatroom's own commands, and is not a stable interface.
    #[doc(hidden)]
    pub fn exist(&self, entity_type: &str, keys: &[&str]) -> Result<Vec<bool>, Error> {
        let show = |key: &str| Request::operation(entity_type, key, Operation::Show);
        let pending = |key: &str| Request::pending(entity_type, key, "");
        let summaries = self.ask_all(requests(keys, show)?)?;
        let pages = self.ask_all(requests(keys, pending)?)?;
        let exists = |(summary, page): (&String, &String)| {
            let summary = parse_summary(summary)?;
            let counts = [
                summary.calls,
                summary.timers,
                summary.deferred,
                summary.last_event,
                summary.dead_letters,
            ];
            Ok(summary.state.is_some()
                || !summary.maps.is_empty()
                || counts != [0; 5]
                || !page.is_empty())
        };
        summaries.iter().zip(&pages).map(exists).collect()
    }

    /// Like [`Self::erase`], but rewrites the files only once for all keys. Calls `explain`
    /// whenever a different set of servers is waiting for disk space. This is for Chatroom's own
    /// commands, and is not a stable interface.
    #[doc(hidden)]
    pub fn erase_all(
        &self,
        entity_type: &str,
        keys: &[&str],
        timeout: Duration,
        explain: &mut dyn FnMut(&str),
    ) -> Result<Vec<u32>, Error> {
        let began = Instant::now();
        let incomplete = |reason: String| {
            Error::new(
                Code::Uncertain,
                format!("the erasure is not complete: {reason}"),
            )
        };
        let ask = |request| {
            self.ask(request)
                .map_err(|error| incomplete(error.to_string()))
        };
        let wait = |reason| {
            if began.elapsed() >= timeout {
                return Err(incomplete(reason));
            }
            thread::sleep(POLL_INTERVAL);
            Ok(())
        };

        let erasures = |keys: &[&str]| requests(keys, |key| Request::erase(entity_type, key));
        let ask_all = |requests| {
            self.ask_all(requests)
                .map_err(|error| incomplete(error.to_string()))
        };

        // The first key goes alone, so that its refusal means that nothing was erased.
        let mut first = erasures(keys)?;
        let others = first.split_off(keys.len().min(1));
        let mut left = self.ask_all(first)?;
        left.extend(ask_all(others)?);
        let mut keys = keys.to_vec();
        while let Some(reason) = left.iter().find(|left| !left.is_empty()) {
            wait(reason.clone())?;
            let unfinished = keys.iter().zip(&left).filter(|(_, left)| !left.is_empty());
            keys = unfinished.map(|(key, _)| *key).collect();
            left = ask_all(erasures(&keys)?)?;
        }

        let id = RandomState::new().hash_one(began);
        let mut explained = Vec::new();
        loop {
            let reply = ask(Request::scrub(id))?;
            let progress = ScrubProgress::parse(&reply)
                .ok_or_else(|| incomplete(format!("got {reply:?}: expected lists of servers")))?;
            if progress.working.is_empty() {
                return Ok(progress.unreachable);
            }
            let waiting: Vec<_> = progress.short_of_space.iter().map(|(id, _)| *id).collect();
            if !waiting.is_empty() && waiting != explained {
                explain(&progress.describe());
                explained = waiting;
            }
            wait(progress.describe())?;
        }
    }
}

fn requests(
    keys: &[&str],
    request: impl Fn(&str) -> Result<Request, Error>,
) -> Result<Vec<Request>, Error> {
    keys.iter().copied().map(request).collect()
}
