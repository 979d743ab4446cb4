//! `holdfast store check`: what a bucket supports, as text or JSON.

use holdfast_storage_s3::check::{Need, Report};

use crate::cli::StoreFlags;

/// Runs the command. Returns its output, and an error if the bucket lacks a required feature.
pub(crate) async fn run(flags: &StoreFlags) -> anyhow::Result<(String, anyhow::Result<()>)> {
    let store = holdfast_settings::load_store(flags.config.as_deref())?;
    let (bucket, report) = store.check(flags.place.as_deref()).await?;
    let verdict = if report.is_sufficient() {
        Ok(())
    } else {
        Err(anyhow::anyhow!("the bucket lacks a required feature"))
    };
    Ok((shown(&report, &bucket, flags.json), verdict))
}

fn need(need: Need) -> &'static str {
    match need {
        Need::Required => "required",
        Need::Guard => "a guard",
        Need::Unused => "not used",
    }
}

fn shown(report: &Report, location: &str, json: bool) -> String {
    if json {
        let findings = report.findings.iter().map(|f| {
            serde_json::json!({
                "what": f.what, "need": need(f.need), "works": f.problem.is_none(), "problem": f.problem,
                "advice": f.problem.as_ref().map(|_| f.advice),
            })
        });
        let answer = serde_json::json!({
            "bucket": location, "suffices": report.is_sufficient(), "findings": findings.collect::<Vec<_>>(),
        });
        return format!("{answer:#}\n");
    }
    let mut out = format!("{location}\n\n");
    for finding in &report.findings {
        let works = if finding.problem.is_none() {
            "yes"
        } else {
            "NO"
        };
        out += &format!("{works:<4} {:<9} {}\n", need(finding.need), finding.what);
        if let Some(problem) = &finding.problem {
            out += &format!(
                "{:14} found: {problem}\n{:14} do:    {}\n",
                "", "", finding.advice
            );
        }
    }
    out += if report.is_sufficient() {
        "\nHoldfast can use this bucket.\n"
    } else {
        "\nHoldfast cannot use this bucket.\n"
    };
    out
}

#[cfg(test)]
mod tests {
    use holdfast_storage_s3::check::Finding;

    use super::*;

    #[test]
    fn a_missing_feature_is_reported_with_advice() {
        let finding = |need, problem: Option<&str>| Finding {
            what: "something: it works",
            need,
            problem: problem.map(str::to_owned),
            advice: "mend it",
        };
        let report = Report {
            findings: vec![
                finding(Need::Required, None),
                finding(Need::Guard, Some("it does not")),
            ],
        };
        let text = shown(&report, "s3://books at http://here", false);
        assert!(
            text.contains("found: it does not") && text.contains("do:    mend it"),
            "{text}"
        );
        assert!(text.ends_with("can use this bucket.\n"), "{text}");
        let json = shown(&report, "s3://books", true);
        let json: serde_json::Value = serde_json::from_str(&json).unwrap();
        assert_eq!(json["suffices"], true);
        assert_eq!(json["findings"][0]["advice"], serde_json::Value::Null);
    }
}
