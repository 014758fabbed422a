//! The stores that are compared, and a group of three servers of one store.

use super::bare;
use super::client::{Client, Ours};
use super::etcd::Etcd;
use crate::Res;
use crate::grid::{TIMEOUT, pid};
use crate::probe::{Cpu, version};
use crate::subject::Subject;
use chatroom_kit::{Folder, Process, master_port};
use nix::sys::signal::{Signal, kill};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

pub(crate) const SERVERS: usize = 3;

#[derive(Clone, Debug)]
pub(crate) struct Store {
    pub(crate) name: String,
    /// The suffix for the names of its figures.
    pub(crate) how: &'static str,
    kind: Kind,
}

#[derive(Clone, Debug)]
enum Kind {
    Ours {
        subject: Subject,
        durability: &'static str,
    },
    /// An agent of the type `kv`.
    Agent {
        subject: Subject,
        voters: usize,
    },
    /// Only the necessary system calls: see [`mod@bare`].
    Bare,
    Etcd,
}

impl Store {
    /// Returns our store, and etcd if it is installed.
    pub(crate) fn all(subjects: &[Subject]) -> Vec<Self> {
        let ours = subjects.iter().flat_map(|subject| {
            let agents = [(SERVERS, ", an agent"), (1, ", an agent with one voter")];
            let agents = agents.map(|(voters, how)| Self {
                name: subject.name.clone(),
                how,
                kind: Kind::Agent {
                    subject: subject.clone(),
                    voters,
                },
            });
            let [disk, memory] =
                [("disk", ""), ("memory", ", in memory")].map(|(durability, how)| Self {
                    name: subject.name.clone(),
                    how,
                    kind: Kind::Ours {
                        subject: subject.clone(),
                        durability,
                    },
                });
            [disk].into_iter().chain(agents).chain([memory])
        });
        let etcd = version("etcd").map(|version| Self {
            name: format!("etcd {version}"),
            how: "",
            kind: Kind::Etcd,
        });
        ours.chain(etcd).collect()
    }

    /// Returns the floor of the workloads, which is no store.
    pub(crate) fn floor() -> Self {
        Self {
            name: "floor".into(),
            how: "",
            kind: Kind::Bare,
        }
    }

    pub(super) const fn is_floor(&self) -> bool {
        matches!(self.kind, Kind::Bare)
    }

    pub(crate) const fn is_ours(&self) -> bool {
        matches!(self.kind, Kind::Ours { .. } | Kind::Agent { .. })
    }

    pub(crate) const fn voters(&self) -> usize {
        match self.kind {
            Kind::Agent { voters, .. } => voters,
            Kind::Ours { .. } | Kind::Bare | Kind::Etcd => SERVERS,
        }
    }

    /// Returns whether this is a key-value store that syncs each write on a majority of three
    /// servers.
    pub(crate) fn is_like_etcd(&self) -> bool {
        match self.kind {
            Kind::Ours { durability, .. } => durability == "disk",
            Kind::Agent { voters, .. } => voters == SERVERS,
            Kind::Etcd => true,
            Kind::Bare => false,
        }
    }

    pub(super) fn port(&self, id: usize) -> u16 {
        match self.kind {
            Kind::Ours { .. } | Kind::Agent { .. } | Kind::Bare => master_port(id),
            Kind::Etcd => 12_379 + u16::try_from(id).expect("a small grid"),
        }
    }

    /// Returns the address at which server `id` accepts its peers.
    fn link(&self, id: usize) -> String {
        format!("127.0.0.1:{}", self.port(id) + 100)
    }

    pub(crate) fn client(&self, id: usize) -> Res<Box<dyn Client>> {
        let port = self.port(id);
        Ok(match self.kind {
            Kind::Ours { .. } | Kind::Agent { .. } => Box::new(Ours::connect(port)?),
            Kind::Bare => return Err("the floor serves only the workloads".into()),
            Kind::Etcd => Box::new(Etcd::connect(port)?),
        })
    }

    fn command(&self, id: usize, files: &Path) -> Res<Command> {
        let mut command = match &self.kind {
            Kind::Ours {
                subject,
                durability,
            } => {
                let mut command = subject.command(id, SERVERS);
                command.args(["--protocol", "kv", "--durability", durability]);
                if *durability == "disk" {
                    command.arg("--state").arg(files);
                }
                command
            }
            Kind::Agent { subject, voters } => {
                let server = |id| {
                    let link = self.link(id);
                    let port = self.port(id);
                    format!(
                        "[[server]]\nid = {id}\nlisten = {link:?}\nmasters = \"127.0.0.1:{port}\"\n"
                    )
                };
                let servers: String = (0..SERVERS).map(server).collect();
                let agent = format!("[agent.store]\ntype = \"kv\"\nvoters = {voters}\n");
                let file = files.join(format!("{id}.toml"));
                fs::write(&file, format!("name = \"bench\"\n{servers}{agent}"))?;
                let mut command = subject.program();
                command.arg(id.to_string()).arg("--grid").arg(file);
                command.arg("--state").arg(files);
                command
            }
            Kind::Bare => {
                let mut command = Command::new(std::env::current_exe()?);
                command.args(["--bare", &id.to_string()]).current_dir(files);
                command
            }
            Kind::Etcd => {
                let own = files.join(id.to_string());
                let link = |id| format!("http://{}", self.link(id));
                let links: Vec<_> = (0..SERVERS).map(link).collect();
                let at = format!("http://127.0.0.1:{}", self.port(id));
                let members = (0..).zip(&links).map(|(id, link)| format!("{id}={link}"));
                let members = members.collect::<Vec<_>>().join(",");
                let mut command = Command::new("etcd");
                command.arg("--data-dir").arg(own).args([
                    "--name",
                    &id.to_string(),
                    "--listen-peer-urls",
                    &links[id],
                    "--initial-advertise-peer-urls",
                    &links[id],
                    "--listen-client-urls",
                    &at,
                    "--advertise-client-urls",
                    &at,
                    "--initial-cluster",
                    &members,
                ]);
                command
            }
        };
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        Ok(command)
    }

    /// Returns whether this server leads and, except for etcd, reports all others as connected.
    fn leads(&self, id: usize) -> Res<bool> {
        match self.kind {
            Kind::Ours { .. } => {
                let response = send_request(self.port(id), "status\n", b'\n')?;
                Ok(response.contains("role=leader") && response.contains("up=[0,1,2]"))
            }
            Kind::Agent { .. } => {
                let response = send_request(self.port(id), "status\n", b'\n')?;
                Ok(response.contains("leads=[store]") && response.contains("up=[0,1,2]"))
            }
            Kind::Bare => Ok(id == 0),
            Kind::Etcd => {
                let request = "GET /metrics HTTP/1.0\r\n\r\n";
                let response = send_request(self.port(id), request, 0)?;
                Ok(response.contains("\netcd_server_is_leader 1\n"))
            }
        }
    }
}

/// Sends `line`, and returns the answer up to the end of the stream or the byte `end`.
fn send_request(port: u16, line: &str, end: u8) -> Res<String> {
    let mut socket = TcpStream::connect(("127.0.0.1", port))?;
    socket.set_read_timeout(Some(Duration::from_secs(2)))?;
    socket.write_all(line.as_bytes())?;
    let mut response = Vec::new();
    let mut piece = [0; 1 << 16];
    while !response.ends_with(&[end]) {
        match socket.read(&mut piece)? {
            0 => break,
            count => response.extend_from_slice(&piece[..count]),
        }
    }
    Ok(String::from_utf8(response)?)
}

/// Three servers of a store. On drop they are killed and their files removed.
pub(super) struct Group<'a> {
    store: &'a Store,
    servers: Vec<Process>,
    files: Folder,
}

impl<'a> Group<'a> {
    pub(super) fn start(store: &'a Store, disk: &Path) -> Res<Self> {
        let mut group = Self {
            store,
            files: Folder::new(disk)?,
            servers: Vec::new(),
        };
        for id in 0..SERVERS {
            let server = Process::start(&mut store.command(id, &group.files)?)?;
            group.servers.push(server);
        }
        Ok(group)
    }

    /// Waits until one server leads all others and each accepts records. Returns the leader's id.
    pub(super) fn leader(&self) -> Res<usize> {
        if self.store.is_floor() {
            return bare::connect(self.store.port(0)).map(|_| 0);
        }
        let begin = Instant::now();
        loop {
            let leads = |id: &usize| self.store.leads(*id).is_ok_and(|leads| leads);
            let works = |id| {
                let mut client = self.store.client(id)?;
                client.submit(1)?;
                client.wait_for_decisions(Duration::from_secs(1))
            };
            let works = |id| works(id).is_ok_and(|count| count > 0);
            if let Some(leader) = (0..SERVERS).find(leads)
                && (0..SERVERS).all(works)
            {
                return Ok(leader);
            }
            if begin.elapsed() > TIMEOUT {
                return Err("no leader has all servers connected".into());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    pub(super) fn cpu(&self) -> Res<Cpu> {
        Cpu::of(&self.servers.iter().map(pid).collect::<Vec<_>>())
    }

    pub(super) fn signal(&self, id: usize, signal: Signal) -> Res<()> {
        Ok(kill(pid(&self.servers[id]), signal)?)
    }

    /// Undoes the effect of `signal` on a server.
    pub(super) fn restore(&mut self, id: usize, signal: Signal) -> Res<()> {
        if signal == Signal::SIGSTOP {
            return self.signal(id, Signal::SIGCONT);
        }
        self.servers.remove(id);
        let server = Process::start(&mut self.store.command(id, &self.files)?)?;
        self.servers.insert(id, server);
        Ok(())
    }
}
