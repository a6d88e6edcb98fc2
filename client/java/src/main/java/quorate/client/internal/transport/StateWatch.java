package quorate.client;

import java.util.function.Consumer;

/** Feeds a {@link Watch} with the connection's state. */
final class StateWatch implements Consumer<ConnectionState> {
  private final Connection connection;
  private final Watch watch;
  private final Consumer<ConnectionState> listener;
  private ConnectionState reported;
  private boolean isReporting;

  private StateWatch(Calls calls, Consumer<ConnectionState> listener) {
    connection = calls.connection;
    watch = new Watch(calls, "the connection");
    this.listener = listener;
  }

  static Watch start(Calls calls, Consumer<ConnectionState> listener) {
    var states = new StateWatch(calls, listener);
    return states.watch.start(states::subscribe).awaitStarted();
  }

  @Override
  public void accept(ConnectionState state) {
    if (isReporting || state == reported) {
      return;
    }
    isReporting = true;
    reported = state;
    watch.mailbox.post(() -> listener.accept(state));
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
