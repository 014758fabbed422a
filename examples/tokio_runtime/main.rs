//! A runtime of your own: the program `chatroom`, with servers whose sockets and timers are tokio's.
//!
//!     cargo run --example tokio_runtime -- serve 0 1 10000 --log info

mod runtime;

use runtime::Tokio;
use std::process::ExitCode;

fn main() -> ExitCode {
    chatroom_host::set_runtime::<Tokio>("tokio");
    chatroom::main()
}
