//! The analyzers of release 0.6.0, for a server that does not take the tokenizer `multilingual`: one at format
//! level 5, an earlier release, or Milvus.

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
        "in release 0.6.0, so {loss}. {refused}. The column keeps its analyzer until an import with --replace --fresh."
    )))
}
