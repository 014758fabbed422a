//! Credentials of one grid, from an authority of its own.

use chatroom_tls::{Authority, Credentials, Files, Holder, Identity};
use std::fs;
use std::path::PathBuf;

/// Issues credentials for each holder in the grid `test`. Their files are in `folder`, below the
/// folder for tests.
pub(crate) fn issue<const N: usize>(folder: &str, holders: [Holder; N]) -> [Credentials; N] {
    let folder = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(folder);
    fs::create_dir_all(&folder).unwrap();
    let (authority, root) = Authority::new("test", 1).unwrap();
    fs::write(folder.join("ca"), root.certificate).unwrap();
    let mut number = 0;
    holders.map(|holder| {
        number += 1;
        let grid = "test".to_owned();
        let issued = authority.issue("x", &Identity { grid, holder }, 1).unwrap();
        let files = Files {
            certificate: folder.join(format!("{number}.pem")),
            key: folder.join(format!("{number}.key")),
            roots: folder.join("ca"),
            revoked: None,
        };
        fs::write(&files.certificate, issued.certificate).unwrap();
        fs::write(&files.key, issued.key).unwrap();
        Credentials::read(&files).unwrap()
    })
}
