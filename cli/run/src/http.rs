//! The HTTP gateway of entities, which are small durable states with a type and a key.
//!
//! `POST /Type/key/handler` calls a handler, and `GET /Type/key/events` streams an entity's events.
//! docs/reference/http.md has all routes.
//! One thread serves all HTTP connections and one connection to a server, so requests that arrive
//! together reach the server in one write. The gateway stores nothing.

#![allow(unexpected_cfgs, reason = "cargo-fuzz sets `fuzzing`")]

mod application;
mod arguments;
mod calls;
mod client;
mod connections;
mod cors;
mod events;
mod files;
mod find;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod merged;
mod metrics;
mod openapi;
mod options;
mod origin;
mod probe;
mod response;
mod routes;
mod stream;
mod tls;
mod unsent;
mod upstream;

pub use application::{Application, Reply};
pub use options::Options;
pub use tls::Https;

use chatroom_client::Config;
use std::rc::Rc;
use std::sync::mpsc;
use std::{io, thread};
use tokio::sync::watch;

/// A running gateway. Dropping it closes the port, ends the event streams, and waits up to 5 s for
/// the results of open calls. A call without one then gets the status 504.
#[derive(Debug)]
pub struct Gateway {
    url: String,
    /// Dropped to stop the thread.
    running: Option<watch::Sender<()>>,
    thread: Option<thread::JoinHandle<()>>,
}

impl Gateway {
    /// Returns where the gateway listens, as in `http://127.0.0.1:8080`.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.running = None;
        // A panic of the thread has already been printed.
        let _ = self.thread.take().map(thread::JoinHandle::join);
    }
}

/// Starts a gateway to `servers` on a new thread, or returns `None` if `options` has no address.
/// The servers need not be up yet. Raises the process's soft limit on open files if necessary.
///
/// With `https`, the gateway serves HTTPS. `application` provides the manifest and the hook.
///
/// # Errors
/// The address is in use, or would expose plain HTTP to other hosts; the options would let
/// requests bypass the hook; or a file can't be used.
pub fn start(
    options: &Options,
    servers: Config,
    https: Option<Https>,
    application: Application,
) -> io::Result<Option<Gateway>> {
    let Some(address) = options.address() else {
        return Ok(None);
    };
    let options = options.clone();
    let (running, stopped) = watch::channel(());
    let (report, started) = mpsc::sync_channel(1);
    let run = move || {
        let serve = async {
            let upstream = upstream::Upstream::new(servers);
            upstream.start();
            let site = routes::Site::new(&options, upstream, https, application, stopped)?;
            let listener = connections::listen(address).map_err(|error| {
                let message = format!("cannot listen on --http {address}: {error}");
                io::Error::new(error.kind(), message)
            })?;
            let scheme = if site.tls.is_some() { "https" } else { "http" };
            let _ = report.send(Ok(format!("{scheme}://{}", listener.local_addr()?)));
            connections::accept(listener, Rc::new(site)).await;
            Ok(())
        };
        if let Err(error) = block_on(serve) {
            let _ = report.send(Err(error));
        }
    };
    let thread = thread::Builder::new().name("http".into()).spawn(run)?;
    Ok(Some(Gateway {
        url: started.recv().map_err(io::Error::other)??,
        running: Some(running),
        thread: Some(thread),
    }))
}

fn block_on(future: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    /// The most threads that read files and dial.
    const MAX_BLOCKING: usize = 8;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .max_blocking_threads(MAX_BLOCKING)
        .enable_all()
        .build()?;
    let tasks = tokio::task::LocalSet::new();
    let result = tasks.block_on(&runtime, future);
    drop(tasks);
    // Dialling a dead host must not delay the exit.
    runtime.shutdown_background();
    result
}
