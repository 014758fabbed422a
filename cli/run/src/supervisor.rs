//! The life of `chatroom run`: the order in which its parts start and stop, and the loop between.

use crate::background_tasks::{self, BackgroundTasks};
use crate::children::{self, Children};
use crate::connection::{Connection, Target};
use crate::folder::Folder;
use crate::http::{Application, Gateway, Reply};
use crate::inbox::Inbox;
use crate::init;
use crate::options::Options;
use crate::pool::{Pool, TICK};
use crate::program::Program;
use crate::relay::{Relay, Schedulers};
use crate::servers::Servers;
use crate::site::Site;
use crate::types::{Registrar, Registration, all_types};
use crate::upgrades::Upgrades;
use crate::watch::Watch;
use chatroom_host::failure::Failure;
use chatroom_host::logging::{self, Verbosity};
use chatroom_host::metrics::serve_collectors;
use chatroom_host::output::{print_line, shell_path, shell_word};
use chatroom_host::parts::SupervisorCertificate;
use chatroom_host::process::LIMITS;
use chatroom_manifest::Manifest;
use chatroom_tls::{Credentials, Files, Identity};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};
use std::{io, mem, process};
use tracing::{debug, info, warn};

/// How long running calls and background tasks get to finish at a stop. The others run again later.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the servers then get to learn which background tasks were stopped.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long local servers get to store their checkpoints.
const SERVER_STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// The first and the longest pause before dialling a server.
const MIN_DIAL_PAUSE: Duration = Duration::from_millis(10);
const MAX_DIAL_PAUSE: Duration = Duration::from_millis(500);
/// The pause after a server has turned the supervisor away.
const REFUSAL_PAUSE: Duration = Duration::from_secs(2);
/// How often types that wait for an operator are looked at again.
const REGISTRATION_INTERVAL: Duration = Duration::from_secs(3);
/// The same for indexes that not all shards know yet.
const INDEX_INTERVAL: Duration = Duration::from_millis(50);

enum Event {
    Connected(Box<Connection>),
    CodeChanged(Watch),
    Registered(Box<Registrar>, Arc<Manifest>, Registration),
    /// The gateway asks the hook about a request.
    Question(String, Reply),
    GatewayClosed,
}

struct Supervisor {
    site: Site,
    inbox: Inbox<Event>,
    schedulers: Schedulers,
    relay: Relay,
    servers: Servers,
    /// What the deployed code declares. It has no types until the first worker has started.
    manifest: Arc<Manifest>,
    application: Application,
    upgrades: Option<Upgrades>,
    /// `None` while a registration is under way.
    registrar: Option<Box<Registrar>>,
    /// When the next registration is due.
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
    let hint = "docs/start/tutorial.md in Chatroom's source shows how to write an application";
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
    let grid = shell_path(&site.grid);
    let pool = Pool::new(
        options.workers.into(),
        options.call_timeout,
        options.concurrency.into(),
        format!("--server {}", shell_word(site.servers[0].to_string())),
    );
    let background_tasks = BackgroundTasks::new(format!(
        "{:016x}",
        RandomState::new().hash_one(process::id())
    ));
    let post = inbox.poster();
    let mut supervisor = Supervisor {
        inbox,
        schedulers: Schedulers {
            pool,
            background_tasks,
        },
        relay: Relay::new(program.clone(), children.clone()),
        servers: Servers::default(),
        manifest: Arc::default(),
        application: Application::new(move |request, reply| post(Event::Question(request, reply))),
        upgrades: None,
        registrar: Some(Box::new(Registrar::new(&site, children.clone()))),
        register_at: None,
        announcement: None,
        takes_tasks: true,
        site,
    };
    if let Some(address) = options.metrics {
        let mut collectors = Vec::new();
        if options.http.address().is_some() {
            collectors.push(supervisor.application.collector());
        }
        if let Some(tls) = &supervisor.site.tls {
            collectors.push(Box::new(SupervisorCertificate(tls.credentials().clone())));
        }
        serve_collectors(address, collectors)?;
    }
    if !options.no_reload {
        supervisor.watch(Watch::new(program))?;
    }

    // The first worker tells the types. Code that does not load leaves nothing behind.
    while supervisor.manifest.types.is_empty() {
        if supervisor.inbox.should_stop() {
            return Ok(());
        }
        if let Some(why) = supervisor.schedulers.pool.outage() {
            return Err(Failure::denied(why, hint).at(application.display()));
        }
        supervisor.round()?;
    }
    if let Some(folder) = &mut folder {
        folder.prepare(&all_types(&supervisor.manifest))?;
        supervisor.servers = Servers::new(folder, options, &children);
    }
    let site = &supervisor.site;
    let gateway = crate::http::start(
        &options.http.with_application(application),
        site.config.clone(),
        site.https(options),
        supervisor.application.clone(),
    );
    let hint = "`chatroom run --help` lists the options for HTTP";
    let gateway = gateway.map_err(|error| Failure::denied(error, hint))?;
    if gateway.is_some() {
        supervisor.schedulers.pool.guard_gateway();
    }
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
        let own = self.site.servers.iter().map(ToString::to_string);
        self.dial_all(own, true)?;
        let mut next_check = Instant::now();
        while !self.inbox.should_stop() {
            if next_check <= Instant::now() {
                self.servers.maintain(self.announcement.is_none())?;
                next_check = Instant::now() + TICK;
            }
            if !self.manifest.tasks.is_empty() || self.manifest.authorizes {
                // One server offers all background tasks of a function. Through the others, leases
                // also outlast the loss of this host's server, and the hook can begin without that
                // one.
                let others = mem::take(&mut self.site.others);
                self.dial_all(others, false)?;
            }
            self.register_types()?;
            for (connection, error) in mem::take(&mut self.relay.lost) {
                let Target { address, is_own } = &connection.target;
                if connection.is_too_old {
                    return Err(Failure::denied(
                        format!("the server at {address} is too old for this supervisor"),
                        "upgrade the grid's servers first",
                    ));
                }
                if *is_own {
                    warn!("lost the server at {address}: {error}");
                } else {
                    debug!("lost another host's server at {address}: {error}");
                }
                let pause = if connection.is_attached {
                    MIN_DIAL_PAUSE
                } else {
                    REFUSAL_PAUSE
                };
                self.dial(connection.target, pause)?;
            }
            self.round()?;
        }
        Ok(())
    }

    /// Starts a registration on another thread, if one is due.
    fn register_types(&mut self) -> Result<(), Failure> {
        let mut connections = self.relay.connections.values();
        let is_attached = connections.any(|each| each.target.is_own && each.is_attached);
        if !is_attached || self.register_at.is_none_or(|time| Instant::now() < time) {
            return Ok(());
        }
        if let Some(mut registrar) = self.registrar.take() {
            self.register_at = None;
            let manifest = Arc::clone(&self.manifest);
            self.inbox.spawn(move || {
                let registration = registrar.register(&manifest);
                Event::Registered(registrar, manifest, registration)
            })?;
        }
        Ok(())
    }

    /// Waits for input, and handles it.
    fn round(&mut self) -> Result<(), Failure> {
        let takes_tasks = self.takes_tasks && self.schedulers.pool.outage().is_none();
        for connection in self.relay.connections.values_mut() {
            connection.offer(&self.manifest, takes_tasks);
        }
        let is_woken = self.relay.round(&mut self.schedulers, &self.inbox.wakeups);
        if is_woken.map_err(system_failure)? {
            for event in self.inbox.take_events() {
                self.handle(event)?;
            }
            if self.inbox.take_child_exit() {
                self.relay.reap(&mut self.schedulers);
            }
            if self.inbox.take_reload() {
                info!("reloading the code");
                self.schedulers.pool.reload(&mut self.relay);
            }
        }
        self.follow_deploy();
        self.wake_upgrades();
        Ok(())
    }

    fn wake_upgrades(&mut self) {
        let Some(upgrades) = &self.upgrades else {
            return;
        };
        for connection in self.relay.connections.values_mut() {
            while let Some(name) = connection.outdated.pop_first() {
                upgrades.wake(&name);
            }
        }
    }

    /// Tells the other parts, if the pool has new code.
    fn follow_deploy(&mut self) {
        let Schedulers {
            pool,
            background_tasks,
        } = &mut self.schedulers;
        let Some(manifest) = pool
            .manifest()
            .filter(|new| !Arc::ptr_eq(new, &self.manifest))
        else {
            return;
        };
        self.manifest = Arc::clone(manifest);
        self.application.set_manifest(Arc::clone(manifest));
        background_tasks.deploy(manifest, pool.has_saved_code());
        self.upgrades = None;
        self.register_at = Some(Instant::now());
    }

    fn handle(&mut self, event: Event) -> Result<(), Failure> {
        match event {
            Event::Connected(connection) => {
                if self.announcement.is_none() && connection.target.is_own {
                    info!("connected to the server at {}", connection.target.address);
                }
                self.relay.add(*connection);
            }
            Event::CodeChanged(watch) => {
                info!("the code has changed");
                self.schedulers.pool.reload(&mut self.relay);
                self.watch(watch)?;
            }
            Event::Registered(registrar, manifest, registration) => {
                self.registrar = Some(registrar);
                // After a deploy, the next registration is already due.
                if Arc::ptr_eq(&manifest, &self.manifest) {
                    self.handle_registration(registration)?;
                }
            }
            Event::Question(request, reply) => {
                let (claim, task) = self.relay.questions.add(&request, reply);
                self.schedulers
                    .pool
                    .handle_task(&mut self.relay, claim, task);
            }
            Event::GatewayClosed => self.takes_tasks = false,
        }
        Ok(())
    }

    fn handle_registration(&mut self, registration: Registration) -> Result<(), Failure> {
        let Registration {
            mut types,
            has_indexes,
        } = registration;
        if !has_indexes {
            self.register_at = Some(Instant::now() + INDEX_INTERVAL);
            return Ok(());
        }
        if types != all_types(&self.manifest) {
            self.register_at = Some(Instant::now() + REGISTRATION_INTERVAL);
        }
        if self.upgrades.is_none() {
            let upgrades = Upgrades::start(&self.manifest, &self.site.config);
            self.upgrades = Some(upgrades.map_err(system_failure)?);
        }
        if let Some(rest) = self.announcement.take() {
            types.retain(|name| self.manifest.types.contains_key(name));
            let types = if types.is_empty() {
                "no type".into()
            } else {
                types.join(", ")
            };
            print_line(format_args!("ready: {types} {rest}"))?;
        }
        Ok(())
    }

    fn watch(&self, mut watch: Watch) -> Result<(), Failure> {
        self.inbox.spawn(move || {
            watch.wait();
            Event::CodeChanged(watch)
        })
    }

    fn dial_all(
        &self,
        addresses: impl IntoIterator<Item = String>,
        is_own: bool,
    ) -> Result<(), Failure> {
        let mut targets = addresses
            .into_iter()
            .map(|address| Target { address, is_own });
        targets.try_for_each(|target| self.dial(target, MIN_DIAL_PAUSE))
    }

    /// Dials a server on another thread until it answers.
    fn dial(&self, target: Target, mut pause: Duration) -> Result<(), Failure> {
        let tls = self.site.tls.clone();
        self.inbox.spawn(move || {
            let mut logged = None;
            loop {
                sleep(pause);
                match Connection::open(&target, tls.as_ref()) {
                    Ok(connection) => return Event::Connected(connection.into()),
                    Err(_) if !target.is_own => {}
                    // The first failures are normal while a server starts.
                    Err(error) if pause < MAX_DIAL_PAUSE || logged == Some(error.kind()) => {}
                    Err(error) => {
                        warn!("waiting for the server at {}: {error}", target.address);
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
        self.upgrades = None;
        self.schedulers.background_tasks.close(&mut self.relay);
        self.inbox.spawn(move || {
            drop(gateway);
            Event::GatewayClosed
        })?;
        let mut has_pinged = false;
        while Instant::now() < deadline {
            let Schedulers {
                pool,
                background_tasks,
            } = &self.schedulers;
            let connections = self.relay.connections.values_mut();
            let mut connections = connections.filter(|each| each.target.is_own);
            if self.takes_tasks || !pool.is_idle() || !background_tasks.is_idle() {
                has_pinged = false;
            } else if !has_pinged {
                connections.for_each(Connection::ping);
                has_pinged = true;
            } else if connections.all(|connection| connection.is_answered()) {
                return Ok(());
            }
            self.round()?;
        }
        if !self.schedulers.pool.is_idle() || self.schedulers.background_tasks.is_idle() {
            warn!("calls that have not finished within {DRAIN_TIMEOUT:?} will run again");
        }
        self.schedulers.background_tasks.stop_all(&mut self.relay);
        let deadline = Instant::now() + background_tasks::GRACE + REPORT_TIMEOUT;
        while !self.schedulers.background_tasks.is_idle() && Instant::now() < deadline {
            self.round()?;
        }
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
