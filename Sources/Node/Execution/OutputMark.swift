/// The first byte of each message that a home node sends back on the stream of an output.
package enum OutputMark {
    /// A packet of the client.
    package static let packet: UInt8 = 0
    /// A `SessionReply`: the client has taken all, or will not.
    package static let reply: UInt8 = 1
}
