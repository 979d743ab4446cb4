//! Who makes a call, and with which database.

use std::net::SocketAddr;

use holdfast_access::{Gate, Place, Principal, Privilege};
use holdfast_meta::{CollectionMeta, DEFAULT_DATABASE};
use holdfast_types::Failure;
use http::{Extensions, HeaderMap, HeaderName, HeaderValue};
use tonic::{Status, transport::server::TcpConnectInfo};

// A name that is given as text would be parsed again for every call.
static DATABASE: HeaderName = HeaderName::from_static("dbname");
static IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
static REQUEST_ID: HeaderName = HeaderName::from_static("client-request-id");

/// Maximum length of an idempotency key, as in Milvus.
const KEY_BYTES_MAX: usize = 256;
/// Marks a `client-request-id` as an idempotency key, for clients that can set no other header. Any
/// other such id is for tracing, and many requests may share it.
const KEY_PREFIX: &[u8] = b"idempotency-key:";

/// Who makes a call, and with which database.
#[derive(Clone, Debug)]
pub struct Caller {
    principal: Principal,
    /// Where the call comes from, if that is known.
    pub peer: Option<SocketAddr>,
    /// The database of the connection; empty if it names none.
    database: String,
    /// The idempotency key as the client sent it; empty if there is none.
    idempotency_key: Box<[u8]>,
}

impl Caller {
    /// The sender of a request with these headers. Invalid metadata never fails a call.
    pub fn of(headers: &HeaderMap, extensions: &Extensions, principal: Principal) -> Self {
        let database = headers.get(&DATABASE).and_then(|v| v.to_str().ok());
        let header = |name: &HeaderName| headers.get(name).map(HeaderValue::as_bytes);
        let key = header(&IDEMPOTENCY_KEY)
            .filter(|key| !key.is_empty())
            .or_else(|| header(&REQUEST_ID)?.strip_prefix(KEY_PREFIX));
        Self {
            idempotency_key: key.unwrap_or_default().into(),
            principal,
            peer: client_address(extensions),
            database: database.unwrap_or_default().to_owned(),
        }
    }

    /// The key by which a repeated request is recognised.
    ///
    /// # Errors
    /// `InvalidArgument` if it is too long, or not printable ASCII.
    pub fn idempotency_key(&self) -> Result<Option<&str>, Failure> {
        self.idempotency_key_or("")
    }

    /// Like [`Self::idempotency_key`], for a request that has a field for the key. That field comes first.
    ///
    /// # Errors
    /// As for [`Self::idempotency_key`].
    pub fn idempotency_key_or<'k>(
        &'k self,
        in_request: &'k str,
    ) -> Result<Option<&'k str>, Failure> {
        let key = match in_request {
            "" => &*self.idempotency_key,
            given => given.as_bytes(),
        };
        if key.len() > KEY_BYTES_MAX || !key.iter().all(|byte| (b' '..=b'~').contains(byte)) {
            return Err(Failure::invalid(format!(
                "idempotency-key: it takes up to {KEY_BYTES_MAX} printable ASCII characters"
            )));
        }
        Ok(str::from_utf8(key).ok().filter(|key| !key.is_empty()))
    }

    /// Reloads the caller's privileges. Long-running calls use this to notice revocations.
    ///
    /// # Errors
    /// The caller's login is no longer valid.
    pub fn renew(&mut self, gate: &Gate) -> Result<(), Status> {
        let renewed = gate.renew(&self.principal);
        self.principal = renewed.map_err(crate::admit::login_status)?;
        Ok(())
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

    /// Whether the caller has a privilege at this place.
    pub fn has(&self, privilege: Privilege, place: Place<'_>) -> bool {
        let account = self.principal.account();
        account.is_none_or(|account| account.allows(privilege, place))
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
