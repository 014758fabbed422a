//! A client's connection to a server, with TLS if the server requires it.

use chatroom_serve::failure::Failure;
use chatroom_serve::output::print_error;
use chatroom_serve::{ClientAddresses, GridFile};
use chatroom_tls::rustls::ClientConnection;
use chatroom_tls::{Credentials, Files, Identity, NodeNames, is_supported};
use clap::Args;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The maximum number of bytes per read.
const CHUNK_SIZE: usize = 16 << 10;
pub(crate) const HINT: &str = "`chatroom cert client GRID write` creates the certificate and key, `chatroom cert ca GRID` the authority; \
                    see docs/OPERATIONS.md in Chatroom's source";

/// A client's credentials for servers with TLS.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Servers with TLS")]
pub(crate) struct Tls {
    /// The client's certificate, in PEM.
    #[arg(long, env = "CHATROOM_TLS_CERT", hide_env_values = true, value_name = "FILE", requires_all = ["tls_key", "tls_ca"])]
    tls_cert: Option<PathBuf>,
    /// The private key of that certificate, in PEM.
    #[arg(
        long,
        env = "CHATROOM_TLS_KEY",
        hide_env_values = true,
        value_name = "FILE",
        requires = "tls_cert"
    )]
    tls_key: Option<PathBuf>,
    /// The trusted certificate authorities, in PEM.
    #[arg(
        long,
        env = "CHATROOM_TLS_CA",
        value_name = "FILE",
        requires = "tls_cert"
    )]
    tls_ca: Option<PathBuf>,
    /// Certificate revocation lists, in PEM.
    #[arg(
        long,
        env = "CHATROOM_TLS_CRL",
        value_name = "FILE",
        requires = "tls_cert"
    )]
    tls_crl: Option<PathBuf>,
    /// The grid's file, if DNS names identify its servers (`tls-name`).
    #[arg(
        long,
        env = "CHATROOM_TLS_GRID",
        value_name = "FILE",
        requires = "tls_cert"
    )]
    tls_grid: Option<PathBuf>,
}

/// The given files, the credentials in them, and the client's identity.
pub(crate) type ClientCredentials = (Files, Credentials, Identity);

impl Tls {
    /// Reads the given credentials. Returns `None` for servers without TLS.
    pub(crate) fn read(&self) -> Result<Option<ClientCredentials>, Failure> {
        let (Some(certificate), Some(key), Some(roots)) =
            (&self.tls_cert, &self.tls_key, &self.tls_ca)
        else {
            return Ok(None);
        };
        let files = Files {
            certificate: certificate.clone(),
            key: key.clone(),
            roots: roots.clone(),
            revoked: self.tls_crl.clone(),
        };
        let nodes = match &self.tls_grid {
            Some(path) => GridFile::read(path)?.node_names(),
            None => NodeNames::default(),
        };
        let (credentials, identity) = read(&files, nodes)?;
        Ok(Some((files, credentials, identity)))
    }

    /// Returns a dialler with these credentials.
    pub(crate) fn dialler(&self) -> Result<Dialler, Failure> {
        match self.read()? {
            Some((_, credentials, _)) => Dialler::with(credentials),
            None => Ok(Dialler(None)),
        }
    }
}

/// Reads a client's credentials and its identity. `nodes` are the servers that DNS names identify.
pub(crate) fn read(files: &Files, nodes: NodeNames) -> Result<(Credentials, Identity), Failure> {
    if !is_supported() {
        return Err(Failure::denied(
            "this processor lacks instructions that TLS requires",
            "run this on another machine",
        ));
    }
    let credentials = Credentials::read(files).map_err(|error| Failure::denied(error, HINT))?;
    credentials.set_nodes(nodes);
    if let Some(warning) = chatroom_serve::overdue_list(files, &credentials) {
        print_error(format!("warning: {warning}\n").as_bytes());
    }
    let identity = credentials.identity().map_err(|why| {
        let shown = files.certificate.display();
        Failure::denied(format!("{shown} {why}"), HINT)
    })?;
    Ok((credentials, identity))
}

#[derive(Clone, Debug)]
pub(crate) struct Dialler(pub(crate) Option<chatroom_client::Tls>);

impl Dialler {
    fn with(credentials: Credentials) -> Result<Self, Failure> {
        match chatroom_client::Tls::new(credentials) {
            Ok(tls) => Ok(Self(Some(tls))),
            Err(error) => Err(Failure::denied(error.message, HINT)),
        }
    }

    /// Returns a dialler for the servers of a grid's file, with the credentials that the file names
    /// if this one has none.
    pub(crate) fn for_grid(self, grid: &ClientAddresses) -> Result<Self, Failure> {
        let nodes = grid.node_names.clone();
        match (&self.0, &grid.tls) {
            (Some(tls), _) => tls.credentials().set_nodes(nodes),
            (None, Some(files)) => return Self::with(read(files, nodes)?.0),
            (None, None) => {}
        }
        Ok(self)
    }

    /// Connects to a server. `timeout` limits the time for the connection, and for each read of
    /// the TLS handshake.
    pub(crate) fn connect(&self, server: SocketAddr, timeout: Duration) -> io::Result<Stream> {
        let socket = chatroom_driver::connect(server, timeout)?;
        let tls = match &self.0 {
            None => None,
            Some(tls) => {
                socket.set_read_timeout(Some(timeout))?;
                let (tls, node) = tls.handshake(&mut &socket)?;
                socket.set_read_timeout(None)?;
                Some(TlsSession {
                    node,
                    session: Mutex::new(Session {
                        tls,
                        plain: Vec::new(),
                        closed_by_peer: false,
                    }),
                    writes: Mutex::new(()),
                })
            }
        };
        Ok(Stream(Arc::new((socket, tls))))
    }
}

/// A TLS session that one thread can read while another writes.
#[derive(Debug)]
struct TlsSession {
    /// The server's id in its certificate.
    node: u32,
    session: Mutex<Session>,
    /// Held while sending, so that records are sent in order.
    writes: Mutex<()>,
}

#[derive(Debug)]
struct Session {
    tls: ClientConnection,
    /// Decrypted bytes that have not been read yet.
    plain: Vec<u8>,
    /// Whether the server has sent its `close_notify`.
    closed_by_peer: bool,
}

/// A connection. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Stream(Arc<(TcpStream, Option<TlsSession>)>);

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Stream {
    /// Returns the socket, for its timeouts.
    pub(crate) fn socket(&self) -> &TcpStream {
        &self.0.0
    }

    /// Returns the server's id in its certificate, or `None` without TLS.
    pub(crate) fn node(&self) -> Option<u32> {
        self.0.1.as_ref().map(|tunnel| tunnel.node)
    }

    /// Returns the day on which the server's certificate expires, as in `2027-12-21`, or `None`
    /// without TLS.
    pub(crate) fn certificate_until(&self) -> Option<String> {
        let session = lock(&self.0.1.as_ref()?.session);
        chatroom_tls::expiry_date(session.tls.peer_certificates()?.first()?)
    }

    /// Closes both directions.
    #[cfg(feature = "tools")]
    pub(crate) fn end(&self) {
        // The connection may already be closed.
        let _ = self.socket().shutdown(std::net::Shutdown::Both);
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut socket = self.socket();
        let Some(tunnel) = &self.0.1 else {
            return socket.read(buffer);
        };
        let mut chunk = vec![0; CHUNK_SIZE];
        loop {
            {
                let Session {
                    plain,
                    closed_by_peer,
                    ..
                } = &mut *lock(&tunnel.session);
                if !plain.is_empty() || *closed_by_peer {
                    let count = plain.len().min(buffer.len());
                    buffer[..count].copy_from_slice(&plain[..count]);
                    plain.drain(..count);
                    return Ok(count);
                }
            }
            // The session is not locked here, so that another thread can write.
            let count = socket.read(&mut chunk)?;
            if count == 0 {
                // Without a `close_notify`, data may be missing.
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let Session {
                tls,
                plain,
                closed_by_peer,
            } = &mut *lock(&tunnel.session);
            let mut rest = &chunk[..count];
            while !rest.is_empty() && tls.read_tls(&mut rest)? > 0 {
                let state = tls.process_new_packets().map_err(io::Error::other)?;
                *closed_by_peer |= state.peer_has_closed();
                let come = state.plaintext_bytes_to_read() as u64;
                tls.reader().take(come).read_to_end(plain)?;
            }
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut socket = self.socket();
        let Some(tunnel) = &self.0.1 else {
            return socket.write(bytes);
        };
        let _order = lock(&tunnel.writes);
        let mut sealed = Vec::new();
        let count = {
            let tls = &mut lock(&tunnel.session).tls;
            let count = tls.writer().write(bytes)?;
            while tls.wants_write() {
                tls.write_tls(&mut sealed)?;
            }
            count
        };
        socket.write_all(&sealed)?;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
