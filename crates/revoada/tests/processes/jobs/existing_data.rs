//! Files whose data exists already: in an external volume, in a claim, in a former volume, or in this machine's engine.

use super::JobsRig;
use super::rig::printed;

/// Runs `revoada` with these words, checks its exit code, and returns both its outputs.
#[track_caller]
fn exits(rig: &JobsRig, code: i32, words: &str) -> String {
    let output = rig.command(0, &Vec::from_iter(words.split(' '))).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{words}\n{}", printed(&output));
    printed(&output)
}

#[tokio::test]
async fn a_file_that_names_a_missing_volume_is_refused_with_the_commands_that_provide_it() {
    let mut rig = JobsRig::prepare("solo", 1);
    rig.start().await;
    rig.file(
        "compose.yaml",
        "name: shop\nservices: {db: {image: localhost/pg, volumes: ['rows:/d']}}\nvolumes: {rows: {external: true}}",
    );
    rig.file(
        "claim.yaml",
        "apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {name: rows}\nspec: {volumeName: old}\n",
    );
    for words in ["deploy --yes", "apply -f compose.yaml", "apply -f claim.yaml"] {
        let refusal = exits(&rig, 2, words);
        for verb in ["import", "adopt", "create"] {
            assert!(refusal.contains(&format!("revoada volume {verb} rows")), "{refusal}");
        }
    }
    exits(&rig, 1, "job status shop");
    exits(&rig, 1, "get PersistentVolumeClaim rows");
}
