/* Injects clock and fsync faults into a member process. Loaded with LD_PRELOAD.
 *
 * It intercepts clock_gettime, fsync and fdatasync, and applies the faults set in the control page:
 * a file shared with the harness (src/cluster/faults.rs writes the same fields in the same order).
 * It is not part of the server: the member runs the unmodified binary.
 * If FAILING_SYNC is N, the process's Nth sync fails with EIO. SYNC_DELAY_US slows every sync,
 * and SYNC_STALL_US blocks syncs for that long once in every 30 seconds. These need no control page.
 * Nor does UNREADABLE_FILE: each pread of that file fails with EIO if it includes the byte at UNREADABLE_OFFSET.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

struct control {
    /* Seqlock counter: odd while the harness updates the page. */
    volatile int64_t sequence;
    /* Offset added to CLOCK_REALTIME, in nanoseconds. */
    volatile int64_t wall_ahead_ns;
    /* Both clocks run this many parts per million faster since `anchor_ns` (real monotonic time). */
    volatile int64_t drift_ppm;
    volatile int64_t anchor_ns;
    /* Offset of both clocks accumulated by earlier drift, as of `anchor_ns`. */
    volatile int64_t drifted_ns;
    /* Delay added to every fsync, in microseconds. */
    volatile int64_t sync_delay_us;
    /* If not 0, every fsync fails with this errno. */
    volatile int64_t sync_errno;
    /* Every fsync blocks for as long as this is not 0. */
    volatile int64_t sync_hangs;
};

static struct control *control;
static int64_t failing_sync, syncs;
static int64_t steady_delay_us, stall_us;
static int (*real_clock_gettime)(clockid_t, struct timespec *);
static ssize_t (*real_pread64)(int, void *, size_t, off64_t);
static int (*real_fsync)(int);
static int (*real_fdatasync)(int);

static int64_t number_in(const char *variable) {
    const char *text = getenv(variable);
    return text == NULL ? 0 : atoll(text);
}

__attribute__((constructor)) static void begin(void) {
    real_clock_gettime = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
    real_pread64 = (ssize_t (*)(int, void *, size_t, off64_t))dlsym(RTLD_NEXT, "pread64");
    real_fsync = (int (*)(int))dlsym(RTLD_NEXT, "fsync");
    real_fdatasync = (int (*)(int))dlsym(RTLD_NEXT, "fdatasync");
    failing_sync = number_in("FAILING_SYNC");
    steady_delay_us = number_in("SYNC_DELAY_US");
    stall_us = number_in("SYNC_STALL_US");
    const char *path = getenv("QUORATE_FAULTS");
    if (path == NULL) return;
    int file = open(path, O_RDONLY | O_CLOEXEC);
    if (file < 0) return;
    void *page = mmap(NULL, sizeof(struct control), PROT_READ, MAP_SHARED, file, 0);
    close(file);
    if (page != MAP_FAILED) control = page;
}

static int64_t nanoseconds(const struct timespec *time) {
    return (int64_t)time->tv_sec * 1000000000 + time->tv_nsec;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (real_clock_gettime == NULL) {
        real_clock_gettime = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
    }
    int result = real_clock_gettime(clock, time);
    if (result != 0 || control == NULL) return result;
    int is_wall = clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE;
    int is_monotonic =
        clock == CLOCK_MONOTONIC || clock == CLOCK_MONOTONIC_COARSE || clock == CLOCK_BOOTTIME;
    if (!is_wall && !is_monotonic) return 0;
    int64_t ahead, drift, anchor, drifted, before;
    do {
        before = control->sequence;
        __sync_synchronize();
        ahead = control->wall_ahead_ns;
        drift = control->drift_ppm;
        anchor = control->anchor_ns;
        drifted = control->drifted_ns;
        __sync_synchronize();
    } while ((before & 1) || before != control->sequence);
    if (ahead == 0 && drift == 0 && drifted == 0) return 0;
    struct timespec real;
    real_clock_gettime(CLOCK_MONOTONIC, &real);
    int64_t since = nanoseconds(&real) - anchor;
    int64_t skewed = nanoseconds(time) + drifted + since / 1000000 * drift;
    if (is_wall) skewed += ahead;
    time->tv_sec = skewed / 1000000000;
    time->tv_nsec = skewed % 1000000000;
    return 0;
}

/* Waits for the end of the current stall, if any. Its start differs for each process and period. */
static void wait_for_stall(void) {
    const int64_t period_us = 30000000;
    struct timespec now;
    real_clock_gettime(CLOCK_MONOTONIC, &now);
    int64_t now_us = nanoseconds(&now) / 1000;
    unsigned seed = (unsigned)getpid() * (unsigned)(now_us / period_us + 1);
    int64_t elapsed_us = now_us % period_us - rand_r(&seed) % (period_us - stall_us);
    if (elapsed_us >= 0 && elapsed_us < stall_us) usleep((useconds_t)(stall_us - elapsed_us));
}

/* Applies the configured hang and delay, then returns whether the sync must fail. */
static int sync_fails(void) {
    if (__sync_add_and_fetch(&syncs, 1) == failing_sync) {
        fputs("injected a sync failure\n", stderr);
        errno = EIO;
        return 1;
    }
    if (stall_us > 0) wait_for_stall();
    if (steady_delay_us > 0) usleep((useconds_t)steady_delay_us);
    if (control == NULL) return 0;
    while (control->sync_hangs != 0) usleep(5000);
    int64_t delay = control->sync_delay_us;
    if (delay > 0) usleep((useconds_t)delay);
    int64_t error = control->sync_errno;
    if (error != 0) errno = (int)error;
    return error != 0;
}

int fsync(int file) { return sync_fails() ? -1 : real_fsync(file); }

int fdatasync(int file) { return sync_fails() ? -1 : real_fdatasync(file); }

static int is_unreadable(int file, size_t count, off64_t offset) {
    const char *path = getenv("UNREADABLE_FILE");
    struct stat named, opened;
    if (path == NULL || stat(path, &named) != 0 || fstat(file, &opened) != 0) return 0;
    if (named.st_dev != opened.st_dev || named.st_ino != opened.st_ino) return 0;
    int64_t bad = number_in("UNREADABLE_OFFSET");
    return offset <= bad && bad < offset + (int64_t)count;
}

ssize_t pread64(int file, void *buffer, size_t count, off64_t offset) {
    if (is_unreadable(file, count, offset)) {
        errno = EIO;
        return -1;
    }
    return real_pread64(file, buffer, count, offset);
}
