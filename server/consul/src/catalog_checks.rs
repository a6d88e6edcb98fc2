//! The checks of an instance in the catalog.
//!
//! Consul stores them, and leaves it to another program to run them. Here a check that defines a probe is run like
//! any other. One without a probe keeps the status that it was given.

use std::collections::BTreeMap;

use quorate_core::registry::{Alias, CatalogCheck, Health, HealthCheck, Instance, ParsedEntry};
use serde_json::Value;

use crate::check_definition::{self, Context};
use crate::failure::Failure;
use crate::fields::{Fields, is_empty};
use crate::node::Node;
use crate::record::{health_name, parse_health};
use crate::request::Call;

/// The fields of a definition that readers may see. Headers and the body may hold secrets.
const SHOWN: [&str; 10] = [
    "HTTP",
    "TCP",
    "GRPC",
    "Method",
    "Interval",
    "Timeout",
    "DeregisterCriticalServiceAfter",
    "TLSServerName",
    "TLSSkipVerify",
    "GRPCUseTLS",
];

#[derive(Default)]
pub struct Checks {
    probed: Vec<HealthCheck>,
    listed: Vec<CatalogCheck>,
}

/// Consumes the fields `Check` and `Checks` of a registration.
pub fn definitions(fields: &mut Fields) -> Result<Vec<Fields>, Failure> {
    check_definition::listed(fields)?.into_iter().map(|(path, check)| Fields::nested(&path, check)).collect()
}

impl Checks {
    pub fn of(entry: &ParsedEntry) -> Checks {
        let catalog = entry.alias().and_then(|alias| alias.catalog.as_ref());
        Checks {
            probed: entry.checks().to_vec(),
            listed: catalog.map(|own| own.checks.clone()).unwrap_or_default(),
        }
    }

    /// Removes a check, and returns whether it existed.
    pub fn remove(&mut self, id: &str) -> bool {
        let before = self.probed.len() + self.listed.len();
        self.probed.retain(|check| !check.id.eq_ignore_ascii_case(id));
        self.listed.retain(|check| !check.id.eq_ignore_ascii_case(id));
        self.probed.len() + self.listed.len() < before
    }

    /// Adds or replaces the check that `fields` define for `instance`.
    pub fn put(
        &mut self,
        call: &Call<'_>,
        node: &Node,
        instance: &Instance,
        mut fields: Fields,
    ) -> Result<(), Failure> {
        let name = fields.text("Name")?;
        let id = Some(fields.text("CheckID")?).filter(|id| !id.is_empty()).unwrap_or_else(|| name.clone());
        if id.is_empty() {
            return Err(fields.invalid("CheckID", "or Name is required"));
        }
        let health = match fields.text("Status")?.as_str() {
            "" => Health::Critical,
            status => parse_health(status)
                .ok_or_else(|| fields.invalid("Status", "must be passing, warning or critical"))?,
        };
        let mut definition = fields.object("Definition")?;
        let mut check = CatalogCheck {
            id,
            name,
            notes: fields.text("Notes")?,
            output: fields.text("Output")?,
            status: None,
            definition: shown(definition.clone()),
        };
        // A client may send back what it has read.
        for name in [
            "Node",
            "ServiceName",
            "ServiceTags",
            "Type",
            "CreateIndex",
            "ModifyIndex",
            "Namespace",
            "Partition",
        ] {
            fields.value(name);
        }
        fields.finish_unless_empty()?;
        self.remove(&check.id);
        let has_target = ["HTTP", "TCP", "GRPC"].iter().any(|name| check.definition.contains_key(*name));
        if has_target && definition.clone().milliseconds("Interval")? > 0 {
            // Terraform sends 30 s by default, to which Consul's servers pay no attention. An outage must not remove
            // an instance that nothing would register again.
            definition.value("DeregisterCriticalServiceAfter");
            definition.remove_empty();
            definition.set("Status", health_name(health).into());
            let mut probed = check_definition::parse(definition, &Context::new(call, node, instance))?;
            probed.id.clone_from(&check.id);
            probed.name.clone_from(&check.name);
            probed.notes = std::mem::take(&mut check.notes);
            self.probed.push(probed);
        } else {
            check.status = Some(health_name(health).into());
        }
        self.listed.push(check);
        Ok(())
    }

    /// Gives these checks to an instance.
    pub fn apply(mut self, mut instance: Instance, mut alias: Alias) -> Result<(Instance, Alias), Failure> {
        // A registration that is repeated must change nothing.
        self.probed.sort_by(|a, b| a.id.cmp(&b.id));
        self.listed.sort_by(|a, b| a.id.cmp(&b.id));
        let has_status =
            |health| self.listed.iter().any(|check| check.status.as_deref() == Some(health_name(health)));
        let worst = [Health::Critical, Health::Warning].into_iter().find(|health| has_status(*health));
        instance.set_checks(&self.probed);
        if self.probed.is_empty() {
            instance.health = worst.unwrap_or(Health::Passing);
            instance.reason =
                worst.map(|_| "its check in Consul's catalog does not pass".to_owned()).unwrap_or_default();
        } else if worst.is_some() {
            return Err(Failure::invalid(
                "Status must be passing in a check without a probe, if another check has one",
            ));
        }
        alias.catalog.get_or_insert_default().checks = self.listed;
        instance.set_alias(Some(&alias));
        Ok((instance, alias))
    }
}

fn shown(mut definition: Fields) -> BTreeMap<String, Value> {
    let field =
        |name: &str| Some((name.to_owned(), definition.value(name).filter(|value| !is_empty(value))?));
    let mut shown = BTreeMap::from_iter(SHOWN.into_iter().filter_map(field));
    if let Some(Value::String(url)) = shown.get_mut("HTTP")
        && let Some((scheme, rest)) = url.split_once("://")
        && let Some((credentials, _)) =
            rest.split(['/', '?']).next().and_then(|authority| authority.rsplit_once('@'))
    {
        *url = format!("{scheme}://{}", &rest[credentials.len() + 1..]);
    }
    shown
}
