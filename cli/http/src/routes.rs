//! Maps each request to a call, an event stream or a file, and checks that its sender may have it.

use crate::events::Feeds;
use crate::files::Directory;
use crate::origin::{check_host, check_origin, header};
use crate::response::{self, Body, Failure, Response};
use crate::tls::Certificates;
use crate::unsent::Unsent;
use crate::upstream::Upstream;
use crate::{Options, arguments, connections, events};
use chatroom_client::entities::Code;
use chatroom_client::entities::sans_io::Request;
use chatroom_tls::{Files, Role};
use hyper::body::Incoming;
use hyper::header::{ALLOW, HeaderName};
use hyper::{HeaderMap, Method, StatusCode};
use percent_encoding::percent_decode_str;
use std::borrow::Cow;
use std::io;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

const EXPECTED: &str = "expected POST /TYPE/KEY/HANDLER or GET /TYPE/KEY/events";
/// How long a readiness check waits for a server, which is enough to pass over one that hangs.
const READY_TIMEOUT: Duration = Duration::from_secs(3);

/// What all connections share.
pub(crate) struct Site {
    pub(crate) upstream: Rc<Upstream>,
    pub(crate) feeds: Feeds,
    pub(crate) unsent: Unsent,
    pub(crate) tls: Option<Certificates>,
    pub(crate) timeout: Duration,
    pub(crate) max_connections: u32,
    hosts: Vec<String>,
    directory: Option<Directory>,
    /// Has a permit for each further byte that request bodies may take.
    body_budget: Semaphore,
    stopped: watch::Receiver<()>,
}

impl Site {
    pub(crate) fn new(
        options: &Options,
        upstream: Rc<Upstream>,
        tls: Option<Files>,
        stopped: watch::Receiver<()>,
    ) -> io::Result<Self> {
        let tls = match (tls, upstream.tls()) {
            (Some(files), Some(client)) => Some(Certificates::watch(files, &client)?),
            (None, None) => None,
            // Plain HTTP would lend the gateway's role at the servers to anybody.
            _ => {
                return Err(io::Error::other(
                    "--http needs TLS on both sides or on none",
                ));
            }
        };
        let directory = options.static_files.as_deref();
        let directory = directory.map(|root| Directory::new(root, options.application.as_deref()));
        let max_connections = connections::fit(options.http_max_connections);
        Ok(Self {
            upstream,
            feeds: Feeds::new(max_connections as usize * 7 / 8),
            unsent: Unsent::default(),
            tls,
            timeout: options.http_timeout,
            max_connections,
            hosts: options.http_host.clone(),
            directory: directory.transpose()?,
            body_budget: Semaphore::new(arguments::BUDGET),
            stopped,
        })
    }

    /// Waits until the gateway is told to stop.
    pub(crate) async fn stopped(&self) {
        let _ = self.stopped.clone().changed().await;
    }

    pub(crate) async fn respond(
        self: &Rc<Self>,
        request: hyper::Request<Incoming>,
        role: Role,
    ) -> Result<Response, Failure> {
        let (head, body) = request.into_parts();
        let (method, path) = (&head.method, head.uri.path());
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
        let segments = decode(path)?;
        match (method, &segments[..], &self.directory) {
            (&Method::POST, [entity_type, key, handler], _) => {
                check_origin(&head.headers, &self.hosts, self.tls.is_some())?;
                if role < Role::Speak {
                    let message = "calls are not allowed for the role read: expected write";
                    return Err(Failure::new(Code::Forbidden, message));
                }
                if let Some(query) = head.uri.query() {
                    let message = format!("query {query:?}: expected the arguments in the body");
                    return Err(Failure::new(Code::Invalid, message));
                }
                self.call(entity_type, key, handler, &head.headers, body)
                    .await
            }
            (&Method::GET, [entity_type, key, last], _) if last == "events" => {
                check_origin(&head.headers, &self.hosts, self.tls.is_some())?;
                events::subscribe(self, entity_type, key, &head).await
            }
            (&Method::GET | &Method::HEAD, _, Some(directory)) => directory.get(&segments).await,
            (_, [_, _, last], _) => {
                let message = format!("{method} {path}: {EXPECTED}");
                let failure = Failure::invalid(StatusCode::METHOD_NOT_ALLOWED, message);
                let mut response = failure.into_response();
                let methods = if last == "events" {
                    "GET, POST"
                } else {
                    "POST"
                };
                response::set(&mut response, ALLOW, methods);
                Ok(response)
            }
            _ => {
                let message = format!("{method} {path}: {EXPECTED}");
                Err(Failure::new(Code::NotFound, message))
            }
        }
    }

    async fn check_readiness(&self) -> Result<Response, Failure> {
        let types = self.upstream.ask(Request::types(), READY_TIMEOUT).await;
        let reason = match types.as_deref() {
            Ok("") => "the server has no entity type yet",
            Ok(_) => return Ok(healthy()),
            Err(_) => "no server answers the gateway",
        };
        Err(Failure::new(Code::Unavailable, reason))
    }

    async fn call(
        &self,
        entity_type: &str,
        key: &str,
        handler: &str,
        headers: &HeaderMap,
        body: Incoming,
    ) -> Result<Response, Failure> {
        static IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
        let read = timeout(self.timeout, arguments::read(body, &self.body_budget)).await;
        let (arguments, _share) = read.map_err(|_| {
            let message = format!("the body did not arrive within {:?}", self.timeout);
            Failure::invalid(StatusCode::REQUEST_TIMEOUT, message)
        })??;
        let idempotency_key = header(headers, &IDEMPOTENCY_KEY)?;
        let unquoted = idempotency_key.and_then(unquote);
        let idempotency_key = unquoted.as_deref().or(idempotency_key);
        let request = Request::call(entity_type, key, handler, &arguments, idempotency_key)?;
        drop(arguments);
        let result = self.upstream.ask(request, self.timeout).await?;
        Ok(response::json(result))
    }
}

fn healthy() -> Response {
    let body = Body::Whole(Some("ok\n".into()));
    response::ok("text/plain; charset=utf-8", body)
}

/// Returns the content of a header's value if that is a string of RFC 8941, as in `"a \"b\""`.
/// Parameters after it are ignored.
fn unquote(value: &str) -> Option<String> {
    let mut rest = value.strip_prefix('"')?.chars();
    let mut content = String::new();
    loop {
        match rest.next()? {
            '"' => return matches!(rest.next(), None | Some(';')).then_some(content),
            '\\' => content.push(rest.next().filter(|next| matches!(next, '"' | '\\'))?),
            other => content.push(other),
        }
    }
}

/// Splits a path before decoding it, so that a key can contain `%2F`.
fn decode(path: &str) -> Result<Vec<Cow<'_, str>>, Failure> {
    let segments = path.split('/').skip(1).map(|segment| {
        percent_decode_str(segment).decode_utf8().map_err(|_| {
            let message = format!("{segment:?} in the path: expected percent-encoded UTF-8");
            Failure::new(Code::Invalid, message)
        })
    });
    segments.collect()
}

#[test]
fn only_a_whole_quoted_string_is_unquoted() {
    assert_eq!(unquote(r#""a \"b\" \\""#).unwrap(), r#"a "b" \"#);
    assert_eq!(unquote(r#""a;b";v=1"#).unwrap(), "a;b");
    for literal in ["a", r#""a"#, r#"a"b""#, r#""a"b"#, r#""a\""#, r#""a\n""#] {
        assert_eq!(unquote(literal), None, "{literal}");
    }
}
