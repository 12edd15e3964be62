//! Removes the white space that `~` and `<<-` strip from the literals of templates, as HashiCorp's HCL does.
//!
//! In a heredoc each line is a literal of its own. A `~` strips only the literal beside it, and after that `<<-` removes the
//! smallest indentation of the lines that are not blank. Rejected: the margin that hcl-edit removes, which it measures in each
//! literal by itself, so that it cuts letters from the others.

use hcl::edit::Span as _;
use hcl::edit::template::{Directive, Element, HeredocTemplate, StringTemplate, Strip, Template};
use hcl::edit::visit_mut::{self, VisitMut};

/// A visitor for the syntax that was parsed from this text.
pub(super) struct TemplateTrimmer<'a>(pub &'a str);

impl VisitMut for TemplateTrimmer<'_> {
    fn visit_string_template_mut(&mut self, template: &mut StringTemplate) {
        trim(template, TemplateKind::Quoted);
        visit_mut::visit_string_template_mut(self, template);
    }

    fn visit_heredoc_template_mut(&mut self, heredoc: &mut HeredocTemplate) {
        let before = heredoc.template.span().and_then(|span| self.0.get(..span.start));
        let opening = before.and_then(|before| before.trim_end().strip_suffix(heredoc.delimiter.as_str()));
        if opening.is_some_and(|opening| opening.ends_with("<<-")) {
            for element in heredoc.template.iter_mut() {
                if let Element::Literal(literal) = element
                    && let Some(written) = literal.span().and_then(|span| self.0.get(span))
                {
                    *literal.value_mut() = written.replace("$${", "${").replace("%%{", "%{");
                }
            }
            trim(&mut heredoc.template, TemplateKind::IndentedHeredoc);
        } else {
            trim(&mut heredoc.template, TemplateKind::Heredoc);
        }
        visit_mut::visit_heredoc_template_mut(self, heredoc);
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TemplateKind {
    Quoted,
    Heredoc,
    IndentedHeredoc,
}

/// A part of a template, in the order of the text.
enum TemplatePart<'a> {
    Literal(&'a mut String),
    /// An interpolation, or one tag of a directive.
    Tag(Strip),
}

/// A line of a literal, or a tag.
struct TemplateToken {
    /// The position of its part.
    part: usize,
    /// None for a tag.
    text: Option<String>,
}

fn flatten<'a>(template: &'a mut Template, parts: &mut Vec<TemplatePart<'a>>) {
    for element in template.iter_mut() {
        match element {
            Element::Literal(literal) => parts.push(TemplatePart::Literal(literal.value_mut())),
            Element::Interpolation(inner) => parts.push(TemplatePart::Tag(inner.strip)),
            Element::Directive(directive) => match &mut **directive {
                Directive::If(choice) => {
                    parts.push(TemplatePart::Tag(choice.if_expr.strip));
                    flatten(&mut choice.if_expr.template, parts);
                    if let Some(other) = &mut choice.else_expr {
                        parts.push(TemplatePart::Tag(other.strip));
                        flatten(&mut other.template, parts);
                    }
                    parts.push(TemplatePart::Tag(choice.endif_expr.strip));
                }
                Directive::For(each) => {
                    parts.push(TemplatePart::Tag(each.for_expr.strip));
                    flatten(&mut each.for_expr.template, parts);
                    parts.push(TemplatePart::Tag(each.endfor_expr.strip));
                }
            },
        }
    }
}

fn trim(template: &mut Template, kind: TemplateKind) {
    let mut parts = Vec::new();
    flatten(template, &mut parts);
    let (mut tokens, mut strips_next) = (Vec::<TemplateToken>::new(), false);
    for (part, content) in parts.iter_mut().enumerate() {
        match content {
            TemplatePart::Literal(literal) => {
                let literal = std::mem::take(&mut **literal);
                for line in literal.split_inclusive(|c| c == '\n' && kind != TemplateKind::Quoted) {
                    let line = if std::mem::take(&mut strips_next) {
                        line.trim_start()
                    } else {
                        line
                    };
                    let text = Some(line.to_owned());
                    tokens.push(TemplateToken { part, text });
                }
            }
            TemplatePart::Tag(strip) => {
                let previous = tokens.last_mut().and_then(|token| token.text.as_mut());
                if let Some(text) = previous.filter(|_| strip.strip_start()) {
                    text.truncate(text.trim_end().len());
                }
                strips_next = strip.strip_end();
                tokens.push(TemplateToken { part, text: None });
            }
        }
    }
    if kind == TemplateKind::IndentedHeredoc {
        remove_margin(&mut tokens);
    }
    for TemplateToken { part, text } in tokens {
        if let (TemplatePart::Literal(literal), Some(text)) = (&mut parts[part], text) {
            literal.push_str(&text);
        }
    }
}

fn remove_margin(tokens: &mut [TemplateToken]) {
    let (mut margin, mut indented, mut begins_line) = (usize::MAX, Vec::new(), true);
    for token in tokens {
        let ends_line = token.text.as_ref().is_some_and(|text| text.ends_with('\n'));
        match token.text.as_mut() {
            _ if !begins_line => {}
            None => margin = 0,
            Some(text) if ends_line && text.trim_start().is_empty() => {}
            Some(text) => {
                margin = margin.min(text.chars().take_while(|c| c.is_whitespace()).count());
                indented.push(text);
            }
        }
        begins_line = ends_line;
    }
    for text in indented {
        *text = text.chars().skip(margin).collect();
    }
}
