//! A client of NATS JetStream, by its line protocol: a record is published with an address for the
//! reply, which arrives once the stream has the record.

use super::client::{Client, Lines};
use super::{BYTES, SERVERS};
use crate::Res;
use std::io::Write;
use std::time::Duration;

pub(super) struct Nats {
    lines: Lines,
    publish: String,
}

impl Nats {
    pub(super) fn connect(port: u16) -> Res<Self> {
        let mut lines = Lines::connect(port)?;
        // `no_responders` makes a request fail at once if nobody answers it.
        let options = r#"{"verbose":false,"pedantic":false,"headers":true,"no_responders":true}"#;
        let inbox = format!("bench.inbox.{port}.{}", lines.socket.local_addr()?.port());
        write!(lines.socket, "CONNECT {options}\r\nSUB {inbox} 1\r\n")?;
        let publish = format!("PUB record {inbox} {BYTES}\r\n{}\r\n", "v".repeat(BYTES));
        Ok(Self { lines, publish })
    }

    /// Returns the next message to the inbox, or `None` if none begins within `time_limit`.
    fn message(&mut self, time_limit: Duration) -> Res<Option<String>> {
        loop {
            let Some(line) = self.lines.next(time_limit)? else {
                return Ok(None);
            };
            let line = String::from_utf8_lossy(line).into_owned();
            if line.starts_with("PING") {
                self.lines.socket.write_all(b"PONG\r\n")?;
            } else if line.starts_with("HMSG") {
                return Err("no server answers for the stream".into());
            } else if line.starts_with("MSG") {
                // The payload is one line of JSON.
                let rest = self.lines.next(Duration::from_secs(2))?;
                let message = rest.ok_or("an incomplete message")?;
                return Ok(Some(String::from_utf8_lossy(message).into_owned()));
            } else if line.starts_with("-ERR") {
                return Err(line.into());
            }
        }
    }

    fn request(&mut self, subject: &str, text: &str) -> Res<serde_json::Value> {
        let inbox = self.publish.split(' ').nth(2).unwrap_or_default();
        let length = text.len();
        let request = format!("PUB $JS.API.{subject} {inbox} {length}\r\n{text}\r\n");
        self.lines.socket.write_all(request.as_bytes())?;
        let answer = self.message(Duration::from_secs(2))?.ok_or("no answer")?;
        let answer: serde_json::Value = serde_json::from_str(&answer)?;
        match answer.get("error") {
            Some(error) => Err(format!("{subject}: {error}").into()),
            None => Ok(answer),
        }
    }

    /// Creates the stream, which may already exist.
    pub(super) fn create(&mut self) -> Res<()> {
        let stream = format!(
            r#"{{"name":"records","subjects":["record"],"storage":"file","num_replicas":{SERVERS}}}"#
        );
        self.request("STREAM.CREATE.records", &stream).map(|_| ())
    }

    /// Returns the name of the stream's leader, if all replicas follow it.
    pub(super) fn leader(&mut self) -> Res<String> {
        let info = self.request("STREAM.INFO.records", "")?;
        let cluster = &info["cluster"];
        let replicas = cluster["replicas"].as_array().ok_or("no replicas")?;
        let follow = replicas.iter().filter(|r| r["current"] == true);
        match cluster["leader"].as_str() {
            Some(leader) if follow.count() + 1 == SERVERS => Ok(leader.to_owned()),
            _ => Err("the stream has no leader that all follow".into()),
        }
    }
}

impl Client for Nats {
    fn submit(&mut self, count: usize) -> Res<()> {
        let all = self.publish.repeat(count);
        Ok(self.lines.socket.write_all(all.as_bytes())?)
    }

    fn wait_for_decisions(&mut self, time_limit: Duration) -> Res<usize> {
        let mut count = 0;
        loop {
            match self.message(time_limit)? {
                Some(answer) if answer.contains("\"seq\"") => count += 1,
                Some(answer) => return Err(answer.into()),
                None => return Ok(count),
            }
            if !self.lines.has_more() {
                return Ok(count);
            }
        }
    }
}
