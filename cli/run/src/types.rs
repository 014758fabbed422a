//! Makes sure that a running grid has an agent for each entity type and each task of the code.

use crate::children::Children;
use crate::folder::append_types;
use crate::site::{NewTypes, Site};
use chatroom_client::Config;
use chatroom_client::entities::{Entities, Filter};
use chatroom_entity_protocol::job::JOB_TYPE_PREFIX;
use chatroom_manifest::Manifest;
use chatroom_tls::Files;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};
use tracing::{info, warn};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long shards get to learn the indexes. During a rolling deploy they keep those of the host that
/// runs their calls, whose turn may come only once this one is ready.
const SHARD_TIMEOUT: Duration = Duration::from_secs(5);
/// The exit status of `chatroom grid` for a file that can't be applied.
const WRONG_FILE: i32 = 2;
/// The command's exit status if the file would change more than `--only-new-entity-types` allows.
const OTHER_CHANGES: i32 = 3;

/// Returns the entity types of the code, and then those that keep its background tasks.
pub(crate) fn all_types(manifest: &Manifest) -> Vec<String> {
    manifest
        .types
        .keys()
        .cloned()
        .chain(manifest.job_types())
        .collect()
}

/// What the grid has of the code.
#[derive(Debug)]
pub(crate) struct Registration {
    /// The types that it serves.
    pub(crate) types: Vec<String>,
    /// Whether all shards of those know their indexes.
    pub(crate) has_indexes: bool,
}

#[derive(Debug)]
pub(crate) struct Registrar {
    grid: PathBuf,
    config: Config,
    new_types: NewTypes,
    /// What `chatroom grid` is run with.
    children: Children,
    own_server: SocketAddr,
    admin_files: Option<Files>,
    /// The types of the last attempt, and the warnings that were logged about them.
    types: Vec<String>,
    warnings: BTreeSet<String>,
    /// Since when the indexes are awaited.
    waiting_since: Option<Instant>,
    /// The code and the served types whose shards were last found ready. Asking them again while other
    /// types wait for an operator would cause disk writes.
    ready: Option<(Arc<Manifest>, Vec<String>)>,
}

/// Why types were not added.
enum Obstacle {
    /// The servers can't make the change now.
    Passing(String),
    /// Only the user can remove it.
    Lasting(String),
}

impl Registrar {
    pub(crate) fn new(site: &Site, children: Children) -> Self {
        Self {
            grid: site.grid.clone(),
            config: site.config.clone(),
            new_types: site.new_types,
            children,
            own_server: site.servers[0],
            admin_files: site.admin_files.clone(),
            types: Vec::new(),
            warnings: BTreeSet::new(),
            waiting_since: None,
            ready: None,
        }
    }

    /// Blocks until the grid serves the types of the code, except those that need an operator.
    pub(crate) fn register(&mut self, manifest: &Arc<Manifest>) -> Registration {
        let types = &all_types(manifest);
        if self.types != *types {
            self.types.clone_from(types);
            self.warnings.clear();
        }
        let client = Entities::new(self.config.clone());
        loop {
            let served = self.attempt(&client, types);
            match served.and_then(|served| self.check_shards(&client, manifest, served)) {
                Ok(registration) => return registration,
                Err(why) => self.warn_once(format!("waiting for the grid: {why}")),
            }
            sleep(RETRY_INTERVAL);
        }
    }

    fn check_shards(
        &mut self,
        client: &Entities,
        manifest: &Arc<Manifest>,
        types: Vec<String>,
    ) -> Result<Registration, String> {
        self.ready
            .take_if(|(code, served)| !Arc::ptr_eq(code, manifest) || *served != types);
        if self.ready.is_none() {
            for name in &types {
                // Only shards with a leader answer.
                client
                    .keys(name, Filter::Stuck, "")
                    .map_err(|error| error.message)?;
            }
            let since = self.waiting_since.take().unwrap_or_else(Instant::now);
            if has_indexes(client, manifest, &types, since.elapsed()) {
                self.ready = Some((Arc::clone(manifest), types.clone()));
            } else {
                self.waiting_since = Some(since);
            }
        }
        let has_indexes = self.ready.is_some();
        Ok(Registration { types, has_indexes })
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
                    "the grid lacks {names}: {why}. Check that {grid} has each with type = \"entity\", or has \
                     `auto-create-types = true`, and that `chatroom grid plan` shows only changes that you \
                     want; then run `chatroom grid apply`"
                )),
            }
        }
        if self.new_types != NewTypes::AwaitOperator {
            for name in present.iter().filter(|name| !types.contains(name)) {
                let what = match name.strip_prefix(JOB_TYPE_PREFIX) {
                    Some(function) => format!("task {function}"),
                    None => format!("type {name}"),
                };
                let how = if self.new_types == NewTypes::AutoCreate {
                    format!("run `chatroom grid apply --delete --delete-type {name}` with {grid}")
                } else {
                    format!(
                        "remove it from {grid}, and run `chatroom grid apply --delete` with that file"
                    )
                };
                self.warn_once(format!(
                    "the code has no {what}: its data is kept, and its calls wait. To delete it, {how}"
                ));
            }
        }
        Ok(served)
    }

    /// Applies the grid file with further types, unless that would change more: the user has
    /// then edited the file, or applied another one.
    fn add(&self, types: &[String]) -> Result<(), Obstacle> {
        let lasting = |why: &str| Obstacle::Lasting(why.to_owned());
        let mut command = self.children.chatroom();
        command.args(["grid", "apply", "--only-new-entity-types"]);
        match self.new_types {
            NewTypes::AppendToFile => {
                append_types(&self.grid, types).map_err(|failure| lasting(failure.message()))?;
            }
            NewTypes::AutoCreate => {
                command.arg("--add-type").arg(types.join(","));
                self.add_connection_options(&mut command);
            }
            NewTypes::AwaitOperator => return Err(lasting("only its operator changes it")),
        }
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

    /// Lets a command reach this host's server as the supervisor does.
    fn add_connection_options(&self, command: &mut Command) {
        command.arg("--server").arg(self.own_server.to_string());
        if let Some(files) = &self.admin_files {
            command.arg("--tls-cert").arg(&files.certificate);
            command.arg("--tls-key").arg(&files.key);
            command.arg("--tls-ca").arg(&files.roots);
            command.arg("--tls-grid").arg(&self.grid);
        }
    }
}

/// Returns whether `find` knows each indexed field of the `served` types.
///
/// Only the shards can tell that for all servers. That one server accepts a field shows little: it may
/// be the only one with the declaration, and any field is accepted while a type has no states.
fn has_indexes(
    client: &Entities,
    manifest: &Manifest,
    served: &[String],
    waited: Duration,
) -> bool {
    let mut types = manifest
        .types
        .iter()
        .filter(|(name, each)| served.contains(name) && !each.indexes.is_empty());
    types.all(|(name, entity_type)| match client.indexes(name) {
        // A `find` would fail over to a host with the old code, which refuses the new fields.
        Ok(_) if waited >= SHARD_TIMEOUT => true,
        Ok(known) => manifest.descriptions(entity_type).iter().all(|own| {
            let variants = known.iter().filter(|other| other.field == own.field);
            variants.eq([own])
        }),
        Err(_) => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::buffer::Input;
    use std::io::Write;
    use std::net::TcpListener;
    use std::thread;

    /// Returns the client of a server that has these answers to `indexes` and `find`.
    fn client_of_server(indexes: &'static str, find: &'static str) -> Entities {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let config = Config::new([listener.local_addr().unwrap()]).unwrap();
        thread::spawn(move || -> std::io::Result<()> {
            let (mut socket, _) = listener.accept()?;
            let mut input = Input::default();
            while input.fill(&socket)? {
                while let Some(frame) = input.frame()? {
                    let reply = match *frame.split('\t').collect::<Vec<_>>() {
                        ["indexes", tag, _] => format!("{tag}\t{}", indexes.replace('|', "\t")),
                        ["find", tag, ..] => format!("{tag}\t{find}"),
                        [_, tag, ..] => format!("{tag}\tok"),
                        ["codes"] => "codes".into(),
                        ["@grid entities"] => "entities".into(),
                        _ => continue,
                    };
                    write!(socket, "{}-{reply}", reply.len())?;
                }
            }
            Ok(())
        });
        Entities::new(config)
    }

    #[test]
    fn readiness_waits_for_the_shards_although_a_server_accepts_the_field() {
        let json = r#"{"types": {"A": {"indexes": [{"field": "n", "collation": "decimal"}]}}}"#;
        let manifest = Manifest::parse(json).unwrap();
        for (indexes, waited, expected) in [
            ("ok", Duration::ZERO, false),
            (r#"ok|n|1|"decimal"|n|1|"text""#, Duration::ZERO, false),
            (r#"ok|n|1|"decimal"|old|1|"text""#, Duration::ZERO, true),
            ("ok", SHARD_TIMEOUT, true),
            ("invalid|the grid is starting", Duration::ZERO, false),
        ] {
            let client = client_of_server(indexes, "ok");
            let is_ready = has_indexes(&client, &manifest, &["A".into()], waited);
            assert_eq!(is_ready, expected, "{indexes}");
        }
    }

    #[test]
    fn a_host_gets_ready_while_hosts_with_old_code_run_all_shards() {
        let json = r#"{"types": {"A": {"indexes": [{"field": "n", "collation": "decimal"}]}}}"#;
        let manifest = Manifest::parse(json).unwrap();
        let client = client_of_server("ok", "invalid\tno such field");
        assert!(has_indexes(
            &client,
            &manifest,
            &["A".into()],
            SHARD_TIMEOUT
        ));
    }
}
