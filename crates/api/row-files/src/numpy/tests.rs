//! Tests of NumPy files.

use holdfast_types::Failure;

use crate::{
    CsvOptions, Piece,
    testing::{read_all, read_files, rows_of, schema},
};

fn file(kind: &str, order: &str, shape: &str, elements: &[u8]) -> Vec<u8> {
    let header = format!("{{'descr': '{kind}', 'fortran_order': {order}, 'shape': ({shape}), }}\n");
    let length = u16::try_from(header.len()).unwrap().to_le_bytes();
    [
        &b"\x93NUMPY\x01\0"[..],
        &length,
        header.as_bytes(),
        elements,
    ]
    .concat()
}

fn read(files: &[(&str, &[u8])], from: u64) -> Result<Vec<Piece>, Failure> {
    read_files(files, &CsvOptions::default(), &schema(), from).map(|(_, pieces)| pieces)
}

#[test]
fn files_are_the_columns_that_json_would_have() {
    let rows = r#"[{"id": 1, "vector": [0.5, 2], "text": "é", "flag": true},
        {"id": 258, "vector": [3, 4], "text": "ab", "flag": false}]"#;
    let expect = read_all("rows.json", rows.as_bytes());
    let id = file(">i2", "False", "2,", &[0, 1, 1, 2]);
    let text = ['é', '\0', 'a', 'b'].map(|c| u32::from(c).to_le_bytes());
    let text = file("<U2", "False", "2,", text.as_flattened());
    let flag = file("|b1", "False", "2,", &[1, 0]);
    let by_row = [0.5_f32, 2.0, 3.0, 4.0].map(f32::to_le_bytes);
    let by_column = [0.5_f64, 3.0, 2.0, 4.0].map(f64::to_be_bytes);
    for vector in [
        file("<f4", "False", "2, 2", by_row.as_flattened()),
        file(">f8", "True", "2, 2", by_column.as_flattened()),
    ] {
        let files: [(&str, &[u8]); 4] = [
            ("text.npy", &text),
            ("id.npy", &id),
            ("flag.npy", &flag),
            ("vector.npy", &vector),
        ];
        assert_eq!(read(&files, 0).unwrap(), expect);
    }
}

#[test]
fn pieces_are_the_same_from_any_of_them_on() {
    let ids: Vec<u8> = (0..40_000_i32).flat_map(i32::to_le_bytes).collect();
    let id = file("<i4", "False", "40000,", &ids);
    let all = read(&[("id.npy", &id)], 0).unwrap();
    assert_eq!(all.len(), 3);
    for (at, (first, _)) in rows_of(&all).into_iter().enumerate() {
        assert!(read(&[("id.npy", &id)], first).unwrap() == all[at..]);
    }
}

#[test]
fn a_wrong_file_is_refused_with_its_cause() {
    let id = file("|u1", "False", "2,", &[1, 2]);
    let many = format!("{},", u64::MAX);
    for (text, expect) in [
        (file("|S1", "False", "3,", b"abc"), "it has 3 rows"),
        (file("|S1", "False", "2,", b"a"), "cut off"),
        (file("|S1", "False", "2,", b"abc"), "more than one array"),
        (file("<U9", "False", &many, b"ab"), "cut off"),
        (file("<U0", "False", &many, b""), "a row has 0 bytes"),
        (file("|S1", "False", "2,", b"a\xff"), "row 1: "),
        (file("|O", "False", "2,", b"pickle"), "Python objects"),
        (file("<c8", "False", "2,", &[0; 16]), "astype"),
        (file("|S1", "False", "2, 1, 1", b"ab"), "3 dimensions"),
        (b"id,text\n1,a\n2,b\n".to_vec(), "no NumPy file"),
    ] {
        let refused = read(&[("id.npy", &id), ("text.npy", &text)], 0).unwrap_err();
        assert!(refused.message.starts_with("file text.npy: "), "{refused}");
        assert!(refused.message.contains(expect), "{refused}");
    }
    let refused = read(&[("flag.npy", &id)], 0).unwrap_err();
    assert!(refused.message.contains("field id: "), "{refused}");
}
