//! The server processes of the demo shop, the sample application of
//! `chatroom up --protocol agents`. They report each event to the web UI's checker.

use chatroom_agents::injected_bugs::{Flaw, Flawed, Options};
use chatroom_agents::{Agents, AgentsEvent, Composition};
use chatroom_agents_checker::agents::shop;
use chatroom_core::{Config, Node, Protocol};
use chatroom_host::failure::Failure;
use chatroom_serve::Serve;
use rustix::io::Errno;
use rustix::net::sockopt::{set_socket_recv_buffer_size, set_socket_send_buffer_size};
use smol::Async;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

/// The hidden subcommand with which the UI runs its own executable as a server of the demo shop.
pub const SERVE_SHOP: &str = "serve-shop";
/// The maximum size of an event in bytes. The largest contain a client's line or the placement
/// table.
pub(super) const MAX_EVENT: usize = 256 << 10;

/// What the demo shop's servers share: the injected bug, if any, and the socket for their events.
#[derive(Debug)]
pub(crate) struct ShopServers {
    pub(crate) injected_bug: Option<Flaw>,
    /// The ends of the socket for events. Each datagram has the id of a server, and its event.
    writer: UnixDatagram,
    pub(super) reader: Async<UnixDatagram>,
}

impl ShopServers {
    pub(crate) fn new(injected_bug: Option<Flaw>) -> io::Result<Self> {
        let (writer, reader) = UnixDatagram::pair()?;
        set_socket_send_buffer_size(&writer, MAX_EVENT)?;
        set_socket_recv_buffer_size(&reader, MAX_EVENT)?;
        let reader = Async::new(reader)?;
        Ok(Self {
            injected_bug,
            writer,
            reader,
        })
    }

    /// Sets up `command` to run server `id` of the demo shop. The caller appends the options of
    /// `serve`.
    pub(crate) fn prepare(&self, command: &mut Command, state: &Path, id: usize) -> io::Result<()> {
        command.args([SERVE_SHOP, self.injected_bug.map_or("", Flaw::name)]);
        command.arg(state.join(id.to_string()));
        command.stdout(OwnedFd::from(self.writer.try_clone()?));
        Ok(())
    }
}

/// Runs a server of the demo shop. `arguments` are those after [`SERVE_SHOP`]: the name of a bug to
/// inject (or an empty string), the state directory, and the options of `serve`.
///
/// # Errors
/// The arguments are wrong, or the system denied a resource.
pub fn serve_shop(mut arguments: impl Iterator<Item = String>) -> Result<ExitCode, Failure> {
    let injected_bug = arguments.next().unwrap_or_default();
    let state = arguments.next().map(PathBuf::from);
    let options: Vec<_> = arguments.collect();
    let id = options.first().and_then(|id| id.parse().ok()).unwrap_or(0);
    let serve = Serve::of(options)?;
    match Flaw::ALL
        .iter()
        .copied()
        .find(|bug| bug.name() == injected_bug)
    {
        None => run::<Agents>(&serve, id, state, |composition| composition),
        injected_bug => run::<Flawed>(&serve, id, state, |composition| Options {
            composition,
            flaw: injected_bug,
        }),
    }
}

fn run<P: Protocol<Event = AgentsEvent>>(
    serve: &Serve,
    id: u8,
    state: Option<PathBuf>,
    options: impl FnOnce(Composition) -> P::Options,
) -> Result<ExitCode, Failure>
where
    Node<P>: Send,
{
    let make = |id, servers, incarnation| {
        let mut config = Config::new(id, servers);
        config.incarnation = incarnation;
        config.observe = true;
        config.protocol = options(shop(servers as u16));
        Node::<P>::new(config)
    };
    serve.run_tapped(state, make, move |event| {
        let Some(event) = event.to_bytes() else {
            return;
        };
        let datagram = [&[id], &*event].concat();
        // If the socket is full, Linux blocks but macOS fails. Any other error means that the web
        // UI has exited.
        while let Err(Errno::INTR | Errno::NOBUFS) = rustix::io::write(io::stdout(), &datagram) {
            std::thread::yield_now();
        }
    })
}
