//! The binary encoding of the table of agents, as servers send and store it.

use super::{Chain, Group, ReplicaHost, Stage, Table, TableEntry};
use crate::codec::{Read, Write};
use crate::composition::AgentSpec;
use crate::keys::BUCKETS;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

const STAGES: [Stage; 3] = [Stage::Settled, Stage::Preparing, Stage::Moving];

fn write_texts(out: &mut Vec<u8>, texts: &[impl ToString]) {
    out.list(texts, |out, text| out.bytes(text.to_string().as_bytes()));
}

fn texts(from: &mut &[u8]) -> Option<Vec<String>> {
    from.list(|from| from.text().map(String::from))
}

fn spec(from: &mut &[u8]) -> Option<AgentSpec> {
    from.text()?.parse().ok()
}

impl Table {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.number(self.version);
        out.push(self.stage as u8);
        out.number(self.settled);
        write_texts(&mut out, &self.goal);
        write_texts(&mut out, &self.zones);
        out.list(&self.agents, |out, agent| agent.write(out));
        out.numbers(&self.removed.iter().copied().collect::<Vec<_>>());
        // The list is optional, since stored tables may end here.
        if !self.absent.is_empty() {
            out.list(
                &self.absent.iter().collect::<Vec<_>>(),
                |out, (server, disk)| {
                    out.number((**server).into());
                    out.number(**disk);
                },
            );
        }
        out
    }

    pub(crate) fn read(mut bytes: &[u8]) -> Option<Self> {
        let from = &mut bytes;
        let table = Self {
            version: from.number()?,
            stage: *STAGES.get(usize::from(from.byte()?))?,
            settled: from.number()?,
            goal: from.list(spec)?,
            zones: texts(from)?,
            agents: from.list(TableEntry::read)?,
            removed: from.numbers()?.into_iter().collect(),
            absent: if from.is_empty() {
                BTreeMap::new()
            } else {
                from.list(|from| Some((from.small()?, from.number()?)))?
                    .into_iter()
                    .collect::<BTreeMap<_, _>>()
            },
        };
        let groups = table.agents.iter().flat_map(|agent| &agent.groups);
        let mut replicas = groups.flat_map(|group| &group.replicas);
        let has_servers = replicas.all(|host| (host.server as usize) < table.zones.len());
        drop(replicas);
        let names = table.by_name();
        let has_agents = table.goal.iter().all(|spec| names.contains_key(&spec.name));
        (has_servers && has_agents && from.is_empty()).then_some(table)
    }
}

impl TableEntry {
    fn write(&self, out: &mut Vec<u8>) {
        out.number(self.id);
        out.bytes(self.spec.to_string().as_bytes());
        write_texts(out, &self.former);
        out.extend([self.is_upgrading, self.is_leaving].map(u8::from));
        out.numbers(&self.homes);
        out.numbers(&self.owners);
        out.list(&self.groups, |out, group| group.write(out));
    }

    fn read(from: &mut &[u8]) -> Option<Self> {
        let id = from.number()?;
        let spec = spec(from)?;
        let by_chain = spec.by_chain;
        let agent = Self {
            id,
            spec,
            former: texts(from)?,
            is_upgrading: from.flag()?,
            is_leaving: from.flag()?,
            homes: from.numbers()?,
            owners: from.numbers()?,
            groups: from.list(|from| Group::read(from, by_chain))?,
        };
        let mut shards = agent.homes.iter().chain(&agent.owners);
        let is_valid = shards.all(|shard| usize::from(*shard) < agent.groups.len())
            && agent.homes.len() == agent.spec.shards.map_or(1, |_| BUCKETS.into());
        is_valid.then_some(agent)
    }
}

impl Group {
    fn write(&self, out: &mut Vec<u8>) {
        out.number(self.id);
        out.number(self.version);
        out.number(self.buckets.start.into());
        out.number(self.buckets.end.into());
        out.list(&self.replicas, |out, host| {
            out.number(host.server.into());
            out.number(host.since.map_or(0, |since| since + 1));
        });
        out.number(self.initial_voters.into());
        out.numbers(&self.voters);
        out.numbers(&self.steady);
        out.extend([self.is_spare, self.must_begin, self.is_changing].map(u8::from));
        if let Some(chain) = &self.chain {
            chain.write(out);
        }
    }

    fn read(from: &mut &[u8], by_chain: bool) -> Option<Self> {
        let host = |from: &mut &[u8]| {
            let server = from.small()?;
            let since = from.number()?.checked_sub(1);
            Some(ReplicaHost { server, since })
        };
        let group = Self {
            id: from.number()?,
            version: from.number()?,
            buckets: from.small()?..from.small()?,
            replicas: from.list(host)?,
            initial_voters: from.small()?,
            voters: from.numbers()?,
            steady: from.numbers()?,
            is_spare: from.flag()?,
            must_begin: from.flag()?,
            is_changing: from.flag()?,
            chain: if by_chain {
                Some(Chain::read(from)?)
            } else {
                None
            },
        };
        let mut members = group.chain.iter().flat_map(|chain| &chain.members);
        let has_members = members.all(|member| group.since(member.server).is_some());
        let is_valid = group.voters.iter().all(|id| group.since(*id).is_some())
            && group.initial_voters as usize <= group.replicas.len()
            && !group.voters.is_empty()
            && has_members;
        is_valid.then_some(group)
    }
}
