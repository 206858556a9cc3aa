package import Transfer

/// What was copied from layers into an active snapshot without writing any content.
package struct CopiedContents: Sendable {
    /// The real size and content of empty placeholder files, by their paths without symbolic links.
    ///
    /// Nothing else may write a regular file at these paths.
    package var files: [[UInt8]: LayerEntry.Kind] = [:]
    /// The entries below directories that were left empty; nothing may modify the snapshot after this is set.
    package var entries: [LayerEntry] = []

    package init() {}
}
