//! `grid what-if`, on recordings of a program with own agents.
#![cfg(all(unix, feature = "tools"))]

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

const HOST: &str = "127.31.7.9";

/// Returns the example `shop` with these arguments, in a folder.
fn shop(folder: &Path, arguments: &str) -> Command {
    let program = Path::new(env!("CARGO_BIN_EXE_chatroom")).with_file_name("examples/shop");
    let mut command = Command::new(program);
    command.current_dir(folder).args(arguments.split(' '));
    command
}

/// Servers that are killed if the test fails.
struct Recorded(Vec<Child>);

impl Drop for Recorded {
    fn drop(&mut self) {
        for server in &mut self.0 {
            let _ = server.kill();
            let _ = server.wait();
        }
    }
}

/// Sends lines to a server once it is ready, and waits for so many replies.
fn talk(id: usize, lines: &str, replies: usize) {
    let end = Instant::now() + Duration::from_secs(60);
    loop {
        assert!(Instant::now() < end, "server {id} did not get ready");
        if let Ok(mut client) = TcpStream::connect(format!("{HOST}:{}", 10_000 + id)) {
            let mut read = BufReader::new(client.try_clone().unwrap()).lines();
            client.write_all(b"status\n").unwrap();
            if !read.next().unwrap().unwrap().contains("unready") {
                client.write_all(lines.as_bytes()).unwrap();
                return assert_eq!(read.take(replies).map(Result::unwrap).count(), replies);
            }
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn record(folder: &Path) {
    let serve = |id| format!("serve {id} --grid shop.toml --state state --record {id}.rec");
    let spawn = |id| shop(folder, &(serve(id) + " --log off")).spawn().unwrap();
    let mut servers = Recorded((0..3).map(spawn).collect());
    talk(0, "codes\nagent stock\nadd tea 2\nadd milk 1\n", 3);
    talk(1, "buy tea\n", 1);
    talk(1, "agent nobody\nhello\nagent receipts\nscan\n", 3);
    talk(2, "agent stock\ntake milk\n", 1);
    for server in &mut servers.0 {
        let pid = rustix::process::Pid::from_child(server);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
        server.wait().unwrap();
    }
}

#[test]
fn replies_that_would_differ_are_listed_with_reasons() {
    let folder = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("what-if");
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder).unwrap();
    let file = include_str!("../examples/shop/shop.toml").replace("127.0.0.1", HOST);
    let other = file.replace("come again", "bye");
    let other = other.replace("shards = 4", "durable = false");
    let other = other + "shards = 2\nwithout = [\"scan\"]\n";
    fs::write(folder.join("shop.toml"), file).unwrap();
    fs::write(folder.join("new.toml"), other).unwrap();
    record(&folder);
    let run = |arguments: &str| {
        let output = shop(&folder, arguments).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.code().unwrap(), text)
    };
    assert_eq!(run("replay --grid shop.toml 0.rec 1.rec 2.rec").0, 0);
    let (status, same) = run("grid what-if shop.toml 0.rec 1.rec 2.rec --faults crash,power");
    assert_eq!(
        same.matches(": 0 of 6 replies differ\n").count(),
        5,
        "{same}"
    );
    assert_eq!(status, 0);
    let (status, text) = run("grid what-if new.toml 2.rec 0.rec 1.rec");
    assert_eq!(status, 1);
    for expected in [
        "without faults: 2 of 6 replies differ\n  request 3, \"buy tea\": \"receipt 1: tea, bye\" \
         instead of \"receipt 1: tea, come again\"\n    the agents' code answers so",
        "it is refused with these settings: receipts type=kv voters=3 shards=2 without=scan\n",
        "stock answers only while its client's server reaches 2 of its 3 replicas\n",
        "if all servers lose power: 1 of 6 replies differ\n  request 6, \"take milk\" to stock: \
         \"no milk\" instead of \"took milk\"\n    stock is not durable",
    ] {
        assert!(text.contains(expected), "{expected}\nis not in\n{text}");
    }
    for (files, expected) in [
        ("shop.toml", "error: shop.toml: this is not a recording\n"),
        ("0.rec 0.rec", "error: 0.rec: this is the same recording as"),
        ("0.rec none", "error: none: No such file"),
        ("2.rec", "warning: server 0 has no recording"),
    ] {
        let (status, text) = run(&format!("grid what-if shop.toml {files}"));
        assert!(status == 1 && text.contains(expected), "{text}");
    }
}
