//! Chain replication of a playlist on the simulator: its plans and its checker.

mod checker;
mod generate;

pub use chatroom_chain::Defect;
pub use checker::{ACKNOWLEDGED, Judge, LINEARIZABLE, ONE_CHAIN, PROGRESS, PROPAGATION};

use chatroom_chain::{Broken, Chain, Options};
use chatroom_chat_world::advice::refused;
use chatroom_core::{Config, Node};
use chatroom_sim::engine::{Spawn, World};
use chatroom_sim::generate::{Draft, Profile};
use chatroom_sim::lines::ByLine;
use chatroom_sim::plan::{Plan, PlanError};
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::subject::Subject;
use chatroom_sim::trace::{Record, RecordKind};

/// The servers of a chain, all with the same injected bug or with none.
#[derive(Clone, Copy, Debug, Default)]
pub struct ChainServers(pub Option<Defect>);

impl World for ChainServers {
    type Machine = Node<Chain<Broken>>;

    fn spawn(&self, args: &Spawn) -> Self::Machine {
        let mut config = Config::<Options<Broken>>::new(args.host.0.into(), args.hosts.into());
        config.seed = args.seed;
        config.incarnation = u64::from(args.incarnation) + 1;
        config.observe = true;
        config.protocol.rules = Broken(self.0);
        Node::new(config).expect("the defaults are within their bounds")
    }
}

impl Subject for ChainServers {
    type World = Self;
    type Judge = ByLine<Judge>;

    fn draft(&self, seed: u64, profile: Profile) -> Draft<'_> {
        generate::generate(seed, profile)
    }

    fn prepare(&self, plan: &Plan) -> Result<(Self, Self::Judge), PlanError> {
        Ok((*self, ByLine::new(Judge::new(plan))))
    }

    fn checks_trial_runs(&self) -> bool {
        true
    }

    fn default_profile(&self) -> Profile {
        Profile::Crash
    }

    fn options(&self) -> String {
        let broken = self.0.map(|bug| format!(" --broken {bug}"));
        format!(" --protocol chain{}", broken.unwrap_or_default())
    }

    fn advice(plan: &Plan) -> Vec<String> {
        refused::<Chain>(plan).into_iter().collect()
    }

    fn known_notes(&self) -> Option<&[&str]> {
        Some(&[])
    }

    fn sometimes(mut checker: Self::Judge) -> Sometimes {
        checker.observer().sometimes()
    }

    fn log(record: &Record) -> Option<String> {
        let update = record.text.strip_prefix("appended ")?;
        (record.kind == RecordKind::Event).then(|| update.to_owned())
    }
}
