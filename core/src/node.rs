//! A sans-I/O server, which runs a protocol on top of the mesh of peer links and the client
//! connections. The driver owns the sockets, the clock and the files, and reports their events to
//! the node.

mod advice;
mod calls;
mod decoder;
mod durable;
mod erased;
mod hosted;
mod lifecycle;
mod messages;
mod requests;
mod tracked;

pub(crate) use hosted::Hosted;

use crate::clients::Clients;
use crate::config::{Config, ConfigError, Limits};
use crate::counters::{ClientUsage, Counters, Gauges, Session};
use crate::event::NodeEvent;
use crate::features::Frames;
use crate::mesh::{Mesh, WireOptions};
use crate::outputs::Outputs;
use crate::protocol::Protocol;
use crate::refusal::Refusal;
use crate::rollback::ROLLBACK_VOLUME;
use crate::volumes::Volumes;
use crate::warning::Warning;
use crate::wire;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::{Action, Dropped, ListenerId, Machine, Memory, Volume, forward};
use erased::{AnyProtocol, Features, Typed};

/// The listener for other servers.
pub const LINKS: ListenerId = ListenerId(0);
/// The listener for clients, which the labs call masters.
pub const MASTERS: ListenerId = ListenerId(1);

/// The highest valid message size limit, in bytes.
const MAX_MESSAGE_LIMIT: usize = 1 << 30;

/// A server of a grid that runs the protocol `P`. See [`Machine`] for how to drive it.
///
/// A node can be cloned and hashed, so that a model checker can backtrack and recognise states that
/// it has already visited.
#[derive(Clone, Debug, Hash)]
pub struct Node<P: Protocol> {
    inner: Inner<Typed<P>>,
}

/// A node whose protocol is a trait object. The node's logic is written for this type, so that it
/// is compiled once, and not again for each protocol in each crate that uses one.
type AnyNode<'p> = Inner<dyn AnyProtocol + 'p>;

#[derive(Clone, Debug, Hash)]
struct Inner<P: ?Sized> {
    id: u32,
    limits: Limits,
    out: Outputs,
    mesh: Mesh,
    clients: Clients,
    volumes: Volumes,
    /// Why the node cannot run with its stored state: a rollback, or a different grid size.
    refusal: Refusal,
    /// Whether the protocol has been called since it last flushed.
    needs_flush: bool,
    /// Whether a change of the free space causes a flush.
    watches_space: bool,
    phase: Phase,
    started: bool,
    features: Features,
    protocol: P,
}

/// The protocol's storage volumes, followed by the node's own volume for rollback detection.
struct AllVolumes<P>(P);

impl<P: Protocol> AllVolumes<P> {
    const FEW: &'static [Volume; 8] = &with_rollback_volume(P::VOLUMES);
    const MANY: &'static [Volume; 256] = &with_rollback_volume(P::VOLUMES);
    /// The volumes as a slice of the smaller array that fits. Only that array ends up in the
    /// binary.
    const LIST: &'static [Volume] = match P::VOLUMES.len() {
        0..8 => Self::FEW.split_at(P::VOLUMES.len() + 1).0,
        _ => Self::MANY.split_at(P::VOLUMES.len() + 1).0,
    };
}

/// Copies `volumes` into an array of length `N`, and fills the rest with the volume for rollback
/// detection.
const fn with_rollback_volume<const N: usize>(volumes: &[Volume]) -> [Volume; N] {
    let mut all = [ROLLBACK_VOLUME; N];
    let mut at = 0;
    while at < volumes.len() && at < N {
        all[at] = volumes[at];
        at += 1;
    }
    all
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Running,
    /// Flushing queued output.
    Ending,
    Halted,
}

impl<P: Protocol> Node<P> {
    /// Creates a server that has not started yet.
    ///
    /// # Errors
    /// [`ConfigError`] names a value of `config` that is out of bounds.
    pub fn new(config: Config<P::Options>) -> Result<Self, ConfigError> {
        const { assert!(wire::is_word(P::WORD), "this word cannot begin messages") };
        const {
            assert!(
                P::OLDEST_VERSION <= P::VERSION,
                "servers would refuse each other"
            )
        };
        Self::check(&config)?;
        let wire_options = WireOptions {
            word: P::WORD,
            version: P::VERSION,
            oldest_version: P::OLDEST_VERSION,
            bytes: P::BYTES,
            resumes: P::RESUMES.is_some(),
            mixes_sizes: P::MIXES_SIZES,
        };
        // A host of services needs no rollback detection, because each service has its own.
        let has_files = !P::VOLUMES.is_empty() && P::HOSTS.is_none();
        let inner = Inner {
            id: config.id,
            out: Outputs::new(&config),
            mesh: Mesh::new(&config, &wire_options, has_files),
            clients: Clients::new(
                &config.limits,
                P::longest_command(&config.limits),
                (Frames::<P>::OF_PROTOCOL.longest)(&config.limits),
                P::frames_replies(&config.protocol),
            ),
            volumes: Volumes::new(
                AllVolumes::<P>::LIST,
                config.ephemeral,
                config.times.suspicion,
            ),
            refusal: Refusal::default(),
            protocol: Typed::new(P::new(&config)),
            limits: config.limits,
            needs_flush: false,
            watches_space: true,
            phase: Phase::Running,
            started: false,
            features: Features::of::<P>(),
        };
        Ok(Self { inner })
    }

    /// Checks that a server can be created from `config`.
    ///
    /// # Errors
    /// [`ConfigError`] names the first value that is out of bounds.
    pub fn check(config: &Config<P::Options>) -> Result<(), ConfigError> {
        config.check(P::WORD, P::longest_published(&config.limits))?;
        let least = P::longest_message() as u64;
        ConfigError::limit(
            "text",
            config.limits.text as u64,
            least,
            MAX_MESSAGE_LIMIT as u64,
        )?;
        P::check(&config.protocol)
    }

    /// Gives the protocol an allocator for state that grows large, such as `huge_pages` from
    /// `chatroom-driver`. This affects only performance.
    #[must_use]
    pub fn with_memory(mut self, memory: Memory) -> Self {
        if let Some(use_memory) = P::FAST_PATHS.use_memory {
            use_memory(&mut self.inner.protocol.state, memory);
        }
        self
    }

    /// Sets the memory budget for the buffered requests and unsent replies of all clients, in
    /// bytes. Must be called before the node starts. The default is 256 MiB, or four times the
    /// largest buffer that [`Limits`] allow one client, if that is more.
    ///
    /// Above a quarter of the budget, the node stops reading from clients with large requests or
    /// unread replies. The clients that use the most memory are closed if the budget is exceeded,
    /// or if unsent replies take half of the budget for a second.
    ///
    /// # Errors
    /// [`ConfigError::Limit`] if the budget has no room for four requests of the maximum size.
    pub fn with_client_memory(mut self, bytes: usize) -> Result<Self, ConfigError> {
        Self::check_client_memory(&self.inner.limits, bytes)?;
        self.inner.clients.set_budget(bytes);
        Ok(self)
    }

    /// Checks a budget for [`with_client_memory`](Self::with_client_memory).
    ///
    /// # Errors
    /// As that method.
    pub fn check_client_memory(limits: &Limits, bytes: usize) -> Result<(), ConfigError> {
        let longest = P::longest_command(limits).max((Frames::<P>::OF_PROTOCOL.longest)(limits));
        let least = (longest as u64).saturating_mul(4);
        ConfigError::limit("client-memory", bytes as u64, least, 1 << 42)
    }

    /// Sends every reply as a frame, for a protocol that has no framing option and checks
    /// [`Context::frames_replies`](crate::Context::frames_replies) instead.
    #[must_use]
    pub fn with_framed_replies(mut self) -> Self {
        self.inner.clients.frames_replies = true;
        self
    }

    /// Disables rollback detection, which leaves a model checker fewer interleavings to search.
    /// Must be called before any other method.
    #[doc(hidden)]
    #[must_use]
    pub fn without_witness(mut self) -> Self {
        self.inner.mesh.rollback = None;
        self
    }

    /// Injects a bug: an idle server does not notice that its disk fills up.
    #[doc(hidden)]
    #[must_use]
    pub const fn without_watching_space(mut self) -> Self {
        self.inner.watches_space = false;
        self
    }

    /// Configures this node to run as a service inside a host node, which detects failures for it.
    /// Must be called before any other method.
    ///
    /// The service's `name` and its number of `restarts` select its random numbers, because all
    /// services have the seed, id and incarnation of their host.
    pub(crate) fn hosted(mut self, name: &str, restarts: u64) -> Self {
        let rng = &mut self.inner.out.rng;
        rng.mix(name.bytes().map(u64::from).chain([restarts]));
        self.inner.mesh.disable_failure_detection();
        self
    }

    /// Injects a bug into the protocol, to test that a simulation's checkers notice. Must be called
    /// before any other method.
    #[doc(hidden)]
    #[must_use]
    pub fn with_injected_bug(mut self, inject: impl FnOnce(&mut P)) -> Self {
        inject(&mut self.inner.protocol.state);
        self
    }

    /// Returns the server's id.
    #[must_use]
    pub const fn id(&self) -> u32 {
        self.inner.id
    }

    /// Returns the number of servers in the grid.
    #[must_use]
    pub const fn servers(&self) -> u32 {
        self.inner.mesh.servers()
    }

    /// Returns the protocol's state.
    #[must_use]
    pub const fn protocol(&self) -> &P {
        self.inner.protocol.state.get()
    }

    /// Returns a number that changes whenever a handler of the protocol runs.
    #[must_use]
    pub const fn protocol_changes(&self) -> u64 {
        self.inner.protocol.state.changes()
    }

    /// Returns the totals since the server started.
    #[must_use]
    pub const fn counters(&self) -> &Counters {
        &self.inner.out.counters
    }

    /// Returns the current values of the server's gauges.
    #[must_use]
    pub fn gauges(&self) -> Gauges {
        Gauges {
            peers: self.inner.mesh.up_count(),
            unidentified: self.inner.out.gates()[0].unidentified(),
            masters: self.inner.clients.count(),
            lag_bytes: self.inner.mesh.lag(),
            queued_bytes: self.inner.clients.queued_bytes(),
        }
    }

    /// Returns how many connection slots and how much memory clients use, with the limits.
    #[must_use]
    pub const fn client_usage(&self) -> ClientUsage {
        let clients = &self.inner.clients;
        ClientUsage {
            slots: clients.slots_in_use(),
            max_slots: self.inner.limits.masters,
            memory: clients.budget.used(),
            max_memory: clients.budget.limit,
        }
    }

    /// Returns this server's id and those of the peers that are up, in ascending order.
    #[must_use]
    pub fn alive(&self) -> Vec<u32> {
        self.inner.mesh.alive()
    }

    /// Returns why this server is not ready, or `None` if it is: see [`Protocol::unready`].
    #[must_use]
    pub fn unready(&self) -> Option<String> {
        crate::protocol::unready(self.protocol(), &self.inner.mesh, &self.inner.volumes)
    }

    /// Returns the current conditions that need an operator's attention, such as a stalled disk.
    #[must_use]
    pub fn warnings(&self) -> Vec<Warning> {
        let disk = self
            .inner
            .volumes
            .is_stalled()
            .then_some(Warning::DiskStalled);
        disk.into_iter()
            .chain(self.inner.mesh.version_warnings())
            .chain(self.inner.mesh.limit_warnings())
            .chain(self.inner.protocol.state.warnings())
            .collect()
    }

    /// Iterates over the sessions with the peers that are up, by ascending id.
    pub fn sessions(&self) -> impl Iterator<Item = Session> {
        self.inner.mesh.sessions()
    }

    fn erased(&self) -> &AnyNode<'_> {
        &self.inner
    }

    fn erased_mut(&mut self) -> &mut AnyNode<'_> {
        &mut self.inner
    }
}

impl<P: Protocol> Machine for Node<P> {
    type Event = NodeEvent<P::Event>;

    forward!(self, self.erased() => refusal, pending, unsaved, poll_timeout, suspects, input_room,
        client_listener, urgent_input);
    forward!(self, self.erased_mut() => handle_recovered, handle_recovery_done, handle_start,
        handle_accepted, handle_accept_failed, handle_dialled, handle_rights, handle_bytes,
        handle_sent, handle_disconnected, handle_stored, handle_remotes, handle_timeout,
        handle_shutdown, handle_free_space, take_abandoned);

    fn volumes(&self) -> &'static [Volume] {
        if self.inner.volumes.is_ephemeral() {
            &[]
        } else if self.inner.mesh.rollback.is_some() {
            AllVolumes::<P>::LIST
        } else {
            P::VOLUMES
        }
    }

    fn poll(&mut self) -> Option<Action<Self::Event>> {
        let action = self.erased_mut().poll()?;
        Some(action.map(|event| event.map(|()| self.inner.protocol.next_event())))
    }

    fn take_dropped(&mut self) -> Dropped {
        let dropped = self.inner.out.dropped.replace(Dropped::new());
        dropped.unwrap_or_default()
    }

    fn check_invariants(&self) {
        self.inner.mesh.check_invariants();
        self.inner.protocol.state.check_invariants();
    }
}
