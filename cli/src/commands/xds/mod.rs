//! `quorate xds`: xDS service discovery for proxyless gRPC clients and Envoy.

mod bootstrap;
pub(super) mod clients;
mod envoy;
mod linkerd;

use clap::{Args, Subcommand};

use crate::context::Context;
use crate::failure::Outcome;

/// Set up and inspect xDS service discovery for gRPC clients and Envoy.
#[derive(Args, Debug)]
pub struct XdsArguments {
    #[command(subcommand)]
    command: XdsCommand,
}

#[derive(Debug, Subcommand)]
enum XdsCommand {
    Bootstrap(Box<bootstrap::BootstrapArguments>),
    /// List the connected xDS clients and the resources that they rejected.
    Clients,
}

pub async fn run(arguments: XdsArguments, context: &mut Context) -> Outcome {
    match arguments.command {
        XdsCommand::Bootstrap(arguments) => bootstrap::run(*arguments, context).await,
        XdsCommand::Clients => clients::run(context).await,
    }
}
