//! Tests that a cluster recovers when all members restart with new IP addresses under the same host names, as
//! after a power failure with DHCP or in a container cluster. The test runs in its own Linux network and
//! mount namespaces.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::support::{is_isolated, run};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const MEMBERS: std::ops::RangeInclusive<u8> = 1..=3;

struct Member(Child);

impl Drop for Member {
    fn drop(&mut self) {
        self.0.kill().expect("SIGKILL");
        self.0.wait().expect("the process exits");
    }
}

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

fn start(directory: &Path, id: u8) -> Member {
    let initial_members = MEMBERS.map(|id| format!("{id}=member-{id}:7401/member-{id}:7400"));
    let member = Command::new(env!("CARGO_BIN_EXE_quorated"))
        .args(["serve", "--member-id", &id.to_string(), "--data-dir"])
        .arg(directory.join(id.to_string()))
        .args(["--initial-cluster", &initial_members.collect::<Vec<_>>().join(",")])
        .args(["--client-listen", &format!("member-{id}:7400")])
        .args(["--peer-listen", &format!("member-{id}:7401")])
        .args(["--http-listen", &format!("member-{id}:7480")])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    Member(member.expect("the process starts"))
}

fn wait_ready(id: u8, network: u8) {
    let ready = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect(format!("10.{network}.0.{id}:7480"))?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        write!(stream, "GET /readyz HTTP/1.1\r\nHost: member-{id}\r\nConnection: close\r\n\r\n")?;
        let mut page = String::new();
        stream.read_to_string(&mut page).map(|_| page)
    };
    let began = Instant::now();
    loop {
        let page = ready();
        if page.as_ref().is_ok_and(|page| page.starts_with("HTTP/1.1 200")) {
            return;
        }
        assert!(began.elapsed() < WAIT_TIMEOUT, "member {id} in network {network}: {page:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}
