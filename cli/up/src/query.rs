//! Answers the browser's queries for what the periodic updates leave out: entities, and requests
//! that match a filter. The parameters of a query are a JSON object, and its answer is JSON.

use crate::grid::Grid;
use serde_json::{Map, Value};

/// The parameters of a query, by name.
#[derive(Debug)]
pub(crate) struct Parameters(Map<String, Value>);

impl Parameters {
    /// Returns a string parameter, or an error that names it.
    pub(crate) fn text(&self, name: &str) -> Result<&str, String> {
        let text = self.0.get(name).and_then(Value::as_str);
        text.ok_or_else(|| format!("parameter {name:?}: expected a string"))
    }

    fn integer(&self, name: &str) -> Result<i64, String> {
        let integer = self.0.get(name).and_then(Value::as_i64);
        integer.ok_or_else(|| format!("parameter {name:?}: expected an integer"))
    }
}

impl Grid {
    /// Answers the query `name`, whose parameters are in `body`.
    ///
    /// # Errors
    /// Tells the user why the query is wrong, is not allowed, or has failed.
    pub(crate) async fn query(&self, name: &str, body: &[u8]) -> Result<Value, String> {
        let parameters = serde_json::from_slice(body)
            .map(Parameters)
            .map_err(|error| format!("the request body is not a JSON object: {error}"))?;
        match name.strip_prefix("entities/") {
            Some(verb) => self.query_entities(verb, parameters).await,
            None if name == "requests" => {
                let filter = parameters.text("filter")?;
                let until_micros = parameters.integer("until")?.saturating_mul(1000);
                Ok(self.agents.borrow().find_requests(filter, until_micros))
            }
            None => Err(format!("{name:?}: expected requests or entities/VERB")),
        }
    }
}
