//! `holdfast-storage-s3` and the mock together: the contract of object stores, the check, the error
//! messages, and the faults.

use std::{sync::Arc, time::Duration};

use futures::TryStreamExt;
use holdfast_mock_s3::{ACCESS_KEY, BUCKET, Faults, MockS3, Operation, SECRET_KEY};
use holdfast_storage::{CacheOptions, Store, contract};
use holdfast_storage_s3::{
    Credentials, Options,
    check::{self, ConditionalPuts, Need},
    open,
};
use object_store::{ObjectStore, ObjectStoreExt, PutMode, PutOptions, path::Path};

struct S3Server {
    mock: MockS3,
    endpoint: String,
}

impl S3Server {
    async fn start() -> Self {
        Self::of(MockS3::new()).await
    }

    async fn of(mock: MockS3) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a port is free");
        let endpoint = format!("http://{}", listener.local_addr().expect("it is bound"));
        tokio::spawn(mock.clone().serve(listener));
        Self { mock, endpoint }
    }

    fn fail(&self, change: impl FnOnce(&mut Faults)) {
        let mut faults = Faults::default();
        change(&mut faults);
        self.mock.set_faults(faults);
    }
}

fn options(server: &S3Server) -> Options {
    Options {
        bucket: BUCKET.to_owned(),
        endpoint: server.endpoint.clone(),
        retries_max: 2,
        ..Options::default()
    }
}

fn credentials() -> Credentials {
    let variable = |name: &str| match name {
        "AWS_ACCESS_KEY_ID" => Some(ACCESS_KEY.to_owned()),
        "AWS_SECRET_ACCESS_KEY" => Some(SECRET_KEY.to_owned()),
        _ => None,
    };
    Credentials::load(&Options::default(), variable).expect("both keys are set")
}

fn bucket(options: &Options) -> Arc<dyn ObjectStore> {
    open(options, &credentials()).expect("both keys are set")
}

#[tokio::test]
async fn a_bucket_keeps_the_contract_of_object_stores() {
    let server = S3Server::start().await;
    let folders = tempfile::tempdir().unwrap();
    let count = std::cell::Cell::new(0);
    let fresh = |objects: Arc<dyn ObjectStore>| {
        let cache = CacheOptions {
            folder: folders.path().join(count.get().to_string()),
            bytes_max: 32 << 20,
        };
        Store::new(objects, &cache).unwrap()
    };
    let prefixed = || {
        count.set(count.get() + 1);
        bucket(&Options {
            prefix: format!("clusters/{}", count.get()),
            ..options(&server)
        })
    };
    contract::run(|| async { fresh(prefixed()) }).await;
    contract::run(|| async { fresh(prefixed()).without_conditional_puts() }).await;
}

#[tokio::test]
async fn the_check_finds_what_a_bucket_can_do() {
    let server = S3Server::start().await;
    let bucket = bucket(&options(&server));
    let probed = check::probe(&*bucket).await.unwrap();
    assert_eq!(probed.conditional, ConditionalPuts::Enforced);
    assert_eq!(probed.report.findings.len(), 3);
    assert!(probed.report.is_sufficient(), "{:#?}", probed.report);
    let report = check::run(&*bucket).await;
    let problems: Vec<_> = report
        .findings
        .iter()
        .filter(|f| f.problem.is_some())
        .collect();
    assert!(
        problems.is_empty() && report.is_sufficient(),
        "{problems:#?}"
    );
    assert_eq!(report.findings.len(), 10);
    assert_eq!(
        server.mock.list("").len(),
        0,
        "the check has left objects behind"
    );
}

#[tokio::test]
async fn a_bucket_that_ignores_conditions_is_detected_and_still_sufficient() {
    let server = S3Server::start().await;
    server.fail(|it| it.ignores_conditions = true);
    let bucket = bucket(&options(&server));
    let probed = check::probe(&*bucket).await.unwrap();
    assert_eq!(probed.conditional, ConditionalPuts::Ignored);
    let report = check::run(&*bucket).await;
    let lacking: Vec<_> = report
        .findings
        .iter()
        .filter(|f| f.problem.is_some())
        .collect();
    let needs: Vec<Need> = lacking.iter().map(|f| f.need).collect();
    assert_eq!(needs, [Need::Guard, Need::Unused], "{lacking:#?}");
    assert!(report.is_sufficient());
}

#[tokio::test]
async fn a_large_object_is_written_in_parts_and_only_once() {
    let server = S3Server::start().await;
    let bucket = bucket(&options(&server));
    let place = Path::from("large");
    let bytes: bytes::Bytes = (0..(20 << 20) + 7_usize)
        .map(|i| (i / 3 % 251) as u8)
        .collect();
    let create = || {
        let options = PutOptions::from(PutMode::Create);
        bucket.put_opts(&place, bytes.clone().into(), options)
    };
    let before = server.mock.requests();
    create().await.unwrap();
    // One request checks the name, three send parts, and one each begins and completes the upload.
    assert_eq!(server.mock.requests() - before, 6);
    let found = bucket.get(&place).await.unwrap();
    assert!(found.bytes().await.unwrap() == bytes);
    let refused = create().await.unwrap_err();
    assert!(
        matches!(refused, object_store::Error::AlreadyExists { .. }),
        "{refused}"
    );
}

#[tokio::test]
async fn an_error_says_its_cause_and_no_secret() {
    #[track_caller]
    fn check(error: &object_store::Error, expect: &str) {
        let text = format!("{error} {error:?}");
        assert!(text.contains(expect), "{text}");
        assert!(
            !text.contains(SECRET_KEY) && !text.contains("AWSAccessKeyId"),
            "{text}"
        );
    }
    let server = S3Server::start().await;
    let place = Path::from("a");
    let bucket = bucket(&options(&server));
    let absent = bucket.get(&place).await.unwrap_err();
    assert!(
        matches!(absent, object_store::Error::NotFound { .. }),
        "{absent}"
    );
    server.fail(|it| it.refusal = Some((403, "SignatureDoesNotMatch")));
    check(
        &bucket.get(&place).await.unwrap_err(),
        "does not accept the credentials",
    );
    server.fail(|it| it.refusal = Some((404, "NoSuchBucket")));
    check(
        &bucket.get(&place).await.unwrap_err(),
        "there is no bucket \"books\"",
    );
    server.fail(|it| it.refusal = Some((403, "AccessDenied")));
    check(
        &bucket.get(&place).await.unwrap_err(),
        "refuses access (403 AccessDenied",
    );
    check(
        &bucket.put(&place, "x".into()).await.unwrap_err(),
        "s3:PutObject",
    );
    server.fail(|it| it.refusal = Some((403, "RequestTimeTooSkewed")));
    check(&bucket.get(&place).await.unwrap_err(), "clock is wrong");
    server.fail(|it| it.refusal = Some((400, "AuthorizationHeaderMalformed")));
    check(
        &bucket.get(&place).await.unwrap_err(),
        "is not in region \"us-east-1\"",
    );
    server.fail(|it| it.refusal = Some((503, "SlowDown")));
    let asked = server.mock.requests();
    check(
        &bucket.get(&place).await.unwrap_err(),
        "is busy or out of order (503 SlowDown",
    );
    assert_eq!(
        server.mock.requests() - asked,
        3,
        "one request and two retries"
    );
    server.fail(|_| {});
    bucket.put(&place, "x".into()).await.unwrap();
}

#[tokio::test]
async fn transient_errors_are_retried() {
    let server = S3Server::start().await;
    let bucket = bucket(&options(&server));
    server.fail(|it| it.unavailable_for = 2);
    bucket.put(&Path::from("a"), "x".into()).await.unwrap();
    assert_eq!(bucket.get(&Path::from("a")).await.unwrap().meta.size, 1);
}

#[tokio::test]
async fn silent_and_unreachable_endpoints_are_different_errors() {
    let server = S3Server::start().await;
    server.fail(|it| it.silent = true);
    let patient = Options {
        request_timeout: Duration::from_millis(200),
        retries_max: 0,
        ..options(&server)
    };
    let place = Path::from("a");
    let error = bucket(&patient).get(&place).await.unwrap_err().to_string();
    assert!(error.contains("did not answer in time"), "{error}");
    let unbound = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = unbound.local_addr().unwrap();
    drop(unbound);
    for endpoint in [
        format!("http://{address}"),
        "http://no-such-host.invalid:9000".to_owned(),
    ] {
        let unreachable = Options {
            endpoint: endpoint.clone(),
            retries_max: 0,
            ..options(&server)
        };
        let error = bucket(&unreachable)
            .get(&place)
            .await
            .unwrap_err()
            .to_string();
        assert!(
            error.contains(&endpoint) && error.contains("cannot be reached"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn long_listings_come_in_pages() {
    let server = S3Server::start().await;
    for number in 0..2_100 {
        server
            .mock
            .put(&format!("a/{:04} & é/{number}", number / 2), "x");
    }
    let bucket = bucket(&options(&server));
    let prefix = Path::from("a");
    let keys = bucket
        .list(Some(&prefix))
        .map_ok(|it| it.location.to_string());
    assert_eq!(
        keys.try_collect::<Vec<_>>().await.unwrap(),
        server.mock.list("a/")
    );
    let folders = bucket.list_with_delimiter(Some(&prefix)).await.unwrap();
    assert_eq!(
        (
            folders.common_prefixes.len(),
            server.mock.count(Operation::List)
        ),
        (1_050, 3 + 2)
    );
}

#[tokio::test]
async fn a_put_that_fails_may_land() {
    let server = S3Server::start().await;
    let bucket = bucket(&Options {
        retries_max: 0,
        ..options(&server)
    });
    let put = async |key| bucket.put(&Path::from(key), "x".into()).await;
    server.fail(|it| it.errors = 1.0);
    put("refused").await.unwrap_err();
    server.fail(|it| it.lost_replies = 1.0);
    put("unanswered").await.unwrap_err();
    assert_eq!(server.mock.list(""), ["unanswered"]);

    let late_by = Duration::from_secs(3_600);
    server.fail(|it| (it.late_puts, it.late_by) = (1.0, late_by));
    let arrived = async {
        while server.mock.count(Operation::Put) < 3 {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        answer = put("late") => panic!("{answer:?}"),
        () = arrived => assert_eq!(server.mock.get("late"), None),
    }
    tokio::time::pause();
    tokio::time::sleep(2 * late_by).await;
    assert_eq!(server.mock.list(""), ["late", "unanswered"]);
}

#[tokio::test]
async fn a_fork_and_a_folder_keep_their_objects() {
    let folder = tempfile::tempdir().unwrap();
    let server = S3Server::of(MockS3::in_folder(folder.path()).unwrap()).await;
    let bucket = bucket(&options(&server));
    for key in ["a/1", "a/2"] {
        bucket.put(&Path::from(key), "aaa".into()).await.unwrap();
    }
    let fork = server.mock.fork();
    let (send, deleted) = std::sync::mpsc::channel();
    server
        .mock
        .on_delete(move |key| send.send(key.to_owned()).unwrap());
    bucket.delete(&Path::from("a/1")).await.unwrap();
    assert!(server.mock.damage("a/2"));
    assert_eq!(Vec::from_iter(deleted.try_iter()), ["a/1"]);
    let reopened = MockS3::in_folder(folder.path()).unwrap();
    assert_eq!(
        (reopened.size(), reopened.get("a/2")),
        (3, Some("aqa".into()))
    );
    assert_eq!((fork.size(), fork.get("a/2")), (6, Some("aaa".into())));
}
