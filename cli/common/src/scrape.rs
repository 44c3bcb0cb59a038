//! Parses a node's Prometheus metrics, and computes rates and quantiles from two scrapes.

use std::collections::BTreeMap;

/// The values of one scrape, keyed by series name including its labels.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Scrape(BTreeMap<String, f64>);

impl Scrape {
    /// Parses the Prometheus text format, skipping comments and malformed lines.
    pub fn parse(text: &str) -> Scrape {
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        let series = lines.filter_map(|line| {
            let (name, value) = line.rsplit_once(' ')?;
            Some((name.to_owned(), value.parse().ok()?))
        });
        Scrape(series.collect())
    }

    /// Sums a metric over all its label sets. Returns `None` if it has no series.
    pub fn sum(&self, metric: &str) -> Option<f64> {
        let values = self.series(metric).map(|(_, value)| value);
        values.fold(None, |sum, value| Some(sum.unwrap_or(0.0) + value))
    }

    fn series<'a>(&'a self, metric: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
        let from = self.0.range(metric.to_owned()..);
        let with_prefix = from.take_while(move |(name, _)| name.starts_with(metric));
        with_prefix.filter_map(move |(name, value)| {
            let labels = &name[metric.len()..];
            (labels.is_empty() || labels.starts_with('{')).then_some((labels, *value))
        })
    }

    /// Returns a counter's increase per second since `before`. If the counter has decreased, it is
    /// assumed to have restarted from zero.
    pub fn rate(&self, before: &Scrape, metric: &str, seconds: f64) -> Option<f64> {
        let now = self.sum(metric)?;
        let increase = now - before.sum(metric).unwrap_or(0.0);
        Some(if increase < 0.0 { now } else { increase } / seconds)
    }

    /// Returns the upper bound of the bucket that holds the quantile of the observations since
    /// `before`. Returns `None` if there were none, or if the quantile is beyond the last finite
    /// bucket.
    pub fn quantile(&self, before: &Scrape, histogram: &str, quantile: f64) -> Option<f64> {
        let metric = format!("{histogram}_bucket");
        let mut buckets: Vec<(f64, f64)> = Vec::new();
        for (labels, value) in self.series(&metric) {
            let Some(bound) = bucket_bound(labels) else { continue };
            let earlier = before.0.get(&format!("{metric}{labels}")).copied().unwrap_or(0.0);
            let increase = if value < earlier { value } else { value - earlier };
            match buckets.iter_mut().find(|(known, _)| *known == bound) {
                Some((_, count)) => *count += increase,
                None => buckets.push((bound, increase)),
            }
        }
        buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
        let total = buckets.last().map_or(0.0, |(_, count)| *count);
        let reached = buckets.iter().find(|(_, count)| total > 0.0 && *count >= total * quantile);
        reached.map(|(bound, _)| *bound).filter(|bound| bound.is_finite())
    }
}

/// Parses the `le` label of a histogram bucket.
fn bucket_bound(labels: &str) -> Option<f64> {
    let text = labels.split("le=\"").nth(1)?.split('"').next()?;
    if text == "+Inf" { Some(f64::INFINITY) } else { text.parse().ok() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scrape(a: u32, fast: u32, all: u32) -> Scrape {
        Scrape::parse(&format!(
            "# HELP a_total x\na_total{{k=\"x\"}} {a}\na_total{{k=\"y\"}} 1\na_totals 9\n\
             h_bucket{{le=\"0.01\"}} {fast}\nh_bucket{{le=\"0.1\"}} {all}\nh_bucket{{le=\"+Inf\"}} {all}\nb 2.5\n"
        ))
    }

    #[test]
    fn sum_covers_all_labels_but_not_longer_names() {
        let scrape = scrape(4, 0, 0);
        assert_eq!(scrape.sum("a_total"), Some(5.0));
        assert_eq!(scrape.sum("b"), Some(2.5));
        assert_eq!(scrape.sum("a"), None);
    }

    #[test]
    fn rate_handles_a_counter_reset() {
        assert_eq!(scrape(24, 0, 0).rate(&scrape(4, 0, 0), "a_total", 2.0), Some(10.0));
        assert_eq!(scrape(3, 0, 0).rate(&scrape(24, 0, 0), "a_total", 2.0), Some(2.0));
        assert_eq!(scrape(3, 0, 0).rate(&Scrape::default(), "c_total", 2.0), None);
    }

    #[test]
    fn quantile_covers_only_observations_between_scrapes() {
        let before = scrape(0, 10, 10);
        let after = scrape(0, 10, 20);
        assert_eq!(after.quantile(&before, "h", 0.99), Some(0.1), "all new observations are slow");
        assert_eq!(after.quantile(&Scrape::default(), "h", 0.5), Some(0.01));
        assert_eq!(after.quantile(&after, "h", 0.99), None);
    }
}
