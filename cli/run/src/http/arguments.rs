//! Reads a request's body, and turns it into a call's arguments.

use crate::http::response::Failure;
use crate::http::routes::Site;
use chatroom_client::entities::Code;
use chatroom_entity_protocol::limits::MAX_DEPTH;
use hyper::StatusCode;
use hyper::body::{Body, Incoming};
use serde::de::IgnoredAny;
use std::future::poll_fn;
use std::pin::Pin;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

/// The most bytes that the bodies of all open requests may have together.
pub(crate) const BUDGET: usize = 64 << 20;
/// A body of up to this many bytes needs no budget, so large uploads can't starve ordinary calls.
const SMALL: usize = 4 << 10;

/// Returns a body of at most `limit` bytes, and its share of the site's budget.
pub(crate) async fn read(
    site: &Site,
    body: Incoming,
    limit: usize,
) -> Result<(Vec<u8>, Option<SemaphorePermit<'_>>), Failure> {
    let read = timeout(site.timeout, collect(body, limit, &site.body_budget)).await;
    read.map_err(|_| {
        let message = format!("the body did not arrive within {:?}", site.timeout);
        Failure::invalid(StatusCode::REQUEST_TIMEOUT, message)
    })?
}

async fn collect(
    mut body: Incoming,
    limit: usize,
    budget: &Semaphore,
) -> Result<(Vec<u8>, Option<SemaphorePermit<'_>>), Failure> {
    let mut bytes = Vec::new();
    let mut share = None;
    loop {
        let size = body.size_hint().lower().saturating_add(bytes.len() as u64);
        if size > limit as u64 {
            let message = format!("the body is too long: expected at most {limit} bytes");
            return Err(Failure::new(Code::TooLong, message));
        }
        if bytes.len() > SMALL {
            drop(share);
            let taken = budget.try_acquire_many(bytes.len() as u32);
            share = Some(taken.map_err(|_| Failure::busy("large requests"))?);
        }
        if body.is_end_stream() {
            break;
        }
        let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await else {
            break;
        };
        let frame = frame.map_err(|error| Failure::new(Code::Invalid, error))?;
        bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
    }
    Ok((bytes, share))
}

/// Validates a JSON object, and removes the white space between its tokens. Numbers and strings
/// keep their spelling, so no precision is lost.
pub(crate) fn compact(mut body: Vec<u8>) -> Result<String, String> {
    const EXPECTED: &str = "expected a JSON object with each argument under its name";
    // Windows editors begin a file with it, and RFC 8259 lets a parser ignore it.
    const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
    if body.starts_with(BYTE_ORDER_MARK) {
        body.drain(..BYTE_ORDER_MARK.len());
    }
    match body.trim_ascii_start() {
        [] => return Ok("{}".into()),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, 0, 0xfe, 0xff, ..] => {
            return Err(
                "the body has the byte order mark of UTF-16 or UTF-32: expected UTF-8".into(),
            );
        }
        [b'{', 0, ..] | [0, b'{', ..] => {
            return Err("the body is in UTF-16 or UTF-32: expected UTF-8".into());
        }
        [b'{', ..] => {}
        other => {
            let begin = String::from_utf8_lossy(&other[..other.len().min(40)]);
            return Err(format!("the body begins with {begin:?}: {EXPECTED}"));
        }
    }
    let mut text = String::from_utf8(body).map_err(|error| format!("the body has {error}"))?;
    // Skipping a value takes no recursion, and converts no number.
    serde_json::from_str::<IgnoredAny>(&text)
        .map_err(|error| format!("the body is not valid JSON: {error}"))?;
    let mut in_string = false;
    let mut is_escaped = false;
    let mut depth = 0;
    let mut deepest = 0;
    text.retain(|character| {
        match character {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '"' => in_string = !in_string,
            _ if in_string => {}
            '{' | '[' => depth += 1,
            '}' | ']' => depth -= 1,
            _ => return !character.is_ascii_whitespace(),
        }
        deepest = deepest.max(depth);
        true
    });
    if deepest > MAX_DEPTH {
        return Err(format!(
            "the body is nested {deepest} levels deep: expected at most {MAX_DEPTH}"
        ));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_white_space_between_tokens_is_removed() {
        let body = "\n{ \"a\":\t[1.10, 1e999, -0,\r\n 123456789012345678901234567890] }";
        let expected = r#"{"a":[1.10,1e999,-0,123456789012345678901234567890]}"#;
        assert_eq!(compact(body.into()).unwrap(), expected);
        let body = r#"{"é \" ]] \\" : " \t"}"#;
        assert_eq!(compact(body.into()).unwrap(), r#"{"é \" ]] \\":" \t"}"#);
        assert_eq!(compact(" \n".into()).unwrap(), "{}");
    }

    #[test]
    fn anything_but_one_object_is_refused() {
        let tab = "{\"a\":\"\t\"}";
        for body in [
            "5",
            "[]",
            "a=1",
            "{",
            "{}{}",
            r#"{"a":1 2}"#,
            r#"{"a":NaN}"#,
            tab,
        ] {
            assert!(compact(body.into()).is_err(), "{body}");
        }
        assert!(compact(b"{\"\xff\":1}".into()).is_err());
    }

    #[test]
    fn a_byte_order_mark_is_ignored_or_named() {
        assert_eq!(compact("\u{feff} {}\r\n".into()).unwrap(), "{}");
        assert_eq!(compact("\u{feff}".into()).unwrap(), "{}");
        for (body, named) in [
            (&b"\xff\xfe{\0}\0"[..], "byte order mark of UTF-16"),
            (b"\xfe\xff\0{\0}", "byte order mark of UTF-16"),
            (b"{\0}\0", "UTF-16"),
            (" \u{feff}{}".as_bytes(), "\\u{feff}"),
        ] {
            let error = compact(body.into()).unwrap_err();
            assert!(error.contains(named), "{error}");
        }
    }

    #[test]
    fn nesting_is_limited() {
        for (arrays, is_allowed) in [(63, true), (64, false), (100_000, false)] {
            let body = format!("{{\"a\":{}{}}}", "[".repeat(arrays), "]".repeat(arrays));
            assert_eq!(compact(body.into()).is_ok(), is_allowed, "{arrays}");
        }
    }
}
