//! A runtime of your own: a chat server whose sockets and timers are tokio's.
//!
//!     cargo run --example tokio_runtime

mod runtime;

use chatroom_chat::{ChatServer, Config};
use chatroom_driver::{Addresses, NoObserver, Stop};
use std::error::Error;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

fn main() -> Result<(), Box<dyn Error>> {
    let machine = ChatServer::new(Config::new(0, 1))?;
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let for_clients = TcpListener::bind(any)?.local_addr()?;
    let addresses = Addresses {
        listeners: vec![any, for_clients],
        remotes: [any.into()].into_iter().collect(),
        state: None,
    };

    thread::scope(|scope| {
        let (stopper, stop) = Stop::new()?;
        let guard = stopper.stop_on_drop();
        let server = scope.spawn(move || runtime::run(machine, addresses, NoObserver, &stop));

        // The server may not be listening yet.
        while !server.is_finished() {
            if let Ok(mut client) = TcpStream::connect(for_clients) {
                client.write_all(b"broadcast hello\nget\n")?;
                let reply = BufReader::new(client).lines().next();
                println!("{}", reply.ok_or("the server has left")??);
                break;
            }
            thread::sleep(Duration::from_millis(10));
        }

        drop(guard);
        let outcome = server.join().map_err(|_| "the server panicked")??;
        println!("ended: {outcome:?}");
        Ok(())
    })
}
