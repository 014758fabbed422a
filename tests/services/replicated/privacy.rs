//! Files with clients' data are for their owner alone, whatever the umask is.

use crate::server::{Server, Signal, files, folder, host, master_port, serve, wrapped};
use std::fs::{self, Permissions};
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Starts a server without a umask, and waits until it answers.
fn start(host: Ipv4Addr, options: &str) -> Server {
    let shell = ["sh", "-c", "umask 0; exec \"$@\"", "-"];
    let command = wrapped(&shell, &serve(host, 0, 1, options));
    let server = Server::spawn(command, host, master_port(0));
    server.master().ask("status");
    server
}

#[track_caller]
fn assert_mode(path: &Path, expected: &str) {
    let mode = path.metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(format!("{mode:o}"), expected, "{}", path.display());
}

#[test]
fn state_is_private_also_if_an_earlier_release_wrote_it() {
    for protocol in ["kv", "commit", "paxos", "chat --order total"] {
        let host = host();
        let state = folder();
        let options = format!("--protocol {protocol} --state {}", state.display());
        let run = || {
            let mut server = start(host, &options);
            assert_eq!(server.end(Signal::TERM), Some(0));
        };
        run();
        let own = files(&state.join(host.to_string())).remove(0);
        assert_mode(&own, "700");
        assert!(files(&own).len() > 2);
        for file in files(&own) {
            assert_mode(&file, "600");
            fs::set_permissions(file, Permissions::from_mode(0o664)).unwrap();
        }
        run();
        files(&own).iter().for_each(|file| assert_mode(file, "600"));
    }
}

#[test]
fn a_recording_is_private() {
    let folder = folder();
    let _server = start(host(), &format!("--record {}", folder.display()));
    assert_mode(&files(&folder)[0], "600");
}
