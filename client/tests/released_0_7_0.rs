//! A backward compatibility test: a program that uses the API that release 0.7.0 added to the SDK.
//! It is not run: it only has to compile.

#![allow(deprecated)]
#![allow(dead_code)]

use quorate::admin::{self, Admin};
use quorate::proto as v1;
use quorate::registry::Shards;
use quorate::{Chroot, Client, Error, Result};

async fn admin_calls(admin: &mut Admin) -> admin::Result<()> {
    let _: v1::ListChangesResponse = admin.list_changes(v1::ListChangesRequest::default()).await?;
    let _: bool = admin.may_recover_from("the token has expired");
    Ok(())
}

fn chroot(endpoints: &mut [String]) -> Result<String> {
    let chroot: Chroot = Chroot::split_off(endpoints)?;
    Ok(chroot.to_client_path(chroot.to_server_path("/jobs")))
}

fn errors(client: &Client, shards: &Shards, error: &Error) {
    let _: Option<Error> = client.rejection();
    let _: Option<Error> = shards.outage();
    let _: bool = error.is_denial();
    let _: bool = error.is_final();
}

#[cfg(feature = "named-clusters")]
fn auth_file(cluster: quorate::named_cluster::NamedCluster) -> Option<std::path::PathBuf> {
    cluster.auth_file
}
