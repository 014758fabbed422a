//! The file of a grid: its servers, their addresses and their options.
//!
//! A key is the long name of an option of `chatroom serve`, at the top for all servers or in a
//! `[[server]]` table for one. Values in the file replace the option's default, so the command line
//! and the environment take precedence, and all three are validated by the same rules.

use crate::command_line::without_environment;
use crate::environment::closest;
use crate::failure::Failure;
use crate::options::ServeOptions;
use crate::site::Route;
use crate::source::{Source, scalar};
use crate::stored_names::option_name;
use crate::{input, reserved, tls};
use chatroom_core::{MAX_NAME, MAX_SERVERS};
use chatroom_driver::Remote;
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

/// Options that cannot be set in the file, because they select the grid and the server, or are
/// replaced by keys of a `[[server]]` table.
const NOT_IN_FILE: [&str; 5] = ["grid", "id", "id-from-hostname", "host", "base-port"];
/// Keys of the file and of a server that are not options.
const TOP_KEYS: [&str; 4] = ["name", "server", reserved::KEYS[0], reserved::KEYS[1]];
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
    has_agent_tables: bool,
    auto_creates_types: bool,
}

#[derive(Clone, Debug)]
struct Server {
    id: u32,
    line: usize,
    address: Option<Remote>,
    tls_name: Option<tls::Name>,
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
    pub(crate) fn read(path: &Path) -> Result<Self, Failure> {
        let text = Self::read_text(path)?;
        let command = without_environment::<ServeOptions>();
        let source = Source::new(&path.display().to_string(), &text, command, &[]);
        Ok(Self::parse(source, |_, _, _| Ok(()))?.0)
    }

    /// Returns the text of a file.
    ///
    /// # Errors
    /// The file cannot be read, is too large, or is not text.
    pub fn read_text(path: &Path) -> Result<String, Failure> {
        let text = input::read(path, MAX_FILE).and_then(input::text);
        text.map_err(|error| {
            Failure::denied(
                format!("cannot read {}: {error}", path.display()),
                "`chatroom grid example 3` prints a file of a grid",
            )
        })
    }

    /// Parses a file. `rest` reads what the host leaves to the program.
    ///
    /// # Errors
    /// Names the line of one mistake.
    pub fn parse<T>(
        mut source: Source<'_>,
        rest: fn(&Source<'_>, &DeTable<'_>, &Self) -> Result<T, Failure>,
    ) -> Result<(Self, T), Failure> {
        let table = DeTable::parse(source.text).map_err(|error| {
            let span = error.span().unwrap_or_default();
            let line = source.text.lines().nth(source.line(&span) - 1);
            let odd = input::odd_character(line.unwrap_or_default());
            source.error(&span, format!("{}{odd}", error.message()))
        })?;
        let table = table.get_ref();
        let mut file = Self::from_table(&source, table)?;
        let rest = rest(&source, table, &file)?;
        if !source.accepts(&file) {
            source.checks_each = true;
            file = Self::from_table(&source, table)?;
        }
        file.check_addresses()?;
        file.check_tls_names()?;
        Ok((file, rest))
    }

    fn from_table(source: &Source<'_>, table: &DeTable<'_>) -> Result<Self, Failure> {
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
        let has_agent_tables = table.get("agent").is_some_and(|tables| {
            tables
                .get_ref()
                .as_table()
                .is_none_or(|tables| !tables.is_empty())
        });
        let auto_creates_types = match table.get("auto-create-types") {
            Some(value) => value.get_ref().as_bool().ok_or_else(|| {
                source.invalid_value("auto-create-types", value, "expected true or false")
            })?,
            None => false,
        };
        Ok(Self {
            path: source.path.clone(),
            name,
            options: options.into(),
            servers: servers.into(),
            has_agent_tables,
            auto_creates_types,
        })
    }

    /// Returns whether the file has agents, or leaves them to an application.
    #[must_use]
    pub fn has_agents(&self) -> bool {
        self.auto_creates_types || self.has_agent_tables
    }

    /// Returns whether the grid also has entity types that the file does not list, which
    /// `chatroom run` adds.
    #[must_use]
    pub const fn auto_creates_types(&self) -> bool {
        self.auto_creates_types
    }

    /// Returns the path that errors name.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns each server's failure domain, which is empty if the file sets none.
    #[must_use]
    pub fn zones(&self) -> Vec<String> {
        self.servers
            .iter()
            .map(|server| server.zone.clone())
            .collect()
    }

    /// Returns the servers that are listed only to keep ids consecutive.
    #[must_use]
    pub fn removed(&self) -> Vec<u32> {
        let removed = self.servers.iter().filter(|server| server.is_removed);
        removed.map(|server| server.id).collect()
    }

    /// Returns the servers that have a `tls-name`, with that name.
    pub(crate) fn tls_names(&self) -> impl Iterator<Item = (u32, &tls::Name)> {
        let servers = self.servers.iter();
        servers.filter_map(|server| Some((server.id, server.tls_name.as_ref()?)))
    }

    /// Returns the grid's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the number of servers.
    #[must_use]
    pub fn servers(&self) -> u32 {
        self.servers.len() as u32
    }

    /// Returns the file and the line where server `id` begins.
    #[must_use]
    pub fn location(&self, id: u32) -> String {
        match self.servers.get(id as usize) {
            Some(server) => format!("{}:{}", self.path, server.line),
            None => self.path.clone(),
        }
    }

    /// Adds a location to a failure of server `id`: the line of the option that it names, if any,
    /// else that of the server.
    #[must_use]
    pub fn add_location(&self, id: u32, failure: Failure) -> Failure {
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
        self.options_for(id).any(|given| given.option == option)
    }

    /// Makes the file's options for server `id` the defaults of `serve`.
    #[must_use]
    pub fn set_defaults(&self, id: u32, mut serve: Command) -> Command {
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
    pub fn remotes(&self) -> Result<Vec<Remote>, Failure> {
        self.servers
            .iter()
            .map(|server| self.remote(server))
            .collect()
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
    #[must_use]
    pub fn clients(&self, id: u32) -> Option<SocketAddr> {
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
    #[must_use]
    pub fn check_key(&self, id: u32) -> Vec<(&str, String)> {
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
        for (id, name) in self.tls_names() {
            if let Some(before) = known.insert(name, id) {
                return Err(Failure::usage(
                    format!(
                        "{}: server {id} has the same `tls-name` as server {before}, {}",
                        self.location(id),
                        AsRef::<str>::as_ref(name)
                    ),
                    "a name identifies one server, whose certificate no other one may use",
                ));
            }
        }
        Ok(())
    }
}

impl AsRef<Self> for GridFile {
    fn as_ref(&self) -> &Self {
        self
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
            let name = tls::parse_name(value.get_ref().as_str().unwrap_or_default());
            name.map_err(|expected| self.invalid_value("tls-name", value, expected))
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

    /// Returns the command-line options that can be set in a file, with their names.
    pub fn settable(&self) -> impl Iterator<Item = (&str, &Arg)> {
        let options = self.command.get_arguments();
        let named = options.filter_map(|arg| Some((arg.get_long()?, arg)));
        named.filter(|(name, _)| !NOT_IN_FILE.contains(name) && !self.not_in_file.contains(name))
    }

    /// Returns the command-line option with this name, if it can be set in a file.
    fn arg(&self, option: &str) -> Option<&Arg> {
        let option = option_name(option);
        self.settable()
            .find_map(|(name, arg)| (name == option).then_some(arg))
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
            let name = option_name(option);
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
            let options = self.settable().map(|(name, _)| name);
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
        let name = option_name(option);
        let given = values.iter().map(|value| format!("--{name}={value}"));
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
