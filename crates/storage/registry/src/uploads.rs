//! The unfinished uploads of a node.
//!
//! An upload is an open blob writer, which outlives the requests that write to it. It ends with its node's process, and clients
//! then start that layer again. Rejected: uploads in the replicated keyspace, which would cost a commit for each chunk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::http::StatusCode;
use parking_lot::Mutex;
use revoada_content::BlobWriter;
use tokio::sync::{MutexGuard, Notify};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::body::PacedBody;
use crate::limits::{
    UPLOAD_AGE_MAX, UPLOAD_IDLE_MAX, UPLOAD_STATUS_WAIT_MAX, UPLOAD_SWEEP_EVERY, UPLOADS_MAX, USER_UPLOADS_MAX,
};
use crate::{RegistryCode, RegistryError};

/// The unfinished uploads, by their ids.
#[derive(Default)]
pub struct OpenUploads {
    open: Mutex<BTreeMap<String, Arc<BlobUpload>>>,
    began: Notify,
}

/// An unfinished upload.
pub struct BlobUpload {
    pub id: String,
    pub repository: String,
    user: Arc<str>,
    expires: Instant,
    /// The time of its last request or byte.
    used: Mutex<Instant>,
    /// The size of the writer, which can be read while a request has that.
    size_bytes: AtomicU64,
    /// None once the upload has ended.
    writer: tokio::sync::Mutex<Option<BlobWriter>>,
    /// Ends the request that writes.
    interrupt: Mutex<CancellationToken>,
}

/// The exclusive right of one request to write to an upload.
pub struct UploadTurn<'a> {
    upload: &'a BlobUpload,
    writer: MutexGuard<'a, Option<BlobWriter>>,
    interrupt: CancellationToken,
}

impl OpenUploads {
    /// Begins an upload, unless the node or the user has too many.
    pub fn begin(
        &self,
        id: String,
        user: &Arc<str>,
        repository: &str,
        writer: BlobWriter,
    ) -> Result<Arc<BlobUpload>, RegistryError> {
        let mut open = self.open.lock();
        open.retain(|_, upload| !upload.is_over());
        if open.len() >= UPLOADS_MAX || open.values().filter(|upload| upload.user == *user).count() >= USER_UPLOADS_MAX
        {
            let why = format!(
                "this node has too many unfinished uploads ({USER_UPLOADS_MAX} for one user, {UPLOADS_MAX} in total): \
                 try again; abandoned ones expire after {} minutes",
                UPLOAD_IDLE_MAX.as_secs() / 60
            );
            return Err(RegistryError::new(RegistryCode::Toomanyrequests, why));
        }
        let now = Instant::now();
        let upload = Arc::new(BlobUpload {
            id: id.clone(),
            repository: repository.to_owned(),
            user: user.clone(),
            expires: now + UPLOAD_AGE_MAX,
            used: Mutex::new(now),
            size_bytes: AtomicU64::new(0),
            writer: tokio::sync::Mutex::new(Some(writer)),
            interrupt: Mutex::default(),
        });
        open.insert(id, upload.clone());
        self.began.notify_one();
        Ok(upload)
    }

    /// Ends the uploads of the users for whom `exists` returns false.
    pub fn end_those_of_removed_users(&self, exists: impl Fn(&str) -> bool) {
        self.open.lock().retain(|_, upload| {
            let stays = exists(&upload.user);
            if !stays {
                upload.interrupt.lock().cancel();
            }
            stays
        });
    }

    /// Returns an upload of this user in this repository.
    pub fn find(&self, id: &str, user: &str, repository: &str) -> Result<Arc<BlobUpload>, RegistryError> {
        let upload = self.open.lock().get(id).cloned();
        let upload =
            upload.filter(|upload| *upload.user == *user && upload.repository == repository && !upload.is_over());
        upload.inspect(|upload| upload.touch()).ok_or_else(unknown)
    }

    /// Deletes the uploads that have ended or expired. Never returns, and sleeps while there are none.
    pub async fn sweep(&self) {
        loop {
            self.began.notified().await;
            while !self.open.lock().is_empty() {
                sleep(UPLOAD_SWEEP_EVERY).await;
                self.open.lock().retain(|_, upload| !upload.is_over());
            }
        }
    }
}

impl BlobUpload {
    /// Returns true if it has ended or expired, and no request has its turn.
    fn is_over(&self) -> bool {
        let has_expired = self.used.lock().elapsed() >= UPLOAD_IDLE_MAX || Instant::now() >= self.expires;
        self.writer
            .try_lock()
            .is_ok_and(|writer| writer.is_none() || has_expired)
    }

    fn touch(&self) {
        *self.used.lock() = Instant::now();
    }

    /// Returns the number of bytes so far.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Ordering::Relaxed)
    }

    /// Gives a request whose connection broke a moment to write the bytes that have arrived.
    pub async fn settle(&self) {
        drop(timeout(UPLOAD_STATUS_WAIT_MAX, self.writer.lock()).await);
    }

    /// Takes the turn from the request that has it: a client resumes only after it has given that one up.
    pub async fn turn(&self) -> Result<UploadTurn<'_>, RegistryError> {
        let interrupt = CancellationToken::new();
        std::mem::replace(&mut *self.interrupt.lock(), interrupt.clone()).cancel();
        let writer = self.writer.lock().await;
        if writer.is_none() {
            return Err(unknown());
        }
        Ok(UploadTurn {
            upload: self,
            writer,
            interrupt,
        })
    }
}

impl UploadTurn<'_> {
    /// Appends a body. The bytes that arrived stay if the client fails; the upload ends if they cannot be stored. Cancel-safe.
    pub async fn append(&mut self, body: &mut PacedBody) -> Result<(), RegistryError> {
        loop {
            let piece = tokio::select! {
                biased;
                () = self.interrupt.cancelled() => return Err(interrupted()),
                () = sleep_until(self.upload.expires) => return Err(too_old()),
                piece = body.next() => piece?,
            };
            let Some(piece) = piece else { return Ok(()) };
            let writer = self.writer.as_mut().ok_or_else(unknown)?;
            if let Err(error) = writer.write(piece).await {
                *self.writer = None;
                return Err(error.into());
            }
            self.publish();
        }
    }

    /// Ends the upload, and returns its writer.
    pub fn end(&mut self) -> Result<BlobWriter, RegistryError> {
        self.writer.take().ok_or_else(unknown)
    }

    fn publish(&self) {
        if let Some(writer) = &*self.writer {
            self.upload.size_bytes.store(writer.size_bytes(), Ordering::Relaxed);
        }
        self.upload.touch();
    }
}

/// A cancelled write may have taken a part of its piece.
impl Drop for UploadTurn<'_> {
    fn drop(&mut self) {
        self.publish();
    }
}

fn unknown() -> RegistryError {
    let why = format!(
        "this node has no such upload of yours: it has ended, was idle for {} minutes, or the node has restarted; push again",
        UPLOAD_IDLE_MAX.as_secs() / 60
    );
    RegistryError::new(RegistryCode::BlobUploadUnknown, why)
}

fn interrupted() -> RegistryError {
    let why = "another request has continued or cancelled this upload";
    RegistryError::new(RegistryCode::BlobUploadInvalid, why).with_status(StatusCode::CONFLICT)
}

fn too_old() -> RegistryError {
    let hours = UPLOAD_AGE_MAX.as_secs() / 3_600;
    let why = format!("the upload did not finish within {hours} hours: push again");
    RegistryError::new(RegistryCode::BlobUploadInvalid, why).with_status(StatusCode::REQUEST_TIMEOUT)
}
