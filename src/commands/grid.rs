//! `chatroom grid`: adds `plan` and `apply`, which change the agents of a running grid, to the
//! commands that work on a grid's file.
//!
//! A grid's TOML file lists its agents and servers.

mod step;

use super::connection::{Dialler, Stream, Tls};
use super::servers::{address, connect_by, resolve_grid};
use chatroom_client::check_version;
use chatroom_host::failure::Failure;
use chatroom_host::output::print_line;
use chatroom_serve::{ClientAddresses, GridCommand, GridFile};
use clap::{ArgMatches, Args, Command, FromArgMatches, Subcommand};
use std::io::{self, BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};
use step::{Kind, Step};

/// How long a request is retried, for example while the servers are still starting.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a reply. A server's own timeout for a request is shorter.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause before a retry, and between two polls of a change's progress.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long `apply` keeps waiting for a change while no server answers. Servers that restart with
/// gigabytes take minutes.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(600);
/// The interval between two reports of a change's progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

const HELP: &str = "\
EXAMPLE
    chatroom grid plan new.toml
    chatroom grid apply new.toml
    chatroom grid apply old.toml      reverts the change, whether or not it has finished

WAITING
    `apply` prints its progress every 5 s, and gives up only if no server answers for 10 minutes. In
    the output, `doors/0` is shard 0 of the agent `doors`, and `.table` is the grid's metadata. When
    all agents have moved off a server, the metadata moves off too, unless it needs that server to
    keep its number of voters or its spread across zones.

    A change proceeds without a server that has been down for a second. However, it waits for a new
    voter whose server has never run, and for every new voter of a chain or of a non-durable agent.

SERVERS
    You can't add a server until it is listed in the grid file of every running server. You can't
    remove a server that hosts a non-durable replica, or whose removal would leave an agent with
    fewer servers than voters.

    A change needs a majority of the old voters and of the new voters in each group. Until a new
    voter that is down has caught up, its group tolerates one failure fewer.

EXIT STATUS
    0  the steps were printed, or the grid's agents now match the file
    1  no server answers, or another change was applied concurrently
    2  the command line or the file is wrong, or the change is not possible";

#[derive(Debug)]
pub(crate) enum Grid {
    File(GridCommand),
    Running(Box<Change>),
}

#[derive(Debug, Subcommand)]
pub(crate) enum Change {
    /// Print the steps that `apply` would take, without changing the running grid.
    #[command(after_long_help = HELP)]
    Plan(Target),
    /// Change the agents and servers of a running grid to match a file, and wait until that is done.
    ///
    /// The servers carry out the change, even if this command is interrupted or a server restarts
    /// meanwhile.
    #[command(after_long_help = HELP)]
    Apply {
        /// Allow deleting the agents that are no longer in the file, together with their data.
        #[arg(long)]
        delete: bool,
        /// Apply the change only if the grid is still at this version, as printed by `plan`.
        #[arg(long, value_name = "VERSION")]
        from: Option<u64>,
        /// For `chatroom run`: change nothing, and exit with 3, unless the steps only add entity types.
        #[arg(long, hide = true)]
        only_new_entity_types: bool,
        #[command(flatten)]
        target: Target,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Target {
    /// The grid file that describes the desired agents.
    file: PathBuf,
    /// The client addresses of the servers, as HOST:PORT, or PORT on this machine, instead of those
    /// in the file.
    #[arg(long = "server", value_name = "ADDRESS", value_delimiter = ',', value_parser = address)]
    servers: Vec<SocketAddr>,
    /// Restart this agent with an empty state after disk failures have destroyed its state. Shards
    /// that survived keep their state. If the agent was being resharded, remove it with --delete
    /// and add it again instead.
    #[arg(long, value_name = "AGENT", value_delimiter = ',')]
    reset: Vec<String>,
    /// Add this entity type, if the file sets `auto-create-types`. `chatroom run` does this for the
    /// types that the application defines. A grid may have up to 400 types.
    #[arg(long, value_name = "TYPE", value_delimiter = ',')]
    add_type: Vec<String>,
    /// Remove an entity type that was added through `auto-create-types`. Applying this change
    /// requires --delete.
    #[arg(long, value_name = "TYPE", value_delimiter = ',')]
    delete_type: Vec<String>,
    #[command(flatten)]
    tls: Tls,
}

impl FromArgMatches for Grid {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        if matches
            .subcommand_name()
            .is_some_and(Change::has_subcommand)
        {
            Change::from_arg_matches(matches).map(|change| Self::Running(change.into()))
        } else {
            GridCommand::from_arg_matches(matches).map(Self::File)
        }
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|grid| *self = grid)
    }
}

impl Args for Grid {
    fn augment_args(command: Command) -> Command {
        let command = Change::augment_subcommands(GridCommand::augment_args(command));
        command.about("Check a grid file, print an example, or change a running grid's agents")
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl Grid {
    pub(crate) fn run(self) -> Result<ExitCode, Failure> {
        match self {
            Self::File(grid) => {
                #[cfg(feature = "tools")]
                let grid = grid.with_simulator(
                    chatroom_sim_commands::simulate,
                    chatroom_sim_commands::what_if,
                );
                grid.run()
            }
            Self::Running(change) => change.run(),
        }
    }
}

impl Change {
    fn run(&self) -> Result<ExitCode, Failure> {
        let (Self::Plan(target) | Self::Apply { target, .. }) = self;
        let mut grid = Operator::new(target)?;
        let only_new_entity_types = matches!(
            self,
            Self::Apply {
                only_new_entity_types: true,
                ..
            }
        );
        let (version, steps) = grid.first_plan(only_new_entity_types)?;
        if let Self::Plan(_) = self {
            grid.file.warn_of_group_agents();
        }
        for name in &target.delete_type {
            if !steps.iter().any(|step| step.deletes(name)) {
                print_line(grid.why_not_deleted(name))?;
            }
        }
        if steps.is_empty() {
            print_line("nothing to do: the grid has the agents of the file")?;
            return Ok(ExitCode::SUCCESS);
        }
        print_line(format_args!("from version {version}:"))?;
        for step in &steps {
            print_line(format_args!("  {step}"))?;
        }
        let Self::Apply { delete, from, .. } = self else {
            return Ok(ExitCode::SUCCESS);
        };
        if only_new_entity_types && !steps.iter().all(Step::adds_entity_type) {
            return Ok(ExitCode::from(3));
        }
        if !delete && steps.iter().any(|step| step.kind == Kind::Delete) {
            return Err(Failure::usage(
                "this would delete agents, which cannot be undone: nothing was changed",
                "use --delete, or keep them in the file",
            ));
        }
        let applied = match from {
            Some(from) => grid.apply(*from)?,
            None => grid.apply_steps(version, &steps)?,
        };
        grid.wait_for(applied.ok_or_else(concurrent_change)?)?;
        match grid.plan()? {
            (version, steps) if steps.is_empty() => {
                print_line(format_args!("done: version {version}"))?;
                Ok(ExitCode::SUCCESS)
            }
            _ => Err(concurrent_change()),
        }
    }
}

fn concurrent_change() -> Failure {
    Failure::denied(
        "another change was applied concurrently",
        "`chatroom grid plan` shows the steps from the grid as it is now",
    )
}

/// A client that sends an operator's requests to any reachable server of a grid.
struct Operator {
    file: GridFile,
    /// The request lines for the file's agents.
    agents: String,
    /// Those for `--reset`. Cleared once the grid has accepted the change.
    resets: String,
    /// Those for `--add-type` and `--delete-type`.
    types: String,
    dialler: Dialler,
    servers: Vec<SocketAddr>,
    connection: Option<BufReader<Stream>>,
}

/// Why a request failed.
enum RequestError {
    /// Another attempt may succeed.
    Transient(Failure),
    Permanent(Failure),
}

impl RequestError {
    fn into_failure(self) -> Failure {
        let (Self::Transient(failure) | Self::Permanent(failure)) = self;
        failure
    }
}

impl Operator {
    fn new(target: &Target) -> Result<Self, Failure> {
        let mut dialler = target.tls.dialler()?;
        let mut servers = target.servers.clone();
        if servers.is_empty() {
            let grid = ClientAddresses::read(&target.file)?;
            dialler = dialler.for_grid(&grid)?;
            servers = resolve_grid(&grid)?;
        }
        let file = GridFile::read(&target.file)?;
        let types =
            wants("add-type", &target.add_type) + &wants("delete-type", &target.delete_type);
        if !types.is_empty() && !file.auto_creates_types() {
            let failure = Failure::usage(
                "--add-type and --delete-type require `auto-create-types = true`",
                "add or remove the type's table [agent.NAME] instead",
            );
            return Err(failure.at(target.file.display()));
        }
        Ok(Self {
            agents: file.orders(),
            resets: wants("reset", &target.reset),
            types,
            file,
            dialler,
            servers,
            connection: None,
        })
    }

    /// Sends request lines to a server, and returns the tab-separated fields of its reply.
    fn request(&mut self, lines: &str) -> Result<Vec<String>, RequestError> {
        let mut server = match self.connection.take() {
            Some(server) => server,
            None => self.connect().map_err(RequestError::Transient)?,
        };
        let reply = exchange(&mut server, lines)
            .map_err(|error| RequestError::Transient(connection_lost(&error)))?;
        let Some(error) = reply.strip_prefix("error ") else {
            self.connection = Some(server);
            return Ok(reply.split('\t').map(str::to_owned).collect());
        };
        let (code, why) = error.split_once(' ').unwrap_or(("", error));
        if ["unavailable", "uncertain"].contains(&code) {
            let hint = "`chatroom status` shows the servers that are up: a change needs a majority of the servers that hold the grid's metadata";
            return Err(RequestError::Transient(Failure::denied(why, hint)));
        }
        let mistakes: Vec<_> = why
            .split('\t')
            .map(|mistake| self.file.locate(mistake))
            .collect();
        let hint = "docs/operating/changing.md in Chatroom's source says what can change, and how";
        Err(RequestError::Permanent(Failure::usage(
            mistakes.join("\n"),
            hint,
        )))
    }

    /// Connects to a server, and checks that it runs agents. A server of another protocol could
    /// mistake the requests for its own commands.
    fn connect(&mut self) -> Result<BufReader<Stream>, Failure> {
        let (stream, address) = connect_by(&self.dialler, &self.servers)?;
        // If this server fails, the next attempt begins with the server after it.
        let used = self.servers.iter().position(|server| *server == address);
        self.servers.rotate_left(used.map_or(0, |at| at + 1));
        let limited = stream.socket().set_read_timeout(Some(REPLY_TIMEOUT));
        let mut server = BufReader::new(stream);
        let status = limited.and_then(|()| exchange(&mut server, "codes\n"));
        let status = status.and_then(|_| exchange(&mut server, "status\n"));
        let status = status.map_err(|error| connection_lost(&error))?;
        check_version(&status).map_err(|error| {
            Failure::denied(error.message, "use the program that the servers run")
        })?;
        if status.contains(" table=") {
            Ok(server)
        } else {
            Err(Failure::denied(
                format!("the server at {address} has no agents"),
                "docs/services/agents.md in Chatroom's source shows how to start one with them",
            ))
        }
    }

    /// Sends a read-only request, and retries after transient errors for up to [`RETRY_TIMEOUT`].
    fn request_with_retries(&mut self, lines: &str) -> Result<Vec<String>, RequestError> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            match self.request(lines) {
                Err(RequestError::Transient(_)) if Instant::now() < deadline => {
                    sleep(RETRY_INTERVAL)
                }
                reply => return reply,
            }
        }
    }

    /// Explains why a plan does not delete a type of `--delete-type`. That is no error, so that the
    /// command can be repeated.
    fn why_not_deleted(&self, name: &str) -> String {
        if self
            .file
            .orders()
            .contains(&format!("@grid want agent {name} "))
        {
            format!("{name} is not deleted, because the file has [agent.{name}]")
        } else {
            format!("found no entity type {name:?} to delete")
        }
    }

    /// Returns the request lines that describe the desired grid.
    fn orders(&self) -> String {
        let size = format!("@grid want servers {}\n", self.file.servers());
        size + &self.agents + &self.types + &self.resets
    }

    /// Returns the version of the grid's configuration, and the steps that lead from it to the
    /// file's agents.
    fn plan(&mut self) -> Result<(u64, Vec<Step>), Failure> {
        let lines = self.orders() + "@grid want typed-steps\n@grid plan\n";
        let reply = self.request_with_retries(&lines);
        let reply = reply.map_err(RequestError::into_failure)?;
        let version = numbers(&reply, "plan").first().copied().unwrap_or_default();
        Ok((version, step::parse(&reply[1..])?))
    }

    /// Like [`plan`](Self::plan), but first settles which agents keep their voters. All do if only
    /// entity types are added, so that a difference in voters does not hold up a deploy.
    fn first_plan(&mut self, only_new_entity_types: bool) -> Result<(u64, Vec<Step>), Failure> {
        self.agents += &if only_new_entity_types {
            "@grid want keep-voters\n".to_owned()
        } else {
            wants("keep-voters", &self.file.agents_keeping_voters())
        };
        match self.plan() {
            // Servers of 0.1.6 do not know the item.
            Err(failure) if failure.message().contains("keep-voters") => {}
            plan => return plan,
        }
        self.agents = self.file.orders();
        match self.plan() {
            Ok(plan) if plan.1.iter().all(Step::adds_entity_type) => Ok(plan),
            // This takes no voters away, because such a plan would be refused.
            _ if only_new_entity_types => {
                self.agents = self.file.orders_with_single_voters();
                self.plan()
            }
            plan => plan,
        }
    }

    /// Starts the change if the grid's configuration is still at version `from`. Returns the new
    /// version, or `None` if the configuration has changed meanwhile.
    fn apply(&mut self, from: u64) -> Result<Option<u64>, Failure> {
        let orders = self.orders();
        let reply = self.request(&format!("{orders}@grid apply {from}\n"));
        let reply = reply.map_err(RequestError::into_failure)?;
        let applied = numbers(&reply, "applied").first().copied();
        if applied.is_some() {
            self.resets.clear();
        }
        Ok(applied)
    }

    /// Like [`apply`](Self::apply), but retries from newer versions for up to `RETRY_TIMEOUT`, as
    /// long as they need the same steps. The version also advances without an operator, whenever a
    /// replica chain is repaired.
    fn apply_steps(&mut self, mut from: u64, steps: &[Step]) -> Result<Option<u64>, Failure> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            let applied = self.apply(from)?;
            if applied.is_some() || Instant::now() >= deadline {
                return Ok(applied);
            }
            sleep(RETRY_INTERVAL);
            let (version, later_steps) = self.plan()?;
            if !later_steps
                .iter()
                .map(Step::action)
                .eq(steps.iter().map(Step::action))
            {
                return Ok(None);
            }
            from = version;
        }
    }

    /// Waits until the change that began at `version` is complete, and prints its progress.
    fn wait_for(&mut self, version: u64) -> Result<(), Failure> {
        let started = Instant::now();
        let mut answered = started;
        let mut reported = started;
        loop {
            let progress = match self.request("@grid show\n") {
                Ok(reply) if numbers(&reply, "table").get(1) > Some(&version) => return Ok(()),
                Ok(mut reply) => {
                    answered = Instant::now();
                    reply.split_off(1)
                }
                Err(RequestError::Transient(failure)) if answered.elapsed() < OUTAGE_TIMEOUT => {
                    vec![failure.message().to_owned()]
                }
                Err(error) => return Err(error.into_failure()),
            };
            if reported.elapsed() >= PROGRESS_INTERVAL {
                reported = Instant::now();
                print_line(format_args!("after {} s:", started.elapsed().as_secs()))?;
                for line in progress {
                    print_line(format_args!("  {line}"))?;
                }
            }
            sleep(RETRY_INTERVAL);
        }
    }
}

/// Returns a line `@grid want ITEM NAME` for each name.
fn wants(item: &str, names: &[String]) -> String {
    let line = |name: &String| format!("@grid want {item} {}\n", name.escape_debug());
    names.iter().map(line).collect()
}

/// Returns the numbers that follow `word` in a reply's first field, or none if the field does not
/// begin with `word`.
fn numbers(reply: &[String], word: &str) -> Vec<u64> {
    let rest = reply.first().and_then(|field| field.strip_prefix(word));
    let words = rest.unwrap_or_default().split_whitespace();
    words.filter_map(|number| number.parse().ok()).collect()
}

fn connection_lost(error: &io::Error) -> Failure {
    Failure::denied(
        format!("lost the connection: {error}"),
        "a change that has started continues: run this command again to wait for it",
    )
}

/// Sends request lines, and returns the next reply. Removes control characters other than tabs.
fn exchange(server: &mut BufReader<Stream>, lines: &str) -> io::Result<String> {
    server.get_mut().write_all(lines.as_bytes())?;
    let mut reply = String::new();
    server.read_line(&mut reply)?;
    if reply.pop() != Some('\n') {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    reply.retain(|character| character == '\t' || !character.is_control());
    Ok(reply)
}
