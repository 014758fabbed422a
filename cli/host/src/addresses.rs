//! Derives a server's addresses from its options and the grid's file, and checks that they are
//! allowed.

use crate::failure::Failure;
use crate::serve::Serve;
use crate::site::{Site, apply_routes};
use std::net::SocketAddr;

/// The lowest client port in the form `serve ID N PORT` (the server's id, the number of servers,
/// and the client port). Lower ports are reserved for the links of the largest grid.
const MIN_CLIENT_PORT: u16 = 10_000;

impl Serve {
    /// Determines the server's id and addresses, and rejects addresses that the options do not
    /// allow.
    pub(crate) fn site(&self) -> Result<Site, Failure> {
        let site = self.unchecked_site()?;
        let mut ports = vec![site.links, site.clients];
        ports.extend(self.options.metrics);
        ports.retain(|address| address.port() != 0);
        if (1..ports.len()).any(|index| ports[..index].contains(&ports[index])) {
            return Err(Failure::usage(
                format!("server {} would listen twice on the same port", site.id),
                "links, clients and metrics each need their own port",
            ));
        }
        for address in [site.links.ip(), site.clients.ip()] {
            self.options.check_exposure(address)?;
            if !(address.to_canonical().is_loopback()
                || self.options.tls.is_on()
                || self.options.insecure)
            {
                return Err(Failure::usage(
                    format!(
                        "{address} can be reached from other machines, but TLS is not configured"
                    ),
                    "set --tls-cert, --tls-key and --tls-ca, or use --insecure to allow everybody on that \
                     network to run all commands",
                ));
            }
        }
        Ok(site)
    }

    /// Returns the server's id.
    ///
    /// # Errors
    /// The options do not determine valid addresses.
    pub fn id(&self) -> Result<u32, Failure> {
        Ok(self.site()?.id)
    }

    /// Rejects a client port that the labs reserve for links.
    ///
    /// # Errors
    /// Names the port.
    pub fn check_client_port(&self) -> Result<(), Failure> {
        match self.options.client_port {
            Some(port @ ..MIN_CLIENT_PORT) if self.file.is_none() => Err(Failure::usage(
                format!("client port {port}: expected {MIN_CLIENT_PORT} to 65535"),
                "the ports below are for the links between servers",
            )),
            _ => Ok(()),
        }
    }

    /// Describes who may connect, and from where.
    pub(crate) fn access(&self, site: &Site) -> String {
        let reach = |address: SocketAddr| {
            if address.ip().to_canonical().is_loopback() {
                "any local process"
            } else {
                "any host"
            }
        };
        let links = reach(site.links);
        let clients = reach(site.clients);
        match &site.grid {
            Some(grid) if self.options.tls.is_on() => format!(
                "connections require a certificate of grid {grid}: \
                 links from {links}, clients from {clients}"
            ),
            _ if links == clients => {
                format!("no authentication: {clients} can run all commands")
            }
            _ => format!(
                "no authentication: {clients} can run all commands, \
                 {links} can connect as a server"
            ),
        }
    }

    fn unchecked_site(&self) -> Result<Site, Failure> {
        let mut site = match (
            &self.file,
            self.options.id,
            self.options.servers,
            self.options.client_port,
        ) {
            (None, Some(id), Some(servers), Some(port)) => self.site_on_one_host(id, servers, port),
            _ => self.site_in_file(),
        }?;
        apply_routes(&mut site.remotes, &self.options.route)?;
        Ok(site)
    }

    /// Returns the addresses for the form `serve ID N PORT`, in which all servers share an IP
    /// address and have consecutive link ports.
    fn site_on_one_host(&self, id: u32, servers: u32, port: u16) -> Result<Site, Failure> {
        let base = self.options.base_port;
        let links = u32::from(base.get())..u32::from(base.get()) + servers;
        if links.end > 1 << 16 {
            return Err(Failure::usage(
                format!(
                    "the link port of server {} would be {}",
                    servers - 1,
                    links.end - 1
                ),
                "the highest port is 65535: use a smaller --base-port",
            ));
        }
        if links.contains(&u32::from(port)) {
            return Err(Failure::usage(
                format!(
                    "client port {port} is also the link port of server {}",
                    u32::from(port) - links.start
                ),
                "use another port, or another --base-port",
            ));
        }
        let link = |id: u32| SocketAddr::new(self.options.host, base.get() + id as u16);
        Ok(Site {
            id,
            grid: None,
            remotes: (0..servers).map(|id| link(id).into()).collect(),
            links: self.options.listen.unwrap_or_else(|| link(id)),
            clients: self
                .options
                .clients
                .unwrap_or_else(|| SocketAddr::new(self.options.host, port)),
            state_prefix: format!("{}/{base}", self.options.host),
        })
    }

    fn site_in_file(&self) -> Result<Site, Failure> {
        let Some(file) = &self.file else {
            return Err(Failure::usage(
                "a server needs its ID, N and PORT, or a grid's file",
                "`chatroom serve --help` shows both",
            ));
        };
        let id = self.options.own_id()?;
        let missing = |key: &str, what: &str| {
            Failure::usage(
                format!("{}: server {id} has no `{key}`", file.location(id)),
                format!("set the address and port {what}"),
            )
        };
        Ok(Site {
            id,
            grid: Some(file.name().to_owned()),
            remotes: file.remotes()?,
            links: self
                .options
                .listen
                .ok_or_else(|| missing("listen", "on which it accepts links"))?,
            clients: self
                .options
                .clients
                .ok_or_else(|| missing("clients", "on which it accepts clients"))?,
            state_prefix: file.name().to_owned(),
        })
    }
}
