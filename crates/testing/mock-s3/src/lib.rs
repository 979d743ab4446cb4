//! A mock of S3's HTTP API, with faults.
//!
//! It has the calls that Holdfast and its tests use, in path style, and answers the others with
//! `NotImplemented`. It does not verify signatures.

mod api;
mod faults;
mod handle;
mod listing;
mod objects;
mod request;
mod server;

pub use crate::{
    faults::Faults,
    handle::{ACCESS_KEY, BUCKET, MockS3, SECRET_KEY},
    request::Operation,
};
