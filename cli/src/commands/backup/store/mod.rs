//! Backup storage in a [`directory`] or a [`bucket`]. Files are immutable: they are only added and deleted.

#[cfg(feature = "s3")]
mod bucket;
mod directory;

use std::path::PathBuf;

#[cfg(feature = "s3")]
use self::bucket::Bucket;
use self::directory::Directory;
use super::objects::{Archive, Object};
use crate::failure::{Failure, Outcome};
use crate::partial_file::PartialFile;

/// The storage location of one cluster's backup.
#[derive(Debug)]
pub struct Store {
    location: Backend,
}

#[derive(Debug)]
enum Backend {
    Directory(Directory),
    #[cfg(feature = "s3")]
    Bucket(Box<Bucket>),
}

/// A backup file in the store, with its size.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoredObject {
    pub object: Object,
    pub bytes: u64,
}

/// A backup file that is readable on the local file system.
pub struct LocalFile {
    pub path: PathBuf,
    /// The temporary local copy of a file from a bucket, which is deleted on drop. `None` for a directory
    /// store.
    _copy: Option<PartialFile>,
}

impl Store {
    /// Opens an existing backup.
    ///
    /// # Errors
    /// Returns exit code 2 if the location contains no backup.
    pub async fn open(location: &str) -> Outcome<(Store, Archive)> {
        let store = Store::at(location)?;
        match store.archive().await? {
            Some(archive) => Ok((store, archive)),
            None => {
                Err(Failure::usage(format!("no backup found in {location}: {} is missing", Archive::NAME)))
            }
        }
    }

    /// Opens the location for writing this cluster's backup, and initialises it if necessary.
    ///
    /// # Errors
    /// Returns exit code 4 if the location contains another cluster's backup or unrelated files, or if
    /// another process is writing to it.
    pub async fn prepare(location: &str, cluster_id: &str) -> Outcome<Store> {
        let mut store = Store::at(location)?;
        match &store.location {
            Backend::Directory(directory) => directory.create_all()?,
            #[cfg(feature = "s3")]
            Backend::Bucket(_) => {}
        }
        match store.archive().await? {
            Some(archive) if archive.cluster_id == cluster_id => {}
            Some(archive) => {
                let other_cluster_id = archive.cluster_id;
                return Err(Failure::conflict(format!(
                    "{location} contains a backup of cluster {other_cluster_id}, but this is cluster {cluster_id}"
                ))
                .with_hint("a restored cluster has a new id; back it up to a new location"));
            }
            None if store.names().await?.is_empty() => {
                let archive = Archive { format: Archive::FORMAT, cluster_id: cluster_id.to_owned() };
                let text = serde_json::to_vec(&archive).expect("plain data encodes");
                store.put(Archive::NAME, text).await?;
            }
            None => {
                let what =
                    format!("{location} contains unrelated files; use an empty location for the backup");
                return Err(Failure::conflict(what));
            }
        }
        match &mut store.location {
            Backend::Directory(directory) => directory.lock()?,
            // Buckets are not locked. Two writers would only store duplicate entries, which is harmless.
            #[cfg(feature = "s3")]
            Backend::Bucket(_) => {}
        }
        Ok(store)
    }

    fn at(location: &str) -> Outcome<Store> {
        let location = match location.strip_prefix("s3://") {
            #[cfg(feature = "s3")]
            Some(path) => Backend::Bucket(Box::new(Bucket::new(location, path)?)),
            #[cfg(not(feature = "s3"))]
            Some(_) => {
                let failure = Failure::usage(format!("cannot open {location}: this build has no S3 support"));
                return Err(
                    failure.with_hint("install a release package, or build with: cargo build --release")
                );
            }
            None => Backend::Directory(Directory::new(location)),
        };
        Ok(Store { location })
    }

    async fn archive(&self) -> Outcome<Option<Archive>> {
        let text = match &self.location {
            Backend::Directory(directory) => directory.read(Archive::NAME)?,
            #[cfg(feature = "s3")]
            Backend::Bucket(bucket) => bucket.read(Archive::NAME).await?,
        };
        let Some(text) = text else { return Ok(None) };
        let location = self.location();
        let archive: Archive = serde_json::from_slice(&text).map_err(|error| {
            Failure::other(format!("{} in {location} is damaged: {error}", Archive::NAME))
        })?;
        if archive.format > Archive::FORMAT {
            let supported_version = Archive::FORMAT;
            let what = format!(
                "{location} has unsupported format version {}; this release supports {supported_version}",
                archive.format
            );
            return Err(
                Failure::other(what).with_hint("install the release that wrote the backup, or a newer one")
            );
        }
        Ok(Some(archive))
    }

    /// Lists all file names with their sizes in bytes.
    async fn names(&self) -> Outcome<Vec<(String, u64)>> {
        match &self.location {
            Backend::Directory(directory) => directory.names(),
            #[cfg(feature = "s3")]
            Backend::Bucket(bucket) => bucket.names().await,
        }
    }

    /// Lists the backup's snapshots and log segments in sorted order.
    pub async fn list(&self) -> Outcome<Vec<StoredObject>> {
        let names = self.names().await?.into_iter();
        let mut stored: Vec<StoredObject> = names
            .filter_map(|(name, bytes)| Some(StoredObject { object: Object::parse(&name)?, bytes }))
            .collect();
        stored.sort();
        Ok(stored)
    }

    /// Writes a small file. An existing file with the same name is kept.
    pub async fn put(&self, name: &str, bytes: Vec<u8>) -> Outcome {
        match &self.location {
            Backend::Directory(directory) => directory.put(name, &bytes),
            #[cfg(feature = "s3")]
            Backend::Bucket(bucket) => bucket.put(name, bytes).await,
        }
    }

    /// Creates a temporary file for a snapshot download.
    pub fn begin(&self) -> Outcome<PartialFile> {
        match &self.location {
            Backend::Directory(directory) => PartialFile::create(&directory.path("snapshot")),
            #[cfg(feature = "s3")]
            Backend::Bucket(_) => PartialFile::create(&std::env::temp_dir().join("quorate-snapshot")),
        }
    }

    /// Moves a completed temporary file into the store as `object`.
    pub async fn finish(&self, partial: PartialFile, object: &Object) -> Outcome {
        match &self.location {
            Backend::Directory(directory) => partial.finish_new(&directory.path(&object.name())).map(drop),
            #[cfg(feature = "s3")]
            Backend::Bucket(bucket) => bucket.upload(&object.name(), partial.path()).await,
        }
    }

    /// Returns a local path for `object`, downloading it first if necessary.
    pub async fn fetch(&self, object: &Object) -> Outcome<LocalFile> {
        match &self.location {
            Backend::Directory(directory) => {
                Ok(LocalFile { path: directory.path(&object.name()), _copy: None })
            }
            #[cfg(feature = "s3")]
            Backend::Bucket(bucket) => {
                let mut copy = PartialFile::create(&std::env::temp_dir().join(object.name()))?;
                bucket.download(&object.name(), &mut copy).await?;
                Ok(LocalFile { path: copy.path().to_owned(), _copy: Some(copy) })
            }
        }
    }

    pub async fn remove(&self, object: &Object) -> Outcome {
        match &self.location {
            Backend::Directory(directory) => directory.remove(&object.name()),
            #[cfg(feature = "s3")]
            Backend::Bucket(bucket) => bucket.remove(&object.name()).await,
        }
    }

    /// Returns the location for display.
    pub fn location(&self) -> String {
        match &self.location {
            Backend::Directory(directory) => directory.location(),
            #[cfg(feature = "s3")]
            Backend::Bucket(bucket) => bucket.location(),
        }
    }
}
