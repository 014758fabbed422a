//! The replicated key-value store on the simulator: its plans and its judge.
//!
//! The history must be linearizable, with commands that a session repeats counted once. All
//! watchers must see the same revisions without a gap, and no lease may end early.

mod changes;
mod generate;
mod judge;
mod linear;

pub use changes::{LEASE, WATCH};
pub use generate::generate;
pub use judge::{Judge, LINEARIZABLE, ONCE};
pub use linear::{Call, Operation, Verdict, check_linearizable, parse_operation};

use crate::paxos::Service;
use chatroom_paxos::{KeyValue, Sessions};
use chatroom_sim::generate::Profile;
use chatroom_sim::plan::Plan;
use chatroom_sim::sometimes::Sometimes;

/// The key-value store, whose clients may have sessions.
pub type Store = Sessions<KeyValue>;

impl Service for Store {
    type Judge = Judge;

    const OPTIONS: &'static str = " --protocol kv";

    fn plan(seed: u64, profile: Profile) -> Plan {
        generate(seed, profile)
    }

    fn judge(plan: &Plan) -> Judge {
        Judge::new(plan)
    }

    fn sometimes(judge: &mut Judge) -> Sometimes {
        judge.sometimes()
    }
}
