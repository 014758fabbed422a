//! Opens the file of a backup for `chatroom test`.

use super::file::{self, Contents, invalid};
use chatroom_cli::failure::Failure;
use chatroom_sim_entities::Backup;
use std::path::Path;
use std::time::UNIX_EPOCH;

pub(in crate::commands) fn open_entities(path: &Path) -> Result<Backup, Failure> {
    let Contents::Agents(manifest, mut reader) = file::read(path)? else {
        return Err(invalid(
            path,
            "is the backup of a key-value store: expected one of entities",
        ));
    };
    let written = path.metadata().and_then(|file| file.modified()).ok();
    let written = written.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let written = written.map_or(0, |time| time.as_millis() as u64);
    let mut failure = None;
    let parts = std::iter::from_fn(|| {
        let block = reader.next_block();
        block.map_err(|unread| failure = Some(unread)).ok()?
    });
    let backup = Backup::read(&manifest, parts, written);
    match failure {
        Some(failure) => Err(failure),
        None => backup.map_err(|why| invalid(path, &why)),
    }
}
