//! `chatroom cert`: a private authority for a grid, and the certificates that it signs.

use chatroom_core::MAX_SERVERS;
use chatroom_host::failure::Failure;
use chatroom_host::input;
use chatroom_host::output;
use chatroom_host::parts::parse_grid_name;
use chatroom_tls::{Authority, AuthorityError, Holder, Identity, Issued, Role};
use clap::{Args, Subcommand};
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The maximum size of a key, certificate or revocation list file, in bytes.
const MAX_FILE: usize = 16 << 20;
/// The roles that can be given on the command line.
pub(super) const ROLES: [&str; 3] = ["read", "write", "admin"];

/// Create TLS certificates for a grid, if you have no certificate authority yet.
///
/// For a grid called `office`, the authority's private key is in office-ca.key. Do not copy it to a
/// server.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    Create an authority, a certificate for server 0, and one for a client that may broadcast:

        chatroom cert ca office
        chatroom cert node office 0
        chatroom cert client office write

YOUR OWN AUTHORITY
    Each certificate needs exactly one URI among its subject alternative names:

        spiffe://DOMAIN/grid/NAME/node/ID
        spiffe://DOMAIN/grid/NAME/client/ROLE

    NAME is the grid's name, and servers accept any DOMAIN. The key usage must not permit
    signing certificates or revocation lists.

DNS NAMES
    If your authority signs only DNS names, give each server a `tls-name` in the grid file. A
    server's certificate must list that name and no other server's, have no SPIFFE URI, and permit
    client authentication. A wildcard or the host in `address` is not enough, because other services
    may hold certificates for those. Clients still need the URI, and must pass --tls-grid.

    To change a name, first install a certificate with both names. Then change every copy of the
    file, reload the servers, whose links reconnect, and restart the clients. Only then drop the
    old name.

EXIT STATUS
    0  the files were written
    1  a file already exists, is missing or can't be written
    2  the command line is wrong")]
pub(crate) struct Cert {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create the certificate authority: GRID-ca.pem, which every server and client needs, and
    /// GRID-ca.key, which must stay private.
    Ca {
        #[command(flatten)]
        common: Common,
        /// The number of days until the authority's certificate expires.
        #[arg(long, default_value_t = 3650)]
        days: u32,
    },
    /// Create a server's certificate: GRID-node-ID.pem and GRID-node-ID.key.
    Node {
        #[command(flatten)]
        common: Common,
        /// The server's id.
        #[arg(value_parser = clap::value_parser!(u32).range(..i64::from(MAX_SERVERS)))]
        id: u32,
        /// A DNS name or IP address at which HTTPS clients reach `chatroom run --http` on this
        /// server. May be repeated.
        #[arg(long = "host", value_name = "HOST")]
        hosts: Vec<String>,
        #[command(flatten)]
        issue: Issue,
    },
    /// Create a client's certificate: GRID-client-ROLE.pem and GRID-client-ROLE.key.
    Client {
        #[command(flatten)]
        common: Common,
        /// The commands that the client may send: read (get, scan, alive, watch, status), write
        /// (everything except crashing a server, tracing, and changing members or agents) or admin
        /// (everything).
        #[arg(value_parser = ROLES)]
        role: String,
        #[command(flatten)]
        issue: Issue,
    },
    /// Add certificates to the revocation list GRID-crl.pem, and renew that list.
    Revoke {
        #[command(flatten)]
        common: Common,
        /// The certificates to revoke.
        certificates: Vec<PathBuf>,
        /// The number of days until a new list is due.
        #[arg(long, default_value_t = 365)]
        days: u32,
    },
}

#[derive(Debug, Args)]
struct Common {
    /// The grid's name, as given in the grid file.
    #[arg(value_parser = parse_grid_name)]
    grid: String,
    /// The directory for certificates and keys. Created if it does not exist.
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
}

#[derive(Debug, Args)]
struct Issue {
    /// The number of days until the certificate expires.
    #[arg(long, default_value_t = 365)]
    days: u32,
    /// The trust domain of the certificate's SPIFFE id. Servers ignore it.
    #[arg(long, default_value = "chatroom")]
    domain: String,
    /// Replace existing files, to renew them. Servers that use them do not have to be restarted.
    #[arg(long)]
    renew: bool,
}

pub(super) fn known_role(name: &str) -> Role {
    Role::from_name(name).expect("clap accepts only the names in ROLES")
}

impl Cert {
    pub(crate) fn run(&self) -> Result<ExitCode, Failure> {
        match &self.action {
            Action::Ca { common, days } => {
                let (_, issued) = Authority::new(&common.grid, *days).map_err(authority_failure)?;
                common.write("ca", &issued, false)?;
            }
            Action::Node {
                common,
                id,
                hosts,
                issue,
            } => {
                common.issue(&format!("node-{id}"), Holder::Node(*id), hosts, issue)?;
            }
            Action::Client {
                common,
                role,
                issue,
            } => {
                // The files are named after the role as it was typed, where scripts expect them.
                let holder = Holder::Client(known_role(role));
                common.issue(&format!("client-{role}"), holder, &[], issue)?;
            }
            Action::Revoke {
                common,
                certificates,
                days,
            } => {
                let path = common.path("crl.pem");
                let earlier = match path.try_exists() {
                    Ok(false) => None,
                    _ => Some(read(&path)?),
                };
                let authority = common.authority()?;
                let list = authority.revoke(earlier.as_deref(), &[], *days);
                let mut list = list.map_err(|error| file_failure(&path, &error))?;
                for path in certificates {
                    let revoked = authority.revoke(Some(list.as_bytes()), &[&read(path)?], *days);
                    list = revoked.map_err(|error| file_failure(path, &error))?;
                }
                common.write_atomically("crl.pem", &list, 0o644, true)?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Common {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{}-{name}", self.grid))
    }

    fn authority(&self) -> Result<Authority, Failure> {
        let key = self.path("ca.key");
        let root = self.path("ca.pem");
        if root.exists() && !key.exists() {
            return Err(Failure::denied(
                format!("{} is not next to {}", key.display(), root.display()),
                "certificates are signed with this key: put it back for as long as it is needed",
            ));
        }
        Authority::read(&self.grid, &read(&key)?).map_err(|error| file_failure(&key, &error))
    }

    fn issue(
        &self,
        name: &str,
        holder: Holder,
        hosts: &[String],
        issue: &Issue,
    ) -> Result<(), Failure> {
        let identity = Identity {
            grid: self.grid.clone(),
            holder,
        };
        let issued = self
            .authority()?
            .issue_for_hosts(&issue.domain, &identity, hosts, issue.days);
        self.write(name, &issued.map_err(authority_failure)?, issue.renew)
    }

    /// Writes a certificate and its key. Writes neither if one of them exists and `replace` is
    /// false.
    fn write(&self, name: &str, issued: &Issued, replace: bool) -> Result<(), Failure> {
        let key = format!("{name}.key");
        let certificate = format!("{name}.pem");
        let taken = [&key, &certificate].map(|name| self.path(name));
        if let Some(path) = taken.iter().find(|path| !replace && path.exists()) {
            return Err(write_failure(path, &ErrorKind::AlreadyExists.into()));
        }
        self.write_atomically(&key, &issued.key, 0o600, replace)?;
        self.write_atomically(&certificate, &issued.certificate, 0o644, replace)
    }

    /// Writes a file atomically: it is complete as soon as it has its name.
    fn write_atomically(
        &self,
        name: &str,
        text: &str,
        mode: u32,
        replace: bool,
    ) -> Result<(), Failure> {
        let path = self.path(name);
        let new = self.path(&format!("{name}.new"));
        let written = || -> io::Result<()> {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&self.dir)?;
            // A file from an earlier attempt would keep its mode.
            match fs::remove_file(&new) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            let mut options = OpenOptions::new();
            options.write(true).create_new(true).mode(mode);
            let mut file = options.open(&new)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            if replace {
                return fs::rename(&new, &path);
            }
            // Unlike a rename, a hard link never replaces an existing file.
            fs::hard_link(&new, &path)?;
            fs::remove_file(&new)
        };
        written().map_err(|error| write_failure(&path, &error))?;
        output::print_line(path.display())
    }
}

fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    input::read(path, MAX_FILE).map_err(|error| {
        Failure::denied(
            format!("cannot read {}: {error}", path.display()),
            "`chatroom cert ca GRID` creates an authority; --dir sets the directory of its files",
        )
    })
}

fn write_failure(path: &Path, error: &io::Error) -> Failure {
    let hint = if error.kind() == ErrorKind::AlreadyExists {
        "existing files are not overwritten: --renew replaces a certificate, --dir sets another directory"
    } else {
        "set --dir to a writable directory"
    };
    Failure::denied(format!("cannot write {}: {error}", path.display()), hint)
}

fn file_failure(path: &Path, error: &AuthorityError) -> Failure {
    authority_failure(AuthorityError::clone(error)).at(path.display())
}

#[allow(clippy::needless_pass_by_value, reason = "for map_err")]
fn authority_failure(error: AuthorityError) -> Failure {
    Failure::denied(error, "see `chatroom cert --help`")
}
