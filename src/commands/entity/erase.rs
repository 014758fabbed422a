//! `chatroom entity erase`.

use super::{Stop, print};
use crate::commands::client_options::ClientOptions;
use chatroom_client::entities::Entities;
use chatroom_host::input::duration;
use chatroom_host::output::print_error;
use clap::Args;
use std::collections::BTreeSet;
use std::time::Duration;

/// Erase all data of the given keys, including from the servers' files. With TLS, this needs the
/// role `admin`.
///
/// This removes a key's state, items, index entries, events, pending work, dead letters and the
/// results kept for retries. No handler runs, and waiting callers get an error. Erasing can't be
/// undone. It needs a quorum in every entity shard, and also clears the history of recent handler
/// runs for all keys.
///
/// Keys that are not found are reported, but are not an error, so the command is safe to repeat.
/// The command returns once the data is gone from the files of every running server, and lists the
/// servers that are down. Erasing makes each server rewrite all its files, so pass many keys to a
/// single command.
#[derive(Debug, Args)]
pub(super) struct Erase {
    /// How long to wait for the entities' running tasks to end, and for the files to be rewritten.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = duration)]
    wait: Duration,
    /// The entities' type.
    #[arg(value_name = "TYPE")]
    entity_type: String,
    /// The entities' keys.
    #[arg(value_name = "KEY", required = true, allow_negative_numbers = true)]
    keys: Vec<String>,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

impl Erase {
    pub(super) fn run(&self, client: &Entities) -> Result<(), Stop> {
        let entity_type = &self.entity_type;
        let mut seen = BTreeSet::new();
        let keys = self.keys.iter().map(String::as_str);
        let keys: Vec<_> = keys.filter(|key| seen.insert(*key)).collect();
        let found = client.exist(entity_type, &keys)?;
        let keys_with = |wanted: bool| {
            let pairs = keys.iter().zip(&found);
            pairs.filter_map(move |(key, found)| (*found == wanted).then_some(key))
        };
        // After an interruption, nothing would tell these from the keys that were erased.
        let printed = keys_with(false).try_for_each(|key| {
            print(&[&format!(
                "Found no {entity_type} {key}: it never existed, or was already deleted."
            )])
        });
        // The files may still hold a key that was not found. A closed pipe must not prevent this.
        let unreachable = client.erase_all(entity_type, &keys, self.wait, &mut |reason| {
            print_error(format!("warning: {reason}\n").as_bytes());
        })?;
        printed?;
        for key in keys_with(true) {
            print(&[&format!("Erased {entity_type} {key}.")])?;
        }
        for server in unreachable {
            print(&[&format!(
                "Server {server} is down or cut off, and completes the erasure when it returns, if its disk has room."
            )])?;
        }
        if found.contains(&true) {
            print(&["Copies in other entities, earlier backups, exports and logs remain."])?;
        }
        Ok(())
    }
}
