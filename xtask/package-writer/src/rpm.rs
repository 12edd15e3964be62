//! The package for Fedora and its relatives, in the format that rpm 4 reads too.

use anyhow::Result;
use rpm::{BuildConfig, CompressionType, Dependency, FileOptions, PackageBuilder, Scriptlet};

use super::files::{DATA, NEEDRESTART, PackagedFile};
use super::{LICENCE, NAME, PackageContent, SUMMARY, scripts};

const DOCUMENTATION: [&str; 2] = ["usr/share/doc/", "usr/share/man/"];

/// Makes the package.
pub fn package(content: &PackageContent<'_>) -> Result<Vec<u8>> {
    let config = BuildConfig::v4().compression(CompressionType::Gzip);
    let mut builder = PackageBuilder::new(NAME, content.version, LICENCE, content.architecture, SUMMARY);
    builder
        .using_config(config.source_date(content.time))
        .description(scripts::DESCRIPTION.trim())
        .group("System Environment/Daemons")
        .requires(Dependency::script_post("shadow-utils"))
        .recommends(Dependency::any("restic"))
        .post_install_script(shell(scripts::installed()))
        .pre_uninstall_script(at_removal(scripts::REMOVING))
        .post_uninstall_script(at_removal(scripts::REMOVED));
    // An upgrade would take the folder of the data from the user as whom the node runs: rpm resets the owner of what it
    // contains. The script after the installation creates it.
    let is_for_rpm = |file: &&PackagedFile| file.path != DATA && file.path != NEEDRESTART;
    for file in content.files.iter().filter(is_for_rpm) {
        add(&mut builder, file)?;
    }
    let mut package = Vec::new();
    builder.build()?.write(&mut package)?;
    Ok(package)
}

fn add(builder: &mut PackageBuilder, file: &PackagedFile) -> Result<()> {
    let path = format!("/{}", file.path);
    let Some(bytes) = &file.content else {
        builder.with_dir_entry(FileOptions::dir(path).permissions(file.mode))?;
        return Ok(());
    };
    let mut options = FileOptions::new(path).permissions(file.mode);
    if DOCUMENTATION.iter().any(|folder| file.path.starts_with(folder)) {
        options = options.doc();
    }
    builder.with_file_contents(bytes.as_slice(), options)?;
    Ok(())
}

fn shell(script: String) -> Scriptlet {
    Scriptlet::new(script).prog(vec!["/bin/sh"])
}

/// rpm passes the number of versions that will be installed: 0 is a removal.
fn at_removal(body: &str) -> Scriptlet {
    shell(format!("if [ \"$1\" = 0 ]; then\n{body}fi\n"))
}
