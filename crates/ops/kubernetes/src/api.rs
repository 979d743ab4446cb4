//! A client of the API server of Kubernetes, for the namespace and with the account of this pod.

use std::{path::Path, time::Duration};

use anyhow::{Context, ensure};
use reqwest::{Certificate, Client, Method, Url, header::CONTENT_TYPE, redirect::Policy};
use serde_json::Value;

/// Where Kubernetes mounts the service account of a pod.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const TIMEOUT: Duration = Duration::from_secs(30);
/// The paths of the API groups of pods, and of StatefulSets.
pub(crate) const CORE: &str = "api/v1";
pub(crate) const APPS: &str = "apis/apps/v1";

pub(crate) struct Api {
    client: Client,
    address: String,
    namespace: String,
}

impl Api {
    pub(crate) fn new(host: &str, port: u16) -> anyhow::Result<Self> {
        holdfast_tls::install_provider();
        let client = Client::builder()
            .tls_certs_only(Certificate::from_pem_bundle(read("ca.crt")?.as_bytes())?)
            .redirect(Policy::none())
            .no_proxy()
            .timeout(TIMEOUT);
        Ok(Self {
            client: client.build()?,
            address: if host.contains(':') {
                format!("[{host}]:{port}")
            } else {
                format!("{host}:{port}")
            },
            namespace: read("namespace")?,
        })
    }

    /// The objects of a kind that have the labels of `selector`.
    pub(crate) async fn list(
        &self,
        group: &str,
        kind: &str,
        selector: &str,
    ) -> anyhow::Result<Vec<Value>> {
        let mut url = self.url(group, kind)?;
        url.query_pairs_mut().append_pair("labelSelector", selector);
        let list = self.send(Method::GET, url, String::new()).await?;
        list["items"]
            .as_array()
            .cloned()
            .context("the API server's answer is not a list")
    }

    /// Sends `body` to a path below the pods.
    pub(crate) async fn change_pod(
        &self,
        method: Method,
        path: &str,
        body: &Value,
    ) -> anyhow::Result<()> {
        let url = self.url(CORE, &format!("pods/{path}"))?;
        self.send(method, url, body.to_string()).await.map(drop)
    }

    fn url(&self, group: &str, path: &str) -> anyhow::Result<Url> {
        let address = &self.address;
        let namespace = &self.namespace;
        Ok(format!("https://{address}/{group}/namespaces/{namespace}/{path}").parse()?)
    }

    async fn send(&self, method: Method, url: Url, body: String) -> anyhow::Result<Value> {
        // The kubelet replaces the token before it expires.
        let request = self.client.request(method, url).bearer_auth(read("token")?);
        let request = request.header(CONTENT_TYPE, "application/json").body(body);
        let response = request.send().await?;
        let status = response.status();
        let answer: Value = serde_json::from_slice(&response.bytes().await?).context(status)?;
        ensure!(
            status.is_success(),
            "the API server answers {status}: {}",
            answer["message"]
        );
        Ok(answer)
    }
}

fn read(file: &str) -> anyhow::Result<String> {
    let path = Path::new(ACCOUNT).join(file);
    let text = std::fs::read_to_string(&path).with_context(|| {
        format!(
            "{}: run this in a pod with a service account",
            path.display()
        )
    })?;
    Ok(text.trim().to_owned())
}
