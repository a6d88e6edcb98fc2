//! Registers an instance of a service, follows the service and finds the owner of a key.
//!
//! `cargo run -p quorate --example service [endpoint...]`

use quorate::Client;
use quorate::registry::Instance;

#[tokio::main(flavor = "current_thread")]
async fn main() -> quorate::Result<()> {
    let given: Vec<String> = std::env::args().skip(1).collect();
    let endpoints = if given.is_empty() { vec!["127.0.0.1:7400".into()] } else { given };
    let client = Client::builder().endpoints(endpoints).connect().await?;

    let registry = client.registry();
    let instance = Instance::new("billing-1", "10.0.0.1", 8080);
    let registration = registry.keep_registered("billing", instance).await?;

    let mut billing = registry.follow("billing").await?;
    for entry in billing.current().entries() {
        println!("{} at {}", entry.instance.id, entry.instance.address);
    }
    if let Some(owner) = billing.locate("customer-42") {
        println!("{} owns customer-42", owner.instance.id);
    }

    registration.update(|instance| instance.weight = 2).await?;
    let service = billing.changed().await?;
    println!("the service is at version {}", service.version());

    registration.deregister().await?;
    client.close().await
}
