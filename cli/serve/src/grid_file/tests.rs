//! Tests of the servers and options in a grid's file.

use super::*;
use crate::agent_tables::SETTINGS;
use chatroom_core::MAX_SERVERS;
use chatroom_host::parts::STORED_NAMES;
use chatroom_tls::rustls::pki_types::DnsName;
use clap::error::ErrorKind;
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
        assert_eq!(file.host.remotes().unwrap()[0], address.into());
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
    let source = source("grid.toml", "");
    let options = source.settable();
    let options = options.map(|(name, arg)| (name.to_owned(), schema_of(arg)));
    let mut options: serde_json::Map<_, _> = options.collect();
    for (name, stored) in STORED_NAMES {
        let mut schema = options[name].clone();
        schema["description"] = json!(format!("The former name of `{name}`"));
        options.insert(stored.to_owned(), schema);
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
fn only_a_file_may_have_the_former_name_of_an_option() {
    for (name, former, common, own) in [
        ("clients", "masters", "127.0.0.1:7", "127.0.0.1:8"),
        ("max-clients", "max-masters", "7", "8"),
        ("max-message", "max-text", "7", "8"),
    ] {
        let server = "[[server]]\nid = 0\nlisten = '127.0.0.1:3000'";
        for (one, other) in [(name, former), (former, name)] {
            let text = format!("name = 'a'\n{one} = '{common}'\n{server}\n{other} = '{own}'");
            let file = GridFile::parse("grid.toml", &text).unwrap();
            assert!(file.sets(0, name));
            let value = |options: &str| {
                let line = format!("serve --grid grid.toml {options}");
                let command = file.set_defaults(0, without_environment::<Serve>());
                let matches = command.try_get_matches_from(line.split_whitespace());
                let matches = matches.map_err(|error| error.kind())?;
                Ok(matches.get_raw(name).unwrap().next().unwrap().to_owned())
            };
            assert_eq!(value(""), Ok(own.into()));
            assert_eq!(value(&format!("--{name} {common}")), Ok(common.into()));
            let refused = value(&format!("--{former} {common}"));
            assert_eq!(refused, Err(ErrorKind::UnknownArgument));
        }
        // With several routes or a mistake, each value is checked alone.
        let top = format!("name = 'a'\n{former} = '{common}'");
        let routed = format!("{top}\n{server}\nroute = {{ 1 = 'a.b:1', 2 = 'a.b:2' }}");
        assert!(GridFile::parse("grid.toml", &routed).unwrap().sets(0, name));
        let mistaken = error_of(&format!("{top}\ntimes = 'soon'\n{server}"));
        assert!(mistaken.starts_with("grid.toml:3: times"), "{mistaken}");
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
    let (_, matches) = Serve::from_file(&file, 1).unwrap();
    let values = |option| matches.get_raw(option).unwrap().collect::<Vec<_>>();
    assert_eq!(values("route"), ["0=a.b:1"]);
    assert_eq!(values("log"), ["debug"]);
    assert!(file.sets(1, "route") && !file.sets(0, "route") && file.sets(0, "log"));
}
