//! The credentials of a server, and the authorities that it trusts.

use crate::identity::{self, Identity, NodeNames, Unidentified};
use crate::pem_file::{self, Item, RedactedPath};
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer, ServerName, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    ServerConfig, SignatureScheme,
};
use std::collections::{HashMap, HashSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

/// The files of a server's credentials, in PEM. Byte order marks, indentation and a missing newline
/// between two joined files make no difference.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The server's certificate, followed by any intermediate certificates.
    pub certificate: PathBuf,
    /// Its private key, as PKCS #8 or SEC 1.
    pub key: PathBuf,
    /// The trusted root certificates. List both the old and the new one while rotating the
    /// authority.
    pub roots: PathBuf,
    /// Revocation lists of the authorities. A certificate in any of them is refused.
    pub revoked: Option<PathBuf>,
}

/// An unusable file of credentials, and what is wrong with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CredentialsError {
    path: PathBuf,
    what: String,
}

impl fmt::Display for CredentialsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", RedactedPath(&self.path), self.what)
    }
}

impl std::error::Error for CredentialsError {}

/// Credentials that can be [replaced](Credentials::replace) while a server runs. Clones share them.
#[derive(Clone, Debug)]
pub struct Credentials {
    current: Arc<Mutex<Arc<Current>>>,
}

/// One version of the credentials.
#[derive(Clone, Debug)]
pub(crate) struct Current {
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) client: Arc<ClientConfig>,
    verifier: Arc<Verifier>,
    chain: Vec<CertificateDer<'static>>,
    pub(crate) nodes: Arc<NodeNames>,
    not_after: Option<SystemTime>,
    authority_not_after: Option<SystemTime>,
}

impl Credentials {
    /// Reads all files. Does not [verify](Self::verify) the certificate.
    ///
    /// # Errors
    /// Names the first file that cannot be used.
    pub fn read(files: &Files) -> Result<Self, CredentialsError> {
        let current = Arc::new(Mutex::new(Arc::new(Current::read(files)?)));
        Ok(Self { current })
    }

    /// Verifies the certificate, which must belong to `own`, as a peer with the same `files` would.
    ///
    /// # Errors
    /// The certificate has expired, was revoked, is not signed by one of the trusted authorities,
    /// or belongs to somebody else.
    pub fn verify(&self, files: &Files, own: &Identity) -> Result<(), CredentialsError> {
        self.current().verify(files, own)
    }

    /// Reads all files again, and [verifies](Self::verify) the certificate. New connections use the
    /// new credentials; existing connections that are no longer valid are closed, within a second
    /// unless thousands have to be verified again.
    ///
    /// # Errors
    /// Names the first file that cannot be used. The credentials then stay unchanged.
    pub fn replace(&self, files: &Files, own: &Identity) -> Result<(), CredentialsError> {
        let mut new = Current::read(files)?;
        let mut current = self.lock();
        new.nodes = Arc::clone(&current.nodes);
        new.verify(files, own)?;
        *current = new.into();
        Ok(())
    }

    /// Sets the mapping from DNS names in certificates to servers, which is initially empty.
    /// Existing connections whose certificate now has a different identity, or none, are closed,
    /// within a second unless thousands have to be verified again.
    pub fn set_nodes(&self, nodes: NodeNames) {
        let mut current = self.lock();
        // Replace the credentials only on a change, since that makes every connection be verified
        // again.
        if *current.nodes != nodes {
            let nodes = nodes.into();
            *current = Arc::new(Current {
                nodes,
                ..Current::clone(&current)
            });
        }
    }

    /// Returns the TLS configuration of a client. It verifies that the server has a certificate
    /// from the same authorities, and ignores its host name.
    #[must_use]
    pub fn client(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.current().client)
    }

    /// Returns the TLS configuration of a server, which requires that each client has a certificate
    /// from the same authorities.
    #[must_use]
    pub fn server(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current().server)
    }

    /// Verifies a peer's certificate, which is followed by any intermediate ones, and returns when
    /// the first of them expires. `None` if the peer is not trusted now.
    #[must_use]
    pub fn trusted_until(&self, chain: &[CertificateDer<'_>]) -> Option<SystemTime> {
        self.current().check(chain).ok()?;
        first_expiry(chain)
    }

    /// Returns the identity in the server's own certificate.
    ///
    /// # Errors
    /// The certificate identifies neither a node nor a client.
    pub fn identity(&self) -> Result<Identity, Unidentified> {
        self.current().identity()
    }

    /// Returns the identity in a peer's certificate, which is in DER. Does not verify the
    /// signature.
    ///
    /// # Errors
    /// The certificate identifies neither a node nor a client.
    pub fn identify(&self, certificate: &[u8]) -> Result<Identity, Unidentified> {
        self.current().identify(certificate)
    }

    /// Returns when the server's own certificate or an intermediate one expires, whichever is
    /// first. `None` if they could not be parsed.
    #[must_use]
    pub fn not_after(&self) -> Option<SystemTime> {
        self.current().not_after
    }

    /// Returns when the first of the trusted root certificates expires. These credentials go on
    /// trusting it, but peers that use OpenSSL do not.
    #[must_use]
    pub fn authority_not_after(&self) -> Option<SystemTime> {
        self.current().authority_not_after
    }

    /// Returns the earliest time at which an authority's revocation list is due for an update. An
    /// overdue list stays in use, so certificates revoked after it was issued are still accepted.
    #[must_use]
    pub fn next_revocation_list(&self) -> Option<SystemTime> {
        let current = self.current();
        let lists = current.verifier.revoked.values();
        lists.filter_map(|revoked| revoked.next_update).min()
    }

    pub(crate) fn current(&self) -> Arc<Current> {
        Arc::clone(&self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, Arc<Current>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Current {
    /// Verifies a certificate, which is followed by any intermediate ones, like that of a client.
    pub(crate) fn check(&self, chain: &[CertificateDer<'_>]) -> Result<(), Error> {
        let (end, between) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        let verified = self
            .verifier
            .verify_client_cert(end, between, UnixTime::now());
        verified.map(|_| ())
    }

    pub(crate) fn identify(&self, certificate: &[u8]) -> Result<Identity, Unidentified> {
        let read = identity::read(certificate).ok_or(Unidentified::Unknown(None))?;
        read.identify(&self.nodes)
    }

    fn identity(&self) -> Result<Identity, Unidentified> {
        self.identify(self.chain.first().map_or(&[], |own| own))
    }

    fn verify(&self, files: &Files, own: &Identity) -> Result<(), CredentialsError> {
        let what = match (self.check(&self.chain), self.identity()) {
            (Err(Error::InvalidCertificate(why)), _) => describe(&why),
            (Err(error), _) => error.to_string(),
            (Ok(()), Ok(found)) if found == *own => return Ok(()),
            (Ok(()), Ok(found)) => format!("belongs to {found}, not to {own}"),
            (Ok(()), Err(why)) => format!("{why}: expected the certificate of {own}"),
        };
        let path = files.certificate.clone();
        Err(CredentialsError { path, what })
    }

    fn read(files: &Files) -> Result<Self, CredentialsError> {
        let provider = Arc::new(rustls_graviola::default_provider());
        let chain: Vec<CertificateDer<'static>> = all(&files.certificate)?;
        let key = pem_file::read(&files.key).and_then(|bytes| pem_file::first(&bytes));
        let key: PrivateKeyDer<'static> = key.map_err(|what| unusable(&files.key, what))?;
        let not_after = first_expiry(&chain);
        let authorities: Vec<CertificateDer<'static>> = all(&files.roots)?;
        let authority_not_after = first_expiry(&authorities);
        let mut roots = RootCertStore::empty();
        for root in authorities {
            roots
                .add(root)
                .map_err(|_| unusable(&files.roots, "contains an invalid certificate"))?;
        }
        let revoked: Vec<CertificateRevocationListDer<'static>> = match &files.revoked {
            Some(path) => all(path)?,
            None => Vec::new(),
        };
        let checked = files.revoked.as_ref().unwrap_or(&files.roots);
        let invalid_list = "contains a revocation list that is damaged, or of an unsupported kind \
                            (a delta or an indirect list)";
        let verifier = Arc::new(Verifier {
            revoked: Revoked::of(&revoked).ok_or_else(|| unusable(checked, invalid_list))?,
            chains: WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone())
                .with_crls(revoked)
                .allow_unknown_revocation_status()
                .build()
                .map_err(|_| unusable(checked, invalid_list))?,
        });

        let unusable_key = |error| {
            if matches!(error, Error::InvalidCertificate(_)) {
                return unusable(&files.certificate, "contains an invalid certificate");
            }
            let certificate = RedactedPath(&files.certificate);
            let what = if matches!(error, Error::InconsistentKeys(_)) {
                format!("is not the private key of the certificate in {certificate}")
            } else {
                "contains a private key that is damaged or of an unsupported kind: \
                  expected ECDSA with P-256 or P-384, Ed25519 or RSA"
                    .to_owned()
            };
            unusable(&files.key, what)
        };
        let unsupported = |_| unusable(&files.certificate, "cannot be used with TLS 1.3");
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(unsupported)?
            .with_client_cert_verifier(verifier.clone())
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(unusable_key)?;
        // Without resumption, every session presents its certificates, so that they can be checked
        // again.
        server.send_tls13_tickets = 0;
        server.session_storage = Arc::new(NoServerSessionStorage {});
        let mut client = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(unsupported)?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_client_auth_cert(chain.clone(), key)
            .map_err(unusable_key)?;
        client.resumption = Resumption::disabled();
        client.enable_sni = false;
        Ok(Self {
            server: server.into(),
            client: client.into(),
            verifier,
            chain,
            nodes: Arc::default(),
            not_after,
            authority_not_after,
        })
    }
}

/// Returns `None` if one of the certificates can't be parsed.
fn first_expiry(certificates: &[CertificateDer<'_>]) -> Option<SystemTime> {
    let ends = certificates
        .iter()
        .map(|der| Some(identity::read(der)?.not_after));
    ends.min().flatten()
}

/// Reads all items of one kind from a file, which must have at least one.
fn all<T: Item>(path: &Path) -> Result<Vec<T>, CredentialsError> {
    let found = pem_file::read(path).and_then(|bytes| pem_file::all(&bytes));
    found.map_err(|what| unusable(path, what))
}

/// Describes why a certificate is invalid, as a verb phrase.
pub(crate) fn describe(error: &CertificateError) -> String {
    use CertificateError as Cause;
    if matches!(error, Cause::Expired | Cause::ExpiredContext { .. }) {
        "has expired".to_owned()
    } else if matches!(error, Cause::NotValidYet | Cause::NotValidYetContext { .. }) {
        "is not valid yet: is the clock right?".to_owned()
    } else if *error == Cause::Revoked {
        "was revoked".to_owned()
    } else if *error == Cause::UnknownIssuer {
        "is not signed by a trusted authority".to_owned()
    } else {
        format!("is invalid: {error}")
    }
}

fn unusable(path: &Path, what: impl Into<String>) -> CredentialsError {
    CredentialsError {
        path: path.to_owned(),
        what: what.into(),
    }
}

/// What the revocation lists of one authority say.
#[derive(Clone, Debug, Default)]
struct Revoked {
    serials: HashSet<Vec<u8>>,
    /// When the list after the newest one is due.
    next_update: Option<SystemTime>,
}

impl Revoked {
    /// Joins the lists of each authority, by its name in DER. `None` if one cannot be parsed.
    fn of(lists: &[CertificateRevocationListDer<'_>]) -> Option<HashMap<Vec<u8>, Self>> {
        let mut joined = HashMap::<_, Self>::new();
        for list in lists {
            let list = identity::read_list(list)?;
            let revoked = joined.entry(list.issuer).or_default();
            revoked.next_update = revoked.next_update.max(list.next_update);
            let serials = list.revoked.into_iter().map(|(serial, _)| serial);
            revoked.serials.extend(serials);
        }
        Some(joined)
    }
}

/// Verifies the certificates of clients and of dialled servers alike. Host names are not checked
/// here. A server's node id is checked after the handshake instead.
#[derive(Debug)]
struct Verifier {
    /// Builds and verifies chains. It consults only the first revocation list of each authority.
    chains: Arc<dyn ClientCertVerifier>,
    /// All revocation lists. Their signatures need no check, because a list only takes trust away.
    revoked: HashMap<Vec<u8>, Revoked>,
}

impl Verifier {
    fn is_revoked(&self, certificate: &CertificateDer<'_>) -> bool {
        !self.revoked.is_empty()
            && identity::read(certificate).is_some_and(|read| {
                let revoked = self.revoked.get(&read.issuer);
                revoked.is_some_and(|revoked| revoked.serials.contains(&read.serial))
            })
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chains.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        // A chain without the revoked certificates may exist.
        let usable: Vec<_> = intermediates
            .iter()
            .filter(|der| !self.is_revoked(der))
            .cloned()
            .collect();
        let verified = self.chains.verify_client_cert(end_entity, &usable, now);
        let has_revoked = usable.len() < intermediates.len();
        if verified.is_ok() && self.is_revoked(end_entity) || verified.is_err() && has_revoked {
            return Err(CertificateError::Revoked.into());
        }
        verified
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.verify_client_cert(end_entity, intermediates, now);
        verified.map(|_| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

/// Returns whether the processor supports the instructions that the cryptography needs.
#[must_use]
pub fn is_supported() -> bool {
    graviola::util::is_cpu_supported()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Authority, Holder, Identity};
    use std::fs;
    use std::time::{Duration, UNIX_EPOCH};

    #[test]
    fn a_certificate_in_any_revocation_list_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let (authority, root) = Authority::new("test", 2).unwrap();
        let (other, _) = Authority::new("test", 2).unwrap();
        let grid = "test".to_owned();
        let holder = Holder::Node(0);
        let own = Identity { grid, holder };
        let issued = authority.issue("x", &own, 1).unwrap();
        let files = Files {
            certificate: folder.path().join("node.pem"),
            key: folder.path().join("node.key"),
            roots: folder.path().join("ca.pem"),
            revoked: Some(folder.path().join("crl.pem")),
        };
        fs::write(&files.certificate, &issued.certificate).unwrap();
        fs::write(&files.key, &issued.key).unwrap();
        fs::write(&files.roots, &root.certificate).unwrap();
        let certificate = issued.certificate.as_bytes();
        let empty = authority.revoke(None, &[], 3).unwrap();
        let full = authority.revoke(None, &[certificate], 1).unwrap();
        let others = other.revoke(None, &[certificate], 2).unwrap();
        let outdated = authority.revoke(None, &[], 0).unwrap();
        let minute = Duration::from_secs(60);
        let days = |count: u32| SystemTime::now() - minute + count * 24 * 60 * minute;
        for (lists, is_revoked, due) in [
            ([&empty, &others], false, days(2)),
            ([&empty, &full], true, days(3)),
            ([&full, &empty], true, days(3)),
            ([&outdated, &others], false, days(0)),
            ([&outdated, &empty], false, days(3)),
        ] {
            fs::write(
                folder.path().join("crl.pem"),
                lists.map(|list| list.trim_end()).concat(),
            )
            .unwrap();
            let credentials = Credentials::read(&files).unwrap();
            let verified = credentials.verify(&files, &own);
            let expected = format!("{}: was revoked", files.certificate.display());
            let expected = is_revoked.then_some(expected);
            assert_eq!(verified.err().map(|error| error.to_string()), expected);
            let late = credentials
                .next_revocation_list()
                .unwrap()
                .duration_since(due);
            assert!(late.unwrap() < 2 * minute);
        }
    }

    #[test]
    fn certificates_are_valid_only_within_their_period() {
        let folder = tempfile::tempdir().unwrap();
        let (authority, root) = Authority::new("test", 2).unwrap();
        let grid = "test".to_owned();
        let holder = Holder::Node(0);
        let issued = authority.issue("x", &Identity { grid, holder }, 1).unwrap();
        let file = |name: &str, text: &str| {
            let path = folder.path().join(name);
            fs::write(&path, text).unwrap();
            path
        };
        let files = Files {
            certificate: file("node.pem", &issued.certificate),
            key: file("node.key", &issued.key),
            roots: file("ca.pem", &root.certificate),
            revoked: None,
        };
        let current = Current::read(&files).unwrap();
        let chain: Vec<CertificateDer<'_>> = all(&files.certificate).unwrap();

        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let verify = |at| {
            let at = UnixTime::since_unix_epoch(at);
            let verified = current.verifier.verify_client_cert(&chain[0], &[], at);
            verified.map(|_| ()).map_err(|error| {
                if let Error::InvalidCertificate(why) = error {
                    why
                } else {
                    panic!("{error}")
                }
            })
        };
        let minute = Duration::from_secs(60);
        assert_eq!(verify(now), Ok(()));
        assert!(matches!(
            verify(now - 6 * minute),
            Err(CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. })
        ));
        assert!(matches!(
            verify(now + 25 * 60 * minute),
            Err(CertificateError::Expired | CertificateError::ExpiredContext { .. })
        ));
    }
}
