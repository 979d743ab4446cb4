//! Tests that comparisons which are calculated in blocks agree with the rows, read one by one.

use super::*;

/// Small numbers, and those at which floats stop being exact or integers overflow.
fn number(has_floats: bool) -> impl Strategy<Value = String> {
    let near = prop_oneof![
        2 => Just(0),
        1 => select(&[1 << 26, 1 << 27, -(1 << 52), 1 << 52, 1 << 53, i64::MAX - 5][..]),
    ];
    let scale = option::of(select(&[1.0, 0.5, 0.1, 1e-320, 1e289][..]));
    (near, -5..=5_i64, scale).prop_map(move |(near, offset, scale)| match scale {
        Some(scale) if has_floats => format!("{:?}", (near + offset) as f64 * scale),
        _ => (near + offset).to_string(),
    })
}

fn column() -> impl Strategy<Value = Vec<String>> {
    any::<bool>().prop_flat_map(|has_floats| {
        let other = select(&["null", "true", r#""1""#, "[1]"][..]).prop_map(str::to_owned);
        vec(prop_oneof![12 => number(has_floats), 1 => other], 300)
    })
}

#[rustfmt::skip]
const FORMS: &[&str] = &[
    "A + B OP C", "A + 1 OP B + 0", "A * B + 1 OP B * A", "A / B OP C", "A % B OP C", "C / A OP 1",
    "A / 2.0 OP B / 2", "(A + B) / 3 * 3 OP A + B", "(A + 1) * 2 OP C", "A * A % 3 OP 1", "C - A OP id",
    "(A & 6) OP B + 0", "array_length(A) + B OP C", "1 / (A / B) OP 0",
];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn calculations_with_json_give_the_answers_of_the_rows(
        a in column(),
        b in column(),
        filters in vec((select(FORMS), select(OPERATORS), number(true)), 40),
    ) {
        let document = |(a, b)| Some(format!(r#"{{"a":{a},"b":{b}}}"#));
        let table = Table::of_documents(a.iter().zip(&b).map(document));
        for (form, op, constant) in filters {
            let text = form.replace("OP", op).replace('C', &constant);
            let text = text.replace('A', r#"j["a"]"#).replace('B', r#"j["b"]"#);
            table.check(&predicate(&table.schema, &text));
        }
    }
}

#[test]
fn calculations_with_declared_fields_give_the_answers_of_single_rows() {
    let schema = fixture::every_type(DataType::Int64);
    // The slice begins inside a byte of the columns' null bits.
    let batch = fixture::rows(&schema, &Vec::from_iter(0..160), 1).slice(3, 150);
    let forms = [
        "i8 OP i16",
        "f32 OP f64",
        "i64 OP f64",
        "i32 / 3 * 3 OP i32",
        "f32 / 3 * 3 OP f32",
        "i16 % i8 OP 1",
        "i32 / i8 OP f64 * 2",
        "i64 + 1 OP i64",
    ];
    for (form, op) in forms
        .iter()
        .flat_map(|form| OPERATORS.iter().map(move |op| (form, op)))
    {
        let filter = predicate(&schema, &form.replace("OP", op));
        let truth = filter::eval(&filter, &batch, &schema).unwrap();
        for row in 0..batch.num_rows() {
            let alone = filter::eval(&filter, &batch.slice(row, 1), &schema).unwrap();
            assert_eq!(truth.get(row), alone.get(0), "{form} with {op}, row {row}");
        }
    }
}

#[test]
fn the_second_read_of_a_calculation_with_several_keys_uses_dictionaries() {
    let table = Table::of_digits();
    let dictionaries = Dictionaries::new(2_000);
    let read = || table.read(&dictionaries, r#"j["a"] * 100 > id"#, &Cancel::new());
    assert!(!read() && read());
}
