//! A machine whose connections are TLS sessions.
//!
//! Identity is checked twice: the certificate must belong to the server that was dialled, or to any
//! server on the link port, and the first line must claim the id of that server. Within half a
//! second after the credentials change or a certificate of a peer's chain expires, that chain is
//! queued to be verified again. A link that fails this check is closed, and reconnects with the
//! current certificates.

use crate::credentials::{self, Current};
use crate::session::{Peer, Session, Side};
use crate::{Credentials, Holder, Identity, Role, Unidentified};
use chatroom_machine::{
    Action, ApiMisuse, Conn, Dialled, Disconnect, Duration, Incoming, Instant, ListenerId, Machine,
    Refused, Rights, Timeout, forward,
};
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, Error, InvalidMessage, ServerConnection};
use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

/// The time limit for a handshake.
pub const HANDSHAKE: Duration = Duration::from_millis(3000);
/// The interval at which the certificates of open connections are checked for expiry and against
/// changed credentials. A check may be delayed by up to [`RECHECK_SLACK`] to coincide with a
/// timeout of the inner machine, which saves an idle server a wake-up.
const RECHECK_INTERVAL: Duration = Duration::from_millis(400);
const RECHECK_SLACK: Duration = Duration::from_millis(100);
/// How many chains are verified again in one timeout, and the time until the next. Verifying
/// thousands at once would delay heartbeats until peers drop their links.
const VERIFY_BATCH: usize = 32;
const VERIFY_INTERVAL: Duration = Duration::from_millis(10);

/// The rules for accepting certificates.
#[derive(Clone, Debug)]
pub struct Rules {
    /// The grid's name. Certificates of other grids are refused.
    pub grid: String,
    /// The listener for other nodes; every other listener is for clients. `None` if the machine is
    /// not a node itself, in which case it may dial any node.
    pub links: Option<ListenerId>,
    /// Returns the first line that the node with this id sends on each link, with its newline.
    pub greeting: fn(u32) -> String,
    /// An additional filter: returns whether a role may send a command that begins with the given
    /// word. A command runs only if both this filter and the machine allow it. Administrators
    /// bypass the filter.
    pub allows: fn(Role, &[u8]) -> bool,
}

/// Why a connection was refused or closed.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Refusal {
    /// TLS itself failed, for example because of a missing certificate or an unknown authority, or
    /// because the peer does not use TLS.
    Tls(Error),
    /// The handshake took too long.
    TooSlow,
    /// The certificate does not identify a node or a client of a grid.
    NoIdentity(Unidentified),
    /// The certificate identifies a node or a client that may not use this connection.
    NotExpected(Identity),
    /// The node with this identity did not send its own greeting as its first line.
    Impostor(Identity),
    /// The certificate has expired, is no longer trusted, or no longer identifies the same node.
    NoLongerTrusted,
}

impl Refusal {
    /// Returns a word for each kind, as a metric label.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Tls(Error::InvalidCertificate(_)) => "certificate",
            Self::Tls(Error::NoCertificatesPresented) => "no_certificate",
            Self::Tls(_) => "tls",
            Self::TooSlow => "too_slow",
            Self::NoIdentity(_) => "no_identity",
            Self::NotExpected(_) => "not_expected",
            Self::Impostor(_) => "impostor",
            Self::NoLongerTrusted => "no_longer_trusted",
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tls(Error::InvalidCertificate(error)) => {
                write!(f, "the peer's certificate {}", credentials::describe(error))
            }
            Self::Tls(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
                f.write_str("the peer does not use TLS")
            }
            Self::Tls(Error::AlertReceived(alert)) => {
                write!(f, "the peer refused the handshake: {alert:?}")
            }
            Self::Tls(error) => error.fmt(f),
            Self::TooSlow => write!(f, "no TLS handshake within {HANDSHAKE}"),
            Self::NoIdentity(why) => write!(f, "the certificate {why}"),
            Self::NotExpected(identity) => {
                write!(
                    f,
                    "the certificate belongs to {identity}, which is not allowed on this connection"
                )
            }
            Self::Impostor(identity) => {
                write!(f, "{identity} did not identify itself in its first line")
            }
            Self::NoLongerTrusted => f.write_str(
                "the certificate has expired or was revoked, or its authority or DNS name is no \
                 longer trusted",
            ),
        }
    }
}

/// A machine whose connections are TLS sessions, or the plain machine if there is no [`Layer`].
///
/// The layer passes the permissions of each client but administrators to
/// [`Machine::handle_rights`]. If the machine does not support that call, only administrators may
/// connect.
///
/// Bytes count as sent once the transport has taken their ciphertext, so the machine's limits on
/// unsent bytes keep working. Only decrypted bytes reach the machine: a peer counts as silent until
/// a TLS record is complete, and invalid ciphertext closes its connection. A handshake may take
/// three seconds. The machine limits the number of concurrent handshakes, because it treats each as
/// a new connection that has not sent anything.
#[derive(Debug)]
pub struct Secured<M: Machine> {
    machine: M,
    layer: Option<Box<Layer>>,
}

type Report = Box<dyn FnMut(Instant, Side, &Refusal) + Send>;

/// An action of the layer itself, which comes before those of the machine.
#[derive(Clone, Copy, Debug)]
enum QueuedAction {
    Send(Conn),
    Close(Conn),
}

/// The TLS state of a [`Secured`] machine: its credentials, rules and sessions.
pub struct Layer {
    rules: Rules,
    credentials: Credentials,
    current: Arc<Current>,
    report: Report,
    /// Indexed by `Conn::slot`.
    sessions: Vec<Option<Session>>,
    /// An empty buffer for decrypted bytes, used again and again.
    buffer: Vec<u8>,
    queue: VecDeque<QueuedAction>,
    /// The deadline of each handshake, oldest first.
    handshakes: VecDeque<(Instant, Conn)>,
    /// The sessions whose peers are known, by when their chains must be verified again.
    expiries: BTreeSet<(SystemTime, Conn)>,
    /// The sessions whose chains wait to be verified again.
    unverified: BTreeSet<Conn>,
    recheck_at: Instant,
    /// The time of the last call.
    now: Instant,
    halted: bool,
}

impl fmt::Debug for Layer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Layer")
            .field("rules", &self.rules)
            .field("sessions", &self.sessions)
            .finish_non_exhaustive()
    }
}

impl Layer {
    /// Creates a layer without sessions. Calls `report` for every connection that it refuses or
    /// closes.
    pub fn new(
        rules: Rules,
        credentials: Credentials,
        report: impl FnMut(Instant, Side, &Refusal) + Send + 'static,
    ) -> Self {
        Self {
            rules,
            current: credentials.current(),
            credentials,
            report: Box::new(report),
            sessions: Vec::new(),
            buffer: Vec::new(),
            queue: VecDeque::new(),
            handshakes: VecDeque::new(),
            expiries: BTreeSet::new(),
            unverified: BTreeSet::new(),
            recheck_at: Instant::ZERO,
            now: Instant::ZERO,
            halted: false,
        }
    }

    fn session(&mut self, conn: Conn) -> Option<&mut Session> {
        find(&mut self.sessions, conn)
    }

    fn insert(&mut self, session: Session) {
        let slot = session.conn.slot();
        if self.sessions.len() <= slot {
            self.sessions.resize_with(slot + 1, || None);
        }
        self.sessions[slot] = Some(session);
    }

    fn remove(&mut self, conn: Conn) -> Option<Session> {
        let session = self.sessions.get_mut(conn.slot())?;
        let session = session.take_if(|session| session.conn == conn)?;
        self.expiries.remove(&(session.not_after, conn));
        self.unverified.remove(&conn);
        Some(session)
    }

    /// Calls `change` on a session, and queues a `Send` if that made the first bytes pending.
    fn change<T>(&mut self, conn: Conn, change: impl FnOnce(&mut Session) -> T) -> Option<T> {
        let session = self.session(conn)?;
        let had_none = session.pending(0).is_empty();
        let result = change(session);
        if had_none && !session.pending(0).is_empty() {
            self.queue.push_back(QueuedAction::Send(conn));
        }
        Some(result)
    }

    /// Closes a connection. The machine learns of it when the `Close` is polled, because the handle
    /// is in use until then.
    fn fail(&mut self, conn: Conn, refusal: &Refusal) {
        let failed = self.change(conn, |session| {
            session.flush();
            (std::mem::replace(&mut session.failed, true), session.side)
        });
        if let Some((false, side)) = failed {
            self.queue.push_back(QueuedAction::Close(conn));
            (self.report)(self.now, side, refusal);
        }
    }

    /// Identifies the peer once the handshake is complete.
    fn identify(&mut self, conn: Conn) -> Result<(), Refusal> {
        let Rules {
            grid,
            links,
            greeting,
            allows,
        } = &self.rules;
        let Some(session) = find(&mut self.sessions, conn) else {
            return Ok(());
        };
        let is_done = session
            .tls
            .as_ref()
            .is_some_and(|tls| !tls.is_handshaking());
        if !is_done || !matches!(session.peer, Peer::Unknown) {
            return Ok(());
        }
        let nodes = &self.credentials.current().nodes;
        let identity = session.identify(nodes).map_err(Refusal::NoIdentity)?;
        let must_identify = |id| Peer::MustIdentify {
            line: greeting(id).into_bytes(),
            received: 0,
        };
        let allows = *allows;
        let client = |role| Some(Peer::Client(Rights { role, allows }));
        let peer = match (session.side, identity.holder) {
            _ if identity.grid != *grid => None,
            (Side::Dialled(_), Holder::Node(_)) if links.is_none() => Some(Peer::Trusted),
            (Side::Dialled(to), Holder::Node(id)) => (to.0 == id).then(|| must_identify(id)),
            (Side::Accepted { at, .. }, Holder::Node(id)) if Some(at) == *links => {
                Some(must_identify(id))
            }
            (Side::Accepted { at, .. }, _) if Some(at) == *links => None,
            (Side::Accepted { .. }, Holder::Client(Role::Admin)) => Some(Peer::Trusted),
            (Side::Accepted { .. }, Holder::Client(role)) => client(role),
            // A node's certificate grants read access on a client port.
            (Side::Accepted { .. }, Holder::Node(_)) => client(Role::Read),
            (Side::Dialled(_), Holder::Client(_)) => None,
        };
        session.peer = peer.ok_or(Refusal::NotExpected(identity))?;
        session.is_client = matches!(session.side, Side::Accepted { at, .. } if Some(at) != *links);
        self.expiries.insert((session.not_after, conn));
        // Drop the deadlines of completed handshakes, which would only cause needless wake-ups.
        while let Some(&(_, conn)) = self.handshakes.front()
            && self
                .session(conn)
                .is_none_or(|session| !matches!(session.peer, Peer::Unknown))
        {
            self.handshakes.pop_front();
        }
        Ok(())
    }

    /// Decrypts `bytes`, and returns what to pass to the machine.
    fn receive(&mut self, conn: Conn, bytes: &[u8]) -> Vec<u8> {
        let mut plain = std::mem::take(&mut self.buffer);
        let received = self.change(conn, |session| session.receive(bytes, &mut plain));
        let admitted = self.identify(conn).and_then(|()| {
            let Some(session) = self.session(conn) else {
                return Ok(Vec::new());
            };
            session.admit(plain).ok_or_else(|| {
                let identity = session.identity.clone();
                identity.map_or(Refusal::Tls(Error::HandshakeNotComplete), Refusal::Impostor)
            })
        });
        if let Some(Err(error)) = received {
            self.fail(conn, &Refusal::Tls(error));
        }
        admitted.unwrap_or_else(|refusal| {
            self.fail(conn, &refusal);
            Vec::new()
        })
    }

    /// Closes connections whose handshake takes too long, and those whose certificate is no longer
    /// trusted.
    fn recheck(&mut self, now: Instant) {
        self.now = now;
        while let Some(&(until, conn)) = self.handshakes.front()
            && until <= now
        {
            self.handshakes.pop_front();
            let session = self.session(conn);
            if session.is_some_and(|session| matches!(session.peer, Peer::Unknown)) {
                self.fail(conn, &Refusal::TooSlow);
            }
        }
        if now < self.recheck_at {
            return;
        }
        let current = self.credentials.current();
        let is_new = !Arc::ptr_eq(&current, &self.current);
        self.current = current;
        let wall = SystemTime::now();
        while let Some(&(not_after, conn)) = self.expiries.first()
            && (is_new || not_after < wall)
        {
            self.expiries.pop_first();
            self.unverified.insert(conn);
        }
        for _ in 0..VERIFY_BATCH {
            if let Some(conn) = self.unverified.pop_first() {
                self.verify(conn, wall);
            }
        }
        let interval = if self.unverified.is_empty() {
            RECHECK_INTERVAL
        } else {
            VERIFY_INTERVAL
        };
        self.recheck_at = now + interval;
    }

    /// Verifies a peer's chain again. It may pass although one of its certificates has expired, if
    /// the path to the authority does not need that one.
    fn verify(&mut self, conn: Conn, wall: SystemTime) {
        let Some(session) = find(&mut self.sessions, conn) else {
            return;
        };
        if session.leaf_not_after >= wall && is_trusted(session, &self.current) {
            session.not_after = session.next_expiry(wall);
            self.expiries.insert((session.not_after, conn));
        } else {
            self.fail(conn, &Refusal::NoLongerTrusted);
        }
    }

    /// Returns when the layer needs a timeout of its own, if the machine's next one is at `inner`.
    fn timeout(&self, inner: Option<Instant>) -> Option<Instant> {
        let handshake = self.handshakes.front().map(|(until, _)| *until);
        let by = self.recheck_at + RECHECK_SLACK;
        let alone = !self.unverified.is_empty()
            || inner.is_none_or(|at| at > by) && !self.expiries.is_empty();
        let recheck = alone.then_some(self.recheck_at);
        handshake.into_iter().chain(recheck).min()
    }
}

fn find(sessions: &mut [Option<Session>], conn: Conn) -> Option<&mut Session> {
    let session = sessions.get_mut(conn.slot())?.as_mut()?;
    (session.conn == conn).then_some(session)
}

fn is_trusted(session: &Session, current: &Current) -> bool {
    let certificates = session.tls.as_ref().and_then(|tls| tls.peer_certificates());
    certificates.is_some_and(|chain| {
        current.check(chain).is_ok() && current.identify(&chain[0]).ok() == session.identity
    })
}

impl<M: Machine> Secured<M> {
    /// Wraps `machine` in `layer`. Without a layer, its connections are not encrypted.
    pub fn new(machine: M, layer: Option<Layer>) -> Self {
        Self {
            machine,
            layer: layer.map(Box::new),
        }
    }

    /// Returns the wrapped machine.
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// Encrypts the machine's pending bytes on `conn`.
    fn encrypt(&mut self, conn: Conn) {
        if let Some(layer) = &mut self.layer {
            layer.change(conn, |session| session.encrypt(&self.machine));
        }
    }
}

impl<M: Machine> Machine for Secured<M> {
    type Event = M::Event;

    forward!(self, self.machine => volumes, handle_recovered, handle_recovery_done, refusal,
        handle_start, handle_accept_failed, handle_stored, handle_remotes, handle_shutdown,
        unsaved, suspects, check_invariants, handle_free_space, take_abandoned, client_listener);

    fn urgent_input(&self, conn: Conn, bytes: &[u8]) -> Option<usize> {
        match self.layer {
            None => self.machine.urgent_input(conn, bytes),
            // Any encrypted record may hold an urgent command.
            Some(_) => self.machine.urgent_input(conn, &[]).map(|_| bytes.len()),
        }
    }

    fn handle_accepted(
        &mut self,
        now: Instant,
        listener: ListenerId,
        remote: Incoming,
    ) -> Result<Conn, Refused> {
        let conn = self.machine.handle_accepted(now, listener, remote)?;
        if let Some(layer) = &mut self.layer {
            layer.now = now;
            let config = Arc::clone(&layer.credentials.current().server);
            let mut tls = ServerConnection::new(config).expect("the configuration has TLS 1.3");
            tls.set_buffer_limit(None);
            let side = Side::Accepted {
                at: listener,
                source: remote.source,
            };
            layer.insert(Session::new(conn, side, Some(tls.into())));
            layer.handshakes.push_back((now + HANDSHAKE, conn));
        }
        Ok(conn)
    }

    fn handle_dialled(
        &mut self,
        now: Instant,
        conn: Conn,
        outcome: Dialled,
    ) -> Result<(), ApiMisuse> {
        self.machine.handle_dialled(now, conn, outcome)?;
        let Some(layer) = &mut self.layer else {
            return Ok(());
        };
        layer.now = now;
        if outcome == Dialled::Failed {
            layer.remove(conn);
            return Ok(());
        }
        let config = Arc::clone(&layer.credentials.current().client);
        let name = ServerName::try_from("node").expect("a host name");
        let mut tls = ClientConnection::new(config, name).expect("the configuration has TLS 1.3");
        tls.set_buffer_limit(None);
        layer.change(conn, |session| {
            session.tls = Some(tls.into());
            session.flush();
        });
        layer.handshakes.push_back((now + HANDSHAKE, conn));
        Ok(())
    }

    fn handle_bytes(&mut self, now: Instant, conn: Conn, bytes: &[u8]) -> Result<(), ApiMisuse> {
        let Some(layer) = &mut self.layer else {
            return self.machine.handle_bytes(now, conn, bytes);
        };
        layer.now = now;
        let session = layer.session(conn).ok_or(ApiMisuse::Stale)?;
        if session.failed {
            return Ok(());
        }
        let was_finished = session.finished;
        let mut plain = layer.receive(conn, bytes);
        if let Some(session) = layer.session(conn)
            && let Peer::Client(rights) = session.peer
        {
            session.peer = Peer::Trusted;
            let identity = session.identity.clone();
            if self.machine.handle_rights(now, conn, rights).is_err()
                && let Some(identity) = identity
            {
                layer.fail(conn, &Refusal::NotExpected(identity));
                return Ok(());
            }
        }
        let finishes = !was_finished && layer.session(conn).is_some_and(|s| s.finished);
        if !plain.is_empty() {
            self.machine.handle_bytes(now, conn, &plain)?;
        }
        plain.clear();
        layer.buffer = plain;
        if finishes {
            self.machine
                .handle_disconnected(now, conn, Disconnect::Finished)?;
        }
        self.encrypt(conn);
        Ok(())
    }

    fn handle_sent(&mut self, now: Instant, conn: Conn, count: usize) -> Result<(), ApiMisuse> {
        let Some(layer) = &mut self.layer else {
            return self.machine.handle_sent(now, conn, count);
        };
        layer.now = now;
        let session = layer.session(conn).ok_or(ApiMisuse::Stale)?;
        if count > session.pending(0).len() {
            return Err(ApiMisuse::TooMuch);
        }
        let plain = session.take(count);
        if plain > 0 && !session.failed {
            self.machine.handle_sent(now, conn, plain)?;
        }
        self.encrypt(conn);
        Ok(())
    }

    fn handle_disconnected(
        &mut self,
        now: Instant,
        conn: Conn,
        loss: Disconnect,
    ) -> Result<(), ApiMisuse> {
        let Some(layer) = &mut self.layer else {
            return self.machine.handle_disconnected(now, conn, loss);
        };
        layer.now = now;
        let session = layer.session(conn).ok_or(ApiMisuse::Stale)?;
        let failed = session.failed;
        let finished = session.finished;
        match loss {
            Disconnect::Broken => {
                layer.remove(conn);
                self.machine.handle_disconnected(now, conn, loss)
            }
            Disconnect::Finished if failed || finished => Ok(()),
            Disconnect::Finished => {
                session.finished = true;
                self.machine.handle_disconnected(now, conn, loss)
            }
        }
    }

    fn handle_timeout(&mut self, now: Instant) {
        if let Some(layer) = &mut self.layer {
            layer.recheck(now);
        }
        self.machine.handle_timeout(now);
    }

    fn poll(&mut self) -> Option<Action<M::Event>> {
        let Some(layer) = &mut self.layer else {
            return self.machine.poll();
        };
        while !layer.halted {
            match layer.queue.pop_front() {
                Some(QueuedAction::Send(conn)) => return Some(Action::Send(conn)),
                Some(QueuedAction::Close(conn)) => {
                    if layer.remove(conn).is_some_and(|session| session.failed) {
                        // The machine may have closed the connection already.
                        let _ =
                            self.machine
                                .handle_disconnected(layer.now, conn, Disconnect::Broken);
                    }
                    return Some(Action::Close(conn));
                }
                None => {}
            }
            match self.machine.poll()? {
                Action::Dial { conn, to } => {
                    layer.insert(Session::new(conn, Side::Dialled(to), None));
                    return Some(Action::Dial { conn, to });
                }
                Action::Send(conn) => {
                    layer.change(conn, |session| session.encrypt(&self.machine));
                }
                Action::Close(conn) => {
                    layer.change(conn, Session::finish);
                    layer.queue.push_back(QueuedAction::Close(conn));
                }
                Action::Halt(how) => {
                    layer.halted = true;
                    return Some(Action::Halt(how));
                }
                action @ (Action::Pause(_)
                | Action::Resume(_)
                | Action::PauseAccept(_)
                | Action::ResumeAccept(_)
                | Action::Store(_)
                | Action::Discard { .. }
                | Action::Event(_)) => return Some(action),
            }
        }
        None
    }

    fn pending(&self, conn: Conn, skip: usize) -> &[u8] {
        let Some(layer) = &self.layer else {
            return self.machine.pending(conn, skip);
        };
        let session = layer.sessions.get(conn.slot()).and_then(Option::as_ref);
        match session.filter(|session| session.conn == conn && !layer.halted) {
            Some(session) => session.pending(skip),
            None => &[],
        }
    }

    fn poll_timeout(&self) -> Option<Timeout> {
        let inner = self.machine.poll_timeout();
        let Some(layer) = self.layer.as_ref().filter(|layer| !layer.halted) else {
            return inner;
        };
        let at = if layer.queue.is_empty() {
            layer.timeout(inner.as_ref().map(|inner| inner.at))
        } else {
            Some(layer.now)
        };
        match (at, inner) {
            (Some(at), Some(inner)) if at < inner.at => Some(Timeout { at, ..inner }),
            (Some(at), None) => Some(Timeout {
                at,
                reason: "tls",
                suspects_at: None,
            }),
            _ => inner,
        }
    }
}
