//! `chatroom kv`: the replicated key-value store from a shell.

use super::client_options::{ClientOptions, failure};
use crate::people::escape::escape_untrusted;
use chatroom_client::{Error, ErrorCode, Store, Txn};
use chatroom_host::failure::Failure;
use chatroom_host::input::duration;
use clap::{Args, Subcommand};
use std::ffi::OsString;
use std::fmt::Write as _;
use std::io::{self, ErrorKind, IsTerminal, Read, Write, stdin, stdout};
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::time::Duration;

/// The exit status if a key has no value, or not the expected one.
const DIFFERS: u8 = 3;
/// The exit status if a change may have taken effect.
const UNCERTAIN: u8 = 4;
/// The longest value on standard input, in bytes: no server takes more.
const MAX_VALUE: u64 = 16 << 20;

/// Read, write and watch the replicated key-value store.
///
/// A command is retried on other servers until it is answered or times out, and takes effect at
/// most once. `stat`, `scan` and `watch` use %XX escapes for control characters, for %, and for
/// spaces in keys.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    export CHATROOM_SERVERS=10000,10001,10002
    chatroom kv put greeting hello
    chatroom kv cas lock --absent $$ --ttl 30s && echo mine && chatroom kv delete lock --if $$

EXIT STATUS
    0  success
    1  the command failed, and had no effect
    2  the command line or the grid file is wrong
    3  the key has no value, or not the expected one
    4  the command may have taken effect, or may still do so")]
pub(crate) struct Kv {
    #[command(subcommand)]
    action: Action,
    /// Use the `kv` agent with this name, instead of servers that run `--protocol kv`.
    #[arg(long, global = true, value_name = "NAME")]
    agent: Option<String>,
}

#[derive(Debug, Args)]
struct WriteOptions {
    /// Delete the key after this time, such as 30s, unless it was written again.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    ttl: Option<Duration>,
    /// Write only if the key was last written at this revision. Use 0 to require that the key has
    /// no value.
    #[arg(long, value_name = "REVISION")]
    if_revision: Option<u64>,
    /// Print the revision of the write. For a lock, the revision is the fencing token.
    #[arg(long)]
    print_revision: bool,
}

/// What a key's value must be for a write.
enum Condition<'a> {
    Any,
    Absent,
    Equal(&'a [u8]),
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Print the value of a key, and a newline.
    Get {
        /// The key.
        key: OsString,
        /// Print the exact bytes of the value, without a newline.
        #[arg(long)]
        raw: bool,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Print `REVISION VALUE`: the revision at which a key was last written, and its value.
    Stat {
        /// The key.
        key: OsString,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Set the value of a key.
    Put {
        /// The key.
        key: OsString,
        /// The value. If omitted, all of standard input is the value.
        #[arg(allow_negative_numbers = true)]
        value: Option<OsString>,
        #[command(flatten)]
        options: WriteOptions,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Compare-and-swap: set a key to NEW if its value is OLD, or with --absent if it does not
    /// exist.
    #[command(override_usage = "chatroom kv cas [OPTIONS] <KEY> <OLD|--absent> <NEW>")]
    Cas {
        /// The key.
        key: OsString,
        /// OLD and NEW, or only NEW with --absent.
        #[arg(value_name = "VALUE", required = true, allow_negative_numbers = true)]
        values: Vec<OsString>,
        /// The key must have no value.
        #[arg(long)]
        absent: bool,
        #[command(flatten)]
        options: WriteOptions,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Delete a key.
    Delete {
        /// The key.
        key: OsString,
        /// Delete the key only if it has this value.
        #[arg(long = "if", value_name = "OLD", allow_hyphen_values = true)]
        old: Option<OsString>,
        /// Delete the key only if it was last written at this revision.
        #[arg(long, value_name = "REVISION", conflicts_with = "old")]
        if_revision: Option<u64>,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Print `KEY VALUE` for each key, in order.
    Scan {
        /// List only keys with this prefix.
        prefix: Option<OsString>,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Print `REVISION put KEY VALUE` or `REVISION delete KEY` for every change, with none skipped.
    Watch {
        /// Watch only keys with this prefix.
        prefix: Option<OsString>,
        /// Begin after this revision instead of now.
        #[arg(long, value_name = "REVISION")]
        after: Option<u64>,
        /// Exit after this many changes.
        #[arg(long)]
        count: Option<usize>,
        #[command(flatten)]
        client: ClientOptions,
    },
}

/// Why an action ends early.
enum Stop {
    Store(Error),
    Output(io::Error),
    Other(Failure),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Store(error)
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Other(failure)
    }
}

impl Kv {
    pub(crate) fn run(self) -> Result<ExitCode, Failure> {
        match self.action.run(self.agent.as_deref()) {
            Ok(true) => Ok(ExitCode::SUCCESS),
            Ok(false) => Ok(DIFFERS.into()),
            Err(Stop::Store(error)) if error.code == ErrorCode::Uncertain => {
                let _ = failure(error).report();
                Ok(UNCERTAIN.into())
            }
            Err(Stop::Store(error)) => Err(failure(error)),
            Err(Stop::Output(e)) if e.kind() == ErrorKind::BrokenPipe => Ok(ExitCode::SUCCESS),
            Err(Stop::Output(e)) => Err(Failure::denied(
                format!("cannot print: {e}"),
                "check the free space where standard output is written",
            )),
            Err(Stop::Other(failure)) => Err(failure),
        }
    }
}

impl Action {
    /// Returns whether the key had the expected value.
    fn run(self, agent: Option<&str>) -> Result<bool, Stop> {
        let (Self::Get { client, .. }
        | Self::Stat { client, .. }
        | Self::Put { client, .. }
        | Self::Cas { client, .. }
        | Self::Delete { client, .. }
        | Self::Scan { client, .. }
        | Self::Watch { client, .. }) = &self;
        let mut store = match agent {
            Some(name) => Store::with_agent(client.config()?, name)?,
            None => Store::new(client.config()?),
        };
        match self {
            Self::Get { key, raw, .. } => {
                let Some(value) = store.get(key.as_bytes())? else {
                    return Ok(false);
                };
                if raw {
                    stdout()
                        .write_all(&value)
                        .and_then(|()| stdout().flush())
                        .map_err(Stop::Output)?
                } else {
                    print_line(&value)?
                }
            }
            Self::Put {
                key,
                value,
                options,
                ..
            } => {
                let value =
                    value.map_or_else(read_value, |value| Ok(value.into_encoded_bytes()))?;
                return options.write(&mut store, key.as_bytes(), Condition::Any, &value);
            }
            Self::Cas {
                key,
                values,
                absent,
                options,
                ..
            } => {
                let (old, new) = match (&values[..], absent) {
                    ([old, new], false) => (Condition::Equal(old.as_bytes()), new.as_bytes()),
                    ([new], true) => (Condition::Absent, new.as_bytes()),
                    _ => {
                        let why =
                            format!("{values:?} after the key: expected OLD NEW, or --absent NEW");
                        return Err(Failure::usage(why, "quote a value that has spaces").into());
                    }
                };
                return options.write(&mut store, key.as_bytes(), old, new);
            }
            Self::Delete {
                key,
                old,
                if_revision,
                ..
            } => {
                let key = key.as_bytes();
                return Ok(match (old, if_revision) {
                    (Some(old), _) => store.delete_if(key, old.as_bytes())?,
                    (None, Some(revision)) => {
                        store.txn(&Txn::new().if_revision(key, revision).delete(key))?
                    }
                    (None, None) => store.delete(key)?,
                });
            }
            Self::Stat { key, .. } => {
                let Some(stat) = store.stat(key.as_bytes())? else {
                    return Ok(false);
                };
                print_line(format!("{} {}", stat.revision, escaped(&stat.value, "%")).as_bytes())?;
            }
            Self::Scan { prefix, .. } => {
                for pair in store.scan(prefix.unwrap_or_default().as_bytes()) {
                    let (key, value) = pair?;
                    print_line(pair_text(&key, &value).as_bytes())?;
                }
            }
            Self::Watch {
                prefix,
                after,
                count,
                ..
            } => {
                let after = after.map_or_else(|| store.revision(), Ok)?;
                let changes = store.watch(prefix.unwrap_or_default().as_bytes(), after);
                // The watch has its own connection, so free this one's connection slot on the
                // server.
                drop(store);
                for change in changes.take(count.unwrap_or(usize::MAX)) {
                    let change = change?;
                    let what = match &change.value {
                        Some(value) => format!("put {}", pair_text(&change.key, value)),
                        None => format!("delete {}", escaped(&change.key, "% ")),
                    };
                    print_line(format!("{} {what}", change.revision).as_bytes())?;
                }
            }
        }
        Ok(true)
    }
}

impl WriteOptions {
    /// Sets a key if it meets the condition and the options. Returns whether it did.
    fn write(
        &self,
        store: &mut Store,
        key: &[u8],
        condition: Condition<'_>,
        value: &[u8],
    ) -> Result<bool, Stop> {
        let mut txn = match condition {
            Condition::Any => Txn::new(),
            Condition::Absent => Txn::new().if_absent(key),
            Condition::Equal(old) => Txn::new().if_equal(key, old),
        };
        if let Some(revision) = self.if_revision {
            txn = txn.if_revision(key, revision);
        }
        txn = match self.ttl {
            Some(ttl) => txn.put_with_ttl(key, value, ttl),
            None => txn.put(key, value),
        };
        if !self.print_revision {
            return Ok(store.txn(&txn)?);
        }
        let Some(revision) = store.commit(&txn)? else {
            return Ok(false);
        };
        print_line(revision.to_string().as_bytes())?;
        Ok(true)
    }
}

fn read_value() -> Result<Vec<u8>, Failure> {
    let mut value = Vec::new();
    let why = match stdin().take(MAX_VALUE + 1).read_to_end(&mut value) {
        Ok(length) if length as u64 <= MAX_VALUE => return Ok(value),
        Ok(_) => format!("standard input is too long: expected at most {MAX_VALUE} bytes"),
        Err(error) => format!("cannot read standard input: {error}"),
    };
    Err(Failure::denied(
        why,
        "without VALUE, standard input is the value",
    ))
}

fn print_line(line: &[u8]) -> Result<(), Stop> {
    let mut out = stdout().lock();
    let written = if out.is_terminal() {
        out.write_all(escape_untrusted(&String::from_utf8_lossy(line)).as_bytes())
    } else {
        out.write_all(line)
    };
    written
        .and_then(|()| out.write_all(b"\n"))
        .map_err(Stop::Output)
}

fn pair_text(key: &[u8], value: &[u8]) -> String {
    format!("{} {}", escaped(key, "% "), escaped(value, "%"))
}

/// Writes `%XX` for control characters, for bytes that are no UTF-8, and for the characters in
/// `also`.
fn escaped(bytes: &[u8], also: &str) -> String {
    let mut text = String::new();
    let hex = |text: &mut String, bytes: &[u8]| {
        bytes
            .iter()
            .for_each(|byte| _ = write!(text, "%{byte:02x}"));
    };
    for chunk in bytes.utf8_chunks() {
        for char in chunk.valid().chars() {
            if char.is_control() || also.contains(char) {
                hex(&mut text, char.encode_utf8(&mut [0; 4]).as_bytes())
            } else {
                text.push(char)
            }
        }
        hex(&mut text, chunk.invalid());
    }
    text
}
