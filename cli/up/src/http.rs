//! The HTTP server of the web UI: its connections, and which requests it accepts.
//!
//! Every request needs the token in its path. Any web page can make a browser send requests to this
//! machine, so a request must also name this server in its `Host` header and, if it has one, its
//! `Origin` header.

mod routes;
mod socket;

use crate::grid::Grid;
use crate::stream::Stream;
use http_body_util::{BodyExt, Either, Full, LengthLimitError, Limited, StreamBody};
use hyper::body::{Body, Bytes, Frame, Incoming};
use hyper::header::{
    CONNECTION, CONTENT_TYPE, HOST, HeaderName, HeaderValue, ORIGIN, SEC_WEBSOCKET_KEY,
};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper::{Method, StatusCode};
use smol::future::or;
use smol::io::{AsyncRead, AsyncWrite};
use smol::lock::Semaphore;
use smol::{Async, Timer};
use smol_hyper::rt::{FuturesIo, SmolTimer};
pub(crate) use socket::Socket;
use std::convert::Infallible;
use std::io::{self, Read};
use std::net::TcpListener;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of open connections. Further ones are closed.
const MAX_CONNECTIONS: usize = 64;
/// The maximum size of a request's head, and of its body, in bytes. The longest message of the chat
/// fits in the body.
const HEAD: usize = 16 << 10;
const BODY: usize = 80 << 10;
/// The timeout for the head of a request, for its body, and for a write that makes no progress.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a connection could not be accepted.
const PAUSE: Duration = Duration::from_millis(20);
const PLAIN: &str = "text/plain; charset=utf-8";
/// The headers of every response.
const HEADERS: [(&str, &str); 5] = [
    ("cache-control", "no-store"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
];

/// A response with a text, or with a stream.
pub(crate) type Response = hyper::Response<Either<Full<Bytes>, StreamBody<Frames>>>;
type Frames = smol::stream::Boxed<Result<Frame<Bytes>, Infallible>>;

/// The hosts and the secret token in the web UI's URL.
#[derive(Debug)]
pub(crate) struct Site {
    /// What the `Host` header may be.
    hosts: Vec<String>,
    token: String,
}

/// A request that passed all checks.
struct Request {
    method: Method,
    /// The part of the path after the token.
    path: String,
    body: Bytes,
    /// The encoding of the response if it is a stream.
    stream: Stream,
    upgrade: OnUpgrade,
}

impl Site {
    pub(crate) fn new(port: u16, token: String) -> Self {
        let names = ["127.0.0.1", "localhost"];
        let mut hosts = names.map(|host| format!("{host}:{port}")).to_vec();
        if port == 80 {
            // Browsers leave out the usual port.
            hosts.extend(names.map(str::to_owned));
        }
        Self { hosts, token }
    }

    /// Checks a request, and then reads its body.
    async fn admit(&self, mut request: hyper::Request<Incoming>) -> Result<Request, StatusCode> {
        let is_here = |host: &[u8]| self.hosts.iter().any(|own| own.as_bytes() == host);
        let headers = request.headers();
        let mut hosts = headers.get_all(HOST).iter();
        let (Some(host), None) = (hosts.next(), hosts.next()) else {
            return Err(StatusCode::BAD_REQUEST);
        };
        if !is_here(host.as_bytes()) {
            return Err(StatusCode::MISDIRECTED_REQUEST);
        }
        if let Some(origin) = headers.get(ORIGIN)
            && !origin
                .as_bytes()
                .strip_prefix(b"http://")
                .is_some_and(is_here)
        {
            return Err(StatusCode::FORBIDDEN);
        }
        let path = request.uri().path().strip_prefix('/');
        let path = path.and_then(|path| path.split_once('/'));
        let Some((_, path)) = path.filter(|(token, _)| is_same(token, &self.token)) else {
            return Err(StatusCode::NOT_FOUND);
        };
        let stream = match headers.get(SEC_WEBSOCKET_KEY) {
            Some(key) => Stream::WebSocket(String::from_utf8_lossy(key.as_bytes()).into()),
            None => Stream::Events,
        };
        Ok(Request {
            method: request.method().clone(),
            path: path.into(),
            stream,
            upgrade: hyper::upgrade::on(&mut request),
            body: read_body(request.into_body()).await?,
        })
    }
}

async fn read_body(body: Incoming) -> Result<Bytes, StatusCode> {
    if body.size_hint().lower() > BODY as u64 {
        return Err(StatusCode::PAYLOAD_TOO_LARGE);
    }
    let reading = async {
        match Limited::new(body, BODY).collect().await {
            Ok(body) => Ok(body.to_bytes()),
            Err(error) if error.is::<LengthLimitError>() => Err(StatusCode::PAYLOAD_TOO_LARGE),
            Err(_) => Err(StatusCode::BAD_REQUEST),
        }
    };
    let late = async {
        Timer::after(TIMEOUT).await;
        Err(StatusCode::REQUEST_TIMEOUT)
    };
    or(reading, late).await
}

/// Compares in constant time, so that the duration does not reveal a matching prefix.
fn is_same(given: &str, token: &str) -> bool {
    let pairs = given.bytes().zip(token.bytes());
    given.len() == token.len() && pairs.fold(0, |sum, (a, b)| sum | (a ^ b)) == 0
}

/// Serves requests for as long as the program runs.
pub(crate) async fn serve(grid: Rc<Grid>, site: Site, listener: Async<TcpListener>) {
    let site = Rc::new(site);
    let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let accepted = listener.accept().await;
        let (Ok((stream, _)), Some(slot)) = (accepted, slots.try_acquire_arc()) else {
            Timer::after(PAUSE).await;
            continue;
        };
        let task_grid = Rc::clone(&grid);
        let site = Rc::clone(&site);
        grid.spawn(async move {
            let stream = Arc::new(stream);
            let answer = async |request| routes::answer(&task_grid, &site, &stream, request).await;
            serve_connection(Socket::new(Arc::clone(&stream), slot), &site, &answer).await;
        });
    }
}

async fn serve_connection(
    socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    site: &Site,
    answer: &impl AsyncFn(Request) -> Response,
) {
    let service = service_fn(|request| async {
        Ok::<_, Infallible>(match site.admit(request).await {
            Ok(request) => answer(request).await,
            Err(status) => refusal(status),
        })
    });
    // An error affects only this connection.
    let _ = http1::Builder::new()
        .timer(SmolTimer::new())
        .header_read_timeout(TIMEOUT)
        .max_buf_size(HEAD)
        // Scripts end their input after a request, and still expect the response.
        .half_close(true)
        .title_case_headers(true)
        .serve_connection(FuturesIo::new(socket), service)
        .with_upgrades()
        .await;
}

/// Returns a response with a text. It closes its connection, so that no idle one holds a slot.
pub(crate) fn response<const N: usize>(
    status: StatusCode,
    headers: [(HeaderName, &str); N],
    body: String,
) -> Response {
    let mut response = Response::new(Either::Left(body.into()));
    *response.status_mut() = status;
    let shared = HEADERS.map(|(name, value)| (HeaderName::from_static(name), value));
    for (name, value) in shared
        .into_iter()
        .chain([(CONNECTION, "close")])
        .chain(headers)
    {
        let value = HeaderValue::from_str(value).expect("our headers are printable");
        response.headers_mut().insert(name, value);
    }
    response
}

fn refusal(status: StatusCode) -> Response {
    response(status, [(CONTENT_TYPE, PLAIN)], status.to_string())
}

/// Generates a secret of 128 bits for the web UI's URL or a script's nonce.
pub(crate) fn token() -> io::Result<String> {
    let mut bytes = [0; 16];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::net::Shutdown;
    use std::os::unix::net::UnixStream;

    const TOKEN: &str = "0123456789abcdef";

    /// Returns the response to all that a client sends before it stops sending. An accepted request
    /// is echoed.
    fn exchange(port: u16, sent: &str) -> String {
        let (mut client, server) = UnixStream::pair().unwrap();
        client.write_all(sent.as_bytes()).unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        let site = Site::new(port, TOKEN.into());
        let echo = async |request: Request| {
            let Request {
                method, path, body, ..
            } = request;
            response(StatusCode::OK, [], format!("{method} {path} {body:?}"))
        };
        smol::block_on(serve_connection(Async::new(server).unwrap(), &site, &echo));
        io::read_to_string(client).unwrap()
    }

    fn status(port: u16, line: &str, headers: &str) -> u16 {
        let response = exchange(port, &format!("{line} HTTP/1.1\r\n{headers}\r\n"));
        response.split(' ').nth(1).unwrap().parse().unwrap()
    }

    #[test]
    fn the_usual_port_may_be_left_out() {
        let own = format!("GET /{TOKEN}/");
        for host in ["127.0.0.1", "localhost", "localhost:80"] {
            let headers = format!("Host: {host}\r\nOrigin: http://{host}\r\n");
            assert_eq!(status(80, &own, &headers), 200, "{host}");
        }
        assert_eq!(status(80, &own, "Host: localhost:8000\r\n"), 421);
    }

    #[test]
    fn only_requests_of_this_page_are_accepted() {
        let own = format!("GET /{TOKEN}/");
        for headers in [
            "Host: 127.0.0.1:8000\r\n",
            "host: localhost:8000\r\nOrigin: http://localhost:8000\r\n",
        ] {
            assert_eq!(status(8000, &own, headers), 200, "{headers}");
        }
        for (line, headers, refusal) in [
            (&*own, "", 400),
            (&own, "Host: 127.0.0.1:8000\r\nHost: evil:8000\r\n", 400),
            (&own, "Host: evil:8000\r\n", 421),
            (&own, "Host: 127.0.0.1\r\n", 421),
            (&own, "Host: 127.0.0.1:8000\r\nOrigin: http://evil\r\n", 403),
            (&own, "Host: 127.0.0.1:8000\r\nOrigin: null\r\n", 403),
            (
                &own,
                "Host: 127.0.0.1:8000\r\nOrigin: https://127.0.0.1:8000\r\n",
                403,
            ),
            ("GET /", "Host: 127.0.0.1:8000\r\n", 404),
            ("GET /0123456789abcdee/", "Host: 127.0.0.1:8000\r\n", 404),
            ("GET /0123456789abcde/", "Host: 127.0.0.1:8000\r\n", 404),
            (&own, "Host: 127.0.0.1:8000\r\nContent-Length: -1\r\n", 400),
            (
                &own,
                "Host: 127.0.0.1:8000\r\nContent-Length: 99999999\r\n",
                413,
            ),
        ] {
            assert_eq!(status(8000, line, headers), refusal, "{line} {headers}");
        }
    }

    #[test]
    fn a_request_is_complete_only_with_its_last_byte() {
        let all = format!(
            "POST /{TOKEN}/do HTTP/1.1\r\nHost: localhost:8000\r\nContent-Length: 6\r\n\r\nkill 1"
        );
        for end in 0..all.len() {
            assert!(!exchange(8000, &all[..end]).contains("POST do"), "{end}");
        }
        assert!(exchange(8000, &all).ends_with("\r\n\r\nPOST do b\"kill 1\""));
    }
}
