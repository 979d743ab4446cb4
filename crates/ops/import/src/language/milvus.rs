//! The analyzers for Milvus, which has no tokenizer `multilingual`.

use holdfast_client::server::Server;
use holdfast_proto::milvus::milvus::RunAnalyzerRequest;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use whatlang::Lang;

/// Replaces an analyzer if the server refuses it, and then returns a note for [`super::Guess`].
pub(super) fn fall_back(
    analyzer: &mut Value,
    language: Option<Lang>,
    server: &Server,
) -> anyhow::Result<Option<String>> {
    let trial = RunAnalyzerRequest {
        analyzer_params: analyzer.to_string(),
        ..Default::default()
    };
    let Err(refused) = Handle::current().block_on(server.ask(trial))? else {
        return Ok(None);
    };
    let loss = if let Some(Lang::Cmn | Lang::Jpn | Lang::Tha | Lang::Khm | Lang::Mya) = language {
        *analyzer = json!({"tokenizer": "icu", "filter": ["removepunct", "lowercase"]});
        "names such as json.dumps are not found"
    } else {
        analyzer["tokenizer"] = json!("standard");
        "Chinese, Japanese and Thai are not split into words"
    };
    Ok(Some(format!(
        "Milvus does it, so {loss}. {refused}. The column keeps its analyzer until an import with --replace --fresh."
    )))
}
