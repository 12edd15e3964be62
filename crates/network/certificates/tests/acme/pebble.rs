//! Pebble, the test CA of Let's Encrypt, with a DNS server that resolves every name to one address.

use std::fs::{self, File};
use std::net::{IpAddr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use serde_json::json;
use tempfile::TempDir;
use test_machines::{not_run, peer, wait_until};

const CA_PORT: u16 = 14_000;
const MANAGEMENT_PORT: u16 = 14_001;
const DNS_PORT: u16 = 14_002;
const DNS_MANAGEMENT_PORT: u16 = 14_003;

/// A running CA.
pub struct Pebble {
    pub address: IpAddr,
    pub folder: TempDir,
    /// The certificate of its HTTPS.
    pub certificate: PathBuf,
    processes: Vec<Child>,
}

/// Returns the folder of the peers. Without pebble the test is reported as not run, which is a failure if `CI` is set.
fn peers(test: &str) -> Option<PathBuf> {
    let program = peer("pebble", "pebble")
        .inspect_err(|reason| not_run(test, reason))
        .ok()?;
    Some(program.parent()?.to_owned())
}

impl Pebble {
    /// Starts it at an address whose ports are free. It checks HTTP-01 challenges at `http_port` of `target`, and its certificates
    /// last `valid_seconds`.
    pub fn start_on(test: &str, address: IpAddr, target: IpAddr, http_port: u16, valid_seconds: u64) -> Option<Self> {
        let (peers, folder) = (peers(test)?, TempDir::new().unwrap());
        let files = revoada_net::tls::self_signed(folder.path(), vec![address.to_string()], 1).unwrap();
        let config = json!({ "pebble": {
            "listenAddress": format!("{address}:{CA_PORT}"),
            "managementListenAddress": format!("{address}:{MANAGEMENT_PORT}"),
            "certificate": files.cert,
            "privateKey": files.key,
            "httpPort": http_port,
            "keyAlgorithm": "ecdsa",
            "domainBlocklist": ["blocked.org"],
            "profiles": { "default": { "description": "", "validityPeriod": valid_seconds } },
        } });
        fs::write(folder.path().join("pebble.json"), config.to_string()).unwrap();
        let start = |name: &str, arguments: &[&str]| {
            let log = File::create(folder.path().join(format!("{name}.log"))).unwrap();
            let mut command = Command::new(peers.join(name));
            command.args(arguments).current_dir(folder.path()).env_clear();
            command.envs([
                ("PEBBLE_VA_NOSLEEP", "1"),
                ("PEBBLE_WFE_NONCEREJECT", "0"),
                ("PEBBLE_AUTHZREUSE", "0"),
            ]);
            command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap()
        };
        let dns = format!("-dnsserver={address}:{DNS_PORT}");
        let (management, default) = (
            format!("-management={address}:{DNS_MANAGEMENT_PORT}"),
            format!("-defaultIPv4={target}"),
        );
        let only_dns = [
            &*dns,
            &management,
            &default,
            "-defaultIPv6=",
            "-http01=",
            "-https01=",
            "-doh=",
            "-tlsalpn01=",
        ];
        let processes = vec![
            start("pebble-challtestsrv", &only_dns),
            start("pebble", &["-config=pebble.json", &dns]),
        ];
        let pebble = Self {
            address,
            folder,
            certificate: files.cert,
            processes,
        };
        for port in [CA_PORT, MANAGEMENT_PORT, DNS_PORT, DNS_MANAGEMENT_PORT] {
            let listens = || TcpStream::connect((address, port)).is_ok();
            if let Err(error) = wait_until(&format!("pebble listens at {port}"), Duration::from_secs(120), listens) {
                panic!("{error}: {}", pebble.log());
            }
        }
        Some(pebble)
    }

    pub fn directory(&self) -> String {
        format!("https://{}:{CA_PORT}/dir", self.address)
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.folder.path().join("pebble.log")).unwrap()
    }

    /// Returns the number of orders that it has accepted.
    pub fn orders(&self) -> usize {
        self.log().matches("Added order").count()
    }

    /// Writes a program for DNS-01. It appends its arguments to the file `calls` in [`Self::folder`], and waits while the file `pause`
    /// exists there.
    pub fn dns_program(&self) -> PathBuf {
        let (path, folder, address) = (
            self.folder.path().join("dns"),
            self.folder.path().display(),
            self.address,
        );
        let script = format!(
            r#"#!/bin/bash
echo "$1 $2" >>{folder}/calls
while [ -e {folder}/pause ]; do sleep 0.1; done
[ "$1" = present ] && path=set-txt || path=clear-txt
body='{{"host":"'$2'","value":"'$3'"}}'
exec 3<>/dev/tcp/{address}/{DNS_MANAGEMENT_PORT}
printf 'POST /%s HTTP/1.0\r\nContent-Length: %d\r\n\r\n%s' $path ${{#body}} "$body" >&3
grep -q ' 200 ' <&3
"#
        );
        fs::write(&path, script).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        path
    }

    /// Returns the calls of the [`Self::dns_program`].
    pub fn dns_calls(&self) -> String {
        fs::read_to_string(self.folder.path().join("calls")).unwrap_or_default()
    }
}

impl Drop for Pebble {
    fn drop(&mut self) {
        for process in &mut self.processes {
            drop(process.kill());
            drop(process.wait());
        }
    }
}
