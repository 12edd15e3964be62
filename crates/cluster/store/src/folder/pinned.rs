//! The bytes and the names of the folder backend's files.

use std::collections::BTreeMap;
use std::fs;

use revoada_core::resource::{Resource, ResourceFormat};

use super::*;
use crate::backend::{ApplyRequest, ListRequest, StoreBackend};
use crate::pinned_file::compare_pinned;
use crate::resources::KindFilter;

fn open(path: &Path) -> FolderBackend {
    let path = path.to_owned();
    FolderBackend::open(&FolderConfig { path }).unwrap()
}

fn resource(format: ResourceFormat, document: &'static str) -> Resource {
    Resource::parse(Bytes::from_static(document.as_bytes()), format).unwrap()
}

/// Returns the files below `root` except the lock, which contains a process id.
fn files(root: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut files = BTreeMap::new();
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if !path.ends_with("lock") {
                let name = path.strip_prefix(root).unwrap().to_str().unwrap();
                files.insert(name.to_owned(), fs::read(&path).unwrap());
            }
        }
    }
    files
}

async fn all(folder: &FolderBackend) -> Vec<crate::resources::StoredResource> {
    folder.list(ListRequest::of(KindFilter::ANY)).await.unwrap().items
}

#[tokio::test]
async fn the_files_of_a_folder_are_pinned() {
    let json = r#"{"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "namespace": "prod"}}"#;
    let yaml = "kind: Node\nmetadata: {name: n1}\n";
    let gone = "kind: Node\nmetadata: {name: n2}\n";
    let written = tempfile::tempdir().unwrap();
    let backend = open(written.path());
    for resource in [
        resource(ResourceFormat::Json, json),
        resource(ResourceFormat::Yaml, yaml),
        resource(ResourceFormat::Yaml, gone),
    ] {
        backend.apply(ApplyRequest::one(resource)).await.unwrap();
    }
    let gone = resource(ResourceFormat::Yaml, gone).reference;
    backend.delete(&gone, None).await.unwrap();
    let stored = tempfile::tempdir().unwrap();
    compare_pinned("folder.txt", |file| {
        for (name, bytes) in files(written.path()) {
            let path = stored.path().join(&name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, file.written(&name, &bytes)).unwrap();
        }
    });
    assert_eq!(all(&open(stored.path())).await, all(&backend).await);
}

#[test]
fn the_names_of_files_are_pinned() {
    let reference = |group: &str, kind: &str, namespace: &str, name: &str| ResourceRef {
        group: group.to_owned(),
        kind: kind.to_owned(),
        namespace: namespace.to_owned(),
        name: name.to_owned(),
    };
    let long = "n".repeat(250);
    let cases = [
        ("with a group", reference("apps", "Deployment", "prod", "web")),
        ("without a namespace", reference("", "Node", "", "n1")),
        ("with other characters", reference("", "A", "a b", ".x:Y.z.é.")),
        ("with the name of a device", reference("", "A", "NUL", "com1.x")),
        ("with a long name", reference("", "A", "", &long)),
    ];
    compare_pinned("folder-names.txt", |file| {
        for (name, reference) in cases {
            file.written(name, ResourceFilePath::of(&reference).to_string().as_bytes());
        }
    });
}
