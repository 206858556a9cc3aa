internal import Archive
package import ContentStore

/// A blob is read through as the archive that it holds.
extension BlobReader: ByteSource {}
