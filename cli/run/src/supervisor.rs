//! The life of `chatroom run`: the order in which its parts start and stop, and the loop between.

use crate::children::{self, Children};
use crate::connection::Connection;
use crate::folder::Folder;
use crate::inbox::Inbox;
use crate::init;
use crate::options::Options;
use crate::pool::{Pool, TICK, shell_quoted};
use crate::program::Program;
use crate::relay::Relay;
use crate::servers::Servers;
use crate::site::Site;
use crate::types::Registrar;
use crate::watch::Watch;
use chatroom_http::Gateway;
use chatroom_serve::failure::Failure;
use chatroom_serve::logging::{self, Verbosity};
use chatroom_serve::output::print_line;
use chatroom_serve::process::LIMITS;
use chatroom_tls::{Credentials, Files, Identity};
use std::net::SocketAddr;
use std::thread::sleep;
use std::time::{Duration, Instant};
use std::{io, mem, process};
use tracing::{info, warn};

/// How long running calls get to finish at a stop. The others run again later.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long local servers get to store their checkpoints.
const SERVER_STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// The first and the longest pause before dialling a server.
const MIN_DIAL_PAUSE: Duration = Duration::from_millis(10);
const MAX_DIAL_PAUSE: Duration = Duration::from_millis(500);
/// The pause after a server has turned the supervisor away.
const REFUSAL_PAUSE: Duration = Duration::from_secs(2);
/// How often types that wait for an operator are looked at again.
const REGISTRATION_INTERVAL: Duration = Duration::from_secs(3);

enum Event {
    Connected(Box<Connection>),
    CodeChanged(Watch),
    /// The grid serves these types of the code.
    Registered(Box<Registrar>, Vec<String>),
    GatewayClosed,
}

struct Supervisor {
    site: Site,
    inbox: Inbox<Event>,
    pool: Pool,
    relay: Relay,
    servers: Servers,
    /// `None` while a registration is under way.
    registrar: Option<Box<Registrar>>,
    /// The types of the latest registration, and when to repeat it, if the grid lacks some.
    registered: Vec<String>,
    register_at: Option<Instant>,
    /// The end of the line that announces readiness, until that is printed.
    announcement: Option<String>,
    takes_tasks: bool,
}

/// Runs `chatroom run` until a signal stops it. `credentials` are those of its TLS options.
///
/// # Errors
/// The options are wrong, or the application, a local server or the gateway can't start.
pub fn run(
    options: &Options,
    credentials: Option<(Files, Credentials, Identity)>,
) -> Result<(), Failure> {
    let (Some(application), false) = (&options.application, options.reaper) else {
        return children::reap().map_err(system_failure);
    };
    if process::id() == 1 {
        process::exit(init::run().map_err(system_failure)?);
    }
    // Until this exists, SIGHUP would end the process.
    let inbox = Inbox::new().map_err(system_failure)?;
    let _log = logging::start(options.log.unwrap_or(Verbosity::Info), options.log_format);
    let hint = "docs/entities/ENTITIES.md in Chatroom's source shows how to write an application";
    let program = Program::new(application).map_err(|error| Failure::usage(error, hint))?;
    let (site, mut folder) = if let Some(grid) = &options.attach.grid {
        (Site::attached(grid, options, credentials)?, None)
    } else if credentials.is_some() {
        let hint = "local servers have no TLS: remove the TLS options and CHATROOM_TLS_ variables";
        return Err(Failure::usage("--tls-cert requires --grid", hint));
    } else {
        let folder = Folder::read(application, &options.local)?;
        (
            Site::local(folder.grid(), folder.client_addresses())?,
            Some(folder),
        )
    };
    let (children, _reaper) = Children::new().map_err(system_failure)?;
    let grid = shell_quoted(&site.grid.to_string_lossy());
    let mut supervisor = Supervisor {
        inbox,
        pool: Pool::new(
            options.call_timeout,
            options.concurrency.into(),
            format!("--server {}", site.servers[0]),
        ),
        relay: Relay::new(program.clone(), children.clone()),
        servers: Servers::default(),
        registrar: Some(Box::new(Registrar::new(
            &site,
            folder.as_ref().map(|_| children.clone()),
        ))),
        registered: Vec::new(),
        register_at: None,
        announcement: None,
        takes_tasks: true,
        site,
    };
    if !options.no_reload {
        supervisor.watch(Watch::new(program))?;
    }

    // The first worker tells the types. Code that does not load leaves nothing behind.
    while supervisor.pool.types().is_empty() {
        if supervisor.inbox.should_stop() {
            return Ok(());
        }
        if let Some(why) = supervisor.pool.outage() {
            return Err(Failure::denied(why, hint).at(application.display()));
        }
        supervisor.round()?;
    }
    if let Some(folder) = &mut folder {
        folder.prepare(supervisor.pool.types())?;
        supervisor.servers = Servers::new(folder, options, &children);
    }
    let site = &supervisor.site;
    let gateway = chatroom_http::start(
        &options.http.with_application(application),
        site.config.clone(),
        site.gateway_files.as_ref(),
    );
    let hint = "`chatroom run --help` lists the options for HTTP";
    let gateway = gateway.map_err(|error| Failure::denied(error, hint))?;
    supervisor.announcement = Some(whereabouts(site, gateway.as_ref(), folder.as_ref()));
    if folder.is_some() {
        info!("for the live page, run `chatroom up --grid {grid} --role admin`");
    }

    let outcome = supervisor.serve().and_then(|()| supervisor.drain(gateway));
    supervisor.close();
    outcome
}

impl Supervisor {
    fn serve(&mut self) -> Result<(), Failure> {
        for address in &self.site.servers {
            self.dial(*address, MIN_DIAL_PAUSE)?;
        }
        let mut next_check = Instant::now();
        while !self.inbox.should_stop() {
            if next_check <= Instant::now() {
                self.servers.maintain(self.announcement.is_none())?;
                next_check = Instant::now() + TICK;
            }
            self.register_types()?;
            for (connection, error) in mem::take(&mut self.relay.lost) {
                warn!("lost the server at {}: {error}", connection.address);
                let pause = if connection.is_attached {
                    MIN_DIAL_PAUSE
                } else {
                    REFUSAL_PAUSE
                };
                self.dial(connection.address, pause)?;
            }
            self.round()?;
        }
        Ok(())
    }

    /// Starts a registration on another thread, if one is due.
    fn register_types(&mut self) -> Result<(), Failure> {
        let is_attached = self.relay.connections.values().any(|each| each.is_attached);
        let is_due = self.registered != self.pool.types()
            || self.register_at.is_some_and(|time| time <= Instant::now());
        let Some(mut registrar) = self.registrar.take_if(|_| is_attached && is_due) else {
            return Ok(());
        };
        let types = self.pool.types().to_vec();
        self.registered.clone_from(&types);
        self.inbox.spawn(move || {
            let served = registrar.register(&types);
            Event::Registered(registrar, served)
        })
    }

    /// Waits for input, and handles it.
    fn round(&mut self) -> Result<(), Failure> {
        let takes_tasks = self.takes_tasks && self.pool.outage().is_none();
        for connection in self.relay.connections.values_mut() {
            connection.offer(self.pool.types(), takes_tasks);
        }
        let is_woken = self.relay.round(&mut self.pool, &self.inbox.wakeups);
        if !is_woken.map_err(system_failure)? {
            return Ok(());
        }
        for event in self.inbox.take_events() {
            self.handle(event)?;
        }
        self.relay.reap(&mut self.pool);
        if self.inbox.take_reload() {
            info!("reloading the code");
            self.pool.reload(&mut self.relay);
        }
        Ok(())
    }

    fn handle(&mut self, event: Event) -> Result<(), Failure> {
        match event {
            Event::Connected(connection) => {
                if self.announcement.is_none() {
                    info!("connected to the server at {}", connection.address);
                }
                self.relay.add(*connection);
            }
            Event::CodeChanged(watch) => {
                info!("the code has changed");
                self.pool.reload(&mut self.relay);
                self.watch(watch)?;
            }
            Event::Registered(registrar, types) => {
                self.registrar = Some(registrar);
                self.register_at =
                    (types != self.registered).then(|| Instant::now() + REGISTRATION_INTERVAL);
                if let Some(rest) = self.announcement.take() {
                    let types = if types.is_empty() {
                        "no type".into()
                    } else {
                        types.join(", ")
                    };
                    print_line(format_args!("ready: {types} {rest}"))?;
                }
            }
            Event::GatewayClosed => self.takes_tasks = false,
        }
        Ok(())
    }

    fn watch(&self, mut watch: Watch) -> Result<(), Failure> {
        self.inbox.spawn(move || {
            watch.wait();
            Event::CodeChanged(watch)
        })
    }

    /// Dials a server on another thread until it answers.
    fn dial(&self, address: SocketAddr, mut pause: Duration) -> Result<(), Failure> {
        let tls = self.site.tls.clone();
        self.inbox.spawn(move || {
            let mut logged = None;
            loop {
                sleep(pause);
                match Connection::open(address, tls.as_ref()) {
                    Ok(connection) => return Event::Connected(connection.into()),
                    // The first failures are normal while a server starts.
                    Err(error) if pause < MAX_DIAL_PAUSE || logged == Some(error.kind()) => {}
                    Err(error) => {
                        warn!("waiting for the server at {address}: {error}");
                        logged = Some(error.kind());
                    }
                }
                pause = MAX_DIAL_PAUSE.min(pause * 3 / 2);
            }
        })
    }

    /// Lets the gateway's requests finish, then the running tasks, and waits until the servers have
    /// their results.
    fn drain(&mut self, gateway: Option<Gateway>) -> Result<(), Failure> {
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        info!("stopping");
        self.inbox.spawn(move || {
            drop(gateway);
            Event::GatewayClosed
        })?;
        let mut has_pinged = false;
        while Instant::now() < deadline {
            let mut connections = self.relay.connections.values_mut();
            if self.takes_tasks || !self.pool.is_idle() {
                has_pinged = false;
            } else if !has_pinged {
                connections.for_each(Connection::ping);
                has_pinged = true;
            } else if connections.all(|connection| connection.is_answered()) {
                return Ok(());
            }
            self.round()?;
        }
        warn!("calls that have not finished within {DRAIN_TIMEOUT:?} will run again");
        Ok(())
    }

    fn close(mut self) {
        self.relay.close();
        self.servers.terminate();
        let deadline = Instant::now() + SERVER_STOP_TIMEOUT;
        while !self.servers.have_exited() && Instant::now() < deadline {
            sleep(Duration::from_millis(5));
        }
    }
}

/// Says where the application listens, and where it keeps its state.
fn whereabouts(site: &Site, gateway: Option<&Gateway>, folder: Option<&Folder>) -> String {
    let addresses: Vec<_> = site.servers.iter().map(ToString::to_string).collect();
    let mut text = format!("at {}", addresses.join(","));
    text.extend(gateway.map(|gateway| format!(" and {}", gateway.url())));
    text.extend(folder.map(|folder| format!(", state in {}", folder.path.display())));
    text
}

fn system_failure(error: io::Error) -> Failure {
    Failure::denied(format!("cannot supervise processes: {error}"), LIMITS)
}
