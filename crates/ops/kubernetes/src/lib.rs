//! What the Jobs and init containers of the Helm chart do. The image has no shell and no `kubectl`.
//!
//! | module      | responsibility                                            |
//! |-------------|-----------------------------------------------------------|
//! | [`rollout`] | replaces outdated pods without taking a second one down   |
//! | [`etcd`]    | waits for etcd, and replaces a member that lost its data  |
//! | `api`       | a client of the API server, with the account of this pod  |

mod api;
pub mod etcd;
pub mod rollout;
