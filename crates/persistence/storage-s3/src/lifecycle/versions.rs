//! Whether a bucket keeps objects after they were deleted: as noncurrent versions, or by soft delete.

use http::Method;
use serde::Deserialize;

use super::{Configuration, Found, gcs, setting};
use crate::{
    Credentials, Options, Provider,
    fault::between,
    requests::{Request, Requests},
};

/// The shortest time after which S3 can expire a noncurrent version.
const DAYS_MIN: u64 = 1;
const MARKERS_STAY: &str = "delete markers pile up and slow listings down, because no lifecycle rule has ExpiredObjectDeleteMarker";
const UNKNOWN_RULES: &str =
    "versioning keeps and bills deleted objects, unless a lifecycle rule removes them";

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Expiration {
    noncurrent_days: Option<u64>,
    newer_noncurrent_versions: u64,
}

/// Asks the bucket how it keeps deleted objects below the prefix. Azure shows its versioning only
/// on an object, such as `sample`.
///
/// # Errors
/// Fails if the bucket does not reveal these settings.
pub async fn read(options: &Options, credentials: &Credentials, sample: &str) -> Found {
    let reading = async {
        let requests = Requests::new(options, credentials)?;
        let folder = options.key("");
        match options.provider {
            Provider::S3 => read_s3(&requests, &folder).await,
            Provider::Gcs => {
                gcs::kept(&gcs::describe(&requests).await?, &folder).map_err(|e| e.to_string())
            }
            Provider::Azure => read_azure(&requests, sample).await,
        }
    };
    match reading.await {
        Ok(kept) => Ok((!kept.is_empty()).then(|| kept.join(", and "))),
        Err(why) => Err(format!(
            "its versioning and soft delete can't be read: {why}"
        )),
    }
}

/// Describes versioning whose noncurrent versions expire after `days`. Returns `None` if that is
/// already the minimum.
pub(super) fn versioned(days: Option<u64>) -> Option<String> {
    let time = match days {
        Some(..=DAYS_MIN) => return None,
        Some(days) => format!("{days} days"),
        None => "ever".to_owned(),
    };
    Some(format!(
        "versioning keeps and bills deleted objects for {time}"
    ))
}

pub(super) fn soft_deleted(days: u64) -> Option<String> {
    (days > 0).then(|| format!("soft delete keeps and bills deleted objects for {days} days"))
}

async fn read_s3(requests: &Requests, folder: &str) -> Result<Vec<String>, String> {
    let bucket = requests.options.bucket_url();
    let versioning = setting(requests, &format!("{bucket}?versioning=")).await?;
    // Suspended versioning still keeps the objects that were written before.
    let status = versioning
        .as_deref()
        .and_then(|xml| between(xml, "<Status>", "</Status>"));
    if !matches!(status, Some("Enabled" | "Suspended")) {
        return Ok(Vec::new());
    }
    Ok(
        match setting(requests, &format!("{bucket}?lifecycle=")).await {
            Ok(rules) => {
                let xml = rules.unwrap_or_default();
                let mut kept = Vec::from_iter(versioned(noncurrent_days(&xml, folder)));
                if !removes_delete_markers(&xml, folder) {
                    kept.push(MARKERS_STAY.to_owned());
                }
                kept
            }
            Err(_) => vec![UNKNOWN_RULES.to_owned()],
        },
    )
}

/// After how many days the rules remove every deleted object of a folder, if they ever do.
fn noncurrent_days(xml: &str, folder: &str) -> Option<u64> {
    let Configuration { rules } = quick_xml::de::from_str(xml).ok()?;
    let rules = rules.into_iter().filter(|it| it.applies_to_all_in(folder));
    rules
        .filter_map(|rule| rule.noncurrent_version_expiration)
        // An object is written once, so it never has newer versions.
        .filter(|it| it.newer_noncurrent_versions == 0)
        .filter_map(|it| it.noncurrent_days)
        .min()
}

/// Whether the rules remove the delete marker that each deleted object of a folder leaves.
fn removes_delete_markers(xml: &str, folder: &str) -> bool {
    let Ok(Configuration { rules }) = quick_xml::de::from_str(xml) else {
        return false;
    };
    rules
        .into_iter()
        .filter(|rule| rule.applies_to_all_in(folder))
        .filter_map(|rule| rule.expiration)
        .any(|action| action.expired_object_delete_marker || action.days.is_some())
}

async fn read_azure(requests: &Requests, sample: &str) -> Result<Vec<String>, String> {
    let options = &requests.options;
    let url = format!("{}/{}", options.bucket_url(), options.key(sample));
    let head = requests.send(Request::new(&Method::HEAD, &url)).await;
    if head.is_ok_and(|head| head.header("x-ms-version-id").is_some()) {
        return Ok(vec![UNKNOWN_RULES.to_owned()]);
    }
    let url = format!("{}/?restype=service&comp=properties", options.service_url());
    let xml = setting(requests, &url).await?.unwrap_or_default();
    let policy = between(&xml, "<DeleteRetentionPolicy>", "</DeleteRetentionPolicy>");
    let policy = policy.filter(|policy| policy.contains("<Enabled>true<"));
    let days = policy.and_then(|policy| between(policy, "<Days>", "</Days>")?.parse().ok());
    Ok(Vec::from_iter(days.and_then(soft_deleted)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rule_for_all_deleted_objects_counts() {
        for (filter, more, expect) in [
            ("", "", Some(3)),
            ("<Prefix>dr</Prefix>", "", Some(3)),
            ("<Prefix>dr/data/</Prefix>", "", None),
            ("<ObjectSizeLessThan>9</ObjectSizeLessThan>", "", None),
            (
                "",
                "<NewerNoncurrentVersions>1</NewerNoncurrentVersions>",
                None,
            ),
        ] {
            let xml = format!(
                "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter>{filter}</Filter><NoncurrentVersionExpiration>\
                 <NoncurrentDays>3</NoncurrentDays>{more}</NoncurrentVersionExpiration></Rule></LifecycleConfiguration>"
            );
            assert_eq!(noncurrent_days(&xml, "dr/"), expect, "{xml}");
        }
    }
}
