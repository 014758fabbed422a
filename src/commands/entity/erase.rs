//! `chatroom entity erase`.

use super::{Stop, Target, print};
use chatroom_client::entities::Entities;
use chatroom_serve::input::duration;
use clap::Args;
use std::time::Duration;

/// Remove all of one key, also from the servers' files. With TLS, this needs the role `admin`.
///
/// This removes its state, items, index entries, events, pending work, dead letters and the results
/// kept for retries. No handler runs, and waiting callers get an error. It can't be undone.
///
/// The command returns once no running server's files hold the data, and names the servers that are
/// down. Each server rewrites all its files for that, so erase many keys in parallel.
#[derive(Debug, Args)]
pub(super) struct Erase {
    /// How long to wait for the entity's running tasks to end, and for the files to be rewritten.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = duration)]
    wait: Duration,
    #[command(flatten)]
    pub(super) target: Target,
}

impl Erase {
    pub(super) fn run(&self, client: &Entities) -> Result<(), Stop> {
        let Target {
            entity_type, key, ..
        } = &self.target;
        let unreachable = client.erase(entity_type, key, self.wait)?;
        print(&[&format!("Erased {entity_type} {key}.")])?;
        for server in unreachable {
            print(&[&format!(
                "Server {server} is down or cut off, and erases it when it returns."
            )])?;
        }
        print(&["Copies in other entities, earlier backups, exports and logs remain."])
    }
}
