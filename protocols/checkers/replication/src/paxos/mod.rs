//! Services on the replicated log, on the simulator. Here are the plans and the checker of its two
//! chats: the lab's chat room, and the chat in total order.
//!
//! Plans, the schedules of simulated runs, have power cuts, slow and lost disks, flipped bits,
//! failing links and changes of the members. Snapshots are frequent, so that servers that were away
//! need them. In one plan of four, links of up to 300 ms or syncs of up to 3 s last to the end; the
//! time limit for progress then grows by twenty times the latency, ten times the sync, and twice
//! any increase of the suspicion timeout.

mod availability;
mod chat;
mod checker;
mod explored;
mod generate;
mod old_disks;
mod readers;
mod servers;

pub use availability::RECOVERY;
pub use chat::Chat;
pub use checker::{
    ACKNOWLEDGED, AGREEMENT, ALIKE, DURABILITY, Judge, ORDER, PROGRESS, PROGRESS_BOUND, VALIDITY,
};
pub use explored::Explored;
pub use readers::OWN;
pub use servers::{Servers, Service};

pub use chatroom_paxos::{ChatRoom, Defect, OrderedChat};

pub(crate) use servers::decoder;

pub(crate) use availability::{Availability, Doubt};
pub use generate::{LAST, draw_durability};
pub(crate) use generate::{
    change_members, draw_snapshot_size, replace_member, tolerated_disk_losses,
};
