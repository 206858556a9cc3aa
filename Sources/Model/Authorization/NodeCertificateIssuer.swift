package import ClusterModel

/// The cluster's CA at a node that has its key, for the certificates of other nodes; all texts are in PEM form.
package protocol NodeCertificateIssuer: Sendable {
    /// Returns the CA's private key, for a new signer.
    func exportKey() throws(LoginError) -> String
    /// Returns a node's certificate for its DNS names and IP addresses; the key is a SubjectPublicKeyInfo in DER.
    func issue(to node: PeerID, hosts: [String], publicKey: [UInt8], seconds: Int) throws(LoginError) -> String
    /// Returns a certificate with the names and the key of one that the CA has issued to that node, even if it has expired.
    func renew(_ certificate: String, of node: PeerID, seconds: Int) throws(LoginError) -> String
}
