//! Turns MDX into Markdown. Imports, exports, expressions and the tags of components go, while their
//! content and their labels stay.
//!
//! MDX's own parser needs one for JavaScript, and refuses a whole file for a stray `<` or `{`. Here, what
//! is not closed soon is text.

use crate::markdown::is_element;

/// How long a tag, an expression or a span of code may be.
const SPAN_BYTES_MAX: usize = 16 << 10;
/// How many spans may turn out not to be closed before the rest is taken as it is.
const UNCLOSED_MAX: usize = 1_000;
/// The attributes of a component that its readers see.
const LABELS: [&str; 7] = [
    "title",
    "label",
    "caption",
    "description",
    "summary",
    "text",
    "alt",
];

pub(crate) fn to_markdown(mdx: &str) -> String {
    let mut converter = Converter {
        rest: mdx,
        markdown: String::new(),
        unclosed: 0,
    };
    let mut follows_blank = true;
    while !converter.rest.is_empty() {
        let line = first_line(converter.rest);
        if let Some(fence) = fence_of(line) {
            converter.copy_code(fence);
        } else if follows_blank && is_module(line) {
            converter.skip_module();
        } else {
            converter.convert_line();
        }
        follows_blank = line.trim().is_empty() || is_module(line);
    }
    converter.markdown
}

struct Converter<'t> {
    rest: &'t str,
    markdown: String,
    unclosed: usize,
}

impl<'t> Converter<'t> {
    fn take(&mut self, bytes: usize) -> &'t str {
        let taken;
        (taken, self.rest) = self.rest.split_at(bytes);
        taken
    }

    fn copy(&mut self, bytes: usize) {
        let taken = self.take(bytes);
        self.markdown.push_str(taken);
    }

    fn copy_code(&mut self, fence: &str) {
        self.copy(first_line(self.rest).len());
        while !self.rest.is_empty() {
            let line = first_line(self.rest);
            self.copy(line.len());
            let content = line.trim_start_matches([' ', '\t', '>']).trim_end();
            if content.starts_with(fence) && content.chars().all(|c| fence.starts_with(c)) {
                break;
            }
        }
    }

    /// Skips JavaScript up to a blank line outside of its brackets.
    fn skip_module(&mut self) {
        while !first_line(self.rest).trim().is_empty() {
            while let Some(special) = self.rest.find(['{', '[', '(', '`', '\n']) {
                self.take(special);
                if self.rest.starts_with('\n') {
                    break;
                }
                let bytes = self.span(script_end);
                self.take(bytes.unwrap_or(1));
            }
            self.take(first_line(self.rest).len());
        }
    }

    /// Converts a line, and the further ones over which a tag or an expression in it extends.
    fn convert_line(&mut self) {
        let line_start = self.markdown.len();
        let indentation = self.rest.len() - self.rest.trim_start_matches([' ', '\t']).len();
        let indentation = &self.rest[..indentation];
        while let Some(special) = self.rest.find(['\\', '`', '<', '{', '\n']) {
            self.copy(special);
            match self.rest.as_bytes()[0] {
                b'\n' => return self.copy(1),
                b'\\' => {
                    self.copy(1 + usize::from(self.rest[1..].starts_with(['<', '{', '`', '\\'])));
                }
                b'`' => {
                    let ticks = self.rest.len() - self.rest.trim_start_matches('`').len();
                    let bytes = self.span(code_end);
                    self.copy(bytes.unwrap_or(ticks));
                }
                b'{' => self.convert_expression(),
                _ => {
                    let begins_line = self.markdown.len() == line_start + indentation.len();
                    self.convert_tag(begins_line.then_some(indentation));
                }
            }
        }
        self.copy(self.rest.len());
    }

    fn convert_expression(&mut self) {
        let Some(bytes) = self.span(script_end) else {
            return self.copy(1);
        };
        let expression = self.take(bytes);
        let inside = expression[1..bytes - 1].trim();
        if let Some(text) = string_literal(inside) {
            self.markdown.push_str(text);
        } else if inside.starts_with('#') || inside.chars().all(char::is_alphanumeric) {
            // The id of a heading, or a name that may well be meant as text.
            self.markdown.push_str(expression);
        } else if self.markdown.ends_with(char::is_alphanumeric) {
            self.markdown.push(' ');
        }
    }

    /// Converts the tag at `<`. `indentation` is that of its line, if the tag begins it.
    fn convert_tag(&mut self, indentation: Option<&str>) {
        let after = self.rest[1..].strip_prefix('/').unwrap_or(&self.rest[1..]);
        let is_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        let name = &after[..after.len() - after.trim_start_matches(is_name).len()];
        let is_tag = after.starts_with(|c: char| c.is_ascii_alphabetic() || c == '>')
            && after[name.len()..].starts_with([' ', '\n', '\t', '/', '>']);
        let Some(bytes) = is_tag.then(|| self.span(tag_end)).flatten() else {
            return self.copy(1);
        };
        let tag = self.take(bytes);
        let is_html = !name.contains(char::is_uppercase) && is_element(name);
        let replacement = if is_html {
            bare(tag, name)
        } else {
            labels(tag).join(". ")
        };
        let ends_line = self.rest.trim_start_matches(' ').starts_with('\n');
        match indentation {
            // Blank lines make the content Markdown, and no continuation of the tag or of a paragraph.
            Some(indentation) if ends_line => {
                self.markdown += &format!("\n{indentation}{replacement}\n");
            }
            _ if is_html => self.markdown.push_str(&replacement),
            _ if replacement.is_empty() => self.markdown.push_str("<img>"),
            _ => self.markdown += &format!("<img>{replacement} "),
        }
    }

    /// The length of the span with which the rest begins, if `end` finds it within the limit.
    fn span(&mut self, end: fn(&[u8]) -> Option<usize>) -> Option<usize> {
        let window = &self.rest.as_bytes()[..self.rest.len().min(SPAN_BYTES_MAX)];
        let bytes = (self.unclosed < UNCLOSED_MAX)
            .then(|| end(window))
            .flatten();
        self.unclosed += usize::from(bytes.is_none());
        bytes
    }
}

fn first_line(text: &str) -> &str {
    text.split_inclusive('\n').next().unwrap_or_default()
}

/// The fence with which a line begins a block of code, perhaps in a list or a quotation.
fn fence_of(line: &str) -> Option<&str> {
    let is_container = |c: char| c.is_ascii_digit() || " \t>-*+.".contains(c);
    let line = line.trim_start_matches(is_container);
    let sign = line.chars().next().filter(|c| matches!(c, '`' | '~'))?;
    let (fence, info) = line.split_at(line.len() - line.trim_start_matches(sign).len());
    (fence.len() >= 3 && !info.contains('`')).then_some(fence)
}

fn is_module(line: &str) -> bool {
    let exports = [
        "const ",
        "let ",
        "var ",
        "function ",
        "async ",
        "default ",
        "{",
        "*",
    ];
    let is_export = |rest: &str| exports.iter().any(|it| rest.starts_with(it));
    line.strip_prefix("export ").is_some_and(is_export)
        || (line.starts_with("import ") && line.contains(['"', '\'', '{']))
}

/// The end of a span of code. It does not reach into the next paragraph.
fn code_end(text: &[u8]) -> Option<usize> {
    let mut runs = text.chunk_by(|one, other| one == other);
    let opening = runs.next()?;
    let mut end = opening.len();
    for run in runs.take_while(|it| !it.starts_with(b"\n\n")) {
        end += run.len();
        if run == opening {
            return Some(end);
        }
    }
    None
}

/// The end of the JavaScript in the brackets or backticks with which a text begins.
fn script_end(text: &[u8]) -> Option<usize> {
    let mut depth = 0_usize;
    let mut position = 0;
    loop {
        let rest = &text[position..];
        position += match rest {
            [b'{' | b'[' | b'(', ..] => {
                depth += 1;
                1
            }
            [b'}' | b']' | b')', ..] => {
                depth = depth.checked_sub(1)?;
                1
            }
            [b'/', b'*', ..] => rest.windows(2).skip(2).position(|it| it == b"*/")? + 4,
            // An apostrophe in the text of nested JSX begins no string.
            [b'\'', ..]
                if text[..position]
                    .last()
                    .is_some_and(u8::is_ascii_alphanumeric) =>
            {
                1
            }
            [b'"' | b'\'' | b'`', ..] => string_end(rest)?,
            [] => return None,
            _ => 1,
        };
        if depth == 0 {
            return Some(position);
        }
    }
}

fn string_end(text: &[u8]) -> Option<usize> {
    let mut position = 1;
    while *text.get(position)? != text[0] {
        position += 1 + usize::from(text[position] == b'\\');
    }
    Some(position + 1)
}

fn tag_end(text: &[u8]) -> Option<usize> {
    let mut position = 1;
    loop {
        let rest = &text[position..];
        position += match rest {
            [b'>', ..] => return Some(position + 1),
            [] | [b'<', ..] | [b'\n', b'\n', ..] => return None,
            [b'{', ..] => script_end(rest)?,
            [quote @ (b'"' | b'\''), after @ ..] => after.iter().position(|it| it == quote)? + 2,
            _ => 1,
        };
    }
}

/// The text of a JavaScript string that has no other string in it.
fn string_literal(script: &str) -> Option<&str> {
    let quote = script.chars().next().filter(|c| "\"'`".contains(*c))?;
    script[1..]
        .strip_suffix(quote)
        .filter(|it| !it.contains(quote))
}

/// The strings in a tag that its readers see, also those in the objects that it passes.
fn labels(tag: &str) -> Vec<&str> {
    let mut labels = Vec::new();
    let mut rest = tag;
    while let Some(start) = rest.find(['"', '\'', '`'])
        && let Some(bytes) = string_end(&rest.as_bytes()[start..])
    {
        let key = rest[..start]
            .trim_end_matches(['{', ' ', '\t', '\n'])
            .strip_suffix(['=', ':']);
        let key = key.and_then(|it| it.rsplit(|c: char| !c.is_alphanumeric()).next());
        if key.is_some_and(|it| LABELS.contains(&it)) {
            labels.push(&rest[start + 1..start + bytes - 1]);
        }
        rest = &rest[start + bytes..];
    }
    labels
}

/// A tag of HTML without the attributes that only JSX has.
fn bare(tag: &str, name: &str) -> String {
    if tag.contains(['{', '\n']) {
        let end = if tag.ends_with("/>") { "/>" } else { ">" };
        let start = if tag.starts_with("</") { "</" } else { "<" };
        format!("{start}{name}{end}")
    } else {
        tag.to_owned()
    }
}

#[cfg(test)]
mod tests;
