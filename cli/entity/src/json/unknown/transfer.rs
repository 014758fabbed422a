//! Follows the values that have unknown data through a call, to put that data where they end up.
//!
//! A field or a key identifies its value, and [`pair`] recognizes the elements of a list. A value
//! that has left its place is looked for among those that have arrived anywhere else. If it is not
//! there, the handler has removed it, and its unknown data goes with it.

use super::identity::{Identity, fingerprint, members};
use super::pairing::pair;
use super::{Step, Unknown, at};
use crate::json::{Json, loss};
use crate::{Error, Result};
use std::collections::BTreeMap;
use std::mem;

type Path<'a> = Vec<Step<'a>>;

/// All values are typed, as by [`Json::typed`].
#[derive(Default)]
pub(crate) struct Transfer<'a> {
    /// What belongs to each new place.
    additions: Vec<(Path<'a>, &'a Unknown<'a>)>,
    departures: Vec<Departure<'a>>,
    arrivals: Vec<Arrival<'a>>,
    /// The values that seem to have got another label in their place.
    renamed: Vec<Departure<'a>>,
}

struct Departure<'a> {
    path: Path<'a>,
    value: &'a Json,
    unknown: &'a Unknown<'a>,
    /// Which step of the path is the index or the key of what has been removed, if any is.
    element: Option<usize>,
}

#[derive(Clone)]
struct Arrival<'a> {
    path: Path<'a>,
    value: &'a Json,
    /// Whether it may as well be the changed form of another value.
    is_taken: bool,
}

impl<'a> Transfer<'a> {
    /// Follows a value to what is now in its place.
    pub(crate) fn follow(
        &mut self,
        path: &[Step<'a>],
        unknown: &'a Unknown<'a>,
        old: &'a Json,
        new: &'a Json,
    ) -> Result<()> {
        if old == new {
            self.keep(path, unknown);
            return Ok(());
        }
        let identities = [old, new].map(Identity::of);
        match (old.content(), new.content()) {
            (Json::Array(_), Json::Array(_)) if unknown.whole.is_some() => {
                Err(uncertain(path, unknown))
            }
            (Json::Array(old), Json::Array(new)) => self.follow_elements(path, unknown, old, new),
            (Json::Object(_), Json::Object(_)) if !identities[0].is_replaced_by(&identities[1]) => {
                let is_renamed = identities[0].label != identities[1].label;
                self.arrivals.push(Arrival {
                    path: path.to_vec(),
                    value: new,
                    is_taken: !is_renamed || !unknown.is_empty(),
                });
                if is_renamed && !unknown.is_empty() {
                    self.renamed.push(Departure::new(path, unknown, old, None));
                }
                self.follow_fields(path, unknown, old, new)
            }
            _ => {
                let has_successor = identities.iter().all(|identity| identity.has_id);
                self.leave(path, unknown, old, has_successor.then_some(path.len() - 1));
                self.arrive(path, new);
                Ok(())
            }
        }
    }

    /// Follows the fields of an object that is known to be the same one.
    pub(crate) fn follow_fields(
        &mut self,
        path: &[Step<'a>],
        unknown: &'a Unknown<'a>,
        old: &'a Json,
        new: &'a Json,
    ) -> Result<()> {
        if !unknown.fields.is_empty() {
            self.additions.push((path.to_vec(), unknown));
        }
        let mut added: BTreeMap<_, _> = members(new).into_iter().collect();
        for (step, old) in members(old) {
            let path = &join(path, step);
            match added.remove(&step) {
                Some(new) => self.follow(path, unknown.part(step), old, new)?,
                None => self.depart(path, unknown.part(step), old),
            }
        }
        for (step, new) in added {
            self.arrive(&join(path, step), new);
        }
        Ok(())
    }

    fn follow_elements(
        &mut self,
        path: &[Step<'a>],
        unknown: &'a Unknown<'a>,
        old: &'a [Json],
        new: &'a [Json],
    ) -> Result<()> {
        let place = |index| join(path, Step::Index(index));
        let part = |index| unknown.part(Step::Index(index));
        let targets =
            pair(unknown, old, new).map_err(|from| uncertain(&place(from), part(from)))?;
        let mut added: BTreeMap<_, _> = new.iter().enumerate().collect();
        for (from, to) in targets.into_iter().enumerate() {
            match to.and_then(|to| added.remove_entry(&to)) {
                Some((to, new)) => self.follow(&place(to), part(from), &old[from], new)?,
                None => self.depart(&place(from), part(from), &old[from]),
            }
        }
        for (to, new) in added {
            self.arrive(&place(to), new);
        }
        Ok(())
    }

    fn keep(&mut self, path: &[Step<'a>], unknown: &'a Unknown<'a>) {
        if unknown.whole.is_some() || !unknown.fields.is_empty() {
            self.additions.push((path.to_vec(), unknown));
        }
        if unknown.whole.is_none() {
            for (step, part) in &unknown.parts {
                self.keep(&join(path, *step), part);
            }
        }
    }

    /// Notes a value that has left its list or its map.
    pub(crate) fn depart(&mut self, path: &[Step<'a>], unknown: &'a Unknown<'a>, value: &'a Json) {
        self.leave(path, unknown, value, Some(path.len() - 1));
    }

    fn leave(
        &mut self,
        path: &[Step<'a>],
        unknown: &'a Unknown<'a>,
        value: &'a Json,
        element: Option<usize>,
    ) {
        if !unknown.is_empty() {
            self.departures
                .push(Departure::new(path, unknown, value, element));
        }
    }

    /// Notes a value that is new in its place.
    pub(crate) fn arrive(&mut self, path: &[Step<'a>], value: &'a Json) {
        if matches!(value.content(), Json::Scalar(_)) {
            return;
        }
        self.arrivals.push(Arrival {
            path: path.to_vec(),
            value,
            is_taken: false,
        });
        for (step, member) in members(value) {
            self.arrive(&join(path, step), member);
        }
    }

    /// Looks for the values that have left their places.
    pub(crate) fn finish(mut self) -> Result<Additions<'a>> {
        if self.departures.is_empty() && self.renamed.is_empty() {
            return Ok(Additions::new(self.additions));
        }
        let mut by_content = BTreeMap::<_, Vec<_>>::new();
        let mut by_label = BTreeMap::<_, Vec<_>>::new();
        for arrival in mem::take(&mut self.arrivals) {
            let identity = Identity::of(arrival.value);
            if (identity.label.is_some() || !identity.kind.is_empty()) && !arrival.is_taken {
                let labelled = by_label.entry(identity.name()).or_default();
                labelled.push(arrival.clone());
            }
            let equal = by_content.entry(fingerprint(arrival.value)).or_default();
            equal.push(arrival);
        }
        let has_moved =
            |renamed: &&Departure<'_>| by_content.contains_key(&fingerprint(renamed.value));
        if let Some(renamed) = self.renamed.iter().find(has_moved) {
            return Err(renamed.uncertain());
        }
        while !self.departures.is_empty() {
            let mut groups = BTreeMap::<_, Vec<_>>::new();
            for departure in mem::take(&mut self.departures) {
                let equal = groups.entry(fingerprint(departure.value)).or_default();
                equal.push(departure);
            }
            for (content, departures) in groups {
                let identity = Identity::of(departures[0].value);
                let namesakes = by_label.get(&identity.name());
                match (by_content.get(&content), namesakes) {
                    (Some(arrivals), _) => self.settle(&departures, arrivals)?,
                    (None, Some(arrivals)) if identity.has_id && arrivals.len() == 1 => {
                        self.settle(&departures, arrivals)?;
                    }
                    (None, namesakes) => {
                        for gone in &departures {
                            if namesakes
                                .into_iter()
                                .flatten()
                                .any(|new| gone.may_be(&identity, new))
                            {
                                return Err(gone.uncertain());
                            }
                            self.take_apart(gone);
                        }
                    }
                }
            }
        }
        Ok(Additions::new(self.additions))
    }

    /// Follows equal values to their new places, in order.
    fn settle(&mut self, departures: &[Departure<'a>], arrivals: &[Arrival<'a>]) -> Result<()> {
        let first = &departures[0];
        let are_alike = departures
            .iter()
            .all(|other| other.unknown == first.unknown);
        let is_certain =
            departures.len() == arrivals.len() || are_alike && departures.len() > arrivals.len();
        if !is_certain || arrivals.iter().any(|arrival| arrival.is_taken) {
            return Err(first.uncertain());
        }
        for (from, to) in departures.iter().zip(arrivals) {
            self.follow(&to.path, from.unknown, from.value, to.value)?;
        }
        Ok(())
    }

    /// The parts of a removed value may live on.
    fn take_apart(&mut self, gone: &Departure<'a>) {
        for (step, member) in members(gone.value) {
            let path = join(&gone.path, step);
            self.leave(&path, gone.unknown.part(step), member, gone.element);
        }
    }
}

impl<'a> Departure<'a> {
    fn new(
        path: &[Step<'a>],
        unknown: &'a Unknown<'a>,
        value: &'a Json,
        element: Option<usize>,
    ) -> Self {
        Self {
            path: path.to_vec(),
            value,
            unknown,
            element,
        }
    }

    /// Returns whether a namesake with other content might be this value.
    fn may_be(&self, identity: &Identity<'a>, namesake: &Arrival<'a>) -> bool {
        // Each element has parts of its own, and `pair` has told those of one list apart. But a
        // label under another key suggests a move.
        let is_counterpart = self.element.is_some_and(|index| {
            let is_keyed = matches!(self.path[index..], [Step::Field(_)]);
            !(is_keyed && identity.label.is_some())
                && namesake.path.len() == self.path.len()
                && namesake.path[..index] == self.path[..index]
                && namesake.path[index + 1..] == self.path[index + 1..]
        });
        // Without a label, about half of the members must be the same.
        let is_alike = || 2 * identity.shared(&Identity::of(namesake.value)) + 1 >= identity.len();
        identity.has_id || !is_counterpart && (identity.label.is_some() || is_alike())
    }

    fn uncertain(&self) -> Error {
        uncertain(&self.path, self.unknown)
    }
}

/// The unknown data that belongs to the new state and the new items, sorted by path.
pub(crate) struct Additions<'a>(Vec<(Path<'a>, &'a Unknown<'a>)>);

impl<'a> Additions<'a> {
    fn new(mut additions: Vec<(Path<'a>, &'a Unknown<'a>)>) -> Self {
        additions.sort_by(|(left, _), (right, _)| left.cmp(right));
        Self(additions)
    }

    /// Returns the plain form of the new value at `root` with its unknown data, if it has any.
    pub(crate) fn add_to(
        &self,
        root: &[Step<'_>],
        new: &Json,
        round_trip: &dyn Fn(&Json) -> Result<Json>,
    ) -> Result<Option<Json>> {
        let rest = &self.0[self.0.partition_point(|(path, _)| path[..] < *root)..];
        let own = &rest[..rest.partition_point(|(path, _)| path.starts_with(root))];
        let Some((path, unknown)) = own.first() else {
            return Ok(None);
        };
        let mut merged = new.clone().plain();
        // A value that is replaced as a whole comes after its parts.
        for (path, unknown) in own.iter().rev() {
            match (at(&mut merged, &path[root.len()..]), unknown.whole) {
                (place, Some(whole)) => *place = whole.clone(),
                (Json::Object(fields), None) => {
                    for (name, value) in &unknown.fields {
                        fields.entry((*name).to_owned()).or_insert((*value).clone());
                    }
                }
                (_, None) => unreachable!("only an object has fields"),
            }
        }
        // A field may select another variant of an untagged enum.
        if !loss::is_read_as(&merged, &round_trip(new)?, new, round_trip) {
            return Err(uncertain(path, unknown));
        }
        Ok(Some(merged))
    }
}

fn join<'a>(path: &[Step<'a>], step: Step<'a>) -> Path<'a> {
    [path, &[step]].concat()
}

fn uncertain(path: &[Step<'_>], unknown: &Unknown<'_>) -> Error {
    // The first step only tells the state from the maps.
    let steps = path[1..].iter().map(ToString::to_string);
    let steps: Vec<_> = steps.chain(unknown.field(|_| false)).collect();
    Error::failed(format!(
        "{}: this code does not know the stored data, and can't tell where it belongs after the \
         call's changes: add it to the type, give its owner a field `id`, or remove it in an upgrade",
        steps.join(".")
    ))
}
