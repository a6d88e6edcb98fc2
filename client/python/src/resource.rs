//! A value of the SDK that Python can close at any time, from any thread.

use std::sync::Arc;

use quorate::Error::Closed;
use tokio::sync::watch;

use crate::error::Result;
use crate::process::ProcessLocal;

pub struct Resource<T>(ProcessLocal<watch::Sender<Option<Arc<T>>>>);

impl<T> Resource<T> {
    pub fn new(value: T) -> Resource<T> {
        Resource(ProcessLocal::new(watch::Sender::new(Some(Arc::new(value)))))
    }

    pub fn get(&self) -> Result<Arc<T>> {
        self.0.get()?.borrow().clone().ok_or(Closed.into())
    }

    /// Replaces the value, unless it is closed.
    pub fn replace(&self, value: T) -> Result<()> {
        self.0.get()?.send_modify(|current| *current = current.take().map(|_| Arc::new(value)));
        Ok(())
    }

    /// Takes the value. Returns `None` if it is closed already, or belongs to the parent process.
    pub fn close(&self) -> Option<Arc<T>> {
        self.0.get().ok()?.send_replace(None)
    }

    /// Returns a future that runs `work`, and fails as soon as the value is closed.
    pub fn until_closed<U, F>(&self, work: F) -> Result<impl Future<Output = Result<U>> + use<T, U, F>>
    where
        F: Future<Output = Result<U>>,
    {
        let sender = self.0.get()?.clone();
        Ok(async move {
            let mut value = sender.subscribe();
            tokio::select! {
                biased;
                _ = value.wait_for(Option::is_none) => Err(Closed.into()),
                result = work => result,
            }
        })
    }
}
