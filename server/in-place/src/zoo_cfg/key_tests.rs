//! What becomes of each key in ZooKeeper 3.9's administrator's guide.

use super::{ignored_keys, parse};

const BASE: &str = "dataDir=/d\nclientPort=1\nsecureClientPort=2\nserver.1=a:1:2\nsslQuorum=true\n\
                    ssl.keyStore.location=/k\nssl.trustStore.location=/t\njava.security.auth.login.config=/j\n\
                    enforce.auth.schemes=digest\n";

/// Lines of a zoo.cfg by their outcome. A key without a value is set to 1.
const TABLE: [(&str, &str); 5] = [
    (
        "honoured",
        "clientPort secureClientPort clientPortAddress secureClientPortAddress dataDir tickTime maxClientCnxns
         minSessionTimeout maxSessionTimeout=-1 emulate353TTLNodes=true enforceQuota=true digest.enabled=false
         audit.enable=true reconfigEnabled=true 4lw.commands.whitelist DigestAuthenticationProvider.superDigest
         X509AuthenticationProvider.superUser superUser sessionRequireClientSASLAuth=true enforce.auth.enabled=true
         ssl.keyStore.password ssl.keyStore.passwordPath ssl.keyStore.type ssl.quorum.trustStore.location
         ssl.protocol ssl.enabledProtocols ssl.ciphersuites ssl.clientAuth=want ssl.quorum.hostnameVerification=false
         client.portUnification=true kerberos.removeHostFromPrincipal=true kerberos.removeRealmFromPrincipal=true
         jute.maxbuffer skipACL=no quorumListenOnAllIPs=true admin.forceHttps=true admin.portUnification=true
         admin.enableServer admin.serverAddress admin.serverPort server.2=a:1:2|b:1:2",
    ),
    (
        "stops",
        "skipACL=yes ensembleAuthName zookeeper.ensembleAuthName letAnySaslUserDoX allowSaslFailedClients=true
         SASLAuthenticationProvider.superPassword DigestAuthenticationProvider.enabled=false
         DigestAuthenticationProvider.digestAlg=SHA256 ssl.authProvider ssl.context.supplier.class
         ssl.clientHostnameVerification=true ssl.crl=true ssl.ocsp=true authProvider.1 fips-mode=true
         admin.needClientAuth=true",
    ),
    (
        "reported",
        "dataLogDir globalOutstandingLimit maxCnxns connectionMaxTokens connectionTokenFillTime connectionFreezeTime
         connectionDropIncrease connectionDecreaseRatio connection_throttle_weight_enabled requestThrottleLimit
         requestStaleLatencyCheck audit.impl.class largeRequestMaxBytes outstandingHandshake.limit throttledOpWaitTime
         leaderServes group.1 weight.1 oraclePath localSessionsEnabled kerberos.canonicalizeHostNames
         multiAddress.enabled forceSync znode.container.maxNeverUsedIntervalMs admin.snapshot.enabled
         admin.restore.enabled admin.commandURL metricsProvider.httpPort server.2=b:1:2:observer",
    ),
    (
        "unneeded",
        "observerMasterPort preAllocSize snapCount commitLogCount txnLogSizeLimitInKb fsync.warningthresholdms
         maxResponseCacheSize autopurge.purgeInterval syncEnabled extendedTypesEnabled watchManagerName
         clientPortListenBacklog serverCnxnFactory flushDelay enableEagerACLCheck snapshot.trust.empty electionAlg
         initLimit syncLimit standaloneEnabled clientTcpKeepAlive IPAuthenticationProvider.usexforwardedfor
         ssl.hostnameVerification ssl.allowReverseDnsLookup ssl.sslProvider client.certReload readonlymode.enabled
         jute.maxbuffer.extrasize nio.numWorkerThreads admin.idleTimeout",
    ),
    ("unknown", "clientport tikTime"),
];

#[test]
fn each_key_is_honoured_or_reported_or_stops_the_start() {
    for (expected, lines) in TABLE {
        for line in lines.split_whitespace() {
            let (key, value) = line.split_once('=').unwrap_or((line, "1"));
            let outcome = match parse(&format!("{BASE}{key}={value}"), |_| Ok("1".into())) {
                Err(reason) => {
                    assert!(reason.starts_with(key.trim_start_matches("zookeeper.")), "{line}: {reason}");
                    "stops"
                }
                Ok((_, ignored)) => match ignored.first().map(|key| ignored_keys::finding_for(key)) {
                    None => "honoured",
                    Some(None) => "unneeded",
                    Some(Some(finding)) if finding.problem.contains("unknown") => "unknown",
                    Some(Some(_)) => "reported",
                },
            };
            assert_eq!(outcome, expected, "{line}");
        }
    }
}
