//! The replicated key-value store on the simulator: its plans and its checker.
//!
//! The history must be linearizable, with commands that a session repeats counted once. All
//! watchers must see the same revisions without a gap, and a lease must last its time and end soon
//! after. Each request gets one reply. When all servers lose their state, a new history begins,
//! which is checked in the same way and must refuse the ids of earlier ones.
//!
//! Among the properties, `unique` checks that ids are not reused, `expiry` checks how long leases
//! last, `fencing` checks that a key's revisions never fall and that a write conditional on a
//! revision directly follows that revision, `reply` pairs requests with their replies, and `order`
//! checks that those of one connection take effect in order.

mod changes;
mod checker;
mod fencing;
mod generate;
mod ids;
mod leases;
mod linear;
mod losses;
mod pipelines;
mod replies;
mod scope;
pub mod small_disks;

pub use changes::WATCH;
pub use checker::{Judge, LINEARIZABLE, ONCE};
pub use fencing::FENCING;
pub use generate::generate;
pub(crate) use generate::generate_with_greeting;
pub use ids::UNIQUE;
pub use leases::{EXPIRY, LEASE};
pub use linear::check_key;
pub use linear::{Call, Operation, Verdict, check_linearizable, parse_operation};
pub use replies::REPLY;

use crate::paxos::{Service, decoder};
use chatroom_paxos::{KeyValue, Sessions};
use chatroom_sim::generate::{Draft, Profile};
use chatroom_sim::plan::Plan;
use chatroom_sim::sometimes::Sometimes;

/// The key-value store, whose clients may have sessions.
pub type Store = Sessions<KeyValue>;

impl Service for Store {
    type Judge = Judge;

    const OPTIONS: &'static str = " --protocol kv";

    fn draft(seed: u64, profile: Profile) -> Draft<'static> {
        generate(seed, profile)
    }

    fn judge(plan: &Plan) -> Judge {
        Judge::new(plan).with_monitor(decoder(plan))
    }

    fn sometimes(checker: &mut Judge) -> Sometimes {
        checker.sometimes()
    }
}
