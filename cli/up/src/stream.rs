//! Streams of messages to the browser.
//!
//! The web UI uses WebSockets, since a browser opens at most six other connections to one address,
//! for all its tabs together. Programs can read the same streams as server-sent events.

use crate::grid::Grid;
use crate::http::{Response, Socket, response};
use crate::web_socket;
use base64::prelude::{BASE64_STANDARD, Engine};
use http_body_util::{Either, StreamBody};
use hyper::StatusCode;
use hyper::body::Frame;
use hyper::header::{CONNECTION, CONTENT_TYPE, SEC_WEBSOCKET_ACCEPT, UPGRADE};
use hyper::upgrade::OnUpgrade;
use sha1_smol::Sha1;
use smol::channel::Receiver;
use smol::stream::StreamExt;
use smol_hyper::rt::FuturesIo;
use std::io;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{Data, OpCode};

/// What RFC 6455 appends to a client's key.
const SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// The encoding of a stream.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Stream {
    Events,
    /// A WebSocket, with the client's `Sec-WebSocket-Key`.
    WebSocket(String),
}

impl Stream {
    /// Returns the response that begins the stream, and then sends `batches` until either side ends.
    pub(crate) fn respond(
        &self,
        grid: &Grid,
        upgrade: OnUpgrade,
        batches: Receiver<Vec<u8>>,
    ) -> Response {
        match self {
            Self::Events => {
                let headers = [(CONTENT_TYPE, "text/event-stream; charset=utf-8")];
                let frames = batches.map(|batch| Ok(Frame::data(batch.into())));
                let head = response(StatusCode::OK, headers, String::new());
                head.map(|_| Either::Right(StreamBody::new(frames.boxed())))
            }
            Self::WebSocket(key) => {
                grid.spawn(async move { _ = send_on_web_socket(upgrade, batches).await });
                let headers = [
                    (CONNECTION, "Upgrade"),
                    (UPGRADE, "websocket"),
                    (SEC_WEBSOCKET_ACCEPT, &accept(key)),
                ];
                response(StatusCode::SWITCHING_PROTOCOLS, headers, String::new())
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
                let header = FrameHeader {
                    opcode: OpCode::Data(Data::Text),
                    ..FrameHeader::default()
                };
                header
                    .format(message.len() as u64, into)
                    .expect("writing to a vector cannot fail");
                into.extend(message.as_bytes());
            }
        }
    }
}

fn accept(key: &str) -> String {
    BASE64_STANDARD.encode(Sha1::from(format!("{key}{SUFFIX}")).digest().bytes())
}

async fn send_on_web_socket(upgrade: OnUpgrade, batches: Receiver<Vec<u8>>) -> io::Result<()> {
    let upgraded = upgrade.await.map_err(io::Error::other)?;
    let parts = upgraded.downcast::<FuturesIo<Socket>>();
    let parts = parts.expect("the server has no other sockets");
    web_socket::serve(parts.io.into_inner(), &parts.read_buf, batches).await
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
        let key = "dGhlIHNhbXBsZSBub25jZQ==";
        assert_eq!(accept(key), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        // The example in section 5.7.
        let mut frame = Vec::new();
        Stream::WebSocket(key.into()).push("Hello", &mut frame);
        assert_eq!(frame, b"\x81\x05Hello");
    }
}
