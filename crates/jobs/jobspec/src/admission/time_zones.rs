//! The mounts of a node's time zone, which many Compose files have, and which need no host access.
//!
//! They have to be read-only, without options that relabel, fill or share a path of the node.

use revoada_scheduler::{TIME_ZONE_FOLDER, is_time_zone_path};
use serde_json::{Map, Value};

use super::drivers::option_blocks;

/// Returns true for `SOURCE:TARGET:ro` with such a source. The text has no variables.
pub(super) fn is_time_zone_volume(volume: &str) -> bool {
    matches!(volume.split(':').collect::<Vec<_>>()[..], [source, _, "ro"] if is_time_zone_path(source))
}

/// The same for a block `mount`.
pub(super) fn is_time_zone_mount(mount: &Map<String, Value>) -> bool {
    let is_plain_option = |(key, value): (&String, &Value)| match key.as_str() {
        "create_host_path" => true,
        "propagation" => value == "private" || value == "rprivate",
        "beneath" => value == TIME_ZONE_FOLDER,
        _ => false,
    };
    let has_all = ["type", "source", "readonly"]
        .iter()
        .all(|key| mount.contains_key(*key));
    has_all
        && mount.iter().all(|(key, value)| match key.as_str() {
            "type" => value == "bind",
            "source" => value.as_str().is_some_and(is_time_zone_path),
            "target" => true,
            "readonly" => value == true,
            "bind_options" => {
                option_blocks(value).is_some_and(|blocks| blocks.into_iter().flatten().all(is_plain_option))
            }
            _ => false,
        })
}

#[cfg(test)]
mod tests {
    use revoada_scheduler::JobDocument;
    use serde_json::{Value, json};

    fn is_harmless(config: &Value) -> bool {
        let job = json!({"TaskGroups": [{"Tasks": [{"Driver": "docker", "Config": config}]}]});
        crate::host_options(&JobDocument::parse(job).unwrap()).is_empty()
    }

    #[test]
    fn only_read_only_mounts_of_the_time_zone_need_no_host_access() {
        for (volume, expected) in [
            ("/etc/localtime:/etc/localtime:ro", true),
            ("/etc/timezone:/etc/timezone:ro", true),
            ("/usr/share/zoneinfo:/zones:ro", true),
            ("/usr/share/zoneinfo/Etc/GMT+1:/etc/localtime:ro", true),
            ("/etc/localtime:/etc/localtime", false),
            ("/etc/localtime:/etc/localtime:ro,Z", false),
            ("/etc/localtime/a:/a:ro", false),
            ("/usr/share/zoneinfo/../../../etc:/a:ro", false),
            ("/usr/share/zoneinfo/${ZONE}:/a:ro", false),
            ("/usr/share/zoneinfo-more:/a:ro", false),
            ("/etc/passwd:/a:ro", false),
        ] {
            assert_eq!(is_harmless(&json!({"volumes": [volume]})), expected, "{volume}");
        }
        for (readonly, options, expected) in [
            (true, json!({"create_host_path": true, "propagation": "rprivate"}), true),
            (false, json!({}), false),
            (true, json!({"chown": true}), false),
            (true, json!({"propagation": "rshared"}), false),
            (true, json!({"beneath": "/srv"}), false),
        ] {
            let mount = json!({
                "type": "bind", "source": "/etc/localtime", "target": "/t", "readonly": readonly, "bind_options": [options],
            });
            assert_eq!(is_harmless(&json!({"mount": [mount]})), expected, "{mount}");
        }
    }
}
