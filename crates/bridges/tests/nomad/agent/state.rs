//! State of the mock agent: jobs with their indexes and sources, and the history of changes.

use std::collections::{BTreeMap, VecDeque};
use std::time::SystemTime;

use serde_json::{Map, Value, json};

/// Number of events that are kept; a stream that falls behind resumes at the closest one.
const EVENTS_MAX: usize = 16;
/// Fields that the agent adds to a job, and does not compare.
const ADDED: [&str; 9] = [
    "CreateIndex",
    "ModifyIndex",
    "JobModifyIndex",
    "Version",
    "Status",
    "StatusDescription",
    "SubmitTime",
    "Stable",
    "Stop",
];

pub type Id = (String, String);

#[derive(Debug, Clone)]
pub struct Job {
    pub value: Value,
    pub submissions: BTreeMap<u64, Value>,
}

/// A change of a job: index, name, and the new job, or none for a deletion.
pub type Change = (u64, String, Option<Value>);

#[derive(Debug, Clone)]
pub struct State {
    pub index: u64,
    /// Index of the last change of any job; 0 if there never was one.
    pub jobs_index: u64,
    pub jobs: BTreeMap<Id, Job>,
    pub evaluations: u64,
    pub events: VecDeque<(u64, Value)>,
    pub changes: Vec<Change>,
    /// By namespace and path.
    pub variables: BTreeMap<Id, Value>,
}

impl State {
    pub fn new() -> Self {
        Self {
            index: 10,
            jobs_index: 0,
            jobs: BTreeMap::new(),
            evaluations: 0,
            events: VecDeque::new(),
            changes: Vec::new(),
            variables: BTreeMap::new(),
        }
    }

    /// Returns the result of a plan.
    pub fn plan(&self, id: &Id, job: &Value) -> Value {
        let there = self.jobs.get(id);
        let kind = match there {
            None => "Added",
            Some(there) if there.value["Stop"] == false && compared(&there.value) == compared(&canonical(job)) => {
                "None"
            }
            Some(_) => "Edited",
        };
        json!({
            "JobModifyIndex": there.map_or(0, |there| there.value["JobModifyIndex"].as_u64().unwrap()),
            "Diff": { "Type": kind, "ID": id.1, "Fields": null, "Objects": null, "TaskGroups": null },
            "Warnings": "",
        })
    }

    /// Writes a variable, which changes no job.
    pub fn set_variable(&mut self, id: Id, given: &Value) -> Value {
        self.index += 1;
        let mut variable = given.clone();
        variable["ModifyIndex"] = json!(self.index);
        self.variables.insert(id, variable.clone());
        variable
    }

    /// Registers a job, or returns the error. An existing job keeps its indexes, and gets a new evaluation.
    pub fn register(&mut self, body: &Value) -> Result<Value, String> {
        let job = canonical(&body["Job"]);
        let text = |field: &str| job[field].as_str().unwrap_or_default().to_owned();
        let id = (text("Namespace"), text("ID"));
        let there = self.jobs.get(&id);
        if body["EnforceIndex"] == true {
            let expected = body["JobModifyIndex"].as_u64().unwrap_or(0);
            let found = there.map(|there| there.value["JobModifyIndex"].as_u64().unwrap());
            let refusal = match (expected, found) {
                (0, Some(_)) => Some("job already exists".to_owned()),
                (expected, Some(found)) if expected != found => {
                    Some(format!("job exists with conflicting job modify index: {found}"))
                }
                (1.., None) => Some("job does not exist".to_owned()),
                _ => None,
            };
            if let Some(refusal) = refusal {
                return Err(format!("Enforcing job modify index {expected}: {refusal}"));
            }
        }
        self.index += 1;
        let parameterized = job["ParameterizedJob"].is_object();
        self.evaluations += u64::from(!parameterized);
        let unchanged = there.filter(|there| there.value["Stop"] == false && compared(&there.value) == compared(&job));
        if let Some(there) = unchanged {
            return Ok(written(self.index, there.value["JobModifyIndex"].as_u64().unwrap()));
        }
        if let Some(there) = there.filter(|there| there.value["Type"] != job["Type"]) {
            return Err(format!(
                "cannot update job from type {} to {}",
                there.value["Type"], job["Type"]
            ));
        }
        let (index, mut job) = (self.index, job);
        let version = there.map_or(0, |there| there.value["Version"].as_u64().unwrap() + 1);
        let created = there.map_or(json!(index), |there| there.value["CreateIndex"].clone());
        let added = json!({
            "CreateIndex": created, "ModifyIndex": index, "JobModifyIndex": index, "Version": version,
            "Status": if parameterized { "running" } else { "pending" }, "StatusDescription": "",
            "SubmitTime": nanoseconds(), "Stable": false, "Stop": false,
        });
        job.as_object_mut().unwrap().extend(added.as_object().unwrap().clone());
        let mut submissions = there.map(|there| there.submissions.clone()).unwrap_or_default();
        if body["Submission"].is_object() {
            submissions.insert(version, body["Submission"].clone());
        }
        self.jobs.insert(
            id.clone(),
            Job {
                value: job.clone(),
                submissions,
            },
        );
        self.happened(&id, "JobRegistered", Some(job));
        Ok(written(index, index))
    }

    /// Changes the status of a job, as the scheduler does: its definition stays.
    pub fn set_status(&mut self, id: &Id, status: &str) {
        self.index += 1;
        let index = self.index;
        let job = self.jobs.get_mut(id).unwrap();
        job.value["Status"] = json!(status);
        job.value["ModifyIndex"] = json!(index);
        let job = job.value.clone();
        self.happened(id, "AllocationUpdated", Some(job));
    }

    /// Changes a job as its operators do, by stopping or scaling it: the new version has the source of the last one.
    pub fn operate(&mut self, id: &Id, change: impl FnOnce(&mut Value)) {
        self.index += 1;
        let index = self.index;
        let job = self.jobs.get_mut(id).unwrap();
        let version = job.value["Version"].as_u64().unwrap();
        change(&mut job.value);
        let added = json!({ "ModifyIndex": index, "JobModifyIndex": index, "Version": version + 1 });
        job.value
            .as_object_mut()
            .unwrap()
            .extend(added.as_object().unwrap().clone());
        if let Some(source) = job.submissions.get(&version).cloned() {
            job.submissions.insert(version + 1, source);
        }
        let job = job.value.clone();
        self.happened(id, "JobRegistered", Some(job));
    }

    /// Stops and purges a job; a missing one has index 0.
    pub fn purge(&mut self, id: &Id) -> Value {
        if self.jobs.remove(id).is_none() {
            return written(0, 0);
        }
        self.index += 1;
        self.happened(id, "JobDeregistered", None);
        written(self.index, self.index)
    }

    fn happened(&mut self, id: &Id, kind: &str, job: Option<Value>) {
        self.jobs_index = self.index;
        let event = json!({
            "Index": self.index,
            "Events": [{ "Topic": "Job", "Type": kind, "Key": id.1, "Namespace": id.0, "Index": self.index, "Payload": { "Job": job } }],
        });
        self.events.push_back((self.index, event));
        if self.events.len() > EVENTS_MAX {
            self.events.pop_front();
        }
        self.changes.push((self.index, id.1.clone(), job));
    }
}

fn nanoseconds() -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    u64::try_from(now.unwrap().as_nanos()).unwrap()
}

fn written(index: u64, job_modify_index: u64) -> Value {
    json!({ "EvalID": "", "EvalCreateIndex": index, "JobModifyIndex": job_modify_index, "Warnings": "" })
}

/// Returns a job with all optional fields, as far as the tests look at them.
fn canonical(job: &Value) -> Value {
    let mut canonical = json!({
        "ID": null, "Name": null, "Namespace": "default", "Region": "global", "Type": "service", "Priority": 50,
        "Datacenters": ["*"], "Meta": null, "Periodic": null, "ParameterizedJob": null, "TaskGroups": null, "ParentID": "",
        "Stop": false,
    });
    let given = job.as_object().unwrap().iter().filter(|(_, value)| !value.is_null());
    canonical
        .as_object_mut()
        .unwrap()
        .extend(given.map(|(field, value)| (field.clone(), value.clone())));
    canonical
}

fn compared(job: &Value) -> Map<String, Value> {
    let mut job = job.as_object().unwrap().clone();
    job.retain(|field, _| !ADDED.contains(&&**field));
    job
}
