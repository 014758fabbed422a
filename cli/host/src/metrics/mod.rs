//! The metrics of a server, over HTTP. An observer of the server updates them, and a scrape reads
//! them.

mod exposition;
mod process;
mod resources;
mod scrape;

pub use chatroom_core::ProtocolGauge;
pub(crate) use resources::Resources;

use crate::failure::Failure;
use crate::liveness::Liveness;
use chatroom_core::{
    ClientUsage, CloseReason, Counters, Gauges, NamedGauge, Node, NodeEvent, Protocol, Session,
};
use chatroom_machine::Duration;
use clap::ValueEnum;
use process::Process;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use scrape::Endpoints;
use std::fmt;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The bucket bounds, in seconds, of the histogram of how long peers were silent when they were
/// suspected. They are dense around the default suspicion timeout of 0.9 s and the limit of 1 s for
/// detecting a silent peer.
const BOUNDS: [f64; 14] = [
    0.1, 0.25, 0.5, 0.75, 0.9, 0.91, 0.925, 0.95, 1.0, 1.1, 1.5, 2.5, 5.0, 60.0,
];

/// The number of threads that serve requests.
pub(crate) const THREADS: usize = 1;

/// The state of a server at one moment.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub(crate) struct Measurement {
    counters: Counters,
    gauges: Gauges,
    clients: ClientUsage,
    servers: u32,
    /// The sessions with peers that are up.
    sessions: Vec<Session>,
    /// Why the node is not ready, if it is not. A hang or `--ready all` can fail `/readyz` too.
    unready: Option<String>,
    /// The number of messages in the log, and their total size in bytes.
    pub log: (u64, u64),
    /// The protocol-specific gauges.
    pub protocol: Vec<ProtocolGauge>,
    /// The protocol-specific gauges that have one value per named part, such as an agent.
    pub named: Vec<NamedGauge>,
}

impl Measurement {
    /// Measures a server.
    #[must_use]
    pub(crate) fn of<P: Protocol>(node: &Node<P>) -> Self {
        let metrics = node.protocol().metrics();
        Self {
            counters: node.counters().clone(),
            gauges: node.gauges(),
            clients: node.client_usage(),
            servers: node.servers(),
            sessions: node.sessions().collect(),
            unready: node.unready(),
            log: metrics.log_size,
            protocol: metrics.gauges,
            named: metrics.named_gauges,
        }
    }
}

/// The latest values for one server. The lock is held only to copy them.
#[derive(Debug)]
pub(crate) struct Metrics {
    server: u32,
    runtime: &'static str,
    numbers: Mutex<Numbers>,
}

#[derive(Clone, Debug)]
struct Numbers {
    latest: Measurement,
    ready: Ready,
    liveness: Option<Arc<Liveness>>,
    /// The number of suspicions in each bucket of [`BOUNDS`], plus one bucket for longer silences.
    silences: [u64; BOUNDS.len() + 1],
    silence: Duration,
}

impl Numbers {
    fn hang(&self) -> Option<String> {
        let hang = self.liveness.as_ref()?.hang()?;
        Some(format!("{hang}: {}", hang.remedy()))
    }

    fn readiness(&self) -> (bool, String) {
        // A hung server takes no measurements, so the latest one is stale.
        if let Some(hang) = self.hang() {
            return (false, hang);
        }
        let up = self.latest.sessions.len() + 1;
        let all = self.latest.servers as usize;
        match &self.latest.unready {
            Some(reason) => (false, reason.clone()),
            None => {
                let is_ready = self.ready == Ready::Majority || up == all;
                (is_ready, format!("{up} of {all} servers are up"))
            }
        }
    }
}

/// The servers that must be up for a server to be ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Ready {
    /// As many servers as the protocol needs. For the chat, that is a majority of the grid,
    /// including this server.
    Majority,
    /// Every server of the grid.
    All,
}

impl Metrics {
    /// Creates the metrics of server `server` in a grid of `servers`, without any values yet.
    #[must_use]
    pub(crate) fn new(server: u32, servers: u32, runtime: &'static str) -> Arc<Self> {
        let latest = Measurement {
            counters: Counters::default(),
            clients: ClientUsage::default(),
            gauges: Gauges {
                peers: 0,
                unidentified: 0,
                masters: 0,
                lag_bytes: 0,
                queued_bytes: 0,
            },
            servers,
            sessions: Vec::new(),
            unready: Some("the server has just started".to_owned()),
            log: (0, 0),
            protocol: Vec::new(),
            named: Vec::new(),
        };
        let numbers = Mutex::new(Numbers {
            latest,
            ready: Ready::Majority,
            liveness: None,
            silences: [0; BOUNDS.len() + 1],
            silence: Duration::ZERO,
        });
        Arc::new(Self {
            server,
            runtime,
            numbers,
        })
    }

    fn numbers(&self) -> MutexGuard<'_, Numbers> {
        self.numbers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the previous measurement.
    pub(crate) fn update(&self, latest: Measurement) {
        self.numbers().latest = latest;
    }

    /// Makes both health checks fail while the server hangs.
    pub(crate) fn monitor(&self, liveness: Arc<Liveness>) {
        self.numbers().liveness = Some(liveness);
    }

    /// Returns whether the server's event loop runs, and otherwise where it hangs.
    fn liveness(&self) -> (bool, String) {
        let hang = self.numbers().hang();
        (hang.is_none(), hang.unwrap_or_else(|| "ok".to_owned()))
    }

    /// Returns whether the server is ready, and why not or how many servers are up.
    fn readiness(&self) -> (bool, String) {
        self.numbers().readiness()
    }

    /// If `event` reports that a peer went down for being silent, adds the length of its silence to
    /// the histogram. Ignores all other events.
    pub(crate) fn record<E>(&self, event: &NodeEvent<E>) {
        if let NodeEvent::Down {
            reason: CloseReason::Silent,
            silence,
            ..
        } = event
        {
            self.record_suspicion(*silence);
        }
    }

    fn record_suspicion(&self, silence: Duration) {
        let seconds = silence.as_micros() as f64 / 1e6;
        let bucket = BOUNDS.iter().position(|&bound| seconds <= bound);
        let mut numbers = self.numbers();
        numbers.silences[bucket.unwrap_or(BOUNDS.len())] += 1;
        numbers.silence = numbers.silence + silence;
    }

    /// Returns a registry with these metrics, those of `others`, and those of the process.
    fn registry(self: &Arc<Self>, mut others: Vec<Box<dyn Collector>>) -> Registry {
        others.insert(0, Box::new(Arc::clone(self)));
        process_registry(others)
    }

    /// Serves `/metrics`, `/healthz` and `/readyz` at an address until the process ends, with the
    /// metrics of `others`. Returns the bound address, whose port the system chose if it was 0.
    /// Call this when the process starts: that time is one of the metrics.
    ///
    /// # Errors
    /// The address is taken or not available, or a thread cannot be started.
    pub(crate) fn serve(
        self: &Arc<Self>,
        at: SocketAddr,
        ready: Ready,
        others: Vec<Box<dyn Collector>>,
    ) -> Result<SocketAddr, Failure> {
        self.numbers().ready = ready;
        let bound = TcpListener::bind(at).and_then(|listener| {
            let at = listener.local_addr()?;
            let for_liveness = Arc::clone(self);
            let for_readiness = Arc::clone(self);
            let endpoints = Endpoints {
                registry: self.registry(others),
                liveness: Box::new(move || for_liveness.liveness()),
                readiness: Box::new(move || for_readiness.readiness()),
            };
            scrape::serve(listener, endpoints)?;
            Ok(at)
        });
        bound.map_err(|error| {
            Failure::denied(
                format!("cannot serve metrics at {at}: {error}"),
                "use a different free port for the metrics of each server",
            )
        })
    }
}

/// Serves `/metrics` for a process that is no server, until it ends. The names of the collectors'
/// metrics get the prefix `chatroom_`.
///
/// # Errors
/// The address is taken or not available, or a thread cannot be started.
pub fn serve_collectors(
    at: SocketAddr,
    collectors: Vec<Box<dyn Collector>>,
) -> Result<(), Failure> {
    let endpoints = Endpoints {
        registry: process_registry(collectors),
        liveness: Box::new(|| (true, "ok".into())),
        readiness: Box::new(|| {
            (
                false,
                "this port has only metrics: ask that of --http".into(),
            )
        }),
    };
    let served = TcpListener::bind(at).and_then(|listener| scrape::serve(listener, endpoints));
    served.map_err(|error| {
        Failure::denied(
            format!("cannot serve metrics at {at}: {error}"),
            "use a different free port for the metrics of each process",
        )
    })
}

/// Returns a registry with the metrics of the process, and those of `collectors`.
fn process_registry(collectors: Vec<Box<dyn Collector>>) -> Registry {
    let mut all = Registry::default();
    all.register_collector(Box::new(Process::started_now()));
    let registry = all.sub_registry_with_prefix("chatroom");
    for collector in collectors {
        registry.register_collector(collector);
    }
    all
}

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let numbers = self.numbers().clone();
        let (is_ready, _) = numbers.readiness();
        let Numbers {
            latest,
            ready: _,
            liveness: _,
            silences,
            silence,
        } = numbers;
        let Measurement {
            counters,
            gauges,
            clients,
            servers,
            sessions,
            unready: _,
            log: (log_texts, log_bytes),
            protocol,
            named,
        } = latest;
        let info = Info::new(vec![
            ("server", self.server.to_string()),
            ("servers", servers.to_string()),
            ("runtime", self.runtime.to_owned()),
            ("version", env!("CARGO_PKG_VERSION").to_owned()),
        ]);
        info.encode(encoder.encode_descriptor(
            "server",
            "Id, version and runtime of this server",
            None,
            info.metric_type(),
        )?)?;
        for (name, help, value) in [
            (
                "broadcasts",
                "Broadcasts accepted from clients",
                counters.broadcasts,
            ),
            (
                "deliveries",
                "Messages delivered from peers",
                counters.deliveries,
            ),
            (
                "missed_messages",
                "Messages of peers that this server lacks, because its log was full or the sender no longer kept them",
                counters.missed,
            ),
            ("in_bytes", "Bytes received", counters.bytes_in),
            ("out_bytes", "Bytes sent", counters.bytes_out),
            (
                "skipped_lines",
                "Lines of an unknown kind from known peers",
                counters.skipped,
            ),
            (
                "errors",
                "Requests of clients answered with an error",
                counters.errors,
            ),
            (
                "accepted_connections",
                "Connections accepted at both ports",
                counters.accepted,
            ),
            (
                "refused_connections",
                "Connections refused at both ports",
                counters.refused,
            ),
            (
                "starved_accepts",
                "Accepts that failed for lack of resources",
                counters.accept_failed,
            ),
            (
                "clients_shed",
                "Clients disconnected to keep within --max-client-memory",
                counters.shed,
            ),
            ("dials", "Dials started", counters.dials),
            ("sessions", "Sessions started with peers", counters.ups),
        ] {
            let counter = ConstCounter::new(value);
            let family = encoder.encode_descriptor(name, help, None, counter.metric_type())?;
            counter.encode(family)?;
        }
        for (name, help, value) in [
            (
                "ready",
                "Whether this server is ready, as /readyz says",
                is_ready.into(),
            ),
            ("peers", "Peers that are up", gauges.peers as u64),
            (
                "unidentified_links",
                "Links that have not identified themselves",
                gauges.unidentified as u64,
            ),
            ("masters", "Connected clients", gauges.masters as u64),
            (
                "client_slots",
                "Connection slots in use",
                clients.slots as u64,
            ),
            (
                "client_slots_limit",
                "The number of connection slots",
                clients.max_slots as u64,
            ),
            (
                "client_memory_bytes",
                "Bytes of buffered requests and unsent replies",
                clients.memory as u64,
            ),
            (
                "client_memory_limit_bytes",
                "The memory budget for clients",
                clients.max_memory as u64,
            ),
            ("log_texts", "Messages in the log", log_texts),
            ("log_bytes", "Bytes in the log", log_bytes),
            (
                "lag_bytes",
                "Bytes queued for the slowest peer",
                gauges.lag_bytes,
            ),
            (
                "owed_bytes",
                "Bytes queued for clients",
                gauges.queued_bytes,
            ),
        ] {
            let gauge = ConstGauge::new(value);
            let family = encoder.encode_descriptor(name, help, None, gauge.metric_type())?;
            gauge.encode(family)?;
        }
        for ProtocolGauge { name, help, values } in protocol {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (peer, value) in values {
                let gauge = ConstGauge::new(value);
                let Some(peer) = peer else {
                    gauge.encode(family)?;
                    break;
                };
                let labels = [("peer", peer.to_string())];
                gauge.encode(family.encode_family(&labels)?)?;
            }
        }
        for gauge in named {
            let mut family =
                encoder.encode_descriptor(gauge.name, gauge.help, None, MetricType::Gauge)?;
            for (name, value) in gauge.values {
                let labels = [(gauge.label, name)];
                ConstGauge::new(value).encode(family.encode_family(&labels)?)?;
            }
        }
        if servers > 1 {
            let mut peers = encoder.encode_descriptor(
                "peer_up",
                "Whether a peer is up (1) or not (0)",
                None,
                MetricType::Gauge,
            )?;
            for peer in (0..servers).filter(|peer| *peer != self.server) {
                let labels = [("peer", peer.to_string())];
                let up = sessions.iter().any(|session| session.peer == peer);
                ConstGauge::new(u64::from(up)).encode(peers.encode_family(&labels)?)?;
            }
        }
        let trips = sessions.iter().filter_map(|session| {
            let micros = session.round_trip?.as_micros();
            Some((session.peer, micros as f64 / 1e6))
        });
        let trips: Vec<_> = trips.collect();
        if !trips.is_empty() {
            let mut family = encoder.encode_descriptor(
                "peer_round_trip_seconds",
                "Round-trip time of a peer that is up, measured when it came up",
                None,
                MetricType::Gauge,
            )?;
            for (peer, seconds) in trips {
                let labels = [("peer", peer.to_string())];
                ConstGauge::new(seconds).encode(family.encode_family(&labels)?)?;
            }
        }
        let mut closes = encoder.encode_descriptor(
            "closed_connections",
            "Connections that ended, by reason",
            None,
            MetricType::Counter,
        )?;
        for (reason, count) in CloseReason::ALL.iter().zip(counters.closes) {
            let labels = [("why", reason.label())];
            ConstCounter::new(count).encode(closes.encode_family(&labels)?)?;
        }
        let bounds = BOUNDS.into_iter().chain([f64::INFINITY]);
        let buckets: Vec<_> = bounds.zip(silences).collect();
        let sum = silence.as_micros() as f64 / 1e6;
        encoder
            .encode_descriptor(
                "suspected_silence_seconds",
                "Silence of suspected peers at the time of suspicion",
                None,
                MetricType::Histogram,
            )?
            .encode_histogram::<NoLabelSet>(sum, silences.iter().sum(), &buckets, None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prometheus_client::encoding::text::encode;

    #[test]
    fn every_silence_falls_into_one_bucket() {
        let metrics = Metrics::new(1, 2, "std");
        for millis in [0, 100, 900, 901, 1000, 59_999, 60_001, 3_600_000] {
            metrics.record_suspicion(Duration::from_millis(millis));
        }
        let mut text = String::new();
        encode(&mut text, &metrics.registry(Vec::new())).unwrap();
        for line in [
            "chatroom_suspected_silence_seconds_bucket{le=\"0.1\"} 2\n",
            "chatroom_suspected_silence_seconds_bucket{le=\"0.9\"} 3\n",
            "chatroom_suspected_silence_seconds_bucket{le=\"1.0\"} 5\n",
            "chatroom_suspected_silence_seconds_bucket{le=\"60.0\"} 6\n",
            "chatroom_suspected_silence_seconds_bucket{le=\"+Inf\"} 8\n",
            "chatroom_suspected_silence_seconds_count 8\n",
            "chatroom_suspected_silence_seconds_sum 3722.901\n",
        ] {
            assert!(text.contains(line), "{line}{text}");
        }
    }
}
