//! `chatroom up`: a web UI for a grid that this command starts, that runs elsewhere, or that was
//! recorded.

mod script;

use super::cert::{ROLES, known_role};
use super::connection;
use super::{programs, replay};
use chatroom_agents::injected_bugs::Flaw;
use chatroom_host::failure::Failure;
use chatroom_host::input;
use chatroom_host::output;
use chatroom_host::parts::NamedRuntime;
use chatroom_host::process::{self, LIMITS};
use chatroom_serve::{Choice, ClientAddresses, Order};
use chatroom_tls::{Credentials, Files, Holder, NodeNames, Role};
use chatroom_up::{
    Foreign, MAX_SERVERS, Networks, RecordedEvent, Settings, Source, Started, Watched,
};
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use std::env;
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The longest trace, in bytes.
const MAX_TRACE: usize = 256 << 20;

/// Start a grid on this machine and watch it in the browser.
///
/// Prints the address of a page that shows the servers, their links and their logs live. There you
/// can kill, stop and restart servers, cut and slow down links, and save all these actions as a
/// plan for `chatroom sim replay`. Ctrl-C stops the page and all servers.
///
/// With --grid, the page shows a grid that runs elsewhere. With --recording it shows a past run,
/// and with --script it shows the run of a lab script.
///
/// The page can only be opened on this machine, and only at the printed address.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    Seven servers with --protocol paxos:

        chatroom up 7 --protocol paxos

    A demo shop whose agents you can move, replicate and split, then the same with an injected bug:

        chatroom up --protocol agents
        chatroom up --protocol agents --broken all-send

    A script that a student's servers have failed:

        chatroom up --script failed.input --servers ~/lab

    A run of the simulator:

        chatroom sim trace 77.plan --format json > 77.json
        chatroom up --recording 77.json

EXIT STATUS
    0  shut down by SIGINT, SIGTERM or SIGHUP
    1  a port is in use, a file can't be used, or a resource is not available
    2  the command line, the grid file or the script is wrong")]
pub(crate) struct Up {
    /// The number of servers.
    #[arg(value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=i64::from(MAX_SERVERS)))]
    servers: u16,
    /// The protocol to run.
    #[arg(long, value_enum, default_value = "chat")]
    protocol: Choice,
    /// The order in which servers deliver messages (--protocol chat only).
    #[arg(long, value_enum, default_value = "fifo")]
    order: Order,
    /// The runtime of the servers.
    #[arg(long, value_enum, default_value_t)]
    runtime: NamedRuntime,
    /// Start third-party servers, such as a student's: runs ./build in this directory, then
    /// ./process ID N PORT for each server. --protocol says which lab they implement: chat, paxos
    /// or commit.
    #[arg(
        long = "servers",
        value_name = "DIR",
        conflicts_with_all = ["order", "runtime", "grid", "recording"]
    )]
    foreign: Option<PathBuf>,
    /// Run a script for the chat, commit, paxos or chain lab as `chatroom master` does, and show
    /// the run. The lab and the number of servers are inferred from the script. With this option,
    /// --servers may name an archive, and the servers are built and run in the sandbox of
    /// `chatroom grade`.
    #[arg(
        long,
        value_name = "FILE",
        conflicts_with_all = ["servers", "protocol", "order", "runtime", "broken", "grid", "recording"]
    )]
    script: Option<PathBuf>,
    /// Inject a bug into the servers of --protocol agents. `chatroom sim broken --protocol agents`
    /// lists the bugs.
    #[arg(long, value_name = "NAME", value_parser = injected_bug, conflicts_with_all = ["foreign", "grid", "recording"])]
    broken: Option<Flaw>,
    /// The port of the page, or 0 for any free one.
    #[arg(long, default_value_t = 0)]
    port: u16,
    /// Watch the already running grid that this file describes, instead of starting servers.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["servers", "protocol", "order", "runtime"])]
    grid: Option<PathBuf>,
    /// What the page may do to the watched grid: read, write (send messages) or admin (also crash
    /// servers, reconfigure agents, and retry or skip the stuck calls of entities).
    ///
    /// With TLS, the page's certificate may allow less.
    #[arg(long, default_value = "write", requires = "grid")]
    #[arg(value_parser = PossibleValuesParser::new(ROLES).map(|name| known_role(&name)))]
    role: Role,
    /// The page's certificate, instead of the one in the grid file.
    #[arg(long, value_name = "FILE", requires_all = ["grid", "tls_key"])]
    tls_cert: Option<PathBuf>,
    /// The private key for --tls-cert.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Show a past run: recordings made by `serve --record`, one file per server, or the output of
    /// `chatroom sim trace --format json`.
    #[arg(
        long,
        value_name = "FILE",
        num_args = 1..,
        conflicts_with_all = ["servers", "protocol", "order", "runtime", "grid"]
    )]
    recording: Vec<PathBuf>,
}

impl Up {
    pub(crate) fn run(&self) -> Result<ExitCode, Failure> {
        let stop = process::stop()?;
        if let Some(file) = &self.script {
            return script::run(file, self.foreign.as_deref(), self.port, stop.source());
        }
        let settings = match (&self.grid, &self.recording[..], &self.foreign) {
            (Some(file), ..) => self.watch(file)?,
            (None, [], None) => self.start()?,
            (None, [], Some(directory)) => self.start_foreign(directory)?,
            (None, files, _) => self.show(files)?,
        };
        let about = match (&settings.source, settings.servers) {
            (Source::Watched(watched), _) => format!("Watch {}", watched.name),
            (Source::Recorded(_) | Source::Script(_), _) => "Watch the recording".to_owned(),
            (Source::Started(_) | Source::Foreign(_), 1) => {
                "Starting 1 server. Watch and control it".to_owned()
            }
            (Source::Started(_) | Source::Foreign(_), n) => {
                format!("Starting {n} servers. Watch and control them")
            }
        };
        let end = match (&settings.source, settings.servers) {
            (Source::Started(_) | Source::Foreign(_), 1) => "Ctrl-C stops it",
            (Source::Started(_) | Source::Foreign(_), _) => "Ctrl-C stops them",
            (Source::Watched(_) | Source::Recorded(_) | Source::Script(_), _) => {
                "Ctrl-C closes the page"
            }
        };
        let is_foreign = matches!(settings.source, Source::Foreign(_));
        let has_rooms = settings.protocol == Choice::Chat && !is_foreign;
        let ready = |address: &str, client_ports: &[u16]| {
            let mut text = format!("{about} at\n\n    {address}\n\n");
            let joins = has_rooms && !client_ports.is_empty();
            if let (true, Some(program)) = (joins, env::args_os().next().map(output::shell_word)) {
                let ports: String = client_ports
                    .iter()
                    .take(2)
                    .map(|port| format!(" {port}"))
                    .collect();
                text += &format!(
                    "To chat in a terminal:   {program} chat{ports}\n\
                     To accept IRC clients:   {program} irc{ports}\n\n"
                );
            }
            // If the address cannot be printed, the grid can still be ended.
            let _ = output::print_line(format_args!("{text}{end}"));
        };
        chatroom_up::run(settings, stop.source(), ready)
            .map_err(|error| cannot_show(&error, self.port))?;
        Ok(ExitCode::SUCCESS)
    }

    fn start(&self) -> Result<Settings, Failure> {
        if self.broken.is_some() && self.protocol != Choice::Agents {
            return Err(Failure::usage(
                "--broken is an option of --protocol agents only",
                "add --protocol agents, or remove --broken",
            ));
        }
        let binary = env::current_exe().map_err(|error| {
            Failure::denied(
                format!("cannot find this program: {error}"),
                "start it by its path",
            )
        })?;
        // Process ids repeat in containers, where the servers would find the files of a killed run.
        let run = RandomState::new().hash_one(());
        let state = env::temp_dir().join(format!("chatroom-up-{run:016x}"));
        let protocol = self.protocol.in_order(self.order);
        if protocol.stores() {
            check_state_directory(&state)?;
        }
        Ok(Settings {
            servers: self.servers,
            protocol,
            port: self.port,
            source: Source::Started(Started {
                binary,
                runtime: self.runtime.name,
                state,
                injected_bug: self.broken,
            }),
        })
    }

    /// Builds servers that others wrote. Returns the settings for starting them.
    fn start_foreign(&self, directory: &Path) -> Result<Settings, Failure> {
        let labs = [Choice::Chat, Choice::Paxos, Choice::Commit];
        if !labs.contains(&self.protocol) {
            return Err(Failure::usage(
                format!("--protocol {} is no lab", self.protocol.name()),
                "third-party servers can implement chat, paxos or commit",
            ));
        }
        // This comes first, because creating a user namespace requires a single-threaded process.
        let networks = Networks::new(self.servers);
        if let Err(error) = &networks {
            let text = format!(
                "warning: the page can neither show nor cut links, because the servers can't have \
                 separate networks: {error}\n"
            );
            output::print_error(text.as_bytes());
        }
        let directory = build_foreign(directory, self.protocol)?;
        Ok(Settings {
            servers: self.servers,
            protocol: self.protocol,
            port: self.port,
            source: Source::Foreign(Foreign {
                directory,
                networks: networks.ok(),
            }),
        })
    }

    /// Returns the settings for watching the grid in a file.
    fn watch(&self, file: &Path) -> Result<Settings, Failure> {
        let grid = ClientAddresses::read(file)?;
        let servers = grid.remotes()?;
        let mut role = self.role;
        let credentials = match (grid.tls, &self.tls_cert, &self.tls_key) {
            (None, None, _) => None,
            (None, Some(_), _) => {
                return Err(Failure::usage(
                    format!(
                        "{} does not configure TLS, so --tls-cert is not supported",
                        file.display()
                    ),
                    "remove --tls-cert and --tls-key",
                ));
            }
            (Some(files), certificate, key) => {
                let files = Files {
                    certificate: certificate.clone().unwrap_or(files.certificate),
                    key: key.clone().unwrap_or(files.key),
                    ..files
                };
                let (credentials, allowed) = credentials(&files, grid.node_names)?;
                role = role.min(allowed);
                Some(credentials)
            }
        };
        Ok(Settings {
            servers: check_size(servers.len())?,
            protocol: grid.protocol,
            port: self.port,
            source: Source::Watched(Watched {
                name: grid.name,
                addresses: servers.iter().map(ToString::to_string).collect(),
                role,
                credentials,
            }),
        })
    }

    /// Returns the settings for showing recordings or a trace.
    fn show(&self, files: &[PathBuf]) -> Result<Settings, Failure> {
        let events = match files {
            [file] => trace(file)?,
            _ => None,
        };
        let (events, servers) = match events {
            Some(events) => (events, 0),
            None => {
                let (recordings, merged) = replay::merged(files)?;
                let servers = recordings.first().map_or(0, |each| each.servers);
                let records = &merged.recorder.records;
                (
                    records.iter().map(RecordedEvent::from).collect(),
                    servers as usize,
                )
            }
        };
        let (seen, protocol) = RecordedEvent::grid(&events);
        Ok(Settings {
            servers: check_size(servers.max(seen))?,
            protocol,
            port: self.port,
            source: Source::Recorded(events),
        })
    }
}

/// Checks that the servers can create their directory, since only the page would show their errors.
fn check_state_directory(state: &Path) -> Result<(), Failure> {
    let created = fs::create_dir_all(state).and_then(|()| fs::remove_dir(state));
    created.map_err(|error| {
        Failure::denied(
            format!("cannot create {}: {error}", state.display()),
            "set TMPDIR to a folder in which the servers can keep their data",
        )
    })
}

/// Builds servers that others wrote. Returns the absolute path of their directory.
fn build_foreign(directory: &Path, protocol: Choice) -> Result<PathBuf, Failure> {
    let directory = programs::build(directory)?;
    if protocol != Choice::Chat {
        // These labs' servers persist their state, and each run should start empty.
        programs::remove_files(&directory);
    }
    Ok(directory)
}

fn cannot_show(error: &io::Error, port: u16) -> Failure {
    let hint = if port != 0 && error.kind() == ErrorKind::AddrInUse {
        "the port is in use; without --port, the page uses a free one"
    } else {
        LIMITS
    };
    Failure::denied(format!("cannot show the grid: {error}"), hint)
}

fn injected_bug(name: &str) -> Result<Flaw, &'static str> {
    let injected_bug = Flaw::ALL.iter().copied().find(|bug| bug.name() == name);
    injected_bug.ok_or("expected a name that `chatroom sim broken --protocol agents` lists")
}

/// Checks that the web UI can show this number of servers.
fn check_size(servers: usize) -> Result<u16, Failure> {
    let count = u16::try_from(servers).ok();
    count
        .filter(|count| (1..=MAX_SERVERS).contains(count))
        .ok_or_else(|| {
            Failure::denied(
                format!("a grid of {servers} servers: expected 1 to {MAX_SERVERS}"),
                "`chatroom status` shows larger grids",
            )
        })
}

/// Reads the credentials with which the web UI connects to servers, and checks that they belong to
/// this grid. Returns them with the role that they allow.
fn credentials(files: &Files, nodes: NodeNames) -> Result<(Credentials, Role), Failure> {
    let grid = nodes.grid.clone();
    let (credentials, identity) = connection::read(files, nodes)?;
    if identity.grid != grid {
        let shown = files.certificate.display();
        return Err(Failure::denied(
            format!("{shown} belongs to {identity}, but this grid is {grid}"),
            connection::HINT,
        ));
    }
    let role = match identity.holder {
        Holder::Client(role) => role,
        // A node may query another one.
        Holder::Node(_) => Role::Read,
    };
    Ok((credentials, role))
}

/// Reads the events of a JSON trace. Returns `None` if the file is something else.
fn trace(path: &Path) -> Result<Option<Vec<RecordedEvent>>, Failure> {
    let shown = path.display();
    let hint = "`chatroom sim trace PLAN --format json` makes a trace, `chatroom serve --record FILE` a recording";
    let unread = |e| Failure::denied(format!("{shown}: {e}"), hint);
    let mut file = File::open(path).map_err(unread)?;
    let mut first = [0];
    if file.read(&mut first).map_err(unread)? == 0 || first != *b"{" {
        return Ok(None);
    }
    let bytes = input::read(path, MAX_TRACE).map_err(unread)?;
    let text = String::from_utf8_lossy(&bytes);
    let events = text.lines().zip(1..).map(|(line, number)| {
        RecordedEvent::parse(line).ok_or_else(|| {
            Failure::denied(
                format!("{shown}:{number}: expected a line of a trace"),
                hint,
            )
        })
    });
    events.collect::<Result<_, _>>().map(Some)
}
