//! What the code of this server's supervisors declares of each type: its queries, its indexes,
//! and whether it does I/O.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_entity_protocol::descriptions::Description;
use chatroom_entity_protocol::find::{Collation, Declaration, Index};
use chatroom_machine::Conn;

#[derive(Debug, Default)]
pub(super) struct Declarations {
    /// Each list is ordered by version, and then oldest first.
    by_type: BTreeMap<String, Vec<Declared>>,
    /// The descriptions for each supervisor's next declaration, which takes effect with them.
    described: BTreeMap<Conn, Vec<Description>>,
}

#[derive(Debug)]
struct Declared {
    supervisor: Conn,
    queries: BTreeSet<String>,
    io: bool,
    /// Each field with its collation and its default.
    indexes: Vec<(String, Collation, String)>,
    descriptions: Vec<Description>,
}

impl Declared {
    fn version(&self) -> u64 {
        self.descriptions.first().map_or(1, |first| first.version)
    }
}

impl Declarations {
    /// Handles the request `describe`.
    pub(super) fn describe(&mut self, supervisor: Conn, descriptions: Vec<Description>) {
        self.described.insert(supervisor, descriptions);
    }

    /// Handles the request `declare`.
    pub(super) fn replace(&mut self, supervisor: Conn, declaration: &Declaration<'_>) {
        let all = self
            .by_type
            .entry(declaration.entity_type.into())
            .or_default();
        all.retain(|declared| declared.supervisor != supervisor);
        let indexes = declaration.indexes.iter();
        all.push(Declared {
            supervisor,
            queries: declaration
                .queries
                .iter()
                .map(|&name| name.into())
                .collect(),
            io: declaration.io,
            indexes: indexes
                .map(|index| (index.field.into(), index.collation, index.default.into()))
                .collect(),
            descriptions: self.described.remove(&supervisor).unwrap_or_default(),
        });
        all.sort_by_key(Declared::version);
    }

    pub(super) fn forget(&mut self, supervisor: Conn) {
        self.described.remove(&supervisor);
        self.by_type.retain(|_, all| {
            all.retain(|declared| declared.supervisor != supervisor);
            !all.is_empty()
        });
    }

    /// Returns the supervisors in whose code a handler is a query.
    pub(super) fn with_query(
        &self,
        entity_type: &str,
        handler: &str,
    ) -> impl Iterator<Item = Conn> {
        let all = self.by_type.get(entity_type).into_iter().flatten();
        all.filter(move |declared| declared.queries.contains(handler))
            .map(|declared| declared.supervisor)
    }

    /// Returns whether a type is declared, and no supervisor's code for it does I/O.
    pub(super) fn is_free_of_io(&self, entity_type: &str) -> bool {
        let all = self.by_type.get(entity_type);
        all.is_some_and(|all| all.iter().all(|declared| !declared.io))
    }

    /// Returns the highest version to which a supervisor upgrades the states of a type, or else 1.
    pub(super) fn version(&self, entity_type: &str) -> u64 {
        let latest = self.by_type.get(entity_type).and_then(|all| all.last());
        latest.map_or(1, Declared::version)
    }

    /// Returns the latest description of a field.
    pub(super) fn description(&self, entity_type: &str, field: &str) -> Option<&Description> {
        let all = self.by_type.get(entity_type)?.iter();
        all.flat_map(|declared| &declared.descriptions)
            .rfind(|description| description.field == field)
    }

    /// Returns the latest declaration of each indexed field, or `None` if no supervisor has declared
    /// the type.
    pub(super) fn indexes(&self, entity_type: &str) -> Option<BTreeMap<&str, Index<'_>>> {
        let mut indexes = BTreeMap::new();
        for declared in self.by_type.get(entity_type)? {
            for &(ref field, collation, ref default) in &declared.indexes {
                let index = Index {
                    field,
                    collation,
                    default,
                };
                indexes.insert(index.field, index);
            }
        }
        Some(indexes)
    }
}
