//! Accepting, limiting and closing HTTP connections.

use crate::http::client::Client;
use crate::http::metrics::Counted;
use crate::http::routes::Site;
use crate::http::stream::WriteTimeout;
use chatroom_tls::Role;
use futures_lite::future::{or, pending};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, Interest, ReadBuf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

/// How many connections the system queues until they are accepted.
const BACKLOG: u32 = 4096;
/// The file descriptors left to the rest of the process, which must be able to restart workers.
const RESERVED_DESCRIPTORS: u64 = 256;
/// The pause after `accept` has failed, usually for lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The timeout of a TLS handshake. It is short, since anybody can start one.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a closing connection discards input. Closing with unread input would reset the
/// connection, and a client that is still sending would miss the error response.
const LINGER: Duration = Duration::from_secs(2);
/// The interval of the checks whether a client has gone.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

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
    site.metrics().max_connections.set(limit.into());
    let slots = Arc::new(Semaphore::new(limit as usize));
    let accepting = async {
        let mut has_warned = false;
        loop {
            let Ok((socket, peer)) = listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let Ok(slot) = Arc::clone(&slots).acquire_owned().await else {
                return;
            };
            let site = Rc::clone(&site);
            spawn_local(async move { serve(socket, peer, &site, slot.semaphore()).await });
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
    // Each connection limits its own time from here on.
    let _ = slots.acquire_many(limit).await;
}

/// Errors are ignored here: each concerns one client, and ends with its connection.
async fn serve(mut socket: TcpStream, peer: SocketAddr, site: &Rc<Site>, slots: &Semaphore) {
    let _ = socket.set_nodelay(true);
    let _counted = Counted::new(&site.metrics().connections);
    let client = Client::new(Rc::clone(site), peer);
    let requests = async {
        let stream = WriteTimeout::new(&socket, site.timeout);
        let Some(tls) = &site.tls else {
            return client
                .serve(Box::new(stream), Ok(Role::Speak), pending())
                .await;
        };
        let handshake = timeout(HANDSHAKE_TIMEOUT, Box::pin(tls.accept(stream)));
        let stopped = async {
            site.grace_ended().await;
            None
        };
        if let Some(Ok((stream, peer))) = or(async { handshake.await.ok() }, stopped).await {
            client
                .serve(stream, peer.role.clone(), peer.distrusted())
                .await;
        }
    };
    let unwanted = or(client.evicted.notified(), gone(&socket, &client, slots));
    or(requests, unwanted).await;
    let linger = async {
        let _ = socket.shutdown().await;
        let _ = timeout(LINGER, tokio::io::copy(&mut socket, &mut tokio::io::sink())).await;
    };
    or(linger, site.stopped()).await;
}

/// Waits until a client has disconnected, or probably has and keeps others out.
///
/// The end of its input does not tell: it may have shut down only its sending half, and wait for the
/// response. Only output tells, since a closed socket answers that with a reset.
async fn gone(socket: &TcpStream, client: &Client, slots: &Semaphore) {
    // Unlike `peek`, this makes no system call after a request that has already been read.
    let peek = || poll_fn(|context| socket.poll_peek(context, &mut ReadBuf::new(&mut [0])));
    // Unread input, such as the last message of TLS, hides the end from it.
    while let Ok(1..) = peek().await
        && let Ok(ready) = socket.ready(Interest::READABLE).await
        && !ready.is_read_closed()
    {
        sleep(CHECK_INTERVAL).await;
    }
    client.probe().await;
    loop {
        let reset = timeout(CHECK_INTERVAL, socket.ready(Interest::ERROR)).await;
        if reset.is_ok() || slots.available_permits() == 0 {
            return;
        }
    }
}
