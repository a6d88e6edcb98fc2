//! The agent endpoints that change the registry. They find instances and checks by their ids on the caller's node,
//! and never on another node. The discovery layer authorizes each change.

use quorate_core::access::acl::{Identity, Permissions};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::request::Consistency;
use quorate_core::registry::layout::NAMESPACE;
use quorate_core::registry::{Alias, CatalogEntry, Entry, Health, HealthCheck, Instance, Mode, ServiceName};
use quorate_core::tree::znode::CreateMode;
use quorate_discovery::directory::Found;
use quorate_discovery::registrar::{Inheritance, Lifetime};

use crate::check_definition::{self, Context};
use crate::failure::{Failure, quoted};
use crate::fields::Fields;
use crate::record::{MAINTENANCE_PREFIX, parse_health};
use crate::request::Call;
use crate::service_definition;

/// Handles `agent/service/register`.
pub async fn register(call: &Call<'_>, fields: Fields) -> Result<(), Failure> {
    let (instance, alias) = service_definition::parse(call, fields, &call.node()?)?;
    // Clients repeat their registration, which must not undo an operator's maintenance, or their own process's drain.
    let inheritance = match call.flag("replace-existing-checks")? {
        Some(true) => Inheritance::Mode,
        _ => Inheritance::ModeAndChecks,
    };
    store(call, &alias, instance, inheritance, Lifetime::Persistent).await
}

/// Registers an instance, whose alias is `alias`.
pub async fn store(
    call: &Call<'_>,
    alias: &Alias,
    instance: Instance,
    inheritance: Inheritance,
    lifetime: Lifetime,
) -> Result<(), Failure> {
    let discovery = call.discovery();
    let (service, id) = (call.service_name(&alias.service)?, instance.id.clone());
    if service.service() == CatalogEntry::NODES && !alias.is_node() {
        return Err(Failure::invalid(format!(
            "the name {} is reserved for the catalog's nodes",
            CatalogEntry::NODES
        )));
    }
    check_ids_are_free(call, &alias.node, &id, &instance.checks()).await?;
    // Many clients repeat their registration periodically. That should neither write to the log nor be throttled.
    if is_registered(call, &service, &instance) {
        discovery.directory().wait_fresh(Consistency::Linearizable).await?;
        if is_registered(call, &service, &instance) {
            return Ok(());
        }
    }
    create_shared_parents(call, &service).await?;
    let registered = discovery
        .registrar()
        .register(&service, instance, inheritance, lifetime, None, call.identities.clone())
        .await
        .map_err(|error| call.explain(error, &service, "cdrw"))?;
    // An id belongs to one service, so it leaves the services in which it was registered earlier.
    for (earlier, entry) in in_namespace(call, discovery.directory().find_by_alias(&alias.node, &alias.id)) {
        if earlier != service
            && !alias.is_node()
            && entry.registered < registered.zxid
            && let Err(error) = remove_instance(call, &earlier, &entry.instance.id).await
        {
            if error.kind == ErrorKind::NoAuth {
                remove_instance(call, &service, &id).await?;
            }
            return Err(error.into());
        }
    }
    Ok(())
}

/// Creates the missing ancestors of a service that the caller may create. A rule for the service does not cover
/// them, and a Consul client has no other way to create them.
async fn create_shared_parents(call: &Call<'_>, service: &ServiceName) -> Result<(), Failure> {
    if call.access.is_open() || call.namespace != NAMESPACE {
        return Ok(());
    }
    let (path, mut parents) = (service.path(), service.parents());
    call.coordinator().view().with_state(|state| {
        let is_missing = |parent: &str| state.permits_path(parent, Permissions::READ, &[]).is_none();
        let may_create = state.authorize_path(&path, Permissions::CREATE, &call.identities).is_ok();
        parents.retain(|(parent, _)| may_create && parent.len() < path.len() && is_missing(parent));
    });
    let nodes: Vec<_> = parents.into_iter().map(|(parent, _)| (parent, CreateMode::Persistent)).collect();
    Ok(call.coordinator().writes().create_missing_nodes(nodes, &[Identity::superuser()]).await?)
}

/// Returns whether the caller may register `instance`, and doing so would change nothing.
fn is_registered(call: &Call<'_>, service: &ServiceName, instance: &Instance) -> bool {
    let Some(entry) = call.directory().service(service).parsed(&instance.id).cloned() else { return false };
    let (mut instance, existing) = (instance.clone(), &entry.instance);
    // The drained process has stopped, so this is its successor.
    if matches!(existing.mode, Mode::Draining { .. }) && existing.health == Health::Critical {
        return false;
    }
    instance.init_health(Some(existing));
    instance.set_mode(existing.mode, existing.maintenance_reason());
    let may_write = || {
        let (path, identities) = (entry.path(service), &call.identities);
        call.coordinator()
            .view()
            .with_state(|state| state.permits_path(&path, Permissions::WRITE, identities).unwrap_or(false))
    };
    let is_only =
        |alias: &Alias| in_namespace(call, call.directory().find_by_alias(&alias.node, &alias.id)).len() == 1;
    instance == *existing && may_write() && entry.alias().is_some_and(is_only)
}

/// Fails if another instance on the Consul node `node` already uses the id of one of `checks`. Check ids must
/// be unique per node, because a TTL update names only the check, not its instance.
async fn check_ids_are_free(
    call: &Call<'_>,
    node: &str,
    instance: &str,
    checks: &[HealthCheck],
) -> Result<(), Failure> {
    let is_taken = |check: &&HealthCheck| {
        let owners = in_namespace(call, call.directory().find_by_check(node, &check.id));
        owners.iter().any(|(_, entry)| entry.instance.id != instance)
    };
    if checks.iter().any(|check| is_taken(&check)) {
        // The other instance may have just deregistered through another member.
        call.directory().wait_fresh(Consistency::Linearizable).await?;
    }
    let Some(check) = checks.iter().find(is_taken) else { return Ok(()) };
    Err(Failure::invalid(format!("CheckID {} belongs to another service of this node", quoted(&check.id))))
}

/// Handles `agent/service/deregister/ID`. An unknown id is not an error.
pub async fn deregister(call: &Call<'_>, id: &str) -> Result<(), Failure> {
    let found = find_instances(call, id).await?;
    if found.is_empty() {
        return reject_foreign(call, "service", id, call.directory().find_by_alias_anywhere(id));
    }
    for (service, entry) in found {
        remove_instance(call, &service, &entry.instance.id).await?;
    }
    Ok(())
}

pub async fn remove_instance(call: &Call<'_>, service: &ServiceName, id: &str) -> Result<(), Error> {
    call.discovery().instances().leave(service, id, &call.identities).await
}

/// Fails if `elsewhere` has instances of other nodes with the id, because success would suggest their removal.
fn reject_foreign(call: &Call<'_>, kind: &str, id: &str, elsewhere: Vec<Found>) -> Result<(), Failure> {
    let elsewhere = in_namespace(call, elsewhere);
    if elsewhere.is_empty() {
        return Ok(());
    }
    let mut message = format!("unknown {kind} ID {} on the node {}", quoted(id), call.node()?.name);
    if let Some((service, entry)) =
        elsewhere.iter().find(|(service, entry)| call.check_visible(service, entry).is_ok())
    {
        let (node, instance) = (entry.alias().map_or("", |alias| &alias.node), &entry.instance.id);
        message += &format!(
            "; the node {node} has that ID. Send the request from there, or remove its instance with: \
             quorate service deregister {service} {instance}"
        );
    }
    Err(Failure::not_found(message))
}

/// Handles `agent/service/maintenance/ID`.
pub async fn maintenance(call: &Call<'_>, id: &str) -> Result<(), Failure> {
    let is_enabled = call.nonempty("enable").and(call.flag("enable")?);
    let mode = match is_enabled.ok_or_else(|| Failure::invalid("Missing value for enable"))? {
        true => Mode::Maintenance,
        false => Mode::Serving,
    };
    let (service, entry) = find_instances(call, id).await?.into_iter().next().ok_or_else(|| unknown(id))?;
    set_mode(call, &service, &entry, mode).await
}

async fn set_mode(call: &Call<'_>, service: &ServiceName, entry: &Entry, mode: Mode) -> Result<(), Failure> {
    let instance = &entry.instance;
    // As in Consul, enabling maintenance again keeps the first reason.
    let reason = match instance.mode {
        Mode::Maintenance => instance.maintenance_reason().to_owned(),
        _ => call.nonempty("reason").unwrap_or_default().replace(char::is_control, " "),
    };
    let instances = call.discovery().instances();
    match mode {
        Mode::Maintenance => instances.pause(service, &instance.id, &reason, &call.identities).await?,
        _ => instances.set_mode(service, &instance.id, mode, "", None, &call.identities).await?,
    };
    Ok(())
}

/// Handles `agent/check/register`.
pub async fn register_check(call: &Call<'_>, mut fields: Fields) -> Result<(), Failure> {
    let (id, owner) = (fields.text("ID")?, fields.text("ServiceID")?);
    if owner.is_empty() {
        return Err(fields.invalid("ServiceID", "is required: checks of a whole node are not supported"));
    }
    let Some((service, entry)) = find_instances(call, &owner).await?.into_iter().next() else {
        return Err(Failure::invalid(format!("ServiceID {} does not exist on this node", quoted(&owner))));
    };
    // An error about the check's target names the instance's address.
    call.check_visible(&service, &entry)?;
    let mut check = check_definition::parse(fields, &Context::new(call, &call.node()?, &entry.instance))?;
    if check.name.is_empty() {
        return Err(Failure::invalid("Missing check name: Name is required"));
    }
    if !id.is_empty() {
        check.id = id;
    } else if check.id.is_empty() {
        check.id.clone_from(&check.name);
    }
    check_ids_are_free(call, &call.node()?.name, &entry.instance.id, std::slice::from_ref(&check)).await?;
    call.discovery().instances().put_check(&service, &entry.instance.id, check, &call.identities).await?;
    Ok(())
}

/// Handles `agent/check/deregister/ID`. An unknown id is not an error.
pub async fn deregister_check(call: &Call<'_>, id: &str) -> Result<(), Failure> {
    if let Some(owner) = id.strip_prefix(MAINTENANCE_PREFIX) {
        for (service, entry) in find_instances(call, owner).await? {
            set_mode(call, &service, &entry, Mode::Serving).await?;
        }
        return Ok(());
    }
    let (discovery, node) = (call.discovery(), call.node()?);
    discovery.directory().wait_fresh(Consistency::Linearizable).await?;
    let found = in_namespace(call, discovery.directory().find_by_check(&node.name, id));
    if found.is_empty() {
        return reject_foreign(call, "check", id, discovery.directory().find_by_check_anywhere(id));
    }
    for (service, entry) in found {
        discovery.instances().remove_check(&service, &entry.instance.id, id, &call.identities).await?;
    }
    Ok(())
}

/// Handles `agent/check/update/ID`.
pub async fn update_check(call: &Call<'_>, id: &str, mut fields: Fields) -> Result<(), Failure> {
    let (status, output) = (fields.text("Status")?, fields.text("Output")?);
    let health = parse_health(&status);
    let health = health.ok_or_else(|| fields.invalid("Status", "must be passing, warning or critical"))?;
    heartbeat(call, id, health, &output).await
}

/// Handles `agent/check/pass/ID`, `warn` and `fail`.
pub async fn heartbeat(call: &Call<'_>, id: &str, health: Health, output: &str) -> Result<(), Failure> {
    let (discovery, node) = (call.discovery(), call.node()?);
    let report = || async {
        let Some((service, entry)) =
            in_namespace(call, discovery.directory().find_by_check(&node.name, id)).into_iter().next()
        else {
            return Ok(false);
        };
        match discovery
            .checks()
            .heartbeats
            .report(&service, &entry.instance.id, id, health, output, &call.identities)
            .await
        {
            Err(error) if matches!(error.kind, ErrorKind::NoNode | ErrorKind::BadArguments) => Ok(false),
            outcome => outcome.map(|_| true),
        }
    };
    if report().await? {
        return Ok(());
    }
    // The check may have just been registered through another member.
    discovery.directory().wait_fresh(Consistency::Linearizable).await?;
    match report().await? {
        true => Ok(()),
        // Client libraries match this text to decide that they must register again.
        false => Err(Failure::not_found(format!("CheckID {} does not have associated TTL", quoted(id)))),
    }
}

/// Returns the instances that the calling host has registered under the Consul service id `id`, newest first.
/// The read is linearizable.
async fn find_instances(call: &Call<'_>, id: &str) -> Result<Vec<Found>, Failure> {
    let node = call.node()?;
    call.directory().wait_fresh(Consistency::Linearizable).await?;
    Ok(in_namespace(call, call.directory().find_by_alias(&node.name, id)))
}

/// Keeps the instances of the request's namespace, without those that stand for nodes.
pub fn in_namespace(call: &Call<'_>, mut found: Vec<Found>) -> Vec<Found> {
    found.retain(|(service, entry)| {
        service.namespace() == call.namespace && !entry.alias().is_some_and(Alias::is_node)
    });
    found
}

/// Returns the failure for a service id that the caller's node has not registered.
pub fn unknown(id: &str) -> Failure {
    Failure::not_found(format!("unknown service ID {} on this node", quoted(id)))
}
