//! Converts the body of a service registration into an instance.

use std::collections::BTreeMap;
use std::net::IpAddr;

use quorate_core::registry::extensions::USER_ENTRIES_MAX;
use quorate_core::registry::names::{check_address, scoped_label, to_label};
use quorate_core::registry::{Alias, HealthCheck, Instance};
use serde_json::Value;

use crate::check_definition::{self, Context};
use crate::failure::{Failure, quoted};
use crate::fields::Fields;
use crate::node::Node;
use crate::request::Call;

/// Parses a service registration sent by the host `node`. Returns the instance, and an `Alias` with the
/// service name, service id and node name by which Consul clients know it.
pub fn parse(call: &Call<'_>, mut fields: Fields, node: &Node) -> Result<(Instance, Alias), Failure> {
    let name = fields.text("Name")?;
    if name.is_empty() {
        return Err(Failure::invalid("Missing service name: Name is required"));
    }
    let id = Some(fields.text("ID")?).filter(|id| !id.is_empty()).unwrap_or_else(|| name.clone());
    let mut alias = Alias::new(name, id, &node.name);
    let mut address = fields.text("Address")?;
    if address.trim_matches(['[', ']']).parse().is_ok_and(|address: IpAddr| address.is_unspecified()) {
        return Err(fields.invalid("Address", "must not be a wildcard; omit it to use the caller's address"));
    }
    if address.is_empty() {
        // A node that all hosts share has no address that clients could fall back to.
        alias.uses_node_address = node.name == node.address;
        address.clone_from(&node.address);
    }
    alias.node_address.clone_from(&node.address);

    let mut instance = Instance::new(scoped_label(&node.name, &alias.id), address, fields.number("Port")?);
    instance.ports.retain(|_, port| *port != 0);
    alias.address = make_address_storable(&mut instance);
    for (key, value) in metadata(&mut fields, "Meta")? {
        let fits = instance.metadata.len() < USER_ENTRIES_MAX && !value.contains(char::is_control);
        let entries = if fits { &mut instance.metadata } else { &mut alias.metadata };
        entries.insert(key, value);
    }
    let tags: Vec<Option<String>> = fields.take("Tags", "a list of strings")?;
    let tags: Vec<String> = tags.into_iter().map(Option::unwrap_or_default).collect();
    instance.set_tags(tags.iter().map(|tag| tag.replace(char::is_control, " ")));
    alias.tags = tags.iter().any(|tag| tag.contains(char::is_control)).then_some(tags);
    for (tag, value) in fields.take::<BTreeMap<String, Value>>("TaggedAddresses", "an object")? {
        let mut tagged = Fields::nested("TaggedAddresses", value)?;
        alias.tagged_addresses.insert(tag, (tagged.text("Address")?, tagged.number("Port")?));
        tagged.finish()?;
    }
    alias.enables_tag_override = fields.flag("EnableTagOverride")?;
    if let Some(weights) = fields.value("Weights") {
        let mut weights = Fields::nested("Weights", weights)?;
        instance.weight = weights.number("Passing")?.into();
        if instance.weight == 0 {
            return Err(weights.invalid("Passing", "must be an integer from 1 to 65535"));
        }
        alias.warning_weight = Some(weights.number("Warning")?.into());
        weights.finish()?;
    }
    instance.set_alias(Some(&alias));
    let checks = checks(&mut fields, &alias, &Context::new(call, node, &instance))?;
    instance.set_checks(&checks);
    // As in Consul, a failing check takes an instance out of service even if all others fail too.
    instance.set_allows_panic(false);

    fields.reject(&["Kind", "Connect", "Proxy"], "Consul Connect")?;

    fields.reject(&["Locality", "Ports", "SocketPath"], "equivalent of this Consul field")?;
    fields.finish()?;
    Ok((instance, alias))
}

/// Converts the instance's address to one that the registry accepts, and returns the original if it differs. Consul
/// accepts any text. One that is no host becomes a name that never resolves, so no other API dials a wrong host.
pub fn make_address_storable(instance: &mut Instance) -> Option<String> {
    let given = std::mem::take(&mut instance.address);
    instance.address = given.trim_matches(['[', ']']).trim_end_matches('.').into();
    if check_address("Address", &instance.address).is_err() || instance.normalize_address().is_err() {
        instance.address = format!("{}.invalid", to_label(&given));
    }
    (given != instance.address).then_some(given)
}

/// Consumes a field with metadata and validates its keys by Consul's rule. That rule forbids colons, so a client
/// cannot set the registry's reserved keys, which contain one.
pub fn metadata(fields: &mut Fields, name: &str) -> Result<BTreeMap<String, String>, Failure> {
    let metadata: BTreeMap<String, Option<String>> = fields.take(name, "an object with string values")?;
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    if let Some(key) = metadata.keys().find(|key| !key.bytes().all(is_allowed)) {
        let reason = format!("has the key {}, but keys may contain only A-Z, a-z, 0-9, - and _", quoted(key));
        return Err(fields.invalid(name, &reason));
    }
    Ok(metadata.into_iter().map(|(key, value)| (key, value.unwrap_or_default())).collect())
}

/// Consumes the `Check` and `Checks` fields of a registration, and returns their health checks. A check
/// without an id or a name gets Consul's default for it.
fn checks(fields: &mut Fields, alias: &Alias, context: &Context<'_>) -> Result<Vec<HealthCheck>, Failure> {
    let given = check_definition::listed(fields)?;
    let is_only = given.len() == 1;
    let parse = |(index, (path, check)): (usize, (String, Value))| {
        let mut check = Fields::nested(&path, check)?;
        // As in Consul, the check belongs to this service whatever it names.
        check.text("ServiceID")?;
        let mut check = check_definition::parse(check, context)?;
        if check.id.is_empty() {
            let suffix = if is_only { String::new() } else { format!(":{}", index + 1) };
            check.id = format!("service:{}{suffix}", alias.id);
        }
        if check.name.is_empty() {
            check.name = format!("Service '{}' check", alias.service);
        }
        Ok(check)
    };
    given.into_iter().enumerate().map(parse).collect()
}
