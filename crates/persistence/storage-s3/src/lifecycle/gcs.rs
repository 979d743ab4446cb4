//! The lifecycle rules of Google Cloud Storage. All of its classes can be read at once, so only
//! rules that delete count.

use http::{Method, StatusCode};
use serde::Deserialize;

use super::{Found, overlaps};
use crate::requests::{Request, Requests};

#[derive(Default, Deserialize)]
#[serde(default)]
struct Bucket {
    lifecycle: Lifecycle,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Lifecycle {
    rule: Vec<Rule>,
}

#[derive(Deserialize)]
struct Rule {
    action: Action,
    condition: Condition,
}

#[derive(Deserialize)]
struct Action {
    #[serde(rename = "type")]
    kind: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Condition {
    age: Option<u64>,
    matches_prefix: Vec<String>,
    // These select versions that were replaced or deleted.
    is_live: Option<bool>,
    num_newer_versions: u64,
    days_since_noncurrent_time: Option<u64>,
    noncurrent_time_before: Option<String>,
    // No object of ours has a custom time.
    days_since_custom_time: Option<u64>,
    custom_time_before: Option<String>,
}

pub(super) async fn read(requests: &Requests, folders: &[String]) -> Found {
    let (service, bucket) = (requests.options.service_url(), &requests.options.bucket);
    let url = format!("{service}/storage/v1/b/{bucket}?fields=lifecycle");
    let answer = requests.send(Request::new(&Method::GET, &url)).await;
    let answer = answer.map_err(|e| e.to_string())?;
    match answer.status {
        StatusCode::OK => removals(&answer.body, folders).map_err(|e| e.to_string()),
        refused => Err(format!("the bucket answers {refused}")),
    }
}

/// What the rules of a bucket do to objects in these folders.
fn removals(json: &str, folders: &[String]) -> serde_json::Result<Option<String>> {
    let rules = serde_json::from_str::<Bucket>(json)?.lifecycle.rule;
    let deleting = rules.iter().filter(|rule| rule.action.kind == "Delete");
    let mut conditions = deleting.map(|rule| &rule.condition);
    let found = conditions.find(|condition| condition.applies_to(folders));
    Ok(found.map(|condition| match condition.age {
        Some(days) => {
            format!("a lifecycle rule deletes objects {days} days after they were written")
        }
        None => "a lifecycle rule deletes objects".to_owned(),
    }))
}

impl Condition {
    fn applies_to(&self, folders: &[String]) -> bool {
        let prefixes = &self.matches_prefix;
        let is_for_others = self.is_live == Some(false)
            || self.num_newer_versions > 0
            || self.days_since_noncurrent_time.is_some()
            || self.noncurrent_time_before.is_some()
            || self.days_since_custom_time.is_some()
            || self.custom_time_before.is_some();
        !is_for_others && (prefixes.is_empty() || prefixes.iter().any(|it| overlaps(it, folders)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rules_that_delete_our_objects_count() {
        for (action, condition, expect) in [
            ("Delete", r#""age": 30"#, "30 days after"),
            ("Delete", r#""matchesPrefix": ["a", "dr/"]"#, "deletes"),
            ("Delete", r#""age": 1, "matchesPrefix": ["logs/"]"#, ""),
            ("Delete", r#""age": 1, "isLive": false"#, ""),
            ("Delete", r#""numNewerVersions": 2"#, ""),
            ("SetStorageClass", r#""age": 30"#, ""),
        ] {
            let json = format!(
                r#"{{"lifecycle": {{"rule": [{{"action": {{"type": "{action}"}}, "condition": {{{condition}}}}}]}}}}"#
            );
            let found = removals(&json, &["dr/objects/".to_owned()]).unwrap();
            let found = found.unwrap_or_default();
            assert!(found.contains(expect), "{condition}: {found}");
            assert_eq!(found.is_empty(), expect.is_empty(), "{condition}");
        }
        assert_eq!(removals("{}", &[]).unwrap(), None);
    }
}
