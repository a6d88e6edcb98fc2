//! Tests that a cluster recovers when all members restart with new IP addresses under the same host names, as
//! after a power failure with DHCP or in a container cluster. The test runs in its own Linux network and
//! mount namespaces.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use quorate_testing::launcher::{Process, initial_cluster, member_flags};
use quorate_testing::zookeeper::text_request;

use crate::support::{is_isolated, run};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const MEMBERS: std::ops::RangeInclusive<u8> = 1..=3;

#[test]
#[ignore = "needs network namespaces"]
fn all_members_can_restart_on_new_addresses_in_namespace() {
    if !is_isolated("new_addresses::all_members_can_restart_on_new_addresses_in_namespace") {
        return;
    }
    let directory = tempfile::tempdir().expect("a temporary directory");
    let directory = directory.path();
    run("ip", &["link", "set", "lo", "up"]);
    let hosts = directory.join("hosts");
    std::fs::write(&hosts, "").expect("written");
    run("mount", &["--bind", hosts.to_str().expect("a UTF-8 path"), "/etc/hosts"]);

    assign_addresses(&hosts, 1);
    let members = MEMBERS.map(|id| start(directory, id)).collect::<Vec<_>>();
    MEMBERS.for_each(|id| wait_ready(id, 1));
    drop(members);

    for id in MEMBERS {
        run("ip", &["address", "delete", &format!("10.1.0.{id}/32"), "dev", "lo"]);
    }
    assign_addresses(&hosts, 2);
    let began = Instant::now();
    let _members = MEMBERS.map(|id| start(directory, id)).collect::<Vec<_>>();
    MEMBERS.for_each(|id| wait_ready(id, 2));
    println!("all members were ready {} ms after starting on new addresses", began.elapsed().as_millis());
}

/// Adds each member's address `10.NETWORK.0.ID` to the loopback interface, and maps the members' host names
/// to them.
fn assign_addresses(hosts: &Path, network: u8) {
    let mut names = "127.0.0.1 localhost\n".to_owned();
    for id in MEMBERS {
        run("ip", &["address", "add", &format!("10.{network}.0.{id}/32"), "dev", "lo"]);
        names += &format!("10.{network}.0.{id} member-{id}\n");
    }
    std::fs::write(hosts, names).expect("written");
}

fn start(directory: &Path, id: u8) -> Process {
    let address = |id: u8, port: u16| format!("member-{id}:{port}");
    let members = initial_cluster(MEMBERS.map(|id| (id.into(), address(id, 7401), address(id, 7400))));
    let data = directory.join(id.to_string());
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorated"));
    command.args(["serve", "--initial-cluster", &members, "--peer-tls", "off", "--admin-access", "anyone"]);
    command.args(member_flags(id.into(), &data, [7400, 7401, 7480].map(|port| address(id, port))));
    Process::spawn(&mut command, &data.with_extension("log")).expect("the process starts")
}

fn wait_ready(id: u8, network: u8) {
    let request = format!("GET /readyz HTTP/1.1\r\nHost: member-{id}\r\nConnection: close\r\n\r\n");
    let began = Instant::now();
    loop {
        let page = text_request(format!("10.{network}.0.{id}:7480"), &request, WAIT_TIMEOUT);
        if page.as_ref().is_ok_and(|page| page.starts_with("HTTP/1.1 200")) {
            return;
        }
        assert!(began.elapsed() < WAIT_TIMEOUT, "member {id} in network {network}: {page:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}
