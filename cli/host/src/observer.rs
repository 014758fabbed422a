//! Turns the events of a server into log lines and metrics.
//!
//! - Events of the same kind, reason and peer are logged five times in 10 s, then only counted, so
//!   nobody can fill the disk. Debug events are never limited.
//! - A probable mistake, such as a peer whose id is outside the cluster, or an id that is used
//!   twice, is explained at most once a minute for each reason and peer.

use crate::grid::{PeerTracker, StartConfig};
use crate::heap;
use crate::hints::{self, ServerInfo};
use crate::liveness::Monitored;
use crate::metrics::Metrics;
use crate::server::{AnyServer, TextEvent, is_logged};
use crate::tls::{self, Secured};
use crate::window_counter::{ClosedWindow, WindowCounter};
use chatroom_core::{CloseReason, NodeEvent, Warning};
use chatroom_driver::Observer;
use chatroom_machine::{Duration, Event, Instant, Level};
use std::sync::Arc;

/// The number of events of one kind that are logged within a [`WINDOW`]. Further ones are counted.
const BURST: u64 = 5;
/// How long suppressed events are counted before their number is logged.
const WINDOW: Duration = Duration::from_millis(10_000);
/// How long close reasons are counted for hints. A hint is logged at most once in that time for
/// each reason and peer.
const HINT_WINDOW: Duration = Duration::from_millis(60_000);
/// Within this time, [`BURST`] events of the protocol cause an inspection at once.
const CHANGE_WINDOW: Duration = Duration::from_millis(100);
/// The number of kinds that are counted separately: two for each peer of the largest grid.
const KINDS: usize = 2048;

/// Logs an event at a level that is only known at run time.
macro_rules! event {
    ($level:expr, $($rest:tt)*) => {
        match $level {
            Level::Debug => tracing::debug!($($rest)*),
            Level::Info => tracing::info!($($rest)*),
            Level::Warn => tracing::warn!($($rest)*),
        }
    };
}

/// Events with the same kind count as repetitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Kind {
    level: Level,
    what: &'static str,
    reason: Option<CloseReason>,
    peer: Option<u32>,
}

/// Logs the events of one server, and updates its metrics if there are any.
///
/// Repeated events are suppressed and counted, so no peer, client or unidentified connection can
/// cause more than a few log lines per second, except at the debug level.
#[derive(Debug)]
pub(crate) struct Reporter {
    server: u32,
    server_info: ServerInfo,
    peers: PeerTracker,
    metrics: Option<Arc<Metrics>>,
    kinds: WindowCounter<Kind>,
    /// Close reasons, each with the peer whose session ended or whose id a second server claimed.
    reasons: WindowCounter<(CloseReason, Option<u32>)>,
    /// The node's warnings at the last inspection.
    warnings: Vec<Warning>,
    /// Whether the protocol has reported a change since then, which may have come with a warning.
    has_changed: bool,
    /// Limits the inspections that such changes cause.
    changes: WindowCounter<()>,
    /// The node's count of refused connections at the last inspection.
    refused: u64,
    /// The time of the last call.
    now: Instant,
}

impl Reporter {
    /// Creates the reporter for the server that `server_info` and `grid` describe.
    pub(crate) fn new(
        server_info: ServerInfo,
        grid: StartConfig,
        metrics: Option<Arc<Metrics>>,
    ) -> Self {
        Self {
            server: server_info.id,
            server_info,
            peers: PeerTracker::new(grid),
            metrics,
            kinds: WindowCounter::new(WINDOW, KINDS),
            reasons: WindowCounter::new(HINT_WINDOW, KINDS),
            warnings: Vec::new(),
            has_changed: false,
            changes: WindowCounter::new(CHANGE_WINDOW, 1),
            refused: 0,
            now: Instant::ZERO,
        }
    }

    /// Counts an event, and returns whether to log it: its level must be enabled, and its kind must
    /// not exceed [`BURST`]. Always true for debug events.
    fn admits(&mut self, kind: Kind) -> bool {
        let server = self.server;
        match kind.level {
            Level::Debug => true,
            level if !is_logged(level) => false,
            Level::Info | Level::Warn => {
                let count = self
                    .kinds
                    .count(self.now, kind, |window| log_suppressed(server, &window));
                count <= BURST
            }
        }
    }

    /// Logs the node's warnings that have begun or ended since the last call.
    fn report_warnings(&mut self, warnings: Vec<Warning>) {
        let begun = warnings
            .iter()
            .filter(|warning| !self.warnings.contains(warning));
        let ended = self
            .warnings
            .iter()
            .filter(|warning| !warnings.contains(warning));
        let begun = begun.map(|warning| (Level::Warn, warning.to_string()));
        let ended = ended.map(|warning| (Level::Info, format!("over: {warning}")));
        let changes: Vec<_> = begun.chain(ended).collect();
        self.warnings = warnings;
        let server = self.server;
        for (level, text) in changes {
            let kind = Kind {
                level,
                what: "condition",
                reason: None,
                peer: None,
            };
            if self.admits(kind) {
                event!(level, server, "{text}");
            }
        }
    }

    /// Logs a hint if a close reason has reached its threshold.
    fn hint(&mut self, reason: CloseReason, peer: Option<u32>) {
        if let Some(threshold) = hints::threshold(reason, peer.is_some())
            && let key = (hints::counted_as(reason), peer)
            && self.reasons.count(self.now, key, |_| {}) == threshold
            && let Some(hint) = hints::hint(&self.server_info, reason, peer, threshold, HINT_WINDOW)
        {
            tracing::warn!(server = self.server, "{hint}");
        }
    }
}

/// Logs the counts of suppressed events that are still pending when the server exits.
impl Drop for Reporter {
    fn drop(&mut self) {
        let server = self.server;
        self.kinds
            .end_all(self.now, |ended| log_suppressed(server, &ended));
    }
}

/// Logs how many events were suppressed in a window.
fn log_suppressed(server: u32, ended: &ClosedWindow<Kind>) {
    let seconds = ended.length.as_micros().div_ceil(1_000_000);
    let count = ended.count.saturating_sub(BURST);
    match ended.key {
        _ if count == 0 => {}
        Some(Kind {
            level,
            what,
            reason,
            peer,
        }) => {
            let reason = reason.map(tracing::field::display);
            event!(
                level,
                server,
                what,
                peer,
                reason,
                "suppressed {count} similar events in {seconds} s"
            );
        }
        None => tracing::warn!(
            server,
            "suppressed {count} events of various kinds in {seconds} s"
        ),
    }
}

/// Returns the kind of an event.
fn kind(event: &NodeEvent<TextEvent>) -> Kind {
    let (what, peer) = event.kind();
    let reason = match event {
        NodeEvent::Down { reason, .. } | NodeEvent::Closed { reason, .. } => Some(*reason),
        NodeEvent::Up { .. }
        | NodeEvent::Skipped { .. }
        | NodeEvent::Incompatible { .. }
        | NodeEvent::StreamStarted { .. }
        | NodeEvent::Resized { .. }
        | NodeEvent::AcceptFailed { .. }
        | NodeEvent::Ending
        | NodeEvent::Protocol(_) => None,
    };
    Kind {
        level: event.level(),
        what,
        reason,
        peer,
    }
}

pub(crate) fn log_disk_full(server: u32, is_full: bool) {
    if is_full {
        tracing::warn!(
            server,
            "No space left on the disk or in its quota: nothing is stored until some is freed"
        );
    } else {
        tracing::info!(server, "the disk has space again");
    }
}

impl<'a> Observer<Monitored<Secured<AnyServer<'a>>>> for Reporter {
    fn handle_event(&mut self, now: Instant, event: &NodeEvent<TextEvent>) {
        self.now = now;
        self.peers.check(now);
        let server = self.server;
        let kind = kind(event);
        let level = kind.level;
        let admitted = self.admits(kind);
        self.has_changed |= level > Level::Debug
            && matches!(event, NodeEvent::Protocol(_))
            && self.changes.count(now, (), |_| {}) <= BURST;
        if let Some(metrics) = &self.metrics {
            metrics.record(event);
        }
        if kind.what == heap::SHRUNK {
            heap::trim();
        }
        match event {
            NodeEvent::Up { peer, conn } => {
                self.peers.record_up(*peer);
                if admitted {
                    event!(level, server, peer, %conn, "peer up");
                }
            }
            NodeEvent::Down {
                peer,
                conn,
                reason,
                silence,
            } => {
                if admitted {
                    event!(level, server, peer, %conn, %reason, %silence, "peer down");
                }
                self.hint(*reason, Some(*peer));
            }
            NodeEvent::Closed { conn, peer, reason } => {
                if admitted {
                    event!(level, server, peer, %conn, %reason, "connection closed");
                }
                self.hint(*reason, peer.filter(|_| *reason == CloseReason::Contested));
            }
            NodeEvent::Resized { servers, .. } => {
                self.server_info.servers = *servers;
                if admitted {
                    event!(level, server, "{event}");
                }
            }
            NodeEvent::Skipped { .. }
            | NodeEvent::Incompatible { .. }
            | NodeEvent::StreamStarted { .. }
            | NodeEvent::AcceptFailed { .. }
            | NodeEvent::Ending
            | NodeEvent::Protocol(_) => {
                if admitted {
                    event!(level, server, "{event}");
                }
            }
        }
    }

    fn handle_disk_full(&mut self, is_full: bool) {
        log_disk_full(self.server_info.id, is_full);
    }

    fn awaits_inspection(&self) -> bool {
        self.has_changed
    }

    fn inspect(&mut self, now: Instant, machine: &Monitored<Secured<AnyServer<'a>>>) {
        self.has_changed = false;
        self.now = now;
        self.peers.check(now);
        let server = self.server;
        let machine = tls::inner(machine.machine());
        self.kinds.end(now, |ended| log_suppressed(server, &ended));
        let count = machine.counters().refused - self.refused;
        self.refused += count;
        let refusal = Kind {
            level: Level::Info,
            what: "connections refused",
            reason: None,
            peer: None,
        };
        if count > 0 && self.admits(refusal) {
            tracing::info!(
                server,
                count,
                "connections refused: the peer had disconnected, or a limit was reached"
            );
        }
        self.report_warnings(machine.warnings());
        if let Some(metrics) = &self.metrics {
            metrics.update(machine.measure());
        }
    }
}
