//! Server-sent events.
//!
//! A subscriber has a position and no queue: it fetches the next events only when its connection
//! can take them. Subscribers at the same position share one request to the server, and its bytes.

use crate::origin::header;
use crate::response::{self, Body, Failure, Response};
use crate::routes::Site;
use bytes::Bytes;
use chatroom_client::entities::sans_io::{EVENTS_WAIT, Request, parse_events};
use chatroom_client::entities::{Code, Error};
use futures_lite::future::or;
use futures_lite::{StreamExt, stream};
use hyper::StatusCode;
use hyper::header::{ACCEPT, HeaderName};
use hyper::http::request::Parts;
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::spawn_local;
use tokio::time::timeout;

/// A silent stream gets a comment this often, so that proxies keep it and dead clients are noticed.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
pub(crate) const COMMENT: &[u8] = b":\n\n";
/// Tells browsers to reconnect after a second.
const RETRY: &str = "retry: 1000\n";

#[derive(Clone, PartialEq, Eq, Hash)]
struct Position {
    entity_type: Rc<str>,
    key: Rc<str>,
    after: u64,
}

/// Encoded events, and the position after them.
#[derive(Clone)]
struct Batch {
    text: Bytes,
    last: u64,
}

/// `None` until the server has replied.
type Fetched = Option<Result<Batch, Error>>;

/// The open requests for events. There is at most one for each subscriber.
pub(crate) struct Feeds {
    fetches: RefCell<HashMap<Position, watch::Sender<Fetched>>>,
    slots: Arc<Semaphore>,
}

impl Feeds {
    pub(crate) fn new(max_subscribers: usize) -> Self {
        Self {
            fetches: RefCell::default(),
            slots: Arc::new(Semaphore::new(max_subscribers)),
        }
    }
}

/// Joins the request for the events after `position`, and starts it if there is none.
fn join(site: &Rc<Site>, position: &Position) -> watch::Receiver<Fetched> {
    let mut fetches = site.feeds.fetches.borrow_mut();
    if let Some(sender) = fetches.get(position) {
        return sender.subscribe();
    }
    let (sender, receiver) = watch::channel(None);
    fetches.insert(position.clone(), sender.clone());
    let (site, position) = (Rc::clone(site), position.clone());
    spawn_local(async move {
        let unwanted = async {
            while !sender.is_closed() {
                sender.closed().await;
            }
            None
        };
        let fetched = or(async { Some(fetch(&site, &position).await) }, unwanted).await;
        site.feeds.fetches.borrow_mut().remove(&position);
        sender.send_replace(fetched);
    });
    receiver
}

async fn fetch(site: &Site, position: &Position) -> Result<Batch, Error> {
    let request = Request::events(&position.entity_type, &position.key, Some(position.after))?;
    let reply = site.upstream.ask(request, EVENTS_WAIT + site.timeout);
    let (last, events) = parse_events(&reply.await?)?;
    let mut text = String::new();
    for event in events {
        let id = event.number.to_string();
        text.extend(["id: ", &id, "\ndata: ", &one_line(event.json), "\n\n"]);
    }
    text.shrink_to_fit();
    let text = text.into();
    Ok(Batch { text, last })
}

/// Escapes the line breaks that JSON allows in a string, since some clients split a stream at them.
fn one_line(mut json: String) -> String {
    for separator in ['\u{85}', '\u{2028}', '\u{2029}'] {
        if json.contains(separator) {
            json = json.replace(separator, &format!("\\u{:04x}", u32::from(separator)));
        }
    }
    json
}

struct Subscriber {
    site: Rc<Site>,
    position: Position,
    /// Kept while a keep-alive is sent, so that the request stays open.
    fetching: Option<watch::Receiver<Fetched>>,
    _slot: OwnedSemaphorePermit,
}

impl Subscriber {
    /// Returns the next events, or a keep-alive.
    async fn next(&mut self) -> Result<Bytes, Error> {
        let fetching = (self.fetching).get_or_insert_with(|| join(&self.site, &self.position));
        let _ = timeout(KEEP_ALIVE, fetching.changed()).await;
        let fetched = fetching.borrow().clone();
        if let Some(batch) = fetched.transpose()? {
            (self.fetching, self.position.after) = (None, batch.last);
            if !batch.text.is_empty() {
                return Ok(batch.text);
            }
        }
        Ok(Bytes::from_static(COMMENT))
    }

    /// Returns the next chunk, and the subscriber unless that chunk is the last. Returns `None`
    /// when the gateway stops.
    async fn step(mut self) -> Option<(Bytes, Option<Self>)> {
        let site = Rc::clone(&self.site);
        let stopped = async {
            site.stopped().await;
            None
        };
        Some(
            match or(stopped, async { Some(self.next().await) }).await? {
                Ok(chunk) => (chunk, Some(self)),
                Err(error) => (error_event(&error.into()).into(), None),
            },
        )
    }
}

fn error_event(failure: &Failure) -> String {
    let data = one_line(failure.to_json());
    format!("{RETRY}event: error\ndata: {data}\n\n")
}

/// Answers `GET /TYPE/KEY/events`.
pub(crate) async fn subscribe(
    site: &Rc<Site>,
    entity_type: &str,
    key: &str,
    head: &Parts,
) -> Result<Response, Failure> {
    let accepted = head.headers.get(ACCEPT);
    let is_event_source = accepted.is_some_and(|value| value == "text/event-stream");
    let body = match open(site, entity_type, key, parse_after(head)?).await {
        // A browser never reconnects after an error status, but it does after the end of a stream.
        Err(failure) if is_event_source && failure.status == StatusCode::SERVICE_UNAVAILABLE => {
            Body::Whole(Some(error_event(&failure).into()))
        }
        opened => opened?,
    };
    // Without a charset, some clients read any text as Latin-1.
    let mut response = response::ok("text/event-stream; charset=utf-8", body);
    // Otherwise nginx holds events back until its buffer is full.
    let buffering = HeaderName::from_static("x-accel-buffering");
    response::set(&mut response, buffering, "no");
    Ok(response)
}

/// Checks the entity's type and the position while an error can still have its own status, and
/// returns the stream. Without `after`, the stream begins now.
async fn open(
    site: &Rc<Site>,
    entity_type: &str,
    key: &str,
    after: Option<u64>,
) -> Result<Body, Failure> {
    let slot = Arc::clone(&site.feeds.slots).try_acquire_owned();
    let slot = slot.map_err(|_| Failure::busy("event streams"))?;
    let request = Request::events(entity_type, key, None)?;
    let (last, _) = parse_events(&site.upstream.ask(request, site.timeout).await?)?;
    let after = after.unwrap_or(last);
    let mut subscriber = Subscriber {
        site: Rc::clone(site),
        position: Position {
            entity_type: entity_type.into(),
            key: key.into(),
            after,
        },
        fetching: None,
        _slot: slot,
    };
    // The id lets a browser resume without a gap even if it has not received an event yet.
    let mut first = vec![Bytes::from(format!("{RETRY}id: {after}\n\n"))];
    if after != 0 && after != last {
        // The server answers at once, with events or with `expired`.
        first.push(subscriber.next().await?);
    }
    let rest = stream::unfold(Some(subscriber), |subscriber| async {
        subscriber?.step().await
    });
    Ok(Body::Stream(stream::iter(first).chain(rest).boxed_local()))
}

/// Returns the number of the event after which to begin, or `None` for now.
fn parse_after(head: &Parts) -> Result<Option<u64>, Failure> {
    let invalid = |message| Failure::new(Code::Invalid, message);
    // The header wins, because a browser reconnects with it to the original URL.
    if let Some(id) = header(&head.headers, &HeaderName::from_static("last-event-id"))? {
        let wrong = |_| invalid(format!("Last-Event-ID {id:?}: expected an event's number"));
        return id.parse().map(Some).map_err(wrong);
    }
    match head.uri.query() {
        None | Some("") => Ok(Some(0)),
        Some("after=now") => Ok(None),
        Some(query) => match query.strip_prefix("after=").map(str::parse) {
            Some(Ok(number)) => Ok(Some(number)),
            _ => Err(invalid(format!(
                "query {query:?}: expected after=NUMBER or after=now"
            ))),
        },
    }
}
