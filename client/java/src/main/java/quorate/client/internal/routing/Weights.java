package quorate.client.internal.routing;

import java.util.concurrent.ThreadLocalRandom;

/** Chooses among numbered alternatives in proportion to their weights, of which at least one must be positive. */
final class Weights {
  /** 2^64 divided by the golden ratio. Steps of this size give each alternative its share even in a short run. */
  private static final long GOLDEN_STEP = 0x9E3779B97F4A7C15L;

  private final long[] sums;

  Weights(long[] weights) {
    sums = weights.clone();
    for (int index = 1; index < sums.length; index++) {
      sums[index] += sums[index - 1];
    }
  }

  long total() {
    return start(sums.length);
  }

  /** Returns the sum of the weights before this one. */
  long start(int index) {
    return index == 0 ? 0 : sums[index - 1];
  }

  long of(int index) {
    return sums[index] - start(index);
  }

  int random() {
    return at(ThreadLocalRandom.current().nextLong(total()));
  }

  int inTurn(long turn) {
    // Scales 63 bits to the total, because the multiplication is signed.
    return at(Math.multiplyHigh((turn * GOLDEN_STEP) >>> 1, 2 * total()));
  }

  /** Returns the alternative whose range contains a point below the total. */
  int at(long point) {
    int low = 0;
    int high = sums.length - 1;
    while (low < high) {
      int middle = (low + high) >>> 1;
      if (sums[middle] <= point) {
        low = middle + 1;
      } else {
        high = middle;
      }
    }
    return low;
  }
}
