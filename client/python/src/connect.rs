//! Opens a session with the options that `quorate._options` has resolved.

use std::path::PathBuf;

use pyo3::prelude::*;
use quorate::named_cluster::NamedCluster;
use quorate::tls::TlsFiles;
use quorate::{Consistency, Credential};

use crate::call::Call;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::values::seconds;

#[derive(FromPyObject)]
#[pyo3(from_item_all)]
pub struct Options {
    endpoints: Vec<String>,
    session_timeout: f64,
    connect_timeout: f64,
    auth: Vec<String>,
    chroot: String,
    label: Option<String>,
    program: String,
    consistency: String,
    compression: String,
    tls_ca: Option<PathBuf>,
    tls_cert: Option<PathBuf>,
    tls_key: Option<PathBuf>,
    tls_server_name: Option<String>,
}

#[pyfunction]
pub fn connect(options: Options) -> Result<Call> {
    let session_timeout = seconds("session_timeout", options.session_timeout)?;
    let mut builder = quorate::Client::builder()
        .endpoints(options.endpoints)
        .session_timeout(session_timeout)
        // A higher rate than the default makes up for the time by which locks report a loss early.
        .heartbeat_interval(session_timeout / 6)
        .connect_timeout(seconds("connect_timeout", options.connect_timeout)?)
        .chroot(options.chroot)
        .consistency(match options.consistency.as_str() {
            "linearizable" => Consistency::Linearizable,
            "session" => Consistency::Session,
            _ => return Err(Error::bad_arguments("consistency must be linearizable or session")),
        });
    builder = match options.compression.as_str() {
        "none" => builder,
        "gzip" => builder.gzip(),
        "zstd" => builder.zstd(),
        _ => return Err(Error::bad_arguments("compression must be none, gzip or zstd")),
    };
    builder = match options.label {
        Some(label) => builder.label(label),
        None => builder.program(&options.program),
    };
    for auth in options.auth {
        builder = builder.credential(match auth.strip_prefix('@') {
            Some(file) => Credential::from_file(std::path::absolute(file).map_err(Error::bad_arguments)?)?,
            None => auth.parse()?,
        });
    }
    let mut tls = TlsFiles::new();
    if let Some(ca) = options.tls_ca {
        tls = tls.ca_certificate(ca);
    }
    if let Some(certificate) = &options.tls_cert {
        tls = tls.certificate(certificate, options.tls_key.as_ref().unwrap_or(certificate));
    }
    if let Some(name) = options.tls_server_name {
        tls = tls.server_name(name);
    }
    if tls != TlsFiles::new() {
        builder = builder.tls_files(tls);
    }
    Ok(Call::new(async move { Client::new(builder.connect().await?) }))
}

#[derive(IntoPyObject)]
pub struct ClusterOptions {
    directory: PathBuf,
    auth_file: Option<PathBuf>,
    endpoints: Vec<String>,
    tls_ca: Option<PathBuf>,
    tls_cert: Option<PathBuf>,
    tls_key: Option<PathBuf>,
    tls_server_name: Option<String>,
    gzip: bool,
    zstd: bool,
}

#[pyfunction]
pub fn named_cluster(name: Option<&str>) -> Result<Option<ClusterOptions>> {
    Ok(NamedCluster::load(name)?.map(|(cluster, directory)| ClusterOptions {
        directory,
        endpoints: cluster.endpoints,
        auth_file: cluster.auth_file,
        tls_ca: cluster.tls_ca,
        tls_cert: cluster.tls_cert,
        tls_key: cluster.tls_key,
        tls_server_name: cluster.tls_server_name,
        gzip: cluster.gzip,
        zstd: cluster.zstd,
    }))
}
