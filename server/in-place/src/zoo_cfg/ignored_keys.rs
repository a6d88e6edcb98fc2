//! Explains the `zoo.cfg` keys that Quorate ignores. The tables hold prefixes of keys, separated by spaces.

use quorate_migrate::Finding;

/// The keys whose absence clients or monitoring can notice, with what happens instead and the remedy.
const NOTICED: [(&str, &str, &str); 15] = [
    (
        "admin.serverAddress",
        "the HTTP port does not authenticate clients, so it stays on loopback",
        "set http_listen",
    ),
    ("admin.commandURL", "commands are served at /commands", "change the URL in your monitoring"),
    ("admin.snapshot. admin.restore.", "the HTTP port serves no snapshots", "use `quorate snapshot`"),
    ("audit.impl.class", "the audit log is a file of JSON lines", "read dataDir/quorate-audit.log"),
    (
        "dataLogDir",
        "it is only imported from, and the new log is in dataDir",
        "pass a new directory on the faster disk as --data-dir",
    ),
    ("forceSync", "every write is synced before it is acknowledged", "use a disk with fast syncs"),
    ("group. weight. oraclePath", "a quorum is a majority of the voters", "place the voters accordingly"),
    ("kerberos.canonicalizeHostNames", "members authenticate with certificates", "set sslQuorum"),
    ("leaderServes", "the leader always serves clients", "size all members for clients"),
    (
        "localSessions",
        "all sessions are global, and local ones expire in the move",
        "let clients open new sessions",
    ),
    ("maxCnxns", "connections are bounded by the limit on open files", "set client_connections"),
    (
        "metricsProvider.",
        "metrics have other names, and are on the HTTP port",
        "set http_listen, and scrape /metrics",
    ),
    ("multiAddress.", "only the first address of each server is used", "list the most reliable one first"),
    (
        "connectionMaxTokens connectionToken connectionFreeze connectionDrop connectionDecrease connection_throttle \
         globalOutstandingLimit largeRequest outstandingHandshake requestThrottle request_throttle requestStale \
         request_stale throttledOpWaitTime throttled_op_wait_time",
        "clients are throttled by their use of memory",
        "set client_memory_mb, or limit rates with `quorate quota set`",
    ),
    (
        "znode.container.",
        "containers are deleted on Quorate's own schedule",
        "do not rely on when they disappear",
    ),
];

/// The keys that are not needed, with the reason.
const UNNEEDED: [(&str, &str); 17] = [
    (
        "admin. IPAuthenticationProvider.usexforwardedfor",
        "the HTTP port serves /metrics, /readyz and /commands",
    ),
    ("authProvider.", "the schemes digest, ip, x509 and sasl are built in"),
    ("autopurge.", "old logs and checkpoints are deleted automatically"),
    ("client.certReload sslQuorumReloadCertFiles", "certificates are always reloaded"),
    ("client.portUnification", "there is no clientPort"),
    ("extendedTypesEnabled", "TTL nodes are always enabled"),
    ("initLimit syncLimit", "a follower does not time out while it makes progress"),
    ("peerType", "the server.N line decides whether a member votes"),
    ("portUnification", "TLS between members is controlled only by sslQuorum"),
    ("quorum.", "members authenticate with certificates; set sslQuorum"),
    ("readonlymode.enabled", "read-only mode is always available to clients that request it"),
    ("serverCnxnFactory", "every port supports TLS"),
    ("snap", "checkpoints are controlled by checkpoint_log_mb and checkpoint_seconds"),
    ("ssl.", "this setting has no effect on Quorate's TLS connections"),
    ("standaloneEnabled", "members can always be added to a single-member cluster"),
    (
        "cnxTimeout commitLogCount connectToLearner election fastleader. follower. forward_learner leader. learner. \
         maxConcurrent maxTimeToWaitForEpoch observer quorumCnxnTimeoutMs syncEnabled tcpKeepAlive",
        "members replicate with Raft",
    ),
    (
        "advancedFlowControl bitHashCacheSize clientPortListenBacklog clientTcpKeepAlive commitProcessor. \
         enableEagerACLCheck flushDelay fsync. jaasLoginRenew jmx. jute.maxbuffer.extrasize log. maxBatchSize \
         maxGetChildrenResponseCacheSize maxInProcessingDeadWatchers maxResponseCacheSize maxWriteQueuePollTime \
         messageTracker. netty. nio. preAllocSize root.logger serializeLastProcessedZxid txnLogSizeLimitInKb \
         watchManagerName watcherClean",
        "it tunes ZooKeeper's implementation",
    ),
];

/// Returns the warning to log for an ignored key.
pub fn warning_for(key: &str) -> String {
    match explain(key) {
        Ok(reason) => format!("{key} is not needed: {reason}"),
        Err(finding) => finding.to_string(),
    }
}

/// Returns what changes without the key, if anything may.
pub fn finding_for(key: &str) -> Option<Finding> {
    explain(key).err()
}

/// Returns why the key is not needed, or else what changes.
fn explain(key: &str) -> Result<&'static str, Finding> {
    let notice = |problem: &str, remedy: &str| Err(Finding::notice(format!("{key} {problem}"), remedy));
    let matches = |prefixes: &str| prefixes.split(' ').any(|prefix| key.starts_with(prefix));
    if key == "jute.maxbuffer" {
        notice(&format!("is lowered to {} bytes", super::BUFFER_BYTES_MAX), "split larger nodes and requests")
    } else if key == "clientPort" {
        notice(
            "is overridden, so ZooKeeper's data is not imported",
            "keep the port, or use `quorate migrate`",
        )
    } else if let Some(id) = key.strip_prefix("server.") {
        let remedy = format!("to add it after the cluster has started, run: quorate cluster add {id}");
        notice("is an observer and is not an initial member", &remedy)
    } else if let Some((_, effect, remedy)) = NOTICED.iter().find(|(prefixes, ..)| matches(prefixes)) {
        notice(&format!("is ignored: {effect}"), remedy)
    } else if let Some((_, reason)) = UNNEEDED.iter().find(|(prefixes, _)| matches(prefixes)) {
        Ok(reason)
    } else {
        notice("is unknown and is ignored", "check its spelling, or remove it")
    }
}
