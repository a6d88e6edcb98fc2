//! Reads a ZooKeeper snapshot.
//!
//! ```text
//! header | sessions | ACLs | nodes | seal | digest, seal (since 3.6) | last zxid, seal (since 3.9)
//! ```
//! A *seal* holds the Adler-32 checksum of all uncompressed bytes before it. The digest and the last zxid are
//! each optional. A snapshot that a leader sends over the network has only the sessions, ACLs and nodes.

use std::collections::HashMap;
use std::io::Read;
use std::sync::Arc;

use bytes::Bytes;
use flate2::read::GzDecoder;
use quorate_core::access::acl::{AclEntry, Permissions};
use quorate_core::tree::path::CONFIG_PATH;

use super::snappy::SnappyReader;
use crate::input::{Input, ReadError};
use crate::replica::{Position, Replica, is_transaction};
use crate::tree::{DIGEST_VERSION, Node, Tree};

/// The ACL id by which a node refers to the open ACL. The snapshot's ACL table has no entry for it.
const OPEN_ACL: u64 = u64::MAX;
/// The size in bytes of a snapshot's optional last section: the last zxid and the checksum record after it.
const LAST_ZXID_BYTES: usize = 8 + 13;
/// The number of nodes that are read between two progress reports.
const PROGRESS_NODES: usize = 4096;

/// How a snapshot file is compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    None,
    Gzip,
    Snappy,
}

/// Reads a snapshot file whose name has the zxid `zxid`. Calls `progress` with the number of nodes read.
pub fn read_file(
    file: impl Read,
    compression: Compression,
    zxid: u64,
    progress: &dyn Fn(usize),
) -> Result<Replica, ReadError> {
    let mut input = Input::<Box<dyn Read + '_>>::with_checksum(match compression {
        Compression::None => Box::new(file),
        Compression::Gzip => Box::new(GzDecoder::new(file)),
        Compression::Snappy => Box::new(SnappyReader::new(file)?),
    });
    if input.bytes(8)? != b"ZKSN\0\0\0\x02" {
        return Err(input.corrupt("not a ZooKeeper snapshot (format version 2)"));
    }
    let _database = input.long()?;
    let (tree, node_zxid) = read_tree(&mut input, progress)?;
    read_seal(&mut input)?;
    let (mut digest, mut digest_zxid, mut last_zxid) = (None, 0, 0);
    if input.peek(LAST_ZXID_BYTES + 1)?.len() > LAST_ZXID_BYTES {
        digest_zxid = input.long()?;
        let version = input.int()?;
        if version < DIGEST_VERSION {
            input.buffer()?;
        } else {
            let position = Position { zxid: digest_zxid, digest: input.long()? };
            digest = (version == DIGEST_VERSION && digest_zxid != 0).then_some(position);
        }
        read_seal(&mut input)?;
    }
    if !input.peek(1)?.is_empty() {
        last_zxid = input.long()?;
        read_seal(&mut input)?;
    }
    if !input.peek(1)?.is_empty() {
        return Err(input.corrupt("unexpected bytes follow the snapshot"));
    }
    let contained =
        [zxid, node_zxid, digest_zxid, last_zxid].into_iter().filter(|zxid| is_transaction(*zxid));
    Ok(Replica::new(tree, zxid, contained.max().unwrap_or(0), digest))
}

/// Reads the sessions, ACLs and nodes. Returns the tree and the highest zxid of its nodes.
pub fn read_tree(input: &mut Input<impl Read>, progress: &dyn Fn(usize)) -> Result<(Tree, u64), ReadError> {
    let mut tree = Tree::default();
    for _ in 0..input.int()? {
        tree.open_session(input.long()?, input.int()?.max(0).cast_unsigned());
    }
    let mut acls: HashMap<u64, Arc<[AclEntry]>> = HashMap::from([(OPEN_ACL, AclEntry::open().into())]);
    for _ in 0..input.int()? {
        acls.insert(input.long()?, read_acl(input)?.into());
    }
    let mut zxid_max = 0;
    loop {
        let path = input.string()?;
        if path == "/" {
            return Ok((tree, zxid_max));
        }
        let node = Node {
            data: input.buffer()?.map(Bytes::copy_from_slice),
            // A fuzzy snapshot can lack a new ACL. The log then sets it, or else the empty ACL is rejected.
            acl: acls.get(&input.long()?).cloned().unwrap_or_default(),
            czxid: input.long()?,
            mzxid: input.long()?,
            ctime: input.long()?.cast_signed(),
            mtime: input.long()?.cast_signed(),
            version: input.int()?,
            sequence: input.int()?,
            aversion: input.int()?,
            owner: input.long()?,
            pzxid: input.long()?,
        };
        // A server writes its own configuration node outside any transaction.
        if path == CONFIG_PATH {
            tree.config_acl = Some(node.acl);
        } else {
            zxid_max = zxid_max.max(node.czxid).max(node.mzxid).max(node.pzxid);
            tree.insert(if path.is_empty() { "/" } else { &path }, node);
        }
        if tree.node_count().is_multiple_of(PROGRESS_NODES) {
            progress(tree.node_count());
        }
    }
}

fn read_acl(input: &mut Input<impl Read>) -> Result<Vec<AclEntry>, ReadError> {
    let entries = (0..input.length()?.unwrap_or(0)).map(|_| {
        let permissions = Permissions(input.int()? as u8 & Permissions::ALL.0);
        Ok(AclEntry { permissions, scheme: input.string()?, id: input.string()? })
    });
    entries.collect()
}

fn read_seal(input: &mut Input<impl Read>) -> Result<(), ReadError> {
    let computed = input.checksum().map(u64::from);
    if Some(input.long()?) != computed || input.string()? != "/" {
        return Err(input.corrupt("the checksum does not match"));
    }
    Ok(())
}
