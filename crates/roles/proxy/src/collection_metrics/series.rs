//! The values of one collection's metrics, and their text for Prometheus.

use std::{
    collections::BTreeMap,
    fmt::Display,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use metrics::{
    Counter, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder,
    SharedString, Unit,
};
use parking_lot::Mutex;

/// Upper bounds of the buckets, in seconds. They are few, because each is a series.
const BOUNDS: [f64; 10] = [
    0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 10.0,
];

/// The series of one collection. A handle changes its value without a lock.
#[derive(Default)]
pub(super) struct Series {
    counters: Values<AtomicU64>,
    /// The gauge values, each stored as the bits of an `f64`.
    gauges: Values<AtomicU64>,
    histograms: Values<Buckets>,
}

#[derive(Default)]
struct Values<T>(Mutex<Vec<(Key, Arc<T>)>>);

#[derive(Default)]
struct Buckets {
    /// The count of each bucket. The last bucket is for values above all bounds.
    counts: [AtomicU64; BOUNDS.len() + 1],
    /// The sum of all values, stored as the bits of an `f64`.
    sum: AtomicU64,
}

/// The lines of one metric, and the labels of the next ones.
struct Lines<'a> {
    text: &'a mut String,
    name: &'a str,
    labels: String,
}

impl Series {
    /// Adds counters and histograms to the `samples` of their metrics, for this database and collection.
    pub(super) fn write_totals(&self, names: (&str, &str), samples: &mut BTreeMap<String, String>) {
        for (key, count) in &*self.counters.0.lock() {
            Lines::new(samples, key, names).push("", "", &count.load(Relaxed));
        }
        for (key, buckets) in &*self.histograms.0.lock() {
            let mut lines = Lines::new(samples, key, names);
            let mut total = 0;
            let bounds = BOUNDS.iter().map(f64::to_string).chain(["+Inf".to_owned()]);
            for (bound, count) in bounds.zip(&buckets.counts) {
                total += count.load(Relaxed);
                lines.push("_bucket", &format!(",le=\"{bound}\""), &total);
            }
            lines.push("_sum", "", &f64::from_bits(buckets.sum.load(Relaxed)));
            lines.push("_count", "", &total);
        }
    }

    /// Like [`Self::write_totals`], for gauges.
    pub(super) fn write_gauges(&self, names: (&str, &str), samples: &mut BTreeMap<String, String>) {
        for (key, bits) in &*self.gauges.0.lock() {
            Lines::new(samples, key, names).push("", "", &f64::from_bits(bits.load(Relaxed)));
        }
    }
}

impl<'a> Lines<'a> {
    fn new(samples: &'a mut BTreeMap<String, String>, key: &'a Key, names: (&str, &str)) -> Self {
        // Values are checked names, in which neither Rust nor Prometheus escapes anything.
        let mut labels = format!("database={:?},collection={:?}", names.0, names.1);
        labels.extend(
            key.labels()
                .map(|it| format!(",{}={:?}", it.key(), it.value())),
        );
        Self {
            text: samples.entry(key.name().to_owned()).or_default(),
            name: key.name(),
            labels,
        }
    }

    fn push(&mut self, suffix: &str, more_labels: &str, value: &dyn Display) {
        let Self { text, name, labels } = self;
        text.push_str(&format!(
            "{name}{suffix}{{{labels}{more_labels}}} {value}\n"
        ));
    }
}

impl<T: Default> Values<T> {
    fn get_or_create(&self, key: &Key) -> Arc<T> {
        let mut values = self.0.lock();
        if let Some((_, value)) = values.iter().find(|(known, _)| known == key) {
            return Arc::clone(value);
        }
        let value = Arc::default();
        values.push((key.clone(), Arc::clone(&value)));
        value
    }
}

impl HistogramFn for Buckets {
    fn record(&self, value: f64) {
        self.counts[BOUNDS.partition_point(|bound| *bound < value)].fetch_add(1, Relaxed);
        GaugeFn::increment(&self.sum, value);
    }
}

/// Descriptions are added by the process, which has them for all metrics.
impl Recorder for Series {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.counters.get_or_create(key))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.gauges.get_or_create(key))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(self.histograms.get_or_create(key))
    }
}
