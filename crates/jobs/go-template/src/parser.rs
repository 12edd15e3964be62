//! Builds the tree of a template. It refuses functions that do not exist, also in branches that never run.

use std::collections::BTreeMap;

use crate::functions::{self, TemplateFunction};
use crate::host::HostNames;
use crate::lexer::{self, ActionToken, TemplatePiece};
use crate::limits::NESTING_MAX;
use crate::value::GoValue;

/// A template, and those that it defines.
pub(crate) struct TemplateTree<'a> {
    pub body: Vec<TemplateNode<'a>>,
    pub defined: BTreeMap<String, Vec<TemplateNode<'a>>>,
}

/// A statement.
pub(crate) enum TemplateNode<'a> {
    Text(&'a str),
    Action(TemplatePipeline<'a>),
    /// An `if` or a `with`, its `else if` and `else with`, and its `else`.
    Choice(Vec<TemplateBranch<'a>>, Vec<Self>),
    /// A `range`, and its `else`.
    Range(TemplateBranch<'a>, Vec<Self>),
    Call(String, TemplatePipeline<'a>),
    Break,
    Continue,
}

/// A condition with its statements.
pub(crate) struct TemplateBranch<'a> {
    /// The condition's value becomes `.`.
    pub sets_dot: bool,
    pub condition: TemplatePipeline<'a>,
    pub body: Vec<TemplateNode<'a>>,
}

/// Commands of which each gets the result of the one before as its last argument.
pub(crate) struct TemplatePipeline<'a> {
    pub line: usize,
    /// The variables that get its result.
    pub variables: Vec<&'a str>,
    /// Those exist already.
    pub assigns: bool,
    /// Each has at least one operand.
    pub commands: Vec<Vec<TemplateOperand<'a>>>,
}

/// A term, and the fields after it as `A.B`.
pub(crate) struct TemplateOperand<'a> {
    pub term: TemplateTerm<'a>,
    pub fields: &'a str,
}

/// The start of an operand.
pub(crate) enum TemplateTerm<'a> {
    Dot,
    Variable(&'a str),
    Literal(GoValue),
    Function(TemplateFunction),
    Nested(TemplatePipeline<'a>),
}

/// The action that ends a list of statements.
enum BlockEnd<'a> {
    File,
    End,
    Else(Vec<ActionToken<'a>>),
}

struct TemplateParser<'a> {
    pieces: std::vec::IntoIter<TemplatePiece<'a>>,
    defined: BTreeMap<String, Vec<TemplateNode<'a>>>,
    line: usize,
    depth: usize,
    in_range: bool,
    of_host: HostNames,
}

/// Reads a template. An error begins with its line.
pub(crate) fn parse<'a>(
    text: &'a str,
    left: &str,
    right: &str,
    of_host: HostNames,
) -> Result<TemplateTree<'a>, String> {
    let mut parser = TemplateParser {
        pieces: lexer::split(text, left, right)?.into_iter(),
        defined: BTreeMap::new(),
        line: 1,
        depth: 0,
        in_range: false,
        of_host,
    };
    let error = match parser.statements() {
        Ok((body, BlockEnd::File)) => {
            let defined = parser.defined;
            return Ok(TemplateTree { body, defined });
        }
        Ok((_, BlockEnd::End)) => "unexpected {{end}}".into(),
        Ok((_, BlockEnd::Else(_))) => "unexpected {{else}}".into(),
        Err(error) => error,
    };
    Err(format!("line {}: {error}", parser.line))
}

impl<'a> TemplateParser<'a> {
    fn descend(&mut self) -> Result<(), String> {
        self.depth += 1;
        let is_allowed = self.depth <= NESTING_MAX;
        is_allowed
            .then_some(())
            .ok_or_else(|| format!("nested deeper than {NESTING_MAX} levels"))
    }

    fn statements(&mut self) -> Result<(Vec<TemplateNode<'a>>, BlockEnd<'a>), String> {
        self.descend()?;
        let mut nodes = Vec::new();
        let end = loop {
            match self.pieces.next() {
                None => break BlockEnd::File,
                Some(TemplatePiece::Text("")) => {}
                Some(TemplatePiece::Text(text)) => nodes.push(TemplateNode::Text(text)),
                Some(TemplatePiece::Action { line, tokens }) => {
                    self.line = line;
                    match tokens.as_slice() {
                        [ActionToken::Word("end")] => break BlockEnd::End,
                        [ActionToken::Word("else"), rest @ ..] => break BlockEnd::Else(rest.to_vec()),
                        tokens => nodes.extend(self.statement(tokens)?),
                    }
                }
            }
        };
        self.depth -= 1;
        Ok((nodes, end))
    }

    /// Reads statements up to an `end`.
    fn closed_statements(&mut self) -> Result<Vec<TemplateNode<'a>>, String> {
        match self.statements()? {
            (nodes, BlockEnd::End) => Ok(nodes),
            _ => Err("expected {{end}}".into()),
        }
    }

    fn statement(&mut self, tokens: &[ActionToken<'a>]) -> Result<Option<TemplateNode<'a>>, String> {
        use ActionToken::{Literal, Word};
        Ok(Some(match tokens {
            [Word("if" | "with"), ..] => self.choice(tokens.to_vec())?,
            [Word("range"), rest @ ..] => self.range(rest)?,
            [Word(word @ ("break" | "continue"))] if !self.in_range => return Err(format!("{word} outside range")),
            [Word("break")] => TemplateNode::Break,
            [Word("continue")] => TemplateNode::Continue,
            [Word("define"), Literal(name)] => return self.define(name.text()?).map(|()| None),
            [Word(word @ ("template" | "block")), Literal(name), rest @ ..] => {
                let nothing = [Literal(GoValue::Nil)];
                let argument = self.pipeline(if rest.is_empty() { &nothing } else { rest }, 1)?;
                if *word == "block" {
                    self.define(name.text()?)?;
                }
                TemplateNode::Call(name.text()?.to_owned(), argument)
            }
            _ => TemplateNode::Action(self.pipeline(tokens, 1)?),
        }))
    }

    fn define(&mut self, name: &str) -> Result<(), String> {
        let in_range = std::mem::take(&mut self.in_range);
        let body = self.closed_statements()?;
        self.in_range = in_range;
        self.defined.insert(name.to_owned(), body);
        Ok(())
    }

    fn choice(&mut self, mut tokens: Vec<ActionToken<'a>>) -> Result<TemplateNode<'a>, String> {
        let mut branches = Vec::new();
        loop {
            let (sets_dot, condition) = match tokens.as_slice() {
                [] => return Ok(TemplateNode::Choice(branches, self.closed_statements()?)),
                [ActionToken::Word(word @ ("if" | "with")), rest @ ..] => (*word == "with", self.pipeline(rest, 1)?),
                _ => return Err("expected if, with or nothing after else".into()),
            };
            let (body, end) = self.statements()?;
            branches.push(TemplateBranch {
                sets_dot,
                condition,
                body,
            });
            match end {
                BlockEnd::File => return Err("expected {{end}}".into()),
                BlockEnd::End => return Ok(TemplateNode::Choice(branches, Vec::new())),
                BlockEnd::Else(rest) => tokens = rest,
            }
        }
    }

    fn range(&mut self, tokens: &[ActionToken<'a>]) -> Result<TemplateNode<'a>, String> {
        let condition = self.pipeline(tokens, 2)?;
        let in_range = std::mem::replace(&mut self.in_range, true);
        let (body, end) = self.statements()?;
        self.in_range = in_range;
        let otherwise = match end {
            BlockEnd::End => Vec::new(),
            BlockEnd::Else(rest) if rest.is_empty() => self.closed_statements()?,
            _ => return Err("expected {{end}}".into()),
        };
        Ok(TemplateNode::Range(
            TemplateBranch {
                sets_dot: true,
                condition,
                body,
            },
            otherwise,
        ))
    }

    /// Reads all tokens as one pipeline.
    fn pipeline(
        &mut self,
        mut tokens: &[ActionToken<'a>],
        variables_max: usize,
    ) -> Result<TemplatePipeline<'a>, String> {
        let pipeline = self.commands(&mut tokens)?;
        if pipeline.variables.len() > variables_max {
            return Err("too many declarations".into());
        }
        tokens
            .is_empty()
            .then_some(pipeline)
            .ok_or_else(|| "unexpected right paren".into())
    }

    /// Reads a pipeline up to a `)` or the end.
    fn commands(&mut self, tokens: &mut &[ActionToken<'a>]) -> Result<TemplatePipeline<'a>, String> {
        use ActionToken::{Assign, Comma, Declare, Path};
        let (variables, assigns, rest) = match *tokens {
            [Path(a), sign @ (Declare | Assign), rest @ ..] => (vec![*a], matches!(sign, Assign), rest),
            [Path(a), Comma, Path(b), sign @ (Declare | Assign), rest @ ..] => {
                (vec![*a, *b], matches!(sign, Assign), rest)
            }
            all => (Vec::new(), false, all),
        };
        if let Some(name) = variables.iter().find(|name| name.contains('.')) {
            return Err(format!("{name} is not a variable"));
        }
        *tokens = rest;
        let mut commands = vec![self.operands(tokens)?];
        while let [ActionToken::Pipe, rest @ ..] = *tokens {
            *tokens = rest;
            commands.push(self.operands(tokens)?);
        }
        Ok(TemplatePipeline {
            line: self.line,
            variables,
            assigns,
            commands,
        })
    }

    fn operands(&mut self, tokens: &mut &[ActionToken<'a>]) -> Result<Vec<TemplateOperand<'a>>, String> {
        let mut operands = Vec::new();
        while let [token, rest @ ..] = *tokens {
            if matches!(token, ActionToken::Pipe | ActionToken::Close(_)) {
                break;
            }
            *tokens = rest;
            let (term, fields) = match token {
                ActionToken::Literal(value) => (TemplateTerm::Literal(value.clone()), ""),
                ActionToken::Path(path) => match path.split_once('.').unwrap_or((path, "")) {
                    ("", fields) => (TemplateTerm::Dot, fields),
                    (name, fields) => (TemplateTerm::Variable(name), fields),
                },
                ActionToken::Word(word) => {
                    let (name, fields) = word.split_once('.').unwrap_or((word, ""));
                    (TemplateTerm::Function(functions::named(name, self.of_host)?), fields)
                }
                ActionToken::Open => self.nested(tokens)?,
                _ => return Err("unexpected comma or assignment in operand".into()),
            };
            operands.push(TemplateOperand { term, fields });
        }
        (!operands.is_empty())
            .then_some(operands)
            .ok_or_else(|| "missing value for command".into())
    }

    fn nested(&mut self, tokens: &mut &[ActionToken<'a>]) -> Result<(TemplateTerm<'a>, &'a str), String> {
        self.descend()?;
        let pipeline = self.commands(tokens)?;
        self.depth -= 1;
        let [ActionToken::Close(fields), rest @ ..] = *tokens else {
            return Err("unclosed left paren".into());
        };
        *tokens = rest;
        Ok((TemplateTerm::Nested(pipeline), fields))
    }
}
