//! Client of an API server, with a rate limit, time limits, and renewal of credentials.
//!
//! A call that was refused before the server started the work (too many requests, expired credentials) is repeated. Any
//! other is made once. Rejected: the library's own retries, which repeat a write after a timeout.

use std::error::Error;
use std::iter;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::header::RETRY_AFTER;
use hyper::{Response, StatusCode};
use kube::client::{AuthError, Body, Client};
use parking_lot::RwLock;
use revoada_core::error::{ErrorChain, causes};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::access::{KubeAccess, access, refused, unspoken, unspoken_credentials};
use super::backend::KubeConfig;
use super::call::{KubeCall, KubeResponse};
use super::rate_limit::CallPacer;
use super::refusal::{KubeCallError, KubeRefusal, KubeRefusalReason};
use crate::limits::{
    FIRST_CONTACT_MAX, KUBE_ANSWER_BYTES_MAX, KUBE_ANSWER_MAX, KUBE_CALLS_IN_FLIGHT_MAX, KUBE_CREDENTIALS_EVERY,
    RETRY_PAUSE,
};

/// An API server.
pub(super) struct KubeServer {
    config: KubeConfig,
    pub(super) url: String,
    pub(super) namespace: String,
    speaker: Arc<RwLock<AuthenticatedClient>>,
    /// Time of the last renewal of the credentials; locked during one.
    asked: Arc<Mutex<Instant>>,
    pace: CallPacer,
    in_flight: Semaphore,
}

/// Client with its credentials.
pub(super) struct AuthenticatedClient {
    /// Client, or the reason why a plugin returned no credentials.
    pub(super) client: Result<Client, String>,
    pub(super) since: Instant,
}

impl KubeServer {
    pub(super) fn at(config: KubeConfig, access: &KubeAccess, speaker: AuthenticatedClient) -> Self {
        Self {
            config,
            url: access.url.clone(),
            namespace: access.namespace.clone(),
            speaker: Arc::new(RwLock::new(speaker)),
            asked: Arc::new(Mutex::new(Instant::now())),
            pace: CallPacer::new(),
            in_flight: Semaphore::new(KUBE_CALLS_IN_FLIGHT_MAX),
        }
    }

    /// Makes a call, and returns the complete response.
    pub(super) async fn call(&self, call: &KubeCall) -> Result<KubeResponse, KubeCallError> {
        self.within(KUBE_ANSWER_MAX, KUBE_ANSWER_MAX, Some(&self.in_flight), call)
            .await
    }

    /// Makes a call whose response may take long, but gives up early if the server is busy.
    pub(super) async fn ask(&self, call: &KubeCall) -> Result<KubeResponse, KubeCallError> {
        self.within(KUBE_ANSWER_MAX, FIRST_CONTACT_MAX, Some(&self.in_flight), call)
            .await
    }

    /// Makes a call that tests if the server is reachable: with a short time limit, and without waiting for other
    /// calls.
    pub(super) async fn probe(&self, call: &KubeCall) -> Result<KubeResponse, KubeCallError> {
        self.within(FIRST_CONTACT_MAX, FIRST_CONTACT_MAX, None, call).await
    }

    /// Makes a call within `patience`, and repeats it for at most `busy` while the server asks for that.
    async fn within(
        &self,
        patience: Duration,
        busy: Duration,
        places: Option<&Semaphore>,
        call: &KubeCall,
    ) -> Result<KubeResponse, KubeCallError> {
        let began = Instant::now();
        let deadline = began + patience;
        let mut renewed = false;
        loop {
            let place = match places {
                // The semaphore is never closed.
                Some(places) => timeout_at(deadline, places.acquire()).await.map(Some),
                None => Ok(None),
            };
            let place = place.map_err(|_| KubeCallError::NotSent("too many requests are in flight".to_owned()))?;
            self.pace.wait().await;
            let since = Instant::now();
            let answer = timeout_at(deadline, self.once(call))
                .await
                .map_err(|_| KubeCallError::NoAnswer(format!("timed out after {} s", patience.as_secs_f32())))?;
            // Other calls can use the permit during the pause.
            drop(place);
            match &answer {
                Err(KubeCallError::Refused(refusal)) if refusal.why == KubeRefusalReason::Busy => {
                    let pause = refusal.retry_after.unwrap_or(RETRY_PAUSE);
                    if began.elapsed() + pause >= busy {
                        return answer;
                    }
                    sleep(pause).await;
                }
                Err(error) if error.lacks_credentials() && !renewed => {
                    renewed = timeout_at(deadline, self.renew(since)).await.unwrap_or(false);
                    if !renewed {
                        return answer;
                    }
                }
                _ => return answer,
            }
        }
    }

    /// Opens a streamed response.
    pub(super) async fn stream(&self, call: &KubeCall) -> Result<Response<Body>, KubeCallError> {
        let opened = timeout(KUBE_ANSWER_MAX, async {
            self.pace.wait().await;
            let since = Instant::now();
            match self.open(call).await {
                Err(error) if error.lacks_credentials() && self.renew(since).await => self.open(call).await,
                opened => opened,
            }
        });
        let silent = |_| Err(KubeCallError::NoAnswer("timed out opening a watch".to_owned()));
        opened.await.unwrap_or_else(silent)
    }

    async fn once(&self, call: &KubeCall) -> Result<KubeResponse, KubeCallError> {
        let response = self.open(call).await?;
        let created = response.status() == StatusCode::CREATED;
        let body = whole(response).await?;
        Ok(KubeResponse { created, body })
    }

    /// Sends a call and reads the head of its response; an error response is read completely.
    async fn open(&self, call: &KubeCall) -> Result<Response<Body>, KubeCallError> {
        let request = call
            .request()
            .map_err(|error| KubeCallError::NotSent(error.to_string()))?;
        let client = self.speaker.read().client.clone();
        let client = client.map_err(KubeCallError::NoCredentials)?;
        let response = client.send(request).await.map_err(|error| unanswered(&error))?;
        let code = response.status();
        if code.is_success() {
            return Ok(response);
        }
        let retry_after = response
            .headers()
            .get(RETRY_AFTER)
            .and_then(|value| value.to_str().ok());
        let retry_after = retry_after
            .and_then(|value| value.parse().ok())
            .map(Duration::from_secs);
        // The code matters more than an incomplete text.
        let body = whole(response).await.unwrap_or_default();
        Err(KubeCallError::Refused(KubeRefusal::of(code, retry_after, &body)))
    }

    /// Renews the credentials from the files or the plugin, unless that has just been done. Returns true if there are
    /// newer ones than at `since`. The renewal continues if the caller is cancelled.
    async fn renew(&self, since: Instant) -> bool {
        if self.config.bearer_token_file.is_some() {
            // That file is checked before each call.
            return false;
        }
        let mut asked = Arc::clone(&self.asked).lock_owned().await;
        if self.speaker.read().since > since {
            return true;
        }
        if asked.elapsed() < KUBE_CREDENTIALS_EVERY {
            return false;
        }
        *asked = Instant::now();
        let (config, speaker) = (self.config.clone(), Arc::clone(&self.speaker));
        let renewed = tokio::task::spawn_blocking(move || {
            // Held by the blocking task, so that a plugin that hangs is not started a second time.
            let _asked = asked;
            let client = access(&config).and_then(|access| access.client().map_err(|error| refused(&error)));
            let mut speaker = speaker.write();
            match client {
                Ok(client) => {
                    *speaker = AuthenticatedClient {
                        client: Ok(client),
                        since: Instant::now(),
                    };
                    true
                }
                Err(error) => {
                    let why = ErrorChain(&error).to_string();
                    tracing::warn!(why, "cannot renew the credentials for the API server");
                    if let Err(before) = &mut speaker.client {
                        *before = why;
                    }
                    false
                }
            }
        });
        renewed.await.unwrap_or(false)
    }
}

async fn whole(response: Response<Body>) -> Result<Bytes, KubeCallError> {
    let body = Limited::new(response.into_body(), KUBE_ANSWER_BYTES_MAX)
        .collect()
        .await;
    body.map(|body| body.to_bytes())
        .map_err(|error| KubeCallError::NoAnswer(ErrorChain(&*error).to_string()))
}

/// Converts an error without a response: nothing was sent only if connecting failed.
fn unanswered(error: &kube::Error) -> KubeCallError {
    let whole: &(dyn Error + 'static) = error;
    for cause in iter::once(whole).chain(causes(error)) {
        if let Some(error) = cause.downcast_ref::<AuthError>() {
            return KubeCallError::NoCredentials(unspoken_credentials(error));
        }
        if let Some(error) = cause.downcast_ref::<hyper_util::client::legacy::Error>()
            && error.is_connect()
        {
            return KubeCallError::NotSent(ErrorChain(error).to_string());
        }
    }
    KubeCallError::NoAnswer(unspoken(error))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::fs;
    use std::path::Path;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::future::join_all;
    use http_body_util::Full;
    use hyper::Request;
    use hyper::body::Incoming;
    use hyper::header::AUTHORIZATION;
    use hyper::server::conn::http1;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioIo;
    use tokio::net::TcpListener;

    use super::*;

    /// Serves the status codes that `answer` returns for a path and a token; for `None` it never responds. Returns the
    /// URL.
    async fn serve(answer: impl Fn(&str, &str) -> Option<u16> + Clone + Send + Sync + 'static) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let answer = answer.clone();
                let service = service_fn(move |request: Request<Incoming>| {
                    let token = request.headers().get(AUTHORIZATION);
                    let token = token.map_or("", |token| token.to_str().unwrap());
                    let code = answer(request.uri().path(), token);
                    async move {
                        let Some(code) = code else {
                            return std::future::pending().await;
                        };
                        let answer = Response::builder().status(code).header(RETRY_AFTER, "5");
                        Ok::<_, Infallible>(answer.body(Full::new(Bytes::new())).unwrap())
                    }
                });
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
        url
    }

    fn server(config: KubeConfig) -> KubeServer {
        let access = access(&config).unwrap();
        let speaker = AuthenticatedClient {
            client: Ok(access.client().unwrap()),
            since: Instant::now(),
        };
        KubeServer::at(config, &access, speaker)
    }

    #[tokio::test]
    async fn who_waits_or_hangs_takes_the_place_of_nobody() {
        let refused = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&refused);
        let url = serve(move |path, _| match path {
            "/busy" => {
                count.fetch_add(1, Ordering::Relaxed);
                Some(429)
            }
            "/silent" => None,
            _ => Some(200),
        });
        let server = &server(KubeConfig {
            endpoint: Some(url.await),
            ..KubeConfig::default()
        });
        let all = |path: &'static str| {
            let calls =
                (0..KUBE_CALLS_IN_FLIGHT_MAX).map(move |_| async move { server.call(&KubeCall::get(path)).await });
            join_all(calls)
        };
        let other = async {
            while refused.load(Ordering::Relaxed) < KUBE_CALLS_IN_FLIGHT_MAX {
                tokio::task::yield_now().await;
            }
            timeout(Duration::from_secs(2), server.call(&KubeCall::get("/"))).await
        };
        tokio::select! {
            _ = all("/busy") => panic!("they are to come again in 5 s"),
            answer = other => drop(answer.expect("there is a place").unwrap()),
        }
        let probe = async {
            while server.in_flight.available_permits() > 0 {
                tokio::task::yield_now().await;
            }
            server.probe(&KubeCall::get("/")).await
        };
        tokio::select! {
            _ = all("/silent") => panic!("nobody answers them"),
            answer = probe => drop(answer.unwrap()),
        }
    }

    /// Returns a kubeconfig whose plugin prints the token in a file, and hangs while a file `hangs` exists.
    fn with_plugin(folder: &Path, url: &str) -> KubeConfig {
        let (kubeconfig, plugin) = (folder.join("kubeconfig"), folder.join("plugin.sh"));
        let says =
            r#"{"apiVersion":"client.authentication.k8s.io/v1","kind":"ExecCredential","status":{"token":"%s"}}"#;
        let script = format!(
            "cd {}\nwhile [ -e hangs ]; do sleep 0.02; done\nprintf '{says}' $(cat token)\n",
            folder.display()
        );
        fs::write(&plugin, script).unwrap();
        let text = format!(
            "apiVersion: v1\nkind: Config\ncurrent-context: a\nclusters: [{{name: a, cluster: {{server: '{url}'}}}}]\n\
             users: [{{name: a, user: {{exec: {{apiVersion: client.authentication.k8s.io/v1, command: sh, args: [{}], interactiveMode: Never}}}}}}]\n\
             contexts: [{{name: a, context: {{cluster: a, user: a}}}}]\n",
            plugin.display()
        );
        fs::write(&kubeconfig, text).unwrap();
        KubeConfig {
            kubeconfig: Some(kubeconfig),
            ..KubeConfig::default()
        }
    }

    #[tokio::test]
    async fn new_credentials_are_used_by_all_who_were_refused_and_waited_for_by_nobody_for_ever() {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str| folder.path().join(name);
        fs::write(file("token"), "first").unwrap();
        let newest = Arc::new(parking_lot::Mutex::new("Bearer second"));
        let accepted = Arc::clone(&newest);
        let url = serve(move |_, token| Some(if token == *accepted.lock() { 200 } else { 401 })).await;
        let server = server(with_plugin(folder.path(), &url));
        let long_ago = || Instant::now().checked_sub(KUBE_CREDENTIALS_EVERY * 2).unwrap();
        *server.asked.lock().await = long_ago();

        fs::write(file("token"), "second").unwrap();
        let call = KubeCall::get("/");
        for answer in join_all((0..8).map(|_| server.call(&call))).await {
            answer.unwrap();
        }

        *newest.lock() = "Bearer third";
        fs::write(file("token"), "third").unwrap();
        fs::write(file("hangs"), "").unwrap();
        *server.asked.lock().await = long_ago();
        let began = Instant::now();
        assert!(
            server
                .probe(&call)
                .await
                .unwrap_err()
                .is(KubeRefusalReason::Unauthenticated)
        );
        assert!(began.elapsed() < FIRST_CONTACT_MAX * 2);
        fs::remove_file(file("hangs")).unwrap();
        // The plugin's late output counts, even if no caller waits for it any more.
        drop(server.asked.lock().await);
        server.call(&call).await.unwrap();
    }
}
