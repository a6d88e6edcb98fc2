package quorate.client.internal.transport;

import java.util.function.Consumer;
import quorate.client.ConnectionState;

/** Feeds a {@link Subscription} with the connection's state. */
public final class StateWatch implements Consumer<ConnectionState> {
  private final Connection connection;
  private final Subscription watch;
  private final Consumer<ConnectionState> listener;
  private ConnectionState reported;
  private boolean isReporting;

  private StateWatch(Calls calls, Consumer<ConnectionState> listener) {
    connection = calls.connection;
    watch = new Subscription(calls, "the connection");
    this.listener = listener;
  }

  public static Subscription start(Calls calls, Consumer<ConnectionState> listener) {
    var states = new StateWatch(calls, listener);
    return states.watch.start(states::subscribe);
  }

  @Override
  public void accept(ConnectionState state) {
    if (isReporting || state == reported) {
      return;
    }
    isReporting = true;
    reported = state;
    watch.deliver(0, () -> listener.accept(state));
    watch.afterListener(() -> {
      isReporting = false;
      accept(connection.state());
    });
  }

  private void subscribe() {
    connection.observers.add(this);
    watch.unsubscribe = () -> connection.observers.remove(this);
    watch.task.succeeded();
    accept(connection.state());
  }
}
