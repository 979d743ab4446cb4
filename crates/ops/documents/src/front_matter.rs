//! Splits off the YAML or TOML that generators of websites put first, and finds its title.

use saphyr_parser::{Event, Parser};

/// Longer front matter is not searched for a title.
const BYTES_MAX: usize = 64 << 10;

/// The title in the front matter, and the text after that. The Markdown parser's own option for front
/// matter would also hide the headings between two rules further down.
pub(crate) fn split(text: &str) -> (Option<String>, &str) {
    if let Some((matter, rest)) = fenced(text, "---")
        && matter.lines().any(is_key)
    {
        let title = (matter.len() <= BYTES_MAX).then(|| yaml_title(matter));
        (title.flatten(), rest)
    } else if let Some((matter, rest)) = fenced(text, "+++") {
        let title = (matter.len() <= BYTES_MAX).then(|| toml_title(matter));
        (title.flatten(), rest)
    } else {
        (None, text)
    }
}

/// What stands between a first line with this fence and the next such line, and what follows.
fn fenced<'t>(text: &'t str, fence: &str) -> Option<(&'t str, &'t str)> {
    let (first, rest) = text.split_once('\n')?;
    if first.trim_end() != fence {
        return None;
    }
    let mut end = 0;
    for line in rest.split_inclusive('\n') {
        if line.trim_end() == fence {
            return Some((&rest[..end], &rest[end + line.len()..])).filter(|it| !is_prose(it.0));
        }
        end += line.len();
    }
    None
}

/// Whether the text after a first rule is content. Front matter seldom begins with a blank line, and
/// then has its title.
fn is_prose(text: &str) -> bool {
    text.starts_with('\n') && !text.trim_start().starts_with("title")
}

fn is_key(line: &str) -> bool {
    let key = line.split_once(':').map(|(key, _)| key.trim());
    key.is_some_and(|it| !it.is_empty() && !it.contains(' '))
}

fn yaml_title(yaml: &str) -> Option<String> {
    let mut depth = 0;
    // The keys and values of the outermost mapping so far.
    let mut entries = 0;
    let mut is_title = false;
    let mut title = None;
    // Aliases are not expanded, so a small file stays small.
    for event in Parser::new_from_str(yaml) {
        let Ok((event, _)) = event else {
            return malformed_title(yaml).or(title);
        };
        match &event {
            Event::MappingStart(..) | Event::SequenceStart(..) => depth += 1,
            Event::MappingEnd | Event::SequenceEnd => depth -= 1,
            _ => {}
        }
        match event {
            Event::Scalar(text, ..) if depth == 1 => {
                if is_title && !matches!(&*text, "~" | "null") {
                    title = Some(text.to_string());
                }
                is_title = entries % 2 == 0 && text.eq_ignore_ascii_case("title");
                entries += 1;
            }
            Event::Alias(_) | Event::MappingEnd | Event::SequenceEnd if depth == 1 => {
                is_title = false;
                entries += 1;
            }
            _ => {}
        }
    }
    title
}

/// The title of front matter that is no valid YAML, most often because the title has a colon.
fn malformed_title(yaml: &str) -> Option<String> {
    let title = yaml.lines().find_map(|it| it.strip_prefix("title:"))?;
    let title = title.trim().trim_matches(['"', '\'']);
    (!title.starts_with(['>', '|'])).then(|| title.to_owned())
}

fn toml_title(toml: &str) -> Option<String> {
    let table: toml::Table = toml.parse().ok()?;
    Some(table.get("title")?.as_str()?.to_owned())
}
