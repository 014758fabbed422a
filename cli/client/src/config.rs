//! Client configuration.

use crate::{Error, ErrorCode, Tls};
use std::time::{Duration, SystemTime};

/// The maximum timeout, so that computing a deadline can't overflow.
const MAX_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// A client's server addresses, timeout and TLS credentials.
#[derive(Clone, Debug)]
pub struct Config {
    pub(crate) servers: Vec<String>,
    pub(crate) timeout: Duration,
    pub(crate) follows_leader: bool,
    pub(crate) tls: Option<Tls>,
}

impl Config {
    /// Creates a configuration from the servers' client addresses, each as `HOST:PORT`, or as
    /// `PORT` on this machine. Servers are tried in this order, and host names are resolved for
    /// every connection.
    ///
    /// # Errors
    /// The list of servers is empty, or an address is malformed.
    pub fn new(servers: impl IntoIterator<Item: ToString>) -> Result<Self, Error> {
        let servers = servers
            .into_iter()
            .map(|server| address(server.to_string().trim()));
        let servers: Vec<_> = servers.collect::<Result<_, _>>()?;
        if servers.is_empty() {
            let message = "no servers: expected at least one address";
            return Err(Error::new(ErrorCode::Invalid, message));
        }
        Ok(Self {
            servers,
            timeout: Duration::from_secs(10),
            follows_leader: true,
            tls: None,
        })
    }

    /// Sets the timeout of each call, including all its retries: 10 s by default, a year at most.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout.min(MAX_TIMEOUT);
        self
    }

    /// Sets whether the client reconnects to the leader, which saves a round trip in each call. An
    /// entity client reconnects to the first configured server instead of the leader. The default
    /// is `true`. With `false`, the client stays with a server until that server fails.
    #[must_use]
    pub const fn follow_leader(mut self, follows: bool) -> Self {
        self.follows_leader = follows;
        self
    }

    /// Returns each server's address, along with a configuration that uses only that server.
    pub fn each_server(&self) -> impl Iterator<Item = (&str, Self)> {
        self.servers.iter().map(|server| {
            let mut alone = self.clone();
            alone.servers = vec![server.clone()];
            (server.as_str(), alone)
        })
    }

    /// Makes the client connect with TLS.
    #[must_use]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Returns when the client's certificate expires, if it has one.
    #[must_use]
    pub fn certificate_not_after(&self) -> Option<SystemTime> {
        self.tls.as_ref()?.credentials().not_after()
    }
}

fn address(text: &str) -> Result<String, Error> {
    let (host, port) = text.rsplit_once(':').unwrap_or(("127.0.0.1", text));
    let is_host = match host.strip_prefix('[') {
        Some(rest) => rest.ends_with(']'),
        None => !host.is_empty() && !host.contains([':', '/', ',', ' ']),
    };
    match port.parse::<u16>() {
        Ok(port @ 1..) if is_host => Ok(format!("{host}:{port}")),
        _ => Err(Error::new(
            ErrorCode::Invalid,
            format!("server {text:?}: expected HOST:PORT, or a port of this machine"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_checked_without_a_lookup() {
        let config = Config::new(["10000", " a.invalid:1", "[::1]:2"]).unwrap();
        let expected = ["127.0.0.1:10000", "a.invalid:1", "[::1]:2"];
        assert_eq!(config.servers, expected);
        for wrong in [
            "",
            "host",
            ":1",
            "a:0",
            "a:65536",
            "::1",
            "http://a:1",
            "a:1,b:2",
        ] {
            let error = Config::new([wrong]).unwrap_err();
            assert!(error.message.contains(&format!("{wrong:?}")), "{error}");
        }
        assert!(Config::new([""; 0]).is_err());
    }
}
