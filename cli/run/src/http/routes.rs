//! Maps each request to a call, a search, an event stream or a file, and checks that its sender may
//! have it.

use crate::http::application::{Application, Question};
use crate::http::cors::Origins;
use crate::http::events::Feeds;
use crate::http::files::Directory;
use crate::http::metrics::{Labels, Metrics, Observation};
use crate::http::origin::{check_host, check_origin};
use crate::http::response::{self, Body, Failure, Response};
use crate::http::tls::{Certificates, Https};
use crate::http::unsent::Unsent;
use crate::http::upstream::Upstream;
use crate::http::{Options, arguments, calls, connections, events, find, merged, openapi};
use bytes::Bytes;
use chatroom_client::entities::sans_io::{Outcome, Request};
use chatroom_client::entities::{Code, Error};
use chatroom_tls::Role;
use futures_lite::future::or;
use hyper::body::Incoming;
use hyper::header::ALLOW;
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, StatusCode, Uri};
use percent_encoding::percent_decode_str;
use std::borrow::Cow;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, watch};

const EXPECTED: &str = "expected POST /TYPE/KEY/HANDLER, GET /TYPE/KEY/events, or GET /TYPE for a \
    type with an index";
/// How long a readiness check waits for a server, which is enough to pass over one that hangs.
const READY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a stopping gateway keeps idle connections. A call may be on its way, which a proxy could
/// not repeat elsewhere. A proxy that reuses connections only within this time loses none.
const GRACE: Duration = Duration::from_secs(1);
/// What strangers are told in place of a message that may quote an exception or name a server.
const PUBLIC_MESSAGES: [(Code, &str); 3] = [
    (Code::Failed, "the call has failed"),
    (Code::Unavailable, "no server has taken the request in time"),
    (Code::Uncertain, "the call has no result yet"),
];
/// The module for web pages.
const MODULE: &[u8] = include_bytes!("chatroom.js");

/// What all connections share.
pub(crate) struct Site {
    pub(crate) feeds: Feeds,
    pub(crate) unsent: Unsent,
    pub(crate) tls: Option<Certificates>,
    pub(crate) origins: Origins,
    pub(crate) timeout: Duration,
    pub(crate) max_connections: u32,
    /// Has a permit for each further byte that request bodies may take.
    pub(crate) body_budget: Semaphore,
    upstream: Rc<Upstream>,
    application: Application,
    has_access_log: bool,
    title: String,
    hosts: Vec<String>,
    directory: Option<Directory>,
    stopped: watch::Receiver<()>,
}

impl Site {
    pub(crate) fn new(
        options: &Options,
        upstream: Rc<Upstream>,
        https: Option<Https>,
        application: Application,
        stopped: watch::Receiver<()>,
    ) -> io::Result<Self> {
        if matches!(https, Some(Https::Open { .. })) {
            options.check_open_https(upstream.tls().is_some(), &application)?;
        } else {
            options.check_exposure(https.is_some())?;
        }
        if !matches!(https, Some(Https::Mutual(_))) {
            options.check_public_names(&application)?;
        }
        let tls = match (https, upstream.tls()) {
            (Some(Https::Mutual(files)), Some(client)) => {
                Some(Certificates::mutual(files, &client)?)
            }
            (Some(Https::Open { certificate, key }), _) => {
                Some(Certificates::open(certificate, key)?)
            }
            (None, None) => None,
            // Plain HTTP would lend the gateway's role at the servers to anybody.
            _ => {
                return Err(io::Error::other(
                    "--http needs TLS on both sides or on none",
                ));
            }
        };
        if let Some(tls) = &tls {
            application.metrics.certificates.get_or_init(|| tls.clone());
        }
        let file = options.application.as_deref();
        let directory = options.static_files.as_deref();
        let directory = directory.map(|root| Directory::new(root, file));
        let title = file.and_then(|path| path.file_stem()?.to_str());
        let max_connections = connections::fit(options.http_max_connections);
        Ok(Self {
            feeds: Feeds::new(max_connections as usize * 7 / 8),
            unsent: Unsent::default(),
            tls,
            origins: Origins(options.http_origin.clone()),
            timeout: options.http_timeout,
            max_connections,
            body_budget: Semaphore::new(arguments::BUDGET),
            upstream,
            application,
            has_access_log: options.http_access_log,
            title: title.unwrap_or("entities").into(),
            hosts: options.http_host.clone(),
            directory: directory.transpose()?,
            stopped,
        })
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.application.metrics
    }

    /// Begins to measure a request.
    pub(crate) fn observe(
        &self,
        method: &Method,
        segments: &[&str],
        peer: SocketAddr,
    ) -> Observation<'_> {
        let manifest = self.application.manifest().ok();
        let labels = Labels::new(method, segments, manifest.as_deref());
        Observation::begin(self.metrics(), labels, self.has_access_log.then_some(peer))
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopped.has_changed().is_err()
    }

    /// Waits until the gateway is told to stop.
    pub(crate) async fn stopped(&self) {
        let _ = self.stopped.clone().changed().await;
    }

    /// Waits until the gateway is told to stop, and then for [`GRACE`].
    pub(crate) async fn grace_ended(&self) {
        self.stopped().await;
        tokio::time::sleep(GRACE).await;
    }

    /// Returns the output of `work`, unless the gateway is told to stop first.
    pub(crate) async fn until_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let stopped = async {
            self.stopped().await;
            None
        };
        or(stopped, async { Some(work.await) }).await
    }

    /// Returns the caller of a request that the application admits.
    pub(crate) async fn admit(&self, question: Question<'_>) -> Result<String, Failure> {
        self.application.admit(question, self.timeout).await
    }

    /// Sends a request to the servers. With a hook, an error may get a public message.
    pub(crate) async fn ask(&self, request: Request, limit: Duration) -> Outcome {
        self.upstream.ask(request, limit).await.map_err(|error| {
            let public = PUBLIC_MESSAGES.iter().find(|(code, _)| *code == error.code);
            let Some((_, public)) = public.filter(|_| self.application.needs_hook()) else {
                return error;
            };
            tracing::info!("an HTTP request has ended with {error}");
            Error::new(error.code, public)
        })
    }

    /// Returns whether a request has no effect.
    pub(crate) fn is_read(&self, head: &Parts, segments: &[&str]) -> bool {
        if head.method == Method::POST
            && let &[entity_type, _, handler] = segments
            && let Ok(manifest) = self.application.manifest()
            && let Some(entity_type) = manifest.types.get(entity_type)
            && let Some(handler) = entity_type.handlers.get(handler)
        {
            return handler.query && !calls::prefers_async(&head.headers);
        }
        head.method.is_safe()
    }

    /// Answers a request, whose path was [decoded](decode) to `segments`. Notifies `evicted` if its
    /// client must leave to free memory.
    pub(crate) async fn respond(
        self: &Rc<Self>,
        head: &Parts,
        segments: Result<&[&str], &Failure>,
        body: Incoming,
        role: Role,
        evicted: &Arc<Notify>,
    ) -> Result<Response, Failure> {
        let method = &head.method;
        let path = head.uri.path();
        // A load balancer sends any Host header or none, and these tell a foreign page nothing.
        if matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS) {
            match path {
                "/healthz" => return Ok(healthy()),
                "/readyz" => return self.check_readiness().await,
                _ => {}
            }
        }
        // With TLS, the browser has checked the host against the certificate.
        if self.tls.is_none() {
            check_host(&head.headers, &self.hosts)?;
        }
        if let Some(response) = self.origins.preflight(head) {
            return Ok(response);
        }
        let segments = segments.map_err(Failure::clone)?;
        if let (&Method::POST, &[entity_type, key, handler]) = (method, segments) {
            self.check_call(head, role)?;
            return calls::call(self, [entity_type, key, handler], &head.headers, body).await;
        }
        // Without the box, each call would copy a future as large as that of the largest route.
        Box::pin(self.respond_to_other(head, segments, body, role, evicted)).await
    }

    /// Answers a request that is no call.
    async fn respond_to_other(
        self: &Rc<Self>,
        head: &Parts,
        segments: &[&str],
        body: Incoming,
        role: Role,
        evicted: &Arc<Notify>,
    ) -> Result<Response, Failure> {
        let method = &head.method;
        let path = head.uri.path();
        if let (&Method::GET, [entity_type, key, "events"]) = (method, segments) {
            self.check_origin(&head.headers)?;
            return events::subscribe(self, entity_type, key, head).await;
        }
        // The other routes came after `--static`, so they hide no file.
        let mut no_file = None;
        if let (&Method::GET | &Method::HEAD, Some(directory)) = (method, &self.directory) {
            match directory.get(segments).await {
                Err(failure) if failure.status == StatusCode::NOT_FOUND => no_file = Some(failure),
                found => return found,
            }
        }
        let unknown = || Failure::new(Code::NotFound, format!("{method} {path}: {EXPECTED}"));
        match (method, segments) {
            (&Method::GET | &Method::HEAD, ["chatroom.js"]) => {
                let body = Body::File(Some(Bytes::from_static(MODULE)));
                Ok(response::ok("text/javascript; charset=utf-8", body))
            }
            (&Method::GET | &Method::HEAD, ["openapi.json"]) => {
                let document = openapi::document(&self.title, &*self.application.manifest()?);
                Ok(response::json(document.to_string()))
            }
            (&Method::GET | &Method::POST, ["events"]) => {
                self.check_origin(&head.headers)?;
                merged::subscribe(self, head, body, evicted).await
            }
            (&Method::GET, &[entity_type, key, "calls", id]) => {
                self.check_call(head, role)?;
                calls::result(self, [entity_type, key, id], &head.headers).await
            }
            (_, &[entity_type]) => {
                let manifest = self.application.manifest()?;
                let indexes = manifest.types.get(entity_type).map(|found| &*found.indexes);
                // Keys may be secrets, so only a type with an index can be listed.
                let Some(indexes @ [_, ..]) = indexes else {
                    return Err(no_file.unwrap_or_else(unknown));
                };
                if method != Method::GET {
                    return Ok(wrong_method(head, "GET"));
                }
                self.check_origin(&head.headers)?;
                find::find(self, entity_type, indexes, &manifest, head).await
            }
            (_, [_, _, "events"]) if no_file.is_none() => Ok(wrong_method(head, "GET, POST")),
            (_, [_, _, _]) if no_file.is_none() => Ok(wrong_method(head, "POST")),
            (_, [_, _, "calls", _]) if no_file.is_none() => Ok(wrong_method(head, "GET")),
            _ => Err(no_file.unwrap_or_else(unknown)),
        }
    }

    fn check_origin(&self, headers: &HeaderMap) -> Result<(), Failure> {
        if self.origins.of(headers).is_some() {
            return Ok(());
        }
        check_origin(headers, &self.hosts, self.tls.is_some())
    }

    /// Checks a call, or a request for its result.
    fn check_call(&self, head: &Parts, role: Role) -> Result<(), Failure> {
        self.check_origin(&head.headers)?;
        if role < Role::Speak {
            let message = "calls are not allowed for the role read: expected write";
            return Err(Failure::new(Code::Forbidden, message));
        }
        if let Some(query) = head.uri.query() {
            let message = format!("query {query:?}: expected the arguments in the body");
            return Err(Failure::new(Code::Invalid, message));
        }
        Ok(())
    }

    async fn check_readiness(&self) -> Result<Response, Failure> {
        self.application.manifest()?;
        let types = self.upstream.ask(Request::types(), READY_TIMEOUT).await;
        let reason = match types.as_deref() {
            Ok("") => "the server has no entity type yet",
            Ok(_) => return Ok(healthy()),
            Err(_) => "no server answers the gateway",
        };
        Err(Failure::new(Code::Unavailable, reason))
    }
}

fn healthy() -> Response {
    let body = Body::Whole(Some("ok\n".into()));
    response::ok("text/plain; charset=utf-8", body)
}

fn wrong_method(head: &Parts, allowed: &'static str) -> Response {
    let message = format!("{} {}: {EXPECTED}", head.method, head.uri.path());
    let mut response = Failure::invalid(StatusCode::METHOD_NOT_ALLOWED, message).into_response();
    response::set(&mut response, ALLOW, allowed);
    response
}

/// Splits a path before decoding it, so that a key can contain `%2F`.
pub(crate) fn decode(path: &str) -> Result<Vec<Cow<'_, str>>, Failure> {
    let segments = path.split('/').skip(1);
    segments
        .map(|segment| percent_decoded(segment, "path"))
        .collect()
}

/// Returns the names and values in a query, which is encoded like a form.
pub(crate) fn parameters(uri: &Uri) -> Result<Vec<(String, String)>, Failure> {
    parse_form(uri.query().unwrap_or_default())
}

pub(crate) fn parse_form(form: &str) -> Result<Vec<(String, String)>, Failure> {
    let decode =
        |text: &str| percent_decoded(&text.replace('+', " "), "query").map(Cow::into_owned);
    let pairs = form.split('&');
    let pairs = pairs.filter(|pair| !pair.is_empty()).map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        Ok((decode(name)?, decode(value)?))
    });
    pairs.collect()
}

fn percent_decoded<'a>(text: &'a str, place: &str) -> Result<Cow<'a, str>, Failure> {
    if !text.contains('%') {
        return Ok(text.into());
    }
    percent_decode_str(text).decode_utf8().map_err(|_| {
        let message = format!("{text:?} in the {place}: expected percent-encoded UTF-8");
        Failure::new(Code::Invalid, message)
    })
}
