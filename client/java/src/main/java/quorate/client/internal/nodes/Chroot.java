package quorate.client.internal.nodes;

import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.v1.CreateMode;

/** The node that a client sees as the root. */
public record Chroot(String root) {
  public Chroot {
    // As in ZooKeeper, a trailing slash is an error: "/apps/$UNSET" must not mean "/apps".
    if (!root.matches("/|(/(?!\\.{1,2}(/|$))[^/]+)+")) {
      throw new IllegalArgumentException("the chroot \"" + root + "\" is not a node's path, such as /apps/shop");
    }
  }

  public String toServer(String path) {
    return path.equals("/") ? root : prepend(path);
  }

  /** Converts the path of a new node. As the prefix of a sequential node, "/" names a child of the root. */
  public String toServer(String path, CreateMode mode) {
    return mode.name().endsWith("_SEQUENTIAL") ? prepend(path) : toServer(path);
  }

  public String toClient(String path) {
    if (path.equals(root)) {
      return "/";
    }
    return path.startsWith(root + "/") ? path.substring(root.length()) : path;
  }

  private String prepend(String path) {
    // Appended to the root, a relative path would name one of its siblings.
    if (!path.startsWith("/")) {
      throw new QuorateException(Kind.BAD_ARGUMENTS, "the path \"" + path + "\" must start with /");
    }
    return root.equals("/") ? path : root + path;
  }
}
