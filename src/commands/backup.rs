//! `chatroom backup` and `chatroom restore`: the key-value store into a file, and from there into a new
//! group.

mod draft;
mod file;

use super::client_options::{ClientOptions, failure};
use chatroom_cli::failure::Failure;
use chatroom_client::{Config, ErrorCode, Store};
use chatroom_paxos::{KeyValue, Sessions, StateMachine};
use chatroom_serve::output::{print, print_error};
use clap::Args;
use std::path::PathBuf;
use std::process::ExitCode;

/// How often a backup begins again because its server failed.
const ATTEMPTS: usize = 5;

/// Save the key-value store to a file, while it runs.
///
/// The file has the store of one moment, with everything that was acknowledged before. It replaces
/// an older one only once it is whole and on the disk.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    chatroom backup --server 10000,10001,10002 monday.backup

EXIT STATUS
    0  success
    1  nothing was written
    2  the command line or the grid's file is wrong")]
pub(crate) struct Backup {
    /// The file to write.
    file: PathBuf,
    /// Do without a majority, because its disks are lost: save what the server has that knows
    /// most, and say what may be missing.
    #[arg(long)]
    alone: bool,
    #[command(flatten)]
    client: ClientOptions,
}

/// Bring a backup into a new group of the key-value store.
///
/// The group must have no keys. It serves nobody else until all of them are there: if this is
/// interrupted, run it again.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    chatroom restore --grid new.toml monday.backup

EXIT STATUS
    0  success
    1  the backup was not restored
    2  the command line or the grid's file is wrong")]
pub(crate) struct Restore {
    /// The file that `chatroom backup` wrote.
    file: PathBuf,
    #[command(flatten)]
    client: ClientOptions,
}

/// A store as one server had it.
struct Copy {
    store: KeyValue,
    server: String,
    /// How many commands of the log it reflects.
    commands: u64,
    /// Of the commands whose decision the server did not know: how many it reflects, and how many not.
    undecided: u64,
    skipped: u64,
}

fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

fn unexpected() -> Failure {
    Failure::denied(
        "the server's reply is not that of a key-value store",
        "this works with servers of `--protocol kv`",
    )
}

/// Reads a backup. Returns `None` if its server failed meanwhile, since no other one can continue it.
fn try_copy(client: &mut Store, command: &[&[u8]]) -> Result<Option<Copy>, Failure> {
    let head = client.query(command).map_err(failure)?;
    let head = String::from_utf8_lossy(&head);
    let field = |name: &str| {
        let value = head.split(' ').find_map(|word| word.strip_prefix(name));
        value.and_then(|it| it.parse().ok()).ok_or_else(unexpected)
    };
    let (commands, undecided) = (field("commands=")?, field("undecided=")?);
    let server = client.server().map_err(failure)?.to_owned();
    let mut snapshot = Vec::new();
    loop {
        let reply = match client.query(&[b"backup", b"more"]) {
            Err(error) if error.code == ErrorCode::Expired => return Ok(None),
            reply => reply.map_err(failure)?,
        };
        let (kind, part) = reply.split_at_checked(5).ok_or_else(unexpected)?;
        snapshot.extend_from_slice(part);
        if kind != b"part " {
            break;
        }
    }
    let all = Sessions::<KeyValue>::restore_bytes(&snapshot).ok_or_else(unexpected)?;
    Ok(Some(Copy {
        store: all.service().clone(),
        server,
        commands,
        undecided,
        skipped: field("skipped=")?,
    }))
}

fn copy(config: Config, command: &[&[u8]]) -> Result<Copy, Failure> {
    // A change of the leader is no reason to leave the server.
    let mut client = Store::new(config.follow_leader(false));
    let copy = (0..ATTEMPTS).find_map(|_| try_copy(&mut client, command).transpose());
    copy.unwrap_or_else(|| {
        Err(Failure::denied(
            format!("{ATTEMPTS} connections in a row ended during the backup"),
            "`chatroom status` shows how the servers are; a slow network needs a higher --timeout",
        ))
    })
}

/// Returns the copy with the most commands. A server that lost its disk answers too, with nothing.
fn best_copy(config: &Config) -> Result<Copy, Failure> {
    let mut best: Result<Copy, Failure> = Err(unexpected());
    for (server, config) in config.each_server() {
        match (copy(config, &[b"backup", b"alone"]), &best) {
            (Ok(copy), Ok(known)) if copy.commands <= known.commands => {}
            (Ok(copy), _) => best = Ok(copy),
            (Err(failure), _) => {
                print_error(format!("warning: {server} gave no backup\n").as_bytes());
                best = best.or(Err(failure));
            }
        }
    }
    best
}

impl Backup {
    pub(crate) fn run(self) -> Result<ExitCode, Failure> {
        let config = self.client.config()?;
        let copy = match self.alone {
            true => best_copy(&config)?,
            false => copy(config, &[b"backup"])?,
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
        file::write(&self.file, &copy.store)?;
        let (keys, commands) = (count(copy.store.size().0, "key"), copy.commands);
        let (file, after) = (self.file.display(), count(commands, "command"));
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
        let backup = file::read(&self.file)?;
        let mut client = Store::new(self.client.config()?);
        let begun = client.command(&[b"restore"]).map_err(failure)?;
        let number = begun.strip_prefix(b"restore ").ok_or_else(unexpected)?;
        for step in backup.restoration() {
            let words = [b"restore", number].into_iter();
            let words: Vec<_> = words.chain(step.iter().map(Vec::as_slice)).collect();
            client.command(&words).map_err(|error| {
                let hint = "run this again: the group serves nobody until a restoration has ended";
                Failure::denied(error, hint)
            })?;
        }
        print(format!("restored {}\n", count(backup.size().0, "key")).as_bytes())?;
        Ok(ExitCode::SUCCESS)
    }
}
