//! Sets up a cluster on plain machines with systemd, and adds, replaces and removes machines.
//!
//! | module      | responsibility                                                       |
//! |-------------|----------------------------------------------------------------------|
//! | `inventory` | the machines, their zones and ports, and which of them run etcd      |
//! | `folder`    | the operator's folder: inventory, authorities, keys, common settings |
//! | `files`     | the settings, certificates and units of one machine                  |
//! | `ssh`       | installs and stops a machine, or tells the operator how              |
//! | `running`   | the steps that change the running cluster and its etcd               |
//! | `commands`  | the order of those steps in each command                             |

mod commands;
mod files;
mod folder;
mod inventory;
mod running;
mod ssh;

pub use commands::{Say, add, init, remove, renew, replace};
pub use folder::NewCluster;
