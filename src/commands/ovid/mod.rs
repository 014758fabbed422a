//! `chatroom ovid`: runs one box of a configuration for GoOvid, a teaching framework. A *box* is
//! GoOvid's term for a server process that hosts agents.

mod agents;
mod composition;
mod configuration;
mod limits;
mod manifest;
mod room;
mod state;
mod terminal;

use chatroom_agents::{Agents, Composition, Mistake};
use chatroom_core::{Config, Node, ServiceList, Services};
use chatroom_host::failure::Failure;
use chatroom_host::input;
use chatroom_host::logging::Verbosity;
use chatroom_host::parts::{NamedRuntime, default_state_directory};
use chatroom_serve::Serve;
use clap::{Args, ValueEnum};
use configuration::Configuration;
use limits::{MAX_MISTAKES, MAX_SIZE, abridge};
use room::Room;
use state::{Layout, State};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use terminal::MAX_TERMINALS;

/// The name of the service that runs the agents.
const AGENTS: &str = "agents";

/// Run one box (a server process) of a GoOvid configuration, with its agents.
///
/// CONFIG is a GoOvid configuration file. Lines from standard input go to the first agent in the
/// box that has a terminal, and the agents' terminal output is printed. If several agents have a
/// terminal, enter `agent ID` to switch between them. Each printed line then begins with the
/// agent's id.
///
/// If PORT is given, clients connect to that port instead of using the terminal. They chat as with
/// `chatroom serve`: `get`, `alive`, `broadcast TEXT`. A client that sends `service agents` as its
/// first line can talk to agents: `agent ID` selects an agent, `type LINE` sends a line to that
/// agent's terminal, and `show` waits for a line of its output.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    chatroom ovid chat.json 127.0.0.1:5000

EXIT STATUS
    0  shut down by SIGINT, SIGTERM or SIGHUP
    1  a port is in use, or a resource is not available
    2  the command line or the configuration is wrong
    3  a client sent `crash`
    5  the stored state does not match the configuration")]
pub(crate) struct Ovid {
    /// The configuration.
    #[arg(value_name = "CONFIG")]
    configuration: PathBuf,
    /// The box to run, by its address in the configuration.
    #[arg(value_name = "BOX")]
    own: SocketAddr,
    /// The port for clients.
    #[arg(value_name = "PORT")]
    port: Option<u16>,
    /// Override the address of every box. The boxes keep their names and ports.
    #[arg(long, env = "CHATROOM_HOST", value_name = "ADDRESS")]
    host: Option<IpAddr>,
    /// Allow addresses that other machines can reach, without TLS.
    #[arg(long)]
    expose: bool,
    /// The runtime of the server.
    #[arg(long, env = "CHATROOM_RUNTIME", value_enum, default_value_t)]
    runtime: NamedRuntime,
    /// The log level on standard error.
    #[arg(
        long,
        env = "CHATROOM_LOG",
        value_name = "LEVEL",
        value_enum,
        default_value = "warn"
    )]
    log: Verbosity,
    /// The directory in which replicas with the `log` attribute keep their state across restarts.
    ///
    /// There is no default, unless the program runs from cargo's `target` directory, in which case
    /// it uses the subdirectory `state`.
    #[arg(long, env = "CHATROOM_STATE", value_name = "DIR")]
    state: Option<PathBuf>,
}

fn name_of(value: impl ValueEnum) -> String {
    let value = value.to_possible_value();
    value.map_or_else(String::new, |value| value.get_name().to_owned())
}

/// Returns the agents of a box that have a terminal.
fn terminals(composition: &Composition, own: u32) -> Vec<String> {
    let has_terminal = |kind: &str| {
        let kind = composition.types.iter().find(|known| known.name == kind);
        kind.is_some_and(|kind| kind.messages.contains(&"show"))
    };
    let agents = composition
        .agents
        .iter()
        .filter(|agent| agent.servers.contains(&own) && has_terminal(&agent.kind));
    agents.map(|agent| agent.name.clone()).collect()
}

/// Returns a line for each of the first mistakes in a configuration.
fn describe(mistakes: &[Mistake], path: &Path) -> String {
    let path = path.display();
    let line = |mistake: &Mistake| {
        let abridged = Mistake {
            value: abridge(&mistake.value),
            problem: abridge(&mistake.problem),
            ..mistake.clone()
        };
        format!("{path}: {abridged}")
    };
    let mut lines: Vec<_> = mistakes.iter().take(MAX_MISTAKES).map(line).collect();
    if mistakes.len() > MAX_MISTAKES {
        lines.push(format!(
            "{path}: there are more mistakes than these {MAX_MISTAKES}"
        ));
    }
    lines.join("\n")
}

impl Ovid {
    fn read(&self) -> Result<(Vec<SocketAddr>, Composition), Failure> {
        let path = self.configuration.display();
        let hint = "docs/labs/ovid.md in Chatroom's source describes configurations";
        let bytes = input::read(&self.configuration, MAX_SIZE);
        let text = bytes.and_then(input::text);
        let text = text.map_err(|error| Failure::usage(error, hint).at(&path))?;
        let configuration = Configuration::read(&text);
        let configuration = configuration.map_err(|error| Failure::usage(error, hint).at(&path))?;
        let composition = configuration
            .composition()
            .map_err(|mistakes| Failure::usage(describe(&mistakes, &self.configuration), hint))?;
        Ok((configuration.boxes(), composition))
    }

    /// Prepares the folder for this box's state, if it stores any.
    fn open_state(&self, layout: &Layout, host: IpAddr) -> Result<Option<State>, Failure> {
        match self.state.clone().or_else(default_state_directory) {
            Some(all) => layout.open(&all.join(host.to_string()), self.own),
            None if layout.stores(self.own) => Err(Failure::usage(
                "an agent needs a directory for its state",
                "set --state DIR",
            )),
            None => Ok(None),
        }
    }

    pub(crate) fn run(self) -> Result<ExitCode, Failure> {
        let (boxes, composition) = self.read()?;
        let names: Vec<_> = boxes.iter().map(ToString::to_string).collect();
        let Some(id) = boxes.iter().position(|address| *address == self.own) else {
            return Err(Failure::usage(
                format!("{} has no box {}", self.configuration.display(), self.own),
                format!("expected one of {}", names.join(", ")),
            ));
        };
        let at = |address: SocketAddr| match self.host {
            Some(host) => SocketAddr::new(host, address.port()),
            None => address,
        };
        let addresses: BTreeSet<_> = boxes.iter().map(|address| at(*address)).collect();
        if let Some(host) = self.host.filter(|_| addresses.len() < boxes.len()) {
            return Err(Failure::usage(
                format!("two boxes would have the same port on {host}"),
                "run them without --host and CHATROOM_HOST, or give them other ports",
            ));
        }
        // Clients are on this machine, wherever the other boxes are.
        let clients = self.host.unwrap_or(Ipv4Addr::LOCALHOST.into());
        let port = match self.port {
            Some(port) => port,
            None => free_port(clients)?,
        };
        let clients = SocketAddr::new(clients, port);
        let routes = boxes.iter().enumerate();
        let routes: Vec<_> = routes
            .map(|(id, address)| format!("{id}={}", at(*address)))
            .collect();
        let mut options = vec![
            id.to_string(),
            boxes.len().to_string(),
            port.to_string(),
            format!("--clients={clients}"),
            // The base port is unused, but must not collide with the client port.
            "--base-port=1".to_owned(),
            format!("--listen={}", at(self.own)),
            format!("--route={}", routes.join(",")),
            format!("--runtime={}", self.runtime.name),
            format!("--log={}", name_of(self.log)),
        ];
        if self.expose {
            options.extend(["--expose".to_owned(), "--insecure".to_owned()]);
        }
        let serve = Serve::of(options)?;
        let terminals = if self.port.is_none() {
            terminals(&composition, id as u32)
        } else {
            Vec::new()
        };
        let terminal_count = terminals.len();
        if terminal_count > MAX_TERMINALS {
            return Err(Failure::usage(
                format!(
                    "box {} has {terminal_count} terminals: expected at most {MAX_TERMINALS}",
                    self.own
                ),
                "put fewer agents in this box, or give a PORT to run it without terminals",
            ));
        }
        let layout = Layout::new(&self.configuration, &boxes, &composition);
        let state = self.open_state(&layout, clients.ip())?;
        terminal::serve(clients, terminals);
        let node = |id, servers, incarnation| {
            let mut config = Config::new(id, servers);
            config.incarnation = incarnation;
            config.limits.masters += terminal_count;
            config.ephemeral = state.is_none();
            // The box exits if its chat is told to crash, or if its agents reject their stored
            // state.
            config.protocol = ServiceList::new()
                .with::<Room>("chat", names)
                .essential()
                .with::<Agents>(AGENTS, composition)
                .essential();
            Node::<Services>::new(config)
        };
        let Some(state) = &state else {
            return serve.run_node(None, node);
        };
        let outcome = serve.run_node(Some(state.folder.clone()), node);
        outcome.inspect_err(|_| state.roll_back())
    }
}

/// Returns a port that is free now.
fn free_port(host: IpAddr) -> Result<u16, Failure> {
    let found = TcpListener::bind((host, 0)).and_then(|listener| listener.local_addr());
    let denied = |error| {
        Failure::denied(
            format!("{host}: {error}"),
            "is that an address of this machine?",
        )
    };
    found.map(|address| address.port()).map_err(denied)
}
