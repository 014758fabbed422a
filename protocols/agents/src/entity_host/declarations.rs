//! What the code of this server's supervisors declares of each type: its queries, its indexes,
//! and whether it does I/O.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_entity_protocol::find::{Collation, Declaration, Index};
use chatroom_machine::Conn;

/// The declarations of each type, oldest first.
#[derive(Debug, Default)]
pub(super) struct Declarations(BTreeMap<String, Vec<Declared>>);

#[derive(Debug)]
struct Declared {
    supervisor: Conn,
    queries: BTreeSet<String>,
    io: bool,
    /// Each field with its collation and its default.
    indexes: Vec<(String, Collation, String)>,
}

impl Declarations {
    /// Handles the request `declare`.
    pub(super) fn replace(&mut self, supervisor: Conn, declaration: &Declaration<'_>) {
        let all = self.0.entry(declaration.entity_type.into()).or_default();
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
        });
    }

    pub(super) fn forget(&mut self, supervisor: Conn) {
        self.0.retain(|_, all| {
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
        let all = self.0.get(entity_type).into_iter().flatten();
        all.filter(move |declared| declared.queries.contains(handler))
            .map(|declared| declared.supervisor)
    }

    /// Returns whether a type is declared, and no supervisor's code for it does I/O.
    pub(super) fn is_free_of_io(&self, entity_type: &str) -> bool {
        let all = self.0.get(entity_type);
        all.is_some_and(|all| all.iter().all(|declared| !declared.io))
    }

    /// Returns the latest declaration of each indexed field, or `None` if no supervisor has declared
    /// the type.
    pub(super) fn indexes(&self, entity_type: &str) -> Option<BTreeMap<&str, Index<'_>>> {
        let mut indexes = BTreeMap::new();
        for declared in self.0.get(entity_type)? {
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
