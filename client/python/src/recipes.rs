//! Barriers, queues, counters, groups and kept nodes. Each call uses the client's current session.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt, stream};
use pyo3::prelude::*;
use quorate::recipes::{self, DoubleBarrierGuard};

use crate::call::{Call, NONE};
use crate::client::Client;
use crate::error::{Error, Result};
use crate::resource::Resource;
use crate::stream::Stream;
use crate::values::{Export, export_all, time_limit};

#[pyclass(frozen, module = "quorate._native")]
pub struct Barrier {
    client: Client,
    path: String,
}

impl Barrier {
    fn recipe(&self) -> Result<recipes::Barrier> {
        Ok(recipes::Barrier::new(&*self.client.sdk()?, &self.path))
    }
}

#[pymethods]
impl Barrier {
    #[new]
    fn new(client: &Client, path: String) -> Barrier {
        Barrier { client: client.clone(), path }
    }

    fn close(&self) -> Result<Call> {
        let barrier = self.recipe()?;
        self.client.call(async move { Ok(barrier.close().await?) })
    }

    fn open(&self) -> Result<Call> {
        let barrier = self.recipe()?;
        self.client.call(async move { Ok(barrier.open().await?) })
    }

    fn wait(&self) -> Result<Call> {
        let barrier = self.recipe()?;
        self.client.call(async move { Ok(barrier.wait().await.map(|()| NONE)?) })
    }

    fn try_wait(&self) -> Result<Call> {
        let node = self.client.sdk()?.exists(&self.path).into_future();
        self.client.call(async move { node.await?.map_or(Ok(NONE), |_| Err(Error::Timeout(Duration::ZERO))) })
    }
}

#[pyclass(frozen, module = "quorate._native")]
pub struct DoubleBarrier(pub Resource<DoubleBarrierGuard>);

#[pymethods]
impl DoubleBarrier {
    fn leave(&self) -> Call {
        let Some(guard) = self.0.close().and_then(Arc::into_inner) else { return Call::done() };
        Call::new(async move { Ok(guard.leave().await.map(|()| NONE)?) })
    }
}

#[pyclass(frozen, module = "quorate._native")]
pub struct Queue {
    client: Client,
    path: String,
}

impl Queue {
    fn recipe(&self) -> Result<recipes::Queue> {
        Ok(recipes::Queue::new(&*self.client.sdk()?, &self.path))
    }
}

#[pymethods]
impl Queue {
    #[new]
    fn new(client: &Client, path: String) -> Queue {
        Queue { client: client.clone(), path }
    }

    fn put(&self, data: &[u8]) -> Result<Call> {
        let (queue, data) = (self.recipe()?, data.to_vec());
        self.client.call(async move { Ok(queue.put(data).await?.0) })
    }

    fn receive(&self, wait: bool) -> Result<Call> {
        let queue = self.recipe()?;
        self.client.call(async move {
            let delivery = if wait { Some(queue.receive().await?) } else { queue.try_receive().await? };
            let delivery = delivery.ok_or(Error::Timeout(Duration::ZERO))?;
            let (path, data) = (delivery.path(), delivery.data().to_vec());
            let (token, attempt) = (delivery.token().0, delivery.attempt());
            Ok(Delivery { path, data, token, attempt, delivery: Resource::new(delivery) })
        })
    }

    fn peek(&self, timeout: Option<f64>) -> Result<Call> {
        let (queue, limit) = (self.recipe()?, time_limit(timeout)?);
        self.client
            .call(async move { queue.peek_within(limit).await?.map(Export).ok_or(Error::Timeout(limit)) })
    }

    fn take(&self, timeout: Option<f64>) -> Result<Call> {
        let (queue, limit) = (self.recipe()?, time_limit(timeout)?);
        self.client
            .call(async move { queue.take_within(limit).await?.map(Export).ok_or(Error::Timeout(limit)) })
    }
}

#[pyclass(frozen, module = "quorate._native")]
pub struct Delivery {
    #[pyo3(get)]
    path: String,
    #[pyo3(get)]
    data: Vec<u8>,
    #[pyo3(get)]
    token: u64,
    #[pyo3(get)]
    attempt: u32,
    pub delivery: Resource<recipes::Delivery>,
}

#[pymethods]
impl Delivery {
    fn is_held(&self) -> bool {
        self.delivery.get().is_ok_and(|delivery| delivery.check().is_ok())
    }

    fn ack(&self) -> Result<Call> {
        let acknowledged = self.delivery.get()?.ack();
        Ok(Call::new(async move { Ok(acknowledged.await.map(|()| NONE)?) }))
    }

    fn release(&self) -> Call {
        let Some(delivery) = self.delivery.close() else { return Call::done() };
        Call::new(delivery.release().map(|()| Ok(NONE)))
    }
}

#[pyclass(frozen, module = "quorate._native")]
pub struct KeptNode(pub Resource<recipes::KeptNode>);

#[pymethods]
impl KeptNode {
    fn is_held(&self) -> bool {
        self.0.get().is_ok_and(|node| node.is_held())
    }

    fn set(&self, data: &[u8]) -> Result<Call> {
        let (node, data) = (self.0.get()?, data.to_vec());
        Ok(Call::new(self.0.until_closed(async move { Ok(node.set(data).await.map(|()| NONE)?) })?))
    }

    fn close(&self) -> Call {
        let Some(node) = self.0.close().and_then(Arc::into_inner) else { return Call::done() };
        Call::new(node.close().map(|closed| match closed {
            Ok(()) | Err(quorate::Error::Closed) => Ok(NONE),
            Err(error) => Err(error.into()),
        }))
    }
}

#[pyclass(frozen, module = "quorate._native")]
pub struct Counter {
    client: Client,
    path: String,
}

impl Counter {
    fn recipe(&self) -> Result<recipes::Counter> {
        Ok(recipes::Counter::new(&*self.client.sdk()?, &self.path))
    }
}

#[pymethods]
impl Counter {
    #[new]
    fn new(client: &Client, path: String) -> Counter {
        Counter { client: client.clone(), path }
    }

    fn value(&self) -> Result<Call> {
        let counter = self.recipe()?;
        self.client.call(async move { Ok(counter.value().await?) })
    }

    fn add(&self, delta: i64) -> Result<Call> {
        let counter = self.recipe()?;
        self.client.call(async move { Ok(counter.add(delta).await?) })
    }
}

#[pyclass(frozen, module = "quorate._native")]
pub struct Group {
    client: Client,
    path: String,
}

impl Group {
    fn recipe(&self) -> Result<recipes::Group> {
        Ok(recipes::Group::new(&*self.client.sdk()?, &self.path))
    }
}

#[pymethods]
impl Group {
    #[new]
    fn new(client: &Client, path: String) -> Group {
        Group { client: client.clone(), path }
    }

    fn join(&self, data: &[u8]) -> Result<Call> {
        let (group, data) = (self.recipe()?, data.to_vec());
        self.client.hold(self.path.clone(), async move { Ok(Some(group.join(data).await?.monitored())) })
    }

    fn members(&self) -> Result<Call> {
        let group = self.recipe()?;
        self.client.call(async move { Ok(export_all(group.members().await?)) })
    }

    fn watch(&self) -> Result<Call> {
        let group = self.recipe()?;
        self.client.call(async move {
            Ok(Stream::new(stream::unfold(group.observe().await?, |mut observer| async move {
                Some((observer.changed().await.map(export_all), observer))
            })))
        })
    }
}
