//! `holdfast ctl check`: asks a server for its tier, and shows what a higher one lacks.

use anyhow::{Context, anyhow, ensure};
use holdfast_admin::{
    check::{Check, Tier},
    http::HttpClient,
};
use holdfast_proto::admin::{Empty, method::CLUSTER_CHECK_TIER};
use holdfast_runtime::escape::one_line;
use serde_json::json;

use super::Answer;
use crate::cli::ClusterFlags;

/// Returns the answer, and an error if the tier is below the expected one.
pub(super) async fn run(
    flags: &ClusterFlags,
    expected: Option<Tier>,
) -> anyhow::Result<(Answer, anyhow::Result<()>)> {
    ensure!(
        flags.etcd.is_none(),
        "`check` asks a process, not etcd: use --server, --http-address or --config"
    );
    let check: Check = match flags.server {
        Some(_) => serde_json::from_value(flags.call(CLUSTER_CHECK_TIER, Empty {}).await?)?,
        None => {
            let config = flags.sources().load_client(None)?;
            let client = HttpClient::new(&config.tls)?.authorized_by(flags.authorization()?);
            Check::ask(client, config.http_address.to_string()).await.context(
                "no answer to `check` (it needs --server or --http-address of a running server, and with logins --token-file of an admin)",
            )?
        }
    };
    let verdict = match expected {
        Some(expected) if check.tier < expected => Err(anyhow!(
            "the tier is {}, which is below {expected}",
            check.tier
        )),
        _ => Ok(()),
    };
    let answer = Answer {
        text: text(&check, expected),
        json: json!(check),
    };
    Ok((answer, verdict))
}

/// The tier, and the findings of the next one and of all up to the expected one.
fn text(check: &Check, expected: Option<Tier>) -> String {
    let tier = check.tier;
    let mut text = format!("tier {tier}: it survives {}\n", tier.survives());
    let last = tier.next().max(expected);
    let mut heading = None;
    for finding in check.findings.iter().filter(|it| Some(it.tier) <= last) {
        let tier = finding.tier;
        if heading.replace(tier) != Some(tier) {
            text += &format!("\nfor tier {tier}, which survives {}:\n", tier.survives());
        }
        let (problem, remedy) = (one_line(&finding.problem), one_line(&finding.remedy));
        text += &format!("  {problem}\n    -> {remedy}\n");
    }
    for advice in &check.advice {
        text += &format!("\nadvice: {}\n", one_line(advice));
    }
    if !check.unchecked.is_empty() {
        text += "\nnot checked:\n";
    }
    for what in &check.unchecked {
        text += &format!("  {}\n", one_line(what));
    }
    text
}
