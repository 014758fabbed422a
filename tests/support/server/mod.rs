//! Servers of this build: alone, as a group, or from a grid's file.
#![allow(dead_code, unused_imports, reason = "no test uses all of this")]
#![allow(unreachable_pub, missing_docs)]

pub use chatroom_kit::*;

use std::ffi::OsStr;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::ops::{Deref, DerefMut, Index, IndexMut};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::OnceLock;
use std::{env, fmt, fs};

pub const BINARY: &str = env!("CARGO_BIN_EXE_chatroom");
pub const RUNTIMES: [&str; 2] = ["std", "smol"];

/// Returns a command that runs `program` with the words of `arguments`.
pub fn program(program: impl AsRef<OsStr>, arguments: &str) -> Command {
    let mut command = command(program);
    command.args(arguments.split_whitespace());
    command
}

/// Returns a command that runs the binary with an empty environment.
pub fn chatroom(arguments: &str) -> Command {
    let mut command = program(BINARY, arguments);
    command.env_clear();
    command
}

/// Returns a command that runs the binary through `wrapper`, such as `["nice", "-n5"]`.
pub fn wrapped(wrapper: &[&str], arguments: &str) -> Command {
    let mut command = command(wrapper[0]);
    command.args(&wrapper[1..]).arg(BINARY);
    command.args(arguments.split_whitespace());
    command
}

pub fn run(arguments: &str) -> Output {
    chatroom(arguments).output().unwrap()
}

/// Runs a command with `input`.
pub fn run_with(command: &mut Command, input: &[u8]) -> io::Result<Output> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.stderr(Stdio::piped()).spawn()?;
    child.stdin.take().unwrap().write_all(input).unwrap();
    child.wait_with_output()
}

pub fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

pub fn folder() -> Folder {
    Folder::new(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// Returns the paths of what is in a folder.
pub fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap();
    entries.map(|entry| entry.unwrap().path()).collect()
}

/// Returns the response to an HTTP request, or `None` if the connection fails.
pub fn http(host: Ipv4Addr, port: u16, request: &str) -> Option<String> {
    let mut socket = TcpStream::connect((host, port)).ok()?;
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.write_all(request.as_bytes()).ok()?;
    io::read_to_string(socket).ok()
}

/// Returns the program of the last release, which `.ci/last-release` builds or
/// `CHATROOM_TEST_LAST_RELEASE` names. If it is missing, says that the test is skipped.
///
/// # Panics
/// If it is missing and `REQUIRE_RELEASES` is set, as in `.ci/release`.
pub fn last_release() -> Option<&'static Path> {
    static FOUND: OnceLock<Option<PathBuf>> = OnceLock::new();
    let find = || {
        if let Some(given) = env::var_os("CHATROOM_TEST_LAST_RELEASE") {
            return Some(given.into());
        }
        let commit = include_str!("../../../.ci/releases").trim();
        let built = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("releases");
        let binary = built.join(commit).join("chatroom");
        if !binary.exists() {
            let why = format!(
                "grids with the last release need {}: .ci/last-release builds it",
                binary.display()
            );
            assert!(env::var_os("REQUIRE_RELEASES").is_none(), "{why}");
            skipped(&why);
            return None;
        }
        Some(binary)
    };
    FOUND.get_or_init(find).as_deref()
}

/// Set for a test that runs in namespaces of its own.
pub const INSIDE: &str = "CHATROOM_TEST_INSIDE";

/// Runs the test called `name` again, in the namespaces of `unshare FLAGS` after the script
/// `setup`, and there calls `test`. If `setup` and then `probe` don't work on this machine, says
/// so.
pub fn in_namespaces(name: &str, flags: &str, setup: &str, probe: &str, test: impl FnOnce()) {
    if env::var_os(INSIDE).is_some() {
        return test();
    }
    let unshare = |script: &str| {
        let mut command = Command::new("unshare");
        command.args([flags, "sh", "-ec", &format!("{setup}\n{script}")]);
        command
    };
    let allowed = match unshare(probe).output() {
        Ok(output) => output,
        Err(error) => return skipped(&format!("{name}: cannot run unshare: {error}")),
    };
    if !allowed.status.success() {
        return skipped(&format!("{name}: {}", text(&allowed.stderr)));
    }
    let mut again = unshare("exec \"$0\" \"$@\"");
    again.arg(env::current_exe().unwrap()).env(INSIDE, "1");
    let ran = again.args([name, "--exact", "--nocapture"]).output();
    let ran = ran.unwrap();
    eprintln!("{}", String::from_utf8_lossy(&ran.stderr));
    let said = String::from_utf8_lossy(&ran.stdout);
    assert!(ran.status.success() && said.contains("1 passed"), "{said}");
}

/// A server's process, killed on drop, and the address for its clients.
pub struct Server {
    process: Process,
    pub host: Ipv4Addr,
    pub port: u16,
}

/// Returns the arguments that run server `id` of `n` on the usual ports.
pub fn serve(host: Ipv4Addr, id: usize, n: usize, options: &str) -> String {
    format!("serve {id} {n} {} --host {host} {options}", master_port(id))
}

impl Server {
    pub fn new(host: Ipv4Addr, id: usize, n: usize, options: &str) -> Self {
        let command = chatroom(&serve(host, id, n, options));
        Self::spawn(command, host, master_port(id))
    }

    pub fn spawn(mut command: Command, host: Ipv4Addr, port: u16) -> Self {
        let process = Process::start(&mut command).unwrap();
        Self {
            process,
            host,
            port,
        }
    }

    /// Starts a server, and collects its log.
    pub fn logged(mut command: Command, host: Ipv4Addr, port: u16) -> (Self, Lines) {
        command.stderr(Stdio::piped());
        let mut server = Self::spawn(command, host, port);
        let log = Lines::new(server.stderr.take().unwrap());
        (server, log)
    }

    /// Connects to one of its ports as soon as that is open.
    pub fn connect(&self, port: u16) -> TcpStream {
        connect((self.host, port), TIMEOUT).unwrap()
    }

    pub fn master(&self) -> Master {
        Master::connect((self.host, self.port), TIMEOUT)
    }

    /// Waits until the server has exited, and returns its exit status.
    pub fn status(&mut self) -> Option<i32> {
        self.wait_within(TIMEOUT).expect("it ends").code()
    }

    /// Sends the server a signal, waits until it has exited, and returns its exit status.
    pub fn end(&mut self, signal: Signal) -> Option<i32> {
        self.signal(signal);
        self.status()
    }

    /// Reads its standard error, which must be a pipe, to the end.
    pub fn errors(&mut self) -> String {
        io::read_to_string(self.stderr.take().unwrap()).unwrap()
    }
}

impl Deref for Server {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for Server {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}

/// The servers of a grid on one address, by their ids, and a folder for them.
pub struct Group {
    pub host: Ipv4Addr,
    options: Vec<String>,
    servers: Vec<Option<Server>>,
    pub folder: Folder,
}

impl Group {
    /// Starts `n` servers. In their options, `{host}`, `{folder}` and `{id}` are replaced.
    pub fn new(n: usize, options: &str) -> Self {
        Self::each(vec![options.to_owned(); n])
    }

    /// Starts a server for each of `options`.
    pub fn each(options: impl IntoIterator<Item = String>) -> Self {
        let options: Vec<_> = options.into_iter().collect();
        let mut group = Self {
            host: host(),
            servers: options.iter().map(|_| None).collect(),
            options,
            folder: folder(),
        };
        (0..group.servers.len()).for_each(|id| group.start(id));
        group
    }

    pub fn options(&self, id: usize) -> String {
        let options = self.options[id].replace("{id}", &id.to_string());
        let options = options.replace("{host}", &self.host.to_string());
        options.replace("{folder}", self.folder.to_str().unwrap())
    }

    pub fn start(&mut self, id: usize) {
        let server = Server::new(self.host, id, self.servers.len(), &self.options(id));
        self.servers[id] = Some(server);
    }

    /// Kills a server as `kill -9` does.
    pub fn kill(&mut self, id: usize) {
        self.servers[id] = None;
    }

    /// Returns the folder of a server with `--state {folder}`.
    pub fn state(&self, id: usize) -> PathBuf {
        let all = files(&self.folder.join(self.host.to_string()));
        let is_own = |path: &PathBuf| path.to_string_lossy().ends_with(&format!("-{id}"));
        all.into_iter().find(is_own).expect("its files")
    }

    /// Returns the address for the clients of a server.
    pub fn address(&self, id: usize) -> String {
        format!("{}:{}", self.host, master_port(id))
    }

    /// Sends a line on a new connection, and returns the reply.
    #[track_caller]
    pub fn ask(&self, id: usize, line: &str) -> String {
        self[id].master().ask(line)
    }

    /// Repeats `line` until the reply is `wanted`.
    #[track_caller]
    pub fn wait_for(&self, id: usize, line: &str, wanted: &str) {
        self[id].master().wait_for(line, wanted);
    }

    /// Waits until each server that runs reports exactly those as alive.
    pub fn wait_connected(&self) {
        let running = (0..self.servers.len()).filter(|&id| self.servers[id].is_some());
        for id in running.clone() {
            let mut master = self[id].master();
            wait_for(|| master.alive(), |up| running.clone().eq(up.clone()));
        }
    }
}

impl Index<usize> for Group {
    type Output = Server;

    fn index(&self, id: usize) -> &Server {
        self.servers[id].as_ref().expect("it runs")
    }
}

impl IndexMut<usize> for Group {
    fn index_mut(&mut self, id: usize) -> &mut Server {
        self.servers[id].as_mut().expect("it runs")
    }
}

/// Returns the text of a grid's file with one server on each host, all with the same ports.
pub fn on(hosts: &[Ipv4Addr]) -> String {
    let servers = hosts.iter().enumerate().map(|(id, host)| {
        format!("[[server]]\nid = {id}\nlisten = \"{host}:3000\"\nmasters = \"{host}:10000\"\n")
    });
    "name = \"test\"\n".to_owned() + &servers.collect::<String>()
}

/// A grid's file in a folder of its own. It is displayed as its path.
pub struct GridFile(Folder);

impl GridFile {
    pub fn new(text: &str) -> Self {
        let file = Self(folder());
        file.write(text);
        file
    }

    /// Adds certificates, made by `chatroom cert`, for each server in `text`.
    pub fn with_tls(text: &str) -> Self {
        let file = Self(folder());
        let at = file.0.display();
        file.cert("ca test");
        let mut text = format!("tls-ca = \"{at}/test-ca.pem\"\n{text}");
        for id in 0..text.matches("[[server]]").count() {
            file.cert(&format!("node test {id}"));
            let line = format!("id = {id}\n");
            let own = format!("{at}/test-node-{id}");
            let keys = format!("{line}tls-cert = \"{own}.pem\"\ntls-key = \"{own}.key\"\n");
            text = text.replace(&line, &keys);
        }
        file.write(&text);
        file
    }

    pub fn folder(&self) -> &Path {
        &self.0
    }

    /// Returns the path of a file beside it.
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    pub fn read(&self) -> String {
        fs::read_to_string(self.to_string()).unwrap()
    }

    pub fn write(&self, text: &str) {
        fs::write(self.to_string(), text).unwrap();
    }

    /// Runs `chatroom cert` in its folder.
    pub fn cert(&self, arguments: &str) {
        let made = run(&format!("cert {arguments} --dir {}", self.0.display()));
        assert!(made.status.success(), "{}", text(&made.stderr));
    }

    /// Returns the arguments that run one of its servers.
    pub fn serve(&self, id: usize, options: &str) -> String {
        format!("serve --grid {self} --id {id} {options}")
    }

    /// Starts a server whose client port is 10000 on `host`.
    pub fn server(&self, host: Ipv4Addr, id: usize, options: &str) -> Server {
        Server::spawn(chatroom(&self.serve(id, options)), host, 10_000)
    }

    /// Starts a server whose client port is 10000 on `host`, and collects its log.
    pub fn logged(&self, host: Ipv4Addr, id: usize, options: &str) -> (Server, Lines) {
        Server::logged(chatroom(&self.serve(id, options)), host, 10_000)
    }
}

impl fmt::Display for GridFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path("grid.toml").display().fmt(f)
    }
}
