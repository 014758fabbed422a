//! `chatroom entity find`.

use super::{Stop, print};
use crate::commands::client_options::ClientOptions;
use chatroom_client::entities::{Code, Comparison, Entities, Error, Find};
use chatroom_host::output::print_error;
use chatroom_manifest::Kind;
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
    /// A condition on an indexed field, such as owner=ann or 'total>=5'. The value must be null or
    /// have the field's type. It may be a JSON string, as in 'owner="null"'. If you give several
    /// `=` conditions for the same field, a key has to match only one of them.
    #[arg(value_name = "CONDITION", value_parser = condition)]
    conditions: Vec<Condition>,
    /// Order the keys by this indexed field.
    #[arg(long, value_name = "FIELD")]
    sort: Option<String>,
    /// Sort in descending order.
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
    value: String,
}

fn condition(text: &str) -> Result<Condition, &'static str> {
    let (field, rest) = text.split_at(text.find(['<', '>', '=']).unwrap_or(0));
    let (comparison, value) = OPERATORS
        .iter()
        .find_map(|(operator, comparison)| Some((*comparison, rest.strip_prefix(operator)?)))
        .filter(|_| !field.is_empty())
        .ok_or("expected a field, then =, <, <=, > or >=, then a value")?;
    Ok(Condition {
        field: field.into(),
        comparison,
        value: value.into(),
    })
}

impl Condition {
    /// Warns of `==`, `=>` and the like. They are not errors, since a value may begin that way.
    fn warn_of_unknown_operator(&self) {
        let Self { field, value, .. } = self;
        if value.starts_with(['<', '>', '=']) {
            let warning = format!(
                "warning: comparing {field:?} with {value:?}: the operators are =, <, <=, > and >=\n"
            );
            print_error(warning.as_bytes());
        }
    }

    /// Returns the JSON of the value, which is read by its field's kind as in the gateway.
    ///
    /// Command lines may also spell a value as JSON, and states may have values that the code no longer
    /// names. So what the gateway would refuse or read otherwise holds if it `is_stored`.
    fn json(
        &self,
        kind: &Kind,
        is_stored: impl FnOnce(&str) -> Result<bool, Error>,
    ) -> Result<String, Error> {
        let Self {
            field,
            comparison,
            value,
        } = self;
        let parsed = serde_json::from_str(value).unwrap_or_else(|_| Value::from(&**value));
        let (literal, reading) = match &parsed {
            Value::Null => return Ok(parsed.to_string()),
            Value::String(_) if *kind == Kind::Unknown => return Ok(parsed.to_string()),
            Value::String(text) => (parsed.to_string(), kind.read(text)),
            // Serialising the parsed value would round long numbers.
            Value::Bool(_) | Value::Number(_) => (value.trim().to_owned(), kind.read(value)),
            Value::Array(_) | Value::Object(_) => {
                (Value::from(&**value).to_string(), kind.read(value))
            }
        };
        let holds = if *comparison == Comparison::Equal {
            reading.as_ref() == Ok(&literal) || is_stored(&literal)?
        } else {
            reading.is_err() && kind.is_bounded_by(&parsed)
        };
        if holds {
            return Ok(literal);
        }
        reading.map_err(|expected| {
            let message = format!("the value for {field:?}, {value:?}: expected {expected}");
            Error::new(Code::Invalid, message)
        })
    }
}

impl Search {
    fn filter(&self, client: &Entities) -> Result<Find, Error> {
        let descriptions = client.indexes(&self.entity_type)?;
        let mut find = Find::new();
        for condition in &self.conditions {
            condition.warn_of_unknown_operator();
            let field = &condition.field;
            // Shards differ during a deploy, and the latest version comes last.
            let description = descriptions.iter().rfind(|each| each.field == *field);
            let kind = description.and_then(|each| serde_json::from_str(&each.kind).ok());
            let is_stored = |json: &str| {
                let equal = Find::new().filter(field, Comparison::Equal, json).limit(1);
                match client.find(&self.entity_type, &equal) {
                    Err(error) if error.code == Code::Invalid => Ok(false),
                    page => Ok(!page?.keys.is_empty()),
                }
            };
            let json = condition.json(&kind.unwrap_or(Kind::Unknown), is_stored)?;
            find = find.filter(field, condition.comparison, &json);
        }
        Ok(find)
    }

    pub(super) fn run(&self, client: &Entities) -> Result<(), Stop> {
        let mut find = self.filter(client)?;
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
