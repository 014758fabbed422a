//! Parses certificates and revocation lists, and determines which server or client a certificate
//! identifies.

use chatroom_machine::Role;
use rustls::pki_types::DnsName;
use std::collections::HashMap;
use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime};
use time::OffsetDateTime;
use yasna::models::ObjectIdentifier;
use yasna::{ASN1Result, BERReader, Tag, TagClass};

/// A server or a client of one grid, as in `spiffe://example.org/grid/office/node/3`.
///
/// The trust domain, here `example.org`, is ignored. Trust depends only on the certificates of the
/// authorities.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The grid's name.
    pub grid: String,
    /// The node or client of the grid.
    pub holder: Holder,
}

/// The holder of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// The server with this id: `node/ID`.
    Node(u32),
    /// A client with this role: `client/ROLE`. Older certificates spell the role `write` as
    /// `speak`.
    Client(Role),
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "grid/{}/", self.grid)?;
        match self.holder {
            Holder::Node(id) => write!(f, "node/{id}"),
            Holder::Client(role) => write!(f, "client/{}", role.name()),
        }
    }
}

/// The error for a string that is not the SPIFFE id of a grid's node or client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParseIdentityError;

impl fmt::Display for ParseIdentityError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "expected spiffe://DOMAIN/grid/NAME/node/ID or spiffe://DOMAIN/grid/NAME/client/ROLE",
        )
    }
}

impl std::error::Error for ParseIdentityError {}

impl FromStr for Identity {
    type Err = ParseIdentityError;

    fn from_str(text: &str) -> Result<Self, ParseIdentityError> {
        let path = text.strip_prefix("spiffe://").ok_or(ParseIdentityError)?;
        let parts: Vec<&str> = path.split('/').collect();
        let [domain, "grid", grid, kind, holder] = parts[..] else {
            return Err(ParseIdentityError);
        };
        let holder = match kind {
            "node" => {
                let id: Option<u32> = holder.parse().ok();
                // Each id has a single valid spelling.
                id.filter(|id| id.to_string() == holder).map(Holder::Node)
            }
            "client" => Role::from_name(holder).map(Holder::Client),
            _ => None,
        };
        match holder {
            Some(holder) if is_domain(domain) && !grid.is_empty() => Ok(Self {
                grid: grid.to_owned(),
                holder,
            }),
            _ => Err(ParseIdentityError),
        }
    }
}

/// Returns whether `text` is a SPIFFE trust domain: a URI authority without user and port.
fn is_domain(text: &str) -> bool {
    !text.is_empty() && !text.contains([':', '@', '?', '#'])
}

/// Maps DNS names to the nodes of a grid, to identify certificates that have no SPIFFE id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeNames {
    /// The grid's name.
    pub grid: String,
    /// The id of the node with each name. Wildcards in certificates match none of them.
    pub ids: HashMap<DnsName<'static>, u32>,
}

/// Why a certificate identifies neither a node nor a client. It is displayed as the rest of a
/// sentence that begins with "the certificate".
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unidentified {
    /// The certificate has no SPIFFE id of a grid, and none of its DNS names belongs to a node.
    /// Holds its first DNS name, or `None` if it has no valid DNS name or has an unrelated SPIFFE
    /// id.
    Unknown(Option<String>),
    /// The certificate has the DNS names of these two nodes.
    Ambiguous(u32, u32),
    /// The certificate has another URI besides its SPIFFE id, which SPIFFE forbids.
    SeveralUris,
    /// The certificate has a SPIFFE id, but its key may sign certificates or revocation lists,
    /// which SPIFFE forbids.
    MaySign,
}

impl fmt::Display for Unidentified {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown(name) => {
                f.write_str("has no URI such as spiffe://DOMAIN/grid/NAME/node/ID")?;
                match name {
                    Some(name) => write!(f, ", and no node has the DNS name {name}"),
                    None => Ok(()),
                }
            }
            Self::Ambiguous(one, other) => {
                write!(f, "has the DNS names of two nodes, {one} and {other}")
            }
            Self::SeveralUris => {
                f.write_str("has several URIs, but SPIFFE requires that its id is the only one")
            }
            Self::MaySign => f.write_str(
                "may sign certificates or revocation lists (key usage), so SPIFFE forbids it to \
                 identify anybody",
            ),
        }
    }
}

impl std::error::Error for Unidentified {}

/// Returns the day on which a certificate in DER expires, in UTC, as in `2027-12-21`, or `None` if
/// the certificate can't be parsed.
#[must_use]
pub fn expiry_date(certificate: &[u8]) -> Option<String> {
    Some(date(read(certificate)?.not_after))
}

/// Returns the day of a time in UTC, as in `2027-12-21`.
#[must_use]
pub fn date(time: SystemTime) -> String {
    OffsetDateTime::from(time).date().to_string()
}

/// The relevant fields of a certificate.
pub(crate) struct Read {
    /// The issuer's name in DER, to compare it.
    pub(crate) issuer: Vec<u8>,
    pub(crate) serial: Vec<u8>,
    names: AlternativeNames,
    pub(crate) not_after: SystemTime,
}

/// A certificate's subject alternative names, and the key usage that SPIFFE restricts.
#[derive(Default)]
struct AlternativeNames {
    /// The identity in the first URI that has one.
    identity: Option<Identity>,
    /// Whether there is a SPIFFE id of any kind.
    has_spiffe_id: bool,
    uris: usize,
    /// Whether the key may sign certificates or revocation lists.
    may_sign: bool,
    /// The valid DNS names, which excludes wildcards.
    dns: Vec<DnsName<'static>>,
}

impl Read {
    /// Returns the identity of the holder: that in the SPIFFE id, or else the node with one of the
    /// DNS names. With a SPIFFE id, the rules of SPIFFE hold (X.509-SVID, section 5.2).
    pub(crate) fn identify(&self, nodes: &NodeNames) -> Result<Identity, Unidentified> {
        let names = &self.names;
        if names.has_spiffe_id && names.uris > 1 {
            return Err(Unidentified::SeveralUris);
        }
        if names.has_spiffe_id && names.may_sign {
            return Err(Unidentified::MaySign);
        }
        if let Some(identity) = &names.identity {
            return Ok(identity.clone());
        }
        if names.has_spiffe_id {
            return Err(Unidentified::Unknown(None));
        }
        let mut ids = names.dns.iter().filter_map(|name| nodes.ids.get(name));
        let Some(&id) = ids.next() else {
            let first = names.dns.first().map(|name| name.as_ref().to_owned());
            return Err(Unidentified::Unknown(first));
        };
        match ids.find(|other| **other != id) {
            Some(&other) => Err(Unidentified::Ambiguous(id, other)),
            None => Ok(Identity {
                grid: nodes.grid.clone(),
                holder: Holder::Node(id),
            }),
        }
    }
}

/// Parses a DER certificate (RFC 5280, section 4.1).
pub(crate) fn read(certificate: &[u8]) -> Option<Read> {
    let read = yasna::parse_der(certificate, |reader| {
        reader.read_sequence(|certificate| {
            let read = certificate.next().read_sequence(|fields| {
                fields.read_optional(|version| {
                    version.read_tagged(Tag::context(0), |number| number.read_u8())
                })?;
                let (serial, _) = fields.next().read_bigint_bytes()?;
                // Algorithm.
                fields.next().read_der()?;
                let issuer = fields.next().read_der()?;
                let not_after = fields.next().read_sequence(|validity| {
                    validity.next().read_der()?;
                    time(validity.next())
                })?;
                // Subject, public key.
                for _ in 0..2 {
                    fields.next().read_der()?;
                }
                let mut names = AlternativeNames::default();
                fields.read_optional(|reader| {
                    reader.read_tagged(Tag::context(3), |reader| {
                        reader.read_sequence_of(|extension| {
                            // The error at the end of the extensions ends the loop.
                            names.read(extension)
                        })
                    })
                })?;
                Ok(Read {
                    issuer,
                    serial,
                    names,
                    not_after,
                })
            })?;
            // Algorithm, signature.
            for _ in 0..2 {
                certificate.next().read_der()?;
            }
            Ok(read)
        })
    });
    read.ok()
}

/// The relevant fields of a revocation list.
pub(crate) struct RevocationList {
    /// The issuer's name in DER, to compare it.
    pub(crate) issuer: Vec<u8>,
    /// When the next list is due.
    pub(crate) next_update: Option<SystemTime>,
    /// Serial numbers, each with the time of its revocation.
    pub(crate) revoked: Vec<(Vec<u8>, SystemTime)>,
}

/// Parses a DER revocation list (RFC 5280, section 5.1). Does not verify the signature.
pub(crate) fn read_list(list: &[u8]) -> Option<RevocationList> {
    let read = yasna::parse_der(list, |reader| {
        reader.read_sequence(|list| {
            let read = list.next().read_sequence(|fields| {
                // Version, algorithm.
                for _ in 0..2 {
                    fields.next().read_der()?;
                }
                let issuer = fields.next().read_der()?;
                time(fields.next())?;
                let next_update = fields.read_optional(|next_update| time(next_update))?;
                let revoked = fields.read_optional(|entries| {
                    entries.collect_sequence_of(|entry| {
                        entry.read_sequence(|entry| {
                            let (serial, _) = entry.next().read_bigint_bytes()?;
                            let revoked = time(entry.next())?;
                            entry.read_optional(|rest| rest.read_der())?;
                            Ok((serial, revoked))
                        })
                    })
                })?;
                fields.read_optional(|rest| rest.read_der())?;
                Ok(RevocationList {
                    issuer,
                    next_update,
                    revoked: revoked.unwrap_or_default(),
                })
            })?;
            // Algorithm, signature.
            for _ in 0..2 {
                list.next().read_der()?;
            }
            Ok(read)
        })
    });
    read.ok()
}

fn time(reader: BERReader<'_, '_>) -> ASN1Result<SystemTime> {
    let utc_time = Tag {
        tag_class: TagClass::Universal,
        tag_number: 23,
    };
    let seconds = if reader.lookahead_tag()? == utc_time {
        reader.read_utctime()?.datetime().unix_timestamp()
    } else {
        reader.read_generalized_time()?.datetime().unix_timestamp()
    };
    let since = Duration::from_secs(seconds.try_into().unwrap_or(0));
    Ok(SystemTime::UNIX_EPOCH + since)
}

impl AlternativeNames {
    /// Parses one extension. Records subject alternative names and the key usage, and skips all
    /// others.
    fn read(&mut self, extension: BERReader<'_, '_>) -> ASN1Result<()> {
        let (id, value) = extension.read_sequence(|parts| {
            let id = parts.next().read_oid()?;
            parts.read_optional(|critical| critical.read_bool())?;
            Ok((id, parts.next().read_bytes()?))
        })?;
        if id == ObjectIdentifier::from_slice(&[2, 5, 29, 15]) {
            let (bits, _) = yasna::parse_ber(&value, |usage| usage.read_bitvec_bytes())?;
            // The bits keyCertSign and cRLSign, counted from the highest one.
            self.may_sign = bits.first().is_some_and(|bits| bits & 0b110 != 0);
            return Ok(());
        }
        if id != ObjectIdentifier::from_slice(&[2, 5, 29, 17]) {
            return Ok(());
        }
        yasna::parse_der(&value, |names| {
            names.read_sequence_of(|name| {
                let name = name.read_tagged_der()?;
                if name.tag() == Tag::context(6) {
                    self.uris += 1;
                    let uri = String::from_utf8_lossy(name.value());
                    let scheme = uri.split(':').next().unwrap_or_default();
                    self.has_spiffe_id |= scheme.eq_ignore_ascii_case("spiffe");
                    self.identity = self.identity.take().or_else(|| uri.parse().ok());
                } else if name.tag() == Tag::context(2) {
                    let dns = DnsName::try_from(name.value());
                    self.dns.extend(dns.map(|name| name.to_owned()));
                }
                Ok(())
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Authority;
    use rcgen::{KeyUsagePurpose, SanType};
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;

    #[test]
    fn identity_and_expiry_are_read_from_a_certificate() {
        let (authority, _) = Authority::new("office", 1).unwrap();
        let identity: Identity = "spiffe://x/grid/office/node/3".parse().unwrap();
        let issued = authority.issue("x", &identity, 2).unwrap();
        let certificate = CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap();
        let read = read(&certificate).unwrap();
        assert_eq!(read.identify(&NodeNames::default()), Ok(identity));
        let left = read.not_after.duration_since(SystemTime::now()).unwrap();
        assert!((47..=48).contains(&(left.as_secs().div_ceil(3600))));
        assert!(super::read(&certificate[..certificate.len() - 1]).is_none());
    }

    #[test]
    fn dns_name_identifies_a_node_if_there_is_no_spiffe_id() {
        let (authority, _) = Authority::new("office", 1).unwrap();
        let names = [("a.example.org", 0), ("b.example.org", 1)];
        let nodes = NodeNames {
            grid: "office".to_owned(),
            ids: names
                .map(|(name, id)| (name.try_into().unwrap(), id))
                .into(),
        };
        let node = |grid: &str, id| {
            let grid = grid.to_owned();
            let holder = Holder::Node(id);
            Ok(Identity { grid, holder })
        };
        let unknown = |name: &str| Err(Unidentified::Unknown(Some(name.to_owned())));
        for (alternatives, expected) in [
            (&["a.example.org"][..], node("office", 0)),
            (&["www.example.org", "B.Example.ORG"], node("office", 1)),
            (&["a.example.org", "A.example.org"], node("office", 0)),
            (
                &["a.example.org", "b.example.org"],
                Err(Unidentified::Ambiguous(0, 1)),
            ),
            (&["c.example.org"], unknown("c.example.org")),
            (&["x.a.example.org"], unknown("x.a.example.org")),
            (&["*.example.org"], Err(Unidentified::Unknown(None))),
            (
                &["a.example.org", "spiffe://x/grid/home/node/1"],
                node("home", 1),
            ),
            (
                &["a.example.org", "SPIFFE://x/ns/default/sa/web"],
                Err(Unidentified::Unknown(None)),
            ),
            (
                &["spiffe://x/grid/home/node/1", "https://b.example.org"],
                Err(Unidentified::SeveralUris),
            ),
            (
                &[
                    "https://b.example.org",
                    "https://c.example.org",
                    "a.example.org",
                ],
                node("office", 0),
            ),
            (
                &["https://b.example.org", "a.example.org"],
                node("office", 0),
            ),
            (&["https://a.example.org"], Err(Unidentified::Unknown(None))),
        ] {
            let names = alternatives.iter().map(|name| {
                let text = (*name).try_into().unwrap();
                if name.contains(':') {
                    SanType::URI(text)
                } else {
                    SanType::DnsName(text)
                }
            });
            // The common name identifies nobody.
            let issued = authority.sign("a.example.org", names.collect(), 1).unwrap();
            let certificate = CertificateDer::from_pem_slice(issued.certificate.as_bytes());
            let read = read(&certificate.unwrap()).unwrap();
            assert_eq!(read.identify(&nodes), expected, "{alternatives:?}");
        }
    }

    #[test]
    fn a_spiffe_id_counts_only_if_the_key_signs_no_certificates() {
        let (authority, _) = Authority::new("office", 1).unwrap();
        let spiffe = || SanType::URI("spiffe://x/grid/office/node/3".try_into().unwrap());
        let dns = || SanType::DnsName("a.example.org".try_into().unwrap());
        let nodes = NodeNames {
            grid: "office".to_owned(),
            ids: [("a.example.org".try_into().unwrap(), 3)].into(),
        };
        let node = Identity {
            grid: "office".to_owned(),
            holder: Holder::Node(3),
        };
        for (usage, is_allowed) in [
            (KeyUsagePurpose::DigitalSignature, true),
            (KeyUsagePurpose::KeyEncipherment, true),
            (KeyUsagePurpose::KeyAgreement, true),
            (KeyUsagePurpose::KeyCertSign, false),
            (KeyUsagePurpose::CrlSign, false),
        ] {
            let usages = vec![KeyUsagePurpose::DigitalSignature, usage];
            let identify = |names| {
                let issued = authority.sign_for("x", names, usages.clone(), 1).unwrap();
                let certificate = CertificateDer::from_pem_slice(issued.certificate.as_bytes());
                read(&certificate.unwrap()).unwrap().identify(&nodes)
            };
            let expected = if is_allowed {
                Ok(node.clone())
            } else {
                Err(Unidentified::MaySign)
            };
            assert_eq!(identify(vec![dns(), spiffe()]), expected, "{usage:?}");
            // Other certificates follow the rules of X.509 alone.
            assert_eq!(identify(vec![dns()]), Ok(node.clone()), "{usage:?}");
        }
    }

    #[test]
    fn only_complete_spiffe_ids_are_accepted() {
        let node: Identity = "spiffe://example.org/grid/office/node/3".parse().unwrap();
        assert_eq!((&*node.grid, node.holder), ("office", Holder::Node(3)));
        let client: Identity = "spiffe://x/grid/a.b/client/speak".parse().unwrap();
        assert_eq!(client.holder, Holder::Client(Role::Speak));
        for text in [
            "",
            "spiffe://x/grid/office/node/03",
            "spiffe://x/grid/office/node/+3",
            "spiffe://x/grid/office/node/3/",
            "spiffe://x/grid//node/3",
            "spiffe:///grid/office/node/3",
            "spiffe://x:80/grid/office/node/3",
            "spiffe://me@x/grid/office/node/3",
            "spiffe://x/grid/office/client/root",
            "https://x/grid/office/node/3",
        ] {
            assert_eq!(text.parse::<Identity>(), Err(ParseIdentityError), "{text}");
        }
    }
}
