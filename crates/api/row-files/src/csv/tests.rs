//! Tests of CSV files.

use crate::{
    CsvOptions,
    testing::{check_refused, dynamic_schema, read_all, read_files, schema},
};

const ROWS: &str = r#"[{"id": 1, "vector": [0.5, 2], "text": "a, \"b\"", "flag": true},
    {"id": 2, "vector": [1, 2], "text": null, "flag": null}]"#;

#[track_caller]
fn check_rows(lines: &str, options: &CsvOptions, rows: &str) {
    let read = read_files(&[("a.csv", lines.as_bytes())], options, &schema(), 0);
    let expect = read_all("a.json", rows.as_bytes());
    assert_eq!(read.map(|(_, pieces)| pieces), Ok(expect), "{lines}");
}

#[test]
fn lines_are_the_rows_that_json_would_have() {
    let clean = "id,vector,text,flag\n1,\"[0.5, 2]\",\"a, \"\"b\"\"\",True\n2,\"[1, 2]\",,\n";
    let semicolons = "id;vector;text;flag\r\n1;[0.5, 2];a, \"b\";TRUE\r\n2;[1, 2];;\r\n";
    for lines in [
        clean,
        clean.trim_end(),
        &clean.replace('\n', "\r"),
        &clean.replace('\n', "\n\n"),
        &clean.replace('\n', "\n  \n,,,\n"),
        &clean.replace('\n', ",\n"),
        semicolons,
        &semicolons.replace(';', "\t"),
        &semicolons.replace(';', "|"),
        &semicolons.replace(';', "; "),
        &format!("sep=:\r\n{}", semicolons.replace(';', ":")),
        ";id;vector;text;flag\n0;1;[0.5, 2];a, \"b\";1\n7;2.0;[1, 2];;NaN\n",
        "\"id\";\"vector\";\"text\";\"flag\"\n\" 1 \";\"[0.5, 2]\";a, \"b\";t\n2;[1, 2];\"\";\"\"",
    ] {
        check_rows(lines, &CsvOptions::default(), ROWS);
    }
}

#[test]
fn an_empty_text_differs_from_null() {
    let rows = r#"[{"id": 1, "text": ""}, {"id": 2, "text": null}]"#;
    check_rows("id,text\n1,\"\"\n2,\n", &CsvOptions::default(), rows);
    let quoted = "\"id\",\"text\"\n\"1\",\"\"\n\"2\",\n";
    check_rows(quoted, &CsvOptions::default(), rows);
    let options = CsvOptions {
        null_key: "NULL".to_owned(),
        ..CsvOptions::default()
    };
    check_rows("id,text\n1,\n2,NULL\n", &options, rows);
    check_rows("\"id\",\"text\"\n1,\"\"\n2,\"NULL\"\n", &options, rows);
    let rows = r#"[{"id": 1, "text": "NULL", "tags": null, "flag": null}]"#;
    check_rows("id,text,tags,flag\n1,\"NULL\",NULL,NULL\n", &options, rows);
}

#[test]
fn a_wrong_line_is_refused_with_its_place_and_cause() {
    for (lines, expect) in [
        ("id,text\n1,a\n2,\"b\n3,c\n", "line 3: a quote opens"),
        ("id,text\r\n1,\"a\r\n2,\"b\r\n", "line 2: a quote opens"),
        ("id,text\n1,\"a \\\"b\\\"\"\n", "each quote within it twice"),
        (
            "sep=,\r\nid,text\r\n1,\"a\r\nb\"\r\n2\r\n",
            "line 5: it has 1",
        ),
        ("id,text\n1,a,\n", "line 2: it has 3 values"),
        ("id,vector\n1,\"[1], 2\"\n", "line 2, row 0: field vector: "),
        ("id;vector\n1;[0,5 1,5]\n", "json.dumps"),
        ("id,color\n1,red\n", "column \"color\": "),
        ("ID,text\n1,a\n", "the field is called id"),
        ("id,text,text\n1,a,b\n", "twice"),
        ("My books\nid,text\n1,a\n", "no title above it"),
        ("id:text\n1:a\n", "the option sep"),
        (",id\nfirst,1\n", "column 1 has no name"),
        ("id,\n1,2\n", "column 2 has no name"),
        ("id\n4.00638E+12\n", "all its digits"),
        ("id\n1.000\n", "between thousands"),
        ("id;text\n1,5;a\n", "decimal point"),
        ("id\nN/A\n", "nullkey"),
    ] {
        check_refused("a.csv", lines.as_bytes(), expect);
    }
    let long = format!("id,text\n1,\"a\n{}", "2,some text\n".repeat(800_000));
    check_refused("a.csv", long.as_bytes(), "is not closed within");
    check_refused("a.csv", b"id,text\n1,caf\xe9\n", "line 2: it is not UTF-8");
    let options = CsvOptions {
        separator: b';',
        ..CsvOptions::default()
    };
    let refused = read_files(&[("a.csv", b"id,text\n1,a\n")], &options, &schema(), 0);
    assert!(refused.unwrap_err().message.contains("sep is ';'"));
}

#[test]
fn other_columns_are_dynamic_keys_unless_they_nearly_name_a_field() {
    let read = |name, text: &str| {
        let files = [(name, text.as_bytes())];
        read_files(&files, &CsvOptions::default(), &dynamic_schema(), 0)
    };
    let lines = "id,year,text,Text,$meta\n1,1999,a,b,\n";
    let rows = r#"[{"id": 1, "year": "1999", "text": "a", "Text": "b", "$meta": null}]"#;
    assert_eq!(read("a.csv", lines).unwrap(), read("a.json", rows).unwrap());
    let refused = read("a.csv", "id,Text\n1,a\n").unwrap_err();
    assert!(refused.message.contains("is called text"), "{refused}");
    let refused = read("a.json", r#"[{"id": 1, "Text ": "a"}]"#).unwrap_err();
    assert!(refused.message.contains("\"Text \" instead"), "{refused}");
}
