//! Serves reads from the current state, subject to the caller's permissions. Reads never modify the state.

use std::cell::RefCell;

use bytes::Bytes;

use super::node_ops::at;
use super::{Caller, State};
use crate::access::acl::{self, Permissions};
use crate::error::{Error, ErrorKind};
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::operations::reply::{Child, ReadResult, SessionInfo};
use crate::operations::request::ReadRequest;
use crate::tree::ROOT;
use crate::tree::node::Slot;

/// The maximum size of a response in bytes, so that it fits within clients' message size limit. A read is
/// rejected as soon as it exceeds this, before the whole response is built.
pub const RESPONSE_BYTES_MAX: usize = 32 << 20;
/// The estimated size in bytes of one child in a listing, excluding its name and data. The first value is for
/// a listing with Stats, and the second for one without.
const CHILD_BYTES: [usize; 2] = [64, 16];

/// The maximum size in bytes of the node data in one page of a paginated list. A page that reaches this size
/// ends early with `more` set, but always has at least one child. A list request without a `limit` is not
/// paginated, and is rejected if it exceeds [`RESPONSE_BYTES_MAX`].
const PAGE_DATA_BYTES: usize = 1 << 20;

impl State {
    /// Executes a read. Watches are not part of the state, so the caller must register them.
    ///
    /// # Errors
    /// The read's own error, such as `NoNode` or `NoAuth`; [`ErrorKind::TooLarge`] for a response above
    /// [`RESPONSE_BYTES_MAX`]; [`ErrorKind::Unimplemented`] for watch requests.
    pub fn read(&self, request: &ReadRequest, caller: &Caller<'_>) -> Result<ReadResult, Error> {
        self.read_within(
            request,
            caller,
            &mut ResponseBudget { bytes: RESPONSE_BYTES_MAX, is_exceeded: false },
        )
    }

    fn read_within(
        &self,
        request: &ReadRequest,
        caller: &Caller<'_>,
        budget: &mut ResponseBudget,
    ) -> Result<ReadResult, Error> {
        match request {
            ReadRequest::Get { path, .. } => {
                let slot = self.readable(path, Permissions::READ, caller)?;
                budget.take(self.tree.data_length(slot))?;
                Ok(ReadResult::Data {
                    data: self.visible_data(slot, caller.identities),
                    stat: self.tree.stat(slot),
                })
            }
            ReadRequest::Exists { path, .. } => {
                if path.contains('\0') {
                    return Err(Error::bad_arguments("path contains a NUL character"));
                }
                let slot = self.readable_or_traversable(path, caller)?;
                Ok(ReadResult::Exists(self.tree.stat(slot)))
            }
            ReadRequest::GetAcl { path } => self.read_acl(path, caller),
            ReadRequest::List { path, after, limit, with_stat, with_data, .. } => {
                let slot = self.readable_or_traversable(path, caller)?;
                let page = (after.as_deref(), *limit);
                self.list(slot, page, (*with_stat, *with_data), caller, budget)
            }
            ReadRequest::ListExcept { path, data } => {
                let slot = self.readable_or_traversable(path, caller)?;
                // Omitted children count against the budget too, which bounds the work.
                let mut list = self.list(slot, (None, 0), (false, true), caller, budget)?;
                if let ReadResult::Children { children, .. } = &mut list {
                    children.retain(|child| child.data.as_ref() != Some(data));
                    children.shrink_to_fit();
                }
                Ok(list)
            }
            ReadRequest::Ephemerals { prefix } => self.ephemerals_of(prefix, caller, budget),
            ReadRequest::CountDescendants { path } => {
                let slot = self.readable(path, Permissions::READ, caller)?;
                let count = if slot == ROOT {
                    self.tree.count() - 1
                } else {
                    self.tree.descendants(slot).count() as u64
                };
                Ok(ReadResult::Count(count))
            }
            ReadRequest::Multi(requests) => {
                let mut results = Vec::new();
                for request in requests {
                    let result = match request {
                        ReadRequest::Get { .. }
                        | ReadRequest::List { .. }
                        | ReadRequest::ListExcept { .. } => self.read_within(request, caller, budget),
                        _ => {
                            let detail = "a multi-read may contain only get and list requests";
                            Err(Error::bad_arguments(detail))
                        }
                    };
                    // Exceeding the size limit fails the whole multi-read, not just this operation.
                    if budget.is_exceeded {
                        return result;
                    }
                    results.push(result);
                }
                Ok(ReadResult::Multi(results))
            }
            ReadRequest::WhoAmI => Ok(ReadResult::Identities(caller.identities.to_vec())),
            ReadRequest::Sync { path } => Ok(ReadResult::Synced(path.clone())),
            ReadRequest::Sessions => {
                let sessions = self.sessions().map(|view| SessionInfo {
                    session: view.session,
                    member: view.member,
                    epoch: view.epoch,
                    timeout_ms: view.timeout_ms,
                    ephemerals: view.ephemerals,
                });
                Ok(ReadResult::Sessions(sessions.collect()))
            }
            ReadRequest::AddWatch { .. }
            | ReadRequest::RemoveWatch { .. }
            | ReadRequest::CheckWatch { .. } => {
                Err(Error::new(ErrorKind::Unimplemented, "a watch cannot be sent as a read request"))
            }
        }
    }

    /// Finds the node at `path` and checks the caller's permissions on it. The path's syntax is not validated
    /// (docs/reference/semantics.md, "Order of path checks").
    ///
    /// # Errors
    /// `NoAuth` if the caller has none of the `requested` permissions.
    pub(super) fn readable(
        &self,
        path: &str,
        requested: Permissions,
        caller: &Caller<'_>,
    ) -> Result<Slot, Error> {
        self.check_imported_path(path, caller.identities)?;
        let slot = self.find(path, path)?;
        let is_hidden =
            self.hides_role(path, caller.identities) || self.hides_revision(path, caller.identities);
        if !is_hidden && self.permits(slot, requested, caller.identities) {
            Ok(slot)
        } else {
            Err(at(ErrorKind::NoAuth, path))
        }
    }

    fn read_acl(&self, path: &str, caller: &Caller<'_>) -> Result<ReadResult, Error> {
        let slot = match self.may_repair_acls(caller.identities) {
            true => self.find(path, path)?,
            false => self.readable(path, Permissions::READ.union(Permissions::ADMIN), caller)?,
        };
        let list = self.acls.list(self.tree.node(slot).acl);
        let is_admin = self.permits(slot, Permissions::ADMIN, caller.identities)
            || self.may_repair_acls(caller.identities);
        let acl = if is_admin { list.to_vec() } else { acl::masked(list) };
        Ok(ReadResult::Acl { acl, stat: self.tree.stat(slot) })
    }

    fn list(
        &self,
        parent: Slot,
        (after, limit): (Option<&str>, u32),
        (with_stat, with_data): (bool, bool),
        caller: &Caller<'_>,
        budget: &mut ResponseBudget,
    ) -> Result<ReadResult, Error> {
        let (limit, page_bytes) =
            if limit == 0 { (usize::MAX, usize::MAX) } else { (limit as usize, PAGE_DATA_BYTES) };
        let (mut children, mut more, mut data_bytes) = (Vec::new(), false, 0);
        let acl_cache = RefCell::default();
        let [with, without] = CHILD_BYTES;
        let child_bytes = if with_stat { with } else { without };
        // A caller that may only traverse the parent sees just the children that lead to its own nodes.
        let is_filtered = !self.roles_permit(parent, Permissions::READ, caller.identities);
        for slot in self.tree.children(parent, after) {
            let is_traversable = is_filtered && self.may_traverse(slot, caller.identities);
            if is_filtered
                && !is_traversable
                && !self.roles_permit(slot, Permissions::READ, caller.identities)
            {
                continue;
            }
            let is_shown = (with_stat || with_data)
                && self.permits_cached(slot, Permissions::READ, caller.identities, &acl_cache);
            let length = if with_data && is_shown { self.tree.data_length(slot) } else { 0 };
            data_bytes += length;
            if children.len() == limit || (!children.is_empty() && data_bytes > page_bytes) {
                more = true;
                break;
            }
            let data: Option<Bytes> =
                if with_data && is_shown { self.visible_data(slot, caller.identities) } else { None };
            let stat = (with_stat && (is_shown || is_traversable)).then(|| self.tree.stat(slot));
            let name = self.tree.node(slot).name();
            budget.take(child_bytes + name.len() + length)?;
            children.push(Child { name: name.into(), stat, data });
        }
        if children.len() > 20 && is_injected(InjectedBug::ListsEndEarly) {
            children.pop();
        }
        Ok(ReadResult::Children { children, stat: self.tree.stat(parent), more })
    }

    fn ephemerals_of(
        &self,
        prefix: &str,
        caller: &Caller<'_>,
        budget: &mut ResponseBudget,
    ) -> Result<ReadResult, Error> {
        let Some(id) = caller.session else {
            return Err(Error::bad_arguments("listing ephemeral nodes requires a session"));
        };
        let slots = self.sessions.get(&id).into_iter().flat_map(|session| session.ephemerals.iter());
        let is_all = prefix.trim().is_empty() || prefix == "/";
        let mut paths = Vec::new();
        for path in slots.map(|slot| self.tree.path(*slot)) {
            if is_all || path.starts_with(prefix) {
                budget.take(path.len())?;
                paths.push(path);
            }
        }
        paths.sort_unstable();
        Ok(ReadResult::Ephemerals(paths))
    }
}

/// The remaining size budget of a response, in bytes.
struct ResponseBudget {
    bytes: usize,
    is_exceeded: bool,
}

impl ResponseBudget {
    /// Deducts `bytes` from the budget, or fails if the response would become too large.
    fn take(&mut self, bytes: usize) -> Result<(), Error> {
        match self.bytes.checked_sub(bytes) {
            Some(left) => self.bytes = left,
            None => {
                self.is_exceeded = true;
                let detail = format!(
                    "the response exceeds {RESPONSE_BYTES_MAX} bytes; request smaller pages with the `limit` and `after` parameters"
                );
                return Err(Error::new(ErrorKind::TooLarge, detail));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::acl::AclEntry;
    use crate::id::MemberId;
    use crate::operations::command::{Command, Create, EntryHeader, MultiOperation, Operation, Origin};
    use crate::operations::request::ChildFields;
    use crate::tree::znode::CreateMode;

    #[test]
    fn an_oversized_response_is_rejected_before_it_is_built() {
        let mut state = State::new();
        let create = |path: String, mode| Create { path, data: None, acl: AclEntry::open(), mode };
        let children = (0..2_000).map(|number| format!("/many/{number:04}{}", "x".repeat(100)));
        let all = std::iter::once("/many".to_owned()).chain(children);
        let creates = all.map(|path| MultiOperation::Create(create(path, CreateMode::Persistent)));
        let operation = Operation::Multi(creates.collect());
        let origin = Origin::Call { member: MemberId(1), ticket: 1, request: None };
        state.apply(&EntryHeader::default(), &Command { origin, identities: [].into(), operation });
        let read = |request: &ReadRequest| state.read(request, &Caller { identities: &[], session: None });
        let list = ReadRequest::list("/many", ChildFields::ALL);
        assert!(read(&list).is_ok());
        assert!(
            read(&ReadRequest::Multi(vec![list.clone(); 90])).is_ok(),
            "90 listings of 2,000 children at 168 bytes each fit in one response"
        );
        let rejected =
            read(&ReadRequest::Multi(vec![list; 10_000])).expect_err("the response would take gigabytes");
        assert_eq!(rejected.kind, ErrorKind::TooLarge);
    }
}
