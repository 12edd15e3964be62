//! Writes `src/generated` of revoada-etcd-api from the files in `proto/`; with `--check` it only compares.
//!
//! The output is committed, so that a build of revoada compiles no generator. The .proto files are read by a library, not by
//! protoc.

mod schema;

use std::error::Error;
use std::path::Path;
use std::{env, fs};

use protox::prost_reflect::DescriptorPool;

const FILES: [&str; 7] = [
    "kv.proto",
    "lease.proto",
    "auth.proto",
    "rpc.proto",
    "lock.proto",
    "election.proto",
    "health.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    let api = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let generated = api.join("src/generated");
    let out = env::temp_dir().join(format!("generate-etcd-api-{}", std::process::id()));
    fs::create_dir_all(&out)?;
    let descriptors = protox::compile(FILES, [api.join("proto")])?;
    let pool = DescriptorPool::from_file_descriptor_set(descriptors.clone())?;
    fs::write(out.join("schema.rs"), schema::tables(&pool))?;
    tonic_prost_build::configure()
        .bytes(".")
        .codec_path("crate::codec::FittedCodec")
        .emit_rerun_if_changed(false)
        .out_dir(&out)
        .compile_fds(descriptors)?;
    let mut changed = Vec::new();
    for entry in fs::read_dir(&out)? {
        let entry = entry?;
        let (new, path) = (fs::read(entry.path())?, generated.join(entry.file_name()));
        if fs::read(&path).ok().as_ref() != Some(&new) {
            changed.push(path.display().to_string());
            if !env::args().any(|argument| argument == "--check") {
                fs::write(&path, new)?;
            }
        }
    }
    fs::remove_dir_all(&out)?;
    if env::args().any(|argument| argument == "--check") && !changed.is_empty() {
        return Err(format!("generated from other .proto files: {}", changed.join(", ")).into());
    }
    println!("{} files changed", changed.len());
    Ok(())
}
