//! The web UI of `chatroom up`, which shows a grid. The grid can be started on this machine, where
//! the user can inject faults into servers and links; it can run elsewhere; or it can be a past
//! run, from recordings or the trace of a simulation.
//!
//! [`chatroom_agents`] defines the terms for agents, such as shards and buckets.
//!
//! One thread runs the relays between the servers, the connections to the servers, and the web
//! server. The web UI gets a *frame*, a JSON object with the changes (see `history`), ten times a
//! second, and frames are limited in size, so the browser's load is bounded at any rate of
//! messages.
#![forbid(unsafe_code)]
#![deny(missing_docs)]

mod action;
mod agents;
mod client;
mod connection;
mod control;
mod decisions;
mod entities;
mod foreign;
mod grid;
mod history;
mod http;
mod lines;
mod link_direction;
mod message_index;
mod networks;
mod page;
mod plan;
mod playlist;
mod ports;
mod processes;
mod query;
mod recorded;
mod recorded_event;
mod relay;
mod script;
mod server;
mod settings;
mod startup;
mod stream;
mod watched;
mod web_socket;

pub use agents::shop_server::{SERVE_SHOP, serve_shop};
pub use networks::Networks;
pub use recorded_event::RecordedEvent;
pub use script::Script;
pub use settings::{Foreign, Protocol, Settings, Source, Started, Watched};

use crate::agents::shop_server::ShopServers;
use crate::grid::Grid;
use smol::{Async, LocalExecutor};
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::net::UnixStream;
use std::rc::Rc;

/// The maximum number of servers that the web UI shows, which is also the simulator's limit.
pub const MAX_SERVERS: u16 = 64;

/// Serves the UI until `stop` becomes readable, then stops the servers that were started for it.
///
/// Calls `ready` with the web UI's address and the ports at which the servers that were started
/// accept clients.
///
/// # Errors
/// There are too few free ports, or the system denies a socket, a process or a descriptor.
pub fn run(
    settings: Settings,
    stop: &UnixStream,
    ready: impl FnOnce(&str, &[u16]),
) -> io::Result<()> {
    raise_descriptors();
    let shop_servers = match (&settings.source, settings.protocol) {
        (Source::Started(started), Protocol::Agents) => {
            Some(ShopServers::new(started.injected_bug)?)
        }
        _ => None,
    };
    let page = TcpListener::bind((Ipv4Addr::LOCALHOST, settings.port))?;
    let port = page.local_addr()?.port();
    let token = http::token()?;
    let stop = Async::new(stop.try_clone()?)?;
    let executor = Rc::new(LocalExecutor::new());
    let grid = Grid::new(settings, shop_servers, Rc::clone(&executor))?;
    smol::block_on(executor.run(async {
        let begun = grid.begin();
        if begun.is_ok() {
            let site = http::Site::new(port, token.clone());
            let serving = http::serve(Rc::clone(&grid), site, Async::new(page)?);
            executor.spawn(serving).detach();
            let client_ports: Vec<u16> = grid.ports.iter().map(|(client, _)| *client).collect();
            ready(&format!("http://127.0.0.1:{port}/{token}/"), &client_ports);
            stop.readable().await?;
        }
        grid.end().await;
        begun
    }))
}

/// Raises the limit on descriptors. Relays need two per link, so a large grid needs thousands. If
/// the system allows fewer, further connections fail, as they would for a server.
fn raise_descriptors() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    let _ = setrlimit(Resource::Nofile, limit);
}
