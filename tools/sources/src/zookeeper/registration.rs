//! Parses the JSON of Curator's service discovery, which Spring Cloud Zookeeper and Dubbo write too.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroU16;

use quorate_core::registry::extensions::USER_ENTRIES_MAX;
use quorate_core::registry::instance::{
    METADATA_BYTES_MAX, METADATA_KEY_BYTES_MAX, PORTS_MAX, TEXT_BYTES_MAX,
};
use quorate_core::registry::names::{ADDRESS_BYTES_MAX, check_text, scoped_label, to_label};
use quorate_core::registry::source::SOURCE_KEY;
use quorate_core::registry::{Health, Instance};
use serde::Deserialize;
use serde_json::value::RawValue;

/// The limits on copied metadata reserve the entries that the syncer and the leader add.
const ENTRIES_MAX: usize = USER_ENTRIES_MAX - 2;
const BYTES_MAX: usize = METADATA_BYTES_MAX - 2048;

/// One node's instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    /// The instance, whose address may still be a host name.
    pub instance: Instance,
    /// The number of metadata entries that the instance cannot hold.
    pub dropped_entries: usize,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record<'a> {
    address: String,
    port: Option<i64>,
    ssl_port: Option<i64>,
    enabled: Option<bool>,
    /// Curator allows any JSON here.
    #[serde(borrow)]
    payload: Option<&'a RawValue>,
}

#[derive(Default, Deserialize)]
struct Payload<'a> {
    #[serde(default, rename = "@class")]
    class: String,
    #[serde(borrow)]
    metadata: Option<BTreeMap<String, Option<&'a RawValue>>>,
}

/// An element of the metadata `dubbo.endpoints`.
#[derive(Deserialize)]
struct DubboEndpoint {
    port: NonZeroU16,
    protocol: String,
}

impl Registration {
    /// Parses a node's data as an instance of `source`.
    ///
    /// # Errors
    /// Why the data describes no instance.
    pub fn parse(source: &str, data: &[u8]) -> Result<Registration, String> {
        // Curator creates such parents for a name like `team/cart`.
        if data.is_empty() {
            return Err(
                "it has no data; if it is part of a service's name, that name must not contain a slash"
                    .into(),
            );
        }
        let data = data.strip_prefix("\u{feff}".as_bytes()).unwrap_or(data);
        let record: Record<'_> =
            serde_json::from_slice(data).map_err(|error| format!("it is not Curator's JSON: {error}"))?;
        let payload = record.payload.and_then(|raw| serde_json::from_str::<Payload<'_>>(raw.get()).ok());
        let Payload { class, metadata } = payload.unwrap_or_default();
        let text =
            |value: &RawValue| serde_json::from_str(value.get()).unwrap_or_else(|_| value.get().to_owned());
        // Java reads a null like a missing entry.
        let entries = metadata.into_iter().flatten().filter_map(|(key, value)| Some((key, text(value?))));
        let metadata = BTreeMap::from_iter(entries);

        let plain_port = optional_port("port", record.port)?;
        let tls_port = optional_port("sslPort", record.ssl_port)?;
        // Spring's callers prefer the TLS port too.
        let port = tls_port.or(plain_port).ok_or("it has no port")?;
        let mut instance = Instance::new("", host(&record.address)?, port);
        instance.ports.extend(plain_port.filter(|plain| *plain != port).map(|plain| ("plain".into(), plain)));
        instance.protocol = match (class.starts_with("org.springframework."), tls_port.is_some()) {
            (true, false) => "http".into(),
            (true, true) => "https".into(),
            (false, true) => "tls".into(),
            (false, false) => String::new(),
        };
        // The node's name is often a new UUID after each start.
        instance.id = scoped_label(source, &instance.endpoint(""));
        add_dubbo_ports(&mut instance, &metadata);

        let entry = |key: &str| metadata.get(key).map(String::as_str).filter(|value| !value.is_empty());
        instance.locality.zone = entry("zone").map(to_label).unwrap_or_default();
        let release = entry("version").filter(|version| check_text("", version, TEXT_BYTES_MAX).is_ok());
        instance.version = release.unwrap_or_default().into();
        // This is the rule of Spring Cloud Zookeeper's load balancer.
        let is_up = entry("instance_status")
            .is_none_or(|status| status.trim().is_empty() || status.eq_ignore_ascii_case("UP"));
        if !is_up || record.enabled == Some(false) {
            instance.health = Health::Critical;
            instance.reason = "it is out of service".into();
        }
        // The libraries' own callers never call such an instance, however few others there are.
        instance.set_allows_panic(false);
        instance.metadata.insert(SOURCE_KEY.into(), source.into());
        let dropped_entries = copy_metadata(&mut instance, metadata);
        Ok(Registration { instance, dropped_entries })
    }
}

/// Returns a port, unless it is 0 or negative, as Java programs write one that is switched off.
fn optional_port(field: &str, port: Option<i64>) -> Result<Option<u16>, String> {
    let Some(port) = port.filter(|port| *port > 0) else { return Ok(None) };
    u16::try_from(port)
        .map(Some)
        .map_err(|_| format!("its {field} {port} is above the limit of {}", u16::MAX))
}

/// Returns an IP address, or a name that can be looked up.
fn host(address: &str) -> Result<String, String> {
    let literal = address.trim_matches(['[', ']']);
    // Java appends the interface to any IPv6 address. Only a link-local one needs it, and that is rejected later.
    let scoped = literal.split_once('%').and_then(|(ip, _)| ip.parse::<Ipv6Addr>().ok()).map(IpAddr::from);
    if let Some(ip) = scoped.or_else(|| literal.parse().ok()) {
        return Ok(ip.to_canonical().to_string());
    }
    // Unlike the registry, resolvers accept the underscores in the names of containers.
    let is_name = address.len() <= ADDRESS_BYTES_MAX
        && address.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_'))
        && address.bytes().any(|byte| byte.is_ascii_alphabetic());
    if !is_name {
        return Err("its address is neither an IP address nor a host name".into());
    }
    Ok(address.to_ascii_lowercase())
}

/// Names each of Dubbo's ports for its protocol, and prefers `tri` to `dubbo` as the main one.
fn add_dubbo_ports(instance: &mut Instance, metadata: &BTreeMap<String, String>) {
    let endpoints =
        metadata.get("dubbo.endpoints").and_then(|json| serde_json::from_str::<Vec<_>>(json).ok());
    for DubboEndpoint { port, protocol } in endpoints.into_iter().flatten().take(PORTS_MAX - 2) {
        let name = to_label(&protocol);
        if Some(port.get()) == instance.port("") && instance.protocol != "grpc" {
            // Triple is compatible with gRPC, and Envoy must call it with HTTP/2.
            instance.protocol = if name == "tri" { "grpc".into() } else { name.clone() };
        }
        instance.ports.entry(name).or_insert(port.get());
    }
    // A provider with both registers the port of `dubbo`, which neither Envoy nor the libraries can call.
    if let Some(tri) = instance.port("tri").filter(|_| instance.protocol == "dubbo") {
        instance.ports.insert("main".into(), tri);
        instance.protocol = "grpc".into();
    }
}

/// Copies the entries that fit, and returns how many do not.
fn copy_metadata(instance: &mut Instance, metadata: BTreeMap<String, String>) -> usize {
    let mut dropped = 0;
    let mut bytes_left = BYTES_MAX;
    for (key, value) in metadata {
        // With Quorate's own keys, an application could add health checks, or pose as another source.
        let is_allowed = !key.is_empty()
            && !key.starts_with("quorate:")
            && !key.starts_with("quorate-")
            && check_text("", &key, METADATA_KEY_BYTES_MAX).is_ok()
            && check_text("", &value, BYTES_MAX).is_ok();
        match bytes_left.checked_sub(key.len() + value.len()) {
            Some(rest) if is_allowed && instance.metadata.len() < ENTRIES_MAX => {
                bytes_left = rest;
                instance.metadata.insert(key, value);
            }
            _ => dropped += 1,
        }
    }
    dropped
}

#[cfg(test)]
mod tests {
    use quorate_core::registry::{Status, registration};
    use serde_json::{Value, json};

    use super::*;

    fn parse(record: &Value) -> Registration {
        let parsed = Registration::parse("zk", record.to_string().as_bytes()).expect("a valid record");
        registration::validate(&parsed.instance).expect("a valid instance");
        parsed
    }

    fn with_metadata(class: &str, metadata: Value) -> Value {
        json!({"address": "10.0.0.1", "port": 80, "payload": {"@class": class, "metadata": metadata}})
    }

    #[test]
    fn each_library_has_its_protocol_and_its_way_out_of_service() {
        let curator =
            parse(&json!({"address": "[::1]", "port": 80, "sslPort": 443, "payload": 7, "enabled": false}));
        assert_eq!(curator.instance.endpoint(""), "[::1]:443");
        assert_eq!((curator.instance.status(), &*curator.instance.protocol), (Status::Critical, "tls"));

        for (status, expected) in [("UP", Status::Passing), ("OUT_OF_SERVICE", Status::Critical)] {
            let spring =
                parse(&with_metadata("org.springframework.X", json!({"instance_status": status}))).instance;
            assert_eq!(
                (spring.status(), &*spring.protocol, spring.allows_panic()),
                (expected, "http", false)
            );
        }

        let endpoints = r#"[{"port":80,"protocol":"tri"},{"port":20880,"protocol":"dubbo"}]"#;
        let dubbo =
            parse(&with_metadata("org.apache.dubbo.X", json!({"dubbo.endpoints": endpoints}))).instance;
        assert_eq!(
            (&*dubbo.protocol, dubbo.port("tri"), dubbo.port("dubbo")),
            ("grpc", Some(80), Some(20880))
        );
    }

    #[test]
    fn tri_is_the_main_port_of_a_provider_that_registers_that_of_dubbo() {
        let dubbo = r#"{"port":80,"protocol":"dubbo"}"#;
        let provider =
            |endpoints: String| parse(&with_metadata("", json!({"dubbo.endpoints": endpoints}))).instance;
        let old = provider(format!("[{dubbo}]"));
        assert_eq!((&*old.protocol, old.port("")), ("dubbo", Some(80)));
        let both = provider(format!(r#"[{dubbo},{{"port":81,"protocol":"tri"}}]"#));
        assert_eq!((&*both.protocol, both.port(""), both.port("dubbo")), ("grpc", Some(81), Some(80)));
        assert_eq!(both.id, old.id);
    }

    #[test]
    fn only_a_link_local_address_needs_its_interface() {
        let instance = |address: &str| parse(&json!({"address": address, "port": 80})).instance;
        for address in ["fd00:9:0:0:0:0:0:1%eth0", "[fd00:9::1%2]"] {
            assert_eq!(instance(address), instance("fd00:9::1"));
        }
        assert!(instance("fe80::1%eth0").normalize_address().is_err());
    }

    #[test]
    fn reserved_and_excessive_metadata_is_dropped() {
        let mut metadata =
            json!({"quorate-source": "other", "quorate:checks": "[]", "a": "x\n", "b": "x".repeat(20_000)});
        (0..100).for_each(|number| metadata[format!("k{number}")] = number.into());
        let Registration { instance, dropped_entries } = parse(&with_metadata("", metadata));
        assert_eq!(instance.metadata[SOURCE_KEY], "zk");
        assert_eq!(instance.metadata["k0"], "0");
        assert_eq!(dropped_entries, 104 - (ENTRIES_MAX - 2));
    }

    #[test]
    fn a_record_needs_an_address_and_a_port() {
        let deep = "[".repeat(100_000);
        for data in [
            "",
            "{}",
            r#"{"address":"a"}"#,
            r#"{"address":"a b","port":1}"#,
            r#"{"address":"1","port":1}"#,
            &deep,
        ] {
            assert!(Registration::parse("zk", data.as_bytes()).is_err(), "{data:.40}");
        }
    }
}
