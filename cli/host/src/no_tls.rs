//! Takes the place of tls.rs without the feature `tls`. A server then has no TLS options.

use crate::failure::Failure;
use crate::grid_file::GridFile;
use crate::site::Site;
use chatroom_machine::Duration;
use clap::Args;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use std::fmt;

pub(crate) type Name = String;
pub(crate) type Secured<M> = M;

pub(crate) const fn parse_name(_: &str) -> Result<Name, &'static str> {
    Err("this program was built without TLS")
}

pub(crate) const fn inner<M>(secured: &Secured<M>) -> &M {
    secured
}

#[derive(Debug, Args)]
pub(crate) struct Tls {}

impl Tls {
    pub(crate) const fn is_on(&self) -> bool {
        false
    }

    pub(crate) const fn handshake(&self) -> Duration {
        Duration::ZERO
    }

    pub(crate) const fn secure<M>(
        &self,
        server: M,
        _: &Site,
        _: Option<&GridFile>,
    ) -> Result<(Secured<M>, Option<ServerTls>), Failure> {
        Ok((server, None))
    }
}

#[derive(Clone, Debug)]
pub(crate) enum ServerTls {}

impl ServerTls {
    pub(crate) const fn set_nodes(&self, _: &GridFile) {
        match *self {}
    }
}

impl Collector for ServerTls {
    fn encode(&self, _: DescriptorEncoder<'_>) -> fmt::Result {
        match *self {}
    }
}
