//! The HTTP server of the web UI: it serves the HTML and the stream of frames, and accepts actions
//! and queries.
//!
//! Every request needs the token in its path. Any web page can make a browser send requests to this
//! machine, so a request must also name this server in its `Host` header and, if it has one, its
//! `Origin` header.

use crate::action::Action;
use crate::grid::Grid;
use crate::page::{self, FrameReader};
use crate::stream::Stream;
use smol::future::or;
use smol::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use smol::{Async, Timer};
use std::cell::Cell;
use std::io::{self, Read};
use std::net::{TcpListener, TcpStream};
use std::rc::Rc;
use std::time::Duration;

/// The maximum number of open connections. Further ones are closed.
const MAX_CONNECTIONS: usize = 64;
/// The maximum size of a request's head, and of its body, in bytes. The longest message of the chat
/// fits in the body.
const HEAD: usize = 16 << 10;
const BODY: usize = 80 << 10;
/// The maximum number of headers in a request.
const HEADERS: usize = 64;
/// The timeout for each read of a request, and for sending a response.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The commands with which the web UI's chat subscribes. The reply to `alive` separates replayed
/// events from new ones. If a server rejects the first line, the browser ignores that error.
const CLIENT: &[u8] = b"watch 10000\nwatch\nalive\n";
const PAUSE: Duration = Duration::from_millis(20);
/// How often the chat's server is probed. After `SILENCE_TIMEOUT` without a line, the browser
/// connects to another server.
const POLL_INTERVAL: Duration = Duration::from_millis(700);
const SILENCE_TIMEOUT: Duration = Duration::from_millis(1600);

/// The hosts and the secret token in the web UI's URL.
#[derive(Debug)]
pub(crate) struct Site {
    /// What the `Host` header may be.
    hosts: Vec<String>,
    token: String,
}

/// A request that passed all checks.
#[derive(Debug, PartialEq, Eq)]
struct Request {
    method: String,
    /// The part of the path after the token.
    path: String,
    body: Vec<u8>,
    /// The encoding of the response if it is a stream.
    stream: Stream,
}

/// The HTTP status of a rejected request.
type Refusal = &'static str;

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

    /// Parses the head of a request, and returns the lengths of the head and the body with it.
    /// Returns `None` if the head is incomplete.
    fn read(&self, head: &[u8]) -> Result<Option<(Request, usize, usize)>, Refusal> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS];
        let mut parsed = httparse::Request::new(&mut headers);
        let length = match parsed.parse(head) {
            Ok(httparse::Status::Complete(length)) => length,
            Ok(httparse::Status::Partial) => return Ok(None),
            Err(_) => return Err("400 Bad Request"),
        };
        let header = |name: &str| {
            let mut found = parsed
                .headers
                .iter()
                .filter(|header| header.name.eq_ignore_ascii_case(name));
            (
                found.next().map(|header| header.value),
                found.next().is_some(),
            )
        };
        let is_here = |host: &[u8]| self.hosts.iter().any(|own| own.as_bytes() == host);
        let (Some(host), false) = header("host") else {
            return Err("400 Bad Request");
        };
        if !is_here(host) {
            return Err("421 Misdirected Request");
        }
        if let (Some(origin), _) = header("origin")
            && !origin.strip_prefix(b"http://").is_some_and(is_here)
        {
            return Err("403 Forbidden");
        }
        let path = parsed.path.unwrap_or_default();
        let path = path.strip_prefix('/').and_then(|path| path.split_once('/'));
        let Some((_, path)) = path.filter(|(token, _)| is_same(token, &self.token)) else {
            return Err("404 Not Found");
        };
        let body = match header("content-length") {
            (None, _) => 0,
            (Some(length), _) => {
                let length = std::str::from_utf8(length)
                    .ok()
                    .and_then(|length| length.parse().ok());
                length.ok_or("400 Bad Request")?
            }
        };
        if body > BODY {
            return Err("413 Content Too Large");
        }
        let stream = match header("sec-websocket-key") {
            (Some(key), _) => Stream::WebSocket(String::from_utf8_lossy(key).into()),
            (None, _) => Stream::Events,
        };
        let method = parsed.method.unwrap_or_default().into();
        let request = Request {
            method,
            path: path.into(),
            body: Vec::new(),
            stream,
        };
        Ok(Some((request, length, body)))
    }
}

/// Compares in constant time, so that the duration does not reveal a matching prefix.
fn is_same(given: &str, token: &str) -> bool {
    let pairs = given.bytes().zip(token.bytes());
    given.len() == token.len() && pairs.fold(0, |sum, (a, b)| sum | (a ^ b)) == 0
}

/// Serves requests for as long as the program runs.
pub(crate) async fn serve(grid: Rc<Grid>, site: Site, listener: Async<TcpListener>) {
    let (site, open) = (Rc::new(site), Rc::new(Cell::new(0)));
    loop {
        let socket = match listener.accept().await {
            Ok((socket, _)) if open.get() < MAX_CONNECTIONS => socket,
            _ => {
                Timer::after(PAUSE).await;
                continue;
            }
        };
        let (task_grid, site, open) = (Rc::clone(&grid), Rc::clone(&site), Rc::clone(&open));
        grid.spawn(async move {
            open.set(open.get() + 1);
            // An error affects only this request.
            let _ = handle_request(&task_grid, &site, &socket).await;
            open.set(open.get() - 1);
        });
    }
}

async fn late() -> io::Result<usize> {
    Timer::after(TIMEOUT).await;
    Err(io::ErrorKind::TimedOut.into())
}

async fn send(mut socket: &Async<TcpStream>, bytes: &[u8]) -> io::Result<()> {
    let sending = async {
        socket.write_all(bytes).await?;
        Ok(bytes.len())
    };
    or(sending, late()).await.map(drop)
}

async fn receive(
    mut socket: &Async<TcpStream>,
    site: &Site,
) -> io::Result<Result<Request, Refusal>> {
    let (mut got, mut chunk) = (Vec::new(), [0; 4096]);
    loop {
        match site.read(&got) {
            Err(refusal) => return Ok(Err(refusal)),
            Ok(Some((mut request, head, body))) if got.len() >= head + body => {
                request.body = got[head..head + body].to_vec();
                return Ok(Ok(request));
            }
            Ok(None) if got.len() >= HEAD => return Ok(Err("431 Request Header Fields Too Large")),
            Ok(_) => {}
        }
        match or(socket.read(&mut chunk), late()).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => got.extend_from_slice(&chunk[..count]),
        }
    }
}

/// Returns the head of a response, with the headers that all responses share.
fn head(status: &str, more: &str) -> String {
    format!(
        "HTTP/1.1 {status}\r\nCache-Control: no-store\r\nReferrer-Policy: no-referrer\r\n\
         X-Content-Type-Options: nosniff\r\nCross-Origin-Resource-Policy: same-origin\r\n\
         Cross-Origin-Opener-Policy: same-origin\r\n{more}\r\n"
    )
}

async fn text(socket: &Async<TcpStream>, status: &str, more: &str, body: &str) -> io::Result<()> {
    let more = format!(
        "{more}Connection: close\r\nContent-Length: {}\r\n",
        body.len()
    );
    send(socket, (head(status, &more) + body).as_bytes()).await
}

const JSON: &str = "Content-Type: application/json\r\n";
const PLAIN: &str = "Content-Type: text/plain; charset=utf-8\r\n";

async fn handle_request(grid: &Rc<Grid>, site: &Site, socket: &Async<TcpStream>) -> io::Result<()> {
    let request = match receive(socket, site).await? {
        Ok(request) => request,
        Err(refusal) => return text(socket, refusal, PLAIN, refusal).await,
    };
    let client = request
        .path
        .strip_prefix("client/")
        .and_then(|id| id.parse().ok());
    if let Some(id) = client.filter(|id| request.method == "GET" && *id < grid.n()) {
        let relay = relay_client(grid, id, &request.stream, socket);
        return or(relay, page_closed(socket)).await;
    }
    if let ("POST", Some(name)) = (&*request.method, request.path.strip_prefix("query/")) {
        return match grid.query(name, &request.body).await {
            Ok(answer) => text(socket, "200 OK", JSON, &answer.to_string()).await,
            Err(error) => text(socket, "409 Conflict", PLAIN, &error).await,
        };
    }
    match (&*request.method, &*request.path) {
        ("HEAD", "") => {
            let more = "Content-Type: text/html; charset=utf-8\r\nConnection: close\r\n";
            send(socket, head("200 OK", more).as_bytes()).await
        }
        ("GET", "") => {
            let nonce = token()?;
            // Not every browser includes WebSockets in 'self'.
            let sockets: String = site
                .hosts
                .iter()
                .map(|host| format!(" ws://{host}"))
                .collect();
            let policy = format!(
                "Content-Type: text/html; charset=utf-8\r\nContent-Security-Policy: default-src 'none'; \
                 script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}'; connect-src 'self'{sockets}; base-uri 'none'; \
                 form-action 'none'; frame-ancestors 'none'\r\n"
            );
            text(socket, "200 OK", &policy, &page::html(&nonce)).await
        }
        // A recording has no new frames, so no failed write would reveal that the page was closed.
        ("GET", "frames") => or(frames(grid, &request.stream, socket), page_closed(socket)).await,
        ("GET", "plan") => {
            let more = format!("{PLAIN}Content-Disposition: attachment; filename=\"up.plan\"\r\n");
            text(socket, "200 OK", &more, &grid.plan().await).await
        }
        ("POST", "do") => {
            let line = String::from_utf8(request.body)
                .map_err(|_| "the request body is not UTF-8".to_owned());
            let done = line.and_then(|line| grid.perform(&Action::parse(&line, grid.n())?));
            match done {
                Ok(()) => text(socket, "200 OK", PLAIN, "").await,
                Err(error) => text(socket, "409 Conflict", PLAIN, &error).await,
            }
        }
        (_, "" | "frames" | "plan" | "do") => {
            text(
                socket,
                "405 Method Not Allowed",
                PLAIN,
                "the method is not allowed",
            )
            .await
        }
        _ => text(socket, "404 Not Found", PLAIN, "not found").await,
    }
}

/// Sends the browser a description of the grid (`about`), then the kept frames (JSON updates of the
/// grid's state), then new ones.
async fn frames(grid: &Rc<Grid>, stream: &Stream, socket: &Async<TcpStream>) -> io::Result<()> {
    let new_frames = grid.history.borrow_mut().subscribe();
    let (mut reading, about) = FrameReader::new(grid);
    let (status, more) = stream.response();
    let mut begin = head(status, &more).into_bytes();
    if *stream == Stream::Events {
        begin.extend(b"event: about\n");
    }
    stream.push(&about, &mut begin);
    send(socket, &begin).await?;
    let mut is_live = false;
    loop {
        let mut events = Vec::new();
        while events.len() < HEAD
            && let Some(frame) = reading.next(grid, is_live)
        {
            stream.push(&frame, &mut events);
        }
        if events.is_empty() {
            is_live = true;
            // The history may be dropped before the page disconnects.
            if new_frames.recv().await.is_err() {
                return Ok(());
            }
            continue;
        }
        send(socket, &events).await?;
    }
}

/// Returns when the browser closes the connection or sends anything, which can only be a close
/// frame.
async fn page_closed(mut socket: &Async<TcpStream>) -> io::Result<()> {
    socket.read(&mut [0; 64]).await.map(drop)
}

/// Connects to a server as a client, and forwards each line from it to the browser.
async fn relay_client(
    grid: &Grid,
    id: usize,
    stream: &Stream,
    socket: &Async<TcpStream>,
) -> io::Result<()> {
    let (reads, mut writes) = grid.connect(id).await?;
    writes.write_all(CLIENT).await?;
    writes.flush().await?;
    let (status, more) = stream.response();
    send(socket, head(status, &more).as_bytes()).await?;
    let mut lines = BufReader::with_capacity(HEAD, reads);
    let asking = async {
        loop {
            Timer::after(POLL_INTERVAL).await;
            writes.write_all(b"alive\n").await?;
            writes.flush().await?;
        }
    };
    let reading = async {
        let (mut events, mut line) = (Vec::new(), Vec::new());
        loop {
            line.clear();
            let silent = async {
                Timer::after(SILENCE_TIMEOUT).await;
                Ok(0)
            };
            if or(lines.read_until(b'\n', &mut line), silent).await? == 0 {
                return Ok(());
            }
            line.pop_if(|last| *last == b'\n');
            stream.push(&String::from_utf8_lossy(&line), &mut events);
            // Send all lines that have arrived together.
            if !lines.buffer().contains(&b'\n') || events.len() > HEAD {
                send(socket, &events).await?;
                events.clear();
            }
        }
    };
    or(reading, asking).await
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

    const TOKEN: &str = "0123456789abcdef";

    fn read(head: &str) -> Result<Option<(Request, usize, usize)>, Refusal> {
        Site::new(8000, TOKEN.into()).read(head.as_bytes())
    }

    fn request(line: &str, headers: &str) -> Result<(), Refusal> {
        read(&format!("{line} HTTP/1.1\r\n{headers}\r\n")).map(|whole| assert!(whole.is_some()))
    }

    #[test]
    fn the_usual_port_may_be_left_out() {
        let site = Site::new(80, TOKEN.into());
        for host in ["127.0.0.1", "localhost", "localhost:80"] {
            let head =
                format!("GET /{TOKEN}/ HTTP/1.1\r\nHost: {host}\r\nOrigin: http://{host}\r\n\r\n");
            assert!(matches!(site.read(head.as_bytes()), Ok(Some(_))), "{host}");
        }
        let other = format!("GET /{TOKEN}/ HTTP/1.1\r\nHost: localhost:8000\r\n\r\n");
        assert_eq!(site.read(other.as_bytes()), Err("421 Misdirected Request"));
    }

    #[test]
    fn only_requests_of_this_page_are_accepted() {
        let own = format!("GET /{TOKEN}/");
        for headers in [
            "Host: 127.0.0.1:8000\r\n",
            "host: localhost:8000\r\nOrigin: http://localhost:8000\r\n",
        ] {
            assert_eq!(request(&own, headers), Ok(()), "{headers}");
        }
        for (line, headers, refusal) in [
            (&*own, "", "400 Bad Request"),
            (
                &own,
                "Host: 127.0.0.1:8000\r\nHost: evil:8000\r\n",
                "400 Bad Request",
            ),
            (&own, "Host: evil:8000\r\n", "421 Misdirected Request"),
            (&own, "Host: 127.0.0.1\r\n", "421 Misdirected Request"),
            (
                &own,
                "Host: 127.0.0.1:8000\r\nOrigin: http://evil\r\n",
                "403 Forbidden",
            ),
            (
                &own,
                "Host: 127.0.0.1:8000\r\nOrigin: null\r\n",
                "403 Forbidden",
            ),
            (
                &own,
                "Host: 127.0.0.1:8000\r\nOrigin: https://127.0.0.1:8000\r\n",
                "403 Forbidden",
            ),
            ("GET /", "Host: 127.0.0.1:8000\r\n", "404 Not Found"),
            (
                "GET /0123456789abcdee/",
                "Host: 127.0.0.1:8000\r\n",
                "404 Not Found",
            ),
            (
                "GET /0123456789abcde/",
                "Host: 127.0.0.1:8000\r\n",
                "404 Not Found",
            ),
            (
                &own,
                "Host: 127.0.0.1:8000\r\nContent-Length: -1\r\n",
                "400 Bad Request",
            ),
            (
                &own,
                "Host: 127.0.0.1:8000\r\nContent-Length: 99999999\r\n",
                "413 Content Too Large",
            ),
        ] {
            assert_eq!(request(line, headers), Err(refusal), "{line} {headers}");
        }
    }

    #[test]
    fn a_request_is_complete_only_with_its_last_line() {
        let all = format!(
            "POST /{TOKEN}/do HTTP/1.1\r\nHost: localhost:8000\r\nContent-Length: 6\r\n\r\n"
        );
        for end in 0..all.len() {
            assert_eq!(read(&all[..end]), Ok(None));
        }
        let (request, head, body) = read(&all).unwrap().unwrap();
        assert_eq!(
            (&*request.method, &*request.path, head, body),
            ("POST", "do", all.len(), 6)
        );
    }
}
