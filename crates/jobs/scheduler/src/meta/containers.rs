//! The values of the entries that say how a node runs a task's container.

/// A Pod's `emptyDir` with the medium `Memory`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemoryVolume {
    /// Its name in the Pod.
    pub name: String,
    /// Its size limit; 0 for none.
    pub size_bytes: u64,
}

impl MemoryVolume {
    pub(super) fn read(text: &str) -> Self {
        let (name, size) = text.split_once(':').unwrap_or((text, ""));
        Self {
            name: name.to_owned(),
            size_bytes: size.parse().unwrap_or(0),
        }
    }

    pub(super) fn text(&self) -> String {
        format!("{}:{}", self.name, self.size_bytes)
    }
}
