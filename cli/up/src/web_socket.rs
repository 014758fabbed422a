//! The server's end of an open WebSocket (RFC 6455), which carries data only to the client.

use smol::channel::Receiver;
use smol::future::{or, yield_now};
use smol::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use std::io::{self, ErrorKind, Read, Write};
use tungstenite::Error;
use tungstenite::protocol::frame::coding::CloseCode;
use tungstenite::protocol::{CloseFrame, Role, WebSocketConfig, WebSocketContext};

/// The maximum size of a client's message in bytes. Smaller ones are ignored.
const MAX_MESSAGE: usize = 64 << 10;
const READ_SIZE: usize = 4096;

/// Sends `batches`, which hold whole frames, and answers control frames between them, until either
/// side ends. `early` is what the client sent together with its request.
pub(crate) async fn serve(
    mut socket: impl AsyncRead + AsyncWrite + Unpin,
    early: &[u8],
    batches: Receiver<Vec<u8>>,
) -> io::Result<()> {
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_SIZE)
        .max_message_size(Some(MAX_MESSAGE))
        .max_frame_size(Some(MAX_MESSAGE));
    let mut context = WebSocketContext::new(Role::Server, Some(config));
    let mut buffer = vec![0; READ_SIZE];
    let mut step = answer(&mut context, early);
    loop {
        socket.write_all(&step.output).await?;
        if step.is_last {
            return Ok(());
        }
        // A client that never stops sending must not keep other tasks from running.
        yield_now().await;
        let input = async { Next::Input(socket.read(&mut buffer).await) };
        let batch = async { batches.recv().await.map_or(Next::End, Next::Batch) };
        step = match or(input, batch).await {
            Next::Input(Ok(0)) => return Ok(()),
            Next::Input(count) => answer(&mut context, &buffer[..count?]),
            Next::Batch(output) => Step {
                output,
                is_last: false,
            },
            Next::End => close(&mut context, Buffers::default(), CloseCode::Away),
        };
    }
}

enum Next {
    Input(io::Result<usize>),
    Batch(Vec<u8>),
    End,
}

/// What to send, and whether to close the connection afterwards.
struct Step {
    output: Vec<u8>,
    is_last: bool,
}

/// Handles a client's bytes. tungstenite writes each Pong, and the echo of a Close, as it reads.
fn answer(context: &mut WebSocketContext, input: &[u8]) -> Step {
    let output = Vec::new();
    let mut buffers = Buffers { input, output };
    let code = loop {
        match context.read(&mut buffers) {
            Ok(_) => {}
            Err(Error::Utf8(_)) => break CloseCode::Invalid,
            Err(Error::Capacity(_)) => break CloseCode::Size,
            Err(Error::Protocol(_)) => break CloseCode::Protocol,
            // The input is used up, or the closing handshake is complete.
            Err(error) => {
                return Step {
                    output: buffers.output,
                    is_last: !matches!(error, Error::Io(_)),
                };
            }
        }
    };
    close(context, buffers, code)
}

fn close(context: &mut WebSocketContext, mut buffers: Buffers<'_>, code: CloseCode) -> Step {
    let reason = "".into();
    // This fails only if a Close was already sent.
    let _ = context.close(&mut buffers, Some(CloseFrame { code, reason }));
    Step {
        output: buffers.output,
        is_last: true,
    }
}

/// Stands in for the blocking socket that tungstenite expects.
#[derive(Default)]
struct Buffers<'a> {
    input: &'a [u8],
    output: Vec<u8>,
}

impl Read for Buffers<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match Read::read(&mut self.input, into)? {
            0 => Err(ErrorKind::WouldBlock.into()),
            count => Ok(count),
        }
    }
}

impl Write for Buffers<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Write::write(&mut self.output, bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixStream;

    /// Returns a client's frame with this first byte.
    fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
        let mask = [1, 2, 3, 4];
        let masked = payload.iter().zip(mask.iter().cycle()).map(|(a, b)| a ^ b);
        let header = [first, 0x80 | u8::try_from(payload.len()).unwrap()];
        header.into_iter().chain(mask).chain(masked).collect()
    }

    /// Checks all that the server sends until it closes, for each way to split `sent` in two.
    #[track_caller]
    fn check(sent: &[u8], expected: &[u8]) {
        for split in 0..=sent.len() {
            let (mut client, server) = UnixStream::pair().unwrap();
            client.write_all(&sent[split..]).unwrap();
            let (_page, batches) = smol::channel::bounded(1);
            let server = smol::Async::new(server).unwrap();
            smol::block_on(serve(&server, &sent[..split], batches)).unwrap();
            server
                .get_ref()
                .shutdown(std::net::Shutdown::Write)
                .unwrap();
            let received: io::Result<Vec<u8>> = io::BufReader::new(client).bytes().collect();
            assert_eq!(received.unwrap(), expected, "split at {split}");
        }
    }

    #[test]
    fn pings_are_answered_between_fragments_and_a_close_is_echoed() {
        let sent = [
            frame(0x89, b"one"),
            frame(0x01, b"a frag"),
            frame(0x89, b"two"),
            frame(0x8a, b"an unsolicited pong"),
            frame(0x80, b"ment"),
            frame(0x89, b""),
            frame(0x88, b"\x03\xe8bye"),
        ];
        let expected = b"\x8a\x03one\x8a\x03two\x8a\x00\x88\x05\x03\xe8bye";
        check(&sent.concat(), expected);
        check(&frame(0x88, b""), b"\x88\x00");
    }

    #[test]
    fn an_invalid_frame_closes_with_its_code() {
        let unmasked = b"\x89\x00".to_vec();
        let fragmented_ping = frame(0x09, b"");
        for sent in [unmasked, fragmented_ping, frame(0x88, b"\x03")] {
            check(&sent, b"\x88\x02\x03\xea");
        }
        check(&frame(0x81, b"\xff"), b"\x88\x02\x03\xef");
        check(b"\x82\xff\0\0\0\x01\0\0\0\0mask", b"\x88\x02\x03\xf1");
    }
}
