//! `content list`: the files and the images.

use revoada::client::content::{SharedFile, TaggedImage};
use revoada_core::text::byte_size;
use serde_json::json;

use super::shown;
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::output::{TableCell, TextTable, note};

pub async fn run(context: &CommandContext) -> Result<(), CliError> {
    let listed = context.call(async |client| Ok((client.files().await?, client.images().await?)));
    let (mut files, images) = listed.await?;
    files.sort_by(|a, b| (a.names.last(), &a.added).cmp(&(b.names.last(), &b.added)));
    let is_wide = context.out.is_wide();
    context.out.value(&json!({"files": files, "images": images}), || {
        if files.is_empty() && images.is_empty() {
            note("there are no files and no images; `revoada content add FILE` adds one");
        }
        let tables = [
            (!files.is_empty()).then(|| file_table(&files, is_wide)),
            (!images.is_empty()).then(|| image_table(&images, is_wide)),
        ];
        let tables = tables.iter().flatten().map(|table| table.render(context.out.device()));
        tables.collect::<Vec<_>>().join("\n")
    })
}

/// A file has a row for each of its names, the latest first.
fn file_table(files: &[SharedFile], is_wide: bool) -> TextTable {
    let mut table = TextTable::new(&["ADDRESS", "NAME", "SIZE", "PINNED", "COPIES", "ADDED"]);
    for file in files {
        let mut names = file.names.iter().rev().cloned();
        let day = file.added.split_once('T').filter(|_| !is_wide);
        let cells = [
            shown(&file.address, is_wide),
            names.next().unwrap_or_else(|| "-".to_owned()),
            byte_size(file.size_bytes),
            if file.pinned { "yes" } else { "no" }.to_owned(),
            file.copies.to_string(),
            day.map_or(&*file.added, |(day, _)| day).to_owned(),
        ];
        table.row(cells.map(TableCell::from));
        names.for_each(|name| table.row(["".into(), name.into()]));
    }
    table
}

fn image_table(images: &[TaggedImage], is_wide: bool) -> TextTable {
    let mut table = TextTable::new(&["REPOSITORY", "TAG", "DIGEST", "SIZE"]);
    for image in images {
        let cells = [
            image.repository.clone(),
            image.tag.clone(),
            shown(&image.digest, is_wide),
            byte_size(image.size_bytes),
        ];
        table.row(cells.map(TableCell::from));
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{OutputDevice, assert_fits};

    #[test]
    fn a_file_with_several_long_names_fits_a_terminal() {
        let file = SharedFile {
            address: "a".repeat(64),
            digest: String::new(),
            size_bytes: 129_394_278,
            names: vec!["installer.iso".to_owned(), "ubuntu-24.04-server.iso".to_owned()],
            pinned: true,
            copies: 2,
            added: "2026-12-29T15:10:24Z".to_owned(),
        };
        let text = file_table(&[file], false).render(OutputDevice::PLAIN);
        let expected = "\
ADDRESS       NAME                     SIZE       PINNED  COPIES  ADDED
aaaaaaaaaaaa  ubuntu-24.04-server.iso  123.4 MiB  yes     2       2026-12-29
              installer.iso
";
        assert_eq!(text, expected);
        assert_fits(&text);
    }
}
