//! Upgrades old states in the background, so that `find` sees their fields in the present version.
//!
//! Servers index the stored JSON, and an entity stores a new version only when it is called. The
//! index of the version finds the others. It is searched again and again, because workers with old
//! code may still write states. Several supervisors may do this at once: a second upgrade does nothing.

use chatroom_client::Config;
use chatroom_client::entities::{Code, Comparison, Entities, Error, Find};
use chatroom_entity_protocol::UPGRADE;
use chatroom_manifest::{Manifest, VERSION_FIELD};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};
use std::{io, thread};
use tracing::{debug, info, warn};

/// The pause before each upgrade, which leaves most of a shard to its clients.
const PAUSE: Duration = Duration::from_millis(2);
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The thread that upgrades for one deploy. Dropping this ends it.
#[derive(Debug)]
pub(crate) struct Upgrades {
    _running: Sender<()>,
}

impl Upgrades {
    /// Starts the thread, if the code needs it.
    pub(crate) fn start(manifest: &Manifest, config: &Config) -> io::Result<Option<Self>> {
        let types = manifest.types.iter();
        let versions =
            types.filter_map(|(name, each)| Some((name.clone(), each.indexed_version()?)));
        let versions = Vec::from_iter(versions);
        if versions.is_empty() {
            return Ok(None);
        }
        let (running, stop) = mpsc::channel();
        let client = Entities::new(config.clone());
        let upgrader = Upgrader { client, stop };
        let thread = thread::Builder::new().name("upgrades".into());
        thread.spawn(move || upgrader.run(&versions))?;
        Ok(Some(Self { _running: running }))
    }
}

struct Upgrader {
    client: Entities,
    stop: Receiver<()>,
}

impl Upgrader {
    fn run(&self, versions: &[(String, u64)]) {
        loop {
            for (name, version) in versions {
                if let Err(error) = self.upgrade_all(name, *version) {
                    warn!("{name}: upgrading to version {version} will be tried again: {error}");
                }
            }
            if !self.pause(SEARCH_INTERVAL) {
                return;
            }
        }
    }

    /// Returns whether to go on.
    fn pause(&self, time: Duration) -> bool {
        self.stop.recv_timeout(time) == Err(RecvTimeoutError::Timeout)
    }

    fn upgrade_all(&self, name: &str, version: u64) -> Result<(), Error> {
        let older = Find::new().filter(VERSION_FIELD, Comparison::Below, &version.to_string());
        let mut find = Some(older.order_by(VERSION_FIELD));
        let (mut upgraded, mut left) = (0, 0);
        let mut next_report = Instant::now() + PROGRESS_INTERVAL;
        while let Some(this) = find {
            let page = self.client.find(name, &this)?;
            for key in &page.keys {
                if !self.pause(PAUSE) {
                    return Ok(());
                }
                if self.upgrade(name, key)? {
                    upgraded += 1;
                } else {
                    left += 1;
                }
                if Instant::now() >= next_report {
                    next_report = Instant::now() + PROGRESS_INTERVAL;
                    info!("{name}: upgrading to version {version}; states so far: {upgraded}");
                }
            }
            find = page.next.map(|cursor| this.after(&cursor));
        }
        if upgraded + left > 0 {
            info!(
                "{name}: states upgraded to version {version}: {upgraded}; left for later: {left}"
            );
        }
        Ok(())
    }

    /// Returns whether the call has succeeded.
    fn upgrade(&self, name: &str, key: &str) -> Result<bool, Error> {
        // Each search would add a call to the mailbox of a stuck key.
        if matches!(&*self.client.show(name, key)?.status, "retrying" | "parked") {
            return Ok(false);
        }
        match self.client.call(name, key, UPGRADE, "{}", None) {
            Ok(_) => Ok(true),
            // If the new code can't read old states, going on would block each of their keys.
            Err(error) if matches!(error.code, Code::Unavailable | Code::Uncertain) => Err(error),
            Err(error) => {
                debug!("{name} {key}: not upgraded: {error}");
                Ok(false)
            }
        }
    }
}
