//! What the subcommands on `chatroom_client` share: their options, and the hints for its errors.

use super::servers::{HINT, Servers};
use crate::people::escape::escape_untrusted;
use chatroom_client::{Config, Error, ErrorCode};
use chatroom_host::failure::Failure;
use chatroom_host::input::duration;
use clap::Args;
use std::time::Duration;

/// Which servers a client uses, and how.
#[derive(Debug, Args)]
pub(crate) struct ClientOptions {
    /// The timeout for each request, including all retries on any server.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    servers: Servers,
}

impl ClientOptions {
    /// Reads the grid's file and the certificates.
    pub(crate) fn config(&self) -> Result<Config, Failure> {
        let grid = self.servers.grid()?;
        let dialler = self.servers.dialler(grid.as_ref())?;
        let config = match grid {
            Some(grid) => Config::new(grid.remotes()?),
            None => Config::new(&self.servers.names),
        };
        let config = config.map_err(|error| Failure::usage(error.message, HINT))?;
        let config = config.timeout(self.timeout);
        Ok(dialler.0.into_iter().fold(config, Config::tls))
    }
}

/// Returns a client's error with a hint.
pub(crate) fn failure(error: Error) -> Failure {
    let hint = match error.code {
        ErrorCode::Unavailable => {
            "this had no effect. --server names the client ports, of which a majority must be up; with \
             TLS, also set --tls-cert"
        }
        ErrorCode::Uncertain => {
            "this may have taken effect: read the state before you send it again"
        }
        ErrorCode::Forbidden => {
            "set --tls-cert, --tls-key and --tls-ca to a certificate with the role for this, as from \
             `chatroom cert client GRID write`"
        }
        ErrorCode::TooLong => "split it, or start the servers with a higher --max-message",
        ErrorCode::Full => "delete something first",
        ErrorCode::Expired => {
            "the lease, session or revision no longer exists: start again from the current state"
        }
        ErrorCode::Invalid | ErrorCode::Rejected | _ => {
            "`chatroom status` shows what the servers run"
        }
    };
    Failure::denied(escape_untrusted(&error.to_string()), hint)
}
