package quorate.client.internal.concurrent;

import java.lang.System.Logger.Level;

/** The library's log. A logger is the application's code, and may block, so the {@link Loop} uses {@link #later}. */
public final class Log {
  public static final System.Logger LOGGER = System.getLogger("quorate");

  private Log() {}

  /** Logs on a callback thread. The error may be null. */
  public static void later(Level level, String message, Throwable error) {
    Callbacks.LISTENERS.execute(() -> LOGGER.log(level, message, error));
  }
}
