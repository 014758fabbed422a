//! Runs a node as a process until a signal or a crash stops it: starts the log, TLS, metrics, the
//! watchdog and the runtime, and turns the outcome into an exit status.
//!
//! An *incarnation* is one run of a server's process.

use crate::failure::Failure;
use crate::grid::StartConfig;
use crate::hints::ServerInfo;
use crate::liveness::{HANG_TIMEOUT, Liveness, Monitored};
use crate::logging::{self, Verbosity};
use crate::metrics::{self, Metrics, Resources};
use crate::observer::{Reporter, log_disk_full};
use crate::process::{self, CRASHED, UNFINISHED};
use crate::reload;
use crate::serve::Serve;
use crate::server::{AnyServer, NodeWrapper};
use crate::service::Service;
use crate::site::Site;
use crate::tapped::Tapped;
use crate::threads;
use crate::tls::ServerTls;
use crate::watchdog;
use chatroom_core::{LINKS, MASTERS, Node, Protocol, Times};
use chatroom_driver::{Addresses, Error, Outcome, Remotes};
use chatroom_machine::Machine;
use prometheus_client::collector::Collector;
use std::fmt::Display;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

impl Serve {
    /// Runs a custom node until a signal or a crash stops it. `make` builds the node from the
    /// server's id, the number of servers and the [incarnation](process::incarnation()). `state` is
    /// the directory for the node's files. The options for limits and timeouts have no effect.
    ///
    /// # Errors
    /// The options conflict, `make` fails, or the system denied a resource.
    pub fn run_node<P, E>(
        &self,
        service: Service,
        state: Option<PathBuf>,
        make: impl FnOnce(u32, u32, u64) -> Result<Node<P>, E>,
    ) -> Result<ExitCode, Failure>
    where
        P: Protocol,
        Node<P>: Send,
        E: Display,
    {
        self.run_wrapped(service, state, make, NodeWrapper::boxed)
    }

    /// Like [`run_node`](Self::run_node), but calls `tap` with each event of the protocol before
    /// the server sends or stores anything that follows from that event.
    ///
    /// # Errors
    /// As `run_node`.
    pub fn run_tapped<P, E>(
        &self,
        service: Service,
        state: Option<PathBuf>,
        make: impl FnOnce(u32, u32, u64) -> Result<Node<P>, E>,
        tap: impl FnMut(&P::Event) + Send + 'static,
    ) -> Result<ExitCode, Failure>
    where
        P: Protocol,
        Node<P>: Send,
        E: Display,
    {
        self.run_wrapped(service, state, make, |node| {
            Tapped::new(node, Box::new(tap)).boxed()
        })
    }

    fn run_wrapped<'a, P: Protocol, E: Display>(
        &self,
        service: Service,
        state: Option<PathBuf>,
        make: impl FnOnce(u32, u32, u64) -> Result<Node<P>, E>,
        wrap: impl FnOnce(Node<P>) -> AnyServer<'a>,
    ) -> Result<ExitCode, Failure> {
        let site = self.site()?;
        let server = make(site.id, site.servers(), process::incarnation())
            .map_err(|error| Failure::usage(error, "`serve --help` describes ID and N"))?;
        process::abort_on_panic();
        crate::descriptors::raise_limit();
        let server = wrap(server.with_memory(chatroom_driver::huge_pages));
        self.launch(server, site, state, Times::default(), service)
    }

    /// Runs `server` with the state directory `state` until it stops.
    pub(crate) fn launch(
        &self,
        server: AnyServer<'_>,
        site: Site,
        state: Option<PathBuf>,
        times: Times,
        service: Service,
    ) -> Result<ExitCode, Failure> {
        let remotes: Remotes = site.remotes.iter().cloned().collect();
        let addresses = Addresses {
            listeners: listeners(&site),
            remotes: remotes.clone(),
            state,
        };
        self.check_threads(site.servers(), !server.volumes().is_empty())?;
        let (stop, hangups) = match self.file {
            None => (process::stop()?, None),
            Some(_) => {
                let (stop, hangups) = process::stop_and_hangups()?;
                (stop, Some(hangups))
            }
        };
        let log = logging::start(self.options.log, self.options.log_format);
        let (server, tls) = self.options.tls.secure(server, &site, self.file.as_ref())?;
        if let Some(hangups) = hangups {
            reload::follow(
                self,
                &site,
                remotes,
                tls.clone(),
                hangups,
                service.fixed,
                service.reread,
            )?;
        }
        for warning in service.warnings {
            tracing::warn!(server = site.id, "{warning}");
        }
        if let Some(path) = addresses
            .state
            .as_ref()
            .filter(|_| !server.volumes().is_empty())
        {
            chatroom_driver::prepare_directory(path, &stop, || log_disk_full(site.id, true))
                .map_err(|error| process::failure(&error))?;
        }
        let liveness = Liveness::new(times.patience(HANG_TIMEOUT));
        let watchdog =
            watchdog::start(site.id, Arc::clone(&liveness), service.running_call, &stop)?;
        let resources = Resources {
            state: addresses.state.clone(),
        };
        let measured = self
            .options
            .metrics
            .map(|at| self.serve_metrics(&site, at, tls, resources, &liveness));
        let (metrics, metrics_at) = measured.transpose()?.unzip();
        let server_info = ServerInfo {
            id: site.id,
            servers: site.servers(),
            times,
        };
        let grid = StartConfig {
            server: site.id,
            links: site.links,
            remotes: site.remotes.clone(),
            clients: site.clients,
            metrics: metrics_at,
            runtime: self.options.runtime.name,
            access: self.access(&site),
            non_default: service.non_default,
            expects_all: !service.has_spare_ids,
        };
        let reporter = Reporter::new(server_info, grid, metrics);
        let machine = Monitored::new(server, liveness);
        let outcome = (self.options.runtime.run)(machine, addresses, reporter, &stop);
        drop(watchdog);
        match outcome {
            Ok(Outcome::Done) => {
                drop(log);
                Ok(ExitCode::SUCCESS)
            }
            Ok(Outcome::Unfinished) => {
                tracing::warn!("stopped before all accepted messages were delivered");
                drop(log);
                Ok(ExitCode::from(UNFINISHED))
            }
            Ok(Outcome::Crash) => std::process::exit(CRASHED.into()),
            Err(error) => Err(driver_failure(site.id, &error)),
        }
    }

    /// Checks that the system allows the threads that the server needs with all peers and one
    /// client connected. `stores` is whether the server keeps state on disk, which takes another
    /// thread.
    fn check_threads(&self, servers: u32, stores: bool) -> Result<(), Failure> {
        let log = usize::from(self.options.log != Verbosity::Off);
        let scrapers = self.options.metrics.map_or(0, |_| metrics::THREADS);
        let (runtime, hint) = if self.options.runtime.has_thread_per_connection {
            (
                servers as usize,
                "raise the limit (ulimit -u, or pids.max of the control group), or use --runtime smol, which needs no thread per connection",
            )
        } else {
            // The thread of a reactor, such as async-io.
            (
                1,
                "raise the limit (ulimit -u, or pids.max of the control group)",
            )
        };
        let count = log + scrapers + watchdog::THREADS + runtime + usize::from(stores);
        threads::check(count).map_err(|(made, cause)| {
            let server = format!("a server in a grid of {servers} on {}", self.options.runtime.name);
            Failure::denied(
                format!("{server} needs {count} additional threads, but only {made} can be started: {cause}"),
                hint,
            )
        })
    }

    /// Serves metrics at an address. Returns the bound address, whose port the system chose if it
    /// was 0.
    fn serve_metrics(
        &self,
        site: &Site,
        at: SocketAddr,
        tls: Option<ServerTls>,
        resources: Resources,
        liveness: &Arc<Liveness>,
    ) -> Result<(Arc<Metrics>, SocketAddr), Failure> {
        self.options.check_exposure(at.ip())?;
        let metrics = Metrics::new(site.id, site.servers(), self.options.runtime.name);
        metrics.monitor(Arc::clone(liveness));
        let mut others: Vec<Box<dyn Collector>> = vec![Box::new(resources)];
        others.extend(tls.map(|tls| Box::new(tls) as Box<dyn Collector>));
        let at = metrics.serve(at, self.options.ready, others)?;
        Ok((metrics, at))
    }
}

fn listeners(site: &Site) -> Vec<SocketAddr> {
    let mut listeners = vec![site.links; 2];
    listeners[usize::from(LINKS.0)] = site.links;
    listeners[usize::from(MASTERS.0)] = site.clients;
    listeners
}

/// Converts an error of the driver for the user, naming the port if one is already in use.
fn driver_failure(id: u32, error: &Error) -> Failure {
    let Error::Bind {
        listener,
        address,
        cause,
    } = error
    else {
        return process::failure(error);
    };
    if cause.kind() != ErrorKind::AddrInUse {
        return process::failure(error);
    }
    let port = if *listener == MASTERS {
        "the client port"
    } else {
        "the link port"
    };
    Failure::denied(
        format!("{address}, {port} of server {id}, is already in use"),
        "stop the server that runs there, or use another port, --base-port or --host",
    )
}
