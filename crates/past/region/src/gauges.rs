//! Shows the status of this site as metrics.

use std::time::Duration;

use holdfast_runtime::Shutdown;
use holdfast_sites::Synchronous;
use metrics::gauge;

use crate::{GroupStatus, Region, Role};

const PERIOD: Duration = Duration::from_secs(2);

impl Region {
    /// Updates the metrics until `term` ends, and then sets them to 0: another process reports from
    /// then on.
    pub(crate) async fn report(self, term: Shutdown) {
        let mut groups = Vec::new();
        let reporting = async {
            if self
                .catalog
                .wait_for_topology(|it| it.is_some())
                .await
                .is_err()
            {
                return;
            }
            loop {
                match self.status(true).await {
                    Ok(status) => groups = status.groups,
                    Err(failure) => {
                        tracing::debug!(%failure, "the metrics of regions are outdated");
                    }
                }
                for group in &groups {
                    self.show(&group.group, Some(group));
                }
                tokio::time::sleep(PERIOD).await;
            }
        };
        term.token().run_until_cancelled(reporting).await;
        for group in &groups {
            self.show(&group.group, None);
        }
    }

    fn show(&self, group: &str, status: Option<&GroupStatus>) {
        let value = |of: fn(&GroupStatus) -> f64| status.map_or(0.0, of);
        let flag = |is: &dyn Fn(&GroupStatus) -> bool| f64::from(u8::from(status.is_some_and(is)));
        let name = || group.to_owned();
        for role in [Role::Primary, Role::Standby, Role::Fenced] {
            gauge!("holdfast_region_role", "group" => name(), "role" => role.name())
                .set(flag(&|it| it.role == role));
        }
        gauge!("holdfast_region_term", "group" => name()).set(value(|it| it.term as f64));
        gauge!("holdfast_region_lag_seconds", "group" => name()).set(value(|it| it.lag_seconds));
        gauge!("holdfast_region_lag_bytes", "group" => name()).set(value(|it| it.lag_bytes as f64));
        let wants_synchronous = self.options.synchronous != Synchronous::Off;
        gauge!("holdfast_region_unprotected", "group" => name(), "lacks" => "synchronous").set(
            flag(&|it| wants_synchronous && !it.protection.is_synchronous),
        );
        let has_witness = !self.options.witness.is_empty();
        gauge!("holdfast_region_unprotected", "group" => name(), "lacks" => "automatic_failover")
            .set(flag(&|it| has_witness && !it.protection.automatic_failover));
    }
}
