//! The differences between two versions of a job, by service, and without values that look secret.
//!
//! Each version is first reduced to an outline whose groups and tasks go by name, so that a path reads `web.image`.

use revoada_core::go_syntax::format_duration_ns;
use revoada_core::resource::ResourceRef;
use revoada_core::versions::{ContentDifferences, MASKED};
use revoada_scheduler::{RecordedImage, SHARE_OPTIONS};
use serde_json::{Map, Value};

/// The fields of a job that the cluster sets, and those that its groups repeat.
const SERVER_FIELDS: &str = "CreateIndex DispatchIdempotencyToken JobModifyIndex ModifyIndex Payload Stable Status \
                             StatusDescription SubmitTime TaskGroups Update Version";
/// The ends of the names of fields that hold nanoseconds.
const DURATIONS: [&str; 8] = [
    "Deadline", "Delay", "Grace", "Interval", "Splay", "Stagger", "Time", "Timeout",
];
/// Parts of a name, in lower case, that mark its value as secret.
const SECRET_WORDS: [&str; 9] = [
    "auth",
    "credential",
    "key",
    "pass",
    "private",
    "pwd",
    "salt",
    "secret",
    "token",
];

/// Compares two jobs in Nomad's JSON.
pub fn job_differences(from: &Value, to: &Value) -> ContentDifferences {
    let [mut old, mut new] = [from, to].map(groups_of);
    summarize_missing(&mut old, &new);
    summarize_missing(&mut new, &old);
    let reference = ResourceRef {
        group: String::new(),
        kind: "Job".to_owned(),
        namespace: String::new(),
        name: String::new(),
    };
    let compare =
        |from: Map<_, _>, to: Map<_, _>| ContentDifferences::between(&reference, Some(&from.into()), Some(&to.into()));
    let (mut all, own) = (compare(old, new), compare(own_fields(from), own_fields(to)));
    // The first name in the path of a group's field is the group's, which says nothing about the value.
    let skipped = std::iter::repeat_n(1, all.fields.len()).chain(std::iter::repeat(0));
    all.fields.extend(own.fields);
    all.omitted += own.omitted;
    for (field, skipped) in all.fields.iter_mut().zip(skipped) {
        // Nobody reads an encoded file, and the passwords in it would escape the masks.
        let is_file = field.path.ends_with(".base64");
        let is_of_share = field.path.contains(SHARE_OPTIONS) && field.path.ends_with(".o");
        let is_secret = is_file || is_of_share || field.path.split(['.', '[']).skip(skipped).any(is_secret_name);
        for value in [&mut field.from, &mut field.to].into_iter().flatten() {
            match &*value {
                _ if is_secret => *value = MASKED.into(),
                Value::String(text) => *value = without_passwords(text).into(),
                _ => {}
            }
        }
    }
    all
}

fn own_fields(job: &Value) -> Map<String, Value> {
    let mut fields = outline(job);
    fields.retain(|name, _| !SERVER_FIELDS.split_whitespace().any(|listed| listed == name));
    fields
}

/// Returns the outlines of a job's groups by name. The fields of a group's only task are the group's own.
fn groups_of(job: &Value) -> Map<String, Value> {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let name = |block: &Value| block["Name"].as_str().unwrap_or_default().to_owned();
    let mut groups = Map::new();
    for group in list(&job["TaskGroups"]) {
        let (mut fields, tasks) = (outline(&group), list(&group["Tasks"]));
        fields.shift_remove("Tasks");
        for task in &tasks {
            let mut own = task_outline(task);
            own.retain(|field, value| fields.get(field) != Some(value));
            if tasks.len() > 1 {
                fields.insert(name(task), own.into());
                continue;
            }
            for (field, value) in own {
                let field = if fields.contains_key(&field) {
                    format!("Task{field}")
                } else {
                    field
                };
                fields.insert(field, value);
            }
        }
        groups.insert(name(&group), fields.into());
    }
    groups
}

/// Returns the outline of a task, with the options of its driver and the digest of its image among its own fields.
fn task_outline(task: &Value) -> Map<String, Value> {
    let (mut task, mut fields) = (task.clone(), outline(&task["Config"]));
    if let Some(recorded) = RecordedImage::take_from(&mut task) {
        fields.insert("build".to_owned(), recorded.digest().into());
    }
    fields.extend(outline(&task).into_iter().filter(|(field, _)| field != "Config"));
    fields
}

/// Replaces each group that the other version lacks by a few words, instead of all its defaults.
fn summarize_missing(groups: &mut Map<String, Value>, others: &Map<String, Value>) {
    for (_, group) in groups.iter_mut().filter(|(name, _)| !others.contains_key(*name)) {
        let image = group["image"].as_str().map(|image| format!(" with the image {image}"));
        *group = format!("a service{}", image.unwrap_or_default()).into();
    }
}

/// Returns the fields of a block that are not empty, with durations as text.
fn outline(block: &Value) -> Map<String, Value> {
    let field = |(name, value): (&String, &Value)| {
        let value = match value {
            Value::Null => return None,
            Value::Array(items) if items.is_empty() => return None,
            Value::Array(items) if items.iter().all(Value::is_object) => items.iter().map(outline).collect(),
            Value::Object(_) => Some(outline(value)).filter(|fields| !fields.is_empty())?.into(),
            _ => match value
                .as_u64()
                .filter(|_| DURATIONS.iter().any(|end| name.ends_with(end)))
            {
                Some(ns) => format_duration_ns(ns).into(),
                None => value.clone(),
            },
        };
        Some((name.clone(), value))
    };
    block.as_object().into_iter().flatten().filter_map(field).collect()
}

pub(crate) fn is_secret_name(name: &str) -> bool {
    let name = name.to_lowercase();
    SECRET_WORDS.iter().any(|word| name.contains(word))
}

/// Masks the password in each URL of a text, and the rest of each line after `NAME=` or `NAME: ` with a secret name.
pub(crate) fn without_passwords(text: &str) -> String {
    let mask_line = |line: &str| {
        let mut pieces = line.split("://");
        let mut masked = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            let word = piece.split(char::is_whitespace).next().unwrap_or_default();
            masked += "://";
            match word.find(':').zip(word.rfind('@')).filter(|(colon, at)| colon < at) {
                Some((colon, at)) => masked.extend([&piece[..=colon], MASKED, &piece[at..]]),
                None => masked += piece,
            }
        }
        let mut signs = masked
            .match_indices('=')
            .chain(masked.match_indices(": "))
            .collect::<Vec<_>>();
        signs.sort_unstable();
        let is_secret = |at: usize| masked[..at].split_whitespace().next_back().is_some_and(is_secret_name);
        match signs.into_iter().find(|(at, _)| is_secret(*at)) {
            Some((at, sign)) => format!("{}{sign}{MASKED}", &masked[..at]),
            None => masked.clone(),
        }
    };
    text.split('\n').map(mask_line).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_new_build_under_the_same_tag_is_one_short_line() {
        let job = |digest: &str| {
            let task = json!({"Config": {"image": "web"}, "Meta": {"revoada.image": format!("web@sha256:{digest}")}});
            json!({"TaskGroups": [{"Name": "web", "Tasks": [task]}]})
        };
        let found = job_differences(&job("aa"), &job("bb")).fields;
        let lines: Vec<_> = found.iter().map(|field| (&*field.path, field.to.clone())).collect();
        assert_eq!(lines, [("web.build", Some("sha256:bb".into()))]);
    }

    #[test]
    fn the_content_of_a_mounted_file_is_masked() {
        let job = |content: &str| {
            let task = json!({"Config": {"mount": [{"files": [{"path": "a", "base64": content}]}]}});
            json!({"TaskGroups": [{"Name": "web", "Tasks": [task]}]})
        };
        let found = job_differences(&job("b2xk"), &job("bmV3")).fields;
        let values: Vec<_> = found
            .iter()
            .map(|field| (field.from.clone(), field.to.clone()))
            .collect();
        assert_eq!(values, [(Some(Value::from(MASKED)), Some(Value::from(MASKED)))]);
    }

    #[test]
    fn differences_go_by_service_and_hide_what_looks_secret() {
        let group = |name: &str, n: u64| {
            let config = json!({"image": format!("web:{n}"), "auth": [{"password": format!("hunter{n}")}]});
            let env = json!({
                "DB_PASSWORD": format!("hunter{n}"), "URL": format!("pg://app:hunter{n}@db/{n}"),
                "FLAGS": format!("-v{n} --token=hunter{n}"),
            });
            let task =
                json!({"Name": name, "Config": config, "Env": env, "KillTimeout": n * 1_000_000_000, "Meta": null});
            json!({"Name": name, "Count": n, "Tasks": [task]})
        };
        let old = json!({"Version": 0, "Stop": false, "TaskGroups": [group("keycloak", 1)]});
        let new = json!({"Version": 1, "Stop": true, "TaskGroups": [group("cache", 1), group("keycloak", 2)]});
        let found = job_differences(&old, &new);
        let plain = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let added = found
            .fields
            .iter()
            .filter_map(|field| Some(format!("{}: {}", field.path, plain(field.to.as_ref()?))));
        let (added, text) = (added.collect::<Vec<_>>(), json!(found).to_string());
        let expected = [
            "keycloak.Count: 2",
            "keycloak.image: web:2",
            "keycloak.auth[0].password: (masked)",
            "keycloak.Env.DB_PASSWORD: (masked)",
            "keycloak.Env.URL: pg://app:(masked)@db/2",
            "keycloak.Env.FLAGS: -v2 --token=(masked)",
            "keycloak.KillTimeout: 2s",
            "cache: a service with the image web:1",
            "Stop: true",
        ];
        assert_eq!(added, expected);
        assert!(!text.contains("hunter"), "{text}");
    }
}
