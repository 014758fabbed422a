//! Makes sure that a running grid has an agent for each entity type of the code.

use crate::children::Children;
use crate::folder::append_types;
use crate::site::Site;
use chatroom_client::Config;
use chatroom_client::entities::{Entities, Filter};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;
use tracing::{info, warn};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The exit status of `chatroom grid` for a file that can't be applied.
const WRONG_FILE: i32 = 2;
/// Its status if the file would change more than `--only-new-entity-types` allows.
const OTHER_CHANGES: i32 = 3;

#[derive(Debug)]
pub(crate) struct Registrar {
    grid: PathBuf,
    config: Config,
    /// Runs `chatroom grid`. `None` for a grid that only its operator may change.
    children: Option<Children>,
    /// The types of the last attempt, and the warnings that were logged about them.
    types: Vec<String>,
    warnings: BTreeSet<String>,
}

/// Why types were not added.
enum Obstacle {
    /// The servers can't make the change now.
    Passing(String),
    /// Only the user can remove it.
    Lasting(String),
}

impl Registrar {
    pub(crate) fn new(site: &Site, children: Option<Children>) -> Self {
        Self {
            grid: site.grid.clone(),
            config: site.config.clone(),
            children,
            types: Vec::new(),
            warnings: BTreeSet::new(),
        }
    }

    /// Blocks until the grid serves `types`, except those that need an operator. Returns the types
    /// that it serves.
    pub(crate) fn register(&mut self, types: &[String]) -> Vec<String> {
        if self.types != types {
            self.types = types.to_vec();
            self.warnings.clear();
        }
        let client = Entities::new(self.config.clone());
        loop {
            match self.attempt(&client, types) {
                Ok(served) => return served,
                Err(why) => self.warn_once(format!("waiting for the grid: {why}")),
            }
            sleep(RETRY_INTERVAL);
        }
    }

    fn warn_once(&mut self, warning: String) {
        if !self.warnings.contains(&warning) {
            warn!("{warning}");
            self.warnings.insert(warning);
        }
    }

    fn attempt(&mut self, client: &Entities, types: &[String]) -> Result<Vec<String>, String> {
        let grid = self.grid.display().to_string();
        let present = client.types().map_err(|error| error.message)?;
        let (mut served, missing): (Vec<_>, Vec<_>) = types
            .iter()
            .cloned()
            .partition(|name| present.contains(name));
        if !missing.is_empty() {
            let names = missing.join(", ");
            match self.add(&missing) {
                Ok(()) => {
                    info!("added {names} to the grid");
                    served = types.to_vec();
                }
                Err(Obstacle::Passing(why)) => return Err(why),
                Err(Obstacle::Lasting(why)) => self.warn_once(format!(
                    "the grid lacks {names}: {why}. Check that {grid} has each with type = \"entity\", and \
                     that `chatroom grid plan` shows only changes that you want; then run `chatroom grid apply`"
                )),
            }
        }
        for name in &served {
            // Only shards with a leader answer.
            client
                .keys(name, Filter::Stuck, "")
                .map_err(|error| error.message)?;
        }
        if self.children.is_some() {
            for name in present.iter().filter(|name| !types.contains(name)) {
                self.warn_once(format!(
                    "the code has no type {name}: its data is kept, and its calls wait. To delete it, \
                     remove it from {grid}, and run `chatroom grid apply --delete` with that file"
                ));
            }
        }
        Ok(served)
    }

    /// Appends types to the grid file, and applies it, unless that would change more: the user has
    /// then edited the file, or applied another one.
    fn add(&self, types: &[String]) -> Result<(), Obstacle> {
        let lasting = |why: &str| Obstacle::Lasting(why.to_owned());
        let Some(children) = &self.children else {
            return Err(lasting("only its operator changes it"));
        };
        append_types(&self.grid, types).map_err(|failure| lasting(failure.message()))?;
        let mut command = children.chatroom();
        command.args(["grid", "apply", "--only-new-entity-types"]);
        let output = command.arg(&self.grid).output();
        let output = output.map_err(|error| Obstacle::Passing(error.to_string()))?;
        let why = String::from_utf8_lossy(&output.stderr);
        match output.status.code() {
            Some(0) => Ok(()),
            Some(WRONG_FILE) => Err(lasting(why.trim())),
            Some(OTHER_CHANGES) => Err(lasting("its file has other changes too")),
            _ => Err(Obstacle::Passing(why.trim().to_owned())),
        }
    }
}
