internal import GRPCCore
internal import GoFormats

extension RPCError {
    /// Parses a client's filter, and reports an invalid one as `InvalidArgument`.
    @discardableResult
    static func validatingFilter<Filter>(_ parse: () throws -> Filter) throws -> Filter {
        do { return try parse() } catch let error as FilterError {
            throw RPCError(code: .invalidArgument, message: error.description)
        }
    }
}
