//! A cluster with a job and some resources, and a browser that looks at it.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use revoada::core::declaration::{FabricFace, FaceSpec};
use serde_json::{Value, json};

use super::browser::TestBrowser;
use crate::jobs::JobsRig;
use crate::support::{PATIENCE, not_run, peer, program, until};

pub struct WebRig {
    pub browser: TestBrowser,
    pub jobs: JobsRig,
    /// The node that serves the page, and its URL.
    pub node: usize,
    pub origin: String,
    axe: Option<String>,
}

impl WebRig {
    /// Starts three voters and a worker. A busy machine changes none of their roles, and causes no election.
    pub async fn start() -> Self {
        let mut jobs = JobsRig::prepare_as("cluster-3m-nw", 4, |draft| {
            let region = "global".to_owned();
            draft.face = FabricFace::new(FaceSpec::Nomad { region });
            // A button is pressed once, and an election at that moment would refuse its change.
            draft.strategy.consensus.election_timeout = Duration::from_secs(2);
        });
        // One after the other: a browser that starts takes all of a small machine.
        let browser = TestBrowser::start().await;
        jobs.start().await;
        let node = jobs.cluster.followers_and_workers().await.0[0];
        let axe = peer("axe.min.js", "axe-core").inspect_err(|why| not_run("the checks of accessibility", why));
        Self {
            origin: format!(
                "https://{}",
                jobs.cluster.nodes[node].config.http.as_ref().unwrap().listen
            ),
            axe: axe.ok().map(|path| fs::read_to_string(path).unwrap()),
            browser,
            jobs,
            node,
        }
    }

    pub fn name(&self, node: usize) -> String {
        self.jobs.cluster.nodes[node].name().to_owned()
    }

    fn output(&self, place: &[&str], line: &str) -> String {
        let mut command = Command::new(program());
        command
            .current_dir(self.jobs.cluster.path())
            .args(place)
            .args(line.split(' '));
        let Output { status, stdout, stderr } = command.output().unwrap();
        assert!(status.success(), "{line}: {}", String::from_utf8_lossy(&stderr));
        String::from_utf8(stdout).unwrap().trim().to_owned()
    }

    fn folder(&self) -> &str {
        self.jobs.cluster.nodes[self.node].config.folder.to_str().unwrap()
    }

    /// Runs a command on the control socket of the page's node.
    pub fn run(&self, line: &str) -> String {
        self.output(&["--endpoint", self.folder()], line)
    }

    /// Runs a command over HTTPS.
    pub fn run_with_token(&self, token: &str, line: &str) -> String {
        fs::write(self.jobs.cluster.path().join("user.token"), token).unwrap();
        let ca = format!("{}/http.crt", self.folder());
        self.output(
            &["--endpoint", &self.origin, "--token", "user.token", "--ca", &ca],
            line,
        )
    }

    pub fn apply(&self, content: &Value) {
        fs::write(self.jobs.cluster.path().join("applied.json"), content.to_string()).unwrap();
        self.run("apply -f applied.json");
    }

    pub async fn log_in(&self, link: &str) {
        self.browser.open(link).await;
        self.browser.shows("h1", "Overview").await;
    }

    pub async fn open(&self, path: &str) {
        self.browser.open(&format!("{}{path}", self.origin)).await;
        self.browser.yields("return !document.querySelector('#opening')").await;
    }

    /// Checks the present view with axe-core: light on a desk, and dark on a phone, where it has to fit. With
    /// `REVOADA_PICTURES` it checks all four combinations, and saves pictures of them in that folder.
    pub async fn inspect(&self, view: &str) {
        let (browser, pictures) = (&self.browser, std::env::var_os("REVOADA_PICTURES").map(PathBuf::from));
        let script = format!("const needsAxe = {}; {FAULTS}", self.axe.is_some());
        let looks = [("light", 375), ("dark", 1_440), ("dark", 375), ("light", 1_440)];
        for (scheme, width) in &looks[if pictures.is_some() { 0 } else { 2 }..] {
            let screen = json!({"width": width, "height": 900, "deviceScaleFactor": 1, "mobile": false});
            browser.devtools("Emulation.setDeviceMetricsOverride", screen).await;
            let media = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
            browser.devtools("Emulation.setEmulatedMedia", media).await;
            if let Some(folder) = &pictures {
                let picture = browser
                    .devtools("Page.captureScreenshot", json!({"captureBeyondViewport": true}))
                    .await;
                let picture = STANDARD.decode(picture["data"].as_str().unwrap()).unwrap();
                fs::write(folder.join(format!("{view}-{scheme}-{width}.png")), picture).unwrap();
            }
            // A live update during the check can look like a fault; a real one stays.
            let what = format!("{view} has no fault: {scheme}, {width} pixels");
            until(&what, PATIENCE, async || {
                if let Some(axe) = &self.axe
                    && browser.try_script("return !window.axe").await? == true
                {
                    browser.devtools("Runtime.evaluate", json!({"expression": axe})).await;
                }
                let faults = browser.try_script(&script).await?;
                (faults == json!([])).then_some(()).ok_or_else(|| faults.to_string())
            })
            .await;
        }
    }
}

/// Returns the violations of accessibility, and the overflow of the screen.
const FAULTS: &str = "
    if (needsAxe && !window.axe) return ['axe-core is not loaded'];
    const { violations = [] } = await window.axe?.run({ resultTypes: ['violations'], preload: false }) ?? {};
    const faults = violations.flatMap(rule => rule.nodes.map(node => `${rule.id}: ${node.html}: ${node.failureSummary}`));
    return document.documentElement.scrollWidth > innerWidth ? [...faults, 'wider than the screen'] : faults;";
