//! The commands of a page: what its ```` ```console ```` blocks type after `$ `.
//!
//! A block is a transcript. Lines without `$ ` are an extract of the output, which the command has to print in that order.
//! Rejected: comparing all output, since names, ports and times differ from run to run.

/// The need of a block whose commands are cargo's.
pub const CLONE: &str = "a clone of this repository";

/// A block of commands.
#[derive(Debug, PartialEq, Eq)]
pub struct ConsoleBlock {
    /// Its opening fence, from 1.
    pub line: usize,
    pub commands: Vec<PageCommand>,
    /// The commands run until Ctrl-C, which they get at the end of the page.
    pub background: bool,
    /// Programs that the commands use, separated by commas, or a clone of the repository.
    pub needs: Option<String>,
    /// The function that runs the commands instead of `cargo xtask docs`, on machines that it boots.
    pub test: Option<String>,
}

/// One command, with the lines that belong to it.
#[derive(Debug, PartialEq, Eq)]
pub struct PageCommand {
    pub line: usize,
    pub text: String,
    /// It must exit with another code than 0.
    pub must_fail: bool,
    /// The lines of its output that the page shows.
    pub shown_output: Vec<String>,
}

impl PageCommand {
    /// Returns the first shown line that `output` lacks, or has in another order. The width of columns may differ.
    pub fn missing_line(&self, output: &str) -> Option<&str> {
        let mut printed = output.lines();
        let mut shown = self.shown_output.iter().map(String::as_str);
        shown.find(|shown| !printed.any(|line| line.split_whitespace().eq(shown.split_whitespace())))
    }
}

/// The comment that marks a command which must fail.
const FAILS: &str = "# fails";

/// Languages in which a page must not show commands: those blocks would not be run.
const SHELLS: [&str; 5] = ["sh", "bash", "shell", "zsh", "shell-session"];

/// The commands that a block of `sh` may show, for copying: the two that start the program and this check from a clone.
const FIRST_COMMANDS: [&str; 2] = ["cargo run --release -- up", "cargo xtask test"];

/// A block that cannot be run as it stands.
#[derive(Debug, PartialEq, Eq)]
pub struct BlockError {
    /// The opening fence of the block, from 1.
    pub line: usize,
    pub what: String,
}

/// Reads the blocks of a page, in order.
pub fn blocks(page: &str) -> Vec<Result<ConsoleBlock, BlockError>> {
    let read = |block: FencedBlock<'_>| {
        let (language, attributes) = block.info.split_once(' ').unwrap_or((block.info, ""));
        let console = match language {
            "console" => console(&block, attributes),
            "sh" if block
                .lines
                .iter()
                .all(|line| FIRST_COMMANDS.contains(&without_comment(line))) =>
            {
                return None;
            }
            "text" | "" if block.lines.iter().any(|line| has_prompt(line)) => {
                Err("commands in a block of text are not run; write it as `console`".to_owned())
            }
            shell if SHELLS.contains(&shell) => Err(format!(
                "a block of `{shell}` is not run; write it as `console`, with `$ ` before each command"
            )),
            _ => return None,
        };
        Some(console.map_err(|what| BlockError { line: block.line, what }))
    };
    fenced(page).into_iter().filter_map(read).collect()
}

/// Returns a line of a command without the comment at its end.
pub fn without_comment(line: &str) -> &str {
    line.split(" #").next().unwrap_or(line).trim_end()
}

/// Returns true if a line begins as those of a shell do: `$ `, `# `, `server# `.
fn has_prompt(line: &str) -> bool {
    line.split_once(' ')
        .is_some_and(|(first, _)| first.ends_with(['$', '#']))
}

/// A block between fences of three backquotes or more.
pub struct FencedBlock<'a> {
    /// Its opening fence, from 1.
    pub line: usize,
    /// The text behind the opening fence.
    pub info: &'a str,
    pub lines: Vec<&'a str>,
}

/// Reads all fenced blocks of a page, in order.
pub fn fenced(page: &str) -> Vec<FencedBlock<'_>> {
    let mut blocks = Vec::new();
    let mut lines = page.lines().enumerate();
    while let Some((index, line)) = lines.next() {
        let info = line.trim_start_matches('`');
        let fence = &line[..line.len() - info.len()];
        if fence.len() < 3 {
            continue;
        }
        let inner = lines.by_ref().map(|(_, line)| line);
        let inner = inner.take_while(|line| !(line.starts_with(fence) && line.trim_end().trim_matches('`').is_empty()));
        blocks.push(FencedBlock {
            line: index + 1,
            info: info.trim(),
            lines: inner.collect(),
        });
    }
    blocks
}

fn console(block: &FencedBlock<'_>, attributes: &str) -> Result<ConsoleBlock, String> {
    let mut console = ConsoleBlock {
        line: block.line,
        commands: Vec::new(),
        background: false,
        needs: None,
        test: None,
    };
    let mut rest = attributes.trim();
    if let Some(other) = rest.strip_prefix("background") {
        (console.background, rest) = (true, other.trim_start());
    }
    let value = |name: &str| {
        let quoted = rest.strip_prefix(name)?.strip_prefix("=\"")?.strip_suffix('"')?;
        (!quoted.is_empty() && !quoted.contains('"')).then(|| quoted.to_owned())
    };
    (console.needs, console.test) = (value("needs"), value("test"));
    if !rest.is_empty() && console.needs.is_none() && console.test.is_none() {
        return Err(format!(
            "`{rest}` is not one of `background`, `needs=\"…\"` and `test=\"…\"`"
        ));
    }
    let mut lines = block.lines.iter().copied().enumerate().peekable();
    while let Some((index, line)) = lines.next() {
        let Some(first) = line.strip_prefix("$ ") else {
            if let Some(command) = console.commands.last_mut().filter(|_| !line.trim().is_empty()) {
                command.shown_output.push(line.to_owned());
            }
            continue;
        };
        let mut text = first.to_owned();
        let mut last = first;
        while last.ends_with('\\') {
            last = lines.next().ok_or("the last command is not complete")?.1;
            text = format!("{text}\n{last}");
        }
        if let Some(end) = here_document(&text).map(str::to_owned) {
            while last != end {
                let line = lines.next();
                last = line
                    .ok_or_else(|| format!("a here-document does not end with {end}"))?
                    .1;
                text = format!("{text}\n{last}");
            }
        }
        while let Some((_, line)) = lines.next_if(|(_, line)| line.starts_with("> ")) {
            text = format!("{text}\n{}", &line[2..]);
        }
        console.commands.push(PageCommand {
            line: block.line + 1 + index,
            must_fail: first.trim_end().ends_with(FAILS),
            text,
            shown_output: Vec::new(),
        });
    }
    if console.commands.is_empty() {
        return Err("a block of `console` has no line that begins with `$ `".to_owned());
    }
    let shows_output = console.commands.iter().any(|command| !command.shown_output.is_empty());
    if shows_output && (console.background || console.needs.as_deref() == Some(CLONE)) {
        return Err("the output of commands in the background or in a clone is not compared; remove it".to_owned());
    }
    Ok(console)
}

/// The word that ends the here-document of a command, if it has one.
fn here_document(command: &str) -> Option<&str> {
    let (_, rest) = command.split_once("<<").filter(|(_, rest)| !rest.starts_with('<'))?;
    let word = rest.trim_start_matches(['-', ' ', '\'', '"']);
    word.split(|c: char| !(c.is_alphanumeric() || c == '_'))
        .next()
        .filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(page: &str) -> Vec<(usize, String)> {
        let commands = blocks(page).into_iter().flat_map(|block| block.unwrap().commands);
        commands.map(|command| (command.line, command.text)).collect()
    }

    #[test]
    fn commands_are_read_with_their_here_documents_and_without_their_output() {
        let page = "# A\n```console\n$ cat > f <<'END'\n$ no\nEND\n$ a \\\n  b\nb c\n$ for a in b; do\n>   c\n> done\nd\n```\ntext\n````markdown\n```console\n$ x\n```\n````\n\
            ```console\n$ grep a <<< b\n```\n";
        assert_eq!(
            texts(page),
            [
                (3, "cat > f <<'END'\n$ no\nEND".to_owned()),
                (6, "a \\\n  b".to_owned()),
                (9, "for a in b; do\n  c\ndone".to_owned()),
                (21, "grep a <<< b".to_owned()),
            ]
        );
    }

    #[test]
    fn a_block_says_how_it_is_run() {
        let read = |page: &str| blocks(page).remove(0).unwrap();
        let both = read("```console background needs=\"etcd\"\n$ a\n```");
        assert!(both.background && both.needs.as_deref() == Some("etcd"));
        let test = read("```console test=\"it_works\"\n$ a\n```").test;
        assert_eq!(test.as_deref(), Some("it_works"));
        let failing = read("```console\n$ a # fails\n$ b\n```").commands;
        assert_eq!(
            failing.iter().map(|command| command.must_fail).collect::<Vec<_>>(),
            [true, false]
        );
    }

    #[test]
    fn the_command_that_runs_this_check_is_not_run() {
        assert!(blocks("```sh\ncargo xtask test # all\n```").is_empty());
    }

    #[test]
    fn a_block_that_would_not_be_run_is_an_error() {
        for (page, line) in [
            ("```sh\nls\n```", 1),
            ("```sh\ncargo xtask bench\n```", 1),
            ("```text\nfirst# ls\n```", 1),
            ("```\n$ ls\n```", 1),
            ("```console needs=\"a\" test=\"b\"\n$ a\n```", 1),
            ("a\n```console\nls\n```", 2),
            ("```console background\n$ a\nb\n```", 1),
            ("```console foreground\n$ a\n```", 1),
            ("```console\n$ cat <<END\na\n```", 1),
        ] {
            assert_eq!(blocks(page)[0].as_ref().unwrap_err().line, line, "{page}");
        }
    }
}
