//! Calls, and the results of those for which their client has not waited.

use crate::http::application::{Action, Question};
use crate::http::arguments;
use crate::http::origin::header;
use crate::http::response::{self, Failure, Response};
use crate::http::routes::Site;
use chatroom_client::entities::Code;
use chatroom_client::entities::sans_io::{MAX_ARGUMENTS, Request, random_id};
use chatroom_entity_protocol::without_marks;
use hyper::body::Incoming;
use hyper::header::{HeaderName, HeaderValue, LOCATION, RETRY_AFTER};
use hyper::{HeaderMap, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::json;

/// What a segment of a path can't contain.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
const RESPOND_ASYNC: &str = "respond-async";

/// Answers `POST /TYPE/KEY/HANDLER`.
pub(crate) async fn call(
    site: &Site,
    [entity_type, key, handler]: [&str; 3],
    headers: &HeaderMap,
    body: Incoming,
) -> Result<Response, Failure> {
    static IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
    static TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
    let (body, _share) = arguments::read(site, body, MAX_ARGUMENTS).await?;
    let arguments =
        arguments::compact(body.clone()).map_err(|why| Failure::new(Code::Invalid, why))?;
    let body = String::from_utf8(body).map_err(|why| Failure::new(Code::Invalid, why))?;
    let idempotency_key = header(headers, &IDEMPOTENCY_KEY)?;
    let unquoted = idempotency_key.and_then(unquote);
    let idempotency_key = unquoted.as_deref().or(idempotency_key);
    let id = prefers_async(headers).then(|| idempotency_key.map_or_else(random_id, String::from));
    let request = match &id {
        Some(id) => Request::submit(entity_type, key, handler, &arguments, id)?,
        None => Request::call(entity_type, key, handler, &arguments, idempotency_key)?,
    };
    let action = Action::Call {
        handler,
        arguments: &arguments,
        body: &body,
    };
    let caller = site
        .admit(Question {
            action,
            entity_type,
            key,
            headers,
        })
        .await?;
    drop(arguments);
    drop(body);
    // The W3C's rule is to ignore a trace that can't be read.
    let traceparent = header(headers, &TRACEPARENT).unwrap_or_default();
    let request = request.with_lineage(&caller, traceparent.unwrap_or_default())?;
    let result = site.ask(request, site.timeout).await?;
    let Some(id) = id else {
        return Ok(response::json(without_marks(&result).into()));
    };
    let mut response = accepted([entity_type, key, &id]);
    let applied = HeaderName::from_static("preference-applied");
    response::set(&mut response, applied, RESPOND_ASYNC);
    Ok(response)
}

/// Answers `GET /TYPE/KEY/calls/ID`.
pub(crate) async fn result(
    site: &Site,
    [entity_type, key, id]: [&str; 3],
    headers: &HeaderMap,
) -> Result<Response, Failure> {
    let request = Request::result(entity_type, key, id, false)?;
    let action = Action::Result;
    let caller = site
        .admit(Question {
            action,
            entity_type,
            key,
            headers,
        })
        .await?;
    match site
        .ask(request.with_lineage(&caller, "")?, site.timeout)
        .await
    {
        Ok(value) if value.is_empty() => Ok(accepted([entity_type, key, id])),
        Ok(value) => Ok(response::json(without_marks(&value).into())),
        // Servers can't tell a call that they have forgotten from one that was never made.
        Err(error) if error.code == Code::Expired => {
            Err(Failure::new(Code::NotFound, error.message))
        }
        Err(error) => Err(error.into()),
    }
}

/// Tells where the result of a pending call will be.
fn accepted(names @ [_, _, id]: [&str; 3]) -> Response {
    let mut response = response::json(json!({ "id": id }).to_string());
    *response.status_mut() = StatusCode::ACCEPTED;
    let [entity_type, key, id] = names.map(|name| utf8_percent_encode(name, RESERVED));
    let location = HeaderValue::try_from(format!("/{entity_type}/{key}/calls/{id}"));
    response
        .headers_mut()
        .insert(LOCATION, location.expect("percent-encoded"));
    response::set(&mut response, RETRY_AFTER, "1");
    response
}

/// Returns whether a request has the preference `respond-async` of RFC 7240.
pub(crate) fn prefers_async(headers: &HeaderMap) -> bool {
    let values = headers.get_all("prefer").into_iter();
    let preferences = values.flat_map(|value| value.to_str().unwrap_or_default().split(','));
    let mut names = preferences.filter_map(|preference| preference.split([';', '=']).next());
    names.any(|name| name.trim().eq_ignore_ascii_case(RESPOND_ASYNC))
}

/// Returns the content of a header's value if that is a string of RFC 8941, as in `"a \"b\""`.
/// Parameters after it are ignored.
fn unquote(value: &str) -> Option<String> {
    let mut rest = value.strip_prefix('"')?.chars();
    let mut content = String::new();
    loop {
        match rest.next()? {
            '"' => return matches!(rest.next(), None | Some(';')).then_some(content),
            '\\' => content.push(rest.next().filter(|next| matches!(next, '"' | '\\'))?),
            other => content.push(other),
        }
    }
}

#[test]
fn only_a_whole_quoted_string_is_unquoted() {
    assert_eq!(unquote(r#""a \"b\" \\""#).unwrap(), r#"a "b" \"#);
    assert_eq!(unquote(r#""a;b";v=1"#).unwrap(), "a;b");
    for literal in ["a", r#""a"#, r#"a"b""#, r#""a"b"#, r#""a\""#, r#""a\n""#] {
        assert_eq!(unquote(literal), None, "{literal}");
    }
}
