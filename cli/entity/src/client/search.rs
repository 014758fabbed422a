//! Finds keys, page by page.

use super::{Code, Comparison, Error, Page};
use crate::json::{Json, to_json};
use chatroom_client::entities::{self as untyped, Find};
use chatroom_entity_protocol::limits::MAX_PAGE;
use serde::Serialize;
use std::{iter, mem, vec};

/// A search among the entities of one type, by their [indexes](crate::Entity::INDEXES).
#[derive(Clone, Debug)]
#[must_use = "a search does nothing until `keys` or `page` is called"]
pub struct Search {
    client: untyped::Entities,
    entity_type: &'static str,
    /// Or why a condition is invalid.
    find: Result<Find, Error>,
}

impl Search {
    pub(super) fn new(client: untyped::Entities, entity_type: &'static str) -> Self {
        let find = Ok(Find::new());
        Self {
            client,
            entity_type,
            find,
        }
    }

    /// Adds a condition. All conditions must hold, except that several `Equal` conditions on the
    /// same field are alternatives.
    pub fn filter(mut self, field: &str, comparison: Comparison, value: impl Serialize) -> Self {
        self.find = match spellings(field, comparison, value) {
            Ok(values) => self.find.map(|find| {
                let add =
                    |find: Find, json: &Json| find.filter(field, comparison, &json.to_string());
                values.iter().fold(find, add)
            }),
            Err(error) => Err(Error::new(Code::Invalid, error.reason())),
        };
        self
    }

    /// Sorts the results by an indexed field instead of by key.
    pub fn order_by(mut self, field: &str) -> Self {
        self.find = self.find.map(|find| find.order_by(field));
        self
    }

    /// Sorts the results in descending order.
    pub fn descending(mut self) -> Self {
        self.find = self.find.map(Find::descending);
        self
    }

    /// Returns up to `limit` keys, at most 1,000. `after` is the previous page's [`Page::next`].
    ///
    /// # Errors
    /// [`Code::Invalid`] if a field has no index.
    pub fn page(&self, limit: usize, after: Option<&str>) -> Result<Page, Error> {
        let find = self.find.clone()?.limit(limit);
        self.client
            .find(self.entity_type, &find.after(after.unwrap_or_default()))
    }

    /// Iterates over all matching keys, fetching pages on demand. Iteration ends after an error.
    pub fn keys(self) -> impl Iterator<Item = Result<String, Error>> {
        paged(move |after| {
            let page = self.page(MAX_PAGE as usize, Some(after))?;
            Ok((page.keys, page.next))
        })
    }
}

/// Returns the values that stand for one in a condition. An `f32` is stored with its shortest
/// digits, or by older workers with all of them, and a condition must treat both alike.
fn spellings(
    field: &str,
    comparison: Comparison,
    value: impl Serialize,
) -> crate::Result<Vec<Json>> {
    let what = format!("the value for `{field}`");
    let mut low = to_json(&what, &value)?;
    let mut high = Json::typed(&what, &value)?.widened();
    if low.to_value().as_f64() > high.to_value().as_f64() {
        mem::swap(&mut low, &mut high);
    }
    if comparison == Comparison::Equal && low != high {
        return Ok(vec![low, high]);
    }
    let cuts_above = matches!(comparison, Comparison::Above | Comparison::AtMost);
    Ok(vec![if cuts_above { high } else { low }])
}

/// `fetch` takes a cursor, which is empty at first, and returns some keys and the next cursor.
pub(super) fn paged(
    fetch: impl Fn(&str) -> Result<(Vec<String>, Option<String>), Error>,
) -> impl Iterator<Item = Result<String, Error>> {
    let mut cursor = Some(String::new());
    let mut page = vec::IntoIter::default();
    iter::from_fn(move || {
        loop {
            if let Some(key) = page.next() {
                return Some(Ok(key));
            }
            match fetch(&cursor.take()?) {
                Ok((keys, next)) => (page, cursor) = (keys.into_iter(), next),
                Err(error) => return Some(Err(error)),
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_treats_both_spellings_of_an_f32_alike() {
        for cents in -300_i16..300 {
            let price = f32::from(cents) / 100.0;
            let bounds = |comparison| -> Vec<f64> {
                let values = spellings("price", comparison, price).unwrap();
                values
                    .iter()
                    .filter_map(|json| json.to_value().as_f64())
                    .collect()
            };
            for stored in [f64::from(cents) / 100.0, f64::from(price)] {
                assert!(bounds(Comparison::Equal).contains(&stored));
                assert!(stored >= bounds(Comparison::AtLeast)[0]);
                assert!(stored >= bounds(Comparison::Below)[0]);
                assert!(stored <= bounds(Comparison::AtMost)[0]);
                assert!(stored <= bounds(Comparison::Above)[0]);
            }
        }
    }
}
