//! Tests that comparisons with arithmetic are found by a binary search, and agree with the rows.

use super::*;

/// Numbers near zero, near the end of the exact floats, and near overflow.
fn number(has_floats: bool) -> impl Strategy<Value = String> {
    let near = select(&[0, 0, 0, 1 << 53, i64::MAX - 40, i64::MIN + 41][..]);
    let int = (near, -40..=40_i64).prop_map(|(near, offset)| near + offset);
    let scale = option::of(select(&[1.0, 0.25, 0.1, 1e289][..]));
    (int, scale).prop_map(move |(int, scale)| match scale {
        Some(scale) if has_floats => format!("{:?}", int as f64 * scale),
        _ => int.to_string(),
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn arithmetic_gives_the_answers_of_the_rows(
        numbers in any::<bool>().prop_flat_map(|has_floats| vec(number(has_floats), 20..300)),
        filters in vec((
            select(&["A + C", "A - C", "C - A", "A * C", "C * A", "A / C", "A % 7", "(A & 5)"][..]),
            select(&["1", "-1", "3", "-7", "0.1", "-2.0", "9007199254740993"][..]),
            select(OPERATORS),
            number(true),
        ), 60),
    ) {
        let others = ["null", "true", r#""1""#, "[1]"].map(str::to_owned);
        let (table, dictionary) = Table::of_values(numbers.into_iter().chain(others));
        for (form, constant, op, literal) in filters {
            let left = form.replace('A', r#"j["a"]"#).replace('C', constant);
            let filter = predicate(&table.schema, &format!("{left} {op} {literal}"));
            table.check_with(&filter, &|_| Some(dictionary.clone()));
        }
    }
}

#[test]
fn the_rows_of_a_product_or_quotient_are_counted_without_testing_each_value() {
    let passing = |scale: f64, condition: &str| {
        let numbers = (0..4_000).map(|row| (f64::from(row) * scale).to_string());
        let (table, dictionary) = Table::of_values(numbers);
        let filter = predicate(&table.schema, &format!(r#"j["a"] {condition}"#));
        let lookup = plan::lookup(&filter, true, &|_| Some(dictionary.clone()));
        lookup.as_ref().map(Lookup::rows_max)
    };
    assert_eq!(passing(1.0, "/ 1000 == 2"), Some(1_000));
    // Every fourth of these numbers is written as an integer.
    assert_eq!(passing(0.25, "* -2 > -100"), Some(200));
}
