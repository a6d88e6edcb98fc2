//! Sends keys to their owners through a load-balanced channel.
//!
//! `cargo run -p quorate --example keys ENDPOINT /package.Service/Method [CA CERTIFICATE KEY]`
//!
//! Each line of input has a service and keys. The output has a line for each key: the response's `instance` header,
//! or the error. The optional PEM files are for instances that use TLS.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::Client;
use quorate::balance::{Balanced, Builder, Key};
use quorate::tls::TlsFiles;
use tonic::client::Grpc;
use tonic_prost::ProstCodec;

type Failure = Box<dyn std::error::Error>;

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<(), Failure> {
    let [_, endpoint, method, files @ ..] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err("expected an endpoint and a method".into());
    };
    let tls = match files {
        [] => None,
        [ca, certificate, key] => Some(TlsFiles::new().ca_certificate(ca).certificate(certificate, key)),
        _ => return Err("expected a CA, a certificate and a key".into()),
    };
    let client = Client::builder().endpoints([endpoint.clone()]).connect().await?;
    let mut last: Option<(String, Balanced)> = None;
    for line in std::io::stdin().lines() {
        let line = line?;
        let (service, keys) = line.split_once(' ').ok_or("expected a service and keys")?;
        let channel = match last.take().filter(|(name, _)| name == service) {
            Some((_, channel)) => channel,
            None => {
                let builder = Builder::new(&client, service).wait(Duration::from_millis(300));
                tls.clone().into_iter().fold(builder, Builder::tls).connect().await?
            }
        };
        for result in join_all(keys.split(' ').map(|key| call(channel.clone(), method, key))).await {
            println!("{}", result?);
        }
        last = Some((service.to_owned(), channel));
    }
    Ok(client.close().await?)
}

async fn call(channel: Balanced, method: &str, key: &str) -> Result<String, Failure> {
    let mut request = tonic::Request::new(());
    request.extensions_mut().insert(Key(key.to_owned().into()));
    Ok(match Grpc::new(channel).unary(request, method.parse()?, ProstCodec::<(), ()>::default()).await {
        Ok(response) => response.metadata().get("instance").ok_or("no instance header")?.to_str()?.to_owned(),
        Err(status) => status.message().to_owned(),
    })
}
