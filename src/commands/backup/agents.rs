//! Backs up and restores agents, the named state machines that a grid replicates. One server
//! coordinates the work. This command moves the backup between that server and the file, in chunks
//! called *parts*.

use super::draft::Draft;
use super::file::{Contents, Reader, Writer, unwritable};
use super::{ATTEMPTS, Backup, Progress, Restore, count, unexpected};
use crate::commands::client_options::{ClientOptions, failure};
use crate::people::escape::escape_untrusted;
use chatroom_agents::backup::{Manifest, import};
use chatroom_client::{Config, Error, ErrorCode, Frames};
use chatroom_host::failure::Failure;
use chatroom_host::output::{print, print_error};
use chatroom_paxos::{KeyValue, StateMachine};
use std::fs::File;
use std::io::{self, Seek};
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime};
use tempfile::NamedTempFile;

/// The pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const NOT_INCLUDED: &str =
    "not included: clients' sessions, the history for watches, group agents, the grid's file";

/// Why an attempt has ended.
enum Interruption {
    Server(Error),
    Local(Failure),
}

impl From<Error> for Interruption {
    fn from(error: Error) -> Self {
        Self::Server(error)
    }
}

impl From<Failure> for Interruption {
    fn from(failure: Failure) -> Self {
        Self::Local(failure)
    }
}

impl Interruption {
    /// Converts this to the command's error. `hint` is the advice for the user, unless the error's
    /// code has a more specific one.
    fn into_failure(self, hint: &str) -> Failure {
        let error = match self {
            Self::Server(error) => error,
            Self::Local(failure) => return failure,
        };
        let hint = if error.code == ErrorCode::Full {
            "raise the agent's `attrs.quota` with `chatroom grid apply`, and run this again"
        } else if error.code == ErrorCode::Forbidden {
            "this needs a certificate from `chatroom cert client GRID admin`"
        } else if error.code == ErrorCode::Invalid {
            return failure(error);
        } else {
            hint
        };
        Failure::denied(escape_untrusted(&error.to_string()), hint)
    }
}

/// Runs `begin` and then `transfer` at one server after the other. Gives up after an error that is
/// not transient, or after [`ATTEMPTS`] transfers. Also gives up if `begin` keeps failing for
/// `timeout`, but not before it has tried every server.
///
/// An attempt that was interrupted may have left agents closed to their clients. From then on, a
/// refusal to begin is transient too: a server that was down or cut off may have yet to hear of an
/// agent, or of a higher quota.
fn with_failover<T>(
    config: &Config,
    timeout: Duration,
    mut begin: impl FnMut(&mut Frames) -> Result<T, Interruption>,
    mut transfer: impl FnMut(&mut Frames, &T) -> Result<(), Interruption>,
) -> Result<T, Interruption> {
    let servers: Vec<_> = config.each_server().collect();
    let mut since = Instant::now();
    let mut transfers = 0;
    let mut tried = 0;
    // What a server has said explains more than that another one is down.
    let mut refusal = None;
    let mut was_interrupted = false;
    loop {
        let (address, server) = &servers[tried % servers.len()];
        tried += 1;
        let before = transfers;
        let attempt = Frames::connect(server).map(|mut frames| {
            let begun = begin(&mut frames)?;
            transfers += 1;
            transfer(&mut frames, &begun).map(|()| begun)
        });
        let has_connected = attempt.is_ok();
        let error = match attempt {
            Ok(Err(Interruption::Server(error))) => refusal.insert(error).clone(),
            Ok(result) => return result,
            Err(error) => refusal.clone().unwrap_or(error),
        };
        let is_transient = [
            ErrorCode::Unavailable,
            ErrorCode::Uncertain,
            ErrorCode::Expired,
        ]
        .contains(&error.code);
        was_interrupted |= is_transient && has_connected;
        let may_be_outdated =
            transfers == before && matches!(error.code, ErrorCode::Rejected | ErrorCode::Full);
        let is_transient = is_transient || was_interrupted && may_be_outdated;
        let is_late = transfers == before && tried >= servers.len() && since.elapsed() >= timeout;
        // A server that is too old, for example, says nothing about the others.
        let has_others = !has_connected && tried < servers.len();
        if !is_transient && !has_others || is_late || transfers == ATTEMPTS {
            return Err(error.into());
        }
        if transfers > before {
            since = Instant::now();
            let why = escape_untrusted(&error.message);
            print_error(format!("warning: starting over: {address}: {why}\n").as_bytes());
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

fn ask(frames: &mut Frames, head: &str, rest: &[u8]) -> Result<Vec<u8>, Error> {
    frames.send(head, rest)?;
    frames.reply()
}

/// Tells the server, for its metrics, that the backup is on disk.
fn report_success(frames: &mut Frames, config: &Config) {
    let dates = [Some(SystemTime::now()), config.certificate_not_after()];
    let seconds: Vec<_> = dates
        .into_iter()
        .filter_map(|date| date?.duration_since(SystemTime::UNIX_EPOCH).ok())
        .map(|since| since.as_secs().to_string())
        .collect();
    // The backup is good even if this fails.
    let _ = ask(
        frames,
        &format!("@grid backup saved {}", seconds.join(" ")),
        b"",
    );
}

fn report(summary: &str, notes: &[String]) -> Result<ExitCode, Failure> {
    for line in [summary]
        .into_iter()
        .chain(notes.iter().map(String::as_str))
    {
        print(format!("{}\n", escape_untrusted(line)).as_bytes())?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Describes the data that would be lost if the `new` backup replaced the one `before` it. Returns
/// `None` if no loss is apparent. A missing agent may have been deleted on purpose, and counts as a
/// loss only if all are missing.
fn loss(new: &Manifest, before: Option<&Contents>) -> Option<String> {
    if new.has_gaps {
        return Some("some agents or shards have no replica that is up".into());
    }
    if !new.agents.iter().any(|agent| agent.has_data) {
        return Some("all agents are empty".into());
    }
    let Some(Contents::Agents(old, _)) = before else {
        return None;
    };
    let had_data = |name: &str| {
        old.agents
            .iter()
            .any(|old| old.has_data && old.name == name)
    };
    let mut kept = new
        .agents
        .iter()
        .filter(|agent| had_data(&agent.name))
        .peekable();
    if kept.peek().is_none() {
        return Some("this grid has other agents".into());
    }
    let emptied = kept.find(|agent| !agent.has_data)?;
    Some(format!(
        "the agent {} is empty",
        escape_untrusted(&emptied.name)
    ))
}

impl Backup {
    pub(super) fn save_agents(&self, config: &Config) -> Result<ExitCode, Failure> {
        let command = if self.alone {
            "@grid backup alone"
        } else {
            "@grid backup"
        };
        let begin = |frames: &mut Frames| {
            let manifest = begin_backup(frames, command)?;
            self.protect(|before| loss(&manifest, before))?;
            Ok(manifest)
        };
        let saved = with_failover(config, self.client.timeout, begin, |frames, manifest| {
            let failed = |error| unwritable(&self.file, &error);
            let draft = Draft::of(&self.file).map_err(failed)?;
            download(frames, manifest, &draft.file, failed)?;
            draft.commit().map_err(failed)?;
            if !self.alone {
                report_success(frames, config);
            }
            Ok(())
        });
        let hint = "nothing was written. `chatroom status` shows how the servers are; if a majority is lost for good, add --alone";
        let mut manifest = saved.map_err(|why| why.into_failure(hint))?;
        manifest.notes.push(NOT_INCLUDED.into());
        let agents = count(manifest.agents.len() as u64, "agent");
        report(
            &format!("{}: {agents}", self.file.display()),
            &manifest.notes,
        )
    }
}

fn begin_backup(frames: &mut Frames, command: &str) -> Result<Manifest, Interruption> {
    let reply = ask(frames, command, b"")?;
    let manifest = reply.strip_prefix(b"part ").and_then(Manifest::read);
    Ok(manifest.ok_or_else(unexpected)?)
}

/// Writes a backup that has begun to an empty file. `failed` explains an error of that file.
fn download(
    frames: &mut Frames,
    manifest: &Manifest,
    file: &File,
    failed: impl Fn(io::Error) -> Failure + Copy,
) -> Result<(), Interruption> {
    let mut writer = Writer::new(file, manifest).map_err(failed)?;
    let mut progress = Progress::new("saved", manifest.store_size());
    let mut reply = ask(frames, "@grid backup more", b"")?;
    while reply != b"done" {
        // The server prepares the next part while this one is written.
        frames.send("@grid backup more", b"")?;
        let part = reply.strip_prefix(b"part ").ok_or_else(unexpected)?;
        writer.add(part).map_err(failed)?;
        progress.add(part.len());
        reply = frames.reply()?;
    }
    Ok(writer.finish().map_err(failed)?)
}

/// Takes a backup into a temporary file, and returns that file, ready to be read.
pub(super) fn save_temporarily(client: &ClientOptions) -> Result<File, Failure> {
    let config = client.config()?;
    let folder = std::env::temp_dir();
    let failed = |error: io::Error| {
        Failure::denied(
            format!(
                "cannot write a temporary file in {}: {error}",
                folder.display()
            ),
            "set TMPDIR to a folder that has room for a backup",
        )
    };
    // Unlike `tempfile()`, this sets mode 0600. `into_file` removes the name.
    let mut file = NamedTempFile::new_in(&folder).map_err(failed)?.into_file();
    let begin = |frames: &mut Frames| begin_backup(frames, "@grid backup");
    let saved = with_failover(&config, client.timeout, begin, |frames, manifest| {
        file.set_len(0)
            .and_then(|()| file.rewind())
            .map_err(failed)?;
        download(frames, manifest, &file, failed)
    });
    let hint = "name the servers with --server or --grid; `chatroom status` shows how they are";
    saved.map_err(|why| why.into_failure(hint))?;
    file.rewind().map_err(failed)?;
    Ok(file)
}

const RESTORE_HINT: &str = "a restore needs empty agents like those in the backup; --agent NAME --force discards the data of one. If it was interrupted, run it again: they serve no client until it has completed";

/// Explains why a restore has failed. A refusal lists the backup's entity types, since neither the
/// grid's file nor the present code needs to have them all.
fn restore_failure(why: Interruption, manifest: &Manifest) -> Failure {
    let types = manifest
        .agents
        .iter()
        .filter(|agent| agent.kind == "entity");
    let names: Vec<_> = types.map(|agent| &*agent.name).collect();
    if let Interruption::Server(error) = &why
        && matches!(error.code, ErrorCode::Invalid | ErrorCode::Rejected)
        && !names.is_empty()
    {
        let hint = format!(
            "{RESTORE_HINT}. With `auto-create-types`, a new grid first needs `chatroom grid apply FILE --add-type {}`",
            escape_untrusted(&names.join(","))
        );
        return Failure::denied(escape_untrusted(&error.to_string()), hint);
    }
    why.into_failure(RESTORE_HINT)
}

/// Begins an attempt to restore, and returns whether the data has yet to be uploaded. It has not if
/// an earlier attempt of this command (`is_retry`) was completed, and only its reply was lost.
fn begin_restore(
    frames: &mut Frames,
    manifest: &Manifest,
    is_retry: bool,
) -> Result<bool, Interruption> {
    // Unlike `begin`, `resume` answers `done` instead of an error if the restore is complete.
    let is_complete = ask(frames, "@grid restore resume ", &manifest.to_bytes())? == b"done";
    if is_complete && !is_retry {
        return Err(Failure::denied(
            chatroom_agents::reasons::ALREADY_RESTORED,
            "nothing is left to do, unless you want to discard an agent's later changes with --agent NAME --force",
        ).into());
    }
    Ok(!is_complete)
}

/// Returns a number that no earlier command has had.
fn nonce() -> u64 {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    now.as_nanos() as u64
}

fn upload(
    frames: &mut Frames,
    size: u64,
    parts: impl Iterator<Item = Result<Vec<u8>, Failure>>,
) -> Result<(), Interruption> {
    let mut progress = Progress::new("restored", size);
    // Each part is sent while the one before it is being committed.
    let mut in_flight = None;
    for part in parts {
        let part = part?;
        frames.send("@grid restore part ", &part)?;
        if let Some(length) = in_flight.replace(part.len()) {
            frames.reply()?;
            progress.add(length);
        }
    }
    if in_flight.is_some() {
        frames.reply()?;
    }
    ask(frames, "@grid restore end", b"")?;
    Ok(())
}

impl Restore {
    pub(super) fn restore_agents(
        &self,
        mut manifest: Manifest,
        mut parts: Reader,
    ) -> Result<ExitCode, Failure> {
        if let Some(name) = &self.agent {
            manifest = manifest.only(name).ok_or_else(|| {
                let names: Vec<_> = manifest
                    .agents
                    .iter()
                    .take(20)
                    .map(|agent| &*agent.name)
                    .collect();
                let hint = format!("it has {}", escape_untrusted(&names.join(", ")));
                Failure::denied(
                    format!("{} has no agent {name:?}", self.file.display()),
                    hint,
                )
            })?;
            manifest.notes.push(format!(
                "not restored: messages in flight between {name} and other agents"
            ));
        }
        if self.force {
            manifest.overwrite(nonce());
        }
        // Find damage before the agents are closed to their clients.
        let mut size = 0;
        let mut progress = Progress::new("checked", manifest.store_size());
        while let Some(part) = parts.next_block()? {
            size += part.len() as u64;
            progress.add(part.len());
        }
        let mut is_retry = false;
        let begin = |frames: &mut Frames| {
            let needs_upload = begin_restore(frames, &manifest, is_retry)?;
            is_retry = true;
            Ok(needs_upload)
        };
        let restored = with_failover(
            &self.client.config()?,
            self.client.timeout,
            begin,
            |frames, needs_upload| {
                if !needs_upload {
                    return Ok(());
                }
                parts.rewind()?;
                upload(
                    frames,
                    size,
                    std::iter::from_fn(|| parts.next_block().transpose()),
                )
            },
        );
        restored.map_err(|why| restore_failure(why, &manifest))?;
        manifest.notes.extend(manifest.advice().collect::<Vec<_>>());
        report(
            &format!("restored {}", count(manifest.agents.len() as u64, "agent")),
            &manifest.notes,
        )
    }

    /// Restores the backup of a store of `--protocol kv` into the agent `name`.
    pub(super) fn import(&self, store: &KeyValue, name: &str) -> Result<ExitCode, Failure> {
        let mut is_retry = false;
        let nonce = nonce();
        let begin = |frames: &mut Frames| {
            let is_sharded = ask(frames, "@grid restore shards ", name.as_bytes())? != b"shards 0";
            let (mut manifest, parts) = import(store, name, is_sharded);
            if self.force {
                manifest.overwrite(nonce);
            }
            let needs_upload = begin_restore(frames, &manifest, is_retry)?;
            is_retry = true;
            Ok((manifest, needs_upload.then_some(parts)))
        };
        let restored = with_failover(
            &self.client.config()?,
            self.client.timeout,
            begin,
            |frames, (manifest, parts)| match parts {
                Some(parts) => upload(frames, manifest.store_size(), parts.iter().cloned().map(Ok)),
                None => Ok(()),
            },
        );
        let (manifest, _) = restored.map_err(|why| why.into_failure(RESTORE_HINT))?;
        report(
            &format!("restored {}", count(store.size().0, "key")),
            &manifest.notes,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ErrorCode::{Forbidden, Full, Rejected, Unavailable};
    use std::io::Write;
    use std::net::{SocketAddr, TcpListener};

    /// Starts a server that only greets its clients.
    fn greeter() -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                client.write_all(b"5-codes11-status id=0").unwrap();
                let _ = io::copy(&mut client, &mut io::sink());
            }
        });
        address
    }

    /// Lets `begin` fail with each of `errors` and then succeed, in a grid of three servers. Returns
    /// the outcome and the number of attempts.
    fn attempt(errors: &[ErrorCode]) -> (Result<(), ErrorCode>, usize) {
        let config = Config::new([greeter(), greeter(), greeter()]).unwrap();
        let mut attempts = 0;
        let begin = |_: &mut Frames| {
            attempts += 1;
            let Some(&code) = errors.get(attempts - 1) else {
                return Ok(());
            };
            let mut error = Error::from(io::Error::other(""));
            error.code = code;
            Err(error.into())
        };
        let outcome = with_failover(&config, Duration::MAX, begin, |_, ()| Ok(()));
        let outcome = outcome.map_err(|why| match why {
            Interruption::Server(error) => error.code,
            Interruption::Local(_) => unreachable!(),
        });
        (outcome, attempts)
    }

    #[test]
    fn only_after_an_interruption_do_servers_get_time_to_hear_of_an_agent() {
        assert_eq!(
            attempt(&[Unavailable, Rejected, Full, Rejected]),
            (Ok(()), 5)
        );
        assert_eq!(attempt(&[Rejected]), (Err(Rejected), 1));
        assert_eq!(attempt(&[Unavailable, Forbidden]), (Err(Forbidden), 2));
    }
}
