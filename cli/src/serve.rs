//! What a program needs to run a server without [`run_with`](crate::run_with).

pub use chatroom_host::process::incarnation;
