//! `GET /events?entity=TYPE/KEY&entity=…`: one stream with the events of many entities.
//!
//! Each entity has a [`Subscriber`] of its own. An id lists the positions of all, so a client
//! resumes with it as with the stream of one. A refusal or a gap ends only the entity that it
//! concerns. An outage ends the whole stream, since only then does a browser try again.
//!
//! `POST /events` has the query as its body, since proxies refuse long URLs.

use crate::http::arguments;
use crate::http::events::{self, Batch, COMMENT, KEEP_ALIVE, RETRY, Start, Subscriber};
use crate::http::response::{Body, Failure, Response};
use crate::http::routes::{Site, parameters, parse_form};
use bytes::Bytes;
use chatroom_client::entities::Code;
use futures_lite::{StreamExt, stream};
use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method};
use serde_json::json;
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

/// The most entities of one stream.
const MAX_ENTITIES: usize = 128;
/// The most bytes in the body of a `POST`, which is as much as fits into the head of a `GET`.
const MAX_FORM: usize = 32 << 10;

/// An entity's index, and its next events or why it has no more.
type Fetched = (usize, Result<(Subscriber, Batch), Failure>);

struct Merged {
    site: Rc<Site>,
    /// Each `TYPE/KEY`.
    entities: Vec<String>,
    /// The id of each entity's last event.
    positions: Vec<String>,
    /// Has a task for each entity that has not ended.
    fetching: JoinSet<Fetched>,
    evicted: Arc<Notify>,
    _slot: OwnedSemaphorePermit,
}

/// Answers `/events`. Notifies `evicted` if the client must leave to free the memory of events.
pub(crate) async fn subscribe(
    site: &Rc<Site>,
    head: &Parts,
    body: Incoming,
    evicted: &Arc<Notify>,
) -> Result<Response, Failure> {
    let parameters = if head.method == Method::POST {
        let (form, _share) = arguments::read(site, body, MAX_FORM).await?;
        parse_form(
            str::from_utf8(&form)
                .map_err(|why| Failure::new(Code::Invalid, format!("the body has {why}")))?,
        )?
    } else {
        parameters(&head.uri)?
    };
    let opened = open(site, parameters, &head.headers, evicted).await;
    events::respond(&head.headers, opened)
}

async fn open(
    site: &Rc<Site>,
    parameters: Vec<(String, String)>,
    headers: &HeaderMap,
    evicted: &Arc<Notify>,
) -> Result<Body, Failure> {
    let (entities, positions) = parse(parameters, headers)?;
    let _slot = site.feeds.stream_slot()?;
    let headers = Rc::new(headers.clone());
    let mut opening = JoinSet::new();
    for (index, (entity, position)) in entities.iter().zip(&positions).enumerate() {
        let invalid = |message| Failure::new(Code::Invalid, message);
        let Some((entity_type, key)) = entity.split_once('/') else {
            return Err(invalid(format!("entity {entity:?}: expected TYPE/KEY")));
        };
        let Some(start) = Start::parse(position) else {
            return Err(invalid(format!(
                "position {position:?}: expected an event's id, or now"
            )));
        };
        let subscriber = Subscriber::new(site, entity_type, key, &headers)?;
        opening.spawn_local(async move { (index, subscriber.open(start).await) });
    }
    let mut merged = Merged {
        site: Rc::clone(site),
        entities,
        positions,
        fetching: JoinSet::new(),
        evicted: Arc::clone(evicted),
        _slot,
    };
    let mut failures = Vec::new();
    while let Some(opened) = opening.join_next().await {
        match opened.map_err(|error| Failure::new(Code::Failed, error))? {
            (index, Ok((subscriber, id, first))) => {
                merged.positions[index] = id;
                merged.fetch(index, subscriber, first);
            }
            (_, Err(failure)) if failure.status.is_server_error() => return Err(failure),
            (index, Err(failure)) => failures.push((index, failure)),
        }
    }
    failures.sort_by_key(|(index, _)| *index);
    // An error status stops a browser from asking again and again.
    if merged.fetching.is_empty()
        && let [(_, first), rest @ ..] = &failures[..]
        && rest
            .iter()
            .all(|(_, failure)| failure.status == first.status)
    {
        return Err(first.clone());
    }
    let mut first: String = failures
        .iter()
        .map(|(index, why)| merged.ended(*index, why))
        .collect();
    first.extend([RETRY, "id: ", &merged.positions.join(","), "\n\n"]);
    let rest = stream::unfold(Some(merged), |merged| async {
        let mut merged = merged?;
        let site = Rc::clone(&merged.site);
        Some(match site.until_stopped(merged.next()).await?? {
            Ok(chunk) => (chunk, Some(merged)),
            Err(failure) => (events::error_event(&failure).into(), None),
        })
    });
    Ok(Body::Stream(
        stream::once(first.into()).chain(rest).boxed_local(),
    ))
}

/// Returns the entities, and the position of each.
fn parse(
    parameters: Vec<(String, String)>,
    headers: &HeaderMap,
) -> Result<(Vec<String>, Vec<String>), Failure> {
    let invalid = |message| Failure::new(Code::Invalid, message);
    let mut entities = Vec::new();
    let mut after = None;
    for (name, value) in parameters {
        match &*name {
            "entity" => entities.push(value),
            "after" if after.is_none() => after = Some(value),
            _ => {
                return Err(invalid(format!(
                    "{name:?} in the query: expected entity, or one after"
                )));
            }
        }
    }
    let count = entities.len();
    if !(1..=MAX_ENTITIES).contains(&count) {
        return Err(invalid(format!(
            "the query has entity=TYPE/KEY {count} times: expected 1 to {MAX_ENTITIES}"
        )));
    }
    let after = events::last_event_id(headers)?.or(after.as_deref());
    let positions: Vec<_> = after.unwrap_or("0").split(',').map(String::from).collect();
    match &positions[..] {
        [common] => Ok((entities, vec![common.clone(); count])),
        each if each.len() == count => Ok((entities, positions)),
        other => Err(invalid(format!(
            "{} positions: expected one, or one for each of the {count} entities",
            other.len()
        ))),
    }
}

impl Merged {
    /// Fetches an entity's next events, unless they are `known`.
    fn fetch(&mut self, index: usize, mut subscriber: Subscriber, known: Option<Batch>) {
        let site = Rc::clone(&self.site);
        let evicted = Arc::clone(&self.evicted);
        let fetch = async move {
            let mut batch = match known {
                Some(batch) => batch,
                None => subscriber.next().await?,
            };
            // It waits here for as long as the client does not read.
            batch.text = site.unsent.hold(batch.text, &evicted);
            Ok((subscriber, batch))
        };
        self.fetching
            .spawn_local(async move { (index, fetch.await) });
    }

    /// Returns the next events, or a keep-alive. Returns `None` once all entities have ended.
    async fn next(&mut self) -> Option<Result<Bytes, Failure>> {
        let deadline = Instant::now() + KEEP_ALIVE;
        loop {
            let Ok(joined) = timeout_at(deadline, self.fetching.join_next()).await else {
                return Some(Ok(Bytes::from_static(COMMENT)));
            };
            let text = match joined?.ok()? {
                (index, Ok((subscriber, batch))) => {
                    self.fetch(index, subscriber, None);
                    self.encode(index, &batch)
                }
                (_, Err(failure)) if failure.status.is_server_error() => return Some(Err(failure)),
                (index, Err(failure)) => self.ended(index, &failure),
            };
            if !text.is_empty() {
                return Some(Ok(text.into()));
            }
        }
    }

    fn encode(&mut self, index: usize, batch: &Batch) -> String {
        let entity = events::one_line(json!(self.entities[index]).to_string());
        let mut text = String::new();
        for (id, event) in batch.events() {
            self.positions[index] = id.into();
            let all = self.positions.join(",");
            let id = json!(id);
            text += &format!(
                "id: {all}\ndata: {{\"entity\":{entity},\"index\":{index},\"id\":{id},\"event\":{event}}}\n\n"
            );
        }
        text
    }

    fn ended(&self, index: usize, failure: &Failure) -> String {
        let mut data = failure.to_json();
        data["entity"] = json!(self.entities[index]);
        data["index"] = json!(index);
        format!(
            "event: ended\ndata: {}\n\n",
            events::one_line(data.to_string())
        )
    }
}
