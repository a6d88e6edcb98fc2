//! Derives a service's instances from Services and their EndpointSlices.
//!
//! An invalid annotation is reported and ignored, so that a typo takes no pod out of service.

use crate::{Desired, Extent, is_same_process};
use quorate_core::registry::instance::{PORTS_MAX, TEXT_BYTES_MAX, WEIGHT_MAX};
use quorate_core::registry::names::{check_text, scoped_label, to_label};
use quorate_core::registry::source::{SOURCE_KEY, WEIGHT_KEY};
use quorate_core::registry::{
    Departure, Health, Instance, InstanceState, Mode, RingKey, ServiceName, registration,
};

use super::Options;
use super::objects::{ANNOTATION_PREFIX, Endpoint, ObjectName, Service, Slice};

/// The reason of an instance that the syncer has drained, as opposed to an operator.
const TERMINATING: &str = "the pod is terminating";
/// The port that clients call, unless the service's policy names another.
const MAIN_PORT: &str = "main";

/// A slice, with the instance id of each endpoint that is a pod. The ids of other endpoints depend on the main port.
#[derive(Debug)]
pub(super) struct IndexedSlice {
    pub slice: Slice,
    pub ids: Vec<Option<String>>,
}

impl IndexedSlice {
    pub fn new(source: &str, slice: Slice) -> IndexedSlice {
        let ids = slice
            .endpoints
            .iter()
            .map(|endpoint| Some(scoped_label(source, endpoint.pod.as_ref()?)))
            .collect();
        IndexedSlice { slice, ids }
    }
}

impl Endpoint {
    /// With `publishNotReadyAddresses`, `ready` is always true. An absent condition counts as true.
    pub(super) fn is_serving(&self) -> bool {
        self.serving.or(self.ready) != Some(false)
    }
}

impl Service {
    pub(super) fn is_selected(&self, options: &Options) -> bool {
        Settings::of(self, options, &mut |_| {}).is_selected
    }
}

/// What a Service's annotations select.
struct Settings<'a> {
    is_selected: bool,
    weight: u32,
    release: &'a str,
    ring_key: Option<RingKey>,
    ports: &'a [String],
    main_port: Option<&'a String>,
}

/// Returns a Service's name in the registry. No annotation changes the namespace, which would let a team add its
/// pods to another team's service.
pub(super) fn registry_name(name: &ObjectName, service: &Service) -> Option<ServiceName> {
    let own = service.annotations.get("name").filter(|own| !own.is_empty()).unwrap_or(&name.name);
    ServiceName::new(&name.namespace, &to_label(own)).ok()
}

/// Returns `desired` with what operators and the instance itself have set in its `stored` record.
pub(super) fn merge(desired: &Instance, stored: &Instance) -> Instance {
    let is_drained = matches!(stored.mode, Mode::Draining { .. });
    // The syncer's own drain ends when Kubernetes says so.
    let is_own_drain = is_drained && stored.reason == TERMINATING;
    let mut merged = if is_own_drain {
        crate::merge(desired, &Instance { mode: Mode::Serving, ..stored.clone() })
    } else {
        crate::merge(desired, stored)
    };
    // An EndpointSlice does not say whether a pod has ever been ready. Only the stored record does.
    if desired.has_never_passed() && has_been_ready(desired, stored) {
        merged.reason = "the pod is not ready".into();
    }
    // With this reason, an operator's drain would count as the syncer's own.
    if is_drained && !is_own_drain && is_same_process(desired, stored) && merged.reason == TERMINATING {
        merged.reason.clear();
    }
    merged
}

/// Returns whether `stored` is the same pod as `desired`, and has served. A StatefulSet reuses the names of its pods.
fn has_been_ready(desired: &Instance, stored: &Instance) -> bool {
    let state = InstanceState::from(stored);
    let was_terminating = state.departure.is_some() || stored.reason == TERMINATING;
    is_same_process(desired, stored) && !was_terminating && !state.has_never_passed()
}

/// Adds the endpoints of one Service within `extent`, if it is selected. `has_ready` is whether the service has a pod
/// that serves and is not terminating.
pub(super) fn add_endpoints<'a>(
    desired: &mut Desired,
    options: &Options,
    name: &ObjectName,
    service: &Service,
    slices: impl Iterator<Item = &'a IndexedSlice>,
    extent: &Extent,
    has_ready: bool,
) {
    let mut note =
        |text: String| _ = desired.notes.insert(format!("{}/{}: {text}", name.namespace, name.name));
    let settings = Settings::of(service, options, &mut note);
    if !settings.is_selected {
        return;
    }
    desired.ring_key = desired.ring_key.or(settings.ring_key);
    for IndexedSlice { slice, ids } in slices.filter(|indexed| !indexed.ids.is_empty()) {
        let template = settings.template(slice, &mut note);
        for (endpoint, id) in slice.endpoints.iter().zip(ids) {
            if id.as_ref().is_some_and(|id| !extent.includes(id)) {
                continue;
            }
            let mut instance = instance(&options.common.source, endpoint, template.clone(), has_ready);
            if !extent.includes(&instance.id) {
                continue;
            }
            if let Err(error) = instance.normalize_address().and_then(|()| registration::validate(&instance))
            {
                note(format!("left out {}: {}", endpoint.address, error.detail));
                continue;
            }
            // While a pod moves between slices, or is replaced under its name, two slices have it.
            if desired.instances.get(&instance.id).is_none_or(|other| instance.status() < other.status()) {
                desired.instances.insert(instance.id.clone(), instance);
            }
        }
    }
}

impl<'a> Settings<'a> {
    fn of(service: &'a Service, options: &Options, note: &mut impl FnMut(String)) -> Settings<'a> {
        let main_port = service.ports.iter().find(|name| *name == MAIN_PORT).or(service.ports.first());
        let mut settings = Settings {
            is_selected: !options.is_opt_in,
            weight: 1,
            release: "",
            ring_key: None,
            ports: &service.ports,
            main_port,
        };
        for (key, value) in &service.annotations {
            if let Err(problem) = settings.apply(key, value) {
                note(format!("the annotation {ANNOTATION_PREFIX}{key} {problem}"));
            }
        }
        settings
    }

    fn apply(&mut self, key: &str, value: &'a String) -> Result<(), String> {
        let ignored = |expected: &str| format!("is ignored: it must be {expected}");
        match key {
            "sync" => {
                self.is_selected = value.to_ascii_lowercase().parse().map_err(|_| ignored("true or false"))?
            }
            "weight" => {
                let weight = value.parse().ok().filter(|weight| (1..=WEIGHT_MAX).contains(weight));
                self.weight = weight.ok_or_else(|| ignored(&format!("a number from 1 to {WEIGHT_MAX}")))?;
            }
            "release" if check_text(key, value, TEXT_BYTES_MAX).is_ok() => self.release = value,
            "release" => return Err(ignored(&format!("one line of at most {TEXT_BYTES_MAX} bytes"))),
            "ring-key" => {
                self.ring_key = Some(RingKey::from_name(value).ok_or_else(|| ignored("id or address"))?)
            }
            "port" if self.ports.contains(value) => self.main_port = Some(value),
            "port" => return Err(ignored("the name of one of the Service's ports")),
            "name" if value.is_empty() || to_label(value) == *value => {}
            "name" => return Err(format!("is not a DNS label, so the service is named {}", to_label(value))),
            _ => return Err("is unknown: use sync, name, weight, release, port or ring-key".into()),
        }
        Ok(())
    }

    /// Returns the fields that all instances of a slice share.
    fn template(&self, slice: &Slice, note: &mut impl FnMut(String)) -> Instance {
        let mut template = Instance::new("", "", 0);
        template.ports.clear();
        template.weight = self.weight;
        if self.weight != 1 {
            template.metadata.insert(WEIGHT_KEY.into(), self.weight.to_string());
        }
        template.version = self.release.into();
        // Kubernetes sends nothing to a pod that is not ready, however few are.
        template.set_allows_panic(false);
        let main = slice.ports.iter().find(|port| Some(&port.name) == self.main_port);
        // A Service changes before its slices do. Until they follow, a renamed port has its old name there.
        let renamed = slice.ports.iter().find(|port| !self.ports.contains(&port.name));
        match main.or(renamed) {
            Some(port) => {
                template.ports.insert(MAIN_PORT.into(), port.number);
                template.protocol = label_or_empty(port.protocol.trim_start_matches("kubernetes.io/"));
            }
            // Clients would call one of their other ports instead.
            None if self.main_port.is_some() => {
                note("some pods lack the main port, and get no traffic".into());
                template.health = Health::Critical;
                template.reason = "the pod lacks the main port".into();
            }
            None => note("it has no port, so only DNS can use its instances".into()),
        }
        for port in slice.ports.iter().filter(|port| !port.name.is_empty()) {
            if template.ports.len() == PORTS_MAX {
                note(format!("left out some ports, because an instance has at most {PORTS_MAX}"));
                break;
            }
            template.ports.entry(to_label(&port.name)).or_insert(port.number);
        }
        template
    }
}

fn instance(source: &str, endpoint: &Endpoint, mut instance: Instance, has_ready: bool) -> Instance {
    instance.address = endpoint.address.trim_end_matches('.').into();
    instance.id = scoped_label(source, &endpoint.pod.clone().unwrap_or_else(|| instance.endpoint("")));
    // A UID starts with eight random hexadecimal digits. The syncer only compares generations for equality.
    let digits = endpoint.uid.get(..8).unwrap_or_default();
    instance.generation = u64::from_str_radix(digits, 16).unwrap_or(0);
    instance.locality.zone = label_or_empty(&endpoint.zone);
    instance.metadata.insert(SOURCE_KEY.into(), source.into());
    instance.metadata.extend(endpoint.pod.clone().map(|pod| ("pod".into(), pod)));
    if !endpoint.is_serving() && endpoint.is_terminating {
        // Such a pod does not drain. Its node may be dead, and no key must wait for it.
        instance.set_departure(Some(Departure::Terminating));
    } else if !endpoint.is_serving() {
        instance.set_starting();
    } else if endpoint.is_terminating && has_ready {
        // As in kube-proxy, terminating pods are the last resort. Kubernetes decides when the drain ends.
        instance.mode = Mode::Draining { window_ms: 0 };
        instance.reason = TERMINATING.into();
    }
    instance
}

fn label_or_empty(text: &str) -> String {
    if text.is_empty() { String::new() } else { to_label(text) }
}

#[cfg(test)]
mod tests {
    use quorate_core::registry::Phase::{Failed, Leaving, Serving, Starting};

    use super::*;

    #[test]
    fn only_a_pod_that_has_been_ready_and_stays_counts_as_failed() {
        let mut template = Instance::new("", "", 80);
        template.set_allows_panic(false);
        let mut stored: Option<Instance> = None;
        // Whether the pod is ready, and whether it terminates. The last is a new pod with the same name.
        let life = [
            (false, false, Starting),
            (false, false, Starting),
            (true, false, Serving),
            (false, false, Failed),
            (false, false, Failed),
            (true, true, Leaving),
            (false, true, Leaving),
            (false, false, Starting),
        ];
        for (is_ready, is_terminating, phase) in life {
            let endpoint = Endpoint {
                address: "10.0.0.1".into(),
                serving: Some(is_ready),
                is_terminating,
                ..Endpoint::default()
            };
            let desired = instance("east", &endpoint, template.clone(), true);
            let written = stored.map_or(desired.clone(), |stored| merge(&desired, &stored));
            let read = Instance::decode(&written.encode()).expect("a valid record");
            assert_eq!(read, written, "the syncer would write it again");
            let state = InstanceState::from(&read);
            assert_eq!(state.phase(), phase);
            assert_eq!(state.counts_for_failover(), matches!(phase, Serving | Failed));
            stored = Some(read);
        }
    }
}
