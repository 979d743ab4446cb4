//! The lifecycle rules of Google Cloud Storage. All of its classes can be read at once, so only
//! rules that delete count.

use http::{Method, StatusCode};
use serde::Deserialize;

use super::{
    Found, overlaps,
    versions::{soft_deleted, versioned},
};
use crate::requests::{Request, Requests};

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Bucket {
    lifecycle: Lifecycle,
    versioning: Versioning,
    soft_delete_policy: SoftDelete,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Versioning {
    enabled: bool,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct SoftDelete {
    retention_duration_seconds: String,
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
    removals(&describe(requests).await?, folders).map_err(|e| e.to_string())
}

/// The settings of the bucket, as JSON.
pub(super) async fn describe(requests: &Requests) -> Result<String, String> {
    let service = requests.options.service_url();
    let bucket = &requests.options.bucket;
    let url =
        format!("{service}/storage/v1/b/{bucket}?fields=lifecycle,versioning,softDeletePolicy");
    let answer = requests.send(Request::new(&Method::GET, &url)).await;
    let answer = answer.map_err(|e| e.to_string())?;
    match answer.status {
        StatusCode::OK => Ok(answer.body),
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

/// How a bucket keeps the deleted objects of a folder.
pub(super) fn kept(json: &str, folder: &str) -> serde_json::Result<Vec<String>> {
    let bucket: Bucket = serde_json::from_str(json)?;
    let deleting = bucket
        .lifecycle
        .rule
        .iter()
        .filter(|rule| rule.action.kind == "Delete");
    let days = deleting.filter_map(|rule| rule.condition.noncurrent_days(folder));
    let versions = versioned(days.min()).filter(|_| bucket.versioning.enabled);
    let seconds = bucket.soft_delete_policy.retention_duration_seconds;
    let soft = soft_deleted(seconds.parse().unwrap_or(0_u64).div_ceil(86_400));
    Ok(versions.into_iter().chain(soft).collect())
}

impl Condition {
    /// Returns after how many days the condition matches every deleted object of a folder, if it
    /// ever does.
    fn noncurrent_days(&self, folder: &str) -> Option<u64> {
        let prefixes = &self.matches_prefix;
        let is_for_some = self.is_live == Some(true)
            || self.num_newer_versions > 0
            || self.noncurrent_time_before.is_some()
            || self.days_since_custom_time.is_some()
            || self.custom_time_before.is_some()
            || !(prefixes.is_empty() || prefixes.iter().any(|it| folder.starts_with(it)));
        let at_once = (self.is_live == Some(false)).then_some(0);
        let days = self.days_since_noncurrent_time.max(self.age).or(at_once);
        days.filter(|_| !is_for_some)
    }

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
    fn soft_delete_and_versions_keep_deleted_objects() {
        let kept = |json: &str| kept(json, "dr/").unwrap().join("; ");
        let soft = |seconds| {
            format!(r#"{{"softDeletePolicy": {{"retentionDurationSeconds": "{seconds}"}}}}"#)
        };
        assert!(kept(&soft(604_800)).contains("for 7 days"));
        assert_eq!(kept(&soft(0)), "");
        let versions = |condition| {
            let rule =
                format!(r#"{{"action": {{"type": "Delete"}}, "condition": {{{condition}}}}}"#);
            kept(&format!(
                r#"{{"versioning": {{"enabled": true}}, "lifecycle": {{"rule": [{rule}]}}}}"#
            ))
        };
        assert_eq!(versions(r#""isLive": false"#), "");
        assert!(versions(r#""daysSinceNoncurrentTime": 9"#).contains("for 9 days"));
        assert!(versions(r#""numNewerVersions": 2"#).contains("for ever"));
    }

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
