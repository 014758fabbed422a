//! Tests of a node in memory, with small protocols written for them.

mod advice;
mod bytes;
mod crash;
mod crowd;
mod direct;
mod durable;
mod hand_over;
mod random;
mod services;
mod shutdown;
mod versions;
