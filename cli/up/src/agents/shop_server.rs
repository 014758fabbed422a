//! The server processes of the demo shop, which report each event to the page's checker.

use chatroom_agents::flaws::{Flaw, Flawed, Options};
use chatroom_agents::{Agents, AgentsEvent, Composition};
use chatroom_core::{Config, Node, Protocol};
use chatroom_serve::Serve;
use chatroom_serve::failure::Failure;
use chatroom_worlds::agents::shop;
use rustix::io::Errno;
use rustix::net::sockopt::{set_socket_recv_buffer_size, set_socket_send_buffer_size};
use smol::Async;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

/// The first argument with which the page starts its own program as a server of the shop.
pub const SERVE_SHOP: &str = "serve-shop";
/// The largest event in bytes. Those of the shop have at most a client's line, or the table.
pub(super) const MAX_EVENT: usize = 256 << 10;

/// What the servers of the shop share.
#[derive(Debug)]
pub(crate) struct Workshop {
    pub(crate) flaw: Option<Flaw>,
    /// The ends of the socket for events. Each datagram has the id of a server, and its event.
    writer: UnixDatagram,
    pub(super) reader: Async<UnixDatagram>,
}

impl Workshop {
    pub(crate) fn new(flaw: Option<Flaw>) -> io::Result<Self> {
        let (writer, reader) = UnixDatagram::pair()?;
        set_socket_send_buffer_size(&writer, MAX_EVENT)?;
        set_socket_recv_buffer_size(&reader, MAX_EVENT)?;
        let reader = Async::new(reader)?;
        Ok(Self {
            flaw,
            writer,
            reader,
        })
    }

    /// Makes a command run a server of the shop, once it has the options of `serve`.
    pub(crate) fn prepare(&self, command: &mut Command, state: &Path, id: usize) -> io::Result<()> {
        command.args([SERVE_SHOP, self.flaw.map_or("", Flaw::name)]);
        command.arg(state.join(id.to_string()));
        command.stdout(OwnedFd::from(self.writer.try_clone()?));
        Ok(())
    }
}

/// Runs a server of the shop, with the arguments after [`SERVE_SHOP`]: the name of a flaw or an empty
/// text, its directory, and the options of `serve`.
///
/// # Errors
/// The arguments are wrong, or the system denied a resource.
pub fn serve_shop(mut arguments: impl Iterator<Item = String>) -> Result<ExitCode, Failure> {
    let flaw = arguments.next().unwrap_or_default();
    let state = arguments.next().map(PathBuf::from);
    let options: Vec<_> = arguments.collect();
    let id = options.first().and_then(|id| id.parse().ok()).unwrap_or(0);
    let serve = Serve::of(options)?;
    match Flaw::ALL.iter().copied().find(|it| it.name() == flaw) {
        None => run::<Agents>(&serve, id, state, |composition| composition),
        flaw => run::<Flawed>(&serve, id, state, |composition| Options {
            composition,
            flaw,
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
        (config.incarnation, config.observe) = (incarnation, true);
        config.protocol = options(shop(servers as u16));
        Node::<P>::new(config)
    };
    serve.run_tapped(state, make, move |event| {
        let Some(event) = event.to_bytes() else {
            return;
        };
        let datagram = [&[id], &*event].concat();
        // Linux waits for room, macOS does not. After any other error the page is gone.
        while let Err(Errno::INTR | Errno::NOBUFS) = rustix::io::write(io::stdout(), &datagram) {
            std::thread::yield_now();
        }
    })
}
