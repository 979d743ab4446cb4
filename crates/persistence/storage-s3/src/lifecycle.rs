//! The rules by which a bucket deletes or archives objects.
//!
//! They count from the time at which an object was written, whether or not it is still needed.

use http::{Method, StatusCode};
use object_store::{
    aws::AwsAuthorizer,
    client::{HttpConnector, HttpRequestBody, HttpResponse, ReqwestConnector},
};
use serde::{Deserialize, de::IgnoredAny};

use crate::{
    Credentials, Options,
    bucket::{builder, client_options},
    fault::between,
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
    #[serde(default)]
    transition: Vec<Action>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Filter {
    prefix: Option<String>,
    tag: Vec<IgnoredAny>,
    and: Option<Box<Filter>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Action {
    days: Option<u64>,
    date: Option<String>,
    storage_class: String,
}

/// Asks the bucket what its rules do to objects in these folders below the prefix. If it does not show
/// its rules, it may still say when it will delete the object `sample`.
///
/// # Errors
/// The bucket says neither.
pub async fn read(
    options: &Options,
    credentials: &Credentials,
    folders: &[&str],
    sample: &str,
) -> Found {
    let whole = |name: &str| match options.prefix.as_str() {
        "" => name.to_owned(),
        prefix => format!("{prefix}/{name}"),
    };
    let unknown = |why: String| format!("the lifecycle rules can't be read: {why}");
    let answer = ask(options, credentials, Method::GET, "?lifecycle=").await;
    let answer = answer.map_err(unknown)?;
    let status = answer.status();
    let body = answer.into_body().bytes().await;
    let body = body.map_err(|e| unknown(e.to_string()))?;
    let body = String::from_utf8_lossy(&body);
    let problem = match status {
        StatusCode::OK => {
            let folders: Vec<String> = folders.iter().map(|folder| whole(folder)).collect();
            match removals(&body, &folders) {
                Ok(found) => return Ok(found),
                Err(error) => error.to_string(),
            }
        }
        // It has no rules, or does not support them.
        StatusCode::NOT_FOUND | StatusCode::NOT_IMPLEMENTED | StatusCode::METHOD_NOT_ALLOWED => {
            return Ok(None);
        }
        refused => match between(&body, "<Code>", "</Code>") {
            Some("NotImplemented") => return Ok(None),
            _ => format!("the bucket answers {refused}"),
        },
    };
    let head = ask(
        options,
        credentials,
        Method::HEAD,
        &format!("/{}", whole(sample)),
    )
    .await;
    let head = head.ok();
    let expiration = head
        .as_ref()
        .and_then(|head| head.headers().get("x-amz-expiration"));
    match expiration.and_then(|value| value.to_str().ok()) {
        Some(when) => Ok(Some(format!("a lifecycle rule deletes objects ({when})"))),
        None => Err(unknown(problem)),
    }
}

/// Sends one signed request. `rest` follows the address of the bucket.
async fn ask(
    options: &Options,
    credentials: &Credentials,
    method: Method,
    rest: &str,
) -> Result<HttpResponse, String> {
    let Options { bucket, region, .. } = options;
    let address = match (options.endpoint.trim_end_matches('/'), options.path_style) {
        ("", true) => format!("https://s3.{region}.amazonaws.com/{bucket}"),
        ("", false) => format!("https://{bucket}.s3.{region}.amazonaws.com"),
        (endpoint, true) => format!("{endpoint}/{bucket}"),
        (endpoint, false) => endpoint.to_owned(),
    };
    let text = |error: object_store::Error| error.to_string();
    let store = builder(options, credentials).build().map_err(text)?;
    // The error could echo what a source of credentials has answered.
    let credential = store.credentials().get_credential().await;
    let credential = credential.map_err(|_| "there are no credentials".to_owned())?;
    let request = http::Request::builder().method(method).uri(address + rest);
    let request = request.body(HttpRequestBody::empty());
    let mut request = request.map_err(|e| e.to_string())?;
    let authorizer = AwsAuthorizer::new(&credential, "s3", region);
    authorizer.try_authorize(&mut request, None).map_err(text)?;
    let client = ReqwestConnector::default().connect(&client_options(options));
    let answer = client.map_err(text)?.execute(request).await;
    answer.map_err(|e| e.to_string())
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
            let (class, when) = (&transition.storage_class, transition.when());
            let when = when.unwrap_or_else(|| "at once".to_owned());
            found.push(format!(
                "the lifecycle rule {id:?} moves objects to the archive {class:?} {when}"
            ));
        }
    }
    Ok((!found.is_empty()).then(|| found.join(", and ")))
}

impl Rule {
    fn applies_to(&self, folders: &[String]) -> bool {
        let filters = || std::iter::successors(self.filter.as_ref(), |f| f.and.as_deref());
        let prefix = filters().find_map(|filter| filter.prefix.as_deref());
        let prefix = prefix.or(self.prefix.as_deref()).unwrap_or_default();
        let overlaps = |folder: &String| folder.starts_with(prefix) || prefix.starts_with(folder);
        // No object of ours has tags.
        self.status == "Enabled"
            && filters().all(|filter| filter.tag.is_empty())
            && folders.iter().any(overlaps)
    }
}

impl Action {
    /// `None` for an expiration that only removes the markers of deleted objects.
    fn when(&self) -> Option<String> {
        match (self.days.filter(|days| *days > 0), &self.date) {
            (Some(days), _) => Some(format!("{days} days after they were written")),
            (None, Some(date)) => Some(format!("from {} on", date.escape_debug())),
            (None, None) => None,
        }
    }

    /// Whether objects of its storage class must be restored before they can be read.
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
