//! A private certificate authority, for grids that have none.

#[cfg(all(test, unix))]
mod intermediate_tests;

use crate::{Identity, identity, pem_file};
use graviola::hashing::{Hash, Sha256};
use graviola::signing::ecdsa::{P256, SigningKey};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PublicKeyData, RevokedCertParams, SanType, SerialNumber,
    SignatureAlgorithm,
};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, DnsName, PrivateKeyDer};
use std::collections::BTreeMap;
use std::fmt;
use time::{Duration, OffsetDateTime};

/// The tolerated clock difference. A certificate is valid from this long before it is issued.
const SKEW: Duration = Duration::minutes(5);
/// The buffer size for an encoded P-256 key or signature, in bytes.
const BUFFER_SIZE: usize = 512;

/// A certificate authority for one grid and its clients.
///
/// Only its key has to be stored. Everything else follows from the grid's name.
#[derive(Debug)]
pub struct Authority {
    grid: String,
    key: Key,
}

/// A certificate and its private key, both in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// The private key, as PKCS #8.
    pub key: String,
}

/// Why an operation of an authority failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthorityError(String);

impl fmt::Display for AuthorityError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for AuthorityError {}

/// Returns a function for `map_err` that names the failed operation. It drops the cause, which
/// could quote a private key.
fn failed<E>(doing: &str) -> impl FnOnce(E) -> AuthorityError {
    move |_| AuthorityError(format!("cannot {doing}"))
}

/// A NIST P-256 key, with its public point.
struct Key {
    key: SigningKey<P256>,
    point: Vec<u8>,
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key")
    }
}

impl Key {
    fn new(key: SigningKey<P256>) -> Result<Self, AuthorityError> {
        let mut buffer = [0; BUFFER_SIZE];
        let public = key
            .to_spki_der(&mut buffer)
            .map_err(failed("encode a key"))?;
        // The encoding ends in the uncompressed point: a byte and two coordinates.
        let point = public[public.len() - 65..].to_vec();
        Ok(Self { key, point })
    }

    fn generate() -> Result<Self, AuthorityError> {
        Self::new(SigningKey::generate().map_err(failed("make a key"))?)
    }

    fn pem(&self) -> Result<String, AuthorityError> {
        let mut buffer = [0; BUFFER_SIZE];
        let encoded = self.key.to_pkcs8_der(&mut buffer);
        let encoded = encoded.map_err(failed("encode a key"))?;
        Ok(pem("PRIVATE KEY", encoded))
    }

    /// Returns the key identifier for certificates (RFC 7093, section 2, method 1).
    fn id(&self) -> KeyIdMethod {
        KeyIdMethod::PreSpecified(self.hash()[..20].to_vec())
    }

    fn hash(&self) -> Vec<u8> {
        Sha256::hash(&self.point).as_ref().to_vec()
    }
}

impl PublicKeyData for Key {
    fn der_bytes(&self) -> &[u8] {
        &self.point
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl rcgen::SigningKey for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let mut buffer = [0; BUFFER_SIZE];
        let signed = self.key.sign_asn1::<Sha256>(&[message], &mut buffer);
        let signature = signed.map_err(|_| rcgen::Error::RemoteKeyError)?;
        Ok(signature.to_vec())
    }
}

fn pem(kind: &str, der: &[u8]) -> String {
    let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    pem::encode_config(&pem::Pem::new(kind, der), config)
}

/// Returns the parameters of a certificate for `key` that is valid for the next `days` days.
fn params(name: &str, key: &Key, days: u32) -> Result<CertificateParams, AuthorityError> {
    let mut serial = [0; 16];
    graviola::random::fill(&mut serial).map_err(failed("draw a serial number"))?;
    // Make the serial number positive and always 16 bytes long.
    serial[0] = serial[0] & 0x3f | 0x40;
    let now = OffsetDateTime::now_utc();
    let mut params = CertificateParams::default();
    params.distinguished_name = distinguished_name_of(name);
    params.not_before = now - SKEW;
    params.not_after = now + Duration::days(days.into());
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    params.key_identifier_method = key.id();
    Ok(params)
}

fn distinguished_name_of(name: &str) -> DistinguishedName {
    let mut names = DistinguishedName::new();
    names.push(DnType::CommonName, name);
    names
}

impl Authority {
    /// Creates an authority for a grid, with its certificate: the root for every server and client.
    ///
    /// # Errors
    /// The system has no entropy.
    pub fn new(grid: &str, days: u32) -> Result<(Self, Issued), AuthorityError> {
        let authority = Self {
            grid: grid.to_owned(),
            key: Key::generate()?,
        };
        let key = &authority.key;
        let mut params = params(&authority.name(), key, days)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(key).map_err(failed("sign"))?;
        let issued = Issued {
            certificate: pem("CERTIFICATE", certificate.der()),
            key: key.pem()?,
        };
        Ok((authority, issued))
    }

    /// Loads the authority of a grid from its private key in PEM.
    ///
    /// # Errors
    /// The key is invalid. The error's text is meant to follow the file's name, as in "is empty".
    pub fn read(grid: &str, key: &[u8]) -> Result<Self, AuthorityError> {
        let key: PrivateKeyDer<'_> = pem_file::first(key).map_err(AuthorityError)?;
        let key = SigningKey::from_pkcs8_der(key.secret_der()).map_err(|_| {
            let expected =
                "contains another private key than `chatroom cert ca` creates (PKCS #8, P-256)";
            AuthorityError(expected.to_owned())
        })?;
        Ok(Self {
            grid: grid.to_owned(),
            key: Key::new(key)?,
        })
    }

    /// Issues a certificate for a server or a client of the grid, in a trust domain such as
    /// `example.org`.
    ///
    /// # Errors
    /// The identity belongs to another grid, or the domain is invalid.
    pub fn issue(
        &self,
        domain: &str,
        identity: &Identity,
        days: u32,
    ) -> Result<Issued, AuthorityError> {
        self.issue_for_hosts(domain, identity, &[], days)
    }

    /// Like [`Self::issue`], but the certificate also names `hosts`, each a DNS name or an IP
    /// address. HTTPS clients require the host that they connect to.
    ///
    /// # Errors
    /// The identity belongs to another grid, or the domain or a host is invalid.
    pub fn issue_for_hosts(
        &self,
        domain: &str,
        identity: &Identity,
        hosts: &[String],
        days: u32,
    ) -> Result<Issued, AuthorityError> {
        let uri = format!("spiffe://{domain}/{identity}");
        if identity.grid != self.grid || uri.parse::<Identity>().as_ref() != Ok(identity) {
            return Err(AuthorityError(format!(
                "{uri} is not an identity in grid {}",
                self.grid
            )));
        }
        let uri = uri.try_into().map_err(failed("write the id"))?;
        let mut names = vec![SanType::URI(uri)];
        for host in hosts {
            names.push(match (host.parse(), host.as_str().try_into()) {
                (Ok(address), _) => SanType::IpAddress(address),
                (_, Ok(name)) if DnsName::try_from(host.as_str()).is_ok() => SanType::DnsName(name),
                _ => {
                    let message = format!("host {host:?}: expected a DNS name or an IP address");
                    return Err(AuthorityError(message));
                }
            });
        }
        self.sign(&identity.to_string(), names, days)
    }

    /// Issues a certificate with these subject alternative names.
    pub(crate) fn sign(
        &self,
        name: &str,
        alternatives: Vec<SanType>,
        days: u32,
    ) -> Result<Issued, AuthorityError> {
        let usages = vec![KeyUsagePurpose::DigitalSignature];
        self.sign_for(name, alternatives, usages, days)
    }

    /// Issues a certificate whose key has these usages.
    pub(crate) fn sign_for(
        &self,
        name: &str,
        alternatives: Vec<SanType>,
        usages: Vec<KeyUsagePurpose>,
        days: u32,
    ) -> Result<Issued, AuthorityError> {
        let key = Key::generate()?;
        let mut params = params(name, &key, days)?;
        params.subject_alt_names = alternatives;
        params.key_usages = usages;
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ClientAuth,
            ExtendedKeyUsagePurpose::ServerAuth,
        ];
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(&key, &self.issuer());
        let certificate = certificate.map_err(failed("sign"))?;
        Ok(Issued {
            certificate: pem("CERTIFICATE", certificate.der()),
            key: key.pem()?,
        })
    }

    /// Returns a revocation list with the entries of the `earlier` ones and with `certificates`.
    /// All of them are in PEM.
    ///
    /// # Errors
    /// `earlier` has no revocation list, or an entry of `certificates` is not a certificate. The
    /// error's text is meant to follow the file's name, as in "is empty".
    pub fn revoke(
        &self,
        earlier: Option<&[u8]>,
        certificates: &[&[u8]],
        days: u32,
    ) -> Result<String, AuthorityError> {
        let now = OffsetDateTime::now_utc();
        let mut revoked = BTreeMap::new();
        if let Some(earlier) = earlier {
            let lists: Vec<CertificateRevocationListDer<'_>> =
                pem_file::all(earlier).map_err(AuthorityError)?;
            for list in lists {
                let list = identity::read_list(&list).ok_or_else(|| {
                    AuthorityError("contains a damaged revocation list".to_owned())
                })?;
                let entries = list.revoked.into_iter();
                revoked.extend(entries.map(|(serial, at)| (serial, at.into())));
            }
        }
        for certificate in certificates {
            let certificate: CertificateDer<'_> =
                pem_file::first(certificate).map_err(AuthorityError)?;
            let read = identity::read(&certificate)
                .ok_or_else(|| AuthorityError("contains a damaged certificate".to_owned()))?;
            revoked.entry(read.serial).or_insert(now);
        }
        let revoked = revoked.into_iter().map(|(serial, at)| RevokedCertParams {
            serial_number: SerialNumber::from_slice(&serial),
            revocation_time: at,
            reason_code: None,
            invalidity_date: None,
        });
        let number = now.unix_timestamp().to_be_bytes();
        let list = CertificateRevocationListParams {
            this_update: now - SKEW,
            next_update: now + Duration::days(days.into()),
            crl_number: SerialNumber::from_slice(&number),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: self.key.id(),
        };
        let signed = list.signed_by(&self.issuer()).map_err(failed("sign"))?;
        Ok(pem("X509 CRL", signed.der()))
    }

    /// Returns the authority's name in certificates. It differs for each key, because revocation
    /// lists are matched to authorities by name.
    fn name(&self) -> String {
        let hash = self.key.hash();
        let id: String = hash[..4].iter().map(|byte| format!("{byte:02x}")).collect();
        format!("chatroom authority {id} of {}", self.grid)
    }

    fn issuer(&self) -> Issuer<'_, &Key> {
        let mut params = CertificateParams::default();
        params.distinguished_name = distinguished_name_of(&self.name());
        params.key_identifier_method = self.key.id();
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Issuer::new(params, &self.key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Credentials, Files, Holder};
    use rustls::pki_types::pem::PemObject;

    /// An intermediate authority can be revoked by either of its parent's revocation lists.
    #[test]
    fn certificates_of_a_revoked_authority_are_refused() {
        let [root, own] = ["root", "test"].map(|grid| Authority {
            grid: grid.to_owned(),
            key: Key::generate().unwrap(),
        });
        let certify = |authority: &Authority| {
            let mut params = params(&authority.name(), &authority.key, 1).unwrap();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
            let certificate = params.signed_by(&authority.key, &root.issuer()).unwrap();
            pem("CERTIFICATE", certificate.der())
        };
        let roots = certify(&root);
        let between = certify(&own);
        let grid = "test".to_owned();
        let holder = Holder::Node(0);
        let node = Identity { grid, holder };
        let issued = own.issue("x", &node, 1).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let path = folder.path().join(name);
            std::fs::write(&path, text).unwrap();
            path
        };
        let empty = root.revoke(None, &[], 1).unwrap();
        let full = root.revoke(None, &[between.as_bytes()], 1).unwrap();
        for (lists, expected) in [
            (empty.clone(), None),
            (format!("{empty}{full}"), Some("node.pem: was revoked")),
            (format!("{full}{empty}"), Some("node.pem: was revoked")),
        ] {
            let files = Files {
                certificate: file("node.pem", &(issued.certificate.clone() + &between)),
                key: file("node.key", &issued.key),
                roots: file("ca.pem", &roots),
                revoked: Some(file("crl.pem", &lists)),
            };
            let verified = Credentials::read(&files).unwrap().verify(&files, &node);
            let said = verified.err().map(|error| error.to_string());
            let said = said.as_deref().map(|said| said.rsplit('/').next().unwrap());
            assert_eq!(said, expected);
        }
    }

    #[test]
    fn revocation_lists_grow() {
        let (authority, _) = Authority::new("office", 1).unwrap();
        let [first, second] = [0, 1].map(|id| {
            let grid = "office".to_owned();
            let holder = Holder::Node(id);
            let issued = authority.issue("x", &Identity { grid, holder }, 1);
            issued.unwrap().certificate
        });
        let serial = |certificate: &str| {
            let certificate = CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap();
            identity::read(&certificate).unwrap().serial
        };
        let mut expected = Vec::new();
        let mut list = None::<String>;
        for certificates in [vec![], vec![&first], vec![], vec![&second, &first]] {
            let der: Vec<&[u8]> = certificates.iter().map(|text| text.as_bytes()).collect();
            let earlier = list.as_ref().map(String::as_bytes);
            list = Some(authority.revoke(earlier, &der, 1).unwrap());
            expected.extend(certificates.iter().map(|text| serial(text)));
            expected.sort();
            expected.dedup();
            let pem = list.as_ref().unwrap().as_bytes();
            let list = CertificateRevocationListDer::from_pem_slice(pem).unwrap();
            let revoked = identity::read_list(&list).unwrap().revoked.into_iter();
            let (found, times): (Vec<_>, Vec<_>) = revoked.unzip();
            assert_eq!(found, expected);
            let now = std::time::SystemTime::now();
            assert!(
                times
                    .iter()
                    .all(|&at| now.duration_since(at).unwrap().as_secs() < 600)
            );
        }
        let list = authority.revoke(Some(first.as_bytes()), &[], 1);
        assert_eq!(
            list.unwrap_err().to_string(),
            "contains a certificate, but a revocation list is expected"
        );
    }
}
