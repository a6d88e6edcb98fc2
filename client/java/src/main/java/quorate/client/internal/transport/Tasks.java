package quorate.client;

import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;

/** A client's open handles, so that closing the client can release what they hold. */
final class Tasks {
  private final Set<Task> open = new LinkedHashSet<>();
  private boolean isClosing;

  synchronized void add(Task task) {
    if (isClosing) {
      throw QuorateException.closed();
    }
    open.add(task);
  }

  synchronized void remove(Task task) {
    open.remove(task);
  }

  synchronized List<Task> list() {
    return List.copyOf(open);
  }

  synchronized boolean isClosing() {
    return isClosing;
  }

  /** Rejects further tasks, and returns the open ones. */
  synchronized List<Task> close() {
    isClosing = true;
    return list();
  }
}
