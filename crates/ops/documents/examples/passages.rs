//! Prints the passages of documents as JSON Lines, without a server:
//!
//!     cargo run -p holdfast-documents --example passages -- 2 manual/*.html
//!
//! The first argument is the reading.

use std::{
    io::{BufWriter, Write, stdout},
    path::Path,
};

use anyhow::Context;
use holdfast_documents::{Format, Reader, Reading};
use serde_json::json;

fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let reading = arguments
        .next()
        .and_then(|it| Reading::of(it.parse().ok()?));
    let reader = Reader {
        reading: reading.context("the first argument must be the number of a reading")?,
        tokens: 256,
        encoding: None,
    };
    let runtime = tokio::runtime::Runtime::new()?;
    let _entered = runtime.enter();
    let mut output = BufWriter::new(stdout());
    for path in arguments {
        let format =
            Format::of(Path::new(&path)).with_context(|| format!("{path} is no document"))?;
        match reader.read_file(Path::new(&path), format) {
            Ok(contents) => {
                for it in contents.passages {
                    let row = json!({"path": path, "heading": *it.heading, "context": *it.context, "page": it.page, "text": it.text});
                    writeln!(output, "{row}")?;
                }
            }
            Err(error) => eprintln!("{path}: {error:#}"),
        }
    }
    Ok(output.flush()?)
}
