//! Accepting, limiting and closing HTTP connections.

use crate::response::Failure;
use crate::routes::Site;
use crate::stream::{Socket, WriteTimeout};
use chatroom_tls::Role;
use futures_lite::future::or;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

/// How many connections the system queues until they are accepted.
const BACKLOG: u32 = 4096;
/// The size in bytes at which an unfinished request head is refused, and at which a connection with
/// unsent output stops fetching events.
const MAX_BUFFER: usize = 32 << 10;
/// The file descriptors left to the rest of the process, which must be able to restart workers.
const RESERVED_DESCRIPTORS: u64 = 256;
/// The pause after `accept` has failed, usually for lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The timeout of a TLS handshake. It is short, since anybody can start one.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a closing connection discards input. Closing with unread input would reset the
/// connection, and a client that is still sending would miss the error response.
const LINGER: Duration = Duration::from_secs(2);
/// How long a stopping gateway waits for open calls.
const DRAIN: Duration = Duration::from_secs(5);

/// Raises the limit on file descriptors for `wanted` connections, and returns how many fit.
pub(crate) fn fit(wanted: u32) -> u32 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let mut limit = current.unwrap_or(u64::MAX);
    // macOS may refuse more than 10,240, whatever its hard limit says.
    for needed in [u64::from(wanted) + RESERVED_DESCRIPTORS, 10_240] {
        let needed = needed.min(maximum.unwrap_or(u64::MAX));
        let current = Some(needed);
        if needed > limit && setrlimit(Resource::Nofile, Rlimit { current, maximum }).is_ok() {
            limit = needed;
        }
    }
    let free = limit - RESERVED_DESCRIPTORS.min(limit / 2);
    free.min(wanted.into()) as u32
}

pub(crate) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Serves connections until the gateway stops.
pub(crate) async fn accept(listener: TcpListener, site: Rc<Site>) {
    let limit = site.max_connections;
    let slots = Arc::new(Semaphore::new(limit as usize));
    let accepting = async {
        let mut has_warned = false;
        while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
            let Ok((socket, _)) = listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let site = Rc::clone(&site);
            spawn_local(async move {
                serve(socket, &site).await;
                drop(slot);
            });
            if slots.available_permits() == 0 && !has_warned {
                has_warned = true;
                tracing::warn!(
                    "{limit} HTTP connections are open, and further ones must wait: see \
                     --http-max-connections and `ulimit -n`"
                );
            }
        }
    };
    or(site.stopped(), accepting).await;
    drop(listener);
    let _ = timeout(DRAIN, slots.acquire_many(limit)).await;
}

/// Errors are ignored here: each concerns one client, and ends with its connection.
async fn serve(mut socket: TcpStream, site: &Rc<Site>) {
    let _ = socket.set_nodelay(true);
    let stream = WriteTimeout::new(&mut socket, site.timeout);
    if let Some(tls) = &site.tls {
        let handshake = timeout(HANDSHAKE_TIMEOUT, Box::pin(tls.accept(stream)));
        if let Ok(Ok((stream, peer))) = handshake.await {
            let requests = serve_requests(stream, peer.role.clone(), site);
            or(peer.distrusted(), requests).await;
        }
    } else {
        serve_requests(Box::new(stream), Ok(Role::Speak), site).await;
    }
    let linger = async {
        let _ = socket.shutdown().await;
        let _ = timeout(LINGER, tokio::io::copy(&mut socket, &mut tokio::io::sink())).await;
    };
    or(linger, site.stopped()).await;
}

async fn serve_requests(
    stream: Box<dyn Socket + '_>,
    role: Result<Role, Failure>,
    site: &Rc<Site>,
) {
    let service = service_fn(|request| async {
        let response = match &role {
            Ok(role) => site.respond(request, *role).await,
            Err(refusal) => Err(refusal.clone()),
        };
        Ok::<_, Infallible>(response.unwrap_or_else(Failure::into_response))
    });
    let mut connection = pin!(
        http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(site.timeout)
            .max_buf_size(MAX_BUFFER)
            .keep_alive(role.is_ok())
            .serve_connection(TokioIo::new(stream), service)
    );
    let stopped = async {
        site.stopped().await;
        None
    };
    let ended = or(async { Some(connection.as_mut().await) }, stopped).await;
    if ended.is_none() {
        connection.as_mut().graceful_shutdown();
        let _ = connection.await;
    }
}
