//! The tutorial's application, with stand-ins for its public images.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context, Result};
use test_machines::{Debian, Machine, Wire, output_of};

use super::servers::shell;
use super::{EntryWriter, WriterPace};
use crate::cargo;

const PYTHON: Debian = Debian {
    name: "debian-python",
    release: "bookworm",
    packages: "python3,python3-psycopg2",
};
const POSTGRESQL: Debian = Debian {
    name: "debian-postgresql",
    release: "bookworm",
    packages: "postgresql-15",
};

/// The arguments of `import` that make the images, for podman and Docker alike.
const IMPORTS: [&str; 2] = [
    "-c 'ENV PATH=/usr/sbin:/usr/bin' debian.tar docker.io/library/debian:bookworm-slim",
    r#"-c 'ENV PATH=/usr/local/bin:/usr/lib/postgresql/15/bin:/usr/sbin:/usr/bin' -c 'ENV PGDATA=/var/lib/postgresql/data' \
    -c 'VOLUME /var/lib/postgresql/data' -c 'EXPOSE 5432' -c 'STOPSIGNAL SIGINT' -c 'ENTRYPOINT ["docker-entrypoint.sh"]' \
    -c 'CMD ["postgres"]' postgres.tar docker.io/library/postgres:15"#,
];

/// Deploys it from the shared folder with a route and a mirrored volume. Further arguments of `deploy` may follow.
pub const DEPLOY: &str = "cd guestbook
head -c 24 /dev/urandom | base64 | revoada secret set db-password
revoada deploy -f compose.yaml -f https.yaml -f mirrored.yaml";

/// Puts the folder `guestbook` and the files of its images into the servers' shared folder.
pub fn share(shared: &Path) -> Result<()> {
    let mut pack = Command::new("sh");
    pack.args(["-c", include_str!("guestbook.sh"), "guestbook.sh"]);
    output_of(pack.args([PYTHON.folder()?, POSTGRESQL.folder()?]).arg(shared))?;
    let example = cargo::root().join("examples/guestbook");
    output_of(Command::new("cp").arg("-r").arg(example).arg(shared)).map(drop)
}

/// Gives the images to a server's engine, which is `podman` or `docker`.
pub fn import_images(server: &dyn Machine, engine: &str) -> Result<()> {
    for arguments in IMPORTS {
        shell(server, &format!("{engine} import {arguments}"))?;
    }
    Ok(())
}

/// Starts adding entries over HTTPS, at `address`. `server` names the cluster's CA.
pub fn start_writer(wire: &Arc<Wire>, server: &dyn Machine, address: &str, pace: WriterPace) -> Result<EntryWriter> {
    let authority = server.shared().join("ca.pem");
    fs::write(&authority, shell(server, "revoada ingress ca")?).context("cannot write a certificate")?;
    let arguments = ["--cacert", &authority.to_string_lossy(), "https://guestbook.internal"];
    Ok(EntryWriter::start(wire, address, &arguments, pace))
}
