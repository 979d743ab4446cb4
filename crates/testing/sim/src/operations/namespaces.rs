//! The calls about whole namespaces. All other operations work within namespaces as they do without.

use std::collections::BTreeSet;

use holdfast_proto::milvus::milvus::ListNamespacesResponse;

use crate::{
    Client, Context, Done, Invariant, Operation,
    model::{Table, View},
    now, rows,
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(Rows, 5, list_namespaces, applies: |layout| layout.namespaces),
    operation!(Definition, 20, drop_namespace, applies: |layout| layout.namespaces, calls: &["DropNamespace"]),
];

async fn list_namespaces(cx: Context) -> Done {
    let tables = cx.model.tables().into_iter();
    let table = cx.pick(tables.filter(|table| table.spec.has_namespaces()))?;
    cx.client()?.check_namespaces(&table).await
}

async fn drop_namespace(cx: Context) -> Done {
    let client = cx.client()?;
    let table = cx.table()?;
    let number = cx.draw_namespace(&table);
    let keys = cx.all_keys_in(&table, number)?;
    let namespace_name = rows::namespace_name(number).unwrap_or_default();
    client.note(format_args!("drops {namespace_name} of {table}"));
    cx.model.note_drop(namespace_name.clone());
    let write = cx.model.begin_rows(&table, &keys, None, &[]);
    let request = request!(DropNamespaceRequest for table { namespace_name });
    client.end(write, client.call::<()>("DropNamespace", request).await)?;
    cx.client()?.check_namespaces(&table).await?;
    cx.client()?.check_table(&table).await
}

impl Context {
    /// The number of a random namespace, or 0 if the collection has none.
    pub(crate) fn draw_namespace(&self, table: &Table) -> i64 {
        if table.spec.has_namespaces() {
            self.range(rows::NAMESPACES)
        } else {
            0
        }
    }

    /// All keys that a namespace can ever have. A call about the whole namespace may take effect after
    /// writes that are sent later.
    pub(crate) fn all_keys_in(&self, table: &Table, number: i64) -> anyhow::Result<Vec<i64>> {
        anyhow::ensure!(
            table.spec.has_namespaces() && !table.spec.auto_id,
            "{table} has no namespaces whose keys are known"
        );
        let bulk = rows::BULK_IDS.filter(|_| self.layout.division);
        Ok(rows::keys_in(number, rows::keys_of(0).chain(bulk)))
    }
}

impl Client {
    /// Checks that exactly the namespaces with rows are listed, each once.
    async fn check_namespaces(&self, table: &Table) -> Done {
        let cx = &self.cx;
        let began = now();
        let fail =
            |text: String| cx.violation(Invariant::Consistency, format_args!("{table}: {text}"));
        self.note(format_args!("lists the namespaces of {table}"));
        let mut request = request!(ListNamespacesRequest for table { page_size: cx.range(0..3) });
        let mut listed = BTreeSet::new();
        loop {
            let page: ListNamespacesResponse = self.call("ListNamespaces", request.clone()).await?;
            for namespace in page.namespaces {
                if let Some(name) = listed.replace(namespace.namespace_name) {
                    fail(format!("{name} is listed twice"));
                }
            }
            if page.next_page_token.is_empty() {
                break;
            }
            request.page_token = page.next_page_token;
        }
        for number in rows::NAMESPACES {
            let name = rows::namespace_name(number).unwrap_or_default();
            let counts = cx.model.counts(table, number, &View::between(began, now()));
            match (listed.remove(&name), counts.into_inner()) {
                (true, (_, 0)) => fail(format!("{name} is listed, but has no rows")),
                (false, (1.., _)) => fail(format!("{name} has rows, but is not listed")),
                _ => {}
            }
        }
        if !listed.is_empty() {
            fail(format!("nobody wrote to the namespaces {listed:?}"));
        }
        Ok(())
    }
}
