//! Which filters restrict a search to one tenant.

use std::{collections::HashMap, sync::Arc};

use holdfast_types::{CollectionSchema, DataType};

use super::*;
use crate::{fakes, read::filter};

/// A collection with the partition key `tenant`.
async fn with(isolation: Option<&str>) -> Arc<CollectionMeta> {
    let (proxy, _) = fakes::proxy().await;
    let id = fakes::collection(&proxy, "c").await.id;
    let change = |old: &CollectionMeta| {
        let mut new = old.clone();
        let schema: &mut CollectionSchema = Arc::make_mut(&mut new.schema);
        let mut tenant = fakes::field(120, "tenant", DataType::VarChar);
        tenant.is_partition_key = true;
        schema.fields.insert(1, tenant);
        let value = isolation.map(|v| ("partitionkey.isolation".to_owned(), v.to_owned()));
        new.properties.extend(value);
        Ok(new)
    };
    let changed = proxy.catalog.update_collection(id, None, change).await;
    changed.unwrap()
}

fn check_filter(meta: &CollectionMeta, text: &str) -> Result<(), Failure> {
    let filter = filter::parse(
        text,
        HashMap::new(),
        meta,
        &meta.zone(),
        &mut crate::read::memory::ReadMemory::unlimited(),
    )
    .unwrap();
    check(meta, filter.as_deref())
}

#[tokio::test]
async fn an_isolated_search_must_name_one_tenant() {
    let meta = with(Some("true")).await;
    for good in [
        "tenant == 'a'",
        "'a' == tenant",
        "tenant == 'a' and price > 1",
        "price in [1, 2] and (tenant == 'a' and price < 9)",
        "tenant == 'a' and (price == 1 or price == 2)",
        // No tenant matches both values, so no row of another tenant is returned.
        "tenant == 'a' and tenant == 'b'",
    ] {
        assert_eq!(check_filter(&meta, good), Ok(()), "{good}");
    }
    for (bad, how) in [
        ("", "not found in expr"),
        ("price > 1", "not found in expr"),
        ("$meta['tenant'] == 'a'", "not found in expr"),
        ("tenant in ['a']", "does not support IN"),
        ("tenant in ['a', 'b']", "does not support IN"),
        ("tenant not in ['a']", "does not support IN"),
        ("tenant != 'a'", "does not support NotEqual"),
        ("tenant < 'a'", "does not support LessThan"),
        ("tenant >= 'a'", "does not support GreaterEqual"),
        ("not (tenant == 'a')", "does not support NOT"),
        ("tenant == 'a' or tenant == 'b'", "does not support OR"),
        ("tenant == 'a' or price > 1", "does not support OR"),
        ("price > 1 or tenant in ['a']", "does not support IN"),
        (
            "tenant == 'a' and (price > 1 or tenant == 'b')",
            "does not support OR",
        ),
        ("tenant like 'a%'", "does not support LIKE"),
        ("tenant is not null", "does not support"),
    ] {
        let failure = check_filter(&meta, bad).expect_err(bad);
        assert!(failure.message.contains(how), "{bad}: {failure}");
        assert!(failure.message.contains("`tenant == ...`"), "{failure}");
    }
}

/// A catalog may hold any value of this property from a version that ignored it.
#[tokio::test]
async fn without_isolation_every_filter_is_allowed() {
    for value in [None, Some("false"), Some("no idea")] {
        let meta = with(value).await;
        for text in ["", "tenant in ['a', 'b']"] {
            assert_eq!(check_filter(&meta, text), Ok(()), "{value:?}: {text}");
        }
    }
}
