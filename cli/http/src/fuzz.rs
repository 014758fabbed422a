//! The body of the fuzz target `http_requests`: one connection's bytes, served without sockets.

use crate::client::Client;
use crate::routes::Site;
use crate::upstream::Upstream;
use crate::{Options, block_on};
use chatroom_client::Config;
use chatroom_tls::Role;
use clap::{Args, Command, FromArgMatches};
use futures_lite::future::{or, pending};
use serde::de::IgnoredAny;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::LazyLock;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream};
use tokio::sync::watch;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/fuzz/site/root");
/// The content of the files that must not be served. No response can quote a tab from a request.
const SECRET: &str = "not\tpublic";

static OPTIONS: LazyLock<Options> = LazyLock::new(|| {
    let words = ["run", "--http=80", "--http-host=own.test", "--static", ROOT];
    let matches = Options::augment_args(Command::new("run")).get_matches_from(words);
    let options = Options::from_arg_matches(&matches).expect("valid options");
    options.with_application(&Path::new(ROOT).join("application"))
});

/// Serves `input`, and returns the responses. Panics if they reveal a private file, or if the server
/// gets a malformed request.
#[must_use]
pub fn http_requests(input: &[u8]) -> String {
    let mut output = Vec::new();
    let served = block_on(async {
        // Nothing dials this address.
        let upstream = Upstream::new(Config::new(["127.0.0.1:1"]).expect("an address"));
        let (_running, stopped) = watch::channel(());
        let site = Site::new(&OPTIONS, Rc::clone(&upstream), None, stopped)?;
        let (near, far) = tokio::io::duplex(1 << 16);
        let gateway = async {
            upstream.write(tokio::io::sink()).await;
            upstream.exchange(near).await;
            Err(io::Error::other("the gateway has left the server"))
        };
        let client = async {
            let stream = Box::new(tokio::io::join(input, &mut output));
            let client = Client::new(Rc::new(site));
            client.serve(stream, Ok(Role::Speak), pending()).await;
            Ok(())
        };
        or(client, or(gateway, serve(far))).await
    });
    served.expect("the connection ends first");
    let output = String::from_utf8(output).expect("text");
    assert!(!output.contains(SECRET), "{output}");
    output
}

/// Plays a server, at which each entity has two events and each handler returns its arguments.
async fn serve(stream: DuplexStream) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut digits = Vec::new();
        stream.read_until(b'-', &mut digits).await?;
        digits.pop();
        let length = String::from_utf8_lossy(&digits).parse().expect("a length");
        let mut request = String::new();
        (&mut stream)
            .take(length)
            .read_to_string(&mut request)
            .await?;
        assert!(!request.contains(['\n', '\r']), "{request:?}");
        let reply = match *Vec::from_iter(request.split('\t')) {
            ["codes"] => "codes".into(),
            ["@grid entities"] => "entities".into(),
            ["ping" | "types", tag] => format!("{tag}\tok\tA"),
            ["call", tag, _, _, _, arguments, _, _, _] => {
                assert!(arguments.starts_with('{'), "{arguments}");
                serde_json::from_str::<IgnoredAny>(arguments).expect("JSON");
                format!("{tag}\tok\t{arguments}")
            }
            ["events", tag, _, _, after] => match after.split('@').next() {
                Some("now") => format!("{tag}\tok\t2@history"),
                Some("0") => format!("{tag}\tok\t2\t1\t2"),
                Some("1") => format!("{tag}\tok\t2\t2"),
                // This ends the stream.
                _ => format!("{tag}\texpired\tno more events"),
            },
            _ => panic!("{request:?}"),
        };
        let frame = format!("{}-{reply}", reply.len());
        stream.write_all(frame.as_bytes()).await?;
    }
}

#[test]
fn the_corpus_passes_and_reaches_calls_events_and_files() {
    let corpus = Path::new(ROOT).join("../../corpus/http_requests");
    let read = |entry: io::Result<std::fs::DirEntry>| std::fs::read(entry?.path());
    let inputs = corpus.read_dir().unwrap().map(read);
    let output = String::from_iter(inputs.map(|input| http_requests(&input.unwrap())));
    for expected in [r#"{"a":[1," \" "]}"#, "data: 2\n", "\"public\"\n"] {
        assert!(output.contains(expected), "{expected} in {output}");
    }
}
