//! Sets up a cluster on plain machines with systemd, changes its machines, and recovers it.
//!
//! | module        | responsibility                                                       |
//! |---------------|----------------------------------------------------------------------|
//! | `inventory`   | the machines, their zones and ports, and which of them run etcd      |
//! | `folder`      | the operator's folder: inventory, authorities, keys, common settings |
//! | `authorities` | the two certificate authorities, and the stages of replacing one     |
//! | `files`       | the settings, certificates and units of one machine                  |
//! | `ssh`         | runs scripts on a machine, or tells the operator to                  |
//! | `running`     | the steps that change the running cluster and its etcd               |
//! | `record`      | what the cluster knows of its machines, compared with the folder     |
//! | `steps`       | what several commands do: waiting, and installing all machines       |
//! | `commands`    | one module for each group of commands                                |

mod authorities;
mod commands;
mod files;
mod folder;
mod inventory;
mod record;
mod running;
mod ssh;
mod steps;

pub use authorities::Trust;
pub use commands::{
    fetch::{Origin, fetch},
    init::{Login, init},
    membership::{add, remove, replace},
    recover::{Loss, Recovered, recover},
    renew::{renew, replace_authority},
};
pub use folder::NewCluster;
pub use steps::Say;
