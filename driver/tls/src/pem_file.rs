//! Reads certificates, keys and revocation lists from PEM files, tolerating common formatting
//! mistakes. For a file of the wrong kind, the error says what it is. Errors never quote a file's
//! contents, which may be secret.

use crate::identity;
use memchr::memmem;
use rustls::pki_types::pem::{Error, PemObject};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use std::borrow::Cow;
use std::fmt;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// The maximum size of a file, in bytes. Some public authorities have revocation lists of 135 MB.
const MAX_SIZE: u64 = 256 << 20;
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
const BEGIN: &[u8] = b"-----BEGIN ";
const END: &[u8] = b"-----END ";

/// A kind of object that can be read from a PEM file.
pub(crate) trait Item: PemObject {
    const NAME: &'static str;
}

impl Item for CertificateDer<'static> {
    const NAME: &'static str = "a certificate";
}

impl Item for PrivateKeyDer<'static> {
    const NAME: &'static str = "a private key";
}

impl Item for CertificateRevocationListDer<'static> {
    const NAME: &'static str = "a revocation list";
}

/// Reads a file. The error's text is meant to follow the file's name.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| match file.metadata()?.len() {
        length if length > MAX_SIZE => Ok(length),
        // A pipe has no length.
        _ => Ok(file.take(MAX_SIZE + 1).read_to_end(&mut bytes)? as u64),
    });
    match read {
        Err(_) if RedactedPath(path).is_contents() => {
            Err("give the name of the file, not its contents".to_owned())
        }
        Err(error) => Err(format!("cannot be read: {error}")),
        Ok(length) if length > MAX_SIZE => Err("is larger than 256 MiB".to_owned()),
        Ok(_) => Ok(bytes),
    }
}

/// Returns all items of one kind, of which there must be at least one. The error's text is meant to
/// follow the file's name.
pub(crate) fn all<T: Item>(bytes: &[u8]) -> Result<Vec<T>, String> {
    let text = normalize(bytes);
    let found: Result<Vec<T>, Error> = T::pem_slice_iter(&text).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(describe::<T>(bytes, &text)),
        Err(error) => Err(damage(&text, &error).to_owned()),
    }
}

/// Returns the first item of one kind. The error's text is meant to follow the file's name.
pub(crate) fn first<T: Item>(bytes: &[u8]) -> Result<T, String> {
    let text = normalize(bytes);
    match T::from_pem_slice(&text) {
        Ok(found) => Ok(found),
        Err(Error::NoItemsFound) => Err(describe::<T>(bytes, &text)),
        Err(error) => Err(damage(&text, &error).to_owned()),
    }
}

/// Puts each BEGIN and END at the beginning of a line, where parsers expect them. They are
/// elsewhere after a byte order mark, in an indented text, and where files were joined of which the
/// first does not end in a newline. A parser would skip these sections silently.
fn normalize(bytes: &[u8]) -> Vec<u8> {
    let mut text = Vec::with_capacity(bytes.len() + 1);
    for line in bytes.split(|byte| matches!(byte, b'\n' | b'\r')) {
        let line = without_marks(line);
        let mut line = line.trim_ascii();
        while line.starts_with(END)
            && let Some(next) = memmem::find(line, BEGIN)
        {
            text.extend_from_slice(&line[..next]);
            text.push(b'\n');
            line = &line[next..];
        }
        text.extend_from_slice(line);
        text.push(b'\n');
    }
    text
}

fn without_marks(line: &[u8]) -> Cow<'_, [u8]> {
    if memmem::find(line, BYTE_ORDER_MARK).is_none() {
        return line.into();
    }
    let mut rest = line;
    let mut kept = Vec::new();
    while let Some(at) = memmem::find(rest, BYTE_ORDER_MARK) {
        kept.extend_from_slice(&rest[..at]);
        rest = &rest[at + BYTE_ORDER_MARK.len()..];
    }
    kept.extend_from_slice(rest);
    kept.into()
}

/// Describes why a section cannot be decoded. The parser's own error is not shown, because it
/// quotes the file.
fn damage(text: &[u8], error: &Error) -> &'static str {
    if memmem::find(text, b"\nProc-Type: 4,ENCRYPTED").is_some() {
        return ENCRYPTED;
    }
    let is_split = matches!(
        error,
        Error::IllegalSectionStart { .. } | Error::MissingSectionEnd { .. }
    );
    if is_split {
        "has lost line breaks or its end: BEGIN and END need lines of their own, which a shell \
         keeps if the variable is quoted, as in `echo \"$KEY\"`"
    } else {
        "is damaged: a section is not valid Base64"
    }
}

const ENCRYPTED: &str =
    "is an encrypted private key: `openssl pkey -in FILE -out NEW` decrypts it into a new file";

/// Describes a file without the expected kind of item.
fn describe<T: Item>(bytes: &[u8], text: &[u8]) -> String {
    let labels: Vec<&[u8]> = text
        .split(|&byte| byte == b'\n')
        .filter_map(|line| line.strip_prefix(BEGIN)?.strip_suffix(b"-----"))
        .collect();
    let Some(&label) = labels.first() else {
        return describe_binary(bytes, T::NAME);
    };
    let wants_key = T::NAME == PrivateKeyDer::NAME;
    if wants_key && labels.contains(&&b"ENCRYPTED PRIVATE KEY"[..]) {
        return ENCRYPTED.to_owned();
    }
    let found = match label {
        b"CERTIFICATE" if wants_key => {
            "a certificate, not a private key: are the files of the two swapped?"
        }
        b"CERTIFICATE" => "a certificate",
        b"TRUSTED CERTIFICATE" => {
            "a certificate in OpenSSL's own format: `openssl x509 -in FILE -out NEW` converts it"
        }
        b"CERTIFICATE REQUEST" | b"NEW CERTIFICATE REQUEST" => {
            "a certificate request: an authority has to sign it first"
        }
        b"PKCS7" | b"CMS" => "PKCS #7: `openssl pkcs7 -print_certs -in FILE -out NEW` converts it",
        b"X509 CRL" => "a revocation list",
        b"OPENSSH PRIVATE KEY" => "a key for SSH",
        b"PUBLIC KEY" | b"RSA PUBLIC KEY" => "a public key",
        _ if label.ends_with(b"PRIVATE KEY") => {
            if T::NAME == CertificateDer::NAME {
                "a private key, not a certificate: are the files of the two swapped?"
            } else {
                "a private key"
            }
        }
        _ => "something else",
    };
    if found.contains(':') {
        format!("contains {found}")
    } else {
        format!("contains {found}, but {} is expected", T::NAME)
    }
}

/// Describes a file that has no PEM section.
fn describe_binary(bytes: &[u8], wanted: &str) -> String {
    let is_utf_16 = bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff");
    let known = if bytes.trim_ascii().is_empty() {
        "is empty"
    } else if is_utf_16 || memmem::find(bytes, b"-\0-\0-\0-\0-").is_some() {
        "is in UTF-16: `iconv -f utf-16 -t utf-8 FILE >NEW` converts it"
    } else if bytes.starts_with(b"\xfe\xed\xfe\xed") {
        "is a Java keystore: `keytool -importkeystore -srckeystore FILE -destkeystore NEW \
         -deststoretype pkcs12` and then `openssl pkcs12` convert it"
    } else {
        match der(bytes) {
            Some(Der::Certificate) => {
                "is a certificate in DER: `openssl x509 -inform der -in FILE -out NEW` converts it to PEM"
            }
            Some(Der::RevocationList) => {
                "is a revocation list in DER: `openssl crl -inform der -in FILE -out NEW` converts it to PEM"
            }
            Some(Der::Key) => {
                "is a private key in DER: `openssl pkey -inform der -in FILE -out NEW` converts it to PEM"
            }
            Some(Der::Pkcs7) => {
                "is PKCS #7 in DER: `openssl pkcs7 -inform der -print_certs -in FILE -out NEW` converts it to PEM"
            }
            Some(Der::Pkcs12) => {
                "is PKCS #12: `openssl pkcs12 -in FILE -nodes -nokeys -out NEW` takes the certificates \
                 out of it, with `-nocerts` instead of `-nokeys` the private key"
            }
            None => return format!("contains no PEM section, but {wanted} is expected"),
        }
    };
    known.to_owned()
}

/// The kinds of DER files.
enum Der {
    Certificate,
    RevocationList,
    Key,
    Pkcs7,
    Pkcs12,
}

fn der(bytes: &[u8]) -> Option<Der> {
    if identity::read(bytes).is_some() {
        return Some(Der::Certificate);
    }
    if identity::read_list(bytes).is_some() {
        return Some(Der::RevocationList);
    }
    // A sequence, whose length has up to eight bytes.
    let &[0x30, length, ref rest @ ..] = bytes else {
        return None;
    };
    let skipped = if length > 0x80 { length & 0x7f } else { 0 };
    match rest.get(skipped.into()..)? {
        [2, 1, 3, 0x30, ..] => Some(Der::Pkcs12),
        // PKCS #8 and PKCS #1, SEC 1, and encrypted PKCS #8.
        [2, 1, 0, 0x30 | 2, ..] | [2, 1, 1, 4, ..] | [0x30, _, 6, ..] => Some(Der::Key),
        [6, ..] => Some(Der::Pkcs7),
        _ => None,
    }
}

/// Displays a path in an error, unless it looks like a file's contents. Users sometimes pass a
/// private key itself instead of its path, and it must not reach the logs.
pub(crate) struct RedactedPath<'a>(pub(crate) &'a Path);

impl RedactedPath<'_> {
    pub(crate) fn is_contents(&self) -> bool {
        /// "-----BEGIN" in Base64, as in a Kubernetes secret.
        const ENCODED: &[u8] = b"LS0tLS1CRUdJTi";
        let bytes = self.0.as_os_str().as_encoded_bytes();
        let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/=\n\r ".contains(byte);
        [&b"-----"[..], ENCODED]
            .iter()
            .any(|part| memmem::find(bytes, part).is_some())
            || bytes.len() > 100 && bytes.iter().all(is_base64)
    }
}

impl fmt::Display for RedactedPath<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_contents() {
            f.write_str("(what looks like a file's contents)")
        } else {
            self.0.display().fmt(f)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Authority, Identity};

    /// Returns a certificate, its private key and a revocation list.
    fn files() -> [String; 3] {
        let (authority, _) = Authority::new("office", 1).unwrap();
        let identity: Identity = "spiffe://x/grid/office/node/3".parse().unwrap();
        let issued = authority.issue("x", &identity, 1).unwrap();
        [
            issued.certificate,
            issued.key,
            authority.revoke(None, &[], 1).unwrap(),
        ]
    }

    #[test]
    fn all_certificates_count_however_files_were_saved_and_joined() {
        let [certificate, key, _] = files();
        let expected = CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap();
        let cut = certificate.trim_end();
        let indented = certificate.replace('\n', "\n    ");
        for (text, count) in [
            (certificate.clone(), 1),
            (format!("{cut}{certificate}"), 2),
            (format!("\u{feff}{certificate}"), 1),
            (format!("{cut}\u{feff}{cut} {cut}"), 3),
            (format!("{certificate}    {indented}{key}"), 2),
            (certificate.replace('\n', "\r\n"), 1),
            (certificate.replace('\n', "\r"), 1),
            (
                format!("{certificate}# {}", certificate.replace('\n', "\n# ")),
                1,
            ),
        ] {
            let found = all::<CertificateDer<'_>>(text.as_bytes());
            assert_eq!(found, Ok(vec![expected.clone(); count]), "{text}");
        }
        let both = format!("{certificate}{}", key.trim_end());
        assert!(first::<PrivateKeyDer<'_>>(both.as_bytes()).is_ok());
    }

    #[test]
    fn other_files_are_named_and_never_quoted() {
        let [certificate, key, list] = files();
        let der = |text: &str| pem::parse(text).unwrap().into_contents();
        let utf_16 =
            |text: &str| -> Vec<u8> { text.encode_utf16().flat_map(u16::to_le_bytes).collect() };
        let label = |name: &str| key.replace("PRIVATE KEY", name).into_bytes();
        let body = key.lines().nth(1).unwrap();
        let wants_key = |bytes: &[u8]| first::<PrivateKeyDer<'_>>(bytes).unwrap_err();
        let wants_certificates = |bytes: &[u8]| all::<CertificateDer<'_>>(bytes).unwrap_err();
        let mut pkcs_12 = b"\x30\x82\x04\x00\x02\x01\x03\x30".to_vec();
        pkcs_12.resize(1028, 1);
        let legacy = "PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n";
        for (bytes, expected) in [
            (Vec::new(), "is empty"),
            (key.replace('\n', " ").into_bytes(), "has lost line breaks"),
            (
                key.replace('\n', "\\n").into_bytes(),
                "has lost line breaks",
            ),
            (
                key.replace("\n-----END", " -----END").into_bytes(),
                "has lost line breaks",
            ),
            (
                key.replace(body, &format!("{body}%")).into_bytes(),
                "is damaged",
            ),
            (utf_16(&key), "is in UTF-16"),
            (utf_16(&format!("\u{feff}{key}")), "is in UTF-16"),
            (der(&key), "is a private key in DER"),
            (der(&certificate), "is a certificate in DER"),
            (pkcs_12, "is PKCS #12"),
            (
                label("ENCRYPTED PRIVATE KEY"),
                "is an encrypted private key",
            ),
            (
                key.replacen("PRIVATE KEY-----\n", legacy, 1).into_bytes(),
                "is an encrypted private key",
            ),
            (label("OPENSSH KEY"), "contains something else"),
            (
                certificate.clone().into_bytes(),
                "contains a certificate, not a private key",
            ),
            (body.into(), "contains no PEM section"),
        ] {
            let said = wants_key(&bytes);
            assert!(said.starts_with(expected), "{said} instead of {expected}");
            let listed = format!("{:?}", &body.as_bytes()[..4]);
            let quotes = [&body[..8], listed.trim_matches(['[', ']'])];
            assert!(!quotes.iter().any(|part| said.contains(part)), "{said}");
        }
        for (bytes, expected) in [
            (
                key.clone().into_bytes(),
                "contains a private key, not a certificate",
            ),
            (
                list.clone().into_bytes(),
                "contains a revocation list, but a certificate",
            ),
            (der(&list), "is a revocation list in DER"),
            (
                certificate
                    .replace("CERTIFICATE", "CERTIFICATE REQUEST")
                    .into_bytes(),
                "contains a certificate request",
            ),
        ] {
            let said = wants_certificates(&bytes);
            assert!(said.starts_with(expected), "{said} instead of {expected}");
        }
    }

    #[test]
    fn a_huge_file_is_refused_unread() {
        let (file, path) = tempfile::NamedTempFile::new().unwrap().into_parts();
        // A sparse file that is too large to read into memory.
        file.set_len(1 << 40).unwrap();
        assert_eq!(read(&path).unwrap_err(), "is larger than 256 MiB");
    }

    #[test]
    fn a_key_in_place_of_its_name_is_not_shown() {
        let [_, key, _] = files();
        let body: String = key.lines().filter(|line| !line.starts_with('-')).collect();
        for given in [&*key, &body] {
            let said = read(Path::new(given)).unwrap_err();
            assert_eq!(said, "give the name of the file, not its contents");
            assert!(
                !RedactedPath(Path::new(given))
                    .to_string()
                    .contains(&body[..8])
            );
        }
        let name = Path::new("/etc/chatroom/node.key");
        assert_eq!(RedactedPath(name).to_string(), "/etc/chatroom/node.key");
    }
}
