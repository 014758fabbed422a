//! A chat server inside a tokio program. The server runs on a blocking thread, and the program talks
//! to it through its client port and a channel of events.
//!
//!     cargo run --example tokio_host

use chatroom_chat::{ChatEvent, ChatServer, Config, NodeEvent};
use chatroom_core::Instant;
use chatroom_driver::{Addresses, Observer, Stop};
use std::error::Error;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::broadcast;

/// An observer that passes the delivered messages on to tasks.
struct Deliveries(broadcast::Sender<String>);

impl Observer<ChatServer> for Deliveries {
    fn handle_event(&mut self, _: Instant, event: &NodeEvent) {
        if let NodeEvent::Protocol(ChatEvent::Delivered { text, .. }) = event {
            // This never blocks. A receiver that falls behind gets the error `Lagged`.
            let _ = self.0.send(text.to_string());
        }
    }

    fn inspect(&mut self, _: Instant, _: &ChatServer) {}
}

fn main() -> Result<(), Box<dyn Error>> {
    // `#[tokio::main]` does the same. Dropping the runtime waits for its blocking threads.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(host())
}

async fn host() -> Result<(), Box<dyn Error>> {
    let mut config = Config::new(0, 1);
    config.observe = true;
    config.incarnation = chatroom_cli::serve::incarnation();
    let machine = ChatServer::new(config)?;
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let for_clients = TcpListener::bind(any)?.local_addr()?;
    let addresses = Addresses {
        listeners: vec![any, for_clients],
        remotes: [any.into()].into_iter().collect(),
        state: None,
    };
    let (sender, mut deliveries) = broadcast::channel(1024);

    let (stopper, stop) = Stop::new()?;
    let guard = stopper.stop_on_drop();
    let server = tokio::task::spawn_blocking(move || {
        chatroom_runtime_std::run(machine, addresses, Deliveries(sender), &stop)
    });

    let mut client = loop {
        match TcpStream::connect(for_clients).await {
            Ok(client) => break client,
            Err(_) if server.is_finished() => {
                let outcome = server.await??;
                return Err(format!("the server ended early: {outcome:?}").into());
            }
            // The server is not listening yet.
            Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    };
    client.write_all(b"broadcast hello from tokio\n").await?;
    println!("delivered: {}", deliveries.recv().await?);

    drop(guard);
    println!("ended: {:?}", server.await??);
    Ok(())
}
