internal import GarbageCollection
internal import GRPCCore

/// Filters as clients send them: what is wrong with one is an invalid argument.
extension UsageFilter {
    /// - Throws: `InvalidArgument` that names the expression and the place.
    static func read(_ expressions: [String]) throws(RPCError) -> UsageFilter {
        do throws(UsageFilterError) { return try parse(expressions) } catch { throw RPCError(error) }
    }

    /// Expressions for usage records.
    ///
    /// - Throws: `InvalidArgument` that names the field too if it is one that these do not have.
    static func readUsage(_ expressions: [String]) throws(RPCError) -> UsageFilter {
        do throws(UsageFilterError) { return try parseUsage(expressions) } catch { throw RPCError(error) }
    }

    /// Refuses a field that is not in `known`; `others` are named in the message too.
    ///
    /// - Throws: `InvalidArgument` that names the field.
    func refuse(but known: [String], also others: [String] = []) throws(RPCError) {
        do throws(UsageFilterError) { try refuseFields(but: known, also: others) } catch { throw RPCError(error) }
    }
}

extension RPCError {
    fileprivate init(_ error: UsageFilterError) { self.init(code: .invalidArgument, message: error.description) }
}
