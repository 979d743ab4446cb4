//! What the name and the attributes of an element say about its purpose.

use html5ever::Attribute;

/// The attributes that are read.
pub(super) const ATTRIBUTES: [&str; 9] = [
    "class",
    "id",
    "href",
    "role",
    "rel",
    "style",
    "hidden",
    "aria-hidden",
    "accesskey",
];

/// The classes and ids of what every page of a site repeats.
const BAR_NAMES: [&str; 7] = [
    "footer",
    "masthead",
    "navbar",
    "navfooter",
    "navheader",
    "noindex",
    "nosearch",
];
/// Words in a class or an id that name navigation. They may also name a topic, so they only raise suspicion.
const NAVIGATION_WORDS: [&str; 15] = [
    "header",
    "index",
    "indextable",
    "jumpbox",
    "lang",
    "languages",
    "links",
    "pager",
    "pagination",
    "related",
    "sidebar",
    "skip",
    "tabs",
    "toc",
    "toctree",
];
/// Classes whose text is for screen readers, or numbers the lines of code.
const HIDDEN_CLASSES: [&str; 6] = [
    "sr-only",
    "visually-hidden",
    "screen-reader-text",
    "lineno",
    "linenos",
    "line-number",
];

/// The purpose of an element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mark {
    None,
    /// The element has the page's main content.
    Main,
    /// A reader of the page does not see it as text.
    Hidden,
    /// The element is declared to be navigation.
    Navigation,
    /// The element is named like the bar at the top or the bottom of every page.
    Bar,
    /// The element is named like navigation.
    Suspect,
    /// A table that only arranges the page.
    Layout,
    /// A link to a place in this site.
    Link,
    /// A link to another site.
    ForeignLink,
    /// A link to the next, the previous or the parent page, or to a translation.
    PagerLink,
}

impl Mark {
    pub(super) fn of(name: &str, attributes: &[Attribute]) -> Self {
        let get = |key: &str| {
            let found = attributes.iter().find(|it| &*it.name.local == key);
            found.map(|it| &*it.value)
        };
        match name {
            // A script shows a page that begins hidden.
            "html" | "body" => return Self::None,
            "head" | "title" | "script" | "style" | "noscript" | "template" | "iframe" | "svg"
            | "select" | "datalist" | "dialog" | "audio" | "video" | "canvas" | "noembed"
            | "noframes" | "rt" | "rp" | "annotation" | "annotation-xml" => return Self::Hidden,
            _ => {}
        }
        let role = get("role").and_then(|it| it.split_whitespace().next());
        let classes = || get("class").unwrap_or_default().split_whitespace();
        let is_hidden = get("hidden").is_some_and(|it| it != "until-found")
            || get("aria-hidden") == Some("true")
            || get("style").is_some_and(hides)
            || classes().any(|it| HIDDEN_CLASSES.contains(&it));
        // The tabs that are not chosen are content too.
        if is_hidden && role != Some("tabpanel") {
            return Self::Hidden;
        }
        match (name, role.unwrap_or_default()) {
            ("main", _) | (_, "main") => Self::Main,
            ("nav" | "search", _) | (_, "navigation" | "search" | "menu" | "menubar") => {
                Self::Navigation
            }
            (_, "toolbar" | "doc-toc" | "doc-backlink" | "dialog") => Self::Navigation,
            ("footer", _) | (_, "banner" | "contentinfo") => Self::Bar,
            ("header" | "aside", _) | (_, "complementary") => Self::Suspect,
            ("table", "presentation" | "none") => Self::Layout,
            ("a", _) => Self::of_link(get("href"), get("rel"), get("accesskey")),
            (
                "div" | "section" | "table" | "ul" | "ol" | "dl" | "p" | "form" | "details"
                | "address",
                _,
            ) => {
                // A longer id is made from the heading of a section.
                let id = get("id").filter(|it| it.split(['-', '_']).count() <= 2);
                Self::of_names(classes().chain(id))
            }
            _ => Self::None,
        }
    }

    fn of_link(address: Option<&str>, relation: Option<&str>, key: Option<&str>) -> Self {
        if matches!(relation, Some("next" | "prev" | "up" | "alternate"))
            || matches!(key, Some("n" | "p"))
        {
            Self::PagerLink
        } else if let Some(address) = address {
            let is_foreign = address.contains("//") || address.starts_with("mailto:");
            if is_foreign {
                Self::ForeignLink
            } else {
                Self::Link
            }
        } else {
            Self::None
        }
    }

    fn of_names<'a>(names: impl Iterator<Item = &'a str>) -> Self {
        let mut mark = Self::None;
        for name in names {
            let name = name.to_ascii_lowercase();
            let part = ["page", "site", "doc"]
                .iter()
                .find_map(|it| name.strip_prefix(it));
            let part = part.map_or(&*name, |it| it.trim_start_matches(['-', '_']));
            if BAR_NAMES.contains(&part) || part.starts_with("breadcrumb") {
                return Self::Bar;
            }
            let is_suspect = |word: &str| {
                NAVIGATION_WORDS.contains(&word)
                    || word.starts_with("nav")
                    || word.ends_with("nav")
                    || word.ends_with("menu")
            };
            if name.split(['-', '_']).any(is_suspect) {
                mark = Self::Suspect;
            }
        }
        mark
    }
}

/// Whether an element's own style hides it.
fn hides(style: &str) -> bool {
    let mut declarations = style.split(';').filter_map(|it| it.split_once(':'));
    declarations.any(|(property, value)| {
        let value = value.split('!').next().unwrap_or_default();
        let is = |text: &str, word: &str| text.trim().eq_ignore_ascii_case(word);
        (is(property, "display") && is(value, "none"))
            || (is(property, "visibility") && is(value, "hidden"))
    })
}
