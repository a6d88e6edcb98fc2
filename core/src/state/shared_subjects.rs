//! Finds the ACLs that name a certificate's subject which does not tell clients apart.
//!
//! Before cluster version 6, `auth` in an ACL stored a SPIFFE workload's subject beside its id.

use std::collections::{BTreeMap, BTreeSet};

use super::State;
use crate::access::acl::AclEntry;
use crate::access::acl_table::AclId;

impl State {
    /// Returns the paths of up to `limit` nodes with such an ACL. If there is one, this may scan all nodes.
    pub fn paths_with_shared_subjects(&self, limit: usize) -> Vec<String> {
        let mut workloads: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for id in self.acls.ids() {
            for (subject, workload) in subjects_with_ids(self.acls.list(id)) {
                workloads.entry(subject).or_default().insert(workload);
            }
        }
        let is_affected = |id: &AclId| {
            let list = self.acls.list(*id);
            let is_shared = |subject: &str| !subject.contains("CN=") || workloads[subject].len() > 1;
            list.iter().any(|entry| entry.scheme == "x509" && entry.id.is_empty())
                || subjects_with_ids(list).any(|(subject, _)| is_shared(subject))
        };
        let affected: BTreeSet<AclId> = self.acls.ids().filter(is_affected).collect();
        if affected.is_empty() {
            return Vec::new();
        }
        let nodes = self.tree.occupied().filter(|slot| affected.contains(&self.tree.node(*slot).acl));
        nodes.take(limit).map(|slot| self.tree.path(slot)).collect()
    }
}

/// Returns the pairs of a subject and a SPIFFE id that look as if one `auth` entry had produced them.
fn subjects_with_ids(list: &[AclEntry]) -> impl Iterator<Item = (&str, &str)> {
    let pairs = list.iter().zip(list.iter().skip(1));
    pairs
        .filter(|(subject, id)| {
            subject.scheme == "x509" && id.scheme == "spiffe" && subject.permissions == id.permissions
        })
        .map(|(subject, id)| (subject.id.as_str(), id.id.as_str()))
}
