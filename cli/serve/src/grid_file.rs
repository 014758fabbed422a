//! The file of a grid: its servers, their addresses and their options.
//!
//! A key is the long name of an option of `chatroom serve`, at the top for all servers or in a
//! `[[server]]` table for one. Values in the file replace the option's default, so the command line
//! and the environment take precedence, and all three are validated by the same rules.

use crate::agent_tables::AgentTables;
use crate::aliases::current_name;
use crate::environment::closest;
use crate::failure::Failure;
use crate::input;
use crate::options::ServeOptions;
use crate::site::Route;
use crate::source::{Source, scalar};
use chatroom_agents::{AgentType, Composition};
use chatroom_core::{MAX_NAME, MAX_SERVERS};
use chatroom_driver::Remote;
use chatroom_tls::NodeNames;
use chatroom_tls::rustls::pki_types::DnsName;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, Command};
use std::collections::HashMap;
use std::error::Error;
use std::net::SocketAddr;
use std::num::{IntErrorKind, ParseIntError};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use toml::de::{DeTable, DeValue};

/// Options that cannot be set in the file, because they select the grid and the server, are
/// replaced by keys of a `[[server]]` table, or are meant for a single start.
const NOT_IN_FILE: [&str; 8] = [
    "grid",
    "id",
    "id-from-hostname",
    "host",
    "base-port",
    "zone",
    "suspend-agent",
    "accept-replay",
];
/// Keys of the file and of a server that are not options.
const TOP_KEYS: [&str; 4] = ["name", "server", "agent", "auto-create-types"];
const SERVER_KEYS: [&str; 5] = ["id", "address", "tls-name", "zone", "removed"];

/// The maximum size of the file, in bytes: 4 KiB for each server of the largest grid.
const MAX_FILE: usize = 4 << 20;

/// The contents of a grid's file. Clones share them.
#[derive(Clone, Debug)]
pub struct GridFile {
    path: String,
    name: String,
    options: Arc<[FileOption]>,
    /// Ordered by id.
    servers: Arc<[Server]>,
    agents: Arc<AgentTables>,
    auto_creates_types: bool,
}

#[derive(Clone, Debug)]
struct Server {
    id: u32,
    line: usize,
    address: Option<Remote>,
    tls_name: Option<DnsName<'static>>,
    /// The server's failure domain; empty if the file sets none.
    zone: String,
    /// Whether the server gets no replicas of agents, and is listed only to keep ids consecutive.
    is_removed: bool,
    options: Vec<FileOption>,
}

/// An option that the file sets, under its current long name.
#[derive(Clone, Debug)]
struct FileOption {
    option: String,
    values: Vec<String>,
    line: usize,
}

/// Parses the name of a grid.
///
/// # Errors
/// The name is invalid. The error describes a valid one.
pub fn parse_grid_name(text: &str) -> Result<String, &'static str> {
    let is_known = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if (1..=MAX_NAME).contains(&text.len()) && !text.starts_with('.') && text.chars().all(is_known)
    {
        return Ok(text.to_owned());
    }
    Err("expected 1 to 63 letters, digits, `-`, `_` and `.`, not beginning with `.`")
}

impl GridFile {
    /// Reads a file.
    ///
    /// # Errors
    /// The file cannot be read, or is invalid; the error names the line of one mistake.
    pub fn read(path: &Path) -> Result<Self, Failure> {
        let text = input::read(path, MAX_FILE).and_then(input::text);
        let text = text.map_err(|error| {
            Failure::denied(
                format!("cannot read {}: {error}", path.display()),
                "`chatroom grid example 3` prints a file of a grid",
            )
        })?;
        Self::parse(&path.display().to_string(), &text)
    }

    /// Parses `text`. Errors name `path` as the file.
    pub(crate) fn parse(path: &str, text: &str) -> Result<Self, Failure> {
        let command = ServeOptions::command();
        let mut source = Source {
            path,
            text,
            breaks: text.match_indices('\n').map(|(at, _)| at).collect(),
            command,
            checks_each: false,
        };
        let mut file = Self::from_source(&source)?;
        if !source.accepts(&file) {
            source.checks_each = true;
            file = Self::from_source(&source)?;
        }
        file.check_addresses()?;
        file.check_tls_names()?;
        Ok(file)
    }

    fn from_source(source: &Source<'_>) -> Result<Self, Failure> {
        let table = DeTable::parse(source.text).map_err(|error| {
            let span = error.span().unwrap_or_default();
            let line = source.text.lines().nth(source.line(&span) - 1);
            let odd = input::odd_character(line.unwrap_or_default());
            source.error(&span, format!("{}{odd}", error.message()))
        })?;
        let table = table.get_ref();

        // A misspelled key comes first, since it explains why a required one is missing.
        let options = source.options(table, &TOP_KEYS)?;
        let name = table.get("name").ok_or_else(|| {
            source.error(
                &(0..0),
                "the grid has no `name`: expected a line such as name = \"office\"",
            )
        })?;
        let text = name.get_ref().as_str().unwrap_or_default();
        let name = parse_grid_name(text)
            .map_err(|expected| source.invalid_value("name", name, expected))?;

        let tables = table.get("server").map(|value| {
            let tables = value.get_ref().as_array();
            tables
                .ok_or_else(|| source.invalid_value("server", value, "expected [[server]] tables"))
        });
        let mut servers = Vec::new();
        for value in tables.transpose()?.into_iter().flatten() {
            servers.push(source.server(value.get_ref(), &value.span())?);
        }
        servers.sort_by_key(|server: &Server| server.id);
        for (id, server) in (0..).zip(&servers) {
            if server.id < id {
                let first = servers[id as usize - 1].line;
                let line = first.max(server.line);
                let first = first.min(server.line);
                return Err(source.at(
                    line,
                    format!(
                        "id = {}: already used by the server on line {first}",
                        server.id
                    ),
                ));
            }
            if server.id > id {
                return Err(source.at(
                    server.line,
                    format!(
                        "id = {}: expected {id}, because ids must be consecutive",
                        server.id
                    ),
                ));
            }
        }
        if servers.is_empty() || servers.len() > MAX_SERVERS as usize {
            let count = servers.len();
            return Err(source.error(
                &(0..0),
                format!("{count} [[server]] tables: expected 1 to {MAX_SERVERS}"),
            ));
        }
        let zones = servers.iter().map(|server| server.zone.clone()).collect();
        let removed = servers.iter().filter(|server| server.is_removed);
        let removed = removed.map(|server| server.id).collect();
        let agents = AgentTables::read(source, table.get("agent"), zones, removed);
        let auto_creates_types = match table.get("auto-create-types") {
            Some(value) => value.get_ref().as_bool().ok_or_else(|| {
                source.invalid_value("auto-create-types", value, "expected true or false")
            })?,
            None => false,
        };
        Ok(Self {
            path: source.path.to_owned(),
            name,
            options: options.into(),
            servers: servers.into(),
            agents: agents?.into(),
            auto_creates_types,
        })
    }

    /// Returns whether the file has agents, or leaves them to an application.
    #[must_use]
    pub fn has_agents(&self) -> bool {
        self.auto_creates_types || !self.agents.is_empty()
    }

    /// Returns whether the grid also has entity types that the file does not list, which
    /// `chatroom run` adds.
    #[must_use]
    pub const fn auto_creates_types(&self) -> bool {
        self.auto_creates_types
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

    pub(crate) fn all_agents(&self, types: &[AgentType]) -> Result<Composition, Failure> {
        let hint = "`grid types` lists the types that this program has, docs/services/agents.md in \
                    Chatroom's source describes all settings";
        let composition = self.agents.compose(&self.path, types);
        composition.map_err(|mistakes| Failure::usage(mistakes, hint))
    }

    /// Returns the request lines that describe this file's agents to a running grid, for `grid
    /// plan` and `grid apply`. The agents are not validated here, because only the servers know
    /// their types.
    #[must_use]
    pub fn orders(&self) -> String {
        let mut orders = self.agents.unchecked(&[]).to_orders();
        if self.auto_creates_types {
            orders.push_str("@grid want keep-types\n");
        }
        orders
    }

    /// Prefixes a server's error about the [requested agents](Self::orders) with this file's path
    /// and the line to which the error refers, if the error names an agent.
    #[must_use]
    pub fn locate(&self, mistake: &str) -> String {
        match self.agents.locate(mistake) {
            Some(line) => format!("{}:{line}: {mistake}", self.path),
            None => mistake.to_owned(),
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the number of servers.
    #[must_use]
    pub fn servers(&self) -> u32 {
        self.servers.len() as u32
    }

    /// Returns the file and the line where server `id` begins.
    pub(crate) fn location(&self, id: u32) -> String {
        match self.servers.get(id as usize) {
            Some(server) => format!("{}:{}", self.path, server.line),
            None => self.path.clone(),
        }
    }

    /// Adds a location to a failure of server `id`: the line of the option that it names, if any,
    /// else that of the server.
    pub(crate) fn add_location(&self, id: u32, failure: Failure) -> Failure {
        if failure.message().starts_with(&format!("{}:", self.path)) {
            return failure;
        }
        let words = failure.message().split(' ');
        let mut named = words.filter_map(|word| word.strip_prefix("--"));
        let line = named.find_map(|name| {
            self.options_for(id)
                .filter(|given| given.option == name)
                .last()
        });
        match line {
            Some(FileOption { line, .. }) => failure.at(format_args!("{}:{line}", self.path)),
            None => failure.at(self.location(id)),
        }
    }

    /// Returns whether the file sets `option` for server `id`.
    #[must_use]
    pub fn sets(&self, id: u32, option: &str) -> bool {
        let option = current_name(option);
        self.options_for(id).any(|given| given.option == option)
    }

    /// Makes the file's options for server `id` the defaults of `serve`. If the file has agents,
    /// the default protocol becomes `agents`.
    #[must_use]
    pub fn set_defaults(&self, id: u32, mut serve: Command) -> Command {
        if self.has_agents() {
            serve = serve.mut_arg("protocol", |arg| arg.default_value("agents"));
        }
        for FileOption { option, values, .. } in self.options_for(id) {
            let names = serve.get_arguments();
            let name = names
                .filter(|arg| arg.get_long() == Some(option))
                .map(|arg| arg.get_id().clone())
                .next();
            if let Some(name) = name {
                serve = serve.mut_arg(name, |arg| arg.default_values(values.clone()));
            }
        }
        serve
    }

    /// Returns the address at which each server is dialled, by id.
    ///
    /// # Errors
    /// A server has no address that can be dialled.
    pub(crate) fn remotes(&self) -> Result<Vec<Remote>, Failure> {
        self.servers
            .iter()
            .map(|server| self.remote(server))
            .collect()
    }

    /// Returns the mapping from DNS names in certificates (`tls-name`) to server ids.
    #[must_use]
    pub fn node_names(&self) -> NodeNames {
        let named = self.servers.iter().filter_map(|server| {
            let name = server.tls_name.clone()?;
            Some((name, server.id))
        });
        NodeNames {
            grid: self.name.clone(),
            ids: named.collect(),
        }
    }

    /// Returns the routes that the file sets for server `id`.
    pub(crate) fn routes(&self, id: u32) -> Vec<Route> {
        let given = self.options_for(id).filter(|given| given.option == "route");
        let values = given.last().into_iter().flat_map(|given| &given.values);
        values.filter_map(|value| value.parse().ok()).collect()
    }

    fn remote(&self, server: &Server) -> Result<Remote, Failure> {
        if let Some(address) = &server.address {
            return Ok(address.clone());
        }
        let listen = self.value(server.id, "listen");
        listen.and_then(|listen| listen.parse().ok()).ok_or_else(|| {
            let listens = match listen {
                Some(listen) => format!("listens on {listen}, which cannot be dialled"),
                None => "has no `listen`".to_owned(),
            };
            Failure::usage(
                format!("{}: server {} {listens}", self.location(server.id), server.id),
                "set the address at which the other servers dial it, as in address = \"node-1.example.org:3000\"",
            )
        })
    }

    /// Returns the address on which server `id` accepts clients, if the file sets it.
    pub(crate) fn clients(&self, id: u32) -> Option<SocketAddr> {
        self.value(id, "clients")?.parse().ok()
    }

    /// Returns the first value of `option` for server `id`.
    fn value(&self, id: u32, option: &str) -> Option<&String> {
        let given = self.options_for(id).filter(|given| given.option == option);
        given.last()?.values.first()
    }

    /// Returns a key that is equal for servers that `grid check` would treat alike. It consists of
    /// the server's options, with each address reduced to what the check uses: which of the
    /// server's other addresses it equals, whether it is a loopback address, and whether its port
    /// is nonzero.
    pub(crate) fn check_key(&self, id: u32) -> Vec<(&str, String)> {
        let given = self.options_for(id).flat_map(|given| {
            let values = given.values.iter();
            values.map(|value| (given.option.as_str(), value, value.parse().ok()))
        });
        let given: Vec<(_, _, Option<SocketAddr>)> = given.collect();
        let shapes = given.iter().map(|(option, value, address)| {
            let shape = address.map_or_else(
                || (*value).clone(),
                |at| {
                    let first = given.iter().position(|(_, _, other)| *other == Some(at));
                    let is_local = at.ip().to_canonical().is_loopback();
                    format!("{first:?} {is_local} {}", at.port() != 0)
                },
            );
            (*option, shape)
        });
        shapes.collect()
    }

    /// Iterates over the options for all servers, then those of server `id`, which override them.
    fn options_for(&self, id: u32) -> impl Iterator<Item = &FileOption> {
        let own = self.servers.get(id as usize).map(|server| &server.options);
        self.options.iter().chain(own.into_iter().flatten())
    }

    fn check_addresses(&self) -> Result<(), Failure> {
        let remotes = self.remotes()?;
        let mut known = HashMap::new();
        for (id, remote) in (0_u32..).zip(&remotes) {
            if let Some(before) = known.insert(remote, id) {
                return Err(Failure::usage(
                    format!(
                        "{}: server {id} has the same address as server {before}, {remote}",
                        self.location(id)
                    ),
                    "each server needs its own address and port",
                ));
            }
        }
        Ok(())
    }

    fn check_tls_names(&self) -> Result<(), Failure> {
        let mut known = HashMap::new();
        for Server { id, tls_name, .. } in self.servers.iter() {
            if let Some(name) = tls_name
                && let Some(before) = known.insert(name, id)
            {
                return Err(Failure::usage(
                    format!(
                        "{}: server {id} has the same `tls-name` as server {before}, {}",
                        self.location(*id),
                        name.as_ref()
                    ),
                    "a name identifies one server, whose certificate no other one may use",
                ));
            }
        }
        Ok(())
    }
}

impl Source<'_> {
    fn server(&self, value: &DeValue<'_>, span: &Range<usize>) -> Result<Server, Failure> {
        let table = value.as_table();
        let table = table.ok_or_else(|| self.error(span, "expected a [[server]] table"))?;
        let id = table.get("id").ok_or_else(|| {
            self.error(span, "a server has no `id`: expected a line such as id = 0")
        })?;
        let number = scalar(id.get_ref()).and_then(|text| text.parse().ok());
        let number = number.filter(|&id: &u32| id < MAX_SERVERS).ok_or_else(|| {
            let expected = format!("expected a number from 0 to {}", MAX_SERVERS - 1);
            self.invalid_value("id", id, expected)
        })?;
        let address = table.get("address").map(|value| {
            let address = value.get_ref().as_str().unwrap_or_default().parse();
            address.map_err(|error| self.invalid_value("address", value, error))
        });
        let tls_name = table.get("tls-name").map(|value| {
            let name = value.get_ref().as_str().unwrap_or_default().to_owned();
            let expected = "expected a DNS name without wildcards, such as node-0.example.org";
            DnsName::try_from(name).map_err(|_| self.invalid_value("tls-name", value, expected))
        });
        let zone = table.get("zone").map(|value| {
            let zone = value.get_ref().as_str().filter(|zone| !zone.is_empty());
            zone.ok_or_else(|| {
                self.invalid_value("zone", value, "expected a name, such as \"east\"")
            })
        });
        let is_removed = table.get("removed").map(|value| {
            let flag = value.get_ref().as_bool();
            flag.ok_or_else(|| self.invalid_value("removed", value, "expected true or false"))
        });
        Ok(Server {
            id: number,
            line: self.line(span),
            address: address.transpose()?,
            tls_name: tls_name.transpose()?,
            zone: zone.transpose()?.unwrap_or_default().to_owned(),
            is_removed: is_removed.transpose()?.unwrap_or_default(),
            options: self.options(table, &SERVER_KEYS)?,
        })
    }

    /// Returns the command-line option with this name, if it can be set in a file.
    fn arg(&self, option: &str) -> Option<&Arg> {
        let option = current_name(option);
        let mut options = self.command.get_arguments();
        options.find(|arg| arg.get_long() == Some(option) && !NOT_IN_FILE.contains(&option))
    }

    /// Validates all values in the file with a single run of the command-line parser, which is
    /// fast. Some valid files fail this test, so after `false` the caller validates value by value.
    fn accepts(&self, file: &GridFile) -> bool {
        let many = self.command.clone().mut_args(|arg| {
            let is_value = arg.get_long().is_some() && arg.get_action().takes_values();
            if is_value {
                arg.action(ArgAction::Append)
            } else {
                arg
            }
        });
        let own = file.servers.iter().flat_map(|server| &server.options);
        let given = own.chain(file.options.iter());
        let takes_value = |given: &&FileOption| {
            let arg = self.arg(&given.option);
            arg.is_some_and(|arg| arg.get_action().takes_values())
        };
        let given: Vec<_> = given.filter(takes_value).collect();
        let line = ["serve", "0", "1", "10000"].map(str::to_owned);
        let line = line.into_iter().chain(given.iter().flat_map(|given| {
            let option = &given.option;
            let values = given.values.iter();
            values.map(move |value| format!("--{option}={value}"))
        }));
        given.iter().all(|given| given.values.len() == 1) && many.try_get_matches_from(line).is_ok()
    }

    /// Reads the options in a table. `other_keys` lists the table's other keys.
    fn options(
        &self,
        table: &DeTable<'_>,
        other_keys: &[&str],
    ) -> Result<Vec<FileOption>, Failure> {
        let mut options = Vec::new();
        for (key, value) in table.iter() {
            let option = key.get_ref().as_ref();
            if other_keys.contains(&option) {
                continue;
            }
            let name = current_name(option);
            if name != option && table.contains_key(name) {
                let what =
                    format!("`{option}` is the former name of `{name}`: expected only one of them");
                return Err(self.error(&key.span(), what));
            }
            let values = self.values(option, &key.span(), other_keys, value)?;
            options.push(FileOption {
                option: name.to_owned(),
                values,
                line: self.line(&key.span()),
            });
        }
        Ok(options)
    }

    /// Returns the values of an option as they would be written on the command line. Validates each
    /// of them if `checks_each` is set.
    fn values(
        &self,
        option: &str,
        key: &Range<usize>,
        other_keys: &[&str],
        value: &toml::Spanned<DeValue<'_>>,
    ) -> Result<Vec<String>, Failure> {
        if SERVER_KEYS.contains(&option) {
            let what = format!("`{option}` belongs to one server: expected in a [[server]] table");
            return Err(self.error(key, what));
        }
        let Some(arg) = self.arg(option) else {
            let options = self
                .command
                .get_arguments()
                .filter_map(|arg| arg.get_long());
            let options = options.filter(|option| !NOT_IN_FILE.contains(option));
            let known: Vec<_> = options.chain(other_keys.iter().copied()).collect();
            let near = closest(option, &known).map(|near| format!(": did you mean `{near}`?"));
            let near = near.unwrap_or_default();
            return Err(self.error(key, format!("unknown key `{option}`{near}")));
        };
        if !arg.get_action().takes_values() {
            let flag = value.get_ref().as_bool();
            let flag =
                flag.ok_or_else(|| self.invalid_value(option, value, "expected true or false"))?;
            return Ok(vec![flag.to_string()]);
        }
        let values = match value.get_ref() {
            DeValue::Array(items) => items.iter().map(|item| scalar(item.get_ref())).collect(),
            DeValue::Table(table) => table
                .iter()
                .map(|(key, value)| Some(format!("{}={}", key.get_ref(), scalar(value.get_ref())?)))
                .collect(),
            value @ (DeValue::String(_)
            | DeValue::Integer(_)
            | DeValue::Float(_)
            | DeValue::Boolean(_)
            | DeValue::Datetime(_)) => scalar(value).map(|value| vec![value]),
        };
        let values: Vec<String> = values
            .ok_or_else(|| self.invalid_value(option, value, "expected a string or a number"))?;
        if !self.checks_each {
            return Ok(values);
        }
        let given = values.iter().map(|value| format!("--{option}={value}"));
        let line = ["serve", "0", "1", "10000"].map(str::to_owned).into_iter();
        match self.command.clone().try_get_matches_from(line.chain(given)) {
            Ok(_) => Ok(values),
            Err(error) => Err(self.invalid_value(option, value, expected(&error))),
        }
    }
}

/// Describes what the command line expected instead of a value.
fn expected(error: &clap::Error) -> String {
    match (error.kind(), error.source()) {
        (ErrorKind::InvalidValue, _) => {
            let valid = match error.get(ContextKind::ValidValue) {
                Some(ContextValue::Strings(valid)) => valid.join(", "),
                _ => "one value".to_owned(),
            };
            format!("expected {valid}")
        }
        (ErrorKind::ValueValidation, Some(source)) => {
            match source.downcast_ref().map(ParseIntError::kind) {
                Some(IntErrorKind::InvalidDigit) => "expected a whole number".to_owned(),
                _ => source.to_string(),
            }
        }
        _ => "expected a single value".to_owned(),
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
mod tests {
    use super::*;
    use crate::agent_tables::SETTINGS;
    use clap::Args;
    use serde_json::{Value, json};
    use std::fs;
    use std::net::SocketAddr;

    fn error_of(text: &str) -> String {
        match GridFile::parse("grid.toml", text) {
            Ok(_) => "valid".to_owned(),
            Err(failure) => failure.message().to_owned(),
        }
    }

    #[test]
    fn example_is_valid_for_every_size() {
        for servers in [1, 3, 64, 1_000] {
            let file = GridFile::parse("grid.toml", &example(servers)).unwrap();
            assert_eq!(file.servers(), servers);
            let address: SocketAddr = "127.0.0.1:3000".parse().unwrap();
            assert_eq!(file.remotes().unwrap()[0], address.into());
        }
    }

    #[test]
    fn errors_name_the_line_and_the_expected_value() {
        let good = example(3);
        for (from, to, expected) in [
            ("", "", "valid"),
            (
                "log = \"info\"",
                "log = \"loud\"",
                "grid.toml:11: log = \"loud\": expected off, error, warn, info, debug",
            ),
            (
                "log = \"info\"",
                "max-clients = \"many\"",
                "grid.toml:11: max-clients = \"many\": expected a whole number",
            ),
            (
                "log = \"info\"",
                "heartbeat = \"soon\"",
                "grid.toml:11: heartbeat = \"soon\": expected milliseconds, or a time with a unit such as 2s, of at most 1h",
            ),
            (
                "log = \"info\"",
                "max-lag = \"2GB\"",
                "grid.toml:11: max-lag = \"2GB\": expected a size such as 4096, 64KiB, 512MiB or 2GiB",
            ),
            (
                "log = \"info\"",
                "hearbeat = 450",
                "grid.toml:11: unknown key `hearbeat`: did you mean `heartbeat`?",
            ),
            (
                "log = \"info\"",
                "tls-name = \"a.example.org\"",
                "grid.toml:11: `tls-name` belongs to one server: expected in a [[server]] table",
            ),
            (
                "log = \"info\"",
                "expose = 1",
                "grid.toml:11: expose = 1: expected true or false",
            ),
            (
                "log = \"info\"",
                "log = ",
                "grid.toml:11: string values must be quoted, expected literal string",
            ),
            (
                "log = \"info\"",
                "log = \u{201c}info\u{201d}",
                "grid.toml:11: string values must be quoted, expected literal string (the line contains U+201C)",
            ),
            (
                "name = \"example\"",
                "name = \"a b\"",
                "grid.toml:6: name = \"a b\": expected 1 to 63 letters, digits, `-`, `_` and `.`, not beginning with `.`",
            ),
            (
                "name = \"example\"",
                "nmae = \"example\"",
                "grid.toml:6: unknown key `nmae`: did you mean `name`?",
            ),
            (
                "[[server]]\nid = 0",
                "[[servers]]\nid = 0",
                "grid.toml:13: unknown key `servers`: did you mean `server`?",
            ),
            (
                "id = 1",
                "id = 0",
                "grid.toml:22: id = 0: already used by the server on line 13",
            ),
            (
                "id = 1",
                "id = 3",
                "grid.toml:27: id = 2: expected 1, because ids must be consecutive",
            ),
            (
                "127.0.0.1:3001",
                "0.0.0.0:3001",
                "grid.toml:22: server 1 listens on 0.0.0.0:3001, which cannot be dialled",
            ),
            (
                "127.0.0.1:3001",
                "127.0.0.1:3000",
                "grid.toml:22: server 1 has the same address as server 0, 127.0.0.1:3000",
            ),
            (
                "127.0.0.1:3001",
                "localhost",
                "grid.toml:24: listen = \"localhost\": expected an address with a port, such as 127.0.0.1:3000 or [::1]:3000",
            ),
            (
                "id = 1",
                "id = 1\ntls-name = \"*.example.org\"",
                "grid.toml:24: tls-name = \"*.example.org\": expected a DNS name without wildcards, such as node-0.example.org",
            ),
        ] {
            assert_eq!(error_of(&good.replacen(from, to, 1)), expected, "{to}");
        }
    }

    #[test]
    fn each_dns_name_identifies_one_server() {
        let named = |zero, one| {
            let name = |id, name| format!("id = {id}\ntls-name = \"{name}\"");
            let text = example(3).replace("id = 0", &name(0, zero));
            text.replace("id = 1", &name(1, one))
        };
        let file = GridFile::parse("grid.toml", &named("a.example.org", "b.example.org")).unwrap();
        let ids = file.node_names().ids;
        let id_of = |name| ids.get(&DnsName::try_from(name).unwrap());
        assert_eq!(id_of("A.EXAMPLE.org"), Some(&0));
        assert_eq!(id_of("b.example.org"), Some(&1));
        assert_eq!(ids.len(), 2);
        assert_eq!(
            error_of(&named("a.example.org", "A.example.org")),
            "grid.toml:23: server 1 has the same `tls-name` as server 0, A.example.org"
        );
    }

    /// Returns the JSON schema of an option's value, for editors.
    fn schema_of(arg: &clap::Arg) -> Value {
        let help = arg.get_help().map(ToString::to_string);
        let mut schema = json!({ "description": help });
        let names: Vec<_> = arg
            .get_possible_values()
            .iter()
            .flat_map(|value| value.get_name_and_aliases().map(str::to_owned))
            .collect();
        if !arg.get_action().takes_values() {
            schema["type"] = json!("boolean");
        } else if arg.get_long() == Some("route") {
            schema["type"] = json!("object");
            schema["additionalProperties"] = json!({ "type": "string" });
        } else if !names.is_empty() {
            schema["enum"] = json!(names);
        } else {
            schema["type"] = json!(["string", "integer"]);
        }
        schema
    }

    #[test]
    fn json_schema_has_every_key() {
        let serve = ServeOptions::augment_args(Command::new("serve"));
        let options = serve.get_arguments().filter_map(|arg| {
            let name = arg.get_long().filter(|name| !NOT_IN_FILE.contains(name))?;
            Some((name.to_owned(), schema_of(arg)))
        });
        let mut options: serde_json::Map<_, _> = options.collect();
        for arg in serve.get_arguments() {
            for alias in arg.get_all_aliases().unwrap_or_default() {
                let mut schema = schema_of(arg);
                schema["description"] =
                    json!(format!("The former name of `{}`", current_name(alias)));
                options.insert(alias.to_owned(), schema);
            }
        }
        let with = |own: Value| {
            let own = own.as_object().unwrap().clone();
            own.into_iter()
                .chain(options.clone())
                .collect::<serde_json::Map<_, _>>()
        };
        let server = with(json!({
            "id": { "type": "integer", "minimum": 0, "maximum": MAX_SERVERS - 1 },
            "address": { "type": "string", "description": "The address at which peers dial this server" },
            "tls-name": { "type": "string", "description": "The DNS name that identifies this server in a certificate without a SPIFFE id" },
            "removed": { "type": "boolean", "description": "Whether the server has left a grid of agents, so that it gets no replicas" },
            "zone": { "type": "string", "description": "The server's failure domain. The replicas of an agent are spread evenly over the zones" },
        }));
        let agent = SETTINGS.iter().map(|(name, expected)| {
            let kind = match *name {
                "attrs" | "routes" => json!("object"),
                "voters" | "shards" => json!("integer"),
                "durable" => json!("boolean"),
                "type" | "by" | "reads" => json!("string"),
                _ => json!(["string", "integer", "array"]),
            };
            let about = format!("Expected: {expected}");
            (
                (*name).to_owned(),
                json!({ "type": kind, "description": about }),
            )
        });
        let agent: serde_json::Map<_, _> = agent.collect();
        let schema = json!({
            "$schema": "https://json-schema.org/draft/2020-12/schema",
            "title": "A grid of chatroom servers",
            "type": "object",
            "required": ["name", "server"],
            "additionalProperties": false,
            "properties": with(json!({
                "name": { "type": "string", "pattern": "^[A-Za-z0-9_-][A-Za-z0-9_.-]{0,62}$" },
                "auto-create-types": { "type": "boolean", "description": "Whether `chatroom run` adds the application's entity types to the grid, so that they need no tables in this file" },
                "server": { "type": "array", "minItems": 1, "maxItems": MAX_SERVERS, "items": {
                    "type": "object",
                    "required": ["id"],
                    "additionalProperties": false,
                    "properties": server,
                } },
                "agent": { "type": "object", "additionalProperties": {
                    "type": "object",
                    "required": ["type"],
                    "additionalProperties": false,
                    "properties": agent,
                } },
            })),
        });
        let made = serde_json::to_string_pretty(&schema).unwrap() + "\n";
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../docs/deploy/grid.schema.json"
        );
        if std::env::var_os("CHATROOM_GOLDEN").is_some() {
            fs::write(path, &made).unwrap();
        }
        let kept = fs::read_to_string(path).unwrap();
        assert!(kept == made, "run this test with CHATROOM_GOLDEN=write");
    }

    #[test]
    fn renamed_options_have_both_names_and_their_former_id() {
        for (name, former, common, own) in [
            ("clients", "masters", "127.0.0.1:7", "127.0.0.1:8"),
            ("max-clients", "max-masters", "7", "8"),
            ("max-message", "max-text", "7", "8"),
        ] {
            let server = "[[server]]\nid = 0\nlisten = '127.0.0.1:3000'";
            for (one, other) in [(name, former), (former, name)] {
                let text = format!("name = 'a'\n{one} = '{common}'\n{server}\n{other} = '{own}'");
                let file = GridFile::parse("grid.toml", &text).unwrap();
                assert!(file.sets(0, one) && file.sets(0, other));
                let value = |options: &str| {
                    let line = format!("serve --grid grid.toml {options}");
                    let command = file.set_defaults(0, ServeOptions::command());
                    let matches = command.try_get_matches_from(line.split_whitespace());
                    let matches = matches.map_err(|error| error.kind())?;
                    Ok(matches.get_raw(former).unwrap().next().unwrap().to_owned())
                };
                assert_eq!(value(""), Ok(own.into()));
                assert_eq!(value(&format!("--{one} {common}")), Ok(common.into()));
                let both = format!("--{one} {common} --{other} {own}");
                assert_eq!(value(&both), Err(ErrorKind::ArgumentConflict));
            }
            let both = format!("name = 'a'\n{name} = '{own}'\n{former} = '{own}'\n{server}");
            let expected = format!("grid.toml:3: `{former}` is the former name of `{name}`");
            assert_eq!(error_of(&both), expected + ": expected only one of them");
        }
    }

    #[test]
    fn server_options_override_common_options() {
        let text = example(2).replace(
            "id = 1",
            "id = 1\nlog = \"debug\"\nroute = { 0 = \"a.b:1\" }",
        );
        let file = GridFile::parse("grid.toml", &text).unwrap();
        let serve = ServeOptions::augment_args(Command::new("serve"));
        let matches = file
            .set_defaults(1, serve)
            .mut_args(|arg| arg.env(None))
            .get_matches_from(["serve", "--grid", "grid.toml", "--id", "1"]);
        let serve = <ServeOptions as clap::FromArgMatches>::from_arg_matches(&matches).unwrap();
        assert_eq!(serve.route, ["0=a.b:1".parse().unwrap()]);
        assert!(file.sets(1, "route") && !file.sets(0, "route") && file.sets(0, "log"));
    }
}
