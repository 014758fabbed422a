//! HTTPS: the renewal of the gateway's certificate, and the role, revocation and expiry of clients'.

use crate::http::response::Failure;
use crate::http::stream::Socket;
use chatroom_client::Tls;
use chatroom_client::entities::Code;
use chatroom_tls::rustls::pki_types::CertificateDer;
use chatroom_tls::rustls::{ServerConfig, version::TLS13};
use chatroom_tls::{Credentials, Files, Holder, Role};
use futures_lite::future::pending;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{fs, io, thread};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

/// How often the files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// The range of the time until an open connection's certificate is verified again. Certificates
/// count whole seconds, and the system's clock may be set.
const MIN_RECHECK: Duration = Duration::from_secs(1);
const MAX_RECHECK: Duration = Duration::from_secs(3600);

/// How a gateway serves HTTPS.
#[derive(Clone, Debug)]
pub enum Https {
    /// Each client needs a certificate of the grid.
    Mutual(Files),
    /// Clients are not asked for certificates.
    Open {
        /// The gateway's certificate, followed by any intermediate ones, in PEM.
        certificate: PathBuf,
        /// Its private key, in PEM.
        key: PathBuf,
    },
}

#[derive(Clone, Debug)]
pub(crate) struct Certificates {
    current: watch::Receiver<Credentials>,
    /// The grid whose certificates clients need, if they need any.
    grid: Option<String>,
}

/// A client that has completed its handshake.
pub(crate) struct Peer {
    /// An error if the certificate is not one of this grid.
    pub(crate) role: Result<Role, Failure>,
    /// `None` if it needs no certificate.
    chain: Option<Vec<CertificateDer<'static>>>,
    current: watch::Receiver<Credentials>,
}

impl Certificates {
    /// The gateway's own `client` certificate names the grid, since a server's may have only DNS
    /// names.
    pub(crate) fn mutual(files: Files, client: &Tls) -> io::Result<Self> {
        let own = client.credentials().identity().map_err(io::Error::other)?;
        Self::watch(files, Some(own.grid))
    }

    pub(crate) fn open(certificate: PathBuf, key: PathBuf) -> io::Result<Self> {
        if !chatroom_tls::is_supported() {
            return Err(io::Error::other(
                "this processor lacks instructions that TLS requires",
            ));
        }
        let files = Files {
            // Credentials need roots, although no client is verified here.
            roots: certificate.clone(),
            certificate,
            key,
            revoked: None,
        };
        Self::watch(files, None)
    }

    /// Reads the gateway's `files`, and starts a thread that reloads them.
    fn watch(files: Files, grid: Option<String>) -> io::Result<Self> {
        let mut seen = contents(&files);
        let (sender, current) =
            watch::channel(Credentials::read(&files).map_err(io::Error::other)?);
        let reload = move || {
            while !sender.is_closed() {
                thread::sleep(RELOAD_INTERVAL);
                if std::mem::replace(&mut seen, contents(&files)) == seen {
                    continue;
                }
                match Credentials::read(&files) {
                    Ok(credentials) => drop(sender.send(credentials)),
                    Err(error) => tracing::warn!("HTTPS keeps its previous certificates: {error}"),
                }
            }
        };
        thread::Builder::new()
            .name("http-reload".into())
            .spawn(reload)?;
        Ok(Self { current, grid })
    }

    /// Returns when the gateway's present certificate expires.
    pub(crate) fn not_after(&self) -> Option<SystemTime> {
        self.current.borrow().not_after()
    }

    pub(crate) async fn accept<'a>(
        &self,
        socket: impl Socket + 'a,
    ) -> io::Result<(Box<dyn Socket + 'a>, Peer)> {
        let credentials = self.current.borrow().clone();
        let Some(grid) = &self.grid else {
            let config = without_client_certificates(&credentials.server())?;
            let stream = TlsAcceptor::from(config).accept(socket).await?;
            let peer = Peer {
                role: Ok(Role::Speak),
                chain: None,
                current: self.current.clone(),
            };
            return Ok((Box::new(stream), peer));
        };
        let stream = TlsAcceptor::from(credentials.server())
            .accept(socket)
            .await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let role = match credentials.identify(chain.first().map_or(&[], |own| own)) {
            Ok(found) if found.grid != *grid => Err(format!("belongs to {found}")),
            Ok(found) => match found.holder {
                Holder::Client(role) => Ok(role),
                // As at a server's client port.
                Holder::Node(_) => Ok(Role::Read),
            },
            Err(why) => Err(why.to_string()),
        };
        let refusal = |why| {
            let message = format!("the certificate {why}: expected a client of {grid}");
            Failure::new(Code::Forbidden, message)
        };
        let peer = Peer {
            role: role.map_err(refusal),
            chain: Some(chain.to_vec()),
            current: self.current.clone(),
        };
        Ok((Box::new(stream), peer))
    }
}

impl Peer {
    /// Waits until the client's certificate has expired, is revoked, or has lost its authority.
    pub(crate) async fn distrusted(mut self) {
        let Some(chain) = &self.chain else {
            return pending().await;
        };
        loop {
            let Some(end) = self.current.borrow_and_update().trusted_until(chain) else {
                return;
            };
            let left = end.duration_since(SystemTime::now()).unwrap_or_default();
            let pause = left.clamp(MIN_RECHECK, MAX_RECHECK);
            if let Ok(Err(_)) = timeout(pause, self.current.changed()).await {
                return;
            }
        }
    }
}

fn without_client_certificates(mutual: &ServerConfig) -> io::Result<Arc<ServerConfig>> {
    let builder = ServerConfig::builder_with_provider(Arc::clone(mutual.crypto_provider()));
    let builder = builder
        .with_protocol_versions(&[&TLS13])
        .map_err(io::Error::other)?;
    let mut config = builder
        .with_no_client_auth()
        .with_cert_resolver(Arc::clone(&mutual.cert_resolver));
    // This configuration serves one connection, so none could be resumed.
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::clone(&mutual.session_storage);
    Ok(config.into())
}

fn contents(files: &Files) -> Vec<Option<Vec<u8>>> {
    let paths = [&files.certificate, &files.key, &files.roots];
    let paths = paths.into_iter().chain(&files.revoked);
    paths.map(|path| fs::read(path).ok()).collect()
}
