//! Client connections to servers.

use crate::grid::Grid;
use crate::settings::{Source, Watched};
use chatroom_tls::rustls::pki_types::ServerName;
use chatroom_tls::{Holder, Identity};
use futures_rustls::TlsConnector;
use smol::future::or;
use smol::io::{AsyncRead, AsyncWrite, split};
use smol::net::TcpStream;
use smol::{Async, Timer};
use std::io;
use std::net::{self, Ipv4Addr};
use std::time::Duration;

/// The timeout for a connection with its TLS handshake.
const DIAL: Duration = Duration::from_secs(2);

/// The read half and the write half of a connection.
pub(crate) type Connection = (Box<dyn AsyncRead + Unpin>, Box<dyn AsyncWrite + Unpin>);

impl Grid {
    /// Connects to a server as a client.
    pub(crate) async fn connect(&self, id: usize) -> io::Result<Connection> {
        let late = async {
            Timer::after(DIAL).await;
            Err(io::ErrorKind::TimedOut.into())
        };
        or(self.dial(id), late).await
    }

    /// Connects to a port of a server on this machine.
    pub(crate) async fn dial_server(
        &self,
        id: usize,
        port: u16,
    ) -> io::Result<Async<net::TcpStream>> {
        match self.networks().cloned() {
            None => Async::<net::TcpStream>::connect((Ipv4Addr::LOCALHOST, port)).await,
            Some(networks) => {
                Async::new(smol::unblock(move || networks.of(id).connect(port)).await?)
            }
        }
    }

    async fn dial(&self, id: usize) -> io::Result<Connection> {
        if self.networks().is_some() {
            let stream = TcpStream::from(self.dial_server(id, self.ports[id].0).await?);
            return Ok((Box::new(stream.clone()), Box::new(stream)));
        }
        let address = self.addresses[id].clone();
        let stream = smol::unblock(move || chatroom_driver::connect(address, DIAL)).await?;
        let stream = TcpStream::from(Async::new(stream)?);
        let Source::Watched(Watched {
            name,
            credentials: Some(credentials),
            ..
        }) = &self.settings.source
        else {
            return Ok((Box::new(stream.clone()), Box::new(stream)));
        };
        // The certificate names a node of the grid, not a host.
        let host = ServerName::try_from("node").map_err(io::Error::other)?;
        let connector = TlsConnector::from(credentials.client());
        let stream = connector.connect(host, stream).await?;
        let (_, session) = stream.get_ref();
        let certificate = session.peer_certificates().and_then(<[_]>::first);
        let expected = Identity {
            grid: name.clone(),
            holder: Holder::Node(id as u32),
        };
        match credentials.identify(certificate.map_or(&[][..], |each| each)) {
            Ok(found) if found == expected => {}
            Ok(found) => {
                return Err(io::Error::other(format!(
                    "the server at this address is {found}"
                )));
            }
            Err(why) => return Err(io::Error::other(format!("its certificate {why}"))),
        }
        let (reads, writes) = split(stream);
        Ok((Box::new(reads), Box::new(writes)))
    }
}
