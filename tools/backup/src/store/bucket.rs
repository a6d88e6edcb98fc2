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
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::{DELIMITER, Path as Key};
use object_store::{
    ClientConfigKey, Error as StoreError, GetOptions, GetRange, ObjectStore, ObjectStoreExt, PutMode,
    RetryConfig, WriteMultipart,
};
use quorate_core::text::human::root_cause;

use super::response::Response;
use crate::objects::Archive;
use crate::partial_file::PartialFile;
use crate::{Error, Result};

/// The part size of multipart uploads, in bytes. S3 allows at most 10,000 parts.
const PART_BYTES: usize = 8 << 20;
/// The maximum number of parts uploaded concurrently.
const CONCURRENCY: usize = 4;
/// How often a failing S3 request is repeated.
const RETRIES_MAX: u32 = 5;
/// How long a failing S3 request is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// A request fails after this long without a byte of its response.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an upload waits for the check of its size.
const SIZE_TIMEOUT: Duration = Duration::from_secs(10);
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
    /// False if the operator has set `AWS_CONDITIONAL_PUT=disabled`.
    is_conditional: bool,
}

impl Bucket {
    pub async fn open(name: &str, prefix: &str) -> Result<Bucket> {
        let location = format!("s3://{name}/{prefix}");
        // rustls requires the application to install a crypto provider. Ignore the error, which only means
        // that a provider is already installed.
        #[allow(
            deprecated,
            reason = "ring lacks post-quantum key exchange, but its alternative needs a far longer build"
        )]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let retry = RetryConfig {
            max_retries: RETRIES_MAX as usize,
            retry_timeout: RETRY_TIMEOUT,
            ..RetryConfig::default()
        };
        let builder = AmazonS3Builder::from_env().with_bucket_name(name).with_retry(retry);
        // Files are deleted one at a time, and not every service has `DeleteObjects`.
        let builder = builder.with_disable_bulk_delete(true);
        check_environment(&builder)?;
        let is_conditional = builder
            .get_config_value(&AmazonS3ConfigKey::ConditionalPut)
            .is_none_or(|mode| mode != "disabled");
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
        let (store, uploads) = (build(store)?, build(uploads)?);
        let mut bucket = Bucket { store, uploads, prefix: Key::default(), location, is_conditional };
        bucket.prefix = bucket.resolve(prefix).await?;
        Ok(bucket)
    }

    /// Returns `prefix` exactly as given, unless there is a backup only under the spelling of releases up to 0.3.0.
    /// They percent-encoded characters such as `~` and `é`, and dropped empty segments.
    async fn resolve(&self, prefix: &str) -> Result<Key> {
        let exact = Key::parse(prefix).ok().filter(|_| !prefix.starts_with('/'));
        let encoded = Key::from(prefix);
        let has_backup = async |prefix: &Key| match self.store.get(&prefix.clone().join(Archive::NAME)).await
        {
            Ok(_) => Ok(true),
            // A bucket policy may cover only one of the spellings.
            Err(StoreError::NotFound { .. } | StoreError::PermissionDenied { .. }) => Ok(false),
            Err(error) => Err(self.failed("read", &error)),
        };
        match exact {
            Some(exact) if exact == encoded || has_backup(&exact).await? => Ok(exact),
            _ if has_backup(&encoded).await? => Ok(encoded),
            Some(exact) => Ok(exact),
            None => Err(Error::usage(format!(
                "cannot use {}: the prefix has a control character, or an empty, . or .. segment",
                self.location
            ))),
        }
    }

    fn key(&self, name: &str) -> Key {
        self.prefix.clone().join(name)
    }

    pub async fn read(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let found = match self.store.get(&self.key(name)).await {
            Ok(found) => found.bytes().await,
            Err(error @ StoreError::NotFound { .. }) if !Response::of(&error).lacks_bucket() => {
                return Ok(None);
            }
            Err(error) => Err(error),
        };
        found.map(|bytes| Some(bytes.to_vec())).map_err(|error| self.failed_on("read", name, &error))
    }

    /// Returns the size of an object, or `None` if it does not exist.
    pub async fn size(&self, name: &str) -> Result<Option<u64>> {
        match self.store.head(&self.key(name)).await {
            Ok(found) => Ok(Some(found.size)),
            Err(StoreError::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failed_on("read", name, &error)),
        }
    }

    /// Reads the bytes of an object.
    pub async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Vec<u8>> {
        match self.store.get_range(&self.key(name), range).await {
            Ok(bytes) => Ok(bytes.to_vec()),
            // An object that was pruned or moved to cold storage must not keep the backup from adding new ones.
            Err(StoreError::NotFound { .. } | StoreError::PermissionDenied { .. }) => Ok(Vec::new()),
            Err(error) => Err(self.failed_on("read", name, &error)),
        }
    }

    /// Returns the name and size of each object directly under the backup's prefix, or of those that sort after
    /// `offset`. A listing costs one request for 1,000 objects. A subfolder, which may hold another backup, counts as one.
    pub async fn names(&self, offset: Option<&str>) -> Result<Vec<(String, u64)>> {
        let folder = (!self.prefix.as_ref().is_empty()).then(|| format!("{}{DELIMITER}", self.prefix));
        let mut options = PaginatedListOptions {
            offset: offset.map(|offset| self.key(offset).to_string()),
            delimiter: Some(DELIMITER.into()),
            ..PaginatedListOptions::default()
        };
        let mut names = Vec::new();
        loop {
            let page = self.store.list_paginated(folder.as_deref(), options.clone()).await;
            let page = page.map_err(|error| self.failed("list", &error))?;
            for found in page.result.objects {
                // Web consoles create a folder as an empty object that is named after the prefix.
                let name = found.location.filename().filter(|name| self.key(name) == found.location);
                names.extend(name.map(|name| (name.to_owned(), found.size)));
            }
            options.page_token = page.page_token.filter(|token| !token.is_empty());
            if options.page_token.is_none() {
                return Ok(names);
            }
        }
    }

    /// Creates an object unless it exists. Returns the bytes that the store has confirmed under `name`.
    pub async fn put(&self, name: &str, bytes: Bytes) -> Result<Bytes> {
        // The operator has promised a single writer, so a failure of this check need not prevent the upload.
        if !self.is_conditional
            && let Ok(Some(existing)) = self.read(name).await
        {
            return Ok(existing.into());
        }
        for failures in 0..=RETRIES_MAX {
            if self.create(name, bytes.clone()).await? {
                return Ok(bytes);
            }
            if let Some(existing) = self.read(name).await? {
                return Ok(existing.into());
            }
            tokio::time::sleep(quorate::failover::backoff(failures)).await;
        }
        Err(Error::unavailable(format!(
            "cannot write to {}: the store keeps reporting a conflict for {name}",
            self.location
        )))
    }

    /// Returns false if the object exists (412), or if another request on its key is in flight (409), in which
    /// case nothing may be stored. `object_store` reports both as `AlreadyExists`.
    async fn create(&self, name: &str, bytes: Bytes) -> Result<bool> {
        let mode = if self.is_conditional { PutMode::Create } else { PutMode::Overwrite };
        self.send(bytes.len(), async {
            match self.uploads.put_opts(&self.key(name), bytes.into(), mode.into()).await {
                Ok(_) => Ok(Ok(true)),
                Err(StoreError::AlreadyExists { .. }) => Ok(Ok(false)),
                Err(error) if self.is_conditional && Response::of(&error).rejects_condition() => {
                    Ok(Err(self.needs_conditional_writes("rejects")))
                }
                Err(error) => Err(error),
            }
        })
        .await?
    }

    /// Checks that the store does not overwrite the object `name`, which was just created with `bytes`. If it
    /// does, removes the object, so that the next run checks again.
    pub async fn check_conditional_writes(&self, name: &str, bytes: Bytes) -> Result {
        if self.is_conditional && self.create(name, bytes).await? {
            let _ = self.remove(name).await; // the error below matters more
            return Err(self.needs_conditional_writes("ignores"));
        }
        Ok(())
    }

    fn needs_conditional_writes(&self, reaction: &str) -> Error {
        Error::other(format!(
            "cannot write to {}: a backup needs conditional writes, but the store {reaction} If-None-Match",
            self.location
        ))
        .with_hint("set AWS_CONDITIONAL_PUT=disabled if no other backup can ever write to this location")
    }

    /// Uploads a local file with a multipart upload, and checks the size of the result.
    pub async fn upload(&self, name: &str, file: File) -> Result {
        let sent = file.metadata().map_err(unreadable_copy)?.len();
        let upload = self.send(0, self.uploads.put_multipart(&self.key(name))).await?;
        let mut upload = WriteMultipart::new_with_chunk_size(upload, PART_BYTES);
        if let Err(failure) = self.upload_parts(&mut upload, file).await {
            // Best effort: the bucket keeps the parts of an upload that is neither completed nor aborted.
            let _ = self.send(0, upload.abort()).await;
            return Err(failure);
        }
        self.send((CONCURRENCY + 1) * PART_BYTES, upload.finish()).await?;
        // If the size is unknown, the store's acknowledgement counts. The next inspection checks it again.
        if let Ok(Ok(Some(stored))) = tokio::time::timeout(SIZE_TIMEOUT, self.size(name)).await
            && stored != sent
        {
            let _ = self.remove(name).await; // the error below matters more
            return Err(Error::unavailable(format!(
                "{} stored {stored} of the {sent} bytes of {name}",
                self.location
            )));
        }
        Ok(())
    }

    async fn upload_parts(&self, upload: &mut WriteMultipart, mut file: File) -> Result {
        let mut part = vec![0; PART_BYTES];
        loop {
            let count = file.read(&mut part).map_err(unreadable_copy)?;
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
        let (mut received, mut e_tag) = (0, None);
        loop {
            let start = received;
            let range = (start > 0).then_some(GetRange::Offset(start));
            let found = match self
                .store
                .get_opts(&self.key(name), GetOptions { range, if_match: e_tag, ..GetOptions::default() })
                .await
            {
                Err(StoreError::NotFound { .. }) => return Err(super::deleted(name)),
                found => found.map_err(|error| self.failed_on("read", name, &error))?,
            };
            // Never join the parts of two versions of an object.
            e_tag = found.meta.e_tag.clone();
            let size = found.meta.size;
            let mut parts = found.into_stream();
            loop {
                match parts.try_next().await {
                    Ok(Some(part)) => {
                        copy.append(&part)?;
                        received += part.len() as u64;
                    }
                    _ if received == size => return Ok(()),
                    _ if received > start => break,
                    Ok(None) => {
                        return Err(Error::unavailable(format!("the download of {name} ended early")));
                    }
                    Err(error) => return Err(self.failed_on("read", name, &error)),
                }
            }
        }
    }

    pub async fn remove(&self, name: &str) -> Result {
        match self.store.delete(&self.key(name)).await {
            Err(error) if !matches!(error, StoreError::NotFound { .. }) => {
                Err(self.failed_on("delete", name, &error))
            }
            _ => Ok(()),
        }
    }

    pub fn location(&self) -> String {
        self.location.clone()
    }

    fn failed(&self, action: &str, error: &StoreError) -> Error {
        Response::of(error).into_error(&format!("cannot {action} {}", self.location))
    }

    fn failed_on(&self, action: &str, name: &str, error: &StoreError) -> Error {
        self.failed(&format!("{action} {name} in"), error)
    }
}

fn unreadable_copy(error: std::io::Error) -> Error {
    Error::other(format!("cannot read a temporary file in {}: {error}", std::env::temp_dir().display()))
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
