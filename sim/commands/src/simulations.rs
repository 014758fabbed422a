//! The simulated servers of each protocol.

use crate::Flaw;
use chatroom_cli::commit_by::CommitBy;
#[cfg(unix)]
use chatroom_process::Driven;
use chatroom_serve::Choice;
use chatroom_sim::explore::AnyModel;
use chatroom_sim::subject::AnySubject;
#[cfg(unix)]
use chatroom_sim::subject::erased;
use chatroom_worlds::agents::{self, AgentServers};
use chatroom_worlds::chain::{self, ChainServers};
use chatroom_worlds::chat::{self, ChatServers, Explored, broken_servers, server};
use chatroom_worlds::commit;
use chatroom_worlds::kv::Store;
use chatroom_worlds::paxos::{self, ChatRoom, OrderedChat, Servers, Service};

type Subject = Box<dyn AnySubject + Sync>;

/// What can be done with the servers of a protocol.
pub(crate) struct Simulation {
    /// The servers on the simulator's own driver.
    pub(crate) servers: Subject,
    /// Those without a defect on the production driver.
    #[cfg(unix)]
    pub(crate) driven: Subject,
    /// The model for the explorer, if it supports these servers.
    pub(crate) model: Option<Box<dyn AnyModel>>,
    /// Lists the intentionally broken servers.
    pub(crate) defects: fn() -> Vec<String>,
}

macro_rules! simulations {
    ($($(#[$about:meta])* $variant:ident: $name:literal, $type:ty, $options:expr, $server:expr, $simulation:expr;)*) => {
        impl Simulation {
            /// Returns the servers of a protocol, with a defect or an algorithm of atomic commit.
            pub(crate) fn new(protocol: Choice, flaw: Option<Flaw>, by: Option<CommitBy>) -> Self {
                match protocol {
                    $(Choice::$variant => $simulation(flaw, by),)*
                }
            }
        }
    };
}
chatroom_serve::protocols!(simulations);

fn chat(flaw: Option<Flaw>, _: Option<CommitBy>) -> Simulation {
    let (servers, model): (Subject, Box<dyn AnyModel>) = match flaw {
        Some(Flaw::Chat(defect)) => {
            let broken = broken_servers(defect);
            let make = broken.make;
            (Box::new(broken), Box::new(Explored(make)))
        }
        _ => (
            Box::new(ChatServers::new(server)),
            Box::new(Explored(server)),
        ),
    };
    Simulation {
        servers,
        #[cfg(unix)]
        driven: Box::new(Driven::new(erased(ChatServers::new(server)))),
        model: Some(model),
        defects: || {
            let all = chat::broken::Defect::ALL.iter();
            let line = |it: &chat::broken::Defect| {
                format!("{:<16}{:<19}{}", it.name(), it.property(), it.about())
            };
            all.map(line).collect()
        },
    }
}

fn commit(flaw: Option<Flaw>, by: Option<CommitBy>) -> Simulation {
    let by = by.unwrap_or(CommitBy::ThreePhases);
    let defect = match flaw {
        Some(Flaw::Commit(defect)) => Some(defect),
        _ => None,
    };
    let (servers, is_explored): (Subject, _) = match (defect, by) {
        (Some(defect), _) if defect.is_of_paxos_commit() => {
            (Box::new(commit::broken_paxos_servers(defect)), false)
        }
        (Some(defect), _) => (Box::new(commit::broken_servers(defect)), true),
        (None, CommitBy::ThreePhases) => (Box::new(commit::servers()), true),
        (None, by) => (Box::new(commit::paxos_servers(by.faults())), false),
    };
    Simulation {
        servers,
        #[cfg(unix)]
        driven: Box::new(Driven::new(erased(commit::servers()))),
        model: is_explored.then(|| Box::new(commit::Explored::new(defect)) as _),
        defects: || {
            let all = commit::Defect::ALL.iter();
            all.map(|it| format!("{:<21}{}", it.name(), it.about()))
                .collect()
        },
    }
}

fn chain(flaw: Option<Flaw>, _: Option<CommitBy>) -> Simulation {
    Simulation {
        servers: Box::new(match flaw {
            Some(Flaw::Chain(defect)) => ChainServers(Some(defect)),
            _ => ChainServers(None),
        }),
        #[cfg(unix)]
        driven: Box::new(Driven::new(erased(ChainServers(None)))),
        model: None,
        defects: || {
            let line = |it: &chain::Defect| format!("{:<21}{}", it.name(), it.about());
            chain::Defect::ALL.iter().map(line).collect()
        },
    }
}

fn replicated<S: Service>(flaw: Option<Flaw>, _: Option<CommitBy>) -> Simulation {
    Simulation {
        servers: Box::new(Servers::<S>::new(defect_of_paxos(flaw))),
        #[cfg(unix)]
        driven: Box::new(Driven::new(erased(Servers::<S>::new(None)))),
        model: None,
        defects: || {
            let all = paxos::Defect::ALL.iter();
            all.map(|it| format!("{:<21}{}", it.name(), it.about()))
                .collect()
        },
    }
}

/// The lab's chat room, which the explorer supports too.
fn chat_room(flaw: Option<Flaw>, by: Option<CommitBy>) -> Simulation {
    Simulation {
        model: Some(Box::new(paxos::Explored::new(defect_of_paxos(flaw)))),
        ..replicated::<ChatRoom>(flaw, by)
    }
}

/// A chain of agents, in many compositions.
fn agents(flaw: Option<Flaw>, _: Option<CommitBy>) -> Simulation {
    Simulation {
        servers: match flaw {
            Some(Flaw::Agents(flaw)) => Box::new(agents::broken_servers(flaw)),
            _ => Box::new(AgentServers::default()),
        },
        #[cfg(unix)]
        driven: Box::new(Driven::new(erased(AgentServers::default()))),
        model: None,
        defects: || {
            let all = agents::Flaw::ALL.iter();
            all.map(|it| format!("{:<21}{}", it.name(), it.about()))
                .collect()
        },
    }
}

fn defect_of_paxos(flaw: Option<Flaw>) -> Option<paxos::Defect> {
    match flaw {
        Some(Flaw::Paxos(defect)) => Some(defect),
        _ => None,
    }
}
