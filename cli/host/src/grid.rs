//! The grid as configured at a server's start, and warnings about peers that never came up.
//!
//! A peer that is not up 10 s after the start gets one warning that says who should dial whom. If
//! more than 16 peers are missing, the remaining ones share one warning.

use chatroom_driver::Remote;
use chatroom_machine::{Duration, Instant};
use std::net::SocketAddr;
use tracing::{info, warn};

/// How long after its start a server warns about peers that have not come up. A grid must connect
/// within three seconds, but people who start servers by hand take longer.
const WARN_AFTER: Duration = Duration::from_millis(10_000);
/// The number of missing peers that get a line each; the rest share one.
const MAX_WARNINGS: usize = 16;

/// The configuration that a server starts with.
#[derive(Clone, Debug)]
pub(crate) struct StartConfig {
    pub(crate) server: u32,
    /// The address on which the server accepts links from its peers.
    pub(crate) links: SocketAddr,
    /// The address at which each server is dialled, by id.
    pub(crate) remotes: Vec<Remote>,
    pub(crate) clients: SocketAddr,
    pub(crate) metrics: Option<SocketAddr>,
    pub(crate) runtime: &'static str,
    /// Who may connect, as a sentence.
    pub(crate) access: String,
    /// The options that differ from their defaults, as on the command line.
    pub(crate) non_default: Vec<String>,
    /// Whether a peer that never comes up deserves a warning.
    pub(crate) expects_all: bool,
}

/// Tracks which peers have been up.
#[derive(Debug)]
pub(crate) struct PeerTracker {
    grid: StartConfig,
    seen: Vec<bool>,
    began: Option<Instant>,
    warned: bool,
}

impl PeerTracker {
    pub(crate) fn new(grid: StartConfig) -> Self {
        let seen = (0..).zip(&grid.remotes).map(|(id, _)| id == grid.server);
        Self {
            seen: seen.collect(),
            grid,
            began: None,
            warned: false,
        }
    }

    /// Records that a peer is up.
    pub(crate) fn record_up(&mut self, peer: u32) {
        if let Some(seen) = self.seen.get_mut(peer as usize) {
            *seen = true;
        }
    }

    /// Logs the configuration at the first call. After [`WARN_AFTER`], warns once about peers that
    /// never came up.
    pub(crate) fn check(&mut self, now: Instant) {
        let Some(began) = self.began else {
            self.began = Some(now);
            return self.log_config();
        };
        if self.grid.expects_all && !self.warned && now.since(began) >= WARN_AFTER {
            self.warned = true;
            self.warn_missing();
        }
    }

    fn log_config(&self) {
        let StartConfig {
            server,
            links,
            remotes,
            clients,
            metrics,
            runtime,
            access,
            non_default,
            ..
        } = &self.grid;
        let version = env!("CARGO_PKG_VERSION");
        let metrics = metrics.map(tracing::field::display);
        // Programs parse this line, so its fields must keep their names.
        info!(server, %links, masters = %clients, metrics, runtime, version, "listening");
        info!(server, "{access}");
        let dials = format_ids(0..*server);
        let awaits = format_ids(*server + 1..remotes.len() as u32);
        match (dials.is_empty(), awaits.is_empty()) {
            (true, true) => info!(server, "no peers: a grid of one server"),
            (true, false) => info!(server, %awaits, "peers expected"),
            (false, true) => info!(server, %dials, "peers expected"),
            (false, false) => info!(server, %dials, %awaits, "peers expected"),
        }
        if !non_default.is_empty() {
            info!(
                server,
                options = non_default.join(" "),
                "non-default options"
            );
        }
    }

    fn warn_missing(&self) {
        let server = self.grid.server;
        let missing = (0..).zip(&self.seen).filter(|(_, seen)| !**seen);
        let missing: Vec<u32> = missing.map(|(id, _)| id).collect();
        let seconds = WARN_AFTER.as_micros() / 1_000_000;
        let rest = missing.get(MAX_WARNINGS..).unwrap_or_default();
        for &peer in &missing[..missing.len() - rest.len()] {
            if peer < server {
                let at = &self.grid.remotes[peer as usize];
                warn!(
                    server,
                    "peer {peer} has not come up within {seconds} s of the start: this server dials it at {at}"
                );
            } else {
                let at = &self.grid.remotes[server as usize];
                warn!(
                    server,
                    "peer {peer} has not come up within {seconds} s of the start: it should dial this server at {at}"
                );
            }
        }
        if !rest.is_empty() {
            let count = rest.len();
            let which = format_ids(rest.iter().copied());
            warn!(
                server,
                "{count} more peers have not come up within {seconds} s of the start: {which}"
            );
        }
    }
}

/// Formats ascending ids, as in `0-3,7`.
#[must_use]
pub fn format_ids(ids: impl IntoIterator<Item = u32>) -> String {
    let mut runs: Vec<(u32, u32)> = Vec::new();
    for id in ids {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == id => *last = id,
            _ => runs.push((id, id)),
        }
    }
    let shown = runs.into_iter().map(|(first, last)| match last - first {
        0 => first.to_string(),
        1 => format!("{first},{last}"),
        _ => format!("{first}-{last}"),
    });
    shown.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_formatted_as_ranges() {
        for (given, shown) in [
            (&[][..], ""),
            (&[7], "7"),
            (&[0, 1], "0,1"),
            (&[0, 1, 2, 3, 7], "0-3,7"),
            (&[1, 3, 4, 9, 10, 11], "1,3,4,9-11"),
        ] {
            assert_eq!(format_ids(given.iter().copied()), shown);
        }
    }
}
