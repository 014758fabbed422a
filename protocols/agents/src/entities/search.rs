//! Finds a page of the keys whose states meet some conditions, in the buckets of one shard.
//!
//! One field *drives* a search: its index gives the candidates, and their states decide the other
//! conditions. The tree's ranks tell in advance how many candidates each field would give. There are
//! two ways:
//!
//! - A *walk* takes candidates that are already in the requested order, and stops when the page is
//!   full. It is quick if many of them match.
//! - A *gathering* takes all candidates of a selective condition, and sorts those that match.
//!
//! A walk that runs out of work ends its [page](Page) where it is, so the next one skips nothing.

use super::collation::{NULL, expected, sort_key};
use super::indexes::{Definition, MAX_SORT_KEY, lack_of_room, read_entry, shortened, work_for};
use super::records::{Kind, owner_of};
use super::{Bug, Entities};
use crate::findings::{Findings, Page, Row, compare};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use chatroom_entity_protocol::descriptions::VERSION_FIELD;
use chatroom_entity_protocol::find::{Comparison, Condition, Find};
use chatroom_entity_protocol::read::Direction;
use chatroom_entity_protocol::{Code, Failure};
use chatroom_store::Pair;
use chatroom_store::replica::usage::Usage;
use core::cell::Cell;
use core::ops::Range;

/// The most work of a walk or a gathering, in lookups.
const MAX_WORK: usize = 16_384;
/// Follows a sort key to make a bound above all of its entries. No key begins with it.
const ABOVE: u8 = u8::MAX;

/// Searches `buckets` beyond the position `after`, which is empty for the first page, for a server
/// whose code has the version `deployed`. Also returns the work that this took.
pub(crate) fn search(
    buckets: &[&Entities],
    find: &Find<'_>,
    after: &[u8],
    deployed: u64,
    usage: Usage,
) -> (Findings, usize) {
    let buckets: Vec<_> = buckets
        .iter()
        .map(|entities| Bucket {
            entities,
            indexes: entities.definitions().collect(),
        })
        .collect();
    let all = buckets.iter().flat_map(|bucket| &bucket.indexes);
    let indexes: BTreeSet<_> = all
        .clone()
        .map(|index| (&*index.field, index.fingerprint()))
        .collect();
    let mut descriptions = BTreeSet::new();
    if find.fields().next().is_none() {
        descriptions.extend(all.filter_map(|index| index.description.clone()));
    }
    let work = Cell::new(0);
    let filters = find
        .fields()
        .filter_map(|field| Filter::new(&buckets, field, &find.conditions, usage).transpose());
    let page = filters.collect::<Result<_, _>>().and_then(|filters| {
        for bucket in &buckets {
            bucket.check_versions(find, deployed)?;
        }
        let search = Search {
            buckets: &buckets,
            find,
            after,
            filters,
            work: &work,
        };
        Ok(search.run())
    });
    let indexes = indexes.into_iter();
    let findings = Findings {
        indexes: indexes
            .map(|(field, print)| (field.into(), print))
            .collect(),
        descriptions,
        page,
    };
    (findings, buckets.len() + work.get())
}

struct Bucket<'a> {
    entities: &'a Entities,
    indexes: Vec<Definition>,
}

impl Bucket<'_> {
    /// Fails if a search must wait for states of another version.
    fn check_versions(&self, find: &Find<'_>, deployed: u64) -> Result<(), Failure> {
        // The version means the same in all states, and upgrades find their work by it.
        let fields = find.fields().filter(|field| *field != VERSION_FIELD);
        let searched: Vec<_> = fields.filter_map(|field| self.index(field)).collect();
        self.entities
            .check_versions(&searched, self.index(VERSION_FIELD), deployed)
    }

    fn index(&self, field: &str) -> Option<&Definition> {
        self.indexes.iter().find(|index| index.field == field)
    }
}

/// All conditions on one field.
struct Filter<'a> {
    index: &'a Definition,
    /// The sort keys that meet them, in ascending order.
    intervals: Vec<Range<Vec<u8>>>,
    /// Whether each interval is a single value, whose entries are in the order of their keys.
    is_exact: bool,
}

impl<'a> Filter<'a> {
    /// Fails unless all buckets with states have the same complete index of the field. Returns `None`
    /// if there are neither states nor such indexes.
    fn new(
        buckets: &'a [Bucket<'_>],
        field: &str,
        conditions: &[Condition<'_>],
        usage: Usage,
    ) -> Result<Option<Self>, Failure> {
        let model = buckets.iter().find_map(|bucket| bucket.index(field));
        let is_ready = |bucket: &Bucket<'_>| {
            let both = bucket.index(field).zip(model);
            both.is_some_and(|(own, model)| {
                own.is_built() && own.fingerprint() == model.fingerprint()
            }) || bucket.entities.count_keys() == 0
        };
        if !buckets.iter().all(is_ready) {
            return Err(match lack_of_room(field, usage.used, usage.quota) {
                Some(reason) => Failure::new(Code::Full, reason),
                None => still_building(field),
            });
        }
        let conditions = conditions.iter().filter(|other| other.field == field);
        model
            .map(|index| Self::combine(index, conditions))
            .transpose()
    }

    fn combine<'c>(
        index: &'a Definition,
        conditions: impl Iterator<Item = &'c Condition<'c>>,
    ) -> Result<Self, Failure> {
        let above = |key: &[u8]| [key, &[ABOVE]].concat();
        let mut range = Vec::new()..above(&[]);
        let mut equals = BTreeSet::new();
        for condition in conditions {
            let Some(key) = sort_key(index.collation, condition.value) else {
                let what = format!("the value for {:?},", index.field);
                let expected = expected(index.collation);
                return Err(Failure::unexpected(&what, condition.value, expected));
            };
            // Nothing is above or below `null`.
            if condition.comparison != Comparison::Equal {
                range.start = range.start.max(above(&NULL));
                if key == NULL {
                    range.end.clear();
                }
            }
            match condition.comparison {
                Comparison::Equal => drop(equals.insert(key)),
                Comparison::Below => range.end = range.end.min(key),
                Comparison::AtMost => range.end = range.end.min(above(&key)),
                Comparison::Above => range.start = range.start.max(above(&key)),
                Comparison::AtLeast => range.start = range.start.max(key),
            }
        }
        let is_exact = !equals.is_empty();
        let intervals = if is_exact {
            equals.retain(|key| range.contains(key));
            equals.iter().map(|key| key.clone()..above(key)).collect()
        } else {
            Some(range)
                .filter(|range| !range.is_empty())
                .into_iter()
                .collect::<Vec<_>>()
        };
        Ok(Self {
            index,
            intervals,
            is_exact,
        })
    }

    fn admits(&self, state: &str) -> bool {
        let key = self.index.sort_key_in(state);
        self.intervals.iter().any(|range| range.contains(&key))
    }

    /// Returns the intervals in terms of entries, whose sort keys are shortened.
    fn bounds(&self) -> Vec<Range<Vec<u8>>> {
        let mut bounds: Vec<_> = self
            .intervals
            .iter()
            .map(|range| {
                let mut end = shortened(&range.end).to_vec();
                end.extend((range.end.len() > MAX_SORT_KEY).then_some(ABOVE));
                shortened(&range.start).to_vec()..end
            })
            .collect();
        bounds.dedup();
        bounds
    }
}

pub(crate) fn still_building(field: &str) -> Failure {
    let reason = format!("the index of {field:?} is still being built");
    Failure::new(Code::Unavailable, reason)
}

/// The candidates that the index of a field gives, or else the states themselves.
struct Driver<'a> {
    filter: Option<&'a Filter<'a>>,
    /// Ranges of ranks in the buckets' records.
    spans: Vec<(&'a Entities, Range<usize>)>,
}

impl Driver<'_> {
    fn count(&self) -> usize {
        self.spans.iter().map(|(_, ranks)| ranks.len()).sum()
    }

    fn is_field(&self, field: &str) -> bool {
        self.filter.is_some_and(|own| own.index.field == field)
    }
}

/// An entity that may match.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    entities: &'a Entities,
    key: &'a str,
    /// The shortened sort key of the driving field.
    sort_key: &'a [u8],
}

impl<'a> Candidate<'a> {
    fn new(entities: &'a Entities, record: Pair<'a>) -> Self {
        let (sort_key, key) = if Kind::State.is_kind_of(record.key) {
            (&[][..], owner_of(record.key))
        } else {
            read_entry(record)
        };
        Self {
            entities,
            key,
            sort_key,
        }
    }
}

struct Search<'a> {
    buckets: &'a [Bucket<'a>],
    find: &'a Find<'a>,
    after: &'a [u8],
    filters: Vec<Filter<'a>>,
    work: &'a Cell<usize>,
}

impl Search<'_> {
    fn run(&self) -> Page {
        let (ordered, unordered): (Vec<_>, Vec<_>) = self
            .filters
            .iter()
            .partition(|filter| self.is_ordered(filter));
        let smallest = |filters: Vec<_>| {
            let drivers = filters.into_iter().map(|filter| self.by_index(filter));
            drivers.min_by_key(Driver::count)
        };
        let ordered = smallest(ordered).unwrap_or_else(|| self.by_states());
        let mut page = smallest(unordered)
            .filter(|selective| selective.count() < ordered.count().min(MAX_WORK))
            .and_then(|selective| self.with_few_matches(&ordered, &selective))
            .unwrap_or_else(|| self.walk(&ordered, MAX_WORK));
        page.cut(self.find.direction, self.limit());
        self.inject_skipped_key(&mut page);
        page
    }

    /// A walk is tried first if it should be quicker, but the matches may all be at its far end.
    fn with_few_matches(&self, ordered: &Driver<'_>, selective: &Driver<'_>) -> Option<Page> {
        let few = selective.count();
        if self.limit() * ordered.count() < few * few {
            let page = self.walk(ordered, few);
            if page.end.is_none() || page.rows.len() >= self.limit() {
                return Some(page);
            }
        }
        self.gather(selective)
    }

    const fn limit(&self) -> usize {
        self.find.limit as usize
    }

    /// Returns whether each interval of a filter has its entries in the requested order.
    fn is_ordered(&self, filter: &Filter<'_>) -> bool {
        match self.find.order {
            "" => filter.is_exact,
            order => filter.index.field == order,
        }
    }

    fn by_states(&self) -> Driver<'_> {
        let prefix = [Kind::State as u8];
        let spans = self.buckets.iter().map(|Bucket { entities, .. }| {
            let bounds = prefix.into()..[Kind::State as u8, ABOVE].into();
            (*entities, self.ranks(entities, bounds, Some(&prefix)))
        });
        Driver {
            filter: None,
            spans: spans.collect(),
        }
    }

    fn by_index<'s>(&'s self, filter: &'s Filter<'s>) -> Driver<'s> {
        let bounds = filter.bounds();
        let mut spans = Vec::new();
        for bucket in self.buckets {
            let Some(index) = bucket.index(&filter.index.field) else {
                continue;
            };
            let prefix = index.prefix();
            for range in &bounds {
                let [start, end] = [&range.start, &range.end].map(|key| [&*prefix, key].concat());
                let lead = if self.find.order.is_empty() {
                    &start
                } else {
                    &prefix
                };
                let lead = self.is_ordered(filter).then_some(&**lead);
                let ranks = self.ranks(bucket.entities, start.clone()..end, lead);
                spans.push((bucket.entities, ranks));
            }
        }
        Driver {
            filter: Some(filter),
            spans,
        }
    }

    /// Returns the ranks of the records between two keys. If those keys are a `lead` and a position,
    /// only of the records beyond the cursor.
    fn ranks(
        &self,
        entities: &Entities,
        mut bounds: Range<Vec<u8>>,
        lead: Option<&[u8]>,
    ) -> Range<usize> {
        if let Some(lead) = lead.filter(|_| !self.after.is_empty()) {
            match self.find.direction {
                // A state's record has a zero byte after its key, and no key has a one.
                Direction::Ascending => {
                    bounds.start = bounds.start.max([lead, self.after, &[1]].concat());
                }
                Direction::Descending => bounds.end = bounds.end.min([lead, self.after].concat()),
            }
        }
        self.spend(1);
        let start = entities.records.rank(&bounds.start);
        start..entities.records.rank(&bounds.end).max(start)
    }

    fn spend(&self, work: usize) {
        self.work.set(self.work.get() + work);
    }

    fn candidates<'s>(
        &self,
        (entities, ranks): &(&'s Entities, Range<usize>),
    ) -> impl Iterator<Item = Candidate<'s>> + use<'s> {
        let entities = *entities;
        let records = entities.records.ranked(ranks.clone(), self.find.direction);
        records.map(move |record| Candidate::new(entities, record))
    }

    /// Returns the row of a candidate, if it meets all conditions.
    fn examine(&self, driver: &Driver<'_>, candidate: Candidate<'_>) -> Option<Row> {
        self.spend(1);
        let state = core::cell::LazyCell::new(|| {
            let state = candidate.entities.state(candidate.key);
            self.spend(work_for(state) - 1);
            state
        });
        let is_whole = candidate.sort_key.len() < MAX_SORT_KEY;
        let mut position = Vec::new();
        for filter in &self.filters {
            let drives = driver.is_field(&filter.index.field);
            if !(drives && is_whole || filter.admits(&state)) {
                return None;
            }
            if filter.index.field == self.find.order && drives {
                position.extend(candidate.sort_key);
            } else if filter.index.field == self.find.order {
                position.extend(shortened(&filter.index.sort_key_in(&state)));
            }
        }
        position.extend(candidate.key.bytes());
        Some(Row {
            position,
            key: candidate.key.into(),
        })
    }

    /// Merges the spans of a driver until it has a row more than the limit, which shows that the page
    /// is not the last, or until it has done some `work`.
    fn walk<'s>(&self, driver: &Driver<'s>, work: usize) -> Page {
        let budget = self.work.get() + work;
        let position = |candidate: &Candidate<'s>| match self.find.order {
            "" => (&[][..], candidate.key),
            _ => (candidate.sort_key, candidate.key),
        };
        let mut spans: Vec<_> = driver
            .spans
            .iter()
            .map(|span| self.candidates(span))
            .collect();
        let mut advance = |span: usize| {
            let next = spans[span].next()?;
            Some(((position(&next), span), next))
        };
        let mut heads: BTreeMap<_, _> = (0..driver.spans.len()).filter_map(&mut advance).collect();
        let mut page = Page::default();
        while let Some((((sort_key, key), span), candidate)) = match self.find.direction {
            Direction::Ascending => heads.pop_first(),
            Direction::Descending => heads.pop_last(),
        } {
            page.rows.extend(self.examine(driver, candidate));
            heads.extend(advance(span));
            if !heads.is_empty() && (page.rows.len() > self.limit() || self.work.get() >= budget) {
                page.end = Some([sort_key, key.as_bytes()].concat());
                break;
            }
        }
        page
    }

    /// Returns all matches beyond the cursor, or `None` if their states are too large.
    fn gather(&self, driver: &Driver<'_>) -> Option<Page> {
        let budget = self.work.get() + MAX_WORK;
        let is_new = |row: &Row| {
            self.after.is_empty() || compare(self.find.direction, self.after, &row.position).is_lt()
        };
        let mut page = Page::default();
        for candidate in driver.spans.iter().flat_map(|span| self.candidates(span)) {
            if self.work.get() > budget {
                return None;
            }
            page.rows
                .extend(self.examine(driver, candidate).filter(is_new));
        }
        Some(page)
    }

    fn inject_skipped_key(&self, page: &mut Page) {
        let has_bug = |bucket: &Bucket<'_>| bucket.entities.injects(Bug::PageSkipsKey);
        if self.buckets.first().is_some_and(has_bug)
            && !self.after.is_empty()
            && !page.rows.is_empty()
        {
            page.rows.remove(0);
        }
    }
}
