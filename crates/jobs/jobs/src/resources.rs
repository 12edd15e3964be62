//! Runs the Pods, Deployments, StatefulSets, Jobs and CronJobs that users apply.
//!
//! An apply checks the user's permissions for the job, stores the resource, and then submits the job. The leader purges a job
//! whose resource is gone. Rejected: a controller that watches the resources. It would start what was stored before this API
//! was switched on or by a restore, and would not know on whose behalf.

mod secrets;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use revoada_core::FeatureLevel;
use revoada_core::access::{AccessRequest, AccessSubject, AccessVerb, GROUP, HOST_ACCESS};
use revoada_core::resource::{KindSelector, Resource, ResourceRef, stored};
use revoada_core::versions::{Authorship, RecordedVersion};
use revoada_jobspec::{JobTarget, PodJob, ReferencedDocuments, admit_job, host_options, job_of_resource, runs_as_job};
use revoada_scheduler::{JobDocument, JobResource};
use revoada_store::access::AccessControl;
use revoada_store::versions::ResourceVersions;
use revoada_store::{
    ApplyAction, ApplyRequest, ApplyResult, BackendHealth, Capabilities, DeleteResult, LazyResource, ListRequest,
    ReadOptions, ResourcePage, RestoreResult, SnapshotResult, StoreBackend, StoreError, StoredResource, WatchRequest,
    WatchStream,
};
use revoada_system::task;

use crate::ingress_submission::IngressSubmission;
use crate::leader::LeaderSettings;
use crate::message::{ResourceJob, encode, path, post, read_body, read_json, read_refusal};
use crate::pod_services::AppliedServices;
use crate::service::JobsService;

impl JobsService {
    /// Returns `versions` with backends that run the resources which are applied to them.
    pub fn running_resources_of(&self, versions: Arc<dyn ResourceVersions>) -> Arc<dyn ResourceVersions> {
        match self.leader_settings().cloned() {
            Some(settings) => Arc::new(RunningVersions {
                versions,
                settings,
                service: self.clone(),
            }),
            None => versions,
        }
    }
}

struct RunningVersions {
    versions: Arc<dyn ResourceVersions>,
    settings: Arc<LeaderSettings>,
    service: JobsService,
}

#[async_trait]
impl ResourceVersions for RunningVersions {
    fn backend_of(&self, author: &Arc<str>, subject: AccessSubject<'_>) -> Arc<dyn StoreBackend> {
        Arc::new(RunningBackend {
            inner: self.versions.backend_of(author, subject),
            versions: self.versions.clone(),
            author: author.clone(),
            host_access: HostAccess::of(subject),
            settings: self.settings.clone(),
            service: self.service.clone(),
        })
    }

    fn author_of(&self, reference: &ResourceRef, revision: u64, fingerprint: &dyn Fn() -> u64) -> Option<Authorship> {
        self.versions.author_of(reference, revision, fingerprint)
    }

    async fn confirm(&self) -> Result<(), StoreError> {
        self.versions.confirm().await
    }

    fn versions_of(&self, reference: &ResourceRef) -> Vec<RecordedVersion> {
        self.versions.versions_of(reference)
    }

    fn in_any_group(&self, reference: &ResourceRef) -> Vec<ResourceRef> {
        self.versions.in_any_group(reference)
    }
}

struct RunningBackend {
    inner: Arc<dyn StoreBackend>,
    versions: Arc<dyn ResourceVersions>,
    author: Arc<str>,
    host_access: HostAccess,
    settings: Arc<LeaderSettings>,
    service: JobsService,
}

/// The source of a caller's permission to run work that accesses its node.
enum HostAccess {
    /// The caller uses the control socket, or has the operator's token.
    Always,
    /// The roles of this user decide.
    ByRolesOf(String),
}

impl HostAccess {
    fn of(subject: AccessSubject<'_>) -> Self {
        match subject {
            AccessSubject::Root | AccessSubject::Operator => Self::Always,
            AccessSubject::User(user) => Self::ByRolesOf(user.to_owned()),
        }
    }

    async fn is_granted(&self, access: &AccessControl, namespace: &str) -> Result<bool, StoreError> {
        let Self::ByRolesOf(user) = self else {
            return Ok(true);
        };
        let request = AccessRequest {
            verb: AccessVerb::Create,
            group: GROUP,
            resource: HOST_ACCESS,
            namespace,
            name: "",
        };
        let state = access.newest().await?;
        Ok(state
            .policy()
            .authorize(AccessSubject::User(user), &request)
            .is_allowed())
    }
}

fn api_version(resource: &Resource) -> &str {
    resource.content["apiVersion"].as_str().unwrap_or_default()
}

fn is_work(resource: &Resource) -> bool {
    runs_as_job(api_version(resource), &resource.reference.kind)
}

fn is_service(resource: &Resource) -> bool {
    revoada_jobspec::is_service(&resource.content)
}

impl RunningBackend {
    async fn apply_work(&self, request: ApplyRequest) -> Result<Vec<ApplyResult>, StoreError> {
        let mut jobs = Vec::new();
        for (position, resource) in request
            .resources
            .iter()
            .enumerate()
            .filter(|(_, resource)| is_work(resource))
        {
            jobs.push((position, self.job_of(resource, &request.resources).await?));
        }
        for (_, job) in &jobs {
            self.try_job(job).await?;
        }
        let services = self.services_of(&request.resources).await?;
        let dry_run = request.dry_run;
        let mut results = self.inner.apply(request).await?;
        // Before the jobs, so that their first containers find the names.
        if !dry_run {
            services.submit(&self.service, &mut results).await?;
        }
        for (position, mut job) in jobs.into_iter().filter(|_| !dry_run) {
            job.resource.revision = results[position].revision;
            let body = encode(&job);
            let answer = self
                .service
                .ask_leader(&mut || post(path::RESOURCE, body.clone()), true)
                .await;
            if !answer.status().is_success() {
                let why = read_body(answer.into_body()).await.unwrap_or_default();
                let (reference, why) = (&results[position].reference, String::from_utf8_lossy(&why));
                return Err(StoreError::outcome_unknown(format_args!(
                    "all resources are stored, but the jobs of {reference} and of later resources may not have been \
                     submitted ({why}): apply them again"
                )));
            }
            // The same resource has a new job after a push of its image. A leader of 0.8.0 may answer without a body.
            let is_changed = read_json(answer.into_body()).await.unwrap_or(false);
            if is_changed && results[position].action == ApplyAction::Unchanged {
                results[position].action = ApplyAction::Updated;
            }
        }
        Ok(results)
    }

    /// Returns true if a resource has the content of one of its earlier versions, as in an undo.
    fn is_earlier(&self, resource: &Resource) -> bool {
        let versions = self.versions.versions_of(&resource.reference);
        let mut earlier =
            (versions.iter()).filter_map(|one| stored::decode(one.content.as_ref()?, &resource.reference).ok());
        earlier.any(|earlier| earlier.content == resource.content)
    }

    /// Returns an error if the leader would refuse a job.
    async fn try_job(&self, job: &ResourceJob) -> Result<(), StoreError> {
        let is_upgrading = self.settings.consensus.feature_level() < FeatureLevel::NEWEST;
        let body = encode(job);
        let mut request = || post(path::RESOURCE_TRIAL, body.clone());
        let answer = self.service.ask_leader(&mut request, true).await;
        // A leader of 0.8.0 forbids the paths that it does not know. A newer one refuses more during an upgrade than after it.
        if answer.status().is_success() || (is_upgrading && answer.status() == axum::http::StatusCode::FORBIDDEN) {
            return Ok(());
        }
        Err(read_refusal(answer).await)
    }

    /// Translates and checks the Services among resources.
    async fn services_of(&self, resources: &[Resource]) -> Result<AppliedServices, StoreError> {
        let mut services = AppliedServices::default();
        for (position, resource) in resources.iter().enumerate().filter(|(_, one)| is_service(one)) {
            let (namespace, options) = services.add(position, resource)?;
            if !options.is_empty() && !self.host_access.is_granted(&self.settings.access, &namespace).await? {
                return Err(self.without_host_access(&resource.reference, &options, &namespace));
            }
        }
        services.check(&self.service).await?;
        Ok(services)
    }

    fn without_host_access(&self, reference: &ResourceRef, options: &[String], namespace: &str) -> StoreError {
        StoreError::denied(format_args!(
            "{reference} accesses the host ({}), and {:?} may not create {HOST_ACCESS}.{GROUP} in the namespace \
             {namespace:?}",
            options.join(", "),
            self.author,
        ))
    }

    async fn job_of(&self, resource: &Resource, beside: &[Resource]) -> Result<ResourceJob, StoreError> {
        let reference = &resource.reference;
        let refused = |invalid: revoada_jobspec::InvalidJob| {
            StoreError::invalid(format_args!(
                "{reference} cannot run here: {}",
                invalid.problems.join("; ")
            ))
        };
        let referenced = self.referenced_by(resource, beside).await?;
        let (own, settings) = (resource.clone(), Arc::clone(&self.settings));
        // Off the runtime: a large resource must not delay Raft's heartbeats.
        let admitted = task::blocking(move || {
            let PodJob { job, secrets } = job_of_resource(&own.content, &referenced)?;
            let target = JobTarget {
                region: &settings.region,
                namespace: Some(own.reference.namespace.as_str()).filter(|namespace| !namespace.is_empty()),
            };
            admit_job(job, target).map(|admitted| (admitted.job, secrets))
        });
        let (job, secrets) = admitted.await.map_err(refused)?;
        self.require_images(reference, &job).await?;
        // A leader of 0.8.0 would ignore the protection.
        if let Some(protection) = job.protection_after_upgrade()
            && self.settings.consensus.feature_level() < FeatureLevel::NEWEST
        {
            return Err(StoreError::invalid(format!(
                "{reference} cannot run here yet: {protection} works after `revoada upgrade finish`"
            )));
        }
        let options = host_options(&job);
        let matters = !options.is_empty() || !secrets.is_empty();
        let has_host_access = matters
            && self
                .host_access
                .is_granted(&self.settings.access, &job.namespace)
                .await?;
        if !options.is_empty() && !has_host_access {
            return Err(self.without_host_access(reference, &options, &job.namespace));
        }
        Ok(ResourceJob {
            job,
            secrets,
            resource: JobResource {
                api_version: api_version(resource).to_owned(),
                kind: reference.kind.clone(),
                namespace: reference.namespace.clone(),
                name: reference.name.clone(),
                revision: 0,
                pod: None,
            },
            author: self.author.to_string(),
            has_host_access,
        })
    }

    /// Returns an error unless the author may pull all images that a job takes from the cluster's registry.
    async fn require_images(&self, reference: &ResourceRef, job: &JobDocument) -> Result<(), StoreError> {
        let (HostAccess::ByRolesOf(user), Some(tags)) = (&self.host_access, &self.settings.tags) else {
            return Ok(());
        };
        for image in tags.names().used_by(job) {
            let state = self.settings.access.newest().await?;
            let (subject, request) = (AccessSubject::User(user), image.request());
            if !state.policy().authorize(subject, &request).is_allowed() {
                return Err(StoreError::denied(format_args!("{reference}: {}", image.refusal(user))));
            }
        }
        Ok(())
    }

    /// Reads the ConfigMaps, Secrets and claims of a resource: from the same request, or else from the store.
    async fn referenced_by(&self, resource: &Resource, beside: &[Resource]) -> Result<ReferencedDocuments, StoreError> {
        let mut documents = ReferencedDocuments::new();
        for reference in PodJob::references(&resource.content) {
            let wanted = ResourceRef {
                group: String::new(),
                kind: reference.kind.clone(),
                namespace: resource.reference.namespace.clone(),
                name: reference.name.clone(),
            };
            let content = match beside.iter().rfind(|other| other.reference == wanted) {
                Some(other) => other.content.clone(),
                None => match self.inner.get(&wanted, ReadOptions::LINEARIZABLE).await {
                    Ok(stored) => stored.resource.content,
                    Err(StoreError::NotFound(_)) => continue,
                    Err(error) => return Err(error),
                },
            };
            // A stored claim may have lost its volume, or never have had one.
            self.service.check_claim(&wanted, &content).await?;
            documents.insert(reference, content);
        }
        Ok(documents)
    }
}

#[async_trait]
impl StoreBackend for RunningBackend {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities()
    }

    async fn apply(&self, request: ApplyRequest) -> Result<Vec<ApplyResult>, StoreError> {
        self.service.check_resources(&request.resources)?;
        for resource in &request.resources {
            if let Some(reason) = revoada_jobspec::unmet_protection(&resource.content) {
                return Err(StoreError::invalid(format!(
                    "{} is refused: {reason}",
                    resource.reference
                )));
            }
            self.service.check_claim(&resource.reference, &resource.content).await?;
        }
        let ingresses = request.resources.iter().enumerate();
        let mut ingresses: Vec<_> = ingresses
            .filter_map(|(at, one)| Some((at, IngressSubmission::of(one)?)))
            .collect();
        for (at, submission) in &mut ingresses {
            submission.is_rollback = request.if_revision.is_some() && self.is_earlier(&request.resources[*at]);
            let is_granted = self
                .host_access
                .is_granted(&self.settings.access, &submission.key.namespace);
            submission.ingress.has_host_access = Box::pin(is_granted).await?;
        }
        Box::pin(self.service.try_ingresses(&ingresses)).await?;
        ingresses.retain(|_| !request.dry_run);
        let mut secrets = Box::pin(self.try_secrets(&request.resources)).await?;
        secrets.retain(|_| !request.dry_run);
        let results = match request
            .resources
            .iter()
            .any(|resource| is_work(resource) || is_service(resource))
        {
            true => Box::pin(self.apply_work(request)).await?,
            false => self.inner.apply(request).await?,
        };
        Box::pin(self.deliver_secrets(&secrets)).await?;
        Box::pin(self.service.record_ingresses(ingresses, &results)).await?;
        Ok(results)
    }

    async fn get(&self, reference: &ResourceRef, options: ReadOptions) -> Result<StoredResource, StoreError> {
        self.inner.get(reference, options).await
    }

    async fn get_lazily(&self, reference: &ResourceRef, options: ReadOptions) -> Result<LazyResource, StoreError> {
        self.inner.get_lazily(reference, options).await
    }

    async fn list(&self, request: ListRequest) -> Result<ResourcePage, StoreError> {
        self.inner.list(request).await
    }

    async fn kinds(&self, read: ReadOptions) -> Result<BTreeSet<KindSelector>, StoreError> {
        self.inner.kinds(read).await
    }

    async fn delete(&self, reference: &ResourceRef, if_revision: Option<u64>) -> Result<DeleteResult, StoreError> {
        self.inner.delete(reference, if_revision).await
    }

    async fn watch(&self, request: WatchRequest) -> Result<WatchStream, StoreError> {
        self.inner.watch(request).await
    }

    async fn snapshot(&self, sink: &mut (dyn io::Write + Send)) -> Result<SnapshotResult, StoreError> {
        self.inner.snapshot(sink).await
    }

    async fn restore(&self, source: &mut (dyn io::Read + Send)) -> Result<RestoreResult, StoreError> {
        self.inner.restore(source).await
    }

    async fn health(&self) -> BackendHealth {
        self.inner.health().await
    }
}

#[cfg(test)]
mod tests {
    use revoada_store::MemoryBackend;
    use revoada_store::access::{AuthenticatedCaller, testing};

    use super::*;

    #[tokio::test]
    async fn host_access_follows_from_how_a_caller_was_authenticated_and_not_from_its_name() {
        let access = testing::backends(Arc::new(MemoryBackend::new())).access;
        let operator = testing::bearer(&access, testing::OPERATOR_TOKEN).await.unwrap();
        let editor = testing::add_user(&access, "eve", "edit", "").await.unwrap();
        let admin = testing::add_user(&access, "ada", "admin", "").await.unwrap();
        for (subject, expected) in [
            (AuthenticatedCaller::local(0).subject(), true),
            (AuthenticatedCaller::local(1000).subject(), true),
            (operator.subject(), true),
            (admin.subject(), true),
            (editor.subject(), false),
            (AccessSubject::User("root"), false),
            (AccessSubject::User("operator"), false),
            (AccessSubject::User("uid 1000"), false),
        ] {
            let granted = HostAccess::of(subject).is_granted(&access, "default").await;
            assert_eq!(granted.unwrap(), expected, "{subject:?}");
        }
    }
}
