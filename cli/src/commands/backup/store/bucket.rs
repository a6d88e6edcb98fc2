//! Stores a backup in an S3 or S3-compatible bucket: `s3://BUCKET/PREFIX`.
//!
//! Credentials, region and endpoint come from the standard AWS environment variables (AWS_ACCESS_KEY_ID,
//! AWS_REGION, AWS_ENDPOINT …) or from the instance's IAM role.

use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;
use std::time::Duration;

use futures_util::TryStreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path as Key;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode, PutOptions, RetryConfig, WriteMultipart};

use crate::failure::{Failure, Outcome};
use crate::partial_file::PartialFile;

/// The part size of multipart uploads, in bytes. S3 allows at most 10,000 parts.
const PART_BYTES: usize = 16 << 20;
/// The maximum number of parts uploaded concurrently.
const CONCURRENCY: usize = 4;
/// How long a failing S3 request is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

/// A backup store under one prefix of a bucket.
#[derive(Debug)]
pub struct Bucket {
    store: AmazonS3,
    prefix: Key,
    location: String,
}

impl Bucket {
    /// Creates the client without sending a request. `path` is the part of the URL after `s3://`.
    pub fn new(location: &str, path: &str) -> Outcome<Bucket> {
        let (name, prefix) = path.split_once('/').unwrap_or((path, ""));
        // rustls requires the application to install a crypto provider. Ignore the error, which only means
        // that a provider is already installed.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let retry = RetryConfig { max_retries: 5, retry_timeout: RETRY_TIMEOUT, ..RetryConfig::default() };
        let store = AmazonS3Builder::from_env().with_bucket_name(name).with_retry(retry).build();
        let store = store.map_err(|error| Failure::usage(format!("{location}: {error}")))?;
        Ok(Bucket { store, prefix: Key::from(prefix), location: location.to_owned() })
    }

    fn key(&self, name: &str) -> Key {
        self.prefix.clone().join(name)
    }

    pub async fn read(&self, name: &str) -> Outcome<Option<Vec<u8>>> {
        let found = match self.store.get(&self.key(name)).await {
            Ok(found) => found.bytes().await,
            Err(Error::NotFound { .. }) => {
                // A missing bucket also yields `NotFound`, so list the bucket to detect that case.
                self.names().await?;
                return Ok(None);
            }
            Err(error) => Err(error),
        };
        found.map(|bytes| Some(bytes.to_vec())).map_err(|error| self.failed("read", &error))
    }

    pub async fn names(&self) -> Outcome<Vec<(String, u64)>> {
        let listed: Vec<_> = self
            .store
            .list(Some(&self.prefix))
            .try_collect()
            .await
            .map_err(|error| self.failed("list", &error))?;
        let named = listed.into_iter();
        Ok(named.filter_map(|found| Some((found.location.filename()?.to_owned(), found.size))).collect())
    }

    pub async fn put(&self, name: &str, bytes: Vec<u8>) -> Outcome {
        let options = PutOptions { mode: PutMode::Create, ..PutOptions::default() };
        match self.store.put_opts(&self.key(name), bytes.into(), options).await {
            Ok(_) | Err(Error::AlreadyExists { .. }) => Ok(()),
            Err(error) => Err(self.failed("write to", &error)),
        }
    }

    /// Uploads a local file with a multipart upload.
    pub async fn upload(&self, name: &str, path: &Path) -> Outcome {
        let failed = |error: &dyn std::fmt::Display| {
            Failure::other(format!("cannot read {}: {error}", path.display()))
        };
        let mut file = File::open(path).map_err(|error| failed(&error))?;
        let upload = self.store.put_multipart(&self.key(name)).await;
        let upload = upload.map_err(|error| self.failed("write to", &error))?;
        let mut upload = WriteMultipart::new_with_chunk_size(upload, PART_BYTES);
        let mut part = vec![0; PART_BYTES];
        loop {
            let count = file.read(&mut part).map_err(|error| failed(&error))?;
            if count == 0 {
                break;
            }
            upload.wait_for_capacity(CONCURRENCY).await.map_err(|error| self.failed("write to", &error))?;
            upload.write(&part[..count]);
        }
        upload.finish().await.map(drop).map_err(|error| self.failed("write to", &error))
    }

    /// Downloads an object into `copy`.
    pub async fn download(&self, name: &str, copy: &mut PartialFile) -> Outcome {
        let found = self.store.get(&self.key(name)).await.map_err(|error| self.failed("read", &error))?;
        let mut parts = found.into_stream();
        while let Some(part) = parts.try_next().await.map_err(|error| self.failed("read", &error))? {
            copy.file.write_all(&part).map_err(|error| copy.failed(&error))?;
        }
        Ok(())
    }

    pub async fn remove(&self, name: &str) -> Outcome {
        match self.store.delete(&self.key(name)).await {
            Err(error) if !matches!(error, Error::NotFound { .. }) => Err(self.failed("delete from", &error)),
            _ => Ok(()),
        }
    }

    pub fn location(&self) -> String {
        self.location.clone()
    }

    fn failed(&self, action: &str, error: &Error) -> Failure {
        let location = &self.location;
        match error {
            Error::Unauthenticated { .. } | Error::PermissionDenied { .. } => {
                let failure = Failure::other(format!(
                    "cannot {action} {location}: credentials are missing, invalid or not authorized for this bucket"
                ));
                failure.with_hint(
                    "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or attach an IAM role to the instance",
                )
            }
            Error::NotFound { .. } => {
                Failure::other(format!("cannot {action} {location}: the bucket does not exist"))
            }
            error => {
                // Report the root cause. The outer errors only repeat the request.
                let mut cause: &dyn std::error::Error = error;
                while let Some(inner) = cause.source() {
                    cause = inner;
                }
                let message = cause.to_string();
                if message.contains("NoSuchBucket") {
                    return Failure::other(format!("cannot {action} {location}: the bucket does not exist"));
                }
                // Keep only the first line of the error message, because it may contain a whole HTML error
                // page.
                let message = message.lines().next().unwrap_or_default();
                Failure::unavailable(format!("cannot {action} {location}: {message}"))
            }
        }
    }
}
