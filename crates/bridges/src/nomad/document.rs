//! Conversion between job files, as used by `nomad job run`, and resources.
//!
//! The text is kept unchanged as the `spec` of a job: only Nomad parses its language. This module finds the job's name,
//! and distinguishes a job file from a document in HCL by its blocks. Rejected: the name of the file. `web.hcl`
//! can be either, and a pipe has no name.

use revoada_core::resource::{ManifestError, Resource, ResourceFormat, ResourceRef, hcl_blocks};
use serde_json::{Map, Value, json};

use super::job::KIND;

/// Converts a job file to a resource; none for any other text.
///
/// # Errors
/// Returns a [`ManifestError`] if the name or the size of the job is not valid for a resource.
pub fn from_job_file(text: &str) -> Option<Result<Resource, ManifestError>> {
    let name = job_name(text)?;
    let content = json!({"kind": KIND, "metadata": {"name": name}, "spec": text});
    Some(Resource::from_content(content, ResourceFormat::Yaml))
}

/// Converts a resource to input for `nomad job run`: the text of its job, or the object for `nomad job run -json`. None
/// if it is not a job.
pub fn to_job_file(resource: &Resource) -> Option<String> {
    let ResourceRef { group, kind, .. } = &resource.reference;
    match &resource.content["spec"] {
        _ if kind != KIND || !group.is_empty() => None,
        Value::String(text) => Some(text.clone()),
        Value::Object(job) => Some(format!("{:#}\n", addressed(job, &resource.reference))),
        _ => None,
    }
}

/// Returns the object of a job with the ID and the namespace that only its resource states. It is inside `{"Job": …}` if
/// it was given so, or if it has no task groups, by which `apply` recognizes a job alone.
fn addressed(spec: &Map<String, Value>, reference: &ResourceRef) -> Value {
    let inner = spec.get("Job").and_then(Value::as_object).filter(|_| spec.len() == 1);
    let mut job = inner.unwrap_or(spec).clone();
    let namespace = Some(&*reference.namespace).filter(|namespace| !matches!(*namespace, "" | "default"));
    for (field, value) in [("ID", Some(&*reference.name)), ("Namespace", namespace)] {
        if let Some(value) = value
            && job.get(field).is_none_or(|stated| stated.is_null() || stated == "")
        {
            job.insert(field.to_owned(), value.into());
        }
    }
    match inner.is_none() && job.get("TaskGroups").is_some_and(Value::is_array) {
        true => Value::Object(job),
        false => json!({"Job": job}),
    }
}

/// Returns the name of the job in a job file, whatever stands in front of it.
fn job_name(text: &str) -> Option<&str> {
    let blocks = hcl_blocks(text)?;
    blocks.into_iter().find_map(|block| match block.labels.as_deref() {
        Some([name]) if block.name == "job" => Some(*name),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use revoada_core::resource::parse_documents;

    use super::*;

    const WEB: &str = "job \"web\" {\n  group \"all\" {}\n}\n";

    #[test]
    fn a_job_file_is_a_resource_and_comes_back_as_it_is() {
        for text in [
            WEB.to_owned(),
            format!("# the front\n/* of\n it */ // all\n\n{WEB}"),
            "job web {\n  group all {}\n}\n".to_owned(),
            format!("variable \"script\" {{\n  default = <<EOT\njob \"other\" {{}}\nEOT\n}}\n{WEB}"),
            format!("variable \"count\" {{\n  default = 2\n}}\n\nlocals {{\n  job = \"other\"\n}}\n\n{WEB}"),
        ] {
            let resource = from_job_file(&text).unwrap().unwrap();
            assert_eq!((&*resource.reference.kind, &*resource.reference.name), ("Job", "web"));
            assert_eq!(to_job_file(&resource).unwrap(), text);
        }
        assert!(from_job_file("job \"..\" {}").unwrap().is_err());
    }

    #[test]
    fn a_document_of_ours_is_no_job_file() {
        let spec = format!("kind = \"Job\"\nmetadata = {{ name = \"web\" }}\nspec = <<END\n{WEB}END\n");
        for text in [
            &spec,
            "job = \"web\"\n",
            "kind: Job\n",
            "{\"kind\": \"Job\"}",
            "jobs \"a\" {}",
            "",
        ] {
            assert!(from_job_file(text).is_none(), "{text}");
        }
        let documents = parse_documents(spec.as_bytes(), Some(ResourceFormat::Hcl), "the test").unwrap();
        assert_eq!(to_job_file(&documents[0]).unwrap(), WEB);
        let other =
            &parse_documents(b"kind: ConfigMap\nmetadata: {name: web}\nspec: a\n", None, "the test").unwrap()[0];
        assert!(to_job_file(other).is_none());
    }

    #[test]
    fn the_object_of_a_job_is_printed_so_that_it_can_be_applied_again() {
        let whole = json!({"ID": "web", "Namespace": "prod", "TaskGroups": []});
        let batch = json!({"Job": {"Type": "batch", "ID": "web", "Namespace": "prod"}});
        for (spec, expected) in [
            (whole.clone(), whole.clone()),
            (json!({"TaskGroups": []}), whole.clone()),
            (json!({"Job": {"TaskGroups": []}}), json!({"Job": whole})),
            (json!({"Type": "batch"}), batch),
        ] {
            let content = json!({"kind": KIND, "metadata": {"name": "web", "namespace": "prod"}, "spec": spec});
            let given = Resource::from_content(content, ResourceFormat::Json).unwrap();
            let printed = to_job_file(&given).unwrap();
            assert_eq!(serde_json::from_str::<Value>(&printed).unwrap(), expected);
            let again = parse_documents(printed.as_bytes(), None, "the test").unwrap().remove(0);
            assert_eq!(again.reference, given.reference);
            assert_eq!(&again.content["spec"], expected.get("Job").unwrap_or(&expected));
        }
    }
}
