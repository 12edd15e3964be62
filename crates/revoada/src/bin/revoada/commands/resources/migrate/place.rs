//! The two sides of a migration of resources: a running cluster, or a backend that is opened for it.
//!
//! Both sides are read by their snapshots, which every backend writes in the same format, and without the fields that
//! another system added to a document. A snapshot file is a backend, too: it is read into memory, and written at the
//! end. Rejected: listing everything. Resources that a system created by itself would be copied too.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Read, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use revoada::client::Failure;
use revoada::client::message::{AppliedResource, ApplyDocuments, Document};
use revoada::node::BackendPlace;
use revoada_core::declaration::{BackendConfig, BackendSpec, DeclarationFormat, FaceSpec};
use revoada_core::error::ErrorKind;
use revoada_core::host_port::HostAndPort;
use revoada_core::keyspace::space;
use revoada_core::resource::{Resource, ResourceRef, parse_key, stored};
use revoada_core::snapshot::{SnapshotContent, SnapshotError, SnapshotReader, inspect, section};
use revoada_store::access::users::SnapshotUsers;
use revoada_store::{
    ApplyAction, ApplyRequest, MemoryBackend, StoreBackend, StoreError, read_snapshot, verify_snapshot,
};
use revoada_system::durable_file::{DurableFile, FileReaders, folder_of};

use super::MigrateArguments;
use crate::commands::cluster::{check, declaration_file};
use crate::commands::resources::backend_gaps;
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::output::printable;

/// Concurrent writes to a backend, one resource each: a write may wait for another system.
const BACKEND_AT_ONCE: usize = 16;
/// Resources per request to a cluster that stores them itself.
const REQUEST_RESOURCES: usize = 200;

/// The resources of one side, by address.
pub type ResourcesByAddress = BTreeMap<ResourceRef, Resource>;

/// The content of one side.
pub struct SideContent {
    /// The resources that were applied through revoada.
    pub resources: ResourcesByAddress,
    /// The number of keys of etcd clients beside them.
    pub etcd_keys: u64,
    /// It has the records of Nomad's API.
    pub has_jobs: bool,
}

/// The result of writing one resource to one side.
#[derive(Debug)]
pub struct ApplyOutcome {
    /// The address of the resource at that side.
    pub reference: ResourceRef,
    /// The effect of the write.
    pub action: ApplyAction,
}

/// The pace at which resources are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MigrationPace {
    /// The number of resources in one call.
    pub resources_per_call: usize,
    /// The number of calls in flight.
    pub concurrent_calls: usize,
}

/// A place that `--from` and `--to` can name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MigrationPlace {
    /// The cluster that the other flags name.
    Cluster,
    /// The files of a folder.
    Folder(PathBuf),
    /// The backend of a declaration.
    Declared(PathBuf),
    /// The resources in an etcd: its members, and the prefix of their keys.
    Etcd { members: String, prefix: Option<String> },
    /// The resources in a Kubernetes API server: a context of the kubeconfig, `HOST:PORT`, or nothing.
    Kube(String),
    /// A snapshot file.
    Snapshot(PathBuf),
}

impl MigrationPlace {
    /// Reads one.
    pub fn parse(text: &str) -> Result<Self, CliError> {
        let place = match text.split_once("://") {
            _ if text == "cluster" => Self::Cluster,
            Some(("etcd", rest)) => {
                let (members, prefix) = match rest.split_once('/') {
                    Some((members, prefix)) if !prefix.is_empty() => (members, Some(format!("/{prefix}"))),
                    Some((members, _)) => (members, None),
                    None => (rest, None),
                };
                if members.contains('@') {
                    // It is not repeated: a password may be in it.
                    return Err(CliError::invalid("an etcd address must not contain credentials")
                        .hint("pass --user NAME, with the password in ETCDCTL_PASSWORD"));
                }
                let members = members.to_owned();
                Self::Etcd { members, prefix }
            }
            Some(("kube", rest)) => Self::Kube(rest.to_owned()),
            Some((scheme, _)) => {
                return Err(CliError::invalid(format!("{scheme}:// is not supported")).hint(PLACES));
            }
            None => match text.strip_prefix("folder:") {
                Some(path) if !path.is_empty() => Self::Folder(path.into()),
                None if text.ends_with('/') || Path::new(text).is_dir() => {
                    let hint = format!(
                        "write folder:{} for a backend's files; `revoada apply -f` reads manifests",
                        printable(text)
                    );
                    return Err(CliError::invalid(format!("{text} is a folder, not a snapshot")).hint(hint));
                }
                None if !text.is_empty() => match DeclarationFormat::from_file_name(text) {
                    Some(_) => Self::Declared(text.into()),
                    None => Self::Snapshot(text.into()),
                },
                _ => return Err(CliError::invalid(format!("{text:?} is not a source or destination")).hint(PLACES)),
            },
        };
        Ok(place)
    }

    /// Returns true if both name one place, however their paths are written.
    pub fn is_same_as(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Folder(one), Self::Folder(other)) | (Self::Snapshot(one), Self::Snapshot(other)) if one != other => {
                one.canonicalize()
                    .is_ok_and(|one| other.canonicalize().is_ok_and(|other| one == other))
            }
            _ => self == other,
        }
    }

    /// Returns true for a snapshot with the records of Nomad's API, which are dropped when it is read into memory.
    pub fn is_snapshot_with_jobs(&self) -> bool {
        let Self::Snapshot(path) = self else { return false };
        // A pipe can be read only once.
        let file = path.is_file().then(|| File::open(path).ok()).flatten();
        let verified = file.and_then(|file| verify_snapshot(&mut io::BufReader::new(file)).ok());
        verified.is_some_and(|verified| verified.contents.contains(&SnapshotContent::Jobs))
    }

    /// Returns true for a snapshot with the chain of a cluster, which a migration into it does not keep.
    pub fn is_backup_of_cluster(&self) -> bool {
        let Self::Snapshot(path) = self else { return false };
        let inspection = File::open(path)
            .ok()
            .and_then(|file| inspect(io::BufReader::new(file)).ok());
        inspection.is_some_and(|inspection| inspection.sections.iter().any(|name| name == section::CHAIN))
    }
}

/// The accepted places, for hints.
const PLACES: &str = "cluster, folder:PATH, a declaration, a snapshot, etcd://HOST:PORT or kube://CONTEXT";

/// A backend that creates its folder when it is opened, which has to wait for the confirmation.
struct AbsentFolder {
    spec: BackendSpec,
    face: FaceSpec,
    place: BackendPlace,
}

/// One side of a migration.
pub struct MigrationSide<'a> {
    /// The place, as the command line names it.
    pub name: String,
    held: MigrationStore<'a>,
}

enum MigrationStore<'a> {
    Cluster {
        context: &'a CommandContext,
        /// Another system stores its resources, and takes its time for each.
        is_foreign: bool,
    },
    Backend {
        store: Arc<dyn StoreBackend>,
        /// The file that it is written to at the end.
        file: Option<PathBuf>,
        /// The folder that [`MigrationSide::create`] creates. Until then, the store is empty and in memory.
        absent: Option<Box<AbsentFolder>>,
        /// The password of an etcd, which is read from a file with each login.
        _password: Option<tempfile::NamedTempFile>,
    },
}

impl<'a> MigrationSide<'a> {
    /// Opens `place`, to be read only or written as well.
    pub async fn open(
        context: &'a CommandContext,
        arguments: &MigrateArguments,
        place: &MigrationPlace,
        name: &str,
        written: bool,
    ) -> Result<Self, CliError> {
        let here = Path::new(".");
        let held = match place {
            MigrationPlace::Cluster => MigrationStore::Cluster {
                context,
                is_foreign: context.find().await?.status.backend.is_some(),
            },
            MigrationPlace::Snapshot(path) => MigrationStore::Backend {
                store: Arc::new(snapshot(path, written).await?),
                file: written.then(|| path.clone()),
                absent: None,
                _password: None,
            },
            MigrationPlace::Folder(path) => {
                must_be_there(path, written)?;
                let path = path.display().to_string();
                backend(name, BackendConfig::Folder { path }, &FaceSpec::PureRaft, here).await?
            }
            MigrationPlace::Declared(file) => {
                let verdict = check::read_existing(file)?.into_result();
                let declaration = verdict.map_err(|error| declaration_file::invalid(&error.findings))?;
                let config = declaration.backend().config.clone();
                if let BackendConfig::Folder { path } = &config {
                    if Path::new(path).is_relative() {
                        let message = format!(
                            "the path {path} in {} is relative to the folder of each node",
                            file.display()
                        );
                        return Err(CliError::invalid(message).hint("name one of these folders with folder:PATH"));
                    }
                    must_be_there(Path::new(path), written)?;
                }
                if matches!(config, BackendConfig::Openraft | BackendConfig::Memory) {
                    let message = format!("the backend {} exists only inside its cluster", config.kind());
                    return Err(CliError::invalid(message).hint("use `cluster`, with --dir DIR or --endpoint SOCKET"));
                }
                backend(name, config, &declaration.face().spec, folder_of(file)).await?
            }
            MigrationPlace::Etcd { members, prefix } => {
                let (user, password) = password(arguments)?;
                let text = |path: &PathBuf| path.display().to_string();
                let scheme = if arguments.uses_tls() { "https" } else { "http" };
                let config = BackendConfig::Etcd {
                    endpoints: members
                        .split(',')
                        .map(|member| format!("{scheme}://{member}"))
                        .collect(),
                    ca: arguments.cacert.as_ref().map(text),
                    cert: arguments.cert.as_ref().map(text),
                    key: arguments.key.as_ref().map(text),
                    user,
                    password_file: password.as_ref().map(|file| text(&file.path().to_owned())),
                    prefix: prefix.clone(),
                };
                match backend(name, config, &FaceSpec::PureRaft, here).await? {
                    MigrationStore::Backend { store, file, .. } => MigrationStore::Backend {
                        store,
                        file,
                        absent: None,
                        _password: password,
                    },
                    cluster @ MigrationStore::Cluster { .. } => cluster,
                }
            }
            MigrationPlace::Kube(given) => {
                let is_address = HostAndPort::split(given).is_some_and(|address| !address.host.contains('/'));
                let config = BackendConfig::KubeApiserver {
                    endpoint: is_address.then(|| format!("https://{given}")),
                    kubeconfig: arguments.kubeconfig.as_ref().map(|path| path.display().to_string()),
                    context: (!is_address && !given.is_empty()).then(|| given.clone()),
                    bearer_token_file: None,
                    ca: None,
                    api_version: None,
                };
                backend(name, config, &FaceSpec::PureRaft, here).await?
            }
        };
        Ok(Self {
            name: name.to_owned(),
            held,
        })
    }

    /// Reads all resources that were applied through revoada, and counts the keys of etcd clients beside them.
    pub async fn content(&self) -> Result<SideContent, CliError> {
        let mut spool = tempfile::tempfile().map_err(|error| CliError::temporary_file(&error))?;
        match &self.held {
            MigrationStore::Cluster { context, .. } => {
                let mut download = context.call(async |client| client.snapshot().await).await?;
                while let Some(chunk) = download.chunk().await? {
                    spool
                        .write_all(&chunk)
                        .map_err(|error| CliError::temporary_file(&error))?;
                }
            }
            MigrationStore::Backend { store, .. } => {
                let mut sink = BufWriter::new(&mut spool);
                let written = store.snapshot(&mut sink).await;
                written.map_err(|error| self.failed("cannot be read", &error))?;
                sink.flush().map_err(|error| CliError::temporary_file(&error))?;
            }
        }
        spool.rewind().map_err(|error| CliError::temporary_file(&error))?;
        let read = decode(&mut spool).await;
        read.map_err(|error| self.failed("returned an incomplete snapshot", &error))
    }

    /// Returns the number of known resources, whoever created them; not every kind of another system is searched.
    pub async fn count(&self) -> Result<u64, CliError> {
        Ok(match &self.held {
            MigrationStore::Cluster { context, .. } => {
                context.call(async |client| client.health().await).await?.resource_count
            }
            MigrationStore::Backend { store, .. } => store.health().await.resource_count,
        })
    }

    /// Warns if the backend could not read everything, so that [`Self::content`] may lack resources.
    pub async fn warn_of_gaps(&self) {
        match &self.held {
            MigrationStore::Cluster { context, .. } => backend_gaps::warn_in_cluster(context).await,
            MigrationStore::Backend { store, .. } => backend_gaps::warn(&store.health().await.checks),
        }
    }

    /// Returns the number of resources per call, and the number of concurrent calls.
    pub const fn pace(&self) -> MigrationPace {
        match self.held {
            MigrationStore::Cluster { is_foreign: false, .. } => MigrationPace {
                resources_per_call: REQUEST_RESOURCES,
                concurrent_calls: 1,
            },
            MigrationStore::Cluster { .. } | MigrationStore::Backend { .. } => MigrationPace {
                resources_per_call: 1,
                concurrent_calls: BACKEND_AT_ONCE,
            },
        }
    }

    /// Writes resources, or only asks what that would do. Returns the result for each, in the same order.
    pub async fn apply(&self, resources: &[&Resource], dry_run: bool) -> Result<Vec<ApplyOutcome>, CliError> {
        Ok(match &self.held {
            MigrationStore::Cluster { context, .. } => {
                let document = |resource: &&Resource| Document {
                    format: Some(resource.format),
                    // As input, by whose rules the cluster reads it.
                    document: resource
                        .render(resource.format)
                        .unwrap_or_else(|_| resource.document.clone()),
                    default_namespace: (!resource.reference.namespace.is_empty())
                        .then(|| resource.reference.namespace.clone()),
                };
                let request = ApplyDocuments {
                    documents: resources.iter().map(document).collect(),
                    if_revision: None,
                    dry_run,
                };
                let applied = context.call(async |client| client.apply(&request).await).await?;
                let placed = |one: AppliedResource| {
                    let reference = ResourceRef {
                        group: one.group,
                        kind: one.kind,
                        namespace: one.namespace,
                        name: one.name,
                    };
                    ApplyOutcome {
                        reference,
                        action: one.action,
                    }
                };
                applied.results.into_iter().map(placed).collect()
            }
            MigrationStore::Backend { store, .. } => {
                let mut request = ApplyRequest::many(resources.iter().map(|one| (*one).clone()).collect());
                request.dry_run = dry_run;
                let applied = store.apply(request).await;
                let applied = applied.map_err(|error| Failure::of(error.kind(), &error))?;
                applied
                    .into_iter()
                    .map(|one| ApplyOutcome {
                        reference: one.reference,
                        action: one.action,
                    })
                    .collect()
            }
        })
    }

    /// Creates the folder that this side is, if it does not exist yet.
    pub async fn create(&mut self) -> Result<(), CliError> {
        if let MigrationStore::Backend { store, absent, .. } = &mut self.held
            && let Some(folder) = absent.take()
        {
            *store = open_backend(&self.name, &folder.spec, &folder.face, &folder.place).await?;
        }
        Ok(())
    }

    /// Completes the migration. A snapshot file is written now, atomically, if anything `changed` or the file does not
    /// exist yet.
    pub async fn finish(&self, changed: bool) -> Result<(), CliError> {
        let MigrationStore::Backend {
            store,
            file: Some(path),
            ..
        } = &self.held
        else {
            return Ok(());
        };
        if !changed && path.exists() {
            return Ok(());
        }
        let failed = |error: &io::Error| CliError::file(format!("cannot write {}", path.display()), error);
        let mut file = DurableFile::create(path, FileReaders::Owner).map_err(|error| failed(&error))?;
        let mut sink = BufWriter::new(&mut file);
        // A migration copies resources alone, so the file keeps its users.
        let users = File::open(path).map_or(Ok(None), |mut former| SnapshotUsers::read(&mut former));
        let written = match users.map_err(|error| self.failed("cannot be read", &error))? {
            Some(users) => users.write_with(&**store, &mut sink).await,
            None => store.snapshot(&mut sink).await,
        };
        written.map_err(|error| self.failed("cannot be written", &error))?;
        sink.flush().map_err(|error| failed(&error))?;
        drop(sink);
        file.commit().map_err(|error| failed(&error))
    }

    fn failed(&self, what: &str, error: &StoreError) -> CliError {
        CliError::because(error.kind(), format!("{} {what}", self.name), error)
    }
}

/// Refuses a source folder that does not exist; a target folder is created.
fn must_be_there(folder: &Path, written: bool) -> Result<(), CliError> {
    if written || folder.is_dir() {
        return Ok(());
    }
    Err(CliError::invalid(format!(
        "the folder {} does not exist",
        folder.display()
    )))
}

/// Opens a backend for this migration. One that does not answer is an error, and is not waited for.
async fn backend<'a>(
    name: &str,
    config: BackendConfig,
    face: &FaceSpec,
    folder: &Path,
) -> Result<MigrationStore<'a>, CliError> {
    let is_absent = matches!(&config, BackendConfig::Folder { path } if !Path::new(path).exists());
    let spec = BackendSpec::new(config).with_patience(false);
    let place = BackendPlace {
        node: "revoada migrate".to_owned(),
        folder: folder.to_owned(),
        clock_ms: revoada::system::clock(),
    };
    if is_absent {
        let absent = AbsentFolder {
            spec,
            face: face.clone(),
            place,
        };
        return Ok(MigrationStore::Backend {
            store: Arc::new(MemoryBackend::new()),
            file: None,
            absent: Some(Box::new(absent)),
            _password: None,
        });
    }
    Ok(MigrationStore::Backend {
        store: open_backend(name, &spec, face, &place).await?,
        file: None,
        absent: None,
        _password: None,
    })
}

async fn open_backend(
    name: &str,
    spec: &BackendSpec,
    face: &FaceSpec,
    place: &BackendPlace,
) -> Result<Arc<dyn StoreBackend>, CliError> {
    let opened = revoada::open_declared(spec, face, place).await;
    let opened =
        opened.map_err(|error| CliError::because(ErrorKind::Unavailable, format!("cannot open {name}"), &*error))?;
    Ok(opened.store)
}

/// Reads a snapshot into memory; a target file that does not exist yet is empty.
async fn snapshot(path: &Path, written: bool) -> Result<MemoryBackend, CliError> {
    let memory = MemoryBackend::new();
    let mut file = match File::open(path) {
        Err(error) if written && error.kind() == io::ErrorKind::NotFound => return Ok(memory),
        opened => opened.map_err(|error| CliError::unreadable(path, &error))?,
    };
    let restored = memory.restore(&mut file).await;
    restored.map_err(|error| {
        let message = format!("{} is not a usable snapshot", path.display());
        // Whatever is wrong with it, the argument is not valid.
        let error = CliError::because(error.kind(), message, &error).exit(2);
        error.hint("an etcd snapshot can be copied into a cluster, without --to")
    })?;
    Ok(memory)
}

/// Returns false if a file is no snapshot of revoada, but perhaps one of etcd.
pub fn is_ours(path: &Path) -> Result<bool, CliError> {
    if path.exists() && !path.is_file() {
        let message = format!("{} is not a regular file", path.display());
        return Err(
            CliError::invalid(message).hint("a snapshot is read several times: save the output of a pipe first")
        );
    }
    let file = File::open(path).map_err(|error| CliError::unreadable(path, &error))?;
    Ok(!matches!(SnapshotReader::open(file), Err(SnapshotError::NotASnapshot)))
}

async fn decode(source: &mut (dyn Read + Send)) -> Result<SideContent, StoreError> {
    let whole = read_snapshot(source).await?;
    let (mut resources, mut etcd_keys) = (ResourcesByAddress::new(), 0);
    for (key, value) in &whole.restore.entries {
        let Some(reference) = parse_key(key) else {
            etcd_keys += u64::from(key.starts_with(space::ETCD));
            continue;
        };
        let resource = stored::decode(value, &reference);
        let resource = resource
            .map_err(|damage| StoreError::invalid_because(format_args!("{reference} cannot be read"), damage))?;
        resources.insert(reference, resource);
    }
    let has_jobs = whole.contents.contains(&SnapshotContent::Jobs);
    Ok(SideContent {
        resources,
        etcd_keys,
        has_jobs,
    })
}

/// Returns the user for the login to an etcd, and a temporary file with the password that only this user can read.
fn password(arguments: &MigrateArguments) -> Result<(Option<String>, Option<tempfile::NamedTempFile>), CliError> {
    let Some((name, password)) = arguments.login() else {
        return Ok((None, None));
    };
    let unwritable = |error: &io::Error| CliError::file("cannot write the password to a temporary file", error);
    let mut file = tempfile::NamedTempFile::new().map_err(|error| unwritable(&error))?;
    file.write_all(password.as_bytes())
        .map_err(|error| unwritable(&error))?;
    Ok((Some(name.to_owned()), Some(file)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_migration_source_or_target_is_recognized_by_its_syntax() {
        let etcd = |members: &str, prefix: Option<&str>| MigrationPlace::Etcd {
            members: members.to_owned(),
            prefix: prefix.map(str::to_owned),
        };
        for (text, place) in [
            ("cluster", MigrationPlace::Cluster),
            ("./cluster", MigrationPlace::Snapshot("./cluster".into())),
            ("folder:/srv/a", MigrationPlace::Folder("/srv/a".into())),
            ("lab.yaml", MigrationPlace::Declared("lab.yaml".into())),
            ("lab.HCL", MigrationPlace::Declared("lab.HCL".into())),
            ("backup.snap", MigrationPlace::Snapshot("backup.snap".into())),
            ("etcd://a:1,b:2", etcd("a:1,b:2", None)),
            ("etcd://a:1/", etcd("a:1", None)),
            ("etcd://a:1/lab/", etcd("a:1", Some("/lab/"))),
            ("kube://", MigrationPlace::Kube(String::new())),
            (
                "kube://arn:aws:eks:eu:1:cluster/x",
                MigrationPlace::Kube("arn:aws:eks:eu:1:cluster/x".into()),
            ),
        ] {
            assert_eq!(MigrationPlace::parse(text).unwrap(), place, "{text}");
        }
        for text in ["", "folder:", "http://a:1", "etcd://root:secret@a:1"] {
            assert_eq!(MigrationPlace::parse(text).unwrap_err().code(), 2, "{text}");
        }
    }
}
