/// An upper bound on a metric of `scripts/simulate gossip` over all runs, such as `detectionPeriodsMean=3.5`.
package struct MetricBound: Hashable, Sendable {
    /// The metrics, by their names in the report's `sum`.
    package enum Metric: String, CaseIterable, Sendable {
        case detectionPeriodsMean, detectionPeriodsWorst, falseDeaths, joinPeriods, bootstrapPeriods
        case bytesPerNodePerPeriod, healPeriods
    }

    package let figure: Metric
    /// The bound in the metric's unit; not negative.
    package let most: Double

    /// Parses `METRIC=VALUE`; nil for other text.
    package init?(_ text: String) {
        let parts = text.split(separator: "=", maxSplits: 1, omittingEmptySubsequences: false)
        guard parts.count == 2, let figure = Metric(rawValue: String(parts[0])), let most = Double(parts[1]),
            most.isFinite, most >= 0
        else { return nil }
        self.figure = figure
        self.most = most
    }

    /// Describes how the measured value violates the bound; nil if it does not.
    ///
    /// An unmeasured value (nil) is a violation, because otherwise a check that measures nothing would always pass.
    package func failure(_ measured: Double?) -> String? {
        guard let measured else {
            return "\(figure.rawValue) was not measured, at most \(most) is allowed; "
                + "add what measures it, as --crash 1 does a detection"
        }
        return measured <= most ? nil : "\(figure.rawValue) is \(measured), at most \(most) is allowed"
    }
}
