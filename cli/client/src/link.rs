//! Server selection, failover and retries.

use crate::connection::{Connection, Service, accept};
use crate::{Config, Error, ErrorCode};
use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The timeout of a call's first attempt, capped at a quarter of the call's timeout. By then the
/// other servers suspect a silent server too. The timeout doubles each time it expires.
const FIRST_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// The initial and the maximum backoff after a round in which all servers failed. It doubles each
/// round.
const BACKOFF: [Duration; 2] = [Duration::from_millis(10), Duration::from_millis(160)];
/// How long the client trusts that its server is the leader. The next call after that checks again.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// While the client looks for the leader, each server's handshake may take four times as long as
/// the current server's did, plus this slack.
const LEADER_PROBE_SLACK: Duration = Duration::from_millis(50);
/// A call gives up this long before its timeout, because waking the thread takes time. The margin
/// is capped at a twentieth of the timeout.
const MARGIN: Duration = Duration::from_millis(100);

/// The retry policy for a request that got no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    /// Retry, because executing the request twice is harmless, or a session deduplicates it.
    Freely,
    /// Do not retry.
    Never,
}

/// A call in progress, which may consist of several requests.
pub(crate) struct Call {
    limit: Duration,
    pub(crate) deadline: Instant,
    /// How long an attempt may take, and when the current one ends.
    attempt_timeout: Duration,
    attempt_ends: Instant,
    /// Whether a request may have taken effect without an answer.
    is_in_doubt: bool,
}

impl Call {
    /// Starts a call. The server may delay its reply by `held`, which is added to the timeouts.
    pub(crate) fn new(limit: Duration, held: Duration) -> Self {
        let now = Instant::now();
        Self {
            limit: limit + held,
            deadline: now + held + (limit - MARGIN.min(limit / 20)),
            attempt_timeout: held + FIRST_ATTEMPT_TIMEOUT.min(limit / 4),
            attempt_ends: now,
            is_in_doubt: false,
        }
    }

    /// Starts an attempt on one server, and returns the attempt's deadline.
    pub(crate) fn attempt(&mut self) -> Instant {
        self.attempt_ends = self.deadline.min(Instant::now() + self.attempt_timeout);
        self.attempt_ends
    }

    pub(crate) fn left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}

#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) config: Config,
    pub(crate) service: Service,
    /// The index of the server that is in use, or is tried next.
    server: usize,
    pub(crate) connection: Option<Connection>,
    /// When the leader was last looked for.
    checked: Instant,
}

impl Link {
    pub(crate) fn new(config: Config, service: Service) -> Self {
        Self {
            config,
            service,
            server: 0,
            connection: None,
            checked: Instant::now(),
        }
    }

    /// Returns a new link for a watch. Any server can serve a watch, so it does not follow the
    /// leader.
    pub(crate) fn for_watcher(&self) -> Self {
        let config = self.config.clone().follow_leader(false);
        Self::new(config, self.service.clone())
    }

    pub(crate) fn set_timeout(&mut self, timeout: Duration) {
        self.config = self.config.clone().timeout(timeout);
    }

    pub(crate) fn call(&self) -> Call {
        Call::new(self.config.timeout, Duration::ZERO)
    }

    pub(crate) fn address(&self) -> &str {
        &self.config.servers[self.server]
    }

    /// Returns whether the next call on an idle connection first asks whether its server is the
    /// leader.
    pub(crate) fn is_check_due(&self) -> bool {
        self.checked.elapsed() >= LEADER_CHECK_INTERVAL
    }

    /// Connects if necessary, and returns the server's address.
    pub(crate) fn server(&mut self) -> Result<&str, Error> {
        self.retry(&mut self.call(), Retry::Freely, |_, _| Ok(()))?;
        Ok(self.address())
    }

    /// Sends a request, retries as `policy` and the call's deadline allow, and returns the reply.
    pub(crate) fn ask(
        &mut self,
        call: &mut Call,
        request: &[u8],
        policy: Retry,
    ) -> Result<Vec<u8>, Error> {
        self.retry(call, policy, |connection, call| {
            let deadline = match policy {
                Retry::Freely => call.attempt(),
                Retry::Never => call.deadline,
            };
            let sent = connection.send(request, deadline).map_err(Error::from);
            let received = sent.and_then(|()| connection.receive());
            let reply = accept(received.map_err(Error::in_doubt)?);
            reply.map_err(|error| {
                if error.is_transient() && policy == Retry::Never {
                    // `unavailable` may be the reply to the `alive` after a broadcast that was
                    // accepted.
                    error.in_doubt()
                } else {
                    error
                }
            })
        })
    }

    /// Runs `attempt` on each server in turn, until it succeeds, fails permanently or the call
    /// times out. A permanent error while connecting ends the call only once every server has
    /// failed permanently. With `Retry::Never`, also stops once an attempt may have taken effect.
    pub(crate) fn retry<T>(
        &mut self,
        call: &mut Call,
        policy: Retry,
        mut attempt: impl FnMut(&mut Connection, &mut Call) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let count = self.config.servers.len();
        let mut failures = BTreeMap::<usize, Error>::new();
        let mut failed = None;
        let mut pause = BACKOFF[0];
        let mut attempts = 0;
        // A request that is not repeated must not be lost on a connection that has already ended.
        self.connection
            .take_if(|connection| policy == Retry::Never && !connection.is_quiet());
        let code = loop {
            if call.left().is_zero() {
                break ErrorCode::Unavailable;
            }
            let failure = match self
                .connect(call, failed)
                .map(|connection| attempt(connection, call))
            {
                Ok(Ok(outcome)) => return Ok(outcome),
                Ok(Err(error)) if error.is_transient() => {
                    call.is_in_doubt |=
                        error.code == ErrorCode::Uncertain && policy != Retry::Freely;
                    error
                }
                Ok(Err(error)) => {
                    // A chat request has two lines, and the next call would get the second reply.
                    self.connection.take_if(|_| self.service == Service::Chat);
                    return Err(error);
                }
                Err(error) => error,
            };
            failed = Some(self.server);
            failures.insert(self.server, failure);
            self.fail_over();
            if policy == Retry::Never && call.is_in_doubt {
                break ErrorCode::Uncertain;
            }
            if failures.len() == count && !failures.values().any(Error::is_transient) {
                break failures[&0].code;
            }
            if Instant::now() >= call.attempt_ends {
                call.attempt_timeout = call.limit.min(2 * call.attempt_timeout);
            }
            attempts += 1;
            if attempts % count == 0 {
                sleep(pause.min(call.left()));
                pause = BACKOFF[1].min(2 * pause);
            }
        };
        Err(self.give_up(call, code, &failures))
    }

    fn give_up(&self, call: &Call, code: ErrorCode, failures: &BTreeMap<usize, Error>) -> Error {
        let late = call.left().is_zero();
        let late = late.then(|| format!("no answer within {:?}", call.limit));
        let failures = failures.iter();
        let failures =
            failures.map(|(at, error)| format!("{}: {}", self.config.servers[*at], error.message));
        let reasons: Vec<_> = late.into_iter().chain(failures).collect();
        let error = Error::new(code, reasons.join("; "));
        if call.is_in_doubt {
            error.in_doubt()
        } else {
            error
        }
    }

    /// Closes the connection, and selects the next server.
    pub(crate) fn fail_over(&mut self) {
        self.connection = None;
        self.server = (self.server + 1) % self.config.servers.len();
    }

    fn open(&self, server: usize, deadline: Instant) -> Result<Connection, Error> {
        let address = &self.config.servers[server];
        let tls = self.config.tls.as_ref();
        Connection::open(address, tls, &self.service, deadline)
    }

    /// Connects if necessary, and returns the connection to use. The search for the leader skips
    /// the server that has just `failed`.
    fn connect(
        &mut self,
        call: &mut Call,
        failed: Option<usize>,
    ) -> Result<&mut Connection, Error> {
        let mut connection = match self.connection.take() {
            Some(connection) if !self.is_check_due() || connection.is_busy() => {
                return Ok(self.connection.insert(connection));
            }
            Some(mut connection) => connection.check(call.attempt()).map(|()| connection)?,
            None => self.open(self.server, call.attempt())?,
        };
        if self.config.follows_leader && !connection.leads {
            let count = self.config.servers.len();
            let probe_timeout = 4 * connection.greeting + LEADER_PROBE_SLACK;
            let ends = Instant::now() + call.attempt_timeout.min(call.left() / 2);
            let others = (1..count).map(|step| (self.server + step) % count);
            let leader = others
                .filter(|server| Some(*server) != failed)
                .find_map(|server| {
                    let other = self
                        .open(server, ends.min(Instant::now() + probe_timeout))
                        .ok()?;
                    other.leads.then_some((server, other))
                });
            (self.server, connection) = leader.unwrap_or((self.server, connection));
        }
        self.checked = Instant::now();
        Ok(self.connection.insert(connection))
    }
}
