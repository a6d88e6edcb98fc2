//! Encodes the successive results of one catalog or health query as JSON. For a query about one service, it
//! keeps each instance's part of the JSON list, and encodes again only the instances that have changed.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::registry::{ParsedEntry, ServiceName};
use xxhash_rust::xxh3::Xxh3;

use crate::query::Query;
use crate::record::Record;

/// What is known of the instances in a query's last result.
#[derive(Default)]
pub struct Items {
    /// For one service: its instances, in the result's order.
    encoded: Vec<Item>,
    /// For a namespace: whether each instance may pass the filter, by the address of its entry. Keeping the entry
    /// prevents the reuse of that address.
    verdicts: HashMap<usize, (ParsedEntry, bool)>,
}

/// One service instance, and its encoded part of a query's JSON result.
struct Item {
    entry: ParsedEntry,
    /// The sort key: the name of the instance's Consul node (its host), then the instance's id.
    order: (String, String),
    /// The instance's elements of the result's JSON array, separated by commas. This is a slice of the last
    /// response body, not a copy.
    json: Bytes,
    digest: u128,
}

impl Items {
    /// Returns the same body as [`Query::encode`], and a digest that is equal for bodies with the same content.
    pub fn encode<'a>(
        &mut self,
        query: &Query,
        instances: impl Iterator<Item = (&'a ServiceName, &'a ParsedEntry)>,
        datacenter: &str,
    ) -> (Bytes, u128) {
        if query.service().is_none() {
            let body = query.encode(self.passing(query, instances, datacenter).into_iter(), datacenter);
            let digest = digest_of(&body);
            return (body.into_bytes().into_boxed_slice().into(), digest);
        }
        // The unchanged items keep their order, so sorting takes linear time.
        let mut added: HashMap<_, _> =
            instances.map(|(service, entry)| (Arc::as_ptr(entry.entry()), (service, entry))).collect();
        self.encoded.retain(|item| added.remove(&Arc::as_ptr(item.entry.entry())).is_some());
        let selected = added.into_values().filter(|(_, entry)| query.selects(entry));
        let items = selected.map(|(service, entry)| Item::new(query, service, entry, datacenter));
        self.encoded.extend(items.take_while(|_| !query.filter.has_given_up()));
        self.encoded.sort_by(|a, b| {
            a.order.cmp(&b.order).then_with(|| a.entry.instance.id.cmp(&b.entry.instance.id))
        });
        self.join()
    }

    /// Returns the instances that may pass the filter, which it evaluates only on those that have changed.
    fn passing<'a>(
        &mut self,
        query: &Query,
        instances: impl Iterator<Item = (&'a ServiceName, &'a ParsedEntry)>,
        datacenter: &str,
    ) -> Vec<(&'a ServiceName, &'a ParsedEntry)> {
        if query.filter.is_empty() {
            return instances.collect();
        }
        let mut earlier = std::mem::take(&mut self.verdicts);
        self.verdicts.reserve(earlier.len());
        let mut passing = Vec::new();
        for (service, entry) in instances {
            let address = Arc::as_ptr(entry.entry()).addr();
            let verdict = earlier.remove(&address).or_else(|| {
                let passes =
                    !query.filter.has_given_up() && query.may_pass_filter(service, entry, datacenter);
                (!query.filter.has_given_up()).then(|| (entry.clone(), passes))
            });
            let Some(verdict @ (_, passes)) = verdict else { continue };
            passing.extend(passes.then_some((service, entry)));
            self.verdicts.insert(address, verdict);
        }
        passing
    }

    /// Returns the approximate memory of what is kept beside the result.
    pub fn bytes(&self) -> usize {
        self.verdicts.capacity() * size_of::<(usize, ParsedEntry, bool)>()
    }

    /// Joins the items into a JSON array, and returns it with its digest. Each item's `json` becomes a slice
    /// of the new array, so that the previous array can be freed.
    fn join(&mut self) -> (Bytes, u128) {
        let length: usize = self.encoded.iter().map(|item| item.json.len() + 1).sum();
        let (mut body, mut digest) = (Vec::with_capacity(length + 2), Xxh3::new());
        body.push(b'[');
        // An instance without checks, or one that the filter rejects, adds nothing. Its item saves encoding it again.
        for item in self.encoded.iter().filter(|item| !item.json.is_empty()) {
            if body.len() > 1 {
                body.push(b',');
            }
            body.extend_from_slice(&item.json);
            digest.update(&item.digest.to_le_bytes());
        }
        body.push(b']');
        let (body, mut start) = (Bytes::from(body), 1_usize);
        for item in self.encoded.iter_mut().filter(|item| !item.json.is_empty()) {
            let end = start + item.json.len();
            (item.json, start) = (body.slice(start..end), end + 1);
        }
        (body, digest.digest128())
    }
}

impl Item {
    fn new(query: &Query, service: &ServiceName, entry: &ParsedEntry, datacenter: &str) -> Item {
        let list = query.encode(std::iter::once((service, entry)), datacenter);
        let without_brackets = &list[1..list.len() - 1];
        let alias = Record::new(service, entry).alias;
        Item {
            entry: entry.clone(),
            order: (alias.node.clone(), alias.id.clone()),
            json: Bytes::copy_from_slice(without_brackets.as_bytes()),
            digest: digest_of(without_brackets),
        }
    }
}

/// Hashes a JSON result, ignoring its `ModifyIndex` values. Those values can increase while the rest of the
/// result stays the same, and such an increase must not count as a new result.
pub fn digest_of(json: &str) -> u128 {
    let mut digest = Xxh3::new();
    for part in json.split("\"ModifyIndex\":") {
        digest.update(part.trim_start_matches(|character: char| character.is_ascii_digit()).as_bytes());
    }
    digest.digest128()
}
