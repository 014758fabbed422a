//! The body of the fuzz target `http_requests`: one connection's bytes, served without sockets.

use crate::http::client::Client;
use crate::http::routes::Site;
use crate::http::upstream::Upstream;
use crate::http::{Application, Options, Reply, block_on};
use chatroom_client::Config;
use chatroom_entity_protocol::{Code, Outcome};
use chatroom_manifest::Manifest;
use chatroom_tls::Role;
use clap::{Args, Command, FromArgMatches};
use futures_lite::future::{or, pending};
use serde::de::IgnoredAny;
use std::io;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream};
use tokio::sync::watch;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/fuzz/site/root");
/// The content of the files that must not be served. No response can quote a tab from a request.
const SECRET: &str = "not\tpublic";
/// The text of an exception. It is in no dictionary, so no request will contain it.
const SECRET_ERROR: &str = "Traceback 5f0c9a41d27e";

static OPTIONS: LazyLock<Options> = LazyLock::new(|| {
    let words = [
        "run",
        "--http=80",
        "--http-host=own.test",
        "--http-origin=http://named.test",
        "--static",
        ROOT,
    ];
    let matches = Options::augment_args(Command::new("run")).get_matches_from(words);
    Options::from_arg_matches(&matches).expect("valid options")
});

static MANIFEST: LazyLock<Arc<Manifest>> = LazyLock::new(|| {
    let json = r#"{"authorizes": true, "types": {"A": {"handlers": {"h": {}}, "indexes": [
        {"field": "s", "default": ""}, {"field": "n", "schema": {"type": "integer"}},
        {"field": "d", "collation": "decimal"}, {"field": "any"}]}}}"#;
    Arc::new(serde_json::from_str(json).expect("a manifest"))
});

/// Plays a hook, which admits all keys but `private`.
fn hook(question: String, reply: Reply) {
    assert!(!question.contains(['\t', '\n', '\r']), "{question:?}");
    serde_json::from_str::<IgnoredAny>(&question).expect("JSON");
    reply.send(if question.contains(r#""key":"private""#) {
        Outcome::Error(Code::Failed, SECRET_ERROR)
    } else {
        Outcome::Ok(r#""ann""#)
    });
}

/// Serves `input`, and returns the responses. Panics if they reveal a private file or an exception,
/// or if the server gets a request that is malformed, was refused, or lacks the hook's caller.
#[must_use]
pub fn http_requests(input: &[u8]) -> String {
    let mut output = Vec::new();
    let served = block_on(async {
        // Nothing dials this address.
        let upstream = Upstream::new(Config::new(["127.0.0.1:1"]).expect("an address"));
        let (_running, stopped) = watch::channel(());
        let application = Application::new(hook);
        application.set_manifest(Arc::clone(&MANIFEST));
        let site = Site::new(&OPTIONS, Rc::clone(&upstream), None, application, stopped)?;
        let (near, far) = tokio::io::duplex(1 << 16);
        let gateway = async {
            upstream.write(0, tokio::io::sink()).await;
            upstream.exchange(0, near).await;
            Err(io::Error::other("the gateway has left the server"))
        };
        let client = async {
            let stream = Box::new(tokio::io::join(input, &mut output));
            let client = Client::new(Rc::new(site), ([127, 0, 0, 1], 1).into());
            client.serve(stream, Ok(Role::Speak), pending()).await;
            Ok(())
        };
        or(client, or(gateway, serve(far))).await
    });
    served.expect("the connection ends first");
    let output = String::from_utf8(output).expect("text");
    assert!(
        !output.contains(SECRET) && !output.contains(SECRET_ERROR),
        "{output}"
    );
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
        let reply = match *request.split('\t').collect::<Vec<_>>() {
            ["codes"] => "codes".into(),
            ["status"] => "status id=0".into(),
            ["@grid entities"] => "entities".into(),
            ["ping" | "types", tag] => format!("{tag}\tok\tA"),
            ["recent", tag, _, _, _] | ["cancel", tag, _] => format!("{tag}\tok"),
            ["call" | "submit" | "result" | "events", _, _, "private", ..] => panic!("{request:?}"),
            ["result", tag, _, _, _, "0", "ann"] => format!("{tag}\tfailed\t{SECRET_ERROR}"),
            ["find", tag, "A", _, _, _, _, ref conditions @ ..] => {
                for condition in conditions.chunks(3) {
                    serde_json::from_str::<IgnoredAny>(condition[2]).expect("JSON");
                }
                format!("{tag}\tok\t\tfound")
            }
            [
                "call" | "submit",
                tag,
                _,
                _,
                _,
                arguments,
                _,
                _,
                _,
                "ann",
                _,
            ] => {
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
    let corpus = std::path::Path::new(ROOT).join("../../corpus/http_requests");
    let read = |entry: io::Result<std::fs::DirEntry>| std::fs::read(entry?.path());
    let inputs = corpus.read_dir().unwrap().map(read);
    let output: String = inputs.map(|input| http_requests(&input.unwrap())).collect();
    for expected in [
        r#"{"a":[1," \" "]}"#,
        "data: 2\n",
        "\"public\"\n",
        r#"["found"]"#,
        "id: 2,0\n",
        "location: /A/k/calls/x",
        "the call has failed",
        "has not admitted",
        "204 No Content",
        "A_h",
    ] {
        assert!(output.contains(expected), "{expected} in {output}");
    }
}
