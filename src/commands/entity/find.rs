//! `chatroom entity find`.

use super::{Stop, print};
use crate::commands::client_options::ClientOptions;
use chatroom_client::entities::{Comparison, Entities, Find};
use clap::Args;
use serde_json::Value;

/// The most keys that a server returns at a time.
const PAGE: usize = 1_000;
/// The longer ones come first, since they begin like the shorter ones.
const OPERATORS: [(&str, Comparison); 5] = [
    ("<=", Comparison::AtMost),
    (">=", Comparison::AtLeast),
    ("<", Comparison::Below),
    (">", Comparison::Above),
    ("=", Comparison::Equal),
];

/// The keys to find.
#[derive(Debug, Args)]
pub(super) struct Search {
    /// The entities' type.
    #[arg(value_name = "TYPE")]
    entity_type: String,
    /// A condition on an indexed field, such as owner=ann or 'total>=5'. A value that is no JSON
    /// is a string. Of several values after `=` for one field, any may match.
    #[arg(value_name = "CONDITION", value_parser = condition)]
    conditions: Vec<Condition>,
    /// Order the keys by this indexed field.
    #[arg(long, value_name = "FIELD")]
    sort: Option<String>,
    /// Begin with the highest.
    #[arg(long)]
    reverse: bool,
    /// Print at most this many keys.
    #[arg(long, value_name = "COUNT")]
    limit: Option<usize>,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

#[derive(Clone, Debug)]
struct Condition {
    field: String,
    comparison: Comparison,
    json: String,
}

fn condition(text: &str) -> Result<Condition, &'static str> {
    let (field, rest) = text.split_at(text.find(['<', '>', '=']).unwrap_or(0));
    let (comparison, value) = OPERATORS
        .iter()
        .find_map(|(operator, comparison)| Some((*comparison, rest.strip_prefix(operator)?)))
        .filter(|_| !field.is_empty())
        .ok_or("expected a field, then =, <, <=, > or >=, then a value")?;
    let json = match serde_json::from_str::<Value>(value) {
        // Serialising the parsed value would round long numbers.
        Ok(_) => value.trim().to_owned(),
        Err(_) => Value::from(value).to_string(),
    };
    Ok(Condition {
        field: field.into(),
        comparison,
        json,
    })
}

impl Search {
    pub(super) fn run(&self, client: &Entities) -> Result<(), Stop> {
        let mut find = Find::new();
        for condition in &self.conditions {
            find = find.filter(&condition.field, condition.comparison, &condition.json);
        }
        if let Some(field) = &self.sort {
            find = find.order_by(field);
        }
        if self.reverse {
            find = find.descending();
        }
        let mut wanted = self.limit.unwrap_or(usize::MAX);
        while wanted > 0 {
            find = find.limit(wanted.min(PAGE));
            let page = client.find(&self.entity_type, &find)?;
            page.keys.iter().try_for_each(|key| print(&[key]))?;
            wanted -= page.keys.len();
            let Some(cursor) = &page.next else {
                break;
            };
            find = find.after(cursor);
        }
        Ok(())
    }
}
