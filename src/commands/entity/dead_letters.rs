//! The subcommands of `chatroom entity` for dead letters.

use super::{Stop, for_each_key, print};
use crate::commands::client_options::ClientOptions;
use chatroom_client::entities::{DeadLetter, Entities, Error, Filter};
use clap::Args;

/// The dead letters to list.
#[derive(Debug, Args)]
pub(super) struct Listing {
    /// The type to list. Without one, all are listed.
    #[arg(value_name = "TYPE")]
    entity_type: Option<String>,
    /// The key to list. Without one, all are listed.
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
    /// The number of one dead letter. Without it, all of the key's are taken.
    number: Option<u64>,
    /// Take the dead letters of all keys of the type.
    #[arg(long, conflicts_with = "key")]
    all: bool,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

/// Calls `visit` for `key` or, without one, for each key of a type that has dead letters.
fn for_each_chosen(
    client: &Entities,
    entity_type: &str,
    key: Option<&str>,
    mut visit: impl FnMut(&str) -> Result<(), Stop>,
) -> Result<(), Stop> {
    match key {
        Some(key) => visit(key),
        None => for_each_key(client, entity_type, Filter::Dead, |key, _| visit(key)),
    }
}

impl Listing {
    pub(super) fn run(&self, client: &Entities) -> Result<(), Stop> {
        let types = match &self.entity_type {
            Some(name) => vec![name.clone()],
            None => client.types()?,
        };
        types.iter().try_for_each(|name| {
            for_each_chosen(client, name, self.key.as_deref(), |key| {
                print_letters(client, name, key)
            })
        })
    }
}

fn print_letters(client: &Entities, entity_type: &str, key: &str) -> Result<(), Stop> {
    let mut after = 0;
    loop {
        let page = client.dead_letters(entity_type, key, after)?;
        if page.is_empty() {
            return Ok(());
        }
        for letter in page {
            print(&[
                entity_type,
                key,
                &letter.number.to_string(),
                &format!("{}s", letter.age.as_secs()),
                &letter.origin,
                &letter.handler,
                &letter.arguments,
                &letter.code,
                &letter.reason,
            ])?;
            after = letter.number;
        }
    }
}

/// Describes a dead letter for people.
pub(super) fn describe(letter: &DeadLetter) -> String {
    let DeadLetter {
        handler,
        arguments,
        code,
        reason,
        ..
    } = letter;
    format!("{handler} {arguments}, {code}: {reason}")
}

impl Selection {
    /// Applies `action` to the dead letters of each chosen key, and prints how many there were.
    pub(super) fn run(
        &self,
        client: &Entities,
        action: fn(&Entities, &str, &str, Option<u64>) -> Result<u64, Error>,
    ) -> Result<(), Stop> {
        let mut count = 0;
        for_each_chosen(client, &self.entity_type, self.key.as_deref(), |key| {
            count += action(client, &self.entity_type, key, self.number)?;
            Ok(())
        })?;
        print(&[&count.to_string()])
    }
}
