//! Keeps foreign web pages out. Any page can make a browser send requests to this machine, with the
//! user's client certificate if there is one. But the browser, not the page, sets these headers.

use crate::response::Failure;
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
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name,
        _ => host,
    };
    if name.eq_ignore_ascii_case("localhost")
        || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || allowed.iter().any(|own| own.eq_ignore_ascii_case(name))
    {
        return Ok(());
    }
    let message =
        format!("Host {host:?}: expected localhost, an IP address, or a name in --http-host");
    Err(Failure::new(Code::Forbidden, message))
}

/// Refuses a request that a page of another origin has caused. Programs send neither header.
pub(crate) fn check_origin(headers: &HeaderMap, has_tls: bool) -> Result<(), Failure> {
    static FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
    let refuse = |name, value: &str| {
        let message = format!("{name} {value:?}: expected a page of the gateway's own origin");
        Err(Failure::new(Code::Forbidden, message))
    };
    if let Some(origin) = header(headers, &ORIGIN)? {
        let own = header(headers, &HOST)?.unwrap_or_default();
        match origin.split_once("://") {
            // A proxy may have terminated TLS.
            Some(("https", host)) if host.eq_ignore_ascii_case(own) => {}
            Some(("http", host)) if host.eq_ignore_ascii_case(own) && !has_tls => {}
            _ => return refuse("Origin", origin),
        }
    }
    match header(headers, &FETCH_SITE)? {
        None | Some("same-origin" | "none") => Ok(()),
        Some(site) => refuse("Sec-Fetch-Site", site),
    }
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
            let accepted = [false, true].map(|has_tls| check_origin(&headers, has_tls).is_ok());
            assert_eq!(accepted, expected, "{pair:?}");
        }
    }
}
