//! The timeline of the chain.
//!
//! The node renders each block as unverified. The script downloads the export, verifies it, and writes the signed values over
//! those of the node, so a mark always stands beside what was signed. Rejected: a verdict of the node about its own chain.

use askama::Template;
use revoada_client::Failure;
use revoada_store::admin::{HistoryItem, TransitionHistory};

use crate::parts::{CommandChip, ListPager};
use crate::visit::{PageView, PageVisit, ViewUpdates};

#[derive(Template)]
#[template(path = "chain.html")]
struct ChainPage<'a> {
    visit: &'a PageVisit,
    /// Changes with the chain and with its witnesses, so that the script knows when to download it again.
    version: String,
    node: &'a str,
    blocks: Vec<HistoryItem>,
    pager: ListPager,
    trust: CommandChip,
}

impl ChainPage<'_> {
    fn roles(block: &HistoryItem) -> String {
        let roles = [block.from, block.to].into_iter().flatten();
        roles.map(|role| role.name()).collect::<Vec<_>>().join(" → ")
    }
}

pub async fn show(visit: &PageVisit) -> Result<PageView, Failure> {
    let TransitionHistory { items: mut blocks } = visit.request.calls.read("/v1/history").await?;
    let witnesses: usize = blocks.iter().map(|block| block.witnesses.len()).sum();
    let head = blocks.last().map(|block| block.digest.to_string()).unwrap_or_default();
    let node = visit.get("node").trim();
    blocks.retain(|block| node.is_empty() || block.node == node);
    blocks.reverse();
    let page = ChainPage {
        visit,
        version: format!("{head}-{witnesses}"),
        node,
        pager: ListPager::keep(&mut blocks, &visit.request.query, "/ui/chain"),
        blocks,
        trust: CommandChip::new("revoada chain trust"),
    };
    PageView::of("Chain", "revoada chain show", ViewUpdates::Nodes, &page)
}
