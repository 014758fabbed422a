//! Opens a backup for the commands that read its entities: `chatroom test` and `chatroom entity export`.

use super::agents::save_temporarily;
use super::file::{self, Contents, Reader, invalid};
use crate::commands::client_options::ClientOptions;
use chatroom_agents::backup::Manifest;
use chatroom_host::failure::Failure;
use chatroom_test::Backup;
use std::path::Path;
use std::time::UNIX_EPOCH;

/// A backup of agents, whose parts have yet to be read.
pub(in crate::commands) struct EntityBackup {
    pub(in crate::commands) manifest: Manifest,
    reader: Reader,
}

impl EntityBackup {
    pub(in crate::commands) fn open(path: &Path) -> Result<Self, Failure> {
        Self::new(file::read(path)?, path)
    }

    /// Takes a backup of a running grid.
    pub(in crate::commands) fn take(client: &ClientOptions) -> Result<Self, Failure> {
        let name = Path::new("the temporary backup");
        Self::new(file::read_from(save_temporarily(client)?, name)?, name)
    }

    fn new(contents: Contents, path: &Path) -> Result<Self, Failure> {
        match contents {
            Contents::Agents(manifest, reader) => Ok(Self { manifest, reader }),
            Contents::Store(_) => Err(invalid(
                path,
                "is the backup of a key-value store: expected one of entities",
            )),
        }
    }

    /// Returns its size in bytes, or 0 if that is unknown.
    pub(in crate::commands) fn size(&self) -> u64 {
        self.reader.size()
    }

    /// Passes the manifest and the parts to `decode`. A part that can't be read ends the parts, and
    /// its error replaces the result.
    pub(in crate::commands) fn read<T>(
        &mut self,
        decode: impl FnOnce(&Manifest, &mut dyn Iterator<Item = Vec<u8>>) -> T,
    ) -> Result<T, Failure> {
        let mut failure = None;
        let mut parts = std::iter::from_fn(|| {
            let block = self.reader.next_block();
            block.map_err(|unread| failure = Some(unread)).ok()?
        });
        let decoded = decode(&self.manifest, &mut parts);
        failure.map_or(Ok(decoded), Err)
    }
}

pub(in crate::commands) fn open_entities(path: &Path) -> Result<Backup, Failure> {
    let written = path.metadata().and_then(|file| file.modified()).ok();
    let written = written.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let written = written.map_or(0, |time| time.as_millis() as u64);
    EntityBackup::open(path)?
        .read(|manifest, parts| Backup::read(manifest, parts, written))?
        .map_err(|why| invalid(path, &why))
}
