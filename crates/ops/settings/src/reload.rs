//! Which settings a running process takes over from a new configuration.

use serde_json::Value;

use crate::Config;

/// The result of a reload: the keys whose values differed. Values are left out, because some are
/// secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reloaded {
    /// Keys whose new value is in effect.
    pub changed: Vec<String>,
    /// Keys that keep their old value until a restart.
    pub need_restart: Vec<String>,
}

impl Config {
    /// Applies the reloadable settings of `new` to all clones of this configuration. The caller
    /// must apply `log.filter` itself.
    ///
    /// # Errors
    /// A path is not UTF-8.
    pub fn reload(&mut self, new: &Self) -> anyhow::Result<Reloaded> {
        let before = serde_json::to_value(&*self)?;
        let wanted = serde_json::to_value(new)?;
        macro_rules! take {
            ($($($key:ident).+,)*) => { $(self.$($key).+.set(new.$($key).+.get());)* };
        }
        take! {
            limits,
            proxy.slow_request,
            coordinator.index_builds_max,
            scrub.bytes_per_second,
            log_maintenance.scrub_bytes_per_second,
            region.bandwidth_max,
        }
        self.log.filter.clone_from(&new.log.filter);
        let after = serde_json::to_value(&*self)?;
        let mut need_restart = differences("", &after, &wanted);
        // All secrets look the same when they are serialized.
        if self.auth.root_password != new.auth.root_password {
            need_restart.push("auth.root_password".to_owned());
        }
        if self.etcd.password != new.etcd.password {
            need_restart.push("etcd.password".to_owned());
        }
        need_restart.sort();
        need_restart.dedup();
        Ok(Reloaded {
            changed: differences("", &before, &after),
            need_restart,
        })
    }
}

/// The keys at and below `path` whose values differ.
fn differences(path: &str, old: &Value, new: &Value) -> Vec<String> {
    let (Value::Object(old_keys), Value::Object(new_keys)) = (old, new) else {
        return Vec::from_iter((old != new).then(|| path.trim_start_matches('.').to_owned()));
    };
    let added = new_keys.keys().filter(|key| !old_keys.contains_key(*key));
    let keys = old_keys.keys().chain(added);
    keys.flat_map(|key| differences(&format!("{path}.{key}"), &old[key], &new[key]))
        .collect()
}
