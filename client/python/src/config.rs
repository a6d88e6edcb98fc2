//! A configuration value. Each call uses the client's current session.

use futures_util::TryStreamExt;
use pyo3::prelude::*;

use crate::call::{Call, NONE};
use crate::client::Client;
use crate::error::Result;
use crate::stream::Stream;
use crate::values::{Export, export_all};

#[pyclass(frozen, module = "quorate._native")]
pub struct Config {
    client: Client,
    name: String,
}

impl Config {
    fn config(&self) -> Result<quorate::config::Config> {
        Ok(self.client.sdk()?.config(&self.name)?)
    }
}

#[pymethods]
impl Config {
    #[new]
    fn new(client: &Client, name: String) -> Result<Config> {
        client.sdk()?.config(&name)?;
        Ok(Config { client: client.clone(), name })
    }

    fn get(&self) -> Result<Call> {
        let config = self.config()?;
        self.client.call(async move { Ok(config.get().await?.map(Export)) })
    }

    fn put(&self, data: &[u8], revision: Option<u32>) -> Result<Call> {
        let (config, data) = (self.config()?, data.to_vec());
        self.client.call(async move {
            Ok(match revision {
                Some(revision) => config.put_if(data, revision).await?,
                None => config.put(data).await?,
            })
        })
    }

    fn history(&self) -> Result<Call> {
        let config = self.config()?;
        self.client.call(async move { Ok(export_all(config.history().await?)) })
    }

    fn rollback(&self, revision: u32) -> Result<Call> {
        let config = self.config()?;
        self.client.call(async move { Ok(config.rollback(revision).await?) })
    }

    fn delete(&self) -> Result<Call> {
        let config = self.config()?;
        self.client.call(async move { Ok(config.delete().await.map(|()| NONE)?) })
    }

    fn watch(&self) -> Result<Call> {
        let config = self.config()?;
        self.client.call(async move {
            Ok(Stream::new(config.watch().await?.map_ok(|revision| revision.map(Export))))
        })
    }
}
