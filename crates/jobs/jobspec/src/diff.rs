//! The differences between two versions of a job, as `nomad job plan` and `nomad job history -p` print them.
//!
//! Both versions have all defaults, so one walk over their JSON finds every change. An object that changed lists its other fields
//! too, as context. Rejected: a function for each block, as in Nomad, where a new field is silently missing from plans.

use std::collections::{BTreeMap, BTreeSet};

use revoada_scheduler::{GroupUpdates, JobVersion};
use serde_json::{Map, Value, json};

use crate::admission::{items, text};

/// Fields that are not shown.
const HIDDEN_FIELDS: &str = "ID ParentID DispatchIdempotencyToken ConsulToken ConsulNamespace VaultToken VaultNamespace \
                             NomadTokenID Target Stagger Device CIDR IP TaskGroups Tasks";
/// Maps whose entries are fields of their owner, as in `Env[HOME]`.
const FLAT_MAPS: &str = "Meta Env CanaryMeta TaggedAddresses GetterOptions GetterHeaders";
/// The fields and objects of a task that change without a new allocation.
const IN_PLACE: &str = "KillTimeout KillSignal Leader ShutdownDelay LogConfig Service Constraint RestartPolicy";

/// Lists of blocks: the name of one, and the field by which an edited one is recognized.
const BLOCK_LISTS: [(&str, &str, &str); 13] = [
    ("Constraints", "Constraint", ""),
    ("Affinities", "Affinity", ""),
    ("Spreads", "Spread", "Attribute"),
    ("SpreadTarget", "SpreadTarget", "Value"),
    ("Networks", "Network", ""),
    ("ReservedPorts", "Static Port", "Label"),
    ("DynamicPorts", "Dynamic Port", "Label"),
    ("Services", "Service", "Name"),
    ("Checks", "Check", "Name"),
    ("Volumes", "Volume", "Name"),
    ("VolumeMounts", "VolumeMount", "Destination"),
    ("Artifacts", "Artifact", "RelativeDest"),
    ("Templates", "Template", "DestPath"),
];

fn is_in(names: &str, name: &str) -> bool {
    names.split(' ').any(|listed| listed == name)
}

/// Returns Nomad's `JobDiff` between two versions, with the annotations of a plan if `updates` are given.
pub fn diff_jobs(
    old: Option<&JobVersion>,
    new: &JobVersion,
    updates: Option<&BTreeMap<String, GroupUpdates>>,
) -> Value {
    let whole = |version: &JobVersion| {
        let mut job = version.job.to_value();
        if let Some(fields) = job.as_object_mut() {
            // The groups show it, each with its own.
            fields.shift_remove("Update");
            fields.insert("Stop".to_owned(), version.stop.into());
        }
        job
    };
    let id = &new.job.id;
    let (old, new) = (old.map_or(Value::Null, whole), whole(new));
    let groups = pairs(&old["TaskGroups"], &new["TaskGroups"], "Name").into_iter();
    let groups = groups.map(|(old, new)| diff_group(old, new, updates)).collect();
    let mut diff = diff_level(&old, &new, Some(("TaskGroups", groups)));
    diff["ID"] = id.as_str().into();
    diff
}

fn diff_group(old: &Value, new: &Value, updates: Option<&BTreeMap<String, GroupUpdates>>) -> Value {
    let tasks = pairs(&old["Tasks"], &new["Tasks"], "Name")
        .into_iter()
        .map(|(old_task, new_task)| {
            let mut task = named(diff_level(old_task, new_task, None), old_task, new_task);
            let annotation = updates.and_then(|_| task_annotation(&task, old, new));
            task["Annotations"] = annotation.map(|annotation| vec![annotation]).into();
            task
        });
    let mut group = named(diff_level(old, new, Some(("Tasks", tasks.collect()))), old, new);
    let counts = updates.and_then(|updates| updates.get(text(&group["Name"])));
    group["Updates"] = counts.map_or(Value::Null, update_counts);
    for field in group["Fields"].as_array_mut().into_iter().flatten() {
        if updates.is_some() && field["Name"] == "Count" {
            let grows = new["Count"].as_u64() > old["Count"].as_u64();
            field["Annotations"] = json!([if grows { "forces create" } else { "forces destroy" }]);
        }
    }
    group
}

/// Makes the name of a group or a task the name of its diff, and no field of it.
fn named(mut diff: Value, old: &Value, new: &Value) -> Value {
    diff["Name"] = if new.is_null() { old } else { new }["Name"].clone();
    let fields = items(&diff["Fields"]).iter().filter(|field| field["Name"] != "Name");
    diff["Fields"] = list_or_null(fields.cloned().collect());
    diff
}

fn update_counts(counts: &GroupUpdates) -> Value {
    let all = [
        ("ignore", counts.ignore),
        ("create", counts.place),
        ("migrate", counts.migrate),
        ("destroy", counts.stop),
        ("canary", counts.canary),
        ("in-place update", counts.in_place),
        ("create/destroy update", counts.destructive),
    ];
    all.into_iter().filter(|&(_, count)| count > 0).collect()
}

fn task_annotation(task: &Value, old_group: &Value, new_group: &Value) -> Option<&'static str> {
    let mut changes = items(&task["Fields"]).iter().chain(items(&task["Objects"]));
    Some(match text(&task["Type"]) {
        "None" => return None,
        _ if old_group.is_null() => "forces create",
        _ if new_group.is_null() => "forces destroy",
        "Edited" if changes.all(|change| is_in(IN_PLACE, text(&change["Name"]))) => "forces in-place update",
        _ => "forces create/destroy update",
    })
}

/// Compares a job, a group or a task, which list only the fields that changed.
fn diff_level(old: &Value, new: &Value, children: Option<(&str, Vec<Value>)>) -> Value {
    let mut fields = diff_fields(&own_fields(old), &own_fields(new));
    fields.retain(is_change);
    let objects = diff_objects(old, new);
    let has_changed_child = children.iter().any(|(_, children)| children.iter().any(is_change));
    let kind = change_kind(old, new, has_changed_child || !fields.is_empty() || !objects.is_empty());
    let mut diff = json!({"Type": kind, "Fields": list_or_null(fields), "Objects": list_or_null(objects)});
    if let Some((key, children)) = children {
        diff[key] = list_or_null(children);
    }
    diff
}

fn is_change(diff: &Value) -> bool {
    diff["Type"] != "None"
}

fn change_kind(old: &Value, new: &Value, differs: bool) -> &'static str {
    match (old, new) {
        (Value::Null, _) => "Added",
        (_, Value::Null) => "Deleted",
        _ if differs => "Edited",
        _ => "None",
    }
}

fn list_or_null(list: Vec<Value>) -> Value {
    if list.is_empty() { Value::Null } else { list.into() }
}

fn shown(block: &Value) -> impl Iterator<Item = (&String, &Value)> {
    block
        .as_object()
        .into_iter()
        .flat_map(Map::iter)
        .filter(|(key, _)| !is_in(HIDDEN_FIELDS, key))
}

/// Returns the fields of a block that are no objects, as text.
fn own_fields(block: &Value) -> BTreeMap<String, String> {
    let mut fields = BTreeMap::new();
    for (key, value) in shown(block) {
        if is_in(FLAT_MAPS, key) || !(value.is_array() || value.is_object()) {
            flatten(key, value, &mut fields);
        }
    }
    fields
}

fn flatten(name: &str, value: &Value, fields: &mut BTreeMap<String, String>) {
    // The name of each item repeats those around it, so a long one is cut.
    let mut inner = |key: &dyn std::fmt::Display, value| match name {
        "" => flatten(&key.to_string(), value, fields),
        _ => flatten(&format!("{name:.256}[{key}]"), value, fields),
    };
    match value {
        Value::Null => {}
        Value::Array(items) => items.iter().enumerate().for_each(|(at, item)| inner(&at, item)),
        Value::Object(map) => map.iter().for_each(|(key, item)| inner(key, item)),
        Value::String(text) => _ = fields.insert(name.to_owned(), text.clone()),
        _ => _ = fields.insert(name.to_owned(), value.to_string()),
    }
}

fn diff_fields(old: &BTreeMap<String, String>, new: &BTreeMap<String, String>) -> Vec<Value> {
    let names: BTreeSet<_> = old.keys().chain(new.keys()).collect();
    let diff = |name: &String| {
        field_diff(
            name,
            old.get(name).map(String::as_str),
            new.get(name).map(String::as_str),
        )
    };
    names.into_iter().map(diff).collect()
}

fn field_diff(name: &str, old: Option<&str>, new: Option<&str>) -> Value {
    // An empty entry of a map differs from none; an empty field of a block does not.
    let is_same = old == new || (!name.ends_with(']') && old.unwrap_or_default() == new.unwrap_or_default());
    let kind = match (old.unwrap_or_default(), new.unwrap_or_default()) {
        _ if is_same => "None",
        ("", _) if new.is_some() => "Added",
        (_, "") => "Deleted",
        _ => "Edited",
    };
    json!({"Type": kind, "Name": name, "Old": old.unwrap_or_default(), "New": new.unwrap_or_default(), "Annotations": null})
}

/// Returns the diffs of the objects in a block that changed.
fn diff_objects(old: &Value, new: &Value) -> Vec<Value> {
    let mut seen = BTreeSet::new();
    let mut objects = Vec::new();
    for (key, value) in shown(new).chain(shown(old)) {
        let (old, new) = (&old[key], &new[key]);
        if !(value.is_array() || value.is_object()) || is_in(FLAT_MAPS, key) || old == new || !seen.insert(key) {
            continue;
        }
        match BLOCK_LISTS.iter().find(|(list, ..)| list == key) {
            Some((_, name, identity)) => {
                objects.extend(
                    pairs(old, new, identity)
                        .into_iter()
                        .map(|(old, new)| diff_object(name, old, new)),
                );
            }
            None => objects.push(diff_object(key, old, new)),
        }
    }
    objects.retain(is_change);
    objects
}

fn diff_object(name: &str, old: &Value, new: &Value) -> Value {
    let (fields, objects) = if old.is_array() || new.is_array() {
        (diff_texts(name, old, new), Vec::new())
    } else if matches!(name, "Config" | "Header" | "Policy" | "MountOptions") {
        let [mut before, mut after] = [BTreeMap::new(), BTreeMap::new()];
        flatten("", old, &mut before);
        flatten("", new, &mut after);
        (diff_fields(&before, &after), Vec::new())
    } else {
        let [before, after] = [old, new].map(|block| {
            let mut fields = own_fields(block);
            fields.retain(|key, _| name != "Dynamic Port" || key != "Value");
            fields
        });
        (diff_fields(&before, &after), diff_objects(old, new))
    };
    let differs = fields.iter().any(is_change) || !objects.is_empty();
    let kind = if differs { change_kind(old, new, true) } else { "None" };
    json!({"Type": kind, "Name": name, "Fields": list_or_null(fields), "Objects": list_or_null(objects)})
}

/// Compares two lists of strings as sets.
fn diff_texts(name: &str, old: &Value, new: &Value) -> Vec<Value> {
    let [old, new] = [old, new].map(|list| items(list).iter().map(text).collect::<BTreeSet<_>>());
    old.union(&new)
        .map(|item| field_diff(name, old.get(item).copied(), new.get(item).copied()))
        .collect()
}

/// Pairs the blocks that have the same field `identity`, or that are equal if it is empty. Null stands for a missing one.
fn pairs<'a>(old: &'a Value, new: &'a Value, identity: &str) -> Vec<(&'a Value, &'a Value)> {
    let mut paired = BTreeMap::<String, [Vec<&Value>; 2]>::new();
    for (side, blocks) in [old, new].into_iter().enumerate() {
        for block in items(blocks)
            .iter()
            .chain(blocks.as_object().into_iter().flat_map(Map::values))
        {
            let key = if identity.is_empty() {
                block.to_string()
            } else {
                text(&block[identity]).to_owned()
            };
            paired.entry(key).or_default()[side].push(block);
        }
    }
    let at = |blocks: &[&'a Value], at: usize| blocks.get(at).copied().unwrap_or(&Value::Null);
    let mut pairs = Vec::new();
    for [old, new] in paired.values() {
        pairs.extend((0..old.len().max(new.len())).map(|index| (at(old, index), at(new, index))));
    }
    pairs
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::tests::{TARGET, job_of};

    fn version(line: &str) -> JobVersion {
        JobVersion {
            job: crate::admit_job(job_of(line), TARGET).unwrap().job,
            ..JobVersion::default()
        }
    }

    fn plan(old: Option<&str>, new: &str) -> Value {
        let updates = [(
            "g".to_owned(),
            GroupUpdates {
                destructive: 1,
                ..GroupUpdates::default()
            },
        )]
        .into();
        diff_jobs(old.map(version).as_ref(), &version(new), Some(&updates))
    }

    #[test]
    fn a_changed_option_is_shown_with_its_context_and_its_effect() {
        let diff = plan(Some(r#"config {"args": ["a"]}"#), r#"config {"args": ["b"]}"#);
        let (group, task) = (&diff["TaskGroups"][0], &diff["TaskGroups"][0]["Tasks"][0]);
        assert_eq!((&diff["Type"], &diff["Fields"]), (&json!("Edited"), &Value::Null));
        assert_eq!(group["Updates"], json!({"create/destroy update": 1}));
        assert_eq!(task["Annotations"], json!(["forces create/destroy update"]));
        let fields = [
            field_diff("args[0]", Some("a"), Some("b")),
            field_diff("image", Some("web"), Some("web")),
        ];
        assert_eq!(
            task["Objects"],
            json!([{"Type": "Edited", "Name": "Config", "Fields": fields, "Objects": null}])
        );
    }

    #[test]
    fn annotations_follow_the_kind_of_change() {
        let annotation = |old, new| plan(old, new)["TaskGroups"][0]["Tasks"][0]["Annotations"][0].clone();
        assert_eq!(annotation(None, "task {}"), "forces create");
        assert_eq!(
            annotation(Some("task {}"), r#"task {"KillTimeout": 1}"#),
            "forces in-place update"
        );
        assert_eq!(
            annotation(Some("task {}"), r#"task {"Env": {"A": ""}}"#),
            "forces create/destroy update"
        );
        assert_eq!(
            annotation(Some("task {}"), r#"task {"KillTimeout": 5000000000}"#),
            Value::Null
        );
    }

    #[test]
    fn a_stopped_job_differs_by_stop_alone() {
        let running = version("job {}");
        let stopped = JobVersion {
            stop: true,
            ..running.clone()
        };
        let diff = diff_jobs(Some(&stopped), &running, None);
        assert_eq!(diff["Fields"], json!([field_diff("Stop", Some("true"), Some("false"))]));
        assert_eq!(diff["TaskGroups"][0]["Type"], "None");
        assert_eq!(diff_jobs(Some(&running), &running, None)["Type"], "None");
    }
}
