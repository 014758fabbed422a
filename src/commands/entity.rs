//! `chatroom entity`: calls, inspects and repairs entities from a shell.

mod dead_letters;
mod erase;
mod export;
mod find;
mod import;
mod pending;

use super::client_options::ClientOptions;
use crate::people::escape::escape_untrusted;
use chatroom_client::entities::{Code, Entities, Error, Filter, Summary};
use chatroom_entity_protocol::without_marks;
use chatroom_host::failure::Failure;
use clap::{Args, Subcommand};
use dead_letters::{Listing, Selection};
use erase::Erase;
use export::Export;
use find::Search;
use import::Import;
use serde_json::{Map, Value};
use std::io::{self, ErrorKind, IsTerminal, Write, stdout};
use std::process::ExitCode;

/// The exit status if a handler has refused a call on purpose, or an import has skipped keys.
const REFUSED: u8 = 3;
/// The exit status if a request may have taken effect.
const UNCERTAIN: u8 = 4;

/// Call, inspect and repair the entities of a running application.
///
/// An entity is a durable object that is identified by a type and a key, and served by
/// `chatroom run`. Calls to an entity wait in its mailbox and run one at a time. A key is stuck if
/// its oldest call cannot finish. If a send, timer or callback fails and there is no caller to
/// report the error to, it is kept as a dead letter.
///
/// The fields of an output line are separated by tabs.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    chatroom entity call Account ann deposit '{\"amount\": 5}'
    chatroom entity find Order owner=ann --sort placed
    chatroom entity keys --stuck
    chatroom entity show Account ann
    chatroom entity dead-letters
    chatroom entity export > all.jsonl
    chatroom entity import all.jsonl

DEAD LETTERS
    All dead letters are kept while their shard is less than half full. Beyond that, a type's keys
    are divided into 64 groups, and each group may use 1/256 of the quota for dead letters. A new
    dead letter then evicts old ones, starting with those of the same key. Purged calls, and
    redriven calls that fail again, never evict anything.

    A skipped call becomes a dead letter unless a client or callback receives its `failed` error.
    The same applies to a call whose deferred reply is an error, or whose entity deletes itself
    before replying. An entity remembers up to 1,024 deferred calls for this purpose. A failed task
    or `ask` without a callback becomes a dead letter of the sender. For an `ask`, the route is
    shown as the handler, and the message as the arguments.

EXIT STATUS
    0  success
    1  the command failed; it had no effect, unless only printing its result failed, or the
       handler had deferred its reply
    2  the command line or the grid file is wrong
    3  the handler refused the call, or an import skipped keys that hold different data
    4  the command may have taken effect, or may still do so")]
pub(crate) struct Entity {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    #[command(flatten)]
    Action(Action),
    Export(Export),
    Import(Import),
}

/// One entity, and the servers that have it.
#[derive(Debug, Args)]
struct Target {
    /// The entity's type.
    #[arg(value_name = "TYPE")]
    entity_type: String,
    /// The entity's key.
    #[arg(allow_negative_numbers = true)]
    key: String,
    #[command(flatten)]
    client: ClientOptions,
}

// The commands that make requests of entities.
#[derive(Debug, Subcommand)]
enum Action {
    /// Print the names of the entity types.
    Types(ClientOptions),
    /// Print `KEY STATE` for each key that has a state, in order.
    Keys {
        /// The type to list. If omitted, all types are listed, and each line begins with the type.
        #[arg(value_name = "TYPE")]
        entity_type: Option<String>,
        /// Print `KEY STATUS` for each key whose oldest call is being retried, or is parked (not
        /// tried again until `retry`).
        #[arg(long)]
        stuck: bool,
        /// Print `KEY STATUS` for each key that has a call in its mailbox.
        #[arg(long, conflicts_with = "stuck")]
        busy: bool,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Print the keys whose indexed fields meet all conditions.
    Find(Search),
    /// Print `NAME KIND TARGET WHEN DETAIL` for each of an entity's pending timers, sends and
    /// tasks.
    Pending(Target),
    /// Print an entity's state and status, its oldest call, and why that call is stuck.
    Show {
        /// Print only the state as JSON, or `null` if there is none.
        #[arg(long)]
        state: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Call a handler, and print its result as JSON.
    Call {
        /// Calls to the same entity with the same idempotency key take effect only once. This makes
        /// the command safe to retry for 24 hours, or for the type's attrs.retention if that is
        /// set.
        #[arg(long, value_name = "TEXT")]
        idempotency_key: Option<String>,
        /// Make the call on behalf of this user. Handlers see the name as `ctx.caller`.
        #[arg(long, value_name = "NAME")]
        caller: Option<String>,
        /// Return as soon as the call is accepted, and print an id to pass to
        /// `chatroom entity result`.
        #[arg(long)]
        no_wait: bool,
        #[command(flatten)]
        target: Target,
        /// The handler's name.
        #[arg(help_heading = None)]
        handler: String,
        /// The arguments, as a JSON object keyed by parameter name.
        #[arg(default_value = "{}", value_parser = arguments, help_heading = None)]
        arguments: String,
    },
    /// Wait for the result of an earlier call, and print it as JSON.
    Result {
        /// The user on whose behalf the call was made.
        #[arg(long, value_name = "NAME")]
        caller: Option<String>,
        #[command(flatten)]
        target: Target,
        /// The id printed by `call --no-wait`, or the call's idempotency key.
        #[arg(help_heading = None)]
        id: String,
    },
    /// Print `NUMBER EVENT` for each retained event of an entity.
    Events {
        /// Begin after the event with this number, and fail if the next one is no longer retained.
        #[arg(long, value_name = "NUMBER")]
        after: Option<u64>,
        /// Keep printing new events as they are published.
        #[arg(long, short)]
        follow: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Retry a stuck call immediately. With TLS, this needs the role `admin`.
    Retry(Target),
    /// Fail a stuck call, so that the next one runs. With TLS, this needs the role `admin`.
    ///
    /// If the call came from a schedule, the schedule continues, and its next call may get stuck
    /// too. Use `cancel` to stop the schedule.
    Skip(Target),
    /// Cancel a timer, schedule, send or task. With TLS, this needs the role `admin`.
    Cancel {
        #[command(flatten)]
        target: Target,
        /// The name of the timer, schedule, send or task, as printed by `pending`.
        name: String,
    },
    /// Fail all calls in a mailbox, and print the count. With TLS, this needs the role `admin`.
    ///
    /// If a client or callback is waiting for a call, it gets an error. All other calls become dead
    /// letters.
    Purge(Target),
    /// Print `TYPE KEY NUMBER AGE ORIGIN HANDLER ARGUMENTS CODE REASON` for each dead letter.
    DeadLetters(Listing),
    /// Retry dead letters, and print the count. With TLS, this needs the role `admin`.
    Redrive(Selection),
    /// Delete dead letters, and print the count. With TLS, this needs the role `admin`.
    Drop(Selection),
    Erase(Erase),
}

/// Why an action ends early.
enum Stop {
    Request(Error),
    Output(io::Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Request(error)
    }
}

impl Entity {
    pub(crate) fn run(&self) -> Result<ExitCode, Failure> {
        let action = match &self.command {
            Command::Action(action) => action,
            Command::Export(export) => return export.run(),
            Command::Import(import) => return import.run(),
        };
        let client = Entities::new(action.client().config()?);
        match action.run(&client) {
            Ok(()) => Ok(ExitCode::SUCCESS),
            Err(Stop::Output(error)) if error.kind() == ErrorKind::BrokenPipe => {
                Ok(ExitCode::SUCCESS)
            }
            Err(Stop::Output(error)) => Err(Failure::denied(
                format!("cannot print: {error}"),
                "check the free space where standard output is written",
            )),
            Err(Stop::Request(error)) => {
                let message = escape_untrusted(&error.to_string());
                let failed = Failure::denied(message, action.hint(error.code)).report();
                Ok(if error.code == Code::Refused {
                    REFUSED.into()
                } else if error.code == Code::Uncertain {
                    UNCERTAIN.into()
                } else {
                    failed
                })
            }
        }
    }
}

impl Action {
    const fn client(&self) -> &ClientOptions {
        match self {
            Self::Types(client) | Self::Keys { client, .. } => client,
            Self::Show { target, .. }
            | Self::Call { target, .. }
            | Self::Result { target, .. }
            | Self::Events { target, .. }
            | Self::Cancel { target, .. }
            | Self::Pending(target)
            | Self::Retry(target)
            | Self::Skip(target)
            | Self::Purge(target) => &target.client,
            Self::Erase(erase) => &erase.client,
            Self::Find(search) => &search.client,
            Self::DeadLetters(listing) => &listing.client,
            Self::Redrive(selection) | Self::Drop(selection) => &selection.client,
        }
    }

    fn run(&self, client: &Entities) -> Result<(), Stop> {
        match self {
            Self::Types(_) => client.types()?.iter().try_for_each(|name| print(&[name])),
            Self::Keys {
                entity_type,
                stuck,
                busy,
                ..
            } => {
                let filter = match (stuck, busy) {
                    (true, _) => Filter::Stuck,
                    (_, true) => Filter::Busy,
                    _ => Filter::All,
                };
                match entity_type {
                    Some(name) => print_keys(client, name, filter, &[]),
                    None => client
                        .types()?
                        .iter()
                        .try_for_each(|name| print_keys(client, name, filter, &[name])),
                }
            }
            Self::Find(search) => search.run(client),
            Self::Pending(target) => pending::print_all(client, target),
            Self::Show { state, target } => {
                let summary = client.show(&target.entity_type, &target.key)?;
                if *state {
                    print(&[&without_marks(summary.state.as_deref().unwrap_or("null"))])
                } else {
                    print_summary(client, target, &summary)
                }
            }
            Self::Call {
                idempotency_key,
                caller,
                no_wait,
                target,
                handler,
                arguments,
            } => {
                let request = if *no_wait {
                    Entities::submit
                } else {
                    Entities::call
                };
                let result = request(
                    &client.with_caller(caller.as_deref().unwrap_or_default()),
                    &target.entity_type,
                    &target.key,
                    handler,
                    arguments,
                    idempotency_key.as_deref(),
                )?;
                if *no_wait {
                    // This is the call's id, which is no JSON.
                    print(&[&result])
                } else {
                    print(&[&without_marks(&result)])
                }
            }
            Self::Result { caller, target, id } => {
                let client = client.with_caller(caller.as_deref().unwrap_or_default());
                let result = client.result(&target.entity_type, &target.key, id)?;
                print(&[&without_marks(&result)])
            }
            Self::Events {
                after,
                follow,
                target,
            } => print_events(client, target, after.unwrap_or(0), *follow),
            Self::Retry(target) => Ok(client.retry(&target.entity_type, &target.key)?),
            Self::Skip(target) => Ok(client.skip(&target.entity_type, &target.key)?),
            Self::Cancel { target, name } => {
                Ok(client.cancel(&target.entity_type, &target.key, name)?)
            }
            Self::Purge(target) => {
                print(&[&client.purge(&target.entity_type, &target.key)?.to_string()])
            }
            Self::Erase(erase) => erase.run(client),
            Self::DeadLetters(listing) => listing.run(client),
            Self::Redrive(selection) => selection.run(client, Entities::redrive),
            Self::Drop(selection) => selection.run(client, Entities::drop_dead_letters),
        }
    }

    /// Returns what the user can do if this action has failed with `code`.
    const fn hint(&self, code: Code) -> &'static str {
        match (code, self) {
            (Code::Refused, _) => "the handler refused the call",
            (Code::Failed, _) => "see the log of `chatroom run`",
            (Code::Invalid | Code::TooLong, _) => "correct the request, which had no effect",
            (Code::NotFound, Self::Call { .. }) => {
                "`chatroom entity types` lists the types; internal handlers cannot be called"
            }
            (Code::NotFound, _) => "`chatroom entity types` lists the types",
            (Code::Full, _) => {
                "look for a stuck call with `chatroom entity show`, or raise the type's attrs.quota"
            }
            (Code::Forbidden, _) => {
                "set --tls-cert, --tls-key and --tls-ca; `call` needs the role write, and repairs \
                 need admin"
            }
            (Code::Unavailable, _) => {
                "check that `chatroom run` is running, and name its servers with --server or \
                 --grid; with TLS, also set --tls-cert"
            }
            (Code::Uncertain, Self::Call { .. }) => {
                "the call may still take effect: see `chatroom entity show`. Only a call with \
                 --idempotency-key is safe to repeat"
            }
            (Code::Uncertain, Self::Result { .. }) => "the call has not ended yet: ask again",
            (Code::Uncertain, Self::Redrive(_) | Self::Drop(_)) => {
                "`chatroom entity dead-letters` lists the ones that are left"
            }
            (Code::Uncertain, Self::Erase(_)) => {
                "repeat the command; `chatroom status` shows whether a shard is stopped or lacks a quorum"
            }
            (Code::Uncertain, _) => "check with `chatroom entity show` before you repeat this",
            (
                Code::Rejected,
                Self::Call {
                    idempotency_key: Some(_),
                    ..
                },
            ) => "use a new --idempotency-key for each different call",
            (Code::Rejected, Self::Retry(_) | Self::Skip(_)) => {
                "`chatroom entity keys --stuck` lists the keys to retry or skip"
            }
            (Code::Rejected, Self::Cancel { .. }) => "`chatroom entity pending` lists the names",
            (Code::Rejected, Self::Redrive(_) | Self::Drop(_)) => {
                "`chatroom entity dead-letters` lists the numbers"
            }
            (Code::Expired, Self::Result { .. }) => {
                "give the key and the --caller of the call; its result is kept for attrs.retention"
            }
            (Code::Expired, Self::Events { .. }) => {
                "without --after, the output begins at the oldest retained event"
            }
            _ => "`chatroom status` shows what the servers run",
        }
    }
}

/// Checks a call's arguments, and returns them on one line.
fn arguments(text: &str) -> Result<String, String> {
    // As in `"$(cat FILE)"`, if an editor has saved the file with a byte order mark.
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    match serde_json::from_str::<Map<String, Value>>(text) {
        // Serialising the parsed value would round large integers.
        Ok(_) => Ok(text.trim().replace(['\t', '\n', '\r'], " ")),
        Err(error) => Err(format!(
            "{error}; write a JSON object, as in '{{\"amount\": 5}}'"
        )),
    }
}

/// Prints a type's keys. Each line begins with the fields in `prefix`.
fn print_keys(
    client: &Entities,
    entity_type: &str,
    filter: Filter,
    prefix: &[&str],
) -> Result<(), Stop> {
    for_each_key(client, entity_type, filter, |key, detail| {
        print(&[prefix, &[key, &*without_marks(detail)]].concat())
    })
}

/// Calls `visit` with each key of a type that passes `filter`, and with its detail.
fn for_each_key(
    client: &Entities,
    entity_type: &str,
    filter: Filter,
    mut visit: impl FnMut(&str, &str) -> Result<(), Stop>,
) -> Result<(), Stop> {
    let mut after = String::new();
    loop {
        let page = client.keys(entity_type, filter, &after)?;
        if page.is_empty() {
            return Ok(());
        }
        for (key, detail) in page {
            visit(&key, &detail)?;
            after = key;
        }
    }
}

fn print_summary(client: &Entities, target: &Target, summary: &Summary) -> Result<(), Stop> {
    let mut dead_letters = String::new();
    if summary.dead_letters > 0
        && let Some(oldest) = client
            .dead_letters(&target.entity_type, &target.key, 0)?
            .first()
    {
        let oldest = dead_letters::describe(oldest);
        dead_letters = format!("{}; the oldest is {oldest}", summary.dead_letters);
    }
    let maps = summary
        .maps
        .iter()
        .map(|(name, count)| format!("{count} in {name}"));
    let state = without_marks(summary.state.as_deref().unwrap_or("none"));
    let rows = [
        ("state:", &*state),
        ("items:", &maps.collect::<Vec<_>>().join(", ")),
        ("status:", &summary.status),
        ("pending calls:", &summary.calls.to_string()),
        ("timers:", &summary.timers.to_string()),
        ("deferred replies:", &summary.deferred.to_string()),
        ("last event:", &summary.last_event.to_string()),
        (
            "oldest call:",
            &format!("{} {}", summary.handler, without_marks(&summary.arguments)),
        ),
        ("reason:", &summary.reason),
        ("dead letters:", &dead_letters),
    ];
    rows.iter()
        .filter(|(_, value)| !value.trim().is_empty())
        .try_for_each(|(label, value)| print(&[&format!("{label:18}{value}")]))
}

fn print_events(client: &Entities, target: &Target, after: u64, follow: bool) -> Result<(), Stop> {
    let entity_type = &target.entity_type;
    let key = &target.key;
    // A request beyond the last event would wait for the next one.
    let now = client.position(entity_type, key)?;
    let last = now.number;
    let mut is_caught_up = after == last;
    let mut position = if is_caught_up { now } else { after.into() };
    while follow || !is_caught_up {
        let events = client.events_from(entity_type, key, &mut position)?;
        is_caught_up = match events.last() {
            Some(event) => event.number >= last,
            // Either the server is busy, or the events of a deleted entity have just expired.
            None => client.last_event(entity_type, key)? <= position.number,
        };
        for event in events {
            print(&[&event.number.to_string(), &without_marks(&event.json)])?;
        }
    }
    Ok(())
}

/// Returns a number with its noun, as in `1 line` and `2 lines`.
fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Prints one line of fields. They are escaped for a terminal, and exact for a pipe or file.
fn print(fields: &[&str]) -> Result<(), Stop> {
    let line = if stdout().is_terminal() {
        fields
            .iter()
            .copied()
            .map(escape_untrusted)
            .collect::<Vec<_>>()
            .join("\t")
    } else {
        fields.join("\t")
    };
    writeln!(stdout(), "{line}").map_err(Stop::Output)
}
