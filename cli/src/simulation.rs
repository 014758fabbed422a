//! The items of [`chatroom_simulation`] that define a simulation. [`run_with`](crate::run_with)
//! turns one into the `sim` commands of a program.

pub use chatroom_simulation::{Checker, Choice, Cluster, Profile, Simulation};
