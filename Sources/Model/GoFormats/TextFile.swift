/// Reads the files that people write, such as Dockerfiles and ignore files.
package enum TextFile {
    private static let byteOrderMark: [UInt8] = [0xEF, 0xBB, 0xBF]
    private static let utf16ByteOrderMarks: [[UInt8]] = [[0xFF, 0xFE], [0xFE, 0xFF]]

    /// Returns the text of a UTF-8 file, without a leading byte order mark; `name` is for the error.
    ///
    /// Line ends stay as they are. Invalid bytes become U+FFFD in a comment, or anywhere with `hasFreeText`, as PEM has.
    package static func text(
        of bytes: [UInt8], named name: String, hasFreeText: Bool = false
    ) throws(TextFileError) -> String {
        let content: ArraySlice<UInt8> = bytes.dropFirst(bytes.starts(with: byteOrderMark) ? byteOrderMark.count : 0)
        func error(_ cause: TextFileError.Cause, at index: Int) -> TextFileError {
            TextFileError(file: name, line: 1 + bytes[..<index].count { $0 == UInt8(ascii: "\n") }, cause: cause)
        }
        if utf16ByteOrderMarks.contains(where: { bytes.starts(with: $0) }) { throw error(.utf16, at: 0) }
        if let index = content.firstIndex(of: 0) { throw error(.nul, at: index) }
        if let mark = content.firstRange(of: byteOrderMark) { throw error(.byteOrderMark, at: mark.lowerBound) }
        let text: String = String(decoding: content, as: UTF8.self)
        guard !hasFreeText, !text.utf8.elementsEqual(content) else { return text }
        let values: [ArraySlice<UInt8>] = content.split { $0 == 0x0A || $0 == 0x0D }.map(withoutComment)
        if let value = values.first(where: { String(validating: $0, as: UTF8.self) == nil }) {
            throw error(.otherEncoding, at: value.startIndex)
        }
        return text
    }

    /// A comment starts with `#`, or with the `;` of INI files, at the start of a line or after a blank.
    private static func withoutComment(_ line: ArraySlice<UInt8>) -> ArraySlice<UInt8> {
        let start: Int? = line.indices.first { index in
            "#;".utf8.contains(line[index]) && (index == line.startIndex || " \t".utf8.contains(line[index - 1]))
        }
        return line[..<(start ?? line.endIndex)]
    }

    /// Returns the lines of `text`, which may end with LF, CRLF or CR; the last one may be empty.
    package static func lines(
        of bytes: [UInt8], named name: String, hasFreeText: Bool = false
    ) throws(TextFileError) -> [Substring] {
        try text(of: bytes, named: name, hasFreeText: hasFreeText).split(omittingEmptySubsequences: false) {
            $0 == "\n" || $0 == "\r\n" || $0 == "\r"
        }
    }
}

extension TextFile {
    /// Returns a key or a token without the comment lines and the white space around it or within it.
    package static func word(in text: String) -> String {
        text.split(whereSeparator: \.isNewline).map { $0.filter { !$0.isWhitespace } }.filter { !$0.hasPrefix("#") }
            .joined()
    }
}

/// A file that cannot be read as UTF-8 text.
package struct TextFileError: Error, Hashable, CustomStringConvertible {
    package enum Cause: Hashable, Sendable {
        case unreadable(reason: String)
        case utf16
        case nul
        /// A byte order mark after the start of the file.
        case byteOrderMark
        /// Bytes outside a comment that are not UTF-8.
        case otherEncoding
    }

    package let file: String
    /// Counted from 1.
    package let line: Int?
    package let cause: Cause

    package init(file: String, line: Int?, cause: Cause) {
        self.file = file
        self.line = line
        self.cause = cause
    }

    package var description: String {
        let text: String =
            switch cause {
            case .unreadable(let reason): "cannot be read (\(reason)); check the path and its permissions"
            case .utf16: "the file is UTF-16, as Windows PowerShell writes it with `>`; save it as UTF-8"
            case .nul:
                "the line has a NUL byte, as in the UTF-16 that Windows PowerShell appends with `>>`; write the line "
                    + "again, and save the file as UTF-8"
            case .otherEncoding: "the line is not valid UTF-8, and may be Latin-1; save the file as UTF-8"
            case .byteOrderMark:
                "the line has a byte order mark (U+FEFF), as where two files were joined; delete that invisible "
                    + "character, and save the file as UTF-8"
            }
        return "\(file)\(line.map { ":\($0)" } ?? ""): \(text)"
    }
}
