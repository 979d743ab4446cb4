//! Infers a schema from files, and loads their rows through the public API.
//!
//! `holdfast import` runs this on the user's machine, and the server runs it for an upload. Either way
//! it is an ordinary client, so the privileges and limits of inserts apply.
//!
//! | module       | responsibility                                          |
//! |--------------|---------------------------------------------------------|
//! | `steps`      | [`run`]: survey, plan, check, create, write             |
//! | `local`      | [`Local`]: what only the command can do                 |
//! | `plan`       | the schema for the files, and the check of all rows     |
//! | `documents`  | the passages of documents, and the folders they are from |
//! | `contents`   | whether folders have documents or tables                |
//! | `options`    | what users choose                                       |
//! | `files`      | finds, identifies and reads the files                   |
//! | `convert`    | temporary copies of files in other formats or encodings |
//! | `reshape`    | rows and columns that are nested in JSON                |
//! | `join`       | NumPy arrays that are further columns of a table        |
//! | `doubts`     | files that may mean something else than they seem       |
//! | `hive`       | columns in the names of folders                         |
//! | `kinds`      | what one value looks like                               |
//! | `profile`    | what the values of each column look like                |
//! | `notations`  | numbers and dates as other countries write them         |
//! | `types`      | the type that holds all values of a column              |
//! | `names`      | valid names for columns and files                       |
//! | `namespaces` | which namespace each row goes to                        |
//! | `infer`      | the schema of a new collection                          |
//! | `float16`    | vectors that are stored in 16 bits                      |
//! | `language`   | the analyzer for the language of a column |
//! | `layout`     | which column fills which field                          |
//! | `key_types`  | the types of dynamic keys that CSV files fill           |
//! | `lacking`    | the fields and dynamic keys that no column fills        |
//! | `growth`     | empty cells and new columns in a synced table           |
//! | `header`     | files that are no version of a synced table             |
//! | `lengths`    | texts that are longer than an exported schema allows    |
//! | `empty_texts` | rows that have no text for a model                     |
//! | `long_texts` | texts that are longer than a model takes                |
//! | `overwrites` | what stored rows lose when a plain import replaces them |
//! | `report`     | the plan and the outcome, as users see them             |
//! | `collection` | describes, creates, indexes and loads the collection    |
//! | `keys`       | primary keys for rows that have none                    |
//! | `write`      | inserts the rows, except those that are stored          |
//! | `refusals`   | rows whose texts a model refuses                        |
//! | `space`      | the disk space that the remaining rows need             |
//! | `sync`       | writes only what differs from the stored rows           |
//! | `replace`    | exchanges a collection for a new one                    |

mod collection;
mod contents;
mod convert;
mod documents;
mod doubts;
mod empty_texts;
mod files;
mod float16;
mod growth;
mod header;
mod hive;
mod infer;
mod join;
mod key_types;
mod keys;
mod kinds;
mod lacking;
mod language;
mod layout;
mod lengths;
mod local;
mod long_texts;
mod names;
mod namespaces;
mod notations;
mod options;
mod overwrites;
mod plan;
mod profile;
mod refusals;
mod replace;
mod report;
mod reshape;
mod space;
mod steps;
mod sync;
mod types;
mod write;

pub use convert::{Conversions, upload};
pub use documents::{Patterns, UploadedDocuments, are_documents, cut_here};
pub use files::{Input, LocalFile, STANDARD_INPUT};
pub use local::{Confirm, Local};
pub use names::collection_name;
pub use options::Options;
pub use refusals::Refusals;
pub use report::{Changes, Event, Plan, PlannedField, Report, Stage, Unreadable};
pub use steps::{Upload, run};
