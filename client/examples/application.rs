//! A registered service whose leader queues jobs, and whose workers do each once, with a greeting from a setting.
//!
//! Start it several times: `cargo run -p quorate --example application NAME [endpoint...]`. It continues after an outage,
//! and after `quorate session close`.

use std::time::Duration;

use quorate::recipes::{Election, Queue};
use quorate::registry::Instance;
use quorate::{Client, Result, Zxid};

const ATTEMPTS_MAX: u32 = 10;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let name = std::env::args().nth(1).unwrap_or("worker-1".into());
    let given: Vec<String> = std::env::args().skip(2).collect();
    let endpoints = if given.is_empty() { vec!["127.0.0.1:7400".into()] } else { given };
    let client = Client::builder().endpoints(endpoints).connect().await?;

    let _registration =
        client.registry().keep_registered("greeter", Instance::new(&name, "127.0.0.1", 8080)).await?;
    client.ensure_path("/greeter/done").await?;
    let jobs = Queue::new(&client, "/greeter/jobs");
    let election = Election::new(&client, "/greeter/leader");
    let leading = election.lead(name.clone(), |token| schedule(&jobs, token));
    tokio::try_join!(leading, work(&client, &jobs)).map(drop)
}

async fn schedule(jobs: &Queue, token: Zxid) -> Result<()> {
    for number in 0.. {
        jobs.put(format!("{token}-{number}")).await?;
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    Ok(())
}

async fn work(client: &Client, jobs: &Queue) -> Result<()> {
    let setting = client.config("greeter.greeting")?;
    loop {
        let job = jobs.receive().await?;
        if job.attempt() > ATTEMPTS_MAX {
            // A job that always fails would block the queue. If this write fails too, the job returns again.
            let failed = format!("/greeter/failed-{}", job.token());
            let _ = client.transaction().create(&failed, job.data().clone()).ack(&job).await;
            continue;
        }
        let result = format!("/greeter/done/{}", String::from_utf8_lossy(job.data()));
        let done = async {
            let greeting = setting.get().await?.map_or("hello".into(), |revision| revision.data);
            client.transaction().create(&result, greeting).ack(&job).await
        };
        if let Err(error) = done.await {
            eprintln!("the job returns to the queue: {error}");
        }
    }
}
