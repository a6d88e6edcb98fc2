//! The addresses that the cluster's health checks may connect to.
//!
//! A client that registers an instance chooses the address of its health check, and the reported health
//! reveals whether that address responds. To prevent server-side request forgery, checks by default avoid
//! addresses that only the members' own hosts should reach. The operator can configure a list of networks
//! instead.
//!
//! The prober validates the address when it connects, after DNS resolution, because instances can also be
//! written as plain znodes. The `Registry` service also rejects a forbidden address at registration.
//!
//! Without such a list, a check may change nothing on a host other than its client's: there it only gets GET and HEAD.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use quorate_core::access::acl::Identity;
use quorate_core::access::network::Network;
use quorate_core::error::Error;
use quorate_core::kv::session::client_address;
use quorate_core::registry::{HealthCheck, HttpProbe, Instance, Probe};

/// The IPv6 address of the EC2 instance metadata service. It is not link-local, so it needs its own rule.
const METADATA_SERVICE: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254);

/// The allowlist of health check targets. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckTargets {
    /// Only these networks. An empty list disables health checks.
    Networks(Arc<[Network]>),
    /// The default: every address except loopback, link-local, unspecified, multicast and broadcast
    /// addresses.
    Standard {
        /// Whether loopback addresses are allowed too. Set when only clients on this host can register
        /// instances.
        with_loopback: bool,
    },
}

impl CheckTargets {
    /// Parses a comma-separated list of networks. An empty string allows no targets.
    ///
    /// # Errors
    /// A message that names the first invalid network.
    pub fn parse(text: &str) -> Result<CheckTargets, String> {
        let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
        Ok(CheckTargets::Networks(parts.map(str::parse).collect::<Result<_, _>>()?))
    }

    /// Returns whether health checks may connect to `address`.
    pub fn allow(&self, address: IpAddr) -> bool {
        // Treat an IPv4-mapped IPv6 address as the IPv4 address.
        let address = address.to_canonical();
        match self {
            CheckTargets::Networks(networks) => networks.iter().any(|network| network.contains(address)),
            CheckTargets::Standard { with_loopback } if address.is_loopback() => *with_loopback,
            CheckTargets::Standard { .. } => match address {
                IpAddr::V4(address) => is_default_target_v4(address),
                IpAddr::V6(address) => is_default_target_v6(address),
            },
        }
    }

    /// Rejects an instance whose health check would connect to a forbidden address. Host names pass here,
    /// because they can only be validated after DNS resolution.
    ///
    /// # Errors
    /// `BadArguments`, naming the field.
    pub fn check(&self, instance: &Instance) -> Result<(), Error> {
        let rejected =
            |field: &str, reason: &str| Err(Error::bad_arguments(format!("instance.{field}: {reason}")));
        instance.checks().iter().filter(|check| check.ttl_ms().is_none()).try_for_each(|check| {
            let (field, host) = if check.host.is_empty() {
                ("address", &instance.address)
            } else {
                ("checks.host", &check.host)
            };
            match host.parse::<IpAddr>() {
                _ if self.is_none() => rejected("check", "this cluster's check_targets allow no checks"),
                Ok(address) if !self.allow(address) => {
                    rejected(field, &format!("{address} is not among this cluster's check_targets"))
                }
                _ => Ok(()),
            }
        })
    }

    /// Returns whether a check may send `request` to a host that has not asked for it.
    pub fn allow_anywhere(&self, request: &HttpProbe) -> bool {
        matches!(self, CheckTargets::Networks(_)) || matches!(request.method.as_str(), "" | "GET" | "HEAD")
    }

    /// Rejects a check that could change something on another host than that of the caller with these `identities`.
    /// A caller on loopback is on this member's host, which `is_own_host` recognizes. The checks of the `stored` record
    /// were accepted before, so any client may update their states.
    ///
    /// # Errors
    /// `BadArguments`, naming the field.
    pub(crate) fn check_requests(
        &self,
        instance: &Instance,
        stored: impl Fn() -> Option<Instance>,
        is_own_host: impl Fn(&str) -> bool,
        identities: &[Identity],
    ) -> Result<(), Error> {
        let is_callers = |host: &str| {
            let caller = client_address(identities).and_then(|caller| caller.id.parse::<IpAddr>().ok());
            let Some(caller) = caller.map(|caller| caller.to_canonical()) else { return false };
            match host.parse::<IpAddr>().map(|host| host.to_canonical()) {
                _ if caller.is_loopback() && is_own_host(host) => true,
                Ok(host) => host == caller || (host.is_loopback() && caller.is_loopback()),
                // Any other name can resolve to another host later.
                Err(_) => host == "localhost" && caller.is_loopback(),
            }
        };
        for request in self.restricted_requests(instance) {
            let (host, _, HttpProbe { method, .. }) = &request;
            if !is_callers(host)
                && !stored().is_some_and(|stored| self.restricted_requests(&stored).contains(&request))
            {
                return Err(Error::bad_arguments(format!(
                    "instance.checks.http.method: {method} is allowed only to the caller's own IP address, not to {host}; \
                     use GET or HEAD, or ask an operator to register the instance or to set check_targets"
                )));
            }
        }
        Ok(())
    }

    /// Returns the host, the port and the request of each check that is not allowed anywhere.
    fn restricted_requests(&self, instance: &Instance) -> Vec<(String, Option<u16>, HttpProbe)> {
        let request = |check: HealthCheck| {
            let port = check.port_number.or_else(|| instance.port(&check.port));
            let host = if check.host.is_empty() { instance.address.clone() } else { check.host };
            match check.probe {
                Probe::Http(request) if !self.allow_anywhere(&request) => Some((host, port, request)),
                _ => None,
            }
        };
        instance.checks().into_iter().filter_map(request).collect()
    }

    fn is_none(&self) -> bool {
        matches!(self, CheckTargets::Networks(networks) if networks.is_empty())
    }
}

fn is_default_target_v4(address: Ipv4Addr) -> bool {
    !(address.octets()[0] == 0 || address.is_link_local() || address.is_multicast() || address.is_broadcast())
}

fn is_default_target_v6(address: Ipv6Addr) -> bool {
    !(address.is_unspecified()
        || address.is_unicast_link_local()
        || address.is_multicast()
        || address == METADATA_SERVICE)
}

#[cfg(test)]
mod tests {
    use quorate_core::registry::{Check, CheckKind};

    use quorate_core::error::ErrorKind;

    use super::*;

    fn allowed(targets: &CheckTargets, address: &str) -> bool {
        targets.allow(address.parse().expect("an address"))
    }

    #[test]
    fn a_network_contains_the_addresses_with_its_prefix() {
        let targets = CheckTargets::parse("10.0.0.0/8, 192.168.7.9,fd00::/8, ::1").expect("valid");
        for address in ["10.0.0.0", "10.255.1.2", "192.168.7.9", "fdff::1", "::1", "::ffff:10.1.1.1"] {
            assert!(allowed(&targets, address), "{address}");
        }
        for address in ["11.0.0.0", "9.255.255.255", "192.168.7.8", "fe00::1", "::2", "127.0.0.1"] {
            assert!(!allowed(&targets, address), "{address}");
        }
        let all = CheckTargets::parse("0.0.0.0/0,::/0").expect("valid");
        assert!(allowed(&all, "169.254.169.254") && allowed(&all, "fe80::1"));
        let none = CheckTargets::parse(" ").expect("valid");
        assert!(!allowed(&none, "10.0.0.1"));
        for text in ["10.0.0.0/33", "10.0.0/8", "x", "::/129", "10.0.0.0/-1", "10.0.0.0/8/8", "/8"] {
            assert!(CheckTargets::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn only_a_caller_on_loopback_may_post_to_the_members_host() {
        let mut instance = Instance::new("web-1", "own", 80);
        let mut request = HttpProbe::default();
        request.method = "POST".into();
        instance.set_checks(&[HealthCheck::new("http", Probe::Http(request))]);
        for (caller, expected) in [("127.0.0.1", true), ("10.0.0.1", false)] {
            let identities = [Identity { scheme: "ip".into(), id: caller.into() }];
            let targets = CheckTargets::Standard { with_loopback: false };
            let checked = targets.check_requests(&instance, || None, |host| host == "own", &identities);
            assert_eq!(checked.is_ok(), expected, "{caller}");
        }
    }

    #[test]
    fn default_targets_exclude_host_local_addresses() {
        let default_targets = CheckTargets::Standard { with_loopback: false };
        for address in ["10.0.0.1", "192.0.2.1", "172.17.0.2", "fd12::1", "2001:db8::1"] {
            assert!(allowed(&default_targets, address), "{address}");
        }
        let forbidden = [
            "127.0.0.1",
            "127.9.9.9",
            "::1",
            "::ffff:127.0.0.1",
            "0.0.0.0",
            "0.1.2.3",
            "::",
            "169.254.169.254",
            "::ffff:169.254.169.254",
            "fe80::1",
            "fd00:ec2::254",
            "224.0.0.1",
            "255.255.255.255",
            "ff02::1",
        ];
        for address in forbidden {
            assert!(!allowed(&default_targets, address), "{address}");
        }
        assert!(allowed(&CheckTargets::Standard { with_loopback: true }, "127.0.0.1"));
        assert!(!allowed(&CheckTargets::Standard { with_loopback: true }, "169.254.169.254"));
    }

    #[test]
    fn a_rejection_names_the_field() {
        let default_targets = CheckTargets::Standard { with_loopback: false };
        let mut instance = Instance::new("a", "169.254.169.254", 80);
        default_targets.check(&instance).expect("an instance without a check may have any address");
        instance.check = Some(Check::new(CheckKind::Http { path: "/latest/meta-data".into() }));
        let rejected = default_targets.check(&instance).expect_err("the address is forbidden");
        assert_eq!(rejected.kind, ErrorKind::BadArguments);
        let expected = "instance.address: 169.254.169.254 is not among this cluster's check_targets";
        assert_eq!(rejected.detail, expected);
        instance.address = "10.0.0.1".into();
        default_targets.check(&instance).expect("allowed by default");
        let none = CheckTargets::parse("").expect("valid").check(&instance).expect_err("checks are disabled");
        assert_eq!(none.detail, "instance.check: this cluster's check_targets allow no checks");
    }
}
