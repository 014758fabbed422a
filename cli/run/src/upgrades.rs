//! Upgrades old states in the background, since `find` waits for that.
//!
//! Servers index the stored JSON, and an entity stores a new version only when it is called. The
//! index of the version finds the others. It is searched after a deploy, and again whenever a server
//! reports old states, which a restore or a worker with old code may bring at any time. A search
//! causes disk writes, so there is none without a reason. Several supervisors may search concurrently:
//! a second upgrade does nothing.

use chatroom_client::Config;
use chatroom_client::entities::{Code, Comparison, Entities, Error, Find};
use chatroom_entity_protocol::UPGRADE;
use chatroom_manifest::{Manifest, VERSION_FIELD};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use std::{io, mem, thread};
use tracing::{debug, info, warn};

/// How many states of a type are upgraded at a time. They share the syncs of their logs.
const CONCURRENCY: usize = 32;
const PAGE: usize = 1_000;
/// The pause before each upgrade, which leaves room for a shard's clients.
const PAUSE: Duration = Duration::from_millis(2);
/// How long an upgrade's result is awaited. One that fails has none, and a slow one goes on.
const RESULT_TIMEOUT: Duration = Duration::from_millis(250);
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a search that has met an error.
const LONG_INTERVAL: Duration = Duration::from_secs(10);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The threads that upgrade for one deploy. Dropping this ends them.
#[derive(Debug)]
pub(crate) struct Upgrades {
    _running: Arc<()>,
    /// By type. Each channel holds one wakeup, which stands for any further ones.
    wakeups: BTreeMap<String, SyncSender<()>>,
}

impl Upgrades {
    /// Starts a thread for each type that needs one.
    pub(crate) fn start(manifest: &Manifest, config: &Config) -> io::Result<Self> {
        let running = Arc::new(());
        let mut wakeups = BTreeMap::new();
        for (name, entity_type) in &manifest.types {
            let Some(version) = entity_type.indexed_version() else {
                continue;
            };
            let upgrader = Upgrader {
                client: Entities::new(config.clone()),
                name: name.clone(),
                version,
                field: entity_type.indexes[0].field.clone(),
                backlog: 0,
                is_new: true,
                running: Arc::downgrade(&running),
            };
            let (sender, receiver) = sync_channel(1);
            wakeups.insert(name.clone(), sender);
            let thread = thread::Builder::new().name("upgrades".into());
            thread.spawn(move || upgrader.run(&receiver))?;
        }
        Ok(Self {
            _running: running,
            wakeups,
        })
    }

    /// Starts another search in a type that may have old states.
    pub(crate) fn wake(&self, name: &str) {
        if let Some(sender) = self.wakeups.get(name) {
            let _ = sender.try_send(());
        }
    }
}

/// What has become of an old state.
enum Outcome {
    Upgraded,
    /// The next search will tell.
    Pending,
    /// The key is stuck for this reason, and servers try again by themselves.
    Failed(String),
}

/// When to search again.
enum Next {
    After(Duration),
    WhenWoken,
}

struct Upgrader {
    client: Entities,
    name: String,
    version: u64,
    /// One of the indexed fields.
    field: String,
    /// The most old states that a search has seen, or 0 once each is upgraded or has failed.
    backlog: usize,
    /// Whether this deploy has yet to look at all old states.
    is_new: bool,
    running: Weak<()>,
}

impl Upgrader {
    fn run(mut self, wakeups: &Receiver<()>) {
        while self.is_running() {
            let next = self.search().unwrap_or_else(|error| {
                let Self { name, version, .. } = &self;
                warn!("{name}: upgrading to version {version} will be tried again: {error}");
                Next::After(LONG_INTERVAL)
            });
            match next {
                Next::After(pause) => thread::sleep(pause),
                Next::WhenWoken => {
                    thread::sleep(SEARCH_INTERVAL);
                    if wakeups.recv().is_err() {
                        return;
                    }
                }
            }
        }
    }

    fn is_running(&self) -> bool {
        self.running.strong_count() > 0
    }

    /// Upgrades what can be upgraded now.
    fn search(&mut self) -> Result<Next, Error> {
        let indexes = self.client.indexes(&self.name)?;
        // Otherwise, hosts with other code run the calls of all shards.
        let is_deployed = indexes.iter().any(|index| index.version == self.version);
        if is_deployed && (self.is_new || self.backlog > 0 || !self.can_find()) {
            self.upgrade_all()?;
            if self.backlog > 0 {
                return Ok(Next::After(SEARCH_INTERVAL));
            }
        }
        Ok(Next::WhenWoken)
    }

    fn upgrade_all(&mut self) -> Result<(), Error> {
        let name = &self.name;
        let version = self.version;
        let older = Find::new().filter(VERSION_FIELD, Comparison::Below, &version.to_string());
        let mut find = Some(older.order_by(VERSION_FIELD).limit(PAGE));
        let mut seen = 0;
        let mut upgraded = 0;
        let mut failed = 0;
        let mut example = None;
        let mut result = Ok(());
        let mut next_report = Instant::now() + PROGRESS_INTERVAL;
        while let Some(this) = find.filter(|_| self.is_running()) {
            let page = self.client.find(name, &this)?;
            seen += page.keys.len();
            for (key, outcome) in self.upgrade_each(&page.keys) {
                match outcome {
                    Ok(Outcome::Upgraded) => upgraded += 1,
                    Ok(Outcome::Pending) => debug!("{name} {key}: not upgraded yet"),
                    Ok(Outcome::Failed(reason)) => {
                        failed += 1;
                        example.get_or_insert_with(|| format!("{key:?}: {reason}"));
                    }
                    Err(error) => result = Err(error),
                }
            }
            if Instant::now() >= next_report {
                next_report = Instant::now() + PROGRESS_INTERVAL;
                info!("{name}: upgrading to version {version}; states so far: {seen}");
            }
            find = page.next.map(|cursor| this.after(&cursor));
        }
        self.is_new = false;
        self.backlog = self.backlog.max(seen);
        if upgraded + failed < seen {
            return result;
        }
        // This includes the upgrades whose results came too late.
        let total = mem::take(&mut self.backlog) - failed;
        if total > 0 {
            info!("{name}: states upgraded to version {version}: {total}");
        }
        if let Some(example) = example {
            warn!(
                "{name}: states that can't be upgraded to version {version}: {failed}, such as {example}. \
                 `find` fails until they are, and `chatroom entity keys --stuck` lists them"
            );
        }
        result
    }

    /// Returns whether `find` has no upgrade to wait for.
    fn can_find(&self) -> bool {
        let client = self.client.with_timeout(RESULT_TIMEOUT);
        client
            .find(&self.name, &Find::new().order_by(&self.field).limit(1))
            .is_ok()
    }

    fn upgrade_each<'a>(&self, keys: &'a [String]) -> Vec<(&'a str, Result<Outcome, Error>)> {
        let next = AtomicUsize::new(0);
        let work = || {
            let mut outcomes = Vec::new();
            while self.is_running()
                && let Some(key) = keys.get(next.fetch_add(1, Ordering::Relaxed))
            {
                thread::sleep(PAUSE);
                outcomes.push((key.as_str(), self.upgrade(key)));
            }
            outcomes
        };
        thread::scope(|scope| {
            // If the system lacks threads, fewer do the work.
            let spawn = |_| thread::Builder::new().spawn_scoped(scope, work).ok();
            let others: Vec<_> = (1..CONCURRENCY.min(keys.len())).map_while(spawn).collect();
            let mut outcomes = work();
            for other in others {
                outcomes.extend(other.join().expect("an upgrade does not panic"));
            }
            outcomes
        })
    }

    fn upgrade(&self, key: &str) -> Result<Outcome, Error> {
        // Each search would otherwise add a call to a mailbox that does not move.
        let summary = self.client.show(&self.name, key)?;
        let is_stuck = matches!(&*summary.status, "retrying" | "parked");
        let is_upgrading = summary.handler == UPGRADE;
        if self.is_new && is_upgrading && summary.status == "retrying" {
            // This code may read the state, and `find` would fail until the backoff ends.
            return match self.client.retry(&self.name, key) {
                Err(error) if error.code != Code::Rejected => Err(error),
                Ok(()) | Err(_) => Ok(Outcome::Pending),
            };
        }
        if is_stuck && is_upgrading {
            return Ok(Outcome::Failed(summary.reason));
        }
        if is_upgrading {
            return Ok(Outcome::Pending);
        }
        let client = self.client.with_timeout(RESULT_TIMEOUT);
        match client.call(&self.name, key, UPGRADE, "{}", None) {
            Ok(_) => Ok(Outcome::Upgraded),
            Err(error) if matches!(error.code, Code::Unavailable | Code::Uncertain) => {
                Ok(Outcome::Pending)
            }
            Err(error) => Err(error),
        }
    }
}
