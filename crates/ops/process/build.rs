//! Lists the files of `console/`, so that the binary contains them as they are.

use std::{env, error::Error, fmt::Write, fs, path::PathBuf};

/// The endings of the files that are served, with their media types.
const TYPES: [(&str, &str); 4] = [
    (".html", "text/html; charset=utf-8"),
    (".js", "text/javascript; charset=utf-8"),
    (".css", "text/css; charset=utf-8"),
    (".svg", "image/svg+xml"),
];

#[expect(clippy::disallowed_methods, reason = "settings of the build")]
fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=console");
    let mut names = Vec::new();
    let mut folders = vec![PathBuf::from("console")];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            if path.is_dir() {
                folders.push(path);
            } else {
                names.push(path.strip_prefix("console")?.display().to_string());
            }
        }
    }
    names.sort();
    let mut list = String::from("&[\n");
    for name in names {
        if let Some((_, media_type)) = TYPES.iter().find(|(ending, _)| name.ends_with(*ending)) {
            let path = format!(r#"concat!(env!("CARGO_MANIFEST_DIR"), "/console/", {name:?})"#);
            writeln!(list, "({name:?}, {media_type:?}, include_str!({path})),")?;
        }
    }
    let out_dir = PathBuf::from(env::var_os("OUT_DIR").ok_or("no OUT_DIR")?);
    Ok(fs::write(out_dir.join("console.rs"), list + "]\n")?)
}
