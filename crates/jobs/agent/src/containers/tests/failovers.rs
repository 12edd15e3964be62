//! The calls of the engine when a task replaces one whose machine has died.

use super::*;
use crate::driver::{MirroredPlace, VolumeProvider};

/// Provides a mirrored volume that has files.
struct MountedMirror {
    is_still_provided: bool,
}

#[async_trait]
impl VolumeProvider for MountedMirror {
    async fn provide(&self, _: &TaskContext, _: &WantedVolume, _: TaskProgress<'_>) -> Result<String, TaskSetupError> {
        Ok("mirror".to_owned())
    }

    async fn mirrored(&self, _: &TaskContext, _: &str) -> Option<MirroredPlace> {
        Some(MirroredPlace {
            copy: "/copy".into(),
            files: "/copy/files".into(),
            is_direct: true,
        })
    }

    async fn guard(&self, _: &TaskContext, _: &[&String], _: TaskProgress<'_>) -> Result<Vec<String>, TaskSetupError> {
        Ok(Vec::new())
    }

    async fn is_still_provided(&self, _: &str) -> bool {
        self.is_still_provided
    }
}

#[tokio::test]
async fn a_replacement_only_creates_its_container_which_binds_the_folder_of_its_volume() {
    let machine = TestMachine::scripted();
    let mount = json!({"type": "volume", "source": "data", "target": "/data", "volume_options": {"no_copy": true}});
    let mut task = machine.task(json!({"Config": {"image": "db:latest", "mount": [mount]}}), 0);
    machine.drivers.pull_in_advance(&task).await.unwrap();
    let of = Arc::get_mut(&mut task.of).unwrap();
    Arc::make_mut(&mut of.allocation).previous = Some(WorkId(7));
    let prepare = async |is_still_provided| {
        machine.write("calls", "");
        let resources = AllocationResources {
            volumes: Some(Arc::new(MountedMirror { is_still_provided })),
            ..AllocationResources::default()
        };
        let place = machine.drivers.starts.place(drop);
        machine.drivers.prepare(&task, &resources, &place, &drop).await
    };
    prepare(true).await.unwrap();
    let [create] = &machine.calls("")[..] else {
        panic!("{}", machine.read("calls"))
    };
    for flag in [
        "--mount=type=bind,target=/data,source=/copy/files",
        "--label=dev.revoada.mirror=used",
    ] {
        assert!(create.split(' ').any(|word| word == flag), "{create}");
    }

    let error = prepare(false).await.unwrap_err();
    assert!(error.message.contains("was unmounted"), "{error}");
    assert_eq!((machine.calls("pull").len(), machine.calls("rm").len()), (1, 1));
}
