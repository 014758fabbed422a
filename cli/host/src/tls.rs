//! A server's TLS credentials, read at the start and whenever their files change.

pub(crate) use chatroom_tls::Secured;

use crate::changes::{CHECK_INTERVAL, Watched};
use crate::failure::Failure;
use crate::grid_file::GridFile;
use crate::serve::Serve;
use crate::site::Site;
use crate::window_counter::WindowCounter;
use chatroom_core::LINKS;
use chatroom_machine::{Duration, Instant, Machine, RemoteId};
use chatroom_tls::rustls::pki_types::DnsName;
use chatroom_tls::{
    Credentials, Files, HANDSHAKE, Holder, Identity, Layer, NodeNames, Rules, Side, date,
    is_supported,
};
use clap::Args;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{SystemTime, UNIX_EPOCH};

/// The stack size of the thread that checks the files, in bytes. It parses certificates.
const STACK: usize = 512 * 1024;
/// After a TLS refusal is logged, others of its kind are left out of the log for this long.
const WINDOW: Duration = Duration::from_millis(10_000);
/// How many seconds before its end a certificate is announced in the log.
const EXPIRY_NOTICE: u64 = 7 * 86_400;
const HINT: &str = "`chatroom cert` creates these files, and `tls-name` in the grid's file allows certificates with \
                    DNS names; see docs/operating/tls.md in Chatroom's source";

/// The DNS name that identifies a server in its certificate.
pub(crate) type Name = DnsName<'static>;

/// Parses the `tls-name` of a server. The error describes a valid one.
pub(crate) fn parse_name(text: &str) -> Result<Name, &'static str> {
    DnsName::try_from(text.to_owned())
        .map_err(|_| "expected a DNS name without wildcards, such as node-0.example.org")
}

impl GridFile {
    /// Returns the mapping from DNS names in certificates (`tls-name`) to server ids.
    #[must_use]
    pub fn node_names(&self) -> NodeNames {
        NodeNames {
            grid: self.name().to_owned(),
            ids: self
                .tls_names()
                .map(|(id, name)| (name.clone(), id))
                .collect(),
        }
    }
}

impl Serve {
    /// Returns the server's TLS files, if TLS is configured.
    ///
    /// # Errors
    /// Only some of the files are given.
    pub fn tls_files(&self) -> Result<Option<Files>, Failure> {
        self.options.tls.files()
    }
}

/// Returns the machine inside the TLS layer.
pub(crate) fn inner<M: Machine>(secured: &Secured<M>) -> &M {
    secured.machine()
}

/// The TLS options. With a certificate, a key and an authority, every connection is encrypted and
/// requires a certificate of the grid.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "TLS")]
pub(crate) struct Tls {
    /// The server's certificate and its intermediate certificates, in PEM.
    #[arg(
        long,
        env = "CHATROOM_TLS_CERT",
        hide_env_values = true,
        value_name = "FILE"
    )]
    tls_cert: Option<PathBuf>,
    /// The private key of the server's certificate, in PEM.
    #[arg(
        long,
        env = "CHATROOM_TLS_KEY",
        hide_env_values = true,
        value_name = "FILE"
    )]
    tls_key: Option<PathBuf>,
    /// The trusted certificate authorities, in PEM.
    ///
    /// The server reloads all TLS files when they change. Changes apply to new connections
    /// immediately. Existing connections that are no longer valid are closed within a second, or
    /// within 6 seconds if another host changed the files.
    #[arg(long, env = "CHATROOM_TLS_CA", value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// Certificate revocation lists, in PEM. A certificate in any of them is refused.
    #[arg(long, env = "CHATROOM_TLS_CRL", value_name = "FILE")]
    tls_crl: Option<PathBuf>,
}

impl Tls {
    /// Returns whether connections are encrypted.
    pub(crate) fn is_on(&self) -> bool {
        self.tls_cert.is_some()
    }

    /// Returns how long the handshake of a connection may take.
    pub(crate) fn handshake(&self) -> Duration {
        if self.is_on() {
            HANDSHAKE
        } else {
            Duration::ZERO
        }
    }

    /// Wraps a server in its TLS layer, which passes everything through unless TLS is configured.
    pub(crate) fn secure<M: Machine>(
        &self,
        server: M,
        site: &Site,
        file: Option<&GridFile>,
    ) -> Result<(Secured<M>, Option<ServerTls>), Failure> {
        let (layer, tls) = self.layer(site, file)?.unzip();
        Ok((Secured::new(server, layer), tls))
    }

    /// Returns the files, if TLS is configured.
    fn files(&self) -> Result<Option<Files>, Failure> {
        match (&self.tls_cert, &self.tls_key, &self.tls_ca) {
            (None, None, None) if self.tls_crl.is_none() => Ok(None),
            (Some(certificate), Some(key), Some(roots)) => Ok(Some(Files {
                certificate: certificate.clone(),
                key: key.clone(),
                roots: roots.clone(),
                revoked: self.tls_crl.clone(),
            })),
            (certificate, key, roots) => {
                let required = [("cert", certificate), ("key", key), ("ca", roots)];
                let missing = required.iter().filter(|(_, file)| file.is_none());
                let missing: Vec<_> = missing.map(|(name, _)| format!("--tls-{name}")).collect();
                Err(Failure::usage(
                    format!("TLS also requires {}", missing.join(" and ")),
                    HINT,
                ))
            }
        }
    }

    /// Returns a server's TLS layer and its credentials, if TLS is configured, and starts watching the
    /// files.
    fn layer(
        &self,
        site: &Site,
        file: Option<&GridFile>,
    ) -> Result<Option<(Layer, ServerTls)>, Failure> {
        let Some(files) = self.files()? else {
            return Ok(None);
        };
        let Some(file) = file else {
            return Err(Failure::usage(
                "TLS requires a named grid",
                "use --grid FILE instead of ID, N and PORT",
            ));
        };
        if !is_supported() {
            return Err(Failure::denied(
                "this processor lacks instructions that TLS requires",
                "TLS requires AES, AVX2, BMI2 and ADX on x86-64, and AES and SHA-2 on AArch64",
            ));
        }
        let unusable = |error| Failure::denied(error, HINT);
        let credentials = Credentials::read(&files).map_err(unusable)?;
        credentials.set_nodes(file.node_names());
        let grid = file.name().to_owned();
        let own = Identity {
            grid: grid.clone(),
            holder: Holder::Node(site.id),
        };
        // Fail now if the certificate does not identify this server, since every peer would refuse
        // it.
        credentials.verify(&files, &own).map_err(unusable)?;
        watch_credentials(files.clone(), credentials.clone(), own.clone())?;
        let rules = Rules {
            grid,
            links: Some(LINKS),
            greeting: |id| format!("ping {id}\n"),
            // The protocols know which role a command needs.
            allows: |_, _| true,
        };
        let tls = ServerTls {
            files,
            credentials: credentials.clone(),
            own,
            refused: Arc::default(),
        };
        let counts = Arc::clone(&tls.refused);
        let server = site.id;
        let mut refused = WindowCounter::new(WINDOW, 16);
        let layer = Layer::new(rules, credentials, move |now: Instant, side, refusal| {
            let kind = refusal.kind();
            let mut counts = counts.lock().unwrap_or_else(PoisonError::into_inner);
            *counts.entry(kind).or_insert(0) += 1;
            drop(counts);
            if refused.count(now, kind, |_| {}) == 1 {
                let with = match side {
                    Side::Dialled(RemoteId(peer)) => format!("to peer {peer}"),
                    Side::Accepted { source, .. } => {
                        format!("from {}", Ipv6Addr::from_bits(source).to_canonical())
                    }
                };
                tracing::warn!(server, kind, "closed a connection {with}: {refusal}");
            }
        });
        Ok(Some((layer, tls)))
    }
}

/// A running server's credentials, and the source of its TLS metrics.
#[derive(Clone, Debug)]
pub(crate) struct ServerTls {
    files: Files,
    credentials: Credentials,
    /// Whom the certificate must identify.
    own: Identity,
    /// The number of refused or closed connections, by [kind](chatroom_tls::Refusal::kind).
    refused: Arc<Mutex<BTreeMap<&'static str, u64>>>,
}

impl ServerTls {
    /// Adopts the file's mapping from DNS names to server ids. Warns if this server's certificate
    /// no longer identifies it.
    pub(crate) fn set_nodes(&self, file: &GridFile) {
        self.credentials.set_nodes(file.node_names());
        if let Err(cause) = self.credentials.verify(&self.files, &self.own) {
            tracing::warn!("peers refuse this server's certificate: {cause}");
        }
    }
}

impl Collector for ServerTls {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let credentials = &self.credentials;
        for (name, help, time) in [
            (
                "certificate_not_after_seconds",
                "When this server's certificate expires, in seconds since 1970",
                credentials.not_after(),
            ),
            (
                "authority_not_after_seconds",
                "When the first certificate of a trusted authority expires, in seconds since 1970",
                credentials.authority_not_after(),
            ),
            (
                "revocation_list_next_update_seconds",
                "When the next certificate revocation list is due, in seconds since 1970",
                credentials.next_revocation_list(),
            ),
        ] {
            encode_time(&mut encoder, name, help, time)?;
        }
        let refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
        if refused.is_empty() {
            return Ok(());
        }
        let mut family = encoder.encode_descriptor(
            "refused_tls_connections",
            "Connections that TLS refused or closed, by reason",
            None,
            MetricType::Counter,
        )?;
        for (&why, &count) in &*refused {
            ConstCounter::new(count).encode(family.encode_family(&[("why", why)])?)?;
        }
        Ok(())
    }
}

/// The metric of the certificate of `chatroom run`.
#[derive(Debug)]
pub struct SupervisorCertificate(pub Credentials);

impl Collector for SupervisorCertificate {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        encode_time(
            &mut encoder,
            "supervisor_certificate_not_after_seconds",
            "When this supervisor's admin certificate expires, in seconds since 1970",
            self.0.not_after(),
        )
    }
}

/// Encodes a gauge in seconds since 1970, if the time is known.
fn encode_time(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    time: Option<SystemTime>,
) -> fmt::Result {
    let Some(since_epoch) = time.and_then(|time| time.duration_since(UNIX_EPOCH).ok()) else {
        return Ok(());
    };
    let gauge = ConstGauge::new(since_epoch.as_secs());
    gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)
}

/// Returns a warning if the time of a revocation list's next update has passed.
#[must_use]
pub fn overdue_list(files: &Files, credentials: &Credentials) -> Option<String> {
    let due = credentials.next_revocation_list()?;
    (due < SystemTime::now()).then(|| {
        format!(
            "{}: a new revocation list was due on {}: certificates revoked since then are accepted",
            files.revoked.as_deref().unwrap_or(Path::new("")).display(),
            date(due)
        )
    })
}

/// Returns a warning if the certificate in a file expires soon, or has expired.
fn expiry_warning(file: &Path, not_after: Option<SystemTime>) -> Option<String> {
    let end = not_after?;
    let verb = match end.duration_since(SystemTime::now()) {
        Ok(left) if left.as_secs() >= EXPIRY_NOTICE => return None,
        Ok(_) => "expires",
        Err(_) => "expired",
    };
    Some(format!(
        "{}: the certificate {verb} on {}: renew it",
        file.display(),
        date(end)
    ))
}

/// Starts a thread that reloads the `credentials` of `own` whenever one of their files changes, and
/// logs the result. It also warns when a new certificate or revocation list is due.
///
/// # Errors
/// The thread cannot be started.
pub fn watch_credentials(
    files: Files,
    credentials: Credentials,
    own: Identity,
) -> Result<(), Failure> {
    let paths = [&files.certificate, &files.key, &files.roots];
    let paths = paths.into_iter().chain(&files.revoked);
    let mut watched = Watched::new(paths.cloned().collect());
    let watches = move || {
        // The error of the last reload. A failed reload is retried even without a visible change,
        // since `chown` may make a file readable without changing its time or size.
        let mut failed = None;
        let mut warned = Vec::new();
        loop {
            let is_new = if failed.is_some() {
                thread::sleep(CHECK_INTERVAL);
                watched.have_changed()
            } else {
                watched.wait(|| {
                    let warnings = [
                        expiry_warning(&files.certificate, credentials.not_after()),
                        expiry_warning(&files.roots, credentials.authority_not_after()),
                        overdue_list(&files, &credentials),
                    ];
                    let warnings: Vec<_> = warnings.into_iter().flatten().collect();
                    for warning in warnings.iter().filter(|warning| !warned.contains(*warning)) {
                        tracing::warn!("{warning}");
                    }
                    warned = warnings;
                });
                true
            };
            let error = credentials.replace(&files, &own).err();
            match &error {
                None => tracing::info!("reloaded the certificates"),
                Some(cause) if is_new || error != failed => tracing::warn!(
                    "cannot reload the certificates, the previous ones stay in use: {cause}"
                ),
                Some(_) => {}
            }
            failed = error;
        }
    };
    let thread = thread::Builder::new().name("certificates".to_owned());
    let started = thread.stack_size(STACK).spawn(watches);
    started.map(drop).map_err(|error| {
        Failure::denied(
            format!("cannot start the thread that watches certificates: {error}"),
            crate::process::LIMITS,
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use chatroom_tls::{Authority, Holder, Identity};
    use std::fs::{self, File};
    use std::time::{Duration, Instant};

    #[test]
    fn failed_reload_is_repeated() {
        let folder = tempfile::tempdir().unwrap();
        let (authority, root) = Authority::new("test", 2).unwrap();
        let [old, new] = [1, 2].map(|days| {
            let grid = "test".to_owned();
            let holder = Holder::Node(0);
            let identity = Identity { grid, holder };
            authority.issue("x", &identity, days).unwrap()
        });
        let file = |name: &str, text: &str| {
            let path = folder.path().join(name);
            fs::write(&path, text).unwrap();
            path
        };
        let files = Files {
            certificate: file("node.pem", &old.certificate),
            key: file("node.key", &old.key),
            roots: file("ca.pem", &root.certificate),
            revoked: None,
        };
        let credentials = Credentials::read(&files).unwrap();
        let expires = credentials.not_after();
        let own = credentials.identity().unwrap();
        watch_credentials(files.clone(), credentials.clone(), own).unwrap();

        file("node.key", &new.key);
        file("node.pem", &"x".repeat(new.certificate.len()));
        thread::sleep(3 * CHECK_INTERVAL);
        // The file becomes valid, but its time and size stay the same.
        let next = file("next.pem", &new.certificate);
        let time = files.certificate.metadata().unwrap().modified().unwrap();
        let opened = File::options().write(true).open(&next).unwrap();
        opened.set_modified(time).unwrap();
        fs::rename(&next, &files.certificate).unwrap();
        let begin = Instant::now();
        while credentials.not_after() == expires {
            assert!(begin.elapsed() < Duration::from_secs(30));
            thread::sleep(CHECK_INTERVAL);
        }
    }
}
