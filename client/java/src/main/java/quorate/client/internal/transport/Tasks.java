package quorate.client.internal.transport;

import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;

/** A client's open handles, so that closing the client can release what they hold. */
public final class Tasks {
  private final Set<Task> open = new LinkedHashSet<>();
  private boolean isClosing;

  synchronized void add(Task task) {
    if (isClosing) {
      throw Errors.closed();
    }
    open.add(task);
  }

  synchronized void remove(Task task) {
    open.remove(task);
  }

  public synchronized List<Task> list() {
    return List.copyOf(open);
  }

  public synchronized boolean isClosing() {
    return isClosing;
  }

  /** Rejects further tasks, and returns the open ones. */
  public synchronized List<Task> close() {
    isClosing = true;
    return list();
  }
}
