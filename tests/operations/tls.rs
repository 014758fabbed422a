//! A grid with TLS: who is admitted, who is refused, and certificates that change at run time.

use crate::server::{
    self, GridFile, RUNTIMES, SLOW_SUSPICION, Server, Signal, TIMEOUT, chatroom, connect, host,
    http, on, resident, run, run_with, text, wait_for, within,
};
use chatroom_tls::rustls::client::ResolvesClientCert;
use chatroom_tls::rustls::pki_types::ServerName;
use chatroom_tls::rustls::sign::CertifiedKey;
use chatroom_tls::rustls::{ClientConfig, ClientConnection, SignatureScheme, StreamOwned};
use chatroom_tls::{Credentials, Files};
use std::fs;
use std::io::{BufRead, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpStream};
use std::ops::Deref;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

const METRICS: u16 = 9100;

type Master = server::Master<StreamOwned<ClientConnection, TcpStream>>;

/// The certificates of one test, made by `chatroom cert`, and a grid of three that uses them.
struct SecuredGrid {
    file: GridFile,
    hosts: [Ipv4Addr; 3],
}

impl Deref for SecuredGrid {
    type Target = GridFile;

    fn deref(&self) -> &GridFile {
        &self.file
    }
}

impl SecuredGrid {
    fn new(runtime: &str) -> Self {
        let hosts = [host(), host(), host()];
        let file = GridFile::with_tls(&format!("runtime = \"{runtime}\"\n{}", on(&hosts)));
        let at = file.folder().display();
        // The server must refuse this certificate from the start.
        file.cert("client test admin");
        file.cert(&format!("revoke test {at}/test-client-admin.pem"));
        file.write(&format!("tls-crl = \"{at}/test-crl.pem\"\n{}", file.read()));
        file.cert("client test write");
        Self { file, hosts }
    }

    /// Returns the options of a client with this role.
    fn options(&self, role: &str) -> String {
        let at = self.folder().display();
        let own = format!("{at}/test-client-{role}");
        format!("--tls-cert {own}.pem --tls-key {own}.key --tls-ca {at}/test-ca.pem")
    }

    /// Creates a certificate with other names than `chatroom cert` writes, such as
    /// `DNS:a.example.org`, signed by the same authority. Its common name, which must not count, is
    /// that of server 1.
    fn cert_for(&self, file: &str, names: &str) {
        let config = format!(
            "[req]\ndistinguished_name = subject\nprompt = no\nx509_extensions = own\n\
             [subject]\nCN = node-1.example.org\n[own]\nsubjectAltName = {names}\n"
        );
        fs::write(self.path("openssl.cnf"), config).unwrap();
        let arguments = format!(
            "req -x509 -config openssl.cnf -CA test-ca.pem -CAkey test-ca.key -days 1 -nodes \
             -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -keyout {file}.key -out {file}.pem"
        );
        let made = Command::new("openssl")
            .args(arguments.split(' '))
            .current_dir(self.folder())
            .output()
            .expect("this test needs OpenSSL 3");
        assert!(made.status.success(), "{}", text(&made.stderr));
    }

    fn up(&self) -> [Server; 3] {
        let at = self.folder().display();
        [0, 1, 2].map(|id| {
            let host = self.hosts[id];
            let options = format!("--log info --metrics {host}:{METRICS} --record {at}/{id}.rec");
            self.server(host, id, &format!("{options} {SLOW_SUSPICION}"))
        })
    }

    fn credentials(&self, name: &str) -> Credentials {
        let files = Files {
            certificate: self.path(&format!("{name}.pem")),
            key: self.path(&format!("{name}.key")),
            roots: self.path("test-ca.pem"),
            revoked: None,
        };
        Credentials::read(&files).unwrap()
    }

    fn metrics(&self, id: usize) -> String {
        let request = "GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n";
        http(self.hosts[id], METRICS, request).unwrap()
    }

    /// Connects with the certificate `name`.
    fn connect(&self, name: &str, id: usize, port: u16) -> Master {
        self.connect_as(self.credentials(name).client(), id, port)
    }

    fn connect_as(&self, client: Arc<ClientConfig>, id: usize, port: u16) -> Master {
        let socket = connect((self.hosts[id], port), TIMEOUT).unwrap();
        let server = ServerName::try_from("node").unwrap();
        let tls = ClientConnection::new(client, server).unwrap();
        Master::over(StreamOwned::new(tls, socket))
    }
}

/// Whether the server closes the connection after `line` without answering it.
fn refuses(mut master: Master, line: &str) -> bool {
    let _ = master.write(format!("{line}\n").as_bytes());
    let mut reply = Vec::new();
    match master.reader.read_to_end(&mut reply) {
        // A server greets the node that it takes the other side for.
        Ok(_) => reply.is_empty() || reply.starts_with(b"ping "),
        Err(error) => error.kind() != ErrorKind::WouldBlock,
    }
}

#[test]
fn a_certificate_may_spell_the_role_write_as_speak() {
    let grid = SecuredGrid::new("std");
    let certificate = Command::new("openssl")
        .args(["x509", "-noout", "-text", "-in"])
        .arg(grid.path("test-client-write.pem"))
        .output()
        .expect("this test needs OpenSSL 3");
    let uri = "URI:spiffe://chatroom/grid/test/client/write";
    assert!(text(&certificate.stdout).contains(uri), "{certificate:?}");
    // Certificates that are still in use have the role's older name.
    grid.cert_for("external", "URI:spiffe://x/grid/test/client/speak");
    let _servers = grid.up();
    for name in ["test-client-write", "external"] {
        let mut client = grid.connect(name, 0, 10_000);
        let denied = client.ask("broadcast yes\ncrash");
        assert!(denied.ends_with("expected admin"), "{denied}");
    }
}

#[test]
fn the_certificate_determines_the_role_of_a_client() {
    for runtime in RUNTIMES {
        let grid = SecuredGrid::new(runtime);
        grid.cert("client test read");
        grid.cert("client test admin --renew");
        let mut servers = grid.up();
        let mut reader = grid.connect("test-client-read", 0, 10_000);
        reader.wait_for("alive", "alive 0,1,2");
        let denied = reader.ask("broadcast no");
        assert!(
            denied.ends_with("is not allowed for the role read: expected write"),
            "{denied}"
        );
        let mut speaker = grid.connect("test-client-write", 1, 10_000);
        let denied = speaker.ask("broadcast yes\n  crash");
        assert!(
            denied.ends_with("is not allowed for the role write: expected admin"),
            "{denied}"
        );
        reader.wait_for("get", "messages yes");
        let coded = reader.ask("codes\ncrash\n");
        assert_eq!(coded, "codes");
        let denied = reader.ask("");
        assert!(
            denied.starts_with("error forbidden \"crash\" is not"),
            "{denied}"
        );
        let _ = refuses(grid.connect("test-client-admin", 2, 10_000), "crash");
        assert_eq!(servers[2].status(), Some(3));
        reader.wait_for("alive", "alive 0,1");
        drop(servers);
        // What was refused is refused again.
        for id in 0..3 {
            let recording = grid.path(&format!("{id}.rec"));
            let replayed = run(&format!("replay {}", recording.display()));
            assert!(replayed.status.success(), "{}", text(&replayed.stderr));
        }
    }
}

/// Everything that people use: the shell commands, the chat, and IRC clients behind a gateway.
#[test]
fn client_commands_work_with_certificates() {
    let grid = SecuredGrid::new("smol");
    grid.cert("client test read");
    let _servers = grid.up();
    let [at, other, _] = grid.hosts.map(|host| format!("{host}:10000"));
    let reader = grid.options("read");
    let speaker = grid.options("write");
    let until = |arguments: &str, wanted: &str| {
        wait_for(
            || run(arguments),
            |output| text(&output.stdout).contains(wanted),
        );
    };
    until(&format!("status {at} --json {reader}"), "\"up\":[0,1,2]");
    // The certificate is the client's, or the one in the grid's file.
    for arguments in [
        format!("status {at} {reader}"),
        format!("status --grid {}", grid.file),
        format!("top --grid {}", grid.file),
    ] {
        let status = run(&arguments);
        let lines: Vec<_> = text(&status.stdout).lines().collect();
        assert_eq!(lines.len(), 4, "{status:?}");
        assert!(lines[0].ends_with("  certificate until"), "{lines:?}");
        for line in &lines[1..] {
            let day = line.rsplit("  ").next().unwrap();
            assert!(day.starts_with("20") && day.len() == 10, "{line}");
        }
    }
    assert!(
        run(&format!("say --server {at} {speaker} hello"))
            .status
            .success()
    );
    until(&format!("get {other} {reader}"), "hello");
    assert_eq!(
        run(&format!("say --server {at} {reader} no")).status.code(),
        Some(1)
    );
    let plain = run(&format!("status {at}"));
    assert!(text(&plain.stderr).contains("--tls-cert"));

    let mut chat = chatroom(&format!("chat --as ann {at} {speaker}"));
    assert!(
        run_with(&mut chat, b"from a terminal\n")
            .unwrap()
            .status
            .success()
    );
    until(&format!("get {other} {reader}"), "from a terminal");

    let gateway_host = grid.hosts[2];
    let gateway = chatroom(&format!(
        "irc --listen {gateway_host}:6667 {other} {speaker}"
    ));
    let _gateway = Server::spawn(gateway, gateway_host, 6667);
    for (role, takes) in [("read", false), ("write", true)] {
        let mut irc = grid.connect(&format!("test-client-{role}"), 2, 6667);
        let said = format!("from IRC with {role}");
        let lines = format!(
            "NICK {role}er\r\nUSER x 0 * :x\r\nJOIN #lobby\r\n:x PRIVMSG #lobby :{said}\r\nPING end\r"
        );
        // A client whose certificate may only read cannot sign in.
        let first = irc.ask(&lines);
        let others = irc.reader.by_ref().lines().map_while(Result::ok);
        let mut replies = std::iter::once(first).chain(others);
        let last = replies.find(|reply| reply.contains("PONG") || reply.contains("not allowed"));
        let last = last.expect("it answers");
        assert_eq!(last.contains("PONG"), takes, "{last}");
        if takes {
            until(&format!("get {at} {reader}"), &said);
        }
    }
    assert!(!text(&run(&format!("get {at} {reader}")).stdout).contains("with read"));
}

#[test]
fn connections_without_a_valid_certificate_are_refused() {
    for runtime in RUNTIMES {
        let grid = SecuredGrid::new(runtime);
        let _servers = grid.up();
        let mut master = grid.connect("test-client-write", 0, 10_000);
        master.wait_for("alive", "alive 0,1,2");

        // An authority of the same name, one of another name, and an expired certificate.
        let other = SecuredGrid::new(runtime);
        grid.cert("ca elsewhere");
        grid.cert("node elsewhere 2");
        grid.cert("client test read --days 0");
        for name in ["node-2", "client-write"] {
            for end in ["pem", "key"] {
                let from = format!("test-{name}.{end}");
                let to = format!("other-{name}.{end}");
                fs::copy(other.path(&from), grid.path(&to)).unwrap();
            }
        }
        sleep(Duration::from_millis(1100));
        for (name, port, line) in [
            ("other-node-2", 3000, "ping 2"),
            ("elsewhere-node-2", 3000, "ping 2"),
            ("test-node-2", 3000, "ping 1"),
            ("test-node-2", 3000, "pong 2\nping 1"),
            ("test-client-write", 3000, "ping 2"),
            ("other-client-write", 10_000, "get"),
            ("test-client-read", 10_000, "get"),
            ("test-client-admin", 10_000, "get"),
        ] {
            let stranger = grid.connect(name, 0, port);
            assert!(refuses(stranger, line), "{name} at {port} with {line:?}");
        }
        for port in [3000, 10_000] {
            let mut plain = TcpStream::connect((grid.hosts[0], port)).unwrap();
            plain.set_read_timeout(Some(TIMEOUT)).unwrap();
            plain.write_all(b"ping 2\nget\n").unwrap();
            let mut reply = Vec::new();
            let _ = plain.read_to_end(&mut reply);
            assert!(!text(&reply.escape_ascii().collect::<Vec<_>>()).contains("messages"));
        }
        // Handshakes that never finish.
        let slow: Vec<_> = (0..50)
            .map(|_| {
                let mut slow = TcpStream::connect((grid.hosts[0], 10_000)).unwrap();
                slow.write_all(&[22, 3, 1]).unwrap();
                slow
            })
            .collect();
        let begin = Instant::now();
        for mut slow in slow {
            slow.set_read_timeout(Some(TIMEOUT)).unwrap();
            let _ = slow.read_to_end(&mut Vec::new());
        }
        assert!(begin.elapsed() < TIMEOUT);
        assert_eq!(master.ask("alive"), "alive 0,1,2");
        master.wait_for("broadcast on\nget", "messages on");
        let metrics = grid.metrics(0);
        for line in [
            "chatroom_certificate_not_after_seconds ",
            "chatroom_refused_tls_connections_total{why=\"too_slow\"} 50\n",
            "chatroom_refused_tls_connections_total{why=\"impostor\"} 2\n",
        ] {
            assert!(metrics.contains(line), "no {line:?} in {metrics}");
        }
    }
}

#[test]
fn dns_names_identify_servers() {
    let grid = SecuredGrid::new("std");
    // Server 2 has a SPIFFE id.
    for id in [0, 1] {
        grid.cert_for(
            &format!("test-node-{id}"),
            &format!("DNS:node-{id}.example.org"),
        );
    }
    let mut toml = grid.read();
    for id in [0, 1, 2] {
        let named = format!("id = {id}\ntls-name = \"Node-{id}.example.org\"\n");
        toml = toml.replace(&format!("id = {id}\n"), &named);
    }
    grid.write(&toml);
    let servers = grid.up();
    let mut master = grid.connect("test-client-write", 0, 10_000);
    master.wait_for("alive", "alive 0,1,2");

    grid.cert_for("two", "DNS:node-1.example.org, DNS:node-2.example.org");
    grid.cert_for("unknown", "DNS:www.example.org");
    grid.cert_for("wildcard", "DNS:*.example.org");
    let elsewhere = "URI:spiffe://x/grid/elsewhere/node/1, DNS:node-1.example.org";
    grid.cert_for("elsewhere", elsewhere);
    for (name, port, line) in [
        ("test-node-1", 3000, "ping 2"),
        ("two", 3000, "ping 1"),
        ("unknown", 3000, "ping 1"),
        ("unknown", 10_000, "get"),
        ("wildcard", 3000, "ping 1"),
        ("elsewhere", 3000, "ping 1"),
        ("elsewhere", 10_000, "get"),
    ] {
        let stranger = grid.connect(name, 0, port);
        assert!(refuses(stranger, line), "{name} at {port} with {line:?}");
    }
    let metrics = grid.metrics(0);
    for (why, count) in [("impostor", 1), ("no_identity", 4), ("not_expected", 2)] {
        let line = format!("chatroom_refused_tls_connections_total{{why=\"{why}\"}} {count}\n");
        assert!(metrics.contains(&line), "no {line:?} in {metrics}");
    }
    assert_eq!(master.ask("alive"), "alive 0,1,2");

    // Our clients know the names only from the grid's file.
    let status = format!("status {}:10000 {}", grid.hosts[0], grid.options("write"));
    let refused = run(&status);
    let said = text(&refused.stderr);
    assert!(
        said.contains("no node has the DNS name node-0.example.org"),
        "{said}"
    );
    assert!(
        run(&format!("{status} --tls-grid {}", grid.file))
            .status
            .success()
    );
    let swapped = grid.path("swapped.toml");
    let exchanged = toml.replace("Node-0", "old").replace("Node-1", "Node-0");
    fs::write(&swapped, exchanged.replace("old", "Node-1")).unwrap();
    let refused = run(&format!("{status} --tls-grid {}", swapped.display()));
    let said = text(&refused.stderr);
    assert!(
        said.contains("it has the certificate of server 1"),
        "{said}"
    );

    // Server 1 gets another name, and only then a certificate with it.
    grid.write(&toml.replace("Node-1", "new"));
    for server in &servers {
        server.signal(Signal::HUP);
    }
    master.wait_for("alive", "alive 0,2");
    assert!(refuses(grid.connect("test-node-1", 0, 10_000), "get"));
    grid.cert_for("test-node-1", "DNS:new.example.org");
    master.wait_for("alive", "alive 0,1,2");
}

/// The first message of a client that supports at most TLS 1.2 (RFC 5246, section 7.4.1.2), with a
/// cipher suite, a curve and a signature algorithm that fit a server's certificate.
const TLS_1_2: &str = "1603010049 01000045 0303 \
    000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f 00 0002c02b 0100 \
    001a 000a000400020017 000d000400020403 000b00020100 00170000";
/// The alert for an unsupported version (RFC 8446, section 6).
const PROTOCOL_VERSION: [u8; 2] = [2, 70];

/// A client without a certificate.
#[derive(Debug)]
struct Nobody;

impl ResolvesClientCert for Nobody {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

#[test]
fn incomplete_or_outdated_handshakes_are_refused() {
    for runtime in RUNTIMES {
        let grid = SecuredGrid::new(runtime);
        let _servers = grid.up();
        let mut master = grid.connect("test-client-write", 0, 10_000);
        master.wait_for("alive", "alive 0,1,2");

        let digits: Vec<u8> = TLS_1_2.bytes().filter(|byte| *byte != b' ').collect();
        let hello = digits
            .chunks(2)
            .map(|two| u8::from_str_radix(text(two), 16).unwrap());
        let hello: Vec<u8> = hello.collect();
        for port in [3000, 10_000] {
            let mut old = TcpStream::connect((grid.hosts[0], port)).unwrap();
            old.write_all(&hello).unwrap();
            let mut reply = Vec::new();
            let _ = old.read_to_end(&mut reply);
            assert!(reply.ends_with(&PROTOCOL_VERSION), "{reply:x?}");

            let mut config = (*grid.credentials("test-client-write").client()).clone();
            config.client_auth_cert_resolver = Arc::new(Nobody);
            let stranger = grid.connect_as(config.into(), 0, port);
            assert!(refuses(stranger, "get"));
        }

        // A command whose record is cut at every byte, and sent whole in the end.
        let mut cut = 0;
        loop {
            let session = grid.connect("test-client-write", 0, 10_000);
            let StreamOwned { mut conn, mut sock } = session.reader.into_inner();
            conn.complete_io(&mut sock).unwrap();
            conn.writer().write_all(b"broadcast cut\n").unwrap();
            let mut record = Vec::new();
            conn.write_tls(&mut record).unwrap();
            sock.write_all(&record[..cut.min(record.len())]).unwrap();
            sock.shutdown(Shutdown::Write).unwrap();
            // The server closes once it has read everything.
            let _ = sock.read_to_end(&mut Vec::new());
            if cut == record.len() {
                break;
            }
            assert_eq!(master.ask("get"), "messages ", "cut at {cut}");
            cut += 1;
        }
        assert!(cut > "broadcast cut\n".len());
        master.wait_for("get", "messages cut");
        assert_eq!(master.ask("alive"), "alive 0,1,2");
    }
}

#[test]
fn a_thousand_slow_handshakes_block_nobody() {
    let grid = SecuredGrid::new("std");
    let servers = grid.up();
    let mut master = grid.connect("test-client-write", 0, 10_000);
    master.wait_for("alive", "alive 0,1,2");
    let resident = || resident(servers[0].id()).unwrap();
    let before = resident();
    let slow = || TcpStream::connect((grid.hosts[0], 10_000)).unwrap();
    // The other tests of this process need descriptors too.
    chatroom_kit::raise_descriptor_limit();
    let mut slow: Vec<_> = (0..1000).map(|_| slow()).collect();
    // The beginning of a handshake record of 512 bytes.
    for byte in [22, 3, 1, 2, 0, 1] {
        for socket in &mut slow {
            let _ = socket.write_all(&[byte]);
        }
        let begin = Instant::now();
        let mut newcomer = grid.connect("test-client-write", 0, 10_000);
        newcomer.wait_for("alive", "alive 0,1,2");
        assert_eq!(master.ask("alive"), "alive 0,1,2");
        sleep(Duration::from_secs(1).saturating_sub(begin.elapsed()));
    }
    let more = resident().saturating_sub(before);
    assert!(more < 24 << 20, "{more} bytes more");
}

#[test]
fn certificates_can_be_renewed_and_revoked_at_run_time() {
    let grid = SecuredGrid::new("std");
    let _servers = grid.up();
    let mut masters = [0, 1, 2].map(|id| grid.connect("test-client-write", id, 10_000));
    for master in &mut masters {
        master.wait_for("alive", "alive 0,1,2");
    }
    // A new authority, trusted beside the old one until it has issued every certificate.
    let old = fs::read_to_string(grid.path("test-ca.pem")).unwrap();
    let next = SecuredGrid::new("std");
    let new = fs::read_to_string(next.path("test-ca.pem")).unwrap();
    fs::write(grid.path("test-ca.pem"), format!("{old}{new}")).unwrap();
    fs::copy(next.path("test-ca.key"), grid.path("test-ca.key")).unwrap();
    sleep(Duration::from_millis(600));
    for (id, master) in masters.iter_mut().enumerate() {
        grid.cert(&format!("node test {id} --renew"));
        master.ask(&format!("broadcast {id}\nalive"));
    }
    // Once all certificates are new, the old authority is removed, which closes every connection
    // that relies on it.
    grid.cert("client test write --renew");
    fs::write(grid.path("test-ca.pem"), new).unwrap();
    let mut masters = [0, 1, 2].map(|id| {
        // This connection still uses the old certificate.
        let mut closed = String::new();
        let _ = masters[id].reader.read_to_string(&mut closed);
        grid.connect("test-client-write", id, 10_000)
    });
    for master in &mut masters {
        master.wait_for("alive", "alive 0,1,2");
        wait_for(|| master.get(), |log| log.len() >= 3);
    }
    let certificate = grid.path("test-node-2.pem");
    grid.cert(&format!("revoke test {}", certificate.display()));
    for master in &mut masters[..2] {
        let begin = Instant::now();
        master.wait_for("alive", "alive 0,1");
        within(
            "a revoked server is dropped",
            begin.elapsed(),
            Duration::from_secs(5),
        );
    }
}

#[test]
fn keys_are_private_and_nothing_is_overwritten() {
    let grid = SecuredGrid::new("std");
    for key in ["test-ca.key", "test-node-0.key"] {
        let mode = fs::metadata(grid.path(key)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
    let before = fs::read(grid.path("test-node-0.key")).unwrap();
    for what in ["ca test", "node test 0"] {
        let again = run(&format!("cert {what} --dir {}", grid.folder().display()));
        assert_eq!(again.status.code(), Some(1));
        assert!(text(&again.stderr).contains("cannot write"));
    }
    assert_eq!(fs::read(grid.path("test-node-0.key")).unwrap(), before);
}

/// A key whose line breaks were lost, as by `echo $KEY >FILE`, or that was given instead of its
/// name.
#[test]
fn no_error_contains_a_private_key() {
    let grid = SecuredGrid::new("std");
    let is_leaked = |said: &str| {
        ["ca", "node-0", "client-write"].iter().any(|name| {
            let key = fs::read_to_string(grid.path(&format!("{name}.good"))).unwrap();
            let secret = &key.lines().nth(1).unwrap()[..12];
            let listed = format!("{:?}", secret.as_bytes());
            said.contains(secret) || said.contains(listed.trim_matches(['[', ']']))
        })
    };
    let break_key = |name: &str| {
        let path = grid.path(&format!("test-{name}.key"));
        let key = fs::read_to_string(&path).unwrap();
        fs::write(grid.path(&format!("{name}.good")), &key).unwrap();
        fs::write(path, key.replace('\n', " ")).unwrap();
        key
    };

    // While it runs.
    let host = grid.hosts[0];
    let serve = grid.serve(0, "");
    let (server, log) = grid.logged(host, 0, "");
    drop(server.master());
    for name in ["client-write", "ca"] {
        break_key(name);
    }
    let key = break_key("node-0");
    log.wait_for(&["cannot reload the certificates"]);
    let said = log.all().join("\n");
    assert!(
        said.contains("test-node-0.key: has lost line breaks"),
        "{said}"
    );
    assert!(!is_leaked(&said), "{said}");
    drop(server);

    let client = grid.options("write");
    let file = &grid.file;
    let folder = grid.folder().display();
    for arguments in [
        serve.clone(),
        format!("status --grid {file}"),
        format!("top --grid {file}"),
        format!("up --grid {file}"),
        format!("status {host}:10000 {client}"),
        format!("get {host}:10000 {client}"),
        format!("watch {host}:10000 {client}"),
        format!("say --server {host}:10000 {client} hello"),
        format!("chat --as ann {host}:10000 {client}"),
        format!("irc --listen {host}:6667 {host}:10000 {client}"),
        format!("cert node test 0 --renew --dir {folder}"),
        format!("cert revoke test --dir {folder}"),
    ] {
        let output = run(&arguments);
        let said = text(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{arguments}: {said}");
        assert!(
            said.contains(".key: has lost line breaks"),
            "{arguments}: {said}"
        );
        assert!(!is_leaked(said), "{arguments}: {said}");
    }
    for options in [
        "status --tls-key",
        "get --tls-cert",
        "serve --grid",
        "grid check",
    ] {
        let output = chatroom(options).arg(&key).output().unwrap();
        let said = text(&output.stderr);
        assert!(!output.status.success() && !is_leaked(said), "{said}");
    }
    for given in [key.clone(), key.replace('\n', " ")] {
        let output = chatroom(&serve)
            .env("CHATROOM_TLS_KEY", given)
            .output()
            .unwrap();
        let said = text(&output.stderr);
        assert!(said.contains("give the name of the file"), "{said}");
        assert!(!is_leaked(said), "{said}");
    }
    for help in ["serve --help", "status --help"] {
        let output = chatroom(help)
            .env("CHATROOM_TLS_KEY", &key)
            .output()
            .unwrap();
        let said = text(&output.stdout);
        assert!(
            said.contains("CHATROOM_TLS_KEY") && !is_leaked(said),
            "{said}"
        );
    }
}

#[test]
fn an_overdue_revocation_list_is_used_with_a_warning() {
    let grid = SecuredGrid::new("std");
    grid.cert("revoke test --days 0");
    let host = grid.hosts[0];
    let (_server, log) = grid.logged(host, 0, "");
    let refused = refuses(grid.connect("test-client-admin", 0, 10_000), "get");
    assert!(refused, "it was revoked");
    let client = grid.options("write");
    let list = grid.path("test-crl.pem");
    let status = run(&format!(
        "status {host}:10000 {client} --tls-crl {}",
        list.display()
    ));
    let warning = "test-crl.pem: a new revocation list was due on 20";
    log.wait_for(&[warning]);
    assert!(text(&status.stderr).contains(warning), "{status:?}");
}
