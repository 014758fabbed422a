//! Code shared by the protocols' models for the explorer.

use chatroom_core::{Config, Node, Protocol, Times};
use chatroom_machine::Duration;
use chatroom_sim::observer::Violation;

/// Returns the timeouts of explored servers. Only the backoff before a dial ever expires: with
/// heartbeats and their timeouts the search would not terminate.
#[must_use]
pub(crate) fn without_timeouts() -> Times {
    let never = Duration::from_millis(3_600_000);
    let at_once = Duration::from_micros(1);
    Times {
        heartbeat: Duration::from_millis(1_800_000),
        suspicion: never,
        greeting: never,
        dial: never,
        backoff_min: at_once,
        backoff_max: at_once,
    }
}

/// Creates a server for the explorer, with the timeouts of `without_timeouts`, all events
/// enabled, and no rollback detection.
///
/// # Panics
/// If the configuration is out of bounds.
#[must_use]
pub fn server<P: Protocol>(mut config: Config<P::Options>) -> Node<P> {
    config.observe = true;
    config.times = without_timeouts();
    match Node::new(config) {
        Ok(server) => server.without_witness(),
        Err(error) => panic!("the times are out of bounds: {error}"),
    }
}

/// Returns a violation of `property`.
///
/// # Errors
/// Always.
pub fn violated<T>(property: &'static str, text: impl Into<String>) -> Result<T, Violation> {
    Err(Violation {
        property,
        text: text.into(),
        events: Vec::new(),
    })
}
