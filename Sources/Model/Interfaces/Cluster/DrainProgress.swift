/// How far the drain of a node has come.
package struct DrainProgress: Sendable, Hashable {
    /// Whether more news follows, and if none does, whether the node can stop without a loss.
    package enum State: Int, Sendable {
        case underWay, complete, incomplete
    }

    package var state: State
    /// One line for people, with the node's name.
    package var text: String

    /// Takes the line as it is shown.
    package init(_ state: State, _ text: String) {
        self.state = state
        self.text = text
    }
}
