//! Downloads from servers that the tests start.

use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;

use serde_json::{Value, json};
use tar::EntryType::{Char, Directory, Link, Regular, Symlink};

use super::*;
use crate::fixtures::{SampleTask, web_server};

/// Returns a tar file whose entries have a name, a kind, a mode, and contents or a target.
fn tar_of(entries: &[(&str, tar::EntryType, u32, &str)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (name, kind, mode, text) in entries {
        let mut header = tar::Header::new_gnu();
        let (contents, target) = if *kind == Regular { (*text, "") } else { ("", *text) };
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.as_old_mut().linkname[..target.len()].copy_from_slice(target.as_bytes());
        header.set_entry_type(*kind);
        header.set_mode(*mode);
        header.set_size(contents.len() as u64);
        header.set_cksum();
        builder.append(&header, contents.as_bytes()).unwrap();
    }
    builder.into_inner().unwrap()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn zip_of(name: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut archive = rawzip::ZipArchiveWriter::new(&mut bytes);
    let (mut entry, config) = archive
        .new_file(name)
        .compression_method(rawzip::CompressionMethod::DEFLATE)
        .start()
        .unwrap();
    let mut writer = config.wrap(flate2::write::DeflateEncoder::new(
        &mut entry,
        flate2::Compression::fast(),
    ));
    writer.write_all(b"hello").unwrap();
    let (encoder, descriptor) = writer.finish().unwrap();
    encoder.finish().unwrap();
    entry.finish(descriptor).unwrap();
    archive.finish().unwrap();
    bytes
}

async fn downloaded(artifact: Value) -> Result<SampleTask, String> {
    let sample = SampleTask::new(json!({"Artifacts": [artifact]}));
    download(&sample.task)
        .await
        .map(|()| sample)
        .map_err(|error| error.message)
}

async fn served(name: &str, body: Vec<u8>, mut artifact: Value) -> Result<SampleTask, String> {
    let port = web_server(move |_| ("200 OK".into(), body.clone())).await;
    artifact["GetterSource"] = format!("http://127.0.0.1:{port}/{name}").into();
    downloaded(artifact).await
}

#[tokio::test]
async fn each_format_lands_where_its_mode_says() {
    let tar = tar_of(&[
        ("./d/", Directory, 0o755, ""),
        ("./d/a", Regular, 0o755, "hello"),
        ("d/e/l", Symlink, 0, "../a"),
        ("h", Link, 0, "d/a"),
    ]);
    let as_file = json!({"GetterMode": "file", "RelativeDest": "local/bin/f"});
    for (name, body, artifact, place) in [
        (
            "a%20b?checksum=md5:5d41402abc4b2a76b9719d911017c592",
            b"hello".to_vec(),
            json!({}),
            "t/local/a b",
        ),
        ("a", b"hello".to_vec(), as_file.clone(), "t/local/bin/f"),
        (
            "a.zip",
            b"hello".to_vec(),
            json!({"GetterOptions": {"archive": "false"}}),
            "t/local/a.zip",
        ),
        ("a.gz", gzip(b"hello"), json!({}), "t/local/a"),
        ("a.tar", tar.clone(), json!({}), "t/local/h"),
        (
            "a.tar.gz",
            gzip(&tar),
            json!({"RelativeDest": "../alloc/x"}),
            "alloc/x/d/e/l",
        ),
        (
            "a//*?archive=tgz",
            gzip(&tar_of(&[("v1/a", Regular, 0o644, "hello")])),
            json!({}),
            "t/local/a",
        ),
        ("a.zip", zip_of("d/z"), json!({"GetterMode": "dir"}), "t/local/d/z"),
        ("a.zip", zip_of("d/z"), as_file, "t/local/bin/f"),
    ] {
        assert_eq!(
            served(name, body, artifact).await.unwrap().read(place),
            "hello",
            "{name}"
        );
    }
    let sample = served("a.tar", tar, json!({})).await.unwrap();
    assert_eq!(
        sample.path("t/local/d/a").metadata().unwrap().permissions().mode() & 0o7777,
        0o755
    );
}

#[tokio::test]
async fn entries_that_reach_beyond_the_destination_are_refused() {
    for (entries, reason) in [
        (&[("a/../../x", Regular, 0o644, "")][..], "contains '..'"),
        (&[("/x", Regular, 0o644, "")], "absolute name"),
        (&[("l", Symlink, 0, "/x")], "escapes the destination"),
        (&[("d/l", Symlink, 0, "../../secrets")], "escapes the destination"),
        (
            &[("l", Symlink, 0, "here/.."), ("here", Symlink, 0, ".")],
            "escapes the destination",
        ),
        (
            &[("here", Symlink, 0, "."), ("here/l", Symlink, 0, "..")],
            "escapes the destination",
        ),
        (&[("h", Link, 0, "../secrets/x")], "escapes the destination"),
        (&[("c", Char, 0o644, "")], "is a device"),
        (&[("s", Regular, 0o4755, "")], "setuid"),
    ] {
        let message = served("a.tar", tar_of(entries), json!({})).await.err().unwrap();
        assert!(message.contains(reason), "{entries:?}: {message}");
    }
    let mut zip = zip_of("ab/x");
    for start in 0..zip.len() - 4 {
        if zip[start..].starts_with(b"ab/x") {
            zip[start..start + 2].copy_from_slice(b"..");
        }
    }
    assert!(
        served("a.zip", zip, json!({}))
            .await
            .err()
            .unwrap()
            .contains("contains '..'")
    );
    assert!(
        served("a", Vec::new(), json!({"RelativeDest": "../.."}))
            .await
            .err()
            .unwrap()
            .contains("escapes")
    );
}

#[test]
fn an_archive_stops_expanding_at_its_limits() {
    let sample = SampleTask::new(json!({}));
    let destination = ArtifactDestination {
        task: "t".into(),
        allocation: sample.path(""),
        path: "t/local".into(),
        is_file: false,
        abandoned: CancellationToken::new(),
    };
    let mut long_name = tar::Builder::new(Vec::new());
    long_name
        .append_data(&mut tar::Header::new_gnu(), "n".repeat(2 << 20), &[][..])
        .unwrap();
    for (bytes, kind, reason) in [
        (gzip(&[0; 2_000]), source::ArchiveKind::Gzip, "expands to more"),
        (
            long_name.into_inner().unwrap(),
            source::ArchiveKind::Tar,
            "archive header is too long",
        ),
    ] {
        std::fs::write(sample.path("download"), bytes).unwrap();
        let file = File::open(sample.path("download")).unwrap();
        let error = destination
            .writer("", 1_000)
            .unwrap()
            .download(file, "a", Some(kind))
            .unwrap_err();
        assert!(
            error.reason.contains(reason) && !sample.path("t/local/a").exists(),
            "{error:?}"
        );
    }
}

#[tokio::test]
async fn bad_sources_are_refused_by_name_and_without_their_secrets() {
    let wrong = json!({"GetterOptions": {"checksum": format!("sha256:{}", "0".repeat(64))}});
    let message = served("a?token=hidden", b"hello".to_vec(), wrong).await.err().unwrap();
    assert!(
        message.contains("got 2cf24dba5fb0a30e") && !message.contains("hidden"),
        "{message}"
    );
    assert!(
        served("a.tar.xz", Vec::new(), json!({}))
            .await
            .err()
            .unwrap()
            .contains("\"tar.xz\" are not supported")
    );
    for (source, scheme) in [
        ("s3::https://h/a", "s3"),
        ("file:///a", "file"),
        ("git::ssh://h/a", "ssh"),
        ("git@h:a", "ssh"),
    ] {
        let error = ArtifactSource::parse(source, &StringMap::new()).unwrap_err();
        assert!(error.reason.contains(&format!("scheme {scheme:?}")), "{error:?}");
    }
    assert_eq!(without_secrets("https://u:p@h/a?b"), "https://h/a");
    let short = ArtifactSource::parse("github.com/o/n//sub?ref=v1", &StringMap::new()).unwrap();
    assert_eq!(
        (
            short.is_git,
            &*short.address.url.target,
            &*short.folder,
            short.option("ref")
        ),
        (true, "/o/n.git", "sub", Some("v1"))
    );
}

#[tokio::test]
async fn an_artifact_stays_out_of_the_folders_of_other_tasks() {
    for destination in ["..", "../other/local"] {
        let error = served("a", Vec::new(), json!({"RelativeDest": destination})).await;
        assert!(error.err().unwrap().contains("outside the task's folder"));
    }
}

#[tokio::test]
async fn the_loopback_address_is_refused_under_a_name_that_needed_no_host_access() {
    let port = web_server(|_| ("200 OK".into(), Vec::new())).await;
    for scheme in ["http", "git::http"] {
        let error = downloaded(json!({"GetterSource": format!("{scheme}://127.1:{port}/a")})).await;
        assert!(error.err().unwrap().contains("resolves to the node's loopback address"));
    }
}

#[tokio::test]
async fn a_redirect_to_another_server_gets_no_headers() {
    let echo = web_server(|request| ("200 OK".into(), request.into())).await;
    let first = web_server(move |request| {
        let is_known = request.contains("x-token: r4") && request.contains("authorization: Basic dTpw");
        let location = match request.split(' ').nth(1) {
            Some("/d/a?sig=%2f") if is_known => "b".into(),
            Some("/d/b") if is_known => format!("http://127.0.0.1:{echo}/c"),
            _ => "/loop".into(),
        };
        (format!("302 Found\r\nlocation: {location}"), Vec::new())
    })
    .await;
    let source = format!("http://u:p@127.0.0.1:{first}/d/a?sig=%2f");
    let sample = downloaded(json!({"GetterSource": source, "GetterHeaders": {"X-Token": "${meta.rack}"}}))
        .await
        .unwrap();
    let request = sample.read("t/local/a");
    assert!(
        request.starts_with("GET /c ") && !request.contains("token") && !request.contains("Basic"),
        "{request}"
    );
    assert!(
        downloaded(json!({"GetterSource": source}))
            .await
            .err()
            .unwrap()
            .contains("redirects more than 10 times")
    );
}

#[tokio::test]
async fn a_repository_is_checked_out_at_its_ref() {
    let origin = tempfile::tempdir().unwrap();
    let script = "git init -q && mkdir d && echo one > d/a && git add . \
                  && c() { git -c user.name=n -c user.email=e commit -qam m; } \
                  && c && git tag v1 && echo two > d/a && c && git update-server-info";
    let mut shell = std::process::Command::new("sh");
    shell
        .args(["-c", script])
        .current_dir(&origin)
        .env_clear()
        .env("PATH", std::env::var("PATH").unwrap());
    assert!(shell.status().unwrap().success());
    let port = web_server(move |request| {
        let path = request.split([' ', '?']).nth(1).unwrap().trim_start_matches('/');
        std::fs::read(origin.path().join(path))
            .map_or(("404 Not Found".into(), Vec::new()), |body| ("200 OK".into(), body))
    })
    .await;
    let sample = downloaded(json!({"GetterSource": format!("git::http://127.0.0.1:{port}/.git//d?ref=v1")})).await;
    assert_eq!(sample.unwrap().read("t/local/a"), "one\n");
}
