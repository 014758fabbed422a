//! Runs the servers under `chatroom up`, and injects faults through its web UI's HTTP interface.

use super::Settings;
use chatroom_kit::{Process, Signal, TIMEOUT, command};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Stdio;

/// A running grid, which ends when this is dropped.
pub(super) struct UpGrid {
    child: Process,
    page: SocketAddr,
    token: String,
    /// The addresses at which its servers accept clients.
    pub(super) addresses: Vec<SocketAddr>,
}

fn unexpected(what: &str) -> io::Error {
    io::Error::other(format!("`chatroom up` did not report its {what}"))
}

impl UpGrid {
    pub(super) fn start(settings: &Settings, protocol: &str) -> io::Result<Self> {
        let mut up = command(&settings.binary);
        up.args(["up", &settings.servers.to_string()]);
        up.args(["--protocol", protocol, "--runtime", &settings.runtime]);
        let mut child = Process::start(up.stdout(Stdio::piped()))?;
        let stdout = child.stdout.take().ok_or_else(|| unexpected("address"))?;
        let address = BufReader::new(stdout)
            .lines()
            .map_while(Result::ok)
            .find_map(|line| Some(line.trim().strip_prefix("http://")?.to_owned()));
        let mut grid = Self {
            child,
            page: SocketAddr::from(([127, 0, 0, 1], 0)),
            token: String::new(),
            addresses: Vec::new(),
        };
        let address = address.ok_or_else(|| unexpected("address"))?;
        let (page, token) = address.split_once('/').ok_or_else(|| unexpected("token"))?;
        grid.page = page.parse().map_err(|_| unexpected("address"))?;
        grid.token = token.trim_end_matches('/').into();
        let about = grid.frames()?.next().unwrap_or_default();
        let addresses = about["addresses"].as_array().into_iter().flatten();
        grid.addresses = addresses
            .filter_map(|address| address.as_str()?.parse().ok())
            .collect();
        if grid.addresses.len() == settings.servers {
            Ok(grid)
        } else {
            Err(unexpected("servers' addresses"))
        }
    }

    fn request(&self, method: &str, path: &str, body: &str) -> io::Result<TcpStream> {
        let mut socket = TcpStream::connect_timeout(&self.page, TIMEOUT)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        let token = &self.token;
        let page = self.page;
        let length = body.len();
        write!(
            socket,
            "{method} /{token}/{path} HTTP/1.1\r\nHost: {page}\r\nContent-Length: {length}\r\n\r\n{body}"
        )?;
        Ok(socket)
    }

    /// Returns the JSON updates that the web UI receives: recent ones, then each new one.
    pub(super) fn frames(&self) -> io::Result<impl Iterator<Item = serde_json::Value> + use<>> {
        let lines = BufReader::new(self.request("GET", "frames", "")?).lines();
        let lines = lines.map_while(Result::ok);
        Ok(lines.filter_map(|line| serde_json::from_str(line.strip_prefix("data: ")?).ok()))
    }

    /// Performs an action of the web UI. Actions that are not possible now, such as stopping a dead
    /// server, are ignored.
    pub(super) fn perform(&self, words: &str) -> io::Result<()> {
        let mut answer = String::new();
        self.request("POST", "do", words)?
            .read_to_string(&mut answer)?;
        if answer.starts_with("HTTP/1.1 200") || answer.starts_with("HTTP/1.1 409") {
            Ok(())
        } else {
            Err(io::Error::other(format!("{words}: {answer:?}")))
        }
    }
}

impl Drop for UpGrid {
    fn drop(&mut self) {
        // SIGTERM lets `chatroom up` terminate its servers.
        self.child.signal(Signal::TERM);
        let _ = self.child.wait();
    }
}
