//! A set of a blob's chunks, with one bit for each: 5 KiB for 10 GiB. Rejected: a list of ranges, whose size depends on the
//! order in which chunks arrive.

/// A set of the indexes of chunks.
#[derive(Debug, Clone, Default)]
pub(super) struct ChunkSet {
    words: Vec<u64>,
}

impl ChunkSet {
    /// Returns the set of the first `count` chunks.
    pub fn below(count: u32) -> Self {
        let mut words = vec![u64::MAX; word_of(count)];
        words.push(bit_of(count) - 1);
        Self { words }
    }

    pub fn contains(&self, chunk: u32) -> bool {
        self.word(word_of(chunk)) & bit_of(chunk) != 0
    }

    pub fn insert(&mut self, chunk: u32) {
        let index = word_of(chunk);
        if self.words.len() <= index {
            self.words.resize(index + 1, 0);
        }
        self.words[index] |= bit_of(chunk);
    }

    pub fn remove(&mut self, chunk: u32) {
        if let Some(word) = self.words.get_mut(word_of(chunk)) {
            *word &= !bit_of(chunk);
        }
    }

    /// Returns the first chunk from `start` on that the set lacks. It may be beyond the end of the blob.
    pub fn first_absent(&self, start: u32) -> u32 {
        let mut index = word_of(start);
        let mut word = self.word(index) | (bit_of(start) - 1);
        while word == u64::MAX {
            index += 1;
            word = self.word(index);
        }
        index as u32 * u64::BITS + word.trailing_ones()
    }

    /// Returns the first chunk of this set that `other` lacks.
    pub fn first_outside(&self, other: &Self) -> Option<u32> {
        self.words.iter().enumerate().find_map(|(index, word)| {
            let outside = word & !other.word(index);
            (outside != 0).then(|| index as u32 * u64::BITS + outside.trailing_zeros())
        })
    }

    fn word(&self, index: usize) -> u64 {
        self.words.get(index).copied().unwrap_or_default()
    }
}

fn word_of(chunk: u32) -> usize {
    (chunk / u64::BITS) as usize
}

fn bit_of(chunk: u32) -> u64 {
    1 << (chunk % u64::BITS)
}
