//! Mutual TLS 1.3 around any [`Machine`](chatroom_machine::Machine).
//!
//! A *machine* is a server's logic without I/O, a *node* is a server of a grid, and a *link* is a
//! connection between two nodes.
//!
//! [`Secured`] is a machine that wraps another one: it decrypts the input of the inner machine and
//! encrypts its output. It has no I/O, so runtimes, recorders and simulators need no changes. Each
//! certificate contains an [`Identity`] and is signed by an authority of the grid. The first line
//! on a connection between two servers must claim the server id that is in the certificate. The
//! machine learns the [`Role`] of each client, and refuses commands that the role does not allow.
//!
//! An authority, and the certificate of a server:
//!
//! ```
//! use chatroom_tls::{Authority, Holder, Identity};
//!
//! let (authority, root) = Authority::new("office", 3650)?;
//! let identity = Identity {
//!     grid: "office".to_owned(),
//!     holder: Holder::Node(0),
//! };
//! let issued = authority.issue("example.org", &identity, 365)?;
//! assert!(issued.certificate.starts_with("-----BEGIN CERTIFICATE-----"));
//! assert_ne!(issued.certificate, root.certificate);
//! # Ok::<(), chatroom_tls::AuthorityError>(())
//! ```
#![forbid(unsafe_code)]
#![deny(missing_docs)]

mod authority;
mod credentials;
mod identity;
mod pem_file;
mod secured;
mod session;

pub use authority::{Authority, AuthorityError, Issued};
pub use chatroom_machine::Role;
pub use credentials::{Credentials, CredentialsError, Files, is_supported};
pub use identity::{
    Holder, Identity, NodeNames, ParseIdentityError, Unidentified, date, expiry_date,
};
pub use rustls;
pub use secured::{HANDSHAKE, Layer, Refusal, Rules, Secured};
pub use session::Side;
