//! Calls services through a load-balanced channel, and prints which instance served each call.
//!
//! `cargo run -p quorate --example caller ENDPOINTS ZONE CA CERTIFICATE KEY`
//!
//! `tests/e2e/routing/README.md` describes the input and the output.

use futures_util::{StreamExt, stream};
use http::uri::PathAndQuery;
use quorate::Client;
use quorate::balance::{Balanced, Builder, Key};
use quorate::tls::TlsFiles;
use tonic::client::Grpc;
use tonic::metadata::{AsciiMetadataKey, MetadataMap};
use tonic_prost::ProstCodec;

type Failure = Box<dyn std::error::Error>;

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<(), Failure> {
    let [_, endpoints, zone, ca, certificate, private_key] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err("expected endpoints, a zone, a CA, a certificate and a key".into());
    };
    let tls = TlsFiles::new().ca_certificate(ca).certificate(certificate, private_key);
    let client = Client::builder().endpoints(endpoints.split(',').map(str::to_owned)).connect().await?;
    let mut channel: Option<Balanced> = None;
    for line in std::io::stdin().lines() {
        let line = line?;
        let words: Vec<&str> = line.split(' ').collect();
        match words.as_slice() {
            ["open", service, options @ ..] => {
                // An open channel replaces an expired session itself, but a new one needs a live session.
                let mut builder = Builder::new(&client, service).zone(zone.clone()).tls(tls.clone());
                if options.contains(&"idempotent") {
                    builder = builder.assume_idempotent();
                }
                channel = Some(builder.connect().await?);
                println!("ok");
            }
            ["call", method, header, concurrency, keys @ ..] => {
                let channel = channel.as_ref().ok_or("no service is open")?;
                let method: PathAndQuery = method.parse()?;
                let mut headers = MetadataMap::new();
                if let Some((name, value)) = header.split_once(':') {
                    headers.insert(name.parse::<AsciiMetadataKey>()?, value.parse()?);
                }
                let calls =
                    keys.iter().map(|key| call(channel.clone(), method.clone(), headers.clone(), key));
                let results: Vec<String> =
                    stream::iter(calls).buffer_unordered(concurrency.parse()?).collect().await;
                println!("ok {}", results.join(" "));
            }
            _ => return Err(format!("unknown command: {line}").into()),
        }
    }
    Ok(client.close().await?)
}

/// Makes one call, and returns `KEY=INSTANCE` or `KEY=STATUS`.
async fn call(channel: Balanced, method: PathAndQuery, headers: MetadataMap, key: &str) -> String {
    let mut request = tonic::Request::new("rust".to_owned());
    *request.metadata_mut() = headers;
    if key != "-" {
        request.extensions_mut().insert(Key(key.to_owned().into()));
    }
    match Grpc::new(channel).unary(request, method, ProstCodec::<String, String>::default()).await {
        Ok(response) => format!("{key}={}", response.into_inner()),
        Err(status) => {
            eprintln!("{}", status.message());
            format!("{key}={}", i32::from(status.code()))
        }
    }
}
