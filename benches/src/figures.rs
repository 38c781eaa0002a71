//! Statistics over the rounds of a benchmark.

/// One contender's values, in the order of the rounds.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize)]
pub struct Figures(pub Vec<f64>);

impl Figures {
    /// The middle one.
    pub fn median(&self) -> f64 {
        median(&self.0)
    }

    /// The lowest and the highest.
    pub fn spread(&self) -> (f64, f64) {
        self.0.iter().fold((f64::INFINITY, f64::NEG_INFINITY), |(low, high), x| (low.min(*x), high.max(*x)))
    }

    /// The median of the rounds' ratios, in which a slowdown of a whole round cancels out.
    ///
    /// If the rounds cannot be paired, or a value is not positive, this is the ratio of the medians. It is `None` if a
    /// median is not positive, as can happen with the difference between two times.
    pub fn ratio(&self, of: &Figures) -> Option<f64> {
        if self.0.len() == of.0.len() && self.spread().0 > 0.0 && of.spread().0 > 0.0 {
            return Some(median(&Vec::from_iter(self.0.iter().zip(&of.0).map(|(own, other)| own / other))));
        }
        (self.median() > 0.0 && of.median() > 0.0).then(|| self.median() / of.median())
    }
}

/// The middle one, or the mean of the two in the middle; not a number if there is none.
pub fn median(all: &[f64]) -> f64 {
    let mut all = all.to_vec();
    all.sort_by(f64::total_cmp);
    match all.len() {
        0 => f64::NAN,
        n if n % 2 == 1 => all[n / 2],
        n => f64::midpoint(all[n / 2 - 1], all[n / 2]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_median_is_in_the_middle() {
        assert!(median(&[]).is_nan());
        assert_eq!(median(&[3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), 2.5);
    }

    #[test]
    fn a_slow_round_does_not_change_a_ratio() {
        let (slow, fast) = (Figures(vec![1.0, 0.1, 1.0]), Figures(vec![2.0, 0.2, 2.0]));
        assert_eq!(slow.ratio(&fast), Some(0.5));
        assert_eq!(slow.spread(), (0.1, 1.0));
    }

    #[test]
    fn unpaired_values_use_their_medians_and_a_negative_time_has_no_ratio() {
        assert_eq!(Figures(vec![1.0, 4.0, 9.0]).ratio(&Figures(vec![2.0])), Some(2.0));
        assert_eq!(Figures(vec![1.0]).ratio(&Figures(vec![-0.1])), None);
    }
}
