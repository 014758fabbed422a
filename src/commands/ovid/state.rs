//! The folder for a box's state, and the checks that a changed configuration leaves no stored data
//! behind.
//!
//! The folder is named after the configuration's file and the box, and a server id is the position
//! of a box among all addresses. So an edit can separate a replica from its data. The box then
//! refuses to start.

use super::agents::REPLICA_TYPES;
use super::limits::abridge;
use super::manifest::{Manifest, Replica};
use chatroom_agents::Composition;
use chatroom_host::failure::Failure;
use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{self, Path, PathBuf};

/// Separates the configuration's name from the box's address in the name of a folder.
const SEPARATOR: &str = "-ovid-";
const UNDO_HINT: &str = "undo that change of the configuration, or move that folder out of the state \
     directory to begin without its data";

/// Where a configuration puts the replicas of the store and of the Paxos chat.
pub(super) struct Layout {
    /// The absolute path of the configuration.
    file: String,
    /// Its name without the extension.
    name: String,
    replicas: BTreeMap<SocketAddr, Vec<Replica>>,
}

/// A folder in which a box has stored something.
struct Folder {
    path: PathBuf,
    /// The name of the box's configuration.
    name: String,
    address: SocketAddr,
}

/// The folder of a starting box, with the manifest that it had before.
#[derive(Clone)]
pub(super) struct State {
    pub(super) folder: PathBuf,
    previous: Option<Manifest>,
}

impl Layout {
    pub(super) fn new(file: &Path, boxes: &[SocketAddr], composition: &Composition) -> Self {
        let mut replicas = BTreeMap::<_, Vec<_>>::new();
        let agents = composition.agents.iter();
        for agent in agents.filter(|agent| REPLICA_TYPES.contains(&&*agent.kind)) {
            for &server in &agent.servers {
                let of_box = replicas.entry(boxes[server as usize]).or_default();
                of_box.push(Replica {
                    agent: agent.name.clone(),
                    kind: agent.kind.clone(),
                    // Shortened to save memory: the value is only compared, and each replica has a
                    // copy.
                    log: agent.attributes.get("log").map(|log| abridge(log)),
                    server,
                    voters: agent.servers.clone(),
                });
            }
        }
        let absolute = path::absolute(file).unwrap_or_else(|_| file.to_owned());
        Self {
            file: absolute.display().to_string(),
            name: file.file_stem().unwrap_or_default().display().to_string(),
            replicas,
        }
    }

    fn replicas(&self, address: SocketAddr) -> &[Replica] {
        self.replicas.get(&address).map_or(&[], Vec::as_slice)
    }

    fn stored_replicas(&self, address: SocketAddr) -> impl Iterator<Item = &Replica> {
        let replicas = self.replicas(address).iter();
        replicas.filter(|replica| replica.log.is_some())
    }

    /// Returns whether a box stores anything.
    pub(super) fn stores(&self, address: SocketAddr) -> bool {
        self.stored_replicas(address).next().is_some()
    }

    /// Prepares the folder of the box `own` in `directory`, if the box stores anything.
    ///
    /// # Errors
    /// Stored data no longer fits the configuration, a replica would start without its data, or the
    /// manifest cannot be read or written.
    pub(super) fn open(&self, directory: &Path, own: SocketAddr) -> Result<Option<State>, Failure> {
        if self.replicas(own).is_empty() {
            return Ok(None);
        }
        let folder = directory.join(format!("{}{SEPARATOR}{own}", self.name));
        let (previous, new) = match Folder::with_data(folder.clone()) {
            Some(used) => {
                let previous = Manifest::read(&folder)?;
                self.check_unchanged(&used, previous.as_ref(), |_| true)?;
                let mut new: Vec<_> = self.replicas(own).iter().collect();
                new.retain(|replica| previous.as_ref().is_some_and(|known| !known.has(replica)));
                (previous, new)
            }
            None => (None, self.replicas(own).iter().collect::<Vec<_>>()),
        };
        if !new.is_empty() {
            self.check_other_folders(directory, &folder, own, &new)?;
        }
        if !self.stores(own) {
            return Ok(None);
        }
        let manifest = Manifest {
            configuration: self.file.clone(),
            replicas: self.stored_replicas(own).cloned().collect(),
        };
        if previous.as_ref() != Some(&manifest) {
            manifest.write(&folder).map_err(|error| {
                Failure::denied(error, "check the directory (--state) and its disk")
                    .at(folder.display())
            })?;
        }
        Ok(Some(State { folder, previous }))
    }

    /// Checks that the configuration still fits each replica in `folder` that `is_relevant`
    /// selects.
    fn check_unchanged(
        &self,
        folder: &Folder,
        manifest: Option<&Manifest>,
        is_relevant: impl Fn(&Replica) -> bool,
    ) -> Result<(), Failure> {
        let problem = match manifest {
            Some(manifest) => {
                let mut relevant = manifest
                    .replicas
                    .iter()
                    .filter(|stored| is_relevant(stored));
                relevant.find_map(|stored| {
                    let conflict = stored.conflict(self.replicas(folder.address))?;
                    Some(format!(
                        "agent {} ({}), but {conflict}",
                        stored.agent, stored.kind
                    ))
                })
            }
            // The agents check the rest when they read the log.
            None if self.stores(folder.address) => None,
            None => Some("a replica, but no replica in that box has the attribute log now".into()),
        };
        problem.map_or(Ok(()), |problem| {
            let message = format!("{} has the data of {problem}", folder.path.display());
            Err(Failure::refused(message, UNDO_HINT))
        })
    }

    /// Checks that no other folder has the data of the `new` replicas, which would start empty in
    /// `folder`.
    fn check_other_folders(
        &self,
        directory: &Path,
        folder: &Path,
        own: SocketAddr,
        new: &[&Replica],
    ) -> Result<(), Failure> {
        let others = entries(directory).filter(|path| path != folder);
        let mut others: Vec<_> = others.filter_map(Folder::with_data).collect();
        // If several folders conflict, report the one of this box.
        others.sort_by_key(|other| (other.address != own, other.path.clone()));
        // By creating the folder, the user says that this is a new grid.
        let may_be_renamed = self.stores(own) && !folder.exists();
        for other in others {
            // A damaged manifest is for its own box to report.
            let manifest = Manifest::read(&other.path).unwrap_or_default();
            if other.name == self.name {
                self.check_unchanged(&other, manifest.as_ref(), |stored| {
                    new.iter().any(|replica| {
                        replica.agent == stored.agent
                            || replica.kind == stored.kind && replica.log.is_some()
                    })
                })?;
            } else if may_be_renamed && is_predecessor(manifest.as_ref(), other.address == own, new)
            {
                let folder = folder.display();
                let other = other.path.display();
                return Err(Failure::refused(
                    format!(
                        "box {own} would start without data in {folder}, but {other} has data of its \
                         replicas under another name of the configuration"
                    ),
                    format!(
                        "rename that folder to keep its data; if another grid owns it, create the new \
                         one: mkdir {folder}"
                    ),
                ));
            }
        }
        Ok(())
    }
}

/// Returns whether a folder of a configuration with another name probably has the data of a `new`
/// replica.
fn is_predecessor(manifest: Option<&Manifest>, is_same_box: bool, new: &[&Replica]) -> bool {
    let Some(manifest) = manifest else {
        return is_same_box;
    };
    // If the other configuration still exists, this may be an unrelated grid, so require a closer
    // match.
    let is_renamed = !Path::new(&manifest.configuration).exists();
    manifest.replicas.iter().any(|stored| {
        let mut of_type = new.iter().filter(|replica| replica.kind == stored.kind);
        of_type.any(|replica| {
            if is_renamed {
                is_same_box || replica.log == stored.log
            } else {
                is_same_box && replica.log == stored.log
            }
        })
    })
}

impl Folder {
    /// Returns `None` unless the path is the folder of a box and has a log.
    fn with_data(path: PathBuf) -> Option<Self> {
        let (name, address) = path.file_name()?.to_str()?.rsplit_once(SEPARATOR)?;
        entries(&path).find(|file| file.extension() == Some("log".as_ref()))?;
        Some(Self {
            name: name.to_owned(),
            address: address.parse().ok()?,
            path,
        })
    }
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

impl State {
    /// Restores the manifest after a failure, so that the configuration that last worked is still
    /// accepted.
    pub(super) fn roll_back(&self) {
        // The failure that led here is the one to report.
        let _ = match &self.previous {
            Some(previous) => previous.write(&self.folder),
            None => Manifest::remove(&self.folder),
        };
    }
}
