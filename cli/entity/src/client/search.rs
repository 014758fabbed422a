//! Finds keys, page by page.

use super::{Code, Comparison, Error, Page};
use crate::json::to_json;
use chatroom_client::entities::{self as untyped, Find};
use chatroom_entity_protocol::limits::MAX_PAGE;
use serde::Serialize;
use std::{iter, vec};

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

    /// Adds a condition. All must hold, except that one `Equal` for each field is enough.
    pub fn filter(mut self, field: &str, comparison: Comparison, value: impl Serialize) -> Self {
        self.find = match to_json(&format!("the value for `{field}`"), value) {
            Ok(json) => (self.find).map(|find| find.filter(field, comparison, &json.to_string())),
            Err(error) => Err(Error::new(Code::Invalid, error.reason())),
        };
        self
    }

    /// Orders the keys by an indexed field, instead of by themselves.
    pub fn order_by(mut self, field: &str) -> Self {
        self.find = self.find.map(|find| find.order_by(field));
        self
    }

    /// Begins at the end of the order.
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

    /// Returns all keys, and fetches their pages as it goes. It ends after an error.
    pub fn keys(self) -> impl Iterator<Item = Result<String, Error>> {
        paged(move |after| {
            let page = self.page(MAX_PAGE as usize, Some(after))?;
            Ok((page.keys, page.next))
        })
    }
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
