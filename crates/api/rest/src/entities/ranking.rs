//! Converts the function chains and highlighters of a search into gRPC form.

use std::collections::HashMap;

use holdfast_proto::milvus::{
    common::{self, HighlightType},
    schema::{
        self, FunctionChainStage, FunctionParamArray, FunctionParamObject, FunctionParamValue,
        function_chain_expr_arg::Arg as GrpcArg, function_param_value::Value,
    },
};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    json::{self, Raw},
    refusal::Refusal,
    scalar,
};

/// How deep the values of a chain may be nested.
const DEPTH_MAX: usize = 16;

/// Steps that rank the hits of a search.
#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct FunctionChain {
    #[serde(default)]
    name: String,
    /// `FunctionChainStageL2Rerank`.
    stage: String,
    #[serde(default)]
    ops: Vec<Step>,
}

/// A step of a function chain.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "FunctionChainStep")]
struct Step {
    /// `map`, `sort` or `limit`.
    op: String,
    #[serde(default)]
    inputs: Vec<String>,
    #[serde(default)]
    outputs: Vec<String>,
    /// What a `map` computes.
    #[serde(default)]
    expr: Option<Expr>,
    #[serde(default)]
    params: Raw,
}

/// A function of a chain, with its arguments.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "FunctionChainExpr")]
struct Expr {
    name: String,
    #[serde(default)]
    args: Vec<Arg>,
    #[serde(default)]
    params: Raw,
}

/// A column, or a value.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "FunctionChainArg")]
struct Arg {
    #[serde(default)]
    column: Option<String>,
    #[serde(default)]
    literal: Raw,
}

/// Chains in gRPC form.
pub(super) fn chains(chains: &[FunctionChain]) -> Result<Vec<schema::FunctionChain>, Refusal> {
    let chains = chains.iter().enumerate().map(|(i, chain)| {
        let chain = chain_to_grpc(chain);
        chain.map_err(|refusal| refusal.within(format_args!("functionChains[{i}]")))
    });
    chains.collect()
}

fn chain_to_grpc(chain: &FunctionChain) -> Result<schema::FunctionChain, Refusal> {
    let FunctionChain { name, stage, ops } = chain;
    let stage = FunctionChainStage::from_str_name(stage)
        .ok_or_else(|| Refusal::invalid(format!("stage: {stage:?} is not a stage")))?;
    let steps = ops.iter().enumerate().map(|(i, step)| {
        let step = step_to_grpc(step);
        step.map_err(|refusal| refusal.within(format_args!("ops[{i}]")))
    });
    Ok(schema::FunctionChain {
        name: name.clone(),
        stage: stage.into(),
        ops: steps.collect::<Result<_, _>>()?,
    })
}

fn step_to_grpc(step: &Step) -> Result<schema::FunctionChainOp, Refusal> {
    let Step {
        op,
        inputs,
        outputs,
        expr,
        params,
    } = step;
    Ok(schema::FunctionChainOp {
        op: op.clone(),
        expr: expr.as_ref().map(expr_to_grpc).transpose()?,
        inputs: inputs.clone(),
        outputs: outputs.clone(),
        params: params_to_grpc(params)?,
    })
}

fn expr_to_grpc(expr: &Expr) -> Result<schema::FunctionChainExpr, Refusal> {
    let Expr { name, args, params } = expr;
    let args = args.iter().map(|Arg { column, literal }| {
        let arg = match (column, literal) {
            (Some(name), None) => {
                GrpcArg::Column(schema::FunctionChainColumnArg { name: name.clone() })
            }
            (None, Some(literal)) => GrpcArg::Literal(value(literal.get(), 0)?),
            _ => {
                return Err(Refusal::invalid(
                    "expr.args: each has either a column or a literal",
                ));
            }
        };
        Ok(schema::FunctionChainExprArg { arg: Some(arg) })
    });
    Ok(schema::FunctionChainExpr {
        name: name.clone(),
        args: args.collect::<Result<_, _>>()?,
        params: params_to_grpc(params)?,
    })
}

/// Parameters in gRPC form. Nulls are left out.
fn params_to_grpc(params: &Raw) -> Result<HashMap<String, FunctionParamValue>, Refusal> {
    let mut values = HashMap::new();
    if let Some(params) = params {
        json::each_member(params.get(), |key, text| {
            if text != "null" {
                values.insert(key.into_owned(), value(text, 0)?);
            }
            Ok(())
        })
        .map_err(|refusal| refusal.within("params"))?;
    }
    Ok(values)
}

/// A value in gRPC form.
fn value(text: &str, depth: usize) -> Result<FunctionParamValue, Refusal> {
    if depth > DEPTH_MAX {
        return Err(Refusal::invalid(format!(
            "a value is nested deeper than {DEPTH_MAX} levels"
        )));
    }
    let value = match text.as_bytes().first() {
        None | Some(b'n') => None,
        Some(b't' | b'f') => Some(Value::BoolValue(text == "true")),
        Some(b'"') => Some(Value::StringValue(json::plain(text)?.into_owned())),
        Some(b'[') => {
            let mut values = Vec::new();
            json::each_item(text, |_, item| {
                values.push(value(item, depth + 1)?);
                Ok(())
            })?;
            Some(Value::ArrayValue(FunctionParamArray { values }))
        }
        Some(b'{') => {
            let mut fields = HashMap::new();
            json::each_member(text, |key, member| {
                fields.insert(key.into_owned(), value(member, depth + 1)?);
                Ok(())
            })?;
            Some(Value::ObjectValue(FunctionParamObject { fields }))
        }
        Some(_) => Some(match text.parse() {
            Ok(integer) => Value::Int64Value(integer),
            Err(_) => Value::DoubleValue(scalar::double(text).map_err(Refusal::invalid)?),
        }),
    };
    Ok(FunctionParamValue { value })
}

/// What to mark in the texts of hits, and how.
#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct Highlighter {
    /// `Lexical`, which is the default.
    #[serde(default, rename = "type")]
    kind: Option<String>,
    /// `pre_tags`, `post_tags`, `highlight_search_text`, `highlight_query`, `fragment_offset`,
    /// `fragment_size` and `num_of_fragments`, as in pymilvus.
    #[serde(default)]
    params: Raw,
}

/// A highlighter in gRPC form.
pub(super) fn highlighter(highlighter: &Highlighter) -> Result<common::Highlighter, Refusal> {
    let kind = match highlighter.kind.as_deref() {
        None => HighlightType::Lexical,
        Some(name) => HighlightType::from_str_name(name).ok_or_else(|| {
            Refusal::invalid(format!("highlighter.type: {name:?} is not \"Lexical\""))
        })?,
    };
    Ok(common::Highlighter {
        r#type: kind.into(),
        params: json::pairs("highlighter.params", &highlighter.params)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Vec<schema::FunctionChain>, Refusal> {
        chains(&serde_json::from_str::<Vec<FunctionChain>>(text).unwrap())
    }

    #[test]
    fn chains_become_the_messages_of_grpc() {
        let chains = read(
            r#"[{"name": "c", "stage": "FunctionChainStageL2Rerank", "ops": [
                {"op": "map", "outputs": ["$score"], "expr": {"name": "num_combine",
                 "args": [{"column": "ts"}, {"literal": 2}], "params": {"mode": "weighted", "weights": [0.5, 1]}}},
                {"op": "limit", "params": {"limit": 3, "offset": null}}]}]"#,
        );
        let chain = &chains.unwrap()[0];
        assert_eq!(chain.stage(), FunctionChainStage::L2Rerank);
        let expr = chain.ops[0].expr.as_ref().unwrap();
        let literal = FunctionParamValue {
            value: Some(Value::Int64Value(2)),
        };
        assert_eq!(expr.args[1].arg, Some(GrpcArg::Literal(literal)));
        let weights = [Value::DoubleValue(0.5), Value::Int64Value(1)];
        let values = weights
            .map(|v| FunctionParamValue { value: Some(v) })
            .into();
        let weights = Value::ArrayValue(FunctionParamArray { values });
        assert_eq!(expr.params["weights"].value, Some(weights));
        assert_eq!(chain.ops[1].params.len(), 1);
    }

    #[test]
    fn refusals_name_their_place() {
        for (text, expect) in [
            (r#"[{"stage": "L2"}]"#, "functionChains[0]: stage: \"L2\""),
            (
                r#"[{"stage": "FunctionChainStageL2Rerank", "ops": [{"op": "map", "expr": {"name": "f", "args": [{}]}}]}]"#,
                "functionChains[0]: ops[0]: expr.args",
            ),
        ] {
            let refusal = read(text).unwrap_err();
            assert!(refusal.message.starts_with(expect), "{}", refusal.message);
        }
    }
}
