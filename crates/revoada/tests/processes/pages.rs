//! The commands of the manual that tests run on machines of their own.
//!
//! A block names its test (`test="NAME"` behind the fence), and `cargo xtask docs` checks that the test exists. Rejected:
//! copies of the commands in the tests, which stay right when the page is wrong.

/// A command of a page, with the output that the page shows.
pub struct ShownCommand {
    pub command: String,
    pub output: Vec<String>,
}

/// Reads the commands of all blocks that name `test`, of which there must be one. A here-document belongs to its command.
pub fn shown_commands(page: &str, test: &str) -> Vec<ShownCommand> {
    let fence = format!("```console test=\"{test}\"\n");
    let blocks = page.split(&fence).skip(1);
    let mut lines = blocks.flat_map(|block| block.lines().take_while(|line| *line != "```"));
    let mut commands: Vec<ShownCommand> = Vec::new();
    while let Some(line) = lines.next() {
        let Some(first) = line.strip_prefix("$ ") else {
            commands.last_mut().unwrap().output.push(line.to_owned());
            continue;
        };
        let mut command = first.to_owned();
        if first.ends_with("<<'END'") {
            for line in lines.by_ref() {
                command = format!("{command}\n{line}");
                if line == "END" {
                    break;
                }
            }
        }
        commands.push(ShownCommand {
            command,
            output: Vec::new(),
        });
    }
    assert!(!commands.is_empty(), "no block names {test}");
    commands
}
