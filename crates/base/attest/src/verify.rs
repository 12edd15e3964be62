//! The offline verifier: checks that a file is the complete and genuine chain of a cluster.
//!
//! Each block passes four checks that build on each other: its bytes are unchanged (digest), its proposer signed it
//! (signature, trusted key), it follows the block before (parent, gap), another node confirmed it (witness). A block
//! that fails one of the first two skips the others, and its neighbours are not reported for not matching it: each
//! damage gives one problem, so that the kinds distinguish damages.
//!
//! | what was done to the file | what is reported |
//! |---|---|
//! | a byte of a record changed | `digest` at that block |
//! | the same, with all plain digests made to fit | `signature` at that block |
//! | a block re-signed by somebody else under the proposer's name | `signature` |
//! | a block made and signed by a stranger, or by a node that was evicted before | `untrusted-key` |
//! | a block rebuilt by a trusted node alone | `witness` at it and `parent` behind it |
//! | a co-signature by a stranger | `untrusted-key` |
//! | a co-signature that is wrong, or none where one is due | `witness` |
//! | a block taken out | `gap` |
//! | two blocks swapped, one repeated, a fork, a block or a whole file of another cluster, a term that goes back | `parent` |
//! | cut anywhere, or the last blocks taken out | `truncated` |
//! | the same, with count, trailer and digests made to fit | `truncated`, if a head is given that it cannot reach |
//! | another file, a newer format, bytes behind the end | `format` |
//!
//! A cut that is made to fit is a valid, shorter chain. Nothing inside the file can show it, only heads that were seen
//! elsewhere. The same holds for witnesses that were removed from the newest blocks: for the blocks that the report
//! counts as awaiting a witness, there is only the proposer's signature.
//!
//! **Witnesses.** A block needs one if the blocks before it leave three members or more ([`WITNESSED_FROM_MEMBERS`]). A
//! witness counts if it is trusted, not the proposer, and not evicted before the block. Witnesses arrive after the
//! block, in order, so the newest blocks may still lack theirs: blocks behind the last witnessed one are excused, at
//! most [`UNWITNESSED_TAIL_MAX`], and counted in the report. Rejected: excusing the newest blocks even if a later one
//! is witnessed; a history shorter than the limit would need no witness at all.

use std::collections::BTreeSet;

use crate::block::{digest_of, is_signed_by};
use crate::canonical;
use crate::export::{self, ChainExport, ExportEnd, ExportRecord, ExportedBlock};
use crate::report::ProblemCollector;
use crate::{BlockBody, ChainReport, Digest, NodeId, ProblemKind, TransitionKind, TrustedKeys};

/// Number of members from which on a block needs a witness: with fewer, no majority has a voter to spare.
pub const WITNESSED_FROM_MEMBERS: usize = 3;

/// The most blocks behind the last witnessed one that may lack a witness: as many as a replacement of several nodes at
/// once, or a recovery without a quorum, writes before another voter can co-sign.
pub const UNWITNESSED_TAIL_MAX: usize = 8;

/// Verifies an export (see [`crate::Chain::export`]) against the keys in `trust`. To detect a cut tail, every digest in
/// `heads`, which nodes have reported, has to be a block of the file.
///
/// Never fails, whatever the bytes. Memory is a small multiple of the file's size, and time grows with it as n log n.
/// The module's table lists the kind of problem for each damage.
pub fn verify(file: &[u8], trust: &TrustedKeys, heads: &[Digest]) -> ChainReport {
    let mut problems = ProblemCollector::default();
    let export = match export::read(file) {
        Ok(export) => export,
        Err(refused) => {
            let kind = match refused {
                export::NoExport::Cut => ProblemKind::Truncated,
                export::NoExport::OtherFile | export::NoExport::Version { .. } => ProblemKind::Format,
            };
            problems.add(0, kind, refused.to_string());
            return problems.into_report(0, None, 0);
        }
    };
    let blocks = export.records.len() as u64;
    let mut places = read_places(&export, &mut problems);
    put_in_order(&mut places, &mut problems);
    let mut walk = ChainVerifier::new(root(&export, trust, &places, &mut problems), trust, problems);
    places.iter().for_each(|place| walk.step(place));
    let awaiting = walk.settle_witnesses();
    check_end(&export, &mut walk);
    check_heads(&export, heads, &mut walk);
    let head = match walk.last {
        PreviousBlock::Block { digest, .. } => Some(digest),
        PreviousBlock::Root | PreviousBlock::Unknown => None,
    };
    walk.problems.into_report(blocks, head, awaiting)
}

/// A record at the position that its number gives it.
struct NumberedRecord<'a> {
    index: u64,
    /// None if the record is damaged: its number is then that of its position.
    block: Option<DecodedBlock<'a>>,
}

/// A block whose bytes are unchanged; its signature is not verified yet.
struct DecodedBlock<'a> {
    digest: Digest,
    body: BlockBody,
    sealed: &'a ExportedBlock<'a>,
}

fn read_places<'a>(export: &'a ChainExport<'a>, problems: &mut ProblemCollector) -> Vec<NumberedRecord<'a>> {
    let mut places: Vec<NumberedRecord<'a>> = Vec::with_capacity(export.records.len());
    for record in &export.records {
        let in_turn = places.last().map_or(0, |before| before.index.saturating_add(1));
        let block = match record {
            ExportRecord::Sound(sealed) => match canonical::decode(sealed.body) {
                Ok(body) => Some(DecodedBlock {
                    digest: digest_of(sealed.body),
                    body,
                    sealed,
                }),
                Err(malformed) => {
                    problems.add(in_turn, ProblemKind::Format, malformed.to_string());
                    None
                }
            },
            ExportRecord::Damaged => {
                problems.add(
                    in_turn,
                    ProblemKind::Digest,
                    "the block does not match its digest: it was changed",
                );
                None
            }
            ExportRecord::Malformed => {
                problems.add(
                    in_turn,
                    ProblemKind::Format,
                    "the lengths in the record are inconsistent",
                );
                None
            }
        };
        places.push(NumberedRecord {
            index: block.as_ref().map_or(in_turn, |read| read.body.index),
            block,
        });
    }
    places
}

/// Sorts the records by number, and reports those that were out of order or appear twice. Of two with one number the
/// first stays.
fn put_in_order(places: &mut Vec<NumberedRecord<'_>>, problems: &mut ProblemCollector) {
    for pair in places.windows(2) {
        if pair[1].index < pair[0].index {
            let detail = format!("the block comes after block {}: the order was changed", pair[0].index);
            problems.add(pair[1].index, ProblemKind::Parent, detail);
        }
    }
    places.sort_by_key(|place| place.index);
    places.dedup_by(|later, first| {
        let twice = later.index == first.index;
        if twice {
            let digest = |place: &NumberedRecord<'_>| place.block.as_ref().map(|read| read.digest);
            let detail = match (digest(first), digest(later)) {
                (Some(one), Some(other)) if one != other => "two blocks have this number: the history forks",
                _ => "the block appears twice",
            };
            problems.add(later.index, ProblemKind::Parent, detail);
        }
        twice
    });
}

/// Returns the digest from which the chain has to start: the pinned cluster, or else the one in the header, or else, if
/// the header is damaged, that of the first block.
fn root(
    export: &ChainExport<'_>,
    trust: &TrustedKeys,
    places: &[NumberedRecord<'_>],
    problems: &mut ProblemCollector,
) -> Digest {
    let named = export.header.map(|header| header.cluster);
    if named.is_none() {
        problems.add(0, ProblemKind::Digest, "the header of the file was changed");
    }
    if let (Some(pinned), Some(named)) = (trust.cluster(), named)
        && pinned != named
    {
        let detail = format!("the file belongs to cluster {named}, but the trusted keys belong to cluster {pinned}");
        problems.add(0, ProblemKind::Parent, detail);
        // One report is enough: the blocks are compared with the file's own cluster.
        return named;
    }
    let first = || places.iter().find_map(|place| Some(place.block.as_ref()?.body.cluster));
    trust.cluster().or(named).or_else(first).unwrap_or_default()
}

/// The predecessor of the next block, as far as it is known.
enum PreviousBlock {
    /// None: the next block is block 0.
    Root,
    /// A block with a valid signature.
    Block { digest: Digest, term: u64 },
    /// It is missing or was rejected.
    Unknown,
}

/// The walk over the blocks in order of their numbers.
struct ChainVerifier<'a> {
    root: Digest,
    trust: &'a TrustedKeys,
    problems: ProblemCollector,
    last: PreviousBlock,
    next: u64,
    /// The digests of all blocks, and of the parents that they name.
    known: BTreeSet<Digest>,
    members: BTreeSet<NodeId>,
    evicted: BTreeSet<NodeId>,
    /// Number of missing or rejected blocks; each may have been an eviction.
    unknown: u64,
    /// The blocks behind the last witnessed one that need a witness and have none.
    unwitnessed: Vec<u64>,
}

impl<'a> ChainVerifier<'a> {
    fn new(root: Digest, trust: &'a TrustedKeys, problems: ProblemCollector) -> Self {
        Self {
            root,
            trust,
            problems,
            last: PreviousBlock::Root,
            next: 0,
            known: BTreeSet::from([root]),
            members: BTreeSet::new(),
            evicted: BTreeSet::new(),
            unknown: 0,
            unwitnessed: Vec::new(),
        }
    }

    fn step(&mut self, place: &NumberedRecord<'_>) {
        self.skip_to(place.index);
        self.next = place.index.saturating_add(1);
        let believed = place.block.as_ref().filter(|read| {
            self.known.extend([read.digest, read.body.parent]);
            self.is_proposers(read)
        });
        let Some(read) = believed else {
            self.last = PreviousBlock::Unknown;
            self.unknown = self.unknown.saturating_add(1);
            return;
        };
        self.check_place(read);
        self.check_witnesses(read);
        self.apply(&read.body);
        self.last = PreviousBlock::Block {
            digest: read.digest,
            term: read.body.term,
        };
    }

    fn skip_to(&mut self, index: u64) {
        let missing = index.saturating_sub(self.next);
        if missing == 0 {
            return;
        }
        let detail = match missing {
            1 => "the block is missing".to_owned(),
            _ => format!("the blocks {} to {} are missing", self.next, index - 1),
        };
        self.problems.add(self.next, ProblemKind::Gap, detail);
        self.unknown = self.unknown.saturating_add(missing);
        self.last = PreviousBlock::Unknown;
    }

    /// Checks that the block has the signature of its proposer, and that the proposer is trusted and not evicted.
    fn is_proposers(&mut self, read: &DecodedBlock<'_>) -> bool {
        let (index, proposer) = (read.body.index, &read.body.proposer);
        let signed = is_signed_by(proposer, &read.digest, &read.sealed.signature);
        if !signed {
            let detail = format!("the signature does not match the proposer {}", self.called(proposer));
            self.problems.add(index, ProblemKind::Signature, detail);
        }
        let trusted = self.trust.contains(proposer);
        if !trusted {
            let detail = format!("the proposer {proposer} is not among the trusted keys");
            self.problems.add(index, ProblemKind::UntrustedKey, detail);
        }
        let evicted = self.evicted.contains(proposer);
        if evicted {
            let detail = format!("the proposer {} was evicted before", self.called(proposer));
            self.problems.add(index, ProblemKind::UntrustedKey, detail);
        }
        signed && trusted && !evicted
    }

    fn check_place(&mut self, read: &DecodedBlock<'_>) {
        let BlockBody {
            index,
            cluster,
            parent,
            term,
            ..
        } = &read.body;
        if *cluster != self.root {
            let detail = format!("the block belongs to cluster {cluster}");
            self.problems.add(*index, ProblemKind::Parent, detail);
        } else if let Some(expected) = self.expected_parent()
            && *parent != expected
        {
            let detail = format!("the block follows {parent}, and the one before it is {expected}");
            self.problems.add(*index, ProblemKind::Parent, detail);
        }
        if let PreviousBlock::Block { term: before, .. } = self.last
            && *term < before
        {
            let detail = format!("the block has term {term}, but the previous block has term {before}");
            self.problems.add(*index, ProblemKind::Parent, detail);
        }
    }

    fn expected_parent(&self) -> Option<Digest> {
        match self.last {
            PreviousBlock::Root => Some(self.root),
            PreviousBlock::Block { digest, .. } => Some(digest),
            PreviousBlock::Unknown => None,
        }
    }

    fn check_witnesses(&mut self, read: &DecodedBlock<'_>) {
        let index = read.body.index;
        let mut counted = false;
        let mut wrong = false;
        let mut before = None;
        for witness in read.sealed.witnesses() {
            let node = witness.node;
            let problem = if before.replace(node).is_some_and(|before| before >= node) {
                Some((ProblemKind::Witness, "is listed twice or out of order"))
            } else if node == read.body.proposer {
                Some((ProblemKind::Witness, "proposed the block and cannot witness it"))
            } else if !witness.is_signed(&read.digest) {
                Some((ProblemKind::Witness, "did not sign this block"))
            } else if !self.trust.contains(&node) {
                Some((ProblemKind::UntrustedKey, "is not among the trusted keys"))
            } else {
                None
            };
            match problem {
                Some((kind, what)) => {
                    let detail = format!("the witness {} {what}", self.called(&node));
                    self.problems.add(index, kind, detail);
                    wrong = true;
                }
                None => counted |= !self.evicted.contains(&node),
            }
        }
        if counted {
            self.flag_unwitnessed();
        } else if self.needs_witness() && !wrong {
            self.unwitnessed.push(index);
        }
    }

    /// Returns true if at least three nodes were members before this block, even if every missing or rejected block
    /// evicted one.
    fn needs_witness(&self) -> bool {
        let members = (self.members.len() as u64).saturating_sub(self.unknown);
        members >= WITNESSED_FROM_MEMBERS as u64
    }

    /// Reports the blocks without a witness once a later block has one: theirs cannot still be on their way.
    fn flag_unwitnessed(&mut self) {
        for index in std::mem::take(&mut self.unwitnessed) {
            self.problems.add(
                index,
                ProblemKind::Witness,
                "no other node has signed the block as a witness",
            );
        }
    }

    /// Reports all blocks without a witness except the newest, which are excused, and returns the number of those.
    fn settle_witnesses(&mut self) -> u64 {
        let excused = self.unwitnessed.len().min(UNWITNESSED_TAIL_MAX);
        self.unwitnessed.truncate(self.unwitnessed.len() - excused);
        self.flag_unwitnessed();
        excused as u64
    }

    fn apply(&mut self, body: &BlockBody) {
        let node = body.transition.node;
        match body.transition.kind {
            TransitionKind::Admit => {
                self.evicted.remove(&node);
                self.members.insert(node);
            }
            TransitionKind::Evict => {
                self.members.remove(&node);
                self.evicted.insert(node);
            }
            TransitionKind::Promote
            | TransitionKind::Demote
            | TransitionKind::Reassign
            | TransitionKind::Quarantine
            | TransitionKind::Restore => {}
        }
    }

    fn called(&self, node: &NodeId) -> String {
        self.trust.name(node).map_or_else(|| node.to_string(), str::to_owned)
    }
}

/// Compares the end of the file with its header and trailer.
fn check_end(export: &ChainExport<'_>, walk: &mut ChainVerifier<'_>) {
    let next = walk.next;
    match export.end {
        ExportEnd::Cut => {
            let promised = export
                .header
                .map_or_else(String::new, |header| format!(" of {} blocks", header.records));
            return walk.problems.add(
                next,
                ProblemKind::Truncated,
                format!("the file{promised} ends before this block"),
            );
        }
        ExportEnd::Unreadable => {
            let detail = "the framing was changed: nothing from this block on can be read";
            return walk.problems.add(next, ProblemKind::Digest, detail);
        }
        ExportEnd::Excess { bytes } => {
            walk.problems.add(
                next,
                ProblemKind::Format,
                format!("{bytes} bytes follow the end of the chain"),
            );
        }
        ExportEnd::Trailer { .. } => {}
    }
    match export.header.map(|header| header.records) {
        Some(promised) if promised > next => {
            let detail = format!("the file was exported with {promised} blocks, and ends before this one");
            walk.problems.add(next, ProblemKind::Truncated, detail);
        }
        Some(promised) if promised < next => {
            let detail = format!(
                "the header announces {promised} blocks, and the file holds block {}",
                next - 1
            );
            walk.problems.add(next, ProblemKind::Format, detail);
        }
        _ => {
            if let ExportEnd::Trailer { head, intact: true } = export.end
                && walk.expected_parent().is_some_and(|last| last != head)
            {
                let detail = format!("the file was exported with the head {head}, and ends before it");
                walk.problems.add(next, ProblemKind::Truncated, detail);
            }
        }
    }
    if walk.problems.is_empty() && matches!(export.end, ExportEnd::Trailer { intact: false, .. }) {
        let detail = "the end of the file does not match its digest: it was changed";
        walk.problems.add(next, ProblemKind::Digest, detail);
    }
}

/// Looks for every head that a node reported. It is skipped for a file that visibly lacks its end.
fn check_heads(export: &ChainExport<'_>, heads: &[Digest], walk: &mut ChainVerifier<'_>) {
    if matches!(export.end, ExportEnd::Cut | ExportEnd::Unreadable) {
        return;
    }
    let heads: BTreeSet<_> = heads.iter().collect();
    for head in heads {
        if !walk.known.contains(head) {
            let detail = format!("a node reports the head {head}, and the file does not contain it");
            walk.problems.add(walk.next, ProblemKind::Truncated, detail);
        }
    }
}

#[cfg(test)]
mod tests;
