//! Server-sent events.
//!
//! A subscriber has a position and no queue: it fetches the next events only when its connection
//! can take them. Subscribers at the same position share one request to the server, and its bytes.
//!
//! An event's id is its number. A subscriber that writes its position with `@` gets ids that also
//! name their history.

use crate::origin::header;
use crate::response::{self, Body, Failure, Response};
use crate::routes::Site;
use bytes::Bytes;
use chatroom_client::entities::sans_io::{EVENTS_WAIT, Request, advance};
use chatroom_client::entities::{Code, Error, Event, Position};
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
/// The id before an entity's first event. It is 0 for a program that reads ids as numbers, but a
/// browser returns it as it is, and must then not get the oldest retained event as for `0`.
const BEFORE_FIRST: &str = "00";

/// Where a subscriber asks to begin.
enum Start {
    Now,
    BeforeFirst,
    After(Position),
}

/// The events that a subscriber reads next.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Cursor {
    entity_type: Rc<str>,
    key: Rc<str>,
    position: Position,
    /// Whether ids are whole positions instead of numbers.
    names_history: bool,
}

impl Cursor {
    fn id(&self, number: u64) -> String {
        if !self.names_history {
            return number.to_string();
        }
        let mut position = self.position.clone();
        position.number = number;
        position.to_string()
    }

    /// Moves past the next events, and returns them. If `is_now`, moves past all that have happened.
    async fn ask(&mut self, site: &Site, is_now: bool) -> Result<Vec<Event>, Error> {
        let after = (!is_now).then_some(&self.position);
        let limit = site.timeout + after.map_or(Duration::ZERO, |_| EVENTS_WAIT);
        let request = Request::events_from(&self.entity_type, &self.key, after)?;
        let reply = match site.upstream.ask(request, limit).await {
            // Some server has a release that knows only numbers.
            Err(error) if error.code == Code::Invalid => {
                let after = after.map(|position| position.number);
                let request = Request::events(&self.entity_type, &self.key, after)?;
                site.upstream.ask(request, limit).await
            }
            reply => reply,
        };
        advance(&mut self.position, &reply?)
    }
}

/// Encoded events, and the position after them.
#[derive(Clone)]
struct Batch {
    text: Bytes,
    end: Position,
}

/// `None` until the server has replied.
type Fetched = Option<Result<Batch, Error>>;

/// The open requests for events. There is at most one for each subscriber.
pub(crate) struct Feeds {
    fetches: RefCell<HashMap<Cursor, watch::Sender<Fetched>>>,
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

/// Joins the request for the events at `cursor`, and starts it if there is none.
fn join(site: &Rc<Site>, cursor: &Cursor) -> watch::Receiver<Fetched> {
    let mut fetches = site.feeds.fetches.borrow_mut();
    if let Some(sender) = fetches.get(cursor) {
        return sender.subscribe();
    }
    let (sender, receiver) = watch::channel(None);
    fetches.insert(cursor.clone(), sender.clone());
    let site = Rc::clone(site);
    let cursor = cursor.clone();
    spawn_local(async move {
        let unwanted = async {
            while !sender.is_closed() {
                sender.closed().await;
            }
            None
        };
        let fetched = or(async { Some(fetch(&site, cursor.clone()).await) }, unwanted).await;
        site.feeds.fetches.borrow_mut().remove(&cursor);
        sender.send_replace(fetched);
    });
    receiver
}

async fn fetch(site: &Site, mut cursor: Cursor) -> Result<Batch, Error> {
    let events = cursor.ask(site, false).await?;
    let mut text = String::new();
    for event in events {
        let id = cursor.id(event.number);
        text.extend(["id: ", &id, "\ndata: ", &one_line(event.json), "\n\n"]);
    }
    text.shrink_to_fit();
    let text = text.into();
    let end = cursor.position;
    Ok(Batch { text, end })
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
    cursor: Cursor,
    /// Kept while a keep-alive is sent, so that the request stays open.
    fetching: Option<watch::Receiver<Fetched>>,
    _slot: OwnedSemaphorePermit,
}

impl Subscriber {
    /// Returns the next events, or a keep-alive.
    async fn next(&mut self) -> Result<Bytes, Error> {
        let fetching = (self.fetching).get_or_insert_with(|| join(&self.site, &self.cursor));
        let _ = timeout(KEEP_ALIVE, fetching.changed()).await;
        let fetched = fetching.borrow().clone();
        if let Some(batch) = fetched.transpose()? {
            self.fetching = None;
            self.cursor.position = batch.end;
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
    let (start, names_history) = parse_start(head)?;
    let cursor = Cursor {
        entity_type: entity_type.into(),
        key: key.into(),
        position: 0.into(),
        names_history,
    };
    let body = match open(site, cursor, start).await {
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
/// returns the stream.
async fn open(site: &Rc<Site>, mut cursor: Cursor, start: Start) -> Result<Body, Failure> {
    let slot = Arc::clone(&site.feeds.slots).try_acquire_owned();
    let slot = slot.map_err(|_| Failure::busy("event streams"))?;
    cursor.ask(site, true).await?;
    let now = cursor.position.clone();
    match start {
        Start::Now => {}
        Start::BeforeFirst => cursor.position.number = 0,
        Start::After(position) if position == now.number.into() => {}
        Start::After(position) => cursor.position = position,
    }
    let position = &cursor.position;
    let is_oldest = *position == 0.into() && now.number != 0;
    let id = if position.number == 0 && !is_oldest && !cursor.names_history {
        BEFORE_FIRST.into()
    } else {
        cursor.id(position.number)
    };
    let may_have_expired = !is_oldest && *position != now;
    let mut subscriber = Subscriber {
        site: Rc::clone(site),
        cursor,
        fetching: None,
        _slot: slot,
    };
    // The id lets a browser resume without a gap even if it has not received an event yet.
    let mut first = vec![Bytes::from(format!("{RETRY}id: {id}\n\n"))];
    if may_have_expired {
        // The server answers at once: with events, with the history's present name, or with `expired`.
        first.push(subscriber.next().await?);
    }
    let rest = stream::unfold(Some(subscriber), |subscriber| async {
        subscriber?.step().await
    });
    Ok(Body::Stream(stream::iter(first).chain(rest).boxed_local()))
}

/// Returns where to begin, and whether the subscriber wants ids that name their history.
fn parse_start(head: &Parts) -> Result<(Start, bool), Failure> {
    let parse = |text: &str| {
        let start = match text {
            "now" | "now@" => Start::Now,
            BEFORE_FIRST => Start::BeforeFirst,
            _ => Start::After(text.parse().ok()?),
        };
        Some((start, text.contains('@')))
    };
    let invalid = |message| Failure::new(Code::Invalid, message);
    // The header wins, because a browser reconnects with it to the original URL.
    if let Some(id) = header(&head.headers, &HeaderName::from_static("last-event-id"))? {
        let start = parse(id).filter(|(start, _)| !matches!(start, Start::Now));
        return start.ok_or_else(|| {
            invalid(format!(
                "Last-Event-ID {id:?}: expected an event's number or id"
            ))
        });
    }
    let query = head.uri.query().filter(|query| !query.is_empty());
    let query = query.unwrap_or("after=0");
    let after = query.strip_prefix("after=");
    after
        .and_then(|after| parse(&after.replace("%40", "@")))
        .ok_or_else(|| {
            invalid(format!(
                "query {query:?}: expected after=NUMBER or after=now"
            ))
        })
}
