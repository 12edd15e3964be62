//! A local HTTPS server with the layout of the sites that publish Kubernetes and its runtime.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread;

use revoada::node::tls::{ServerTls, TlsRules, self_signed};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/kubernetes/publish.sh");
/// The components of Kubernetes.
pub const COMPONENTS: [&str; 5] = [
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "kube-proxy",
    "kubelet",
];

/// The site. Its thread ends with the process.
pub struct DownloadSite {
    folder: tempfile::TempDir,
    address: SocketAddr,
    state: Arc<Mutex<SiteState>>,
}

#[derive(Default)]
struct SiteState {
    /// The number of answers that still break off after half of their bytes, by the name of the file.
    breaks: BTreeMap<String, usize>,
    /// The files that were sent, each as `NAME@FIRST_BYTE`.
    sent: Vec<String>,
}

impl DownloadSite {
    pub fn serve(listener: TcpListener) -> Self {
        let site = Self {
            folder: tempfile::Builder::new().prefix("rvs").tempdir().unwrap(),
            address: listener.local_addr().unwrap(),
            state: Arc::default(),
        };
        let tls = ServerTls {
            shown: self_signed(site.path(), vec![site.address.ip().to_string()], 1).unwrap(),
            client_ca: None,
            revoked: None,
            rules: TlsRules::default(),
        };
        let (tls, root, state) = (tls.config(&[]).unwrap(), site.path().to_owned(), site.state.clone());
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // A client may hang up at any time.
                drop(answer(stream, &tls, &root, &state));
            }
        });
        site
    }

    pub fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Returns the variables that lead a command here, and nowhere else.
    pub fn environment(&self) -> [(&'static str, String); 4] {
        [
            ("NO_PROXY", "*".to_owned()),
            ("REVOADA_KUBERNETES_SITE", format!("https://{}/k8s", self.address)),
            ("REVOADA_GITHUB_SITE", format!("https://{}/github", self.address)),
            ("SSL_CERT_FILE", self.path().join("cert.pem").display().to_string()),
        ]
    }

    /// Publishes the programs in a folder as a version of a part.
    pub fn publish(&self, part: &str, version: &str, from: &Path) {
        let mut command = Command::new("bash");
        let done = command
            .arg(SCRIPT)
            .arg(self.path())
            .args([part, version])
            .arg(from)
            .output();
        assert!(done.as_ref().unwrap().status.success(), "{done:?}");
    }

    /// Writes scripts that print this version of Kubernetes, and otherwise run `command`, in which `$name` is the program.
    /// Returns their folder.
    pub fn stand_ins(&self, version: &str, names: &[&str], command: &str) -> PathBuf {
        let folder = self.path().join("programs").join(version);
        fs::create_dir_all(&folder).unwrap();
        for name in names {
            let script = format!(
                "#!/bin/sh\nname={name}\n[ \"$1\" != --version ] || exec echo Kubernetes v{version}\nexec {command}\n"
            );
            fs::write(folder.join(name), script).unwrap();
            fs::set_permissions(folder.join(name), fs::Permissions::from_mode(0o755)).unwrap();
        }
        folder
    }

    /// Lets the next answers with a file break off.
    pub fn break_off(&self, name: &str, times: usize) {
        self.state.lock().unwrap().breaks.insert(name.to_owned(), times);
    }

    /// Returns the files that were sent since the last call, each as `NAME@FIRST_BYTE`.
    pub fn take_sent(&self) -> Vec<String> {
        std::mem::take(&mut self.state.lock().unwrap().sent)
    }
}

fn answer(stream: TcpStream, tls: &Arc<ServerConfig>, root: &Path, state: &Mutex<SiteState>) -> io::Result<()> {
    let mut stream = StreamOwned::new(ServerConnection::new(tls.clone()).unwrap(), stream);
    let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let path = head.first().and_then(|line| line.split(' ').nth(1)).unwrap_or_default();
    let range = |line: &String| line.strip_prefix("range: bytes=")?.strip_suffix('-')?.parse().ok();
    let first: u64 = head.iter().find_map(range).unwrap_or(0);
    // Both real sites redirect to other servers.
    match path.strip_prefix("/assets/").map(|path| File::open(root.join(path))) {
        None => write!(
            stream,
            "HTTP/1.1 302 Found\r\nlocation: /assets{path}\r\ncontent-length: 0\r\n\r\n"
        )?,
        Some(Err(_)) => write!(stream, "HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n")?,
        Some(Ok(mut file)) => {
            let (name, size) = (path.rsplit('/').next().unwrap(), file.metadata()?.len());
            let mut state = state.lock().unwrap();
            state.sent.push(format!("{name}@{first}"));
            let breaks = state.breaks.get_mut(name).filter(|breaks| **breaks > 0);
            let divisor = if breaks.map(|breaks| *breaks -= 1).is_some() {
                2
            } else {
                1
            };
            let status = match first {
                0 => "200 OK".to_owned(),
                _ => format!(
                    "206 Partial Content\r\ncontent-range: bytes {first}-{}/{size}",
                    size - 1
                ),
            };
            write!(stream, "HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n", size - first)?;
            file.seek(SeekFrom::Start(first))?;
            io::copy(&mut file.take((size - first) / divisor), &mut stream)?;
        }
    }
    stream.conn.send_close_notify();
    stream.flush()
}
