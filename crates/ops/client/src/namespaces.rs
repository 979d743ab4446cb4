//! Lists the namespaces of a collection, and describes their column in files.

use holdfast_proto::milvus::milvus::{ListNamespacesRequest, ListNamespacesResponse};
use holdfast_types::{FieldId, FieldSchema};

use crate::server::Collection;

/// Number of names that one request asks for.
const PAGE_NAMES: i64 = 1_000;

/// The column that names each row's namespace, as a required field for the readers and writers of files.
#[must_use]
pub fn column() -> FieldSchema {
    FieldSchema {
        nullable: false,
        ..FieldSchema::namespace_column(FieldId(-1))
    }
}

/// A position in the list of a collection's namespaces.
#[derive(Debug)]
pub struct Listing {
    next: Option<ListNamespacesRequest>,
}

impl Listing {
    /// Begins a list of the names that start with `prefix`.
    #[must_use]
    pub fn new(database: &str, collection: &str, prefix: &str) -> Self {
        let first = ListNamespacesRequest {
            db_name: database.to_owned(),
            collection_name: collection.to_owned(),
            prefix: prefix.to_owned(),
            page_size: PAGE_NAMES,
            ..ListNamespacesRequest::default()
        };
        Self { next: Some(first) }
    }

    /// The request for the next page, or `None` after the last.
    #[must_use]
    pub fn request(&self) -> Option<ListNamespacesRequest> {
        self.next.clone()
    }

    /// Moves past a page, and returns its names.
    pub fn advance(&mut self, page: ListNamespacesResponse) -> Vec<String> {
        match &mut self.next {
            Some(next) if !page.next_page_token.is_empty() => {
                next.page_token = page.next_page_token;
            }
            _ => self.next = None,
        }
        page.namespaces
            .into_iter()
            .map(|it| it.namespace_name)
            .collect()
    }
}

/// The sorted names of all namespaces that start with `prefix`.
///
/// # Errors
/// The collection has no namespaces, or a call fails.
pub async fn list(of: Collection<'_>, prefix: &str) -> anyhow::Result<Vec<String>> {
    let mut listing = Listing::new(&of.server.database, of.name, prefix);
    let mut names = Vec::new();
    while let Some(request) = listing.request() {
        names.extend(listing.advance(of.server.call(request).await?));
    }
    names.sort_unstable();
    Ok(names)
}
