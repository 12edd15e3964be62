//! Headless Chromium, driven by the W3C WebDriver protocol.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use axum::body::Body;
use axum::http::Request;
use revoada_net::http_client;
use rustix::process::{Pid, Signal, geteuid, kill_process_group};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::support::{PATIENCE, until};

/// WebDriver's codes of keys.
pub const TAB: char = '\u{e004}';
pub const ENTER: char = '\u{e007}';
pub const ESCAPE: char = '\u{e00c}';

const FLAGS: [&str; 9] = [
    "--headless",
    // A picture of a long page would lack the width of the scroll bar.
    "--hide-scrollbars",
    "--disable-gpu",
    "--disable-quic",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
];

/// The file in the profile's folder to which the driver prints.
const DRIVER_LOG: &str = "driver.log";

/// Starts the driver on a port of its own choice: one that was free a moment ago may be taken by now.
fn spawn_driver(folder: &Path) -> Child {
    let log = File::create(folder.join(DRIVER_LOG)).unwrap();
    let mut command = Command::new("chromedriver");
    command.arg("--port=0").env("TMPDIR", folder).process_group(0);
    let command = command.stdout(log).stderr(Stdio::null());
    command.spawn().expect("chromedriver is installed")
}

/// A browser with one tab and a new profile. Dropping it ends its processes.
pub struct TestBrowser {
    driver: Child,
    address: SocketAddr,
    session: String,
    profile: tempfile::TempDir,
}

impl TestBrowser {
    pub async fn start() -> Self {
        let profile = tempfile::Builder::new().prefix("rvw").tempdir().unwrap();
        let mut browser = Self {
            driver: spawn_driver(profile.path()),
            address: SocketAddr::from(([127, 0, 0, 1], 0)),
            session: String::new(),
            profile,
        };
        let port = until("the driver listens", 3 * PATIENCE, async || browser.driver_port()).await;
        browser.address.set_port(port);
        let mut flags = Vec::from(FLAGS.map(str::to_owned));
        flags.push(format!("--user-data-dir={}/profile", browser.profile.path().display()));
        // Chromium does not start as root with its sandbox.
        flags.extend(geteuid().is_root().then(|| "--no-sandbox".to_owned()));
        let wanted = json!({"capabilities": {"alwaysMatch": {
            "acceptInsecureCerts": true,
            "timeouts": {"script": 120_000},
            "goog:chromeOptions": {"args": flags},
            "goog:loggingPrefs": {"browser": "SEVERE", "performance": "ALL"},
        }}});
        let opened = until("the browser starts", 3 * PATIENCE, async || {
            browser.call("", wanted.clone()).await
        })
        .await;
        browser.session = format!("/{}", opened["sessionId"].as_str().unwrap());
        browser
    }

    /// Returns the port that the driver has printed. It exits if its choice is free for IPv6 only, and is restarted then.
    fn driver_port(&mut self) -> Result<u16, String> {
        let printed = fs::read_to_string(self.profile.path().join(DRIVER_LOG)).unwrap();
        if self.driver.try_wait().unwrap().is_some() {
            self.driver = spawn_driver(self.profile.path());
            return Err(printed);
        }
        let found = printed.split_once("successfully on port ");
        let port = found.and_then(|(_, rest)| rest.split_once('.')?.0.parse::<u16>().ok());
        port.ok_or(printed)
    }

    async fn call(&self, path: &str, body: Value) -> Result<Value, String> {
        let stream = TcpStream::connect(self.address)
            .await
            .map_err(|error| error.to_string())?;
        let request = Request::post(format!("/session{}{path}", self.session)).header("host", self.address.to_string());
        let request = request.body(Body::from(body.to_string())).unwrap();
        let answer = http_client::exchange(stream, request, 256 << 20)
            .await
            .map_err(|error| error.to_string())?;
        let value = serde_json::from_slice::<Value>(answer.body()).unwrap()["value"].take();
        match answer.status().is_success() {
            true => Ok(value),
            false => Err(format!("{path}: {}", value["message"])),
        }
    }

    pub async fn open(&self, url: &str) {
        self.call("/url", json!({"url": url})).await.unwrap();
    }

    /// Runs the body of an asynchronous function in the page.
    pub async fn try_script(&self, body: &str) -> Result<Value, String> {
        let script = format!("return (async () => {{ {body} }})()");
        self.call("/execute/sync", json!({"script": script, "args": []})).await
    }

    pub async fn script(&self, body: &str) -> Value {
        self.try_script(body).await.unwrap()
    }

    /// Runs a script until its result is neither null nor false, and returns that.
    pub async fn yields(&self, body: &str) -> Value {
        until(body, PATIENCE, async || match self.try_script(body).await? {
            Value::Null | Value::Bool(false) => Err("no result".to_owned()),
            result => Ok(result),
        })
        .await
    }

    /// Waits until the page's script has started, and a visible element has this text. A takeover may come first.
    pub async fn shows(&self, selector: &str, wanted: &str) {
        let script = format!(
            "return document.readyState === 'complete' && [...document.querySelectorAll({})]
                .filter(one => one.checkVisibility()).map(one => one.innerText).join()",
            json!(selector)
        );
        until(&format!("{selector} shows {wanted:?}"), 3 * PATIENCE, async || {
            let shown = self.try_script(&script).await?;
            match shown.as_str().unwrap_or_default().contains(wanted) {
                true => Ok(()),
                false => Err(self.try_script("return document.body.innerText").await?.to_string()),
            }
        })
        .await;
    }

    /// Clicks an element as a mouse does, once it is there. A live update may move it from under the pointer; such a click
    /// has no effect, and is repeated.
    pub async fn click(&self, selector: &str) {
        let aim = format!(
            "window.aim?.abort(); window.aim = new AbortController(); window.hasMissed = false;
            addEventListener('click', event => {{
                window.hasMissed = !event.target.closest({});
                if (window.hasMissed) {{ event.preventDefault(); event.stopPropagation(); }}
            }}, {{ capture: true, once: true, signal: window.aim.signal }});",
            json!(selector)
        );
        until(&format!("{selector} is clicked"), PATIENCE, async || {
            self.try_script(&aim).await?;
            let found = self
                .call("/element", json!({"using": "css selector", "value": selector}))
                .await?;
            let id = found.as_object().unwrap().values().next().unwrap().as_str().unwrap();
            self.call(&format!("/element/{id}/click"), json!({})).await?;
            match self.try_script("return window.hasMissed").await {
                Ok(Value::Bool(true)) => Err("it has moved".to_owned()),
                // The script may fail while the click loads another page.
                _ => Ok(()),
            }
        })
        .await;
    }

    pub async fn press(&self, key: char) {
        let strokes = ["keyDown", "keyUp"].map(|stroke| json!({"type": stroke, "value": key}));
        let actions = json!({"actions": [{"type": "key", "id": "keyboard", "actions": strokes}]});
        self.call("/actions", actions).await.unwrap();
    }

    /// Waits until an element has the focus.
    pub async fn focuses(&self, selector: &str) {
        let script = format!("return document.activeElement.matches({})", json!(selector));
        self.yields(&script).await;
    }

    async fn has_focus(&self, selector: &str) -> bool {
        self.script(&format!("return document.activeElement.matches({})", json!(selector)))
            .await
            == true
    }

    /// Presses the tab key until an element has the focus.
    pub async fn tab_to(&self, selector: &str) {
        for _ in 0..60 {
            self.press(TAB).await;
            if self.has_focus(selector).await {
                return;
            }
        }
        panic!("the keyboard does not reach {selector}");
    }

    /// Sends a command of the DevTools protocol.
    pub async fn devtools(&self, command: &str, parameters: Value) -> Value {
        let body = json!({"cmd": command, "params": parameters});
        self.call("/goog/cdp/execute", body).await.unwrap()
    }

    /// Returns the messages of the log `browser` or `performance` since the last call.
    pub async fn log(&self, kind: &str) -> Vec<String> {
        let entries = self.call("/se/log", json!({"type": kind})).await.unwrap();
        let entries = entries.as_array().unwrap().iter();
        entries
            .map(|entry| entry["message"].as_str().unwrap().to_owned())
            .collect()
    }
}

impl Drop for TestBrowser {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.driver), Signal::KILL);
        drop(self.driver.wait());
    }
}
