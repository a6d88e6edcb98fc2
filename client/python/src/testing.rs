//! A local cluster for an application's tests.

use std::path::PathBuf;

use pyo3::prelude::*;
use quorate::testing::DevCluster;

use crate::call::{Call, NONE};
use crate::client::Client;
use crate::error::Result;
use crate::resource::Resource;

#[pyfunction]
pub fn start_cluster(program: Option<PathBuf>) -> Call {
    Call::new(async move {
        Ok(Cluster(Resource::new(match program {
            Some(program) => DevCluster::start_program(program).await?,
            None => DevCluster::start().await?,
        })))
    })
}

#[pyclass(frozen, module = "quorate._native")]
pub struct Cluster(Resource<DevCluster>);

#[pymethods]
impl Cluster {
    fn endpoint(&self) -> Result<String> {
        Ok(self.0.get()?.endpoint().into())
    }

    fn log(&self) -> Result<String> {
        Ok(self.0.get()?.log())
    }

    fn client(&self) -> Result<Call> {
        let cluster = self.0.get()?;
        Ok(Call::new(async move { Client::new(cluster.client().await?) }))
    }

    fn expire_session(&self, client: &Client) -> Result<Call> {
        let (cluster, client) = (self.0.get()?, client.sdk()?);
        Ok(Call::new(async move { Ok(cluster.expire_session(&client).await.map(|()| NONE)?) }))
    }

    fn close(&self) {
        self.0.close();
    }
}
