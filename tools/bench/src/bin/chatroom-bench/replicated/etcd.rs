//! A client of etcd that keeps many puts in flight on one connection.

use super::BYTES;
use super::client::Client;
use super::grpc::Grpc;
use super::workloads::Connection;
use crate::Res;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use tokio::time::timeout;

pub(super) struct Etcd {
    runtime: Runtime,
    connection: Grpc,
    open: JoinSet<Res<()>>,
    key: String,
}

impl Etcd {
    pub(super) fn connect(port: u16) -> Res<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        Ok(Self {
            connection: runtime.block_on(Grpc::open(port))?,
            runtime,
            open: JoinSet::new(),
            key: format!("key{port}"),
        })
    }
}

impl Client for Etcd {
    fn submit(&mut self, count: usize) -> Res<()> {
        for _ in 0..count {
            let mut connection = self.connection.clone();
            let key = self.key.clone();
            let put = async move { connection.put(&key, &[b'v'; BYTES]).await };
            self.open.spawn_on(put, self.runtime.handle());
        }
        Ok(())
    }

    fn wait_for_decisions(&mut self, time_limit: Duration) -> Res<usize> {
        let open = &mut self.open;
        let first = self
            .runtime
            .block_on(async { timeout(time_limit, open.join_next()).await });
        let Ok(Some(first)) = first else {
            return Ok(0);
        };
        first??;
        let mut count = 1;
        while let Some(next) = self.open.try_join_next() {
            next??;
            count += 1;
        }
        Ok(count)
    }
}
