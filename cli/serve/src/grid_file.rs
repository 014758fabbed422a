//! The file of a grid: what the host reads of it, the options of our protocols, and the agents.

use crate::agent_tables::AgentTables;
use crate::serve::Serve;
use chatroom_agents::{AgentType, Composition};
use chatroom_host::failure::Failure;
use chatroom_host::parts::{self, Source, without_environment};
use chatroom_tls::NodeNames;
use clap::Command;
use std::path::Path;
use std::sync::Arc;

/// Options that cannot be set in the file, because they are replaced by a key of a `[[server]]`
/// table, or are meant for a single start.
const NOT_IN_FILE: [&str; 3] = ["zone", "suspend-agent", "accept-replay"];

/// The contents of a grid's file. Clones share them.
#[derive(Clone, Debug)]
pub struct GridFile {
    pub(crate) host: parts::GridFile,
    agents: Arc<AgentTables>,
}

fn source<'a>(path: &str, text: &'a str) -> Source<'a> {
    Source::new(path, text, without_environment::<Serve>(), &NOT_IN_FILE)
}

impl GridFile {
    /// Reads a file.
    ///
    /// # Errors
    /// The file cannot be read, or is invalid; the error names the line of one mistake.
    pub fn read(path: &Path) -> Result<Self, Failure> {
        Self::parse(
            &path.display().to_string(),
            &parts::GridFile::read_text(path)?,
        )
    }

    /// Parses `text`. Errors name `path` as the file.
    fn parse(path: &str, text: &str) -> Result<Self, Failure> {
        let (host, agents) = parts::GridFile::parse(source(path, text), |source, table, file| {
            AgentTables::read(source, table.get("agent"), file.zones(), file.removed())
        })?;
        let agents = agents.into();
        Ok(Self { host, agents })
    }

    /// Returns whether the file has agents, or leaves them to an application.
    #[must_use]
    pub fn has_agents(&self) -> bool {
        self.host.has_agents()
    }

    /// Returns whether the grid also has entity types that the file does not list, which
    /// `chatroom run` adds.
    #[must_use]
    pub const fn auto_creates_types(&self) -> bool {
        self.host.auto_creates_types()
    }

    /// Returns whether `other` defines the same agents and, if there are any, gives the servers the
    /// same zones and `removed` flags.
    pub(crate) fn has_agents_of(&self, other: &Self) -> bool {
        self.agents.equals(&other.agents)
    }

    /// Validates the file's agents against the program's agent `types`, and returns them. Group
    /// agents, which run as protocols of their own, are left out.
    ///
    /// # Errors
    /// Lists up to 20 mistakes in the `[agent.NAME]` tables, with their lines.
    pub fn agents(&self, types: &[AgentType]) -> Result<Composition, Failure> {
        Ok(self.all_agents(types)?.without_groups())
    }

    /// Warns if a group agent raises the memory that the other agents need.
    pub fn warn_of_group_agents(&self) {
        if let Some(name) = self.agents.group_agent(&crate::agent_types::types()) {
            let failure = Failure::usage(
                format!("beside the group agent {name}, a server keeps all agents' logs in memory"),
                "provide 6 times the state as memory instead of 3, or give it a grid of its own",
            );
            failure.at(self.host.path()).warn();
        }
    }

    pub(crate) fn all_agents(&self, types: &[AgentType]) -> Result<Composition, Failure> {
        let hint = "`grid types` lists the types that this program has, docs/services/agents.md in \
                    Chatroom's source describes all settings";
        let composition = self.agents.compose(self.host.path(), types);
        Ok(Composition {
            auto_creates_types: self.auto_creates_types(),
            ..composition.map_err(|mistakes| Failure::usage(mistakes, hint))?
        })
    }

    /// Applies the limits of `grid apply` to the entity types and the shards. A grid that already
    /// has more still restarts.
    pub(crate) fn check_size(&self, types: &[AgentType]) -> Result<(), Failure> {
        let agents = self.agents.unchecked(types);
        agents.check_entity_routes().map_err(|mistake| {
            let hint = "let similar entities share a type, and tell them apart by their keys";
            Failure::usage(self.locate(&mistake), hint)
        })?;
        agents.check_shard_count().map_err(|mistake| {
            let hint = "begin with fewer shards: `grid apply` can split them when they grow";
            Failure::usage(mistake, hint).at(self.host.path())
        })
    }

    /// Returns the request lines that describe this file's agents to a running grid, for `grid
    /// plan` and `grid apply`. The agents are not validated here, because only the servers know
    /// their types.
    #[must_use]
    pub fn orders(&self) -> String {
        self.orders_for(&self.agents.unchecked(&[]))
    }

    /// Like [`orders`](Self::orders), but with one voter where the file names none, which is how
    /// servers of 0.1.6 have read it.
    #[must_use]
    pub fn orders_with_single_voters(&self) -> String {
        let mut composition = self.agents.unchecked(&[]);
        for agent in &mut composition.agents {
            if self.agents.omits_voters(agent) {
                agent.voters = 1;
            }
        }
        self.orders_for(&composition)
    }

    /// Returns the agents that keep the voters with which they run: the file names none, and those
    /// of an agent that is not durable can't change.
    #[must_use]
    pub fn agents_keeping_voters(&self) -> Vec<String> {
        let agents = self.agents.unchecked(&[]).agents.into_iter();
        agents
            .filter(|agent| !agent.durable && self.agents.omits_voters(agent))
            .map(|agent| agent.name)
            .collect()
    }

    fn orders_for(&self, composition: &Composition) -> String {
        let mut orders = composition.to_orders();
        if self.auto_creates_types() {
            orders.push_str("@grid want keep-types\n");
        }
        orders
    }

    /// Prefixes a server's error about the [requested agents](Self::orders) with this file's path
    /// and the line to which the error refers, if the error names an agent.
    #[must_use]
    pub fn locate(&self, mistake: &str) -> String {
        match self.agents.locate(mistake) {
            Some(line) => format!("{}:{line}: {mistake}", self.host.path()),
            None => mistake.to_owned(),
        }
    }

    /// Returns the number of servers.
    #[must_use]
    pub fn servers(&self) -> u32 {
        self.host.servers()
    }

    /// Returns whether the file sets `option` for server `id`.
    #[must_use]
    pub(crate) fn sets(&self, id: u32, option: &str) -> bool {
        self.host.sets(id, option)
    }

    /// Makes the file's options for server `id` the defaults of `serve`. If the file has agents,
    /// the default protocol becomes `agents`.
    #[must_use]
    pub fn set_defaults(&self, id: u32, mut serve: Command) -> Command {
        if self.has_agents() {
            serve = serve.mut_arg("protocol", |arg| arg.default_value("agents"));
        }
        self.host.set_defaults(id, serve)
    }

    /// Returns the mapping from DNS names in certificates (`tls-name`) to server ids.
    #[must_use]
    pub fn node_names(&self) -> NodeNames {
        self.host.node_names()
    }
}

impl AsRef<parts::GridFile> for GridFile {
    fn as_ref(&self) -> &parts::GridFile {
        &self.host
    }
}

/// Returns a file for a grid of `servers` servers on one machine.
pub(crate) fn example(servers: u32) -> String {
    let mut text = String::from(
        "\
# A grid of chatroom servers. Each of them runs
#     chatroom serve --grid FILE --id ID
# and `chatroom grid check FILE` reports mistakes in it.

# The grid's name.
name = \"example\"

# Any option of `chatroom serve` can be set under its long name: here for all servers, or in a
# [[server]] table for one. The environment and the command line take precedence over this file.
protocol = \"chat\"
log = \"info\"
",
    );
    for id in 0..servers {
        let links = 3000 + id;
        let clients = 10_000 + id;
        text.push_str(&format!(
            "\n[[server]]\nid = {id}\nlisten = \"127.0.0.1:{links}\"\nclients = \"127.0.0.1:{clients}\"\n"
        ));
        if id == 0 {
            text.push_str(
                "\
# Where peers dial this server, if not where it listens: a host name, or an address behind NAT.
# address = \"node-0.example.org:3000\"
# Where this server dials a peer, if not at that peer's address.
# route = { 1 = \"192.0.2.1:3000\" }
",
            );
        }
    }
    text
}

#[cfg(test)]
mod agent_tests;
#[cfg(test)]
mod tests;
