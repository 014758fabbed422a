//! Formats the status that servers report about themselves and their peers, as a table or as JSON.

use chatroom_host::parts::format_ids;
use serde_json::{Value, json};
use std::fmt::Write as _;

/// A server of the group.
#[derive(Debug)]
pub(crate) struct Member {
    /// Its id. `None` if it did not answer and no other server knows its address.
    pub(crate) id: Option<u32>,
    /// Where clients reach it, as `HOST:PORT`, if that is known.
    pub(crate) address: Option<String>,
    /// The fields of its status, or why it did not answer. `None` if it was not asked.
    pub(crate) answer: Option<Result<String, String>>,
}

impl Member {
    /// Iterates over the names and values that the server answered with.
    pub(crate) fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        let answer = self.answer.iter().flatten();
        let fields = answer.flat_map(|fields| fields.split(' '));
        fields.filter_map(|field| field.split_once('='))
    }

    /// Returns the value of a field, unless it is missing or unknown.
    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        let (_, value) = self.fields().find(|(known, _)| *known == name)?;
        (value != "-").then_some(value)
    }

    /// Returns why the server is not ready, as it says itself.
    fn unready(&self) -> Option<String> {
        let reason = self.field("unready")?;
        Some(format!("not ready: {}", unescaped(reason)))
    }

    /// Returns the values in a field such as `[0,-,2]`; none if it is missing.
    pub(crate) fn list(&self, name: &str) -> Vec<&str> {
        let values = self.field(name).and_then(elements);
        values.map_or_else(Vec::new, Iterator::collect)
    }
}

/// Decodes `%20` to a space and `%25` to `%`.
fn unescaped(value: &str) -> String {
    value.replace("%20", " ").replace("%25", "%")
}

/// Iterates over the elements of a list; `None` if `value` is something else.
fn elements(value: &str) -> Option<impl Iterator<Item = &str>> {
    let list = value.strip_prefix('[')?.strip_suffix(']')?;
    Some(list.split(',').filter(|element| !element.is_empty()))
}

/// One per-peer status field from all servers: each reporter's id, and its values indexed by peer.
struct Reports(Vec<(u32, Vec<Option<u64>>)>);

impl Reports {
    fn new(members: &[Member], name: &str) -> Self {
        let reports = members.iter().filter_map(|member| {
            let values = member.field(name).and_then(elements)?;
            Some((member.id?, values.map(|value| value.parse().ok()).collect()))
        });
        Self(reports.collect())
    }

    /// Iterates over the ids of the other servers, with what each says of server `id`.
    fn about(&self, id: u32) -> impl Iterator<Item = (u32, Option<u64>)> {
        let others = self.0.iter().filter(move |(from, _)| *from != id);
        others.map(move |(from, values)| (*from, values.get(id as usize).copied().flatten()))
    }

    /// Iterates over the links of server `id`: the id of the peer, and what either end says.
    fn links(&self, id: u32) -> impl Iterator<Item = (u32, u64)> {
        let own = self.0.iter().filter(move |(from, _)| *from == id);
        let own = own.flat_map(|(_, values)| (0..).zip(values.iter().copied()));
        own.chain(self.about(id))
            .filter_map(|(peer, value)| Some((peer, value?)))
    }
}

/// A group of servers, in the order of their ids.
pub(crate) struct Group {
    members: Vec<Member>,
    linked: Reports,
}

impl Group {
    /// Leaves out the servers that were removed from the grid and do not answer.
    pub(crate) fn new(mut members: Vec<Member>) -> Self {
        let removed = members.iter().flat_map(|member| member.list("removed"));
        let removed: Vec<u32> = removed.filter_map(|id| id.parse().ok()).collect();
        members.retain(|member| {
            matches!(member.answer, Some(Ok(_)))
                || member.id.is_none_or(|id| !removed.contains(&id))
        });
        let linked = Reports::new(&members, "linked-s");
        Self { members, linked }
    }

    /// Returns whether each queried server answered, is ready, and has a link to all others.
    pub(crate) fn is_complete(&self) -> bool {
        self.members
            .iter()
            .all(|member| self.problem(member).is_none())
    }

    fn problem(&self, member: &Member) -> Option<String> {
        let views = member.id.into_iter().flat_map(|id| self.linked.about(id));
        let (seen, unseen): (Vec<_>, Vec<_>) = views.partition(|(_, linked)| linked.is_some());
        let ids = |views: Vec<(u32, _)>| format_ids(views.into_iter().map(|(id, _)| id));
        match &member.answer {
            Some(Err(error)) if seen.is_empty() => Some(format!("no answer: {error}")),
            Some(Err(error)) => Some(format!("no answer, but seen by {}: {error}", ids(seen))),
            _ => {
                let unseen = (!unseen.is_empty()).then(|| format!("not seen by {}", ids(unseen)));
                let problems: Vec<_> = unseen.into_iter().chain(member.unready()).collect();
                (!problems.is_empty()).then(|| problems.join("; "))
            }
        }
    }

    /// Formats the group as a table with a line per server. Columns without any value are left out.
    pub(crate) fn table(&self) -> String {
        let reports = |name| Reports::new(&self.members, name);
        let trips = reports("round-trip-us");
        let (behind, lag) = match reports("behind") {
            Reports(none) if none.is_empty() => ("bytes behind", reports("lag-bytes")),
            slots => ("slots behind", slots),
        };
        let head = [
            "id",
            "address",
            "version",
            "role",
            "sees",
            "newest link",
            "slowest link",
            behind,
            "certificate until",
            "undelivered",
            "too few voters",
            "quota",
            "disk",
            "",
        ];
        let rows = self.members.iter().map(|member| {
            let of = |reports: &Reports| member.id.map(|id| reports.links(id).collect::<Vec<_>>());
            let newest = of(&self.linked).and_then(|all| all.into_iter().min_by_key(|link| link.1));
            let slowest = of(&trips).and_then(|all| all.into_iter().max_by_key(|link| link.1));
            let lag = member
                .id
                .and_then(|id| lag.about(id).filter_map(|(_, lag)| lag).max());
            let up = member
                .list("up")
                .into_iter()
                .filter_map(|id| id.parse().ok());
            let text = |name| member.field(name).map(str::to_owned);
            [
                member.id.map(|id| id.to_string()),
                member.address.clone(),
                text("version"),
                role(member),
                Some(format_ids(up)),
                newest.map(|(peer, seconds)| format!("{} to {peer}", age(seconds))),
                slowest.map(|(peer, micros)| format!("{} to {peer}", round_trip(micros))),
                lag.map(|lag| lag.to_string()),
                text("certificate-until"),
                text("undelivered")
                    .zip(text("undelivered-seconds"))
                    .map(|(count, age)| format!("{count} for {age} s")),
                missing_voters(member),
                text("quota").map(|levels| levels.trim_matches(['[', ']']).to_owned()),
                disk(member),
                self.problem(member).map(|problem| format!("! {problem}")),
            ]
            .map(Option::unwrap_or_default)
        });
        let rows: Vec<_> = rows.collect();
        let mut lines = vec![String::new(); rows.len() + 1];
        for (column, name) in head.iter().enumerate() {
            let cells = || rows.iter().map(|row| &*row[column]);
            if cells().all(str::is_empty) {
                continue;
            }
            let width = cells().chain([*name]).map(str::len).max().unwrap_or(0);
            for (line, cell) in lines.iter_mut().zip([*name].into_iter().chain(cells())) {
                let cell = if cell.is_empty() && !name.is_empty() {
                    "-"
                } else {
                    cell
                };
                // Writing to a string cannot fail.
                let _ = write!(line, "{cell:<width$}  ");
            }
        }
        let lines: Vec<_> = lines.iter().map(|line| line.trim_end()).collect();
        lines.join("\n")
    }

    /// Formats the group as one line of JSON.
    pub(crate) fn json(&self) -> String {
        let servers = self.members.iter().map(|member| {
            let id = json!(member.id);
            let address = json!(member.address);
            let problem = json!(self.problem(member));
            // The list of addresses is the same for all.
            let fields = member
                .fields()
                .filter(|(name, _)| !["id", "clients"].contains(name));
            let mut text = format!(r#"{{"id":{id},"address":{address},"problem":{problem}"#);
            for (name, value) in fields {
                let _ = write!(text, r#","{name}":{}"#, value_json(value));
            }
            text + "}"
        });
        let servers: Vec<_> = servers.collect();
        format!(r#"{{"servers":[{}]}}"#, servers.join(","))
    }
}

/// The maximum number of agents that the column `role` lists for one server.
const MAX_AGENTS: usize = 8;

/// Describes the agents that have fewer voters than a server's file gives them.
fn missing_voters(member: &Member) -> Option<String> {
    let agents = member.list("too-few-voters");
    let first = agents.first()?.replace(':', " has ").replace('/', " of ");
    Some(match agents.len() - 1 {
        0 => first,
        more => format!("{first}, and {more} more"),
    })
}

/// Describes a server's lack of disk space. It may refuse writes without lacking any itself.
fn disk(member: &Member) -> Option<String> {
    let missing: u64 = member.field("disk-missing-bytes")?.parse().ok()?;
    let states = member.list("disk").join(", ").replace('-', " ");
    let headroom = member.field("disk-headroom-bytes");
    let headroom = headroom.and_then(|bytes| bytes.parse::<u64>().ok());
    Some(match (missing.div_ceil(1 << 20), headroom) {
        (0, None) => states,
        (0, Some(bytes)) => format!("{states}: room for {} MiB more", bytes >> 20),
        (mib, _) => format!("{states}: {mib} MiB missing"),
    })
}

/// Returns the role of a server with a replicated log and the leader that it follows, or the agents
/// that it leads.
fn role(member: &Member) -> Option<String> {
    if member.field("leads").is_some() {
        let leads = member.list("leads");
        let more = leads.len().saturating_sub(MAX_AGENTS);
        let names = leads[..leads.len() - more].join(",");
        return Some(match (more, leads.is_empty()) {
            (_, true) => "leads nothing".to_owned(),
            (0, _) => format!("leads {names}"),
            _ => format!("leads {names} and {more} more"),
        });
    }
    let role = member.field("role")?;
    Some(match member.field("leader") {
        Some(leader) if role != "leader" => format!("{role} of {leader}"),
        _ => role.to_owned(),
    })
}

fn age(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} d", seconds / 86_400),
    }
}

fn round_trip(micros: u64) -> String {
    match micros {
        0..10_000 => format!("{micros} us"),
        _ => format!("{} ms", micros / 1000),
    }
}

/// Returns a value as JSON: lists, numbers and booleans as such, `-` as null, and everything else
/// as a string.
fn value_json(value: &str) -> Value {
    if let Some(elements) = elements(value) {
        return elements.map(value_json).collect();
    }
    match value {
        "-" => Value::Null,
        "true" => true.into(),
        "false" => false.into(),
        _ => value
            .parse::<u64>()
            .map_or_else(|_| unescaped(value).into(), Value::from),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u32, answer: Option<Result<&str, &str>>) -> Member {
        Member {
            id: Some(id),
            address: answer.map(|_| format!("192.0.2.{id}:10000")),
            answer: answer.map(|answer| answer.map(str::to_owned).map_err(str::to_owned)),
        }
    }

    #[test]
    fn table_names_what_is_missing_and_who_disagrees() {
        let group = Group::new(vec![
            member(
                0,
                Some(Ok(
                    "id=0 version=1 up=[0,1,3] linked-s=[-,7300,-,5] round-trip-us=[-,-,-,-] lag-bytes=[-,0,-,96]",
                )),
            ),
            member(
                1,
                Some(Ok(
                    "id=1 version=1 up=[0,1] linked-s=[7300,-,-,-] round-trip-us=[70,-,-,-] lag-bytes=[8,-,-,-]",
                )),
            ),
            member(2, Some(Err("timed out"))),
            member(3, Some(Err("timed out"))),
            member(4, None),
        ]);
        assert!(!group.is_complete());
        assert_eq!(
            group.table(),
            "\
id  address          version  sees   newest link  slowest link  bytes behind
0   192.0.2.0:10000  1        0,1,3  5 s to 3     70 us to 1    8
1   192.0.2.1:10000  1        0,1    2 h to 0     70 us to 0    0
2   192.0.2.2:10000  -        -      -            -             -             ! no answer: timed out
3   192.0.2.3:10000  -        -      5 s to 0     -             96            ! no answer, but seen by 0: timed out
4   -                -        -      -            -             -             ! not seen by 0,1"
        );
    }

    #[test]
    fn a_quota_is_shown_and_a_removed_server_is_not() {
        let group = Group::new(vec![
            member(0, Some(Ok("id=0 removed=[1] quota=[store:full]"))),
            member(1, Some(Err("refused"))),
        ]);
        assert!(group.is_complete());
        let table = "id  address          quota\n0   192.0.2.0:10000  store:full";
        assert_eq!(group.table(), table);
    }

    #[test]
    fn a_lack_of_disk_space_is_shown_with_its_size() {
        let status = "id=0 disk=[writes-refused,maintenance-waits] disk-missing-bytes=1048577";
        let group = Group::new(vec![member(0, Some(Ok(status)))]);
        let expected = "writes refused, maintenance waits: 2 MiB missing";
        assert!(group.table().ends_with(expected), "{}", group.table());
    }

    #[test]
    fn a_low_disk_is_shown_with_its_headroom() {
        let status = "id=0 disk=[low] disk-missing-bytes=0 disk-headroom-bytes=9437184";
        let table = Group::new(vec![member(0, Some(Ok(status)))]).table();
        assert!(table.ends_with("low: room for 9 MiB more"), "{table}");
    }

    #[test]
    fn replicated_group_shows_roles_and_slots() {
        let group = Group::new(vec![
            member(
                0,
                Some(Ok(
                    "id=0 up=[0,1] linked-s=[-,1] lag-bytes=[-,9] role=leader leader=0 behind=[-,3]",
                )),
            ),
            member(
                1,
                Some(Ok(
                    "id=1 up=[0,1] linked-s=[1,-] role=follower leader=0 behind=[0,-] certificate-until=2027-12-21",
                )),
            ),
        ]);
        assert!(group.is_complete());
        assert_eq!(
            group.table(),
            "\
id  address          role           sees  newest link  slots behind  certificate until
0   192.0.2.0:10000  leader         0,1   1 s to 1     0             -
1   192.0.2.1:10000  follower of 0  0,1   1 s to 0     3             2027-12-21"
        );
    }

    #[test]
    fn a_group_that_can_decide_nothing_is_a_problem() {
        let says = |fields: &str| {
            let group = Group::new(vec![member(0, Some(Ok(fields)))]);
            let table = group.table();
            let problem = table
                .split_once("! ")
                .map(|(_, problem)| problem.to_owned());
            assert_eq!(group.is_complete(), problem.is_none());
            problem
        };
        let ready = "id=0 role=follower leader=1 quorum=true";
        assert_eq!(says(ready), None);
        assert_eq!(
            says(&format!(
                "{ready} unready=no%20leader%20is%20known:%20100%25"
            )),
            Some("not ready: no leader is known: 100%".into())
        );
    }

    #[test]
    fn fields_are_typed_in_json() {
        let answer = "id=0 ballot=1.0 leader=- quorum=true linked-s=[-,3] members=[] clients=[-,-]";
        let group = Group::new(vec![
            member(0, Some(Ok(answer))),
            member(1, Some(Err("said \"x\""))),
        ]);
        assert_eq!(
            group.json(),
            concat!(
                r#"{"servers":[{"id":0,"address":"192.0.2.0:10000","problem":null,"ballot":"1.0","#,
                r#""leader":null,"quorum":true,"linked-s":[null,3],"members":[]},"#,
                r#"{"id":1,"address":"192.0.2.1:10000","#,
                r#""problem":"no answer, but seen by 0: said \"x\""}]}"#
            )
        );
    }
}
