//! Lets pages of the origins in `--http-origin` use the gateway, with their users' cookies.

use crate::http::response::{self, Body, Response};
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, StatusCode, Uri};

/// The origins, each as a browser writes it.
pub(crate) struct Origins(pub(crate) Vec<String>);

/// Returns an origin as a browser writes it.
pub(crate) fn parse_origin(text: &str) -> Result<String, &'static str> {
    const EXPECTED: &str = "expected SCHEME://HOST or SCHEME://HOST:PORT, without wildcards";
    let text = text.to_ascii_lowercase();
    let uri: Uri = text.parse().map_err(|_| EXPECTED)?;
    let (scheme, host) = uri.scheme_str().zip(uri.host()).ok_or(EXPECTED)?;
    let bare = format!("{scheme}://{host}");
    let whole = uri
        .port_u16()
        .map_or_else(|| bare.clone(), |port| format!("{bare}:{port}"));
    if host.contains('*') || text.strip_suffix('/').unwrap_or(&text) != whole {
        return Err(EXPECTED);
    }
    Ok(match (scheme, uri.port_u16()) {
        ("http", Some(80)) | ("https", Some(443)) => bare,
        _ => whole,
    })
}

impl Origins {
    /// Returns the origin of a request, if it is one of these.
    pub(crate) fn of<'a>(&self, headers: &'a HeaderMap) -> Option<&'a HeaderValue> {
        let origin = headers.get(header::ORIGIN)?;
        self.0.iter().any(|named| named == origin).then_some(origin)
    }

    /// Answers a request by which a browser asks whether a page of one of these may send another.
    pub(crate) fn preflight(&self, head: &Parts) -> Option<Response> {
        self.of(&head.headers)?;
        let asks = head
            .headers
            .contains_key(header::ACCESS_CONTROL_REQUEST_METHOD);
        if head.method != Method::OPTIONS || !asks {
            return None;
        }
        let mut response = Response::new(Body::Whole(None));
        *response.status_mut() = StatusCode::NO_CONTENT;
        response::set(
            &mut response,
            header::ACCESS_CONTROL_ALLOW_METHODS,
            "GET, POST",
        );
        response::set(&mut response, header::ACCESS_CONTROL_MAX_AGE, "600");
        // Only the hook knows which headers it reads.
        if let Some(names) = head.headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS)
            && names.as_bytes().is_ascii()
        {
            response
                .headers_mut()
                .insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
        }
        Some(response)
    }

    /// Lets the page read a response, if its request had one of these as its `origin`.
    pub(crate) fn share(&self, origin: Option<HeaderValue>, response: &mut Response) {
        if !self.0.is_empty() {
            response::set(response, header::VARY, "Origin");
        }
        if let Some(origin) = origin {
            response
                .headers_mut()
                .insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
            response::set(response, header::ACCESS_CONTROL_ALLOW_CREDENTIALS, "true");
            let exposed = "Location, Preference-Applied, Retry-After";
            response::set(response, header::ACCESS_CONTROL_EXPOSE_HEADERS, exposed);
        }
    }
}

#[test]
fn an_origin_is_written_as_a_browser_would() {
    for (text, expected) in [
        ("HTTPS://Shop.test:443/", "https://shop.test"),
        ("http://localhost:5173", "http://localhost:5173"),
        ("http://[::1]:80", "http://[::1]"),
    ] {
        assert_eq!(parse_origin(text).as_deref(), Ok(expected));
    }
    let wrong = "* null a.test https://*.a.test https://a.test/b https://u@a.test http://a.test:x";
    for text in wrong.split(' ') {
        assert!(parse_origin(text).is_err(), "{text}");
    }
}
