//! HTTPS with the grid's certificates: each client's role, renewal, revocation and expiry.

use crate::response::Failure;
use crate::stream::Socket;
use chatroom_client::Tls;
use chatroom_client::entities::Code;
use chatroom_tls::rustls::pki_types::CertificateDer;
use chatroom_tls::{Credentials, Files, Holder, Role};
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

pub(crate) struct Certificates {
    current: watch::Receiver<Credentials>,
    grid: String,
}

/// A client whose certificate a trusted authority has signed.
pub(crate) struct Peer {
    /// An error if the certificate is not one of this grid.
    pub(crate) role: Result<Role, Failure>,
    chain: Vec<CertificateDer<'static>>,
    current: watch::Receiver<Credentials>,
}

impl Certificates {
    /// Reads the server's `files`, and starts a thread that reloads them. The gateway's own
    /// `client` certificate names the grid, since a server's may have only DNS names.
    pub(crate) fn watch(files: Files, client: &Tls) -> io::Result<Self> {
        let own = client.credentials().identity().map_err(io::Error::other)?;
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
        let grid = own.grid;
        Ok(Self { current, grid })
    }

    pub(crate) async fn accept<'a>(
        &self,
        socket: impl Socket + 'a,
    ) -> io::Result<(Box<dyn Socket + 'a>, Peer)> {
        let credentials = self.current.borrow().clone();
        let stream = TlsAcceptor::from(credentials.server())
            .accept(socket)
            .await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let role = match credentials.identify(chain.first().map_or(&[], |own| own)) {
            Ok(found) if found.grid != self.grid => Err(format!("belongs to {found}")),
            Ok(found) => match found.holder {
                Holder::Client(role) => Ok(role),
                // As at a server's client port.
                Holder::Node(_) => Ok(Role::Read),
            },
            Err(why) => Err(why.to_string()),
        };
        let refusal = |why| {
            let message = format!("the certificate {why}: expected a client of {}", self.grid);
            Failure::new(Code::Forbidden, message)
        };
        let peer = Peer {
            role: role.map_err(refusal),
            chain: chain.to_vec(),
            current: self.current.clone(),
        };
        Ok((Box::new(stream), peer))
    }
}

impl Peer {
    /// Waits until the client's certificate has expired, is revoked, or has lost its authority.
    pub(crate) async fn distrusted(mut self) {
        loop {
            let Some(end) = self.current.borrow_and_update().trusted_until(&self.chain) else {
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

fn contents(files: &Files) -> Vec<Option<Vec<u8>>> {
    let paths = [&files.certificate, &files.key, &files.roots];
    let paths = paths.into_iter().chain(&files.revoked);
    paths.map(|path| fs::read(path).ok()).collect()
}
