//! A minimal HTTP server for metrics and health checks. It runs on one thread with non-blocking
//! sockets, and limits the number of connections and the size and duration of a request.

use super::exposition::Format;
use prometheus_client::registry::Registry;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

/// The maximum number of connections. A further one replaces the oldest.
const MAX_CONNECTIONS: usize = 64;
/// The time limit for a request, from accept to the last byte of the response.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The size limit for a request with its headers, in bytes.
const MAX_REQUEST: usize = 8 << 10;
/// The pause after a failed accept, most likely for lack of a descriptor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Returns whether a health check passes, and the body of its response.
type HealthCheck = Box<dyn Fn() -> (bool, String) + Send>;

/// The data for the responses.
pub(super) struct Endpoints {
    pub(super) registry: Registry,
    pub(super) liveness: HealthCheck,
    pub(super) readiness: HealthCheck,
}

/// A client, which sends one request.
struct Connection {
    socket: TcpStream,
    /// The deadline at which the connection is closed, even if the response is incomplete.
    deadline: Instant,
    /// The request, as far as it has arrived.
    head: Vec<u8>,
    /// The rest of the response. Empty until the request is complete.
    response: Vec<u8>,
}

/// Serves `/metrics`, `/healthz` and `/readyz` on `listener` until the process ends.
///
/// # Errors
/// The thread cannot be started.
pub(super) fn serve(listener: TcpListener, endpoints: Endpoints) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let thread = thread::Builder::new().name("metrics".into());
    thread.spawn(move || {
        let mut connections = Vec::new();
        loop {
            wait(&listener, &connections);
            let now = Instant::now();
            // An error affects only this client.
            connections.retain_mut(|connection: &mut Connection| {
                now < connection.deadline && connection.advance(&endpoints).unwrap_or(false)
            });
            for mut new in (0..MAX_CONNECTIONS).map_while(|_| accept(&listener)) {
                // The request has usually arrived by the time that the connection is accepted.
                if new.advance(&endpoints).unwrap_or(false) {
                    if connections.len() >= MAX_CONNECTIONS {
                        connections.remove(0);
                    }
                    connections.push(new);
                }
            }
        }
    })?;
    Ok(())
}

/// Waits until a socket is ready or a connection has no time left.
fn wait(listener: &TcpListener, connections: &[Connection]) {
    let waits = connections.iter().map(|connection| {
        let writes = !connection.response.is_empty();
        let flag = if writes {
            PollFlags::OUT
        } else {
            PollFlags::IN
        };
        PollFd::new(&connection.socket, flag)
    });
    let listens = PollFd::new(listener, PollFlags::IN);
    let mut sockets: Vec<_> = waits.chain([listens]).collect();
    // Connections are in the order of their acceptance, so the first has the earliest deadline.
    let left = connections.first().map(|oldest| {
        let left = oldest.deadline.saturating_duration_since(Instant::now());
        Timespec {
            tv_sec: left.as_secs() as i64,
            tv_nsec: left.subsec_nanos().into(),
        }
    });
    // An interrupted poll is harmless: the sockets are non-blocking, and the loop polls again.
    let _ = poll(&mut sockets, left.as_ref());
}

/// Accepts a connection, if one is waiting.
fn accept(listener: &TcpListener) -> Option<Connection> {
    match listener.accept() {
        Ok((socket, _)) => {
            socket.set_nonblocking(true).ok()?;
            Some(Connection {
                socket,
                deadline: Instant::now() + TIMEOUT,
                head: Vec::new(),
                response: Vec::new(),
            })
        }
        Err(error) if error.kind() == ErrorKind::WouldBlock => None,
        Err(_) => {
            thread::sleep(ACCEPT_PAUSE);
            None
        }
    }
}

impl Connection {
    /// Reads and writes as much as is possible without blocking. Returns whether the connection
    /// must stay open.
    fn advance(&mut self, endpoints: &Endpoints) -> io::Result<bool> {
        match self.exchange(endpoints) {
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                Ok(true)
            }
            result => result.map(|()| false),
        }
    }

    fn exchange(&mut self, endpoints: &Endpoints) -> io::Result<()> {
        let mut chunk = [0; 1024];
        while self.response.is_empty() {
            match self.socket.read(&mut chunk)? {
                0 => return Ok(()),
                count => self.head.extend_from_slice(&chunk[..count]),
            }
            if is_complete(&self.head) {
                self.response = response(&self.head, endpoints);
            } else if self.head.len() >= MAX_REQUEST {
                let too_long = error("431 Request Header Fields Too Large");
                self.response = format_response(too_long, true);
            }
        }
        while !self.response.is_empty() {
            let written = self.socket.write(&self.response)?;
            self.response.drain(..written);
        }
        self.socket.shutdown(Shutdown::Write)
    }
}

/// Returns whether a request has its last line, which is empty. A lone newline ends a line too.
fn is_complete(head: &[u8]) -> bool {
    head.windows(2).any(|end| end == b"\n\n") || head.windows(3).any(|end| end == b"\n\r\n")
}

/// The status, content type and body of a response.
type Response = (&'static str, &'static str, String);

fn error(status: &'static str) -> Response {
    (status, "text/plain", String::new())
}

/// Formats a response. The answer to `HEAD` has the same headers, but no body.
fn format_response((status, content, body): Response, has_body: bool) -> Vec<u8> {
    let length = body.len();
    let body = if has_body { &*body } else { "" };
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: {content}\r\nVary: Accept\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    )
    .into_bytes()
}

fn response(head: &[u8], endpoints: &Endpoints) -> Vec<u8> {
    let head = String::from_utf8_lossy(head);
    let mut lines = head.lines();
    let mut words = lines.next().unwrap_or_default().split(' ');
    let method = words.next();
    let target = words.next().unwrap_or_default();
    let response = match method {
        Some("GET" | "HEAD") => respond(path(target), lines, endpoints),
        Some("OPTIONS") => error("200 OK\r\nAllow: GET, HEAD, OPTIONS"),
        Some(_) | None => error("405 Method Not Allowed\r\nAllow: GET, HEAD, OPTIONS"),
    };
    format_response(response, method != Some("HEAD"))
}

/// Returns the path in a request's target, which may be a whole URL and have a query.
fn path(target: &str) -> &str {
    let target = target.split('?').next().unwrap_or_default();
    match target.split_once("://") {
        Some((_, rest)) => rest.find('/').map_or("/", |at| &rest[at..]),
        None => target,
    }
}

fn respond<'a>(
    path: &str,
    headers: impl Iterator<Item = &'a str>,
    endpoints: &Endpoints,
) -> Response {
    match path {
        "/metrics" => {}
        "/healthz" | "/readyz" => {
            let (passes, state) = if path == "/healthz" {
                (endpoints.liveness)()
            } else {
                (endpoints.readiness)()
            };
            let status = if passes {
                "200 OK"
            } else {
                "503 Service Unavailable"
            };
            return (status, "text/plain", state + "\n");
        }
        _ => return error("404 Not Found"),
    }
    let headers = headers.filter_map(|line| line.split_once(':'));
    let accepts = headers.filter(|(name, _)| name.eq_ignore_ascii_case("accept"));
    let format = Format::from_accept(accepts.map(|(_, value)| value));
    match format.encode(&endpoints.registry) {
        Ok(body) => ("200 OK", format.content_type(), body),
        Err(fmt::Error) => error("500 Internal Server Error"),
    }
}
