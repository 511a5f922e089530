/**
 * Client of Anabranch. Begin with {@link anabranch.client.Client}.
 *
 * <p>No argument may be null. JSON is passed as text, so numbers keep every digit. The package {@code anabranch.v1}
 * has the generated gRPC stubs.
 */
package anabranch.client;
