//! The replicated key-value store.

use crate::agent::agent_name;
use crate::connection::Service;
use crate::pipeline::Pipeline;
use crate::requests::Kind;
use crate::words::{Words, command, millis};
use crate::{Config, Error, Txn, Watch};
use std::time::Duration;

/// A key and its value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// The id of a lease, which any client of the store can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Lease(pub u64);

/// A value, and the revision at which it was written.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stat {
    /// The value.
    pub value: Vec<u8>,
    /// The revision, which increases with each write of the key.
    pub revision: u64,
}

/// A client of the replicated key-value store: `--protocol kv`, or a `kv` agent. Clones share a
/// connection, and can send requests concurrently.
///
/// Keys and values are arbitrary bytes, and a key must not be empty. Each read and write is
/// linearizable; a scan may take several reads. A write is retried until it is answered or times
/// out. A client session deduplicates the retries, so that the write takes effect once.
///
/// # Errors
/// A call that fails had no effect, unless the code is [`Uncertain`](crate::ErrorCode::Uncertain).
/// That code means that a write's outcome is unknown, usually because the call timed out
/// or the session expired before the reply arrived.
#[derive(Clone, Debug)]
pub struct Store {
    pipeline: Pipeline,
}

impl Store {
    /// Creates a client for `--protocol kv`. The client connects on its first call.
    #[must_use]
    pub fn new(config: Config) -> Self {
        let pipeline = Pipeline::new(config, Service::Store(None));
        Self { pipeline }
    }

    /// Creates a client for the `kv` agent with this name. A sharded agent refuses leases, watches,
    /// and transactions with several keys.
    ///
    /// # Errors
    /// The name is not one word.
    pub fn with_agent(config: Config, name: &str) -> Result<Self, Error> {
        let pipeline = Pipeline::new(config, Service::Store(Some(agent_name(name)?)));
        Ok(Self { pipeline })
    }

    /// Sets the timeout for subsequent calls.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.pipeline.set_timeout(timeout);
    }

    /// Connects if necessary, and returns the address of the server in use.
    pub fn server(&mut self) -> Result<&str, Error> {
        self.pipeline.server()
    }

    /// Returns the value of a key.
    pub fn get(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, Error> {
        let reply = self.read(&command("get", &[key.as_ref()]))?;
        Words::parse(&reply, |words| match words.word() {
            b"value" => words.counted().map(Some),
            b"none" => Some(None),
            _ => None,
        })
    }

    /// Returns the value of a key with its revision, for [`Txn::if_revision`].
    pub fn stat(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Stat>, Error> {
        let reply = self.read(&command("stat", &[key.as_ref()]))?;
        Words::parse(&reply, |words| match words.word() {
            b"stat" => Some(Some(Stat {
                revision: words.number()?,
                value: words.counted()?,
            })),
            b"none" => Some(None),
            _ => None,
        })
    }

    /// Sets a key that is deleted after `ttl`, from 100 ms to a day, unless it is written again.
    pub fn put_with_ttl(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<(), Error> {
        self.txn(&Txn::new().put_with_ttl(key, value, ttl))
            .map(drop)
    }

    /// Sets the value of a key, and detaches the key from any lease.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Error> {
        self.decide("put", &[key.as_ref(), value.as_ref()])
            .map(drop)
    }

    /// Compare-and-swap: sets a key to `new` if its value is `old`. Returns whether the key was
    /// set.
    pub fn cas(
        &mut self,
        key: impl AsRef<[u8]>,
        old: impl AsRef<[u8]>,
        new: impl AsRef<[u8]>,
    ) -> Result<bool, Error> {
        self.decide("cas", &[key.as_ref(), old.as_ref(), new.as_ref()])
    }

    /// Sets a key only if it does not exist. Returns whether the key was created.
    pub fn create(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<bool, Error> {
        let [head, tail] = [
            command("cas", &[key.as_ref()]),
            command(" -", &[value.as_ref()]),
        ];
        is_done(&self.change([head, tail].concat())?)
    }

    /// Deletes a key. Returns whether it had a value.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.decide("delete", &[key.as_ref()])
    }

    /// Deletes a key if its value is `old`. Returns whether the key was deleted.
    pub fn delete_if(
        &mut self,
        key: impl AsRef<[u8]>,
        old: impl AsRef<[u8]>,
    ) -> Result<bool, Error> {
        self.decide("cad", &[key.as_ref(), old.as_ref()])
    }

    /// Applies a transaction's writes atomically if all its conditions hold. Returns whether they
    /// held.
    pub fn txn(&mut self, txn: &Txn) -> Result<bool, Error> {
        is_done(&self.change(txn.command("txn"))?)
    }

    /// Applies a transaction like [`txn`](Self::txn). Returns the revision of its writes, or `None`
    /// if a condition does not hold.
    pub fn commit(&mut self, txn: &Txn) -> Result<Option<u64>, Error> {
        let reply = self.change(txn.command("commit"))?;
        let revision = Words::parse(&reply, |words| match words.word() {
            b"revision" => words.number().map(Some),
            b"differs" => Some(None),
            _ => None,
        });
        revision.map_err(Error::in_doubt)
    }

    /// Grants a lease whose time to live is `time`, from 100 ms to a day. The lease expires no
    /// earlier than `time` after its last renewal. Calls that use an expired lease fail with
    /// [`Expired`](crate::ErrorCode::Expired).
    pub fn lease(&mut self, time: Duration) -> Result<Lease, Error> {
        let reply = self.change(format!("lease {}", millis(time)).into())?;
        Words::parse(&reply, |words| words.named("lease").map(Lease)).map_err(Error::in_doubt)
    }

    /// Sets a key and attaches it to a lease. The key is deleted when the lease expires or is
    /// revoked.
    pub fn hold(
        &mut self,
        lease: Lease,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<(), Error> {
        let head = format!("hold {}", lease.0);
        self.decide(&head, &[key.as_ref(), value.as_ref()])
            .map(drop)
    }

    /// Restarts a lease's time to live.
    pub fn renew(&mut self, lease: Lease) -> Result<(), Error> {
        self.decide(&format!("renew {}", lease.0), &[]).map(drop)
    }

    /// Revokes a lease, which deletes the keys attached to it.
    pub fn revoke(&mut self, lease: Lease) -> Result<(), Error> {
        self.decide(&format!("revoke {}", lease.0), &[]).map(drop)
    }

    /// Returns the store's current revision, from which a [watch](Self::watch) can start.
    pub fn revision(&mut self) -> Result<u64, Error> {
        Words::parse(&self.read(b"revision")?, |words| words.named("revision"))
    }

    /// Returns the pairs whose keys begin with `prefix`, in the order of their keys.
    ///
    /// Each page of about 64 KiB is a separate read, so the scan is not a snapshot. To see all
    /// concurrent writes, watch from a revision that you read before the scan.
    pub fn scan(&mut self, prefix: impl AsRef<[u8]>) -> Scan<'_> {
        let prefix = prefix.as_ref().to_vec();
        Scan {
            store: self,
            next: Some(command("scan", &[&prefix])),
            prefix,
            page: Vec::new().into_iter(),
        }
    }

    /// Watches the keys that begin with `prefix` for changes after the given
    /// [revision](Self::revision). The watch uses a separate connection.
    #[must_use]
    pub fn watch(&self, prefix: impl AsRef<[u8]>, after: u64) -> Watch {
        Watch::new(self.pipeline.for_watcher(), prefix.as_ref(), after)
    }

    /// Sends a raw command in a client session, so that it takes effect once, and returns the
    /// reply. `words` may contain any bytes. Keys and values in the reply are length-prefixed, as
    /// in `5-hello`.
    pub fn command(&mut self, words: &[&[u8]]) -> Result<Vec<u8>, Error> {
        self.change(command("", words))
    }

    /// Sends a raw command without a session, and returns the reply. Retries may execute the
    /// command several times.
    pub fn query(&mut self, words: &[&[u8]]) -> Result<Vec<u8>, Error> {
        self.read(&command("", words))
    }

    fn read(&self, query: &[u8]) -> Result<Vec<u8>, Error> {
        self.pipeline.ask(Kind::Read, query.to_vec())
    }

    fn decide(&self, head: &str, words: &[&[u8]]) -> Result<bool, Error> {
        is_done(&self.change(command(head, words))?)
    }

    fn change(&self, command: Vec<u8>) -> Result<Vec<u8>, Error> {
        self.pipeline.ask(Kind::Write, command)
    }
}

/// Parses the reply to a write. Returns whether the write was applied.
fn is_done(reply: &[u8]) -> Result<bool, Error> {
    match reply {
        b"ok" => Ok(true),
        b"differs" | b"none" => Ok(false),
        _ => Err(Error::unexpected(reply).in_doubt()),
    }
}

/// An iterator over the key-value pairs of a [scan](Store::scan). It ends after an error.
#[derive(Debug)]
#[must_use = "nothing is read until it is iterated"]
pub struct Scan<'a> {
    store: &'a mut Store,
    prefix: Vec<u8>,
    /// The query for the next page, if there is one.
    next: Option<Vec<u8>>,
    page: std::vec::IntoIter<Pair>,
}

impl Scan<'_> {
    fn read_page(&mut self, query: &[u8]) -> Result<(), Error> {
        let (page, all) = Words::parse(&self.store.read(query)?, |words| {
            let count = words.named("pairs")?;
            let all = words.named("of")?;
            let page = (0..count).map(|_| Some((words.counted()?, words.counted()?)));
            Some((page.collect::<Option<Vec<_>>>()?, all))
        })?;
        let last = page.last().filter(|_| all > page.len() as u64);
        self.next = last.map(|(key, _)| command("scan", &[&self.prefix, key]));
        self.page = page.into_iter();
        Ok(())
    }
}

impl Iterator for Scan<'_> {
    type Item = Result<Pair, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.page.len() == 0
            && let Some(query) = self.next.take()
            && let Err(error) = self.read_page(&query)
        {
            return Some(Err(error));
        }
        self.page.next().map(Ok)
    }
}
