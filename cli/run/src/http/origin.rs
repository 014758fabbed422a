//! Keeps foreign web pages out. Any page can make a browser send requests to this machine, with the
//! user's client certificate if there is one. But the browser, not the page, sets these headers.

use crate::http::response::Failure;
use chatroom_client::entities::Code;
use hyper::HeaderMap;
use hyper::header::{HOST, HeaderName, ORIGIN};
use std::net::IpAddr;

/// Returns a header that may occur at most once.
pub(crate) fn header<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> Result<Option<&'a str>, Failure> {
    let values = headers.get_all(name).into_iter();
    let mut values = values.map(|value| str::from_utf8(value.as_bytes()));
    match (values.next().transpose(), values.next()) {
        (Ok(value), None) => Ok(value),
        _ => {
            let message = format!("the header {name}: expected one value in UTF-8");
            Err(Failure::new(Code::Invalid, message))
        }
    }
}

/// Refuses a host name that somebody else could point at this machine (DNS rebinding), which would
/// give their page the gateway's origin. Any port is fine, so that port forwarding works.
pub(crate) fn check_host(headers: &HeaderMap, allowed: &[String]) -> Result<(), Failure> {
    let host = header(headers, &HOST)?;
    let host = host.ok_or_else(|| Failure::new(Code::Invalid, "expected a Host header"))?;
    if is_own(split_port(host).0, allowed) {
        return Ok(());
    }
    let message =
        format!("Host {host:?}: expected localhost, an IP address, or a name in --http-host");
    Err(Failure::new(Code::Forbidden, message))
}

fn is_own(name: &str, allowed: &[String]) -> bool {
    name.eq_ignore_ascii_case("localhost")
        || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || allowed.iter().any(|own| own.eq_ignore_ascii_case(name))
}

fn split_port(host: &str) -> (&str, Option<u16>) {
    match host
        .rsplit_once(':')
        .map(|(name, port)| (name, port.parse()))
    {
        Some((name, Ok(port))) => (name, Some(port)),
        _ => (host, None),
    }
}

/// Refuses a request that a page of another origin has caused. Programs send neither header.
pub(crate) fn check_origin(
    headers: &HeaderMap,
    allowed: &[String],
    has_tls: bool,
) -> Result<(), Failure> {
    static FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
    const EXPECTED: &str = "expected a page of the gateway's own origin";
    let message = match (header(headers, &FETCH_SITE)?, header(headers, &ORIGIN)?) {
        // The browser knows the URL that it asked for, whatever a proxy has made of the Host header.
        (Some("same-origin"), _) | (None | Some("none"), None) => return Ok(()),
        // Browsers leave Sec-Fetch-Site out of plain HTTP to other hosts.
        (None | Some("none"), Some(origin)) => {
            let host = header(headers, &HOST)?.unwrap_or_default();
            if is_origin_of(origin, split_port(host), has_tls)
                || is_origin_of(origin, forwarded(headers, host, allowed), has_tls)
            {
                return Ok(());
            }
            format!(
                "Origin {origin:?} at Host {host:?}: {EXPECTED}; a proxy must pass on the host and \
                 its port, in Host or X-Forwarded-Host"
            )
        }
        (Some(site), _) => format!("Sec-Fetch-Site {site:?}: {EXPECTED}"),
    };
    Err(Failure::new(Code::Forbidden, message))
}

/// Returns the host name and the port that the browser asked a proxy for. A foreign page can't set
/// these headers without CORS. But the name may be one that was rebound to the proxy.
fn forwarded<'a>(
    headers: &'a HeaderMap,
    host: &'a str,
    allowed: &[String],
) -> (&'a str, Option<u16>) {
    // Each further proxy appends its own value.
    let first = |name| Some(headers.get(name)?.to_str().ok()?.split(',').next()?.trim());
    let original = first("x-forwarded-host").map(split_port);
    let original = original.filter(|(name, _)| is_own(name, allowed));
    let (name, port) = original.unwrap_or_else(|| split_port(host));
    (
        name,
        port.or_else(|| first("x-forwarded-port")?.parse().ok()),
    )
}

fn is_origin_of(origin: &str, (name, port): (&str, Option<u16>), has_tls: bool) -> bool {
    let ((page_name, page_port), default) = match origin.split_once("://") {
        // A proxy may have terminated TLS.
        Some(("https", host)) => (split_port(host), 443),
        Some(("http", host)) if !has_tls => (split_port(host), 80),
        _ => return false,
    };
    page_name.eq_ignore_ascii_case(name) && page_port.unwrap_or(default) == port.unwrap_or(default)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&str, &str)]) -> HeaderMap {
        let parse = |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
        pairs.iter().map(parse).collect()
    }

    #[test]
    fn only_hosts_that_nobody_can_rebind_are_accepted() {
        let check = |host| check_host(&headers(&[("host", host)]), &["own.test".into()]);
        for host in [
            "localhost",
            "127.0.0.1:80",
            "[::1]",
            "[::1]:80",
            "Own.test:1",
        ] {
            assert!(check(host).is_ok(), "{host}");
        }
        for host in [
            "",
            "a.test",
            "localhost.a.test",
            "127.0.0.1.a.test:80",
            "x.own.test",
        ] {
            assert!(check(host).is_err(), "{host}");
        }
        assert!(check_host(&headers(&[]), &[]).is_err());
        assert!(check_host(&headers(&[("host", "localhost"); 2]), &[]).is_err());
    }

    #[test]
    fn only_the_same_origin_is_accepted() {
        for (pair, expected) in [
            (("origin", "https://localhost:8"), [true, true]),
            (("origin", "http://localhost:8"), [true, false]),
            (("origin", "http://localhost:80"), [false, false]),
            (("origin", "https://a.test:8"), [false, false]),
            (("origin", "null"), [false, false]),
            (("sec-fetch-site", "same-origin"), [true, true]),
            (("sec-fetch-site", "same-site"), [false, false]),
            (("sec-fetch-site", "cross-site"), [false, false]),
        ] {
            let headers = headers(&[("host", "localhost:8"), pair]);
            let accepted =
                [false, true].map(|has_tls| check_origin(&headers, &[], has_tls).is_ok());
            assert_eq!(accepted, expected, "{pair:?}");
        }
    }

    #[test]
    fn a_proxy_may_change_the_host_header() {
        const SITE: &str = "sec-fetch-site";
        const HOST: &str = "x-forwarded-host";
        const PORT: &str = "x-forwarded-port";
        for (origin, host, pair, is_accepted) in [
            ("http://own.test:8", "own.test", (SITE, "same-origin"), true),
            ("https://a.test", "[::1]:8", (SITE, "same-origin"), true),
            ("http://own.test:9", "own.test", (SITE, "same-site"), false),
            ("http://own.test:9", "own.test", (SITE, "none"), false),
            ("https://own.test", "own.test:443", ("via", "proxy"), true),
            ("http://own.test", "own.test:443", ("via", "proxy"), false),
            ("http://own.test:8", "own.test", (PORT, "8"), true),
            ("http://own.test:9", "own.test", (PORT, "8"), false),
            ("http://own.test", "[::1]:8", (HOST, "own.test, b"), true),
            ("http://own.test:9", "[::1]", (HOST, "own.test:8"), false),
            ("http://a.test", "[::1]:8", (HOST, "a.test"), false),
        ] {
            let headers = headers(&[("origin", origin), ("host", host), pair]);
            let checked = check_origin(&headers, &["own.test".into()], false);
            assert_eq!(checked.is_ok(), is_accepted, "{headers:?}");
        }
    }
}
