//! Writes a [snapshot](super::snapshot) in the format of ZooKeeper 3.6, which later releases read too.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, Write};

use adler2::Adler32;
use bytes::{BufMut, BytesMut};
use quorate_core::operations::bulk::NodeImage;
use quorate_proto::zookeeper::jute::{put_buffer, put_string};
use quorate_proto::zookeeper::records::put_acl;

use crate::tree::{DIGEST_VERSION, Node};

const CHUNK_BYTES: usize = 256 << 10;

/// Writes the state as of `zxid`. `nodes` is called twice, and must yield parents before their children.
pub fn write<I: Iterator<Item = NodeImage>>(
    file: impl Write,
    zxid: u64,
    sessions: &BTreeMap<u64, u32>,
    nodes: impl Fn() -> I,
) -> io::Result<()> {
    let mut output = Output { file, checksum: Adler32::new() };
    let mut out = BytesMut::from(&b"ZKSN\0\0\0\x02"[..]);
    out.put_i64(-1);
    out.put_u32(sessions.len() as u32);
    for (session, timeout_ms) in sessions {
        out.put_u64(*session);
        out.put_u32(*timeout_ms);
    }
    let (mut keys, mut acls) = (HashMap::new(), BytesMut::new());
    for node in nodes() {
        let key = keys.len() as u64 + 1;
        keys.entry(node.acl).or_insert_with_key(|acl| {
            acls.put_u64(key);
            put_acl(&mut acls, acl);
            key
        });
    }
    out.put_u32(keys.len() as u32);
    out.put(acls);
    let mut digest = 0_u64;
    for image in nodes() {
        let node = Node::of(&image);
        digest = digest.wrapping_add(node.digest(&image.path));
        put_string(&mut out, image.path.trim_end_matches('/'));
        put_buffer(&mut out, node.data.as_deref());
        for long in
            [keys[&image.acl], node.czxid, node.mzxid, node.ctime.cast_unsigned(), node.mtime.cast_unsigned()]
        {
            out.put_u64(long);
        }
        for int in [node.version, node.sequence, node.aversion] {
            out.put_i32(int);
        }
        out.put_u64(node.owner);
        out.put_u64(node.pzxid);
        if out.len() >= CHUNK_BYTES {
            output.drain(&mut out)?;
        }
    }
    put_string(&mut out, "/");
    output.seal(&mut out)?;
    out.put_u64(zxid);
    out.put_i32(DIGEST_VERSION);
    out.put_u64(digest);
    output.seal(&mut out)
}

struct Output<W> {
    file: W,
    checksum: Adler32,
}

impl<W: Write> Output<W> {
    fn drain(&mut self, out: &mut BytesMut) -> io::Result<()> {
        self.checksum.write_slice(out);
        self.file.write_all(&out.split())
    }

    fn seal(&mut self, out: &mut BytesMut) -> io::Result<()> {
        self.drain(out)?;
        out.put_u64(self.checksum.checksum().into());
        put_string(out, "/");
        self.drain(out)
    }
}
