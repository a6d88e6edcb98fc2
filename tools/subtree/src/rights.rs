//! Decides from ACLs whether a client may make a write, and keeps values private while an ACL changes.

use quorate_core::access::acl::{self, AclEntry, Identity, Permissions};
use quorate_core::cluster::version::NEWEST_VERSION;
use quorate_core::error::{Error, ErrorKind};

use crate::write::{Edit, Write};

/// Checks that the ACLs let a client make `write`, and then verify it. `above` is the ACL that the parent has by
/// then, if that is known. The error does not name the node.
pub(crate) fn check(write: &Write, above: Option<&[AclEntry]>, identities: &[Identity]) -> Result<(), Error> {
    let require = |acl: Option<&[AclEntry]>, permission, to: &str| match acl {
        // The caller's own entry may be one of the masked ones, so only the cluster can tell.
        Some(acl) if !crate::is_masked(acl) && !acl::permits(acl, permission, identities) => {
            Err(Error::new(ErrorKind::NoAuth, format!("the ACL does not allow you to {to}")))
        }
        _ => Ok(()),
    };
    let node = match &write.edit {
        Edit::Delete(_) => return require(above, Permissions::DELETE, "delete the node"),
        Edit::Create(node) => {
            require(above, Permissions::CREATE, "create the node")?;
            node
        }
        Edit::Update { node, live } => {
            require((live.data != node.data).then_some(&live.acl), Permissions::WRITE, "set the data")?;
            if live.acl == node.acl {
                return Ok(());
            }
            // Only a caller without ADMIN sees a masked ACL.
            if crate::is_masked(&live.acl) {
                return Err(Error::new(ErrorKind::NoAuth, "the ACL does not allow you to set the ACL"));
            }
            require(Some(&live.acl), Permissions::ADMIN, "set the ACL")?;
            node
        }
    };
    acl::resolve(&node.acl, &[], NEWEST_VERSION)?;
    require(Some(&node.acl), Permissions::READ, "read the node after it is copied")?;
    let has_digest = node.acl.iter().any(|entry| entry.scheme == "digest");
    require(has_digest.then_some(&node.acl), Permissions::ADMIN, "read the node's ACL after it is copied")?;
    let Some(interim) = &write.interim_acl else { return Ok(()) };
    let last = (*interim != node.acl).then_some(Permissions::ADMIN);
    let mut needed = [Permissions::READ, Permissions::WRITE].into_iter().chain(last);
    match !interim.is_empty() && needed.all(|permission| acl::permits(interim, permission, identities)) {
        true => Ok(()),
        false => Err(not_private()),
    }
}

pub(crate) fn not_private() -> Error {
    let detail = "the new value would be exposed under the old ACL, because no entry of both ACLs lets you set it; \
                  delete the node first";
    Error::new(ErrorKind::NoAuth, detail)
}

/// Returns the ACL under which a node's value can be replaced, if its `old` ACL would expose the new value. It
/// grants only what both `old` and `new` grant, and is empty if that is nothing.
///
/// A transaction cannot set an ACL, and setting `new` first could expose the old value.
pub(crate) fn interim_acl(old: &[AclEntry], new: &[AclEntry]) -> Option<Vec<AclEntry>> {
    let mut readers = old.iter().filter(|entry| entry.permissions.intersects(Permissions::READ));
    if readers.all(|reader| Permissions(granted(new, reader)).intersects(Permissions::READ)) {
        return None;
    }
    let mut common = Vec::<AclEntry>::new();
    for (entry, other) in new.iter().map(|entry| (entry, old)).chain(old.iter().map(|entry| (entry, new))) {
        let bits = entry.permissions.0 & granted(other, entry);
        if bits & !granted(&common, entry) != 0 {
            common.push(AclEntry { permissions: Permissions(bits), ..entry.clone() });
        }
    }
    Some(common)
}

/// Returns whether the ACL `new` grants any identity a permission that `old` does not.
pub(crate) fn grants_more(old: &[AclEntry], new: &[AclEntry]) -> bool {
    new.iter().any(|entry| entry.permissions.0 & !granted(old, entry) != 0)
}

/// Returns the permissions that `acl` gives to the identity of the entry `to`.
fn granted(acl: &[AclEntry], to: &AclEntry) -> u8 {
    let matching = acl
        .iter()
        .filter(|entry| entry.scheme == "world" || (&entry.scheme, &entry.id) == (&to.scheme, &to.id));
    matching.fold(0, |bits, entry| bits | entry.permissions.0)
}
