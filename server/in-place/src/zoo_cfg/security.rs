//! Converts the security keys of a `zoo.cfg` to Quorate's settings. If a key cannot be enforced, the member
//! does not start.
//!
//! The file's restrictions are also applied to Quorate's gRPC port and administrative commands, which
//! ZooKeeper does not have. Otherwise clients could bypass the restrictions through them.

use std::io;
use std::path::{Path, PathBuf};

use quorate_config::Settings;
use quorate_transport::security::cipher_suites::TlsVersion;
use quorate_transport::security::key_store::StorePasswords;
use quorate_transport::security::{AdminAccess, ClientAuth, TlsMode};

use super::File;

/// The prefixes of the TLS keys in `zoo.cfg`: `ssl.quorum.` for connections between servers, and `ssl.` for
/// clients.
const TLS_PREFIXES: [&str; 2] = ["ssl.quorum.", "ssl."];
/// The accepted TLS keys, without their prefix. Each is either converted to a setting, or can be ignored
/// without weakening security. Any other TLS key is an error.
const TLS_KEYS: [&str; 20] = [
    "keyStore.location",
    "keyStore.password",
    "keyStore.passwordPath",
    "keyStore.type",
    "trustStore.location",
    "trustStore.password",
    "trustStore.passwordPath",
    "trustStore.type",
    "protocol",
    "enabledProtocols",
    "ciphersuites",
    "clientAuth",
    "hostnameVerification",
    "clientHostnameVerification",
    "allowReverseDnsLookup",
    "crl",
    "ocsp",
    "authProvider",
    "handshakeDetectionTimeoutMillis",
    "sslProvider",
];
/// Security keys for which Quorate supports only one value, as `(key, supported value, reason)`.
const FIXED: [(&str, &str, &str); 10] = [
    ("allowSaslFailedClients", "false", "a failed SASL exchange always closes the connection"),
    ("ssl.ocsp", "false", "OCSP is not supported; use revocation lists (tls_crl)"),
    ("ssl.quorum.ocsp", "false", "OCSP is not supported; use revocation lists (tls_crl)"),
    (
        "ssl.clientHostnameVerification",
        "false",
        "Quorate does not verify the host name in a client certificate",
    ),
    ("ssl.authProvider", "x509", "client certificates always use the x509 authentication provider"),
    ("fips-mode", "false", "Quorate's cryptography is not FIPS-validated"),
    ("DigestAuthenticationProvider.enabled", "true", "the digest scheme cannot be disabled"),
    ("DigestAuthenticationProvider.digestAlg", "SHA1", "digest identities always use SHA1"),
    (
        "sasl.serverconfig",
        "Server",
        "only the JAAS section named Server is read, so rename your section to Server",
    ),
    ("security.auth_to_local", "DEFAULT", "custom mapping rules for Kerberos principals are not supported"),
];
/// The prefixes of keys that cannot be enforced with any value, each with the reason.
const UNSUPPORTED: [(&str, &str); 6] = [
    ("ensembleAuthName", "the authentication scheme ensemble is not supported"),
    ("letAnySaslUserDoX", "a sasl ACL matches only the user that it names"),
    (
        "SASLAuthenticationProvider.superPassword",
        "users come only from the JAAS file (add one, and set superUser)",
    ),
    (
        "requireClientAuthScheme",
        "it has no effect in ZooKeeper either (to require SASL, set sessionRequireClientSASLAuth=true)",
    ),
    ("metricsProvider.ssl.", "metrics are served on the HTTP port; set http_tls"),
    ("metricsProvider.httpsPort", "metrics are served on the HTTP port; set http_tls"),
];
/// The package of ZooKeeper's own authentication providers.
const PROVIDER_PACKAGE: &str = "org.apache.zookeeper.server.auth.";
/// The ZooKeeper authentication providers whose schemes Quorate implements, by the start of their Java class
/// names.
const PROVIDERS: [&str; 4] = ["SASL", "X509", "Digest", "IP"];
/// The Java system property that names the JAAS file.
pub(super) const JAAS_FILE: &str = "java.security.auth.login.config";

/// The prefixes of the keys that restrict or authenticate clients and servers, apart from `FIXED` and `UNSUPPORTED`.
const SECURITY_PREFIXES: [&str; 21] = [
    "ssl",
    "secureClientPort",
    "clientPortAddress",
    "portUnification",
    "client.portUnification",
    "quorum.auth.",
    "enforce.auth.",
    "sessionRequireClientSASLAuth",
    "authProvider.",
    "DigestAuthenticationProvider.",
    "X509AuthenticationProvider.",
    "superUser",
    "superDigest",
    "skipACL",
    "kerberos.remove",
    "audit.enable",
    "4lw.",
    "admin.forceHttps",
    "admin.portUnification",
    "admin.needClientAuth",
    JAAS_FILE,
];

/// Returns whether a member must not start without knowing the value of `key`.
pub(super) fn is_security_key(key: &str) -> bool {
    let prefixes = SECURITY_PREFIXES.into_iter().chain(UNSUPPORTED.map(|(prefix, _)| prefix));
    prefixes.chain(FIXED.map(|(key, ..)| key)).any(|prefix| key.starts_with(prefix))
}

/// The additional inputs that are needed to convert the security keys of a `zoo.cfg` to Quorate's settings.
pub(super) struct Context<'a> {
    /// The settings from flags and environment variables, which override the file.
    pub given: &'a Settings,
    /// The hosts of all `server.N` lines.
    pub hosts: Vec<String>,
    /// Whether ZooKeeper's AdminServer is enabled.
    pub has_admin_server: bool,
    /// Reads a file that the `zoo.cfg` refers to.
    pub open: &'a dyn Fn(&Path) -> io::Result<String>,
}

/// Removes the security keys from `file`, and adds their equivalents to `settings`.
///
/// # Errors
/// A message that names a key that cannot be enforced.
pub(super) fn convert(file: &mut File, context: &Context<'_>, settings: &mut Settings) -> Result<(), String> {
    reject_unsupported(file, context)?;
    let given = context.given;
    let has_plain_port = settings.zookeeper_listen.is_some() || given.zookeeper_listen.is_some();
    let is_port_unified = has_plain_port && file.flag("client.portUnification")?;
    settings.zoo_cfg_port_unification = Some(is_port_unified);
    let has_tls_port =
        is_port_unified || settings.zookeeper_tls_listen.is_some() || given.zookeeper_tls_listen.is_some();
    let is_tls_only = settings.zookeeper_tls_listen.is_some() && settings.zookeeper_listen.is_none();
    settings.client_tls = is_tls_only.then_some(TlsMode::Required);
    convert_peers(file, context, is_tls_only, settings)?;
    if context.has_admin_server {
        let (is_forced, is_unified) = (file.flag("admin.forceHttps")?, file.flag("admin.portUnification")?);
        settings.http_tls = is_forced.then_some(TlsMode::Required).or(is_unified.then_some(TlsMode::Both));
    }
    let modes = [
        given.client_tls.or(settings.client_tls),
        given.peer_tls.or(settings.peer_tls),
        given.http_tls.or(settings.http_tls),
    ];
    // Without a TLS port the stores are unused. ZooKeeper accepts such a file, so they are reported as ignored.
    if has_tls_port || modes.iter().flatten().any(|mode| *mode != TlsMode::Off) {
        convert_tls(file, context, settings)?;
    }
    convert_authentication(file, given, settings)?;
    if file.flag("audit.enable")? {
        settings.audit_log = settings.data_dir.as_ref().map(|data| data.with_file_name("quorate-audit.log"));
    }
    // ZooKeeper always enables `srvr`, and `isro` with its read-only mode, which a member always has.
    settings.zookeeper_commands =
        file.take("4lw.commands.whitelist").map(|words| format!("{words},srvr,isro"));
    let is_secured = is_port_unified
        || settings.zookeeper_tls_listen.is_some()
        || settings.peer_tls.is_some()
        || settings.zookeeper_required_auth.is_some()
        || settings.zookeeper_jaas_file.is_some()
        || settings.super_digest.is_some()
        || settings.super_identities.is_some();
    // No ZooKeeper client can bypass ACLs with a snapshot, or change the membership without permission.
    settings.admin_access = is_secured.then_some(AdminAccess::Roles);
    Ok(())
}

fn reject_unsupported(file: &mut File, context: &Context<'_>) -> Result<(), String> {
    let reject = |key: &str, reason: &str| {
        Err(format!("{key} cannot be enforced: {reason}; remove the key to start without it"))
    };
    for (key, allowed, reason) in FIXED {
        if file.take(key).is_some_and(|value| !value.eq_ignore_ascii_case(allowed)) {
            return reject(key, reason);
        }
    }
    if file.take("skipACL").is_some_and(|value| value == "yes") {
        return reject("skipACL", "ACLs are always checked, so clients need the rights that they use");
    }
    for (key, value) in &file.keys {
        if let Some((_, reason)) = UNSUPPORTED.iter().find(|(prefix, _)| key.starts_with(prefix)) {
            return reject(key, reason);
        }
        if TLS_PREFIXES
            .iter()
            .find_map(|prefix| key.strip_prefix(prefix))
            .is_some_and(|name| !TLS_KEYS.contains(&name))
        {
            return reject(key, "this TLS setting is not supported");
        }
        let provider = value
            .strip_prefix(PROVIDER_PACKAGE)
            .and_then(|class| class.strip_suffix("AuthenticationProvider"));
        if key.starts_with("authProvider.") && !provider.is_some_and(|name| PROVIDERS.contains(&name)) {
            return reject(key, "only the schemes sasl, x509, digest and ip are supported");
        }
    }
    for key in ["ssl.crl", "ssl.quorum.crl"] {
        if file.flag(key)? && context.given.tls_crl.is_none() {
            return reject(key, "Quorate does not download revocation lists (pass them with --tls-crl FILE)");
        }
    }
    if context.has_admin_server && file.flag("admin.needClientAuth")? {
        return reject(
            "admin.needClientAuth",
            "Quorate does not support this key on its HTTP port, which replaces the AdminServer",
        );
    }
    Ok(())
}

fn convert_peers(
    file: &mut File,
    context: &Context<'_>,
    is_tls_only: bool,
    settings: &mut Settings,
) -> Result<(), String> {
    let given = context.given;
    let has = |file: &File, store: &str| {
        TLS_PREFIXES.iter().any(|prefix| file.keys.contains_key(&format!("{prefix}{store}.location")))
    };
    let has_key = has(file, "keyStore") || given.tls_certificate.is_some();
    let has_ca = has(file, "trustStore") || given.tls_client_ca.is_some() || given.tls_peer_ca.is_some();
    let is_requested = file.flag("sslQuorum")?;
    if is_requested && !(has_key && has_ca) {
        return Err(
            "sslQuorum requires ssl.quorum.keyStore.location and ssl.quorum.trustStore.location".into()
        );
    }
    // An open peer port would give away everything that a TLS-only client port protects.
    if is_requested || is_tls_only && has_ca && given.peer_tls != Some(TlsMode::Required) {
        settings.peer_tls =
            Some(if file.flag("portUnification")? { TlsMode::Both } else { TlsMode::Required });
        let is_verified = file
            .take("ssl.quorum.hostnameVerification")
            .is_none_or(|value| !value.eq_ignore_ascii_case("false"));
        let cluster = given.cluster_name.as_deref().or(settings.cluster_name.as_deref()).unwrap_or_default();
        let own = format!("spiffe://*/quorate/{cluster}/member/*");
        settings.zoo_cfg_hosts = given.tls_peer_names.is_none().then(|| context.hosts.clone());
        settings.tls_peer_names =
            Some(match !is_verified && file.keys.contains_key("ssl.quorum.trustStore.location") {
                true => "*".into(),
                false => [&context.hosts[..], &[own]].concat().join(","),
            });
    }
    for key in ["quorum.auth.serverRequireSasl", "quorum.auth.learnerRequireSasl", "quorum.auth.enableSasl"] {
        if file.flag(key)? {
            if given.peer_tls.or(settings.peer_tls) != Some(TlsMode::Required) {
                return Err(format!(
                    "{key} cannot be enforced: members authenticate each other only with certificates; set sslQuorum=true"
                ));
            }
            settings.peer_tls = Some(TlsMode::Required);
        }
    }
    Ok(())
}

/// Removes the `ssl.NAME.*` keys of the Java key store or trust store `name` from `file`. Returns the store's
/// path, and adds its password to `passwords`.
fn take_store(
    file: &mut File,
    context: &Context<'_>,
    name: &str,
    passwords: &mut StorePasswords,
) -> Result<Option<PathBuf>, String> {
    let mut take = |field: &str| file.take(&format!("ssl.{name}.{field}"));
    // The type is detected from the contents.
    let (path, mut password, _) = (take("location").map(PathBuf::from), take("password"), take("type"));
    if let Some(source) = take("passwordPath") {
        let text = (context.open)(Path::new(&source))
            .map_err(|error| format!("ssl.{name}.passwordPath = {source:?}: {error}"))?;
        password = Some(text.lines().next().unwrap_or_default().to_owned());
    }
    passwords.by_path.extend(path.clone().zip(password));
    Ok(path)
}

fn convert_tls(file: &mut File, context: &Context<'_>, settings: &mut Settings) -> Result<(), String> {
    let given = context.given;
    let passwords = settings.zoo_cfg_store_passwords.insert(StorePasswords::default());
    let mut store = |name: &str| take_store(file, context, name, passwords);
    // A key store holds the key and the certificates in one file.
    let (key_store, peer_key_store) = (store("keyStore")?, store("quorum.keyStore")?);
    settings.tls_client_ca = store("trustStore")?;
    if given.peer_tls.or(settings.peer_tls).is_some_and(|mode| mode != TlsMode::Off) {
        settings.tls_peer_ca = store("quorum.trustStore")?;
        (settings.tls_peer_certificate, settings.tls_peer_key) =
            (peer_key_store.clone(), peer_key_store.clone());
    }
    settings.tls_certificate = key_store.or(peer_key_store);
    settings.tls_key = settings.tls_certificate.clone();
    settings.tls_client_auth = match file.take("ssl.clientAuth").map(|value| value.to_lowercase()).as_deref()
    {
        None => None,
        Some("none") => Some(ClientAuth::None),
        Some("want") => Some(ClientAuth::Want),
        Some("need") => Some(ClientAuth::Need),
        Some(other) => return Err(format!("ssl.clientAuth = {other:?} is not none, want or need")),
    };
    // All ports share the versions and cipher suites, so each gets the stricter of the two settings.
    for prefix in TLS_PREFIXES {
        let enabled = file.take(&format!("{prefix}enabledProtocols"));
        let protocols = enabled.or(file.take(&format!("{prefix}protocol"))).unwrap_or_default();
        if protocols.contains("TLSv1.3") && !protocols.contains("TLSv1.2") {
            settings.tls_min_version = Some(TlsVersion::Tls13);
        }
        if let Some(suites) = file.take(&format!("{prefix}ciphersuites")) {
            let earlier = settings.tls_cipher_suites.take();
            let is_common = |suite: &&str| {
                earlier.as_ref().is_none_or(|earlier| earlier.split(',').any(|other| other == *suite))
            };
            settings.tls_cipher_suites =
                Some(suites.split(',').map(str::trim).filter(is_common).collect::<Vec<_>>().join(","));
        }
    }
    Ok(())
}

fn convert_authentication(file: &mut File, given: &Settings, settings: &mut Settings) -> Result<(), String> {
    // A second `=` before the path makes Java read no other JAAS file.
    settings.zookeeper_jaas_file = file.take(JAAS_FILE).map(|path| path.trim_start_matches('=').into());
    settings.kerberos_remove_host = Some(file.flag("kerberos.removeHostFromPrincipal")?);
    settings.kerberos_remove_realm = Some(file.flag("kerberos.removeRealmFromPrincipal")?);
    let super_digest = file.take("superDigest");
    settings.super_digest = file.take("DigestAuthenticationProvider.superDigest").or(super_digest);
    let mut supers: Vec<String> =
        file.take("X509AuthenticationProvider.superUser").iter().map(|name| format!("x509:{name}")).collect();
    let named = file.keys.extract_if(.., |key, _| key == "superUser" || key.starts_with("superUser."));
    supers.extend(named.map(|(_, name)| format!("sasl:{name}")));
    settings.super_identities = (!supers.is_empty()).then(|| supers.join(","));

    let schemes =
        file.take("enforce.auth.schemes").filter(|schemes| !schemes.trim_matches([',', ' ']).is_empty());
    let schemes = match (file.flag("sessionRequireClientSASLAuth")?, file.flag("enforce.auth.enabled")?) {
        (true, _) if settings.zookeeper_jaas_file.is_none() && given.zookeeper_jaas_file.is_none() => {
            return Err(
                "sessionRequireClientSASLAuth requires a JAAS file; pass it with --zookeeper-jaas-file FILE"
                    .into(),
            );
        }
        (true, _) => "sasl".to_owned(),
        (false, true) => schemes.ok_or("enforce.auth.enabled requires enforce.auth.schemes")?,
        (false, false) => return Ok(()),
    };
    // gRPC clients cannot use SASL. Their port stays open only if it requires a certificate, and either the file
    // accepts certificates or the operator has asked for them.
    let accepts_certificates = schemes.split(',').any(|scheme| scheme.trim() == "x509");
    let requires_tls =
        given.client_tls.or(settings.client_tls.filter(|_| accepts_certificates)) == Some(TlsMode::Required);
    let client_auth = given.tls_client_auth.or(settings.tls_client_auth).unwrap_or_default();
    settings.grpc_clients = Some(requires_tls && client_auth == ClientAuth::Need);
    settings.zookeeper_required_auth = Some(schemes);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::zoo_cfg;

    const STORES: &str = "ssl.keyStore.location=/own.pem\nssl.trustStore.location=/ca.pem\n";

    fn converted(lines: &str, given: &Settings) -> Result<Settings, String> {
        let text = format!("dataDir=/d\nserver.1=a:1:2\nserver.2=[::1]:1:2\n{lines}");
        zoo_cfg::convert(File::new(&text, ""), given, |_| Ok("1".into())).map(|(settings, _)| settings)
    }

    fn settings(lines: &str) -> Settings {
        converted(lines, &Settings::default()).expect(lines)
    }

    #[test]
    fn a_tls_only_file_requires_tls_and_roles_on_all_ports() {
        let only = settings(&format!("secureClientPort=2281\n{STORES}"));
        assert_eq!((only.client_tls, only.peer_tls), (Some(TlsMode::Required), Some(TlsMode::Required)));
        assert_eq!(only.tls_peer_names.as_deref(), Some("a,::1,spiffe://*/quorate/zookeeper/member/*"));
        assert_eq!(only.admin_access, Some(AdminAccess::Roles));
        let open = settings("clientPort=2181");
        assert_eq!(
            (open.client_tls, open.peer_tls, open.admin_access, open.grpc_clients),
            (None, None, None, None)
        );
    }

    #[test]
    fn quorum_keys_configure_the_peer_port() {
        let quorum = settings(
            "clientPort=2181\nsslQuorum=TRUE\nssl.quorum.keyStore.location=/peer.pem\nssl.quorum.trustStore.location=/peers.pem\n\
             ssl.quorum.hostnameVerification=false\nssl.quorum.enabledProtocols=TLSv1.3\nquorum.auth.enableSasl=true\n\
             ssl.ciphersuites=A, TLS_AES_256_GCM_SHA384\nssl.quorum.ciphersuites=TLS_AES_256_GCM_SHA384,B",
        );
        assert_eq!(
            (quorum.peer_tls, quorum.tls_min_version),
            (Some(TlsMode::Required), Some(TlsVersion::Tls13))
        );
        assert_eq!(quorum.tls_cipher_suites.as_deref(), Some("TLS_AES_256_GCM_SHA384"));
        let files = quorum.into_config().expect("valid settings").tls.files.expect("TLS");
        assert_eq!(
            (files.certificate, files.peer_authorities),
            ("/peer.pem".into(), Some("/peers.pem".into()))
        );
    }

    #[test]
    fn required_authentication_closes_the_grpc_port_unless_it_requires_certificates() {
        let sasl = "sessionRequireClientSASLAuth=true\njava.security.auth.login.config=/jaas.conf\n";
        let x509 = "enforce.auth.enabled=true\nenforce.auth.schemes=x509\n";
        let tls_only = format!("secureClientPort=2281\n{STORES}");
        for (lines, is_open) in [
            (format!("clientPort=2181\n{sasl}"), false),
            (format!("clientPort=2181\nzookeeper.{sasl}"), false),
            (format!("{tls_only}{sasl}"), false),
            (format!("{tls_only}{x509}clientPort=2181"), false),
            (format!("{tls_only}{x509}ssl.clientAuth=want"), false),
            (format!("{tls_only}{x509}"), true),
        ] {
            assert_eq!(settings(&lines).grpc_clients, Some(is_open), "{lines}");
        }
    }

    #[test]
    fn superusers_and_the_audit_log_are_converted() {
        let secured = settings(
            "superUser=root\nsuperUser.2=ops\nX509AuthenticationProvider.superUser=CN=ann,O=Acme\naudit.enable=true",
        );
        assert_eq!(secured.super_identities.as_deref(), Some("x509:CN=ann,O=Acme,sasl:root,sasl:ops"));
        assert_eq!(secured.audit_log, Some("/d/quorate-audit.log".into()));
        secured.into_config().expect("a subject may contain commas");
    }

    #[test]
    fn a_key_that_cannot_be_enforced_is_named() {
        for line in [
            "ssl.ocsp=true",
            "ssl.quorum.crl=true",
            "ssl.context.supplier.class=a.B",
            "ssl.clientHostnameVerification=true",
            "ssl.authProvider=custom",
            "authProvider.1=org.example.Provider",
            "sslQuorum=true",
            "sslQuorum=yes",
            "quorum.auth.serverRequireSasl=true",
            "sessionRequireClientSASLAuth=true",
            "enforce.auth.enabled=true",
            "requireClientAuthScheme=sasl",
            "admin.needClientAuth=true",
            "fips-mode=true",
            "DigestAuthenticationProvider.enabled=false",
            "DigestAuthenticationProvider.digestAlg=SHA256",
        ] {
            let error = converted(line, &Settings::default()).expect_err(line);
            assert!(line.starts_with(error.split(' ').next().expect("a key")), "{line}: {error}");
        }
        let given = Settings { tls_crl: Some("/crl.pem".into()), ..Settings::default() };
        converted("ssl.crl=true", &given).expect("the lists are given");
    }
}
