//! A client's certificate, and which servers it accepts.

use crate::{Error, ErrorCode};
use chatroom_tls::rustls::ClientConnection;
use chatroom_tls::rustls::pki_types::ServerName;
use chatroom_tls::{Credentials, Files, Holder, is_supported};
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;

/// A client's TLS credentials. The client accepts only servers that belong to the grid named in the
/// client's certificate.
#[derive(Clone, Debug)]
pub struct Tls {
    credentials: Credentials,
    grid: String,
}

impl Tls {
    /// Reads a client's certificate, its key and the trusted CA certificates, all in PEM format.
    ///
    /// # Errors
    /// A file can't be used, or the processor lacks instructions that TLS requires.
    pub fn read(
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
        authorities: impl AsRef<Path>,
    ) -> Result<Self, Error> {
        if !is_supported() {
            let message = "this processor lacks instructions that TLS requires";
            return Err(Error::new(ErrorCode::Invalid, message));
        }
        let credentials = Credentials::read(&Files {
            certificate: certificate.as_ref().into(),
            key: key.as_ref().into(),
            roots: authorities.as_ref().into(),
            revoked: None,
        });
        Self::new(credentials.map_err(|why| Error::new(ErrorCode::Invalid, why))?)
    }

    /// Wraps credentials that are already loaded, which may have revocation lists and the DNS names
    /// of servers.
    ///
    /// # Errors
    /// The certificate does not name a grid.
    pub fn new(credentials: Credentials) -> Result<Self, Error> {
        let own = credentials.identity().map_err(|why| {
            Error::new(
                ErrorCode::Invalid,
                format!("the client's certificate {why}"),
            )
        })?;
        let grid = own.grid;
        Ok(Self { credentials, grid })
    }

    /// Returns the credentials, which can be replaced while clients use them.
    #[must_use]
    pub const fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Performs a handshake on a blocking socket. Returns the TLS session and the server's id.
    ///
    /// # Errors
    /// The socket fails, or the peer is not a server of the grid.
    pub fn handshake(
        &self,
        socket: &mut (impl Read + Write),
    ) -> io::Result<(ClientConnection, u32)> {
        // The certificate names a node of the grid, not a host.
        let host = ServerName::try_from("node").map_err(io::Error::other)?;
        let tls = ClientConnection::new(self.credentials.client(), host);
        let mut tls = tls.map_err(io::Error::other)?;
        while tls.is_handshaking() {
            tls.complete_io(socket)?;
        }
        let id = self.server_id(&tls)?;
        Ok((tls, id))
    }

    /// Returns the id of the server with which `tls` has completed a handshake. Fails if the peer
    /// is not a server of the grid.
    #[doc(hidden)]
    pub fn server_id(&self, tls: &ClientConnection) -> io::Result<u32> {
        let certificate = tls.peer_certificates().and_then(<[_]>::first);
        let certificate = certificate.map_or(&[][..], |each| each);
        let why = match self.credentials.identify(certificate) {
            Ok(found) => match found.holder {
                Holder::Node(id) if found.grid == self.grid => return Ok(id),
                Holder::Node(_) | Holder::Client(_) => {
                    format!("the server at this address is {found}")
                }
            },
            Err(why) => format!("its certificate {why} (see --tls-grid)"),
        };
        Err(io::Error::new(ErrorKind::PermissionDenied, why))
    }
}
