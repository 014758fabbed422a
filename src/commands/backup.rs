//! `chatroom backup` saves a key-value store or a grid of agents to a file, and `chatroom restore`
//! loads that file into a new cluster.

mod agents;
mod draft;
mod entities;
mod file;
mod progress;

pub(super) use entities::{EntityBackup, open_entities};

use super::client_options::{ClientOptions, failure};
use chatroom_client::{Config, Error, ErrorCode, Frames, Store};
use chatroom_host::failure::Failure;
use chatroom_host::output::{print, print_error};
use chatroom_paxos::{KeyValue, Sessions, StateMachine};
use clap::Args;
use file::Contents;
use progress::Progress;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// The maximum number of attempts. A backup starts over if its server fails.
const ATTEMPTS: usize = 5;
/// How long each server may take to tell whether it runs agents.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Back up a running key-value store, or all agents of a running grid, to a file.
///
/// The backup is a consistent point-in-time snapshot with every write that was acknowledged before
/// it began, unless you use --alone. An existing file is replaced only once the new one is complete and synced to disk.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    chatroom backup --server 10000,10001,10002 monday.backup

THE FILE
    The file has a checksum, and only its owner can read it. It is first written as
    FILE.NUMBER.partial. If the command is killed, the next backup removes the partial file.

    If the existing file contains data or can't be read, replacing it requires --force when the new
    backup is empty, lacks a shard, contains none of the agents that have data in the existing file,
    or contains a durable agent that has become empty.

COST
    To take a consistent snapshot, all agents pause writes until every agent has finished the
    commits in progress. If a server fails during the pause, writes wait for at most 1 s plus four
    disk syncs, and the backup starts over.

    Data is streamed in chunks of 512 KiB. Until a bucket has been sent, its leader keeps the old
    version of any data that clients overwrite in the bucket. A custom agent needs more memory than
    that, unless it implements `snapshot_part` and is cheap to clone.

WITHOUT A MAJORITY
    With --alone, each group is copied from its most up-to-date replica. Commands after a gap in the
    store's log are left out. The report can contain these lines:

    - `may be missing`: the lost servers may have acknowledged writes that never arrived here.
    - `included`: requests that a survivor accepted without learning the decision are kept,
      since a lost server may have acknowledged them.
    - `missing`: no replica of this agent or shard is up, so it will be empty.
    - `not one point in time`: two agents may have stopped at different moments. The messages
      that they exchanged in between are lost or repeated.

EXIT STATUS
    0  success
    1  no backup was written
    2  the command line or the grid file is wrong")]
pub(crate) struct Backup {
    /// The file to write.
    file: PathBuf,
    /// Back up without a quorum, after a majority of the disks is lost. Saves the state of the most
    /// up-to-date server that answers, and reports what may be missing.
    #[arg(long)]
    alone: bool,
    /// Overwrite a backup that contains data, even if the new backup is empty or incomplete.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    client: ClientOptions,
}

/// Restore a backup into a new cluster of the key-value store, or a new grid of agents.
///
/// The store or the agents must be empty. They serve no other client until everything is restored.
/// If the restore is interrupted, run it again.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    chatroom restore --grid new.toml monday.backup

REQUIREMENTS
    Each agent must have the same name and type as in the backup, and be sharded if and only if it
    was sharded then. A store's --max-message must be large enough for its largest key and value. If
    the file is damaged, an agent already has data or a quota is too small, the restore fails before
    changing anything. If you repeat a restore of agents that has already completed, the command
    reports this and exits with status 1.

AFTERWARDS
    A call that had finished before the backup still returns its result if it is retried with the
    same idempotency key. A task that was running loses one attempt, and starts the next after 15 s.

ONE AGENT
    When you restore a single agent with --agent, messages are handled as follows:

    - Messages between the agent's own keys take effect once.
    - Messages to or from another agent that were in flight during the backup are dropped. An
      entity's callback that was waiting for one gets `failed`, unless its task is still pending.
    - Messages that are still queued at their senders are delivered.
    - Messages that the agent accepted after the backup are lost, and their callbacks get no result.
      To make these callbacks fail instead, remove the agent and add it again before you restore.
      Doing so also drops the messages that are queued for the agent.

    If only some shards have become empty since you restored the same backup, only those shards are
    loaded. The rules above then treat the remaining shards as other agents.

    Restoring, resetting or removing a task type on its own loses tasks. Each lost task ends as
    `failed` within an hour, or 15 s after a removal, although it may have taken effect. Tasks that
    the backup brings back run again, but no callback gets a second result.

EXIT STATUS
    0  success
    1  the backup was not restored
    2  the command line or the grid file is wrong")]
pub(crate) struct Restore {
    /// The file that `chatroom backup` wrote.
    file: PathBuf,
    /// Restore only this agent. The backup may come from the agent's grid, or from a
    /// `--protocol kv` store.
    #[arg(long, value_name = "NAME")]
    agent: Option<String>,
    /// Restore the agent even if it already has data. The existing data is discarded.
    #[arg(long, requires = "agent")]
    force: bool,
    #[command(flatten)]
    client: ClientOptions,
}

/// A snapshot of the store, downloaded from one server.
struct Snapshot {
    store: KeyValue,
    server: String,
    /// How many commands of the replicated log the snapshot reflects.
    commands: u64,
    /// How many included commands the server did not know to be committed. `skipped` counts those
    /// left out because they follow a gap in its log.
    undecided: u64,
    skipped: u64,
}

fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

fn unexpected() -> Failure {
    Failure::denied(
        "the server's reply is not that of a key-value store",
        "this works with servers of `--protocol kv`, and with agents",
    )
}

/// Why there is no snapshot.
enum NoSnapshot {
    RunsAgents,
    Failed(Failure),
}

impl From<Failure> for NoSnapshot {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// Returns whether the first server that answers runs agents, or `None` if none answers.
fn probe(config: &Config) -> Option<bool> {
    config.each_server().find_map(|(_, server)| {
        let mut frames = Frames::connect(&server).ok()?;
        frames.send("@grid lines", b"").ok()?;
        match frames.reply() {
            Ok(_) => Some(true),
            Err(error) => (error.code == ErrorCode::Invalid).then_some(false),
        }
    })
}

/// Asks the first server that answers promptly whether it runs agents. The store's client would
/// find that out only at its timeout if another server is down.
fn has_agents(config: &Config) -> Option<bool> {
    probe(&config.clone().timeout(PROBE_TIMEOUT))
}

/// Returns whether the servers have refused a command of the store because they run agents. They
/// may have been too slow for [`has_agents`].
fn runs_agents(config: &Config, refusal: &Error) -> bool {
    refusal.code == ErrorCode::Invalid && probe(config) == Some(true)
}

/// Downloads a snapshot. Returns `None` if the connection was lost meanwhile, or the server
/// abandoned the backup. A download can't be resumed on another connection.
fn try_download(
    client: &mut Store,
    config: &Config,
    command: &[&[u8]],
) -> Result<Option<Snapshot>, NoSnapshot> {
    let head = match client.query(command) {
        Err(error) if runs_agents(config, &error) => return Err(NoSnapshot::RunsAgents),
        head => head.map_err(failure)?,
    };
    let head = String::from_utf8_lossy(&head);
    let field = |name: &str| {
        let value = head.split(' ').find_map(|word| word.strip_prefix(name));
        value
            .and_then(|digits| digits.parse().ok())
            .ok_or_else(unexpected)
    };
    let commands = field("commands=")?;
    let undecided = field("undecided=")?;
    let server = client.server().map_err(failure)?.to_owned();
    let mut snapshot = Vec::new();
    let mut progress = Progress::new("saved", 0);
    loop {
        let reply = match client.query(&[b"backup", b"more"]) {
            Err(error) if error.code == ErrorCode::Expired => return Ok(None),
            reply => reply.map_err(failure)?,
        };
        let (kind, part) = reply.split_at_checked(5).ok_or_else(unexpected)?;
        snapshot.extend_from_slice(part);
        progress.add(part.len());
        if kind != b"part " {
            break;
        }
    }
    let all = Sessions::<KeyValue>::restore(&snapshot).ok_or_else(unexpected)?;
    Ok(Some(Snapshot {
        store: all.service().clone(),
        server,
        commands,
        undecided,
        skipped: field("skipped=")?,
    }))
}

fn copy(config: &Config, command: &[&[u8]]) -> Result<Snapshot, NoSnapshot> {
    // Following a new leader would abort the download.
    let mut client = Store::new(config.clone().follow_leader(false));
    let copy = (0..ATTEMPTS).find_map(|_| try_download(&mut client, config, command).transpose());
    copy.unwrap_or_else(|| {
        Err(Failure::denied(
            format!("{ATTEMPTS} connections in a row ended during the backup"),
            "`chatroom status` shows how the servers are; a slow network needs a higher --timeout",
        )
        .into())
    })
}

/// Returns the most up-to-date snapshot among the servers that answer. The first reply would not
/// do, because a server that lost its disk returns an empty one.
fn download_newest(config: &Config) -> Result<Snapshot, NoSnapshot> {
    let mut best: Result<Snapshot, NoSnapshot> = Err(unexpected().into());
    for (server, config) in config.each_server() {
        match (copy(&config, &[b"backup", b"alone"]), &best) {
            (Ok(copy), Ok(known)) if copy.commands <= known.commands => {}
            (Ok(copy), _) => best = Ok(copy),
            (Err(NoSnapshot::RunsAgents), _) => return Err(NoSnapshot::RunsAgents),
            (Err(failure), _) => {
                print_error(format!("warning: {server} gave no backup\n").as_bytes());
                best = best.or(Err(failure));
            }
        }
    }
    best
}

impl Backup {
    /// Refuses to replace an earlier backup, if `loss` says what the new one lacks in comparison.
    /// `loss` gets `None` for a file that can't be read, which may be the backup of another user or
    /// of a later release. Does not refuse with `--force`.
    fn protect(
        &self,
        loss: impl FnOnce(Option<&Contents>) -> Option<String>,
    ) -> Result<(), Failure> {
        if !self.force
            && self
                .file
                .metadata()
                .is_ok_and(|file| file.is_file() && file.len() > 0)
            && let before = file::read(&self.file).ok()
            && before.as_ref().is_none_or(Contents::has_data)
            && let Some(loss) = loss(before.as_ref())
        {
            return Err(Failure::denied(
                format!(
                    "{loss}, and {} has data: nothing was written",
                    self.file.display()
                ),
                "check that these are the right servers; then name another file, or add --force",
            ));
        }
        Ok(())
    }

    pub(crate) fn run(self) -> Result<ExitCode, Failure> {
        let config = self.client.config()?;
        let copy = if has_agents(&config) == Some(true) {
            Err(NoSnapshot::RunsAgents)
        } else if self.alone {
            download_newest(&config)
        } else {
            copy(&config, &[b"backup"])
        };
        let copy = match copy {
            Ok(copy) => copy,
            Err(NoSnapshot::RunsAgents) => return self.save_agents(&config),
            Err(NoSnapshot::Failed(failure)) => return Err(failure),
        };
        if copy.commands == 0 && self.alone {
            return Err(Failure::denied(
                "no server that answers has any command: nothing was written",
                "start the survivors with the --state that they had",
            ));
        }
        if copy.store.is_being_restored() {
            return Err(Failure::denied(
                "a backup is being restored into this store, so keys may be missing: nothing was written",
                "wait for `chatroom restore`, or run it again",
            ));
        }
        if copy.store.size().0 == 0 {
            self.protect(|_| Some("the store is empty".into()))?;
        }
        file::write(&self.file, &copy.store)?;
        let keys = count(copy.store.size().0, "key");
        let commands = copy.commands;
        let file = self.file.display();
        let after = count(commands, "command");
        let mut report = format!("{file}: {keys}, after {after}, from {}\n", copy.server);
        if self.alone {
            report += &format!(
                "may be missing: what the other servers decided after command {commands}, while this \
                 one was down, cut off or behind\n"
            );
        }
        if copy.undecided > 0 {
            let some = count(copy.undecided, "command");
            report += &format!("included: {some} that may not have been acknowledged\n");
        }
        if copy.skipped > 0 {
            let some = count(copy.skipped, "later command");
            report += &format!("left out: {some}, because the server lacks others before them\n");
        }
        print(report.as_bytes())?;
        Ok(ExitCode::SUCCESS)
    }
}

impl Restore {
    pub(crate) fn run(self) -> Result<ExitCode, Failure> {
        let contents = file::read(&self.file)?;
        let config = self.client.config()?;
        let needs_agents = self.agent.is_some() || matches!(contents, Contents::Agents(..));
        if needs_agents && has_agents(&config) == Some(false) {
            return Err(Failure::denied(
                "the servers run no agents: nothing was restored",
                "a backup of agents, and --agent, need a grid's file with agents",
            ));
        }
        let backup = match (contents, &self.agent) {
            (Contents::Agents(manifest, parts), _) => return self.restore_agents(manifest, parts),
            (Contents::Store(store), Some(name)) => return self.import(&store, name),
            (Contents::Store(store), None) => store,
        };
        let mut client = Store::new(config.clone());
        let begun = client.command(&[b"restore"]).map_err(|error| {
            if runs_agents(&config, &error) {
                Failure::denied(error, "add --agent NAME")
            } else {
                failure(error)
            }
        })?;
        let mut progress = Progress::new("restored", backup.used() as u64);
        let number = begun.strip_prefix(b"restore ").ok_or_else(unexpected)?;
        let parsed = str::from_utf8(number)
            .ok()
            .and_then(|text| text.parse().ok());
        // An incarnation is the date in nanoseconds.
        let date = chatroom_host::process::incarnation();
        for step in backup.restoration(parsed.ok_or_else(unexpected)?, date) {
            progress.add(step.iter().map(Vec::len).sum());
            let words = [b"restore", number].into_iter();
            let words: Vec<_> = words.chain(step.iter().map(Vec::as_slice)).collect();
            client.command(&words).map_err(|error| {
                let step = if error.code == ErrorCode::TooLong {
                    "restart the servers with a higher --max-message, and run this again"
                } else {
                    "run this again"
                };
                let hint =
                    format!("{step}: the store serves no client until a restore has completed");
                Failure::denied(error, hint)
            })?;
        }
        print(format!("restored {}\n", count(backup.size().0, "key")).as_bytes())?;
        Ok(ExitCode::SUCCESS)
    }
}
