//! Generated messages between the processes of a cluster.
#![expect(
    missing_docs,
    clippy::allow_attributes_without_reason,
    clippy::missing_errors_doc,
    reason = "generated code; the .proto files carry the comments"
)]

/// The protocol of the log-nodes.
pub mod log_node {
    tonic::include_proto!("holdfast.internal.log_node");
}

/// The RPCs between roles.
pub mod node {
    use holdfast_types::ResourceGroupSize;

    tonic::include_proto!("holdfast.internal.node");

    impl Pair {
        /// Converts key-value pairs to messages.
        #[must_use]
        pub fn list(pairs: Vec<(String, String)>) -> Vec<Self> {
            let pair = |(key, value)| Self { key, value };
            pairs.into_iter().map(pair).collect()
        }

        /// The reverse of [`Self::list`].
        #[must_use]
        pub fn tuples(pairs: &[Self]) -> Vec<(String, String)> {
            let tuple = |pair: &Self| (pair.key.clone(), pair.value.clone());
            pairs.iter().map(tuple).collect()
        }
    }

    impl ResourceGroup {
        /// The group with this name and size.
        #[must_use]
        pub fn new(name: String, size: ResourceGroupSize) -> Self {
            Self {
                name,
                requests: size.requests,
                limits: size.limits,
                transfer_from: size.transfer_from,
                transfer_to: size.transfer_to,
            }
        }

        /// Returns the resource group's configured size.
        #[must_use]
        pub fn size(&self) -> ResourceGroupSize {
            ResourceGroupSize {
                requests: self.requests,
                limits: self.limits,
                transfer_from: self.transfer_from.clone(),
                transfer_to: self.transfer_to.clone(),
            }
        }
    }
}
