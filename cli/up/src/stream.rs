//! Streams of messages to the browser.
//!
//! The web UI uses WebSockets, since a browser opens at most six other connections to one address,
//! for all its tabs together. Programs can read the same streams as server-sent events.

use base64::prelude::{BASE64_STANDARD, Engine};
use sha1_smol::Sha1;

/// What RFC 6455 appends to a client's key.
const SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// The first byte of an unfragmented WebSocket text frame.
const TEXT: u8 = 0x81;

/// The encoding of a stream.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Stream {
    Events,
    /// A WebSocket, with the client's `Sec-WebSocket-Key`.
    WebSocket(String),
}

impl Stream {
    /// Returns the status of the response that begins the stream, and its headers.
    pub(crate) fn response(&self) -> (&'static str, String) {
        match self {
            Self::Events => (
                "200 OK",
                "Connection: close\r\nContent-Type: text/event-stream; charset=utf-8\r\n".into(),
            ),
            Self::WebSocket(key) => {
                let hash = Sha1::from(format!("{key}{SUFFIX}")).digest().bytes();
                let accept = BASE64_STANDARD.encode(hash);
                let headers = format!(
                    "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: {accept}\r\n"
                );
                ("101 Switching Protocols", headers)
            }
        }
    }

    /// Appends a message, which is one line.
    pub(crate) fn push(&self, message: &str, into: &mut Vec<u8>) {
        match self {
            Self::Events => {
                into.extend(b"data: ");
                // A carriage return would end the event's line, which would let a user forge
                // further events.
                let bytes = message.bytes();
                into.extend(bytes.map(|byte| if byte == b'\r' { b' ' } else { byte }));
                into.extend(b"\n\n");
            }
            Self::WebSocket(_) => {
                let length = message.len();
                into.push(TEXT);
                match u16::try_from(length) {
                    Ok(length @ ..126) => into.push(length as u8),
                    Ok(length) => {
                        into.push(126);
                        into.extend(length.to_be_bytes());
                    }
                    Err(_) => {
                        into.push(127);
                        into.extend((length as u64).to_be_bytes());
                    }
                }
                into.extend(message.as_bytes());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_stays_in_its_event() {
        let mut events = Vec::new();
        Stream::Events.push("delivered 0 a\r\rdata: down 1", &mut events);
        assert_eq!(events, b"data: delivered 0 a  data: down 1\n\n");
    }

    #[test]
    fn web_sockets_are_those_of_the_standard() {
        // The example in section 1.3 of RFC 6455.
        let stream = Stream::WebSocket("dGhlIHNhbXBsZSBub25jZQ==".into());
        let (_, headers) = stream.response();
        assert!(headers.contains("Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"));
        for (length, head) in [
            (125, &[TEXT, 125][..]),
            (126, &[TEXT, 126, 0, 126]),
            (65_535, &[TEXT, 126, 255, 255]),
            (65_536, &[TEXT, 127, 0, 0, 0, 0, 0, 1, 0, 0]),
        ] {
            let mut message = Vec::new();
            stream.push(&"x".repeat(length), &mut message);
            assert!(message.starts_with(head));
            assert_eq!(message.len(), head.len() + length);
        }
    }
}
