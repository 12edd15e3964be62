//! Writes a bbolt database from its first byte to its last.
//!
//! Each tree grows from its leaves while sorted pairs arrive. Only the last page of each level is in memory, and is
//! written when the next pair does not fit, so memory does not grow with the data. The first pages name the root and the
//! number of pages, which are known only at the end. So the pairs are produced twice, the first time to count the pages.
//! Rejected: a temporary file, which needs as much disk space as the database.

use std::collections::BTreeMap;
use std::io::{self, Write};

use super::{BRANCH, BUCKET_FLAG, ELEMENT_BYTES, FREELIST, LEAF, MAGIC, META, PAGE_HEADER_BYTES, VERSION, fnv};

const PAGE_BYTES: usize = 4096;
/// Two meta pages and the freelist.
const FIRST_PAGES: u64 = 3;

/// A database whose pages are counted.
pub struct BoltLayout<F> {
    fill: F,
    root: u64,
    pages: u64,
}

impl<F: Fn(&mut BoltWriter<'_>) -> io::Result<()>> BoltLayout<F> {
    /// Counts the pages of the buckets that `fill` writes. It is called again for the database itself, and has to write
    /// the same.
    ///
    /// # Errors
    /// Returns the error of `fill`.
    pub fn of(fill: F) -> io::Result<Self> {
        let (root, pages) = BoltWriter::run(&mut io::sink(), &fill)?;
        Ok(Self { fill, root, pages })
    }

    /// Returns the size of the database.
    pub fn bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }

    /// Writes the database.
    ///
    /// # Errors
    /// Fails if `sink` does, or if the second run differs from the first.
    pub fn write(&self, sink: &mut dyn Write) -> io::Result<()> {
        for id in 0..2 {
            write_page(sink, id, META, 0, &[&self.meta(id)])?;
        }
        write_page(sink, 2, FREELIST, 0, &[])?;
        match BoltWriter::run(sink, &self.fill)? == (self.root, self.pages) {
            true => Ok(()),
            false => Err(io::Error::other("the contents of the database have changed")),
        }
    }

    /// Returns the content of a meta page. The page with the higher transaction is the valid one.
    fn meta(&self, transaction: u64) -> Vec<u8> {
        let mut meta = Vec::new();
        for number in [MAGIC, VERSION, PAGE_BYTES as u32, 0] {
            meta.extend(number.to_le_bytes());
        }
        let sequence = 0;
        for number in [self.root, sequence, FIRST_PAGES - 1, self.pages, transaction] {
            meta.extend(number.to_le_bytes());
        }
        let sum = fnv(&meta);
        meta.extend(sum.to_le_bytes());
        meta
    }
}

/// Writes the buckets of a database.
pub struct BoltWriter<'a> {
    sink: &'a mut dyn Write,
    /// Id of the next page.
    next: u64,
    /// Root pages of the buckets.
    roots: BTreeMap<&'static [u8], u64>,
}

impl<'a> BoltWriter<'a> {
    /// Returns the root page, and the number of pages.
    fn run(sink: &'a mut dyn Write, fill: impl Fn(&mut Self) -> io::Result<()>) -> io::Result<(u64, u64)> {
        let mut writer = Self {
            sink,
            next: FIRST_PAGES,
            roots: BTreeMap::new(),
        };
        fill(&mut writer)?;
        let mut tree = GrowingTree::default();
        for (name, root) in std::mem::take(&mut writer.roots) {
            let sequence = [0; 8];
            let bucket = [root.to_le_bytes(), sequence].concat();
            tree.add(&mut writer, 0, BUCKET_FLAG.into(), name, &bucket)?;
        }
        let root = tree.finish(&mut writer)?;
        Ok((root, writer.next))
    }

    /// Writes a bucket with these pairs, which are in the order of their keys.
    ///
    /// # Errors
    /// Fails if the sink does.
    pub fn bucket<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &mut self,
        name: &'static [u8],
        pairs: impl IntoIterator<Item = (K, V)>,
    ) -> io::Result<()> {
        let mut tree = GrowingTree::default();
        for (key, value) in pairs {
            tree.add(self, 0, 0, key.as_ref(), value.as_ref())?;
        }
        let root = tree.finish(self)?;
        self.roots.insert(name, root);
        Ok(())
    }
}

/// The last page of each level of a tree, from its leaves up.
#[derive(Default)]
struct GrowingTree {
    levels: Vec<GrowingPage>,
}

/// A page that takes further elements.
#[derive(Default)]
struct GrowingPage {
    elements: Vec<PageElement>,
    /// Keys and values.
    content: Vec<u8>,
}

struct PageElement {
    /// Flags in a leaf; in a branch, the page below.
    mark: u64,
    key: u32,
    value: u32,
}

impl GrowingTree {
    /// Appends an element to a level, after writing its page if that is full.
    fn add(&mut self, to: &mut BoltWriter<'_>, level: usize, mark: u64, key: &[u8], value: &[u8]) -> io::Result<()> {
        if level == self.levels.len() {
            self.levels.push(GrowingPage::default());
        }
        let page = &self.levels[level];
        let bytes = PAGE_HEADER_BYTES + (page.elements.len() + 1) * ELEMENT_BYTES + page.content.len();
        if !page.elements.is_empty() && bytes + key.len() + value.len() > PAGE_BYTES {
            self.write(to, level)?;
        }
        let length = |bytes: &[u8]| u32::try_from(bytes.len()).map_err(io::Error::other);
        let page = &mut self.levels[level];
        page.elements.push(PageElement {
            mark,
            key: length(key)?,
            value: length(value)?,
        });
        page.content.extend_from_slice(key);
        page.content.extend_from_slice(value);
        Ok(())
    }

    /// Writes the page of a level, and adds it to the level above.
    fn write(&mut self, to: &mut BoltWriter<'_>, level: usize) -> io::Result<()> {
        let page = std::mem::take(&mut self.levels[level]);
        let id = page.write(to, level)?;
        let first = page.elements.first().map_or(0, |first| first.key as usize);
        self.add(to, level + 1, id, &page.content[..first], &[])
    }

    /// Writes the last pages, and returns the root.
    fn finish(mut self, to: &mut BoltWriter<'_>) -> io::Result<u64> {
        let mut level = 0;
        while level + 1 < self.levels.len() {
            self.write(to, level)?;
            level += 1;
        }
        // A bucket without pairs has one empty leaf.
        self.levels.pop().unwrap_or_default().write(to, level)
    }
}

impl GrowingPage {
    /// Writes the page, and returns its id.
    fn write(&self, to: &mut BoltWriter<'_>, level: usize) -> io::Result<u64> {
        let count = self.elements.len();
        let mut elements = Vec::with_capacity(count * ELEMENT_BYTES);
        // Positions count from the element itself.
        let mut position = (count * ELEMENT_BYTES) as u32;
        for PageElement { mark, key, value } in &self.elements {
            if level == 0 {
                for number in [*mark as u32, position, *key, *value] {
                    elements.extend(number.to_le_bytes());
                }
            } else {
                elements.extend(position.to_le_bytes());
                elements.extend(key.to_le_bytes());
                elements.extend(mark.to_le_bytes());
            }
            position = position + key + value - ELEMENT_BYTES as u32;
        }
        let id = to.next;
        let kind = if level == 0 { LEAF } else { BRANCH };
        to.next += write_page(to.sink, id, kind, count, &[&elements, &self.content])?;
        Ok(id)
    }
}

/// Writes a page, and returns how many times the size of a page it takes.
fn write_page(sink: &mut dyn Write, id: u64, kind: u16, count: usize, parts: &[&[u8]]) -> io::Result<u64> {
    let bytes = PAGE_HEADER_BYTES + parts.iter().map(|part| part.len()).sum::<usize>();
    let pages = bytes.div_ceil(PAGE_BYTES);
    sink.write_all(&id.to_le_bytes())?;
    sink.write_all(&kind.to_le_bytes())?;
    sink.write_all(&(count as u16).to_le_bytes())?;
    sink.write_all(&(pages as u32 - 1).to_le_bytes())?;
    for part in parts {
        sink.write_all(part)?;
    }
    sink.write_all(&[0; PAGE_BYTES][..pages * PAGE_BYTES - bytes])?;
    Ok(pages as u64)
}

#[cfg(test)]
mod tests {
    use super::super::{BoltDatabase, BoltError};
    use super::*;

    /// Writes a database with these values in one bucket and none in another, and returns what a reader finds.
    fn read_back(values: &[usize]) -> Vec<(Vec<u8>, usize)> {
        let layout = BoltLayout::of(|bolt| {
            let pairs = values.iter().enumerate();
            bolt.bucket(
                b"full",
                pairs.map(|(key, value)| ((key as u64).to_be_bytes(), vec![7; *value])),
            )?;
            bolt.bucket(b"empty", std::iter::empty::<(&[u8], &[u8])>())
        });
        let layout = layout.unwrap();
        let mut file = tempfile::tempfile().unwrap();
        layout.write(&mut file).unwrap();
        assert_eq!(file.metadata().unwrap().len(), layout.bytes());
        let database = BoltDatabase::open(&file, layout.bytes()).unwrap();
        let mut found = Vec::new();
        for name in [&b"full"[..], b"empty"] {
            let bucket = database.bucket(name).unwrap().unwrap();
            let read = database.for_each::<BoltError>(&bucket, &mut |pair| {
                assert!(pair.value.iter().all(|byte| *byte == 7));
                found.push((pair.key.to_vec(), pair.value.len()));
                Ok(())
            });
            read.unwrap();
        }
        found
    }

    #[test]
    fn trees_of_every_height_are_read_back() {
        // Up to three levels, and values that fill a page to its last byte or take several.
        for values in [
            vec![],
            vec![0],
            vec![4048, 4056, 4057, 1, 100_000, 1],
            vec![20; 100],
            vec![1_500; 30_000],
        ] {
            let expected = values.iter().enumerate();
            let expected = expected.map(|(key, value)| ((key as u64).to_be_bytes().to_vec(), *value));
            assert_eq!(read_back(&values), expected.collect::<Vec<_>>());
        }
    }
}
