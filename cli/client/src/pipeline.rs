//! How threads share a connection. There is no background thread: the caller with the oldest
//! request sends and receives for all callers, until it has its own reply.

use crate::connection::{Connection, Service};
use crate::link::{Call, Link, Retry};
use crate::requests::{Kind, Outcome, Requests};
use crate::stream::lock;
use crate::{Config, Error, ErrorCode};
use std::io::{self, ErrorKind};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How long the sending thread waits for a reply before it looks for new requests of other threads.
/// This grows to an eighth of the time that its attempt has taken, so that a long wait causes few
/// wake-ups.
const LINGER: Duration = Duration::from_millis(2);

/// A handle to a connection, and to the sessions in which servers deduplicate retried writes. Each
/// clone has its own timeout.
#[derive(Clone, Debug)]
pub(crate) struct Pipeline {
    shared: Arc<Mutex<Shared>>,
    config: Config,
    service: Service,
    /// The address that `server` returned last.
    server: String,
}

#[derive(Debug)]
struct Shared {
    /// The connection, with its failover state. `None` while a thread has taken it to send and
    /// receive.
    link: Option<Box<Link>>,
    requests: Requests,
}

impl Pipeline {
    pub(crate) fn new(config: Config, service: Service) -> Self {
        let shared = Arc::new(Mutex::new(Shared {
            link: Some(Box::new(Link::new(config.clone(), service.clone()))),
            requests: Requests::default(),
        }));
        Self {
            shared,
            config,
            service,
            server: String::new(),
        }
    }

    pub(crate) fn set_timeout(&mut self, timeout: Duration) {
        self.config = self.config.clone().timeout(timeout);
    }

    pub(crate) fn for_watcher(&self) -> Link {
        Link::new(self.config.clone(), self.service.clone()).for_watcher()
    }

    /// Connects if necessary, and returns the server's address.
    pub(crate) fn server(&mut self) -> Result<&str, Error> {
        let address = self.ask(Kind::Connect, Vec::new())?;
        self.server = String::from_utf8_lossy(&address).into_owned();
        Ok(&self.server)
    }

    /// Makes a call.
    pub(crate) fn ask(&self, kind: Kind, command: Vec<u8>) -> Outcome {
        let call = &mut Call::new(self.config.timeout, Duration::ZERO);
        let woken = Arc::new(Condvar::new());
        let mut shared = lock(&self.shared);
        let id = shared.requests.push(kind, command, Arc::clone(&woken));
        loop {
            if let Some(outcome) = shared.requests.take_outcome(id) {
                return outcome;
            }
            let is_oldest = shared.requests.oldest() == Some(id);
            if let Some(mut link) = shared.link.take_if(|_| is_oldest) {
                drop(shared);
                let served = self.serve(&mut link, call, id, kind);
                shared = lock(&self.shared);
                match served {
                    Ok(()) if kind == Kind::Connect => {
                        shared.requests.finish(id, Ok(link.address().into()))
                    }
                    Ok(()) => {}
                    Err(error) => shared.requests.give_up(id, error),
                }
                shared.link = Some(link);
                shared.requests.wake_oldest();
            } else if call.left().is_zero() {
                let message = format!(
                    "no answer within {:?}, nor to an earlier call of this client",
                    self.config.timeout
                );
                shared
                    .requests
                    .give_up(id, Error::new(ErrorCode::Unavailable, message));
            } else {
                let waited = woken.wait_timeout(shared, call.left());
                (shared, _) = waited.unwrap_or_else(PoisonError::into_inner);
            }
        }
    }

    /// Tries one server after the other, until the oldest request, `id`, has its outcome.
    fn serve(&self, link: &mut Link, call: &mut Call, id: u64, kind: Kind) -> Result<(), Error> {
        // A request that is not repeated must not be lost on a connection that has already ended.
        link.connection.take_if(|connection| {
            (kind == Kind::Unrepeatable || !connection.has_sessions) && !connection.is_quiet()
        });
        let must_drain =
            link.is_check_due() && link.connection.as_ref().is_some_and(Connection::is_busy);
        let served = link.retry(call, Retry::Freely, |connection, call| {
            if kind == Kind::Connect {
                return Ok(Ok(()));
            }
            match self.exchange(connection, call, id, must_drain) {
                Err(error) if lock(&self.shared).requests.can_retry(id) => Err(error.in_doubt()),
                outcome => Ok(outcome),
            }
        })?;
        served.map_err(|error| {
            let message = format!("{}: {}", link.address(), error.message);
            link.fail_over();
            Error::new(error.code, message)
        })
    }

    /// Sends and receives for all callers on one connection, until the request `id` has its
    /// outcome. With `must_drain`, it sends nothing while replies are outstanding, because only an
    /// idle connection can be checked for whether its server still leads.
    fn exchange(
        &self,
        connection: &mut Connection,
        call: &mut Call,
        id: u64,
        must_drain: bool,
    ) -> Result<(), Error> {
        let began = Instant::now();
        let mut deadline = call.attempt();
        loop {
            let mut shared = lock(&self.shared);
            while connection.is_busy()
                && let Some(reply) = connection.take_whole()?
            {
                shared.requests.receive(connection, reply)?;
            }
            if shared.requests.oldest() != Some(id) {
                return Ok(());
            }
            let mut requests = Vec::new();
            if !(must_drain && connection.is_busy()) {
                requests = shared.requests.encode(connection)?;
            }
            if !shared.requests.can_retry(id) {
                deadline = call.deadline;
            }
            drop(shared);
            connection.send(&requests, deadline)?;
            if Arc::strong_count(&self.shared) > 1 {
                let linger = LINGER.max(began.elapsed() / 8);
                connection.wait_until(deadline.min(Instant::now() + linger));
            }
            if !connection.read_more()? && Instant::now() >= deadline {
                if !matches!(self.service, Service::Agent(_)) || call.left().is_zero() {
                    return Err(io::Error::from(ErrorKind::TimedOut).into());
                }
                // An agent may answer late, and through another agent that knows only this
                // attempt's address. So stay for as long as the server greets a new connection.
                let tls = self.config.tls.as_ref();
                Connection::open(&connection.address, tls, &self.service, call.attempt())?;
                deadline = call.attempt();
            }
        }
    }
}
