//! Which servers a supervisor works for, and how it and its HTTP gateway reach them.

use crate::http::Https;
use crate::options::{AttachOptions, Options};
use chatroom_client::{Config, Tls};
use chatroom_host::failure::Failure;
use chatroom_host::parts::watch_credentials;
use chatroom_serve::{ClientAddresses, GridFile, Serve};
use chatroom_tls::{Credentials, Files, Holder, Identity, Role};
use clap::{Args, Command};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use tracing::warn;

const TLS_HINT: &str = "set --tls-cert, --tls-key and --tls-ca to a certificate from `chatroom cert client GRID admin`";

/// How a grid gets the types that the code has gained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NewTypes {
    /// The supervisor appends them to its own grid file, and applies that.
    AppendToFile,
    /// The supervisor adds them to the running grid alone, since the file has `auto-create-types`.
    AutoCreate,
    AwaitOperator,
}

#[derive(Debug)]
pub(crate) struct Site {
    pub(crate) grid: PathBuf,
    pub(crate) new_types: NewTypes,
    /// The client addresses of the servers whose calls run here.
    pub(crate) servers: Vec<SocketAddr>,
    /// The addresses of the other servers, until they are dialled.
    pub(crate) others: Vec<String>,
    /// For clients, which may fail over to any server of the grid.
    pub(crate) config: Config,
    pub(crate) tls: Option<Tls>,
    /// The files from which `tls` was read.
    pub(crate) admin_files: Option<Files>,
    /// The gateway's certificate, and the authorities that it trusts.
    gateway_files: Option<Files>,
}

impl Site {
    pub(crate) fn local(grid: PathBuf, servers: Vec<SocketAddr>) -> Result<Self, Failure> {
        Ok(Self {
            config: config(&grid, &servers)?,
            grid,
            servers,
            others: Vec::new(),
            new_types: NewTypes::AppendToFile,
            tls: None,
            admin_files: None,
            gateway_files: None,
        })
    }

    /// Describes one server of the file `grid`, which runs on this host.
    pub(crate) fn attached(
        grid: &Path,
        options: &Options,
        credentials: Option<(Files, Credentials, Identity)>,
    ) -> Result<Self, Failure> {
        let file = GridFile::read(grid)?;
        let all = ClientAddresses::read(grid)?;
        let id = own_id(&options.attach)?;
        let last = file.servers() - 1;
        let wrong = |message: &str, hint| Failure::usage(message, hint).at(grid.display());
        if id > last {
            let message = format!("there is no server {id}: expected an id up to {last}");
            return Err(wrong(&message, "use the id of this host's server"));
        }
        if !file.has_agents() {
            let hint = "put `auto-create-types = true` at the top of the file, on all hosts";
            return Err(wrong("there are no agents", hint));
        }
        let mut own =
            address(&file, id, "clients").map_err(|failure| failure.at(grid.display()))?;
        match own {
            _ if !own.ip().is_unspecified() => {}
            SocketAddr::V4(_) => own.set_ip(Ipv4Addr::LOCALHOST.into()),
            SocketAddr::V6(_) => own.set_ip(Ipv6Addr::LOCALHOST.into()),
        }
        let others = (0..).zip(all.servers).filter(|(other, _)| *other != id);
        let mut site = Self::local(grid.to_owned(), vec![own])?;
        for (other, remote) in others {
            match remote {
                Ok(remote) => site.others.push(remote.to_string()),
                Err(clients) => warn!(
                    "{}: calls and tasks can't fail over to server {other}, whose `clients` is the \
                     loopback address {clients}: expected one that this host reaches, such as 0.0.0.0:{}",
                    grid.display(),
                    clients.port()
                ),
            }
        }
        site.new_types = if file.auto_creates_types() {
            NewTypes::AutoCreate
        } else {
            NewTypes::AwaitOperator
        };
        site.config = config(grid, [&own.to_string()].into_iter().chain(&site.others))?;

        let Some((mut files, credentials, identity)) = credentials else {
            if all.tls.is_some() {
                return Err(wrong("the grid requires TLS", TLS_HINT));
            }
            return Ok(site);
        };
        if identity.holder != Holder::Client(Role::Admin) || identity.grid != all.name {
            let message = format!(
                "this is {identity}: expected an admin of the grid {}",
                all.name
            );
            return Err(Failure::usage(message, TLS_HINT).at(files.certificate.display()));
        }
        credentials.set_nodes(all.node_names);
        watch_credentials(files.clone(), credentials.clone(), identity)?;
        let tls = Tls::new(credentials).map_err(|error| Failure::usage(error.message, TLS_HINT))?;
        site.admin_files = Some(files.clone());
        let path = |name| option(&file, id, name).map(PathBuf::from);
        let given = options.https.pair();
        if let Some(pair) = given.or_else(|| path("tls-cert").zip(path("tls-key"))) {
            (files.certificate, files.key) = pair;
        } else if options.http.address().is_some() {
            let message = format!("server {id} has no `tls-cert`, which --http would present");
            return Err(wrong(&message, "set --http-cert and --http-key"));
        }
        files.revoked = files.revoked.or_else(|| path("tls-crl"));
        site.config = site.config.tls(tls.clone());
        site.tls = Some(tls);
        site.gateway_files = Some(files);
        Ok(site)
    }

    /// Returns how the gateway serves HTTPS, if it does.
    pub(crate) fn https(&self, options: &Options) -> Option<Https> {
        let (certificate, key) = match self.gateway_files.clone() {
            Some(files) if options.https.http_no_client_certs => (files.certificate, files.key),
            Some(files) => return Some(Https::Mutual(files)),
            None => options.https.pair()?,
        };
        Some(Https::Open { certificate, key })
    }
}

fn config(grid: &Path, servers: impl IntoIterator<Item: ToString>) -> Result<Config, Failure> {
    let hint = "check the servers' `clients` addresses";
    Config::new(servers).map_err(|error| Failure::usage(error.message, hint).at(grid.display()))
}

fn own_id(options: &AttachOptions) -> Result<u32, Failure> {
    if !options.id_from_hostname {
        let missing = || Failure::usage("--grid needs the id of this host's server", "add --id ID");
        return options.id.ok_or_else(missing);
    }
    let uname = rustix::system::uname();
    let host = uname.nodename().to_string_lossy();
    let label = host.split('.').next().unwrap_or_default();
    let id = label.rsplit_once('-').and_then(|(_, id)| id.parse().ok());
    id.ok_or_else(|| {
        Failure::usage(
            format!("the host name {host} does not end in a server id"),
            "expected a name such as chatroom-2; or use --id ID",
        )
    })
}

/// Returns the value that a grid file gives to an option of `chatroom serve` for server `id`.
fn option(file: &GridFile, id: u32, name: &str) -> Option<String> {
    let serve = file.set_defaults(id, Serve::augment_args(Command::new("serve")));
    let option = serve
        .get_arguments()
        .find(|option| option.get_long() == Some(name))?;
    Some(option.get_default_values().first()?.to_str()?.to_owned())
}

/// Returns a server's `listen` or `clients` address.
pub(crate) fn address(file: &GridFile, id: u32, name: &str) -> Result<SocketAddr, Failure> {
    let address = option(file, id, name).and_then(|text| text.parse().ok());
    let hint = "set it to an address with a port";
    address.ok_or_else(|| Failure::usage(format!("server {id} has no `{name}`"), hint))
}
