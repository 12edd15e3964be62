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
