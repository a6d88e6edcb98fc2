//! Stores a backup in an S3 or S3-compatible bucket: `s3://BUCKET/PREFIX`.
//!
//! Credentials, region and endpoint come from the standard AWS environment variables (AWS_ACCESS_KEY_ID,
//! AWS_REGION, AWS_ENDPOINT …) or from the instance's IAM role.
//!
//! The default timeout of the `object_store` crate covers a whole transfer, so it is disabled. Instead, a
//! download fails when it stops making progress. An upload gets a deadline based on its size, because the
//! HTTP client does not report upload progress.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

use futures_util::TryStreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::path::Path as Key;
use object_store::{
    ClientConfigKey, Error as StoreError, GetOptions, GetRange, ObjectStore, ObjectStoreExt, PutMode,
    PutOptions, RetryConfig, WriteMultipart,
};
use quorate_tooling::{Error, Result};

use crate::partial_file::PartialFile;

/// The part size of multipart uploads, in bytes. S3 allows at most 10,000 parts.
const PART_BYTES: usize = 8 << 20;
/// The maximum number of parts uploaded concurrently.
const CONCURRENCY: usize = 4;
/// How long a failing S3 request is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// A request fails after this long without a byte of its response.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// An upload fails if it is slower than this, in bytes per second.
const UPLOAD_RATE_MIN: usize = 64 << 10;
/// A timeout so long that it is effectively disabled. The S3 client builder cannot unset a timeout without
/// also dropping the other options that it has read from the environment.
const NO_TIMEOUT: &str = "365d";

/// A backup store under one prefix of a bucket.
#[derive(Debug)]
pub struct Bucket {
    store: AmazonS3,
    /// The client for uploads. It has no read timeout, because that timeout could expire while a large
    /// request body is still being sent.
    uploads: AmazonS3,
    prefix: Key,
    location: String,
}

impl Bucket {
    /// Creates the client without sending a request.
    pub fn new(name: &str, prefix: &str) -> Result<Bucket> {
        let location = format!("s3://{name}/{prefix}");
        // rustls requires the application to install a crypto provider. Ignore the error, which only means
        // that a provider is already installed.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let retry = RetryConfig { max_retries: 5, retry_timeout: RETRY_TIMEOUT, ..RetryConfig::default() };
        let builder = AmazonS3Builder::from_env().with_bucket_name(name).with_retry(retry);
        check_environment(&builder)?;
        let build = |builder: AmazonS3Builder| {
            builder
                .build()
                .map_err(|error| Error::usage(format!("cannot open {location}: {}", root_cause(&error))))
        };
        let uploads = builder.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), NO_TIMEOUT);
        let read_timeout = AmazonS3ConfigKey::Client(ClientConfigKey::ReadTimeout);
        let store = match uploads.get_config_value(&read_timeout) {
            Some(_) => uploads.clone(),
            None => uploads.clone().with_config(read_timeout, format!("{}s", STALL_TIMEOUT.as_secs())),
        };
        let uploads = uploads.with_config(read_timeout, NO_TIMEOUT);
        Ok(Bucket { store: build(store)?, uploads: build(uploads)?, prefix: Key::from(prefix), location })
    }

    fn key(&self, name: &str) -> Key {
        self.prefix.clone().join(name)
    }

    pub async fn read(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let found = match self.store.get(&self.key(name)).await {
            Ok(found) => found.bytes().await,
            Err(StoreError::NotFound { .. }) => {
                // A missing bucket also yields `NotFound`, so list the bucket to detect that case.
                self.names().await?;
                return Ok(None);
            }
            Err(error) => Err(error),
        };
        found.map(|bytes| Some(bytes.to_vec())).map_err(|error| self.failed("read", &error))
    }

    /// Returns the name and size of each object directly under the backup's prefix. Objects in subfolders are
    /// skipped, because they may belong to another backup.
    pub async fn names(&self) -> Result<Vec<(String, u64)>> {
        let listed = self.store.list_with_delimiter(Some(&self.prefix)).await;
        let listed = listed.map_err(|error| self.failed("list", &error))?.objects.into_iter();
        // Web consoles create a folder as an empty object that is named after the prefix.
        let files = listed.filter(|found| found.location != self.prefix);
        Ok(files.filter_map(|found| Some((found.location.filename()?.to_owned(), found.size))).collect())
    }

    pub async fn put(&self, name: &str, bytes: Vec<u8>) -> Result {
        let options = PutOptions { mode: PutMode::Create, ..PutOptions::default() };
        self.send(bytes.len(), async {
            match self.uploads.put_opts(&self.key(name), bytes.into(), options).await {
                Ok(_) | Err(StoreError::AlreadyExists { .. }) => Ok(()),
                Err(error) => Err(error),
            }
        })
        .await
    }

    /// Uploads a local file with a multipart upload.
    pub async fn upload(&self, name: &str, path: &Path) -> Result {
        let upload = self.send(0, self.uploads.put_multipart(&self.key(name))).await?;
        let mut upload = WriteMultipart::new_with_chunk_size(upload, PART_BYTES);
        if let Err(failure) = self.upload_parts(&mut upload, path).await {
            // Best effort: the bucket keeps the parts of an upload that is neither completed nor aborted.
            let _ = self.send(0, upload.abort()).await;
            return Err(failure);
        }
        self.send((CONCURRENCY + 1) * PART_BYTES, upload.finish()).await.map(drop)
    }

    async fn upload_parts(&self, upload: &mut WriteMultipart, path: &Path) -> Result {
        let failed = |error: std::io::Error| Error::other(format!("cannot read {}: {error}", path.display()));
        let mut file = File::open(path).map_err(failed)?;
        let mut part = vec![0; PART_BYTES];
        loop {
            let count = file.read(&mut part).map_err(failed)?;
            if count == 0 {
                return Ok(());
            }
            self.send(CONCURRENCY * PART_BYTES, upload.wait_for_capacity(CONCURRENCY)).await?;
            upload.write(&part[..count]);
        }
    }

    /// Waits for an upload request of at most `bytes` bytes, with a timeout that grows with that size.
    async fn send<T>(&self, bytes: usize, request: impl Future<Output = Result<T, StoreError>>) -> Result<T> {
        let limit = STALL_TIMEOUT + Duration::from_secs((bytes / UPLOAD_RATE_MIN) as u64);
        match tokio::time::timeout(limit, request).await {
            Ok(sent) => sent.map_err(|error| self.failed("write to", &error)),
            Err(_) => Err(Error::unavailable(format!(
                "cannot write to {}: no response within {} s",
                self.location,
                limit.as_secs()
            ))),
        }
    }

    /// Downloads an object into `copy`. An interrupted download is resumed as long as each attempt makes
    /// progress. The `object_store` crate's own retries are not enough, because they stop [`RETRY_TIMEOUT`]
    /// after the download began.
    pub async fn download(&self, name: &str, copy: &mut PartialFile) -> Result {
        let mut received = 0;
        loop {
            let start = received;
            let range = (start > 0).then_some(GetRange::Offset(start));
            let found = match self
                .store
                .get_opts(&self.key(name), GetOptions { range, ..GetOptions::default() })
                .await
            {
                Err(StoreError::NotFound { .. }) => return Err(super::deleted(name)),
                found => found.map_err(|error| self.failed("read", &error))?,
            };
            let mut parts = found.into_stream();
            loop {
                match parts.try_next().await {
                    Ok(Some(part)) => {
                        copy.append(&part)?;
                        received += part.len() as u64;
                    }
                    Ok(None) => return Ok(()),
                    Err(_) if received > start => break,
                    Err(error) => return Err(self.failed("read", &error)),
                }
            }
        }
    }

    pub async fn remove(&self, name: &str) -> Result {
        match self.store.delete(&self.key(name)).await {
            Err(error) if !matches!(error, StoreError::NotFound { .. }) => {
                Err(self.failed("delete from", &error))
            }
            _ => Ok(()),
        }
    }

    pub fn location(&self) -> String {
        self.location.clone()
    }

    fn failed(&self, action: &str, error: &StoreError) -> Error {
        let location = &self.location;
        match error {
            StoreError::Unauthenticated { .. } | StoreError::PermissionDenied { .. } => {
                let failure = Error::other(format!(
                    "cannot {action} {location}: credentials are missing, invalid or not authorized for this bucket"
                ));
                failure.with_hint(
                    "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or attach an IAM role to the instance",
                )
            }
            StoreError::NotFound { .. } => {
                Error::other(format!("cannot {action} {location}: the bucket does not exist"))
            }
            error => {
                let message = root_cause(error);
                if message.contains("NoSuchBucket") {
                    return Error::other(format!("cannot {action} {location}: the bucket does not exist"));
                }
                // Keep only the first line of the error message, because it may contain a whole HTML error
                // page.
                let message = message.lines().next().unwrap_or_default();
                Error::unavailable(format!("cannot {action} {location}: {message}"))
            }
        }
    }
}

/// Returns the innermost error's message. The outer errors only repeat the request.
fn root_cause(error: &StoreError) -> String {
    let mut cause: &dyn std::error::Error = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}

/// Rejects an `http://` endpoint unless `AWS_ALLOW_HTTP` is set.
fn check_environment(builder: &AmazonS3Builder) -> Result {
    let value = |key| builder.get_config_value(&key);
    let endpoint = value(AmazonS3ConfigKey::S3Endpoint).or_else(|| value(AmazonS3ConfigKey::Endpoint));
    let allows_http =
        value(AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp)).is_some_and(|allows| allows != "false");
    match endpoint.filter(|endpoint| endpoint.starts_with("http://") && !allows_http) {
        Some(endpoint) => Err(Error::usage(format!("the S3 endpoint {endpoint} does not use TLS"))
            .with_hint("use https://, or set AWS_ALLOW_HTTP=true to send the backup unencrypted")),
        None => Ok(()),
    }
}
