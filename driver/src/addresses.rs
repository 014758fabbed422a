//! The addresses that a machine (a server's logic without I/O, not a computer) uses, and the
//! directory for its files.

use crate::Remotes;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The addresses that a machine's listener and remote ids refer to.
#[derive(Clone, Debug, Default)]
pub struct Addresses {
    /// The addresses to listen on, by [`ListenerId`](chatroom_machine::ListenerId). Port 0 lets the
    /// system choose.
    pub listeners: Vec<SocketAddr>,
    /// The addresses of other machines.
    pub remotes: Remotes,
    /// The directory for the machine's [volumes](chatroom_machine::Machine::volumes), required if
    /// there are any. Created if it does not exist, and locked during the run.
    pub state: Option<PathBuf>,
}
