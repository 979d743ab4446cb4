//! Who makes a call, and with which database.

use std::net::SocketAddr;

use holdfast_access::Principal;
use holdfast_meta::{CollectionMeta, DEFAULT_DATABASE};
use http::Extensions;
use tonic::{metadata::MetadataMap, transport::server::TcpConnectInfo};

/// Who makes a call, and with which database.
#[derive(Clone, Debug)]
pub struct Caller {
    principal: Principal,
    /// Where the call comes from, if that is known.
    pub peer: Option<SocketAddr>,
    /// The database of the connection; empty if it names none.
    database: String,
}

impl Caller {
    /// The sender of a request with these headers. Invalid metadata never fails a call.
    pub fn of(metadata: &MetadataMap, extensions: &Extensions, principal: Principal) -> Self {
        let database = metadata.get("dbname").and_then(|v| v.to_str().ok());
        Self {
            principal,
            peer: client_address(extensions),
            database: database.unwrap_or_default().to_owned(),
        }
    }

    /// The user who makes the call.
    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    /// Whether the caller may do everything.
    pub fn is_admin(&self) -> bool {
        let account = self.principal.account();
        account.is_none_or(|account| account.is_admin())
    }

    /// Whether the caller may know that this database exists. Everybody knows the default one.
    pub fn sees_database(&self, database: &str) -> bool {
        database == DEFAULT_DATABASE || self.principal.sees_database(database)
    }

    /// Whether the caller may know that this collection exists.
    pub fn sees(&self, database: &str, collection: &CollectionMeta) -> bool {
        self.principal.sees_collection(database, &collection.name)
    }

    /// The database that a request means: the one it names, otherwise the connection's, otherwise
    /// the default.
    pub fn database<'a>(&'a self, of_request: &'a str) -> &'a str {
        [of_request, &self.database]
            .into_iter()
            .find(|name| !name.is_empty())
            .unwrap_or(DEFAULT_DATABASE)
    }
}

/// The address that a request comes from, if that is known.
pub(crate) fn client_address(extensions: &Extensions) -> Option<SocketAddr> {
    extensions.get::<TcpConnectInfo>()?.remote_addr()
}
