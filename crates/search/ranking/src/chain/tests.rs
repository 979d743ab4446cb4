//! Tests of function chains.

use std::collections::HashMap;

use holdfast_proto::milvus::schema::{
    self as wire, FunctionChainStage, FunctionParamArray, FunctionParamValue,
    function_chain_expr_arg::Arg, function_param_value::Value,
};
use holdfast_segment::{Holder, RowRef};
use holdfast_types::{
    Code, CollectionSchema, DataType, FieldSchema, Pk, RowIdx, SegmentId, Timestamp,
    schema::FIRST_USER_FIELD,
};

use super::*;

type Params<'p> = &'p [(&'p str, Value)];

fn params(params: Params<'_>) -> HashMap<String, FunctionParamValue> {
    let value = |value: &Value| FunctionParamValue {
        value: Some(value.clone()),
    };
    let entries = params.iter();
    entries.map(|(k, v)| ((*k).to_owned(), value(v))).collect()
}

fn text(text: &str) -> Value {
    Value::StringValue(text.to_owned())
}

fn numbers(numbers: &[f64]) -> Value {
    let values = numbers.iter().map(|number| FunctionParamValue {
        value: Some(Value::DoubleValue(*number)),
    });
    Value::ArrayValue(FunctionParamArray {
        values: values.collect(),
    })
}

fn map(output: &str, name: &str, columns: &[&str], given: Params<'_>) -> wire::FunctionChainOp {
    let args = columns.iter().map(|name| wire::FunctionChainExprArg {
        arg: Some(Arg::Column(wire::FunctionChainColumnArg {
            name: (*name).to_owned(),
        })),
    });
    wire::FunctionChainOp {
        op: "map".to_owned(),
        outputs: vec![output.to_owned()],
        expr: Some(wire::FunctionChainExpr {
            name: name.to_owned(),
            args: args.collect(),
            params: params(given),
        }),
        ..Default::default()
    }
}

fn step(op: &str, given: Params<'_>) -> wire::FunctionChainOp {
    wire::FunctionChainOp {
        op: op.to_owned(),
        params: params(given),
        ..Default::default()
    }
}

fn parse(ops: Vec<wire::FunctionChainOp>) -> Result<Chain, Failure> {
    let chain = wire::FunctionChain {
        name: "c".to_owned(),
        stage: FunctionChainStage::L2Rerank.into(),
        ops,
    };
    let id = |at| FieldId(FIRST_USER_FIELD.0 + at);
    let schema = CollectionSchema {
        description: String::new(),
        fields: vec![
            FieldSchema {
                is_primary: true,
                ..FieldSchema::plain(id(0), "id", DataType::Int64)
            },
            FieldSchema::plain(id(1), "vector", DataType::FLOAT_VECTOR),
            FieldSchema::plain(id(2), "price", DataType::Double),
            FieldSchema::dynamic(id(3)),
        ],
        functions: Vec::new(),
        structs: Vec::new(),
        enable_dynamic_field: true,
        version: 0,
    };
    Chain::parse(&chain, &schema)
}

/// Runs a chain over the hits of one query.
fn run(chain: Chain, hits: Vec<(Ranked, Vec<Cell>)>) -> Result<Vec<Ranked>, Failure> {
    let mut run = Arc::new(chain).start(vec![hits]);
    while !run.is_done() {
        run = run.advance(&[]);
    }
    Ok(run.finish()?.remove(0))
}

/// Runs a chain over rows with these keys, scores and prices.
#[track_caller]
fn check(ops: Vec<wire::FunctionChainOp>, rows: &[(i64, f32, Option<f64>)], expect: &[(i64, f32)]) {
    let chain = parse(ops).unwrap();
    let hits = rows.iter().map(|(key, score, price)| {
        let hit = Hit {
            distance: 0.0,
            rank: 0.0,
            exceeds_share: false,
            pk: Pk::Int(*key),
            ts: Timestamp(1),
            row: RowRef {
                segment: SegmentId(1),
                row: RowIdx(0),
                holder: Holder::QueryNode,
            },
            element: None,
            group: None,
        };
        let price = price.map_or(Cell::Null, Cell::Float);
        let cells = chain.fields().iter().map(|_| price.clone()).collect();
        (Ranked { score: *score, hit }, cells)
    });
    let hits = hits.collect();
    let ranked = run(chain, hits).unwrap();
    let found: Vec<(Pk, f32)> = ranked.into_iter().map(|r| (r.hit.pk, r.score)).collect();
    let expect: Vec<_> = expect.iter().map(|(k, s)| (Pk::Int(*k), *s)).collect();
    assert_eq!(found, expect);
}

const ROWS: [(i64, f32, Option<f64>); 4] = [
    (1, 0.9, Some(10.0)),
    (2, 0.5, Some(30.0)),
    (3, 0.5, Some(20.0)),
    (4, 0.25, None),
];

#[test]
fn steps_run_in_order() {
    let descending = ("desc", Value::BoolValue(true));
    let sort = step("sort", &[("column", text("$score")), descending]);
    let limit = [
        ("limit", Value::Int64Value(2)),
        ("offset", Value::Int64Value(1)),
    ];
    check(
        vec![sort.clone()],
        &ROWS,
        &[(1, 0.9), (2, 0.5), (3, 0.5), (4, 0.25)],
    );
    check(vec![step("limit", &limit)], &ROWS, &[(2, 0.5), (3, 0.5)]);
    let by_price = wire::FunctionChainOp {
        inputs: vec!["price".to_owned()],
        ..step("sort", &[])
    };
    // Without a price, a row comes last in both directions.
    check(
        vec![by_price, step("limit", &limit)],
        &ROWS,
        &[(3, 0.5), (2, 0.5)],
    );
    let weights = [
        ("mode", text("weighted")),
        ("weights", numbers(&[1.0, 0.5])),
        ("null_policy", text("as_zero")),
    ];
    let round = [("decimal", Value::Int64Value(1))];
    check(
        vec![
            map("$score", "num_combine", &["$score", "price"], &weights),
            map("$score", "round_decimal", &["$score"], &round),
            sort,
        ],
        &ROWS,
        &[(2, 15.5), (3, 10.5), (1, 5.9), (4, 0.3)],
    );
}

#[test]
fn computed_columns_are_read_by_later_steps() {
    let decay = [
        ("function", text("linear")),
        ("origin", Value::Int64Value(10)),
        ("scale", Value::DoubleValue(20.0)),
    ];
    let product = [("mode", text("multiply"))];
    let by_fresh = [("column", text("fresh")), ("desc", Value::BoolValue(true))];
    check(
        vec![
            map("fresh", "decay", &["price"], &decay),
            map("$score", "num_combine", &["$score", "fresh"], &product),
            step("sort", &by_fresh),
        ],
        &ROWS,
        &[(1, 0.9), (3, 0.375), (2, 0.25), (4, 0.125)],
    );
}

#[test]
fn a_row_without_a_score_is_an_error() {
    let chain = parse(vec![map(
        "$score",
        "num_combine",
        &["$score", "price"],
        &[],
    )])
    .unwrap();
    let hit = Hit {
        distance: 0.0,
        rank: 0.0,
        exceeds_share: false,
        pk: Pk::Int(7),
        ts: Timestamp(1),
        row: RowRef {
            segment: SegmentId(1),
            row: RowIdx(0),
            holder: Holder::QueryNode,
        },
        element: None,
        group: None,
    };
    let hits = vec![(Ranked { score: 1.0, hit }, vec![Cell::Null])];
    let failure = run(chain, hits);
    assert!(failure.unwrap_err().message.contains("key 7"));
}

#[test]
fn invalid_chains_are_refused_with_the_step() {
    let sum = [("mode", text("sum"))];
    for (ops, expect) in [
        (vec![], "1 to 64 steps, not 0"),
        (
            vec![map("$score", "num_combine", &["$score", "cost"], &sum)],
            "ops[0]: num_combine: \"cost\" is neither a field nor",
        ),
        (
            vec![map("price", "num_combine", &["$score", "price"], &sum)],
            "ops[0]: the output \"price\" is not $score",
        ),
        (
            vec![map("x", "num_combine", &["$score"], &sum)],
            "at least two columns",
        ),
        (
            vec![map("x", "decay", &["price"], &[("function", text("exp"))])],
            "decay: origin: a decay needs it",
        ),
        (
            vec![map("x", "shuffle", &["price"], &[])],
            "no such function",
        ),
        (
            vec![map("x", "rerank_model", &["price"], &[])],
            "rerank_model: price is not a text",
        ),
        (vec![step("sort", &[])], "column: it is required"),
        (
            vec![step("limit", &[("limit", Value::Int64Value(0))])],
            "a number from 1",
        ),
    ] {
        let failure = parse(ops).unwrap_err();
        assert_eq!(failure.code, Code::InvalidArgument, "{failure}");
        assert!(failure.message.contains(expect), "{failure}");
    }
    for ops in [
        vec![step("filter", &[])],
        vec![map("x", "xgboost", &["price"], &[])],
    ] {
        assert_eq!(parse(ops).unwrap_err().code, Code::Unsupported);
    }
}
