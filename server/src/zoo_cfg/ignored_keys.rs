//! Warnings for the `zoo.cfg` keys that Quorate ignores.

/// Prefixes of known ZooKeeper keys, each with an explanation of what Quorate does instead.
const KNOWN: [(&str, &str); 30] = [
    (
        "SASLAuthenticationProvider.",
        "to define a SASL superuser, add the user to the JAAS file and set superUser to its name",
    ),
    ("admin.", "the HTTP port serves /metrics, /readyz and /commands"),
    ("authProvider.", "the schemes digest, ip, x509 and sasl are built in"),
    ("autopurge.", "old logs and checkpoints are deleted automatically"),
    ("client.certReload", "certificates are always reloaded"),
    ("client.portUnification", "there is no clientPort"),
    ("cnxTimeout", "members reconnect automatically"),
    ("dataLogDir", "the log is also stored in dataDir, so put dataDir on the faster disk"),
    ("electionAlg", "Raft elects the leader"),
    ("extendedTypesEnabled", "TTL nodes are always enabled"),
    ("forceSync", "every write is synced to disk before it is acknowledged"),
    ("globalOutstandingLimit", "clients are throttled based on memory use"),
    ("initLimit", "a follower does not time out while it makes progress"),
    ("leaderServes", "the leader always serves clients"),
    ("localSessions", "all sessions are global"),
    ("maxCnxns", "connections are bounded by the limit on open files"),
    ("metricsProvider.", "Prometheus metrics are served at /metrics on the HTTP port"),
    ("peerType", "all initial members are voters; to add an observer, run: quorate cluster add"),
    ("portUnification", "TLS between members is controlled only by sslQuorum"),
    ("preAllocSize", "log segments have a fixed size"),
    ("quorum.", "members authenticate with certificates; set sslQuorum"),
    ("readonlymode.enabled", "read-only mode is always available to clients that request it"),
    ("serverCnxnFactory", "every port supports TLS"),
    ("skipACL", "ACLs are always checked"),
    ("snap", "checkpoints are controlled by checkpoint_log_mb and checkpoint_seconds"),
    ("ssl.", "this setting has no effect on Quorate's TLS connections"),
    ("sslQuorumReloadCertFiles", "certificates are always reloaded"),
    ("standaloneEnabled", "members can always be added to a single-member cluster"),
    ("syncEnabled", "every member keeps a log"),
    ("syncLimit", "the leader keeps replicating to a lagging follower, with no time limit"),
];

/// Returns the warning to log for an ignored key.
pub fn warning_for(key: &str) -> String {
    if key == "jute.maxbuffer" {
        return format!("{key} is lowered to {} bytes, the maximum size of a znode", super::BUFFER_BYTES_MAX);
    }
    if key == "admin.serverAddress" {
        return format!(
            "{key} is ignored, because the HTTP port does not authenticate clients; to expose that port \
             anyway, set http_listen"
        );
    }
    if let Some(id) = key.strip_prefix("server.") {
        return format!(
            "{key} is an observer and is not an initial member; to add it after the cluster has started, \
             run: quorate cluster add {id}"
        );
    }
    match KNOWN.iter().find(|(begin, _)| key.starts_with(begin)) {
        Some((_, explanation)) => format!("{key} is not needed: {explanation}"),
        None => format!("{key} is not supported and is ignored"),
    }
}
