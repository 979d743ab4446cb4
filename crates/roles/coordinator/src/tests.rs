//! A coordinator with real metadata and manifests. The other roles are fakes.

mod auto_index;
mod ddl;
mod field_ddl;
pub(crate) mod fixtures;
mod index_ddl;
mod jobs;
mod loads;
mod moves;
mod property_ddl;
mod roles;
mod scale;
mod space;
mod world;
