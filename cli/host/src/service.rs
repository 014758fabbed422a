//! Builds the node for a protocol, with its state directory and its recorder, and launches it.

use crate::config::config_failure;
use crate::descriptors;
use crate::failure::Failure;
use crate::grid_file::GridFile;
use crate::liveness::RunningCall;
use crate::reload::Reread;
use crate::serve::Serve;
use crate::server::NodeWrapper;
use crate::{reserved, settings, state};
use chatroom_core::{Config, Node, Protocol};
use chatroom_record::Recorder;
use std::fs::File;
use std::path::Path;
use std::process::ExitCode;

type CheckFolder = Box<dyn Fn(&Path) -> Result<(), Failure>>;

/// How a server runs its protocol.
#[derive(Default)]
pub struct Service {
    /// The protocol's options that differ from their defaults, in command-line form, for the log.
    pub non_default: Vec<String>,
    /// The protocol's lines in the header of a recording.
    pub header: String,
    /// What to log as warnings at the start.
    pub warnings: Vec<String>,
    /// The protocol's part of the state directory's name; `None` if the protocol stores nothing.
    pub folder: Option<&'static str>,
    /// Rejects a state directory whose files the protocol would ignore.
    pub check_folder: Option<CheckFolder>,
    /// Why the number of servers cannot change at run time; `None` if it can.
    pub fixed: Option<&'static str>,
    /// Whether some ids may belong to servers that never start.
    pub has_spare_ids: bool,
    /// Whether each reply to a client begins with its length.
    pub frames_replies: bool,
    /// Lets the watchdog tell which code of the user's hangs.
    pub running_call: Option<RunningCall>,
    /// Reads the grid's file on a reload, if it may have keys that the host does not know.
    pub reread: Option<Reread>,
}

impl Service {
    /// Returns the defaults for the protocol `P`.
    #[must_use]
    pub fn of<P: Protocol>() -> Self {
        let is_fixed = !P::RESIZES;
        Self {
            folder: (!P::VOLUMES.is_empty()).then_some(P::WORD),
            fixed: is_fixed
                .then_some("its protocol needs the number of servers that it started with"),
            ..Self::default()
        }
    }
}

impl Serve {
    /// Rejects a grid's file with agents, unless `service` runs them.
    ///
    /// # Errors
    /// The agents would be ignored.
    pub fn check_service(&self, service: &Service) -> Result<(), Failure> {
        if self.file.as_ref().is_some_and(GridFile::has_agents)
            && service.folder != Some(reserved::AGENTS)
        {
            return Err(Failure::usage(
                "the grid's file has agents, which only --protocol agents runs",
                "remove the agents from the file, or use --protocol agents",
            ));
        }
        Ok(())
    }

    /// Runs a node with the result of [`config`](Self::config) until a signal or a crash stops it.
    ///
    /// # Errors
    /// The options conflict, or the system denied a resource.
    pub fn serve<P: Protocol>(
        &self,
        mut config: Config<P::Options>,
        service: Service,
    ) -> Result<ExitCode, Failure>
    where
        Node<P>: Send,
    {
        let site = self.site()?;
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
        // The first line of a link follows the TLS handshake, which has its own timeout.
        config.times.greeting = config.times.greeting + self.options.tls.handshake();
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
        if let Some((folder, check)) = state.as_ref().zip(service.check_folder.as_ref()) {
            check(folder)?;
        }
        let server = Node::<P>::new(config.clone()).map_err(config_failure)?;
        let mut server = server.with_memory(chatroom_driver::huge_pages);
        if let Some(bytes) = memory {
            server = server.with_client_memory(bytes).map_err(config_failure)?;
        }
        if service.frames_replies {
            server = server.with_framed_replies();
        }
        let server = match &self.options.record {
            None => server.boxed(),
            Some(path) => {
                let mut header = settings::header(&config, &service.header);
                header.extend(memory.map(|bytes| format!("{} {bytes}\n", settings::CLIENT_MEMORY)));
                header.extend((P::WORD == reserved::AGENTS).then_some(reserved::HEADER_LINE));
                record(server, &header, path)?.boxed()
            }
        };
        let service = Service {
            non_default,
            ..service
        };
        self.launch(server, site, state, config.times, service)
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
