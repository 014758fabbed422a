//! `GET /TYPE?FIELD=VALUE`: finds keys by the indexes that a type declares.
//!
//! A query has only text, and an index compares JSON. So each value is read as the [`Kind`] of its
//! field, which the OpenAPI document also states.

use crate::http::application::{Action, Question};
use crate::http::response::{self, Failure, Response};
use crate::http::routes::{Site, parameters};
use chatroom_client::entities::sans_io::{Outcome, Request, parse_found};
use chatroom_client::entities::{Code, Comparison, Error, Find, Page};
use chatroom_entity_protocol::limits::MAX_PAGE;
use chatroom_manifest::{Index, Kind, Manifest};
use hyper::http::request::Parts;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The parameters that are no conditions. A field with such a name needs the suffix `.eq`.
pub(crate) const OPTIONS: [&str; 3] = ["sort", "limit", "after"];

/// Answers `GET /TYPE`, for a type whose `indexes` are not empty.
pub(crate) async fn find(
    site: &Site,
    entity_type: &str,
    indexes: &[Index],
    manifest: &Manifest,
    head: &Parts,
) -> Result<Response, Failure> {
    let parameters = parameters(&head.uri)?;
    let (find, equal) = parse(&parameters, indexes, manifest)?;
    // The conditions have served for an earlier page, so what is wrong now is the cursor.
    let continues = parameters
        .iter()
        .any(|(name, cursor)| name == "after" && !cursor.is_empty());
    let no_page = |mut error: Error| {
        if continues && error.code == Code::Invalid {
            error.code = Code::NotFound;
        }
        error
    };
    // The hook gets only valid names.
    Request::find(entity_type, find.clone()).map_err(no_page)?;
    let question = Question {
        action: Action::Find(&equal),
        entity_type,
        key: "",
        headers: &head.headers,
    };
    site.admit(question).await?;
    let ask = async |find| {
        site.ask(Request::find(entity_type, find)?, site.timeout)
            .await
    };
    let page = skip_empty(find, site.timeout, ask).await.map_err(no_page)?;
    let page = json!({ "keys": page.keys, "next": page.next });
    Ok(response::json(page.to_string()))
}

/// Returns the first page that has keys, or is the last. The cursor of any other one spells out a
/// key that does not match, and so may be another user's.
async fn skip_empty(
    mut find: Find,
    limit: Duration,
    mut ask: impl AsyncFnMut(Find) -> Outcome,
) -> Result<Page, Error> {
    let start = Instant::now();
    loop {
        let page = parse_found(&ask(find.clone()).await?);
        match &page.next {
            Some(cursor) if page.keys.is_empty() => find = find.after(cursor),
            _ => return Ok(page),
        }
        if start.elapsed() >= limit {
            let message = format!("the search has found no key within {limit:?}");
            return Err(Error::new(Code::Unavailable, message));
        }
    }
}

/// Returns a search, and the JSON object of the fields that must equal one value. All that it finds
/// has those values, so the hook can rely on them.
fn parse(
    parameters: &[(String, String)],
    indexes: &[Index],
    manifest: &Manifest,
) -> Result<(Find, String), Failure> {
    let index = |field: &str| indexes.iter().find(|index| index.field == field);
    let fields = || {
        indexes
            .iter()
            .map(|index| &*index.field)
            .collect::<Vec<_>>()
            .join(", ")
    };
    let mut find = Find::new();
    let mut equal = BTreeMap::<&str, Vec<String>>::new();
    for (at, (name, text)) in parameters.iter().enumerate() {
        let wrong = |expected: String| {
            let message = format!("{name}={text:?} in the query: expected {expected}");
            Failure::new(Code::Invalid, message)
        };
        let (field, suffix) = match name.rsplit_once('.') {
            Some(parts) if index(name).is_none() => parts,
            _ => (&**name, "eq"),
        };
        let may_repeat = suffix == "eq" && !OPTIONS.contains(&&**name);
        if !may_repeat && parameters[..at].iter().any(|(earlier, _)| earlier == name) {
            return Err(wrong(format!("only one {name}")));
        }
        find = match &**name {
            "sort" => {
                let field = text.strip_prefix('-').unwrap_or(text);
                if !field.is_empty() && index(field).is_none() {
                    return Err(wrong(format!("FIELD or -FIELD, with one of {}", fields())));
                }
                let find = find.order_by(field);
                if text.starts_with('-') {
                    find.descending()
                } else {
                    find
                }
            }
            "limit" => match text.parse() {
                Ok(limit @ 1..=MAX_PAGE) => find.limit(limit as usize),
                _ => return Err(wrong(format!("a number from 1 to {MAX_PAGE}"))),
            },
            "after" => find.after(text),
            _ => {
                let unknown = || wrong(format!("sort, limit, after, or one of {}", fields()));
                let kind = Kind::of(index(field).ok_or_else(unknown)?, manifest);
                let comparison = match suffix {
                    "eq" | "is" => Comparison::Equal,
                    "lt" => Comparison::Below,
                    "le" => Comparison::AtMost,
                    "gt" => Comparison::Above,
                    "ge" => Comparison::AtLeast,
                    _ => return Err(wrong("the suffix eq, lt, le, gt, ge or is".into())),
                };
                let json = match suffix {
                    "is" if text == "null" => text.clone(),
                    "is" => return Err(wrong("null".into())),
                    _ => kind.read(text).map_err(wrong)?,
                };
                if comparison == Comparison::Equal {
                    equal.entry(field).or_default().push(json.clone());
                }
                find.filter(field, comparison, &json)
            }
        };
    }
    equal.retain(|_, values| values.len() == 1);
    let members = equal
        .iter()
        .map(|(field, values)| format!("{}:{}", json!(field), values[0]));
    Ok((
        find,
        format!("{{{}}}", members.collect::<Vec<_>>().join(",")),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(query: &str) -> Result<(Find, String), String> {
        let manifest = json!({
            "types": { "A": { "indexes": [
                { "field": "owner", "schema": { "anyOf": [{ "type": "string" }, { "type": "null" }] } },
                { "field": "limit", "schema": { "type": ["integer", "null"] } },
                { "field": "level", "schema": { "$ref": "#/components/schemas/Level" } },
                { "field": "total", "collation": "decimal" },
                { "field": "name", "default": "" },
                { "field": "any", "schema": { "$ref": "#/components/schemas/Loop" } },
                { "field": "sold", "collation": "instant" },
                { "field": "day", "schema": { "type": "string", "format": "date" } },
                { "field": "id", "schema": { "anyOf": [{ "type": "string", "format": "uuid" }, { "type": "null" }] } },
                { "field": "rank", "schema": { "anyOf": [{ "type": "integer" }, { "const": "top" }] } },
            ] } },
            "schemas": {
                "Level": { "type": "integer", "enum": [1, 2] },
                "Loop": { "$ref": "#/components/schemas/Loop" },
            },
        });
        let manifest: Manifest = serde_json::from_value(manifest).unwrap();
        let parameters = parameters(&format!("/A?{query}").parse().unwrap()).unwrap();
        parse(&parameters, &manifest.types["A"].indexes, &manifest)
            .map_err(|why| why.to_json().to_string())
    }

    #[test]
    fn values_have_the_type_of_their_field_and_the_hook_gets_the_certain_ones() {
        for (query, equal) in [
            ("owner=5&name=true", r#"{"name":"true","owner":"5"}"#),
            ("owner=null", r#"{"owner":"null"}"#),
            ("owner.is=null", r#"{"owner":null}"#),
            ("owner=a+%22b", r#"{"owner":"a \"b"}"#),
            ("limit.eq=-5&limit=7&level=2", r#"{"level":2,"limit":-5}"#),
            ("total=0.10", r#"{"total":"0.10"}"#),
            ("any=5", r#"{"any":5}"#),
            ("any=%225%22", r#"{"any":"5"}"#),
            (
                "id=AAAAAAAA-0000-0000-0000-00000000000A",
                r#"{"id":"aaaaaaaa-0000-0000-0000-00000000000a"}"#,
            ),
            ("day=2024-02-29", r#"{"day":"2024-02-29"}"#),
            (
                "sold=2020-01-01T00:00:00+01:00",
                r#"{"sold":"2020-01-01T00:00:00+01:00"}"#,
            ),
            ("sold=2020-01-01+05:00", r#"{"sold":"2020-01-01 05:00"}"#),
            ("rank=5", r#"{"rank":5}"#),
            ("rank=top", r#"{"rank":"top"}"#),
            ("owner=ann&owner.eq=bob", "{}"),
            ("owner=ann&owner.is=null", "{}"),
            ("owner.ge=ann", "{}"),
        ] {
            assert_eq!(parsed(query).unwrap().1, equal, "{query}");
        }
        let expected = Find::new().filter("total", Comparison::AtLeast, r#""5""#);
        let expected = expected.order_by("owner").descending().limit(3).after("c");
        assert_eq!(
            parsed("total.ge=5&sort=-owner&limit=3&after=c").unwrap().0,
            expected
        );
    }

    #[test]
    fn the_cursor_of_an_empty_page_stays_in_the_gateway() {
        let search = |last: &str, limit| {
            let mut replies = [("", "a"), ("a", "b"), ("b", last)].into_iter();
            let ask = async |find| {
                let (after, reply) = replies.next().unwrap();
                assert_eq!(find, Find::new().after(after));
                Ok(reply.into())
            };
            let page = futures_lite::future::block_on(skip_empty(Find::new(), limit, ask));
            page.map(|page| (page.keys, page.next))
        };
        let found = (vec!["key".into()], Some("c".into()));
        assert_eq!(search("c\tkey", Duration::MAX).unwrap(), found);
        assert_eq!(search("", Duration::MAX).unwrap(), (vec![], None));
        let late = search("", Duration::ZERO).unwrap_err();
        assert_eq!(late.code, Code::Unavailable);
    }

    #[test]
    fn an_error_says_what_is_expected() {
        for (query, expected) in [
            ("other=1", "one of owner, limit"),
            ("sort=other", "one of owner, limit"),
            ("owner.ne=1", "suffix"),
            ("limit.eq=1.5", "an integer"),
            ("limit.eq=1%09", "an integer"),
            ("level=3", "one of 1, 2"),
            ("total=x", "a number"),
            ("id=garbage", "a UUID"),
            ("id=GAAAAAAA-0000-0000-0000-00000000000A", "a UUID"),
            ("day.ge=2023-02-29", "a date such as"),
            ("day=2024-01-01T00:00:00Z", "a date such as"),
            ("sold=soon", "a date and time"),
            ("rank=low", "an integer, or one of top"),
            ("limit=0", "1 to 1000"),
            ("limit=1&limit=2", "only one"),
        ] {
            assert!(parsed(query).unwrap_err().contains(expected), "{query}");
        }
    }
}
