//! The disks of simulated machines: synced data survives a crash, and of the rest whatever the seed draws.
//!
//! The content and the name of a file are synced separately, as on a real file system: synced content under an unsynced
//! name is lost. A torn write leaves its first sectors. A killed process leaves everything that it had written; a
//! machine that loses its power does not.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::executor::SimRuntime;
use openraft_rt::AsyncRuntime;
use parking_lot::Mutex;
use revoada_mesh::files::{NodeFileSystem, OpenFile};
use revoada_mesh::log::{DrivenLog, LogDriver};
use revoada_mesh::runtime::Runtime;

use crate::entropy::SeededRng;
use crate::runtime::SimNodeRuntime;

/// The unit of a torn write, in bytes.
const SECTOR_BYTES: usize = 512;
/// Pause without writes after which the log writes its mark (the same as the log's own).
const REST: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
struct DiskFile {
    current: Vec<u8>,
    durable: Vec<u8>,
    /// Half-open byte ranges that differ.
    dirty: Vec<(usize, usize)>,
}

impl DiskFile {
    fn sync(&mut self) {
        self.durable.resize(self.current.len(), 0);
        for (start, end) in self.dirty.drain(..) {
            let end = end.min(self.current.len());
            if start < end {
                self.durable[start..end].copy_from_slice(&self.current[start..end]);
            }
        }
    }

    fn write(&mut self, bytes: &[u8], offset: usize) {
        let end = offset + bytes.len();
        if self.current.len() < end {
            self.current.resize(end, 0);
        }
        self.current[offset..end].copy_from_slice(bytes);
        self.dirty.push((offset, end));
    }

    /// Applies a loss of power: of the unsynced bytes, any sectors survive.
    fn lose(&mut self, chance: &mut SeededRng) {
        let mut left = self.durable.clone();
        for (start, end) in std::mem::take(&mut self.dirty) {
            let mut at = start;
            while at < end {
                let next = ((at / SECTOR_BYTES + 1) * SECTOR_BYTES).min(end);
                if chance.permille(300) && next <= self.current.len() {
                    if left.len() < next {
                        left.resize(next, 0);
                    }
                    left[at..next].copy_from_slice(&self.current[at..next]);
                }
                at = next;
            }
        }
        self.current.clone_from(&left);
        self.durable = left;
    }
}

type SharedDiskFile = Arc<Mutex<DiskFile>>;

#[derive(Debug, Default)]
struct DiskContent {
    names: BTreeMap<PathBuf, SharedDiskFile>,
    durable_names: BTreeMap<PathBuf, SharedDiskFile>,
    folders: BTreeSet<PathBuf>,
    /// Number of the process that may use the disk; handles of earlier ones fail.
    epoch: u64,
    ills: DiskFaults,
    /// The open log on the disk, so that a loss of power can tear its current write.
    log: Option<DrivenLog>,
    tearing: bool,
    bytes_written: u64,
    syncs: u64,
    /// A bit of the disk has flipped.
    is_rotten: bool,
    /// Synced data was changed, or data may be missing although its sync was requested.
    is_changed: bool,
}

/// Faults of a disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskFaults {
    /// Nothing can be written.
    pub is_full: bool,
    /// Syncs fail, and their effect is unknown.
    pub syncs_fail: bool,
    /// Additional time of a durable write, in microseconds.
    pub slow_us: u64,
}

/// A disk. Clones share its content.
#[derive(Debug, Clone)]
pub struct SimDisk {
    content: Arc<Mutex<DiskContent>>,
    chance: Arc<Mutex<SeededRng>>,
    /// Minimum time of a durable write, in microseconds: it makes a good disk or a bad one.
    usual_us: u64,
}

/// The content of a disk at an earlier time.
pub struct DiskImage {
    names: BTreeMap<PathBuf, Vec<u8>>,
    folders: BTreeSet<PathBuf>,
}

impl SimDisk {
    /// An empty disk.
    pub fn new(mut chance: SeededRng) -> Self {
        let usual_us = *chance.pick(&[80, 80, 80, 800, 4_000]);
        Self {
            content: Arc::default(),
            chance: Arc::new(Mutex::new(chance)),
            usual_us,
        }
    }

    /// Gives the disk to a new process. The one before can no longer read or write it.
    pub fn mount(&self) -> Arc<SimFiles> {
        let mut content = self.content.lock();
        content.epoch += 1;
        Arc::new(SimFiles {
            disk: self.clone(),
            epoch: content.epoch,
        })
    }

    /// Takes the disk from the process that has it.
    pub fn detach(&self) {
        let mut content = self.content.lock();
        content.epoch += 1;
        let log = content.log.take();
        drop(content);
        drop(log);
    }

    /// Cuts the power, perhaps in the middle of a write.
    pub fn lose_power(&self) {
        let log = self.content.lock().log.take();
        if let Some(log) = log
            && self.chance.lock().permille(700)
        {
            self.content.lock().tearing = true;
            log.step();
            self.content.lock().tearing = false;
        }
        let mut content = self.content.lock();
        let mut chance = self.chance.lock();
        content.epoch += 1;
        // Some of the names that were never synced survive all the same.
        let mut names = content.durable_names.clone();
        for (path, file) in &content.names {
            if !names.contains_key(path) && chance.permille(500) {
                names.insert(path.clone(), file.clone());
            }
        }
        for file in names.values() {
            file.lock().lose(&mut chance);
        }
        content.durable_names.clone_from(&names);
        content.names = names;
    }

    /// Sets the faults of the disk from now on.
    pub fn suffer(&self, ills: DiskFaults) {
        let mut content = self.content.lock();
        content.is_changed |= ills.syncs_fail;
        content.ills = ills;
    }

    /// Returns the present faults.
    pub fn ills(&self) -> DiskFaults {
        self.content.lock().ills
    }

    /// Returns the present content.
    pub fn image(&self) -> DiskImage {
        let content = self.content.lock();
        DiskImage {
            names: content
                .names
                .iter()
                .map(|(path, file)| (path.clone(), file.lock().current.clone()))
                .collect(),
            folders: content.folders.clone(),
        }
    }

    /// Replaces the whole content by an image.
    pub fn restore(&self, image: &DiskImage) {
        let mut content = self.content.lock();
        content.is_rotten = false;
        content.is_changed = true;
        let files: BTreeMap<PathBuf, SharedDiskFile> = image
            .names
            .iter()
            .map(|(path, bytes)| {
                let stored = DiskFile {
                    current: bytes.clone(),
                    durable: bytes.clone(),
                    dirty: Vec::new(),
                };
                (path.clone(), Arc::new(Mutex::new(stored)))
            })
            .collect();
        content.names.clone_from(&files);
        content.durable_names = files;
        content.folders.clone_from(&image.folders);
    }

    /// Removes everything.
    pub fn wipe(&self) {
        self.restore(&DiskImage {
            names: BTreeMap::new(),
            folders: BTreeSet::new(),
        });
    }

    /// Flips one bit in the older half of a file whose name contains `part`, and returns its path if there was one. The
    /// newest record is spared, because the log's recovery cannot distinguish its damage from a torn write.
    pub fn rot(&self, part: &str) -> Option<PathBuf> {
        let mut content = self.content.lock();
        content.is_rotten = true;
        content.is_changed = true;
        let mut chance = self.chance.lock();
        let candidates: Vec<_> = content
            .names
            .iter()
            .filter(|(path, file)| path.to_string_lossy().contains(part) && !file.lock().current.is_empty())
            .collect();
        if candidates.is_empty() {
            return None;
        }
        let (path, file) = chance.pick(&candidates);
        let mut stored = file.lock();
        let used = stored.current.iter().rposition(|byte| *byte != 0)?;
        let (at, bit) = (chance.below(used as u64 / 2 + 1) as usize, chance.below(8));
        stored.current[at] ^= 1 << bit;
        stored.durable = stored.current.clone();
        Some((*path).clone())
    }

    /// Returns true if a bit of the disk has flipped since it was new. A node that detects it does not start again.
    pub fn is_rotten(&self) -> bool {
        self.content.lock().is_rotten
    }

    /// Returns true if the disk ever lost data that it had acknowledged, or may have: it was emptied, replaced by an
    /// older state, a bit flipped, or its syncs failed, after which its node writes nothing more.
    pub fn is_changed(&self) -> bool {
        self.content.lock().is_changed
    }

    /// Returns the number of durable writes.
    pub fn syncs(&self) -> u64 {
        self.content.lock().syncs
    }

    fn latency(&self) -> Duration {
        let slow = self.content.lock().ills.slow_us;
        Duration::from_micros(self.chance.lock().between(self.usual_us, self.usual_us * 4) + slow)
    }
}

/// The access of one process to its disk.
#[derive(Debug, Clone)]
pub struct SimFiles {
    disk: SimDisk,
    epoch: u64,
}

fn gone() -> io::Error {
    io::Error::other("the process is dead")
}

fn full() -> io::Error {
    io::ErrorKind::StorageFull.into()
}

impl SimFiles {
    fn content(&self) -> io::Result<parking_lot::MutexGuard<'_, DiskContent>> {
        let content = self.disk.content.lock();
        if content.epoch == self.epoch {
            Ok(content)
        } else {
            Err(gone())
        }
    }
}

impl NodeFileSystem for SimFiles {
    fn make_folder(&self, folder: &Path) -> io::Result<()> {
        self.content()?.folders.insert(folder.to_owned());
        Ok(())
    }

    fn names(&self, folder: &Path) -> io::Result<Vec<OsString>> {
        let content = self.content()?;
        if !content.folders.contains(folder) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let within = content.names.keys().filter(|path| path.parent() == Some(folder));
        Ok(within.filter_map(|path| path.file_name()).map(OsString::from).collect())
    }

    fn open(&self, path: &Path, _: bool) -> io::Result<Box<dyn OpenFile>> {
        let file = self.content()?.names.get(path).cloned();
        let file = file.ok_or(io::ErrorKind::NotFound)?;
        Ok(Box::new(SimFile {
            files: self.clone(),
            file,
        }))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn OpenFile>> {
        let mut content = self.content()?;
        if content.ills.is_full {
            return Err(full());
        }
        let file: SharedDiskFile = Arc::default();
        content.names.insert(path.to_owned(), file.clone());
        Ok(Box::new(SimFile {
            files: self.clone(),
            file,
        }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut content = self.content()?;
        let file = content.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
        content.names.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let removed = self.content()?.names.remove(path);
        removed.map(drop).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        let mut content = self.content()?;
        if content.ills.syncs_fail {
            return Err(io::Error::other("the sync failed"));
        }
        content.durable_names.retain(|path, _| path.parent() != Some(folder));
        let durable: Vec<_> = content
            .names
            .iter()
            .filter(|(path, _)| path.parent() == Some(folder))
            .map(|(path, file)| (path.clone(), file.clone()))
            .collect();
        content.durable_names.extend(durable);
        Ok(())
    }

    fn is_shared(&self) -> bool {
        false
    }
}

#[derive(Debug)]
struct SimFile {
    files: SimFiles,
    file: SharedDiskFile,
}

impl OpenFile for SimFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        drop(self.files.content()?);
        let stored = self.file.lock();
        let start = (offset as usize).min(stored.current.len());
        let count = buffer.len().min(stored.current.len() - start);
        buffer[..count].copy_from_slice(&stored.current[start..start + count]);
        Ok(count)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut content = self.files.content()?;
        let mut stored = self.file.lock();
        // Allocated space can be overwritten on a full disk.
        if content.ills.is_full && offset as usize + bytes.len() > stored.current.len() {
            return Err(full());
        }
        content.bytes_written += bytes.len() as u64;
        stored.write(bytes, offset as usize);
        Ok(())
    }

    fn write_durably(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        let tearing = self.files.content()?.tearing;
        if tearing {
            let sectors = bytes.len() / SECTOR_BYTES + 1;
            let kept =
                (self.files.disk.chance.lock().below(sectors as u64 + 1) as usize * SECTOR_BYTES).min(bytes.len());
            let mut stored = self.file.lock();
            stored.write(&bytes[..kept], offset as usize);
            stored.sync();
            return Err(gone());
        }
        self.write_at(bytes, offset)?;
        let mut content = self.files.content()?;
        content.syncs += 1;
        if content.ills.syncs_fail {
            return Err(io::Error::other("the sync failed"));
        }
        self.file.lock().sync();
        Ok(bytes.len())
    }

    fn len(&self) -> io::Result<u64> {
        drop(self.files.content()?);
        Ok(self.file.lock().current.len() as u64)
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        drop(self.files.content()?);
        let mut stored = self.file.lock();
        let before = stored.current.len();
        stored.current.resize(bytes as usize, 0);
        let after = stored.current.len();
        stored.dirty.push((before.min(after), after));
        Ok(())
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        if self.files.content()?.ills.is_full {
            return Err(full());
        }
        if self.len()? < bytes {
            self.set_len(bytes)?;
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        if self.files.content()?.ills.syncs_fail {
            return Err(io::Error::other("the sync failed"));
        }
        self.file.lock().sync();
        Ok(())
    }

    /// No other task runs while one of the simulation does.
    fn rest(&self, _: Range<u64>, _: Duration) {}
}

/// Writes the log of a simulated node; each batch takes the time of the disk.
#[derive(Debug)]
pub struct SimLogDriver(pub SimDisk);

impl LogDriver for SimLogDriver {
    fn drive(&self, log: DrivenLog) {
        let disk = self.0.clone();
        disk.content.lock().log = Some(log.clone());
        SimNodeRuntime::detach(async move {
            loop {
                match SimRuntime::timeout(REST, log.has_work()).await {
                    Ok(true) => {}
                    Ok(false) => return,
                    Err(_) => {
                        log.rest();
                        if !log.has_work().await {
                            return;
                        }
                    }
                }
                SimRuntime::sleep(disk.latency()).await;
                if !log.step() {
                    return;
                }
            }
        });
    }
}
