package quorate.client.internal.nodes;

import java.util.LinkedHashMap;
import java.util.Map;
import quorate.client.Node;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.transport.Pending;
import quorate.client.v1.NodeData;
import quorate.client.v1.Reply;
import quorate.client.v1.ScanRequest;
import quorate.client.v1.ScannedNode;
import quorate.client.v1.ZnodesGrpc;

/** Reads a subtree page by page, each node before its descendants. The result is empty if the root is missing. */
final class Scan extends Pending<Map<String, Node>> {
  /** The zxid from which a watch reports every change that the result may lack. */
  long zxid;
  /** The zxid of the last read. With all changes up to it, the result is a state that the cluster has had. */
  long lastZxid;
  /** A descendant that the client may not read, or null. */
  String denied;
  private final Nodes nodes;
  private final String root;
  private final Map<String, Node> found = new LinkedHashMap<>();

  Scan(Nodes nodes, String root, boolean withDescendants) {
    this.nodes = nodes;
    this.root = root;
    var get = nodes.get(root);
    nodes.session.calls.loop.execute(() -> nodes.sync().start().then(synced -> {
      zxid = synced.getZxid();
      get.start().then(reply -> onRoot(reply, withDescendants), this::onFailure);
    }, this::giveUp));
  }

  private void onRoot(Reply reply, boolean withDescendants) {
    NodeData node = reply.getRead().getData();
    found.put(root, new Node(root, node.getData(), node.getStat()));
    lastZxid = reply.getZxid();
    if (withDescendants) {
      readPage(ScanRequest.newBuilder().setPath(nodes.chroot.toServer(root)).setWithData(true));
    } else {
      result.complete(found);
    }
  }

  private void readPage(ScanRequest.Builder request) {
    nodes.session.calls.idempotentAsync(ZnodesGrpc.getScanMethod(), request.build()).then(page -> {
      lastZxid = page.getZxid();
      for (ScannedNode node : page.getNodesList()) {
        String path = nodes.chroot.toClient(node.getPath());
        if (node.getIsDenied()) {
          denied = path;
        } else {
          found.put(path, new Node(path, node.getData(), node.getStat()));
        }
        request.setAfter(node.getPath());
      }
      if (page.getMore() && !result.isDone()) {
        readPage(request);
      } else {
        result.complete(found);
      }
    }, this::onFailure);
  }

  private void onFailure(QuorateException error) {
    if (error.kind() == Kind.NO_NODE) {
      lastZxid = error.zxid().orElse(lastZxid);
      result.complete(Map.of());
    } else {
      giveUp(error);
    }
  }
}
