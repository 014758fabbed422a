//! Clients of the key-value store that send frames, and the corpus of the fuzz target for them.

#[path = "../../../tools/fuzz/bodies/client_frames.rs"]
mod client_frames;
#[path = "../../../tools/fuzz/bodies/corpus.rs"]
mod corpus;

use client_frames::{converse, replies};
use proptest::prelude::*;

#[test]
fn frame_corpus_passes() {
    corpus::replay("client_frames", client_frames::client_frames);
}

fn frame(bytes: &[u8]) -> Vec<u8> {
    [format!("{}-", bytes.len()).as_bytes(), bytes].concat()
}

/// Sends all commands at once, and returns the replies.
fn read(commands: &[&[u8]]) -> Vec<Vec<u8>> {
    let stream: Vec<u8> = commands.iter().flat_map(|command| frame(command)).collect();
    replies(&stream, stream.len()).expect("the connection stays")
}

#[test]
fn replies_preserve_bytes_and_order() {
    // One byte more than a command may have: 300 bytes of text, and 64 for white space.
    let long = [b'x'; 365];
    let all: [(&[u8], &[u8]); 11] = [
        (b"put 3-a\n  5-\0\xff %\n", b"ok"),
        (b"incr 1-a", b"error \"incr a\": expected put K V"),
        (b"get 3-a\n ", b"value 5-\0\xff %\n"),
        (&long, b"error a frame of 365 bytes: expected at most 364"),
        (b"cas 3-a\n  5-\0\xff %\n 1--", b"ok"),
        (b"cas 3-a\n  - 1-x", b"differs"),
        (b"scan 0-", b"pairs 1 of 1 3-a\n  1--"),
        (b"session", b"session 3"),
        (b"@3 1 delete 3-a\n ", b"ok"),
        (b"@3 1 delete 3-a\n ", b"ok"),
        (b"alive", b"alive 0"),
    ];
    let read = read(&all.map(|(command, _)| command));
    assert_eq!(read.len(), all.len());
    for ((command, reply), read) in all.iter().zip(&read) {
        let command = command.escape_ascii();
        let read = read.escape_ascii().to_string();
        let wanted = reply.escape_ascii().to_string();
        assert!(read.starts_with(&wanted), "{command}: {read}");
    }
}

#[test]
fn a_malformed_frame_is_refused_after_the_earlier_replies() {
    let commands: [&[u8]; 4] = [b"codes", b"put a 1", b"get a", b"put a 2"];
    let stream = [
        commands.map(frame).concat(),
        b"x-".into(),
        frame(b"put a 3"),
    ]
    .concat();
    for length in 1..=stream.len() {
        let (read, is_open) = converse(&stream, length);
        let read: Vec<_> = read
            .iter()
            .map(|reply| reply.escape_ascii().to_string())
            .collect();
        assert_eq!(read[..4], ["codes", "ok", "value 1-1", "ok"]);
        assert!(
            read[4].starts_with("error invalid invalid frame"),
            "{read:?}"
        );
        assert!(read.len() == 5 && !is_open, "{read:?}");
    }
}

#[test]
fn errors_have_codes_in_the_order_of_the_replies() {
    let long = [b'x'; 365];
    let read = read(&[
        b"codes",
        b"put a 1",
        b"incr",
        &long,
        b"@9 1 put a 2",
        b"add 3",
        b"get a",
    ]);
    let wanted = [
        "codes",
        "ok",
        "error invalid \"incr\": expected put",
        "error too-long a frame of 365 bytes",
        "error expired no session 9: ",
        "error rejected no server 3: ",
        "value 1-1",
    ];
    assert_eq!(read.len(), wanted.len());
    for (read, wanted) in read.iter().zip(wanted) {
        let read = read.escape_ascii().to_string().replace('\\', "");
        assert!(read.starts_with(wanted), "{read}: {wanted}");
    }
}

#[test]
fn only_a_client_that_asks_for_codes_is_told_the_cause() {
    let sentence =
        "no session 9: use session to open a new one; unanswered commands may have taken effect";
    let plain = format!("error {sentence}");
    assert_eq!(read(&[b"@9 1 put a 2"]), [plain.as_bytes()]);
    let coded = format!("error expired {sentence} [no-session]");
    assert_eq!(read(&[b"codes", b"@9 1 put a 2"])[1], coded.as_bytes());
}

#[test]
fn invalid_frame_closes_the_connection() {
    assert_eq!(replies(b"6-statusget a\n", 100), None);
    assert_eq!(replies(b"6-status1234567890123456789-", 100), None);
}

/// Generates streams of frames, valid or not, and arbitrary bytes.
fn stream() -> impl Strategy<Value = Vec<u8>> {
    let key = prop::collection::vec(any::<u8>(), 0..3);
    let command = (0..6, key.clone(), key).prop_map(|(kind, key, value)| {
        let key = frame(&key);
        let value = frame(&value);
        let words: &[&[u8]] = match kind {
            0 => &[b"get ", &key],
            1 => &[b"scan ", &key],
            2 => &[b"delete ", &key],
            3 => &[b"cas ", &key, b" - ", &value],
            _ => &[b"put ", &key, b" ", &value],
        };
        frame(&words.concat())
    });
    let word = prop_oneof![
        20 => command,
        2 => Just(frame(b"watch")),
        2 => Just(frame(&[b'x'; 400])),
        1 => prop::collection::vec(any::<u8>(), 1..5),
    ];
    prop::collection::vec(word, 0..14).prop_map(|words| words.concat())
}

proptest! {
    #[test]
    fn splitting_the_stream_changes_no_reply(stream in stream()) {
        client_frames::client_frames(&stream);
    }
}
