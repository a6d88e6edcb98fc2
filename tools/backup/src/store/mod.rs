//! Backup storage in a [`directory`] or a bucket. Snapshots and log segments are only added and deleted.

#[cfg(feature = "s3")]
mod bucket;
mod directory;
mod location;
#[cfg(feature = "s3")]
mod response;

use std::cell::RefCell;
use std::fs::File;
use std::ops::Range;

use bytes::Bytes;

#[cfg(feature = "s3")]
use self::bucket::Bucket;
pub use self::directory::LOST_AND_FOUND;
use self::directory::{DOWNLOAD, Directory};
pub use self::location::Location;
use crate::encryption::{Label, PrivateKeys, PublicKeys};
use crate::objects::{Archive, ClusterIds, Entries, Object};
use crate::partial_file::PartialFile;
use crate::{Error, Result};

/// The storage location of one cluster's backup.
pub struct Store {
    backend: Backend,
    /// The ids that identify the backed-up cluster: `cluster_id`, which several clusters may share, and the
    /// random `unique_id`. The field is mutable because an old cluster receives its `unique_id` only when it
    /// is upgraded, possibly while the backup is running.
    cluster: RefCell<ClusterIds>,
    pub(crate) public_keys: PublicKeys,
    pub(crate) private_keys: PrivateKeys,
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

/// A bucket's expiry rule deletes `archive.json` first, because it is the oldest file.
const RECREATE_HINT: &str = "keep the other files, which hold the data, and create it again as in \
    docs/reference/backup-details.md#damaged-backups";

impl Store {
    /// Opens an existing backup.
    ///
    /// # Errors
    /// Returns a usage error if the location contains no backup.
    pub async fn open(location: Location, private_keys: PrivateKeys) -> Result<Store> {
        let store = Store { private_keys, ..Store::at(location).await? };
        let location = store.location();
        match store.archive().await? {
            Some(archive) => {
                store.cluster.replace(archive.cluster);
                Ok(store)
            }
            None if store.list().await.is_ok_and(|files| !files.is_empty()) => {
                Err(Error::usage(format!("{} is missing in {location}", Archive::NAME))
                    .with_hint(RECREATE_HINT))
            }
            None => Err(Error::usage(format!("no backup found in {location}: {} is missing", Archive::NAME))),
        }
    }

    /// Opens the location for writing this cluster's backup, and initialises it if necessary.
    ///
    /// # Errors
    /// Returns a conflict if the location contains another cluster's backup or unrelated files, or if
    /// another process is writing to it.
    pub(crate) async fn prepare(
        location: Location,
        cluster: &ClusterIds,
        public_keys: PublicKeys,
    ) -> Result<Store> {
        let mut store = Store { public_keys, ..Store::at(location).await? };
        let location = store.location();
        match &store.backend {
            Backend::Directory(directory) => directory.create_all()?,
            #[cfg(feature = "s3")]
            Backend::Bucket(_) => {}
        }
        let mut turns_encrypted = false;
        match store.archive().await? {
            Some(archive) => {
                if let Some((archived, own)) = archive.cluster.difference(cluster) {
                    return Err(Error::conflict(format!(
                        "{location} contains a backup of cluster {archived}, but this is cluster {own}"
                    ))
                    .with_hint("each cluster, including a restored one, needs its own backup location"));
                }
                if archive.format == Archive::ENCRYPTED_FORMAT {
                    store.require_public_keys()?;
                } else {
                    turns_encrypted = !store.public_keys.is_empty();
                }
                store.cluster.replace(archive.cluster);
            }
            None if store.names().await?.is_empty() => store.write_archive(Archive::NAME, cluster).await?,
            None if store.list().await.is_ok_and(|files| !files.is_empty()) => {
                let what = format!("{} is missing in {location}", Archive::NAME);
                return Err(Error::conflict(what).with_hint(RECREATE_HINT));
            }
            None => {
                let what =
                    format!("{location} contains unrelated files; use an empty location for the backup");
                return Err(Error::conflict(what));
            }
        }
        store.lock()?;
        if turns_encrypted {
            store.mark_encrypted().await?;
        }
        Ok(store)
    }

    fn lock(&mut self) -> Result {
        match &mut self.backend {
            Backend::Directory(directory) => directory.lock(),
            // A bucket has no lock. Two jobs only store some entries twice.
            #[cfg(feature = "s3")]
            Backend::Bucket(_) => Ok(()),
        }
    }

    /// Raises the backup's format, so that no job of any release adds plaintext again.
    async fn mark_encrypted(&mut self) -> Result {
        let mut partial = self.begin()?;
        partial.append(&self.encode_archive(&self.cluster()))?;
        self.replace(partial, Archive::NAME).await?;
        // The lock is on the file that was replaced.
        self.lock()
    }

    /// Reads the label of a file, or returns `None` if it is not encrypted.
    ///
    /// # Errors
    /// A conflict if the file is encrypted and new files would not be.
    pub(crate) async fn check_label(&self, file: &StoredObject) -> Result<Option<Label>> {
        let label = self.label(file).await?;
        if label.is_some() {
            self.require_public_keys()?;
        }
        Ok(label)
    }

    pub(crate) async fn label(&self, file: &StoredObject) -> Result<Option<Label>> {
        Ok(Label::parse(&self.start(file).await?))
    }

    /// Returns the first bytes of a file, which hold its label, or none if it cannot be read.
    pub(crate) async fn start(&self, file: &StoredObject) -> Result<Vec<u8>> {
        self.read_range(&file.object, 0..Label::BYTES_MAX.min(file.bytes)).await
    }

    /// Returns some bytes of a file, or none if it cannot be read.
    pub(crate) async fn read_range(&self, object: &Object, range: Range<u64>) -> Result<Vec<u8>> {
        let name = object.name();
        Ok(match &self.backend {
            // S3 rejects any range of an empty object.
            _ if range.is_empty() => Vec::new(),
            Backend::Directory(directory) => directory.read_range(&name, range),
            #[cfg(feature = "s3")]
            Backend::Bucket(bucket) => bucket.read_range(&name, range).await?,
        })
    }

    /// Returns whether the files are in a directory, where reading one costs no download.
    pub(crate) fn is_directory(&self) -> bool {
        matches!(self.backend, Backend::Directory(_))
    }

    /// Fails if another job has encrypted the backup, to which this one would add plaintext.
    pub(crate) async fn check_format(&self) -> Result {
        // A directory's lock keeps other jobs out.
        if self.public_keys.is_empty() && !matches!(self.backend, Backend::Directory(_)) {
            self.keep_archive().await.map_err(Error::retryable)?;
        }
        Ok(())
    }

    /// Writes `archive.json` again if it is gone, because no restore works without it.
    ///
    /// # Errors
    /// Unavailable if the file cannot be read, and a conflict if this job would add plaintext to an encrypted backup.
    pub(crate) async fn keep_archive(&self) -> Result {
        let Some(text) = self.read(Archive::NAME).await.map_err(Error::retryable)? else {
            let written = self.write_archive(Archive::NAME, &self.cluster()).await;
            return written.map_err(|failure| match failure.is_conflict() {
                true => failure,
                false => Error::other(format!("{} is missing: {failure}", Archive::NAME)),
            });
        };
        if self.decode_archive(Archive::NAME, &text)?.format == Archive::ENCRYPTED_FORMAT {
            self.require_public_keys()?;
        }
        Ok(())
    }

    fn require_public_keys(&self) -> Result {
        if !self.public_keys.is_empty() {
            return Ok(());
        }
        Err(Error::conflict(format!(
            "the backup in {} is encrypted, but no public key was given",
            self.location()
        ))
        .with_hint("pass --encrypt-to; an unencrypted backup needs a new location"))
    }

    /// Returns the ids of the backup's cluster.
    pub fn cluster(&self) -> ClusterIds {
        self.cluster.borrow().clone()
    }

    /// Records `unique_id`, the random id that a cluster receives when it reaches cluster version 3, in the
    /// backup. Does nothing if the backup already has such an id, or if `unique_id` is empty.
    pub(crate) async fn record_unique_id(&self, unique_id: &str) -> Result {
        let known = self.cluster();
        if unique_id.is_empty() || known.unique_id.is_some() {
            return Ok(());
        }
        self.write_archive(Archive::UNIQUE_ID_NAME, &ClusterIds::new(&known.cluster_id, unique_id)).await
    }

    fn encode_archive(&self, cluster: &ClusterIds) -> Bytes {
        let format = if self.public_keys.is_empty() { Archive::FORMAT } else { Archive::ENCRYPTED_FORMAT };
        serde_json::to_vec(&Archive { format, cluster: cluster.clone() }).expect("plain data encodes").into()
    }

    async fn write_archive(&self, name: &str, cluster: &ClusterIds) -> Result {
        let bytes = self.encode_archive(cluster);
        // Another cluster's backup may have started at the same time.
        if self.put(name, bytes.clone()).await? != bytes {
            return Err(Error::conflict(format!(
                "another cluster's backup is writing to {}",
                self.location()
            )));
        }
        #[cfg(feature = "s3")]
        if let Backend::Bucket(bucket) = &self.backend
            && name == Archive::NAME
        {
            bucket.check_conditional_writes(name, bytes).await?;
        }
        self.cluster.replace(cluster.clone());
        Ok(())
    }

    async fn at(location: Location) -> Result<Store> {
        let backend = match location {
            Location::Directory(path) => Backend::Directory(Directory::new(path)),
            #[cfg(feature = "s3")]
            Location::Bucket { name, prefix } => {
                Backend::Bucket(Box::new(Bucket::open(&name, &prefix).await?))
            }
            #[cfg(not(feature = "s3"))]
            Location::Bucket { name, prefix } => {
                let failure =
                    Error::usage(format!("cannot open s3://{name}/{prefix}: this build has no S3 support"));
                return Err(
                    failure.with_hint("install a release package, or build with: cargo build --release")
                );
            }
        };
        Ok(Store {
            backend,
            cluster: RefCell::default(),
            public_keys: PublicKeys::default(),
            private_keys: PrivateKeys::default(),
        })
    }

    async fn archive(&self) -> Result<Option<Archive>> {
        Ok(match self.read_archive(Archive::NAME).await? {
            Some(archive) if archive.cluster.unique_id.is_none() => {
                self.read_archive(Archive::UNIQUE_ID_NAME).await?.or(Some(archive))
            }
            archive => archive,
        })
    }

    /// Reads a small file, if it exists.
    async fn read(&self, name: &str) -> Result<Option<Vec<u8>>> {
        match &self.backend {
            Backend::Directory(directory) => directory.read(name),
            #[cfg(feature = "s3")]
            Backend::Bucket(bucket) => bucket.read(name).await,
        }
    }

    async fn read_archive(&self, name: &str) -> Result<Option<Archive>> {
        self.read(name).await?.map(|text| self.decode_archive(name, &text)).transpose()
    }

    fn decode_archive(&self, name: &str, text: &[u8]) -> Result<Archive> {
        let location = self.location();
        let archive: Archive = serde_json::from_slice(text).map_err(|error| {
            Error::other(format!("{name} in {location} is damaged: {error}")).with_hint(
                r#"replace its contents with {"format":1,"cluster_id":"ID"}; the backup files hold the data"#,
            )
        })?;
        if archive.format > Archive::ENCRYPTED_FORMAT {
            let supported_version = Archive::ENCRYPTED_FORMAT;
            let what = format!(
                "{location} has unsupported format version {}; this release supports {supported_version}",
                archive.format
            );
            return Err(
                Error::other(what).with_hint("install the release that wrote the backup, or a newer one")
            );
        }
        Ok(archive)
    }

    /// Lists all file names with their sizes in bytes.
    async fn names(&self) -> Result<Vec<(String, u64)>> {
        match &self.backend {
            Backend::Directory(directory) => directory.names(),
            #[cfg(feature = "s3")]
            Backend::Bucket(bucket) => bucket.names(None).await,
        }
    }

    /// Lists the backup's snapshots and log segments in sorted order.
    pub async fn list(&self) -> Result<Vec<StoredObject>> {
        Ok(sorted_objects(self.names().await?))
    }

    /// Like [`Store::list`], but may leave out the segments that begin before the log index `first`.
    pub(crate) async fn list_from(&self, first: u64) -> Result<Vec<StoredObject>> {
        // The names of snapshots sort after those of all segments.
        let offset = Object::Entries { first, last: 0, time_ms: 0 }.name();
        Ok(sorted_objects(match &self.backend {
            Backend::Directory(directory) => {
                directory.names()?.into_iter().filter(|(name, _)| *name > offset).collect()
            }
            #[cfg(feature = "s3")]
            Backend::Bucket(bucket) => bucket.names(Some(&offset)).await?,
        }))
    }

    /// Requests the size of one file. Returns `None` if it does not exist.
    pub(crate) async fn size(&self, object: &Object) -> Result<Option<u64>> {
        match &self.backend {
            Backend::Directory(directory) => directory.size(&object.name()),
            #[cfg(feature = "s3")]
            Backend::Bucket(bucket) => bucket.size(&object.name()).await,
        }
    }

    /// Stores a log segment, and returns its size. An existing file counts only if it has the same entries.
    pub(crate) async fn put_segment(&self, object: &Object, entries: &Entries) -> Result<u64> {
        let name = object.name();
        let bytes = self.public_keys.protect(entries.encode(), entries.last_entry())?;
        self.check_format().await?;
        let stored = self.put(&name, bytes.clone()).await?;
        let stored_bytes = stored.len() as u64;
        // A second archiver may have stored the same entries with or without a digest.
        let is_equivalent = |Entries { meta, commands }| {
            commands == entries.commands
                && (meta.first, meta.last) == (object.first(), object.last())
                && meta.cluster.difference(&entries.meta.cluster).is_none()
        };
        let is_stored = match Label::parse(&bytes) {
            // Each encryption gives other bytes, also when this archiver retries.
            Some(label) => Label::parse(&stored).is_some_and(|stored| stored.last_entry == label.last_entry),
            None => stored == bytes || Entries::decode(stored).is_ok_and(is_equivalent),
        };
        if is_stored {
            return Ok(stored_bytes);
        }
        Err(Error::conflict(format!("{name} already exists in {} with other contents", self.location()))
            .with_hint("check the backup with `quorate backup verify`"))
    }

    /// Writes a small file unless it exists. Returns the bytes that are stored under `name`.
    async fn put(&self, name: &str, bytes: Bytes) -> Result<Bytes> {
        match &self.backend {
            Backend::Directory(directory) => directory.put(name, bytes),
            #[cfg(feature = "s3")]
            Backend::Bucket(bucket) => bucket.put(name, bytes).await,
        }
    }

    /// Creates a temporary file for a snapshot download.
    pub(crate) fn begin(&self) -> Result<PartialFile> {
        match &self.backend {
            Backend::Directory(directory) => PartialFile::create(&directory.path(DOWNLOAD)),
            #[cfg(feature = "s3")]
            Backend::Bucket(_) => PartialFile::unnamed(),
        }
    }

    /// Moves a verified snapshot into the store. It replaces a file of the same name, which has either the same
    /// state or damage.
    pub(crate) async fn finish(&self, partial: PartialFile, object: &Object) -> Result {
        self.check_format().await?;
        self.replace(partial, &object.name()).await
    }

    async fn replace(&self, partial: PartialFile, name: &str) -> Result {
        match &self.backend {
            Backend::Directory(directory) => partial.finish(&directory.path(name)),
            #[cfg(feature = "s3")]
            Backend::Bucket(bucket) => bucket.upload(name, partial.reader()?).await,
        }
    }

    /// Opens `object`, downloading it first if necessary. The inner error is that of an unreadable local file.
    pub(crate) async fn fetch(&self, object: &Object) -> Result<std::io::Result<File>> {
        match &self.backend {
            Backend::Directory(directory) => {
                let path = directory.path(&object.name());
                match path.try_exists() {
                    Ok(false) => Err(deleted(&object.name())),
                    _ => Ok(File::open(path)),
                }
            }
            #[cfg(feature = "s3")]
            Backend::Bucket(bucket) => {
                let mut copy = PartialFile::unnamed()?;
                bucket.download(&object.name(), &mut copy).await?;
                Ok(Ok(copy.reader()?))
            }
        }
    }

    pub(crate) async fn remove(&self, object: &Object) -> Result {
        match &self.backend {
            Backend::Directory(directory) => directory.remove(&object.name()),
            #[cfg(feature = "s3")]
            Backend::Bucket(bucket) => bucket.remove(&object.name()).await,
        }
    }

    /// Returns the location for display.
    pub fn location(&self) -> String {
        match &self.backend {
            Backend::Directory(directory) => directory.location(),
            #[cfg(feature = "s3")]
            Backend::Bucket(bucket) => bucket.location(),
        }
    }
}

fn sorted_objects(names: Vec<(String, u64)>) -> Vec<StoredObject> {
    let parse = |(name, bytes): (String, u64)| Some(StoredObject { object: Object::parse(&name)?, bytes });
    let mut stored = Vec::from_iter(names.into_iter().filter_map(parse));
    stored.sort();
    stored
}

/// Returns the error for a file that was listed but no longer exists.
fn deleted(name: &str) -> Error {
    Error::unavailable(format!("the backup file {name} was deleted while the backup was being read"))
        .with_hint("`backup run --keep` deletes old files after each snapshot; try again")
}
