//! `quorate xds`: xDS service discovery for proxyless gRPC clients and Envoy.

mod bootstrap;
pub(super) mod clients;
mod envoy;
mod linkerd;

use clap::Subcommand;

use crate::context::Context;
use crate::failure::Outcome;

/// Set up and inspect xDS service discovery for gRPC clients and Envoy.
#[derive(Debug, Subcommand)]
pub enum XdsCommand {
    Bootstrap(Box<bootstrap::BootstrapArguments>),
    /// List the connected xDS clients and the resources that they rejected.
    Clients,
}

pub async fn run(command: XdsCommand, context: &mut Context) -> Outcome {
    match command {
        XdsCommand::Bootstrap(arguments) => bootstrap::run(*arguments, context).await,
        XdsCommand::Clients => clients::run(context).await,
    }
}
