//! The simulated servers of each protocol.
//!
//! The *explorer* is the model checker. A *driver* does the I/O for a server's logic.

use crate::InjectedBug;
use chatroom_agents_checker::agents::{self, AgentServers, WithBackups};
use chatroom_chat_world::chat::{self, ChatServers, Explored, broken_servers, server};
use chatroom_process::Driven;
use chatroom_replication_checker::chain::{self, ChainServers};
use chatroom_replication_checker::commit;
use chatroom_replication_checker::kv::Store;
use chatroom_replication_checker::kv::small_disks::WithSmallDisks;
use chatroom_replication_checker::paxos::{self, ChatRoom, OrderedChat, Servers, Service};
use chatroom_serve::{Choice, CommitBy};
use chatroom_sim::explore::AnyModel;
use chatroom_sim::subject::{AnySubject, erased};
use chatroom_test::EntityServers;
use clap::ValueEnum;
use clap::builder::PossibleValue;
use std::sync::LazyLock;

type Subject = Box<dyn AnySubject + Sync>;

/// A value of `--protocol`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// A protocol of `chatroom serve`.
    Served(Choice),
    /// To a server entities are agents, but their simulation has other clients and checkers.
    Entities,
}

#[cfg(test)]
impl Protocol {
    /// Returns all protocols, also those that `--protocol` alone does not select.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        let served = Choice::ALL.iter().copied().map(Self::Served);
        served.chain([Self::Entities])
    }
}

impl ValueEnum for Protocol {
    fn value_variants<'a>() -> &'a [Self] {
        static ALL: LazyLock<Vec<Protocol>> = LazyLock::new(|| {
            let served = Choice::value_variants()
                .iter()
                .copied()
                .map(Protocol::Served);
            served.chain([Protocol::Entities]).collect()
        });
        &ALL
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        match self {
            Self::Served(choice) => choice.to_possible_value(),
            Self::Entities => Some(
                PossibleValue::new("entities")
                    .help("Servers that host entities, with a built-in application"),
            ),
        }
    }
}

/// The ways to simulate one protocol.
pub(crate) struct Simulation {
    /// The servers on the simulator's own driver.
    pub(crate) servers: Subject,
    /// The servers on the production driver if it supports them, always without an injected bug.
    pub(crate) driven: Option<Subject>,
    /// The model for the explorer, if it supports these servers.
    pub(crate) model: Option<Box<dyn AnyModel>>,
    /// The name and description of each bug that can be injected.
    pub(crate) bugs: Vec<(&'static str, &'static str)>,
}

macro_rules! simulations {
    ($($(#[$about:meta])* $variant:ident: $name:literal, $type:ty, $options:expr, $server:expr, $simulation:expr;)*) => {
        impl Simulation {
            /// Returns the simulations of `protocol`, optionally with an injected bug or a specific
            /// atomic commit algorithm.
            pub(crate) fn new(protocol: Protocol, bug: Option<InjectedBug>, by: Option<CommitBy>) -> Self {
                match protocol {
                    $(Protocol::Served(Choice::$variant) => $simulation(bug, by),)*
                    Protocol::Entities => entities(bug),
                }
            }
        }
    };
}
chatroom_serve::protocols!(simulations);

fn chat(bug: Option<InjectedBug>, _: Option<CommitBy>) -> Simulation {
    chat_without(bug, &[])
}

/// Returns the simulations of the chat without some of its optional checks.
pub(crate) fn chat_without(bug: Option<InjectedBug>, checks: &[&'static str]) -> Simulation {
    let correct = ChatServers::new(server).without(checks);
    let (servers, model): (Subject, Box<dyn AnyModel>) = match bug {
        Some(InjectedBug::Chat(bug)) => {
            let broken = broken_servers(bug).without(checks);
            let model = Explored::new(broken.make).without(checks);
            (Box::new(broken), Box::new(model))
        }
        _ => (
            Box::new(correct.clone()),
            Box::new(Explored::new(server).without(checks)),
        ),
    };
    Simulation {
        servers,
        driven: Some(Box::new(Driven::new(erased(correct)))),
        model: Some(model),
        bugs: chat::broken::Defect::ALL
            .iter()
            .map(|bug| (bug.name(), bug.about()))
            .collect(),
    }
}

fn commit(bug: Option<InjectedBug>, by: Option<CommitBy>) -> Simulation {
    let by = by.unwrap_or(CommitBy::ThreePhases);
    let bug = match bug {
        Some(InjectedBug::Commit(bug)) => Some(bug),
        _ => None,
    };
    let (servers, is_explored): (Subject, _) = match (bug, by) {
        (Some(bug), _) if bug.is_of_paxos_commit() => {
            (Box::new(commit::broken_paxos_servers(bug)), false)
        }
        (Some(bug), _) => (Box::new(commit::broken_servers(bug)), true),
        (None, CommitBy::ThreePhases) => (Box::new(commit::servers()), true),
        (None, by) => (Box::new(commit::paxos_servers(by.faults())), false),
    };
    Simulation {
        servers,
        driven: Some(Box::new(Driven::new(erased(commit::servers())))),
        model: is_explored.then(|| Box::new(commit::Explored::new(bug)) as _),
        bugs: commit::Defect::ALL
            .iter()
            .map(|bug| (bug.name(), bug.about()))
            .collect(),
    }
}

fn chain(bug: Option<InjectedBug>, _: Option<CommitBy>) -> Simulation {
    Simulation {
        servers: Box::new(match bug {
            Some(InjectedBug::Chain(bug)) => ChainServers(Some(bug)),
            _ => ChainServers(None),
        }),
        driven: Some(Box::new(Driven::new(erased(ChainServers(None))))),
        model: None,
        bugs: chain::Defect::ALL
            .iter()
            .map(|bug| (bug.name(), bug.about()))
            .collect(),
    }
}

fn replicated<S: Service>(bug: Option<InjectedBug>, _: Option<CommitBy>) -> Simulation {
    Simulation {
        servers: Box::new(Servers::<S>::new(paxos_bug(bug))),
        driven: Some(Box::new(Driven::new(erased(Servers::<S>::new(None))))),
        model: None,
        bugs: paxos::Defect::ALL
            .iter()
            .map(|bug| (bug.name(), bug.about()))
            .collect(),
    }
}

fn store(bug: Option<InjectedBug>, by: Option<CommitBy>) -> Simulation {
    Simulation {
        servers: Box::new(WithSmallDisks(Servers::<Store>::new(paxos_bug(bug)))),
        ..replicated::<Store>(bug, by)
    }
}

/// The lab's chat room, which the explorer supports too.
fn chat_room(bug: Option<InjectedBug>, by: Option<CommitBy>) -> Simulation {
    Simulation {
        model: Some(Box::new(paxos::Explored::new(paxos_bug(bug)))),
        ..replicated::<ChatRoom>(bug, by)
    }
}

/// The test application of agents that call each other, in many configurations.
fn agents(bug: Option<InjectedBug>, _: Option<CommitBy>) -> Simulation {
    Simulation {
        servers: match bug {
            Some(InjectedBug::Agents(bug)) => {
                Box::new(WithBackups::new(agents::broken_servers(bug), Some(bug)))
            }
            _ => Box::new(WithBackups::new(AgentServers::default(), None)),
        },
        driven: Some(Box::new(Driven::new(erased(AgentServers::default())))),
        model: None,
        bugs: agents::Flaw::ALL
            .iter()
            .map(|bug| (bug.name(), bug.about()))
            .collect(),
    }
}

fn entities(bug: Option<InjectedBug>) -> Simulation {
    Simulation {
        servers: Box::new(WithSmallDisks(match bug {
            Some(InjectedBug::Entities(servers)) => servers,
            _ => EntityServers::default(),
        })),
        driven: None,
        model: None,
        bugs: EntityServers::injected_bugs()
            .map(|name| (name, ""))
            .collect(),
    }
}

fn paxos_bug(bug: Option<InjectedBug>) -> Option<paxos::Defect> {
    match bug {
        Some(InjectedBug::Paxos(bug)) => Some(bug),
        _ => None,
    }
}
