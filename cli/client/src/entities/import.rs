//! Sends the parts of an import, for `chatroom entity import`.

use super::threads::Started;
use super::{Entities, Error, Request};
use chatroom_entity_protocol::import::{Imported, Part};

/// A part of an import that is in flight. It is retried until a reply arrives or the client is
/// dropped.
#[derive(Debug)]
pub struct Importing<'a> {
    client: &'a Entities,
    started: Started,
}

impl Importing<'_> {
    /// Waits for the reply, for up to the client's timeout.
    pub fn wait(self) -> Result<Imported, Error> {
        let Entities {
            threads, config, ..
        } = self.client;
        let reply = threads.wait(self.started, config.timeout)?;
        Imported::parse(&reply).ok_or_else(|| Error::unexpected(&reply))
    }
}

impl Entities {
    /// Sends a part of an entity without waiting for the reply. This is for Chatroom's own
    /// commands, and is not a stable interface.
    #[doc(hidden)]
    pub fn import(
        &self,
        entity_type: &str,
        key: &str,
        part: Part<'_>,
    ) -> Result<Importing<'_>, Error> {
        let request = Request::import(entity_type, key, part)?;
        Ok(Importing {
            client: self,
            started: self.threads.start(request)?,
        })
    }
}
