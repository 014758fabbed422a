//! Makes working copies of state that earlier releases stored, and checks that of release 01babe3.

use crate::ask;
use crate::server::{
    BINARY, Folder, Server, chatroom, files, folder, host, repeat_if_stalled, skipped, text,
    wait_for,
};
use serde_json::Value;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Where samples keep large files.
const ARCHIVES: [&str; 2] = ["state.tar.xz", "files.tar.xz"];

/// A copy of a sample, removed on drop, whose servers have a loopback address of their own.
pub(crate) struct Sample {
    pub(crate) name: String,
    pub(crate) folder: Folder,
    pub(crate) host: Ipv4Addr,
    expected: Value,
}

impl Sample {
    fn new(from: &Path) -> Self {
        let name = from.file_name().unwrap().to_string_lossy().into_owned();
        let host = host();
        let folder = folder();
        let copied = Command::new("cp")
            .arg("-rLT")
            .args([from, &folder])
            .status();
        assert!(copied.unwrap().success());
        for archive in ARCHIVES {
            if folder.join(archive).exists() {
                let mut tar = Command::new("tar");
                let unpacked = tar.args(["-xJf", archive]).current_dir(&*folder);
                assert!(unpacked.status().unwrap().success(), "needs tar and xz");
            }
        }
        // Servers without a grid's file name their folders after their address.
        let state = folder.join("state/127.0.0.1");
        if state.exists() {
            fs::rename(&state, state.with_file_name(host.to_string())).unwrap();
        }
        for grid in ["grid.toml", "one.toml"].map(|name| folder.join(name)) {
            if let Ok(file) = fs::read_to_string(&grid) {
                fs::write(grid, file.replace("127.0.0.1", &host.to_string())).unwrap();
            }
        }
        let expected = fs::read(folder.join("expect.json")).unwrap();
        Self {
            name,
            folder,
            host,
            expected: serde_json::from_slice(&expected).unwrap(),
        }
    }

    pub(crate) fn list(&self, key: &str) -> &[Value] {
        self.expected[key].as_array().map_or(&[], Vec::as_slice)
    }

    /// Returns the program that opens the sample. A user's agents need the one that defines them.
    pub(crate) fn program(&self) -> PathBuf {
        if self.expected["own"] == true {
            Path::new(BINARY).with_file_name("examples").join("depot")
        } else {
            BINARY.into()
        }
    }

    fn serve(&self, arguments: &[String], port: u16) -> Server {
        let mut command = chatroom("serve");
        command.args(arguments).current_dir(&*self.folder);
        Server::spawn(command, self.host, port)
    }

    /// Starts the servers that left their state behind.
    fn servers(&self) -> Vec<Server> {
        let options: Vec<_> = self.list("options").iter().map(word).collect();
        let start = |id: &Value| {
            let port = 10_000 + number(id);
            let place = [word(id), word(&self.expected["n"]), port.to_string()];
            let host = ["--host".to_owned(), self.host.to_string()];
            let state = ["--state".to_owned(), "state".to_owned()];
            self.serve(&[&place[..], &host, &state, &options].concat(), port)
        };
        self.list("ids").iter().map(start).collect()
    }

    /// Repeats a request until the reply is as expected.
    fn check_reply(&self, server: &Server, line: &str, wanted: &str) {
        let ask = || {
            (
                &self.name,
                line,
                ask(&mut server.master(), line).unwrap_or_default(),
            )
        };
        wait_for(ask, |(.., reply)| {
            reply == wanted || line == "status" && reply.contains(wanted)
        });
    }

    fn check_commands(&self) {
        let arguments: Vec<_> = self.list("serve").iter().map(word).collect();
        let server = (!arguments.is_empty()).then(|| self.serve(&arguments, 10_000));
        if let Some(server) = &server {
            drop(server.master());
        }
        for command in self.list("commands") {
            let mut process = chatroom("");
            for argument in command[0].as_array().unwrap() {
                let argument = word(argument);
                process.arg(if argument == "10000" {
                    format!("{}:{argument}", self.host)
                } else {
                    argument
                });
            }
            let output = process.current_dir(&*self.folder).output().unwrap();
            let said = [text(&output.stdout), text(&output.stderr)].concat();
            let wanted = word(&command[2]).replace("127.0.0.1", &self.host.to_string());
            assert!(
                output.status.code() == Some(number(&command[1]).into()) && said.contains(&wanted),
                "{}: {process:?} ends with {}: {said}",
                self.name,
                output.status
            );
        }
        for asked in self.list("asks") {
            let server = server.as_ref().expect("a server");
            self.check_reply(server, &word(&asked[1]), &word(&asked[2]));
        }
    }
}

pub(crate) fn word(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}

pub(crate) fn number(value: &Value) -> u16 {
    value.as_u64().unwrap().try_into().unwrap()
}

/// Calls `check` with a copy of each sample of a release, and returns their number.
pub(crate) fn check_each(commit: &str, check: impl Fn(&Sample)) -> usize {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
    let mut folders = files(&all.join(commit));
    folders.retain(|path| path.is_dir());
    let has_xz = Command::new("xz").arg("--version").output().is_ok();
    // One at a time, since the releases' tests already run side by side, and more servers would
    // starve each other.
    for folder in &folders {
        if !has_xz && ARCHIVES.iter().any(|name| folder.join(name).exists()) {
            skipped(&format!("the sample {}: it needs xz", folder.display()));
            continue;
        }
        // The servers run with the timeouts that the sample names, and many steps ask once.
        repeat_if_stalled(|| check(&Sample::new(folder)));
    }
    folders.len()
}

#[test]
fn stored_files_of_01babe3_open_whole() {
    let count = check_each("01babe3", |sample| {
        if sample.expected["kind"] != "state" {
            return sample.check_commands();
        }
        let servers = sample.servers();
        for check in sample.list("checks") {
            let id = sample.list("ids").iter().position(|id| *id == check[0]);
            let server = &servers[id.expect("it runs")];
            sample.check_reply(server, &word(&check[1]), &word(&check[2]));
        }
    });
    assert_eq!(count, 24);
}
