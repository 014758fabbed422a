//! `replay --format`, tested from outside: real servers are recorded, and their recordings are
//! drawn.

use crate::server::{SLOW_SUSPICION, Server, Signal, chatroom, folder, host, text};
use chatroom_chat::{ChatServer, Config};
use chatroom_core::MASTERS;
use chatroom_machine::{Incoming, Instant, Machine};
use chatroom_record::Recorder;
use std::cell::RefCell;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::rc::Rc;

/// Records the first `ids` servers of a grid of `n`. They exchange messages, one is killed, and the
/// others shut down.
fn record(folder: &Path, ids: usize, n: usize, name: &str) -> Vec<PathBuf> {
    let host = host();
    let file = |id| folder.join(format!("{name}{id}"));
    let start = |id| {
        let runtime = ["std", "smol"][id % 2];
        let file = file(id);
        let options = format!(
            "--runtime {runtime} {SLOW_SUSPICION} --record {}",
            file.display()
        );
        Server::new(host, id, n, &options)
    };
    let mut servers: Vec<_> = (0..ids).map(start).collect();
    let mut masters: Vec<_> = servers.iter().map(Server::master).collect();
    let all: Vec<String> = (0..ids).map(|id| id.to_string()).collect();
    for master in &mut masters {
        master.wait_for("alive", &format!("alive {}", all.join(",")));
    }
    masters[0].send("broadcast hello, größer");
    for master in &mut masters {
        master.wait_for("get", "messages hello, größer");
    }
    servers.pop();
    for server in &mut servers {
        server.end(Signal::TERM);
    }
    (0..ids).map(file).collect()
}

fn replay<'a>(files: impl IntoIterator<Item = &'a PathBuf>, options: &str) -> Output {
    let mut command = chatroom("replay");
    command.args(files).args(options.split_whitespace());
    command.output().unwrap()
}

fn drawn<'a>(files: impl IntoIterator<Item = &'a PathBuf>, options: &str) -> String {
    let output = replay(files, options);
    assert_eq!(text(&output.stderr), "");
    assert!(output.status.success());
    text(&output.stdout).to_owned()
}

/// Returns the value of `name` in a line of JSON, up to the next comma or the end of its list.
fn field<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = line.split_once(&format!("\"{name}\":"))?;
    let end = match rest.strip_prefix('[') {
        Some(list) => return list.split(']').next(),
        None => rest.find([',', '}'])?,
    };
    Some(rest[..end].trim_matches('"'))
}

fn number(line: &str, name: &str) -> u64 {
    field(line, name).unwrap().parse().unwrap()
}

#[test]
fn recordings_are_aligned_to_one_clock() {
    let folder = folder();
    let files = record(&folder, 3, 3, "server");
    let json = drawn(&files, "--format json");
    let lines: Vec<&str> = json.lines().collect();
    let mut crossed = 0;
    let mut came = Vec::new();
    for line in &lines {
        let lane = field(line, "lane").unwrap();
        if field(line, "kind") == Some("received") {
            // Whatever was received from a server refers to where that server sent it, earlier.
            let from = field(line, "from").unwrap_or_else(|| panic!("{line} has no cause"));
            let from = from
                .split(',')
                .map(|each| lines[each.trim().parse::<usize>().unwrap()]);
            for cause in from {
                assert!(number(cause, "at") <= number(line, "at"), "{cause}\n{line}");
                assert_eq!(field(cause, "lane"), field(line, "peer"));
                crossed += usize::from(lane.starts_with("server"));
            }
            if lane != "server0" && line.contains("msg 0 hello, größer") {
                came.push(lane);
            }
        }
    }
    came.sort_unstable();
    assert_eq!(came, ["server1", "server2"]);
    assert!(crossed > 10);
    for (lane, end) in [
        ("server0", "done"),
        ("server1", "done"),
        ("server2", "record-end"),
    ] {
        for kind in ["started", "dialling", "opened", "sent", "event", end] {
            let is = |line: &&&str| {
                field(line, "lane") == Some(lane) && field(line, "kind") == Some(kind)
            };
            let dials = kind != "dialling" || lane != "server0";
            assert_eq!(lines.iter().find(is).is_some(), dials, "{lane} {kind}");
        }
    }
    let page = drawn(&files, "--format html");
    assert!(page.contains("<title>Recordings of servers 0, 1, 2 of 3</title>"));
    assert!(
        page.contains("3 found at both ends\""),
        "the links are counted"
    );
    assert!(page.contains("server2 (server2) started its clock at "));
    // The order of the files has no effect, and the same files give the same bytes.
    assert_eq!(drawn(files.iter().rev(), "--format html"), page);
    let out = folder.join("page.html");
    assert_eq!(
        drawn(&files, &format!("--format html --out {}", out.display())),
        ""
    );
    assert_eq!(fs::read_to_string(&out).unwrap(), page);
    let picture = drawn(&files, "--format svg");
    for lane in ["server0", "server1", "server2", "client0/0"] {
        assert!(picture.contains(&format!(">{lane}</text>")), "{lane}");
    }
    assert!(picture.contains("msg 0 hello, größer"));
    let shiviz = drawn(&files, "--format shiviz");
    let knows = |line: &str| line.starts_with("server1 {") && line.contains("\"server0\":");
    assert!(shiviz.lines().any(knows), "{shiviz}");
}

#[test]
fn one_recording_shows_its_peers_too() {
    let folder = folder();
    let files = record(&folder, 3, 3, "server");
    let text = drawn(&files[..1], "--format text");
    let has = |what: &str| text.lines().any(|line| line.contains(what));
    assert!(has("server0 started: recorded"), "{text}");
    assert!(
        has("server2 opened link") && has("as server0 saw it"),
        "{text}"
    );
    assert!(has("server1 sent link") && has("ping 1\\n"), "{text}");
    assert!(has("server0 received link"), "{text}");
    assert!(
        has("client0/0 sent link") && has("broadcast hello, größer"),
        "{text}"
    );
    let page = drawn(&files[..1], "--format html");
    assert!(page.contains("<title>A recording of server 0 of 3</title>"));
}

#[test]
fn unlinked_recordings_start_at_zero_with_a_warning() {
    let folder = folder();
    let mut files = record(&folder, 1, 2, "first");
    // Another grid of two, whose server 1 never met server 0 of the first grid.
    files.push(record(&folder, 2, 2, "other").remove(1));
    let output = replay(&files, "--format html");
    assert_eq!(
        text(&output.stderr),
        "warning: no link connects server 1 (other1) with server 0 (first0): \
         their clocks cannot be compared, so both start at zero\n"
    );
    assert!(output.status.success());
    assert!(text(&output.stdout).contains("0 found at both ends"));
}

#[test]
fn a_truncated_recording_is_drawn_to_its_end() {
    let folder = folder();
    let mut files = record(&folder, 2, 2, "server");
    let whole = drawn(&files, "--format text").lines().count();
    let bytes = fs::read(&files[0]).unwrap();
    files[0] = folder.join("torn");
    // The cut is in the last record, the halt, which has a length, a tag, a kind and a checksum of
    // two bytes.
    fs::write(&files[0], &bytes[..bytes.len() - 1]).unwrap();
    let output = replay(&files, "--format text");
    let said = format!(
        "warning: {}: the last record is torn, and its 4 bytes were ignored\n",
        files[0].display()
    );
    assert_eq!(text(&output.stderr), said);
    assert!(output.status.success());
    assert!(text(&output.stdout).contains("server0 record-end: the recording ends here"));
    assert_eq!(text(&output.stdout).lines().count(), whole);
    // A file with only a header is valid; with less it is not a recording.
    let header = 9
        + bytes[9..]
            .windows(12)
            .position(|each| each == b"backoff-max ")
            .unwrap()
        + 40;
    fs::write(&files[0], &bytes[..header]).unwrap();
    assert!(replay(&files, "--format text").status.success());
    fs::write(&files[0], &bytes[..100]).unwrap();
    let output = replay(&files, "--format text");
    let said =
        "it ends within its header\nhint: `chatroom serve --record FILE` makes a recording\n";
    assert!(
        text(&output.stderr).ends_with(said),
        "{}",
        text(&output.stderr)
    );
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn invalid_recordings_get_an_error_and_a_hint() {
    let folder = folder();
    let mut files = record(&folder, 2, 2, "server");
    files.push(record(&folder, 1, 3, "larger").remove(0));
    files.push(folder.join("nonsense"));
    fs::write(&files[3], "nonsense").unwrap();
    files.push(folder.join("again"));
    fs::copy(&files[0], &files[4]).unwrap();
    files.push(folder.join("absent"));
    let shown: Vec<String> = files
        .iter()
        .map(|each| each.display().to_string())
        .collect();
    let many = vec![&files[0]; 65];
    for (given, options, said) in [
        (
            vec![&files[0], &files[4]],
            String::new(),
            format!(
                "error: {} and {} are both of server 0\nhint: use one recording per server, \
                 and draw each incarnation of a restarted server separately\n",
                shown[0], shown[4]
            ),
        ),
        (
            vec![&files[1], &files[2]],
            String::new(),
            format!(
                "error: {} is of a grid of 2 servers and {} of a grid of 3\n\
                 hint: draw each grid separately\n",
                shown[1], shown[2]
            ),
        ),
        (
            vec![&files[0], &files[3]],
            String::new(),
            format!(
                "error: {}: this is not a recording\n\
                 hint: `chatroom serve --record FILE` makes a recording\n",
                shown[3]
            ),
        ),
        (
            vec![&files[5]],
            String::new(),
            format!(
                "error: {}: No such file or directory (os error 2)\n\
                 hint: `chatroom serve --record FILE` makes a recording\n",
                shown[5]
            ),
        ),
        (
            many,
            String::new(),
            "error: 65 recordings: expected at most 64\n\
             hint: draw only the relevant servers\n"
                .to_owned(),
        ),
        (
            vec![&files[0], &files[1]],
            format!("--out {}", shown[1]),
            format!(
                "error: --out {} is one of the recordings\n\
                 hint: a recording is never overwritten: give another file\n",
                shown[1]
            ),
        ),
        (
            vec![&files[0]],
            "--out /dev/full".to_owned(),
            "error: cannot write /dev/full: No space left on device (os error 28)\n\
             hint: give a path that can be written to\n"
                .to_owned(),
        ),
    ] {
        let output = replay(given, &format!("--format html {options}"));
        assert_eq!(text(&output.stderr), said);
        assert_eq!(output.status.code(), Some(1), "{said}");
        assert_eq!(text(&output.stdout), "");
    }
    let output = replay(&files[..1], "--out page.html");
    assert_eq!(
        output.status.code(),
        Some(2),
        "nothing is drawn without a format"
    );
    // Files beyond the limit on memory, with a length that is known and one that is not.
    let huge = folder.join("huge");
    fs::File::create(&huge).unwrap().set_len(33 << 20).unwrap();
    let said = "with this file, the recordings exceed the limit of 33554432 bytes\n\
                hint: draw fewer recordings, or record for a shorter time\n";
    let output = replay([&huge], "--format html");
    let error = text(&output.stderr);
    assert!(error.ends_with(said), "{error}");
    let mut child = chatroom("replay /dev/stdin --format html")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // The command may stop reading early.
    let _ = child.stdin.take().unwrap().write_all(&long(&files[0]));
    let output = child.wait_with_output().unwrap();
    let error = text(&output.stderr);
    assert!(error.ends_with(said), "{error}");
    assert_eq!(output.status.code(), Some(1));
}

/// A file in memory.
#[derive(Clone, Default)]
struct Disk(Rc<RefCell<Vec<u8>>>);

impl Write for Disk {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns a valid recording of 36 MiB, with the header of `like`.
fn long(like: &Path) -> Vec<u8> {
    let bytes = fs::read(like).unwrap();
    let find = |what: &[u8]| {
        bytes
            .windows(what.len())
            .position(|each| each == what)
            .unwrap()
    };
    let begin = find(b"chatroom ");
    let last = find(b"backoff-max ");
    let end = last
        + bytes[last..]
            .iter()
            .position(|each| *each == b'\n')
            .unwrap()
        + 1;
    let disk = Disk::default();
    let server = ChatServer::new(Config::new(0, 2)).unwrap();
    let on_error = |error| panic!("{error}");
    let mut server = Recorder::new(server, disk.clone(), &bytes[begin..end], on_error).unwrap();
    server.handle_start(Instant::ZERO);
    let master = server.handle_accepted(Instant::ZERO, MASTERS, Incoming::default());
    let master = master.unwrap();
    for _ in 0..3 {
        // Errors of the server do not matter here.
        let _ = server.handle_bytes(Instant::ZERO, master, &vec![b'\n'; 12 << 20]);
    }
    drop(server);
    disk.0.take()
}
