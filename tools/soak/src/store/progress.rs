//! Checks that every server serves again soon after its faults have ended.

use super::client::ask_once;
use std::net::SocketAddr;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

/// A request that succeeds only if the server can reach consensus.
#[derive(Clone, Copy, Debug)]
pub(super) struct Probe {
    pub(super) request: &'static str,
    pub(super) is_success: fn(&str) -> bool,
}

impl Probe {
    /// Repeats the request until it succeeds. Fails with the outcome of the first attempt that ends
    /// after `deadline`, even a successful one.
    fn repeat(self, address: SocketAddr, deadline: Instant) -> Result<(), String> {
        loop {
            let reply = ask_once(address, self.request);
            if Instant::now() > deadline {
                return Err(reply.map_or("no reply".into(), |reply| format!("then {reply:?}")));
            }
            if reply.is_some_and(|reply| (self.is_success)(&reply)) {
                return Ok(());
            }
            sleep(super::TICK);
        }
    }
}

/// Waits until each probe has succeeded at each server, and returns how long that took. The error
/// names those that took longer than `limit`.
///
/// All probes run concurrently. If they ran sequentially, the last server would be blamed for the
/// time that the others took.
pub(super) fn wait(
    addresses: &[SocketAddr],
    probes: &[Probe],
    limit: Duration,
) -> Result<Duration, String> {
    let began = Instant::now();
    let failures: Vec<_> = thread::scope(|scope| {
        let mut threads = Vec::new();
        for (id, address) in addresses.iter().enumerate() {
            for probe in probes {
                threads.push(scope.spawn(move || {
                    let outcome = probe.repeat(*address, began + limit).err()?;
                    let request = probe.request;
                    Some(format!(
                        "server {id} did not serve {request:?} within {limit:?} ({outcome})"
                    ))
                }));
            }
        }
        threads
            .into_iter()
            .filter_map(|thread| thread.join().expect("a probe does not panic"))
            .collect()
    });
    if failures.is_empty() {
        Ok(began.elapsed())
    } else {
        Err(failures.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chatroom_kit::TIMEOUT;
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;
    use std::sync::Barrier;

    const PUT: Probe = Probe {
        request: "put",
        is_success: |reply| reply == "ok",
    };

    fn server(reply: fn() -> &'static str) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        thread::spawn(move || {
            for mut socket in listener.incoming().flatten() {
                BufReader::new(&socket).lines().next();
                let _ = writeln!(socket, "{}", reply());
            }
        });
        address
    }

    #[test]
    fn no_server_waits_for_the_probes_of_another() {
        static ALL_ASKED: Barrier = Barrier::new(2);
        let reply = || {
            ALL_ASKED.wait();
            "ok"
        };
        wait(&[server(reply), server(reply)], &[PUT], TIMEOUT).unwrap();
    }

    #[test]
    fn a_server_that_keeps_refusing_is_named_with_its_reply() {
        let addresses = [server(|| "ok"), server(|| "error no leader")];
        let failure = wait(&addresses, &[PUT], Duration::from_millis(100)).unwrap_err();
        let expected = r#"server 1 did not serve "put" within 100ms (then "error no leader")"#;
        assert!(failure.ends_with(expected), "{failure}");
    }
}
