//! What the styles of a Word file are for.
//!
//! The id of a style is in the author's language, whereas the name of a built-in one is always English.

use std::collections::HashMap;

use anyhow::ensure;

use super::{
    UNSEEN,
    package::{Package, Part},
};

/// Maximum number of styles. Word allows about 4,000.
const STYLES_MAX: usize = 20_000;
/// How many styles up a purpose is inherited from.
const ANCESTORS_MAX: usize = 8;

/// What a paragraph is.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Purpose {
    #[default]
    Prose,
    Title,
    Heading(u8),
    Code,
    /// A line in a table of contents.
    Contents,
    Hidden,
}

impl Purpose {
    /// The purpose of a paragraph with this level in the outline, which counts from 0.
    pub(super) fn of_level(level: &str) -> Self {
        match level.parse::<u8>() {
            Ok(level @ 0..=8) => Self::Heading(level + 1),
            Ok(_) | Err(_) => Self::Prose,
        }
    }

    fn of_name(name: &str) -> Option<Self> {
        let name = name.to_lowercase();
        if let Some(level) = name.strip_prefix("heading ").and_then(|it| it.parse().ok()) {
            Some(Self::Heading(level))
        } else if name.starts_with("toc ") || name == "table of figures" {
            Some(Self::Contents)
        } else if name == "title" {
            Some(Self::Title)
        } else if matches!(&*name, "subtitle" | "author" | "date") {
            // These are often based on the title.
            Some(Self::Prose)
        } else {
            let is_code = |word| matches!(word, "code" | "preformatted" | "verbatim");
            name.split(' ').any(is_code).then_some(Self::Code)
        }
    }
}

#[derive(Default)]
struct Style {
    purpose: Option<Purpose>,
    parent: Option<String>,
}

pub(super) struct Styles(HashMap<String, Purpose>);

impl Styles {
    pub(super) fn read(package: &mut Package<'_>, name: &str) -> anyhow::Result<Self> {
        let mut styles = HashMap::new();
        let mut current: Option<(String, Style)> = None;
        package.read(name, &UNSEEN, |part| {
            match (part, &mut current) {
                (Part::Start(tag), None) if tag.name() == "style" => {
                    current = tag.attribute("styleId").map(|id| (id, Style::default()));
                }
                (Part::Start(tag), Some((_, style))) => {
                    let value = tag.attribute("val").unwrap_or_default();
                    match tag.name() {
                        "name" => style.purpose = Purpose::of_name(&value),
                        "basedOn" => style.parent = Some(value),
                        "outlineLvl" => _ = style.purpose.get_or_insert(Purpose::of_level(&value)),
                        "vanish" if tag.is_on() => style.purpose = Some(Purpose::Hidden),
                        _ => {}
                    }
                }
                (Part::End("style"), _) => styles.extend(current.take()),
                _ => {}
            }
            ensure!(
                styles.len() <= STYLES_MAX,
                "it has more than {STYLES_MAX} styles"
            );
            Ok(())
        })?;
        let purposes = styles.iter().filter_map(|(id, style)| {
            let line = std::iter::successors(Some(style), |it| styles.get(it.parent.as_ref()?));
            let purpose = line.take(ANCESTORS_MAX).find_map(|it| it.purpose)?;
            Some((id.clone(), purpose))
        });
        Ok(Self(purposes.collect()))
    }

    pub(super) fn purpose(&self, id: &str) -> Purpose {
        self.0.get(id).copied().unwrap_or_default()
    }
}
