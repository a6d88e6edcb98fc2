package quorate.client;

import com.google.protobuf.ByteString;
import quorate.client.v1.Stat;

/**
 * A node with its value.
 *
 * @param path the node's path below the chroot
 * @param data the value, which is empty if the node has none
 * @param stat the metadata. A {@link TreeCache} does not keep the fields about children and ACLs current
 */
public record Node(String path, ByteString data, Stat stat) {}
