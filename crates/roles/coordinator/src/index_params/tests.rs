//! The parameters that clients send, and the index that they get.

use holdfast_types::{
    Bm25Params, DataType, FunctionId, FunctionKind, FunctionSchema, schema::FIRST_USER_FIELD,
};

use super::*;
use crate::tests::fixtures::{field, schema};

/// A field for each name that the tables below use.
fn field_of(name: &str) -> FieldSchema {
    let data_type = match name {
        "float" => DataType::FLOAT_VECTOR,
        "half" => DataType::FLOAT16_VECTOR,
        "bhalf" => DataType::BFLOAT16_VECTOR,
        "int8v" => DataType::INT8_VECTOR,
        "binary" => DataType::BINARY_VECTOR,
        "sparse" => DataType::SPARSE_VECTOR,
        "pk" | "int" => DataType::Int64,
        "bool" => DataType::Bool,
        "double" => DataType::Double,
        "text" => DataType::VarChar,
        "json" => DataType::Json,
        "ints" => DataType::array(DataType::Int32),
        "doubles" => DataType::array(DataType::Double),
        _ => panic!("no field {name}"),
    };
    let mut field = field(name, data_type);
    field.id = FIRST_USER_FIELD;
    field.is_primary = name == "pk";

    field
}

/// Parses `index_type key=value ...`. With `-`, no index type is given.
fn params(text: &str) -> Vec<(String, String)> {
    text.split(' ')
        .filter(|word| *word != "-")
        .map(|word| match word.split_once('=') {
            Some((key, value)) => (key.to_owned(), value.to_owned()),
            None => (INDEX_TYPE.to_owned(), word.to_owned()),
        })
        .collect()
}

fn resolved(field: &str, asked: &str) -> Result<ResolvedIndex, Failure> {
    let field = field_of(field);
    let mut schema = schema();
    schema.fields = vec![field.clone()];
    resolve(&field, &schema, &params(asked))
}

/// A short description of the index.
fn shown(r: &ResolvedIndex) -> String {
    let metric = r.metric.map_or(String::new(), |m| format!(" {m}"));
    let kind = match r.kind {
        IndexKind::Hnsw {
            m,
            ef_construction,
            layout,
        } => format!(
            "{}hnsw {m} {ef_construction}",
            if layout == holdfast_meta::GraphLayout::Fast {
                "fast "
            } else {
                ""
            }
        ),
        IndexKind::Ivf { nlist, refine } => format!("ivf {nlist:?} {refine}"),
        IndexKind::Flat => "flat".to_owned(),
        IndexKind::BinFlat => "bin_flat".to_owned(),
        IndexKind::MinHashLsh(_) => "minhash".to_owned(),
        IndexKind::SparseInverted => "sparse".to_owned(),
        IndexKind::SparseBm25(Bm25Params { k1, b }) => format!("bm25 k1={k1} b={b}"),
        IndexKind::Inverted => "inverted".to_owned(),
        IndexKind::RTree => "rtree".to_owned(),
        IndexKind::Bitmap => "bitmap".to_owned(),
        IndexKind::StlSort => "sort".to_owned(),
        IndexKind::Ngram { min_gram, max_gram } => format!("ngram {min_gram} {max_gram}"),
    };
    let json = r
        .json_path
        .as_ref()
        .map_or(String::new(), |p| format!(" {} {}", r.suffix, p.cast));
    format!("{kind}{metric}{json}")
}

#[test]
fn the_types_with_lists_are_clustered() {
    for (field, asked, expected) in [
        ("float", "IVF_FLAT nlist=128", "ivf Some(128) false COSINE"),
        ("half", "IVF_SQ8 metric_type=L2", "ivf None true L2"),
        ("float", "IVF_PQ nlist=1 m=8", "ivf Some(1) false COSINE"),
        ("float", "IVF_RABITQ refine=True", "ivf None true COSINE"),
        ("float", "IVF_RABITQ refine=false", "ivf None false COSINE"),
        ("int8v", "SCANN nlist=64", "ivf Some(64) false COSINE"),
        ("float", "DISKANN", "ivf None false COSINE"),
        ("float", "AISAQ", "ivf None false COSINE"),
        ("float", "GPU_IVF_FLAT", "ivf None false COSINE"),
        ("float", "IVF_FLAT layout=compact", "hnsw 16 200 COSINE"),
        ("float", "GPU_CAGRA", "hnsw 16 200 COSINE"),
        (
            "float",
            "FAISS faiss_index_name=OPQ4,IVF64,PQ4x4fs,RFlat",
            "ivf Some(64) false COSINE",
        ),
        (
            "float",
            "FAISS faiss_index_name=HNSW24_SQ8",
            "hnsw 24 200 COSINE",
        ),
        ("float", "FAISS faiss_index_name=SQ8", "flat COSINE"),
        ("binary", "FAISS faiss_index_name=BIVF8", "bin_flat HAMMING"),
        (
            "binary",
            "AUTOINDEX metric_type=MHJACCARD",
            "minhash MHJACCARD",
        ),
        (
            "sparse",
            "SPARSE_INVERTED_INDEX inverted_index_algo=BLOCK_MAX_WAND block_max_block_size=64",
            "sparse IP",
        ),
        ("binary", "BIN_IVF_FLAT", "bin_flat HAMMING"),
    ] {
        let resolved = resolved(field, asked).unwrap();
        assert_eq!(shown(&resolved), expected, "{asked}");
    }
    let mut wide = field_of("float");
    wide.dim = Some(4_097);
    let resolved = resolve(&wide, &schema(), &params("DISKANN"));
    assert_eq!(shown(&resolved.unwrap()), "hnsw 16 200 COSINE");
}

#[test]
fn patterns_arrays_and_whole_documents_are_indexed() {
    let json = |rest: &str| format!("json_path=json[\"a\"] {rest}");
    let grams = "NGRAM min_gram=2 max_gram=3";
    for (field, asked, expected) in [
        ("text", grams.to_owned(), "ngram 2 3"),
        ("text", "FMINDEX fm_block_bytes=16".to_owned(), "ngram 2 4"),
        (
            "json",
            json(&format!("{grams} json_cast_type=varchar")),
            "ngram 2 3 /a VarChar",
        ),
        (
            "json",
            json("json_cast_type=ARRAY_BOOL"),
            "inverted /a Array",
        ),
        ("json", json("json_cast_type=JSON"), "inverted /a JSON"),
        (
            "json",
            json("json_cast_type=DOUBLE json_cast_function=string_to_double"),
            "inverted /a JSON",
        ),
    ] {
        let found = shown(&resolved(field, &asked).unwrap());
        assert!(found.starts_with(expected), "{asked}: {found}");
    }
    for (field, asked, problem) in [
        (
            "int",
            grams.to_owned(),
            "only be created on VARCHAR or JSON",
        ),
        ("text", "NGRAM min_gram=2".to_owned(), "must specify both"),
        (
            "text",
            "NGRAM min_gram=2 max_gram=1".to_owned(),
            "invalid min_gram",
        ),
        (
            "json",
            json(&format!("{grams} json_cast_type=BOOL")),
            "only supports VARCHAR",
        ),
        (
            "json",
            json("STL_SORT json_cast_type=JSON"),
            "not supported for STL_SORT",
        ),
        (
            "json",
            json("json_cast_type=BOOL json_cast_function=STRING_TO_DOUBLE"),
            "needs DOUBLE",
        ),
    ] {
        let found = resolved(field, &asked).unwrap_err();
        assert!(found.message.contains(problem), "{asked}: {found}");
    }
}

#[test]
fn every_known_index_type_is_served() {
    let cases = [
        ("float", "FLAT metric_type=L2", "flat L2"),
        ("float", "FLAT", "flat COSINE"),
        ("float", "AUTOINDEX", "hnsw 16 80 COSINE"),
        ("float", "-", "hnsw 16 80 COSINE"),
        ("float", "- metric_type=IP", "hnsw 16 80 IP"),
        (
            "float",
            "AUTOINDEX metric_type=cosine params={}",
            "hnsw 16 80 COSINE",
        ),
        ("float", "HNSW M=2 efConstruction=1", "hnsw 2 1 COSINE"),
        ("float", "HNSW layout=compact", "hnsw 16 200 COSINE"),
        (
            "float",
            "HNSW params={\"layout\":\"fast\"}",
            "fast hnsw 16 200 COSINE",
        ),
        (
            "float",
            "HNSW metric_type=L2 params={\"M\":32,\"efConstruction\":360}",
            "hnsw 32 360 L2",
        ),
        ("float", "HNSW params={\"M\":\"48\"}", "hnsw 48 200 COSINE"),
        ("float", "HNSW params={\"M\":8} M=9", "hnsw 9 200 COSINE"),
        (
            "float",
            "HNSW M=2048 efConstruction=2147483647",
            "hnsw 2048 2147483647 COSINE",
        ),
        (
            "float",
            "HNSW_SQ sq_type=SQ8 refine=true refine_type=FP16 M=20",
            "hnsw 20 200 COSINE",
        ),
        ("float", "HNSW_PQ m=4 nbits=8", "hnsw 16 200 COSINE"),
        ("float", "HNSW_PRQ m=4 nrq=2", "hnsw 16 200 COSINE"),
        (
            "float",
            "GPU_CAGRA build_algo=NN_DESCENT",
            "hnsw 16 200 COSINE",
        ),
        ("float", "GPU_BRUTE_FORCE metric_type=IP", "flat IP"),
        ("half", "HNSW M=4", "hnsw 4 200 COSINE"),
        ("bhalf", "FLAT metric_type=L2", "flat L2"),
        ("int8v", "HNSW metric_type=COSINE", "hnsw 16 200 COSINE"),
        ("binary", "BIN_FLAT metric_type=HAMMING", "bin_flat HAMMING"),
        (
            "binary",
            "BIN_IVF_FLAT metric_type=JACCARD nlist=10",
            "bin_flat JACCARD",
        ),
        ("binary", "AUTOINDEX", "bin_flat HAMMING"),
        (
            "sparse",
            "SPARSE_INVERTED_INDEX metric_type=IP drop_ratio_build=0.2",
            "sparse IP",
        ),
        (
            "sparse",
            "SPARSE_WAND inverted_index_algo=DAAT_MAXSCORE",
            "sparse IP",
        ),
        ("sparse", "AUTOINDEX", "sparse IP"),
        ("bool", "AUTOINDEX", "bitmap"),
        ("int", "-", "sort"),
        ("double", "AUTOINDEX", "sort"),
        ("text", "AUTOINDEX", "inverted"),
        ("ints", "AUTOINDEX", "inverted"),
        ("pk", "INVERTED", "inverted"),
        ("double", "INVERTED", "inverted"),
        ("text", "Trie", "inverted"),
        ("text", "TRIE", "inverted"),
        ("text", "BITMAP", "bitmap"),
        ("int", "BITMAP mmap.enabled=true", "bitmap"),
        ("ints", "BITMAP", "bitmap"),
        ("int", "STL_SORT", "sort"),
        ("text", "STL_SORT", "sort"),
        (
            "json",
            "INVERTED json_cast_type=double json_path=json[\"a\"][\"b\"]",
            "inverted /a/b Double",
        ),
        (
            "json",
            "AUTOINDEX json_cast_type=VARCHAR json_path=json[\"a\"][0]",
            "inverted /a/0 VarChar",
        ),
        (
            "json",
            "- params={\"json_cast_type\":\"BOOL\",\"json_path\":\"json['x']\"}",
            "inverted /x Bool",
        ),
        (
            "json",
            "STL_SORT json_cast_type=DOUBLE json_path=json[\"a\"]",
            "inverted /a Double",
        ),
        (
            "json",
            "BITMAP json_cast_type=VARCHAR json_path=json[\"a\"]",
            "inverted /a VarChar",
        ),
        (
            "json",
            "INVERTED json_cast_type=DOUBLE json_path=json",
            "inverted  Double",
        ),
        (
            "sparse",
            "SPARSE_INVERTED_INDEX inverted_index_algo=SINDI",
            "sparse IP",
        ),
    ];
    for (field, asked, expect) in cases {
        match resolved(field, asked) {
            Ok(r) => assert_eq!(shown(&r), expect, "{field}: {asked}"),
            Err(e) => panic!("{field}: {asked}: {e}"),
        }
    }
}

#[test]
fn invalid_parameters_are_refused_by_name() {
    let cases = [
        (
            "float",
            "HNSW M=1",
            "Out of range in json: param 'M' (1) should be in range [2, 2048]",
        ),
        (
            "float",
            "HNSW M=2049",
            "Out of range in json: param 'M' (2049) should be in range [2, 2048]",
        ),
        (
            "float",
            "HNSW M=16a",
            "wrong data type in json, key: 'M', value: '16a', expected: integer",
        ),
        (
            "float",
            "HNSW M=16.5",
            "wrong data type in json, key: 'M', value: '16.5', expected: integer",
        ),
        (
            "float",
            "HNSW params={\"M\":true}",
            "invalid integer value, key: 'M', value: 'true', expected: integer",
        ),
        (
            "float",
            "HNSW efConstruction=0",
            "Out of range in json: param 'efConstruction' (0) should be in range [1, 2147483647]",
        ),
        (
            "float",
            "HNSW efConstruction=-1",
            "Out of range in json: param 'efConstruction' (-1) should be in range [1, 2147483647]",
        ),
        (
            "float",
            "HNSW efConstruction=2147483648",
            "integer value out of range, key: 'efConstruction', value: '2147483648', expected: integer",
        ),
        (
            "float",
            "IVF_FLAT nlist=0",
            "Out of range in json: param 'nlist' (0) should be in range [1, 65536]",
        ),
        (
            "float",
            "SCANN nlist=65537",
            "Out of range in json: param 'nlist' (65537) should be in range [1, 65536]",
        ),
        (
            "binary",
            "BIN_IVF_FLAT nlist=0",
            "Out of range in json: param 'nlist' (0) should be in range [1, 65536]",
        ),
        (
            "float",
            "IVF_PQ m=3",
            "The dimension of a vector (dim) should be a multiple of the number of subquantizers (m). Dimension: 8, m: 3",
        ),
        (
            "float",
            "IVF_PQ m=0",
            "Out of range in json: param 'm' (0) should be in range [1, 65536]",
        ),
        (
            "float",
            "IVF_PQ nbits=65",
            "Out of range in json: param 'nbits' (65) should be in range [1, 24]",
        ),
        (
            "float",
            "HNSW_SQ sq_type=SQ7",
            "invalid scalar quantizer type: invalid parameter[expected=SQ4U, SQ6, SQ8, FP16, BF16 or FP32][actual=SQ7]",
        ),
        (
            "float",
            "IVF_RABITQ refine=perhaps",
            "Type conflict in json: param 'refine' (\"perhaps\") should be a boolean",
        ),
        (
            "float",
            "HNSW params=[1]",
            "invalid index params: params is not a JSON object: invalid type: sequence, expected a map at line 1 column 0",
        ),
        (
            "float",
            "AUTOINDEX M=16",
            "only metric type can be passed when use AutoIndex",
        ),
        (
            "float",
            "FLAT metric_type=HAMMING",
            "float vector index does not support metric type: HAMMING",
        ),
        (
            "half",
            "HNSW metric_type=nonsense",
            "float vector index does not support metric type: nonsense",
        ),
        (
            "int8v",
            "HNSW metric_type=JACCARD",
            "int vector index does not support metric type: JACCARD",
        ),
        (
            "binary",
            "BIN_FLAT metric_type=L2",
            "binary vector index does not support metric type: L2",
        ),
        (
            "sparse",
            "AUTOINDEX metric_type=L2",
            "only IP&BM25 is the supported metric type for sparse index, not L2",
        ),
        (
            "sparse",
            "SPARSE_WAND drop_ratio_build=1",
            "Out of range in json: param 'drop_ratio_build' (1.0) should be in range [0.000000, 1.000000)",
        ),
        (
            "sparse",
            "SPARSE_WAND drop_ratio_build=NaN",
            "Out of range in json: param 'drop_ratio_build' (NaN) should be in range [0.000000, 1.000000)",
        ),
        (
            "sparse",
            "SPARSE_WAND drop_ratio_build=x",
            "invalid float value, key: 'drop_ratio_build', value: 'x', expected: float",
        ),
        (
            "sparse",
            "SPARSE_INVERTED_INDEX inverted_index_algo=FAST",
            "sparse inverted index algo FAST not found or not supported, supported: [TAAT_NAIVE DAAT_WAND DAAT_MAXSCORE BLOCK_MAX_MAXSCORE BLOCK_MAX_WAND SINDI]",
        ),
        (
            "sparse",
            "SPARSE_WAND quant_type=u16",
            "quant_type for IP metric must be 'fp16' or 'fp32', got 'u16'",
        ),
        (
            "sparse",
            "SPARSE_WAND sindi_window_size=8",
            "Out of range in json: param 'sindi_window_size' (8) should be in range [1024, 65535]",
        ),
        (
            "float",
            "FAISS faiss_index_name=Tree",
            "faiss_index_name: could not parse index string Tree: use Flat, IVF or HNSW, as in \"IVF256,Flat\"",
        ),
        ("float", "HNSWX", "invalid index type: HNSWX"),
        ("float", "hnsw", "invalid index type: hnsw"),
        ("int", "NO_SUCH", "invalid index type: NO_SUCH"),
        (
            "float",
            "BIN_FLAT",
            "data type FloatVector can't build with this index BIN_FLAT",
        ),
        (
            "float",
            "INVERTED",
            "data type FloatVector can't build with this index INVERTED, and metric type not set for vector index",
        ),
        (
            "binary",
            "HNSW",
            "data type BinaryVector can't build with this index HNSW",
        ),
        (
            "sparse",
            "FLAT",
            "data type SparseFloatVector can't build with this index FLAT",
        ),
        (
            "text",
            "HNSW",
            "data type VarChar can't build with this index HNSW",
        ),
        (
            "pk",
            "BITMAP",
            "create bitmap index on primary key not supported",
        ),
        (
            "double",
            "BITMAP",
            "bitmap index are only supported on bool, int, string and array field",
        ),
        (
            "json",
            "BITMAP json_cast_type=DOUBLE json_path=json[\"a\"]",
            "json_cast_type DOUBLE is not supported for BITMAP index: index type BITMAP is not supported on a JSON path with json_cast_type DOUBLE, use INVERTED",
        ),
        (
            "doubles",
            "BITMAP",
            "bitmap index are only supported on bool, int, string for array field",
        ),
        (
            "bool",
            "STL_SORT",
            "STL_SORT are only supported on numeric, varchar or timestamptz field, got Bool",
        ),
        (
            "ints",
            "STL_SORT",
            "STL_SORT are only supported on numeric, varchar or timestamptz field, got Array",
        ),
        ("int", "Trie", "TRIE are only supported on varchar field"),
        (
            "json",
            "INVERTED",
            "json index must specify cast type: json_cast_type is missing",
        ),
        (
            "json",
            "INVERTED json_cast_type=DOUBLE",
            "json index must specify the path: json_path is missing",
        ),
        (
            "json",
            "INVERTED json_cast_type=INT64 json_path=json[\"a\"]",
            "json_cast_type INT64 is not supported",
        ),
        (
            "int",
            "INVERTED mmap.enabled=maybe",
            "invalid mmap.enabled value: maybe, expected: true, false",
        ),
    ];
    for (field, asked, expect) in cases {
        let failure = resolved(field, asked).expect_err(asked);
        assert_eq!(failure.message, expect, "{field}: {asked}");
        assert_eq!(failure.code, Code::InvalidArgument, "{field}: {asked}");
    }
    for path in ["json[", "other[\"a\"]", "1", ""] {
        let asked = format!("INVERTED json_cast_type=DOUBLE json_path={path}");
        assert_eq!(
            resolved("json", &asked).expect_err(path).code,
            Code::InvalidArgument,
            "{path}"
        );
    }
}

#[test]
fn the_output_of_a_bm25_function_is_indexed_by_bm25() {
    let texts = |asked: &str| {
        let mut schema = schema();
        schema.fields = vec![field_of("sparse")];
        schema.functions = vec![FunctionSchema {
            id: FunctionId(100),
            name: "f".to_owned(),
            description: String::new(),
            kind: FunctionKind::Bm25,
            input: FIRST_USER_FIELD,
            output: FIRST_USER_FIELD,
            params: Vec::new(),
        }];
        match resolve(&schema.fields[0], &schema, &params(asked)) {
            Ok(resolved) => shown(&resolved),
            Err(failure) => failure.message,
        }
    };
    for (asked, expect) in [
        ("-", "bm25 k1=1.2 b=0.75 BM25"),
        ("AUTOINDEX metric_type=BM25", "bm25 k1=1.2 b=0.75 BM25"),
        (
            "SPARSE_INVERTED_INDEX metric_type=bm25 bm25_k1=1.6 inverted_index_algo=DAAT_MAXSCORE params={\"bm25_b\":0.5}",
            "bm25 k1=1.6 b=0.5 BM25",
        ),
        (
            "SPARSE_WAND bm25_k1=4",
            "Out of range in json: param 'bm25_k1' (4.0) should be in range [0.000000, 3.000000]",
        ),
        (
            "SPARSE_WAND bm25_b=NaN",
            "Out of range in json: param 'bm25_b' (NaN) should be in range [0.000000, 1.000000]",
        ),
        (
            "SPARSE_WAND bm25_b=x",
            "invalid float value, key: 'bm25_b', value: 'x', expected: float",
        ),
    ] {
        assert_eq!(texts(asked), expect, "{asked}");
    }
    let other_metric = texts("SPARSE_INVERTED_INDEX metric_type=IP");
    assert!(
        other_metric.contains("must be BM25, got IP"),
        "{other_metric}"
    );
    let other_field = resolved("sparse", "SPARSE_INVERTED_INDEX metric_type=BM25").unwrap_err();
    assert!(
        other_field
            .message
            .contains("only BM25 Function output field")
    );
}

#[test]
fn features_that_are_not_built_are_refused_as_unsupported() {
    for (field, asked) in [
        ("int", "HYBRID"),
        ("binary", "BIN_FLAT metric_type=SUBSTRUCTURE"),
    ] {
        let failure = resolved(field, asked).expect_err(asked);
        assert_eq!(failure.code, Code::Unsupported, "{field}: {asked}");
    }
}

#[test]
fn the_parameters_are_stored_and_completed() {
    let check = |text: &str, expect: &str| {
        let asked = resolved("float", text).unwrap().asked;
        assert_eq!(asked, params(expect), "{text}");
    };
    check(
        "IVF_FLAT metric_type=L2 nlist=7",
        "IVF_FLAT metric_type=L2 nlist=7",
    );
    check("- metric_type=L2", "metric_type=L2 AUTOINDEX");
    check("FLAT params={}", "FLAT params={} metric_type=COSINE");
    check("index_type= metric_type=", "AUTOINDEX metric_type=COSINE");
}

#[test]
fn equivalent_parameters_ask_for_the_same_index() {
    let same = |a: &str, b: &str| same_request(&params(a), &params(b));
    assert!(same("HNSW M=16 params={\"M\":16}", "M=16 index_type=HNSW"));
    assert!(same(
        "HNSW M=16 mmap.enabled=true",
        "HNSW params={\"M\":16,\"mmap.enabled\":false}"
    ));
    assert!(!same("IVF_FLAT nlist=1", "IVF_FLAT nlist=2"));
    assert!(!same("HNSW", "IVF_FLAT"));
}

#[test]
fn overlong_parameters_are_refused() {
    let asked = [(PARAMS.to_owned(), "[".repeat(PARAMS_BYTES_MAX + 1))];
    let field = field_of("float");
    let failure = resolve(&field, &schema(), &asked).unwrap_err();
    assert_eq!(
        failure.message,
        "index params of 65543 bytes are more than 65536"
    );
}
