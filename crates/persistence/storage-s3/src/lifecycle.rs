//! The rules by which a bucket deletes or archives objects.
//!
//! The rules go by the time at which an object was written, whether or not it is still needed.

mod gcs;
mod versions;

use http::{Method, StatusCode};
use serde::{Deserialize, de::IgnoredAny};

pub use self::versions::read as kept_after_delete;
use crate::{
    Credentials, Options, Provider,
    fault::between,
    requests::{Request, Requests},
};

/// What the rules do to the objects, in words; `None` if they leave them readable. The error says why
/// that is unknown.
pub type Found = Result<Option<String>, String>;

#[derive(Deserialize)]
struct Configuration {
    #[serde(rename = "Rule", default)]
    rules: Vec<Rule>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Rule {
    #[serde(rename = "ID", default)]
    id: String,
    status: String,
    /// The older form of a filter.
    prefix: Option<String>,
    filter: Option<Filter>,
    expiration: Option<Action>,
    noncurrent_version_expiration: Option<versions::Expiration>,
    #[serde(default)]
    transition: Vec<Action>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Filter {
    prefix: Option<String>,
    tag: Vec<IgnoredAny>,
    object_size_greater_than: u64,
    object_size_less_than: Option<u64>,
    and: Option<Box<Filter>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Action {
    days: Option<u64>,
    date: Option<String>,
    storage_class: String,
    expired_object_delete_marker: bool,
}

/// Asks the bucket what its rules do to objects in these folders below the prefix. If it does not show
/// its rules, it may still say when it will delete the object `sample`.
///
/// # Errors
/// Fails if the bucket reveals neither its rules nor an expiry date of `sample`.
pub async fn read(
    options: &Options,
    credentials: &Credentials,
    folders: &[&str],
    sample: &str,
) -> Found {
    let folders: Vec<String> = folders.iter().map(|folder| options.key(folder)).collect();
    let requests = || Requests::new(options, credentials);
    let found = async {
        match options.provider {
            Provider::S3 => read_s3(&requests()?, &folders, sample).await,
            Provider::Gcs => gcs::read(&requests()?, &folders).await,
            Provider::Azure => Err("Azure shows them only to managers of the account".to_owned()),
        }
    };
    let found = found.await;
    found.map_err(|why| format!("the lifecycle rules can't be read: {why}"))
}

/// A setting as XML; `None` if the bucket does not have or support it.
async fn setting(requests: &Requests, url: &str) -> Result<Option<String>, String> {
    let answer = requests.send(Request::new(&Method::GET, url)).await;
    let answer = answer.map_err(|e| e.to_string())?;
    match answer.status {
        StatusCode::OK => Ok(Some(answer.body)),
        StatusCode::NOT_FOUND | StatusCode::NOT_IMPLEMENTED | StatusCode::METHOD_NOT_ALLOWED => {
            Ok(None)
        }
        _ if between(&answer.body, "<Code>", "</Code>") == Some("NotImplemented") => Ok(None),
        refused => Err(format!("the bucket answers {refused}")),
    }
}

async fn read_s3(requests: &Requests, folders: &[String], sample: &str) -> Found {
    let bucket = requests.options.bucket_url();
    let problem = match setting(requests, &format!("{bucket}?lifecycle=")).await {
        Ok(None) => return Ok(None),
        Ok(Some(xml)) => match removals(&xml, folders) {
            Ok(found) => return Ok(found),
            Err(error) => error.to_string(),
        },
        Err(problem) => problem,
    };
    let url = format!("{bucket}/{}", requests.options.key(sample));
    let head = requests.send(Request::new(&Method::HEAD, &url)).await.ok();
    match head.as_ref().and_then(|it| it.header("x-amz-expiration")) {
        Some(when) => Ok(Some(format!("a lifecycle rule deletes objects ({when})"))),
        None => Err(problem),
    }
}

/// Whether some names with this prefix are in one of these folders.
fn overlaps(prefix: &str, folders: &[String]) -> bool {
    let mut folders = folders.iter();
    folders.any(|folder| folder.starts_with(prefix) || prefix.starts_with(folder))
}

/// What the rules of a configuration do to objects in these folders.
fn removals(xml: &str, folders: &[String]) -> Result<Option<String>, quick_xml::DeError> {
    let Configuration { rules } = quick_xml::de::from_str(xml)?;
    let mut found = Vec::new();
    for rule in rules.iter().filter(|rule| rule.applies_to(folders)) {
        let id = &rule.id;
        if let Some(when) = rule.expiration.as_ref().and_then(Action::when) {
            found.push(format!("the lifecycle rule {id:?} deletes objects {when}"));
        }
        for transition in rule.transition.iter().filter(|t| t.archives()) {
            let class = &transition.storage_class;
            let when = transition.when();
            let when = when.unwrap_or_else(|| "at once".to_owned());
            found.push(format!(
                "the lifecycle rule {id:?} moves objects to the archive {class:?} {when}"
            ));
        }
    }
    Ok((!found.is_empty()).then(|| found.join(", and ")))
}

impl Rule {
    fn filters(&self) -> impl Iterator<Item = &Filter> {
        std::iter::successors(self.filter.as_ref(), |f| f.and.as_deref())
    }

    fn prefix(&self) -> &str {
        let prefix = self.filters().find_map(|filter| filter.prefix.as_deref());
        prefix.or(self.prefix.as_deref()).unwrap_or_default()
    }

    fn applies_to(&self, folders: &[String]) -> bool {
        // No object of ours has tags.
        self.status == "Enabled"
            && self.filters().all(|filter| filter.tag.is_empty())
            && overlaps(self.prefix(), folders)
    }

    fn applies_to_all_in(&self, folder: &str) -> bool {
        let takes_any_size =
            |it: &Filter| it.object_size_greater_than == 0 && it.object_size_less_than.is_none();
        self.applies_to(&[folder.to_owned()])
            && folder.starts_with(self.prefix())
            && self.filters().all(takes_any_size)
    }
}

impl Action {
    /// Describes when the action applies. `None` for an expiration that only removes delete
    /// markers.
    fn when(&self) -> Option<String> {
        match (self.days.filter(|days| *days > 0), &self.date) {
            (Some(days), _) => Some(format!("{days} days after they were written")),
            (None, Some(date)) => Some(format!("from {} on", date.escape_debug())),
            (None, None) => None,
        }
    }

    /// Whether objects in the action's storage class must be restored before they can be read.
    fn archives(&self) -> bool {
        let class = self.storage_class.to_ascii_uppercase();
        class == "GLACIER" || class.contains("ARCHIVE")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rules_that_take_our_objects_away_count() {
        let expire = "<Expiration><Days>30</Days></Expiration>";
        let to = |class| {
            format!("<Transition><Days>7</Days><StorageClass>{class}</StorageClass></Transition>")
        };
        let filter = |inside: &str| format!("<Filter>{inside}</Filter>{expire}");
        let tag = "<Tag><Key>k</Key><Value>v</Value></Tag>";
        let tagged = format!("<And><Prefix>dr/</Prefix>{tag}{tag}</And>");
        let sized = "<And><Prefix>d</Prefix><ObjectSizeGreaterThan>9</ObjectSizeGreaterThan></And>";
        for (rule, expect) in [
            (format!("<Filter/>{expire}"), "deletes objects 30 days after"),
            (format!("<Prefix></Prefix>{expire}"), "deletes objects"),
            (filter("<Prefix>dr/objects/0</Prefix>"), "deletes objects"),
            (filter(sized), "deletes objects"),
            ("<Expiration><Date>2030-01-01</Date></Expiration>".to_owned(), "from 2030-01-01 on"),
            (to("STANDARD_IA") + &to("DEEP_ARCHIVE"), "archive \"DEEP_ARCHIVE\" 7 days"),
            (to("GLACIER"), "archive"),
            (to("GLACIER_IR"), ""),
            (format!("<Prefix>logs/</Prefix>{expire}"), ""),
            (filter("<Prefix>dr/daily-</Prefix>"), ""),
            (filter(tag), ""),
            (filter(&tagged), ""),
            ("<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>".to_owned(), ""),
            ("<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>".to_owned(), ""),
        ] {
            let found = |status| {
                let xml = format!(
                    "<LifecycleConfiguration xmlns=\"x\"><Rule><ID>r</ID><Status>{status}</Status>{rule}</Rule></LifecycleConfiguration>"
                );
                removals(&xml, &["dr/objects/".to_owned()]).unwrap()
            };
            assert_eq!(found("Disabled"), None);
            let found = found("Enabled").unwrap_or_default();
            assert!(found.contains(expect) && found.is_empty() == expect.is_empty(), "{rule}: {found}");
        }
        let foreign = "<LifecycleConfiguration><Rule><Action><Delete/></Action></Rule></LifecycleConfiguration>";
        assert!(removals(foreign, &[]).is_err());
    }
}
