package import ContentStore

extension LayerCompression {
    /// Reads the exporter attributes; gzip unless they say otherwise.
    package init(attributes: [String: String]) throws(ExportError) {
        let name = attributes["compression"] ?? "gzip"
        guard let algorithm = Algorithm(rawValue: name) else {
            throw .attribute("compression", name, "use uncompressed, gzip, estargz or zstd")
        }
        guard let text = attributes["compression-level"] else {
            self.init(algorithm)
            return
        }
        let range = algorithm == .zstd ? 0...22 : 0...9
        guard let level = Int(text), range.contains(level) else {
            throw .attribute(
                "compression-level", text, "use a number from \(range.lowerBound) to \(range.upperBound)")
        }
        self.init(algorithm, level: level)
    }
}
