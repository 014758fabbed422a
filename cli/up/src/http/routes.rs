//! What the web UI's server answers: the HTML, streams of frames and chat events, actions and
//! queries.

use super::{PLAIN, Request, Response, Site, refusal, response, token};
use crate::action::Action;
use crate::grid::Grid;
use crate::page::{self, FrameReader};
use crate::stream::Stream;
use hyper::StatusCode;
use hyper::header::{CONTENT_DISPOSITION, CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use smol::channel::{self, Sender};
use smol::future::{or, pending};
use smol::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use smol::{Async, Timer};
use std::io;
use std::net::TcpStream;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The size in bytes up to which messages of a stream share a write.
const BATCH: usize = 16 << 10;
/// The commands with which the web UI's chat subscribes. The reply to `alive` separates replayed
/// events from new ones. If a server rejects the first line, the browser ignores that error.
const CLIENT: &[u8] = b"watch 10000\nwatch\nalive\n";
/// How often the chat's server is probed. After `SILENCE_TIMEOUT` without a line, the browser
/// connects to another server.
const POLL_INTERVAL: Duration = Duration::from_millis(700);
const SILENCE_TIMEOUT: Duration = Duration::from_millis(1600);

pub(super) async fn answer(
    grid: &Rc<Grid>,
    site: &Site,
    socket: &Arc<Async<TcpStream>>,
    request: Request,
) -> Response {
    let outcome = |kind: &str, result| match result {
        Ok(body) => response(StatusCode::OK, [(CONTENT_TYPE, kind)], body),
        Err(error) => response(StatusCode::CONFLICT, [(CONTENT_TYPE, PLAIN)], error),
    };
    let client = request.path.strip_prefix("client/");
    let client = client.and_then(|id| id.parse().ok());
    if let Some(id) = client.filter(|id| request.method == "GET" && *id < grid.n()) {
        let Ok((reads, writes)) = grid.connect(id).await else {
            return refusal(StatusCode::BAD_GATEWAY);
        };
        return begin_stream(grid, socket, request, async |stream, page| {
            let _ = relay_client(reads, writes, stream, page).await;
        });
    }
    if let ("POST", Some(name)) = (request.method.as_str(), request.path.strip_prefix("query/")) {
        let answer = grid.query(name, &request.body).await;
        return outcome("application/json", answer.map(|json| json.to_string()));
    }
    match (request.method.as_str(), &*request.path) {
        ("GET" | "HEAD", "") => html(site),
        ("GET", "frames") => {
            let source = Rc::clone(grid);
            begin_stream(grid, socket, request, async move |stream, page| {
                frames(&source, stream, page).await;
            })
        }
        ("GET", "plan") => {
            let headers = [
                (CONTENT_TYPE, PLAIN),
                (CONTENT_DISPOSITION, "attachment; filename=\"up.plan\""),
            ];
            response(StatusCode::OK, headers, grid.plan().await)
        }
        ("POST", "do") => {
            let line = str::from_utf8(&request.body)
                .map_err(|_| "the request body is not UTF-8".to_owned());
            let done = line.and_then(|line| grid.perform(&Action::parse(line, grid.n())?));
            outcome(PLAIN, done.map(|()| String::new()))
        }
        (_, "" | "frames" | "plan" | "do") => refusal(StatusCode::METHOD_NOT_ALLOWED),
        _ => refusal(StatusCode::NOT_FOUND),
    }
}

fn html(site: &Site) -> Response {
    let Ok(nonce) = token() else {
        return refusal(StatusCode::INTERNAL_SERVER_ERROR);
    };
    // Not every browser includes WebSockets in 'self'.
    let sockets: String = site
        .hosts
        .iter()
        .map(|host| format!(" ws://{host}"))
        .collect();
    let policy = format!(
        "default-src 'none'; script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}'; \
         connect-src 'self'{sockets}; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    );
    let headers = [
        (CONTENT_TYPE, "text/html; charset=utf-8"),
        (CONTENT_SECURITY_POLICY, &policy),
    ];
    response(StatusCode::OK, headers, page::html(&nonce))
}

/// Responds with the batches that `produce` sends, and cancels it when the browser leaves. It waits
/// while one batch is unsent.
fn begin_stream(
    grid: &Grid,
    socket: &Arc<Async<TcpStream>>,
    request: Request,
    produce: impl AsyncFnOnce(&Stream, &Sender<Vec<u8>>) + 'static,
) -> Response {
    let (page, batches) = channel::bounded(1);
    let response = request.stream.respond(grid, request.upgrade, batches);
    let socket = Arc::clone(socket);
    grid.spawn(async move {
        // A recording has no new frames, so no failed write would reveal that the page was closed.
        let left = async {
            match request.stream {
                Stream::Events => _ = (&*socket).read(&mut [0; 64]).await,
                // A WebSocket reads its own input, and closes `page` when that ends.
                Stream::WebSocket(_) => pending().await,
            }
        };
        or(produce(&request.stream, &page), or(left, page.closed())).await;
    });
    response
}

/// Sends the browser a description of the grid (`about`), then the kept frames (JSON updates of the
/// grid's state), then new ones.
async fn frames(grid: &Rc<Grid>, stream: &Stream, page: &Sender<Vec<u8>>) -> Option<()> {
    let new_frames = grid.history.borrow_mut().subscribe();
    let (mut reading, about) = FrameReader::new(grid);
    let mut begin = Vec::new();
    if *stream == Stream::Events {
        begin.extend(b"event: about\n");
    }
    stream.push(&about, &mut begin);
    page.send(begin).await.ok()?;
    let mut is_live = false;
    loop {
        let mut events = Vec::new();
        while events.len() < BATCH
            && let Some(frame) = reading.next(grid, is_live)
        {
            stream.push(&frame, &mut events);
        }
        if events.is_empty() {
            is_live = true;
            // The history may be dropped before the page disconnects.
            new_frames.recv().await.ok()?;
        } else {
            page.send(events).await.ok()?;
        }
    }
}

/// Subscribes to a server as its client, and forwards each line from it to the browser.
async fn relay_client(
    reads: impl AsyncRead + Unpin,
    mut writes: impl AsyncWrite + Unpin,
    stream: &Stream,
    page: &Sender<Vec<u8>>,
) -> io::Result<()> {
    writes.write_all(CLIENT).await?;
    writes.flush().await?;
    let mut lines = BufReader::with_capacity(BATCH, reads);
    let asking = async {
        loop {
            Timer::after(POLL_INTERVAL).await;
            writes.write_all(b"alive\n").await?;
            writes.flush().await?;
        }
    };
    let reading = async {
        let mut events = Vec::new();
        let mut line = Vec::new();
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
            if !lines.buffer().contains(&b'\n') || events.len() > BATCH {
                let batch = std::mem::take(&mut events);
                page.send(batch).await.map_err(io::Error::other)?;
            }
        }
    };
    or(reading, asking).await
}
