package import GoFormats

/// What a node sends per second.
package struct NodeLoad: AdditiveArithmetic, Sendable {
    package static let zero = Self(messages: 0, bytes: 0)

    package let messages: Double
    package let bytes: Double

    package var json: JSONValue { JSONValue(["messages": messages, "bytes": bytes]) }

    package static func + (left: Self, right: Self) -> Self {
        Self(messages: left.messages + right.messages, bytes: left.bytes + right.bytes)
    }

    package static func - (left: Self, right: Self) -> Self {
        Self(messages: left.messages - right.messages, bytes: left.bytes - right.bytes)
    }
}
