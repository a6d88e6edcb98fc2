package quorate.client.internal.transport;

import java.lang.System.Logger.Level;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.function.Consumer;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Log;
import quorate.client.internal.concurrent.Loop;
import quorate.client.internal.concurrent.Waits;

/** A request that has no result yet. Only the {@link Loop} changes it. */
public class Pending<R> {
  public final CompletableFuture<R> result = new CompletableFuture<>();
  /** Whether this is a write that was sent, and not rejected. */
  public boolean mayHaveApplied;
  public int failures;
  private QuorateException lastError;

  /** Calls one of the handlers as soon as there is a result, and so in the order of the session's messages. */
  public final void then(Consumer<R> onSuccess, Consumer<QuorateException> onFailure) {
    result.handle((value, error) -> {
      if (error == null) {
        onSuccess.accept(value);
      } else {
        onFailure.accept((QuorateException) error);
      }
      return null;
    }).exceptionally(bug -> {
      Log.later(Level.ERROR, "cannot handle a response", bug);
      return null;
    });
  }

  /** Waits for the result on the caller's thread, and gives the request up if the wait is cancelled. */
  public final R await(Loop loop) {
    try {
      Waits.await(result);
    } catch (QuorateException cancelled) {
      // Only the loop knows whether the request was sent.
      loop.execute(() -> giveUp(cancelled));
    }
    try {
      return result.join();
    } catch (CompletionException failure) {
      throw Errors.rethrown((QuorateException) failure.getCause());
    }
  }

  /** Records why the request has to wait. A member's rejection explains more than a broken connection. */
  public final void recordError(QuorateException error) {
    if (lastError == null || lastError.kind() == Kind.UNAVAILABLE || error.kind() != Kind.UNAVAILABLE) {
      lastError = error;
    }
  }

  public final void timeOut() {
    var silence = new QuorateException(Kind.UNAVAILABLE, "the member did not respond in time");
    giveUp(lastError != null ? lastError : silence);
  }

  public void giveUp(QuorateException reason) {
    if (mayHaveApplied) {
      String message = "the write may have taken effect, and its attempts failed with " + reason.getMessage();
      result.completeExceptionally(new QuorateException(Kind.OUTCOME_UNKNOWN, message, reason));
    } else {
      result.completeExceptionally(reason);
    }
  }
}
