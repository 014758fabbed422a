//! The list of a node's services, each with its protocol and options.

use super::{ServiceEvent, Services};
use crate::config::{Config, ConfigError};
use crate::node::{Hosted, Node};
use crate::protocol::Protocol;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_machine::Mapped;
use core::fmt;
use core::hash::{Hash, Hasher};

/// The services of a node that runs [`Services`], by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ServiceList(Vec<Entry>);

/// A service with its options. Entries are compared by name, protocol and the `Debug` output of
/// their options.
#[derive(Clone)]
struct Entry {
    name: Arc<str>,
    options: Arc<dyn AnyOptions>,
    is_essential: bool,
}

/// The options of any protocol.
trait AnyOptions: Send + Sync {
    fn check(&self) -> Result<(), ConfigError>;

    /// Creates a node with the protocol, for the server that `config` describes.
    fn node(
        &self,
        config: &Config<ServiceList>,
        name: &str,
        restarts: u64,
    ) -> Result<Box<dyn Hosted>, ConfigError>;

    /// See [`Node::advice`].
    fn advice(&self, host: &Config<ServiceList>, catch: &dyn Fn(&mut dyn FnMut())) -> Vec<String>;

    fn text(&self) -> String;
}

/// The options of `P`.
struct OptionsOf<P: Protocol>(P::Options);

impl<P: Protocol> OptionsOf<P> {
    /// Returns the service's configuration, given that of its host.
    fn config(&self, host: &Config<ServiceList>) -> Config<P::Options> {
        Config {
            id: host.id,
            servers: host.servers,
            grid: host.grid.clone(),
            clients: host.clients.clone(),
            seed: host.seed,
            incarnation: host.incarnation,
            observe: host.observe,
            ephemeral: host.ephemeral,
            times: host.times.clone(),
            limits: host.limits.clone(),
            protocol: self.0.clone(),
        }
    }
}

impl<P: Protocol + 'static> AnyOptions for OptionsOf<P>
where
    Node<P>: Send,
    P::Event: Send + Sync,
    P::Options: Send + Sync,
{
    fn check(&self) -> Result<(), ConfigError> {
        P::check(&self.0)
    }

    fn node(
        &self,
        config: &Config<ServiceList>,
        name: &str,
        restarts: u64,
    ) -> Result<Box<dyn Hosted>, ConfigError> {
        let node = Node::<P>::new(self.config(config))?;
        let node = node.hosted(name, restarts);
        Ok(Box::new(Mapped::new(node, ServiceEvent::new)))
    }

    fn advice(&self, host: &Config<ServiceList>, catch: &dyn Fn(&mut dyn FnMut())) -> Vec<String> {
        Node::<P>::advice(&self.config(host), catch)
    }

    fn text(&self) -> String {
        format!("{} {:?}", P::WORD, self.0)
    }
}

impl ServiceList {
    /// Returns a list without services.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a service with the protocol `P`. Clients that do not select a service use the first one
    /// in the list.
    #[must_use]
    pub fn with<P: Protocol + 'static>(mut self, name: &str, options: P::Options) -> Self
    where
        Node<P>: Send,
        P::Event: Send + Sync,
        P::Options: Send + Sync,
    {
        self.0.push(Entry {
            name: name.into(),
            options: Arc::new(OptionsOf::<P>(options)),
            is_essential: false,
        });
        self
    }

    /// Marks the most recently added service as essential. If it crashes, or refuses its stored
    /// state, the whole node halts. Non-essential services are restarted after a crash.
    #[must_use]
    pub fn essential(mut self) -> Self {
        if let Some(last) = self.0.last_mut() {
            last.is_essential = true;
        }
        self
    }

    /// Checks that the list is not empty, that names are valid and unique, and that all options are
    /// valid.
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        if self.0.is_empty() {
            return Err(ConfigError::Service(Box::default()));
        }
        for (at, Entry { name, options, .. }) in self.0.iter().enumerate() {
            let valid = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.".contains(byte);
            let is_name = (1..=Services::MAX_NAME).contains(&name.len());
            let is_known = self.0[..at].iter().any(|before| before.name == *name);
            if !is_name || !name.as_bytes().iter().all(valid) || is_known {
                return Err(ConfigError::Service((**name).into()));
            }
            options.check()?;
        }
        Ok(())
    }

    pub(super) fn is_essential(&self, index: usize) -> bool {
        self.0[index].is_essential
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.0.iter().map(|entry| &entry.name)
    }

    /// Returns the [advice](Node::advice) for all services, each sentence with the service's name.
    pub(super) fn advice(
        &self,
        host: &Config<Self>,
        catch: &dyn Fn(&mut dyn FnMut()),
    ) -> Vec<String> {
        let mut advice = Vec::new();
        for Entry { name, options, .. } in &self.0 {
            let sentences = options.advice(host, catch).into_iter();
            advice.extend(sentences.map(|sentence| format!("In the service {name}, {sentence}")));
        }
        advice
    }

    /// Creates the node of a service that has restarted this many times.
    pub(super) fn node(
        &self,
        index: usize,
        config: &Config<Self>,
        restarts: u64,
    ) -> Result<Box<dyn Hosted>, ConfigError> {
        let Entry { name, options, .. } = &self.0[index];
        options.node(config, name, restarts)
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.name, self.options.text())
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name && self.options.text() == other.options.text()
    }
}

impl Eq for Entry {}

impl Hash for Entry {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.name, self.options.text()).hash(state);
    }
}
