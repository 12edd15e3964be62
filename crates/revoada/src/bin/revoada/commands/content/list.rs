//! `content list`: the files and the images.

use revoada::client::content::{SharedFile, TaggedImage};
use serde_json::json;

use super::shortened;
use crate::commands::status::bytes;
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::output::{TableCell, TextTable, note};

pub async fn run(context: &CommandContext) -> Result<(), CliError> {
    let listed = context.call(async |client| Ok((client.files().await?, client.images().await?)));
    let (mut files, images) = listed.await?;
    files.sort_by(|a, b| (a.names.last(), &a.added).cmp(&(b.names.last(), &b.added)));
    let shown = |hash: &str| match context.out.is_wide() {
        true => hash.to_owned(),
        false => shortened(hash),
    };
    context.out.value(&json!({"files": files, "images": images}), || {
        if files.is_empty() && images.is_empty() {
            note("there are no files and no images; `revoada content add FILE` adds one");
        }
        let tables = [
            (!files.is_empty()).then(|| file_table(&files, &shown)),
            (!images.is_empty()).then(|| image_table(&images, &shown)),
        ];
        let tables = tables.iter().flatten().map(|table| table.render(context.out.colour()));
        tables.collect::<Vec<_>>().join("\n")
    })
}

fn file_table(files: &[SharedFile], shown: &dyn Fn(&str) -> String) -> TextTable {
    let mut table = TextTable::new(&["ADDRESS", "NAME", "SIZE", "PINNED", "COPIES", "ADDED"]);
    for file in files {
        let cells = [
            shown(&file.address),
            Some(file.names.join(", "))
                .filter(|names| !names.is_empty())
                .unwrap_or_else(|| "-".to_owned()),
            bytes(file.size_bytes),
            if file.pinned { "yes" } else { "no" }.to_owned(),
            file.copies.to_string(),
            file.added.clone(),
        ];
        table.row(cells.map(TableCell::from));
    }
    table
}

fn image_table(images: &[TaggedImage], shown: &dyn Fn(&str) -> String) -> TextTable {
    let mut table = TextTable::new(&["REPOSITORY", "TAG", "DIGEST", "SIZE"]);
    for image in images {
        let cells = [
            image.repository.clone(),
            image.tag.clone(),
            shown(&image.digest),
            bytes(image.size_bytes),
        ];
        table.row(cells.map(TableCell::from));
    }
    table
}
