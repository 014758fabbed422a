//! Which server a client uses, and when it repeats a request.

use crate::connection::{Connection, Service};
use crate::{Config, Error, ErrorCode};
use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// How long the first attempt of a call waits, or a quarter of the time limit if that is less. By then
/// the servers suspect a silent one too. It doubles whenever it has run out.
const PATIENCE: Duration = Duration::from_secs(1);
/// The pause after all servers have failed, which doubles up to the second one.
const PAUSES: [Duration; 2] = [Duration::from_millis(10), Duration::from_millis(160)];
/// After this time a call first asks whether its server still leads.
const RECHECK: Duration = Duration::from_secs(5);
/// In the search for the leader, a server may take four times as long to greet as the current one, and
/// this much more.
const SEARCH: Duration = Duration::from_millis(50);
/// A call gives up this much before its limit, or a twentieth of it if that is less: waking takes time.
const MARGIN: Duration = Duration::from_millis(100);

/// What may be done with a request that got no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Repeat {
    /// It is sent again, since it has no effect that matters.
    Freely,
    /// It is sent again, since its session lets it take effect once.
    InSession,
    /// It is not sent again.
    Never,
}

/// A call in progress, which may consist of several requests.
pub(crate) struct Call {
    limit: Duration,
    deadline: Instant,
    /// How long an attempt may take, and when the current one ends.
    patience: Duration,
    attempt_ends: Instant,
    /// Whether a request may have taken effect without an answer.
    pub(crate) is_in_doubt: bool,
}

impl Call {
    /// Begins a wait for one server, and returns its deadline.
    pub(crate) fn attempt(&mut self) -> Instant {
        self.attempt_ends = self.deadline.min(Instant::now() + self.patience);
        self.attempt_ends
    }

    fn left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}

#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) config: Config,
    service: Service,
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

    /// Returns a link for a watcher, which gains nothing from the leader.
    pub(crate) fn for_watcher(&self) -> Self {
        let config = self.config.clone().follow_leader(false);
        Self::new(config, self.service.clone())
    }

    pub(crate) fn set_timeout(&mut self, timeout: Duration) {
        self.config = self.config.clone().timeout(timeout);
    }

    pub(crate) fn call(&self) -> Call {
        self.long_call(Duration::ZERO)
    }

    /// Begins a call that a server may hold back for so long.
    pub(crate) fn long_call(&self, held: Duration) -> Call {
        let (now, limit) = (Instant::now(), self.config.timeout);
        Call {
            limit: limit + held,
            deadline: now + held + (limit - MARGIN.min(limit / 20)),
            patience: held + PATIENCE.min(limit / 4),
            attempt_ends: now,
            is_in_doubt: false,
        }
    }

    /// Connects if necessary, and returns the server's address.
    pub(crate) fn server(&mut self) -> Result<&str, Error> {
        self.retry(&mut self.call(), Repeat::Freely, |_, _| Ok(()))?;
        Ok(&self.config.servers[self.server])
    }

    /// Sends a request until it is answered, and returns the reply.
    pub(crate) fn ask(
        &mut self,
        call: &mut Call,
        request: &[u8],
        repeat: Repeat,
    ) -> Result<Vec<u8>, Error> {
        self.retry(call, repeat, |connection, call| {
            let deadline = match repeat {
                Repeat::Freely | Repeat::InSession => call.attempt(),
                Repeat::Never => call.deadline,
            };
            let sent = connection.send(request, deadline).map_err(Error::from);
            let received = sent.and_then(|()| connection.receive_whole());
            let reply = connection.accept(received.map_err(Error::in_doubt)?);
            reply.map_err(
                |error| match error.is_transient() && repeat == Repeat::Never {
                    // After a broadcast, `unavailable` may answer the query that was to confirm it.
                    true => error.in_doubt(),
                    false => error,
                },
            )
        })
    }

    /// Makes an attempt on one server after the other, until its outcome is final or the time is up.
    pub(crate) fn retry<T>(
        &mut self,
        call: &mut Call,
        repeat: Repeat,
        mut attempt: impl FnMut(&mut Connection, &mut Call) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let count = self.config.servers.len();
        let (mut failures, mut failed) = (BTreeMap::<usize, Error>::new(), None);
        let (mut pause, mut attempts) = (PAUSES[0], 0);
        // A request that is not repeated must not be lost on a connection that has already ended.
        self.connection
            .take_if(|it| repeat == Repeat::Never && !it.is_quiet());
        let code = loop {
            if call.left().is_zero() {
                break ErrorCode::Unavailable;
            }
            let failure = match self.connect(call, failed).map(|it| attempt(it, call)) {
                Ok(Ok(outcome)) => return Ok(outcome),
                Ok(Err(error)) if error.is_transient() => {
                    call.is_in_doubt |=
                        error.code == ErrorCode::Uncertain && repeat != Repeat::Freely;
                    error
                }
                Ok(Err(error)) => return Err(self.refusal(call, error)),
                Err(error) => error,
            };
            failed = Some(self.server);
            failures.insert(self.server, failure);
            self.leave();
            if repeat == Repeat::Never && call.is_in_doubt {
                break ErrorCode::Uncertain;
            }
            if failures.len() == count && !failures.values().any(Error::is_transient) {
                break failures[&0].code;
            }
            if Instant::now() >= call.attempt_ends {
                call.patience = call.limit.min(2 * call.patience);
            }
            attempts += 1;
            if attempts % count == 0 {
                sleep(pause.min(call.left()));
                pause = PAUSES[1].min(2 * pause);
            }
        };
        Err(self.give_up(call, code, &failures))
    }

    /// Returns the outcome of a call that a server has refused.
    fn refusal(&mut self, call: &Call, error: Error) -> Error {
        // The reply to what followed the refused line is still to come.
        self.connection.take_if(|_| self.service == Service::Chat);
        // One server decides these alone, so another one may have accepted the request.
        let local = [ErrorCode::Invalid, ErrorCode::TooLong, ErrorCode::Forbidden];
        match call.is_in_doubt && local.contains(&error.code) {
            true => error.in_doubt(),
            false => error,
        }
    }

    fn give_up(&self, call: &Call, code: ErrorCode, failures: &BTreeMap<usize, Error>) -> Error {
        let late = call.left().is_zero();
        let late = late.then(|| format!("no answer within {:?}", call.limit));
        let failures = failures.iter();
        let failures =
            failures.map(|(at, it)| format!("{}: {}", self.config.servers[*at], it.message));
        let reasons: Vec<_> = late.into_iter().chain(failures).collect();
        let error = Error::new(code, reasons.join("; "));
        match call.is_in_doubt {
            true => error.in_doubt(),
            false => error,
        }
    }

    /// Gives up the current server.
    pub(crate) fn leave(&mut self) {
        self.connection = None;
        self.server = (self.server + 1) % self.config.servers.len();
    }

    fn open(&self, server: usize, deadline: Instant) -> Result<Connection, Error> {
        let (address, tls) = (&self.config.servers[server], self.config.tls.as_ref());
        Connection::open(address, tls, &self.service, deadline)
    }

    /// Returns the connection to use: that to the leader, unless it has just `failed`.
    fn connect(
        &mut self,
        call: &mut Call,
        failed: Option<usize>,
    ) -> Result<&mut Connection, Error> {
        let mut connection = match self.connection.take() {
            Some(it) if self.checked.elapsed() < RECHECK => return Ok(self.connection.insert(it)),
            Some(mut it) => it.check(call.attempt()).map(|()| it)?,
            None => self.open(self.server, call.attempt())?,
        };
        if self.config.follows_leader && !connection.leads {
            let (count, patience) = (self.config.servers.len(), 4 * connection.greeting + SEARCH);
            let ends = Instant::now() + call.patience.min(call.left() / 2);
            let others = (1..count).map(|step| (self.server + step) % count);
            let leader = others.filter(|it| Some(*it) != failed).find_map(|server| {
                let other = self
                    .open(server, ends.min(Instant::now() + patience))
                    .ok()?;
                other.leads.then_some((server, other))
            });
            (self.server, connection) = leader.unwrap_or((self.server, connection));
        }
        self.checked = Instant::now();
        Ok(self.connection.insert(connection))
    }
}
