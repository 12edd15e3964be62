//! Finding a node to talk to.
//!
//! Any living node that replicates will do: followers forward what only the leader can do. So the nodes of the folder
//! or the context are asked for their status one after another, each a moment after the one before, and the first that answers from
//! inside a working cluster is taken; a node that hangs costs that moment, and a dead one nothing. A worker that is no
//! standby, or a node that is drained, has no state to read from: it is taken only where no other answers. Rejected:
//! remembering the leader in a file, which is wrong exactly when it matters.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use revoada::client::{Client, ClientError, Endpoint, EndpointError};
use revoada_core::error::ErrorKind;
use revoada_core::roles::MemberLiveness;
use revoada_store::admin::{ClusterStatus, NodeStatus, QuorumState};
use tokio::time::Instant;

use crate::confirm::confirm;
use crate::failure::CliError;
use crate::local::machine::MachineFolders;
use crate::local::trial::folder::LocalClusterFolder;
use crate::local::trial::record::LocalClusterRecord;
use crate::logins::{ActiveLogin, ClusterChoice, ClusterSource, ContextFolder, read_token};
use crate::node_client::{NodeProbeFailure, on_one_line, options};
use crate::output::{FormattedOutput, note};

/// Time that a node has to answer before the next one is asked too.
const STAGGER: Duration = Duration::from_millis(60);
/// Time limit for all nodes together.
const PROBE_LIMIT: Duration = Duration::from_secs(5);
/// Time limit for a better answer, once a node has answered that is only a fallback.
const BETTER_LIMIT: Duration = Duration::from_millis(250);
/// Time that a command waits for a node that reaches the resources, where another system stores them. A node that takes
/// over a machine tries to do so four times a second, and then waits for systemd.
const NEXT_NODE_LIMIT: Duration = Duration::from_secs(5);
/// Most attempts for a request that could not be sent.
const ATTEMPTS: usize = 4;
/// Time that the node which answered last has to answer again, before all nodes of a context are asked.
const LAST_NODE_LIMIT: Duration = Duration::from_secs(1);
/// Number of refusals of a credential after which no further node is asked. One node may not know a new user yet.
const REFUSALS_MAX: usize = 3;
/// The most nodes that an error names.
const FAILURES_SHOWN_MAX: usize = 8;

/// The hint for a cluster without a leader.
const WITHOUT_QUORUM: &str = "\
    the cluster has no quorum: start the voters that `revoada status` shows as down. `revoada get --stale` still works; \
    if the cluster has users, only on a node's control socket. If the voters are permanently down, see `revoada recover --help`";

/// A cluster that `up` made.
pub struct FoundLocalCluster {
    /// Its folder.
    pub folder: LocalClusterFolder,
    /// The record that is stored there.
    pub record: LocalClusterRecord,
}

/// The global flags, which every command receives.
#[derive(Debug, Clone)]
pub struct CommandContext {
    /// The folder of the cluster.
    pub dir: PathBuf,
    /// `--dir` or the environment names the folder, even if it is the default one.
    pub is_dir_given: bool,
    /// The node to talk to, if the command line or the environment names one.
    pub endpoint: Option<OsString>,
    /// The file of the token for an https endpoint.
    pub token: Option<PathBuf>,
    /// The file with the CAs for an https endpoint.
    pub ca: Option<PathBuf>,
    /// Stdout.
    pub out: FormattedOutput,
    /// The choice of the cluster.
    pub choice: ClusterChoice,
    /// The saved context that is in use, once it is read.
    pub login: OnceLock<Arc<ActiveLogin>>,
}

/// A node that a command may talk to.
#[derive(Clone)]
pub struct CandidateNode {
    /// Its name, its URL if it is of a context, or a description.
    pub name: String,
    pub endpoint: Endpoint,
}

impl CandidateNode {
    fn new(name: &str, endpoint: Endpoint) -> Self {
        let name = name.to_owned();
        Self { name, endpoint }
    }
}

/// A node that answered, and its status.
pub struct RespondingNode {
    /// Its client.
    pub client: Client,
    /// Its status.
    pub status: ClusterStatus,
}

impl CommandContext {
    /// Returns true if an endpoint or a context names the cluster, so that the files of this machine say nothing about it.
    pub const fn is_remote(&self) -> bool {
        self.endpoint.is_some() || self.choice.context.is_some()
    }

    /// Returns true if `--endpoint` or `--context` is given.
    pub fn is_named_by_flag(&self) -> bool {
        self.choice.source == ClusterSource::Flag
    }

    /// Returns the context of a command that acts on this machine. It ignores the environment's cluster and the current
    /// context, and refuses `--context`.
    pub fn on_this_machine(&self) -> Result<Self, CliError> {
        if self.choice.is_context_flag {
            return Err(
                CliError::invalid("this command acts on this machine, and does not accept --context")
                    .hint("run it on the machine of the node"),
            );
        }
        Ok(Self {
            endpoint: self.endpoint.clone().filter(|_| self.is_named_by_flag()),
            choice: ClusterChoice::default(),
            ..self.clone()
        })
    }

    /// Returns the file of `--token`, or else that of the environment.
    pub fn token_file(&self) -> Option<&Path> {
        self.token.as_deref().or(self.choice.token.as_deref())
    }

    /// Returns the file of `--ca`, or else that of the environment.
    pub fn ca_file(&self) -> Option<&Path> {
        self.ca.as_deref().or(self.choice.ca.as_deref())
    }

    /// Asks before a command deletes or replaces something, if only the current context has chosen the cluster. `what`
    /// is a sentence such as `ConfigMap/web will be deleted`.
    pub async fn confirm_target(&self, what: &str, yes: bool) -> Result<(), CliError> {
        if self.choice.source != ClusterSource::CurrentContext {
            return Ok(());
        }
        let name = self.choice.context.as_deref().unwrap_or_default();
        self.confirm(what, yes).await.map_err(|error| match error.hint {
            Some(_) => error.hint(format!("pass --yes, or select the cluster with --context {name}")),
            None => error,
        })
    }

    /// Names the cluster on stderr if only the current context has chosen it, for changes that `undo` takes back.
    pub fn name_target(&self) -> Result<(), CliError> {
        let name = self.choice.context.as_deref().filter(|_| !self.out.is_json());
        if let (ClusterSource::CurrentContext, Some(name)) = (&self.choice.source, name) {
            let cluster = ContextFolder::of_user()?.read(name)?.cluster;
            note(format!("in the cluster {cluster:?} (context {name})"));
        }
        Ok(())
    }

    /// Asks in any case, and names the cluster if a context or the environment has chosen it.
    pub async fn confirm(&self, what: &str, yes: bool) -> Result<(), CliError> {
        let question = match (&self.endpoint, &self.choice.context) {
            (Some(endpoint), _) if self.choice.source == ClusterSource::Environment => {
                format!("in the cluster at {endpoint:?}, {what}")
            }
            (None, Some(name)) => {
                let cluster = ContextFolder::of_user()?.read(name)?.cluster;
                format!("in the cluster {cluster:?} (context {name}), {what}")
            }
            _ => what.to_owned(),
        };
        confirm(&question, yes).await
    }

    /// Returns the login of a context. A command has at most one.
    fn login(&self, name: &str) -> Result<&ActiveLogin, CliError> {
        if let Some(login) = self.login.get() {
            return Ok(login);
        }
        let login = ActiveLogin::open(ContextFolder::of_user()?, name, self.token_file(), self.ca_file())?;
        Ok(self.login.get_or_init(|| Arc::new(login)))
    }

    /// Returns the login whose endpoints the command may all use.
    fn chosen_login(&self) -> Result<Option<&ActiveLogin>, CliError> {
        let name = self.choice.context.as_deref().filter(|_| self.endpoint.is_none());
        name.map(|name| self.login(name)).transpose()
    }

    /// Returns the name of the context that supplies the credential and the CA for an endpoint.
    fn context_for(&self, url: &str) -> Option<String> {
        let named = self.choice.context.clone();
        if self.choice.is_context_flag {
            return named;
        }
        if self.token_file().is_some() && self.ca_file().is_some() {
            return None;
        }
        let (folder, url) = (ContextFolder::of_user().ok()?, Endpoint::login_url(url).ok()?);
        let mut knowing = folder.readable();
        knowing.retain(|_, saved| saved.urls().contains(&url));
        let current = folder.current();
        let rank = |name: &String| (Some(name) != named.as_ref(), Some(name) != current.as_ref());
        let best = knowing.into_keys().min_by_key(rank);
        best.or(named)
    }

    /// The folder of the cluster.
    pub fn folder(&self) -> Result<LocalClusterFolder, CliError> {
        LocalClusterFolder::new(&self.dir)
    }

    /// The places of this machine's node: below DIR if the command line names one, otherwise those of the system.
    pub fn machine(&self) -> Result<MachineFolders, CliError> {
        if self.is_remote() {
            return Err(CliError::invalid("this command acts on the node of this machine")
                .hint("use --dir DIR instead of --endpoint or a context"));
        }
        MachineFolders::of(self.is_dir_given.then_some(&*self.dir))
    }

    /// Returns true if commands talk to the node of this machine, and that is an untrusted one.
    pub fn is_untrusted_machine(&self) -> bool {
        self.machine_control().is_some() && self.machine().is_ok_and(|machine| machine.untrusted().exists())
    }

    /// Returns true if commands talk to the nodes of `up`, whose folders they can read.
    pub fn is_of_up(&self) -> bool {
        !self.is_remote() && self.machine_control().is_none()
    }

    /// The control socket of this machine's node, if there is one and DIR has no cluster of `up`.
    pub fn machine_control(&self) -> Option<PathBuf> {
        let folder = self.folder().ok()?;
        let machine = self.machine().ok()?;
        (!folder.record().exists() && machine.has_node()).then(|| machine.control())
    }

    /// The cluster that `up` made; for commands that act on processes, which no endpoint can name.
    pub fn local(&self) -> Result<FoundLocalCluster, CliError> {
        if self.is_remote() {
            return Err(
                CliError::invalid("this command acts on the processes that `up` started")
                    .hint("use --dir DIR instead of --endpoint or a context"),
            );
        }
        if self.machine_control().is_some() {
            return Err(self.machine()?.not_of_up());
        }
        let folder = self.folder()?;
        let record = LocalClusterRecord::of(&folder)?;
        Ok(FoundLocalCluster { folder, record })
    }

    /// The nodes that may be talked to, by name; those of a context by URL.
    pub fn candidates(&self) -> Result<Vec<CandidateNode>, CliError> {
        if let Some(endpoint) = &self.endpoint {
            return Ok(vec![CandidateNode::new("the endpoint", self.named_endpoint(endpoint)?)]);
        }
        if let Some(login) = self.chosen_login()? {
            let named = |url: String| login.endpoint(&url).map(|endpoint| CandidateNode::new(&url, endpoint));
            return login.urls().into_iter().map(named).collect();
        }
        if let Some(control) = self.machine_control() {
            return Ok(vec![CandidateNode::new(
                "the node of this machine",
                Endpoint::socket(control),
            )]);
        }
        let FoundLocalCluster { folder, record } = self.local()?;
        let nodes = record.nodes.iter();
        Ok(nodes
            .map(|node| CandidateNode::new(&node.name, Endpoint::socket(folder.control(&node.name))))
            .collect())
    }

    /// The node called `name` itself, and no other.
    pub async fn node(&self, name: &str) -> Result<Client, CliError> {
        if let Some(login) = self.chosen_login()? {
            let status = self.find().await?.status;
            let url = status.nodes.iter().find(|node| node.name == name).and_then(https_url);
            let url = url.ok_or_else(|| {
                let message = format!("the cluster reports no HTTPS endpoint of a node {name:?}");
                CliError::new(ErrorKind::NotFound, message).hint("run the command on the machine of that node")
            })?;
            return Ok(Client::new(login.endpoint(url)?, options())?);
        }
        let endpoint = match &self.endpoint {
            Some(endpoint) => self.named_endpoint(endpoint)?,
            None => match self.machine_control() {
                Some(control) => {
                    self.machine()?.must_be(name)?;
                    Endpoint::socket(control)
                }
                None => {
                    let FoundLocalCluster { folder, record } = self.local()?;
                    Endpoint::socket(folder.control(&record.node(name)?.name))
                }
            },
        };
        Ok(Client::new(endpoint, options())?)
    }

    fn named_endpoint(&self, endpoint: &OsString) -> Result<Endpoint, CliError> {
        let url = match endpoint.to_str() {
            Some(text) if Endpoint::is_url(text) => text,
            _ => return Ok(Endpoint::socket(socket_at(Path::new(endpoint)))),
        };
        let invalid = |error: EndpointError| {
            CliError::because(error.kind(), "the endpoint is not valid", &error)
                .hint("for a node on this machine, pass its folder: --endpoint FOLDER")
        };
        // An invalid URL is refused before the flags that belong to one are required.
        Endpoint::https(url, "", "").map_err(invalid)?;
        if let Some(name) = self.context_for(url) {
            return self.login(&name)?.endpoint(url);
        }
        let missing = |flag: &str, what: &str| {
            CliError::invalid(format!("an https endpoint needs {flag}")).hint(format!(
                "{flag} FILE names {what}; after `revoada login URL` it needs no flags"
            ))
        };
        let token = self.token_file().ok_or_else(|| missing("--token", "a token"))?;
        let ca = self
            .ca_file()
            .ok_or_else(|| missing("--ca", "the cluster's CA, or the node's http.crt"))?;
        Endpoint::https(url, read_token(token)?, ca).map_err(invalid)
    }

    /// Returns the first node that answers, with its status; a node of a working cluster, if there is any.
    pub async fn find(&self) -> Result<RespondingNode, CliError> {
        self.warn_of_unused_login();
        if let Some(login) = self.chosen_login()? {
            return Box::pin(self.find_by_login(login)).await;
        }
        let candidates = self.candidates()?;
        match probe(&candidates).await {
            Ok(found) => Ok(found),
            Err(mut failures) => {
                if let Some(endpoint) = &self.endpoint
                    && let Some(NodeProbeFailure { error, .. }) = failures.pop()
                {
                    return Err(endpoint_fails(endpoint, error));
                }
                Err(match self.machine_control() {
                    Some(_) => self.machine()?.silence(&failures),
                    None => nobody_answers(&failures),
                })
            }
        }
    }

    /// Warns once if `--token` or `--context` has no effect. It is no error, because released versions accept it.
    fn warn_of_unused_login(&self) {
        static WARNED: Once = Once::new();
        let is_https = match &self.endpoint {
            Some(endpoint) => endpoint.to_str().is_some_and(Endpoint::is_url),
            None => self.choice.context.is_some(),
        };
        let flag = match (&self.token, self.choice.is_context_flag) {
            _ if is_https || self.out.is_json() => return,
            (Some(_), _) => "--token",
            (None, true) => "--context",
            (None, false) => return,
        };
        WARNED.call_once(|| {
            note(format!(
                "warning: {flag} needs an https endpoint: this command acts as an administrator"
            ))
        });
    }

    /// Finds a node of a context, and keeps the context up to date.
    async fn find_by_login(&self, login: &ActiveLogin) -> Result<RespondingNode, CliError> {
        let last = login.last.lock().take();
        let found = if let Some(client) = last
            && let Ok(Ok(status)) = tokio::time::timeout(LAST_NODE_LIMIT, client.status()).await
            && is_best(&status, &client.endpoint().to_string())
        {
            RespondingNode { client, status }
        } else {
            let probed = probe(&self.candidates()?).await;
            probed.map_err(|failures| context_fails(&login.name, failures))?
        };
        *login.last.lock() = Some(found.client.clone());
        let reported: Vec<&str> = found.status.nodes.iter().filter_map(https_url).collect();
        login.refresh(&found.client, &reported).await;
        Ok(found)
    }

    /// Calls some node. A request that was not sent is repeated at another node; one that was sent never is.
    pub async fn call<T>(&self, call: impl AsyncFn(&Client) -> Result<T, ClientError>) -> Result<T, CliError> {
        let mut attempts = CallAttempts::new(self);
        loop {
            let client = attempts.next_client().await?;
            let outcome = call(client).await;
            match outcome {
                Ok(answer) => return Ok(answer),
                Err(error) => attempts.record_failure(error),
            }
        }
    }

    /// Records that this command has changed the CA or the endpoints. A context tolerates only a few missed rotations.
    pub fn expire_login(&self) {
        if let Ok(Some(login)) = self.chosen_login() {
            login.expire();
        }
    }

    /// Warns before a stale read on a node whose data is old or empty.
    pub async fn warn_if_without_data(&self) -> Result<(), CliError> {
        if self.out.is_json() {
            return Ok(());
        }
        let RespondingNode { client, status } = self.find().await?;
        if self.lacks_data(&client, &status) {
            note(format!(
                "warning: this node has old data or none\nhint: {}",
                replicas_hint(&status)
            ));
        }
        Ok(())
    }

    /// Returns true if the node of `client` is known to be neither a voter nor a standby, and Raft stores the resources.
    fn lacks_data(&self, client: &Client, status: &ClusterStatus) -> bool {
        let of_machine = || Some(self.machine_control().and(self.machine().ok())?.node().ok()??.name);
        let endpoint = client.endpoint().to_string();
        let mut candidates = self.candidates().into_iter().flatten();
        let candidate = candidates.find(|one| self.endpoint.is_none() && one.endpoint.to_string() == endpoint);
        let name = of_machine().or(candidate.map(|one| one.name)).unwrap_or(endpoint);
        status.backend.is_none() && status.cluster.state != QuorumState::Forming && !replicates(status, &name)
    }
}

/// The retries of [`CommandContext::call`]. They are separate, because that function is compiled for each of its callers.
struct CallAttempts<'a> {
    context: &'a CommandContext,
    attempt: usize,
    began: Instant,
    last_node: Option<RespondingNode>,
    last_error: Option<ClientError>,
}

impl<'a> CallAttempts<'a> {
    fn new(context: &'a CommandContext) -> Self {
        Self {
            context,
            attempt: 1,
            began: Instant::now(),
            last_node: None,
            last_error: None,
        }
    }

    fn record_failure(&mut self, error: ClientError) {
        self.last_error = Some(error);
    }

    /// Returns the client for the next attempt, or the error of the last one if that is final.
    async fn next_client(&mut self) -> Result<&Client, CliError> {
        if let Some((node, error)) = self.last_node.take().zip(self.last_error.take()) {
            let RespondingNode { client, status } = node;
            let is_unavailable = error.kind() == ErrorKind::Unavailable;
            if self.attempt < ATTEMPTS && is_elsewhere_possible(&error) {
                self.attempt += 1;
            } else if is_unavailable && !reaches_resources(&status) && self.began.elapsed() < NEXT_NODE_LIMIT {
                // Another node of the machine is about to serve its systemd. Nothing was changed by what was refused so.
                tokio::time::sleep(STAGGER).await;
            } else if is_unavailable && !is_working(&status) {
                return Err(CliError::from(error).hint(WITHOUT_QUORUM));
            } else if is_refused_read(&error) && self.context.lacks_data(&client, &status) {
                return Err(CliError::from(error).hint(replicas_hint(&status)));
            } else {
                return Err(error.into());
            }
        }
        let node = self.context.find().await?;
        Ok(&self.last_node.insert(node).client)
    }
}

/// Returns true if the node is unreachable and cannot have acted on the request, so that another one can be asked.
pub fn is_elsewhere_possible(error: &ClientError) -> bool {
    match error {
        ClientError::Connect { .. } | ClientError::ConnectTimedOut { .. } | ClientError::NotSent { .. } => true,
        ClientError::NoAnswer { mutation, .. } => !mutation,
        _ => false,
    }
}

/// Asks nodes for their status until one answers from inside a working cluster.
pub async fn probe(candidates: &[CandidateNode]) -> Result<RespondingNode, Vec<NodeProbeFailure>> {
    let ask = async |name: &str, endpoint: &Endpoint| {
        let answer = async {
            let client = Client::new(endpoint.clone(), options())?;
            let status = client.status().await?;
            let client = match status.backend {
                Some(_) => client.patient(),
                None => client,
            };
            Ok(RespondingNode { client, status })
        };
        (name.to_owned(), answer.await)
    };
    let mut waiting = candidates.iter();
    let mut asked = FuturesUnordered::new();
    let mut fallback: Option<([bool; 3], RespondingNode)> = None;
    let mut failures = Vec::new();
    let mut deadline = Instant::now() + PROBE_LIMIT;
    let mut unanswered: Vec<String> = candidates.iter().map(|node| node.name.clone()).collect();
    loop {
        match waiting.next() {
            Some(CandidateNode { name, endpoint }) => asked.push(ask(name, endpoint)),
            None if asked.is_empty() => break,
            None => {}
        }
        tokio::select! {
            Some((name, answer)) = asked.next() => {
                unanswered.retain(|waiting| *waiting != name);
                match answer {
                    Ok(found) if is_best(&found.status, &name) => return Ok(found),
                    Ok(found) => {
                        deadline = deadline.min(Instant::now() + BETTER_LIMIT);
                        let status = &found.status;
                        let has_data = replicates(status, &name);
                        let rank = [is_working(status), reaches_resources(status), has_data];
                        if fallback.as_ref().is_none_or(|(best, _)| rank > *best) {
                            fallback = Some((rank, found));
                        }
                    }
                    Err(error) => {
                        failures.push(NodeProbeFailure { name, error });
                        let refused = |failed: &&NodeProbeFailure| failed.error.kind() == ErrorKind::Unauthenticated;
                        if failures.iter().filter(refused).count() >= REFUSALS_MAX {
                            break;
                        }
                    }
                }
            }
            () = tokio::time::sleep(STAGGER), if waiting.len() > 0 => {}
            () = tokio::time::sleep_until(deadline) => break,
        }
    }
    match fallback {
        Some((_, found)) => Ok(found),
        None => {
            failures.extend(unanswered.into_iter().filter_map(|name| {
                let endpoint = &candidates.iter().find(|node| node.name == name)?.endpoint;
                let error = ClientError::NoAnswerInTime {
                    endpoint: endpoint.to_string(),
                    mutation: false,
                    after: PROBE_LIMIT,
                };
                Some(NodeProbeFailure { name, error })
            }));
            Err(failures)
        }
    }
}

/// Returns the control socket that a path names: if it is a node's folder, the socket in it.
fn socket_at(path: &Path) -> PathBuf {
    if path.is_dir() {
        path.join("control.sock")
    } else {
        path.to_owned()
    }
}

/// Returns the error of the node that `--endpoint` names. For a path without a listener, it says what to pass instead.
fn endpoint_fails(endpoint: &OsStr, error: ClientError) -> CliError {
    let is_closed = matches!(error, ClientError::Connect { .. }) && error.kind() == ErrorKind::Unavailable;
    let (path, error) = (Path::new(endpoint), CliError::from(error));
    if !is_closed || endpoint.to_str().is_some_and(Endpoint::is_url) {
        return error;
    }
    error.hint(if !path.exists() {
        "an endpoint is https://HOST:PORT, or a node's folder such as .revoada/nodes/node-1"
    } else if LocalClusterFolder::new(path).is_ok_and(|folder| folder.record().exists()) {
        "this is the folder of a whole cluster: pass it as --dir"
    } else {
        "no node is running there: start it, or name another node"
    })
}

/// Returns true if no other node can be better than the candidate `name`, which has answered with this status.
fn is_best(status: &ClusterStatus, name: &str) -> bool {
    is_working(status) && replicates(status, name) && reaches_resources(status)
}

/// Returns true if a node is the candidate called `name`.
pub fn is_candidate(node: &NodeStatus, name: &str) -> bool {
    node.name == name || https_url(node) == Some(name)
}

fn https_url(node: &NodeStatus) -> Option<&str> {
    node.https.as_deref()
}

fn is_working(status: &ClusterStatus) -> bool {
    status.cluster.state == QuorumState::Formed && status.cluster.leader.is_some()
}

/// Returns true if the node that answered stores the replicated state, which is assumed of an endpoint, whose name is
/// not known.
fn replicates(status: &ClusterStatus, name: &str) -> bool {
    let node = status.nodes.iter().find(|node| is_candidate(node, name));
    node.is_none_or(|node| node.voter || node.learner)
}

/// Returns true if a node refers a read to the voters and standbys. That refusal has no kind of its own.
fn is_refused_read(error: &ClientError) -> bool {
    error.kind() == ErrorKind::Unavailable && on_one_line(error).contains("standby")
}

/// Names the nodes that are up and serve reads.
fn replicas_hint(status: &ClusterStatus) -> String {
    let serves = |node: &&NodeStatus| (node.voter || node.learner) && node.membership != MemberLiveness::Dead;
    let names = status.nodes.iter().filter(serves).take(FAILURES_SHOWN_MAX);
    let names: Vec<&str> = names.map(|node| node.name.as_str()).collect();
    format!(
        "run the command on a voter or a standby ({}), or after `revoada login`",
        names.join(", ")
    )
}

/// Returns true if the node that answered reaches the resources. If another system stores them, not every node may: of
/// several nodes on one machine, for instance, one serves its systemd.
fn reaches_resources(status: &ClusterStatus) -> bool {
    status.backend.as_ref().is_none_or(|backend| backend.ok)
}

/// The error if no node answers, with the error of each node.
fn nobody_answers(failures: &[NodeProbeFailure]) -> CliError {
    let mut error = CliError::new(ErrorKind::Unavailable, "no node of the cluster is responding")
        .hint("`revoada up` starts the nodes that are not running; their logs are DIR/nodes/NAME/node.log");
    error.failure.causes = failures
        .iter()
        .map(|failed| format!("{}: {}", failed.name, on_one_line(&failed.error)))
        .collect();
    error
}

/// Returns the error if no node of a context serves: a refusal, or a fault on this side, before the silence of others.
fn context_fails(name: &str, mut failures: Vec<NodeProbeFailure>) -> CliError {
    let is_answer = |failed: &NodeProbeFailure| failed.error.kind() != ErrorKind::Unavailable;
    if let Some(at) = failures.iter().position(is_answer) {
        let hint = format!("the command used the context {name}; `revoada login URL` saves another credential");
        return CliError::from(failures.swap_remove(at).error).hint(hint);
    }
    failures.truncate(FAILURES_SHOWN_MAX);
    let mut error = nobody_answers(&failures);
    error.failure.message = format!("no node of the context {name} is responding");
    error
        .hint("if its addresses or its CA have changed, run `revoada login URL` again; see also `revoada context list`")
}

#[cfg(test)]
mod tests {
    use revoada::client::Failure;

    use super::*;

    #[test]
    fn a_nodes_folder_is_as_good_as_the_socket_in_it() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("control.sock");
        assert_eq!(socket_at(dir.path()), socket);
        assert_eq!(socket_at(&socket), socket);
    }

    #[test]
    fn a_refusal_by_one_node_takes_precedence_over_an_unreachable_node() {
        let failed = |kind| NodeProbeFailure {
            name: "https://a:1".to_owned(),
            error: ClientError::Refused(Failure::new(kind, "no")),
        };
        let both = vec![failed(ErrorKind::Unavailable), failed(ErrorKind::Unauthenticated)];
        assert_eq!(context_fails("lab", both).code(), 5);
        assert_eq!(context_fails("lab", vec![failed(ErrorKind::Unavailable)]).code(), 3);
    }
}
