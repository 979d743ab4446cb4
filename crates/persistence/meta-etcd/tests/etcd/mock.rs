//! The mock answers as etcd does, and fails as it is told to.

use std::time::Duration;

use etcd_client::{
    Client, Compare, CompareOp, DeleteOptions, Error, GetOptions, PutOptions, Txn, TxnOp,
};
use futures::StreamExt;
use holdfast_meta::{
    MetaError, MetaStore,
    contract::{put, with_timeout},
};
use holdfast_meta_etcd::EtcdStore;
use holdfast_mock_etcd::Faults;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use tokio::time::Instant;

use crate::either::Etcd;

pub(crate) async fn random_requests_get_the_answers_of_etcd() {
    let real = Etcd::real().await;
    let mock = Etcd::mock().await;
    let mut real = real.client().await;
    let mut mock = mock.client().await;
    let text = |error| match error {
        Error::GRpcStatus(status) => format!("{:?} {}", status.code(), status.message()),
        other => panic!("{other}"),
    };
    for seed in 0..500 {
        let expected = request(&mut real, seed).await.map_err(text);
        assert_eq!(
            request(&mut mock, seed).await.map_err(text),
            expected,
            "request {seed}"
        );
    }
}

/// Sends a random request. Returns all keys before it, and its answer.
async fn request(client: &mut Client, seed: u64) -> Result<String, Error> {
    let rng = &mut StdRng::seed_from_u64(seed);
    let key = |rng: &mut StdRng| *["a", "a1", "a2", "b", "b1", "c"].choose(rng).unwrap();
    let all = client
        .get("", Some(GetOptions::new().with_all_keys()))
        .await?;
    let now = all.header().unwrap().revision();
    let revision = (now + rng.random_range(-8..2)).max(1);
    let lease = rng.random_range(1..3);
    let answer = match rng.random_range(0..20) {
        0 => client
            .compact(revision, None)
            .await
            .map(|_| String::new())?,
        1 => client.lease_revoke(lease).await.map(|_| String::new())?,
        2 | 3 => {
            let id = etcd_client::LeaseGrantOptions::new().with_id(lease);
            client.lease_grant(3_600, Some(id)).await?.ttl().to_string()
        }
        4 => {
            let deletes = vec![TxnOp::delete("c", None); rng.random_range(128..130)];
            client
                .txn(Txn::new().and_then(deletes))
                .await?
                .succeeded()
                .to_string()
        }
        5..10 => {
            let options = GetOptions::new()
                .with_prefix()
                .with_revision(revision)
                .with_limit(rng.random_range(0..3));
            let found = client.get(key(rng), Some(options)).await?;
            format!("{:?} {}", found.kvs(), found.more())
        }
        _ => {
            let how = *[
                CompareOp::Equal,
                CompareOp::NotEqual,
                CompareOp::Less,
                CompareOp::Greater,
            ]
            .choose(rng)
            .unwrap();
            let condition = match rng.random_range(0..4) {
                0 => Compare::version(key(rng), how, rng.random_range(0..3)),
                1 => Compare::create_revision(key(rng), how, 0).with_prefix(),
                2 => Compare::mod_revision(key(rng), how, revision).with_prefix(),
                _ => Compare::value(key(rng), how, key(rng)),
            };
            let mut op = || match rng.random_range(0..6) {
                0 => TxnOp::delete(key(rng), Some(DeleteOptions::new().with_prefix())),
                1 => TxnOp::put(
                    key(rng),
                    key(rng),
                    Some(PutOptions::new().with_lease(lease)),
                ),
                _ => TxnOp::put(key(rng), key(rng), None),
            };
            let txn = Txn::new()
                .when([condition])
                .and_then([op(), op()])
                .or_else([op()]);
            let done = client.txn(txn).await?;
            format!("{} {}", done.succeeded(), done.header().unwrap().revision())
        }
    };
    Ok(format!("{now} {:?} {answer}", all.kvs()))
}

pub(crate) async fn a_write_whose_reply_is_lost_reaches_a_late_watch() {
    let etcd = Etcd::mock().await;
    let Etcd::Mock(mock, _) = &etcd else {
        unreachable!()
    };
    let store = EtcdStore::connect(etcd.options("a")).await.unwrap();
    let first = put(&store, "k", "1").await.unwrap();
    let delay = Duration::from_millis(20);
    let began = Instant::now();
    mock.set_faults(Faults {
        delay,
        watch_delay: delay,
        lost_replies: 1.0,
        unavailable: false,
    });
    let error = put(&store, "k", "2").await.unwrap_err();
    assert!(matches!(error, MetaError::OutcomeUnknown { .. }), "{error}");
    let mut watch = store.watch("", first).await.unwrap();
    assert_eq!(
        with_timeout(watch.next()).await.unwrap().unwrap().revision,
        first + 1
    );
    assert!(began.elapsed() >= 3 * delay);
    assert_eq!(
        mock.keys("/holdfast/a/k"),
        [("/holdfast/a/k".into(), "2".into())]
    );
}
