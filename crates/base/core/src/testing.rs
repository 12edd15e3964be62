//! Runs scripts and compares their transcripts: one file per scenario in a folder of `testdata`.
//!
//! A scenario is a sequence of blocks: commands, `----`, and their output. `UPDATE_EXPECT=1` rewrites the output; the
//! commit that changes a transcript explains the change.

use std::path::Path;

/// Runs the commands of a scenario, and panics if their output differs. `run` executes one and returns its output.
pub fn check_transcript(folder: &str, story: &str, mut run: impl FnMut(&str) -> String) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(folder);
    let path = folder.join(format!("{story}.txt"));
    let expected = std::fs::read_to_string(&path).expect("the story is readable");
    let blocks = expected.split("\n\n").map(str::trim).filter(|block| !block.is_empty());
    let blocks = blocks.map(|block| {
        let commands = block.split("\n----").next().expect("split yields at least one part");
        let lines: Vec<&str> = commands.lines().filter(|line| !line.starts_with('#')).collect();
        if lines.is_empty() {
            return commands.to_owned();
        }
        let output: String = lines.into_iter().map(&mut run).collect();
        format!("{commands}\n----\n{output}").trim_end().to_owned()
    });
    let found = format!("{}\n", blocks.collect::<Vec<_>>().join("\n\n"));
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(&path, &found).expect("the story is writable");
        return;
    }
    assert!(
        expected == found,
        "{story} went otherwise (UPDATE_EXPECT=1 rewrites it):\n{found}"
    );
}

/// Makes a test of each scenario, which calls the function `check` with its name.
macro_rules! stories {
    ($($test:ident: $story:literal),* $(,)?) => {
        $(#[test]
        fn $test() {
            check($story);
        })*
    };
}
pub(crate) use stories;
