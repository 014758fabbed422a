//! `chatroom irc`: a gateway for IRC clients.

use super::servers::ServersOrArguments;
use crate::people::app::now;
use chatroom_driver::{Addresses, Observer, Outcome};
use chatroom_host::failure::Failure;
use chatroom_host::logging::{self, LogFormat, Verbosity};
use chatroom_host::process;
use chatroom_machine::{Event, Instant, Level, RemoteId};
use chatroom_rooms::irc::{Config, Gateway, GatewayEvent};
use chatroom_tls::{Layer, Rules, Secured};
use clap::Args;
use std::net::SocketAddr;
use std::process::ExitCode;

/// Run a gateway through which IRC clients join the chat rooms.
///
/// Each room is a channel, shared with the users of all other clients. The gateway connects to the
/// first server that responds, and fails over to the next if that server dies. IRC clients stay
/// connected, and get a notice if messages may be missing. One grid can have any number of
/// gateways.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    The gateway, and a client in another terminal:

        chatroom irc --server 10000,10001,10002
        irssi --connect 127.0.0.1 --nick ann

FEATURES
    There are no operators, topics, modes, private messages or colours. The IRCv3 capabilities
    are message-tags, server-time, echo-message, batch, cap-notify and draft/chathistory.

    irssi's own flood protection delays messages, until you type `/set cmd_queue_speed 10msec`
    and `/reconnect`. With TLS, type:

        /connect -tls -notls_verify -tls_cert FILE.pem -tls_pkey FILE.key HOST PORT

LIMITS
    - Beyond 256 clients, the oldest unregistered client is dropped, or else the new one is refused.
    - After a burst of 40 lines, a client is throttled to 4 lines per second.
    - A client is disconnected after 30 s without registering, after 120 s of silence (with a
      PING after 60 s), or with 1 MiB of unread output.
    - A line is limited to 512 bytes plus 4,096 bytes of tags (error 417), a message to 10
      recipients (407), and a user to 100 rooms (405). Up to 1,000 messages are queued for a server
      (404).
    - CHATHISTORY returns up to 100 messages.

EXIT STATUS
    0  shut down by SIGINT, SIGTERM or SIGHUP
    1  the port is in use, or a resource is not available
    2  the command line is wrong")]
pub(crate) struct Irc {
    #[command(flatten)]
    servers: ServersOrArguments,
    /// The address for IRC clients.
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:6667")]
    listen: SocketAddr,
    /// Without TLS, allow an address that other machines can reach.
    ///
    /// Traffic is then neither encrypted nor authenticated: anyone who can reach the port can read
    /// all rooms, and write to them under any name. With --tls-cert any address is allowed, but IRC
    /// clients must use TLS too, with a certificate issued for the grid that has the role `write`.
    #[arg(long)]
    expose: bool,
    /// The log level on standard error.
    #[arg(long, value_name = "LEVEL", value_enum, default_value = "warn")]
    log: Verbosity,
}

/// Logs the events of the gateway, with the addresses of its servers.
struct LogObserver {
    servers: Vec<SocketAddr>,
}

impl Observer<Secured<Gateway>> for LogObserver {
    fn handle_event(&mut self, _: Instant, event: &GatewayEvent) {
        let address = |to: &RemoteId| self.servers[to.0 as usize];
        let event_text = match event {
            GatewayEvent::Connected(to) => format!("connected to {}", address(to)),
            GatewayEvent::Disconnected(to) => format!("lost the connection to {}", address(to)),
            GatewayEvent::SignedIn(_) | GatewayEvent::Left(..) => event.to_string(),
        };
        match event.level() {
            Level::Debug => tracing::debug!("{event_text}"),
            Level::Info => tracing::info!("{event_text}"),
            Level::Warn => tracing::warn!("{event_text}"),
        }
    }

    fn inspect(&mut self, _: Instant, _: &Secured<Gateway>) {}
}

impl Irc {
    pub(crate) fn run(self) -> Result<ExitCode, Failure> {
        process::abort_on_panic();
        let servers = &self.servers.0;
        let grid = servers.grid()?;
        let remotes = servers.addresses(grid.as_ref())?;
        let ip = self.listen.ip();
        let tls = servers.tls.read()?;
        match (grid, &tls) {
            (Some(grid), Some((_, credentials, _))) => credentials.set_nodes(grid.node_names),
            // The gateway would show a server's certificate to IRC clients.
            (Some(grid), None) if grid.tls.is_some() => {
                let what = "the grid uses TLS: expected --tls-cert, with a client's certificate";
                return Err(Failure::usage(what, super::connection::HINT));
            }
            _ => {}
        }
        let hint = "set --tls-cert, or use --expose to allow unauthenticated clients; see `chatroom irc --help`";
        process::check_exposure(ip, self.expose || tls.is_some(), hint)?;
        let stop = process::stop()?;
        let log = logging::start(self.log, LogFormat::Text);
        if let Some((files, credentials, own)) = &tls {
            chatroom_host::parts::watch_credentials(
                files.clone(),
                credentials.clone(),
                own.clone(),
            )?;
        }
        let layer = tls.map(|(_, credentials, identity)| {
            let rules = Rules {
                grid: identity.grid,
                links: None,
                greeting: |_| String::new(),
                allows: |_, _| true,
            };
            Layer::new(rules, credentials, |_, _, refusal| {
                tracing::warn!("closed a connection: {refusal}");
            })
        });
        let gateway = Gateway::new(Config {
            servers: u32::try_from(remotes.len()).unwrap_or(u32::MAX),
            clock: |_| now(),
        });
        let observer = LogObserver {
            servers: remotes.clone(),
        };
        let addresses = Addresses {
            listeners: vec![self.listen],
            remotes: remotes.into_iter().map(Into::into).collect(),
            state: None,
        };
        let gateway = Secured::new(gateway, layer);
        let outcome = chatroom_runtime_smol::run(gateway, addresses, observer, &stop);
        drop(log);
        match outcome.map_err(|error| process::failure(&error))? {
            Outcome::Done | Outcome::Unfinished => Ok(ExitCode::SUCCESS),
            Outcome::Crash => Ok(ExitCode::FAILURE),
        }
    }
}
