//! CSI's Node service: the calls by which the kubelet mounts a volume for a Pod, measures it, and unmounts it.
//!
//! The kubelet repeats a call that fails, and shows the message as an event of the Pod. It applies a Pod's `fsGroup` itself.

use std::path::{Path, PathBuf};
use std::time::Duration;

use revoada_system::task;
use rustix::io::Errno;
use tonic::Status;

use super::messages::{
    AccessMode, CapabilityRpc, NodeGetCapabilitiesResponse, NodeGetVolumeStatsResponse, NodePublishVolumeRequest,
    NodeServiceCapability, PublishedVolume, VolumeUsage,
};
use super::pods;
use crate::api::KubernetesClient;
use crate::volume_store::{MountingPod, PodPause, PublishRequest, VolumeHandle, VolumeStore, VolumeStoreError};
use crate::{KubernetesHost, in_full};

/// The longest wait for a volume's data in one call. The Pod then gets an event that says what it waits for. A shorter
/// time would slow a failover down, because the kubelet doubles its pause after each call.
const PUBLISH_PATIENCE: Duration = Duration::from_secs(30);

pub(super) fn capabilities() -> NodeGetCapabilitiesResponse {
    let kind = CapabilityRpc::GET_VOLUME_STATS;
    let rpc = Some(CapabilityRpc { kind });
    NodeGetCapabilitiesResponse {
        capabilities: vec![NodeServiceCapability { rpc }],
    }
}

pub(super) async fn publish(
    host: &KubernetesHost,
    store: &dyn VolumeStore,
    asked: NodePublishVolumeRequest,
) -> Result<(), Status> {
    let mut request = validate(&asked)?;
    let unread = |why: String| Status::unavailable(format!("cannot read the probes of the Pod: {why}"));
    let api = KubernetesClient::of_kubelet(host).map_err(|error| unread(in_full(&error)))?;
    let api = api.ok_or_else(|| unread("this machine has no credentials yet".to_owned()))?;
    let pod = api.get(&pods::path_of(&request.pod)).await;
    let pod = pod.map_err(|error| unread(in_full(&error)))?;
    if pod["metadata"]["uid"] != request.pod.uid {
        return Err(Status::failed_precondition("the Pod was deleted"));
    }
    request.pause = pods::pause_of(&pod);
    store.publish(request, PUBLISH_PATIENCE).await.map_err(status_of)
}

pub(super) async fn unpublish(store: &dyn VolumeStore, asked: PublishedVolume) -> Result<(), Status> {
    store.unpublish(&absolute(&asked.path)?).await.map_err(status_of)
}

/// Measures the file system of a mounted volume. That of a `local` volume is the node's disk.
pub(super) async fn statistics(asked: PublishedVolume) -> Result<NodeGetVolumeStatsResponse, Status> {
    let path = absolute(&asked.path)?;
    let measured = task::blocking(move || rustix::fs::statvfs(path)).await;
    let measured = measured.map_err(|error| match error {
        Errno::NOENT => Status::not_found(format!("no volume is mounted at {}", asked.path)),
        _ => Status::internal(format!("cannot measure {}: {error}", asked.path)),
    })?;
    let usage = |unit, each: u64, total: u64, free: u64, available: u64| {
        let amount = |count: u64| i64::try_from(count.saturating_mul(each)).unwrap_or(i64::MAX);
        VolumeUsage {
            available: amount(available),
            total: amount(total),
            used: amount(total.saturating_sub(free)),
            unit,
        }
    };
    let (blocks, files) = (measured.f_blocks, measured.f_files);
    let bytes = usage(
        VolumeUsage::BYTES,
        measured.f_frsize,
        blocks,
        measured.f_bfree,
        measured.f_bavail,
    );
    let inodes = usage(VolumeUsage::INODES, 1, files, measured.f_ffree, measured.f_favail);
    Ok(NodeGetVolumeStatsResponse {
        usage: vec![bytes, inodes],
    })
}

/// Refuses what only a PersistentVolume that was written by hand can ask for. The request does not pause its Pod yet.
fn validate(asked: &NodePublishVolumeRequest) -> Result<PublishRequest, Status> {
    let refused = |why: &str| Status::invalid_argument(why);
    let id = &asked.volume_id;
    let handle = VolumeHandle::parse(id).ok_or_else(|| {
        refused(&format!(
            "the volumeHandle {id:?} is not NAMESPACE/NAME of a volume in `revoada volume list`"
        ))
    })?;
    let capability = asked.volume_capability.as_ref();
    let Some(mount) = capability.and_then(|capability| capability.mount.as_ref()) else {
        return Err(refused("a volume is not a block device: use volumeMode Filesystem"));
    };
    if !mount.mount_flags.is_empty() {
        return Err(refused(
            "mountOptions are not supported: remove them from the PersistentVolume",
        ));
    }
    let access = capability.and_then(|capability| capability.access_mode.as_ref());
    if access.is_none_or(|access| access.mode != AccessMode::SINGLE_NODE_WRITER) {
        return Err(refused(
            "only one node can mount a volume: use the access mode ReadWriteOnce",
        ));
    }
    let of_pod = |field: &str| {
        let value = asked.volume_context.get(&format!("csi.storage.k8s.io/pod.{field}"));
        let missing = || refused("the CSIDriver lacks podInfoOnMount: delete it, and revoada creates it again");
        value.cloned().ok_or_else(missing)
    };
    Ok(PublishRequest {
        handle,
        target: absolute(&asked.target_path)?,
        is_read_only: asked.readonly,
        pod: MountingPod {
            namespace: of_pod("namespace")?,
            name: of_pod("name")?,
            uid: of_pod("uid")?,
        },
        pause: PodPause::Never,
    })
}

fn absolute(path: &str) -> Result<PathBuf, Status> {
    match Path::new(path).is_absolute() {
        true => Ok(path.into()),
        false => Err(Status::invalid_argument(format!("the path {path:?} is not absolute"))),
    }
}

fn status_of(error: VolumeStoreError) -> Status {
    match error {
        VolumeStoreError::NotLeading | VolumeStoreError::Waiting(_) => Status::unavailable(error.to_string()),
        VolumeStoreError::Refused(why) => Status::failed_precondition(why),
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use tonic::Code;

    use super::*;

    /// Encodes a field that has a length, without the generated code.
    fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
        [&[number << 3 | 2, u8::try_from(bytes.len()).unwrap()], bytes].concat()
    }

    fn asked(id: &str, access_type: &[u8], mode: u8) -> NodePublishVolumeRequest {
        let capability = [access_type, &field(3, &[8, mode])].concat();
        let mut bytes = [
            field(1, id.as_bytes()),
            field(4, b"/t"),
            field(5, &capability),
            vec![6 << 3, 1],
        ]
        .concat();
        for key in ["namespace", "name", "uid"] {
            let name = format!("csi.storage.k8s.io/pod.{key}");
            bytes.extend(field(
                8,
                &[field(1, name.as_bytes()), field(2, key.as_bytes())].concat(),
            ));
        }
        NodePublishVolumeRequest::decode(&*bytes).unwrap()
    }

    #[test]
    fn a_request_names_its_volume_its_target_and_its_pod() {
        let request = validate(&asked("shop/db", &field(2, b""), 1)).unwrap();
        assert_eq!(request.handle.to_string(), "shop/db");
        assert_eq!((request.target, request.is_read_only), ("/t".into(), true));
        assert_eq!(pods::path_of(&request.pod), "/api/v1/namespaces/namespace/pods/name");
    }

    #[test]
    fn blocks_options_several_nodes_and_bad_handles_are_refused() {
        for (request, named) in [
            (asked("db", &field(2, b""), 1), "NAMESPACE/NAME"),
            (asked("shop/db", &field(1, b""), 1), "Filesystem"),
            (asked("shop/db", &field(2, &field(2, b"noexec")), 1), "mountOptions"),
            (asked("shop/db", &field(2, b""), 5), "ReadWriteOnce"),
        ] {
            let status = validate(&request).unwrap_err();
            assert!(status.message().contains(named), "{status}");
        }
    }

    #[tokio::test]
    async fn statistics_have_bytes_and_inodes_and_need_the_folder() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().display().to_string();
        let usage = statistics(PublishedVolume { path: path.clone() }).await.unwrap().usage;
        assert_eq!((usage[0].unit, usage[1].unit), (1, 2));
        assert!(usage[0].total > 0 && usage[0].used + usage[0].available <= usage[0].total);
        drop(folder);
        assert_eq!(
            statistics(PublishedVolume { path }).await.unwrap_err().code(),
            Code::NotFound
        );
    }
}
