//! A trait object for servers of any protocol, so that the driver, the log and the metrics are
//! compiled once and not per protocol.

use crate::metrics::Measurement;
use chatroom_core::{Counters, Node, NodeEvent, Protocol, Warning};
use chatroom_machine::{Event, Level, Machine, Mapped};
use chatroom_record::Recorder;
use std::fmt;
use std::fs::File;

/// A protocol's event as text.
#[derive(Clone, Debug)]
pub(crate) struct TextEvent {
    kind: (&'static str, Option<u32>),
    level: Level,
    /// Empty unless events of this level are logged.
    text: String,
}

impl fmt::Display for TextEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Event for TextEvent {
    fn level(&self) -> Level {
        self.level
    }

    fn kind(&self) -> (&'static str, Option<u32>) {
        self.kind
    }
}

fn text_event(event: impl Event) -> TextEvent {
    let level = event.level();
    let text = is_logged(level).then(|| event.to_string());
    TextEvent {
        kind: event.kind(),
        level,
        text: text.unwrap_or_default(),
    }
}

/// A server of any protocol.
pub(crate) type AnyServer<'a> = Box<dyn Server + 'a>;

/// The state of a server that the metrics read.
pub(crate) trait Server: Machine<Event = NodeEvent<TextEvent>> + Send {
    fn counters(&self) -> &Counters;
    fn measure(&self) -> Measurement;
    fn warnings(&self) -> Vec<Warning>;
}

/// A server's node, or a machine that wraps one.
pub(crate) trait NodeWrapper:
    Machine<Event = NodeEvent<<Self::Protocol as Protocol>::Event>> + Send + Sized
{
    type Protocol: Protocol;

    /// Returns the wrapped node.
    fn node(&self) -> &Node<Self::Protocol>;

    /// Erases the type of the protocol.
    fn boxed<'a>(self) -> AnyServer<'a>
    where
        Self: 'a,
    {
        let map = |event: Self::Event| event.map(text_event);
        Box::new(Mapped::new(self, map))
    }
}

impl<P: Protocol> NodeWrapper for Node<P>
where
    Self: Send,
{
    type Protocol = P;

    fn node(&self) -> &Self {
        self
    }
}

impl<P: Protocol> NodeWrapper for Recorder<Node<P>, File>
where
    Self: Send,
{
    type Protocol = P;

    fn node(&self) -> &Node<P> {
        self.machine()
    }
}

impl<M: NodeWrapper> Server for Mapped<M, NodeEvent<TextEvent>> {
    fn counters(&self) -> &Counters {
        self.machine().node().counters()
    }

    fn measure(&self) -> Measurement {
        Measurement::of(self.machine().node())
    }

    fn warnings(&self) -> Vec<Warning> {
        self.machine().node().warnings()
    }
}

/// Returns whether the log includes events of `level`.
pub(crate) fn is_logged(level: Level) -> bool {
    match level {
        Level::Debug => tracing::enabled!(tracing::Level::DEBUG),
        Level::Info => tracing::enabled!(tracing::Level::INFO),
        Level::Warn => tracing::enabled!(tracing::Level::WARN),
    }
}
