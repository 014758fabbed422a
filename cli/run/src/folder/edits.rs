//! The changes that `chatroom run` makes to a grid file. They keep the user's comments and layout.

use chatroom_serve::DEFAULT_VOTERS;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use toml_edit::visit_mut::VisitMut;
use toml_edit::{ArrayOfTables, DocumentMut, Formatted, Item, Table, Value, value};

const HEADER: &str = "\
# `chatroom run` appends new entity types to this file. After editing a type, run
# `chatroom grid apply` with this file.
";

/// Returns the file of a grid whose servers have these `listen` and `clients` addresses.
pub(super) fn new_document(servers: &[[SocketAddr; 2]]) -> DocumentMut {
    let server = |(id, [listen, clients]): (i64, &[SocketAddr; 2])| {
        [
            ("id", Value::from(id)),
            ("listen", listen.to_string().into()),
            ("clients", clients.to_string().into()),
        ]
        .into_iter()
        .collect::<Table>()
    };
    let mut document = DocumentMut::new();
    document.decor_mut().set_prefix(HEADER);
    document["name"] = value("local");
    document["server"] = (0..)
        .zip(servers)
        .map(server)
        .collect::<ArrayOfTables>()
        .into();
    document
}

/// Adds an agent for each of `types` that has none. Returns whether there was such a type.
pub(super) fn add_types(document: &mut DocumentMut, types: &[String], servers: usize) -> bool {
    let agents = document.get("agent");
    let mut new = types.to_vec();
    new.retain(|name| agents.is_none_or(|agents| agents.get(name).is_none()));
    for name in &new {
        let mut agent: Table = [
            ("type", Value::from("entity")),
            ("voters", (servers as i64).min(DEFAULT_VOTERS.into()).into()),
            // An agent without `shards` could never be split.
            ("shards", 1.into()),
        ]
        .into_iter()
        .collect();
        if document.get("agent").is_some_and(Item::is_inline_table) {
            document["agent"][name] = value(agent.into_inline_table());
            continue;
        }
        // A setting that is commented out must stay in its table, so the new one comes after all.
        let comments = document.trailing().as_str().unwrap_or_default();
        agent.decor_mut().set_prefix(format!("{comments}\n"));
        agent.set_position(Some(isize::MAX));
        document.set_trailing("");
        let agents = document.entry("agent").or_insert_with(|| {
            let mut agents = Table::new();
            agents.set_implicit(true);
            agents.into()
        });
        agents[name] = agent.into();
    }
    !new.is_empty()
}

/// Replaces old addresses by new ones in the servers' settings, such as `address` and `route`.
pub(super) fn move_addresses(document: &mut DocumentMut, moves: BTreeMap<SocketAddr, SocketAddr>) {
    Moves(moves).visit_document_mut(document);
}

struct Moves(BTreeMap<SocketAddr, SocketAddr>);

impl VisitMut for Moves {
    fn visit_string_mut(&mut self, string: &mut Formatted<String>) {
        let old = string.value().parse().ok();
        if let Some(new) = old.and_then(|old| self.0.get(&old)) {
            let comments = string.decor().clone();
            *string = Formatted::new(new.to_string());
            *string.decor_mut() = comments;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    #[test]
    fn a_new_file_lists_servers_and_then_types() {
        let mut document = new_document(&[[3000, 10000].map(address)]);
        add_types(&mut document, &["Cart".into()], 1);
        let rest = "name = \"local\"\n\n\
                    [[server]]\nid = 0\nlisten = \"127.0.0.1:3000\"\nclients = \"127.0.0.1:10000\"\n\n\
                    [agent.Cart]\ntype = \"entity\"\nvoters = 1\nshards = 1\n";
        assert_eq!(document.to_string(), format!("{HEADER}{rest}"));
    }

    #[test]
    fn types_are_added_in_any_notation_and_only_once() {
        for old in [
            "[agent.Cart] # mine\ntype = 'entity'\n",
            "agent = { Cart = { type = 'entity' } } # mine\n",
            "agent.Cart.type = 'entity' # mine\n",
        ] {
            let mut document: DocumentMut = old.parse().unwrap();
            assert!(!add_types(&mut document, &["Cart".into()], 9));
            assert_eq!(document.to_string(), old);
            assert!(add_types(&mut document, &["Till".into(), "Cart".into()], 9));
            let text = document.to_string();
            let read: DocumentMut = text.parse().unwrap();
            assert_eq!(read["agent"]["Till"]["voters"].as_integer(), Some(3));
            assert!(read["agent"]["Cart"].get("voters").is_none(), "{text}");
            // The first agent gets the clients that name none.
            assert!(text.find("Cart") < text.find("Till"), "{text}");
            assert!(text.contains("# mine"), "{text}");
        }
    }

    #[test]
    fn new_types_follow_all_comments() {
        for old in [
            "[agent.Cart]\n# shards = 2\n",
            "[agent.Cart]\n# shards = 2\n[[server]]\n# zone = 'a'\n",
        ] {
            let mut document = old.parse().unwrap();
            add_types(&mut document, &["Till".into(), "Bin".into()], 1);
            let table =
                |name| format!("\n[agent.{name}]\ntype = \"entity\"\nvoters = 1\nshards = 1\n");
            assert_eq!(
                document.to_string(),
                old.to_owned() + &table("Till") + &table("Bin")
            );
        }
    }

    #[test]
    fn addresses_move_once_and_comments_stay() {
        let old = "# was \"127.0.0.1:1\"\n\
                   server = [{ listen = '127.0.0.1:1', route = { 1 = \"127.0.0.1:2\" } }] # mine\n";
        let mut document = old.parse().unwrap();
        let moves = [(1, 2), (2, 3)].map(|(old, new)| (address(old), address(new)));
        move_addresses(&mut document, moves.into());
        let new = "# was \"127.0.0.1:1\"\n\
                   server = [{ listen = \"127.0.0.1:2\", route = { 1 = \"127.0.0.1:3\" } }] # mine\n";
        assert_eq!(document.to_string(), new);
    }
}
