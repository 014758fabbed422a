//! `chatroom serve`: runs one server of a grid until a signal or a crash ends it.

use crate::choice::Choice;
use crate::client_addresses;
use crate::commit_by::CommitBy;
use crate::environment::{check_environment, has_variables};
use crate::failure::Failure;
use crate::grid::StartConfig;
use crate::grid_file::GridFile;
use crate::hints::ServerInfo;
use crate::liveness::{HANG_TIMEOUT, Liveness, Monitored};
use crate::logging::{self, LogFormat, Verbosity};
use crate::metrics::{self, Metrics, Ready};
use crate::observer::Reporter;
use crate::order::Order;
use crate::process::{self, CRASHED, Runtime, UNFINISHED};
use crate::protocol_options::{Durability, Frame, VoteBy};
use crate::reload;
use crate::server::{AnyServer, NodeWrapper};
use crate::settings::{self, Settings};
use crate::site::{Route, Site};
use crate::state;
use crate::supervisor::{Calls, Recovery};
use crate::switch::Switch;
use crate::tapped::Tapped;
use crate::threads;
use crate::tls::{Tls, TlsMetrics};
use crate::watchdog;
use chatroom_agents::{AgentType, Agents};
use chatroom_commit::PIPELINE_MAX;
use chatroom_core::{Config, ConfigError, LINKS, MASTERS, Node, Protocol, Times};
use chatroom_driver::{Addresses, Error, Outcome, Remotes};
use chatroom_record::Recorder;
use chatroom_tls::{HANDSHAKE, Secured};
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, FromArgMatches};
use std::fmt::Display;
use std::fs::File;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::str::FromStr;
use std::sync::{Arc, OnceLock};

/// The lowest port for masters with `ID N PORT`. The ports below are for the links of the largest
/// grid.
const MIN_MASTER_PORT: u16 = 10_000;

/// Run one server of a grid.
///
/// Server ID of N accepts links from servers with higher ids on port BASE + ID, dials those with
/// lower ids, and accepts commands from masters on PORT: `get`, `alive`, `broadcast TEXT`, `crash`
/// and `watch`, one per line. On SIGINT, SIGTERM or SIGHUP it sends everything that it has
/// accepted, then exits. Under `nohup`, SIGHUP stays ignored.
///
/// With --grid, SIGHUP reloads the file instead: servers that were added, removed or moved are
/// updated, and all other sessions continue.
///
/// Every option can also be set by the environment variable shown with it. An empty variable counts
/// as unset; an unknown one that begins with CHATROOM_ is an error. An option without a value is
/// switched on by 1, true, yes, on, t or y, and off by 0, false, no, off, f or n.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    Server 1 of a grid of 3, on another address, with a log of its connections:

        chatroom serve 1 3 10001 --host 127.0.0.2 --log info

    The same, configured by environment variables:

        CHATROOM_HOST=127.0.0.2 CHATROOM_LOG=info chatroom serve 1 3 10001

EXIT STATUS
    0  shut down by SIGINT, SIGTERM or SIGHUP
    1  a port is in use, or a resource is not available
    2  the command line is wrong
    3  a master sent `crash`
    4  shut down by a signal before everything accepted had arrived, or while it hung
    5  the server cannot run with what its files (--state) contain")]
pub struct Serve {
    /// The id of this server, starting at 0.
    #[arg(
        id = "ID",
        required_unless_present = "grid",
        allow_negative_numbers = true,
        value_parser = expecting::<u32>("a number from 0, below N")
    )]
    pub(crate) id: Option<u32>,
    /// The number of servers in the grid.
    #[arg(
        value_name = "N",
        required_unless_present = "grid",
        requires = "master_port",
        allow_negative_numbers = true,
        value_parser = expecting::<u32>("a number from 1 to 1024")
    )]
    pub(crate) servers: Option<u32>,
    /// The port for masters, at least 10000.
    #[arg(
        value_name = "PORT",
        required_unless_present = "grid",
        allow_negative_numbers = true,
        value_parser = expecting::<u16>("a port from 10000 to 65535")
    )]
    pub(crate) master_port: Option<u16>,

    /// Read the grid from a file, instead of N and PORT.
    ///
    /// The file has the grid's name and the addresses and options of its servers;
    /// `chatroom grid example 3` prints one. The command line takes precedence, then the
    /// environment, then the server's own table in the file, then the file's options for all
    /// servers.
    #[arg(
        long,
        env = "CHATROOM_GRID",
        value_name = "FILE",
        help_heading = "Grid"
    )]
    pub(crate) grid: Option<PathBuf>,
    /// Reload that file whenever it changes, not only on SIGHUP. It is checked once a second.
    #[arg(
        long,
        env = "CHATROOM_WATCH_GRID",
        value_parser = Switch,
        help_heading = "Grid"
    )]
    pub(crate) watch_grid: bool,
    /// The id of this server in the grid's file.
    #[arg(
        id = "id",
        long = "id",
        env = "CHATROOM_ID",
        value_name = "ID",
        help_heading = "Grid",
        value_parser = expecting::<u32>("the id of a server in the grid's file")
    )]
    own_id: Option<u32>,
    /// Take the id from the end of the host name, as in `chatroom-2` in a StatefulSet.
    #[arg(
        id = "id-from-hostname",
        long = "id-from-hostname",
        env = "CHATROOM_ID_FROM_HOSTNAME",
        value_parser = Switch,
        help_heading = "Grid"
    )]
    id_from_hostname: bool,
    /// The address on which this server accepts links from other servers.
    #[arg(
        long,
        env = "CHATROOM_LISTEN",
        value_name = "ADDRESS:PORT",
        help_heading = "Grid",
        value_parser = expecting::<SocketAddr>("an address with a port, such as 127.0.0.1:3000 or [::1]:3000")
    )]
    pub(crate) listen: Option<SocketAddr>,
    /// The address on which this server accepts masters.
    #[arg(
        long,
        env = "CHATROOM_MASTERS",
        value_name = "ADDRESS:PORT",
        help_heading = "Grid",
        value_parser = expecting::<SocketAddr>("an address with a port, such as 127.0.0.1:10000 or [::1]:10000")
    )]
    pub(crate) masters: Option<SocketAddr>,
    /// Dial a server at another address than the grid's, as in `0=192.0.2.1:3000`.
    ///
    /// For relays, and for servers that reach each other at different addresses. A host name is
    /// resolved again when it is dialled.
    #[arg(
        long,
        env = "CHATROOM_ROUTE",
        value_name = "ID=HOST:PORT",
        help_heading = "Grid",
        value_delimiter = ',',
        value_parser = Route::from_str
    )]
    pub(crate) route: Vec<Route>,
    /// The contents of the grid's file.
    #[arg(skip)]
    pub(crate) file: Option<GridFile>,
    /// The types of the agents that the file may have.
    #[arg(skip = crate::agent_types::types())]
    pub(crate) types: Vec<AgentType>,
    /// The calls into own agents, if the server may run any.
    #[arg(skip)]
    pub(crate) calls: OnceLock<&'static Calls>,
    /// Whether the routes come from the command line or the environment, not from the file.
    #[arg(skip)]
    pub(crate) has_own_routes: bool,

    /// The protocol to run, the same on all servers of a grid.
    #[arg(long, env = "CHATROOM_PROTOCOL", value_enum, default_value = "chat")]
    pub(crate) protocol: Choice,
    /// This server's failure domain, unless the grid's file has one (--protocol agents only).
    ///
    /// For surroundings that decide where a server runs, such as Kubernetes. If one server has this
    /// option, all need it.
    #[arg(long, env = "CHATROOM_ZONE", value_name = "NAME", value_parser = crate::agent_types::zone)]
    pub(crate) zone: Option<String>,
    /// The order in which servers deliver messages (--protocol chat only).
    #[arg(
        long,
        env = "CHATROOM_ORDER",
        value_name = "ORDER",
        value_enum,
        default_value = "fifo"
    )]
    pub(crate) order: Order,
    /// The commit protocol (--protocol commit only).
    #[arg(
        long,
        env = "CHATROOM_COMMIT",
        value_name = "HOW",
        value_enum,
        default_value = "3pc"
    )]
    pub(crate) commit: CommitBy,
    /// The number of transactions that may run concurrently (--protocol commit only).
    #[arg(
        long,
        env = "CHATROOM_PIPELINE",
        value_name = "N",
        default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=i64::from(PIPELINE_MAX))
    )]
    pub(crate) pipeline: u32,
    /// How the server votes (--protocol commit only).
    #[arg(
        long,
        env = "CHATROOM_VOTE",
        value_name = "HOW",
        value_enum,
        default_value = "command"
    )]
    pub(crate) vote: VoteBy,
    /// How replies to masters are delimited (--protocol chat, commit, paxos and chain).
    #[arg(
        long,
        env = "CHATROOM_FRAMING",
        value_name = "HOW",
        value_enum,
        default_value = "lines"
    )]
    pub(crate) framing: Frame,
    /// The initial voters of a new group, as in 0,1,2 (--protocol paxos and kv, and --order total).
    ///
    /// The default is every server of the grid. With this option the group starts once all of these
    /// are up at the same time; later, `add`, `remove` and `replace` change the voters.
    #[arg(
        long,
        env = "CHATROOM_MEMBERS",
        value_name = "IDS",
        value_delimiter = ',',
        value_parser = expecting::<u32>("ids of servers, such as 0,1,2")
    )]
    pub(crate) members: Vec<u32>,
    /// Where data must be stored before it is acknowledged (--protocol paxos and kv, and --order
    /// total).
    #[arg(
        long,
        env = "CHATROOM_DURABILITY",
        value_name = "WHERE",
        value_enum,
        default_value = "disk"
    )]
    pub(crate) durability: Durability,
    /// The directory for persistent state (--protocol commit, paxos and kv, --order total, and agents).
    ///
    /// Each server uses its own folder there, HOST/BASE-PROTOCOL-ID, or GRID-PROTOCOL-ID with
    /// --grid. It does not start with a new folder if another one probably has its data, because its id
    /// and a port are the same. Only the server's user may read its files. An installed program has no
    /// default; one that runs from cargo's folder `target` uses `state` in that folder.
    #[arg(long, env = "CHATROOM_STATE", value_name = "DIR")]
    pub(crate) state: Option<PathBuf>,
    /// The runtime of the server. It makes no difference to clients and peers.
    #[arg(long, env = "CHATROOM_RUNTIME", value_enum, default_value = "std")]
    runtime: Runtime,
    /// The address of all servers of the grid, for links and masters.
    ///
    /// All of them run on one machine. An address that is not a loopback address also requires
    /// --expose.
    #[arg(
        long,
        env = "CHATROOM_HOST",
        value_name = "ADDRESS",
        default_value = "127.0.0.1",
        value_parser = expecting::<IpAddr>("an IP address, such as 127.0.0.1 or ::1")
    )]
    pub(crate) host: IpAddr,
    /// Allow addresses that other machines can reach.
    ///
    /// Without TLS, they also require --insecure.
    #[arg(long, env = "CHATROOM_EXPOSE", value_parser = Switch)]
    expose: bool,
    /// Allow such addresses without TLS.
    ///
    /// Nothing is encrypted or authenticated then: anyone who can reach the ports can read every
    /// message, broadcast in any server's name, and crash the server.
    #[arg(long, env = "CHATROOM_INSECURE", value_parser = Switch)]
    insecure: bool,
    /// The link port of server 0. Server ID uses BASE + ID.
    #[arg(
        long,
        env = "CHATROOM_BASE_PORT",
        value_name = "BASE",
        default_value = "3000",
        value_parser = expecting::<NonZeroU16>("a port from 1 to 65535")
    )]
    pub(crate) base_port: NonZeroU16,
    /// The log level on standard error.
    #[arg(
        long,
        env = "CHATROOM_LOG",
        value_name = "LEVEL",
        value_enum,
        default_value = "warn"
    )]
    log: Verbosity,
    /// The format of the log.
    #[arg(
        long,
        env = "CHATROOM_LOG_FORMAT",
        value_name = "HOW",
        value_enum,
        default_value = "text"
    )]
    log_format: LogFormat,
    /// The seed for the random jitter between dials.
    #[arg(long, env = "CHATROOM_SEED", default_value_t = 0)]
    seed: u64,
    /// Record every call into the protocol and its outputs in FILE.
    ///
    /// FILE must not exist. If it is a directory, a new file is created in it.
    #[arg(long, env = "CHATROOM_RECORD", value_name = "FILE")]
    pub(crate) record: Option<PathBuf>,
    /// Serve `GET /metrics` on this address, in the Prometheus text format or as OpenMetrics.
    ///
    /// `/healthz` and `/readyz` are served too, for `chatroom health`.
    ///
    /// The scraper's Accept header selects the format. The values are updated when the server is
    /// active, at most four times a second, so they are at most 250 ms and a heartbeat old. An
    /// address that is not a loopback address also requires --expose.
    #[arg(
        long,
        env = "CHATROOM_METRICS",
        value_name = "ADDRESS:PORT",
        value_parser = expecting::<SocketAddr>("an address with a port, such as 127.0.0.1:9100 or [::1]:9100")
    )]
    metrics: Option<SocketAddr>,
    /// The servers that must be up for `GET /readyz` to succeed.
    #[arg(
        long,
        env = "CHATROOM_READY",
        value_name = "WHO",
        value_enum,
        default_value = "majority"
    )]
    ready: Ready,

    #[command(flatten)]
    pub(crate) recovery: Recovery,
    #[command(flatten)]
    pub(crate) tls: Tls,
    #[command(flatten)]
    pub(crate) settings: Settings,
}

/// How a server runs a protocol.
pub(crate) struct Service<P: Protocol> {
    pub(crate) options: P::Options,
    /// Those of the options that differ from their defaults, as on the command line.
    pub(crate) non_default: Vec<String>,
    /// The protocol's name in those of its folders, if it stores anything.
    pub(crate) folder: Option<&'static str>,
    /// Why the number of servers cannot change while they run, if it cannot.
    pub(crate) fixed: Option<&'static str>,
}

impl<P: Protocol> Service<P> {
    pub(crate) fn new(options: P::Options) -> Self {
        let is_fixed = !P::RESIZES;
        Self {
            options,
            non_default: Vec::new(),
            folder: (!P::VOLUMES.is_empty()).then_some(P::WORD),
            fixed: is_fixed.then_some("its protocol needs the number that it started with"),
        }
    }
}

/// Returns a value parser whose error says what was expected.
fn expecting<T: FromStr>(what: &'static str) -> impl Fn(&str) -> Result<T, String> + Clone {
    move |text| text.parse().map_err(|_| format!("expected {what}"))
}

impl Serve {
    /// Runs the server until it ends.
    ///
    /// # Errors
    /// The options conflict, or the system denied a resource.
    pub fn run(self) -> Result<ExitCode, Failure> {
        process::abort_on_panic();
        // To list the options takes a quarter of a start.
        if has_variables() {
            check_environment(&Self::augment_args(clap::Command::new("serve")))?;
        }
        self.check_master_port()?;
        self.protocol.in_order(self.order).run(&self, false)
    }

    /// Returns the options without their environment variables.
    pub(crate) fn command() -> clap::Command {
        Self::augment_args(clap::Command::new("serve")).mut_args(|arg| arg.env(None))
    }

    /// Parses the options of a server as on the command line, but without the environment.
    ///
    /// # Errors
    /// Names the first invalid option.
    pub fn of(options: impl IntoIterator<Item = String>) -> Result<Self, Failure> {
        let command = Self::command().no_binary_name(true);
        let matches = command.try_get_matches_from(options);
        let serve = matches.and_then(|matches| Self::from_arg_matches(&matches));
        serve.map_err(|error| Failure::usage(error.to_string().trim_end(), "see `serve --help`"))
    }

    fn check_master_port(&self) -> Result<(), Failure> {
        match self.master_port {
            Some(port @ ..MIN_MASTER_PORT) if self.file.is_none() => Err(Failure::usage(
                format!("master port {port}: expected {MIN_MASTER_PORT} to 65535"),
                "the ports below are for the links between servers",
            )),
            _ => Ok(()),
        }
    }

    /// Runs a server until it ends. With `only_check` it only finds out whether it could run, as far
    /// as this can be known on another machine.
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
                "remove them, or the option",
            ));
        }
        let site = self.site()?;
        let mut config = self.config::<P>(&site, service.options)?;
        if only_check {
            return Ok(ExitCode::SUCCESS);
        }
        let non_default = [settings::non_default(&config), service.non_default].concat();
        if self.tls.is_on() {
            // The first line of a link follows the TLS handshake, which has its own timeout.
            config.times.greeting = config.times.greeting + HANDSHAKE;
        }
        let state = match service.folder {
            None => None,
            Some(_) if config.ephemeral && self.state.is_none() => None,
            Some(_) if config.ephemeral => {
                return Err(Failure::usage(
                    "--state conflicts with --durability memory, which stores nothing",
                    "remove one of the two",
                ));
            }
            Some(protocol) => Some(state::directory(self, &site, protocol)?),
        };
        match state.as_ref().zip(service.folder) {
            Some((folder, Agents::WORD)) => state::check_groups(folder, P::WORD != Agents::WORD)?,
            // Without --state the files are what a lab's script left.
            Some((folder, "commit")) if self.state.is_some() => {
                state::check_algorithm(folder, self.commit)?;
            }
            _ => {}
        }
        let server = Node::<P>::new(config.clone()).map_err(config_failure)?;
        let mut server = server.with_memory(chatroom_driver::huge_pages);
        if self.framing == Frame::Length {
            server = server.with_framed_replies();
        }
        let server = match &self.record {
            None => server.boxed(),
            Some(path) => {
                let mut header = settings::header_of(&config, &self.settings.chat());
                header.extend((P::WORD == Agents::WORD).then_some(settings::AGENTS));
                record(server, &header, path)?.boxed()
            }
        };
        let times = config.times;
        self.launch(server, site, state, service.fixed, times, non_default)
    }

    /// Runs the node that `make` returns for an id, a number of servers and an incarnation, until it
    /// ends. It keeps its files in `state`. Options for limits and times have no effect.
    ///
    /// # Errors
    /// The options conflict, `make` fails, or the system denied a resource.
    pub fn run_node<P, E>(
        &self,
        state: Option<PathBuf>,
        make: impl FnOnce(u32, u32, u64) -> Result<Node<P>, E>,
    ) -> Result<ExitCode, Failure>
    where
        P: Protocol,
        Node<P>: Send,
        E: Display,
    {
        self.run_wrapped(state, make, NodeWrapper::boxed)
    }

    /// Does the same as [`run_node`](Self::run_node), and shows `tap` each event of the protocol before the
    /// server sends or stores anything that follows from it.
    ///
    /// # Errors
    /// As `run_node`.
    pub fn run_tapped<P, E>(
        &self,
        state: Option<PathBuf>,
        make: impl FnOnce(u32, u32, u64) -> Result<Node<P>, E>,
        tap: impl FnMut(&P::Event) + Send + 'static,
    ) -> Result<ExitCode, Failure>
    where
        P: Protocol,
        Node<P>: Send,
        E: Display,
    {
        self.run_wrapped(state, make, |node| Tapped::new(node, Box::new(tap)).boxed())
    }

    fn run_wrapped<'a, P: Protocol, E: Display>(
        &self,
        state: Option<PathBuf>,
        make: impl FnOnce(u32, u32, u64) -> Result<Node<P>, E>,
        wrap: impl FnOnce(Node<P>) -> AnyServer<'a>,
    ) -> Result<ExitCode, Failure> {
        let site = self.site()?;
        let server = make(site.id, site.servers(), process::incarnation())
            .map_err(|error| Failure::usage(error, "`serve --help` describes ID and N"))?;
        process::abort_on_panic();
        let server = wrap(server.with_memory(chatroom_driver::huge_pages));
        self.launch(server, site, state, None, Times::default(), Vec::new())
    }

    /// Runs a server with these files. `fixed` is why the number of servers cannot change, if it cannot.
    fn launch(
        &self,
        server: AnyServer<'_>,
        site: Site,
        state: Option<PathBuf>,
        fixed: Option<&'static str>,
        times: Times,
        non_default: Vec<String>,
    ) -> Result<ExitCode, Failure> {
        let remotes: Remotes = site.remotes.iter().cloned().collect();
        let addresses = Addresses {
            listeners: self.listeners(&site),
            remotes: remotes.clone(),
            state,
        };
        self.check_threads(site.servers(), !server.volumes().is_empty())?;
        let (stop, hangups) = match self.file {
            None => (process::stop()?, None),
            Some(_) => {
                let (stop, hangups) = process::stop_and_hangups()?;
                (stop, Some(hangups))
            }
        };
        let log = logging::start(self.log, self.log_format);
        let (layer, tls) = self.tls.layer(&site)?.unzip();
        if let Some(hangups) = hangups {
            let own = tls.as_ref().map(|tls| tls.own.clone());
            reload::follow(self, &site, remotes, own, hangups, fixed)?;
        }
        for (option, agent) in self.recovery.given() {
            tracing::warn!(
                server = site.id,
                "running with {option} {agent}: remove the option once the agent is repaired"
            );
        }
        let liveness = Liveness::new(times.patience(HANG_TIMEOUT));
        let calls = self.calls.get().copied();
        let watchdog = watchdog::start(site.id, Arc::clone(&liveness), calls, &stop)?;
        let measured = self
            .metrics
            .map(|at| self.serve_metrics(&site, at, tls, &liveness));
        let (metrics, metrics_at) = measured.transpose()?.unzip();
        let server_info = ServerInfo {
            id: site.id,
            servers: site.servers(),
            times,
        };
        let grid = StartConfig {
            server: site.id,
            links: site.links,
            remotes: site.remotes.clone(),
            masters: site.masters,
            metrics: metrics_at,
            runtime: self.runtime.name(),
            access: self.access(&site),
            non_default,
            // In the lab's chain, N only bounds the ids of the replicas to come.
            expects_all: self.protocol != Choice::Chain || self.file.is_some(),
        };
        let reporter = Reporter::new(server_info, grid, metrics);
        let machine = Monitored::new(Secured::new(server, layer), liveness);
        let outcome = self.runtime.run(machine, addresses, reporter, &stop);
        drop(watchdog);
        match outcome {
            Ok(Outcome::Done) => {
                drop(log);
                Ok(ExitCode::SUCCESS)
            }
            Ok(Outcome::Unfinished) => {
                tracing::warn!("stopped before all accepted messages were delivered");
                drop(log);
                Ok(ExitCode::from(UNFINISHED))
            }
            Ok(Outcome::Crash) => std::process::exit(CRASHED.into()),
            Err(error) => Err(self.failure(site.id, &error)),
        }
    }

    /// Checks that the system allows the threads that the server needs with all peers and one
    /// master connected. `stores` is whether it has files.
    fn check_threads(&self, servers: u32, stores: bool) -> Result<(), Failure> {
        let log = usize::from(self.log != Verbosity::Off);
        let scrapers = self.metrics.map_or(0, |_| metrics::THREADS);
        let (runtime, hint) = match self.runtime {
            // One reader per connection, if all are busy.
            Runtime::Std => (
                servers as usize,
                "raise the limit (ulimit -u, or pids.max of the control group), or use --runtime smol, which needs no thread per connection",
            ),
            // The thread of async-io.
            Runtime::Smol => (
                1,
                "raise the limit (ulimit -u, or pids.max of the control group)",
            ),
        };
        let count = log + scrapers + watchdog::THREADS + runtime + usize::from(stores);
        threads::check(count).map_err(|(made, cause)| {
            let server = format!("a server in a grid of {servers} on {}", self.runtime.name());
            Failure::denied(
                format!("{server} needs {count} additional threads, but only {made} can be started: {cause}"),
                hint,
            )
        })
    }

    /// Serves metrics at an address. Returns the bound address, whose port the system chose if it
    /// was 0.
    fn serve_metrics(
        &self,
        site: &Site,
        at: SocketAddr,
        tls: Option<TlsMetrics>,
        liveness: &Arc<Liveness>,
    ) -> Result<(Arc<Metrics>, SocketAddr), Failure> {
        self.check_exposure(at.ip())?;
        let metrics = Metrics::new(site.id, site.servers(), self.runtime.name());
        metrics.monitor(Arc::clone(liveness));
        let others = tls.into_iter().map(|tls| Box::new(tls) as _).collect();
        let at = metrics.serve(at, self.ready, others)?;
        Ok((metrics, at))
    }

    /// Rejects an address that other machines can reach, unless --expose is given.
    fn check_exposure(&self, address: IpAddr) -> Result<(), Failure> {
        let hint = "use --expose to allow this; see `chatroom serve --help`";
        process::check_exposure(address, self.expose, hint)
    }

    fn config<P: Protocol>(
        &self,
        site: &Site,
        options: P::Options,
    ) -> Result<Config<P::Options>, Failure> {
        let mut config = Config::new(site.id, site.servers());
        config.seed = self.seed;
        config.grid = site.grid.as_deref().unwrap_or_default().into();
        if let Some(file) = &self.file {
            config.clients = client_addresses::list(file)?.into();
        }
        config.incarnation = process::incarnation();
        config.protocol = options;
        config.ephemeral = self.durability == Durability::Memory;
        self.settings.apply(&mut config);
        Node::<P>::check(&config).map_err(config_failure)?;
        self.settings.check()?;
        let last = site.servers() - 1;
        if let Some(id) = self.members.iter().find(|id| **id > last) {
            return Err(Failure::usage(
                format!("--members contains server {id}, but the grid has servers 0 to {last}"),
                "only servers of the grid can be members",
            ));
        }
        Ok(config)
    }

    /// Determines the server's id and addresses, and rejects addresses that the options do not
    /// allow.
    pub(crate) fn site(&self) -> Result<Site, Failure> {
        let site = Site::of(self)?;
        let mut ports = vec![site.links, site.masters];
        ports.extend(self.metrics);
        ports.retain(|address| address.port() != 0);
        if (1..ports.len()).any(|index| ports[..index].contains(&ports[index])) {
            return Err(Failure::usage(
                format!("server {} would listen twice on the same port", site.id),
                "links, masters and metrics each need their own port",
            ));
        }
        for address in [site.links.ip(), site.masters.ip()] {
            self.check_exposure(address)?;
            if !(address.to_canonical().is_loopback() || self.tls.is_on() || self.insecure) {
                return Err(Failure::usage(
                    format!(
                        "{address} can be reached from other machines, but TLS is not configured"
                    ),
                    "set --tls-cert, --tls-key and --tls-ca, or use --insecure to allow everybody on that \
                     network to run all commands",
                ));
            }
        }
        Ok(site)
    }

    /// Describes who may connect, and from where.
    fn access(&self, site: &Site) -> String {
        let reach = |address: SocketAddr| match address.ip().to_canonical().is_loopback() {
            true => "any local process",
            false => "any host",
        };
        let (links, masters) = (reach(site.links), reach(site.masters));
        match &site.grid {
            Some(grid) if self.tls.is_on() => format!(
                "connections require a certificate of grid {grid}: \
                 links from {links}, masters from {masters}"
            ),
            _ if links == masters => {
                format!("no authentication: {masters} can run all commands")
            }
            _ => format!(
                "no authentication: {masters} can run all commands, \
                 {links} can connect as a server"
            ),
        }
    }

    fn listeners(&self, site: &Site) -> Vec<SocketAddr> {
        let mut listeners = vec![site.links; 2];
        listeners[usize::from(LINKS.0)] = site.links;
        listeners[usize::from(MASTERS.0)] = site.masters;
        listeners
    }

    /// Returns the grid's file, if one is used, and the id of this server in it.
    ///
    /// ID, N and PORT on the command line take precedence over a file from the environment.
    ///
    /// # Errors
    /// The file cannot be read, is invalid, or has no such server.
    pub fn read_grid(&self, given: &ArgMatches) -> Result<Option<(GridFile, u32)>, Failure> {
        let is_given = |id| given.value_source(id) == Some(ValueSource::CommandLine);
        let Some(path) = &self.grid else {
            if is_given("id") {
                return Err(Failure::usage(
                    "--id conflicts with ID, N and PORT",
                    "--id selects a server in a grid's file: use it with --grid",
                ));
            }
            return Ok(None);
        };
        if self.servers.is_some() {
            return match given.value_source("grid") {
                Some(ValueSource::CommandLine) => Err(Failure::usage(
                    "--grid conflicts with ID, N and PORT",
                    "the grid's file contains these values: use --id instead",
                )),
                _ => Ok(None),
            };
        }
        if is_given("host") || is_given("base_port") {
            return Err(Failure::usage(
                "--grid conflicts with --host and --base-port",
                "the grid's file contains the addresses: --listen and --masters override them",
            ));
        }
        let file = GridFile::read(path)?;
        let id = self.own_id()?;
        if id >= file.servers() {
            return Err(Failure::usage(
                format!("{} has no server {id}", path.display()),
                format!("its servers are 0 to {}", file.servers() - 1),
            ));
        }
        Ok(Some((file, id)))
    }

    /// Uses the grid of `file`, whose options were the defaults when `given` was parsed.
    pub fn use_grid(&mut self, file: GridFile, given: &ArgMatches) {
        self.file = Some(file);
        self.has_own_routes = matches!(
            given.value_source("route"),
            Some(ValueSource::CommandLine | ValueSource::EnvVariable)
        );
    }

    /// Returns the id of this server in the grid's file.
    pub(crate) fn own_id(&self) -> Result<u32, Failure> {
        if let Some(id) = self.id.or(self.own_id) {
            return Ok(id);
        }
        if !self.id_from_hostname {
            return Err(Failure::usage(
                "the id of this server is missing",
                "add it, as in `serve 0 --grid FILE`, or use --id-from-hostname if the host name ends in it",
            ));
        }
        let uname = rustix::system::uname();
        let host = uname.nodename().to_string_lossy();
        id_of_host(&host).ok_or_else(|| {
            Failure::usage(
                format!("the host name {host} does not end in a server id"),
                "expected a name such as chatroom-2; or use --id ID",
            )
        })
    }

    fn failure(&self, id: u32, error: &Error) -> Failure {
        let Error::Bind {
            listener,
            address,
            cause,
        } = error
        else {
            return process::failure(error);
        };
        if cause.kind() != ErrorKind::AddrInUse {
            return process::failure(error);
        }
        let port = if *listener == MASTERS {
            "the master port"
        } else {
            "the link port"
        };
        Failure::denied(
            format!("{address}, {port} of server {id}, is already in use"),
            "stop the server that runs there, or use another port, --base-port or --host",
        )
    }
}

/// Parses the id at the end of the first label of a host name.
fn id_of_host(name: &str) -> Option<u32> {
    let (_, id) = name.split('.').next()?.rsplit_once('-')?;
    id.parse().ok()
}

/// Reports an invalid value under the name of its command-line option.
fn config_failure(error: ConfigError) -> Failure {
    let hint = "`chatroom serve --help` describes each value";
    match error {
        ConfigError::Servers(_) => Failure::usage(error, "N is the number of servers in the grid"),
        ConfigError::Id { .. } => Failure::usage(error, "ids start at 0"),
        ConfigError::Limit {
            name,
            value,
            min,
            max,
        } => Failure::usage(
            format!("{} {value}: expected {min} to {max}", limit_option(name)),
            match name {
                "lag" => "--max-lag must be at least --max-high-water",
                _ => hint,
            },
        ),
        ConfigError::Conflict {
            name,
            value,
            other,
            of,
            least,
        } => Failure::usage(
            format!(
                "{} {of} requires {} of at least {least}, but it is {value}",
                limit_option(other),
                limit_option(name)
            ),
            hint,
        ),
        ConfigError::Time { name, value, min } => Failure::usage(
            format!(
                "--{name} {}: expected {} to 3600000 ms",
                value / 1000,
                min.div_ceil(1000)
            ),
            match name {
                "suspicion" => "--suspicion must be longer than --heartbeat",
                "backoff-max" => "--backoff-max must be at least --backoff-min",
                _ => hint,
            },
        ),
        ConfigError::Grid(_) | _ => Failure::usage(error, hint),
    }
}

/// Returns the option for the limit that the core calls `name`.
fn limit_option(name: &str) -> String {
    format!("--max-{name}")
}

/// Wraps the server in a recorder that writes to `path`.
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
        .map_err(|e| {
            Failure::denied(
                format!("cannot record in {}: {e}", path.display()),
                "give a file that does not exist, in an existing directory",
            )
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_name_ends_in_the_id() {
        for (name, id) in [
            ("chatroom-2", Some(2)),
            ("a-b-10.chatroom.default.svc", Some(10)),
            ("chatroom", None),
            ("chatroom-x", None),
            ("chatroom2", None),
            ("", None),
        ] {
            assert_eq!(id_of_host(name), id, "{name}");
        }
    }
}
