//! The output of analyzers: `RunAnalyzer` and `ComputePhraseMatchSlop`.

use holdfast_proto::{milvus::milvus, status};
use holdfast_runtime::MemoryKind;
use holdfast_segment::{CancelOnDrop, cancellable};
use holdfast_text::{Analyzer, FieldAnalyzer, files, matching::TextQuery, term_id};
use holdfast_types::{Coded, Failure, limits::MAX_VARCHAR_LENGTH};
use serde::Deserialize;

use crate::{Proxy, ddl::file_resource, resolve, session::Caller};

/// Maximum size of all texts of `RunAnalyzer`, in bytes.
const TEXTS_BYTES_MAX: usize = 32 << 20;
/// Maximum size of one text of `RunAnalyzer`, and of all texts of `ComputePhraseMatchSlop`.
const TEXT_BYTES_MAX: usize = 1 << 20;
/// Memory per byte of a text while it is analyzed: at worst, every other byte is a term.
const BYTES_PER_BYTE: u64 = 64;
/// Memory of a term while its answer is built, besides its text.
const TERM_BYTES: u64 = 120;
/// Maximum memory of all terms of a request. Some filters, such as synonyms, produce many terms
/// from one word.
const TERMS_BYTES_MAX: u64 = 512 << 20;

/// Splits texts into terms.
pub(crate) async fn run(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::RunAnalyzerRequest,
) -> Result<milvus::RunAnalyzerResponse, Failure> {
    let lengths = request.placeholder.iter().map(|text| text.len());
    let size = check_size(lengths.clone(), TEXTS_BYTES_MAX)?;
    let longest = lengths.max().unwrap_or(0);
    if longest > TEXT_BYTES_MAX {
        return Err(Failure::invalid(format!(
            "placeholder: a text has {longest} bytes, but {TEXT_BYTES_MAX} are allowed: divide it"
        )));
    }
    let reserve = |bytes| {
        let memory = proxy.budget.try_reserve(MemoryKind::Query, bytes);
        memory.map_err(|over| {
            over.to_failure()
                .within("placeholder: send fewer texts at a time")
        })
    };
    let _texts = reserve(size as u64 + longest as u64 * BYTES_PER_BYTE)?;
    let texts = texts(&request.placeholder)?;
    let analyzers = Analyzers::of(proxy, caller, &request, texts.len()).await?;
    for (at, text) in texts.iter().enumerate() {
        if let Some(max) = analyzers.of_text(at).text_bytes_max()
            && text.len() > max
        {
            return Err(Failure::invalid(format!(
                "placeholder[{at}]: the text has {} bytes, and an analyzer with a regular expression takes at most {max}, as a field does",
                text.len()
            )));
        }
    }
    let with_detail = request.with_detail;
    let with_hash = request.with_hash;
    // The flag is set only when nobody is waiting for the results.
    let waiting = CancelOnDrop::new();
    let cancel = waiting.flag();
    // The terms are counted first, so that their memory is reserved before they are kept.
    let counting = proxy.pool.run(move || {
        let mut bytes = 0;
        for (at, text) in texts.iter().enumerate() {
            if cancel.is_cancelled() || bytes > TERMS_BYTES_MAX {
                break;
            }
            let analyzer = cancellable(analyzers.of_text(at), &cancel);
            analyzer.for_each_token(text, |term, _| bytes += TERM_BYTES + term.len() as u64);
        }
        (bytes, texts, analyzers, cancel)
    });
    let (bytes, texts, analyzers, cancel) = counting.await?;
    if bytes > TERMS_BYTES_MAX {
        return Err(Failure::invalid(
            "the texts have too many terms for one answer: send fewer at a time",
        ));
    }
    let _terms = reserve(bytes)?;
    let results = proxy.pool.run(move || {
        let analyzer = |at: usize| cancellable(analyzers.of_text(at), &cancel);
        let texts = texts.iter().enumerate();
        let texts = texts.take_while(|_| !cancel.is_cancelled());
        Vec::from_iter(texts.map(|(at, text)| analyze(&analyzer(at), text, with_detail, with_hash)))
    });
    Ok(milvus::RunAnalyzerResponse {
        status: Some(status::ok()),
        results: results.await?,
    })
}

/// Analyzer parameters that name only a version, which the field's analyzer is checked against.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AskedVersion {
    version: u64,
}

/// The analyzers that a request asks for.
enum Analyzers {
    One(Analyzer),
    /// A separate analyzer for each text.
    Each(Vec<Analyzer>),
}

impl Analyzers {
    async fn of(
        proxy: &Proxy,
        caller: &Caller,
        request: &milvus::RunAnalyzerRequest,
        texts: usize,
    ) -> Result<Self, Failure> {
        if request.collection_name.is_empty() && request.field_name.is_empty() {
            let params = request.analyzer_params.clone();
            return analyzer(proxy, params).await.map(Self::One);
        }
        let asked = serde_json::from_str::<AskedVersion>(&request.analyzer_params).ok();
        if !request.analyzer_params.is_empty() && asked.is_none() {
            return Err(Failure::invalid(
                "analyzer_params: run analyzer can't use analyzer params and (collection,field) in same time: give one, not both",
            ));
        }
        let collection = &request.collection_name;
        let meta = resolve::collection(proxy, caller, &request.db_name, collection)?;
        let name = &request.field_name;
        if name.is_empty() {
            return Err(Failure::invalid(
                "field_name: must set field name when collection name was set",
            ));
        }
        let field = meta.schema.field(name).ok_or_else(|| {
            Failure::invalid(format!(
                "field_name: field not found[field={name}]: it does not exist in collection {collection}"
            ))
        })?;
        if !field.enables_analyzer() {
            return Err(Failure::invalid(format!(
                "field_name: field {name} does not enable an analyzer"
            )));
        }
        let field = field.clone();
        // This may load dictionaries.
        let analyzer = proxy.pool.run(move || FieldAnalyzer::of(&field)).await?;
        let analyzer = analyzer.map_err(|e| Failure::internal(format!("field {name}: {e}")))?;
        let version = analyzer.for_name(None).version() as u64;
        if let Some(asked) = asked.filter(|asked| asked.version != version) {
            return Err(Failure::invalid(format!(
                "analyzer_params.version: the analyzer of field {name} has version {version}, not {}",
                asked.version
            )));
        }
        match request.analyzer_names.as_slice() {
            _ if analyzer.by_field().is_none() => Ok(Self::One(analyzer.for_name(None).clone())),
            [] => Err(Failure::invalid(format!(
                "analyzer_names: field {name} has several analyzers, so name the one to use"
            ))),
            [name] => Ok(Self::One(analyzer.for_name(Some(name)).clone())),
            names if names.len() == texts => {
                let each = names.iter();
                let each = each.map(|name| analyzer.for_name(Some(name)).clone());
                Ok(Self::Each(each.collect()))
            }
            names => Err(Failure::invalid(format!(
                "analyzer_names: {} names for {texts} texts; give one name, or one for each text",
                names.len()
            ))),
        }
    }

    fn of_text(&self, at: usize) -> &Analyzer {
        match self {
            Self::One(analyzer) => analyzer,
            Self::Each(analyzers) => &analyzers[at],
        }
    }
}

/// The analyzer of a definition, which can take long to build.
async fn analyzer(proxy: &Proxy, params: String) -> Result<Analyzer, Failure> {
    let files = file_resource::contents(proxy, files::named_in(&params)).await;
    let files = files.map_err(|e| e.within("analyzer_params"))?;
    let made = proxy
        .pool
        .run(move || Analyzer::with_files(&params, &files))
        .await?;
    made.map_err(|e| Failure::invalid(format!("analyzer_params: {e}")))
}

fn analyze(
    analyzer: &Analyzer,
    text: &str,
    with_detail: bool,
    with_hash: bool,
) -> milvus::AnalyzerResult {
    let detail = |number: u32| if with_detail { number.into() } else { 0 };
    let tokens = analyzer.tokens(text).into_iter();
    let tokens = tokens.map(|token| milvus::AnalyzerToken {
        start_offset: detail(token.start),
        end_offset: detail(token.end),
        position: detail(token.position),
        position_length: detail(token.position_length),
        hash: if with_hash { term_id(&token.text) } else { 0 },
        token: token.text,
    });
    milvus::AnalyzerResult {
        tokens: tokens.collect(),
    }
}

fn texts(bytes: &[bytes::Bytes]) -> Result<Vec<String>, Failure> {
    let texts = bytes.iter().enumerate().map(|(at, bytes)| {
        let text = std::str::from_utf8(bytes);
        text.map(str::to_owned)
            .map_err(|e| Failure::invalid(format!("placeholder[{at}]: not UTF-8: {e}")))
    });
    texts.collect()
}

/// The size of all texts, if it is at most `max`.
fn check_size(lengths: impl Iterator<Item = usize>, max: usize) -> Result<usize, Failure> {
    let size = lengths.fold(0, usize::saturating_add);
    if size > max {
        return Err(Failure::invalid(format!(
            "the texts have {size} bytes, but {max} are allowed: send fewer at a time"
        )));
    }
    Ok(size)
}

/// Finds the slop with which `phrase_match` would find a phrase in each of some texts.
pub(crate) async fn phrase_slop(
    proxy: &Proxy,
    _: &Caller,
    request: milvus::ComputePhraseMatchSlopRequest,
) -> Result<milvus::ComputePhraseMatchSlopResponse, Failure> {
    let milvus::ComputePhraseMatchSlopRequest {
        base: _,
        analyzer_params,
        query_text,
        data_texts,
    } = request;
    let lengths = data_texts.iter().chain([&query_text]).map(String::len);
    check_size(lengths.clone(), TEXT_BYTES_MAX)?;
    if let Some(found) = lengths
        .max()
        .filter(|&len| len > MAX_VARCHAR_LENGTH as usize)
    {
        return Err(Failure::invalid(format!(
            "a text has {found} bytes, and at most {MAX_VARCHAR_LENGTH} are allowed, as in a field"
        )));
    }
    let analyzer = analyzer(proxy, analyzer_params).await?;
    let slops: Vec<Option<u32>> = if query_text.is_empty() {
        Vec::new()
    } else {
        let waiting = CancelOnDrop::new();
        let cancel = waiting.flag();
        let compute = move || {
            let analyzer = cancellable(&analyzer, &cancel);
            TextQuery::phrase(&analyzer, &query_text, 0).map(|phrase| {
                let texts = data_texts.iter().take_while(|_| !cancel.is_cancelled());
                texts.map(|text| phrase.slop_of(&analyzer, text)).collect()
            })
        };
        let slops = proxy.pool.run(compute).await?;
        slops.map_err(|e| Failure::invalid(format!("query_text: {e}")))?
    };
    Ok(milvus::ComputePhraseMatchSlopResponse {
        status: Some(status::ok()),
        is_match: slops.iter().map(Option::is_some).collect(),
        slops: slops.iter().map(|s| s.map_or(-1, i64::from)).collect(),
    })
}
