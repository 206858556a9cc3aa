/// An error that comes of the client: no other node would get a better answer.
package protocol ClientFault: Error {}
