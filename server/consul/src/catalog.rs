//! `catalog/register` and `catalog/deregister`, with which Terraform and other tools manage external services.
//!
//! An external service is a persistent instance. Its node is one too, of the service [`CatalogEntry::NODES`], so that
//! it has the registry's rights, budgets and blocking queries. Each instance has a copy of what is known of its node,
//! so that a query about one service reads no other.
//!
//! Each write is conditional on what the request has read. After a conflict, the whole request is repeated.

use axum::http::StatusCode;
use quorate_core::access::acl::Permissions;
use quorate_core::access::roles::Role;
use quorate_core::id::Zxid;
use quorate_core::operations::request::Consistency;
use quorate_core::registry::{Alias, CatalogEntry, Instance, ParsedEntry, ServiceName};
use quorate_discovery::directory::Found;
use quorate_discovery::registrar::{Inheritance, Lifetime};
use serde_json::Value;

use crate::catalog_checks::{self, Checks};
use crate::failure::{Failure, quoted};
use crate::fields::{Fields, is_empty};
use crate::node::Node;
use crate::registration::{in_namespace, remove_instance, store};
use crate::request::Call;
use crate::service_definition;

/// Handles `catalog/register`.
pub async fn register(call: &Call<'_>, mut fields: Fields) -> Result<(), Failure> {
    let name = node_name(call, &mut fields)?;
    let skips_update = fields.flag("SkipNodeUpdate")?;
    let address = fields.text("Address")?;
    let described = CatalogEntry {
        node_metadata: service_definition::metadata(&mut fields, "NodeMeta")?,
        node_tagged_addresses: fields.take("TaggedAddresses", "an object with string values")?,
        ..CatalogEntry::default()
    };
    let service = fields.value("Service").filter(|service| !is_empty(service));
    let checks = catalog_checks::definitions(&mut fields)?;
    // A node's id is derived from its name.
    fields.text("ID")?;
    fields.finish_unless_empty()?;

    let version = current_version(call).await?;
    let stored = find_node(call, &name)?;
    let node = match &stored {
        Some(stored) if skips_update => stored.clone(),
        _ if address.is_empty() => {
            return Err(Failure::invalid("Must provide address: a node needs its Address"));
        }
        Some(stored) => {
            let catalog = CatalogEntry { team: stored.catalog.team.clone(), ..described };
            External { host: Node { name: stored.host.name.clone(), address }, catalog }
        }
        None => {
            check_may_change_instances(call, &name)?;
            let team = call.access.team_of(&call.identities).map(ToString::to_string).unwrap_or_default();
            External { host: Node { name, address }, catalog: CatalogEntry { team, ..described } }
        }
    };
    let changed = plan_instances(call, &node, service, checks)?;
    if stored.as_ref() != Some(&node) {
        let (instance, alias) = node.instance(call)?;
        write(call, instance, &alias, version).await?;
    }
    let written = write_instances(call, &node, changed, version).await;
    if written.as_ref().is_err_and(|failure| !failure.is_transient()) && stored.is_none() {
        remove_node(call, &node.host.name).await?;
    }
    written?;
    // A request that has changed the node meanwhile may have missed these instances.
    current_version(call).await?;
    match find_node(call, &node.host.name)? {
        Some(latest) if latest != node => {
            Err(Failure::new(StatusCode::CONFLICT, "another client has changed the node meanwhile")
                .retrying_conflicts())
        }
        _ => Ok(()),
    }
}

/// Returns a version of the registry that has every acknowledged write.
async fn current_version(call: &Call<'_>) -> Result<Zxid, Failure> {
    call.directory().wait_fresh(Consistency::Linearizable).await?;
    Ok(call.directory().registry_version())
}

/// Registers an instance, unless it has changed since `version`.
async fn write(call: &Call<'_>, instance: Instance, alias: &Alias, version: Zxid) -> Result<(), Failure> {
    let stored = store(call, alias, instance, Inheritance::Mode, Lifetime::PersistentAsOf(version)).await;
    stored.map_err(Failure::retrying_conflicts)
}

/// Handles `catalog/deregister`. As in Consul, it is no error if there is nothing to remove.
pub async fn deregister(call: &Call<'_>, mut fields: Fields) -> Result<(), Failure> {
    let name = node_name(call, &mut fields)?;
    let (service_id, check_id) = (fields.text("ServiceID")?, fields.text("CheckID")?);
    fields.text("Address")?;
    fields.finish_unless_empty()?;
    let version = current_version(call).await?;
    // This rejects another team's node.
    find_node(call, &name)?;
    let directory = call.directory();
    if !service_id.is_empty() {
        return remove_all(call, directory.find_by_alias(&name, &service_id)).await;
    }
    if check_id.is_empty() {
        check_may_change_instances(call, &name)?;
        remove_all(call, directory.instances_of_node(&name)).await?;
        return remove_node(call, &name).await;
    }
    for (_, entry) in in_namespace(call, directory.instances_of_node(&name)) {
        let mut checks = Checks::of(&entry);
        if let Some(alias) = entry.alias().filter(|_| checks.remove(&check_id)) {
            let (instance, alias) = checks.apply(entry.instance.clone(), alias.clone())?;
            write(call, instance, &alias, version).await?;
        }
    }
    Ok(())
}

/// A node that was registered through the catalog.
#[derive(Clone, PartialEq)]
struct External {
    host: Node,
    /// What each of its instances has a copy of.
    catalog: CatalogEntry,
}

impl External {
    /// Returns the instance that stands for the node.
    fn instance(&self, call: &Call<'_>) -> Result<(Instance, Alias), Failure> {
        let mut fields = Fields::default();
        fields.set("Name", CatalogEntry::NODES.into());
        fields.set("ID", self.host.name.clone().into());
        fields.set("Address", self.host.address.clone().into());
        let (mut instance, mut alias) = service_definition::parse(call, fields, &self.host)?;
        alias.catalog = Some(Box::new(CatalogEntry { is_node: true, ..self.catalog.clone() }));
        instance.set_alias(Some(&alias));
        Ok((instance, alias))
    }

    /// Gives an instance the present description of its node.
    fn describe_in(&self, instance: &mut Instance, alias: &mut Alias) {
        let checks = alias.catalog.take().map(|earlier| earlier.checks).unwrap_or_default();
        alias.catalog = Some(Box::new(CatalogEntry { checks, ..self.catalog.clone() }));
        alias.node_address.clone_from(&self.host.address);
        if alias.uses_node_address {
            instance.address.clone_from(&self.host.address);
            alias.address = service_definition::make_address_storable(instance);
        }
        instance.set_alias(Some(alias));
    }
}

/// Returns the name of the request's node, and consumes the other fields that both endpoints have.
fn node_name(call: &Call<'_>, fields: &mut Fields) -> Result<String, Failure> {
    call.check_datacenter("Datacenter", &fields.text("Datacenter")?)?;
    // Clients repeat their token here.
    fields.value("WriteRequest");
    let name = fields.text("Node")?;
    if name.is_empty() {
        return Err(Failure::invalid("Must provide node: Node is required"));
    }
    Ok(name)
}

fn node_entry(call: &Call<'_>, name: &str) -> Option<Found> {
    let mut found = call.directory().find_by_alias(name, name).into_iter();
    found.find(|(service, entry)| {
        service.namespace() == call.namespace && entry.alias().is_some_and(Alias::is_node)
    })
}

/// Returns the node, if it is registered. Fails if the caller may not read it, or if it is another team's.
fn find_node(call: &Call<'_>, name: &str) -> Result<Option<External>, Failure> {
    let Some((service, entry)) = node_entry(call, name) else { return Ok(None) };
    call.check_visible(&service, &entry)?;
    let Some(Alias { node, node_address, catalog: Some(catalog), .. }) = entry.alias().cloned() else {
        return Ok(None);
    };
    // Teams whose programs send no namespace share the default one, where one rule covers all nodes.
    let is_own = call.access.team_of(&call.identities).is_some_and(|team| **team == *catalog.team);
    let is_operator =
        || call.coordinator().view().with_state(|state| state.has_role(&call.identities, Role::Operator));
    if !catalog.team.is_empty() && !is_own && !is_operator() {
        return Err(Failure::denied_because(&format!("the node {} belongs to another team", quoted(name))));
    }
    let host = Node { name: node, address: node_address };
    Ok(Some(External { host, catalog: CatalogEntry { is_node: false, ..*catalog } }))
}

/// Fails unless the caller may change every instance on a node. A host's own registrations may be of several teams.
fn check_may_change_instances(call: &Call<'_>, node: &str) -> Result<(), Failure> {
    for (service, entry) in in_namespace(call, call.directory().instances_of_node(node)) {
        let path = entry.path(&service);
        call.coordinator()
            .view()
            .with_state(|state| state.authorize_path(&path, Permissions::WRITE, &call.identities))?;
    }
    Ok(())
}

/// Returns the instances that a registration defines, or whose checks it changes.
fn plan_instances(
    call: &Call<'_>,
    node: &External,
    service: Option<Value>,
    definitions: Vec<Fields>,
) -> Result<Vec<(Instance, Alias)>, Failure> {
    let existing = |id: &str| -> Option<(ServiceName, ParsedEntry)> {
        in_namespace(call, call.directory().find_by_alias(&node.host.name, id)).into_iter().next()
    };
    let mut planned = Vec::new();
    if let Some(service) = service {
        let (instance, alias) = parse_service(call, &node.host, service)?;
        // As in Consul, the checks that a registration omits stay.
        let earlier = existing(&alias.id).filter(|(_, entry)| {
            entry.alias().is_some_and(|earlier| earlier.service.eq_ignore_ascii_case(&alias.service))
        });
        planned.push((instance, alias, earlier.map(|(_, entry)| Checks::of(&entry)).unwrap_or_default()));
    }
    let has_service = !planned.is_empty();
    for mut definition in definitions {
        let owner = definition.text("ServiceID")?;
        let known = planned.iter().position(|(_, alias, _)| alias.id.eq_ignore_ascii_case(&owner));
        let position = match known {
            Some(position) => position,
            None if owner.is_empty() && has_service => 0,
            None if owner.is_empty() => {
                return Err(
                    definition.invalid("ServiceID", "is required: checks of a whole node are not supported")
                );
            }
            None => {
                let unknown = || {
                    definition
                        .invalid("ServiceID", &format!("{} does not exist on this node", quoted(&owner)))
                };
                let (service, entry) = existing(&owner).ok_or_else(unknown)?;
                call.check_visible(&service, &entry)?;
                planned.push((
                    entry.instance.clone(),
                    entry.alias().cloned().ok_or_else(unknown)?,
                    Checks::of(&entry),
                ));
                planned.len() - 1
            }
        };
        let (instance, _, checks) = &mut planned[position];
        checks.put(call, &node.host, instance, definition)?;
    }
    planned.into_iter().map(|(instance, alias, checks)| checks.apply(instance, alias)).collect()
}

/// Parses the catalog's form of a service's definition.
fn parse_service(call: &Call<'_>, node: &Node, service: Value) -> Result<(Instance, Alias), Failure> {
    let mut fields = Fields::nested("Service", service)?;
    let name = fields.text("Service")?;
    if name.is_empty() {
        return Err(fields.invalid("Service", "is required"));
    }
    call.check_datacenter("Service.Datacenter", &fields.text("Datacenter")?)?;
    // A client may send back what it has read. The request's namespace has been taken from here already.
    for name in ["CreateIndex", "ModifyIndex", "ContentHash", "Namespace", "Partition"] {
        fields.value(name);
    }
    let address = fields.text("Address")?;
    fields.remove_empty();
    fields.set("Name", name.into());
    fields.set("Address", address.clone().into());
    let (instance, mut alias) = service_definition::parse(call, fields, node)?;
    alias.uses_node_address = address.is_empty();
    Ok((instance, alias))
}

/// Writes the `changed` instances, and the node's other ones whose copy of it is out of date.
async fn write_instances(
    call: &Call<'_>,
    node: &External,
    mut changed: Vec<(Instance, Alias)>,
    version: Zxid,
) -> Result<(), Failure> {
    call.directory().wait_fresh(Consistency::Linearizable).await?;
    for (instance, alias) in &mut changed {
        node.describe_in(instance, alias);
    }
    for (_, entry) in in_namespace(call, call.directory().instances_of_node(&node.host.name)) {
        let Some(stored) = entry.alias().filter(|alias| alias.catalog.is_some()) else { continue };
        let (mut instance, mut alias) = (entry.instance.clone(), stored.clone());
        node.describe_in(&mut instance, &mut alias);
        if alias != *stored && changed.iter().all(|(other, _)| other.id != instance.id) {
            changed.push((instance, alias));
        }
    }
    for (instance, alias) in changed {
        write(call, instance, &alias, version).await?;
    }
    Ok(())
}

async fn remove_all(call: &Call<'_>, found: Vec<Found>) -> Result<(), Failure> {
    for (service, entry) in in_namespace(call, found) {
        remove_instance(call, &service, &entry.instance.id).await?;
    }
    Ok(())
}

async fn remove_node(call: &Call<'_>, name: &str) -> Result<(), Failure> {
    call.directory().wait_fresh(Consistency::Linearizable).await?;
    let Some((service, entry)) = node_entry(call, name) else { return Ok(()) };
    Ok(remove_instance(call, &service, &entry.instance.id).await?)
}
