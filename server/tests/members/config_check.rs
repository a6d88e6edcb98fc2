//! `quorated check` names the source of each bad value, and changes nothing.

use std::os::unix::fs::DirBuilderExt;
use std::process::Command;

/// Returns whether the check passes, and its stderr.
fn check(file: &str, variables: &[(&str, &str)], flags: &[&str]) -> (bool, String) {
    let directory = tempfile::tempdir().expect("a directory");
    std::fs::write(directory.path().join("q.toml"), file).expect("written");
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorated"));
    command.current_dir(&directory).args(["check", "--config", "q.toml"]).args(flags);
    let output = command.envs(variables.iter().copied()).output().expect("the process runs");
    assert_eq!(directory.path().read_dir().expect("readable").count(), 1, "no file is created");
    (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn each_bad_value_is_reported_once_with_its_source() {
    let file = "member_id = 0\ndata_dir = 'data'\nsesion_timeout_max_ms = 1\nsuper_digest = 'super:secret'\n\
                tls_certificate = 'missing.pem'\ntls_key = 'missing-key.pem'\npeer_listen = '127.0.0.1:1'";
    let variables = [("QUORATE_ADMIN_ACCESS", "role"), ("QUORATE_HEARTBEAT_MS", "900")];
    let (passes, text) = check(file, &variables, &["--peer-listen=7401", "--http-tls=required"]);
    let expected = [
        "q.toml, line 1: member_id",
        "q.toml, line 3: sesion_timeout_max_ms: unknown key; the most similar one is session_timeout_max_ms",
        "q.toml, line 4: super_digest",
        "q.toml, line 5: missing.pem",
        "variable QUORATE_ADMIN_ACCESS: ",
        "variable QUORATE_HEARTBEAT_MS: ",
        "flag --peer-listen: ",
    ];
    assert!(!passes && expected.iter().all(|line| text.contains(line)) && !text.contains("secret"), "{text}");
    assert_eq!(text.lines().filter(|line| line.starts_with("  ")).count(), expected.len(), "{text}");

    let (_, text) = check("heartbeat_ms = 'x'\nclient_tls = true", &[], &["--member-id=1", "--data-dir=d"]);
    assert_eq!(["heartbeat_ms", "client_tls"].map(|key| text.matches(key).count()), [1, 1], "{text}");
}

#[test]
fn an_overridden_value_and_a_client_variable_are_no_errors() {
    let file = "member_id = 0\ndata_dir = 'data'\naudit_log = 'audit.log'";
    let (passes, text) =
        check(file, &[("QUORATE_TLS_KEY", "client-key.pem")], &["--member-id=1", "--log-json"]);
    assert!(passes && text.contains("ignoring QUORATE_TLS_KEY"), "{text}");
}

#[test]
fn a_list_may_be_an_array() {
    let (passes, text) = check("member_id = 1\ndata_dir = 'data'\nhttp_hosts = ['a.example']", &[], &[]);
    assert!(passes, "{text}");
}

#[test]
fn values_that_parse_but_cannot_work_are_reported() {
    let file =
        "member_id = 1\ndata_dir = 'q.toml'\npeer_advertise = '0.0.0.0:7401'\ndisk_reserve_mb = 268435456000";
    let (passes, text) = check(file, &[], &[]);
    let expected = ["line 2: data_dir", "line 3: peer_advertise", "disk_reserve_mb exceeds"];
    assert!(!passes && expected.iter().all(|line| text.contains(line)), "{text}");
}

#[test]
fn what_only_a_bootstrap_needs_is_a_warning_for_a_joining_member() {
    for (key, value) in
        [("initial_admin_password_file", "missing"), ("initial_cluster", "1=a:1/a:2,2=a:1/a:3")]
    {
        let file = format!("member_id = 1\ndata_dir = 'data'\n{key} = '{value}'");
        let (passes, text) = check(&file, &[], &[]);
        assert!(!passes && text.contains(&format!("line 3: {key}")), "{text}");
        let (passes, text) = check(&file, &[], &["--join=true"]);
        assert!(passes && text.contains(&format!("warning: {key}")), "{text}");
    }
}

#[test]
fn an_unwritable_data_directory_is_an_error_and_a_missing_one_a_warning() {
    let directory = tempfile::tempdir().expect("a directory");
    std::fs::DirBuilder::new().mode(0o500).create(directory.path().join("data")).expect("created");
    for (data_dir, passes) in [("data", false), ("data/missing", true)] {
        let mut command = Command::new("setpriv");
        if rustix::process::geteuid().is_root() {
            command.args(["--bounding-set=-dac_override", "--inh-caps=-dac_override"]);
        }
        command.args([env!("CARGO_BIN_EXE_quorated"), "check", "--member-id=1", "--data-dir", data_dir]);
        let output = command.current_dir(&directory).output().expect("setpriv is installed");
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() == passes && text.contains("cannot write to"), "{text}");
    }
}

#[test]
fn a_zoo_cfg_with_servers_0_and_256_is_accepted_with_a_warning() {
    let directory = tempfile::tempdir().expect("a directory");
    let servers = "server.0=127.0.0.1:1:2\nserver.1=127.0.0.1:3:4\nserver.256=127.0.0.1:5:6";
    let text = format!("dataDir={}\nclientPort=2181\n{servers}", directory.path().display());
    std::fs::write(directory.path().join("zoo.cfg"), text).expect("written");
    std::fs::write(directory.path().join("myid"), "1").expect("written");
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorated"));
    let output =
        command.current_dir(&directory).args(["check", "--zoo-cfg=zoo.cfg"]).output().expect("it runs");
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && text.contains("warning: zoo.cfg: server.0 is ignored"), "{text}");
}
