//! A web page that shows a grid: one that is started on this machine, of our servers or of somebody
//! else's, whose servers and links the page can break; one that runs elsewhere; or a past run, from recordings or the trace of a
//! simulation.
//!
//! Everything runs on one thread: the relays between the servers, the connections to the servers,
//! and the web server. The page gets a frame with all changes (`history`) ten times a second, so
//! its cost does not depend on the rate of messages.
#![cfg(unix)]
#![forbid(unsafe_code)]
#![deny(missing_docs)]

mod action;
mod agents;
mod connection;
mod decisions;
mod foreign;
mod grid;
mod history;
mod http;
mod lines;
mod link_direction;
mod networks;
mod page;
mod plan;
mod ports;
mod processes;
mod recorded;
mod relay;
mod server;
mod stream;
mod texts;
mod watched;

pub use agents::{SERVE_SHOP, serve_shop};
pub use chatroom_serve::Choice as Protocol;
pub use foreign::Foreign;
pub use networks::Networks;
pub use recorded::RecordedEvent;
pub use watched::Watched;

use crate::agents::Workshop;
use crate::grid::Grid;
use chatroom_agents::flaws::Flaw;
use smol::{Async, LocalExecutor, Timer};
use std::io::{self, Read};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

/// The largest grid, as in a plan of the simulator.
pub const MAX_SERVERS: u16 = 64;

/// The interval between frames.
const FRAME: Duration = Duration::from_millis(100);

/// The grid to show, and the port of the page.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The number of servers, from 1 to [`MAX_SERVERS`].
    pub servers: u16,
    /// The protocol of the servers.
    pub protocol: Protocol,
    /// The port of the page, or 0 for any free one.
    pub port: u16,
    /// Where the servers run.
    pub source: Source,
}

/// Where the servers run.
#[derive(Clone, Debug)]
pub enum Source {
    /// On this machine. They are started for the page and end with it.
    Started(Started),
    /// On this machine too, but others wrote them.
    Foreign(Foreign),
    /// Elsewhere.
    Watched(Watched),
    /// In the past. These events are ordered by time.
    Recorded(Vec<RecordedEvent>),
}

/// Servers that are started on this machine.
#[derive(Clone, Debug)]
pub struct Started {
    /// The program whose `serve` command runs a server. For agents, it must call [`serve_shop`] if its
    /// first argument is [`SERVE_SHOP`].
    pub binary: PathBuf,
    /// The runtime of the servers, a value of `serve --runtime`.
    pub runtime: &'static str,
    /// The directory for their persistent state. It is created at the start and removed at the end.
    pub state: PathBuf,
}

/// Shows the grid on a page until `stop` becomes readable, then ends the servers that were started
/// for it.
///
/// Calls `ready` with the page's address and the ports at which the servers that were started accept
/// clients.
///
/// # Errors
/// There are too few free ports, or the system denies a socket, a process or a descriptor.
pub fn run(
    settings: Settings,
    stop: &UnixStream,
    ready: impl FnOnce(&str, &[u16]),
) -> io::Result<()> {
    run_with_flaw(settings, None, stop, ready)
}

/// Does the same as [`run`], and plants a bug in the servers if it starts some with agents.
///
/// # Errors
/// As `run`.
pub fn run_with_flaw(
    settings: Settings,
    flaw: Option<Flaw>,
    stop: &UnixStream,
    ready: impl FnOnce(&str, &[u16]),
) -> io::Result<()> {
    raise_descriptors();
    let is_started = matches!(settings.source, Source::Started(_));
    let is_shop = is_started && settings.protocol == Protocol::Agents;
    let workshop = is_shop.then(|| Workshop::new(flaw)).transpose()?;
    let page = TcpListener::bind((Ipv4Addr::LOCALHOST, settings.port))?;
    let port = page.local_addr()?.port();
    let token = token()?;
    let stop = Async::new(stop.try_clone()?)?;
    let executor = Rc::new(LocalExecutor::new());
    let grid = Grid::new(settings, workshop, Rc::clone(&executor))?;
    smol::block_on(executor.run(async {
        let begun = grid.begin();
        if begun.is_ok() {
            let site = http::Site::new(port, token.clone());
            let serving = http::serve(Rc::clone(&grid), site, Async::new(page)?);
            executor.spawn(serving).detach();
            let masters: Vec<u16> = grid.ports.iter().map(|(master, _)| *master).collect();
            ready(&format!("http://127.0.0.1:{port}/{token}/"), &masters);
            stop.readable().await?;
        }
        grid.end().await;
        begun
    }))
}

/// Adds a frame to the history at every interval.
async fn frames(grid: Rc<Grid>) {
    loop {
        Timer::after(FRAME).await;
        grid.frame();
    }
}

/// Generates a secret of 128 bits for the page's address.
fn token() -> io::Result<String> {
    let mut bytes = [0; 16];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Raises the limit on descriptors. Relays need two per link, so a large grid needs thousands. If
/// the system allows fewer, further connections fail, as they would for a server.
fn raise_descriptors() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    let _ = setrlimit(Resource::Nofile, limit);
}
