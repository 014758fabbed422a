//! Server-sent events.
//!
//! A subscriber has a position and no queue: it fetches the next events only when its connection
//! can take them. Subscribers at the same position share one request to the server, and its bytes.
//!
//! An event's id is its number. A subscriber that writes its position with `@` gets ids that also
//! name their history.
//!
//! A subscriber is admitted again and again, so that it ends with its user's login.

use crate::http::application::{Action, Question};
use crate::http::origin::header;
use crate::http::response::{self, Body, Failure, Response};
use crate::http::routes::Site;
use bytes::Bytes;
use chatroom_client::entities::sans_io::{EVENTS_WAIT, MAX_OPEN, Request, advance};
use chatroom_client::entities::{Code, Error, Event, Position};
use chatroom_entity_protocol::without_marks;
use futures_lite::future::or;
use futures_lite::{StreamExt, stream};
use hyper::header::{ACCEPT, HeaderName};
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::spawn_local;
use tokio::time::{Instant, timeout_at};

/// A silent stream gets a comment this often, so that proxies keep it and dead clients are noticed.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// For how long a subscriber is admitted.
const ADMISSION: Duration = KEEP_ALIVE;
/// The most subscribers of all streams. Each may have a request open, and calls need the rest.
const MAX_SUBSCRIBERS: usize = MAX_OPEN / 8 * 7;
pub(crate) const COMMENT: &[u8] = b":\n\n";
/// Tells browsers to reconnect after a second.
pub(crate) const RETRY: &str = "retry: 1000\n";
/// The id before an entity's first event. It is 0 for a program that reads ids as numbers, but a
/// browser returns it as it is, and must then not get the oldest retained event as for `0`.
const BEFORE_FIRST: &str = "00";

/// Where a subscriber asks to begin.
pub(crate) struct Start {
    place: Place,
    names_history: bool,
}

enum Place {
    Now,
    BeforeFirst,
    After(Position),
}

impl Start {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let place = match text {
            "now" | "now@" => Place::Now,
            BEFORE_FIRST => Place::BeforeFirst,
            _ => Place::After(text.parse().ok()?),
        };
        let names_history = text.contains('@');
        Some(Self {
            place,
            names_history,
        })
    }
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
        advance(&mut self.position, &site.ask(request, limit).await?)
    }
}

/// Encoded events, and the position after them.
#[derive(Clone)]
pub(crate) struct Batch {
    pub(crate) text: Bytes,
    end: Position,
}

impl Batch {
    /// Returns the id and the JSON of each event.
    pub(crate) fn events(&self) -> impl Iterator<Item = (&str, &str)> {
        let text = str::from_utf8(&self.text).expect("made from a string");
        let events = text.split_terminator("\n\n");
        events.filter_map(|event| event.strip_prefix("id: ")?.split_once("\ndata: "))
    }
}

/// `None` until the server has replied.
type Fetched = Option<Result<Batch, Error>>;

/// The open requests for events. There is at most one for each subscriber.
pub(crate) struct Feeds {
    fetches: RefCell<HashMap<Cursor, watch::Sender<Fetched>>>,
    streams: Arc<Semaphore>,
    subscribers: Arc<Semaphore>,
}

impl Feeds {
    pub(crate) fn new(max_streams: usize) -> Self {
        Self {
            fetches: RefCell::default(),
            streams: Arc::new(Semaphore::new(max_streams)),
            subscribers: Arc::new(Semaphore::new(MAX_SUBSCRIBERS)),
        }
    }

    pub(crate) fn stream_slot(&self) -> Result<OwnedSemaphorePermit, Failure> {
        let slot = Arc::clone(&self.streams).try_acquire_owned();
        slot.map_err(|_| Failure::busy("event streams"))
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
        let data = one_line(without_marks(&event.json).into());
        text.extend(["id: ", &id, "\ndata: ", &data, "\n\n"]);
    }
    text.shrink_to_fit();
    let text = text.into();
    let end = cursor.position;
    Ok(Batch { text, end })
}

/// Escapes the line breaks that JSON allows in a string, since some clients split a stream at them.
pub(crate) fn one_line(mut json: String) -> String {
    for separator in ['\u{85}', '\u{2028}', '\u{2029}'] {
        if json.contains(separator) {
            json = json.replace(separator, &format!("\\u{:04x}", u32::from(separator)));
        }
    }
    json
}

/// Reads the events of one entity.
pub(crate) struct Subscriber {
    site: Rc<Site>,
    cursor: Cursor,
    /// The headers of its request, for the hook.
    headers: Rc<HeaderMap>,
    admitted_until: Instant,
    /// Kept while a keep-alive is sent, so that the request stays open.
    fetching: Option<watch::Receiver<Fetched>>,
    _slot: OwnedSemaphorePermit,
}

impl Subscriber {
    pub(crate) fn new(
        site: &Rc<Site>,
        entity_type: &str,
        key: &str,
        headers: &Rc<HeaderMap>,
    ) -> Result<Self, Failure> {
        // The hook gets only valid names.
        Request::events(entity_type, key, None)?;
        let slot = Arc::clone(&site.feeds.subscribers).try_acquire_owned();
        Ok(Self {
            site: Rc::clone(site),
            cursor: Cursor {
                entity_type: entity_type.into(),
                key: key.into(),
                position: 0.into(),
                names_history: false,
            },
            headers: Rc::clone(headers),
            admitted_until: Instant::now(),
            fetching: None,
            _slot: slot.map_err(|_| Failure::busy("subscriptions"))?,
        })
    }

    /// Checks the request, the entity's type and the position while an error can still have its own
    /// status. Also returns the id of that position, and any events that the check has fetched.
    pub(crate) async fn open(
        mut self,
        start: Start,
    ) -> Result<(Self, String, Option<Batch>), Failure> {
        self.admit().await?;
        let cursor = &mut self.cursor;
        cursor.names_history = start.names_history;
        cursor.ask(&self.site, true).await?;
        let now = cursor.position.clone();
        match start.place {
            Place::Now => {}
            Place::BeforeFirst => cursor.position.number = 0,
            Place::After(position) if position == now.number.into() => {}
            Place::After(position) => cursor.position = position,
        }
        let position = &cursor.position;
        let is_oldest = *position == 0.into() && now.number != 0;
        let id = if position.number == 0 && !is_oldest && !cursor.names_history {
            BEFORE_FIRST.into()
        } else {
            cursor.id(position.number)
        };
        if is_oldest || *position == now {
            return Ok((self, id, None));
        }
        // The server answers at once: with events, with the history's present name, or with `expired`.
        let first = self.next().await?;
        Ok((self, id, Some(first)))
    }

    async fn admit(&mut self) -> Result<(), Failure> {
        let question = Question {
            action: Action::Events,
            entity_type: &self.cursor.entity_type,
            key: &self.cursor.key,
            headers: &self.headers,
        };
        self.site.admit(question).await?;
        self.admitted_until = Instant::now() + ADMISSION;
        Ok(())
    }

    /// Returns the next events. Returns none when its admission is over, or the server has none.
    pub(crate) async fn next(&mut self) -> Result<Batch, Failure> {
        if self.admitted_until <= Instant::now() {
            self.admit().await?;
        }
        let fetching = self
            .fetching
            .get_or_insert_with(|| join(&self.site, &self.cursor));
        let _ = timeout_at(self.admitted_until, fetching.changed()).await;
        let fetched = fetching.borrow().clone();
        let Some(batch) = fetched.transpose()? else {
            return Ok(Batch {
                text: Bytes::new(),
                end: self.cursor.position.clone(),
            });
        };
        self.fetching = None;
        self.cursor.position.clone_from(&batch.end);
        Ok(batch)
    }
}

pub(crate) fn error_event(failure: &Failure) -> String {
    let data = one_line(failure.to_json().to_string());
    format!("{RETRY}event: error\ndata: {data}\n\n")
}

/// Returns the response with a stream, or with the reason why there is none.
pub(crate) fn respond(
    headers: &HeaderMap,
    opened: Result<Body, Failure>,
) -> Result<Response, Failure> {
    let is_event_source = headers
        .get(ACCEPT)
        .is_some_and(|value| value == "text/event-stream");
    let body = match opened {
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

/// Answers `GET /TYPE/KEY/events`.
pub(crate) async fn subscribe(
    site: &Rc<Site>,
    entity_type: &str,
    key: &str,
    head: &Parts,
) -> Result<Response, Failure> {
    respond(&head.headers, open(site, entity_type, key, head).await)
}

async fn open(
    site: &Rc<Site>,
    entity_type: &str,
    key: &str,
    head: &Parts,
) -> Result<Body, Failure> {
    let start = parse_start(head)?;
    let slot = site.feeds.stream_slot()?;
    let subscriber = Subscriber::new(site, entity_type, key, &Rc::new(head.headers.clone()))?;
    let (subscriber, id, batch) = subscriber.open(start).await?;
    let chunk = |batch: Batch| {
        if batch.text.is_empty() {
            Bytes::from_static(COMMENT)
        } else {
            batch.text
        }
    };
    // The id lets a browser resume without a gap even if it has not received an event yet.
    let first = stream::once(Bytes::from(format!("{RETRY}id: {id}\n\n")));
    let rest = stream::unfold(Some((subscriber, slot)), move |state| async move {
        let (mut subscriber, slot) = state?;
        let site = Rc::clone(&subscriber.site);
        Some(match site.until_stopped(subscriber.next()).await? {
            Ok(batch) => (chunk(batch), Some((subscriber, slot))),
            Err(failure) => (error_event(&failure).into(), None),
        })
    });
    let chunks = first.chain(stream::iter(batch.map(chunk))).chain(rest);
    Ok(Body::Stream(chunks.boxed_local()))
}

/// Returns the header that wins over the query, because a browser reconnects with it to the
/// original URL.
pub(crate) fn last_event_id(headers: &HeaderMap) -> Result<Option<&str>, Failure> {
    header(headers, &HeaderName::from_static("last-event-id"))
}

fn parse_start(head: &Parts) -> Result<Start, Failure> {
    let invalid = |message| Failure::new(Code::Invalid, message);
    if let Some(id) = last_event_id(&head.headers)? {
        let start = Start::parse(id).filter(|start| !matches!(start.place, Place::Now));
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
        .and_then(|after| Start::parse(&after.replace("%40", "@")))
        .ok_or_else(|| {
            invalid(format!(
                "query {query:?}: expected after=NUMBER or after=now"
            ))
        })
}
