//! Builds the node for a protocol, with its state directory and its recorder, and launches it.

use crate::config::config_failure;
use crate::descriptors;
use crate::failure::Failure;
use crate::grid_file::GridFile;
use crate::protocol_options::Frame;
use crate::serve::Serve;
use crate::server::NodeWrapper;
use crate::settings;
use crate::state;
use chatroom_agents::Agents;
use chatroom_core::{Node, Protocol};
use chatroom_record::Recorder;
use chatroom_tls::HANDSHAKE;
use std::fs::File;
use std::path::Path;
use std::process::ExitCode;

/// How a server runs a protocol.
pub(crate) struct Service<P: Protocol> {
    pub(crate) options: P::Options,
    /// The protocol's options that differ from their defaults, in command-line form, for the log.
    pub(crate) non_default: Vec<String>,
    /// The protocol's part of the state directory's name; `None` if the protocol stores nothing.
    pub(crate) folder: Option<&'static str>,
    /// Why the number of servers cannot change at run time; `None` if it can.
    pub(crate) fixed: Option<&'static str>,
}

impl<P: Protocol> Service<P> {
    pub(crate) fn new(options: P::Options) -> Self {
        let is_fixed = !P::RESIZES;
        Self {
            options,
            non_default: Vec::new(),
            folder: (!P::VOLUMES.is_empty()).then_some(P::WORD),
            fixed: is_fixed
                .then_some("its protocol needs the number of servers that it started with"),
        }
    }
}

impl Serve {
    /// Runs `service` until the server stops. With `only_check`, only validates the configuration,
    /// without the checks that need the server's own machine.
    pub(crate) fn serve<P: Protocol>(
        &self,
        service: Service<P>,
        only_check: bool,
    ) -> Result<ExitCode, Failure>
    where
        Node<P>: Send,
    {
        if self.file.as_ref().is_some_and(GridFile::has_agents)
            && service.folder != Some(Agents::WORD)
        {
            return Err(Failure::usage(
                "the grid's file has agents, which only --protocol agents runs",
                "remove the agents from the file, or use --protocol agents",
            ));
        }
        let site = self.site()?;
        let mut config = self.config::<P>(&site, service.options)?;
        if only_check {
            return Ok(ExitCode::SUCCESS);
        }
        let mut non_default = [settings::non_default(&config), service.non_default].concat();
        let memory = self.options.settings.client_memory;
        non_default.extend(memory.map(|bytes| format!("--{} {bytes}", settings::CLIENT_MEMORY)));
        let limit = descriptors::raise_limit();
        let clients = descriptors::max_clients(&config.limits, config.servers, limit);
        if clients < config.limits.masters {
            config.limits.masters = clients;
            non_default.push(format!(
                "--max-clients {clients} (lowered to fit ulimit -Hn {limit})"
            ));
        }
        if self.options.tls.is_on() {
            // The first line of a link follows the TLS handshake, which has its own timeout.
            config.times.greeting = config.times.greeting + HANDSHAKE;
        }
        let state = match service.folder {
            None => None,
            Some(_) if config.ephemeral && self.options.state.is_none() => None,
            Some(_) if config.ephemeral => {
                return Err(Failure::usage(
                    "--state conflicts with --durability memory, which stores nothing",
                    "remove one of the two",
                ));
            }
            Some(protocol) => Some(state::directory(
                self.options.state.as_deref(),
                &site,
                protocol,
            )?),
        };
        match state.as_ref().zip(service.folder) {
            Some((folder, Agents::WORD)) => state::check_groups(folder, P::WORD != Agents::WORD)?,
            // Without --state, the files are leftovers of a lab's script, which need no protection.
            Some((folder, "commit")) if self.options.state.is_some() => {
                state::check_algorithm(folder, self.options.commit)?;
            }
            _ => {}
        }
        let server = Node::<P>::new(config.clone()).map_err(config_failure)?;
        let mut server = server.with_memory(chatroom_driver::huge_pages);
        if let Some(bytes) = memory {
            server = server.with_client_memory(bytes).map_err(config_failure)?;
        }
        if self.options.framing == Frame::Length {
            server = server.with_framed_replies();
        }
        let server = match &self.options.record {
            None => server.boxed(),
            Some(path) => {
                let mut header = settings::header_of(&config, &self.options.settings.chat());
                header.extend(memory.map(|bytes| format!("{} {bytes}\n", settings::CLIENT_MEMORY)));
                header.extend((P::WORD == Agents::WORD).then_some(settings::AGENTS));
                record(server, &header, path)?.boxed()
            }
        };
        let times = config.times;
        self.launch(server, site, state, service.fixed, times, non_default)
    }
}

/// Wraps the server in a recorder that writes to `path` or, if that is a directory, to a new file
/// in it.
fn record<P: Protocol>(
    server: Node<P>,
    header: &str,
    path: &Path,
) -> Result<Recorder<Node<P>, File>, Failure> {
    let stem = format!("server-{}", server.id());
    chatroom_record::create(path, &stem)
        .and_then(|(file, _)| {
            chatroom_record::record(server, file, header.as_bytes(), |error| {
                tracing::error!(%error, "recording stopped");
            })
        })
        .map_err(|error| {
            Failure::denied(
                format!("cannot record in {}: {error}", path.display()),
                "give a file that does not exist, in an existing directory",
            )
        })
}
