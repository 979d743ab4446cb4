//! Runs clusters on one machine, and drills that break parts of them under load.
//!
//! Not part of the product. `scripts/dev-cluster` starts a cluster and keeps it until it is
//! stopped. `holdfast-drill run all` runs all drills: each injects a fault while clients write and
//! read, measures how long they notice it, and checks that every answer was correct.
//! `holdfast-drill log-faults` tests the quorum log alone. As root, processes get network namespaces
//! (`ip`, `nft`) where connections are cut.
//!
//! Processes:
//!
//! | module         | responsibility                                               |
//! |----------------|--------------------------------------------------------------|
//! | [`topology`]   | the processes of a cluster, and their zones                  |
//! | [`cluster`]    | starts, watches and stops them                               |
//! | [`member`]     | one process: its command line, addresses and state           |
//! | [`bucket`]     | the S3 server                                                |
//! | [`process`]    | starting, pausing and killing a process                      |
//! | [`programs`]   | where the programs are                                       |
//! | [`security`]   | certificates and logins, with everything on                  |
//! | [`disk`]       | filling and damaging disks                                   |
//! | [`network`]    | network namespaces and partitions                            |
//! | [`redundancy`] | whether a disk can be destroyed without losing the last copy |
//! | `operator`     | runs `holdfast` commands as an operator does                 |
//! | `http`         | reads pages of a process                                     |
//!
//! Drills of whole clusters:
//!
//! | module           | responsibility                                     |
//! |------------------|----------------------------------------------------|
//! | [`public_api`]   | where clients find the proxies, and what they show |
//! | [`client`]       | a client of the public API, for several proxies    |
//! | [`load`]         | clients that write and read at a steady rate       |
//! | [`history`]      | all requests and answers                           |
//! | [`checker`]      | whether the answers are consistent; no I/O         |
//! | [`client_stats`] | what clients noticed of a fault; no I/O            |
//! | [`drills`]       | the list of drills: faults, and what must hold     |
//! | [`fault`]        | injects faults and repairs them                    |
//! | [`clocks`]       | makes clocks jump                                  |
//! | `damage`         | damages objects, and checks what is read then      |
//! | `markers`        | finds readable rows of an encrypted cluster        |
//! | `scale`          | adds and removes nodes                             |
//! | [`recovery`]     | loses what only a recovery or a backup brings back |
//! | [`testbed`]      | runs one drill, from its start to the final check  |
//! | [`report`]       | the results of drills                              |
//!
//! [`quorum_log`] has the tests and the benchmark of the quorum log. Both kinds use [`violations`],
//! which counts what must never happen, and [`latency`].

#![expect(clippy::disallowed_methods, reason = "drills are not simulated")]

pub mod bucket;
pub mod checker;
pub mod client;
pub mod client_stats;
pub mod clocks;
pub mod cluster;
mod damage;
pub mod disk;
pub mod drills;
pub mod fault;
pub mod history;
mod http;
pub mod latency;
pub mod load;
mod markers;
pub mod member;
pub mod network;
mod operator;
pub mod process;
pub mod programs;
pub mod public_api;
pub mod quorum_log;
pub mod recovery;
pub mod redundancy;
pub mod report;
mod scale;
pub mod security;
pub mod testbed;
pub mod topology;
pub mod violations;
