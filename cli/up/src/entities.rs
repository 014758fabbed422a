//! Inspects and repairs the entities (durable states with a type and a key) of a watched grid.

mod runs;

use crate::grid::Grid;
use crate::lines::excerpt;
use crate::query::Parameters;
use crate::settings::{Protocol, Settings, Source};
use chatroom_client::entities::{Entities, Filter};
use chatroom_client::{Config, Tls};
use chatroom_entity_protocol::{self as protocol, Access, without_marks};
use serde_json::{Value, json};
use std::error::Error;
use std::panic::resume_unwind;
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The number of keys on one page of the list.
const PAGE: usize = 50;
/// How many keys of a type the overview lists for each kind of problem.
const OVERVIEW: usize = 10;
/// How many bytes of each state the list shows.
const MAX_DETAIL: usize = 200;
/// The timeout of a request, including its retries on all servers.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long the others' recent calls wait for those of one server.
const SERVER_TIMEOUT: Duration = Duration::from_secs(2);

type Answer = Result<Value, Box<dyn Error + Send + Sync>>;
type Request = fn(&Clients, &Parameters) -> Answer;

/// The requests that the page makes, each with the role that it needs.
const REQUESTS: [(&str, Access, Request); 7] = [
    ("types", Access::Read, |clients, _| {
        Ok(clients.any.types()?.into())
    }),
    ("overview", Access::Read, overview),
    ("keys", Access::Read, keys),
    ("show", Access::Read, show),
    ("recent", Access::Read, runs::recent),
    ("retry", Access::Admin, retry),
    ("skip", Access::Admin, skip),
];

/// The connections to a grid, which are made on first use.
#[derive(Clone, Debug)]
pub(crate) struct Clients {
    any: Entities,
    /// One for each server.
    each: Vec<Entities>,
}

/// Returns the clients for a grid, or the reason why there can be none.
pub(crate) fn client(settings: &Settings) -> Result<Clients, String> {
    let (Source::Watched(watched), Protocol::Agents) = (&settings.source, settings.protocol) else {
        return Err("this grid has no entities".into());
    };
    let tls = watched.credentials.clone().map(Tls::new).transpose();
    let tls = tls.map_err(|error| error.message)?;
    let connect = |addresses: &[_], timeout| {
        let mut config = Config::new(addresses).map_err(|error| error.message)?;
        if let Some(tls) = &tls {
            config = config.tls(tls.clone());
        }
        Ok::<_, String>(Entities::new(config.timeout(timeout)))
    };
    let each = watched
        .addresses
        .chunks(1)
        .map(|one| connect(one, SERVER_TIMEOUT));
    Ok(Clients {
        any: connect(&watched.addresses, TIMEOUT)?,
        each: each.collect::<Result<_, _>>()?,
    })
}

/// Asks about all items at the same time, so that one without an answer does not delay the others.
fn at_once<T: Sync, A: Send>(items: &[T], ask: impl Fn(&T) -> A + Sync) -> Vec<A> {
    thread::scope(|scope| {
        let askers: Vec<_> = items.iter().map(|item| scope.spawn(|| ask(item))).collect();
        let answers = askers.into_iter().map(|asker| asker.join());
        answers
            .map(|answer| answer.unwrap_or_else(|panic| resume_unwind(panic)))
            .collect::<Vec<_>>()
    })
}

fn unix_millis(date: SystemTime) -> u128 {
    date.duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_millis()
}

impl Grid {
    /// Sends the request `verb` to the grid, if the web UI's role allows it.
    pub(crate) async fn query_entities(
        &self,
        verb: &str,
        parameters: Parameters,
    ) -> Result<Value, String> {
        let Some(&(_, access, request)) = REQUESTS.iter().find(|(name, ..)| *name == verb) else {
            let names = REQUESTS.map(|(name, ..)| name).join(", ");
            return Err(format!("{verb:?}: expected {names}"));
        };
        if access != Access::Read && !self.may().contains(&"repair") {
            return Err("this page is not allowed to repair".into());
        }
        let clients = self.entities.clone()?;
        // The clients block. The web server's limit on connections bounds the number of threads.
        let answer = smol::unblock(move || request(&clients, &parameters)).await;
        answer.map_err(|error| error.to_string())
    }
}

/// Returns the first stuck keys and the first keys with dead letters of each type.
fn overview(clients: &Clients, _: &Parameters) -> Answer {
    let problems = |entity_type: &str| -> Answer {
        let [stuck, dead] = [Filter::Stuck, Filter::Dead]
            .map(|filter| page_of_keys(&clients.any, entity_type, filter, "", OVERVIEW));
        Ok(json!({ "type": entity_type, "stuck": stuck?, "dead": dead? }))
    };
    let types = at_once(&clients.any.types()?, |entity_type| {
        problems(entity_type)
            .unwrap_or_else(|error| json!({ "type": entity_type, "error": error.to_string() }))
    });
    Ok(types.into())
}

fn keys(clients: &Clients, parameters: &Parameters) -> Answer {
    let word = parameters.text("filter")?;
    let filter = match protocol::Filter::parse(word) {
        Some(protocol::Filter::All) => Filter::All,
        Some(protocol::Filter::Busy) => Filter::Busy,
        Some(protocol::Filter::Stuck) => Filter::Stuck,
        Some(protocol::Filter::Dead) => Filter::Dead,
        None => return Err(format!("filter {word:?}: expected all, busy, stuck or dead").into()),
    };
    page_of_keys(
        &clients.any,
        parameters.text("type")?,
        filter,
        parameters.text("after")?,
        PAGE,
    )
}

/// Returns up to `size` keys above `start`, each with its detail, and whether there are `more`.
fn page_of_keys(
    client: &Entities,
    entity_type: &str,
    filter: Filter,
    start: &str,
    size: usize,
) -> Answer {
    let mut keys: Vec<(String, String)> = Vec::new();
    // A server returns few keys at a time if their states are large.
    while keys.len() <= size {
        let after = keys.last().map_or(start, |(key, _)| key);
        let batch = client.keys(entity_type, filter, after)?;
        if batch.is_empty() {
            break;
        }
        for (key, detail) in batch {
            keys.push((key, excerpt(&without_marks(&detail), MAX_DETAIL)));
        }
    }
    let more = keys.len() > size;
    keys.truncate(size);
    Ok(json!({ "keys": keys, "more": more }))
}

fn show(clients: &Clients, parameters: &Parameters) -> Answer {
    let client = &clients.any;
    let entity_type = parameters.text("type")?;
    let key = parameters.text("key")?;
    let summary = client.show(entity_type, key)?;
    let pending = client.pending(entity_type, key, "")?;
    let pending = pending.iter().take(PAGE).map(|work| {
        json!({
            "name": work.name,
            "kind": work.kind,
            "target": work.target,
            "due": work.due_in,
            "date": work.date.map(unix_millis),
            "detail": work.detail,
        })
    });
    let letters = match summary.dead_letters {
        0 => Vec::new(),
        _ => client.dead_letters(entity_type, key, 0)?,
    };
    let letters = letters.iter().take(PAGE).map(|letter| {
        json!({
            "number": letter.number,
            "age": letter.age.as_millis(),
            "origin": letter.origin,
            "call": format!("{}({})", letter.handler, excerpt(&letter.arguments, MAX_DETAIL)),
            "error": format!("{}: {}", letter.code, letter.reason),
        })
    });
    Ok(json!({
        "state": summary.state.as_deref().map(without_marks),
        "status": summary.status,
        "calls": summary.calls,
        "timers": summary.timers,
        "deferred": summary.deferred,
        "event": summary.last_event,
        "handler": summary.handler,
        "arguments": without_marks(&summary.arguments),
        "reason": summary.reason,
        "maps": summary.maps,
        "pending": pending.collect::<Value>(),
        "letters": letters.collect::<Value>(),
    }))
}

fn retry(clients: &Clients, parameters: &Parameters) -> Answer {
    clients
        .any
        .retry(parameters.text("type")?, parameters.text("key")?)?;
    Ok(Value::Null)
}

fn skip(clients: &Clients, parameters: &Parameters) -> Answer {
    clients
        .any
        .skip(parameters.text("type")?, parameters.text("key")?)?;
    Ok(Value::Null)
}
