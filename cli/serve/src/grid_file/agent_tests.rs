//! Tests of the `[agent.NAME]` tables in a grid's file.

use super::{GridFile, example};
use std::time::{Duration, Instant};

const SHOP: &str = r#"
[agent.stock]
type = "kv"
voters = 3

[agent.locks]
type = "locks"
shards = 4
servers = [0, "east"]
"#;

fn error_of(agents: &str) -> String {
    let text = example(3).replace("id = 1", "id = 1\nzone = \"east\"");
    let file = match GridFile::parse("grid.toml", &(text + agents)) {
        Ok(file) => file,
        Err(failure) => return failure.message().to_owned(),
    };
    match file.agents(&crate::agent_types::types()) {
        Ok(_) => "valid".to_owned(),
        Err(failure) => failure.message().to_owned(),
    }
}

#[test]
fn mistakes_have_lines() {
    for (from, to, expected) in [
        ("", "", "valid"),
        (
            "\"kv\"",
            "\"kvs\"",
            "grid.toml:34: agent.stock: type = \"kvs\": there is no such type: did you mean kv?",
        ),
        (
            "voters = 3",
            "voters = \"3\"",
            "grid.toml:35: agent.stock: voters = \"3\": expected a number of servers",
        ),
        (
            "voters = 3",
            "voters = 4",
            "grid.toml:35: agent.stock: voters = 4: only 3 servers may have a replica",
        ),
        (
            "voters = 3",
            "voter = 3",
            "grid.toml:35: agent.stock: unknown key `voter`: did you mean `voters`?",
        ),
        (
            "voters = 3",
            "routes.bank = \"till\"",
            "grid.toml:35: agent.stock: routes.bank = \"till\": there is no such route: the type declares none\n\
                 grid.toml:35: agent.stock: routes.bank = \"till\": there is no such agent: expected locks, stock",
        ),
        (
            "type = \"kv\"\n",
            "",
            "grid.toml:33: agent.stock has no `type`: expected a line such as type = \"kv\"",
        ),
        (
            "voters = 3",
            "by = \"chain\"\ndurable = false",
            "grid.toml:35: agent.stock: by = \"chain\": a chain needs stored replicas and a table: \
                 expected \"paxos\"",
        ),
        (
            "\"kv\"",
            "\"fifo\"",
            "grid.toml:34: agent.stock: type = \"fifo\": a group agent replicates in its own way: \
                 expected a name in ASCII, and no other setting than servers",
        ),
        (
            "\"east\"",
            "\"west\"",
            "grid.toml:40: agent.locks: servers = [0, \"west\"]: expected ids of servers or names of \
                 their zones, such as [0, 1] or \"east\"",
        ),
    ] {
        assert_eq!(error_of(&SHOP.replacen(from, to, 1)), expected, "{to}");
    }
}

#[test]
fn agents_have_the_order_of_the_file() {
    let file = GridFile::parse("grid.toml", &(example(3) + &SHOP.replace(", \"east\"", "")));
    let composition = file.unwrap().agents(&chatroom_agents::types()).unwrap();
    let names: Vec<_> = composition
        .agents
        .iter()
        .map(|agent| &*agent.name)
        .collect();
    assert_eq!(names, ["stock", "locks"]);
}

#[test]
fn changes_of_agents_are_noticed() {
    let parse = |text: &str| GridFile::parse("grid.toml", text).unwrap();
    let none = example(3);
    let shop = example(3) + &SHOP.replace(", \"east\"", "");
    let zoned = |text: &str| text.replace("id = 1", "id = 1\nzone = \"east\"");
    assert!(parse(&shop).has_agents_of(&parse(&shop.replace("log = \"info\"\n", ""))));
    assert!(!parse(&shop).has_agents_of(&parse(&shop.replace("shards = 4", "shards = 8"))));
    assert!(!parse(&shop).has_agents_of(&parse(&zoned(&shop))));
    assert!(parse(&none).has_agents_of(&parse(&zoned(&none))));
    assert!(!parse(&none).has_agents_of(&parse(&shop)));
}

#[test]
fn a_thousand_agents_are_checked_at_once() {
    let agent = |number| format!("[agent.a{number}]\ntype = \"kv\"\nvoters = 3\n");
    let text = example(3) + &(0..1_000).map(agent).collect::<String>();
    let begun = Instant::now();
    let file = GridFile::parse("grid.toml", &text).unwrap();
    let composition = file.agents(&chatroom_agents::types()).unwrap();
    assert_eq!(composition.agents.len(), 1_000);
    // The limit is generous, because an unoptimised build is several times slower.
    chatroom_kit::within("the check", begun.elapsed(), Duration::from_secs(1));
}

#[test]
fn an_agent_has_three_voters_or_one_on_each_server_that_it_may_use() {
    let voters = |servers: &str, settings: &str| {
        let file = GridFile::parse("grid.toml", &format!("{servers}[agent.a]\n{settings}\n"));
        let file = file.unwrap();
        let voters = file.agents(&crate::agent_types::types()).unwrap().agents[0].voters;
        assert!(file.orders().contains(&format!(" voters={voters}")));
        voters
    };
    for count in 1..=6 {
        let servers = example(count);
        for settings in [
            "type = 'kv'",
            "type = 'kv'\nby = 'chain'",
            "type = 'locks'\ndurable = false",
            "type = 'entity'\nshards = 4",
        ] {
            assert_eq!(voters(&servers, settings), count.min(3), "{settings}");
        }
        assert_eq!(voters(&servers, "type = 'kv'\nvoters = 1"), 1);
        assert_eq!(voters(&servers, "type = 'kv'\nservers = [0]"), 1);
    }
    let removed = example(3).replace("id = 1", "id = 1\nremoved = true");
    assert_eq!(voters(&removed, "type = 'kv'"), 2);
    assert_eq!(error_of("[agent.talk]\ntype = 'fifo'\n"), "valid");
}

#[test]
fn only_omitted_voters_give_way_to_those_of_a_running_grid() {
    let file = |voters: &str| {
        let agents = format!(
            "[agent.a]\ntype = 'kv'\n{voters}\n\
             [agent.b]\ntype = 'locks'\ndurable = false\n{voters}\n\
             [agent.c]\ntype = 'locks'\ndurable = false\nvoters = 3\n"
        );
        GridFile::parse("grid.toml", &(example(3) + &agents)).unwrap()
    };
    assert_eq!(file("").agents_keeping_voters(), ["b"]);
    assert_eq!(
        file("").orders_with_single_voters(),
        file("voters = 1").orders()
    );
}
