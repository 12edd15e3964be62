//! Starts each proxy of the comparison, with one route to the same server.

use std::fs::{self, File};
use std::io::{IoSlice, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags};
use serde_json::{Value, json};

/// The host of all requests.
pub const HOST: &str = "shop.test";
const START_TIME: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy)]
pub enum Proxy {
    /// With this number of routes: half of them other hosts, and half of them paths of [`HOST`].
    Revoada {
        routes: usize,
    },
    /// With 10 routes, and with an access log that is taken as a node takes it.
    RevoadaWithAccessLog,
    Nginx,
    Caddy,
    Traefik,
}

/// What all proxies share: a folder with a certificate, and the server behind them.
pub struct ProxySetup {
    revoada: PathBuf,
    peers: PathBuf,
    folder: PathBuf,
    server: RunningServer,
}

/// A process that is killed when this is dropped.
pub struct RunningServer {
    child: Child,
    /// Those of HTTP and HTTPS.
    pub ports: [u16; 2],
}

impl RunningServer {
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits until a request through it succeeds.
    fn ready(mut self, folder: &Path) -> Result<Self> {
        let (start, port) = (Instant::now(), self.ports[0]);
        let get = || {
            let (mut stream, mut status) = (TcpStream::connect(("127.0.0.1", port))?, [0; 12]);
            stream.set_read_timeout(Some(START_TIME))?;
            stream.write_all(format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n").as_bytes())?;
            stream.read_exact(&mut status).map(|()| status.ends_with(b"200"))
        };
        while !get().unwrap_or(false) {
            let is_starting = self.child.try_wait()?.is_none() && start.elapsed() < START_TIME;
            ensure!(
                is_starting,
                "a server does not start; see {}",
                folder.join("log").display()
            );
            thread::sleep(Duration::from_millis(50));
        }
        Ok(self)
    }
}

impl Drop for RunningServer {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn listeners() -> Result<([TcpListener; 2], [u16; 2])> {
    let listeners = [TcpListener::bind("127.0.0.1:0")?, TcpListener::bind("127.0.0.1:0")?];
    let ports = [listeners[0].local_addr()?.port(), listeners[1].local_addr()?.port()];
    Ok((listeners, ports))
}

fn spawn(command: &mut Command, folder: &Path, ports: [u16; 2]) -> Result<RunningServer> {
    let log = File::options().create(true).append(true).open(folder.join("log"))?;
    command.current_dir(folder).stdout(log.try_clone()?).stderr(log);
    let child = command.spawn().with_context(|| format!("cannot start {command:?}"))?;
    Ok(RunningServer { child, ports })
}

/// Returns nginx itself. The peer of that name is a link to a script, which does not follow links.
fn nginx_program(peers: &Path) -> Result<PathBuf> {
    let script = peers.join("nginx").canonicalize().context("nginx is not installed")?;
    Ok(script.with_file_name("../sbin/nginx"))
}

/// Writes the configuration of an nginx with one process, and returns its arguments.
fn nginx_arguments(folder: &Path, name: &str, http: &str) -> Result<Vec<String>> {
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path .;"));
    let config = format!(
        "user root; daemon off; master_process off; pid {name}.pid; error_log stderr; events {{}}
         http {{ access_log off; keepalive_requests 100000000; {} {http} }}",
        temporary.concat()
    );
    fs::write(folder.join(name), config)?;
    Ok(["-e", "stderr", "-p", &folder.to_string_lossy(), "-c", name]
        .map(str::to_owned)
        .into())
}

impl ProxySetup {
    pub fn new(revoada: &Path, peers: PathBuf, folder: PathBuf) -> Result<Self> {
        drop(fs::remove_dir_all(&folder));
        fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let certificate = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN={HOST} \
             -addext subjectAltName=DNS:{HOST} -keyout key.pem -out cert.pem"
        );
        let made = Command::new("openssl")
            .args(certificate.split(' '))
            .current_dir(&folder)
            .output();
        let made = made.context("cannot start openssl")?;
        ensure!(made.status.success(), "openssl made no certificate: {made:?}");
        let (_, ports) = listeners()?;
        let server = format!(
            "server {{ listen 127.0.0.1:{}; return 200 {}; }}",
            ports[0],
            "x".repeat(1_024)
        );
        let mut nginx = Command::new(nginx_program(&peers)?);
        nginx.args(nginx_arguments(&folder, "server.conf", &server)?);
        Ok(Self {
            server: spawn(&mut nginx, &folder, ports)?.ready(&folder)?,
            revoada: std::path::absolute(revoada)?,
            peers,
            folder,
        })
    }

    pub fn start(&self, proxy: Proxy) -> Result<RunningServer> {
        let (listeners, ports @ [http, https]) = listeners()?;
        let server = format!("127.0.0.1:{}", self.server.ports[0]);
        // Each of them starts as many threads as it has processors.
        let mut command = Command::new("taskset");
        command.args(["-c", &first_processor()?]).stdin(Stdio::null());
        command
            .env("XDG_DATA_HOME", &self.folder)
            .env("XDG_CONFIG_HOME", &self.folder);
        match proxy {
            Proxy::Revoada { routes } => {
                let running = self.start_revoada(command, listeners, ports, table(routes, ports, &server))?;
                return running.ready(&self.folder);
            }
            Proxy::RevoadaWithAccessLog => {
                let mut table = table(10, ports, &server);
                let owner = json!({"namespace": "default", "job": "shop", "service": "web"});
                table["access_log"] = json!({format!("{HOST}/"): owner});
                return self
                    .start_revoada(command, listeners, ports, table)?
                    .ready(&self.folder);
            }
            Proxy::Nginx => {
                let config = format!(
                    "upstream web {{ server {server}; keepalive 128; keepalive_requests 100000000; }}
                     server {{ listen 127.0.0.1:{http}; listen 127.0.0.1:{https} ssl; http2 on;
                       ssl_certificate cert.pem; ssl_certificate_key key.pem;
                       location / {{ proxy_pass http://web; proxy_http_version 1.1; proxy_set_header Connection '';
                         proxy_set_header Host $host; proxy_set_header X-Forwarded-For $remote_addr;
                         proxy_set_header X-Forwarded-Host $host; proxy_set_header X-Forwarded-Port $server_port;
                         proxy_set_header X-Forwarded-Proto $scheme; proxy_set_header X-Real-IP $remote_addr; }} }}"
                );
                command
                    .arg(nginx_program(&self.peers)?)
                    .args(nginx_arguments(&self.folder, "proxy.conf", &config)?);
            }
            Proxy::Caddy => {
                let site = format!("bind 127.0.0.1\nreverse_proxy {server}");
                let config = format!(
                    "{{\nadmin off\nauto_https off\n}}\nhttp://{HOST}:{http} {{\n{site}\n}}\n\
                     https://{HOST}:{https} {{\ntls cert.pem key.pem\n{site}\n}}\n"
                );
                fs::write(self.folder.join("Caddyfile"), config)?;
                command.arg(self.peers.join("caddy")).arg("run");
            }
            Proxy::Traefik => {
                let rule = format!("Host(`{HOST}`)");
                let config = json!({
                    "http": {
                        "routers": {
                            "http": {"rule": rule, "service": "web"},
                            "https": {"rule": rule, "service": "web", "tls": {}},
                        },
                        "services": {"web": {"loadBalancer": {"servers": [{"url": format!("http://{server}")}]}}},
                    },
                    "tls": {"certificates": [{"certFile": "cert.pem", "keyFile": "key.pem"}]},
                });
                fs::write(self.folder.join("routes.yaml"), config.to_string())?;
                command.arg(self.peers.join("traefik")).args([
                    "--global.checknewversion=false",
                    "--global.sendanonymoususage=false",
                    "--providers.file.filename=routes.yaml",
                    &format!("--entrypoints.http.address=127.0.0.1:{http}"),
                    &format!("--entrypoints.https.address=127.0.0.1:{https}"),
                ]);
            }
        }
        drop(listeners);
        spawn(&mut command, &self.folder, ports)?.ready(&self.folder)
    }

    /// Starts the ingress process as a node does, by its control protocol.
    fn start_revoada(
        &self,
        mut command: Command,
        listeners: [TcpListener; 2],
        ports: [u16; 2],
        table: Value,
    ) -> Result<RunningServer> {
        // The folder's own path may be too long for a socket.
        let folder = File::open(&self.folder)?;
        let path = format!("/proc/self/fd/{}/{}.control", folder.as_raw_fd(), ports[0]);
        drop(fs::remove_file(&path));
        command.arg(&self.revoada).args(["task", "ingress", "."]);
        let running = spawn(
            command.stdin(OwnedFd::from(UnixListener::bind(&path)?)),
            &self.folder,
            ports,
        )?;
        drop(command);
        let mut control = UnixStream::connect(&path)?;
        let read = |name| fs::read_to_string(self.folder.join(name));
        let hosts = json!({HOST: {"chain": read("cert.pem")?, "key": read("key.pem")?}});
        call(&mut control, &json!({"set_certificates": {"hosts": hosts}}), None)?;
        call(&mut control, &json!({"set_table": table}), None)?;
        for listener in listeners {
            call(
                &mut control,
                &json!({"listen": {"tcp": listener.local_addr()?}}),
                Some(listener.as_fd()),
            )?;
        }
        if table.get("access_log").is_some() {
            // It fails when the process has ended.
            thread::spawn(move || take_access_log(&mut control));
        }
        Ok(running)
    }
}

fn table(routes: usize, [http, https]: [u16; 2], server: &str) -> Value {
    let route = |number: usize| {
        let (host, path) = match number {
            0 => (HOST.to_owned(), "/".to_owned()),
            _ if number % 2 == 1 => (HOST.to_owned(), format!("/path-{number}")),
            _ => (format!("host-{number}.test"), "/".to_owned()),
        };
        let replicas = [json!({"id": format!("replica-{number}"), "address": {"host": server}})];
        json!({
            "id": format!("{host}{path}"), "host": host, "path": {"prefix": path}, "priority": 0,
            "http": "serve", "https": true,
            "action": {"forward": {"middlewares": [], "backend": {"replicas": replicas}}},
        })
    };
    let routes: Vec<Value> = (0..routes).map(route).collect();
    json!({"http": format!("127.0.0.1:{http}"), "https": format!("127.0.0.1:{https}"), "routes": routes})
}

/// Takes and confirms each batch of the access log. It reads only the number, which comes first.
fn take_access_log(control: &mut UnixStream) -> Result<()> {
    let mut stored = 0_u64;
    loop {
        let answer = ask(control, &json!({"take_access_log": stored}), None)?;
        let number = answer
            .strip_prefix(r#"{"access_log":{"number":"#)
            .and_then(|rest| rest.split_once(','));
        stored = number.context("the ingress sends no access log")?.0.parse()?;
    }
}

fn call(control: &mut UnixStream, request: &Value, socket: Option<BorrowedFd<'_>>) -> Result<()> {
    let answer = ask(control, request, socket)?;
    ensure!(answer == "\"done\"", "the ingress answers {answer}");
    Ok(())
}

fn ask(control: &mut UnixStream, request: &Value, socket: Option<BorrowedFd<'_>>) -> Result<String> {
    let request = request.to_string();
    let mut length = u32::try_from(request.len())?.to_be_bytes();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut rights = SendAncillaryBuffer::new(&mut space);
    rights.push(SendAncillaryMessage::ScmRights(socket.as_slice()));
    rustix::net::sendmsg(&*control, &[IoSlice::new(&length)], &mut rights, SendFlags::NOSIGNAL)?;
    control.write_all(request.as_bytes())?;
    control.read_exact(&mut length).context("the ingress does not answer")?;
    let mut answer = String::new();
    control
        .take(u32::from_be_bytes(length).into())
        .read_to_string(&mut answer)?;
    Ok(answer)
}

fn first_processor() -> Result<String> {
    let status = fs::read_to_string("/proc/self/status")?;
    let list = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
    let list = list.context("the kernel names no processor")?.trim();
    Ok(list.chars().take_while(char::is_ascii_digit).collect())
}
