//! The requests of one connection, and when to stop serving them.
//!
//! A call must not lose its connection without a response: a browser would silently send it again,
//! and it would take effect twice.

use crate::http::events::COMMENT;
use crate::http::metrics::Counted;
use crate::http::probe::{Probe, Probed};
use crate::http::response::{Body, Failure, Response};
use crate::http::routes::{Site, decode};
use crate::http::stream::Socket;
use bytes::Bytes;
use chatroom_client::entities::Code;
use chatroom_tls::Role;
use futures_lite::future::or;
use futures_lite::{StreamExt, stream};
use hyper::body::Incoming;
use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::cell::Cell;
use std::convert::Infallible;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;

/// The size in bytes at which an unfinished request head is refused, and at which a connection with
/// unsent output stops fetching events.
const MAX_BUFFER: usize = 32 << 10;
/// How long a stopping gateway waits for the results of open calls, after its grace period.
const DRAIN: Duration = Duration::from_secs(4);
/// How long a client gets to take the response to a call that was given up.
const LAST_RESPONSE: Duration = Duration::from_secs(1);

pub(crate) struct Client {
    site: Rc<Site>,
    peer: SocketAddr,
    /// Makes an event stream send a comment at once.
    comment: Notify,
    probe: Probe,
    /// Notified when the gateway needs the memory of the client's unread output.
    pub(crate) evicted: Arc<Notify>,
    has_open_call: Cell<bool>,
    /// Why the open call gets no result.
    given_up: Cell<Option<&'static str>>,
}

impl Client {
    pub(crate) fn new(site: Rc<Site>, peer: SocketAddr) -> Rc<Self> {
        Rc::new(Self {
            site,
            peer,
            comment: Notify::new(),
            probe: Probe::default(),
            evicted: Arc::default(),
            has_open_call: Cell::new(false),
            given_up: Cell::new(None),
        })
    }

    /// Sends harmless output to a client whose input has ended, to which a closed socket reacts.
    pub(crate) async fn probe(&self) {
        self.comment.notify_one();
        self.probe.has_input_ended.set(true);
        // The connection belongs to the same task, and must be polled again.
        tokio::task::yield_now().await;
    }

    /// Serves requests until the connection ends, the gateway stops, or `distrusted` completes.
    pub(crate) async fn serve(
        self: &Rc<Self>,
        stream: Box<dyn Socket + '_>,
        role: Result<Role, Failure>,
        distrusted: impl Future<Output = ()>,
    ) {
        let service = service_fn(|request| self.respond(request, &role));
        let mut connection = pin!(
            http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(self.site.timeout)
                .max_buf_size(MAX_BUFFER)
                .keep_alive(role.is_ok())
                .half_close(true)
                .serve_connection(TokioIo::new(Probed::new(stream, &self.probe)), service)
        );
        let distrusted = async {
            distrusted.await;
            Some("the client's certificate is no longer trusted")
        };
        let served = async {
            let stopped = async {
                self.site.grace_ended().await;
                None
            };
            let ended = or(async { Some(connection.as_mut().await) }, stopped).await;
            if ended.is_some() {
                return None;
            }
            connection.as_mut().graceful_shutdown();
            let drained = timeout(DRAIN, connection.as_mut()).await;
            drained.is_err().then_some("the gateway is stopping")
        };
        if let Some(reason) = or(distrusted, served).await
            && self.has_open_call.get()
        {
            self.given_up.set(Some(reason));
            connection.as_mut().graceful_shutdown();
            let _ = timeout(LAST_RESPONSE, connection).await;
        }
    }

    async fn respond(
        self: &Rc<Self>,
        request: Request<Incoming>,
        role: &Result<Role, Failure>,
    ) -> Result<Response, Infallible> {
        let site = &self.site;
        let (head, body) = request.into_parts();
        let decoded = decode(head.uri.path());
        let segments: Vec<&str> = decoded.iter().flatten().map(|segment| &**segment).collect();
        let observation = site.observe(&head.method, &segments, self.peer);
        self.probe.awaits_read.set(site.is_read(&head, &segments));
        self.has_open_call.set(head.method == Method::POST);
        let response = match role {
            Ok(role) => {
                let segments = decoded.as_ref().map(|_| &*segments);
                let response = pin!(site.respond(&head, segments, body, *role, &self.evicted));
                or(response, poll_fn(|_| self.poll_given_up().map(Err))).await
            }
            Err(refusal) => Err(refusal.clone()),
        };
        self.has_open_call.set(false);
        self.probe.awaits_read.set(false);
        let mut response = response.unwrap_or_else(Failure::into_response);
        let origin = site.origins.of(&head.headers).cloned();
        site.origins.share(origin, &mut response);
        observation.end(response.status());
        if site.is_stopping() {
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(CONNECTION, close);
        }
        Ok(response.map(|body| self.track(body)))
    }

    /// This needs no waker, since [`serve`](Self::serve) polls the connection after it gives up.
    fn poll_given_up(&self) -> Poll<Failure> {
        let Some(reason) = self.given_up.get() else {
            return Poll::Pending;
        };
        let message = format!("{reason}, and the call has no result yet");
        Poll::Ready(Failure::new(Code::Uncertain, message))
    }

    /// Counts a body as this client's unread output, and lets an event stream carry probes.
    fn track(self: &Rc<Self>, body: Body) -> Body {
        match body {
            Body::Whole(bytes) => Body::Whole(bytes.map(|bytes| self.hold(bytes))),
            Body::File(bytes) => Body::File(bytes),
            Body::Stream(chunks) => {
                let counted = Counted::new(&self.site.metrics().streams);
                let start = (chunks, Rc::clone(self), counted);
                let tracked = stream::unfold(start, |(mut chunks, client, counted)| async {
                    let probe = async {
                        client.comment.notified().await;
                        Some(Bytes::from_static(COMMENT))
                    };
                    let chunk = or(chunks.next(), probe).await?;
                    Some((client.hold(chunk), (chunks, client, counted)))
                });
                Body::Stream(tracked.boxed_local())
            }
        }
    }

    fn hold(&self, bytes: Bytes) -> Bytes {
        self.site.unsent.hold(bytes, &self.evicted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::upstream::Upstream;
    use crate::http::{Application, Options, block_on};
    use chatroom_client::Config;
    use clap::{Args, Command, FromArgMatches};
    use futures_lite::future::{pending, poll_once};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::sync::watch;

    #[test]
    fn a_request_that_crosses_the_stop_gets_the_last_response() {
        let matches =
            Options::augment_args(Command::new("run")).get_matches_from(["run", "--http=80"]);
        let options = Options::from_arg_matches(&matches).unwrap();
        let mut response = String::new();
        block_on(async {
            // Nothing dials this address.
            let address = SocketAddr::from(([127, 0, 0, 1], 1));
            let upstream = Upstream::new(Config::new([address]).unwrap());
            let (running, stopped) = watch::channel(());
            let site = Site::new(
                &options,
                upstream,
                None,
                Application::new(|_, _| ()),
                stopped,
            )?;
            let client = Client::new(Rc::new(site), address);
            let (near, mut far) = tokio::io::duplex(1 << 16);
            let mut serving = pin!(client.serve(Box::new(near), Ok(Role::Speak), pending()));
            drop(running);
            assert!(poll_once(serving.as_mut()).await.is_none());
            far.write_all(b"GET /healthz HTTP/1.1\r\n\r\n").await?;
            serving.await;
            far.read_to_string(&mut response).await.map(drop)
        })
        .unwrap();
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
        assert!(response.contains("connection: close"), "{response}");
    }
}
