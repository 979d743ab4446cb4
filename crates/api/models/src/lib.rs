//! Calls model servers over HTTP: they turn texts into vectors, and score the relevance of texts to
//! a query. Small embedding models also run in this process.
//!
//! Only the model servers in the settings are called: redirects are not followed, only the proxy of
//! the settings is used, and nothing that a client sends can change an address. Keys come from the
//! environment, and no message or log line shows them.
//!
//! | module       | what it knows                            |
//! |--------------|------------------------------------------|
//! | [`options`]  | the settings                             |
//! | `embedding`  | a model that turns texts into vectors    |
//! | `local`      | the models that run in this process      |
//! | `servers`    | which server a model is on               |
//! | `batches`    | the calls for the texts of a request     |
//! | `pace`       | the size of calls that a model takes     |
//! | `retry`      | when a refused call is made again        |
//! | `server`     | one server: address, key and HTTP client |
//! | `protocol`   | what the servers are sent and answer     |

mod batches;
mod embedding;
mod local;
pub mod options;
mod pace;
mod protocol;
mod retry;
mod server;
mod servers;
#[cfg(test)]
mod tests;

pub use self::{
    batches::{Outcome, first_refused},
    embedding::{EmbeddingModel, Purpose, is_recorded},
    local::{LocalModels, Predecessors},
    options::Options,
    retry::{Patience, RefusedTexts},
    servers::{Model, ModelServers, Provider, for_client, refused_text},
};
