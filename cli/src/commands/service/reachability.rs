//! Finds the settings of a policy with which callers would reach none of a service's instances.
//!
//! The registry knows only what the instances have registered, not their certificates. So `--force` overrides these findings.

use quorate_core::registry::Instance;
use quorate_proto::v1;

/// The names of ports that speak TLS, whatever the instance's protocol.
const TLS_PORTS: [&str; 3] = ["tls", "https", "grpcs"];

/// The settings of a policy that decide how callers connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connection<'a> {
    pub port: &'a str,
    pub has_identity: bool,
}

/// Explains why calls may fail after a change from `old` to `new`. For the current state, pass it as both.
pub fn problem(service: &v1::DiscoverResponse, old: Connection<'_>, new: Connection<'_>) -> Option<String> {
    let instances = service.instances.iter().filter_map(|wire| Instance::try_from(wire.clone()).ok());
    let usable = Vec::from_iter(instances.filter(|instance| instance.status().is_usable()));
    let port = new.port;
    let called =
        Vec::from_iter(usable.iter().filter(|instance| port.is_empty() || instance.ports.contains_key(port)));
    if called.is_empty() && !usable.is_empty() {
        return Some(format!(
            "no usable instance has a port named {port}, so all calls fail; register that port first"
        ));
    }
    // An instance's own Linkerd proxy terminates TLS for it.
    let plaintext =
        Vec::from_iter(called.iter().filter(|one| !one.uses_tls() && !one.ports.contains_key("linkerd")));
    let example = &plaintext.first()?.id;
    let subject = format!(
        "{} of {} usable instances, such as {example}, have registered no TLS protocol",
        plaintext.len(),
        called.len()
    );
    if new.has_identity && !TLS_PORTS.contains(&port) {
        let calls = if plaintext.len() == called.len() { "all calls" } else { "their calls" };
        return Some(format!(
            "{subject}; unless they serve TLS with the service's identity anyway, {calls} fail"
        ));
    }
    let ends_tls = old.has_identity && !new.has_identity && old.port == port;
    ends_tls.then(|| format!("{subject}; without the identity, callers send them plaintext"))
}

/// Returns a warning if the instances do not seem to fit the service's identity.
pub fn warning(service: &v1::DiscoverResponse) -> Option<v1::OwnershipWarning> {
    let policy = service.policy.as_ref().filter(|policy| policy.identity.is_some())?;
    let current = Connection { port: &policy.port, has_identity: true };
    Some(v1::OwnershipWarning { cause: "identity".into(), message: problem(service, current, current)? })
}
