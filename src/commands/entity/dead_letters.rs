//! The subcommands of `chatroom entity` for dead letters.

use super::{Stop, for_each_key, print};
use crate::commands::client_options::ClientOptions;
use chatroom_client::entities::{DeadLetter, Entities, Error, Filter};
use chatroom_entity_protocol::without_marks;
use clap::Args;
use std::borrow::Cow;
use std::panic::resume_unwind;
use std::thread;

/// The dead letters to list.
#[derive(Debug, Args)]
pub(super) struct Listing {
    /// The type to list. If omitted, all types are listed.
    #[arg(value_name = "TYPE")]
    entity_type: Option<String>,
    /// The key to list. If omitted, all keys are listed.
    #[arg(allow_negative_numbers = true)]
    key: Option<String>,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

/// The dead letters to run again or to drop.
#[derive(Debug, Args)]
pub(super) struct Selection {
    /// The entity's type.
    #[arg(value_name = "TYPE")]
    entity_type: String,
    /// The entity's key.
    #[arg(allow_negative_numbers = true, required_unless_present = "all")]
    key: Option<String>,
    /// The number that identifies one dead letter. If omitted, all of the key's dead letters are
    /// selected.
    number: Option<u64>,
    /// Select the dead letters of all keys of the type.
    #[arg(long, conflicts_with = "key")]
    all: bool,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

/// How many keys are asked at a time. Each request waits for the log, so one at a time is slow.
const KEYS_AT_ONCE: usize = 64;

/// Calls `ask` for `key` or, without one, for each key of a type that has dead letters. Passes the
/// answers to `visit` in the order of the keys.
fn ask_each<T: Send>(
    client: &Entities,
    entity_type: &str,
    key: Option<&str>,
    ask: impl Fn(&str) -> Result<T, Error> + Sync,
    mut visit: impl FnMut(&str, T) -> Result<(), Stop>,
) -> Result<(), Stop> {
    let mut keys: Vec<_> = key.map(String::from).into_iter().collect();
    if key.is_none() {
        for_each_key(client, entity_type, Filter::Dead, |key, _| {
            keys.push(key.into());
            Ok(())
        })?;
    }
    keys.chunks(KEYS_AT_ONCE).try_for_each(|keys| {
        thread::scope(|scope| {
            let askers: Vec<_> = keys.iter().map(|key| scope.spawn(|| ask(key))).collect();
            keys.iter().zip(askers).try_for_each(|(key, asker)| {
                visit(
                    key,
                    asker.join().unwrap_or_else(|panic| resume_unwind(panic))?,
                )
            })
        })
    })
}

impl Listing {
    pub(super) fn run(&self, client: &Entities) -> Result<(), Stop> {
        let types = match &self.entity_type {
            Some(name) => vec![name.clone()],
            None => client.types()?,
        };
        types.iter().try_for_each(|name| {
            ask_each(
                client,
                name,
                self.key.as_deref(),
                |key| fetch_letters(client, name, key),
                |key, letters| {
                    letters
                        .iter()
                        .try_for_each(|letter| print_letter(name, key, letter))
                },
            )
        })
    }
}

fn fetch_letters(
    client: &Entities,
    entity_type: &str,
    key: &str,
) -> Result<Vec<DeadLetter>, Error> {
    let mut letters: Vec<DeadLetter> = Vec::new();
    loop {
        let after = letters.last().map_or(0, |letter| letter.number);
        let page = client.dead_letters(entity_type, key, after)?;
        if page.is_empty() {
            return Ok(letters);
        }
        letters.extend(page);
    }
}

fn print_letter(entity_type: &str, key: &str, letter: &DeadLetter) -> Result<(), Stop> {
    print(&[
        entity_type,
        key,
        &letter.number.to_string(),
        &format!("{}s", letter.age.as_secs()),
        &letter.origin,
        &letter.handler,
        &arguments(letter),
        &letter.code,
        &letter.reason,
    ])
}

fn arguments(letter: &DeadLetter) -> Cow<'_, str> {
    if letter.origin == "ask" {
        // A message to an agent is plain text.
        Cow::Borrowed(&letter.arguments)
    } else {
        without_marks(&letter.arguments)
    }
}

/// Describes a dead letter for people.
pub(super) fn describe(letter: &DeadLetter) -> String {
    let DeadLetter {
        handler,
        code,
        reason,
        ..
    } = letter;
    format!("{handler} {}, {code}: {reason}", arguments(letter))
}

impl Selection {
    /// Applies `action` to the dead letters of each chosen key, and prints how many there were.
    pub(super) fn run(
        &self,
        client: &Entities,
        action: fn(&Entities, &str, &str, Option<u64>) -> Result<u64, Error>,
    ) -> Result<(), Stop> {
        let mut count = 0;
        ask_each(
            client,
            &self.entity_type,
            self.key.as_deref(),
            |key| action(client, &self.entity_type, key, self.number),
            |_, taken| {
                count += taken;
                Ok(())
            },
        )?;
        print(&[&count.to_string()])
    }
}
