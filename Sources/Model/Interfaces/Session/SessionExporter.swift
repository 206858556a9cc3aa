/// An exporter that a client chose after its build.
package struct SessionExporter: Sendable, Hashable {
    package var type: String
    package var attributes: [String: String]

    package init(type: String, attributes: [String: String]) {
        self.type = type
        self.attributes = attributes
    }
}
