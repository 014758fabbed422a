//! Hands a protocol to the host, with the options that the host does not know.

use crate::protocol_options::{Durability, Frame};
use crate::serve::Serve;
use crate::settings::chat_lines;
use chatroom_core::{Node, Protocol};
use chatroom_host::failure::Failure;
use chatroom_host::parts::Service;
use std::process::ExitCode;

impl Serve {
    /// Runs `P` until the server stops. With `only_check`, only validates the configuration,
    /// without the checks that need the server's own machine.
    pub(crate) fn serve<P: Protocol>(
        &self,
        options: P::Options,
        service: Service,
        only_check: bool,
    ) -> Result<ExitCode, Failure>
    where
        Node<P>: Send,
    {
        self.host.check_service(&service)?;
        let ephemeral = self.options.durability == Durability::Memory;
        let config = self.host.config::<P>(options, ephemeral)?;
        self.chat.check(&config.limits)?;
        self.check_members(config.servers - 1)?;
        if only_check {
            return Ok(ExitCode::SUCCESS);
        }
        let service = Service {
            header: chat_lines(&self.chat.options()),
            frames_replies: self.options.framing == Frame::Length,
            ..service
        };
        self.host.serve::<P>(config, self.complete(service))
    }

    /// Rejects members above `last`, the highest id of the grid.
    fn check_members(&self, last: u32) -> Result<(), Failure> {
        if let Some(id) = self.options.members.iter().find(|id| **id > last) {
            return Err(Failure::usage(
                format!("--members contains server {id}, but the grid has servers 0 to {last}"),
                "only servers of the grid can be members",
            ));
        }
        Ok(())
    }
}
