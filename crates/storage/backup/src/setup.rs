//! `backup setup`: opens or creates a repository, and checks that all trusted nodes reach the same one.

use std::io;
use std::ops::RangeInclusive;
use std::path::Path;

use revoada_net::random::random_bytes;
use revoada_node::leadership::LeaderTerm;
use revoada_restic::{Restic, ResticFault, ResticRepository};
use revoada_system::task;

use crate::node::{BackupNode, ProgressReporter};
use crate::node_probe::{NodeProbe, ProbedNode};
use crate::records::{BackupRecords, BackupSchedule};
use crate::{BackupFailure, BackupPolicy, BackupRetention, SetupRequest, SetupResult};

/// The shortest interval between two backups.
const EVERY_MS_MIN: u64 = 1_000;
/// The bounds of a pause that can be set.
const PAUSE_MS: RangeInclusive<u64> = 1..=300_000;
/// The variables that would make restic open another repository, or ask for another password.
const RESERVED: [&str; 5] = [
    "RESTIC_REPOSITORY",
    "RESTIC_REPOSITORY_FILE",
    "RESTIC_PASSWORD",
    "RESTIC_PASSWORD_FILE",
    "RESTIC_PASSWORD_COMMAND",
];

/// Checks a repository that a user has named.
pub(crate) fn validate(repository: &ResticRepository) -> Result<(), BackupFailure> {
    let mut names = repository.environment.keys();
    let problem = if repository.location.contains(char::is_control) {
        "the repository's address has a control character".to_owned()
    } else if repository.folder().is_some_and(Path::is_relative) {
        format!("the folder {:?} has to be an absolute path", repository.location)
    } else if let Some(name) =
        names.find(|name| RESERVED.contains(&name.as_str()) || name.is_empty() || name.contains('='))
    {
        format!("{name:?} cannot be a variable of the repository")
    } else {
        return Ok(());
    };
    Err(BackupFailure::invalid(problem))
}

fn policy_of(request: &SetupRequest, former: &BackupPolicy) -> Result<BackupPolicy, BackupFailure> {
    let policy = BackupPolicy {
        every_ms: request.every_ms.unwrap_or(former.every_ms),
        keep: BackupRetention {
            last: request.keep_last.unwrap_or(former.keep.last).max(1),
            daily: request.keep_daily.unwrap_or(former.keep.daily),
            weekly: request.keep_weekly.unwrap_or(former.keep.weekly),
            monthly: request.keep_monthly.unwrap_or(former.keep.monthly),
        },
        pause_max_ms: request.pause_max_ms.unwrap_or(former.pause_max_ms),
    };
    if (1..EVERY_MS_MIN).contains(&policy.every_ms) {
        return Err(BackupFailure::invalid("the shortest interval is one second"));
    } else if !PAUSE_MS.contains(&policy.pause_max_ms) {
        return Err(BackupFailure::invalid(
            "the bound of a pause is between one millisecond and five minutes",
        ));
    }
    Ok(policy)
}

/// Returns the names of the nodes, or the failures of all that have one.
fn require_all(nodes: Vec<ProbedNode>, repository_id: &str) -> Result<Vec<String>, BackupFailure> {
    let failures = nodes.iter().filter_map(|node| match &node.answer {
        Ok(answer) if answer.repository_id == repository_id => None,
        Ok(_) => Some(BackupFailure::invalid("it reaches another repository at this address").about(&node.name)),
        Err(failure) => Some(failure.clone().about(&node.name)),
    });
    match failures.reduce(|all, next| BackupFailure::new(all.kind, format!("{all}; {next}"))) {
        Some(failure) => Err(failure.about("backups are not set up")),
        None => Ok(nodes.into_iter().map(|node| node.name).collect()),
    }
}

impl BackupNode {
    /// Returns restic for a repository that a user has named, or else for the cluster's own. The stored credentials fill in what
    /// the user has left out.
    pub fn restic_for(&self, mut named: ResticRepository, records: &BackupRecords) -> Result<Restic, BackupFailure> {
        if named.location.is_empty() {
            return self.restic(records.own_repository()?);
        }
        validate(&named)?;
        records.keep_credentials(&mut named);
        if named.password.is_empty() {
            let message = "the repository's password is missing: set RESTIC_PASSWORD, or pass --password-file";
            return Err(BackupFailure::invalid(message));
        }
        self.restic(named)
    }

    pub async fn set_up(
        &self,
        term: &LeaderTerm,
        request: SetupRequest,
        progress: &ProgressReporter,
    ) -> Result<SetupResult, BackupFailure> {
        let writer = BackupRecords::writer(term).await?;
        let records = BackupRecords::read(&*self.keyspace).await?;
        let policy = policy_of(&request, &records.schedule.policy)?;
        let mut repository = request.repository;
        let is_unchanged = repository == ResticRepository::default();
        if repository.location.is_empty() {
            repository.location = records.own_repository()?.location;
        }
        validate(&repository)?;
        let has_given_password = !repository.password.is_empty();
        records.keep_credentials(&mut repository);
        let mut new_password = None;
        if repository.password.is_empty() {
            repository.password = records
                .new_password
                .clone()
                .unwrap_or(hex::encode(random_bytes::<24>()?));
            BackupRecords::write_new_password(&writer, &repository.password).await?;
            new_password = Some(repository.password.clone());
        }
        // A repository that is down must not keep anybody from turning backups off.
        let (created, nodes) = match is_unchanged && policy.every_ms == 0 {
            true => (false, Vec::new()),
            false => self.open_everywhere(&repository, has_given_password, progress).await?,
        };
        let is_same = !created
            && records
                .repository
                .as_ref()
                .is_some_and(|stored| stored.location == repository.location);
        let schedule = BackupSchedule {
            policy: policy.clone(),
            set_up_ms: self.now_ms(),
            ..if is_same {
                records.schedule.clone()
            } else {
                BackupSchedule::default()
            }
        };
        records.write_setup(&writer, &repository, &schedule, is_same).await?;
        Ok(SetupResult {
            repository: repository.shown(),
            created,
            password: new_password,
            nodes,
            policy,
        })
    }

    /// Ends the backups, and returns the address of the repository that they had.
    pub async fn disable(&self, term: &LeaderTerm) -> Result<Option<String>, BackupFailure> {
        let writer = BackupRecords::writer(term).await?;
        let records = BackupRecords::read(&*self.keyspace).await?;
        records.write_disabled(&writer).await?;
        Ok(records.repository.as_ref().map(ResticRepository::shown))
    }

    /// Returns true if it has created the repository, and the nodes.
    async fn open_everywhere(
        &self,
        repository: &ResticRepository,
        has_given_password: bool,
        progress: &ProgressReporter,
    ) -> Result<(bool, Vec<String>), BackupFailure> {
        progress.step("asking the nodes");
        require_all(self.probe_before_opening(repository).await?, "")?;
        progress.step("opening the repository");
        let restic = self.restic(repository.clone())?;
        let (created, id) = match restic.repository_id().await {
            Err(error) if error.fault == ResticFault::NoRepository => {
                restic.init().await?;
                (true, restic.repository_id().await?)
            }
            Err(error) if error.fault == ResticFault::WrongPassword && !has_given_password => {
                return Err(BackupFailure::invalid(format!(
                    "{} is a repository with a password of its own: set RESTIC_PASSWORD, or pass --password-file",
                    repository.shown()
                )));
            }
            id => (false, id?),
        };
        progress.step("opening the repository on all nodes");
        let probe = NodeProbe {
            repository: Some(repository.clone()),
            ..NodeProbe::default()
        };
        Ok((created, require_all(self.probe_nodes(&probe).await, &id)?))
    }

    /// Asks for restic, and for a new file if the repository is a folder. Copies of a folder would have the same id.
    async fn probe_before_opening(&self, repository: &ResticRepository) -> Result<Vec<ProbedNode>, BackupFailure> {
        let name = format!(".revoada-{}", hex::encode(random_bytes::<8>()?));
        let probe = NodeProbe {
            needs_restic: true,
            shared_file: repository.folder().map(|folder| folder.join(name)),
            ..NodeProbe::default()
        };
        let Some((folder, file)) = repository.folder().map(Path::to_owned).zip(probe.shared_file.clone()) else {
            return Ok(self.probe_nodes(&probe).await);
        };
        let created = file.clone();
        let create = move || {
            // Its parents may be a disk that is not mounted.
            match std::fs::create_dir(folder) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
                _ => std::fs::write(created, ""),
            }
        };
        task::blocking(create).await.map_err(|error| {
            let (location, leader) = (repository.shown(), self.name_of(self.rpc.me()));
            BackupFailure::unavailable(format!(
                "{leader} cannot write to the folder {location}: {error}; create it, or mount its disk"
            ))
        })?;
        let nodes = self.probe_nodes(&probe).await;
        tokio::fs::remove_file(file).await?;
        Ok(nodes)
    }
}
