//! The packages of a stand-in program, as dpkg, rpm and tar read them. No test installs anything on this machine.

use std::fs;
use std::process::Command;

use tempfile::TempDir;

/// The time of all files: 2000-02-29, 12:34:56 UTC.
const SECONDS: &str = "951827696";

/// A few of the files that `revoada install --root` writes.
const INSTALLED: [&str; 5] = [
    "etc/containers/registries.conf.d/revoada.conf",
    "etc/needrestart/conf.d/revoada.conf",
    "usr/bin/revoada",
    "usr/share/man/man1/revoada.1",
    "usr/share/zsh/site-functions/_revoada",
];

/// A folder in which the package is the file `package`.
struct WrittenPackage(TempDir);

impl WrittenPackage {
    fn new(format: &str, architecture: &str) -> Self {
        let folder = TempDir::new().unwrap();
        for path in INSTALLED {
            let file = folder.path().join("installed").join(path);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "odd").unwrap();
        }
        let mut writer = Command::new(env!("CARGO_BIN_EXE_package-writer"));
        writer.args([format, "1.2.3", architecture, SECONDS, "installed", "package"]);
        assert!(writer.current_dir(&folder).status().unwrap().success());
        Self(folder)
    }

    /// Runs a script in the folder, and returns its output with single spaces.
    fn output_of(&self, script: &str) -> String {
        let mut shell = Command::new("bash");
        shell.args(["-euo", "pipefail", "-c", script]).current_dir(&self.0);
        let output = shell.envs([("TZ", "UTC"), ("LC_ALL", "C")]).output().unwrap();
        let (printed, errors) = (String::from_utf8(output.stdout).unwrap(), output.stderr);
        assert!(output.status.success(), "{printed}{}", String::from_utf8_lossy(&errors));
        let lines = printed.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        lines.map(|words| words.join(" ") + "\n").collect()
    }

    fn rpm(&self, arguments: &str) -> String {
        self.output_of(&format!("rpm --dbpath $PWD/database --nosignature {arguments} package"))
    }
}

#[test]
fn the_same_files_in_another_folder_give_the_same_bytes() {
    for format in ["deb", "rpm", "image"] {
        let digest = || WrittenPackage::new(format, "any").output_of("sha256sum package");
        assert_eq!(digest(), digest(), "{format}");
    }
}

#[test]
fn dpkg_reads_the_fields_and_the_files() {
    let deb = WrittenPackage::new("deb", "arm64");
    assert_eq!(
        deb.output_of("dpkg-deb --field package Package Version Architecture"),
        "Package: revoada\nVersion: 1.2.3\nArchitecture: arm64\n"
    );
    let listing = deb.output_of("dpkg-deb --contents package");
    for line in [
        "drwxr-xr-x root/root 0 2000-02-29 12:34 ./usr/bin/\n",
        "-rwxr-xr-x root/root 3 2000-02-29 12:34 ./usr/bin/revoada\n",
        "drwx------ root/root 0 2000-02-29 12:34 ./var/lib/revoada/\n",
    ] {
        assert!(listing.contains(line), "{listing}");
    }
    assert_eq!(
        deb.output_of("dpkg-deb --raw-extract package root; cd root; md5sum --check DEBIAN/md5sums"),
        "etc/needrestart/conf.d/revoada.conf: OK\n\
         usr/bin/revoada: OK\n\
         usr/share/doc/revoada/copyright: OK\n\
         usr/share/man/man1/revoada.1.gz: OK\n\
         usr/share/zsh/vendor-completions/_revoada: OK\n"
    );
}

#[test]
fn a_purge_leaves_the_restart_rule_to_an_installation_in_usr_local() {
    let deb = WrittenPackage::new("deb", "amd64");
    deb.output_of("dpkg-deb --info package postrm | sed 's|/etc/|etc/|g; s|/usr/|usr/|g' > postrm");
    let rule_after_purge = || deb.output_of("sh postrm purge; cat etc/needrestart/conf.d/revoada.conf || true");
    deb.output_of("mkdir -p etc/needrestart/conf.d");
    assert_eq!(rule_after_purge(), "");

    deb.output_of("install -D /dev/null usr/local/lib/systemd/system/revoada.service");
    assert!(rule_after_purge().ends_with("$nrconf{override_rc}->{q(^revoada\\.service)} = 0;\n"));

    deb.output_of("rm -r etc/needrestart");
    assert_eq!(rule_after_purge(), "", "the machine has no needrestart");
}

#[test]
fn rpm_reads_the_fields_the_files_and_the_scripts() {
    let rpm = WrittenPackage::new("rpm", "aarch64");
    assert_eq!(rpm.rpm("--checksig"), "package: digests OK\n");
    assert_eq!(
        rpm.rpm("-qp --queryformat '%{NEVRA} %{BUILDTIME} %{RECOMMENDS}'"),
        format!("revoada-1.2.3-1.aarch64 {SECONDS} restic\n")
    );
    assert_eq!(
        rpm.rpm(
            "-qp --queryformat '[%{FILEMODES:perms} %{FILEUSERNAME} %{FILEMTIMES} %{FILENAMES} %{FILEFLAGS:fflags}\n]'"
        ),
        format!(
            "drwxr-xr-x root {SECONDS} /etc/revoada\n\
             -rwxr-xr-x root {SECONDS} /usr/bin/revoada\n\
             -rw-r--r-- root {SECONDS} /usr/share/doc/revoada/copyright d\n\
             -rw-r--r-- root {SECONDS} /usr/share/man/man1/revoada.1.gz d\n\
             -rw-r--r-- root {SECONDS} /usr/share/zsh/site-functions/_revoada\n"
        )
    );
    assert!(rpm.rpm("-qpv --requires").contains("post: shadow-utils\n"));
    let scripts = rpm.rpm("-qp --scripts");
    for start in [
        "postinstall scriptlet (using /bin/sh):\n# Creates the system user",
        "preuninstall scriptlet (using /bin/sh):\nif [ \"$1\" = 0 ]; then\n",
        "postuninstall scriptlet (using /bin/sh):\nif [ \"$1\" = 0 ]; then\n",
    ] {
        assert!(scripts.contains(start), "{scripts}");
    }
}

#[test]
fn the_image_has_the_program_its_folders_and_the_given_time() {
    let image = WrittenPackage::new("image", "amd64");
    let manifest = image.output_of("tar -xf package; cat manifest.json");
    let manifest: serde_json::Value = serde_json::from_str(&manifest).unwrap();
    assert_eq!(manifest[0]["RepoTags"][0], "localhost/revoada:1.2.3");
    let config = image.output_of(&format!("cat {}", manifest[0]["Config"]));
    assert!(config.contains(r#""created":"2000-02-29T12:34:56Z""#), "{config}");
    let layer = image.output_of(&format!(
        "tar -tvzf {} | awk '{{print $1, $NF}}'",
        manifest[0]["Layers"][0]
    ));
    assert_eq!(
        layer,
        "drwxr-xr-x etc/\ndrwxr-xr-x etc/revoada/\ndrwxrwxrwt tmp/\ndrwxr-xr-x usr/\ndrwxr-xr-x usr/bin/\n\
         -rwxr-xr-x usr/bin/revoada\ndrwxr-xr-x var/\ndrwxr-xr-x var/lib/\ndrwx------ var/lib/revoada/\n"
    );
}
