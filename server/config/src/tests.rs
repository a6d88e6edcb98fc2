//! Tests the validation of settings and the default file.

use clap::{Args, Command};
use quorate_consensus::config::Timing;
use quorate_coordination::check_targets::CheckTargets;
use quorate_coordination::limits::Limits;

use super::addresses::is_wildcard;
use super::{DEFAULT_FILE, Settings};

#[test]
fn a_password_as_super_digest_is_rejected_and_not_echoed() {
    let config = |digest: &str| {
        let settings = Settings { super_digest: Some(digest.into()), ..Settings::default() };
        Settings { member_id: Some(1), data_dir: Some("d".into()), ..settings }.into_config()
    };
    assert!(config("super:D/InIHSb7yEEbrWz8b9l71RjZJU=").is_ok());
    for wrong in ["super:secret", "super", ":D/InIHSb7yEEbrWz8b9l71RjZJU=", "super:c2VjcmV0"] {
        let rejected = config(wrong).expect_err("not a digest").to_string();
        assert!(rejected.contains("super_digest") && rejected.contains("openssl"), "{rejected}");
        assert!(!rejected.contains("secret"), "{rejected}");
    }
}

#[test]
fn every_boolean_setting_accepts_1_and_0() {
    let command = Settings::augment_args(Command::new("serve"));
    let booleans = command
        .get_arguments()
        .filter(|key| key.get_possible_values().iter().any(|value| value.get_name() == "true"));
    let flags: Vec<&str> = booleans.filter_map(|key| key.get_long()).collect();
    assert!(flags.contains(&"log-json"), "{flags:?}");
    for flag in flags {
        // Environment variables go through the same parser as flags.
        let parse = |value: &str| {
            let matches =
                command.clone().try_get_matches_from(["serve".to_owned(), format!("--{flag}={value}")]);
            matches.ok()?.get_one::<bool>(&flag.replace('-', "_")).copied()
        };
        assert_eq!(
            ["1", "true", "0", "false", "2"].map(parse),
            [Some(true), Some(true), Some(false), Some(false), None],
            "{flag}"
        );
    }
}

#[test]
fn the_default_file_is_valid_and_matches_the_defaults() {
    let settings: Settings = toml::from_str(DEFAULT_FILE).expect("the default file parses");
    let config = settings.into_config().expect("the default file is valid");
    assert_eq!(config.client_listen, "127.0.0.1:7400");
    assert_eq!(config.limits, Limits { requires_roles: true, ..Limits::default() });
    assert_eq!(config.replica.timing.election_max, Timing::default().election_max);
}

#[test]
fn the_default_connections_fit_into_memory() {
    let config = |client_connections| {
        let settings = Settings { member_id: Some(1), data_dir: Some("d".into()), ..Settings::default() };
        Settings { client_connections, ..settings }.into_config().expect("valid").resources
    };
    let connections = config(None).client_connections.expect("there is a default") as u64;
    let memory = quorate_runtime::memory::limit().expect("the memory is known");
    assert!(connections >= 4096 && connections * (150 << 10) < memory.max(1 << 30), "{connections}");
    assert_eq!(config(Some(1 << 30)).client_connections, Some(1 << 30));
}

#[test]
fn loopback_checks_require_loopback_listeners_or_check_targets() {
    let targets = |change: fn(&mut Settings)| {
        let mut settings: Settings = toml::from_str(DEFAULT_FILE).expect("parses");
        change(&mut settings);
        settings.into_config().map(|config| config.limits.check_targets)
    };
    let usual = |with_loopback| CheckTargets::Standard { with_loopback };
    assert_eq!(targets(|_| {}).expect("valid"), usual(true));
    let open = targets(|settings| settings.client_listen = Some("0.0.0.0:7400".into()));
    assert_eq!(open.expect("valid"), usual(false));
    let open = targets(|settings| settings.zookeeper_listen = Some("10.0.0.1:2181".into()));
    assert_eq!(open.expect("valid"), usual(false));
    let open = targets(|settings| settings.consul_listen = Some("10.0.0.1:8500".into()));
    assert_eq!(open.expect("valid"), usual(false));
    let v6 = targets(|settings| settings.client_listen = Some("[::1]:7400".into()));
    assert_eq!(v6.expect("valid"), usual(true));
    let named = targets(|settings| settings.check_targets = Some("127.0.0.0/8".into()));
    assert_eq!(named.expect("valid"), CheckTargets::parse("127.0.0.0/8").expect("valid"));
    let error = targets(|settings| settings.check_targets = Some("10.0.0.0/40".into()));
    assert!(error.expect_err("the prefix length is invalid").to_string().starts_with("check_targets: "));
}

#[test]
fn an_unused_certificate_setting_is_rejected() {
    for key in ["tls_certificate", "tls_key", "tls_client_ca"] {
        let file = format!("{key} = \"own.pem\"\n{DEFAULT_FILE}");
        let settings: Settings = toml::from_str(&file).expect("parses");
        let error = settings.into_config().map(|_| ()).expect_err("no port uses TLS").to_string();
        assert!(error.starts_with(&format!("{key}: ")), "{error}");
        assert!(error.contains("zookeeper_tls_listen") && error.contains("client_tls"), "{error}");
    }
}

#[test]
fn wildcard_addresses_are_never_advertised() {
    let settings = Settings {
        member_id: Some(1),
        data_dir: Some("x".into()),
        initial_cluster: Some("1=0.0.0.0:7401/0.0.0.0:7400,2=b:7401/b:7400".into()),
        peer_listen: Some("0.0.0.0:7401".into()),
        ..Settings::default()
    };
    let config = settings.into_config().expect("valid settings");
    let own = &config.replica.initial_members[&1];
    assert!(own.peer.ends_with(":7401") && !is_wildcard(&own.peer), "{own}");
    assert!(own.client.ends_with(":7400") && !is_wildcard(&own.client), "{own}");
    assert!(!is_wildcard(&config.replica.advertise.peer) && !is_wildcard(&config.replica.announced.peer));
}

#[test]
fn an_unknown_key_is_rejected_by_name() {
    let error = toml::from_str::<Settings>("data_dri = \"x\"").expect_err("the key is misspelled");
    assert!(error.to_string().contains("data_dri"), "{error}");
}

#[test]
fn initial_cluster_must_include_this_member() {
    let settings = Settings {
        member_id: Some(4),
        data_dir: Some("x".into()),
        initial_cluster: Some("1=a:1/b:1,2=a:2/b:2".into()),
        ..Settings::default()
    };
    let error = settings.into_config().expect_err("member 4 is not listed");
    assert!(error.to_string().contains("does not include member 4"), "{error}");
}
