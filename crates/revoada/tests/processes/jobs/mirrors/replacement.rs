//! Imports and conversions that must not cost a mirrored volume its data.

use super::*;

impl Shop {
    fn shell(&self, script: &str) {
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(self.rig.cluster.path());
        succeeds(command.output().unwrap());
    }

    /// Returns the message of an import that fails.
    fn refuses_import(&self, archive: &str) -> String {
        let import = ["volume", "import", "shop_db", "--from", archive, "--yes"];
        let output = self.rig.command(0, &import).output().unwrap();
        assert!(!output.status.success(), "{}", printed(&output));
        printed(&output)
    }
}

/// Makes an archive with more files than a volume of 64 MiB has inodes. The service logs the names at the top.
const MANY_FILES: &str = "mkdir -p many/below; printf xxxxxx > many/starts; (cd many/below; seq 6000 | xargs touch)
    tar -C many -cf many.tar .";

#[tokio::test]
async fn a_service_runs_on_through_imports_that_fail_and_restarts_once_for_one_that_works() {
    if !has_own_mounts() {
        return;
    }
    let shop = Shop::start().await;
    shop.apply(COMPOSE).await;
    let (writer, _) = shop.mirrored(0).await;
    shop.writes(writer).await;

    shop.shell(MANY_FILES);
    let message = shop.refuses_import("many.tar");
    assert!(message.contains("volume grow shop_db --size 128MiB"), "{message}");
    let message = shop.refuses_import("/dev/zero");
    assert!(message.contains("zeros behind its end"), "{message}");
    shop.writes(writer).await;
    assert_eq!(shop.starts(), 1);

    shop.shell("rm -r many/below; tar -C many -cf few.tar .");
    shop.rig
        .revoada(0, &["volume", "import", "shop_db", "--from", "few.tar", "--yes"]);
    shop.comes_to_say(0, &["logs", "job/shop"], "start 7 found 0").await;
    shop.mirrored(0).await;
}

#[tokio::test]
#[ignore = "long: cargo xtask test --long"]
async fn a_conversion_into_too_small_a_volume_is_refused_before_the_service_stops() {
    if !has_own_mounts() {
        return;
    }
    let shop = Shop::start().await;
    shop.shell(MANY_FILES);
    shop.runs(0, &["volume", "import", "shop_db", "--from", "many.tar"])
        .await;
    shop.apply(&COMPOSE.replace("x-revoada: { size: 64MiB, copies: 2 }", "{}"))
        .await;
    shop.writes(0).await;

    shop.rig.file("small.yaml", COMPOSE);
    let refusal = shop.says(0, &["apply", "-f", "small.yaml"]);
    assert!(refusal.contains("give it a larger size, such as 128MiB"), "{refusal}");
    shop.writes(0).await;
    assert_eq!(shop.starts(), 1);

    shop.apply(&COMPOSE.replace("64MiB", "128MiB")).await;
    shop.mirrored(0).await;
    shop.comes_to_say(0, &["logs", "job/shop"], "start 8").await;
}

#[tokio::test]
#[ignore = "long: cargo xtask test --long"]
async fn the_volumes_of_a_service_become_ordinary_in_one_stop_and_keep_their_files() {
    if !has_own_mounts() {
        return;
    }
    let shop = Shop::start().await;
    let both =
        COMPOSE.replace("db:/state", "db:/state, logs:/logs") + "  logs:\n    x-revoada: { size: 64MiB, copies: 2 }\n";
    shop.apply(&both).await;
    shop.comes_to_say(0, &["logs", "job/shop"], "acked").await;
    let unmirror = ["volume", "unmirror", "shop_db", "--yes"];
    let refusal = shop.says(0, &unmirror);
    assert!(refusal.contains("x-revoada"), "{refusal}");

    shop.apply(&both.replace("x-revoada: { size: 64MiB, copies: 2 }", "{}"))
        .await;
    shop.comes_to_say(0, &["logs", "job/shop"], "start 2").await;
    let question = shop.says(0, &unmirror[..3]);
    assert!(
        question.contains("shop_db and shop_logs") && question.contains("--yes"),
        "{question}"
    );
    let node = shop.rig.node_of(&shop.rig.runs(0, "shop", 1).await[0]);
    let acked = shop.acked(node);
    let done = shop.rig.revoada(0, &unmirror);
    assert_eq!(done.matches("an ordinary volume on").count(), 2, "{done}");
    shop.comes_to_say(0, &["logs", "job/shop"], "start 3").await;
    assert!(shop.logged(node, "found").into_iter().max() >= Some(acked));
    until("the copies are deleted", 3 * PATIENCE, async || {
        let folders = shop
            .rig
            .cluster
            .nodes
            .iter()
            .map(|node| node.config.folder.join(JobsConfig::FOLDER));
        let copies = folders
            .flat_map(|folder| fs::read_dir(folder.join("mirrors")))
            .flatten()
            .flatten();
        let left = Vec::from_iter(
            copies
                .map(|copy| copy.path())
                .filter(|copy| copy.join("volume.json").exists()),
        );
        left.is_empty().then_some(()).ok_or(format!("{left:?}"))
    })
    .await;
    assert_eq!(shop.starts(), 3);
}
