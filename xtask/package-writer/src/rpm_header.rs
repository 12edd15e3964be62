//! The headers of an .rpm: tags with values, as an index and a store
//! (https://rpm-software-management.github.io/rpm/manual/format_header.html).

use std::collections::BTreeMap;

const MAGIC: [u8; 8] = [0x8e, 0xad, 0xe8, 1, 0, 0, 0, 0];
const BYTES: u32 = 7;
const INDEX_ENTRY_BYTES: usize = 16;

/// The value of a tag.
pub enum RpmValue {
    Shorts(Vec<u16>),
    Integers(Vec<u32>),
    Text(String),
    Bytes(Vec<u8>),
    Texts(Vec<String>),
    /// A text in the first language of the package's table.
    Translated(String),
}

impl RpmValue {
    /// One text.
    pub fn text(text: impl Into<String>) -> Self {
        Self::Text(text.into())
    }

    /// One number.
    pub fn integer(number: u32) -> Self {
        Self::Integers(vec![number])
    }

    /// The same text a few times.
    pub fn repeated(text: &str, times: usize) -> Self {
        Self::Texts(vec![text.to_owned(); times])
    }

    /// The number of its type, its alignment, the number of values, and their bytes.
    fn encoded(&self) -> (u32, usize, usize, Vec<u8>) {
        let text = |text: &String| [text.as_bytes(), b"\0"].concat();
        match self {
            Self::Shorts(all) => (3, 2, all.len(), all.iter().flat_map(|one| one.to_be_bytes()).collect()),
            Self::Integers(all) => (4, 4, all.len(), all.iter().flat_map(|one| one.to_be_bytes()).collect()),
            Self::Text(one) => (6, 1, 1, text(one)),
            Self::Bytes(bytes) => (BYTES, 1, bytes.len(), bytes.clone()),
            Self::Texts(all) => (8, 1, all.len(), all.iter().flat_map(text).collect()),
            Self::Translated(one) => (9, 1, 1, text(one)),
        }
    }
}

/// Renders a header. Its first entry has the tag `region` and says that everything else belongs together.
pub fn render(region: u32, tags: &BTreeMap<u32, RpmValue>) -> Vec<u8> {
    let (mut index, mut store) = (Vec::new(), Vec::new());
    for (tag, value) in tags {
        let (kind, alignment, count, bytes) = value.encoded();
        store.resize(store.len().next_multiple_of(alignment), 0);
        index.extend(entry(*tag, kind, store.len(), count));
        store.extend(bytes);
    }
    let entries = tags.len() + 1;
    let first = entry(region, BYTES, store.len(), INDEX_ENTRY_BYTES);
    // The end of the region: where it began, counted backwards.
    let back = (entries * INDEX_ENTRY_BYTES).wrapping_neg();
    store.extend(entry(region, BYTES, back, INDEX_ENTRY_BYTES));
    let sizes = [number(entries), number(store.len())].concat();
    [&MAGIC[..], &sizes, &first, &index, &store].concat()
}

fn entry(tag: u32, kind: u32, offset: usize, count: usize) -> Vec<u8> {
    [tag.to_be_bytes(), kind.to_be_bytes(), number(offset), number(count)].concat()
}

/// A number of the format, which has 32 bits; packages are much smaller than 4 GB.
#[expect(clippy::cast_possible_truncation, reason = "a negative offset keeps its lower half")]
const fn number(value: usize) -> [u8; 4] {
    (value as u32).to_be_bytes()
}
