//! Validates a GoOvid configuration, and converts it to our servers' description of agents.
//!
//! GoOvid's agents are state machines that exchange messages. An agent addresses others by *virtual
//! ids*, which its routes map to actual agents.

use super::agents::{REPLICA_TYPES, types};
use super::configuration::{AgentConfig, Configuration};
use super::limits::{MAX_MISTAKES, abridge};
use chatroom_agents::{AgentSpec, Composition, Mistake};
use std::collections::{BTreeMap, BTreeSet};

/// Attributes that an agent of a type needs.
const NEEDED: [(&str, &[&str]); 4] = [
    ("chat", &["myname", "contacts"]),
    ("kvs_client", &["myid"]),
    ("paxos_client", &["myid", "replicas"]),
    ("paxos_replica", &["replicas", "clients"]),
];
/// Attributes that are lists of virtual ids, for which there must be routes.
const LISTS: [&str; 3] = ["contacts", "replicas", "clients"];

/// Returns the canonical name of an agent's type. Versions of GoOvid use different names.
fn type_of(agent: &AgentConfig) -> &str {
    let has_replicas = agent.attrs.0.iter().any(|(name, _)| name == "replicas");
    match &*agent.kind {
        "tty" => "kvs_tty",
        "client" if has_replicas => "paxos_client",
        "client" => "kvs_client",
        "kvs" => "kvs_replica",
        "replica" => "paxos_replica",
        "paxos_controller" => "controller",
        other => other,
    }
}

fn mistake(agent: &AgentSpec, setting: String, problem: String) -> Mistake {
    let value = setting.strip_prefix("attrs.");
    let value = value.and_then(|name| agent.attributes.get(name));
    Mistake {
        agent: agent.name.clone(),
        value: value.map_or_else(String::new, |value| format!("{:?}", abridge(value))),
        setting,
        problem,
    }
}

/// Returns the virtual ids in an attribute, each once.
fn list<'a>(agent: &'a AgentSpec, attribute: &str) -> impl Iterator<Item = &'a str> {
    let text = agent.attributes.get(attribute).map_or("", |text| text);
    let mut seen = BTreeSet::new();
    text.split(',')
        .filter(move |id| !id.is_empty() && seen.insert(*id))
}

/// Returns the agent in a route's target, `AGENT.PORT`.
fn agent_of(target: &str) -> &str {
    target.split_once('.').map_or(target, |(agent, _)| agent)
}

impl Configuration {
    /// Validates the configuration, and converts it to the servers' description of agents.
    ///
    /// # Errors
    /// The mistakes. If there are more than [`MAX_MISTAKES`], some of the further ones may be
    /// missing.
    pub(super) fn composition(&self) -> Result<Composition, Vec<Mistake>> {
        let boxes = self.boxes();
        let agents = self
            .0
            .iter()
            .map(|(id, described)| {
                let mut agent = AgentSpec::new(id, type_of(described));
                let attributes = described
                    .attrs
                    .0
                    .iter()
                    .map(|(k, v)| (k.clone(), v.0.clone()));
                agent.attributes = attributes.collect();
                for (virtual_id, targets) in &described.routes.0 {
                    let targets = targets.0.iter().map(|(to, port)| format!("{to}.{port}"));
                    let known = agent.routes.entry(virtual_id.clone()).or_default();
                    known.extend(targets);
                }
                let own = boxes.iter().position(|address| *address == described.at);
                agent.servers = own.into_iter().map(|own| own as u32).collect();
                agent.durable =
                    REPLICA_TYPES.contains(&&*agent.kind) && agent.attributes.contains_key("log");
                agent
            })
            .collect();
        let mut composition = Composition {
            types: types(),
            agents,
            ..Composition::default()
        };
        let mistakes = composition.agents.iter().flat_map(lacking);
        let mistakes = mistakes.chain(unanswered(&composition.agents));
        let mut mistakes: Vec<_> = mistakes.take(MAX_MISTAKES + 1).collect();
        drop_excess_unknown_names(&mut composition);
        mistakes.extend(composition.mistakes(boxes.len() as u32));
        if mistakes.is_empty() {
            mistakes = merge_replicas(&mut composition.agents);
        }
        if mistakes.is_empty() {
            Ok(composition)
        } else {
            Err(mistakes)
        }
    }
}

/// Removes the unknown types, attributes, routes and targets beyond those that will be reported.
/// For each of them [`Composition::mistakes`] would search all names for a similar one, and keep a
/// message.
fn drop_excess_unknown_names(composition: &mut Composition) {
    let Composition { types, agents, .. } = composition;
    let names: BTreeSet<_> = agents.iter().map(|agent| agent.name.clone()).collect();
    let mut unknown = 0;
    let mut keeps = |is_known: bool| {
        unknown += usize::from(!is_known);
        is_known || unknown <= MAX_MISTAKES + 1
    };
    for agent in agents {
        let Some(kind) = types.iter().find(|kind| kind.name == agent.kind) else {
            if !keeps(false) {
                // Keep the agent's name, so that routes to it are not reported as errors too.
                *agent = AgentSpec::new(&agent.name, "dummy");
            }
            continue;
        };
        agent
            .attributes
            .retain(|name, _| keeps(kind.attributes.contains(&&**name)));
        agent.routes.retain(|route, targets| {
            let is_kept = keeps(kind.routes.contains(&"*") || kind.routes.contains(&&**route));
            targets.retain(|target| keeps(names.contains(agent_of(target))));
            is_kept
        });
    }
}

/// Returns an error for each required attribute that is missing, and each listed id without a
/// route.
fn lacking(agent: &AgentSpec) -> impl Iterator<Item = Mistake> {
    let needed = NEEDED.iter().filter(|(kind, _)| *kind == agent.kind);
    let needed = needed.flat_map(|(_, attributes)| *attributes);
    let missing = needed.filter(|name| !agent.attributes.contains_key(**name));
    let problem = format!("missing: {} needs it", agent.kind);
    let missing = missing.map(move |name| mistake(agent, format!("attrs.{name}"), problem.clone()));
    let lists = LISTS
        .iter()
        .flat_map(|name| list(agent, name).map(move |id| (name, id)));
    let unrouted = lists.filter(|(_, id)| !agent.routes.contains_key(*id));
    let unrouted = unrouted.map(|(name, id)| {
        let problem = format!("there is no route {}", abridge(id));
        mistake(agent, format!("attrs.{name}"), problem)
    });
    missing.chain(unrouted)
}

/// Returns an error for each store replica that has no route back to one of its clients.
fn unanswered(agents: &[AgentSpec]) -> impl Iterator<Item = Mistake> {
    let replicas = agents.iter().filter(|agent| agent.kind == "kvs_replica");
    let replicas: BTreeMap<_, _> = replicas.map(|agent| (&*agent.name, agent)).collect();
    let clients = agents.iter().filter(|agent| agent.kind == "kvs_client");
    let clients = clients.filter_map(|client| Some((client, client.attributes.get("myid")?)));
    clients.flat_map(move |(client, id)| {
        let targets = client.routes.get("2").into_iter().flatten();
        let asked = targets.filter_map(|target| replicas.get_key_value(agent_of(target)));
        let asked: BTreeMap<_, _> = asked.map(|(name, replica)| (*name, *replica)).collect();
        let mute = asked
            .into_values()
            .filter(move |replica| !replica.routes.contains_key(id));
        mute.map(move |replica| {
            let problem = format!(
                "missing: the replica needs this route to answer agent {}",
                client.name
            );
            mistake(replica, format!("routes.{}", abridge(id)), problem)
        })
    })
}

/// Merges Paxos chat replicas that list each other into one replicated agent. It has the name of
/// the first replica, and a voter in each replica's box.
fn merge_replicas(agents: &mut Vec<AgentSpec>) -> Vec<Mistake> {
    let members = |agent: &AgentSpec| -> BTreeSet<String> {
        let routes = list(agent, "replicas").filter_map(|id| agent.routes.get(id));
        routes
            .flatten()
            .map(|target| agent_of(target).into())
            .collect()
    };
    let replicas = agents.iter().filter(|agent| agent.kind == "paxos_replica");
    let by_name: BTreeMap<_, _> = replicas.clone().map(|agent| (&agent.name, agent)).collect();
    // Maps each replica's name to the name and the servers of the merged agent.
    let mut merged = BTreeMap::new();
    for agent in replicas {
        if merged.contains_key(&agent.name) {
            continue;
        }
        let group = members(agent);
        let fits = |name| {
            by_name
                .get(name)
                .is_some_and(|other| members(other) == group)
        };
        if !group.contains(&agent.name) || !group.iter().all(fits) {
            let problem =
                "expected a list that includes this agent, and is the same for all its replicas"
                    .into();
            return vec![mistake(agent, "attrs.replicas".into(), problem)];
        }
        let servers = group.iter().flat_map(|name| &by_name[name].servers);
        let servers: BTreeSet<u32> = servers.copied().collect();
        if servers.len() < group.len() {
            let problem = "two of them are in one box: expected a box for each".into();
            return vec![mistake(agent, "attrs.replicas".into(), problem)];
        }
        for name in group {
            merged.insert(name, (agent.name.clone(), servers.clone()));
        }
    }
    // A group stores its state if any of its replicas has the attribute `log`.
    let mut logs = BTreeMap::new();
    for agent in agents.iter() {
        if let Some((first, _)) = merged.get(&agent.name)
            && let Some(log) = agent.attributes.get("log")
        {
            logs.entry(first).or_insert_with(|| log.clone());
        }
    }
    agents.retain(|agent| {
        merged
            .get(&agent.name)
            .is_none_or(|(first, _)| *first == agent.name)
    });
    for agent in agents {
        if let Some((_, servers)) = merged.get(&agent.name) {
            if let Some(log) = logs.remove(&agent.name) {
                agent.attributes.insert("log".into(), log);
                agent.durable = true;
            }
            agent.voters = servers.len() as u32;
            agent.servers.clone_from(servers);
        }
        for targets in agent.routes.values_mut() {
            for target in &mut *targets {
                if let Some((name, port)) = target.split_once('.')
                    && let Some((first, _)) = merged.get(name)
                {
                    *target = format!("{first}.{port}");
                }
            }
            let mut known = BTreeSet::new();
            targets.retain(|target| known.insert(target.clone()));
        }
        // A client must send each message once to the merged agent, not once for each replica.
        let mut known = BTreeSet::new();
        let distinct = list(agent, "replicas").filter(|id| known.insert(agent.routes.get(*id)));
        let distinct: Vec<_> = distinct.collect();
        let distinct = distinct.join(",");
        if agent.kind == "paxos_client" {
            agent.attributes.insert("replicas".into(), distinct);
        }
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn composed(text: &str) -> Result<Composition, String> {
        let composition = Configuration::read(text).unwrap().composition();
        composition.map_err(|mistakes| mistakes[0].to_string())
    }

    /// A configuration of agents that are each `ID TYPE BOX ATTRIBUTES ROUTES`.
    fn configuration(agents: &[(&str, &str, u16, &str, &str)]) -> String {
        let agents = agents.iter().map(|(id, kind, port, attributes, routes)| {
            format!(
                r#""{id}": {{"type": "{kind}", "box": "127.0.0.1:{port}", "attrs": {{{attributes}}},
                "routes": {{{routes}}}}}"#
            )
        });
        format!("{{{}}}", agents.collect::<Vec<_>>().join(","))
    }

    #[test]
    fn mistakes_name_the_place_and_the_expectation() {
        let chat = r#""myname": "a", "contacts": [2]"#;
        for (agents, expected) in [
            (
                &[("1", "chatt", 1, "", "")][..],
                r#"agent.1: type = "chatt": there is no such type: did you mean chat?"#,
            ),
            (
                &[("1", "chat", 1, r#""contacts": []"#, "")],
                r#"agent.1: attrs.myname: missing: chat needs it"#,
            ),
            (
                &[("1", "chat", 1, chat, "")],
                r#"agent.1: attrs.contacts = "2": there is no route 2"#,
            ),
            (
                &[("1", "chat", 1, chat, r#""2": {"2": 0}"#)],
                r#"agent.1: routes.2 = "2.0": there is no such agent: did you mean 1?"#,
            ),
            (
                &[("1", "dummy", 1, r#""log": 1"#, "")],
                r#"agent.1: attrs.log = "1": there is no such attribute: the type declares none"#,
            ),
            (
                &[("1", "tty", 1, "", "")],
                r#"agent.1: routes.1: missing: agents of the type kvs_tty send to it, so expected the name of an agent"#,
            ),
            (
                &[("1", "dummy", 1, "", ""), ("1", "dummy", 1, "", "")],
                r#"agent.1: name = "1": another agent has this name"#,
            ),
            (
                &[
                    ("1", "kvs_tty", 1, "", r#""1": {"2": 1}"#),
                    (
                        "2",
                        "client",
                        1,
                        r#""myid": 7"#,
                        r#""1": {"1": 1}, "2": {"3": 1}"#,
                    ),
                    ("3", "kvs", 1, "", r#""2": {"2": 2}"#),
                ],
                r#"agent.3: routes.7: missing: the replica needs this route to answer agent 2"#,
            ),
            (
                &[("1", "replica", 1, r#""replicas": [], "clients": []"#, "")],
                r#"agent.1: attrs.replicas = "": expected a list that includes this agent, and is the same for all its replicas"#,
            ),
        ] {
            let text = configuration(agents);
            assert_eq!(composed(&text).unwrap_err(), expected, "{text}");
        }
    }

    #[test]
    fn virtual_id_may_have_several_destinations() {
        let attributes = r#""myname": "a", "contacts": [7]"#;
        for routes in [
            r#""7": {"2": 5, "3": 6}"#,
            r#""7": {"2": 5}, "7": {"3": 6}"#,
        ] {
            let text = configuration(&[
                ("1", "chat", 1, attributes, routes),
                ("2", "dummy", 1, "", ""),
                ("3", "dummy", 2, "", ""),
            ]);
            assert_eq!(
                composed(&text).unwrap().agents[0].routes["7"],
                ["2.5", "3.6"]
            );
        }
    }

    #[test]
    fn the_log_of_any_replica_makes_its_group_durable() {
        let replica = r#""replicas": [1, 2], "clients": []"#;
        let routes = r#""1": {"1": 0}, "2": {"2": 0}"#;
        let logged = format!(r#"{replica}, "log": "tmp/log""#);
        let agents = [
            ("1", "paxos_replica", 1, replica, routes),
            ("2", "paxos_replica", 2, &logged, routes),
        ];
        let group = &composed(&configuration(&agents)).unwrap().agents[0];
        assert_eq!(
            (group.durable, &*group.attributes["log"]),
            (true, "tmp/log")
        );
    }

    #[test]
    fn replicas_that_name_each_other_are_one_agent() {
        let replica = r#""replicas": [1, 2, 3], "clients": [9], "log": "tmp/log""#;
        let routes = r#""1": {"1": 0}, "2": {"2": 0}, "3": {"3": 0}"#;
        let all = format!(r#"{routes}, "9": {{"9": 0}}"#);
        let client = r#""myid": 9, "replicas": [1, 2, 3]"#;
        let agents = [
            ("1", "replica", 1, replica, &*all),
            ("2", "replica", 2, replica, &all),
            ("3", "paxos_replica", 3, replica, &all),
            ("9", "client", 4, client, routes),
        ];
        let [replica, client] = &composed(&configuration(&agents)).unwrap().agents[..] else {
            panic!("expected two agents");
        };
        assert_eq!(
            (&*replica.name, replica.voters, replica.durable),
            ("1", 3, true)
        );
        assert_eq!(replica.servers, [0, 1, 2].into());
        assert_eq!(client.attributes["replicas"], "1");
        assert_eq!(client.routes["3"], ["1.0"]);
        let mut together = agents;
        together[1].2 = 1;
        let error = composed(&configuration(&together)).unwrap_err();
        assert!(error.ends_with("two of them are in one box: expected a box for each"));
    }
}
