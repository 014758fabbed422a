//! Plays the server of each dialogue in dialogues.txt.

use chatroom_client::{Agent, Chat, Config, Lease, Store};
use chatroom_kit::{repeat_if_stalled, until, within};
use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

#[derive(Default)]
struct Script {
    left: VecDeque<(&'static str, &'static str)>,
    unexpected: Vec<String>,
    is_too_old: bool,
    has_agents: bool,
}

impl Script {
    fn answer(&mut self, request: &str) -> &'static str {
        match (request, self.left.front().copied()) {
            ("codes", _) => "codes",
            ("agent a", _) => "(nothing)",
            ("@grid lines", _) => "lines",
            ("status", _) if self.is_too_old => "status id=0 version=0.1.5",
            ("status", _) if self.has_agents => "status leads=[a]",
            ("status", _) => "status id=0 version=0.1.6 role=leader",
            (_, Some((expected, reply))) if expected == request => {
                if reply != "(silence)" {
                    self.left.pop_front();
                }
                reply
            }
            _ => {
                self.unexpected.push(request.into());
                "error rejected unexpected"
            }
        }
    }
}

fn serve(socket: TcpStream, script: &Mutex<Script>) -> Option<()> {
    let mut input = BufReader::new(&socket);
    let is_framed = input.fill_buf().ok()?.first()?.is_ascii_digit();
    loop {
        let mut request = Vec::new();
        let end = if is_framed { b'-' } else { b'\n' };
        input.read_until(end, &mut request).ok()?;
        request.pop()?;
        if is_framed {
            request = vec![0; str::from_utf8(&request).ok()?.parse().ok()?];
            input.read_exact(&mut request).ok()?;
        }
        let reply = match script
            .lock()
            .unwrap()
            .answer(str::from_utf8(&request).ok()?)
        {
            "(closes)" => return None,
            "(silence)" | "(nothing)" => continue,
            reply => reply,
        };
        let reply = if reply == "(ok after 1.5 s)" {
            thread::sleep(Duration::from_millis(1_500));
            "ok\n".into()
        } else if is_framed {
            let frame = |reply: &str| format!("{}-{reply}", reply.len());
            reply.split(" + ").map(frame).collect()
        } else {
            format!("{reply}\n")
        };
        // In two chunks, as a network may deliver it.
        let (first, rest) = reply.as_bytes().split_at(1);
        (&socket).write_all(first).ok()?;
        (&socket).write_all(rest).ok()?;
    }
}

fn play(dialogue: &'static str) {
    let mut lines = dialogue
        .lines()
        .map(|line| line.split_once(" => ").unwrap());
    let (call, title) = lines.next().unwrap();
    let script = Arc::new(Mutex::new(Script {
        left: lines.collect(),
        is_too_old: title.contains("too old"),
        has_agents: call == "ask",
        ..Script::default()
    }));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let waits = dialogue.contains("(silence)");
    let limit = Duration::from_secs(if waits { 2 } else { 60 });
    let config = Config::new([listener.local_addr().unwrap()])
        .unwrap()
        .timeout(limit);
    let shared = Arc::clone(&script);
    thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let script = Arc::clone(&shared);
            thread::spawn(move || serve(socket, &script));
        }
    });
    let began = Instant::now();
    let outcome = match call {
        "put" => Store::new(config).put("k", "v"),
        "get" => Store::new(config)
            .get("k")
            .map(|value| assert_eq!(value.unwrap(), b"v")),
        "renew" => Store::new(config).renew(Lease(3)),
        "ttl" => Store::new(config).put_with_ttl("k", "v", Duration::from_secs(1)),
        "watch" => Store::new(config).watch("k", 1).next().unwrap().map(drop),
        "ask" => Agent::new(config, "a").unwrap().ask("hi").map(drop),
        "say" => Chat::new(config).say("hi"),
        _ => panic!("{call}"),
    };
    within(title, began.elapsed(), 2 * limit);
    let name = outcome
        .as_ref()
        .map_or_else(|error| error.code.name(), |()| "ok");
    assert!(
        title.starts_with(&format!("{name}: ")),
        "{title}: {outcome:?}"
    );
    if dialogue.ends_with("(nothing)") {
        until("the last request arrives", || {
            script.lock().unwrap().left.is_empty()
        });
    }
    let script = script.lock().unwrap();
    assert_eq!(script.unexpected, [""; 0], "{title}");
    assert_eq!(script.left.len(), usize::from(waits), "{title}");
}

#[test]
fn client_plays_its_part() {
    let dialogues: Vec<_> = include_str!("dialogues.txt")
        .split("\n\n")
        .skip(1)
        .collect();
    assert!(dialogues.len() > 10);
    thread::scope(|scope| {
        for dialogue in dialogues {
            // An attempt that takes a second is repeated, against the script.
            scope.spawn(|| repeat_if_stalled(|| play(dialogue)));
        }
    });
}

/// Returns a client of a server that answers each message with itself, with a newline for each `|`.
fn echoing_agent() -> Agent {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let config = Config::new([listener.local_addr().unwrap()]).unwrap();
    thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            for line in BufReader::new(&socket).lines().map_while(Result::ok) {
                let reply = match &*line {
                    "agent echo" => continue,
                    "status" => "status leads=[echo]",
                    "@grid lines" => "lines",
                    other => other,
                };
                let reply = reply.replace('|', "\n") + "\n";
                if (&socket).write_all(reply.as_bytes()).is_err() {
                    break;
                }
            }
        }
    });
    Agent::new(config.timeout(Duration::from_secs(60)), "echo").unwrap()
}

#[test]
fn a_reply_of_several_lines_is_whole() {
    let mut agent = echoing_agent();
    assert_eq!(agent.ask("@lines 3|a|error b|").unwrap(), "a\nerror b\n");
    assert_eq!(agent.ask("@lines 1|@lines 2").unwrap(), "@lines 2");
    assert_eq!(agent.ask("next").unwrap(), "next");
}
