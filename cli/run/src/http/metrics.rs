//! The gateway's metrics and its access log.
//!
//! Neither holds text that a client has chosen. Keys, queries and headers may be secrets, and made-up
//! names would add series without bound, so a type or a handler is named only if the code declares it.

use crate::http::tls::Certificates;
use chatroom_manifest::Manifest;
use hyper::{Method, StatusCode};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::histogram::Histogram;
use std::fmt;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::{Instant, UNIX_EPOCH};

/// The bounds of the histograms' buckets, in seconds.
const BOUNDS: [f64; 14] = [
    0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 60.0,
];
/// The status that nginx logs if a client leaves before its response.
const CLIENT_LEFT: u16 = 499;

#[derive(Debug)]
pub(crate) struct Metrics {
    requests: Family<Labels, Counter>,
    durations: Family<[(&'static str, &'static str); 1], Histogram>,
    pub(crate) hook_durations: Histogram,
    pub(crate) connections: Gauge,
    pub(crate) max_connections: Gauge,
    pub(crate) streams: Gauge,
    pub(crate) certificates: OnceLock<Certificates>,
}

impl Default for Metrics {
    fn default() -> Self {
        let histogram: fn() -> Histogram = || Histogram::new(BOUNDS);
        Self {
            requests: Family::default(),
            durations: Family::new_with_constructor(histogram),
            hook_durations: histogram(),
            connections: Gauge::default(),
            max_connections: Gauge::default(),
            streams: Gauge::default(),
            certificates: OnceLock::new(),
        }
    }
}

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let metrics: [(&str, &str, &dyn EncodeMetric); 6] = [
            (
                "http_requests",
                "HTTP requests that have ended. The status 499 means that the client left first.",
                &self.requests,
            ),
            (
                "http_request_duration_seconds",
                "The time from a request's head to the head of its response.",
                &self.durations,
            ),
            (
                "http_hook_duration_seconds",
                "How long requests have waited for the application's hook.",
                &self.hook_durations,
            ),
            (
                "http_connections",
                "Open HTTP connections.",
                &self.connections,
            ),
            (
                "http_max_connections",
                "The number of HTTP connections at which further ones wait.",
                &self.max_connections,
            ),
            ("http_streams", "Open event streams.", &self.streams),
        ];
        for (name, help, metric) in metrics {
            metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)?;
        }
        if let Some(end) = self.certificates.get().and_then(Certificates::not_after) {
            let name = "gateway_certificate_not_after_seconds";
            let help = "When the HTTPS certificate expires, in seconds since 1970.";
            let gauge =
                ConstGauge::new(end.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs());
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        Ok(())
    }
}

/// Adds one to a gauge until it is dropped.
pub(crate) struct Counted(Gauge);

impl Counted {
    pub(crate) fn new(gauge: &Gauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// What may be recorded of a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct Labels {
    route: &'static str,
    r#type: String,
    handler: String,
    status: u16,
}

impl Labels {
    pub(crate) fn new(method: &Method, segments: &[&str], manifest: Option<&Manifest>) -> Self {
        let declared = |name: &str| manifest?.types.get(name);
        let (route, entity_type, handler) = match (method, segments) {
            (&Method::POST, &[entity_type, _, handler]) => ("call", entity_type, handler),
            (&Method::GET, &[entity_type, _, "calls", _]) => ("result", entity_type, ""),
            (&Method::GET, &[entity_type, _, "events"]) => ("events", entity_type, ""),
            (&Method::GET | &Method::POST, ["events"]) => ("events", "", ""),
            (_, ["healthz" | "readyz"]) => ("health", "", ""),
            (&Method::GET, &[name]) if declared(name).is_some() => ("find", name, ""),
            _ => ("other", "", ""),
        };
        let (entity_type, handler) = match declared(entity_type) {
            Some(found) if found.handlers.contains_key(handler) => (entity_type, handler),
            Some(_) => (entity_type, ""),
            None => ("", ""),
        };
        Self {
            route,
            r#type: entity_type.into(),
            // The library does not escape a label's value.
            handler: handler.replace(['"', '\\'], "_"),
            status: CLIENT_LEFT,
        }
    }
}

/// Records a request when it is dropped, so that one whose client leaves counts too.
pub(crate) struct Observation<'a> {
    metrics: &'a Metrics,
    labels: Labels,
    /// The client's address, if there is an access log.
    logged_peer: Option<SocketAddr>,
    began: Instant,
}

impl<'a> Observation<'a> {
    pub(crate) fn begin(
        metrics: &'a Metrics,
        labels: Labels,
        logged_peer: Option<SocketAddr>,
    ) -> Self {
        Self {
            metrics,
            labels,
            logged_peer,
            began: Instant::now(),
        }
    }

    pub(crate) fn end(mut self, status: StatusCode) {
        self.labels.status = status.as_u16();
    }
}

impl Drop for Observation<'_> {
    fn drop(&mut self) {
        let Labels {
            route,
            r#type,
            handler,
            status,
        } = &self.labels;
        let seconds = self.began.elapsed().as_secs_f64();
        if let Some(peer) = self.logged_peer {
            tracing::info!(route, "type" = r#type, handler, status, seconds, %peer, "HTTP request");
        }
        self.metrics.requests.get_or_create(&self.labels).inc();
        let durations = self.metrics.durations.get_or_create(&[("route", *route)]);
        durations.observe(seconds);
    }
}
