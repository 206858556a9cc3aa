internal import Telemetry

/// Writes Prometheus' text format, version 0.0.4.
struct MetricsText {
    static let contentType = "text/plain; version=0.0.4; charset=utf-8"

    private(set) var text = ""

    /// Starts a metric family.
    ///
    /// Its samples must follow.
    mutating func family(_ name: String, _ type: String, _ help: String) {
        text += "# HELP \(name) \(help)\n# TYPE \(name) \(type)\n"
    }

    mutating func sample(_ name: String, _ labels: [String: String] = [:], _ value: String) {
        let pairs = labels.sorted { $0.key < $1.key }.map { name, value in
            let escaped = value.replacing("\\", with: "\\\\").replacing("\"", with: "\\\"").replacing("\n", with: "\\n")
                .replacing("\r\n", with: "\r\\n")
            return "\(name)=\"\(escaped)\""
        }
        text += name + (pairs.isEmpty ? "" : "{\(pairs.joined(separator: ","))}") + " \(value)\n"
    }

    /// Adds a family with one sample.
    ///
    /// The name's suffix determines the type.
    mutating func add(_ name: String, _ help: String, _ value: some BinaryInteger) {
        family(name, Self.type(of: name), help)
        sample(name, [:], "\(value)")
    }

    /// Adds a family with one label.
    mutating func add(_ name: String, _ help: String, by label: String, _ values: [String: UInt64]) {
        family(name, Self.type(of: name), help)
        for (key, value) in values.sorted(by: { $0.key < $1.key }) { sample(name, [label: key], "\(value)") }
    }

    /// Adds a family of histograms.
    mutating func add(_ name: String, _ help: String, _ histograms: [(labels: [String: String], Histogram)]) {
        family(name, "histogram", help)
        for (labels, histogram) in histograms {
            let bounds = Histogram.bounds.map { $0 == $0.rounded() ? "\(Int($0))" : "\($0)" } + ["+Inf"]
            for (bound, count) in zip(bounds, histogram.counts + [histogram.count]) {
                sample(name + "_bucket", labels.merging(["le": bound]) { $1 }, "\(count)")
            }
            sample(name + "_sum", labels, "\(histogram.sum)")
            sample(name + "_count", labels, "\(histogram.count)")
        }
    }

    private static func type(of name: String) -> String { name.hasSuffix("_total") ? "counter" : "gauge" }
}
