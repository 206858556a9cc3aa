internal import CExpat

/// The elements of an XML document, read by Expat, in the order in which they end.
///
/// A malformed or truncated document has those that end before the fault.
struct XMLElements {
    private final class Reader {
        var elements: [(name: String, text: String)] = []
        var text: [UInt8] = []

        static func at(_ pointer: UnsafeMutableRawPointer?) -> Reader? {
            pointer.map { Unmanaged<Reader>.fromOpaque($0).takeUnretainedValue() }
        }
    }

    /// The text of an element is what follows its last child.
    let all: [(name: String, text: String)]

    init(_ document: some Collection<UInt8>) {
        let reader: Reader = Reader()
        // Servers keep a slow response alive with white space, which must not precede the declaration.
        let bytes: [CChar] = document.drop { $0 <= 0x20 }.map { CChar(truncatingIfNeeded: $0) }
        if let parser = XML_ParserCreate(nil) {
            defer { XML_ParserFree(parser) }
            XML_SetUserData(parser, Unmanaged.passUnretained(reader).toOpaque())
            XML_SetStartElementHandler(parser) { data, _, _ in Reader.at(data)?.text = [] }
            XML_SetCharacterDataHandler(parser) { data, text, count in
                Reader.at(data)?.text += UnsafeRawBufferPointer(start: text, count: Int(count))
            }
            XML_SetEndElementHandler(parser) { data, name in
                guard let reader = Reader.at(data), let name else { return }
                reader.elements.append((String(cString: name), String(decoding: reader.text, as: UTF8.self)))
                reader.text = []
            }
            // With a default handler, entities that the document declares are not expanded.
            XML_SetDefaultHandler(parser) { _, _, _ in }
            XML_Parse(parser, bytes, Int32(clamping: bytes.count), 1)
        }
        all = reader.elements
    }

    /// The text of the first element with this name.
    subscript(name: String) -> String? { all.first { $0.name == name }?.text }
}
