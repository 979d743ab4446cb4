//! Reads the settings again at SIGHUP.

use futures::{StreamExt, stream::BoxStream};
use holdfast_settings::{Config, Reloaded, Sources};
use metrics::gauge;

use crate::Host;

/// Reloads the settings at each of the `signals`, and never returns. `config` is a clone of the
/// settings in use.
pub(crate) async fn run<T>(
    host: &dyn Host,
    sources: &Sources,
    mut config: Config,
    mut signals: BoxStream<'static, ()>,
) -> T {
    while signals.next().await.is_some() {
        let reloaded = reload(host, sources, &mut config);
        gauge!("holdfast_settings_reload_failed").set(u8::from(reloaded.is_err()));
        match reloaded {
            Ok(Reloaded {
                changed,
                need_restart,
            }) => {
                gauge!("holdfast_settings_awaiting_restart").set(need_restart.len() as f64);
                if !need_restart.is_empty() {
                    let settings = need_restart.join(", ");
                    tracing::warn!(
                        settings,
                        "these settings keep their old values until a restart"
                    );
                }
                tracing::info!(changed = changed.join(", "), "settings reloaded");
            }
            Err(error) => tracing::error!(
                error = format!("{error:#}"),
                "settings not reloaded: all keep their old values; correct the file and send SIGHUP again"
            ),
        }
    }
    std::future::pending().await
}

fn reload(host: &dyn Host, sources: &Sources, config: &mut Config) -> anyhow::Result<Reloaded> {
    let new = sources.load(Some(config.kind))?;
    host.set_log_filter(&new.log.filter)?;
    config.reload(&new)
}
