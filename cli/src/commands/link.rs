//! `quorate link`: manages links to remote clusters, from which services are imported for failover.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use quorate_core::id::Timestamp;
use quorate_core::registry::ServiceName;
use quorate_core::text::escape;
use quorate_proto::v1;
use serde::Serialize;

use crate::api::{Call, LinksClient};
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::human::duration;
use crate::output::style::Style;
use crate::output::table::{Cell, Table};
use crate::values::read_text;

/// Has a node `TO/NAME` for each exported configuration value.
const CONFIGURATION_EXPORTS: &str = "/quorate/config-exports";

/// Manage links to remote clusters for cross-cluster service failover.
///
/// A link is one-way: this cluster imports from the remote one. The remote cluster's operator chooses what
/// can be imported, by running `quorate service export SERVICE --to NAME`. NAME is the name that this cluster
/// gave itself with `link create --as`.
#[derive(Debug, Subcommand)]
pub enum LinkCommand {
    /// Create a link to a remote cluster.
    ///
    /// After `create`, the options --endpoints, --tls-ca and --tls-server-name refer to the remote cluster.
    /// Put options for the local cluster before `link`.
    Create(CreateArguments),
    /// List the links with their state, and the exports to other clusters.
    List,
    /// Show a link's details, including any error and its remedy.
    Show {
        /// Name of the link.
        name: String,
    },
    /// Remove a link and the instances imported through it.
    Remove {
        /// Name of the link.
        name: String,
    },
}

#[derive(Args, Debug)]
pub struct CreateArguments {
    /// Local name for the remote cluster, as used in `service policy --failover-clusters`.
    name: String,
    /// Client addresses of the remote members. Also accepted as --endpoints.
    #[arg(long, value_delimiter = ',', value_name = "H:P,…", required = true)]
    remote_endpoints: Vec<String>,
    /// Name by which the remote cluster knows this cluster.
    #[arg(long = "as", value_name = "NAME")]
    own_name: String,
    /// CA of the remote members' certificates (PEM file). Also accepted as --tls-ca. Defaults to the CA that
    /// the local members trust.
    #[arg(long, value_name = "FILE")]
    remote_tls_ca: Option<PathBuf>,
    /// Server name in the remote members' certificates, if it differs from the endpoint's host. Also accepted
    /// as --tls-server-name.
    #[arg(long, value_name = "NAME", default_value = "")]
    remote_tls_server_name: String,
    /// Import only the listed services and configuration values: service:NAME, service:NAMESPACE/*,
    /// config:PREFIX, service:* or config:*. By default, the link imports everything that the remote cluster
    /// exports, except services and values that a role or ACL protects in the local cluster.
    #[arg(long, value_delimiter = ',', value_name = "KIND:NAME,…")]
    accept: Vec<String>,
    /// Replace an existing link with the same name. Mirrored values that the link no longer accepts, or that their
    /// source no longer exports to it, are deleted. Those from another cluster than the new one are kept.
    #[arg(long)]
    replace: bool,
}

/// Global options that refer to the remote cluster when they follow `link create`.
const REMOTE_OPTIONS: [&str; 3] = ["endpoints", "tls-ca", "tls-server-name"];

/// Renames each of the [`REMOTE_OPTIONS`] that follows `link create`, for example `--endpoints` to
/// `--remote-endpoints`. Otherwise clap would parse them as global options for the local cluster.
pub fn rewrite_remote_options(words: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut words: Vec<OsString> = words.into_iter().collect();
    let Some(create) = words.windows(2).position(|pair| pair == ["link", "create"]) else { return words };
    for word in &mut words[create + 2..] {
        let option = word.to_str().and_then(|word| word.strip_prefix("--"));
        let remote =
            option.filter(|option| REMOTE_OPTIONS.contains(&option.split('=').next().unwrap_or_default()));
        if let Some(option) = remote {
            *word = format!("--remote-{option}").into();
        }
    }
    words
}

#[derive(Debug, Serialize)]
struct LinksJson {
    links: Vec<LinkJson>,
    exports: Vec<v1::Exports>,
}

#[derive(Debug, Serialize)]
struct LinkJson {
    name: String,
    state: &'static str,
    /// When the link entered its current state, in Unix milliseconds. `None` if no leader has tried to
    /// connect yet.
    since_ms: Option<i64>,
    /// The age of the newest remote state that is imported in full. Absent if the leader does not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    lag_ms: Option<u64>,
    endpoints: Vec<String>,
    own_name: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    accept: Vec<String>,
    services: u32,
    instances: u32,
    stale_services: u32,
    /// The remote endpoint that responded last.
    #[serde(skip_serializing_if = "String::is_empty")]
    endpoint: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    problem: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    cluster_id: String,
    #[serde(skip)]
    lasts_ms: u64,
}

pub async fn run(command: LinkCommand, context: &mut Context) -> Outcome {
    match command {
        LinkCommand::Create(arguments) => create(arguments, context).await,
        LinkCommand::List => list(context).await,
        LinkCommand::Show { name } => show(context, &name).await,
        LinkCommand::Remove { name } => {
            let credentials = context.api.credentials();
            let request = v1::RemoveLinkRequest { name: name.clone(), credentials };
            context.api.call(Call::Write, LinksClient::remove, &request).await?;
            context.output.show_field("link", &name, |_| {
                format!(
                    "removed link {name} and its imported instances; mirrored configuration values remain"
                )
            })
        }
    }
}

async fn create(arguments: CreateArguments, context: &mut Context) -> Outcome {
    let authorities = arguments.remote_tls_ca.as_deref().map(read_text).transpose()?;
    let link = v1::Link {
        name: arguments.name.clone(),
        endpoints: arguments.remote_endpoints,
        own_name: arguments.own_name,
        authorities: authorities.unwrap_or_default(),
        server_name: arguments.remote_tls_server_name,
        accept: arguments.accept,
    };
    let credentials = context.api.credentials();
    let request = v1::CreateLinkRequest { link: Some(link), replace: arguments.replace, credentials };
    context.api.call(Call::Write, LinksClient::create, &request).await?;
    let name = arguments.name;
    context.output.show_field("link", &name, |_| {
        format!("created link {name}; check its state with `quorate link show {name}`")
    })
}

#[derive(Debug, Serialize)]
struct ExportJson {
    what: String,
    to: String,
    exported: bool,
}

/// Starts or stops exporting a service or configuration value to a linked cluster.
pub(super) async fn export(context: &mut Context, request: v1::ExportRequest) -> Outcome {
    let request = v1::ExportRequest { credentials: context.api.credentials(), ..request };
    let (what, marker) = if request.service.is_empty() {
        (
            request.configuration.clone(),
            format!("{CONFIGURATION_EXPORTS}/{}/{}", request.to, request.configuration),
        )
    } else {
        let service = ServiceName::new(&request.namespace, &request.service)?;
        (request.service.clone(), service.export_path(&request.to))
    };
    // The request also succeeds if there is nothing to stop, so that it is safe to retry.
    let stops_nothing =
        request.stop && matches!(super::stat::read_stat(context, &marker).await, Ok((None, _)));
    context.api.call(Call::IdempotentWrite, LinksClient::export, &request).await?;
    if stops_nothing {
        return Err(Failure::not_found(format!(
            "{what} is not exported to {}, so nothing was stopped",
            request.to
        ))
        .with_hint("`quorate link list` shows the exports, with their namespaces"));
    }
    let document = ExportJson { what, to: request.to, exported: !request.stop };
    context.output.show(&document, |_| match document.exported {
        true => format!("{} is exported to {}", document.what, document.to),
        false => format!("{} is no longer exported to {}", document.what, document.to),
    })
}

async fn read(context: &mut Context) -> Outcome<LinksJson> {
    let request = v1::ListLinksRequest { credentials: context.api.credentials() };
    let response = context.api.call(Call::Read, LinksClient::list, &request).await?;
    let links = response.links.into_iter().map(|status| {
        let link = status.link.clone().unwrap_or_default();
        LinkJson {
            name: link.name,
            state: match status.state() {
                v1::LinkState::Unspecified => "new",
                v1::LinkState::Connected => "connected",
                v1::LinkState::Silent => "silent",
                v1::LinkState::Refused => "refused",
            },
            since_ms: (status.since_ms > 0).then_some(status.since_ms),
            lasts_ms: (response.time_ms - status.since_ms).max(0).unsigned_abs(),
            lag_ms: status.lag_ms,
            endpoints: link.endpoints,
            own_name: link.own_name,
            accept: link.accept,
            services: status.services,
            instances: status.instances,
            stale_services: status.stale_services,
            endpoint: status.endpoint,
            // The text may come from the remote cluster.
            problem: escape(&status.problem).into_owned(),
            cluster_id: status.cluster_id,
        }
    });
    Ok(LinksJson { links: links.collect(), exports: response.exports })
}

async fn list(context: &mut Context) -> Outcome {
    let document = read(context).await?;
    context.output.show(&document, |style| {
        let mut text = match document.links.is_empty() {
            true => style.dim("no links\n"),
            false => table_of(&document.links).render(style),
        };
        for link in document.links.iter().filter(|link| !link.problem.is_empty()) {
            text += &style.warn(&format!("{}: {}\n", link.name, link.problem));
        }
        if !document.exports.is_empty() {
            let mut table = Table::new(&["EXPORTED TO", "SERVICES", "CONFIGURATION"]);
            for exports in &document.exports {
                table.row(vec![
                    Cell::text(&exports.to),
                    Cell::text(exports.services.join(", ")),
                    Cell::text(exports.configuration.join(", ")),
                ]);
            }
            text += "\n";
            text += &table.render(style);
        }
        text
    })
}

async fn show(context: &mut Context, name: &str) -> Outcome {
    let links = read(context).await?.links;
    let missing = || Failure::not_found(format!("no such link: {name}; see `quorate link list`"));
    let link = links.into_iter().find(|link| link.name == name).ok_or_else(missing)?;
    context.output.show(&link, |style| {
        let mut text = table_of(std::slice::from_ref(&link)).render(style);
        let since = link.since_ms.map(|since| Timestamp(since).in_utc());
        let facts = [
            ("endpoints", link.endpoints.join(", ")),
            ("imports as", link.own_name.clone()),
            ("accepts", link.accept.join(", ")),
            ("cluster", link.cluster_id.clone()),
            ("since", since.unwrap_or_default()),
            ("last endpoint", link.endpoint.clone()),
        ];
        for (what, fact) in facts.iter().filter(|(_, fact)| !fact.is_empty()) {
            text += &format!("{what:<14}  {fact}\n");
        }
        if !link.problem.is_empty() {
            text += &style.warn(&format!("{}\n", link.problem));
        }
        text
    })
}

fn table_of(links: &[LinkJson]) -> Table {
    let mut table = Table::new(&["LINK", "STATE", "DURATION", "LAG", "SERVICES", "INSTANCES", "STALE"]);
    for link in links {
        let paint = match link.state {
            "connected" => Style::good,
            "refused" => Style::bad,
            _ => Style::warn,
        };
        table.row(vec![
            Cell::text(&link.name),
            Cell::text(link.state).painted(paint),
            Cell::text(link.since_ms.map_or(String::new(), |_| duration(link.lasts_ms))),
            Cell::text(link.lag_ms.map_or(String::new(), duration)),
            Cell::number(link.services),
            Cell::number(link.instances),
            Cell::number(link.stale_services),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_after_create_refer_to_the_remote_cluster() {
        let words = |line: &str| {
            let words = rewrite_remote_options(line.split(' ').map(OsString::from)).into_iter();
            words.map(|word| word.into_string().expect("text")).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(
            words("quorate --endpoints a:1 link create west --endpoints b:1 --tls-ca=ca.pem --as east"),
            "quorate --endpoints a:1 link create west --remote-endpoints b:1 --remote-tls-ca=ca.pem --as east"
        );
        assert_eq!(words("quorate create link --endpoints b:1"), "quorate create link --endpoints b:1");
    }
}
