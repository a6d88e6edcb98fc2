//! A subtree in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt};
use pyo3::prelude::*;
use quorate::recipes::{CachedNode, TreeCache};

use crate::error::Result;
use crate::resource::Resource;
use crate::stream::Stream;
use crate::values::Export;

#[pyclass(frozen, module = "quorate._native")]
pub struct Cache(pub Arc<Resource<TreeCache>>);

impl Cache {
    fn current(&self) -> Result<Arc<TreeCache>> {
        let cache = self.0.get()?;
        Ok(cache.error().map_or(Ok(cache), Err)?)
    }
}

#[pymethods]
impl Cache {
    fn get(&self, path: &str) -> Result<Option<Export<CachedNode>>> {
        Ok(self.current()?.get(path).map(Export))
    }

    fn children(&self, path: &str) -> Result<Vec<String>> {
        Ok(self.current()?.children(path))
    }

    fn snapshot(&self) -> Result<BTreeMap<String, Export<CachedNode>>> {
        Ok(self.current()?.snapshot().into_iter().map(|(path, node)| (path, Export(node))).collect())
    }

    fn changes(&self) -> Result<Stream> {
        Ok(Stream::new(self.0.get()?.versions().map(|zxid| Ok(zxid?.0))))
    }

    fn updates(&self) -> Result<Stream> {
        Ok(Stream::new(self.0.get()?.updates().map_ok(Export)))
    }

    fn is_stale(&self) -> Result<bool> {
        Ok(self.current()?.is_stale())
    }

    fn close(&self) {
        self.0.close();
    }
}
