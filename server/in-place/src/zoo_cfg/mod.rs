//! Reads ZooKeeper's `zoo.cfg` and `myid` as Quorate's settings, so that a member can replace a ZooKeeper
//! server.
//!
//! `server.N=HOST:A:B` names ZooKeeper's quorum port A and election port B. Quorate uses A for peers and B
//! for gRPC clients, so no new port has to be opened. A security-related key that Quorate cannot enforce is
//! an error (see the `security` module). Any other unsupported key causes only a warning (see
//! `ignored_keys`). The `properties` module parses the file format, and `start_scripts` adds the keys of `java.env`
//! and its relatives.

mod check;
mod ignored_keys;
#[cfg(test)]
mod key_tests;
mod properties;
mod security;
mod shell;
mod start_scripts;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use quorate_config::{ConfigError, Settings};
use quorate_coordination::limits::Limits;
use quorate_core::text::{HostPort, decode_latin1};
use quorate_migrate::in_place::{Directory, MEMBER_DIR, RETIRED_ID_FILE, Source};
use quorate_storage::bootstrap_file;
use quorate_storage::files::DiskFiles;

pub use self::check::{Checked, check};
use self::start_scripts::Scripts;

/// ZooKeeper's default `tickTime`, in milliseconds.
const TICK_MS: u32 = 3_000;
/// The default port of ZooKeeper's AdminServer.
const ADMIN_PORT: u16 = 8080;
/// The member id given to ZooKeeper's server 0, because Quorate reserves the id 0.
const ID_OF_ZERO: u64 = 256;
/// The cluster name of members configured from `zoo.cfg`, which has no key for a cluster name.
const CLUSTER: &str = "zookeeper";
/// The wildcard address that covers both IPv4 and IPv6.
const WILDCARD_ADDRESS: &str = "[::]";
/// The `zoo.cfg` key that names the dynamic configuration file. With dynamic reconfiguration, ZooKeeper keeps
/// the `server.N` lines in that file.
const DYNAMIC: &str = "dynamicConfigFile";

/// The environment variables in which Java and the start scripts of Debian, Kafka and ZooKeeper take system
/// properties. Later ones win.
const JVM_FLAGS: [&str; 7] = [
    "JAVA_TOOL_OPTIONS",
    "JDK_JAVA_OPTIONS",
    "JAVA_OPTS",
    "KAFKA_OPTS",
    "SERVER_JVMFLAGS",
    "JVMFLAGS",
    "_JAVA_OPTIONS",
];
/// The system properties of ZooKeeper that do not start with `zookeeper.`.
const UNPREFIXED: [&str; 4] =
    ["jute.maxbuffer", "znode.container.", "readonlymode.enabled", security::JAAS_FILE];
/// The highest `jute.maxbuffer` that is honoured. A larger node would not fit in a response.
const BUFFER_BYTES_MAX: usize = 30 << 20;

/// Reads the `zoo.cfg` at `path`. Returns `settings` with unset values taken from the file, and a warning for
/// each ignored key.
///
/// # Errors
/// Fails if the file is unreadable or invalid. The error names the file and the key.
pub fn read(path: &Path, settings: Settings) -> Result<(Settings, Vec<String>), ConfigError> {
    let (file, scripts) = load(path)?;
    let malformed = |reason| ConfigError::Malformed { path: path.into(), reason };
    if let Some(blocker) = scripts.findings.iter().find(|finding| finding.blocking) {
        return Err(malformed(blocker.to_string()));
    }
    let mut warnings = properties::repeated(&open(path).unwrap_or_default());
    if file.keys.contains_key("server.0") && file.keys.contains_key(&format!("server.{ID_OF_ZERO}")) {
        warnings.push(format!("server.0 is ignored: server.{ID_OF_ZERO} has its member id; renumber one"));
    }
    let (base, ignored) =
        convert(file, &settings, open).map_err(|reason| malformed(scripts.locate(&reason)))?;
    warnings.extend(ignored.iter().map(|key| scripts.locate(&ignored_keys::warning_for(key))));
    warnings.extend(scripts.findings.iter().map(ToString::to_string));
    Ok((settings.or(base), warnings))
}

/// Returns the directories that the `zoo.cfg` at `path` names. They do not depend on this process's variables.
pub fn directory(path: &Path) -> Result<Directory, ConfigError> {
    let text = open(path).map_err(|source| ConfigError::Unreadable { path: path.into(), source })?;
    let mut file = File::new(&text, "");
    let mut take = |key| file.take(key).filter(|path| !path.is_empty()).map(PathBuf::from);
    let missing = || ConfigError::Malformed { path: path.into(), reason: "dataDir is missing".into() };
    Ok(Directory { data_dir: take("dataDir").ok_or_else(missing)?, log_dir: take("dataLogDir") })
}

/// Returns the names of this process's variables that set security keys.
pub fn security_variables() -> Vec<String> {
    let has_security_key =
        |flags: String| File::new("", &flags).keys.keys().any(|key| security::is_security_key(key));
    JVM_FLAGS
        .into_iter()
        .filter(|name| std::env::var(name).is_ok_and(has_security_key))
        .map(String::from)
        .collect()
}

/// Collects the keys of the file, this process's environment and the start scripts. The earlier of these wins.
fn load(path: &Path) -> Result<(File, Scripts), ConfigError> {
    let text = open(path).map_err(|source| ConfigError::Unreadable { path: path.into(), source })?;
    let mut file = File::new(&text, &JVM_FLAGS.map(|name| std::env::var(name).unwrap_or_default()).join(" "));
    let scripts = Scripts::merge(path, &mut file);
    Ok((file, scripts))
}

fn open(path: &Path) -> io::Result<String> {
    decode_latin1(&std::fs::read(path)?).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Parses the text of a `zoo.cfg`, and returns its settings and the ignored keys. `open` reads the files that
/// it refers to.
///
/// # Errors
/// Returns a message that names the missing or invalid key.
pub fn parse(
    text: &str,
    open: impl Fn(&Path) -> io::Result<String>,
) -> Result<(Settings, Vec<String>), String> {
    convert(File::new(text, ""), &Settings::default(), open)
}

/// Converts `file` to settings, and returns the ignored keys too. `given` holds the settings from
/// flags and environment variables. The caller later lets those override the returned settings.
fn convert(
    mut file: File,
    given: &Settings,
    open: impl Fn(&Path) -> io::Result<String>,
) -> Result<(Settings, Vec<String>), String> {
    let data_dir = file.take("dataDir").filter(|path| !path.is_empty());
    let data_dir = data_dir.map(PathBuf::from).ok_or("dataDir is missing")?;
    let tick: u32 = file.number("tickTime")?.unwrap_or(TICK_MS);
    if let Some(path) = file.take(DYNAMIC) {
        file.add_dynamic(&path, &open)?;
    }
    let hosts = file.hosts();
    let servers = file.servers()?;
    let my_id = data_dir.join("myid");
    let id_text = match open(&my_id) {
        Ok(text) if id_of(text.trim()).is_some() => Ok(text),
        unusable => open(&data_dir.join(RETIRED_ID_FILE)).or(unusable),
    };
    // `myid` can be a link into ZooKeeper's package. A member that has data knows its id.
    let stored = || {
        let directory = given.data_dir.clone().unwrap_or_else(|| data_dir.join(MEMBER_DIR));
        let record = bootstrap_file::read(&DiskFiles, &directory).ok()??;
        (record.is_member && servers.contains_key(&record.id)).then(|| record.id.to_string())
    };
    let given_id = given.member_id.filter(|id| servers.contains_key(id)).map(|id| id.to_string());
    let id_text = match id_text {
        Ok(text) if id_of(text.trim()).is_some() => Ok(text),
        unusable => stored().or(given_id).map_or(unusable, Ok),
    };
    let member = match (id_text, servers.is_empty()) {
        // ZooKeeper's container images give a standalone server the id 1.
        (Ok(text), true) if text.trim() == "1" => Some(1),
        // A `myid` file suggests that this server belongs to an ensemble. Without `server.N` lines, each of
        // its servers would bootstrap a separate cluster, so reject the file.
        (Ok(text), true) => {
            return Err(format!(
                "{} contains {:?}, but there are no server.N lines for its ensemble; add those lines (or \
                 {DYNAMIC}, if they are in a separate file), or remove myid if this is a standalone server",
                my_id.display(),
                text.trim()
            ));
        }
        (Ok(text), false) => {
            let id = id_of(text.trim());
            Some(id.ok_or_else(|| format!("myid: {:?} is not a number", text.trim()))?)
        }
        (Err(error), true) if error.kind() == io::ErrorKind::NotFound => Some(1),
        // With a single `server.N` line, ZooKeeper runs standalone and needs no id.
        (Err(error), false) if error.kind() == io::ErrorKind::NotFound && hosts.len() == 1 => {
            servers.keys().next().copied()
        }
        (Err(error), false) if error.kind() == io::ErrorKind::NotFound => {
            return Err(format!("{} is missing; it must contain this server's id", my_id.display()));
        }
        (Err(error), _) => return Err(format!("{}: {error}", my_id.display())),
    };
    let own = member.and_then(|member| servers.get(&member).cloned());
    if own.is_none() && !servers.is_empty() {
        return Err(format!("there is no server.{} line for the id in myid", member.unwrap_or(0)));
    }
    let own_client = own.as_ref().and_then(|own| own.zookeeper.clone());
    let (own_address, own_port) = own_client.map_or((None, None), |(address, port)| (address, Some(port)));
    let is_static_port = own_port.is_none();
    let port = file.take("clientPort").or(own_port);
    let address =
        file.take("clientPortAddress").or(own_address).map_or_else(|| WILDCARD_ADDRESS.into(), bracketed);
    let admin: Option<u16> = file.number("admin.serverPort")?;
    // The HTTP port cannot be disabled, so use an ephemeral port if the admin server is off.
    let is_admin_off =
        file.take("admin.enableServer").is_some_and(|value| value.eq_ignore_ascii_case("false"));
    let admin = if is_admin_off { Some(0) } else { admin };
    let secure = file.take("secureClientPort");
    let secure_address =
        file.take("secureClientPortAddress").map_or_else(|| WILDCARD_ADDRESS.into(), bracketed);
    let reconfig = file.take("reconfigEnabled").map(|value| value.eq_ignore_ascii_case("true"));
    let initial_members = servers
        .iter()
        .filter(|(_, server)| !server.is_observer)
        .map(|(id, server)| format!("{id}={}/{}", server.peer, server.client));
    let connections: Option<usize> = file.number("maxClientCnxns")?;
    // If ZooKeeper serves clients on one address only, gRPC clients must not get in on another.
    let bound = if port.is_some() { &address } else { &secure_address };
    let is_restricted =
        !["0.0.0.0", WILDCARD_ADDRESS].contains(&bound.as_str()) && given.client_listen.is_none();
    let own_grpc_port = own.as_ref().map(|own| HostPort::with_optional_host(&own.client).port);
    let restricted = own_grpc_port.filter(|_| is_restricted).map(|port| format!("{bound}:{port}"));
    let listens_on_all = file.flag("quorumListenOnAllIPs")?;
    let listen = |address: &String| match HostPort::split(address) {
        Some(HostPort { port, .. }) if listens_on_all => format!("{WILDCARD_ADDRESS}:{port}"),
        _ => address.clone(),
    };
    let mut settings = Settings {
        join: own.as_ref().is_some_and(|own| own.is_observer).then_some(true),
        member_id: member,
        data_dir: Some(data_dir.join(MEMBER_DIR)),
        initial_cluster: (!servers.is_empty()).then(|| initial_members.collect::<Vec<_>>().join(",")),
        cluster_name: Some(CLUSTER.into()),
        peer_listen: own.as_ref().map(|own| listen(&own.peer)),
        client_listen: restricted.clone().or(own.as_ref().map(|own| listen(&own.client))),
        client_advertise: restricted,
        http_listen: admin.map(|port| format!("127.0.0.1:{port}")),
        zookeeper_listen: port.map(|port| format!("{address}:{port}")),
        zookeeper_tls_listen: secure.map(|port| format!("{secure_address}:{port}")),
        zookeeper_reconfig: reconfig,
        zoo_cfg_static_port: Some(is_static_port),
        // In ZooKeeper, 0 means unlimited.
        zookeeper_connections: connections.map(|count| if count == 0 { usize::MAX } else { count }),
        session_timeout_min_ms: Some(file.number("minSessionTimeout")?.unwrap_or(tick.saturating_mul(2))),
        session_timeout_max_ms: Some(file.number("maxSessionTimeout")?.unwrap_or(tick.saturating_mul(20))),
        ..Settings::default()
    };
    security::convert(
        &mut file,
        &security::Context { given, hosts, has_admin_server: !is_admin_off, open: &open },
        &mut settings,
    )?;
    convert_buffer_size(&mut file, given, &mut settings)?;
    settings.zoo_cfg_source = convert_source(&mut file, data_dir, given, &settings)?;
    let restricts_clients = settings.client_tls.is_some() || settings.zookeeper_required_auth.is_some();
    if let Some(port) = admin.or(Some(ADMIN_PORT)).filter(|_| !is_admin_off && !restricts_clients)
        && let Some(address) = file.take("admin.serverAddress")
    {
        settings.http_listen = Some(format!("{}:{port}", bracketed(address)));
    }
    Ok((settings, file.keys.into_keys().collect()))
}

/// Returns the files to import. A member on another port has none, because only holding ZooKeeper's port proves
/// that ZooKeeper has stopped.
fn convert_source(
    file: &mut File,
    data_dir: PathBuf,
    given: &Settings,
    own: &Settings,
) -> Result<Option<Source>, String> {
    let port = |settings: &Settings| {
        let address = match own.zookeeper_listen {
            Some(_) => &settings.zookeeper_listen,
            None => &settings.zookeeper_tls_listen,
        };
        Some(HostPort::with_optional_host(address.as_ref()?).port.to_owned())
    };
    if port(given).zip(port(own)).is_some_and(|(given, own)| given != own) {
        // Put the key back, so that it gets a warning.
        file.keys.insert("clientPort".into(), String::new());
        return Ok(None);
    }
    let log_dir = file.keys.get("dataLogDir").filter(|path| !path.is_empty()).map(PathBuf::from);
    Ok(Some(Source {
        directory: Directory { data_dir, log_dir },
        enforces_quota: file.take("enforceQuota").is_some_and(|value| value.eq_ignore_ascii_case("true")),
        ignores_digest: file.take("digest.enabled").is_some_and(|value| !value.eq_ignore_ascii_case("true")),
        has_legacy_ttls: file.flag("emulate353TTLNodes")?,
        is_hierarchical: file.keys.keys().any(|key| key.starts_with("group.")),
    }))
}

/// Converts `jute.maxbuffer` to Quorate's size limits. In ZooKeeper it limits the size of a request, and
/// thereby also the size of a znode.
fn convert_buffer_size(file: &mut File, given: &Settings, settings: &mut Settings) -> Result<(), String> {
    const KEY: &str = "jute.maxbuffer";
    let Some(text) = file.keys.get(KEY) else { return Ok(()) };
    let bytes =
        text.strip_prefix("0x").map_or_else(|| text.parse(), |digits| usize::from_str_radix(digits, 16));
    let bytes = bytes.map_err(|_| format!("{KEY} = {text:?} is not a number of bytes"))?;
    // Leave a value that is too high in the file, so that it gets a warning.
    if bytes <= BUFFER_BYTES_MAX {
        file.take(KEY);
    }
    let bytes = bytes.min(BUFFER_BYTES_MAX);
    settings.zookeeper_frame_bytes = Some(bytes);
    let defaults = Limits::default();
    if bytes > defaults.znode_bytes && given.request_bytes.is_none() {
        settings.znode_bytes = Some(bytes);
        // A command is larger than its request, because it also holds the client's identities.
        settings.request_bytes = Some(defaults.request_bytes.max(bytes + (1 << 20)));
    }
    Ok(())
}

/// Encloses an IPv6 address in brackets, so that a port can be appended.
fn bracketed(address: String) -> String {
    match address.contains(':') && !address.starts_with('[') {
        true => format!("[{address}]"),
        false => address,
    }
}

fn id_of(text: &str) -> Option<u64> {
    text.parse().ok().map(|id| if id == 0 { ID_OF_ZERO } else { id })
}

#[derive(Clone)]
struct File {
    keys: BTreeMap<String, String>,
}

#[derive(Clone)]
struct Server {
    is_observer: bool,
    peer: String,
    client: String,
    /// The optional address and the port for ZooKeeper clients.
    zookeeper: Option<(Option<String>, String)>,
}

impl File {
    /// Combines the file's keys with the system properties that ZooKeeper would read. The file wins.
    fn new(text: &str, jvm_flags: &str) -> File {
        let mut keys = BTreeMap::new();
        let flags = jvm_flags.split_whitespace().filter_map(|flag| flag.strip_prefix("-D")?.split_once('='));
        for (name, value) in flags {
            let key = name
                .strip_prefix("zookeeper.")
                .or(UNPREFIXED.iter().any(|start| name.starts_with(start)).then_some(name));
            keys.extend(key.map(|key| (key.to_owned(), value.to_owned())));
        }
        let in_file = properties::parse(text);
        for (key, value) in &in_file {
            // ZooKeeper's manual writes many keys with this prefix, although they have no effect in that form.
            // Honour the intent, unless that would grant rights.
            let plain = key
                .strip_prefix("zookeeper.")
                .filter(|plain| !plain.contains("super") && !in_file.contains_key(*plain));
            keys.insert(plain.unwrap_or(key).to_owned(), value.clone());
        }
        File { keys }
    }

    /// Removes a Boolean key and returns its value, or false if the key is missing.
    fn flag(&mut self, key: &str) -> Result<bool, String> {
        let Some(text) = self.take(key) else { return Ok(false) };
        text.to_lowercase().parse().map_err(|_| format!("{key} = {text:?} is not true or false"))
    }

    /// Returns the host of each `server.N` line, including those of observers.
    fn hosts(&self) -> Vec<String> {
        let lines = self.keys.iter().filter(|(key, _)| key.starts_with("server."));
        let host = |line: &str| match line.strip_prefix('[') {
            Some(rest) => rest.split(']').next().map(str::to_owned),
            None => line.split(':').next().map(str::to_owned),
        };
        lines.filter_map(|(_, line)| host(line)).collect()
    }

    fn take(&mut self, key: &str) -> Option<String> {
        self.keys.remove(key)
    }

    fn number<N: std::str::FromStr>(&mut self, key: &str) -> Result<Option<N>, String> {
        // ZooKeeper takes -1 for the default.
        let Some(text) = self.take(key).filter(|text| text != "-1") else { return Ok(None) };
        text.parse().map(Some).map_err(|_| format!("{key} = {text:?} is not a number or is out of range"))
    }

    /// Adds the keys of the dynamic configuration file. As in ZooKeeper, a relative path starts at the
    /// working directory.
    fn add_dynamic(&mut self, path: &str, open: &impl Fn(&Path) -> io::Result<String>) -> Result<(), String> {
        if let Some(key) = self.keys.keys().find(|key| key.starts_with("server.")) {
            return Err(format!(
                "{key} and {DYNAMIC} are both set; only {DYNAMIC} may list servers, so remove one of them"
            ));
        }
        let at = |reason: String| format!("{DYNAMIC} = {path:?}: {reason}");
        let text = open(Path::new(path)).map_err(|error| at(error.to_string()))?;
        let mut dynamic = properties::parse(&text);
        // Drop ZooKeeper's configuration version: Quorate versions its membership separately.
        dynamic.remove("version");
        self.keys.extend(dynamic);
        Ok(())
    }

    /// Parses the `server.N` lines, and removes those of voters. Those of observers get a warning.
    fn servers(&mut self) -> Result<BTreeMap<u64, Server>, String> {
        let lines: Vec<_> = self.keys.extract_if(.., |key, _| key.starts_with("server.")).collect();
        let mut servers = BTreeMap::new();
        for (key, value) in lines {
            let bad =
                || format!("{key} = {value:?} is invalid; expected HOST:PORT:PORT[:ROLE][;[ADDRESS:]PORT]");
            let id = id_of(&key["server.".len()..]).ok_or_else(bad)?;
            let (members, clients) = match value.split_once(';') {
                Some((members, clients)) => (members, Some(clients)),
                None => (value.as_str(), None),
            };
            // Of several addresses (`multiAddress.enabled`), only the first is used.
            let is_observer = members.to_ascii_lowercase().ends_with(":observer");
            let members = members.split('|').next().unwrap_or(members);
            let mut parts = members.rsplit(':').peekable();
            parts.next_if(|part| part.parse::<u16>().is_err());
            let (second, first) = (parts.next().ok_or_else(bad)?, parts.next().ok_or_else(bad)?);
            let host = parts.rev().collect::<Vec<_>>().join(":");
            if host.is_empty() || [first, second].iter().any(|port| port.parse::<u16>().is_err()) {
                return Err(bad());
            }
            if is_observer {
                self.keys.insert(key.clone(), value.clone());
            }
            let zookeeper = clients.map(|clients| match HostPort::split(clients) {
                Some(HostPort { host, port, .. }) => (Some(host.trim().to_owned()), port.trim().to_owned()),
                None => (None, clients.trim().to_owned()),
            });
            let is_one = clients.is_none_or(|clients| !clients.contains(';'));
            if !is_one || zookeeper.as_ref().is_some_and(|(_, port)| port.parse::<u16>().is_err()) {
                return Err(bad());
            }
            let (peer, client) = (format!("{host}:{first}"), format!("{host}:{second}"));
            servers.insert(id, Server { is_observer, peer, client, zookeeper });
        }
        Ok(servers)
    }
}

#[cfg(test)]
mod tests {
    use quorate_transport::security::ClientAuth;

    use super::*;

    /// Returns an `open` function that serves the given `(path, content)` pairs.
    fn files<'a>(files: &'a [(&str, &str)]) -> impl Fn(&Path) -> io::Result<String> + 'a {
        move |path| match files.iter().find(|(name, _)| Path::new(name) == path) {
            Some((_, text)) => Ok((*text).into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    #[test]
    fn a_typical_file_is_converted_to_settings() {
        let text = "# three servers\ntickTime=1000\ndataDir=/data/zk\nclientPort=2181\ninitLimit=5\nsyncLimit=2\n\
                    maxClientCnxns=0\nadmin.enableServer=false\nadmin.serverPort=8080\nautopurge.purgeInterval=1\n\
                    server.1=a:2888:3888\nserver.2=b:2888:3888:participant;2181\nserver.3=c:2888:3888:observer\n";
        let (settings, ignored) = parse(text, files(&[("/data/zk/myid", "2\n")])).expect("parses");
        assert_eq!(settings.member_id, Some(2));
        assert_eq!(settings.data_dir, Some("/data/zk/quorate".into()));
        assert_eq!(settings.initial_cluster.as_deref(), Some("1=a:2888/a:3888,2=b:2888/b:3888"));
        assert_eq!(settings.peer_listen.as_deref(), Some("b:2888"));
        assert_eq!(settings.zookeeper_listen.as_deref(), Some("[::]:2181"));
        assert_eq!(settings.zookeeper_connections, Some(usize::MAX));
        assert_eq!(settings.http_listen.as_deref(), Some("127.0.0.1:0"));
        assert_eq!(
            (settings.session_timeout_min_ms, settings.session_timeout_max_ms),
            (Some(2000), Some(20000))
        );
        assert_eq!(ignored, ["autopurge.purgeInterval", "initLimit", "server.3", "syncLimit"]);
        settings.into_config().expect("valid settings");
    }

    #[test]
    fn a_secure_port_uses_pem_stores() {
        let text = "dataDir=/d\nclientPort=2181\nsecureClientPort=2281\nreconfigEnabled=true\n\
                    ssl.keyStore.location=/tls/member.pem\nssl.trustStore.location=/tls/ca.pem\nssl.clientAuth=want\n";
        let (settings, ignored) = parse(text, files(&[])).expect("parses");
        assert!(ignored.is_empty());
        let config = settings.into_config().expect("valid settings");
        let (address, files) = config.zookeeper_tls_listen.zip(config.tls.files).expect("a secure port");
        assert_eq!(address, "[::]:2281");
        assert_eq!((files.certificate, files.key), ("/tls/member.pem".into(), "/tls/member.pem".into()));
        assert_eq!(
            (files.authorities, config.tls.client_auth),
            (Some("/tls/ca.pem".into()), ClientAuth::Want)
        );
        assert!(config.zookeeper_reconfig);
    }

    #[test]
    fn stores_without_a_secure_port_are_reported_as_ignored() {
        let text = "dataDir=/d\nclientPort=2181\nssl.keyStore.location=/tls/own.pem\n\
                    ssl.trustStore.location=/tls/ca.pem\n";
        let with = |settings: Settings| {
            let (base, ignored) = convert(File::new(text, ""), &settings, files(&[])).expect("parses");
            (settings.or(base).into_config().expect("valid settings"), ignored)
        };
        let (config, ignored) = with(Settings::default());
        assert_eq!(config.zookeeper_tls_listen, None);
        assert_eq!(ignored, ["ssl.keyStore.location", "ssl.trustStore.location"]);
        // The secure port can also come from a flag.
        let flags = Settings { zookeeper_tls_listen: Some("0.0.0.0:2281".into()), ..Settings::default() };
        let (config, ignored) = with(flags);
        assert_eq!(config.tls.files.expect("a secure port").certificate, PathBuf::from("/tls/own.pem"));
        assert!(ignored.is_empty(), "{ignored:?}");
    }

    #[test]
    fn a_standalone_server_needs_no_myid() {
        let (settings, ignored) = parse("dataDir=/d\nclientPort=2181\n", files(&[])).expect("parses");
        assert_eq!((settings.member_id, settings.initial_cluster.clone()), (Some(1), None));
        assert!(ignored.is_empty());
        settings.into_config().expect("valid settings");
    }

    #[test]
    fn members_are_read_from_the_dynamic_config_file() {
        // ZooKeeper leaves these two files after a reconfig. The `version` line appears if an operator copied
        // the file from /zookeeper/config.
        let text = "dataDir=/d\nreconfigEnabled=true\ndynamicConfigFile=conf/zoo.cfg.dynamic.100000000\n";
        let dynamic = "server.1=a:2888:3888:participant;0.0.0.0:2181\nserver.2=b:2888:3888:participant;10.0.0.2:2182\n\
                       server.3=c:2888:3888:OBSERVER;2181\nversion=100000000\n";
        let open = [("/d/myid", "2\n"), ("conf/zoo.cfg.dynamic.100000000", dynamic)];
        let (settings, ignored) = parse(text, files(&open)).expect("parses");
        assert_eq!(settings.member_id, Some(2));
        assert_eq!(settings.initial_cluster.as_deref(), Some("1=a:2888/a:3888,2=b:2888/b:3888"));
        assert_eq!(settings.zookeeper_listen.as_deref(), Some("10.0.0.2:2182"));
        assert_eq!(ignored, ["server.3"]);
        settings.into_config().expect("valid settings");
        let missing = parse(text, files(&open[..1])).expect_err("the file is invalid");
        assert!(missing.contains("conf/zoo.cfg.dynamic.100000000"), "{missing}");
    }

    #[test]
    fn a_myid_without_server_lines_is_rejected() {
        let text = "dataDir=/d\nclientPort=2181\n";
        let rejected = parse(text, files(&[("/d/myid", "3\n")])).expect_err("the file is invalid");
        assert!(rejected.contains("/d/myid") && rejected.contains("dynamicConfigFile"), "{rejected}");
        let (alone, _) = parse(text, files(&[("/d/myid", "1\n")])).expect("a standalone server");
        assert_eq!(alone.member_id, Some(1));
        let unreadable = |_: &Path| Err(io::ErrorKind::PermissionDenied.into());
        assert!(parse(text, unreadable).expect_err("the file is invalid").contains("/d/myid"));
    }

    #[test]
    fn keys_are_interpreted_as_in_zookeeper() {
        let text = "dataDir=/d\nclientPort=2181\nclientPortAddress=::1\nsecureClientPort=2281\n\
                    ssl.keyStore.location=/own.pem\nDigestAuthenticationProvider.superDigest=super:x\n";
        let (settings, _) = parse(text, files(&[])).expect("parses");
        assert_eq!(settings.zookeeper_listen.as_deref(), Some("[::1]:2181"));
        assert_eq!(
            settings.zookeeper_tls_listen.as_deref(),
            Some("[::]:2281"),
            "clientPortAddress must not apply to the secure port"
        );
        assert_eq!(settings.super_digest.as_deref(), Some("super:x"));
        let timeouts = (settings.session_timeout_min_ms, settings.session_timeout_max_ms);
        assert_eq!(timeouts, (Some(6_000), Some(60_000)));
    }

    #[test]
    fn a_single_server_line_needs_no_myid() {
        let (settings, _) = parse("dataDir=/d\nserver.7=a:1:2;10.0.0.1:3\n", files(&[])).expect("parses");
        assert_eq!((settings.member_id, settings.peer_listen.as_deref()), (Some(7), Some("a:1")));
        assert_eq!(settings.client_listen.as_deref(), Some("10.0.0.1:2"), "gRPC uses the clients' address");
    }

    #[test]
    fn jute_maxbuffer_sets_the_limits_of_frames_and_nodes() {
        let limits = |line: &str, flags: &str| {
            let text = format!("dataDir=/d\n{line}");
            let (settings, ignored) =
                convert(File::new(&text, flags), &Settings::default(), files(&[])).expect("parses");
            let config = settings.into_config().expect("valid settings");
            (config.zookeeper.frame_bytes, config.limits.znode_bytes, ignored.len())
        };
        assert_eq!(limits("jute.maxbuffer=8000000", ""), (8_000_000, 8_000_000, 0));
        assert_eq!(limits("", "-Xmx1g -Djute.maxbuffer=0x9fffff"), (0x9f_ffff, 0x9f_ffff, 0));
        assert_eq!(limits("jute.maxbuffer=4096", ""), (4096, 1 << 20, 0));
        assert_eq!(limits("jute.maxbuffer=536870912", ""), (BUFFER_BYTES_MAX, BUFFER_BYTES_MAX, 1));
    }

    #[test]
    fn ids_may_begin_with_zero() {
        let text = "dataDir=/d\nserver.0=a:1:2;3\nserver.1=b:1:2;3\n";
        let (settings, _) = parse(text, files(&[("/d/myid", "0")])).expect("parses");
        assert_eq!(settings.member_id, Some(256));
        assert_eq!(settings.initial_cluster.as_deref(), Some("1=b:1/b:2,256=a:1/a:2"));
        settings.into_config().expect("valid settings");
    }

    #[test]
    fn errors_name_the_invalid_key() {
        let rejected = |text: &str| parse(text, files(&[])).expect_err("the file is invalid");
        assert!(rejected("clientPort=2181").contains("dataDir"));
        assert!(rejected("dataDir=/d\ntickTime=soon").contains("tickTime"));
        assert!(rejected("dataDir=/d\nserver.1=a:x:y").contains("server.1"));
        assert!(rejected("dataDir=/d\nserver.1=a:1:2\nserver.2=b:1:2").contains("myid"));
        assert!(rejected("dataDir").contains("dataDir"));
        assert!(rejected("dataDir=/d\nserver.1=a:1:2;b:2181;b:2281").contains("server.1"));
        assert!(rejected("dataDir=/d\ndynamicConfigFile=f\nserver.1=a:1:2").contains("server.1"));
    }
}
