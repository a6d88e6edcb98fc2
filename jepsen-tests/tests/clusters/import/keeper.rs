//! `quorate import` from a stand-in for ClickHouse Keeper, whose open nodes have empty ACLs, and whose cversion
//! may count only creates.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};

use bytes::{BufMut, BytesMut};
use jepsen_tests::cluster::{Cluster, Options};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use quorate::{ErrorKind, Stat};
use quorate_core::tree::path::{last_name, parent};
use quorate_proto::zookeeper::jute::{Reader, put_string};
use quorate_proto::zookeeper::records::{
    ConnectResponse, begin_frame, end_frame, opcode, put_reply_header, put_stat,
};

use super::{printed, quorate};
use crate::quotas::administer;

/// The nodes of a recent Keeper. An old one has only the first three.
const PATHS: [&str; 5] = ["/", "/tables", "/tables/blocks", "/keeper", "/keeper/feature_flags"];

#[test]
fn an_import_from_keeper_repeats_no_sequence_number() -> Result<(), Failure> {
    run_local(async {
        let cluster = Cluster::start(Options::members(1)).await?;
        let import = |paths: &'static [&str], cversion, chroot: &str, top: &str| {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            let from = format!("{}{chroot}", listener.local_addr()?);
            std::thread::spawn(move || serve(listener.accept()?.0, paths, cversion));
            quorate(&cluster, &["import", "zookeeper", "--from", &from, "--path", top])
        };
        for (paths, cversion, chroot, top, prefix) in [
            (&PATHS[..], 1000, "", "/", "/tables/blocks/"),
            (&PATHS[..], 2000, "", "/tables", "/tables/blocks/"),
            (&PATHS[..], 3000, "/tables", "/", "/blocks/"),
            (&PATHS[..3], 4000, "", "/", "/tables/blocks/"),
        ] {
            let output = import(paths, cversion, chroot, top)?;
            assert!(
                output.status.success() && printed(&output).contains("\"equal\":false"),
                "{}",
                printed(&output)
            );
            let next = printed(&quorate(&cluster, &["create", "--sequential", prefix])?);
            assert!(next.contains(&format!("{prefix}{cversion:010}")), "{next}");
        }
        assert!(printed(&import(&PATHS, -5, "", "/")?).contains("sequence counter is unknown"));
        assert_eq!(import(&PATHS, 1, "", "/keeper/feature_flags")?.status.code(), Some(2));

        administer(&cluster, &["delete -r /tables", "role grant admin digest:root:secret"])?;
        let unprivileged = import(&PATHS, 1, "", "/")?;
        assert!(unprivileged.status.success(), "{}", printed(&unprivileged));
        assert_eq!(quorate(&cluster, &["get", "/keeper"])?.status.code(), Some(3));
        Ok(())
    })
}

/// Serves reads of empty nodes, until the client disconnects.
fn serve(mut stream: TcpStream, paths: &[&str], cversion: i32) -> io::Result<()> {
    let mut out = BytesMut::new();
    stream.set_nodelay(true)?;
    receive(&mut stream)?;
    ConnectResponse { timeout_ms: 30_000, session: 1, password: [0; 16], read_only: Some(false) }
        .put(&mut out);
    loop {
        stream.write_all(&out.split())?;
        let mut request = receive(&mut stream)?;
        let (xid, code) = (request.int().expect("an xid"), request.int().expect("an opcode"));
        let path = request.string().unwrap_or_else(|_| "/".into());
        let children: Vec<_> = paths[1..].iter().filter(|child| parent(child) == path).collect();
        let stat = Stat { cversion, num_children: children.len() as i32, ..Stat::default() };
        let error = if paths.contains(&&*path) { 0 } else { ErrorKind::NoNode.zookeeper_code() };
        let frame = begin_frame(&mut out);
        put_reply_header(&mut out, xid, 1, error);
        match (code, error) {
            (opcode::GET_DATA | opcode::GET_ACL, 0) => {
                out.put_i32(0);
                put_stat(&mut out, &stat);
            }
            (opcode::GET_CHILDREN, 0) => {
                out.put_i32(stat.num_children);
                children.iter().for_each(|child| put_string(&mut out, last_name(child)));
            }
            _ => {}
        }
        end_frame(&mut out, frame);
    }
}

fn receive(stream: &mut TcpStream) -> io::Result<Reader> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut frame = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut frame)?;
    Ok(Reader::new(frame.into()))
}
