//! `chatroom grid`: the commands for a grid's file, and those that give a running grid the agents of one.

use super::connection::{Dialler, Stream, Tls};
use super::servers::{address, connect_by};
use chatroom_serve::failure::Failure;
use chatroom_serve::output::print_line;
use chatroom_serve::{ClientAddresses, GridCommand, GridFile};
use clap::{ArgMatches, Args, Command, FromArgMatches, Subcommand};
use std::io::{self, BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// How long servers that have just been started may take to answer.
const START: Duration = Duration::from_secs(10);
/// How long a server may take for an answer. It gives up a request earlier.
const ANSWER: Duration = Duration::from_secs(60);
/// The pause between two questions.
const AGAIN: Duration = Duration::from_millis(50);
/// How long a change may take before it is shown what it waits for.
const QUIET: Duration = Duration::from_secs(5);

const HELP: &str = "\
EXAMPLE
    chatroom grid plan new.toml
    chatroom grid apply new.toml
    chatroom grid apply old.toml      takes it back, finished or not

EXIT STATUS
    0  the steps were printed, or the grid has the agents of the file
    1  no server answers, or another change came between
    2  the command line or the file is wrong, or the change is not possible";

#[derive(Debug)]
pub(crate) enum Grid {
    File(GridCommand),
    Running(Box<Change>),
}

#[derive(Debug, Subcommand)]
pub(crate) enum Change {
    /// Print the steps that would give a running grid the agents of a file.
    #[command(after_long_help = HELP)]
    Plan(Target),
    /// Give a running grid the agents of a file, and wait until it has them.
    ///
    /// The servers carry the change out, also if this command or any of them ends meanwhile.
    #[command(after_long_help = HELP)]
    Apply {
        /// Also delete the agents that the file lacks, with their states.
        #[arg(long)]
        delete: bool,
        /// Change nothing unless the grid is still at this version, which `plan` has printed.
        #[arg(long, value_name = "VERSION")]
        from: Option<u64>,
        #[command(flatten)]
        target: Target,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Target {
    /// The grid's file, with the agents that it should have.
    file: PathBuf,
    /// The master ports of the servers, as HOST:PORT, or PORT on this machine, instead of those in
    /// the file.
    #[arg(long = "server", value_name = "ADDRESS", value_delimiter = ',', value_parser = address)]
    servers: Vec<SocketAddr>,
    /// Let an agent that has lost its state with its disks begin again, empty. Shards that are not lost
    /// keep their state.
    #[arg(long, value_name = "AGENT", value_delimiter = ',')]
    reset: Vec<String>,
    #[command(flatten)]
    tls: Tls,
}

impl FromArgMatches for Grid {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        match matches
            .subcommand_name()
            .is_some_and(Change::has_subcommand)
        {
            true => Change::from_arg_matches(matches).map(|it| Self::Running(it.into())),
            false => GridCommand::from_arg_matches(matches).map(Self::File),
        }
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|grid| *self = grid)
    }
}

impl Args for Grid {
    fn augment_args(command: Command) -> Command {
        let command = Change::augment_subcommands(GridCommand::augment_args(command));
        command.about("Check a grid's file, print an example, or change a running grid's agents")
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
            Self::Running(change) => change.run().map(|()| ExitCode::SUCCESS),
        }
    }
}

impl Change {
    fn run(&self) -> Result<(), Failure> {
        let (Self::Plan(target) | Self::Apply { target, .. }) = self;
        let mut grid = Operator::new(target)?;
        let (version, steps) = grid.plan()?;
        if steps.is_empty() {
            return print_line("nothing to do: the grid has the agents of the file");
        }
        print_line(format_args!("from version {version}:"))?;
        for step in &steps {
            print_line(format_args!("  {step}"))?;
        }
        let Self::Apply { delete, from, .. } = self else {
            return Ok(());
        };
        if !delete && steps.iter().any(|step| step.starts_with("delete ")) {
            return Err(Failure::usage(
                "this would delete agents, which can't be taken back: nothing was changed",
                "use --delete, or keep them in the file",
            ));
        }
        let applied = match from {
            Some(from) => grid.apply(*from)?,
            None => grid.apply_steps(version, &steps)?,
        };
        grid.wait_for(applied.ok_or_else(came_between)?)?;
        match grid.plan()? {
            (version, steps) if steps.is_empty() => {
                print_line(format_args!("done: version {version}"))
            }
            _ => Err(came_between()),
        }
    }
}

fn came_between() -> Failure {
    Failure::denied(
        "another change came between",
        "`chatroom grid plan` shows the steps from the grid as it is now",
    )
}

/// A client of any server of a grid.
struct Operator {
    file: GridFile,
    /// The lines that ask for resets, until these are applied.
    resets: String,
    dialler: Dialler,
    servers: Vec<SocketAddr>,
    connection: Option<BufReader<Stream>>,
}

/// Why there is no answer.
enum Problem {
    /// Another attempt may succeed.
    Passing(Failure),
    Lasting(Failure),
}

impl Operator {
    fn new(target: &Target) -> Result<Self, Failure> {
        let (mut dialler, mut servers) = (target.tls.dialler()?, target.servers.clone());
        if servers.is_empty() {
            let grid = ClientAddresses::read(&target.file)?;
            dialler = dialler.for_grid(&grid)?;
            let found = grid.remotes()?.into_iter();
            servers = found
                .filter_map(|at| address(&at.to_string()).ok())
                .collect();
        }
        let reset = |name: &String| format!("@grid want reset {}\n", name.escape_default());
        Ok(Self {
            resets: target.reset.iter().map(reset).collect(),
            file: GridFile::read(&target.file)?,
            dialler,
            servers,
            connection: None,
        })
    }

    /// Sends lines to a server, and returns the parts of its answer.
    fn ask(&mut self, lines: &str) -> Result<Vec<String>, Problem> {
        let mut server = match self.connection.take() {
            Some(server) => server,
            None => self.connect().map_err(Problem::Passing)?,
        };
        let answer =
            exchange(&mut server, lines).map_err(|error| Problem::Passing(lost(&error)))?;
        let Some(error) = answer.strip_prefix("error ") else {
            self.connection = Some(server);
            return Ok(answer.split('\t').map(str::to_owned).collect());
        };
        let (code, why) = error.split_once(' ').unwrap_or(("", error));
        if ["unavailable", "uncertain"].contains(&code) {
            let hint = "`chatroom status` shows the servers that are up: a change needs most of those with the table";
            return Err(Problem::Passing(Failure::denied(why, hint)));
        }
        let mistakes: Vec<_> = why.split('\t').map(|it| self.file.locate(it)).collect();
        let hint = "docs/CHANGING.md in Chatroom's source says what can change, and how";
        Err(Problem::Lasting(Failure::usage(mistakes.join("\n"), hint)))
    }

    /// Connects to a server with agents. Any other would take the lines for its own commands.
    fn connect(&mut self) -> Result<BufReader<Stream>, Failure> {
        let (stream, address) = connect_by(&self.dialler, &self.servers)?;
        // If this one fails, the next one is asked first.
        let used = self.servers.iter().position(|it| *it == address);
        self.servers.rotate_left(used.map_or(0, |at| at + 1));
        let limited = stream.socket().set_read_timeout(Some(ANSWER));
        let mut server = BufReader::new(stream);
        let status = limited.and_then(|()| exchange(&mut server, "codes\n"));
        let status = status.and_then(|_| exchange(&mut server, "status\n"));
        match status.map_err(|error| lost(&error))?.contains(" table=") {
            true => Ok(server),
            false => Err(Failure::denied(
                format!("the server at {address} has no agents"),
                "docs/COMPOSING.md in Chatroom's source shows how to start one with them",
            )),
        }
    }

    /// Asks something that changes nothing, until a server answers or some time has passed.
    fn insist(&mut self, lines: &str) -> Result<Vec<String>, Failure> {
        let end = Instant::now() + START;
        loop {
            match self.ask(lines) {
                Ok(answer) => return Ok(answer),
                Err(Problem::Passing(_)) if Instant::now() < end => sleep(AGAIN),
                Err(Problem::Passing(failure) | Problem::Lasting(failure)) => return Err(failure),
            }
        }
    }

    /// Returns the version of the grid's table, and the steps from there.
    fn plan(&mut self) -> Result<(u64, Vec<String>), Failure> {
        let mut answer = self.insist(&(self.file.orders() + &self.resets + "@grid plan\n"))?;
        let version = numbers(&answer, "plan")
            .first()
            .copied()
            .unwrap_or_default();
        Ok((version, answer.split_off(1)))
    }

    /// Begins the change from a version, and returns the next one, or `None` if the table has moved on.
    fn apply(&mut self, from: u64) -> Result<Option<u64>, Failure> {
        let orders = self.file.orders() + &self.resets;
        let answer = self.ask(&format!("{orders}@grid apply {from}\n"));
        let answer =
            answer.map_err(|(Problem::Passing(failure) | Problem::Lasting(failure))| failure)?;
        let applied = numbers(&answer, "applied").first().copied();
        if applied.is_some() {
            self.resets.clear();
        }
        Ok(applied)
    }

    /// Like [`apply`](Self::apply), but also from later versions while they need the same steps: the table gets
    /// a version whenever a chain is repaired.
    fn apply_steps(&mut self, mut from: u64, steps: &[String]) -> Result<Option<u64>, Failure> {
        let end = Instant::now() + START;
        loop {
            let applied = self.apply(from)?;
            if applied.is_some() || Instant::now() >= end {
                return Ok(applied);
            }
            sleep(AGAIN);
            let (version, later_steps) = self.plan()?;
            if !actions(&later_steps).eq(actions(steps)) {
                return Ok(None);
            }
            from = version;
        }
    }

    /// Waits until the change that began with a version has ended.
    fn wait_for(&mut self, version: u64) -> Result<(), Failure> {
        let (mut shown, mut quiet_until) = (Vec::new(), Instant::now() + QUIET);
        loop {
            let mut answer = self.insist("@grid show\n")?;
            if numbers(&answer, "table")
                .get(1)
                .is_some_and(|settled| *settled > version)
            {
                return Ok(());
            }
            let waits = answer.split_off(1);
            if Instant::now() >= quiet_until && waits != shown {
                waits.iter().try_for_each(print_line)?;
                (shown, quiet_until) = (waits, Instant::now() + QUIET);
            }
            sleep(AGAIN);
        }
    }
}

/// Returns steps without their estimates of sizes, which change under load.
fn actions(steps: &[String]) -> impl Iterator<Item = &str> {
    steps
        .iter()
        .filter_map(|step| step.split(':').next()?.split(" with its state").next())
}

/// Returns the numbers after the first word of an answer, if that is this one.
fn numbers(answer: &[String], word: &str) -> Vec<u64> {
    let rest = answer.first().and_then(|it| it.strip_prefix(word));
    let words = rest.unwrap_or_default().split_whitespace();
    words.filter_map(|it| it.parse().ok()).collect()
}

fn lost(error: &io::Error) -> Failure {
    Failure::denied(
        format!("lost the connection: {error}"),
        "a change that has begun goes on: run this command again to wait for it",
    )
}

/// Sends lines, and returns the next reply, without control characters but tabs.
fn exchange(server: &mut BufReader<Stream>, lines: &str) -> io::Result<String> {
    server.get_mut().write_all(lines.as_bytes())?;
    let mut reply = String::new();
    server.read_line(&mut reply)?;
    if reply.pop() != Some('\n') {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    reply.retain(|it| it == '\t' || !it.is_control());
    Ok(reply)
}
