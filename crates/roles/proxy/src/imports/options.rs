//! What a client may choose for an import. Each option works or is refused, in any letter case.

use holdfast_proto::{
    kv::{Params, pair},
    milvus::common::KeyValuePair,
};
use holdfast_row_files::CsvOptions;
use holdfast_types::{Code, Failure};

use crate::read::plan::unsupported;

/// Maximum length of the text that stands for null, in bytes.
const NULL_KEY_BYTES_MAX: usize = 256;

/// The options of an import.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Options {
    pub(super) csv: CsvOptions,
    pub(super) timeout_ms: Option<u64>,
    /// The namespace of all rows.
    pub(super) namespace: Option<String>,
}

impl Options {
    pub(super) fn read(options: &[KeyValuePair]) -> Result<Self, Failure> {
        // An empty value asks for nothing.
        let given = options.iter().filter(|option| !option.value.is_empty());
        let given = given.map(|option| pair(option.key.to_ascii_lowercase(), &*option.value));
        let params = Params::new("options", &given.collect::<Vec<_>>())?;
        let mut read = Self::default();
        for (key, value) in params.iter() {
            let is = |word: &str| value.trim().eq_ignore_ascii_case(word);
            match key {
                "sep" => match *value.as_bytes() {
                    [byte] if CsvOptions::is_separator(byte) => read.csv.separator = byte,
                    _ => {
                        let problem = "it must be one ASCII character, and no quote or line end";
                        return Err(params.invalid(key, problem));
                    }
                },
                "nullkey" if value.len() > NULL_KEY_BYTES_MAX => {
                    let problem = format!("it has more than {NULL_KEY_BYTES_MAX} bytes");
                    return Err(params.invalid(key, problem));
                }
                "nullkey" => value.clone_into(&mut read.csv.null_key),
                "namespace" => read.namespace = Some(value.to_owned()),
                "timeout" => {
                    let time = humantime_serde::re::humantime::parse_duration(value);
                    let time = time.map_err(|problem| params.invalid(key, problem))?;
                    read.timeout_ms = u64::try_from(time.as_millis()).ok();
                }
                "auto_commit" if is("true") => {}
                "auto_commit" if is("false") => {
                    return Err(Failure::new(
                        Code::Unsupported,
                        "options.auto_commit: false is not supported, because rows can be read as soon as they are stored. To publish them at once, import into a new collection and move an alias to it",
                    ));
                }
                "auto_commit" => return Err(params.invalid(key, "it is neither true nor false")),
                "backup" | "l0_import" | "skip_disk_quota_check" if is("false") => {}
                other => return Err(unsupported(&format!("options.{other}"))),
            }
        }
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::kv::to_wire;

    use super::*;

    fn read(options: &[(&str, &str)]) -> Result<Options, Failure> {
        Options::read(&to_wire(options.iter().copied()))
    }

    #[test]
    fn an_option_works_or_is_refused() {
        let usual = [("auto_commit", "TRUE"), ("backup", "False"), ("sep", "")];
        assert_eq!(read(&usual), Ok(Options::default()));
        let given = read(&[("SEP", "\t"), ("nullKey", "false"), ("timeout", "1.5h")]).unwrap();
        assert_eq!(
            (given.csv.separator, &*given.csv.null_key),
            (b'\t', "false")
        );
        assert_eq!(given.timeout_ms, Some(5_400_000));
        for option in [
            ("auto_commit", "false"),
            ("Auto_Commit", "FALSE"),
            ("auto_commit", "0"),
            ("backup", "true"),
            ("header", "false"),
            ("sep", "\""),
            ("sep", "false"),
        ] {
            let refused = read(&[option]).unwrap_err();
            let key = option.0.to_ascii_lowercase();
            assert!(refused.message.contains(&key), "{refused}");
        }
        assert!(read(&[("sep", ";"), ("Sep", ",")]).is_err());
    }
}
