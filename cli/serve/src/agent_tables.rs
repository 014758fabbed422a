//! The agents (named, replicated state machines) in a cluster's configuration file, the *grid's
//! file*: its `[agent.NAME]` TOML tables.

use chatroom_agents::{AgentSpec, AgentType, Composition};
use chatroom_host::failure::Failure;
use chatroom_host::parts::{Source, closest, scalar};
use std::collections::{BTreeMap, BTreeSet};
use toml::Spanned;
use toml::de::DeValue;

/// The keys of an `[agent.NAME]` table, each with the description of a valid value that errors
/// show.
pub(crate) const SETTINGS: [(&str, &str); 10] = [
    ("type", "the name of a type, such as \"kv\""),
    (
        "attrs",
        "names, each with a string, a number, true or false",
    ),
    (
        "routes",
        "names, each with \"AGENT\", \"AGENT.PORT\" or a list of them",
    ),
    ("voters", "a number of servers"),
    ("by", "\"paxos\" or \"chain\""),
    ("shards", "a number"),
    ("without", "the first words of messages, such as [\"scan\"]"),
    (
        "servers",
        "ids of servers or names of their zones, such as [0, 1] or \"east\"",
    ),
    ("reads", "\"linearizable\" or \"local\""),
    ("durable", "true or false"),
];

/// The maximum number of mistakes that one error lists.
const MAX_MISTAKES: usize = 20;

/// All agents, in the order of the file.
#[derive(Debug, Default)]
pub(crate) struct AgentTables {
    agents: Vec<AgentSpec>,
    /// The names of those without `voters`, whose default depends on their type and the servers.
    without_voters: BTreeSet<String>,
    /// The zone of each server, by id.
    zones: Vec<String>,
    /// The servers with `removed = true`.
    removed: Vec<u32>,
    /// The line number of each setting, by agent and setting as a
    /// [`Mistake`](chatroom_agents::Mistake) names them. An empty setting stands for the table's
    /// header.
    lines: BTreeMap<(String, String), usize>,
}

impl AgentTables {
    /// Returns the name of a group agent, if there is one among agents of these `types`.
    pub(crate) fn group_agent(&self, types: &[AgentType]) -> Option<&str> {
        let is_group = |agent: &&AgentSpec| {
            let mut types = types.iter();
            types.any(|kind| kind.name == agent.kind && kind.is_group())
        };
        self.agents.iter().find(is_group).map(|agent| &*agent.name)
    }

    /// Reads the `[agent.NAME]` tables. `zones` holds the zone of each server, by id.
    pub(crate) fn read(
        source: &Source<'_>,
        tables: Option<&Spanned<DeValue<'_>>>,
        zones: Vec<String>,
        removed: Vec<u32>,
    ) -> Result<Self, Failure> {
        let mut read = Self {
            zones,
            removed,
            ..Self::default()
        };
        let Some(tables) = tables else {
            return Ok(read);
        };
        let Some(found) = tables.get_ref().as_table() else {
            let expected = "expected tables that begin with a line such as [agent.till]";
            return Err(source.invalid_value("agent", tables, expected));
        };
        let mut found: Vec<_> = found.iter().collect();
        found.sort_by_key(|(name, _)| name.span().start);
        for (name, table) in found {
            let agent = AgentSpec::new(name.get_ref(), "");
            let agent = read.agent(source, agent, source.line(&name.span()), table)?;
            read.agents.push(agent);
        }
        Ok(read)
    }

    fn agent(
        &mut self,
        source: &Source<'_>,
        mut agent: AgentSpec,
        line: usize,
        table: &Spanned<DeValue<'_>>,
    ) -> Result<AgentSpec, Failure> {
        let name = format!("agent.{}", agent.name);
        let Some(settings) = table.get_ref().as_table() else {
            return Err(source.invalid_value(&name, table, "expected a table"));
        };
        if !settings.contains_key("voters") {
            self.without_voters.insert(agent.name.clone());
        }
        let mut note = |setting: &str, line| {
            let setting = (agent.name.clone(), setting.to_owned());
            self.lines.insert(setting, line);
        };
        note("", line);
        let mut given = Vec::new();
        for (key, value) in settings.iter() {
            let setting = key.get_ref().as_ref();
            note(setting, source.line(&key.span()));
            match value.get_ref().as_table() {
                Some(names) if ["attrs", "routes"].contains(&setting) => {
                    for (key, value) in names.iter() {
                        let setting = format!("{setting}.{}", key.get_ref());
                        note(&setting, source.line(&key.span()));
                        given.push((key.span(), setting, value));
                    }
                }
                _ => given.push((key.span(), setting.to_owned(), value)),
            }
        }
        for (key, setting, value) in given {
            let first = setting.split('.').next().unwrap_or_default();
            let Some((_, expected)) = SETTINGS.iter().find(|(known, _)| *known == first) else {
                let near = closest(&setting, &SETTINGS.map(|(known, _)| known));
                let near = near.map(|near| format!(": did you mean `{near}`?"));
                let near = near.unwrap_or_default();
                return Err(source.error(&key, format!("{name}: unknown key `{setting}`{near}")));
            };
            if set(&mut agent, &self.zones, &setting, value.get_ref()).is_none() {
                let setting = format!("{name}: {setting}");
                return Err(source.invalid_value(&setting, value, format!("expected {expected}")));
            }
        }
        if agent.kind.is_empty() {
            Err(source.at(
                line,
                format!("{name} has no `type`: expected a line such as type = \"kv\""),
            ))
        } else {
            Ok(agent)
        }
    }

    fn is_empty(&self) -> bool {
        self.agents.is_empty()
    }

    /// Returns whether both files define the same agents, ignoring line numbers. If there are any
    /// agents, the servers' zones and `removed` flags must be equal too.
    pub(crate) fn equals(&self, other: &Self) -> bool {
        let has_agents = !(self.is_empty() && other.is_empty());
        self.unchecked(&[]).agents == other.unchecked(&[]).agents
            && (self.zones == other.zones && self.removed == other.removed || !has_agents)
    }

    pub(crate) fn omits_voters(&self, agent: &AgentSpec) -> bool {
        self.without_voters.contains(&agent.name)
    }

    pub(crate) fn unchecked(&self, types: &[AgentType]) -> Composition {
        let mut composition = Composition {
            types: types.to_vec(),
            agents: self.agents.clone(),
            zones: self.zones.clone(),
            has_table: true,
            ..Composition::default()
        };
        for server in &self.removed {
            composition.remove_server(*server);
        }
        for (index, agent) in self.agents.iter().enumerate() {
            if self.omits_voters(agent) {
                composition.agents[index].voters = composition.default_voters(agent);
            }
        }
        composition
    }

    /// Validates the agents against the program's agent `types`, and returns their composition.
    ///
    /// # Errors
    /// Lists up to [`MAX_MISTAKES`] mistakes, each with `path` and its line number.
    pub(crate) fn compose(&self, path: &str, types: &[AgentType]) -> Result<Composition, String> {
        let composition = self.unchecked(types);
        let mistakes = composition.mistakes(self.zones.len() as u32);
        let mut mistakes: Vec<_> = mistakes
            .iter()
            .map(|mistake| (self.line_of(&mistake.agent, &mistake.setting), mistake))
            .collect();
        if mistakes.is_empty() {
            return Ok(composition);
        }
        mistakes.sort_by_key(|(line, _)| *line);
        let lines = mistakes.iter().take(MAX_MISTAKES);
        let mut lines: Vec<_> = lines
            .map(|(line, mistake)| format!("{path}:{line}: {mistake}"))
            .collect();
        if let Some(more) = mistakes
            .len()
            .checked_sub(MAX_MISTAKES)
            .filter(|more| *more > 0)
        {
            lines.push(format!("and {more} more mistakes"));
        }
        Err(lines.join("\n"))
    }

    /// Returns the line to which a server's error message refers, if the message begins with
    /// `agent.NAME: `.
    pub(crate) fn locate(&self, mistake: &str) -> Option<usize> {
        let (agent, rest) = mistake.strip_prefix("agent.")?.split_once(": ")?;
        Some(self.line_of(agent, rest.split([' ', ':']).next()?))
    }

    /// Returns the line of an agent's setting, such as `routes.stock`. If the file lacks the
    /// setting, returns the line of the enclosing key (`routes`), or else that of the agent's
    /// header.
    fn line_of(&self, agent: &str, whole: &str) -> usize {
        let outer = whole.split('.').next().unwrap_or_default();
        let names = [whole, outer, ""].map(|setting| (agent.to_owned(), setting.to_owned()));
        let line = names.iter().find_map(|name| self.lines.get(name));
        line.copied().unwrap_or(1)
    }
}

/// Applies a setting, such as `voters` or `routes.stock`. Returns `None` if its value is invalid,
/// such as one of the wrong type or an unknown zone.
fn set(agent: &mut AgentSpec, zones: &[String], setting: &str, value: &DeValue<'_>) -> Option<()> {
    match setting.split_once('.') {
        Some(("attrs", name)) => {
            agent.attributes.insert(name.to_owned(), scalar(value)?);
        }
        Some(("routes", name)) => {
            agent.routes.insert(name.to_owned(), strings(value)?);
        }
        Some(_) => return None,
        None => match setting {
            "type" => agent.kind = value.as_str()?.to_owned(),
            "voters" => agent.voters = number(value)?,
            "shards" => agent.shards = Some(number(value)?),
            "without" => agent.without = strings(value)?.into_iter().collect(),
            "durable" => agent.durable = value.as_bool()?,
            "by" => {
                agent.by_chain = match value.as_str()? {
                    "chain" => true,
                    "paxos" => false,
                    _ => return None,
                }
            }
            "reads" => {
                agent.local_reads = match value.as_str()? {
                    "local" => true,
                    "linearizable" => false,
                    _ => return None,
                }
            }
            "servers" => {
                for value in items(value) {
                    agent.servers.extend(servers(zones, value)?);
                }
            }
            // `attrs` and `routes` must be tables, whose entries are handled above.
            _ => return None,
        },
    }
    Some(())
}

/// Returns the servers that one item of `servers` selects: an id, or the name of a zone.
fn servers(zones: &[String], value: &DeValue<'_>) -> Option<BTreeSet<u32>> {
    let Some(zone) = value.as_str() else {
        return Some([number(value)?].into());
    };
    let here = (0..).zip(zones).filter(|(_, name)| *name == zone);
    let here: BTreeSet<u32> = here.map(|(id, _)| id).collect();
    (!here.is_empty() && !zone.is_empty()).then_some(here)
}

fn number(value: &DeValue<'_>) -> Option<u32> {
    let text = value.as_integer().and_then(|_| scalar(value))?;
    text.parse().ok()
}

/// Returns the items of an array. Any other value counts as an array of one item.
fn items<'a, 'v>(value: &'a DeValue<'v>) -> Vec<&'a DeValue<'v>> {
    match value {
        DeValue::Array(items) => items.iter().map(Spanned::get_ref).collect(),
        DeValue::String(_)
        | DeValue::Integer(_)
        | DeValue::Float(_)
        | DeValue::Boolean(_)
        | DeValue::Datetime(_)
        | DeValue::Table(_) => vec![value],
    }
}

fn strings(value: &DeValue<'_>) -> Option<Vec<String>> {
    let strings = items(value).into_iter().map(DeValue::as_str);
    strings.map(|text| text.map(str::to_owned)).collect()
}
