//! Tests of a node in memory, with small protocols written for them.

mod bytes;
mod crash;
mod crowd;
mod hand_over;
mod services;
mod shutdown;
mod versions;
