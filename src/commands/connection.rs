//! The options and credentials with which a subcommand connects to servers that require TLS.

pub(crate) use chatroom_client::Stream;
use chatroom_host::failure::Failure;
use chatroom_host::output::print_error;
use chatroom_serve::{ClientAddresses, GridFile};
use chatroom_tls::{Credentials, Files, Identity, NodeNames, is_supported};
use clap::Args;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

pub(crate) const HINT: &str = "`chatroom cert client GRID write` creates the certificate and key, `chatroom cert ca GRID` the authority; \
                    see docs/operating/tls.md in Chatroom's source";

/// A client's credentials for servers with TLS.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Servers with TLS")]
pub(crate) struct Tls {
    /// The client's certificate, in PEM.
    #[arg(long, env = "CHATROOM_TLS_CERT", hide_env_values = true, value_name = "FILE", requires_all = ["tls_key", "tls_ca"])]
    tls_cert: Option<PathBuf>,
    /// The private key for --tls-cert, in PEM.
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
    /// The grid file. Required if servers are identified by DNS names (`tls-name`).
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
    if let Some(warning) = chatroom_host::parts::overdue_list(files, &credentials) {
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

    /// Connects to a server. `timeout` limits the time for the connection, and again for the TLS
    /// handshake.
    pub(crate) fn connect(&self, server: SocketAddr, timeout: Duration) -> io::Result<Stream> {
        Stream::connect(server, self.0.as_ref(), timeout)
    }
}
