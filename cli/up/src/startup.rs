//! Creates the grid and starts its background tasks.

use crate::agents::shop_server::ShopServers;
use crate::grid::{ForeignLinks, Grid};
use crate::history::FRAME;
use crate::link_direction::LinkDirection;
use crate::message_index::MessageIndex;
use crate::server::{Server, Status};
use crate::settings::{Protocol, Settings, Source};
use crate::{client, entities, foreign, networks, ports, relay};
use smol::{Async, LocalExecutor, Timer};
use std::cell::{Cell, RefCell};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::{Duration, Instant, UNIX_EPOCH};

/// How long to wait for a third-party server to accept clients before the next one is started.
const START: Duration = Duration::from_secs(3);
/// The pause between a third-party server accepting clients and the start of the next one, so that
/// the next can connect to it.
const SETTLE: Duration = Duration::from_millis(50);
/// How often to check on which ports the servers listen.
const CHECK: Duration = Duration::from_millis(20);

impl Grid {
    /// Creates a grid whose relays listen and whose servers are not running yet.
    pub(crate) fn new(
        settings: Settings,
        shop_servers: Option<ShopServers>,
        executor: Rc<LocalExecutor<'static>>,
    ) -> io::Result<Rc<Self>> {
        let n = usize::from(settings.servers);
        let mut found = Vec::new();
        let mut client_ports = Vec::new();
        match &settings.source {
            Source::Started(_) => found = ports::find(settings.servers, std::process::id())?,
            Source::Foreign(_) => {
                client_ports = ports::client_ports(settings.servers, std::process::id())?
            }
            Source::Watched(_) | Source::Recorded(_) | Source::Script(_) => {}
        }
        let ports: Vec<_> = match &found[..] {
            [] => client_ports.iter().map(|(port, _)| (*port, 0)).collect(),
            found => found.iter().map(|each| (each.client, each.base)).collect(),
        };
        let local = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)).to_string();
        let grid = Rc::new(Self {
            executor,
            began: Instant::now(),
            replayed_at: Cell::new(None),
            step: Cell::new(FRAME),
            addresses: match &settings.source {
                Source::Watched(watched) => watched.addresses.clone(),
                Source::Started(_)
                | Source::Foreign(_)
                | Source::Recorded(_)
                | Source::Script(_) => ports.iter().map(|(client, _)| local(*client)).collect(),
            },
            ports,
            servers: RefCell::new((0..n).map(|_| Server::default()).collect()),
            directions: (0..n * n).map(|_| LinkDirection::default()).collect(),
            texts: RefCell::new(MessageIndex::new(n)),
            recent: RefCell::default(),
            history: RefCell::default(),
            last_frame: RefCell::default(),
            actions: RefCell::default(),
            // A running grid ignores the ids that an earlier web UI has used.
            next_message: Cell::new(match settings.source {
                Source::Watched(_) => UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64,
                Source::Started(_)
                | Source::Foreign(_)
                | Source::Recorded(_)
                | Source::Script(_) => 1,
            }),
            is_ending: Cell::new(false),
            links: ForeignLinks::default(),
            agents: RefCell::default(),
            entities: entities::client(&settings),
            shop_servers,
            settings,
        });
        for (dialler, found) in found.into_iter().enumerate() {
            for (target, listener) in found.relays.into_iter().enumerate() {
                let (_, base) = grid.ports[target];
                let listener = Async::new(listener)?;
                let port = base + target as u16;
                let relay = relay::serve(Rc::clone(&grid), dialler, target, listener, port);
                grid.spawn(relay);
            }
        }
        if grid.networks().is_some() {
            for (id, (_, listener)) in client_ports.into_iter().enumerate() {
                let clients = foreign::accept_clients(Rc::clone(&grid), id, Async::new(listener)?);
                grid.spawn(clients);
            }
        }
        Ok(grid)
    }

    /// Starts the servers, watches them, or shows a script or a recording.
    pub(crate) fn begin(self: &Rc<Self>) -> io::Result<()> {
        match &self.settings.source {
            Source::Started(_) => (0..self.n()).try_for_each(|id| self.start(id))?,
            Source::Foreign(_) => {
                self.spawn(start_foreign(Rc::clone(self)));
                self.spawn(relay_all(Rc::clone(self)));
            }
            Source::Watched(_) => {
                (0..self.n()).for_each(|id| self.spawn(client::watch(Rc::clone(self), id)));
            }
            Source::Script(script) => return script.follow(self),
            Source::Recorded(events) => {
                self.replay(events);
                return Ok(());
            }
        }
        if self.settings.protocol == Protocol::Agents {
            self.follow_agents();
        }
        self.spawn(frames(Rc::clone(self)));
        Ok(())
    }
}

/// Adds a frame (an update for the browser) to the history once per `FRAME`.
pub(crate) async fn frames(grid: Rc<Grid>) {
    loop {
        Timer::after(FRAME).await;
        grid.frame();
    }
}

/// Starts the servers one after another, since some dial the others only once.
async fn start_foreign(grid: Rc<Grid>) {
    networks::adopt_orphans();
    for id in 0..grid.n() {
        grid.start_or_report(id);
        let begun = Instant::now();
        while grid.status(id) == Status::Starting && begun.elapsed() < START {
            Timer::after(CHECK).await;
        }
        if grid.status(id) == Status::Starting {
            let port = grid.ports[id].0;
            let text = format!("does not accept its master at port {port}");
            grid.report(Some(id), "error", &text);
        }
        Timer::after(SETTLE).await;
    }
}

/// Periodically opens and closes relays to match the ports on which third-party servers listen.
async fn relay_all(grid: Rc<Grid>) {
    loop {
        grid.update_relays();
        Timer::after(CHECK).await;
    }
}
