//! A simulated operating system: threads, time, network and disks under one seed.
