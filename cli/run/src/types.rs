//! Makes sure that a running grid has an agent for each entity type of the code.

use crate::children::Children;
use crate::folder::append_types;
use chatroom_client::Config;
use chatroom_client::entities::{Entities, Filter};
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;
use tracing::{info, warn};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(crate) struct Registrar {
    pub(crate) grid: PathBuf,
    pub(crate) config: Config,
    /// Runs `chatroom grid`. `None` for a grid that only its operator may change.
    pub(crate) children: Option<Children>,
}

impl Registrar {
    /// Blocks until the grid serves `types`, except those that need an operator. Returns the types
    /// that it serves.
    pub(crate) fn register(&self, types: &[String]) -> Vec<String> {
        let client = Entities::new(self.config.clone());
        let mut logged = String::new();
        loop {
            match self.attempt(&client, types) {
                Ok(served) => return served,
                Err(why) if why == logged => {}
                Err(why) => {
                    warn!("waiting for the grid: {why}");
                    logged = why;
                }
            }
            sleep(RETRY_INTERVAL);
        }
    }

    fn attempt(&self, client: &Entities, types: &[String]) -> Result<Vec<String>, String> {
        let grid = self.grid.display();
        let present = client.types().map_err(|error| error.message)?;
        let (mut served, missing): (Vec<_>, _) = types
            .iter()
            .cloned()
            .partition(|name| present.contains(name));
        let names = missing.join(", ");
        match &self.children {
            _ if missing.is_empty() => {}
            Some(children) if self.add(children, &missing)? => {
                info!("added {names} to the grid");
                served = types.to_vec();
            }
            _ => warn!(
                "the grid lacks {names}: check that {grid} has each with type = \"entity\", and that \
                 `chatroom grid plan` shows only changes that you want; then run `chatroom grid apply`"
            ),
        }
        for name in &served {
            // Only shards with a leader answer.
            client
                .keys(name, Filter::Stuck, "")
                .map_err(|error| error.message)?;
        }
        if self.children.is_some() {
            for name in present.iter().filter(|name| !types.contains(name)) {
                warn!(
                    "the code has no type {name}: its data is kept, and its calls wait. To delete it, \
                     remove it from {grid}, and run `chatroom grid apply --delete` with that file"
                );
            }
        }
        Ok(served)
    }

    /// Appends types to the grid file, and applies it. Returns false, without applying it, if that
    /// would change more: the user has then edited the file, or applied another one.
    fn add(&self, children: &Children, types: &[String]) -> Result<bool, String> {
        append_types(&self.grid, types).map_err(|failure| failure.message().to_owned())?;
        let run = |words: &[&str]| {
            let output = children
                .chatroom()
                .arg("grid")
                .args(words)
                .arg(&self.grid)
                .output();
            let output = output.map_err(|error| error.to_string())?;
            if output.status.success() {
                Ok(String::from_utf8_lossy(&output.stdout).into_owned())
            } else {
                Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
            }
        };
        match version_if_additive(&run(&["plan"])?) {
            Some(version) => run(&["apply", "--from", version]).map(|_| true),
            None => Ok(false),
        }
    }
}

/// Returns the version in the output of `chatroom grid plan`, if its steps only add entity types.
fn version_if_additive(plan: &str) -> Option<&str> {
    let (version, steps) = plan.strip_prefix("from version ")?.split_once(":\n")?;
    let is_additive = |step: &str| {
        step.starts_with("add ") && step.contains(", of type entity;")
            // Every entity type has a route to every other.
            || step.starts_with("set routes of ")
            || step.starts_with("finish ")
    };
    steps
        .lines()
        .map(str::trim)
        .all(is_additive)
        .then_some(version)
}
