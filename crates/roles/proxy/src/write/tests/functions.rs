//! Fields that a function computes.

use arrow_array::cast::AsArray;
use futures::FutureExt;
use holdfast_runtime::MemoryKind;
use holdfast_types::{
    Code, DataType, FieldId, FunctionId, FunctionKind, FunctionSchema, Value, columns,
};

use super::{
    node::{Setup, World, world},
    wire::*,
};
use crate::write::{
    embedding::{Extent, add_vectors},
    insert::{Effort, read_columns},
};

const TERMS: FieldId = FieldId(102);

/// `id`; `text` with an analyzer; `terms`, which a BM25 function computes from it; and `n`.
async fn articles() -> World {
    let mut text = text("text");
    text.type_params = vec![("enable_analyzer".to_owned(), "true".to_owned())];
    let fields = vec![
        key(field("id", DataType::Int64)),
        text,
        field("terms", DataType::SPARSE_VECTOR),
        field("n", DataType::Int64),
    ];
    let mut schema = schema(fields, false);
    schema.functions.push(FunctionSchema {
        id: FunctionId(100),
        name: "bm25".to_owned(),
        description: String::new(),
        kind: FunctionKind::Bm25,
        input: FieldId(101),
        output: TERMS,
        params: Vec::new(),
    });
    world(Setup::of(schema)).await
}

/// How often each term occurs, per row of the last write; sorted, because a term is only a number here.
fn frequencies(world: &World) -> Vec<Vec<f32>> {
    let written = world.requests();
    let rows = written.last().unwrap().parts[0].rows.clone().unwrap();
    let terms = columns::column(&rows, TERMS).unwrap().as_binary::<i32>();
    let row = |bytes: &[u8]| {
        let terms = bytes.chunks(8);
        let mut counts: Vec<f32> = terms
            .map(|term| f32::from_le_bytes(term[4..].try_into().unwrap()))
            .collect();
        counts.sort_by(f32::total_cmp);
        counts
    };
    terms.iter().map(|bytes| row(bytes.unwrap())).collect()
}

#[tokio::test]
async fn every_write_computes_them() {
    let world = articles().await;
    let both = vec![
        longs("id", [1, 2]),
        texts("text", &["red green red", ""]),
        longs("n", [1, 2]),
    ];
    world.insert(inserting(2, both)).await.unwrap();
    assert_eq!(frequencies(&world), [vec![1., 2.], vec![]]);

    let whole = vec![longs("id", [1]), texts("text", &["blue"]), longs("n", [1])];
    world.upsert(upserting(1, whole)).await.unwrap();
    assert_eq!(frequencies(&world), [vec![1.]]);

    let text = vec![longs("id", [1]), texts("text", &["blue blue Blue"])];
    world.upsert(changing(1, text)).await.unwrap();
    assert_eq!(frequencies(&world), [vec![3.]]);

    let other = vec![longs("id", [1]), longs("n", [7])];
    world.upsert(changing(1, other)).await.unwrap();
    let last = world.requests().pop().unwrap();
    let logged = last.parts[0].updates.as_ref().unwrap();
    assert_eq!(logged.num_columns(), 2, "the terms stay where they are");
}

#[tokio::test]
async fn a_new_row_with_a_default_text_does_not_lack_its_vector() {
    let text = with_default(text("text"), Value::Str("plain".to_owned()));
    let notes = notes(key(field("id", DataType::Int64)), text);
    let world = world(Setup::of(notes)).await;
    let refused = world.upsert(changing(1, vec![longs("id", [1])])).await;
    let failure = refused.unwrap_err();
    assert_eq!(failure.code, Code::InvalidArgument, "{failure}");
    assert!(failure.message.contains("function meaning"), "{failure}");
    assert!(world.requests().is_empty());
}

#[tokio::test]
async fn nobody_else_sets_them() {
    let world = articles().await;
    let data = vec![
        longs("id", [1]),
        texts("text", &["red"]),
        longs("n", [1]),
        longs("terms", [1]),
    ];
    let refused = [
        world.insert(inserting(1, data.clone())).await,
        world.upsert(upserting(1, data.clone())).await,
        world.upsert(changing(1, data)).await,
    ];
    for refused in refused {
        let failure = refused.unwrap_err();
        assert_eq!(failure.code, Code::InvalidArgument, "{failure}");
        assert!(failure.message.contains("terms"), "{failure}");
        assert!(failure.message.contains("function"), "{failure}");
    }
    assert!(world.requests().is_empty());
}

#[tokio::test]
async fn a_write_that_may_not_wait_for_a_model_is_refused_before_it_queues() {
    let notes = notes(key(field("id", DataType::Int64)), text("text"));
    let World { proxy, meta, .. } = world(Setup::of(notes)).await;
    let data = vec![longs("id", [1]), texts("text", &["red"])];
    let given = read_columns(&proxy, &meta, None, data, 1, false)
        .await
        .unwrap();
    let budget = &proxy.budget;
    let kind = MemoryKind::Incoming;
    let _other_write = proxy.model_waits.admit(budget, kind).unwrap();
    let half = budget.charge(kind, budget.available(kind) / 2);

    let adding = add_vectors(&proxy, &meta.schema, given, Extent::Rows, Effort::Whole);
    let Some(Err(failure)) = adding.now_or_never() else {
        panic!("the write keeps its memory");
    };
    assert_eq!(failure.code, Code::RateLimited, "{failure}");
    assert_eq!(budget.used(kind), half.bytes());
}
