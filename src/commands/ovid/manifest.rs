//! The manifest in a box's folder, which lists the replicas whose data the folder has.
//!
//! The log knows a replica only by a hash of its name, type and servers. The manifest lets a box
//! say what has changed in the configuration, and find its data in another folder. Earlier releases
//! wrote none.

use chatroom_host::failure::Failure;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{self, Path};

const FILE: &str = "manifest.json";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// The absolute path of the configuration with which the box ran last.
    pub(super) configuration: String,
    pub(super) replicas: Vec<Replica>,
}

/// One box's replica of the store or of the Paxos chat.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Replica {
    pub(super) agent: String,
    #[serde(rename = "type")]
    pub(super) kind: String,
    /// The agent's attribute `log`, shortened; in a Paxos group, that of the first replica that has
    /// one. `None` if the replica is not stored.
    pub(super) log: Option<String>,
    /// The server id of its box: the index among the sorted addresses.
    pub(super) server: u32,
    /// The server ids of all replicas of the agent.
    pub(super) voters: BTreeSet<u32>,
}

impl Replica {
    /// Returns why this stored replica's data fits none of the `configured` replicas, or `None` if
    /// it fits.
    pub(super) fn conflict(&self, configured: &[Self]) -> Option<String> {
        let Some(now) = configured.iter().find(|now| now.agent == self.agent) else {
            return Some("the configuration no longer has that agent in that box".into());
        };
        if now.kind != self.kind {
            Some(format!("its type is now {}", now.kind))
        } else if now.log.is_none() {
            Some("it no longer has the attribute log".into())
        } else if now.server != self.server {
            Some(format!(
                "its box has moved from position {} to {} among the addresses, which are sorted as text",
                self.server, now.server
            ))
        } else if now.voters != self.voters {
            Some(format!(
                "its replicas have moved from positions {:?} to {:?} among the addresses, which are sorted as text",
                self.voters, now.voters
            ))
        } else {
            None
        }
    }
}

impl Manifest {
    pub(super) fn has(&self, replica: &Replica) -> bool {
        self.replicas
            .iter()
            .any(|stored| stored.agent == replica.agent)
    }

    /// Returns the manifest of a folder, if it has one.
    pub(super) fn read(folder: &Path) -> Result<Option<Self>, Failure> {
        let path = folder.join(FILE);
        let manifest = match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| {
                Failure::refused(error, "remove that file: the box writes it again")
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Failure::denied(error, "check the directory (--state)")),
        };
        manifest.map_err(|failure| failure.at(path.display()))
    }

    /// Replaces the manifest of a folder atomically. Creates the folder if it is missing.
    pub(super) fn write(&self, folder: &Path) -> io::Result<()> {
        create_durably(&path::absolute(folder)?, 0o700)?;
        let temporary = folder.join(format!("{FILE}.new"));
        let mut options = File::options();
        options.write(true).create(true).truncate(true).mode(0o600);
        let mut file = options.open(&temporary)?;
        file.write_all(&serde_json::to_vec(self)?)?;
        file.sync_all()?;
        fs::rename(temporary, folder.join(FILE))?;
        File::open(folder)?.sync_all()
    }

    pub(super) fn remove(folder: &Path) -> io::Result<()> {
        fs::remove_file(folder.join(FILE))
    }
}

/// Creates a folder and its parents, and syncs their directory entries. The storage layer assumes
/// that an existing folder is already durable.
fn create_durably(folder: &Path, mode: u32) -> io::Result<()> {
    let Some(parent) = folder.parent().filter(|_| !folder.is_dir()) else {
        return Ok(());
    };
    // Servers of other users may share the parents.
    create_durably(parent, 0o777)?;
    // Recursive, because another box may create it at the same time.
    DirBuilder::new()
        .recursive(true)
        .mode(mode)
        .create(folder)?;
    File::open(parent)?.sync_all()
}
