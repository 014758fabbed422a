//! Inspects and repairs the entities (durable states with a type and a key) of a watched grid.

use crate::grid::Grid;
use crate::lines::excerpt;
use crate::query::Parameters;
use crate::settings::{Protocol, Settings, Source};
use chatroom_client::entities::{Entities, Filter};
use chatroom_client::{Config, Tls};
use chatroom_entity_protocol::{self as protocol, Access, OperationKind, Verb};
use serde_json::{Value, json};
use std::error::Error;
use std::time::Duration;

/// The number of keys on one page of the list.
const PAGE: usize = 50;
/// How many bytes of each state the list shows.
const MAX_DETAIL: usize = 200;
/// The timeout of a request, including its retries on all servers.
const TIMEOUT: Duration = Duration::from_secs(10);

type Answer = Result<Value, Box<dyn Error + Send + Sync>>;
type Request = fn(&Entities, &Parameters) -> Answer;

/// The requests that the page makes.
const REQUESTS: [(Verb, Request); 5] = [
    (Verb::Types, |client, _| Ok(client.types()?.into())),
    (Verb::Keys, keys),
    (Verb::Entity(OperationKind::Show), show),
    (Verb::Entity(OperationKind::Retry), retry),
    (Verb::Entity(OperationKind::Skip), skip),
];

/// Returns a client that connects on first use, or the reason why there can be none.
pub(crate) fn client(settings: &Settings) -> Result<Entities, String> {
    let (Source::Watched(watched), Protocol::Agents) = (&settings.source, settings.protocol) else {
        return Err("this grid has no entities".into());
    };
    let mut config = Config::new(&watched.addresses).map_err(|error| error.message)?;
    if let Some(credentials) = watched.credentials.clone() {
        config = config.tls(Tls::new(credentials).map_err(|error| error.message)?);
    }
    Ok(Entities::new(config.timeout(TIMEOUT)))
}

impl Grid {
    /// Sends the request `verb` to the grid, if the web UI's role allows it.
    pub(crate) async fn query_entities(
        &self,
        verb: &str,
        parameters: Parameters,
    ) -> Result<Value, String> {
        let Some(&(verb, request)) = REQUESTS.iter().find(|(known, _)| known.name() == verb) else {
            return Err(format!(
                "{verb:?}: expected types, keys, show, retry or skip"
            ));
        };
        if verb.access() != Access::Read && !self.may().contains(&"repair") {
            return Err("this page is not allowed to repair".into());
        }
        let client = self.entities.clone()?;
        // The client blocks. The web server's limit on connections bounds the number of threads.
        let answer = smol::unblock(move || request(&client, &parameters)).await;
        answer.map_err(|error| error.to_string())
    }
}

/// Returns one page of keys, each with its state or status, and whether there are `more`.
fn keys(client: &Entities, parameters: &Parameters) -> Answer {
    let entity_type = parameters.text("type")?;
    let start = parameters.text("after")?;
    let word = parameters.text("filter")?;
    let filter = match protocol::Filter::parse(word) {
        Some(protocol::Filter::All) => Filter::All,
        Some(protocol::Filter::Busy) => Filter::Busy,
        Some(protocol::Filter::Stuck) => Filter::Stuck,
        Some(protocol::Filter::Dead) | None => {
            return Err(format!("filter {word:?}: expected all, busy or stuck").into());
        }
    };
    let mut keys: Vec<(String, String)> = Vec::new();
    // A server returns few keys at a time if their states are large.
    while keys.len() <= PAGE {
        let after = keys.last().map_or(start, |(key, _)| key);
        let batch = client.keys(entity_type, filter, after)?;
        if batch.is_empty() {
            break;
        }
        for (key, detail) in batch {
            keys.push((key, excerpt(&detail, MAX_DETAIL)));
        }
    }
    let more = keys.len() > PAGE;
    keys.truncate(PAGE);
    Ok(json!({ "keys": keys, "more": more }))
}

fn show(client: &Entities, parameters: &Parameters) -> Answer {
    let summary = client.show(parameters.text("type")?, parameters.text("key")?)?;
    Ok(json!({
        "state": summary.state,
        "status": summary.status,
        "calls": summary.calls,
        "timers": summary.timers,
        "deferred": summary.deferred,
        "event": summary.last_event,
        "handler": summary.handler,
        "arguments": summary.arguments,
        "reason": summary.reason,
    }))
}

fn retry(client: &Entities, parameters: &Parameters) -> Answer {
    client.retry(parameters.text("type")?, parameters.text("key")?)?;
    Ok(Value::Null)
}

fn skip(client: &Entities, parameters: &Parameters) -> Answer {
    client.skip(parameters.text("type")?, parameters.text("key")?)?;
    Ok(Value::Null)
}
