//! The register and lock workloads over Consul's HTTP API. Each request goes to a random member.

use std::time::Duration;

use quorate::Error;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::async_trait;

use super::{Recorded, Workload, WorkloadContext};
use crate::checkers::Checker;
use crate::checkers::fencing::Fencing;
use crate::checkers::linearizable::Linearizable;
use crate::history::{Operation, Process};

/// How long a worker waits for one member.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Reads and compare-and-sets of keys. Consul has no versions, so each write stores the next one in the low half
/// of the key's flags, and a unique value in the high half.
#[derive(Clone, Copy, Debug)]
pub struct ConsulRegister;

/// Sessions acquire one key, and write in transactions that check the holder. The token is the key's index.
#[derive(Clone, Copy, Debug)]
pub struct ConsulLock;

#[async_trait(?Send)]
impl Workload for ConsulRegister {
    fn name(&self) -> &'static str {
        "consul-register"
    }

    fn about(&self) -> &'static str {
        "reads and compare-and-sets of Consul keys (checker: linearizable, per key)"
    }

    fn uses_consul(&self) -> bool {
        true
    }

    async fn work(&self, context: WorkloadContext, process: Process, mut random: fastrand::Rng) {
        let (mut client, mut value) =
            (Client { context: &context, process, random: random.fork() }, u64::from(process));
        while !context.stop.get() {
            let key = random.u32(..context.workers);
            context.pace(&mut random).await;
            let Recorded::Ok((expected, index)) = client.read(key).await else { continue };
            context.pace(&mut random).await;
            value += u64::from(context.workers);
            let path = format!("kv/register/{key}?cas={index}&flags={}", value << 32 | (expected as u64 + 1));
            let operation = |applied| Operation::CompareAndSet { key, expected, value, applied };
            let call = client.call("PUT", &path, json!(value));
            context
                .record(process, operation(None), call, |applied| (operation(applied.as_bool()), None))
                .await;
        }
    }

    async fn finish(&self, context: WorkloadContext) -> quorate::Result<()> {
        let mut client = Client { context: &context, process: 0, random: fastrand::Rng::with_seed(0) };
        for key in 0..context.workers {
            client.read(key).await;
        }
        Ok(())
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(Linearizable { initial: (0, 0) })]
    }
}

#[async_trait(?Send)]
impl Workload for ConsulLock {
    fn name(&self) -> &'static str {
        "consul-lock"
    }

    fn about(&self) -> &'static str {
        "Consul sessions lock a key and write, also after release (checker: fencing)"
    }

    fn uses_consul(&self) -> bool {
        true
    }

    async fn work(&self, context: WorkloadContext, process: Process, random: fastrand::Rng) {
        let mut client = Client { context: &context, process, random };
        while client.pace().await {
            let behavior = if client.random.bool() { "release" } else { "delete" };
            let options = json!({ "TTL": "10s", "LockDelay": "5ms", "Behavior": behavior });
            let Ok(created) = client.call("PUT", "session/create", options).await else { continue };
            let session = created["ID"].as_str().unwrap_or_default();
            client.hold(session).await;
            let destroy = format!("session/destroy/{session}");
            while client.call("PUT", &destroy, Value::Null).await.is_err() && client.pace().await {}
        }
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(Fencing)]
    }
}

struct Client<'a> {
    context: &'a WorkloadContext,
    process: Process,
    random: fastrand::Rng,
}

impl Client<'_> {
    /// Waits for the next operation's turn, and returns whether the run continues.
    async fn pace(&mut self) -> bool {
        self.context.pace(&mut self.random).await;
        !self.context.stop.get()
    }

    /// Returns a register's version and its `ModifyIndex`. Both are 0 for a missing key.
    async fn read(&mut self, key: u32) -> Recorded<(i32, u64)> {
        let (context, path) = (self.context, format!("kv/register/{key}"));
        let flags = |entries: &Value| entries[0]["Flags"].as_u64().unwrap_or(0);
        let seen = |entries: &Value| {
            (Operation::Read { key, value: Some((flags(entries) >> 32, flags(entries) as i32)) }, None)
        };
        let read = context.record(
            self.process,
            Operation::Read { key, value: None },
            self.call("GET", &path, Value::Null),
            seen,
        );
        read.await.map(|entries| (flags(&entries) as i32, entries[0]["ModifyIndex"].as_u64().unwrap_or(0)))
    }

    /// Tries once to acquire the lock. A holder writes, gives up the lock or its session, and tries to write again.
    async fn hold(&mut self, session: &str) {
        let (context, process) = (self.context, self.process);
        let lock = self.transact(json!([{ "KV": { "Verb": "lock", "Key": "lock", "Session": session } }]));
        let granted = |token: &Option<u64>| (Operation::Acquire { token: *token }, *token);
        let Recorded::Ok(Some(token)) =
            context.record(process, Operation::Acquire { token: None }, lock, granted).await
        else {
            return;
        };
        self.write(session, token).await;
        let path = if self.random.bool() {
            format!("kv/lock?release={session}")
        } else {
            format!("session/destroy/{session}")
        };
        let release = Operation::Release { token };
        context
            .record(process, release.clone(), self.call("PUT", &path, Value::Null), |_| (release, None))
            .await;
        self.write(session, token).await;
    }

    async fn write(&mut self, session: &str, token: u64) {
        let (context, operation) = (self.context, |accepted| Operation::UseLock { token, accepted });
        let operations = json!([
            { "KV": { "Verb": "check-session", "Key": "lock", "Session": session } },
            { "KV": { "Verb": "set", "Key": "resource", "Flags": self.random.u64(..) } },
        ]);
        context
            .record(self.process, operation(None), self.transact(operations), |index| {
                (operation(Some(index.is_some())), *index)
            })
            .await;
    }

    /// Returns the index of a transaction's last key, or `None` after a conflict.
    async fn transact(&mut self, operations: Value) -> quorate::Result<Option<u64>> {
        let response = self.call("PUT", "txn", operations).await?;
        Ok(response["Results"].as_array().and_then(|results| results.last()?["KV"]["ModifyIndex"].as_u64()))
    }

    /// Returns a response's JSON, which is null for a missing key.
    async fn call(&mut self, method: &str, path: &str, body: Value) -> quorate::Result<Value> {
        let (endpoint, body) =
            (&self.context.endpoints[self.random.usize(..self.context.endpoints.len())], body.to_string());
        let Ok(Ok(mut stream)) = timeout(REQUEST_TIMEOUT, TcpStream::connect(endpoint)).await else {
            return Err(Error::Closed);
        };
        let request = format!("{method} /v1/{path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let exchange = async {
            let mut response = String::new();
            stream.write_all(request.as_bytes()).await.ok()?;
            stream.read_to_string(&mut response).await.ok()?;
            let (head, body) = response.split_once("\r\n\r\n")?;
            match head.split(' ').nth(1)? {
                "200" | "409" => serde_json::from_str(body).ok().map(Ok),
                "404" => Some(Ok(Value::Null)),
                // These errors promise that the request had no effect.
                _ => (body.starts_with("Unavailable") || body.starts_with("Overloaded"))
                    .then_some(Err(Error::Closed)),
            }
        };
        timeout(REQUEST_TIMEOUT, exchange).await.ok().flatten().unwrap_or(Err(Error::OutcomeUnknown))
    }
}
