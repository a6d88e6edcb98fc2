//! An in-memory [`Files`] implementation with simulated crashes and injected faults.
//!
//! Each file and directory has volatile contents, which a running process sees, and durable contents.
//! [`MemoryFiles::crash`] keeps the synced data plus the unsynced sectors that the caller selects, which
//! models torn writes after a power loss. A crash invalidates all open handles, so a task that outlives its
//! simulated member cannot write to the restarted member's disk.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_storage::files::{File, Files};

/// The size of a disk sector in bytes. In a power loss, each sector is written either completely or not at
/// all.
const SECTOR: usize = 512;

/// A fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The next write fails with "no space left on device".
    WriteFails,
    /// The next sync fails. As in Linux, the dirty data is then marked clean, so a later sync does not
    /// persist it unless it is written again.
    SyncFails,
    /// The process is killed just before the next sync. The sync fails, but the data stays dirty, so a later
    /// process can still sync it.
    KilledBeforeSync,
    /// The next read, opening or listing fails, as it does with EIO.
    ReadFails,
}

/// A copy of files, by path. A directory has no bytes.
pub type FilesCopy = BTreeMap<PathBuf, Option<Vec<u8>>>;

/// An in-memory file system. Clones share the same files.
#[derive(Clone, Default)]
pub struct MemoryFiles(Arc<Mutex<Disk>>);

#[derive(Default)]
struct Disk {
    /// The directory entries that a running process sees.
    names: BTreeMap<PathBuf, Node>,
    /// The directory entries that survive a crash.
    durable_names: BTreeMap<PathBuf, Node>,
    generation: u64,
    /// Pending faults, each with the number of matching operations left until it fires.
    faults: Vec<(u64, Fault)>,
    syncs: u64,
    free_bytes: Option<u64>,
}

#[derive(Clone)]
enum Node {
    Directory,
    File(Arc<Mutex<Content>>),
}

#[derive(Default)]
struct Content {
    seen: Vec<u8>,
    durable: Vec<u8>,
    /// Byte ranges written since the last sync.
    dirty: Vec<(usize, usize)>,
    /// Byte ranges whose sync failed. They are readable and may survive a crash, but later syncs skip them.
    failed: Vec<(usize, usize)>,
}

impl MemoryFiles {
    /// Creates an empty file system.
    pub fn new() -> MemoryFiles {
        MemoryFiles::default()
    }

    /// Simulates a power loss: every file and directory reverts to its synced state. Each unsynced sector is
    /// kept if `survives()` returns true, so writes can be torn. Open handles become invalid.
    pub fn crash(&self, mut survives: impl FnMut() -> bool) {
        let mut disk = self.0.lock();
        disk.generation += 1;
        disk.names = disk.durable_names.clone();
        for node in disk.names.values() {
            let Node::File(content) = node else { continue };
            let mut content = content.lock();
            let synced = content.durable.len();
            let mut unsynced = std::mem::take(&mut content.failed);
            unsynced.append(&mut content.dirty);
            for (from, to) in unsynced {
                let mut start = from;
                while start < to {
                    let end = ((start / SECTOR + 1) * SECTOR).min(to);
                    if survives() {
                        if content.durable.len() < end {
                            content.durable.resize(end, 0);
                        }
                        let Content { seen, durable, .. } = &mut *content;
                        durable[start..end].copy_from_slice(&seen[start..end]);
                    }
                    start = end;
                }
            }
            // Extend the file to cover its surviving sectors, rounded up to whole pages as real file systems
            // do.
            if content.durable.len() > synced {
                let pages = content.durable.len().next_multiple_of(4096).min(content.seen.len());
                content.durable.resize(pages, 0);
            }
            content.seen = content.durable.clone();
        }
    }

    /// Injects `fault` into the next operation that it applies to. The fault fires only once.
    pub fn inject(&self, fault: Fault) {
        self.inject_at(1, fault);
    }

    /// Injects `fault` into the `nth` operation from now that it applies to, counting from 1. The fault fires
    /// only once.
    pub fn inject_at(&self, nth: u64, fault: Fault) {
        self.0.lock().faults.push((nth, fault));
    }

    /// Sets the free space that is reported. It does not limit writes.
    pub fn set_free_bytes(&self, bytes: u64) {
        self.0.lock().free_bytes = Some(bytes);
    }

    /// Returns the number of successful file syncs, which lets tests check that appends share a sync.
    pub fn syncs(&self) -> u64 {
        self.0.lock().syncs
    }

    /// Returns a file's contents as a running process sees them.
    pub fn contents(&self, path: &Path) -> Option<Vec<u8>> {
        match self.0.lock().names.get(path) {
            Some(Node::File(content)) => Some(content.lock().seen.clone()),
            _ => None,
        }
    }

    /// Durably replaces a file's contents without affecting open handles. Tests use it to simulate
    /// corruption.
    pub fn overwrite(&self, path: &Path, bytes: Vec<u8>) {
        let content = Content { seen: bytes.clone(), durable: bytes, ..Content::default() };
        let node = Node::File(Arc::new(Mutex::new(content)));
        let mut disk = self.0.lock();
        disk.names.insert(path.to_path_buf(), node.clone());
        disk.durable_names.insert(path.to_path_buf(), node);
    }

    /// Durably changes the bytes of a file, also for its open handles. Does nothing if there is no such file.
    pub fn corrupt(&self, path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
        if let Ok(content) = self.0.lock().file(path) {
            let mut content = content.lock();
            let mut bytes = std::mem::take(&mut content.seen);
            change(&mut bytes);
            *content = Content { seen: bytes.clone(), durable: bytes, ..Content::default() };
        }
    }

    /// Returns a copy of the file or the whole directory at `path`.
    pub fn copy(&self, path: &Path) -> FilesCopy {
        let names: Vec<PathBuf> =
            self.0.lock().names.keys().filter(|name| name.starts_with(path)).cloned().collect();
        names.into_iter().map(|name| (name.clone(), self.contents(&name))).collect()
    }

    /// Durably replaces the file or directory at `path` by what `copy` has there, which may be nothing.
    pub fn put_back(&self, path: &Path, copy: &FilesCopy) {
        self.0.lock().names.retain(|name, _| !name.starts_with(path));
        self.0.lock().durable_names.retain(|name, _| !name.starts_with(path));
        for (name, bytes) in copy.iter().filter(|(name, _)| name.starts_with(path)) {
            match bytes {
                Some(bytes) => self.overwrite(name, bytes.clone()),
                None => {
                    let mut disk = self.0.lock();
                    disk.names.insert(name.clone(), Node::Directory);
                    disk.durable_names.insert(name.clone(), Node::Directory);
                }
            }
        }
    }

    /// Cancels the faults that have not fired yet.
    pub fn clear_faults(&self) {
        self.0.lock().faults.clear();
    }

    fn check_read(&self) -> io::Result<()> {
        if self.0.lock().take_fault(Fault::ReadFails) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "injected fault: the read has failed"));
        }
        Ok(())
    }

    fn handle(&self, disk: &Disk, content: &Arc<Mutex<Content>>) -> Arc<dyn File> {
        Arc::new(MemoryFile { files: self.clone(), content: content.clone(), generation: disk.generation })
    }
}

impl Disk {
    fn take_fault(&mut self, fault: Fault) -> bool {
        let Some(index) = self.faults.iter().position(|(_, waiting)| *waiting == fault) else { return false };
        self.faults[index].0 -= 1;
        let is_due = self.faults[index].0 == 0;
        if is_due {
            self.faults.remove(index);
        }
        is_due
    }

    fn file(&self, path: &Path) -> io::Result<&Arc<Mutex<Content>>> {
        match self.names.get(path) {
            Some(Node::File(content)) => Ok(content),
            Some(Node::Directory) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn need_parent(&self, path: &Path) -> io::Result<()> {
        match path.parent().map(|parent| self.names.get(parent)) {
            Some(Some(Node::Directory)) => Ok(()),
            _ => Err(io::ErrorKind::NotFound.into()),
        }
    }
}

impl Files for MemoryFiles {
    fn free_bytes(&self, _directory: &Path) -> io::Result<u64> {
        Ok(self.0.lock().free_bytes.unwrap_or(u64::MAX))
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.0.lock();
        for ancestor in path.ancestors() {
            match disk.names.get(ancestor) {
                Some(Node::Directory) => {}
                Some(Node::File(_)) => return Err(io::ErrorKind::NotADirectory.into()),
                None => {
                    disk.names.insert(ancestor.to_path_buf(), Node::Directory);
                }
            }
        }
        Ok(())
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.check_read()?;
        let disk = self.0.lock();
        if !matches!(disk.names.get(directory), Some(Node::Directory)) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let inside = disk.names.keys().filter(|path| path.parent() == Some(directory));
        Ok(inside.filter_map(|path| path.file_name()?.to_str().map(str::to_owned)).collect())
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let mut disk = self.0.lock();
        disk.need_parent(path)?;
        if disk.names.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        if disk.take_fault(Fault::WriteFails) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let content = Arc::new(Mutex::new(Content::default()));
        disk.names.insert(path.to_path_buf(), Node::File(content.clone()));
        Ok(self.handle(&disk, &content))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.check_read()?;
        let disk = self.0.lock();
        let content = disk.file(path)?;
        Ok(self.handle(&disk, content))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut disk = self.0.lock();
        disk.need_parent(to)?;
        let node = disk.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
        disk.names.insert(to.to_path_buf(), node);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.0.lock();
        disk.file(path)?;
        disk.names.remove(path);
        Ok(())
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.0.lock().names.retain(|name, _| !name.starts_with(path));
        Ok(())
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.0.lock();
        if disk.take_fault(Fault::SyncFails) || disk.take_fault(Fault::KilledBeforeSync) {
            return Err(io::Error::other("injected fault: the directory was not synced"));
        }
        if !matches!(disk.names.get(path), Some(Node::Directory)) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let inside = |name: &Path| name == path || name.parent() == Some(path);
        disk.durable_names.retain(|name, _| !inside(name));
        let current: Vec<_> =
            disk.names.iter().filter(|(name, _)| inside(name)).map(|(n, k)| (n.clone(), k.clone())).collect();
        disk.durable_names.extend(current);
        // As a simplification, the ancestors of a synced directory become durable too. This is accurate
        // enough, because Quorate creates its directories only once.
        for ancestor in path.ancestors().skip(1) {
            disk.durable_names.insert(ancestor.to_path_buf(), Node::Directory);
        }
        Ok(())
    }
}

struct MemoryFile {
    files: MemoryFiles,
    content: Arc<Mutex<Content>>,
    generation: u64,
}

impl MemoryFile {
    fn alive(&self, disk: &Disk) -> io::Result<()> {
        if disk.generation == self.generation {
            return Ok(());
        }
        Err(io::Error::other("the file handle is invalid: it was opened before a simulated crash"))
    }
}

impl File for MemoryFile {
    fn length(&self) -> io::Result<u64> {
        self.alive(&self.files.0.lock())?;
        Ok(self.content.lock().seen.len() as u64)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.files.check_read()?;
        self.alive(&self.files.0.lock())?;
        let content = self.content.lock();
        let offset = usize::try_from(offset).unwrap_or(usize::MAX).min(content.seen.len());
        let count = buffer.len().min(content.seen.len() - offset);
        buffer[..count].copy_from_slice(&content.seen[offset..offset + count]);
        Ok(count)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut disk = self.files.0.lock();
        self.alive(&disk)?;
        if disk.take_fault(Fault::WriteFails) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let mut content = self.content.lock();
        let offset = usize::try_from(offset).map_err(|_| io::ErrorKind::FileTooLarge)?;
        let end = offset + bytes.len();
        if content.seen.len() < end {
            content.seen.resize(end, 0);
        }
        content.seen[offset..end].copy_from_slice(bytes);
        content.dirty.push((offset, end));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut disk = self.files.0.lock();
        self.alive(&disk)?;
        let mut content = self.content.lock();
        let is_killed = disk.take_fault(Fault::KilledBeforeSync);
        if disk.take_fault(Fault::SyncFails) {
            let lost = std::mem::take(&mut content.dirty);
            content.failed.extend(lost);
            return Err(io::Error::other("injected fault: the file was not synced"));
        }
        if is_killed {
            return Err(io::Error::other(
                "injected fault: the process was killed before the file was synced",
            ));
        }
        disk.syncs += 1;
        let length = content.seen.len();
        content.durable.resize(length, 0);
        for (from, to) in std::mem::take(&mut content.dirty) {
            let Content { seen, durable, .. } = &mut *content;
            durable[from..to].copy_from_slice(&seen[from..to]);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one_file() -> (MemoryFiles, Arc<dyn File>) {
        let files = MemoryFiles::new();
        files.create_directory(Path::new("/d")).expect("a directory");
        let file = files.create(Path::new("/d/f")).expect("a file");
        (files, file)
    }

    #[test]
    fn a_crash_loses_unsynced_data() {
        let (files, file) = one_file();
        file.write_at(0, b"kept").expect("write");
        file.sync().expect("sync");
        files.sync_directory(Path::new("/d")).expect("sync");
        file.write_at(4, b"lost").expect("write");
        files.crash(|| false);
        assert_eq!(files.contents(Path::new("/d/f")).as_deref(), Some(&b"kept"[..]));
        assert!(file.write_at(0, b"zombie").is_err());
    }

    #[test]
    fn a_crash_loses_a_file_whose_directory_was_not_synced() {
        let (files, file) = one_file();
        files.sync_directory(Path::new("/")).expect("sync");
        file.write_at(0, b"x").expect("write");
        file.sync().expect("sync");
        files.crash(|| true);
        assert_eq!(files.contents(Path::new("/d/f")), None);
    }

    #[test]
    fn a_crash_tears_a_write_by_sectors() {
        let (files, file) = one_file();
        files.sync_directory(Path::new("/d")).expect("sync");
        file.write_at(0, &[7; 1536]).expect("write");
        let mut survives = [true, false, true].into_iter();
        files.crash(|| survives.next().expect("the write covers only three sectors"));
        let bytes = files.contents(Path::new("/d/f")).expect("the file");
        assert!(bytes[..512].iter().all(|b| *b == 7));
        assert!(bytes[512..1024].iter().all(|b| *b == 0));
        assert!(bytes[1024..1536].iter().all(|b| *b == 7));
    }

    #[test]
    fn after_a_failed_sync_only_rewritten_data_becomes_durable() {
        let (files, file) = one_file();
        files.sync_directory(Path::new("/d")).expect("sync");
        file.write_at(0, b"xy").expect("write");
        files.inject(Fault::SyncFails);
        assert!(file.sync().is_err());
        file.write_at(0, b"x").expect("write");
        file.sync().expect("the injected fault fires only once");
        files.crash(|| false);
        assert_eq!(files.contents(Path::new("/d/f")).as_deref(), Some(&b"x\0"[..]));
    }

    #[test]
    fn writes_of_a_killed_process_survive_power_loss_only_if_synced() {
        for is_synced in [false, true] {
            let (files, file) = one_file();
            files.sync_directory(Path::new("/d")).expect("sync");
            file.write_at(0, b"x").expect("write");
            files.inject(Fault::KilledBeforeSync);
            assert!(file.sync().is_err());
            let next = files.open(Path::new("/d/f")).expect("the file exists");
            assert_eq!(files.contents(Path::new("/d/f")).as_deref(), Some(&b"x"[..]));
            if is_synced {
                next.sync().expect("sync");
            }
            files.crash(|| false);
            let kept: &[u8] = if is_synced { b"x" } else { b"" };
            assert_eq!(files.contents(Path::new("/d/f")).as_deref(), Some(kept));
        }
    }

    #[test]
    fn read_whole_returns_contents_that_survive_power_loss() {
        let (files, _) = one_file();
        let path = Path::new("/d/small");
        quorate_storage::files::replace_whole(&files, path, b"old").expect("the write succeeds");
        // `replace_whole` syncs the file and then its directory. Kill the process before the directory sync.
        files.inject_at(2, Fault::KilledBeforeSync);
        assert!(quorate_storage::files::replace_whole(&files, path, b"new").is_err());
        let read = quorate_storage::files::read_whole(&files, path).expect("the data is valid");
        files.crash(|| false);
        assert_eq!(files.contents(path), Some(read));
    }
}
