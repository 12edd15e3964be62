//! The programs of docs/library.md, built outside the checkout with the page's `[dependencies]`, and run.
//!
//! Rejected: running the examples, which cargo builds with all features and with the dependencies of our tests.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::sources::OutsideFolder;
use crate::source::SourceFile;
use crate::{cargo, docs};

const PAGE: &str = "docs/library.md";

/// Runs the programs. The node's files are those of docs/machines.md, in the folder in which the client looks for it.
const TRANSCRIPT: &str = r#"
```console
$ library-embedded > output
$ grep 'ConfigMap hello is at revision ' output
$ cat > cluster.yaml <<'END'
apiVersion: revoada.dev/v1
kind: Cluster
name: lab
strategy: { consensus: { size: 1 } }
face: { kind: pure-raft }
topology: { kind: solo }
END
$ revoada cluster-file create --declaration cluster.yaml --out lab.json \
    --member node-1=$(revoada key .revoada/nodes/node-1/node.key)
$ cat > node.yaml <<'END'
name: node-1
folder: .revoada/nodes/node-1
cluster_file: lab.json
listen: 127.0.0.1:7101
END
```
```console background
$ library-node node.yaml
```
```console
$ until revoada --endpoint .revoada/nodes/node-1 health; do sleep 1; done
$ library-client
the cluster has a quorum
```
"#;

/// Builds and runs the page's three programs. `binary` is the program `revoada`, which creates the node's files.
pub fn check(target: &Path, binary: &Path) -> Result<Result<String, String>> {
    let folder = OutsideFolder::prepare(target)?;
    let [of_library, of_client] = docs::blocks_in(PAGE, "toml")?;
    let [embedded, node, client] = docs::blocks_in(PAGE, "rust")?;
    let programs = [("library-embedded", &*embedded), ("library-node", &*node)];
    build(&folder, "library-user", &of_library, &programs)?;
    build(&folder, "client-user", &of_client, &[("library-client", &client)])?;
    let transcript = SourceFile {
        path: "the transcript of the library".to_owned(),
        text: TRANSCRIPT.to_owned(),
    };
    let report = docs::run_transcript(&transcript, binary, &folder.path.join("target/debug"))?;
    report.details.iter().for_each(|details| print!("{details}"));
    Ok(report.summary())
}

/// Builds a package of programs, each a name and its source. Each package has only the features of its `dependencies`.
fn build(folder: &OutsideFolder, name: &str, dependencies: &str, programs: &[(&str, &str)]) -> Result<()> {
    let package = folder.path.join(name);
    let failed = || format!("cannot write the package {}", package.display());
    let manifest = format!("[package]\nname = \"{name}\"\nedition = \"2024\"\n\n[workspace]\n\n{dependencies}\n");
    fs::create_dir_all(package.join("src/bin")).with_context(failed)?;
    fs::write(package.join("Cargo.toml"), manifest).with_context(failed)?;
    // Versions that are on this machine already.
    fs::copy(cargo::root().join("Cargo.lock"), package.join("Cargo.lock")).with_context(failed)?;
    for (program, source) in programs {
        fs::write(package.join(format!("src/bin/{program}.rs")), source).with_context(failed)?;
    }
    let mut command = folder.cargo(&["build", "--manifest-path"]);
    let status = command.arg(package.join("Cargo.toml")).status();
    let status = status.context("cannot start cargo build")?;
    ensure!(status.success(), "the build of {name} exited with {status}");
    Ok(())
}
