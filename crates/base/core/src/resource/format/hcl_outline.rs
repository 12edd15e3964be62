//! The top level of a file in HCL, without its values.
//!
//! Nomad and Terraform read the same language as resources do, with expressions that only they can evaluate. The names
//! of the blocks identify the file's tool. Strings, templates, comments and heredocs are skipped as a whole, so nothing
//! in them is taken for a block. Rejected: recognizing a file by its first words, which variables and comments may
//! precede.

/// A block or an attribute at the top level.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HclBlock<'a> {
    /// Its type: `job`; or the name of an attribute.
    pub name: &'a str,
    /// Its labels, without quotes; none for an attribute.
    pub labels: Option<Vec<&'a str>>,
    /// The text between its braces, or of its value.
    pub body: &'a str,
}

/// Returns the blocks and attributes of a file; none if the text is not HCL.
pub fn hcl_blocks(text: &str) -> Option<Vec<HclBlock<'_>>> {
    let mut outline = HclOutline {
        text,
        at: 0,
        open: Vec::new(),
    };
    let mut blocks = Vec::new();
    loop {
        outline.blank();
        if outline.at == text.len() {
            return Some(blocks);
        }
        blocks.push(outline.block()?);
    }
}

/// A bracket or quote that has to be closed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HclBracket {
    /// `{`, `[`, `(`, or a template in a string.
    Code,
    /// `"`.
    Quote,
}

struct HclOutline<'a> {
    text: &'a str,
    at: usize,
    open: Vec<HclBracket>,
}

impl<'a> HclOutline<'a> {
    fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    /// Skips white space and comments.
    fn blank(&mut self) {
        loop {
            let rest = self.rest();
            let length = if rest.starts_with(char::is_whitespace) {
                rest.len() - rest.trim_start().len()
            } else {
                match comment(rest) {
                    0 => return,
                    length => length,
                }
            };
            self.at += length;
        }
    }

    fn block(&mut self) -> Option<HclBlock<'a>> {
        let name = self.identifier()?;
        let mut labels = Vec::new();
        loop {
            self.at += self.rest().len() - self.rest().trim_start_matches([' ', '\t', '\r']).len();
            match self.rest().chars().next()? {
                '{' => {
                    self.at += 1;
                    let start = self.at;
                    self.open.push(HclBracket::Code);
                    self.skip();
                    let body = &self.text[start..self.at];
                    let body = body.strip_suffix('}').unwrap_or(body);
                    return Some(HclBlock {
                        name,
                        labels: Some(labels),
                        body,
                    });
                }
                '=' if labels.is_empty() => {
                    self.at += 1;
                    let start = self.at;
                    self.skip();
                    return Some(HclBlock {
                        name,
                        labels: None,
                        body: &self.text[start..self.at],
                    });
                }
                '"' => {
                    let (label, _) = self.rest()[1..].split_once('"')?;
                    if label.contains('\n') {
                        return None;
                    }
                    self.at += label.len() + 2;
                    labels.push(label);
                }
                '/' if self.rest().starts_with("/*") => self.at += comment(self.rest()),
                _ => labels.push(self.identifier()?),
            }
        }
    }

    fn identifier(&mut self) -> Option<&'a str> {
        let rest = self.rest();
        let is_inner = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-');
        if !rest.starts_with(|c: char| c.is_alphabetic() || c == '_') {
            return None;
        }
        let length = rest.find(|c| !is_inner(c)).unwrap_or(rest.len());
        self.at += length;
        Some(&rest[..length])
    }

    /// Skips until everything is closed, and without an open bracket to the end of the line.
    fn skip(&mut self) {
        let is_value = self.open.is_empty();
        while let Some(c) = self.rest().chars().next() {
            let rest = self.rest();
            let mut length = c.len_utf8();
            if self.open.last() == Some(&HclBracket::Quote) {
                match c {
                    '\\' => length += rest[1..].chars().next().map_or(0, char::len_utf8),
                    '"' => _ = self.open.pop(),
                    '$' | '%' if rest.starts_with("$${") || rest.starts_with("%%{") => length = 3,
                    '$' | '%' if rest[1..].starts_with('{') => {
                        length = 2;
                        self.open.push(HclBracket::Code);
                    }
                    _ => {}
                }
            } else {
                match c {
                    '\n' if is_value && self.open.is_empty() => return,
                    '"' => self.open.push(HclBracket::Quote),
                    '{' | '[' | '(' => self.open.push(HclBracket::Code),
                    '}' | ']' | ')' => _ = self.open.pop(),
                    '<' if rest.starts_with("<<") => length = heredoc(rest).unwrap_or(2),
                    _ => length = length.max(comment(rest)),
                }
            }
            self.at += length;
            if !is_value && self.open.is_empty() {
                return;
            }
        }
    }
}

/// Returns the length of the comment at the beginning of `text`, without the end of its line; 0 if there is none.
fn comment(text: &str) -> usize {
    if text.starts_with('#') || text.starts_with("//") {
        text.find('\n').unwrap_or(text.len())
    } else if text.starts_with("/*") {
        text.find("*/").map_or(text.len(), |end| end + 2)
    } else {
        0
    }
}

/// Returns the length of the heredoc at the beginning of `text`, without the end of its last line.
fn heredoc(text: &str) -> Option<usize> {
    let (first, lines) = text.split_once('\n')?;
    let end = first[2..].trim_start_matches('-').trim();
    if end.is_empty() || !end.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '-')) {
        return None;
    }
    let mut length = first.len() + 1;
    for line in lines.split_inclusive('\n') {
        if line.trim() == end {
            return Some(length + line.trim_end().len());
        }
        length += line.len();
    }
    Some(text.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_blocks_of_the_top_level_are_found() {
        let text = r#"
# job "comment" {}
variable "script" {
  default = <<-EOT
    job "in a heredoc" {
    EOT
}
locals { a = "}${f("}")}$${" } // }
web = [1, {
}]
/* job "x" {} */ job web {
  a = "{"
}
resource "aws_instance" "b" { c = 1
"#;
        let blocks = hcl_blocks(text).unwrap();
        let found: Vec<_> = blocks
            .iter()
            .map(|block| (block.name, block.labels.as_deref()))
            .collect();
        let expected = [
            ("variable", Some(&["script"][..])),
            ("locals", Some(&[][..])),
            ("web", None),
            ("job", Some(&["web"][..])),
            ("resource", Some(&["aws_instance", "b"][..])),
        ];
        assert_eq!(found, expected);
        assert_eq!(blocks[3].body, "\n  a = \"{\"\n");
        for text in ["kind: A\n", "{\"a\": 1}", "[Service]\nA=b\n", "- a", "a b c"] {
            assert_eq!(hcl_blocks(text), None, "{text}");
        }
    }
}
