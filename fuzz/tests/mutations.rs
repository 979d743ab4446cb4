//! Runs every target on its seeds and on random changes of them, without a fuzzer, so that any
//! compiler can do it.
//!
//! `HOLDFAST_FUZZ_SECONDS` is the time per target (default: one second), and `HOLDFAST_FUZZ_SEED`
//! the seed for the changes. Inputs that fail are written to `artifacts/`.

use std::{
    fs,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    time::{Duration, Instant},
};

// The files in `fuzz_targets/` are compiled into this test, with the macro below in place of libFuzzer's.
extern crate self as libfuzzer_sys;

/// Defines the function `target`. `init` only replaces libFuzzer's panic hook, so it is not called.
macro_rules! fuzz_target {
    (init: $init:expr, $($target:tt)*) => {
        const _: fn() = || $init;
        $crate::fuzz_target!($($target)*);
    };
    (|$input:ident: &[u8]| $body:block) => {
        pub(crate) fn target($input: &[u8]) $body
    };
}
use fuzz_target;

/// Maximum length of an input.
const BYTES_MAX: usize = 64 << 10;
/// An input that takes longer fails: a size in a file must not decide how long refusing it takes.
const SLOW: Duration = Duration::from_secs(60);

/// Small random numbers that depend only on the seed.
struct SmallRng(u64);

impl SmallRng {
    fn below(&mut self, n: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) as usize % n.max(1)
    }

    fn value(&mut self) -> u32 {
        let near = self.below(300) as u32;
        match self.below(8) {
            0 => 0,
            1 => u32::MAX - near,
            2 => i32::MAX as u32 - near,
            3 => 1 << self.below(32),
            4 => self.below(1 << 32) as u32,
            _ => near,
        }
    }
}

const WORDS: &[&str] = &[
    " and ",
    " or ",
    "not ",
    " in ",
    " like ",
    "is null",
    "exists ",
    "(",
    ")",
    "[",
    "]",
    "{l}",
    "{n}",
    "{nested}",
    "\"",
    "'",
    "\\",
    "%",
    "_",
    "==",
    "!=",
    "<=",
    "**",
    "<<",
    "-",
    "0x",
    "1e999",
    "9223372036854775808",
    "true",
    "id",
    "count",
    "doc",
    "doc[\"a\"]",
    "tags",
    "ints[0]",
    "array_length(",
    "json_contains_all(",
    "array_contains(",
    "$meta",
    "text",
    ",",
    "&&",
    "||",
    "~",
];

/// The form of the inputs: edits (after `head` bytes), text, or the bytes of a message.
#[derive(Clone, Copy)]
enum Form {
    Edits { head: usize },
    Text,
    Bytes,
}

fn changed(mut input: Vec<u8>, other: &[u8], form: Form, rng: &mut SmallRng) -> Vec<u8> {
    for _ in 0..=rng.below(4) {
        match form {
            Form::Edits { head } if rng.below(8) > 0 => {
                if input.len() <= head || input[head] & 1 == 0 {
                    input.truncate(head);
                    input.resize(head, 0);
                    input.push(3);
                }
                if rng.below(6) == 0 && head > 0 {
                    input[0] = rng.below(256) as u8;
                }
                let at = rng.below(1 << 24).to_le_bytes();
                // The start of a file decides most of what the rest means.
                let at = if rng.below(2) == 0 {
                    [rng.below(256) as u8, 0, 0]
                } else {
                    [at[0], at[1], at[2]]
                };
                input.push(rng.below(8) as u8);
                input.extend(at);
                input.extend(rng.value().to_le_bytes());
            }
            Form::Text if rng.below(3) > 0 => {
                let word = WORDS[rng.below(WORDS.len())].bytes();
                let at = rng.below(input.len() + 1);
                input.splice(at..at, word);
            }
            _ => {
                let at = rng.below(input.len() + 1);
                let end = input.len().min(at + rng.below(16));
                match rng.below(6) {
                    0 => drop(input.drain(at..end)),
                    1 => drop(input.splice(at..at, rng.value().to_le_bytes())),
                    2 => {
                        let piece = input[at..end].to_vec();
                        input.splice(at..at, piece);
                    }
                    3 if !other.is_empty() => {
                        let from = rng.below(other.len());
                        input.truncate(at);
                        input.extend_from_slice(&other[from..]);
                    }
                    _ => {
                        if let Some(byte) = input.get_mut(at) {
                            *byte = match rng.below(2) {
                                0 => *byte ^ 1 << rng.below(8),
                                _ => rng.below(256) as u8,
                            };
                        }
                    }
                }
            }
        }
    }
    input.truncate(BYTES_MAX);
    input
}

#[expect(
    clippy::disallowed_methods,
    reason = "a test has no configuration but the environment"
)]
fn run(target: &str, form: Form, test: fn(&[u8])) {
    let number =
        |name: &str, default| std::env::var(name).map_or(default, |v| v.parse().expect(name));
    let limit = Duration::from_secs(number("HOLDFAST_FUZZ_SECONDS", 1));
    let mut rng = SmallRng(number("HOLDFAST_FUZZ_SEED", 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut seeds: Vec<_> = fs::read_dir(root.join("seeds").join(target))
        .expect("every target has seeds")
        .map(|entry| entry.expect("seeds can be listed").path())
        .collect();
    seeds.sort();
    let seeds: Vec<Vec<u8>> = seeds
        .iter()
        .map(|path| fs::read(path).expect("seeds can be read"))
        .collect();
    let mut failures = Vec::new();
    let mut attempt = |input: &[u8]| {
        let started = Instant::now();
        let outcome = catch_unwind(AssertUnwindSafe(|| test(input)));
        if outcome.is_err() || started.elapsed() > SLOW {
            let folder = root.join("artifacts").join(target);
            fs::create_dir_all(&folder).expect("artifacts can be written");
            let path = folder.join(format!("mutation-{}", failures.len()));
            fs::write(&path, input).expect("artifacts can be written");
            failures.push(path);
        }
        failures.len()
    };
    for seed in &seeds {
        attempt(seed);
    }
    let started = Instant::now();
    let mut runs = seeds.len();
    while started.elapsed() < limit {
        let seed = seeds[rng.below(seeds.len())].clone();
        let other = &seeds[rng.below(seeds.len())];
        let input = changed(seed, other, form, &mut rng);
        runs += 1;
        if attempt(&input) >= 20 {
            break;
        }
    }
    println!(
        "{target}: {runs} inputs, {} failures, {:?}",
        failures.len(),
        started.elapsed()
    );
    assert!(
        failures.is_empty(),
        "{target}: run again with these inputs: {failures:?}"
    );
}

macro_rules! targets {
    ($($name:ident: $form:expr;)*) => {
        #[path = "../fuzz_targets"]
        mod targets {
            $(pub(crate) mod $name;)*
        }

        $(
            #[test]
            fn $name() {
                run(stringify!($name), $form, targets::$name::target);
            }
        )*
    };
}

targets! {
    filter_expression: Form::Text;
    wal_record: Form::Edits { head: 0 };
    wal_log: Form::Edits { head: 0 };
    journal_record: Form::Edits { head: 1 };
    journal_open: Form::Edits { head: 1 };
    segment_columns: Form::Edits { head: 1 };
    segment_compressed: Form::Edits { head: 1 };
    segment_keys: Form::Edits { head: 1 };
    segment_placement: Form::Edits { head: 0 };
    segment_deletes: Form::Edits { head: 1 };
    sealed_open: Form::Edits { head: 1 };
    index_hnsw: Form::Edits { head: 1 };
    index_ivf: Form::Edits { head: 1 };
    index_sparse: Form::Edits { head: 1 };
    index_scalar: Form::Edits { head: 1 };
    text_index: Form::Edits { head: 0 };
    text_analyzer: Form::Text;
    import_text: Form::Text;
    document: Form::Bytes;
    import_numpy: Form::Bytes;
    import_parquet: Form::Bytes;
    manifest_decode: Form::Edits { head: 0 };
    pointer_decode: Form::Edits { head: 0 };
    delete_log: Form::Edits { head: 1 };
    encrypted_object: Form::Edits { head: 0 };
    archive_object: Form::Edits { head: 1 };
    catalog_decode: Form::Edits { head: 1 };
    proto_field_data: Form::Bytes;
    placeholder: Form::Edits { head: 1 };
    proto_schema: Form::Bytes;
    proto_template: Form::Bytes;
    geometry_forms: Form::Bytes;
    index_rtree: Form::Bytes;
    node_request: Form::Bytes;
    log_node: Form::Bytes;
    keyring_decode: Form::Bytes;
    schedule_text: Form::Text;
}
