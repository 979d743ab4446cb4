//! The tokenizer that identifies the language of a text, and leaves the text to the analyzer for
//! that language.

use std::collections::HashMap;

use whatlang::detect;

use crate::{
    chain::{Chain, Each, Tokenizer, Traits},
    definition,
    params::{InvalidAnalyzer, Param, Params},
    stop::Stop,
};

/// The name of the analyzer for languages that have none of their own.
const DEFAULT: &str = "default";
/// The language of a text is that of its beginning, up to this many bytes.
const IDENTIFIED_BYTES: usize = 1_000;

pub(super) struct ByLanguage {
    analyzers: Vec<Chain>,
    /// Maps languages and analyzer names to indexes in `analyzers`.
    names: HashMap<String, usize>,
    default: usize,
    /// Texts whose language is less certain than this, from 0 to 1, go to the default analyzer.
    confidence: f64,
}

impl ByLanguage {
    pub(super) fn read(params: &Params<'_>) -> Result<Self, InvalidAnalyzer> {
        params.only(&["type", "identifier", "analyzers", "mapping"])?;
        let confidence = params
            .get("identifier")
            .map_or(Ok(0.0), |p| confidence(&p))?;
        let definitions = params.required("analyzers")?;
        let mut analyzers = Vec::new();
        let mut names = HashMap::new();
        for (name, definition) in definitions.object()?.entries() {
            names.insert(name.to_owned(), analyzers.len());
            analyzers.push(definition::chain(&definition.object()?)?);
        }
        let Some(&default) = names.get(DEFAULT) else {
            let problem = "`default` is missing: the analyzer for all other languages";
            return Err(definitions.invalid(problem));
        };
        if let Some(mapping) = params.get("mapping") {
            let mut mapped = Vec::new();
            for (language, name) in mapping.object()?.entries() {
                let Some(&analyzer) = names.get(name.text()?) else {
                    return Err(name.invalid("names none of the `analyzers`"));
                };
                mapped.push((language.to_owned(), analyzer));
            }
            names.extend(mapped);
        }
        Ok(Self {
            analyzers,
            names,
            default,
            confidence,
        })
    }

    fn choose(&self, text: &str) -> usize {
        let beginning = &text[..text.floor_char_boundary(IDENTIFIED_BYTES)];
        let Some(found) = detect(beginning).filter(|found| found.confidence() > self.confidence)
        else {
            return self.default;
        };
        let language = found.lang();
        let named = self.names.get(language.eng_name());
        let analyzer = named.or_else(|| self.names.get(language.code()));
        analyzer.copied().unwrap_or(self.default)
    }
}

fn confidence(identifier: &Param<'_>) -> Result<f64, InvalidAnalyzer> {
    let (name, params) = definition::named(identifier)?;
    if name != "whatlang" {
        return Err(identifier.invalid(format!("`{name}` is not supported, only `whatlang`")));
    }
    let Some(params) = params else { return Ok(0.0) };
    params.only(&["type", "confidence"])?;
    let Some(confidence) = params.get("confidence") else {
        return Ok(0.0);
    };
    let number = confidence.value.as_f64();
    number
        .filter(|number| (0.0..=1.0).contains(number))
        .ok_or_else(|| confidence.invalid("must be a number from 0 to 1"))
}

impl Tokenizer for ByLanguage {
    fn tokenize(&self, text: &str, stop: &Stop, each: Each<'_>) {
        self.analyzers[self.choose(text)].tokenize(text, stop, each);
    }

    fn traits(&self) -> Traits {
        let each = self.analyzers.iter().map(Chain::traits);
        each.fold(Traits::default(), |a, b| Traits {
            has_extents: a.has_extents || b.has_extents,
            has_expression: a.has_expression || b.has_expression,
            pinyin_filters: a.pinyin_filters.max(b.pinyin_filters),
        })
    }
}
