//! Claims of the storage class `mirrored`.

use revoada_core::quantity;
use revoada_scheduler::MirrorOptions;
use serde_json::Value;

use super::reader::{PodReader, scalar};

/// The storage class of mirrored volumes.
const MIRRORED_CLASS: &str = "mirrored";
const COPIES_ANNOTATION: &str = "revoada.dev/copies";
const MIN_COPIES_ANNOTATION: &str = "revoada.dev/min-copies";

/// Returns true if a PersistentVolumeClaim, or the template of one, asks for a mirrored volume.
pub(super) fn is_mirrored(claim: &Value) -> bool {
    claim["spec"]["storageClassName"] == MIRRORED_CLASS
}

impl PodReader<'_> {
    /// Notes the volume `source` as mirrored, if its claim asks for that.
    pub(super) fn add_mirror(&mut self, source: &str, claim: &Value) {
        if !is_mirrored(claim) {
            // Only a claim without a class leaves the choice to the cluster.
            if !claim["spec"]["storageClassName"].is_null() {
                self.ordinary_volumes.push(source.to_owned());
            }
            return;
        }
        let name = scalar(&claim["metadata"]["name"]);
        let mut count = |annotation: &str| {
            let value = Some(&claim["metadata"]["annotations"][annotation]).filter(|value| !value.is_null())?;
            let count = scalar(value).parse().ok();
            self.found.require(
                count.is_some(),
                format_args!("the claim {name:?}: the annotation {annotation} must be a whole number"),
            );
            count
        };
        let (copies, min_copies) = (count(COPIES_ANNOTATION), count(MIN_COPIES_ANNOTATION));
        self.found.require(
            claim["spec"]["volumeMode"] != "Block",
            format_args!("the claim {name:?}: volumeMode Block is not supported by revoada"),
        );
        let size_bytes = quantity::whole(&claim["spec"]["resources"]["requests"]["storage"]);
        match MirrorOptions::validate(size_bytes, copies, min_copies) {
            _ if size_bytes.is_none() => self.found.refuse(format_args!(
                "the claim {name:?} is mirrored, and needs spec.resources.requests.storage, such as 10Gi"
            )),
            Ok(options) => drop(self.mirrors.insert(source.to_owned(), options)),
            Err(error) => self.found.refuse(format_args!("the claim {name:?}: {error}")),
        }
    }
}
