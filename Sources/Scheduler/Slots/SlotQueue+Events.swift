/// The inputs and outputs of the queue.
extension SlotQueue {
    package enum Event: Sendable {
        case requested(Ticket, SlotRequest)
        /// The step has ended, or was cancelled or requeued.
        ///
        /// An unknown ticket is ignored.
        case left(Ticket)
        /// The memory available to all steps, or to all untrusted ones, has changed; nil, the initial value, is unknown.
        case memoryChanged(bytes: Int64?, untrustedBytes: Int64? = nil)
        /// The current memory use of all running steps of trusted scopes.
        ///
        /// It counts if it exceeds their estimates.
        case memoryHeld(bytes: Int64)
        /// A running step now uses or waits for this many CPUs.
        case measured(Ticket, cpus: Double)
        /// The time in `wakeAt` has been reached.
        case woke
    }

    package enum Effect: Hashable, Sendable {
        /// The step starts, and holds its slot until the event `left`.
        case grant(Ticket, isSpare: Bool)
        /// The account's share of the queue is full; the ticket is dropped.
        case refuse(Ticket)
    }
}
