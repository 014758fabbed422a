//! Erases an entity: first from its shard, and then from the files of all servers.

use super::{Code, Entities, Error, Request};
use chatroom_entity_protocol::admin::ScrubProgress;
use std::hash::{BuildHasher, RandomState};
use std::thread;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Entities {
    /// Removes all that the servers keep of one key, and waits up to `timeout` until their files no
    /// longer hold it. Needs the role `admin`.
    ///
    /// Returns the ids of the servers that are down or cut off, which erase it when they return.
    /// Copies in other entities and in earlier backups remain.
    ///
    /// # Errors
    /// [`Code::Uncertain`] if the erasure may have begun, but is not complete. It is safe to repeat.
    pub fn erase(
        &self,
        entity_type: &str,
        key: &str,
        timeout: Duration,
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

        let mut left = self.ask(Request::erase(entity_type, key)?)?;
        while !left.is_empty() {
            wait(left)?;
            left = ask(Request::erase(entity_type, key)?)?;
        }

        let id = RandomState::new().hash_one(began);
        loop {
            let reply = ask(Request::scrub(id))?;
            let progress = ScrubProgress::parse(&reply)
                .ok_or_else(|| incomplete(format!("got {reply:?}: expected lists of servers")))?;
            if progress.working.is_empty() {
                return Ok(progress.unreachable);
            }
            wait(format!(
                "the servers {:?} have yet to rewrite their files",
                progress.working
            ))?;
        }
    }
}
