//! A chat server inside another program: two servers on threads of this process, a client, and an
//! observer that receives what is delivered.
//!
//!     cargo run --example embedded

use chatroom_chat::{ChatEvent, ChatServer, Config, NodeEvent};
use chatroom_core::Instant;
use chatroom_driver::{Addresses, Observer, Stop};
use std::error::Error;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;

/// An observer that sends each chat message that its server delivers to a channel.
struct Deliveries {
    id: u32,
    sender: mpsc::Sender<String>,
}

impl Observer<ChatServer> for Deliveries {
    fn handle_event(&mut self, _: Instant, event: &NodeEvent) {
        if let NodeEvent::Protocol(ChatEvent::Delivered { sender, text, .. }) = event {
            let line = format!("server {} received from {sender}: {text}", self.id);
            // The receiver may no longer exist.
            let _ = self.sender.send(line);
        }
    }

    fn inspect(&mut self, _: Instant, _: &ChatServer) {}
}

/// Returns `count` loopback addresses whose ports are currently unused.
fn free(count: usize) -> Result<Vec<SocketAddr>, Box<dyn Error>> {
    let listeners: Vec<_> = (0..count)
        .map(|_| TcpListener::bind("127.0.0.1:0"))
        .collect::<Result<_, _>>()?;
    let addresses = listeners.iter().map(TcpListener::local_addr);
    Ok(addresses.collect::<Result<_, _>>()?)
}

fn main() -> Result<(), Box<dyn Error>> {
    let addresses = free(4)?;
    let (links, masters) = addresses.split_at(2);
    let (sender, deliveries) = mpsc::channel();
    let mut servers = Vec::new();
    for id in 0..2 {
        let mut config = Config::new(id, 2);
        config.observe = true;
        config.incarnation = chatroom_cli::serve::incarnation();
        let server = ChatServer::new(config)?;
        let addresses = Addresses {
            listeners: vec![links[id as usize], masters[id as usize]],
            remotes: links.iter().copied().map(Into::into).collect(),
            state: None,
        };
        let sender = sender.clone();
        let (stopper, stop) = Stop::new()?;
        // If this function fails early, dropping the guard stops the server.
        let guard = stopper.stop_on_drop();
        let thread = std::thread::spawn(move || {
            chatroom_runtime_std::run(server, addresses, Deliveries { id, sender }, &stop)
        });
        servers.push((guard, thread));
    }

    let mut client = loop {
        // The server may not be listening yet.
        match TcpStream::connect(masters[0]) {
            Ok(client) => break client,
            Err(_) if !servers[0].1.is_finished() => std::thread::yield_now(),
            Err(error) => return Err(error.into()),
        }
    };
    let mut replies = BufReader::new(client.try_clone()?).lines();
    let mut alive = String::new();
    while alive != "alive 0,1" {
        client.write_all(b"alive\n")?;
        alive = replies.next().ok_or("the server has left")??;
    }
    client.write_all(b"broadcast hello from outside\n")?;
    for _ in 0..2 {
        println!("{}", deliveries.recv()?);
    }

    for (guard, thread) in servers {
        drop(guard);
        let outcome = thread.join().map_err(|_| "a server panicked")??;
        println!("ended: {outcome:?}");
    }
    Ok(())
}
