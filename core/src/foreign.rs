//! Detects clients that speak a different protocol to a line-based listener. A web page must not be
//! able to send commands to a server, and closing the connection is the quickest way to tell a user
//! that the port is wrong.

/// The methods of HTTP/1.1 (RFC 9110, RFC 5789), and the first word that an HTTP/2 client sends.
const METHODS: [&str; 10] = [
    "GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH", "PRI",
];

/// Returns whether a connection begins with a TLS handshake: a record of type 22 (RFC 8446, section
/// 5.1). The first byte decides, so it does not matter how the stream is split into reads.
pub(crate) fn is_tls(bytes: &[u8]) -> bool {
    bytes.first() == Some(&22)
}

/// How much of a line that is too long is needed to recognize an HTTP request.
pub(crate) const HTTP_PREFIX: usize = 64;

/// Returns whether a line is the whole first line of an HTTP request, as a browser sends it.
pub(crate) fn is_request_line(line: &[u8]) -> bool {
    let version = line.len().saturating_sub(" HTTP/1.1".len());
    line[version..].starts_with(b" HTTP/") && is_http_request(line)
}

/// Returns whether a line begins like an HTTP request, or like the one header that every request
/// has.
pub(crate) fn is_http_request(line: &[u8]) -> bool {
    // Only the beginning matters, which is ASCII.
    let line = match core::str::from_utf8(line) {
        Ok(line) => line,
        Err(error) => core::str::from_utf8(&line[..error.valid_up_to()]).unwrap_or_default(),
    };
    let is_host = |name: &[u8]| name.eq_ignore_ascii_case(b"host:");
    line.as_bytes()
        .first_chunk::<5>()
        .is_some_and(|name| is_host(name))
        || line.split_once(' ').is_some_and(|(word, target)| {
            METHODS.contains(&word)
                && (target.starts_with(['/', '*'])
                    || target.contains("HTTP/")
                    || target.contains("://"))
        })
}
