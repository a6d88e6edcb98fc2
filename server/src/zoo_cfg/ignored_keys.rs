//! What follows from the keys of ZooKeeper that Quorate does not take.

/// Beginnings of keys, and what an operator should know of them.
const KNOWN: [(&str, &str); 29] = [
    ("4lw.commands.whitelist", "all four-letter words are answered"),
    ("admin.", "the HTTP port serves what Quorate has at /metrics, /readyz and /commands"),
    ("authProvider.", "the schemes digest, ip, x509 and spiffe are always there; others are unknown"),
    ("autopurge.", "old logs and checkpoints go by themselves"),
    ("cnxTimeout", "members try again by themselves"),
    ("dataLogDir", "the log is in dataDir, too: put dataDir on the faster disk"),
    ("electionAlg", "Raft elects the leader"),
    ("extendedTypesEnabled", "nodes with a time to live are always there"),
    ("forceSync", "every write is synced to the disk before it is answered"),
    ("globalOutstandingLimit", "clients are slowed down by what is in memory"),
    ("initLimit", "a follower that makes progress has the time that it needs"),
    ("jute.maxbuffer", "a node's data has at most znode_bytes"),
    ("leaderServes", "the leader always serves clients"),
    ("localSessions", "every session is known to the whole cluster"),
    ("maxCnxns", "connections are bounded by the limit of open files"),
    ("metricsProvider.", "Prometheus' metrics are at /metrics of the HTTP port"),
    ("peerType", "every member of the file votes; observers are added with quorate cluster add"),
    ("portUnification", "the port for TLS is secureClientPort"),
    ("preAllocSize", "the log's files have a fixed size"),
    ("quorum.", "members prove themselves by certificates: set peer_tls"),
    ("readonlymode.enabled", "clients that ask for it are always served without a quorum"),
    ("requireClientAuthScheme", "ACLs and roles say who may do what"),
    ("skipACL", "ACLs are always checked"),
    ("snap", "checkpoints follow checkpoint_log_mb and checkpoint_seconds"),
    ("ssl.", "only keyStore, trustStore and clientAuth are taken, and the stores must be PEM files"),
    ("sslQuorum", "members encrypt with peer_tls"),
    ("standaloneEnabled", "a member alone can always get others"),
    ("syncEnabled", "every member keeps a log"),
    ("syncLimit", "a follower that lags is given what it lacks"),
];

/// A line for the log about a key that was not taken.
pub fn about(key: &str) -> String {
    if let Some(id) = key.strip_prefix("server.") {
        return format!("{key} is an observer and not started with the cluster: quorate cluster add {id}");
    }
    match KNOWN.iter().find(|(begin, _)| key.starts_with(begin)) {
        Some((_, what)) => format!("{key} is not needed: {what}"),
        None => format!("{key} has no meaning here and is ignored"),
    }
}
